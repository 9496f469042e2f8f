//! The process of the worker: how it begins and ends, and what happens when it stands still or dies.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::latest::Latest;
use super::{
    Context, MAX_LAST_WORKERS, MIN_REPLACE, MIN_SILENCE, Process, RESTART_PAUSE, RESTARTS_PER_HEARTBEAT, Rests,
    SILENT_HEARTBEATS, Supervisor, WorkerExit,
};
use crate::config::{Program, Resource};
use crate::daemon::action::Action;
use crate::daemon::ids::WorkerId;
use crate::event::{Event, GiveUp, RoleReason, WorkerFault, WorkerNext};
use crate::failures::Failure;
use crate::guardian::{LAST_STOP_PAUSE, LAST_STOP_TRIES};
use crate::hooks::{KILL_GRACE, SignalName, TERM_GRACE};
use crate::lease::FOR_EVER;
use crate::lease::rules::{Rule, is_off};
use crate::names::Names;
use crate::orphan;
use crate::rest::REST_BEATS;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::worker::assignment::{Assignment, LeasePart};
use crate::worker::order::Order;
use crate::worker::report::Farewell;

/// A worker may wait so long for its process before its silence is told: a node that begins a thousand on two busy processors takes about as long.
pub(super) const LONGEST_START: Duration = Duration::from_secs(60);
/// The report that a worker stops at the end of its lease may take this part of a heartbeat to be heard.
const END_GRACE_PARTS: u32 = 16;
/// A worker that rests has said that it is awake this part of a heartbeat before the end of its lease, if nobody has renewed that.
const EARLY_PARTS: u32 = 4;
/// One that ends at once, again and again, is tried after pauses that grow up to this one: what it lacks (memory, descriptors) is missing for a
/// while, and each end is told.
const LONGEST_RESTART_PAUSE: Duration = Duration::from_secs(30);
/// The exit code of a worker that asks to be started again (sysexits: EX_TEMPFAIL).
const TEMPORARY_FAILURE: i32 = 75;
/// Spreads the numbers of workers over all bits: 2^64 divided by the golden ratio.
const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// What the ends of workers have left behind.
#[derive(Debug, Default)]
pub(super) struct Ends {
    /// How many workers have ended at once, one after the other, while no lease ran.
    at_once: u32,
    /// Why no worker could be started, as told.
    pub(super) not_started: Option<String>,
    /// What the starts came to after which this node gave up, last.
    pub(super) gave_up_over: Vec<Failure>,
    /// The last worker died, or could not stop what it had in hand, and that may still run: the script that can stop it.
    pub(super) left_running: Option<Program>,
    /// Workers that were started for that since the resource is to leave.
    pub(super) last_workers: u32,
    /// The resource may run here without a right to: a `stop` has failed, or a primary has died that was to stop it or that had no kept votes. Until it
    /// is known that it does not run.
    pub(super) must_stop: bool,
    /// It was to end here, and could not be stopped.
    pub(super) stays: bool,
}

impl Supervisor {
    /// Starts a worker where there was none. For a primary the operator waits, or those who use the resource.
    pub(super) fn start_in_turn(&mut self, cx: &mut Context<'_>) {
        let at = match self.role {
            Role::Secondary | Role::Watchdog => cx.common.pace.turn(cx.now),
            Role::Init | Role::Primary => cx.now,
        };
        if at > cx.now {
            self.worker = Process::Pausing(at);
        } else {
            self.start_worker(cx);
        }
    }

    /// The worker has a process now; what is expected of it is expected from now on.
    pub(crate) fn on_worker_started(&mut self, now: Instant) {
        self.latest.is_started = true;
        self.notice.listen(now);
        self.note_alive(now);
        if let Process::Ending { kill_at: Some(kill_at), .. } = &mut self.worker {
            *kill_at = now + end_budget(&self.settings);
        }
    }

    /// The worker is alive.
    pub(super) fn on_word(&mut self, cx: &mut Context<'_>) {
        self.note_alive(cx.now);
        if core::mem::take(&mut self.latest.told_stuck) {
            self.event(cx, Event::WorkerBack);
        }
    }

    /// How long a worker has been silent that should speak at every heartbeat; `None` while that is no reason to doubt it.
    pub fn stuck_for(&self, now: Instant) -> Option<Duration> {
        let silent_for = now.since(self.latest.heard);
        (self.expects_reports() && silent_for >= self.worker_silence_limit()).then_some(silent_for)
    }

    pub(super) const fn expects_reports(&self) -> bool {
        self.running().is_some() && !matches!(self.role, Role::Init) && !matches!(self.latest.rests, Rests::Sleeps)
    }

    pub(super) fn worker_silence_limit(&self) -> Duration {
        if !self.latest.is_started {
            return LONGEST_START;
        }
        // A watchdog's sleeps while a primary is heard.
        let beats = if self.role == Role::Watchdog { SILENT_HEARTBEATS + REST_BEATS } else { SILENT_HEARTBEATS };
        (self.settings.heartbeat_interval * beats).max(MIN_SILENCE)
    }

    /// The worker's process has ended, or could not be started.
    pub(crate) fn on_worker_exit(&mut self, cx: &mut Context<'_>, id: WorkerId, exit: WorkerExit) {
        if self.worker() != Some(id) {
            return;
        }
        self.on_primary_gone(cx.now, None);
        self.note_what_is_left(&exit);
        if self.running().is_some() && !matches!(exit, WorkerExit::NotStarted(_)) {
            self.turn.end();
        }
        let last = self.report.take();
        let is_forced = last.as_ref().and_then(|report| report.lease.as_ref()).is_some_and(|lease| lease.is_forced);
        let may_run = last.as_ref().is_some_and(|report| report.state == State::Failed);
        let failures = last.map_or(Vec::new(), |report| report.failures);
        let wanted = self.wanted_by.take().is_some();
        let is_over = self.lease_until.is_some_and(|until| cx.now >= until && !may_run);
        if matches!(exit, WorkerExit::Farewell(_)) && (is_over || (!self.is_paused() && self.runs_for_ever())) {
            // It has stopped what the votes were given for.
            self.lease_until = None;
        }
        let ended_as_told = matches!(self.worker, Process::Ending { .. });
        self.worker = Process::None;
        // The operator's word was for the resource, whatever script starts it by now.
        self.next.force |= ended_as_told && is_forced && self.told == Role::Primary && self.role == Role::Primary;
        if ended_as_told && self.ends.left_running.is_some() {
            if matches!(exit, WorkerExit::Farewell(_)) {
                // It has said itself that the resource may still run.
                self.worker = Process::Pausing(cx.now + self.settings.heartbeat_interval.max(RESTART_PAUSE));
            } else {
                self.restart_worker(cx, "died before its resource was stopped".to_string());
            }
            return;
        }
        if self.leaving {
            self.ends.stays = may_run;
            self.start_worker(cx);
            return;
        }
        if ended_as_told {
            if self.role == Role::Secondary {
                // What was heard while the role changed speaks of the change.
                self.complaints.clear();
            }
            self.start_worker(cx);
            self.answer_waiting(cx);
            return;
        }
        self.on_unasked_end(cx, exit, failures, (may_run, wanted));
    }

    /// The worker has ended by itself. `may_run`: it could not stop the resource; `wanted`: a node has asked for it.
    fn on_unasked_end(
        &mut self,
        cx: &mut Context<'_>,
        exit: WorkerExit,
        failures: Vec<Failure>,
        (may_run, wanted): (bool, bool),
    ) {
        match exit {
            WorkerExit::Farewell(Farewell::AsOrdered) if self.role == Role::Init => {}
            WorkerExit::Farewell(Farewell::GaveUp(why)) => {
                self.ends.gave_up_over = failures;
                self.on_gave_up(cx, why);
            }
            WorkerExit::Farewell(Farewell::HandedOver(to)) if may_run => {
                if let Some(mut switchover) = self.switchover.take() {
                    let stop = failures.iter().find(|failure| failure.hook.ends());
                    cx.out.push(switchover.not_stopped(cx.now, self.peers.me(), &to, stop));
                }
                self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUp::NotStopped { to }));
            }
            WorkerExit::Farewell(Farewell::HandedOver(to)) => {
                if let Some(switchover) = &mut self.switchover {
                    switchover.on_released(cx.now, &to);
                }
                if wanted {
                    self.event(cx, Event::Commanded { command: alloc::format!("switchover {to}"), who: to.clone() });
                }
                self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUp::HandedOver { to }));
                self.gave_away = true;
            }
            WorkerExit::NotStarted(why) => {
                // It is tried every second.
                if self.ends.not_started.as_ref() != Some(&why) {
                    self.ends.not_started = Some(why.clone());
                    self.event(cx, Event::WorkerNotStarted { why });
                }
                self.worker = Process::Pausing(cx.now + RESTART_PAUSE);
            }
            WorkerExit::Signal(signal) => {
                self.restart_worker(cx, alloc::format!("was killed by {}", SignalName(signal)))
            }
            WorkerExit::Code(TEMPORARY_FAILURE) => {
                self.restart_worker(cx, "ended with a temporary failure".to_string())
            }
            WorkerExit::Farewell(Farewell::AsOrdered) | WorkerExit::Code(0) => {
                self.restart_worker(cx, "ended although nobody told it to".to_string());
            }
            WorkerExit::Code(code) => {
                let how = alloc::format!("ended with code {code}");
                // Failing must not make anybody primary.
                let back = if self.previous == Role::Primary { Role::Secondary } else { self.previous };
                if back == self.role {
                    self.restart_worker(cx, how);
                    return;
                }
                self.event(cx, Event::WorkerDied { how, then: WorkerNext::Role(back) });
                self.set_role(cx, back, RoleReason::WorkerFailed);
            }
        }
    }

    pub(super) fn on_gave_up(&mut self, cx: &mut Context<'_>, why: GiveUp) {
        if matches!(why, GiveUp::StartsFailed(_) | GiveUp::EndsOften { .. } | GiveUp::ScriptFails(_)) {
            self.hold_off_until = Some(cx.now + self.settings.complaint_interval);
        }
        self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why));
    }

    /// A primary's worker that is frozen while the daemon is not: it would outlive its lease. Another one takes its place in time.
    pub(super) fn replace_at(&self) -> Option<Instant> {
        let holds = !self.is_legacy()
            && !self.latest.is_killed
            && !is_off(Rule::ReplaceFrozen)
            && match self.worker {
                // One that has no process yet runs nothing, and another one in its place would wait again.
                Process::Running(_) => self.role == Role::Primary && self.latest.is_started,
                // Of a primary that has stopped the resource nothing more is expected.
                Process::Ending { .. } => {
                    self.latest.acts_as_primary
                        && self.report.as_ref().is_some_and(|report| report.state != State::Stopped)
                }
                Process::None | Process::Pausing(_) => false,
            };
        // At the end of its lease a worker that is alive says at once that it stops: one that was alone with the lease nearly over, and stands
        // still since, does not.
        let grace = self.settings.heartbeat_interval / END_GRACE_PARTS;
        let end = self.lease_until.filter(|until| self.latest.spoke < *until && *until != FOR_EVER);
        // One that rests need not say anything before that, and wakes by itself in time. With short heartbeats nobody can tell how late it is.
        let early = self.settings.heartbeat_interval / EARLY_PARTS;
        let (silence, end) = match self.latest.rests {
            Rests::Sleeps if early >= MIN_REPLACE / 2 => (None, end.map(|until| until - early)),
            Rests::Sleeps => (None, end.map(|until| until + grace)),
            Rests::No | Rests::Asked => (Some(self.latest.replace_at), end.map(|until| until + grace)),
        };
        end.into_iter().chain(silence).min().filter(|_| holds)
    }

    pub(super) fn note_alive(&mut self, now: Instant) {
        self.latest.spoke = now;
        self.expect_word(now);
    }

    /// From now on the worker is expected to speak.
    pub(super) fn expect_word(&mut self, now: Instant) {
        let lease = self.settings.lease;
        let limit = (lease - self.settings.heartbeat_interval / 2).max(MIN_REPLACE).min(lease.max(MIN_REPLACE));
        // One that has not said anything yet may be ending what its predecessor has left: the next one would have to do the same.
        let limit =
            if self.report.is_none() { limit.max(orphan::longest_wait(&self.settings) + MIN_REPLACE) } else { limit };
        (self.latest.heard, self.latest.replace_at) = (now, now + limit);
    }

    pub(super) fn replace_silent_worker(&mut self, cx: &mut Context<'_>) {
        let Some(at) = self.replace_at().filter(|at| cx.now >= *at) else { return };
        let Some(id) = self.worker() else { return };
        let late = cx.now.since(at);
        let heartbeat = self.settings.heartbeat_interval;
        let sleeps = self.latest.rests == Rests::Sleeps;
        let grace = if sleeps { heartbeat / END_GRACE_PARTS } else { (heartbeat / 2).max(MIN_REPLACE / 2) };
        if late > grace {
            // The silence was this process's own: the worker, which woke with it, may be stopping what it must not run any more; and what one that
            // rested has said in time may wait to be heard.
            if sleeps {
                self.latest.rests = Rests::Asked;
            }
            self.note_alive(cx.now);
            self.latest.replace_at = cx.now + grace;
            return;
        }
        self.kill_worker(cx, id, WorkerFault::Silent);
    }

    pub(super) fn kill_worker(&mut self, cx: &mut Context<'_>, id: WorkerId, fault: WorkerFault) {
        self.latest.is_killed = true;
        self.event(cx, Event::WorkerKilled(fault));
        cx.out.push(Action::KillWorker(id));
    }

    /// Among originals a worker needs to know whether there are friends, not who they are: its assignment has to fit into one packet.
    pub(super) fn settings_for_worker(&self) -> Resource {
        let mut settings = Resource { exec: self.program().clone(), ..self.settings.clone() };
        if self.is_legacy() {
            settings.friends.truncate(1);
        }
        settings
    }

    /// A worker that dies may have left running what it had in hand. One that says farewell has stopped it, or says that it could not: in
    /// a role in which no other worker would find that, it is tried again.
    pub(super) fn note_what_is_left(&mut self, exit: &WorkerExit) {
        let reports = |state| self.report.as_ref().is_some_and(|report| report.state == state);
        let (is_stopped, stop_failed) = (reports(State::Stopped), reports(State::Failed));
        let has_found = reports(State::Run) || reports(State::Stopping);
        let nobody_follows = matches!(self.role, Role::Init | Role::Watchdog) && !self.leaving;
        let had_it_in_hand = match self.told {
            Role::Primary => true,
            Role::Secondary => !is_stopped,
            Role::Init | Role::Watchdog => false,
        };
        match exit {
            WorkerExit::Farewell(_) => {
                let is_left = had_it_in_hand && stop_failed && nobody_follows;
                self.ends.left_running = is_left.then(|| self.latest.exec.clone());
            }
            WorkerExit::NotStarted(_) => self.told = self.told_before,
            // It is paused, and a daemon will find it.
            WorkerExit::Code(_) | WorkerExit::Signal(_) if self.leaving && self.is_paused() && self.runs_for_ever() => {
            }
            WorkerExit::Code(_) | WorkerExit::Signal(_) if had_it_in_hand => {
                self.ends.left_running = Some(self.latest.exec.clone());
                // No votes are kept for what a primary was to stop: a pause that has come since changes nothing about that.
                self.ends.must_stop |= self.told == Role::Primary && self.role != Role::Primary;
                // It may have been the only one to know of a lease from before the start of this daemon.
                self.ends.must_stop |=
                    has_found && self.lease_until.is_none() && !self.is_paused() && !self.runs_by_force();
            }
            WorkerExit::Code(_) | WorkerExit::Signal(_) => {}
        }
    }

    pub(super) fn start_worker(&mut self, cx: &mut Context<'_>) {
        let is_found = matches!(self.role, Role::Primary | Role::Secondary) && !self.leaving;
        if let Some(exec) = self.ends.left_running.clone().filter(|exec| !is_found || exec != self.program()) {
            self.start_last_worker(cx, exec);
            return;
        }
        if self.leaving || (self.role, self.told) == (Role::Init, Role::Init) {
            self.worker = Process::None;
        } else {
            self.run_worker(cx);
        }
    }

    /// Starts the worker of the role that this node has.
    fn run_worker(&mut self, cx: &mut Context<'_>) {
        let role = self.role;
        let changed_from = (self.told != role).then_some(self.told);
        self.told_before = core::mem::replace(&mut self.told, role);
        let id = WorkerId(cx.new_id());
        self.worker = Process::Running(id);
        self.latest = Latest::new(cx.now, self.program().clone(), role == Role::Primary);
        self.note_alive(cx.now);
        let stood_for = self.next.stood_for.as_deref().filter(|_| role == Role::Primary);
        let off = self.peers.fence.off().or(stood_for);
        let lease = (!self.is_legacy()).then(|| LeasePart {
            grant: self.next.grant.take().filter(|_| role == Role::Primary),
            keep_until: self.lease_until.filter(|_| role == Role::Primary || self.ends.left_running.is_some()),
            promised: None,
            force: core::mem::take(&mut self.next.force) && role == Role::Primary,
            seed: cx.common.seed ^ id.0.wrapping_mul(SEED_STEP),
            pause: self.peers.pause().told(cx.now),
            must_stop: self.ends.must_stop,
            off: off.map(ToString::to_string),
            in_force: self.next.in_force.clone(),
            highest: self.next.highest,
        });
        let replaces =
            self.originals.as_ref().filter(|_| role == Role::Primary).and_then(|originals| originals.lost.clone());
        let (resource, in_haste) = (self.settings_for_worker(), lease.is_some());
        let names = cx.common.names.of(resource.addresses());
        let node = self.peers.me().to_string();
        let assignment = Assignment { node, resource, role, changed_from, replaces, lease, in_haste, names };
        cx.out.push(Action::StartWorker { id, assignment: Box::new(assignment) });
    }

    /// What a worker has left running would not be found by the worker that comes next, if any does. A secondary that is told to leave
    /// stops it, and does nothing else.
    pub(super) fn start_last_worker(&mut self, cx: &mut Context<'_>, exec: Program) {
        if self.leaving && self.ends.last_workers >= MAX_LAST_WORKERS {
            self.event(cx, Event::MayStillRun);
            self.ends.stays = true;
            self.worker = Process::None;
            return;
        }
        self.ends.last_workers += 1;
        self.latest = Latest::new(cx.now, exec.clone(), false);
        self.told_before = self.told;
        let id = WorkerId(cx.new_id());
        let resource = Resource { exec, ..self.settings_for_worker() };
        let assignment = Assignment {
            node: self.peers.me().to_string(),
            resource,
            role: Role::Secondary,
            changed_from: None,
            replaces: None,
            lease: None,
            in_haste: !self.is_legacy(),
            // It calls nobody.
            names: Names::default(),
        };
        cx.out.push(Action::StartWorker { id, assignment: Box::new(assignment) });
        let has_left = self.leaving && !self.comes_back;
        let more = if has_left { ", and the configuration has the resource no more" } else { "" };
        self.end_last_worker(cx, id, &alloc::format!("an earlier worker has left it running{more}"), false);
    }

    pub(super) fn restart_worker(&mut self, cx: &mut Context<'_>, how: String) {
        self.event(cx, Event::WorkerDied { how, then: WorkerNext::Restart });
        // A lease does not wait for a worker that had lived for a while.
        let lived = cx.now.since(self.latest.began);
        let holds = self.lease_until.is_some_and(|until| cx.now < until);
        self.ends.at_once = if lived < RESTART_PAUSE && !holds { self.ends.at_once.saturating_add(1) } else { 0 };
        let doubled = 2_u32.saturating_pow(self.ends.at_once.saturating_sub(1));
        let pause = match lived < RESTART_PAUSE {
            _ if self.is_legacy() => RESTART_PAUSE,
            true => RESTART_PAUSE.min(self.settings.heartbeat_interval / RESTARTS_PER_HEARTBEAT) * doubled,
            false => Duration::ZERO,
        };
        // Nobody else stops what may run here, and another node may run it already.
        let may_run = self.told == Role::Primary || self.ends.must_stop;
        let pause = pause.min(if may_run { RESTART_PAUSE } else { LONGEST_RESTART_PAUSE });
        self.worker = Process::Pausing(cx.now + pause);
    }

    /// Ends a worker that another one follows. `successor`: the node that alone may have the lease next.
    pub(super) fn end_worker(&mut self, cx: &mut Context<'_>, reason: &str, successor: Option<String>) {
        if let Process::Running(id) = self.worker {
            // The next worker waits for that.
            let hurry = successor.as_deref() == Some(self.peers.me());
            self.worker = Process::Ending { id, kill_at: Some(cx.now + end_budget(&self.settings)) };
            cx.out.push(Action::Order { id, order: Order::End { reason: reason.to_string(), hurry, successor } });
        }
    }

    /// Ends a worker that nobody follows who would stop what it leaves running. `goes_on`: that may go on, because it is paused.
    pub(super) fn end_last_worker(&mut self, cx: &mut Context<'_>, id: WorkerId, reason: &str, goes_on: bool) {
        let kill_at = match self.worker {
            Process::Ending { kill_at, .. } => kill_at,
            _ => Some(cx.now + end_budget(&self.settings)),
        };
        self.worker = Process::Ending { id, kill_at };
        cx.out.push(Action::Order { id, order: Order::Leave { reason: reason.to_string(), goes_on } });
    }
}

/// How long a worker may take to end: `stop` and the check of its work as often as it tries, then what the script is told.
pub(super) fn end_budget(settings: &Resource) -> Duration {
    let grace = TERM_GRACE + KILL_GRACE;
    let stop = settings.stop_timeout + settings.status_timeout + grace * 2 + LAST_STOP_PAUSE;
    stop * LAST_STOP_TRIES + (settings.hook_timeout + grace) * 2
}
