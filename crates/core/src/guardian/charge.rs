//! The start parameters of a worker, and the reasons for its orderly exit.

use alloc::boxed::Box;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::words::Brief;
use crate::config::Resource;
use crate::started::Started;
use crate::types::Role;

/// Everything that a worker needs to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charge {
    /// The name of this node.
    pub node: String,
    /// The configuration of the resource, without its key. Boxed, because each copy on the stack uses memory pages that
    /// the process then keeps.
    pub resource: Box<Resource>,
    /// The role, for the process title and the environment of hooks.
    pub role: Role,
    /// Leases are in use, so hooks left running by a killed worker get no grace period.
    pub in_haste: bool,
    /// This worker only stops a resource that another worker left running under a lease.
    pub only_stops: bool,
    /// This worker retries a `stop` whose failure has already been reported to the administrator.
    pub is_again: bool,
    /// This worker must run the resource or stop it in time, so its process is started ahead of those of standbys.
    pub is_urgent: bool,
    /// All requests so far, merged into one.
    pub first: Brief,
}

/// Why a worker exited in an orderly way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parting {
    /// Nothing is left to do.
    Done,
    /// The worker did not start, because the previous worker could not stop what this different script had started.
    Found(Started),
}

impl Charge {
    /// Merges a request that arrives while another worker of this resource is still running. Returns false if this
    /// worker should not start at all.
    pub fn hear(&mut self, brief: Brief) -> bool {
        let first = &mut self.first;
        (first.number, first.permit) = (brief.number, brief.permit);
        first.will = brief.will.or(first.will.take());
        first.commands.extend(brief.commands);
        self.only_stops || !first.will.as_ref().is_some_and(|will| will.is_ending)
    }

    /// Decides whether to skip starting, after a worker of the previous daemon has exited that was to stop its
    /// resource. `noted` is what that worker recorded as possibly still running. This worker does not start if its only
    /// task was to stop a resource that has stopped, or if its own script is a different one and would not find what is
    /// still running.
    pub fn why_not_begin(&self, noted: Option<Started>) -> Option<Parting> {
        match noted {
            None => self.only_stops.then_some(Parting::Done),
            Some(runs) => (runs.exec != self.resource.exec).then_some(Parting::Found(runs)),
        }
    }
}
