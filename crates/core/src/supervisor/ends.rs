//! Handles the exit of a worker: decides what may still be running, whether the role changes, and when the next worker
//! starts.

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

/// The delay before a dead worker is replaced, so that a worker that dies immediately does not overload the host.
pub(super) const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// In lease mode, the restart delay is at most a heartbeat divided by this value. The resource must be stopped before
/// the dead worker's lease is over.
const RESTARTS_PER_HEARTBEAT: u32 = 4;
/// The limit of the growing delay for workers that keep dying immediately. What they lack (memory, descriptors) is
/// usually missing for a while, and each exit is logged.
const LONGEST_RESTART_PAUSE: Duration = Duration::from_secs(30);
/// The limit of the growing delay between attempts of a failing `stop`. It is short because the resource may be running
/// on two nodes meanwhile.
const LONGEST_STOP_PAUSE: Duration = Duration::from_secs(8);
/// The exit code with which a worker asks to be restarted (`EX_TEMPFAIL` in sysexits).
const TEMPORARY_FAILURE: i32 = 75;

/// State left by the exits of earlier workers.
#[derive(Debug, Default)]
pub(super) struct Ends {
    /// The number of consecutive workers that exited immediately while no lease was held.
    at_once: u32,
    /// The logged reason why no worker could be started.
    pub(super) not_started: Option<String>,
    /// The failed starts after which this node last gave up, or the failures of the `stop` that is being retried.
    pub(super) gave_up_over: Vec<Failure>,
    /// Set if the last worker died or failed to stop the resource, which may still be running. Holds the script that
    /// can stop it.
    pub(super) left_running: Option<Started>,
    /// The number of consecutive workers that reported a failure to stop the resource.
    pub(super) stops_in_vain: u32,
    /// The number of workers started to stop the resource since it began leaving.
    pub(super) last_workers: u32,
    /// The resource may be running here without permission: a `stop` failed, or a primary's worker died that had to
    /// stop it or had no pinned votes. Stays set until the resource is known to be stopped, or this node holds the
    /// lease as primary.
    pub(super) must_stop: bool,
    /// The resource is leaving this node but could not be stopped.
    pub(super) stays: bool,
}

impl Supervisor {
    /// Handles a worker process that has exited or could not be started.
    pub(crate) fn on_worker_exit(&mut self, cx: &mut Context<'_>, id: WorkerId, exit: WorkerExit) {
        if self.worker() != Some(id) {
            return;
        }
        self.wake(cx, None);
        // A worker that was already dismissed had nothing left to do, so the way it exited does not matter.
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
            // The worker has stopped the resource that the votes were given for.
            self.lease_until = None;
        }
        let ended_as_told = matches!(self.worker, Process::Ending { .. });
        self.worker = Process::None;
        // A forced start applies to the resource, even if another script starts it now.
        self.next.force |= ended_as_told && is_forced && self.told == Role::Primary && self.role == Role::Primary;
        if ended_as_told && self.ends.left_running.is_some() {
            if matches!(exit, WorkerExit::Farewell(_)) {
                // The worker itself reported that the resource may still be running.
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
                // Complaints received during the role change were caused by that change.
                self.complaints.clear();
            }
            self.start_worker(cx);
            self.answer_waiting(cx);
            return;
        }
        self.on_unasked_end(cx, exit, failures, (may_run, wanted));
    }

    /// Handles a worker that exited without being asked to. `may_run`: it could not stop the resource. `wanted`: a peer
    /// has requested the resource.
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
                // The votes are still bound to this node, so it would win them first. Hold off if the script could not
                // even be started.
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
                // The start is retried every second, so log each reason only once.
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
                // A failure must never make a node primary.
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

    /// The delay before the next `stop` attempt. It grows because each attempt logs ten lines, and a script may be
    /// broken for hours.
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

    /// Records whether the exited worker may have left the resource running. A worker that died may have. A worker that
    /// exited in order has stopped the resource or reports that it could not. In that case `stop` is retried if no
    /// later worker would detect the resource.
    fn note_what_is_left(&mut self, exit: &WorkerExit) {
        let is = |state| self.latest.state() == Some(state);
        let (is_stopped, stop_failed) = (is(State::Stopped), is(State::Failed));
        let has_found = is(State::Run) || is(State::Stopping);
        // The script of a removed resource may have been deleted too, and retries would then never end.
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
            // The resource is paused, and the next daemon will find it.
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unseen
                if self.leaving && self.is_paused() && self.runs_for_ever() => {}
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unseen if had_it_in_hand => {
                self.ends.left_running = Some(self.latest.runs.clone());
                // No votes are pinned for a resource that a primary had to stop, even if a pause has begun since.
                self.ends.must_stop |= self.told == Role::Primary && self.role != Role::Primary;
                // The dead worker may have been the only process that knew of a lease from before this daemon started.
                self.ends.must_stop |=
                    has_found && self.lease_until.is_none() && !self.is_paused() && !self.runs_by_force();
            }
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unseen => {}
        }
    }

    fn restart_worker(&mut self, cx: &mut Context<'_>, how: String) {
        self.event(cx, Event::WorkerDied { how, then: WorkerNext::Restart });
        // In lease mode, a worker that ran for a while is replaced without delay.
        let lived = cx.now.since(self.latest.began);
        let holds = self.lease_until.is_some_and(|until| cx.now < until);
        self.ends.at_once = if lived < RESTART_PAUSE && !holds { self.ends.at_once.saturating_add(1) } else { 0 };
        let doubled = 2_u32.saturating_pow(self.ends.at_once.saturating_sub(1));
        let pause = match lived < RESTART_PAUSE {
            _ if self.is_legacy() => RESTART_PAUSE,
            true => RESTART_PAUSE.min(self.settings.heartbeat_interval / RESTARTS_PER_HEARTBEAT) * doubled,
            false => Duration::ZERO,
        };
        // Keep the delay short: nothing else stops the resource here, and another node may already be running it.
        let may_run = self.told == Role::Primary || self.ends.must_stop;
        let pause = pause.min(if may_run { RESTART_PAUSE } else { LONGEST_RESTART_PAUSE });
        // After the lease ends, the voters wait for one `stop` and allow for no delay. Only workers that keep dying
        // after that are delayed.
        let due = self.lease_until.filter(|_| may_run && self.ends.at_once <= 1).unwrap_or(FOR_EVER);
        self.worker = Process::Pausing((cx.now + pause).min(due.max(cx.now)));
    }
}

#[cfg(test)]
mod tests;
