//! The state of a resource on one node, reduced to the facts that `apply` needs to roll and to judge a change.

pub mod fault;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::condition::fault::Fault;
use crate::replication::{CopyState, FailedCheck};
use crate::time::Duration;
use crate::types::{Role, State};
use crate::wire::detail::StatusDetail;

/// The resources of one node.
pub type Conditions = BTreeMap<String, Condition>;

/// One resource on one node. It is sent and stored, so it may only gain optional fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Condition {
    /// The node has the role `primary`.
    pub is_primary: bool,
    /// The resource runs on the node.
    pub runs: bool,
    /// This node's vote is bound to some node.
    pub is_held: bool,
    /// A `stop` is in force.
    pub is_stopped: bool,
    /// A hook is starting or stopping the resource.
    pub is_busy: bool,
    /// The node is not a witness, not drained, and not `replica_only`, and has no other version of an image.
    pub may_run: bool,
    /// The copy is not expected to be in sync.
    pub is_replica_only: bool,
    /// The nodes of the resource that this node does not hear.
    pub unheard: BTreeSet<String>,
    /// One of them has a copy of the data.
    pub misses_copy: bool,
    /// All faults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<Fault>,
    /// A failed `start` or `stop`, or a crash loop.
    pub failure: Option<String>,
    /// A probe that fails, or has failed and never passed.
    pub failed_probe: Option<String>,
    /// A probe has no result yet, or its latest attempt has failed, or a route has not arrived.
    pub is_probing: bool,
    /// A probe has neither passed nor failed.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub awaits_probe: bool,
    /// The state and the description of this node's copy, if it has one.
    pub copy: Option<(CopyState, String)>,
    /// The replicas that this node knows to be streaming and in sync.
    pub in_sync: BTreeSet<String>,
    /// The checks that this node's server has failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<FailedCheck>,
    /// Some of its checks have no result yet.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_pending: bool,
    /// The copy waits for a command.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub needs_operator: bool,
    /// The copy consists of directories, and makes a first copy or waits for a decision, as after a new `directory` line.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub awaits_files: bool,
    /// The resource's `heartbeat_interval`.
    pub heartbeat: Duration,
    /// The `start_timeout`, if the file sets its own.
    pub start_time: Option<Duration>,
}

impl Condition {
    /// The facts that a status has.
    pub fn of(detail: &StatusDetail) -> Self {
        let me = &detail.node;
        let own = detail.nodes.iter().find(|of| of.node == *me);
        let (role, state) = own.map_or((None, None), |own| (own.role, own.state));
        let probes = || detail.probes.iter().filter(|(node, _)| node == me).map(|(_, probe)| probe);
        let failed = probes().find(|probe| probe.has_failed());
        let copies = || detail.replication.iter().flat_map(|of| &of.copies);
        let in_sync = copies().filter(|copy| copy.is_in_sync && copy.state == Some(CopyState::Streaming));
        let is_synchronous = detail.replication.as_ref().is_some_and(|of| of.is_synchronous);
        let copy = copies().find(|copy| copy.node == *me);
        let is_replica_only = copy.is_some_and(|copy| copy.is_replica_only);
        let routes = detail.routes.iter().filter(|(node, route)| node == me && route.is_primary);
        let awaited_route = routes.filter_map(|(_, route)| route.why_not_arrived(me)).next();
        Self {
            is_replica_only: is_replica_only || copy.is_some_and(|copy| copy.is_reserve),
            findings: copy.map(|copy| copy.findings.clone()).unwrap_or_default(),
            is_pending: copy.is_some_and(|copy| copy.is_pending),
            needs_operator: copy.is_some_and(|copy| copy.needs_operator),
            awaits_files: copy.is_some_and(|copy| {
                copy.has_files && (copy.needs_operator || copy.state == Some(CopyState::Preparing))
            }),
            misses_copy: copies().any(|copy| detail.nodes.iter().any(|of| of.node == copy.node && of.role.is_none())),
            is_primary: role == Some(Role::Primary),
            runs: detail.runs_on.as_ref() == Some(me),
            is_held: detail.bound.is_some(),
            is_stopped: detail.restrictions.stop().is_some(),
            is_busy: matches!(state, Some(State::Starting | State::Stopping)) && detail.script_failures.is_empty(),
            may_run: !is_replica_only
                && matches!(role, Some(Role::Primary | Role::Secondary))
                && detail.restrictions.drain_of(me).is_none(),
            unheard: detail.nodes.iter().filter(|of| of.role.is_none()).map(|of| of.node.clone()).collect(),
            failed_probe: failed.map(ToString::to_string),
            is_probing: probes().any(|probe| !probe.is_sound()) || awaited_route.is_some(),
            awaits_probe: probes().any(|probe| !probe.is_sound() && !probe.has_failed()),
            // There is no report while the previous server is being stopped.
            copy: copy
                .map(|copy| (copy.state.unwrap_or(CopyState::Preparing), copy.describe(is_synchronous).to_string())),
            in_sync: in_sync.map(|copy| copy.node.clone()).collect(),
            ..Self::default()
        }
    }

    /// Whether work is in progress that may rightly take minutes.
    pub fn is_working(&self) -> bool {
        self.is_busy || matches!(self.copy, Some((CopyState::Preparing, _)))
    }
}
