//! The roles' view of the lease held by this node. No code outside the `quorum` module accesses the claim directly.

use alloc::string::ToString;

use super::Members;
use crate::guardian::words::{Heritage, Permit};
use crate::lease::Grant;
use crate::lease::rules::{Rule, is_off};
use crate::lease::{FOR_EVER, Terms, Unasked};
use crate::time::Instant;
use crate::types::Role;

impl Members {
    /// The epoch of the lease that is held here.
    pub(crate) const fn epoch(&self) -> Option<u64> {
        self.claim.epoch()
    }

    /// Whether this node holds a lease that has not expired.
    pub(crate) fn holds(&self, now: Instant) -> bool {
        self.claim.holds(now)
    }

    /// The lease that was won, even if it has expired.
    pub(crate) fn grant(&self) -> Option<Grant> {
        Some(Grant { epoch: self.claim.epoch()?, until: self.claim.until()?, terms: self.claim.terms() })
    }

    /// Whether this node neither holds the lease nor has a round of votes open.
    pub(crate) const fn is_idle(&self) -> bool {
        self.claim.epoch().is_none() && !self.claim.is_standing()
    }

    /// The highest epoch that this node knows of.
    pub(crate) const fn highest(&self) -> u64 {
        self.claim.highest()
    }

    /// The lease time and the stop budget in effect.
    pub(crate) const fn terms(&self) -> Terms {
        self.claim.terms()
    }

    /// Whether an operator has forced the lease.
    pub(crate) fn is_forced(&self) -> bool {
        self.claim.is_forced()
    }

    /// Holds the lease without votes, on an operator's responsibility.
    pub(crate) fn force(&mut self) {
        self.candidacy = None;
        self.claim.force();
    }

    /// The end of the lease held here, or else of the previous role machine's lease. `None` if the resource may not
    /// run.
    pub(crate) fn lease_ends(&self) -> Option<Instant> {
        let keep_until = self.keep_until.filter(|_| !is_off(Rule::KeepUntil));
        // A secondary that has won the lease has not started anything yet.
        self.claim.until().filter(|_| self.role == Role::Primary).or(keep_until)
    }

    /// The worker's permit, as it follows from the votes.
    pub(crate) fn permit(&self) -> Option<Permit> {
        let epoch = self.claim.epoch().filter(|_| self.role == Role::Primary);
        let budget = self.promised.filter(|_| epoch.is_none()).unwrap_or(self.claim.terms().budget);
        Some(Permit { epoch, until: self.lease_ends()?, budget })
    }

    /// Drops the previous role machine's lease deadline. Call this once the resource is confirmed stopped.
    pub(crate) const fn let_go(&mut self) {
        self.keep_until = None;
    }

    /// Whether a quorum is known to have pinned its votes to this node without a time limit, so that the resource may
    /// keep running here.
    pub(crate) fn is_kept(&self) -> bool {
        self.claim.is_kept() || (self.keep_until == Some(FOR_EVER) && self.claim.until().is_none())
    }

    /// The end of the lease, if a quorum has pinned its votes for a limited time.
    pub(crate) fn kept_until(&self, now: Instant) -> Option<Instant> {
        self.claim.kept_by_majority().filter(|until| *until != FOR_EVER).map(|_| self.claim.until().unwrap_or(now))
    }

    /// The number of votes pinned to this node, and the number of voters.
    pub(crate) fn kept_of(&self) -> (usize, usize) {
        (self.claim.kept(), self.claim.voters().len())
    }

    /// With two nodes: the absent peer whose vote is assumed, because it is off or has pinned its vote to this node.
    pub(crate) fn stands_for(&self) -> Option<&str> {
        self.claim.off()
    }

    /// The lease data that the next daemon needs, including the voter set that supports the lease.
    pub(crate) fn heritage(&self) -> Heritage {
        let unasked = match self.claim.off() {
            Some(off) if self.left.as_deref() == Some(off) => Some(Unasked::Off(off.to_string())),
            other => other.or(self.kept_by.as_deref()).map(|node| Unasked::Keeps(node.to_string())),
        };
        Heritage {
            terms: self.claim.grant().map(|grant| grant.terms),
            is_forced: self.is_forced(),
            voters: self.claim.voters().iter().map(ToString::to_string).collect(),
            unasked,
        }
    }
}
