//! Decides when a holder asks for the reloaded terms of its lease.
//!
//! New terms need a new epoch, and each voter must write that to disk. A voter that was asked for the new epoch no
//! longer renews the old one, even if the write fails. Asking while a majority cannot vote would therefore end a lease
//! that renewals, which write nothing, could keep. Postponing is safe: for the voters it is the same as a later reload.

use super::Quorum;
use crate::event::Event;
use crate::role::shared::RoleShared;
use crate::time::Instant;

/// While new terms are postponed, the old lease is renewed at least this many times within its duration. The reloaded
/// heartbeat interval may be too long for it.
const RENEWALS_PER_LEASE: u32 = 3;

impl Quorum {
    /// Records whether this node's own voter is unable to write its vote in time.
    pub(crate) const fn set_own_vote_fails(&mut self, fails: bool) {
        self.own_vote_fails = fails;
    }

    /// Postpones new terms while no majority could vote for them, and resumes the change when one can. Call it before
    /// each renewal.
    pub(super) fn check_new_terms(&mut self, now: Instant, base: &mut RoleShared) {
        let was_postponed = self.are_terms_postponed;
        if was_postponed {
            self.lease.claim.resume_new_terms(now);
        }
        self.are_terms_postponed =
            self.lease.claim.needs_new_epoch() && self.lacks_working_voters() && self.lease.claim.postpone_new_terms();
        if self.are_terms_postponed {
            self.next_beat = self.next_beat.min(now + self.lease.claim.terms().lease / RENEWALS_PER_LEASE);
            if !was_postponed {
                base.event(Event::LeaseChangePostponed);
            }
        }
    }

    /// Whether voters report that they cannot vote in time, and the others in reach are not a majority.
    fn lacks_working_voters(&self) -> bool {
        let reports = self.voting().filter_map(|member| member.readiness(self.lease.claim.me(), None));
        let failing = reports.filter(|(_, readiness)| readiness.vote.is_some() || readiness.has_slow_disk).count()
            + usize::from(self.own_vote_fails);
        let available = self.reachable() + usize::from(self.lease.claim.assumed_peer().is_some());
        failing > 0 && available.saturating_sub(failing) < self.lease.claim.voters().quorum()
    }
}
