//! Decides when the holder asks for pinned votes: during a pause, across a restart of the daemon, and while it has the
//! only in-sync copy.

use super::Quorum;
use crate::eligibility::Members;
use crate::lease::VoteRequest;
use crate::lease::claim::Pin;
use crate::role::shared::RoleShared;
use crate::time::Instant;
use crate::types::Role;
use crate::worker::protocol::MIN_RESTART_TIME;

impl Quorum {
    /// Requests votes that are pinned without a time limit, from now on.
    pub(crate) fn pin_indefinitely(&mut self, now: Instant, base: &mut RoleShared) {
        self.leaves_running = true;
        self.beat_all(now, base);
    }

    /// Renews the lease so that it covers the time without a daemon.
    pub(crate) fn extend_for_restart(&mut self, now: Instant, base: &mut RoleShared) {
        let needs_pin = self.lease.claim.terms().lease < MIN_RESTART_TIME || base.resource.may_be_on_both();
        self.restart_pin_until = needs_pin.then(|| now + MIN_RESTART_TIME);
        self.beat_all(now, base);
    }

    /// Sets the pin that the next request asks for.
    pub(super) fn update_pinning(&mut self, now: Instant, base: &RoleShared) {
        let may_run = self.lease.claim.epoch().is_some() || self.lease.may_continue_until().is_some();
        let pin = if self.role == Role::Primary && may_run { self.wanted_pin(now, base) } else { None };
        self.lease.claim.set_pinning(pin);
    }

    fn wanted_pin(&self, now: Instant, base: &RoleShared) -> Option<Pin> {
        let claim = &self.lease.claim;
        // Without a quorum, unpinning would end the lease with no way to renew it. No other node can start the resource.
        let is_alone = self.is_pinned() && self.reachable() < claim.voters().quorum();
        // A lease that rests on pins cannot move to a voter set whose new member has given none.
        let changes_voters = self.new_voters.as_ref().is_some_and(|new| new != claim.voters());
        if base.host.copy.members == Members::OnlyThisCopy && (is_alone || !changes_voters) {
            return Some(Pin::OnlyCopy);
        }
        let end = if is_alone && (claim.has_only_copy_pins() || !base.is_paused()) {
            None
        } else if base.is_paused() {
            if self.leaves_running { None } else { base.pause.ends() }
        } else {
            Some(self.restart_pin_until?)
        };
        Some(end.map_or(Pin::Indefinite, |end| Pin::Timed(end.since(now))))
    }

    /// Limits how long a resource left by an earlier role machine may run, according to this request. A voter that
    /// receives the request stays pinned no longer than it says, whatever was promised before.
    pub(super) fn limit_earlier_lease(&mut self, now: Instant, request: &VoteRequest) {
        if !request.pinned || request.pinned_for.is_some() {
            let end = now + request.pinned_for.unwrap_or_default() + self.lease.claim.configured_terms().lease;
            self.lease.limit_earlier(end);
        }
    }
}
