//! Estimates which votes are free, from each voter's latest reply. No node requests votes before a quorum appears free:
//! an early request splits votes, raises epochs, and could take a vote from a healthy holder.
//!
//! A node that was given the role `primary` may find the votes bound to a holder whose priority is not better. It then
//! asks that holder for the lease, provided that nothing else is in the way: a reachable quorum has the same voter set,
//! and none of its votes is bound to a third node.

use alloc::vec::Vec;

use super::{Candidacy, Member, Members};
use crate::eligibility::Eligibility;
use crate::pair::is_pair;
use crate::tenure::base::Base;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::peer::{Heard, Said};

/// A peer's report about its vote stays valid for this many heartbeats. While votes matter, the peer is asked at every
/// heartbeat.
const FRESH_BEATS: u32 = 2;

/// How long a failback waits for the first check of the parts and of the clients' network. A check that gives no
/// result must not prevent it for ever.
const CHECK_PATIENCE: Duration = Duration::from_secs(30);

impl Member {
    /// The peer's latest reply, if it is no older than `span`.
    fn fresh(&self, now: Instant, span: Duration) -> Option<&Heard> {
        self.heard.as_ref().filter(|_| now.since(self.heard_at) <= span)
    }

    /// When the peer's vote will be free for `me`, unless a newer reply says otherwise. `None` if that is unknown or
    /// not soon.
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

    /// Whether the peer is primary and has its own vote. A vote that was pinned during a pause does not count as a
    /// lease if the peer runs nothing: two such nodes would wait for each other.
    fn is_holder(&self, heard: &Heard) -> bool {
        let is_kept_only = heard.bound_kept && heard.state == State::Stopped;
        heard.role == Role::Primary && heard.bound.is_some() && heard.bound == self.node && !is_kept_only
    }
}

impl Members {
    /// When a quorum will have free votes, as far as is known.
    pub(super) fn votes_free_at(&self, now: Instant, base: &Base) -> Option<Instant> {
        // This node's own vote counts as free. A secondary campaigns only when its supervisor has found it free. The
        // vote of a primary without the lease is bound to the holder, if one is reachable.
        if self.role == Role::Primary && self.holder(now, base).is_some() {
            return None;
        }
        let Some(others) = self.claim.voters().majority().checked_sub(2) else { return Some(now) };
        let span = base.heartbeat() * FRESH_BEATS;
        let free = self.voting().filter_map(|member| member.free_at(now, span, self.claim.me()));
        // With two nodes, the assumed vote of a peer that is certainly off counts as free.
        let mut free: Vec<Instant> = free.chain(self.claim.off().map(|_| now)).collect();
        free.sort_unstable();
        free.get(others).copied()
    }

    /// Whether this node holds the lease but a peer is still stopping the resource. The peer reports the stop in its
    /// replies, so heartbeats are sent early to avoid delaying the start.
    pub(super) fn waits_for_a_stop(&self, now: Instant, base: &Base) -> bool {
        let is_stopping = |heard: &Heard| heard.role != Role::Watchdog && heard.state == State::Stopping;
        let is_ready = self.role == Role::Primary && base.state == State::Stopped && self.claim.holds(now);
        is_ready && self.list.iter().any(|member| member.heard.as_ref().is_some_and(is_stopping))
    }

    /// The peer that reports that it holds the lease.
    pub(super) fn holder(&self, now: Instant, base: &Base) -> Option<&Member> {
        let span = base.heartbeat() * FRESH_BEATS;
        self.list.iter().find(|member| member.fresh(now, span).is_some_and(|heard| member.is_holder(heard)))
    }

    /// Makes a node that was given the role `primary` ask the holder for the lease, if nothing else is in the way.
    pub(super) fn claim_from_holder(&mut self, now: Instant, base: &mut Base) {
        // Accept `Unknown` too: some scripts never report that the resource is stopped.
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
        // With two nodes, this node's own vote is needed too. A node that was absent grants it again only after it has
        // received a renewal from the holder.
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
