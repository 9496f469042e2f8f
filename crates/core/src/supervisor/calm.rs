//! Steady mode: the fast path for heartbeats in which nothing changes. The resource repeats its [`Routine`] at each
//! heartbeat, with a few bytes per link and without waking its worker. The peer treats these bytes as a repeat of the
//! last full heartbeat, and replies only whether its answer would differ. Any change ends steady mode.
//!
//! As on the normal path, a lease renewed here counts from before the first request was sent.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::{Context, Supervisor, standby};
use crate::daemon::action::{Action, Probe};
use crate::daemon::ids::{ConnId, WorkerId};
use crate::daemon::input::Checked;
use crate::daemon::links::Place;
use crate::event::Event;
use crate::failures::{said_by_parts, why_not_ready};
use crate::hooks::{Exit, Hook, Outcome};
use crate::lateness::{Lateness, is_notable};
use crate::lease::FOR_EVER;
use crate::lease::rules::{Rule, is_off};
use crate::pair::is_fenced_pair;
use crate::routine::{FIRST_CALL_BEATS, Routine};
use crate::tenure::Tenure;
use crate::time::{Duration, Instant, next_beat};
use crate::types::{Role, State};
use crate::wire::bundle::Echo;

/// Heartbeats that run `status` are spread over this many points of the interval. All others share one point, which
/// gives few, large messages. Each point wakes the daemon several times, but with fewer points the last of a thousand
/// scripts would wait for a notable part of a heartbeat.
const GROUPS: u64 = 8;

/// The interval at which a worker is pinged in steady mode. It is contacted at once when it is needed.
const SIGN_TIME: Duration = Duration::from_secs(20);

/// The lower and upper bounds of `SIGN_TIME`, in heartbeats.
const SIGN_BEATS: RangeInclusive<u32> = 2..=32;

/// With hundreds of resources, at most this many workers are pinged per heartbeat. Waking one costs as much as ten
/// steady heartbeats.
const SIGNS_PER_BEAT: usize = 8;

/// A `status` run that exceeds its timeout, or this many heartbeats, is left to the worker.
const LATE_BEATS: u32 = 3;

/// After a link is lost or a daemon is replaced, a node with many resources defers their scripts for this long. The
/// leases need the CPU first.
pub(super) const RESTART_GRACE: Duration = Duration::from_secs(3);
/// The number of recent rounds whose replies still count: as many as a lease of usual length may wait for.
const MAX_ROUNDS: usize = 4;

#[derive(Debug)]
pub(super) struct Calm {
    routine: Routine,
    places: Vec<Place>,
    /// The number of heartbeats that may still be skipped before the next message.
    rests: u32,
    /// The number of peers that reported a change instead of voting in this heartbeat. `lost` counts the peers whose
    /// session failed.
    changed: usize,
    pub(super) lost: usize,
    sign_beats: u32,
    /// The latest vote rounds, newest first: the start time of each, and the number of votes it has received.
    votes: [(Instant, usize); MAX_ROUNDS],
    /// The lease end that the rounds in steady mode have reached.
    until: Option<Instant>,
    probe: Arc<Probe>,
    check: Option<Check>,
}

/// A `status` run in progress.
#[derive(Debug)]
struct Check {
    number: u64,
    due: Instant,
    /// Heartbeats since the run was due, excluding those in which it waited because the host was busy.
    late: u32,
}

impl Supervisor {
    /// Whether steady mode is allowed: nothing is in progress that the role machine does not know about.
    fn may_be_calm(&self, now: Instant) -> bool {
        let is_busy = self.leaving || self.switchover.is_some() || self.wanted_by.is_some();
        // With two nodes and fencing, the holder must be the first to notice a partition.
        let must_watch = self.peers.fence.is_busy() || (self.latest.acts_as_primary && is_fenced_pair(&self.settings));
        // If an unreachable peer has just connected to this node, connect back to it first.
        let mut missing = self.members().into_iter().flat_map(|lease| lease.unreached(&self.settings));
        let span = self.settings.heartbeat_interval * FIRST_CALL_BEATS;
        let is_called_back = missing.any(|(node, _)| self.peers.has_just_come(now, node.as_str(), span));
        !is_busy && !must_watch && !is_called_back && self.lease_is_late_at().is_none_or(|at| now < at)
    }

    pub(super) fn calm_down(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let id = self.running().filter(|_| self.latest.calm.is_none())?;
        let mut routine = self.latest.tenure.as_ref()?.routine(cx.now).filter(|_| self.may_be_calm(cx.now))?;
        let places =
            routine.sessions.iter().map(|session| cx.common.links.shared(id, *session)).collect::<Option<_>>()?;
        let heartbeat = self.settings.heartbeat_interval;
        let shift = cx.common.routines.next_shift();
        self.latest.calm_beat.get_or_insert(shift);
        if cx.common.resources > 1 {
            let is_spread = routine.status.is_some() && routine.status_beats == 1;
            routine.due = in_step(routine.due, heartbeat, if is_spread { u64::from(shift) % GROUPS } else { 0 });
        }
        cx.common.routines.plan(routine.due, id);
        let probe = Arc::new(Probe {
            resource: self.settings.name.clone(),
            exec: self.program().clone(),
            inherit_locale: self.settings.inherit_locale,
            limit: self.script_settings().status_timeout,
            role: self.role,
            epoch: routine.lease.as_ref().map(|held| held.ask.epoch),
        });
        let (sign_beats, votes) = (sign_beats(heartbeat, cx.common.resources), Default::default());
        self.latest.calm = Some(Box::new(Calm {
            routine,
            places,
            rests: 0,

            changed: 0,
            lost: 0,
            sign_beats,
            votes,
            until: None,
            probe,
            check: None,
        }));
        Some(())
    }

    /// The time from which renewing the lease is urgent, and the worker must be awake.
    fn lease_is_late_at(&self) -> Option<Instant> {
        Some(self.lease_until? - (self.settings.heartbeat_interval / 2).max(self.settings.lease / 6))
    }

    /// When steady mode ends by itself. A lease that does not become urgent before the next heartbeat is checked at
    /// that heartbeat.
    pub(super) fn calm_ends(&self) -> Option<Instant> {
        let turn = self.latest.tenure.as_ref()?.base.ward.chores_at;
        let routine = &self.latest.calm.as_ref()?.routine;
        [routine.ends, self.lease_is_late_at().filter(|at| *at <= routine.due), turn].into_iter().flatten().min()
    }

    /// Leaves steady mode, if it is active. `said` is an unexpected result of `status`, if that is the cause.
    pub(crate) fn wake(&mut self, cx: &mut Context<'_>, said: Option<Exit>) {
        let (Some(calm), Some(tenure)) = (self.latest.calm.take(), &mut self.latest.tenure) else { return };
        calm.until.into_iter().for_each(|until| tenure.carried_on(cx.now, until));
        // The loss of a node wakes all resources at once, so their `status` runs keep their offsets within the
        // heartbeat.
        let status_at = if said.is_none() && cx.common.has_many() { calm.routine.due.max(cx.now) } else { cx.now };
        tenure.wake(cx.now, status_at, said, calm.check.is_some());
        cx.out.extend(calm.check.map(|check| Action::EndCheck(check.number)));
        self.peers.fence.wake(cx.now);
    }

    /// Handles a peer's signal that its state has changed; a full heartbeat will fetch the details. `lacks_vote` means
    /// that the signal came instead of its vote.
    pub(crate) fn on_news(&mut self, cx: &mut Context<'_>, lacks_vote: bool) {
        if let Some(calm) = &mut self.latest.calm {
            calm.changed += usize::from(lacks_vote);
            self.in_turn(cx, |_| {});
        }
    }

    /// Applies a change caused by a peer to the role machine. Such changes arrive for all resources at once, so a node
    /// with many resources throttles its reaction.
    pub(super) fn in_turn(&mut self, cx: &mut Context<'_>, change: impl FnOnce(&mut Tenure)) {
        let can_wait = self.latest.calm.is_some()
            && self.put_off(cx, Duration::ZERO)
            && self.latest.calm.as_deref().is_some_and(Calm::has_majority);
        match &mut self.latest.tenure {
            Some(tenure) if can_wait => change(tenure),
            _ => self.in_role(cx, change),
        }
    }

    /// On a node with many resources, schedules a throttled time for peer changes and deferred hooks, unless one is
    /// already set. Returns `false` if the work cannot wait: there are few resources, or this one is not known to be
    /// healthy.
    pub(super) fn put_off(&mut self, cx: &mut Context<'_>, at_least: Duration) -> bool {
        let is_well = |tenure: &Tenure| {
            self.latest.calm.is_some() || (tenure.role(), tenure.state()) == (Role::Primary, State::Run)
        };
        let ward = self
            .latest
            .tenure
            .as_mut()
            .filter(|tenure| cx.common.has_many() && is_well(tenure))
            .map(|tenure| &mut tenure.base.ward);
        let line = if at_least.is_zero() { &mut cx.common.pace.news } else { &mut cx.common.pace.losses };
        ward.map(|ward| ward.chores_at.get_or_insert_with(|| line.join(cx.now + at_least))).is_some()
    }

    /// Runs the steady heartbeat planned for `due`. Returns whether anything changed other than deadlines moving later.
    pub(crate) fn repeat(&mut self, cx: &mut Context<'_>, id: WorkerId, due: Instant) -> bool {
        let late_at = self.lease_is_late_at().unwrap_or(FOR_EVER);
        let Some(calm) = self.latest.calm.as_deref_mut().filter(|calm| calm.routine.due == due) else { return false };
        let Some(tenure) = &mut self.latest.tenure else { return false };
        let (now, heartbeat) = (cx.now, self.settings.heartbeat_interval);
        let has_own_vote = |held: &crate::routine::Held| self.peers.vote_again(now, &self.settings, &held.ask);
        if now >= late_at
            || calm.is_stuck(cx, heartbeat, &mut tenure.base.lateness)
            || !calm.routine.lease.as_ref().is_none_or(has_own_vote)
        {
            self.wake(cx, None);
            return true;
        }
        calm.routine.due = next_beat(due, now, heartbeat);

        // Resources that skip heartbeats all send at the same heartbeats, so that they share one message.
        let is_in_step = (due.as_nanos() / interval(heartbeat)).is_multiple_of(calm.routine.beats.into());
        if calm.rests == 0 || is_in_step {
            calm.say_again(cx, id);
            calm.rests = calm.routine.beats;
        }
        calm.rests -= 1;
        let beat = self.latest.calm_beat.unwrap_or_default().wrapping_add(1);
        (self.latest.calm_beat, calm.changed) = (Some(beat), 0);
        if calm.routine.status.is_some() && calm.check.is_none() && beat.is_multiple_of(calm.routine.status_beats) {
            let number = cx.common.routines.checks.add(id);
            calm.check = Some(Check { number, due: now, late: 0 });
            cx.out.push(Action::Check(number, Arc::clone(&calm.probe)));
        }

        cx.common.routines.plan(calm.routine.due, id);
        if !beat.is_multiple_of(calm.sign_beats) {
            return late_at <= calm.routine.due;
        }
        calm.until.into_iter().for_each(|until| tenure.carried_on(now, until));
        cx.out.extend(tenure.base.ward.ask(now).map(|brief| Action::Brief(id, brief)));
        true
    }

    /// Renews the lease in steady mode between two heartbeats. Returns `None` if the normal path is needed.
    pub(super) fn renew_now(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let (id, calm) = (self.worker()?, self.latest.calm.as_mut()?);
        self.peers.vote_again(cx.now, &self.settings, &calm.routine.lease.as_ref()?.ask).then(|| calm.say_again(cx, id))
    }

    /// Counts a peer's vote for the round that was sent at `began`.
    pub(crate) fn on_vote(&mut self, cx: &mut Context<'_>, id: WorkerId, began: Instant) -> Option<()> {
        let calm = self.latest.calm.as_deref_mut()?;
        let held = calm.routine.lease.as_ref()?;
        let (_, votes) = calm.votes.iter_mut().find(|(at, _)| *at == began)?;
        *votes += 1;
        let until = if is_off(Rule::CountFromAsking) { cx.now } else { began } + held.lease;
        if *votes == held.majority && self.lease_until.is_some_and(|old| cx.now < old && old < until) {
            (calm.until, self.lease_until) = (Some(until), Some(until));
            cx.out.push(Action::Deadline(id, until));
        }
        Some(())
    }

    /// Handles the result of a `status` run. Returns whether it has any consequences.
    pub(crate) fn on_checked(&mut self, cx: &mut Context<'_>, checked: Checked) -> bool {
        let Checked { id, exit, took, output } = checked;
        let (Some(calm), Some(tenure)) = (&mut self.latest.calm, &mut self.latest.tenure) else {
            self.attend(cx, |tenure| tenure.base.ward.hold(None));
            return true;
        };
        let Some(check) = calm.check.take_if(|check| check.number == id) else { return false };
        if is_notable((cx.now - took).since(check.due), self.settings.heartbeat_interval) {
            tenure.base.lateness.note(cx.now - took, Some(check.due));
        }
        if calm.routine.status.map(Exit::Code).as_ref() != Some(&exit) {
            let (parts, outcome) = (said_by_parts(&calm.probe.exec, &output), Outcome::Ended(exit.clone()));
            self.event(cx, Event::HookEnded { hook: Hook::Status, outcome, took, output, parts });
        } else if self.role == Role::Primary || tenure.not_ready().is_some() == why_not_ready(&output).is_some() {
            return false;
        }
        self.wake(cx, Some(exit));
        true
    }

    /// Handles a repeated heartbeat from a peer on the fast path. Returns `true` if it has the same effect and the same
    /// reply as the last one. Otherwise it must be processed in full by [`on_again`](Self::on_again).
    pub(crate) fn goes_on(&mut self, now: Instant, conn: ConnId) -> bool {
        let is_calm =
            !self.is_legacy() && self.switchover.is_none() && standby::unfit(now, self) == *self.peers.unfit();
        if !is_calm || !self.peers.goes_on(now, &self.settings, conn, self.here()) {
            return false;
        }
        let Some((node, state)) = self.peers.primary(conn) else { return true };
        let holds = self.peers.has_heard(now, &self.settings, conn);
        let is_known = match self.role {
            Role::Init => true,
            Role::Primary => false,
            Role::Secondary => !holds || self.primary == Some(conn),
            Role::Watchdog => state != State::Run || self.latest.watch.goes_on(now),
        };
        if is_known && holds {
            self.notice.hear(now);
            self.yielded.hear(node);
        }
        is_known
    }

    /// Processes a repeated heartbeat from a peer in full.
    pub(crate) fn on_again(&mut self, cx: &mut Context<'_>, conn: ConnId) -> Echo {
        let Some(said) = self.peers.repeat(conn) else { return Echo::Other };
        self.on_said(cx, conn, said);
        self.peers.take_echo(conn)
    }
}

impl Calm {
    /// Starts a round for which this node has already given its own vote. At most one round starts per instant, because
    /// the replies could not be told apart.
    fn say_again(&mut self, cx: &mut Context<'_>, id: WorkerId) {
        if self.votes[0].0 != cx.now {
            self.places.iter().for_each(|place| cx.common.links.repeat(cx.now, *place, id));
            self.votes.rotate_right(1);
            self.votes[0] = (cx.now, 1);
        }
    }

    /// Whether a quorum still renews the lease. Peer changes may be deferred only while it does.
    fn has_majority(&self) -> bool {
        self.routine.lease.as_ref().is_none_or(|held| self.places.len() + 1 >= held.majority + self.changed + self.lost)
    }

    /// Whether the `status` run takes too long. Call it once per heartbeat.
    fn is_stuck(&mut self, cx: &Context<'_>, heartbeat: Duration, lateness: &mut Lateness) -> bool {
        let Some(check) = &mut self.check else { return false };
        if cx.common.routines.checks.holds_up(cx.now, check.number) {
            lateness.note(cx.now, Some(check.due));
            return false;
        }
        check.late += 1;
        check.late >= LATE_BEATS || heartbeat * check.late >= self.probe.limit
    }
}

fn interval(heartbeat: Duration) -> u64 {
    u64::try_from(heartbeat.as_nanos()).unwrap_or(u64::MAX).max(1)
}

/// The latest heartbeat time of `group` that is not after `due`.
fn in_step(due: Instant, heartbeat: Duration, group: u64) -> Instant {
    let interval = interval(heartbeat);
    due - Duration::from_nanos(due.as_nanos().wrapping_add(interval / GROUPS * group) % interval)
}

/// The number of heartbeats between two pings of a worker, given the number of resources.
fn sign_beats(heartbeat: Duration, resources: usize) -> u32 {
    let beats = SIGN_TIME.as_nanos() / heartbeat.as_nanos().max(1);
    let beats = u32::try_from(beats).unwrap_or(u32::MAX).clamp(*SIGN_BEATS.start(), *SIGN_BEATS.end());
    beats.max(u32::try_from(resources / SIGNS_PER_BEAT).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_hundreds_each_guardian_is_asked_less_often_for_a_sign_of_life() {
        assert_eq!([1, 160, 1_000].map(|resources| sign_beats(Duration::from_secs(1), resources)), [20, 20, 125]);
    }
}
