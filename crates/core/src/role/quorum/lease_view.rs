//! The roles' view of the lease held by this node.

use alloc::string::ToString;

use super::Quorum;
use crate::lease::Grant;
use crate::lease::{FOREVER, LeaseTerms};
use crate::time::Instant;
use crate::worker::protocol::{LeaseSnapshot, Permit};

impl Quorum {
    /// The epoch of the lease that is held here.
    pub(crate) const fn epoch(&self) -> Option<u64> {
        self.lease.claim.epoch()
    }

    /// Whether this node holds a lease that has not expired.
    pub(crate) fn holds(&self, now: Instant) -> bool {
        self.lease.claim.holds(now)
    }

    /// The lease that was won, even if it has expired.
    pub(crate) fn grant(&self) -> Option<Grant> {
        self.lease.grant()
    }

    /// Whether this node neither holds the lease nor has a round of votes open.
    pub(crate) const fn is_idle(&self) -> bool {
        self.lease.claim.epoch().is_none() && !self.lease.claim.is_campaigning()
    }

    /// The highest epoch that this node knows of.
    pub(crate) const fn highest_epoch(&self) -> u64 {
        self.lease.claim.highest_epoch()
    }

    /// The lease time and the stop budget in effect.
    pub(crate) const fn terms(&self) -> LeaseTerms {
        self.lease.claim.terms()
    }

    /// Whether an operator has forced the lease.
    pub(crate) fn is_forced(&self) -> bool {
        self.lease.claim.is_forced()
    }

    /// Holds the lease without votes, on an operator's responsibility.
    pub(crate) fn force(&mut self) {
        // Sending a withheld release would end the forced lease too. The release of that lease frees the same votes.
        (self.candidacy, self.withheld) = (None, None);
        self.lease.claim.force();
        if self.lease.may_continue_until().is_none() {
            self.lease.clear_earlier();
        }
    }

    /// The end of the lease held here, or else of the previous role machine's lease. `None` if the resource may not
    /// run.
    pub(crate) fn lease_end(&self) -> Option<Instant> {
        self.lease.permit_end()
    }

    /// The worker's permit, as it follows from the votes.
    pub(crate) fn permit(&self) -> Option<Permit> {
        Some(Permit { epoch: self.lease.permit_epoch(), until: self.lease_end()?, budget: self.lease.budget() })
    }

    /// Whether a quorum is known to have pinned its votes to this node without a time limit, so that the resource may
    /// keep running here.
    pub(crate) fn is_pinned(&self) -> bool {
        self.lease.claim.is_pinned()
            || (self.lease.may_continue_until() == Some(FOREVER) && self.lease.claim.until().is_none())
    }

    /// The end of the lease, if a quorum has pinned its votes for a limited time.
    pub(crate) fn timed_pin_end(&self, now: Instant) -> Option<Instant> {
        let pinned_until = self.lease.claim.pinned_quorum_until()?;
        if pinned_until == FOREVER {
            return None;
        }
        Some(self.lease.claim.until().unwrap_or(now))
    }

    /// The number of votes pinned to this node, and the number of voters.
    pub(crate) fn pinned_and_total(&self) -> (usize, usize) {
        (self.lease.claim.pinned(), self.lease.claim.voters().len())
    }

    /// With two nodes: the absent peer whose vote is assumed, because it is off or has pinned its vote to this node.
    pub(crate) fn assumed_peer(&self) -> Option<&str> {
        self.lease.claim.assumed_peer()
    }

    /// The lease data that the next daemon needs, including the voter set that supports the lease.
    pub(crate) fn snapshot(&self) -> LeaseSnapshot {
        let assumed_vote = self.lease.claim.peer.for_next_daemon(self.other_voter());
        let terms = self.lease.claim.grant().map(|grant| grant.terms);
        let (terms, pinned_terms) = if self.lease.claim.is_pinned() { (None, terms) } else { (terms, None) };
        LeaseSnapshot {
            terms,
            pinned_terms,
            is_forced: self.is_forced(),
            voters: self.lease.claim.voters().iter().map(ToString::to_string).collect(),
            assumed_vote,
            checks: None,
        }
    }
}
