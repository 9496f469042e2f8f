//! The keeper: what the main daemon does for its workers that rest ([`rest`](crate::rest)), for all in one go. At each heartbeat of each it says
//! for them to the other nodes what they have said last, over one trunk to each node; asks for the votes of the leases that they hold; and has
//! `status` called. Whatever is not as it was wakes the worker, and so does every order to it: decisions are the worker's.
//!
//! The daemon at the other end of a trunk treats what is repeated as the beat that it stands for, and answers only which workers would hear something
//! else than last time. A lease that a majority has renewed moves on the moment at which its worker would wake.
//!
//! Safety does not rest on this: a lease that is renewed here counts from before the first question, as any, and a worker that hears nothing of it
//! any more wakes before its end and renews it by itself.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::backlog::Backlog;
use super::trunks::Trunks;
use crate::daemon::action::{Action, Probe};
use crate::daemon::ids::{TrunkId, WorkerId};
use crate::daemon::input::Checked;
use crate::daemon::resources::Resources;
use crate::event::Event;
use crate::failures::{said_by_parts, why_not_ready};
use crate::hooks::{Exit, Hook, Outcome};
use crate::lateness::Lateness;
use crate::lease::rules::{Rule, is_off};
use crate::rest::{Carried, Duties, wakes_at};
use crate::supervisor::{Context, Supervisor};
use crate::time::{Duration, Instant, next_beat};
use crate::wire::trunk::Sessions;
use crate::worker::order::Order;

/// What is due within this part of a heartbeat is done at once: fewer and larger messages, and a process that stays at its work. With groups twice as large,
/// workers on a busy machine do not stay at rest.
const GROUP_PARTS: u32 = 16;
/// The same for what need not keep its place within the heartbeat: once, and then they are together.
const STEP_PARTS: u32 = 2;
/// A worker is asked for a sign of life after this time: nobody needs it before, because one that is to wake and does not is replaced.
const SIGN_TIME: Duration = Duration::from_secs(20);
/// In heartbeats, that is so many at least and at most.
const SIGN_BEATS: RangeInclusive<u32> = 2..=32;
/// Of hundreds that rest no more than so many are asked in a heartbeat: to wake one costs as much as ten heartbeats of its rest.
const SIGNS_PER_BEAT: usize = 16;
/// How late `status` is called for a worker is brought up to date after so many heartbeats.
const LATENESS_BEATS: u32 = 8;
/// A call of `status` that has not ended after its time limit, or after so many heartbeats, is the worker's to mind. Not earlier: a busy machine would
/// wake all workers at once.
const LATE_BEATS: u32 = 3;
/// A call of `status` that is to be ended is waited for as long as this part of a heartbeat.
const END_PARTS: u32 = 4;
/// Rounds whose answers still count: those that a lease of usual length may wait for.
const MAX_ROUNDS: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Keeper {
    /// Boxed: a map has room for twice as many as it holds.
    kept: BTreeMap<WorkerId, Box<Kept>>,
    /// When something is due for each of them.
    agenda: BTreeSet<(Instant, WorkerId)>,
    pub(super) trunks: Trunks,
    checks: Backlog,
    /// When the trunks are tried next for holders that are awake.
    tries_at: Option<Instant>,
    /// Those that rest no more, and whose supervisors do not know yet.
    woken: Vec<WorkerId>,
}

/// A worker that rests.
#[derive(Debug)]
struct Kept {
    duties: Duties,
    sessions: Vec<(TrunkId, u64)>,
    heartbeat: Duration,
    due: Instant,
    /// Heartbeats since something was said for it.
    silent: u32,
    /// Heartbeats since it was asked for a sign of life.
    unasked: u32,
    /// The last rounds of votes, the newest first: when each began, and how many it has got.
    votes: [Option<(Instant, usize)>; MAX_ROUNDS],
    /// Until when its lease runs.
    until: Option<Instant>,
    /// How `status` is called, and the call that is under way.
    probe: Arc<Probe>,
    check: Option<u64>,
    /// Heartbeats since `status` was called for it.
    unchecked: u32,
    /// Heartbeats that have passed since that began.
    late: u32,
    /// Of these, those in which it has waited for the machine.
    held_up: u32,
    /// How many others may pass.
    patience: u32,
    /// What `status` has said, when that was something new.
    status: Option<Exit>,
    lateness: Lateness,
    /// It is to wake when it has its turn.
    has_news: bool,
    /// What it hears when it wakes.
    unheard: Vec<Order>,
    /// No host is turned off for it while it rests, so the loss of its primary cannot wait.
    fences: bool,
    /// It is to wake when the script is not being run for it any more.
    wakes: bool,
}

impl Keeper {
    /// A worker may rest. It is told to, if all that it does can be done for it.
    pub(crate) fn on_may_rest(
        &mut self,
        resources: &mut Resources,
        cx: &mut Context<'_>,
        id: WorkerId,
        duties: Duties,
    ) {
        if self.kept.contains_key(&id) {
            return;
        }
        let count = resources.len();
        let Some(supervisor) = resources.touch_worker(id).filter(|supervisor| supervisor.may_rest(cx.now)) else {
            return;
        };
        let settings = supervisor.settings();
        let me = supervisor.peers().me();
        let is_used = |id| self.kept.values().flat_map(|kept| &kept.sessions).any(|(trunk, _)| *trunk == id);
        let found =
            duties.sessions.iter().map(|to| Some((self.trunks.to(cx, &to.address, settings, me, is_used)?, to.number)));
        // All are asked for at once, though one that is missing is reason enough to wait.
        let found: Vec<Option<(TrunkId, u64)>> = found.collect();
        let Some(sessions) = found.into_iter().collect::<Option<Vec<_>>>() else { return };
        let (heartbeat, status_timeout) = (settings.heartbeat_interval, supervisor.script_settings().status_timeout);
        let due = cx.now + heartbeat;
        // Those that have begun together are not looked at together.
        let spread = |beats: u32| u32::try_from(id.0 % u64::from(beats.max(1))).unwrap_or_default();
        let (unchecked, unasked) = (spread(duties.status_beats), spread(sign_beats(heartbeat, count)));
        // It has said nothing for some heartbeats itself, as who rests may: after as many again it would be taken for silent.
        let silent = duties.beats.saturating_sub(1);
        let kept = Kept {
            probe: probe(supervisor, &duties),
            duties,
            sessions,
            heartbeat,
            due,
            silent,
            unasked,
            votes: [None; MAX_ROUNDS],
            until: None,
            check: None,
            unchecked,
            late: 0,
            held_up: 0,
            patience: (1..LATE_BEATS).find(|beats| heartbeat * *beats >= status_timeout).unwrap_or(LATE_BEATS),
            status: None,
            lateness: Lateness::default(),
            has_news: false,
            unheard: Vec::new(),
            fences: settings.fence.is_some(),
            wakes: false,
        };
        supervisor.on_rest(cx.now);
        self.agenda.insert((due, id));
        self.kept.insert(id, Box::new(kept));
        cx.out.push(Action::Order { id, order: Order::Rest { lease: None } });
    }

    /// A trunk is up. When it takes the place of one that has died without a word, so have the connections of the workers to that address.
    pub(crate) fn on_trunk_up(&mut self, resources: &Resources, cx: &mut Context<'_>, id: TrunkId) {
        let Some((old, address)) = self.trunks.on_up(id, cx.out) else { return };
        let sessions = self.kept.values_mut().flat_map(|kept| &mut kept.sessions);
        sessions.filter(|(trunk, _)| *trunk == old).for_each(|(trunk, _)| *trunk = id);
        resources.iter().for_each(|supervisor| supervisor.call_again(cx, &address));
    }

    /// A node has answered what was said over a trunk.
    pub(crate) fn on_changed(
        &mut self,
        resources: &mut Resources,
        cx: &mut Context<'_>,
        id: TrunkId,
        changed: &Sessions,
    ) {
        let Some(round) = self.trunks.on_answer(id, changed.round, cx.out) else { return };
        let changed: BTreeSet<u64> = changed.numbers.iter().copied().collect();
        for (worker, session) in round.said_for {
            if changed.contains(&session) {
                self.wake_in_turn(cx, worker);
            } else {
                self.on_vote(resources, cx, worker, round.began);
            }
        }
    }

    /// One more vote for the lease of a worker that rests, in the round that began then.
    fn on_vote(&mut self, resources: &mut Resources, cx: &mut Context<'_>, id: WorkerId, began: Instant) {
        let Some(kept) = self.kept.get_mut(&id).filter(|kept| !kept.wakes) else { return };
        let Some(held) = &kept.duties.lease else { return };
        let Some((_, votes)) = kept.votes.iter_mut().flatten().rfind(|(at, _)| *at == began) else { return };
        *votes += 1;
        if *votes != held.majority {
            return;
        }
        let until = if is_off(Rule::CountFromAsking) { cx.now } else { began } + held.lease;
        // The worker hears of each renewal: when this daemon dies, it has what it knows of to wait for the next one.
        kept.until = kept.until.max(Some(until));
        let (lease, wake_at) = (Carried { epoch: held.ask.epoch, until }, wakes_at(until, kept.heartbeat, held.lease));
        resources.prolong_of(id).into_iter().for_each(|supervisor| supervisor.on_lease_kept(until));
        cx.out.push(Action::Carry { id, lease, wake_at });
    }

    /// The script has been called for a worker that rests.
    pub(crate) fn on_checked(&mut self, resources: &Resources, now: Instant, checked: &Checked, out: &mut Vec<Action>) {
        let Some(id) = self.checks.end(now, checked.id) else { return };
        let Some(kept) = self.kept.get_mut(&id) else { return };
        kept.check = None;
        if kept.wakes {
            return self.let_go(id, out);
        }
        // It was due a heartbeat before the next one, or more.
        kept.lateness.note(now - checked.took, Some(kept.due - kept.heartbeat * (kept.late + 1)));
        let is_expected =
            matches!((&checked.exit, kept.duties.status), (Exit::Code(code), Some(expected)) if *code == expected);
        let lease = || resources.of_worker(id).and_then(Supervisor::lease_report);
        let was_ready = || lease().is_none_or(|lease| lease.not_ready.is_none());
        let stands_by = kept.duties.lease.is_none();
        if is_expected && stands_by && was_ready() != why_not_ready(&checked.output).is_none() {
            // It asks again, and tells.
            self.wake(now, id, out);
        } else if !is_expected {
            let Checked { exit, took, output, .. } = checked.clone();
            let parts = said_by_parts(&kept.probe.exec, &output);
            kept.status = Some(exit.clone());
            let event = Event::HookEnded { hook: Hook::Status, outcome: Outcome::Ended(exit), took, output, parts };
            out.push(Action::Event(Some(kept.probe.resource.clone()), event));
            self.wake(now, id, out);
        }
    }

    /// A worker has something to hear that can wait: a thousand that wake together would lose their leases. If it is a vote that is not to be had any more,
    /// and no majority is left without it, the worker wakes by itself in time.
    pub(crate) fn wake_in_turn(&mut self, cx: &mut Context<'_>, id: WorkerId) {
        if cx.common.pace.may_wake(cx.now) {
            self.wake(cx.now, id, cx.out);
        } else if let Some(kept) = self.kept.get_mut(&id) {
            kept.has_news = true;
        }
    }

    /// A worker shall not rest any more.
    pub(crate) fn wake(&mut self, now: Instant, id: WorkerId, out: &mut Vec<Action>) {
        let Some(kept) = self.kept.get_mut(&id).filter(|kept| !kept.wakes) else { return };
        let Some(check) = kept.check else { return self.let_go(id, out) };
        // One call of the script at a time.
        kept.wakes = true;
        self.agenda.remove(&(kept.due, id));
        kept.due = now + kept.heartbeat / END_PARTS;
        self.agenda.insert((kept.due, id));
        out.push(Action::EndCheck(check));
    }

    fn let_go(&mut self, id: WorkerId, out: &mut Vec<Action>) {
        let Some(mut kept) = self.forget(id) else { return };
        out.push(Action::Order { id, order: Order::Wake { lease: kept.carried(), status: kept.status.take() } });
        out.extend(kept.unheard.into_iter().map(|order| Action::Order { id, order }));
        self.woken.push(id);
    }

    /// A worker is gone, or will be.
    fn forget(&mut self, id: WorkerId) -> Option<Box<Kept>> {
        let kept = self.kept.remove(&id)?;
        self.agenda.remove(&(kept.due, id));
        kept.check.into_iter().for_each(|check| self.checks.forget(check));
        Some(kept)
    }

    /// A worker has ended.
    pub(crate) fn on_worker_exit(&mut self, id: WorkerId, out: &mut Vec<Action>) {
        out.extend(self.forget(id).and_then(|kept| kept.check).map(Action::EndCheck));
    }

    /// Orders to workers that rest go by the keeper.
    pub(crate) fn deliver(&mut self, cx: &mut Context<'_>) {
        let is_for_one = |action: &Action| matches!(action, Action::Order { .. } | Action::KillWorker(_));
        if self.kept.is_empty() || !cx.out.iter().any(is_for_one) {
            return;
        }
        for action in core::mem::take(cx.out) {
            match action {
                Action::Order { id, order } if !matches!(order, Order::Rest { .. } | Order::Wake { .. }) => {
                    self.order(cx, id, order);
                }
                Action::KillWorker(id) => {
                    self.on_worker_exit(id, cx.out);
                    cx.out.push(action);
                }
                other => cx.out.push(other),
            }
        }
    }

    /// An order wakes the worker first, and waits until no script is run for it. A lost host is news for all workers in the same moment: beyond
    /// the first ones they hear it in turn, or their scripts would leave no time for the takeovers.
    fn order(&mut self, cx: &mut Context<'_>, id: WorkerId, order: Order) {
        let Some(kept) = self.kept.get_mut(&id) else { return cx.out.push(Action::Order { id, order }) };
        if matches!(order, Order::CallAgain(_)) {
            // The trunk does for it until then, and handshakes are dear.
            if !kept.unheard.contains(&order) {
                kept.unheard.push(order);
            }
            return self.wake_in_turn(cx, id);
        }
        // A complaint comes again at the next heartbeat, and a watchdog that rests takes the primary for heard.
        let is_repeated = matches!(order, Order::Complain { released: false, .. } | Order::PrimaryRuns);
        let can_wait = is_repeated || order == Order::Complaint || (order == Order::ServedBy(None) && !kept.fences);
        if kept.wakes || !can_wait || cx.common.pace.may_tell(cx.now) {
            kept.unheard.push(order);
            self.wake(cx.now, id, cx.out);
        } else if !is_repeated && !kept.unheard.contains(&order) {
            kept.unheard.push(order);
            kept.has_news = true;
        }
    }

    /// Those that have been woken since the last look.
    pub(crate) fn take_woken(&mut self) -> Vec<WorkerId> {
        core::mem::take(&mut self.woken)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.agenda
            .first()
            .map(|(due, _)| *due)
            .into_iter()
            .chain(self.trunks.next_deadline())
            .chain(self.tries_at)
            .min()
    }

    /// Does what is due.
    pub(crate) fn on_timer(&mut self, resources: &mut Resources, cx: &mut Context<'_>) {
        self.trunks.mind_silence(cx);
        self.try_trunks(resources, cx);
        if self.agenda.first().is_none_or(|(due, _)| *due > cx.now) {
            return;
        }
        let mut said: BTreeMap<TrunkId, Vec<(WorkerId, u64)>> = BTreeMap::new();
        let mut step = None;
        while let Some((due, id)) = self.agenda.first().copied() {
            let Some(kept) = self.kept.get_mut(&id) else { break };
            if due > cx.now + kept.may_be_early() {
                break;
            }
            let is_up = |(id, _): &(TrunkId, u64)| self.trunks.is_up(*id);
            if kept.wakes {
                // The script does not end: no reason to wait any longer.
                self.let_go(id, cx.out);
            } else if kept.is_stuck(cx, &self.checks)
                || !kept.may_go_on(cx, is_up)
                || !kept.begin_round(resources, cx, id)
            {
                self.wake(cx.now, id, cx.out);
            } else {
                if kept.silent >= kept.duties.beats {
                    kept.silent = 0;
                    kept.sessions
                        .iter()
                        .filter(|session| is_up(session))
                        .for_each(|(trunk, session)| said.entry(*trunk).or_default().push((id, *session)));
                }
                kept.due = kept.next_due(*step.get_or_insert(due), cx.now);
                self.agenda.pop_first();
                self.agenda.insert((kept.due, id));
                kept.check(cx, &mut self.checks, id);
            }
        }
        for (trunk, sessions) in said {
            self.trunks.say(cx, trunk, &sessions);
        }
    }

    /// Holders that are awake, and many, do not call beside a silent connection. So something is said over the trunks at each heartbeat though nobody
    /// rests: their silence tells of all connections.
    fn try_trunks(&mut self, resources: &Resources, cx: &mut Context<'_>) {
        if self.tries_at.is_some_and(|at| cx.now < at) {
            return;
        }
        let is_needed = cx.common.has_many() && self.kept.len() < resources.len();
        self.tries_at = resources.shortest_heartbeat().filter(|_| is_needed).map(|heartbeat| cx.now + heartbeat);
        if !is_needed {
            return;
        }
        let (mut trunks, now) = (BTreeSet::new(), cx.now);
        for supervisor in resources.iter().filter(|supervisor| supervisor.holds_awake(now)) {
            let (settings, me) = (supervisor.settings(), supervisor.peers().me());
            trunks.extend(supervisor.reached().filter_map(|to| self.trunks.to(cx, to, settings, me, |_| true)));
        }
        trunks.into_iter().for_each(|trunk| self.trunks.say(cx, trunk, &[]));
    }
}

/// Whatever changes one of these wakes the worker.
fn probe(supervisor: &Supervisor, duties: &Duties) -> Arc<Probe> {
    Arc::new(Probe {
        resource: supervisor.settings().name.clone(),
        exec: supervisor.program().clone(),
        limit: supervisor.script_settings().status_timeout,
        role: supervisor.role(),
        epoch: duties.lease.as_ref().map(|held| held.ask.epoch),
    })
}

/// After how many heartbeats the worker of one of so many resources is asked for a sign of life.
fn sign_beats(heartbeat: Duration, resources: usize) -> u32 {
    let beats = SIGN_TIME.as_nanos() / heartbeat.as_nanos().max(1);
    let beats = u32::try_from(beats).unwrap_or(u32::MAX).clamp(*SIGN_BEATS.start(), *SIGN_BEATS.end());
    beats.max(u32::try_from(resources / SIGNS_PER_BEAT).unwrap_or(u32::MAX))
}

impl Kept {
    /// Until when its lease is carried, as it shall know.
    fn carried(&self) -> Option<Carried> {
        Some(Carried { epoch: self.duties.lease.as_ref()?.ask.epoch, until: self.until? })
    }

    /// Nothing is started for it at its heartbeat, which may as well be that of others: a few large messages take much less than many small ones.
    const fn keeps_step(&self) -> bool {
        self.duties.status.is_none() || self.duties.status_beats > 1
    }

    /// Its next heartbeat. `step`: that of the others.
    fn next_due(&self, step: Instant, now: Instant) -> Instant {
        if !self.keeps_step() {
            return next_beat(self.due, now, self.heartbeat);
        }
        // One that would be due again at once, because this one is late, is left out.
        let next = step + self.heartbeat;
        if next > now + self.may_be_early() { next } else { now + self.heartbeat }
    }

    fn may_be_early(&self) -> Duration {
        let parts = if self.keeps_step() { STEP_PARTS } else { GROUP_PARTS };
        if self.wakes { Duration::ZERO } else { self.heartbeat / parts }
    }

    /// Has `status` called, if the worker would call it.
    fn check(&mut self, cx: &mut Context<'_>, backlog: &mut Backlog, id: WorkerId) {
        if self.duties.status.is_none() || self.check.is_some() {
            return;
        }
        self.unchecked += 1;
        if self.unchecked >= self.duties.status_beats {
            let call = backlog.add(id);
            (self.unchecked, self.check) = (0, Some(call));
            cx.out.push(Action::Check(call, Arc::clone(&self.probe)));
        }
    }

    /// Whether the script takes too long. Asked once in a heartbeat.
    fn is_stuck(&mut self, cx: &mut Context<'_>, backlog: &Backlog) -> bool {
        let Some(call) = self.check else {
            (self.late, self.held_up) = (0, 0);
            return false;
        };
        self.late += 1;
        if backlog.holds_up(cx.now, call) {
            self.held_up += 1;
            self.lateness.note(cx.now, Some(cx.now - self.heartbeat * self.late));
            cx.common.pace.note_busy(cx.now);
        }
        self.late - self.held_up >= self.patience
    }

    /// Whether it rests on though it has something to hear, or a node may be gone. Those that a majority answers wait for their turn.
    fn may_go_on(&self, cx: &mut Context<'_>, is_up: impl Fn(&(TrunkId, u64)) -> bool) -> bool {
        let up = self.sessions.iter().filter(|session| is_up(session)).count();
        let is_carried = self.duties.lease.as_ref().is_none_or(|held| up + 1 >= held.majority);
        let has_news = self.has_news || up < self.sessions.len();
        !has_news || (is_carried && !cx.common.pace.may_wake(cx.now))
    }

    /// A heartbeat of a worker that rests; false: this node's own vote is not to be had for its lease as before, and it must see for itself.
    fn begin_round(&mut self, resources: &mut Resources, cx: &mut Context<'_>, id: WorkerId) -> bool {
        (self.silent, self.unasked) = (self.silent + 1, self.unasked + 1);
        if self.unasked >= sign_beats(self.heartbeat, resources.len()) {
            self.unasked = 0;
            let Some(supervisor) = resources.touch_worker(id) else { return false };
            supervisor.on_sign_asked(cx.now);
            cx.out.push(Action::Order { id, order: Order::Rest { lease: self.carried() } });
        }
        if self.unasked.is_multiple_of(LATENESS_BEATS) {
            let lateness = self.lateness.worst(cx.now, self.heartbeat);
            resources.prolong_of(id).into_iter().for_each(|supervisor| supervisor.note_lateness(lateness));
        }
        let Some(held) = &self.duties.lease else { return true };
        if !resources.prolong_of(id).is_some_and(|supervisor| supervisor.vote_again(cx.now, &held.ask)) {
            return false;
        }
        self.votes.rotate_right(1);
        self.votes[0] = Some((cx.now, 1));
        true
    }
}

#[cfg(test)]
mod tests;
