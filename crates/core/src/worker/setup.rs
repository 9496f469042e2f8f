//! The start parameters of a worker, and the reasons for its orderly exit.

use alloc::boxed::Box;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::protocol::WorkerRequest;
use crate::config::Resource;
use crate::hooks::started_by::StartedBy;
use crate::types::Role;

/// Everything that a worker needs to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerSetup {
    /// The name of this node.
    pub node: String,
    /// The configuration of the resource, without its key. Boxed, because each copy on the stack uses memory pages that
    /// the process then keeps.
    pub resource: Box<Resource>,
    /// The role, for the process title and the environment of hooks.
    pub role: Role,
    /// Leases are in use, so hooks left running by a killed worker get no grace period.
    #[serde(rename = "in_haste")]
    pub uses_lease: bool,
    /// This worker only stops a resource that another worker left running under a lease.
    #[serde(rename = "only_stops")]
    pub is_stop_only: bool,
    /// This worker retries a `stop` whose failure has already been reported to the administrator.
    #[serde(rename = "is_again")]
    pub is_stop_retry: bool,
    /// This worker must run the resource or stop it in time, so its process is started ahead of those of standbys.
    pub is_urgent: bool,
    /// All requests so far, merged into one.
    #[serde(rename = "first")]
    pub first_request: WorkerRequest,
}

/// Why a worker exited in an orderly way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderlyExit {
    /// Nothing is left to do.
    Done,
    /// The worker did not start, because the previous worker could not stop what this different script had started.
    #[serde(rename = "Found")]
    FoundLeftover(StartedBy),
}

impl WorkerSetup {
    /// Merges a request that arrives while another worker of this resource is still running. Returns false if this
    /// worker should not start at all.
    pub fn merge_request(&mut self, request: WorkerRequest) -> bool {
        let first = &mut self.first_request;
        (first.number, first.permit) = (request.number, request.permit);
        first.policy = request.policy.or(first.policy.take());
        first.commands.extend(request.commands);
        self.is_stop_only || !first.policy.as_ref().is_some_and(|policy| policy.is_shutting_down)
    }

    /// Decides whether to skip starting, after a worker of the previous daemon has exited that was to stop its
    /// resource. `leftover` is what that worker recorded as possibly still running. This worker does not start if its
    /// only task was to stop a resource that has stopped, or if its own script is a different one and would not find
    /// what is still running.
    pub fn early_exit(&self, leftover: Option<StartedBy>) -> Option<OrderlyExit> {
        match leftover {
            None => self.is_stop_only.then_some(OrderlyExit::Done),
            Some(runs) => (runs.exec != self.resource.exec).then_some(OrderlyExit::FoundLeftover(runs)),
        }
    }
}
