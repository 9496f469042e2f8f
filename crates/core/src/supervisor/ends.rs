//! The end of a guardian's process: decides what may still run, whether the role changes, and when the next guardian begins.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Context, Process, Supervisor};
use crate::daemon::ids::WorkerId;
use crate::event::{Event, GiveUp, RoleReason, WorkerNext};
use crate::failures::Failure;
use crate::hooks::SignalName;
use crate::lease::FOR_EVER;
use crate::started::Started;
use crate::tenure::farewell::{Farewell, WorkerExit};
use crate::time::Duration;
use crate::types::{Role, State};

/// A guardian that died is followed by a new one after this pause, so that one that dies at once does not burn the machine.
pub(super) const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// With the lease, the pause is this part of a heartbeat at most: what runs must be stopped before the lease of the guardian that died is over.
const RESTARTS_PER_HEARTBEAT: u32 = 4;
/// One that ends at once, again and again, is tried after pauses that grow up to this one: what it lacks (memory, descriptors) is missing for a
/// while, and each end is told.
const LONGEST_RESTART_PAUSE: Duration = Duration::from_secs(30);
/// A `stop` that fails again and again is tried after pauses that grow up to this one: the resource may run twice meanwhile.
const LONGEST_STOP_PAUSE: Duration = Duration::from_secs(8);
/// The exit code of a guardian that asks to be started again (sysexits: EX_TEMPFAIL).
const TEMPORARY_FAILURE: i32 = 75;

/// What the ends of guardians have left behind.
#[derive(Debug, Default)]
pub(super) struct Ends {
    /// How many guardians have ended at once, one after the other, while no lease ran.
    at_once: u32,
    /// Why no guardian could be started, as told.
    pub(super) not_started: Option<String>,
    /// What the starts came to after which this node gave up, last; or the `stop` that is tried again.
    pub(super) gave_up_over: Vec<Failure>,
    /// The last guardian died, or could not stop what it had in hand, and that may still run: the script that can stop it.
    pub(super) left_running: Option<Started>,
    /// How many guardians in a row have said that they could not.
    pub(super) stops_in_vain: u32,
    /// Guardians that were started for that since the resource is to leave.
    pub(super) last_workers: u32,
    /// The resource may run here without a right to: a `stop` has failed, or a primary has died that was to stop it or that had no kept votes. Until it
    /// is known that it does not run.
    pub(super) must_stop: bool,
    /// It was to end here, and could not be stopped.
    pub(super) stays: bool,
}

impl Supervisor {
    /// The guardian's process has ended, or could not be started.
    pub(crate) fn on_worker_exit(&mut self, cx: &mut Context<'_>, id: WorkerId, exit: WorkerExit) {
        if self.worker() != Some(id) {
            return;
        }
        self.wake(cx, None);
        // A guardian that was told to leave had nothing left to do, however it has ended.
        let exit =
            self.latest.tenure().and_then(|tenure| tenure.farewell().cloned()).map_or(exit, WorkerExit::Farewell);
        self.on_primary_gone(cx.now, None);
        self.note_what_is_left(&exit);
        self.mind_hand_over_cut_short(cx, &exit);
        if self.running().is_some() && !matches!(exit, WorkerExit::NotStarted(_)) {
            self.turn.end();
        }
        let is_forced = self.runs_by_force();
        let may_run = self.latest.state() == Some(State::Failed);
        let failures = self.latest.tenure.take().iter().flat_map(|tenure| tenure.failures()).cloned().collect();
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
                (self.ends.gave_up_over, self.ends.last_workers) = (failures, 0);
                self.worker = Process::Pausing(cx.now + self.pause_before_next_stop());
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

    /// The guardian has ended by itself. `may_run`: it could not stop the resource; `wanted`: a node has asked for it.
    fn on_unasked_end(
        &mut self,
        cx: &mut Context<'_>,
        exit: WorkerExit,
        failures: Vec<Failure>,
        (may_run, wanted): (bool, bool),
    ) {
        match exit {
            WorkerExit::Farewell(Farewell::AsOrdered) if self.role == Role::Init => {}
            WorkerExit::Farewell(Farewell::Found(_)) => self.start_worker(cx),
            WorkerExit::Farewell(Farewell::GaveUp(why)) => {
                self.ends.gave_up_over = failures;
                self.on_gave_up(cx, why);
            }
            WorkerExit::Farewell(Farewell::HandedOver(to)) if may_run => {
                let stop = failures.iter().find(|failure| failure.hook.ends());
                if let Some(mut switchover) = self.switchover.take() {
                    cx.out.push(switchover.not_stopped(cx.now, self.peers.me(), &to, stop));
                }
                // The votes are still bound to this node, which would be the first to have them. That is right only where the script can go on with it.
                if stop.is_some_and(|stop| stop.outcome.is_unasked()) {
                    self.hold_off_until = Some(cx.now + self.settings.complaint_interval);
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
            WorkerExit::Unseen => self.restart_worker(cx, "has died".to_string()),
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

    /// Each round takes ten lines of the log, and a script may be broken for hours.
    fn pause_before_next_stop(&self) -> Duration {
        let first = self.settings.heartbeat_interval.max(RESTART_PAUSE);
        let doubled = 2_u32.saturating_pow(self.ends.stops_in_vain.saturating_sub(1));
        first.saturating_mul(doubled).min(LONGEST_STOP_PAUSE.max(first))
    }

    fn on_gave_up(&mut self, cx: &mut Context<'_>, why: GiveUp) {
        if matches!(why, GiveUp::StartsFailed(_) | GiveUp::EndsOften { .. } | GiveUp::ScriptFails(_)) {
            self.hold_off_until = Some(cx.now + self.settings.complaint_interval);
        }
        let assigned = self.since.as_ref().map(|(_, reason)| reason.clone());
        let assigned = assigned.filter(|reason| matches!(why, GiveUp::Ineligible(_)) && !reason.is_takeover());
        self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why));
        assigned.into_iter().for_each(|reason| self.defer_primary(cx.now, reason));
    }

    /// A guardian that dies may have left running what it had in hand. One that says farewell has stopped it, or says that it could not: in
    /// a role in which no other guardian would find that, it is tried again.
    fn note_what_is_left(&mut self, exit: &WorkerExit) {
        let is = |state| self.latest.state() == Some(state);
        let (is_stopped, stop_failed) = (is(State::Stopped), is(State::Failed));
        let has_found = is(State::Run) || is(State::Stopping);
        // The script of a resource that has left the file may be gone with it: to try again would have no end.
        let is_gone =
            self.latest.tenure.iter().flat_map(|tenure| tenure.failures()).any(|failure| failure.outcome.is_unasked());
        let nobody_follows = if self.leaving { !self.comes_back && !is_gone } else { self.role_runs_nothing() };
        let had_it_in_hand = match self.told {
            Role::Primary => true,
            Role::Secondary => !is_stopped,
            Role::Init | Role::Watchdog => false,
        };
        match exit {
            WorkerExit::Farewell(Farewell::Found(runs)) => {
                (self.ends.left_running, self.ends.must_stop) = (Some(runs.clone()), true);
            }
            WorkerExit::Farewell(_) => {
                self.mind_exchange();
                let is_left = had_it_in_hand && stop_failed && nobody_follows;
                self.ends.left_running = is_left.then(|| self.latest.runs.clone());
                self.ends.stops_in_vain = if is_left { self.ends.stops_in_vain.saturating_add(1) } else { 0 };
            }
            WorkerExit::NotStarted(_) => self.told = self.told_before,
            // It is paused, and a daemon will find it.
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unseen
                if self.leaving && self.is_paused() && self.runs_for_ever() => {}
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unseen if had_it_in_hand => {
                self.ends.left_running = Some(self.latest.runs.clone());
                // No votes are kept for what a primary was to stop: a pause that has come since changes nothing about that.
                self.ends.must_stop |= self.told == Role::Primary && self.role != Role::Primary;
                // It may have been the only one to know of a lease from before the start of this daemon.
                self.ends.must_stop |=
                    has_found && self.lease_until.is_none() && !self.is_paused() && !self.runs_by_force();
            }
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unseen => {}
        }
    }

    fn restart_worker(&mut self, cx: &mut Context<'_>, how: String) {
        self.event(cx, Event::WorkerDied { how, then: WorkerNext::Restart });
        // A lease does not wait for a guardian that had lived for a while.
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
        // The voters wait for one `stop` from the end of the lease, and for no pause. Only guardians that end again and again after that get one.
        let due = self.lease_until.filter(|_| may_run && self.ends.at_once <= 1).unwrap_or(FOR_EVER);
        self.worker = Process::Pausing((cx.now + pause).min(due.max(cx.now)));
    }
}

#[cfg(test)]
mod tests;
