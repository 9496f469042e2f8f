//! The state of a resource on this node, as its health checks, routes, client holds and alerts read it.

use super::inbound::Inbound;
use crate::config::{Program, Resource};
use crate::event::RoleReason;
use crate::io::ids::WorkerId;
use crate::role::{Quorum, RoleMachine};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::peer::HeartbeatReply;

/// A read-only view of the resource. It is collected again after each change to the role or to its machine.
pub(crate) struct Facts<'a> {
    pub(super) settings: &'a Resource,
    /// The program in use, which may be older than the one in `settings`.
    pub(super) program: &'a Program,
    pub(super) role: Role,
    /// When and why the role was taken.
    pub(super) since: Option<&'a (Instant, RoleReason)>,
    /// The role machine, once it has started; `None` in the role init.
    pub(super) machine: Option<&'a RoleMachine>,
    /// The worker, unless it was asked to exit.
    pub(super) active_worker: Option<WorkerId>,
    /// The sessions that peers have opened.
    pub(super) inbound: &'a Inbound,
    /// One of these sessions is that of a primary.
    pub(super) hears_primary: bool,
    pub(super) is_legacy: bool,
    pub(super) is_leaving: bool,
    pub(super) is_paused: bool,
    /// An operator has stopped the resource on all nodes.
    pub(super) is_stopped: bool,
    pub(super) runs_by_force: bool,
    /// All parts run here, and no stop has been decided.
    pub(super) serves_clients: bool,
}

impl<'a> Facts<'a> {
    pub(super) fn quorum(&self) -> Option<&'a Quorum> {
        self.machine?.quorum()
    }

    /// The latest reply of each connected peer.
    pub(super) fn replies(&self) -> impl Iterator<Item = (&'a str, &'a HeartbeatReply)> + use<'a> {
        self.quorum().into_iter().flat_map(Quorum::replies)
    }
}
