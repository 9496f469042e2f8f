//! Collects the [`Veto`] against a move to a node. A copy reports its own; the others come from comparing the nodes.

use hastmon_replica::Report;
use hastmon_replica::veto::{Order, Stops, Veto};

use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::Role;

impl Supervisor {
    /// The veto against a move to this node, unless an order has overridden it.
    pub(crate) fn veto(&self, now: Instant) -> Option<Veto> {
        match self.copy_report().and_then(|own| own.veto.as_ref()) {
            // `check_member` keeps such a copy from being promoted, except by a takeover.
            Some(veto) if veto.order == Order::Takeover && self.role != Role::Primary => Some(veto.clone()),
            _ if self.is_ordered(now) => None,
            Some(veto) if veto.order == Order::Switchover => Some(veto.clone()),
            _ => self.other_image(),
        }
    }
}

/// The veto that two reports show before the standby has compared itself with the primary. The standby does not know of
/// it yet, so it stops only the moves that the primary begins.
pub(crate) fn between(primary: &Report, standby: &Report) -> Option<Veto> {
    if primary.audit.sorting_differences(&standby.audit).is_empty() {
        return None;
    }
    Some(Veto { stops: Stops::PlannedMoves, ..Veto::other_sorting() })
}
