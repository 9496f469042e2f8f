//! Failback: a holder yields the lease to another node that was given the primary role, has an equal or better
//! priority, and can win. That node requests it with [`PeerMessage::Outranks`](crate::wire::peer::PeerMessage), and only when
//! this lease is its sole obstacle.

use alloc::string::String;

use super::outlook;
use crate::event::RoleReason;
use crate::resource::clients::PlannedStop;
use crate::resource::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The time before the lease is yielded again to a node that did not take it. Each attempt interrupts the resource.
pub(in crate::resource) const YIELD_RETRY_DELAY: Duration = Duration::from_secs(60 * 60);

/// The node to which the lease was last yielded, and when. Cleared once that node is heard to hold the lease.
#[derive(Debug, Default)]
pub(in crate::resource) struct Failback(Option<(String, Instant)>);

impl Failback {
    /// Records that `holder` holds the lease.
    pub(in crate::resource) fn on_holder_heard(&mut self, holder: &str) {
        self.0.take_if(|(node, _)| node == holder);
    }

    fn has_recently_failed(&self, now: Instant, to: &str) -> bool {
        self.0.as_ref().is_some_and(|(node, at)| node == to && now.since(*at) < YIELD_RETRY_DELAY)
    }
}

impl Supervisor {
    /// Whether a planned move to `node` would do harm, although that node has asked for it.
    fn has_veto_against(&self, now: Instant, node: &str) -> bool {
        let theirs = self.shown_status(now, node).and_then(|status| status.report.as_ref());
        let (Some(own), Some(theirs)) = (self.copy_report(), theirs) else { return false };
        theirs.veto.is_some() || super::veto::between(own, theirs).is_some()
    }

    /// Yields the lease to `node` if its priority `theirs` is at least as good and nothing prevents it.
    pub(in crate::resource) fn yield_to(&mut self, cx: &mut Context<'_>, node: String, theirs: i32) {
        let ours = self.settings.priority;
        // Not while the role machine that won the lease is being replaced, because it could not release the lease.
        let is_ready = self.active_worker().is_some() && self.current.acts_as_primary;
        let holds = self.role == Role::Primary && is_ready && self.holds_lease(cx.now);
        // A forced primary has no lease yet that the other node could get.
        let holds = holds && !self.runs_by_force() && outlook::why_keep_lease(cx.now, self).is_none();
        let is_blocked = self.routes.doubts_move_to(&self.facts(), &node)
            || self.is_paused()
            || self.undecided_files(cx.now).is_some()
            || self.copy_report().is_some_and(|own| own.unproven.is_some())
            || self.has_veto_against(cx.now, &node)
            || self.is_switching(cx.now)
            || self.failback.has_recently_failed(cx.now, &node);
        // The node may not know yet that it has left the in-sync set.
        let has_data = self.inbound.in_sync().newest().is_none_or(|set| set.member_on(&node).is_some());
        if theirs <= ours && holds && has_data && !is_blocked {
            if self.awaits_client_hold(cx, PlannedStop::Failback { node: node.clone(), theirs }) {
                return;
            }
            self.failback = Failback(Some((node.clone(), cx.now)));
            self.set_role(cx, Role::Secondary, RoleReason::YieldsTo { node, theirs, ours });
        }
    }
}
