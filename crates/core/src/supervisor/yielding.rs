//! A holder gives the lease to another node that was told to be primary, when that has a priority at least as good and can have it. There is one way
//! for that: the other node asks ([`Said::Outranks`](crate::wire::peer::Said)), and only when nothing but this lease is in its way. Nodes that do
//! not know how to ask expect that a beat is enough.

use alloc::string::String;

use super::{Context, Supervisor, standby};
use crate::event::RoleReason;
use crate::time::{Duration, Instant};
use crate::types::Role;

/// A node that was given the lease and has not taken it gets it again after this time: each attempt interrupts the resource.
const YIELD_AGAIN: Duration = Duration::from_secs(60 * 60);

/// To whom the lease was given last that has not been heard to hold it since.
#[derive(Debug, Default)]
pub(super) struct Yielded(Option<(String, Instant)>);

impl Yielded {
    /// A node holds the lease.
    pub(super) fn hear(&mut self, holder: &str) {
        self.0.take_if(|(node, _)| node == holder);
    }

    fn is_in_vain(&self, now: Instant, to: &str) -> bool {
        self.0.as_ref().is_some_and(|(node, at)| node == to && now.since(*at) < YIELD_AGAIN)
    }
}

impl Supervisor {
    /// A node wants the lease for which this one stands in its way.
    pub(super) fn yield_to(&mut self, cx: &mut Context<'_>, node: String, theirs: i32) {
        let ours = self.settings.priority;
        // Not while the tenure is changed that has won the lease: it could not give it back.
        let is_ready = self.running().is_some() && self.latest.acts_as_primary;
        let holds = self.role == Role::Primary && is_ready && self.holds_lease(cx.now);
        // What runs by the word of an operator has no lease yet that the other node could get.
        let holds = holds && !self.runs_by_force() && standby::why_keep_lease(cx.now, self).is_none();
        let is_bound = self.is_paused() || self.is_switching(cx.now) || self.yielded.is_in_vain(cx.now, &node);
        if theirs <= ours && holds && !is_bound {
            self.yielded = Yielded(Some((node.clone(), cx.now)));
            self.set_role(cx, Role::Secondary, RoleReason::YieldsTo { node, theirs, ours });
        }
    }
}
