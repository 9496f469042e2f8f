//! The election: when a node that wants the lease requests votes, and how it reacts to the replies.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::member::Member;
use super::{Candidacy, Members, STEP_PARTS};
use crate::event::Event;
use crate::fitness::NoTakeover;
use crate::hooks::Hook;
use crate::lease::claim::Outcome;
use crate::lease::{Refusal, Verdict};
use crate::tenure::action::Action;
use crate::tenure::base::Base;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::peer::Heard;

/// After learning that votes are free, a candidate waits at least the heartbeat interval divided by this number before
/// it retries. That is about one round trip.
const LEAST_PAUSE_PARTS: u32 = 256;
/// A primary that has inherited a running resource retries after the heartbeat interval divided by this number.
pub(super) const HASTE_PARTS: u32 = 4;
/// A candidate that has lost delays its retry by a random number of steps below this limit, so that two candidates do
/// not split the votes repeatedly.
const RANDOM_STEPS: u32 = 8;

impl Members {
    /// Campaigns for the lease until `until`, or extends a running campaign. Does nothing if this node holds the lease.
    pub(crate) fn stand(&mut self, now: Instant, base: &Base, until: Instant) {
        if self.claim.holds(now) {
            return;
        }
        let ask_at = now + base.heartbeat() / STEP_PARTS * self.rank(base);
        let new = Candidacy { until, ask_at, round_ends: now, ..Candidacy::default() };
        let candidacy = self.candidacy.get_or_insert(new);
        candidacy.until = candidacy.until.max(until);
    }

    /// Records that the lease was released, so that earlier reports of bound votes no longer count.
    pub(crate) fn note_released(&mut self, now: Instant, base: &Base) {
        let in_turn = now + base.heartbeat() / STEP_PARTS * self.rank(base);
        if let Some(candidacy) = &mut self.candidacy {
            (candidacy.freed_at, candidacy.ask_at) = (Some(now), candidacy.ask_at.min(in_turn));
        }
    }

    /// Lets a candidate request votes now, without waiting for bound votes to expire.
    pub(crate) fn ask_now(&mut self, now: Instant) {
        let Some(candidacy) = &mut self.candidacy else { return };
        candidacy.ask_at = candidacy.ask_at.min(now);
        candidacy.freed_at = Some(now);
    }

    /// Ends the campaign, and releases the votes received.
    pub(crate) fn stand_down(&mut self, base: &mut Base) {
        self.candidacy = None;
        self.forget_refusals();
        // A secondary that has won, but learns of another primary before it becomes primary, does not need the lease.
        if self.claim.is_standing() || (self.role == Role::Secondary && self.claim.epoch().is_some()) {
            self.release(base, None);
        }
    }

    /// The number of known peers that are better candidates. A node whose script does not work ranks last.
    fn rank(&self, base: &Base) -> u32 {
        let is_broken = base.last_status.as_ref().is_some_and(|status| status.shows_broken_script(Hook::Status));
        let ours = (is_broken, base.resource.priority, self.claim.me());
        let is_better = |member: &&Member| {
            let node = member.node.as_deref().unwrap_or_default();
            let theirs = |heard: &Heard| (heard.unfit.has(NoTakeover::BrokenScript), heard.priority, node);
            member.heard.as_ref().is_some_and(|heard| heard.role == Role::Secondary && theirs(heard) < ours)
        };
        u32::try_from(self.list.iter().filter(is_better).count()).unwrap_or(u32::MAX)
    }

    /// Whether enough nodes are reachable, or certainly off, to win the lease.
    pub(super) fn can_win(&self) -> bool {
        self.reachable() + usize::from(self.claim.off().is_some()) >= self.claim.voters().majority()
    }

    /// Whether a quorum remains without the nodes that are shutting down. A failed round uses up an epoch, and a voter
    /// that starts in the meantime would take the gap as a sign of an outdated record, and wait.
    pub(super) fn is_worth_asking(&self) -> bool {
        let others = self.voting().filter(|member| member.stays()).count();
        1 + others + usize::from(self.claim.off().is_some()) >= self.claim.voters().majority()
    }

    /// Requests votes when the time has come, and abandons a round that has timed out.
    pub(super) fn seek_votes(&mut self, now: Instant, base: &mut Base) {
        let Some(candidacy) = &self.candidacy else { return };
        if now >= candidacy.until {
            return self.stand_down(base);
        }
        if self.claim.is_standing() && now >= candidacy.round_ends {
            self.lose_round(now, base, None);
        }
        let Some(candidacy) = self.candidacy.as_ref().filter(|_| !self.claim.is_standing()) else { return };
        let asks_at = candidacy.ask_at.max(now);
        let is_freed = candidacy.freed_at.is_some_and(|freed| asks_at.since(freed) < base.heartbeat());
        let free = if is_freed { Some(now) } else { self.votes_free_at(now, base) };
        let due = free.map(|free| free.max(candidacy.ask_at)).filter(|_| self.is_worth_asking());
        if due.is_some_and(|due| now >= due) {
            return self.ask_all(now, base, false);
        }
        if let Some(candidacy) = &mut self.candidacy {
            candidacy.look_at = due;
        }
        self.claim_from_holder(now, base);
    }

    /// Sends a vote request to all reachable voters. `is_new` means that every voter has just replied that it has never
    /// voted.
    fn ask_all(&mut self, now: Instant, base: &mut Base, is_new: bool) {
        let in_reach = self.voting().filter(|member| member.is_up());
        let asked: Vec<String> = in_reach.filter_map(|member| member.node.clone()).collect();
        self.mind_pause(now, base);
        let asked = asked.into_iter().chain([self.claim.me().to_string()]);
        let ask = if is_new { self.claim.stand_first(now, asked) } else { self.claim.stand(now, asked) };
        self.note_asked(now, &ask);
        if let Some(candidacy) = &mut self.candidacy {
            candidacy.round_ends = now + base.resource.timeout.min(self.claim.terms().lease);
        }
        let voters = self.configured();
        for member in &mut self.list {
            member.beat(now, base, voters, Some(ask.clone()));
        }
        base.act(Action::Ask(ask));
    }

    /// Releases the votes of a lost round, and schedules a retry for when more may be free.
    pub(super) fn lose_round(&mut self, now: Instant, base: &mut Base, hope: Option<Duration>) {
        // Voters that wait because of their own records become free for all candidates at once. No random delay is
        // added then, so the best candidate goes first.
        let waits = |(why, _): &(Refusal, Instant)| matches!(why, Refusal::New { .. } | Refusal::Waits { .. });
        let has_rival = self.refusals.is_empty() || !self.refusals.values().all(waits);
        let random = if has_rival { self.dice() % RANDOM_STEPS } else { 0 };
        let steps = self.rank(base).saturating_add(random);
        self.release(base, None);
        let mut pause = hope.unwrap_or_else(|| base.heartbeat()) + base.heartbeat() / STEP_PARTS * steps;
        // This node may learn that votes are free before the voters do. Retry after a delay proportional to the time
        // since then.
        let freed = self.candidacy.as_ref().and_then(|candidacy| candidacy.freed_at).map(|freed| now.since(freed));
        if let Some(since) = freed.filter(|since| *since < base.heartbeat()) {
            pause = since.max(base.heartbeat() / LEAST_PAUSE_PARTS) * (1 + self.dice() % 3);
        }
        // Retry soon: peers that restart at the same time will be back in a moment, and the running resource needs a
        // new lease before the previous one expires.
        if self.role == Role::Primary && self.keep_until.is_some() {
            pause = pause.min(base.heartbeat() / HASTE_PARTS);
        }
        if let Some(candidacy) = &mut self.candidacy {
            candidacy.ask_at = now + pause;
        }
        let kinds = self.refusals.iter().map(|(node, (why, _))| (node.clone(), why.without_time())).collect();
        if self.told_refusals.as_ref() != Some(&kinds) {
            base.event(Event::VotesRefused { why: self.told_why(Some(now)).join("; "), again_in: pause });
            self.told_refusals = Some(kinds);
        }
    }

    fn forget_refusals(&mut self) {
        self.refusals.clear();
        self.told_refusals = None;
    }

    fn dice(&mut self) -> u32 {
        // xorshift64 is good enough: two candidates only need a chance to differ.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        u32::try_from(self.random >> 40).unwrap_or_default()
    }

    /// Retries at once when the last voter has become reachable. Voters without a record need not wait if all of them
    /// reply that they have never voted.
    pub(super) fn mind_new_voters(&mut self, now: Instant) {
        let is_new = self.refusals.values().any(|(why, _)| matches!(why, Refusal::New { .. }));
        if is_new && self.hears_all() && !self.claim.is_standing() {
            self.ask_now(now);
        }
    }

    /// Checks the latest heartbeat replies for votes that have become free early, while a candidate waits for them to
    /// expire. A release may have been sent while no peer was connected to this node.
    pub(super) fn mind_free_votes(&mut self, now: Instant) {
        if self.candidacy.is_none() || self.claim.is_standing() {
            return;
        }
        let me = self.claim.me();
        let is_bound = |member: &Member| {
            let bound = member.heard.as_ref().and_then(|heard| heard.bound.as_deref());
            bound.is_some_and(|holder| holder != me)
        };
        let in_reach = self.voting().filter(|member| member.heard.is_some());
        let free: Vec<String> =
            in_reach.filter(|member| !is_bound(member)).filter_map(|member| member.node.clone()).collect();
        let before = self.refusals.len();
        self.refusals.retain(|node, (why, _)| {
            !matches!(why, Refusal::Bound { .. } | Refusal::Kept { .. }) || !free.contains(node)
        });
        if self.refusals.len() < before && free.len() + 1 >= self.claim.voters().majority() {
            self.ask_now(now);
        }
    }

    /// Handles the reply of a voter, which may be a peer or this node.
    pub(crate) fn on_verdict(&mut self, now: Instant, base: &mut Base, node: &str, verdict: &Verdict) {
        match &verdict.refused {
            Some(why) if self.candidacy.is_some() => _ = self.refusals.insert(node.to_string(), (why.clone(), now)),
            _ => _ = self.refusals.remove(node),
        }
        self.pass_on_release(now, base, node, verdict.refused.as_ref());
        match self.claim.on_verdict(now, node, verdict) {
            Outcome::Open => {}
            Outcome::Won => {
                self.candidacy = None;
                // From now on, the resource runs under the new lease.
                (self.may_run, self.withheld) = (false, None);
                if self.role == Role::Primary {
                    self.keep_until = None;
                }
                self.forget_refusals();
                if let Some(epoch) = self.claim.epoch() {
                    let (votes, of) = (self.claim.votes(now), self.claim.voters().len());
                    base.event(Event::LeaseWon { epoch, votes, of });
                }
            }
            Outcome::New => self.ask_all(now, base, true),
            Outcome::Lost(hope) => self.lose_round(now, base, hope),
        }
    }
}
