//! A node that wants the lease: when it asks for votes, and what follows from the verdicts.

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

/// Who has heard that votes are free asks again after this part of a heartbeat at the earliest: about the time of an answer.
const LEAST_PAUSE_PARTS: u32 = 256;
/// A primary that has taken over what runs asks again after this part of a heartbeat.
pub(super) const HASTE_PARTS: u32 = 4;
/// Steps among which a candidate that has lost chooses at random, so that two of them do not split the votes again and again.
const RANDOM_STEPS: u32 = 8;

impl Members {
    /// Stands for the lease until `until`, unless it does already.
    pub(crate) fn stand(&mut self, now: Instant, base: &Base, until: Instant) {
        if self.claim.holds(now) {
            return;
        }
        let ask_at = now + base.heartbeat() / STEP_PARTS * self.rank(base);
        let new = Candidacy { until, ask_at, round_ends: now, ..Candidacy::default() };
        let candidacy = self.candidacy.get_or_insert(new);
        candidacy.until = candidacy.until.max(until);
    }

    /// The lease was given back: what was heard of votes before does not count.
    pub(crate) fn note_released(&mut self, now: Instant, base: &Base) {
        let in_turn = now + base.heartbeat() / STEP_PARTS * self.rank(base);
        if let Some(candidacy) = &mut self.candidacy {
            (candidacy.freed_at, candidacy.ask_at) = (Some(now), candidacy.ask_at.min(in_turn));
        }
    }

    /// A candidate need not wait any longer for votes that were bound.
    pub(crate) fn ask_now(&mut self, now: Instant) {
        let Some(candidacy) = &mut self.candidacy else { return };
        candidacy.ask_at = candidacy.ask_at.min(now);
        candidacy.freed_at = Some(now);
    }

    /// Stops standing; what it got is given back.
    pub(crate) fn stand_down(&mut self, base: &mut Base) {
        self.candidacy = None;
        self.forget_refusals();
        // A secondary that has won, and hears of another primary before it is one, does not need it.
        if self.claim.is_standing() || (self.role == Role::Secondary && self.claim.epoch().is_some()) {
            self.release(base, None);
        }
    }

    /// How many others are better candidates, as far as this node knows. One whose script gives no answer comes last.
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

    /// Whether enough nodes are in reach, or off for certain, to win the lease.
    pub(super) fn can_win(&self) -> bool {
        self.reachable() + usize::from(self.claim.off().is_some()) >= self.claim.voters().majority()
    }

    /// Whether a majority is left without the nodes that are being stopped. A round in vain uses up an epoch. A voter that is started meanwhile takes the gap
    /// for a sign that its record is an old one, and waits.
    pub(super) fn is_worth_asking(&self) -> bool {
        let others = self.voting().filter(|member| member.stays()).count();
        1 + others + usize::from(self.claim.off().is_some()) >= self.claim.voters().majority()
    }

    /// Asks for votes when it is time, and gives a round up that comes to nothing.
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

    /// `is_new`: every voter has just said that it has never voted.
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

    /// Gives back what it got, and comes again when there may be more.
    pub(super) fn lose_round(&mut self, now: Instant, base: &mut Base, hope: Option<Duration>) {
        // Voters that wait for their own sake are free at the same moment for everybody: the best candidate comes first then.
        let waits = |(why, _): &(Refusal, Instant)| matches!(why, Refusal::New { .. } | Refusal::Waits { .. });
        let has_rival = self.refusals.is_empty() || !self.refusals.values().all(waits);
        let random = if has_rival { self.dice() % RANDOM_STEPS } else { 0 };
        let steps = self.rank(base).saturating_add(random);
        self.release(base, None);
        let mut pause = hope.unwrap_or_else(|| base.heartbeat()) + base.heartbeat() / STEP_PARTS * steps;
        // That votes are free may reach this node before it reaches the voters: it asks again after as much time as has passed since.
        let freed = self.candidacy.as_ref().and_then(|candidacy| candidacy.freed_at).map(|freed| now.since(freed));
        if let Some(since) = freed.filter(|since| *since < base.heartbeat()) {
            pause = since.max(base.heartbeat() / LEAST_PAUSE_PARTS) * (1 + self.dice() % 3);
        }
        // Nodes that are started again at the same time are back in a moment, and what runs here needs its lease before that of the tenure before ends.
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
        // xorshift64: chance that two candidates differ is all that is needed.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        u32::try_from(self.random >> 40).unwrap_or_default()
    }

    /// Voters that have never voted, as far as they know, need not wait when all say so: the last of them is in reach now.
    pub(super) fn mind_new_voters(&mut self, now: Instant) {
        let is_new = self.refusals.values().any(|(why, _)| matches!(why, Refusal::New { .. }));
        if is_new && self.hears_all() && !self.claim.is_standing() {
            self.ask_now(now);
        }
    }

    /// A candidate that waits until votes are free by themselves learns from every answer whether they are already: a release may have been
    /// said while nobody was connected to this node.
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

    /// The verdict of a voter: of another node, or of this one.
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
                // It runs under this lease from here on.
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
