//! The election: when a node that wants the lease requests votes, and how it reacts to the replies.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::peer::QuorumPeer;
use super::{Candidacy, Quorum, STAGGER_DIVISOR};
use crate::event::Event;
use crate::hooks::Hook;
use crate::io::session::Contact;
use crate::lease::claim::VoteOutcome;
use crate::lease::{Refusal, VoteReply, VoteRequest};
use crate::readiness::NoFailover;
use crate::role::action::Action;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::peer::HeartbeatReply;

/// After learning that votes are free, a candidate waits at least the heartbeat interval divided by this number before
/// it retries. That is about one round trip.
const MIN_RETRY_DIVISOR: u32 = 256;
/// A primary that has inherited a running resource retries after the heartbeat interval divided by this number.
pub(super) const URGENT_RETRY_DIVISOR: u32 = 4;
/// A candidate that has lost delays its retry by a random number of steps below this limit, so that two candidates do
/// not split the votes repeatedly.
const RANDOM_STEPS: u32 = 8;

/// The least wait after a round that is lost now. Votes can seem free and be refused again and again: rivals take them,
/// or the voters still see the resource running. Each round costs an epoch and disk writes on every voter, so the wait
/// about doubles while rounds are lost in quick succession.
fn least_wait(now: Instant, previous: Option<(Instant, Duration)>, heartbeat: Duration, random: u32) -> Duration {
    let Some((_, wait)) = previous.filter(|(at, _)| now.since(*at) < heartbeat) else { return Duration::ZERO };
    let doubled = (wait * 2).max(heartbeat / MIN_RETRY_DIVISOR).min(heartbeat / URGENT_RETRY_DIVISOR);
    doubled - doubled / (4 * RANDOM_STEPS) * random
}

impl Quorum {
    /// Campaigns for the lease until `until`, or extends a running campaign. Does nothing if this node holds the lease.
    pub(crate) fn campaign(&mut self, now: Instant, base: &RoleShared, until: Instant) {
        if self.lease.claim.holds(now) {
            return;
        }
        let request_at = now + base.heartbeat() / STAGGER_DIVISOR * self.rank(base);
        let new = Candidacy { until, request_at, round_ends: now, ..Candidacy::default() };
        let candidacy = self.candidacy.get_or_insert(new);
        candidacy.until = candidacy.until.max(until);
    }

    /// Records that the lease was released, so that earlier reports of bound votes no longer count.
    pub(crate) fn on_released(&mut self, now: Instant, base: &RoleShared) {
        let ranked_at = now + base.heartbeat() / STAGGER_DIVISOR * self.rank(base);
        if let Some(candidacy) = &mut self.candidacy {
            (candidacy.freed_at, candidacy.request_at) = (Some(now), candidacy.request_at.min(ranked_at));
        }
    }

    /// Lets a candidate request votes now, without waiting for bound votes to expire.
    pub(crate) fn request_votes_now(&mut self, now: Instant) {
        let Some(candidacy) = &mut self.candidacy else { return };
        candidacy.request_at = candidacy.request_at.min(now);
        candidacy.freed_at = Some(now);
    }

    /// Ends the campaign, and releases the votes received.
    pub(crate) fn stop_campaign(&mut self, base: &mut RoleShared) {
        self.candidacy = None;
        self.clear_refusals();
        // A secondary that has won, but learns of another primary before it becomes primary, does not need the lease.
        if self.lease.claim.is_campaigning() || (self.role == Role::Secondary && self.lease.claim.epoch().is_some()) {
            self.release(base, None);
        }
    }

    /// The number of known peers that are better candidates. A node whose script does not work ranks last.
    fn rank(&self, base: &RoleShared) -> u32 {
        let is_broken = base.last_status.as_ref().is_some_and(|status| status.shows_broken_script(Hook::Status));
        let ours = (is_broken, base.resource.priority, self.lease.claim.me());
        let is_better = |peer: &&QuorumPeer| {
            let node = peer.node.as_deref().unwrap_or_default();
            let theirs = |reply: &HeartbeatReply| (reply.readiness.has(NoFailover::BrokenScript), reply.priority, node);
            peer.reply.as_ref().is_some_and(|reply| reply.role == Role::Secondary && theirs(reply) < ours)
        };
        u32::try_from(self.peers.iter().filter(is_better).count()).unwrap_or(u32::MAX)
    }

    /// Whether enough nodes are reachable, or certainly off, to win the lease.
    pub(super) fn can_win(&self) -> bool {
        self.reachable() + usize::from(self.lease.claim.assumed_peer().is_some()) >= self.lease.claim.voters().quorum()
    }

    /// Whether a quorum remains without the nodes that are shutting down. A failed round uses up an epoch, and a voter
    /// that starts in the meantime would take the gap as a sign of an outdated record, and wait.
    pub(super) fn has_staying_quorum(&self) -> bool {
        let others = self.voting().filter(|peer| peer.is_staying()).count();
        1 + others + usize::from(self.lease.claim.assumed_peer().is_some()) >= self.lease.claim.voters().quorum()
    }

    /// Until when an election waits for the notice that this host was replaced or removed. Former hosts at one site reach
    /// each other sooner than the cluster. A resource that may be running needs its new lease at once.
    fn admission_wait_end(&self, base: &RoleShared) -> Instant {
        if self.may_run {
            return self.began;
        }
        let is_pending = |node: &String| self.contact_with(&base.resource, node) == Contact::Pending;
        let waits = self.awaits_first_contact && base.resource.nodes.iter().any(is_pending);
        if waits { self.deferred_until.max(self.began + base.heartbeat()) } else { self.deferred_until }
    }

    /// Requests votes when the time has come, and abandons a round that has timed out.
    pub(super) fn check_campaign(&mut self, now: Instant, base: &mut RoleShared) {
        let Some(candidacy) = &self.candidacy else { return };
        if now >= candidacy.until {
            return self.stop_campaign(base);
        }
        if self.lease.claim.is_campaigning() && now >= candidacy.round_ends {
            self.lose_round(now, base, None);
        }
        self.repeat_if_due(now, base);
        if self.lease.claim.is_campaigning() {
            return;
        }
        let Some(candidacy) = &self.candidacy else { return };
        let request_at = candidacy.lost.map_or(candidacy.request_at, |(at, wait)| candidacy.request_at.max(at + wait));
        let asks_at = request_at.max(now);
        let is_freed = candidacy.freed_at.is_some_and(|freed| asks_at.since(freed) < base.heartbeat());
        let free = if is_freed { Some(now) } else { self.votes_free_at(now, base) };
        let earliest = request_at.max(self.head_start_end(base).unwrap_or_default()).max(self.admission_wait_end(base));
        let due = match free {
            Some(free) if self.has_staying_quorum() => Some(free.max(earliest)),
            _ => None,
        };
        if due.is_some_and(|due| now >= due) {
            return self.request_votes(now, base, false);
        }
        if let Some(candidacy) = &mut self.candidacy {
            candidacy.next_check = due;
        }
        self.claim_from_holder(now, base);
    }

    /// Sends a vote request to all reachable voters. `is_new` means that every voter has just replied that it has never
    /// voted.
    fn request_votes(&mut self, now: Instant, base: &mut RoleShared, is_new: bool) {
        let reachable = self.voting().filter(|peer| peer.is_up());
        let asked: Vec<String> = reachable.filter_map(|peer| peer.node.clone()).collect();
        self.update_pinning(now, base);
        let asked = asked.into_iter().chain([self.lease.claim.me().to_string()]);
        let request = if is_new {
            self.lease.claim.campaign_bootstrap(now, asked)
        } else {
            self.lease.claim.campaign(now, asked)
        };
        let (round_ends, repeat_at) = (now + self.round_time(base), now + self.repeat_interval(base));
        if let Some(candidacy) = &mut self.candidacy {
            (candidacy.round_began, candidacy.round_ends, candidacy.repeat_at) = (now, round_ends, repeat_at);
        }
        self.send_request(now, base, request);
    }

    pub(super) fn send_request(&mut self, now: Instant, base: &mut RoleShared, request: VoteRequest) {
        self.limit_earlier_lease(now, &request);
        let voters = self.configured();
        for peer in &mut self.peers {
            peer.beat(now, base, voters, Some(request.clone()));
        }
        base.act(Action::RequestVote(request));
    }

    /// Releases the votes of a lost round unless they are still needed, and schedules a retry for when more may be free.
    pub(super) fn lose_round(&mut self, now: Instant, base: &mut RoleShared, retry_after: Option<Duration>) {
        // A voter without a trusted vote record ends its wait for all candidates at once. No random delay is added
        // then, so the best candidate goes first.
        let waits =
            |(why, _): &(Refusal, Instant)| matches!(why, Refusal::NeverVoted { .. } | Refusal::UnsureOfRecord { .. });
        let has_rival = self.refusals.is_empty() || !self.refusals.values().all(waits);
        let random = if has_rival { self.next_random() % RANDOM_STEPS } else { 0 };
        let steps = self.rank(base).saturating_add(random);
        if self.keeps_votes_for_restart(now, base) {
            self.withhold_release(base, None);
        } else {
            self.release(base, None);
        }
        let mut delay = retry_after.unwrap_or_else(|| base.heartbeat()) + base.heartbeat() / STAGGER_DIVISOR * steps;
        // This node may learn that votes are free before the voters do. Retry after a delay proportional to the time
        // since then.
        let freed = self.candidacy.as_ref().and_then(|candidacy| candidacy.freed_at).map(|freed| now.since(freed));
        if let Some(since) = freed.filter(|since| *since < base.heartbeat()) {
            delay = since.max(base.heartbeat() / MIN_RETRY_DIVISOR) * (1 + self.next_random() % 3);
        }
        // Retry soon: peers that restart at the same time will be back in a moment, and the running resource needs a
        // new lease before the previous one expires.
        if self.role == Role::Primary && self.lease.may_continue_until().is_some() {
            delay = delay.min(base.heartbeat() / URGENT_RETRY_DIVISOR);
        }
        if let Some(candidacy) = &mut self.candidacy {
            candidacy.request_at = now + delay;
            candidacy.lost = Some((now, least_wait(now, candidacy.lost, base.heartbeat(), random)));
        }
        let kinds = self.refusals.iter().map(|(node, (why, _))| (node.clone(), why.without_time())).collect();
        if self.logged_refusals.as_ref() != Some(&kinds) {
            let is_expected =
                !has_rival && self.refusals.values().all(|(why, _)| matches!(why, Refusal::NeverVoted { .. }));
            let why = self.refusal_lines(Some(now)).join("; ");
            base.event(Event::VotesRefused { why, again_in: delay, is_expected });
            self.logged_refusals = Some(kinds);
        }
    }

    fn clear_refusals(&mut self) {
        self.refusals.clear();
        self.logged_refusals = None;
    }

    fn next_random(&mut self) -> u32 {
        // xorshift64 is good enough: two candidates only need a chance to differ.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        u32::try_from(self.random >> 40).unwrap_or_default()
    }

    /// Retries at once when the last voter has become reachable. Voters without a record need not wait if all of them
    /// reply that they have never voted.
    pub(super) fn check_new_cluster(&mut self, now: Instant) {
        let is_new = self.refusals.values().any(|(why, _)| matches!(why, Refusal::NeverVoted { .. }));
        if is_new && self.reaches_all() && !self.lease.claim.is_campaigning() {
            self.request_votes_now(now);
        }
    }

    /// Checks the latest heartbeat replies for votes that have become free early, while a candidate waits for them to
    /// expire. A release may have been sent while no peer was connected to this node.
    pub(super) fn check_free_votes(&mut self, now: Instant) {
        if self.candidacy.is_none() || self.lease.claim.is_campaigning() {
            return;
        }
        let me = self.lease.claim.me();
        let is_bound = |peer: &QuorumPeer| {
            let bound = peer.reply.as_ref().and_then(|reply| reply.bound.as_deref());
            bound.is_some_and(|holder| holder != me)
        };
        let reachable = self.voting().filter(|peer| peer.reply.is_some());
        let free: Vec<String> = reachable.filter(|peer| !is_bound(peer)).filter_map(|peer| peer.node.clone()).collect();
        let before = self.refusals.len();
        self.refusals.retain(|node, (why, _)| {
            !matches!(why, Refusal::Bound { .. } | Refusal::Pinned { .. }) || !free.contains(node)
        });
        if self.refusals.len() < before && free.len() + 1 >= self.lease.claim.voters().quorum() {
            self.request_votes_now(now);
        }
    }

    /// Handles the reply of a voter, which may be a peer or this node.
    pub(crate) fn on_vote_reply(&mut self, now: Instant, base: &mut RoleShared, node: &str, reply: &VoteReply) {
        let was_awaited = self.lease.claim.awaits(node);
        if let Some(why) = &reply.refused
            && self.lease.claim.is_repeat(reply.round)
        {
            if was_awaited && *why == Refusal::NotRecorded {
                self.extend_round(now, base);
            }
            return;
        }
        match &reply.refused {
            Some(why) if self.candidacy.is_some() => _ = self.refusals.insert(node.to_string(), (why.clone(), now)),
            _ => _ = self.refusals.remove(node),
        }
        self.relay_release(now, base, node, reply.refused.as_ref());
        match self.lease.claim.on_reply(now, node, reply) {
            VoteOutcome::Undecided if was_awaited && !self.lease.claim.awaits(node) => self.on_first_reply(now, base),
            VoteOutcome::Undecided => {}
            VoteOutcome::Won => {
                self.candidacy = None;
                // From now on, the resource runs under the new lease.
                (self.may_run, self.withheld) = (false, None);
                if self.role == Role::Primary {
                    self.lease.clear_earlier();
                }
                self.clear_refusals();
                if let Some(epoch) = self.lease.claim.epoch() {
                    let (votes, of) = (self.lease.claim.votes(now), self.lease.claim.voters().len());
                    base.event(Event::LeaseWon { epoch, votes, of });
                }
            }
            VoteOutcome::NewCluster => self.request_votes(now, base, true),
            VoteOutcome::Lost(retry_after) => self.lose_round(now, base, retry_after),
        }
    }
}
