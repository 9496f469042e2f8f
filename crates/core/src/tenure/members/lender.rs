//! What the roles ask about the lease that is held. Votes answer these questions; a lock service that lends the lease would answer the same ones.
//! Nobody outside of `members` sees the claim.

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

    /// Whether the lease is held here, and runs.
    pub(crate) fn holds(&self, now: Instant) -> bool {
        self.claim.holds(now)
    }

    /// The lease that was won, whether its time has passed or not.
    pub(crate) fn grant(&self) -> Option<Grant> {
        Some(Grant { epoch: self.claim.epoch()?, until: self.claim.until()?, terms: self.claim.terms() })
    }

    /// The lease is neither held nor being asked for.
    pub(crate) const fn is_idle(&self) -> bool {
        self.claim.epoch().is_none() && !self.claim.is_standing()
    }

    /// The highest epoch heard of.
    pub(crate) const fn highest(&self) -> u64 {
        self.claim.highest()
    }

    /// How long the lease lasts, and how long its end may take.
    pub(crate) const fn terms(&self) -> Terms {
        self.claim.terms()
    }

    /// Whether it is held by the word of an operator.
    pub(crate) fn is_forced(&self) -> bool {
        self.claim.is_forced()
    }

    /// The lease is held by the word of an operator.
    pub(crate) fn force(&mut self) {
        self.candidacy = None;
        self.claim.force();
    }

    /// When the lease ends that is held here, or that the tenure before held; `None`: nothing may run.
    pub(crate) fn lease_ends(&self) -> Option<Instant> {
        let keep_until = self.keep_until.filter(|_| !is_off(Rule::KeepUntil));
        // A secondary that has won has started nothing yet.
        self.claim.until().filter(|_| self.role == Role::Primary).or(keep_until)
    }

    /// What the votes come to, for the guardian.
    pub(crate) fn permit(&self) -> Option<Permit> {
        let epoch = self.claim.epoch().filter(|_| self.role == Role::Primary);
        let budget = self.promised.filter(|_| epoch.is_none()).unwrap_or(self.claim.terms().budget);
        Some(Permit { epoch, until: self.lease_ends()?, budget })
    }

    /// What the tenure before has left running has been stopped.
    pub(crate) const fn let_go(&mut self) {
        self.keep_until = None;
    }

    /// Whether a majority keeps its votes for this node, as far as anybody knows: what runs here may go on without end.
    pub(crate) fn is_kept(&self) -> bool {
        self.claim.is_kept() || (self.keep_until == Some(FOR_EVER) && self.claim.until().is_none())
    }

    /// When the lease ends, if a majority keeps it for a pause that has an end.
    pub(crate) fn kept_until(&self, now: Instant) -> Option<Instant> {
        self.claim.kept_by_majority().filter(|until| *until != FOR_EVER).map(|_| self.claim.until().unwrap_or(now))
    }

    /// How many keep their votes for this node, and of how many.
    pub(crate) fn kept_of(&self) -> (usize, usize) {
        (self.claim.kept(), self.claim.voters().len())
    }

    /// Of two nodes the other one, whose vote counts though it is away: it is off, or keeps its vote for this one.
    pub(crate) fn stands_for(&self) -> Option<&str> {
        self.claim.off()
    }

    /// Whose votes carry the lease, for the next daemon.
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
