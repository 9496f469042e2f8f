//! The one place where a node keeps its lease on a resource: the votes, the epoch, the end and the stop budget.
//!
//! A lease outlasts workers and roles, so the [`LeaseHolder`] belongs to the resource. The resource lends it to each
//! role machine in turn, and takes it back when that machine's worker has exited (`resource/lease_slot.rs`).

use hastmon_config::time::{Duration, Instant};

use super::claim::Claim;
use super::rules::{Rule, is_disabled};
use super::{FOREVER, Grant, LeaseTerms, Release, StopBudget, Voters};

/// This node's lease on one resource, and its claim to the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseHolder {
    /// Counts the votes. Each role machine begins a new claim, because replies to its predecessor no longer arrive.
    pub claim: Claim,
    usage: ClaimUsage,
    earlier: EarlierLease,
    /// The stop budget of the earlier lease, on which the voters' promises are based.
    earlier_budget: Option<StopBudget>,
}

/// What a lease won by the claim is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimUsage {
    /// Nothing runs under it.
    Unused,
    /// The next role machine continues it, if that is a primary.
    PassedOn,
    /// A primary runs the resource under it.
    Primary,
}

/// A lease of an earlier role machine, with its end. Nobody renews it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EarlierLease {
    None,
    /// The lease is not known to be released, but the current worker has no permit from it.
    Unreleased(Instant),
    /// A running resource may continue. Nothing may be started, because the lease may have been released.
    MayContinue(Instant),
}

impl EarlierLease {
    const fn end(self) -> Option<Instant> {
        match self {
            Self::None => None,
            Self::Unreleased(until) | Self::MayContinue(until) => Some(until),
        }
    }
}

impl Default for LeaseHolder {
    /// No lease. The claim has no voters, and so cannot win, until a role machine begins.
    fn default() -> Self {
        let claim = Claim::new("", Voters::new([]), LeaseTerms::with_stop(Duration::ZERO, Duration::ZERO));
        Self { claim, usage: ClaimUsage::Unused, earlier: EarlierLease::None, earlier_budget: None }
    }
}

impl LeaseHolder {
    /// The lease as a previous daemon left it. A running resource may continue until `until`, and must then stop within
    /// `budget`, if that is known.
    #[must_use]
    pub fn recovered(until: Option<Instant>, budget: Option<StopBudget>) -> Self {
        let earlier = until.map_or(EarlierLease::None, EarlierLease::MayContinue);
        Self { earlier, earlier_budget: budget, ..Self::default() }
    }

    /// Adds a lease that the next primary may renew without an election.
    #[must_use]
    pub fn with_grant(mut self, grant: Option<Grant>) -> Self {
        if let Some(grant) = grant {
            self.claim.resume(grant);
            self.pass_on();
        }
        self
    }

    /// Keeps the lease that a secondary has won for the primary that follows it.
    pub const fn pass_on(&mut self) {
        self.usage = ClaimUsage::PassedOn;
    }

    /// Undoes [`pass_on`](Self::pass_on), because the node does not become primary after all.
    pub fn cancel_pass_on(&mut self) {
        if self.usage == ClaimUsage::PassedOn {
            self.usage = ClaimUsage::Unused;
        }
    }

    /// Sets whether a running resource may continue under the earlier lease.
    pub fn set_may_continue(&mut self, may_continue: bool) {
        let state = if may_continue { EarlierLease::MayContinue } else { EarlierLease::Unreleased };
        self.earlier = self.earlier.end().map_or(EarlierLease::None, state);
    }

    /// Begins the claim of a new role machine. A lease that was passed on continues, unless it has expired. The machine
    /// then requests a new one; the votes are still bound to this node.
    pub fn begin_role(&mut self, now: Instant, mut claim: Claim, is_primary: bool) {
        let grant = self.grant().filter(|grant| is_primary && self.usage == ClaimUsage::PassedOn && now < grant.until);
        grant.into_iter().for_each(|grant| claim.resume(grant));
        claim.observe_epoch(self.claim.highest_epoch());
        self.claim = claim;
        self.usage = if is_primary { ClaimUsage::Primary } else { ClaimUsage::Unused };
    }

    /// Ends the claim of a role machine. A lease that it has not released becomes the earlier lease.
    pub fn end_role(&mut self) {
        if self.permit_end().is_some() {
            self.earlier_budget = Some(self.budget());
        }
        self.earlier = self.end().map_or(EarlierLease::None, EarlierLease::Unreleased);
        if self.usage == ClaimUsage::Primary {
            self.usage = ClaimUsage::Unused;
        }
    }

    /// The claim, if a primary uses it. A secondary that has won the lease has not started anything yet.
    fn primary_claim(&self) -> Option<&Claim> {
        (self.usage == ClaimUsage::Primary).then_some(&self.claim)
    }

    /// The lease that the claim has won, even if it has expired.
    pub fn grant(&self) -> Option<Grant> {
        Some(Grant { epoch: self.claim.epoch()?, until: self.claim.until()?, terms: self.claim.terms() })
    }

    /// The end of the lease that this node holds or held as primary. `None` once it has been released, and for a forced
    /// lease, which has no end.
    pub fn end(&self) -> Option<Instant> {
        match self.primary_claim() {
            Some(claim) if claim.is_forced() => None,
            claim => claim.and_then(Claim::until).or(self.earlier.end()),
        }
    }

    /// Until when a running resource may continue under the earlier lease.
    pub const fn may_continue_until(&self) -> Option<Instant> {
        if let EarlierLease::MayContinue(until) = self.earlier { Some(until) } else { None }
    }

    /// Until when the current worker may let the resource run. `None` if it may not run.
    pub fn permit_end(&self) -> Option<Instant> {
        let earlier = if is_disabled(Rule::KeepUntil) { None } else { self.may_continue_until() };
        self.primary_claim().and_then(Claim::until).or(earlier)
    }

    /// The epoch in which the current worker may start the resource.
    pub fn permit_epoch(&self) -> Option<u64> {
        self.primary_claim()?.epoch()
    }

    /// How long stopping may take after [`permit_end`](Self::permit_end).
    pub fn budget(&self) -> StopBudget {
        match self.earlier_budget {
            Some(earlier) if self.permit_epoch().is_none() => earlier,
            _ => self.claim.terms().budget,
        }
    }

    /// Lets a running resource continue under the earlier lease no longer than until `end`.
    pub fn limit_earlier(&mut self, end: Instant) {
        if let EarlierLease::MayContinue(until) = &mut self.earlier {
            *until = end.min(*until);
        }
    }

    /// Makes the worker stop the resource at once, because another node has taken over.
    pub const fn expire_earlier(&mut self, now: Instant) {
        self.earlier = EarlierLease::MayContinue(now);
    }

    /// Forgets the earlier lease. Call this once the resource has stopped, or runs under the current claim.
    pub const fn clear_earlier(&mut self) {
        self.earlier = EarlierLease::None;
    }

    /// Forgets pinned votes on which no permit rests. They may be released at any time, so no later primary may rely on
    /// them.
    pub fn clear_unused_pin(&mut self) {
        if self.earlier == EarlierLease::Unreleased(FOREVER) {
            self.clear_earlier();
        }
    }

    /// Handles the release of this node's own vote. A primary's permit is not affected: the primary gives that up
    /// itself, before it releases the votes of its peers.
    pub fn on_own_release(&mut self, release: &Release) {
        if !release.was_held && self.end() != Some(FOREVER) {
            return;
        }
        if self.usage != ClaimUsage::Primary || self.may_continue_until().is_none() {
            self.clear_earlier();
        }
        if self.claim.epoch().is_none_or(|epoch| epoch <= release.epoch) {
            self.cancel_pass_on();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, s};

    const TERMS: LeaseTerms = LeaseTerms::with_stop(Duration::from_secs(3), Duration::from_secs(1));

    fn next_role(holder: &mut LeaseHolder, is_primary: bool, terms: LeaseTerms) {
        holder.end_role();
        holder.set_may_continue(is_primary);
        holder.begin_role(START, Claim::new("a", Voters::new(["a", "b", "c"].map(Into::into)), terms), is_primary);
    }

    fn won() -> LeaseHolder {
        LeaseHolder::default().with_grant(Some(Grant { epoch: 5, until: START + s(3), terms: TERMS }))
    }

    #[test]
    fn next_primary_may_continue_on_the_promised_terms_but_may_not_start() {
        let mut holder = won();
        next_role(&mut holder, true, TERMS);
        assert_eq!(holder.permit_epoch(), Some(5));
        next_role(&mut holder, true, LeaseTerms::with_stop(s(9), s(9)));
        assert_eq!((holder.permit_epoch(), holder.permit_end()), (None, Some(START + s(3))));
        assert_eq!((holder.budget(), holder.claim.highest_epoch()), (TERMS.budget, 5));
    }

    #[test]
    fn released_lease_is_not_passed_on() {
        let mut holder = won();
        holder.claim.release(None, s(0));
        next_role(&mut holder, true, TERMS);
        assert_eq!(holder.permit_end(), None);
    }

    #[test]
    fn forced_lease_leaves_nothing_to_the_next_primary() {
        let mut holder = LeaseHolder::recovered(Some(START + s(3)), None);
        next_role(&mut holder, true, TERMS);
        holder.claim.force();
        next_role(&mut holder, true, TERMS);
        assert_eq!((holder.permit_end(), holder.end()), (None, None));
    }
}
