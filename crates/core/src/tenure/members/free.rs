//! Whose votes are free, by the last word of each voter. Nobody asks for votes before a majority has free ones: to ask early splits votes, raises epochs,
//! and could take a vote from a holder that is well.
//!
//! A node that was told to be primary and finds the votes bound to a holder that is not better asks that for the lease, if nothing else is in its
//! way: a majority in reach counts the same voters and has no vote bound to anybody else.

use alloc::vec::Vec;

use super::{Candidacy, Member, Members};
use crate::eligibility::Eligibility;
use crate::pair::is_pair;
use crate::tenure::base::Base;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::peer::{Heard, Said};

/// What a node has said of its vote counts for so many heartbeats. While votes matter it is asked at each of them.
const FRESH_BEATS: u32 = 2;

/// How long a failback waits for the first check of the parts and of the clients' network. A check that gives no
/// result must not prevent it for ever.
const CHECK_PATIENCE: Duration = Duration::from_secs(30);

impl Member {
    /// What it has said last, while that counts.
    fn fresh(&self, now: Instant, span: Duration) -> Option<&Heard> {
        self.heard.as_ref().filter(|_| now.since(self.heard_at) <= span)
    }

    /// When its vote is free for `me`, if it says nothing new before.
    fn free_at(&self, now: Instant, span: Duration, me: &str) -> Option<Instant> {
        let heard = self.fresh(now, span)?;
        match &heard.bound {
            Some(holder) if holder != me => {
                let is_near = !heard.bound_kept && heard.bound_for <= span;
                is_near.then(|| self.heard_at + heard.bound_for)
            }
            _ => Some(self.heard_at),
        }
    }

    /// It is primary, and has its own vote. One that was kept for it during a pause, though it runs nothing, is no lease: two such nodes would wait for
    /// each other.
    fn is_holder(&self, heard: &Heard) -> bool {
        let is_kept_only = heard.bound_kept && heard.state == State::Stopped;
        heard.role == Role::Primary && heard.bound.is_some() && heard.bound == self.node && !is_kept_only
    }
}

impl Members {
    /// When a majority has free votes, for all that is known.
    pub(super) fn votes_free_at(&self, now: Instant, base: &Base) -> Option<Instant> {
        // That of this node is free: a secondary stands only when it was told so, and the vote of a primary without the lease is bound to the holder, if
        // one is in reach.
        if self.role == Role::Primary && self.holder(now, base).is_some() {
            return None;
        }
        let Some(others) = self.claim.voters().majority().checked_sub(2) else { return Some(now) };
        let span = base.heartbeat() * FRESH_BEATS;
        let free = self.voting().filter_map(|member| member.free_at(now, span, self.claim.me()));
        // Of two nodes the other one, which is off for certain, needs no vote.
        let mut free: Vec<Instant> = free.chain(self.claim.off().map(|_| now)).collect();
        free.sort_unstable();
        free.get(others).copied()
    }

    /// The lease is held here, and another node has not said yet that it has stopped the resource: it says so in its answers, and the start does not wait
    /// for the next heartbeat.
    pub(super) fn waits_for_a_stop(&self, now: Instant, base: &Base) -> bool {
        let is_stopping = |heard: &Heard| heard.role != Role::Watchdog && heard.state == State::Stopping;
        let is_ready = self.role == Role::Primary && base.state == State::Stopped && self.claim.holds(now);
        is_ready && self.list.iter().any(|member| member.heard.as_ref().is_some_and(is_stopping))
    }

    /// A node that holds the lease, as it says itself.
    pub(super) fn holder(&self, now: Instant, base: &Base) -> Option<&Member> {
        let span = base.heartbeat() * FRESH_BEATS;
        self.list.iter().find(|member| member.fresh(now, span).is_some_and(|heard| member.is_holder(heard)))
    }

    /// A node that was told to be primary asks the holder for the lease, when nothing else keeps it from that.
    pub(super) fn claim_from_holder(&mut self, now: Instant, base: &mut Base) {
        // Some scripts never say that it does not run.
        let may_start = base.has_status() && matches!(base.state, State::Stopped | State::Unknown) && !base.is_paused();
        // A healthy service is not stopped for a node that fails the eligibility test, or may be about to.
        let is_checking = base.host.is_checking && now.since(self.began) < CHECK_PATIENCE;
        let may_start = may_start && !is_checking && base.eligibility() == Eligibility::Eligible;
        let pause = base.heartbeat() * 3 / 4;
        let is_early = |candidacy: &Candidacy| candidacy.claimed_at.is_some_and(|at| now.since(at) < pause);
        if self.role != Role::Primary || self.has_held || !may_start || self.candidacy.as_ref().is_none_or(is_early) {
            return;
        }
        if self.lacks_the_holders_lease_alone(now, base)
            && let Some(holder) = self.holder(now, base)
        {
            holder.say(base, Said::Outranks);
            base.has_passed_test = true;
            self.candidacy.iter_mut().for_each(|candidacy| candidacy.claimed_at = Some(now));
        }
    }

    fn lacks_the_holders_lease_alone(&self, now: Instant, base: &Base) -> bool {
        let span = base.heartbeat() * FRESH_BEATS;
        let Some((holder, heard)) = self.holder(now, base).and_then(|holder| Some((holder, holder.heard.as_ref()?)))
        else {
            return false;
        };
        let (me, voters) = (self.claim.me(), self.claim.voters());
        // Of two nodes this one's own vote is needed, too. One that was away gives it again when it has heard the holder renew.
        let is_back = holder.in_touch.is_some_and(|(since, _)| now.since(since) >= span);
        if is_pair(voters.len()) && !is_back {
            return false;
        }
        let would_vote = |heard: &&Heard| {
            let is_theirs =
                heard.bound.as_deref().is_none_or(|bound| bound == me || Some(bound) == holder.node.as_deref());
            is_theirs && heard.voters == voters.digest()
        };
        let others = self.list.iter().filter_map(|member| member.fresh(now, span)).filter(would_vote).count();
        heard.priority >= base.resource.priority && others + 1 >= voters.majority()
    }
}
