//! Handles the exit of a worker: decides what may still be running, whether the role changes, and when the next worker
//! starts.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::event::{Event, GiveUpReason, RoleReason, WorkerRecovery};
use crate::hooks::SignalName;
use crate::hooks::failures::Failure;
use crate::hooks::started_by::StartedBy;
use crate::io::ids::WorkerId;
use crate::lease::FOREVER;
use crate::resource::failover::failback::YIELD_RETRY_DELAY;
use crate::resource::{Context, Supervisor, WorkerProcess};
use crate::role::RoleMachine;
use crate::role::failed_stop::stop_retry_delay;
use crate::time::Duration;
use crate::types::{Role, State};
use crate::worker::exit::{ExitReason, WorkerExit};

/// The delay before a dead worker is replaced, so that a worker that dies immediately does not overload the host.
pub(in crate::resource) const RESTART_DELAY: Duration = Duration::from_secs(1);
/// In lease mode, the restart delay is at most a heartbeat divided by this value. The resource must be stopped before
/// the dead worker's lease is over.
const RESTARTS_PER_HEARTBEAT: u32 = 4;
/// The limit of the growing delay for workers that keep dying immediately. What they lack (memory, descriptors) is
/// usually missing for a while, and each exit is logged.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);
/// The exit code with which a worker asks to be restarted (`EX_TEMPFAIL` in sysexits).
const TEMPORARY_FAILURE: i32 = 75;

/// State left by the exits of earlier workers.
#[derive(Debug, Default)]
pub(in crate::resource) struct WorkerExits {
    /// The number of consecutive workers that exited immediately while no lease was held.
    quick_exits: u32,
    /// The logged reason why no worker could be started.
    pub(in crate::resource) spawn_error: Option<String>,
    /// The failed starts after which this node last gave up, or the failures of the `stop` that is being retried.
    pub(in crate::resource) give_up_failures: Vec<Failure>,
    /// Set if the last worker died or failed to stop the resource, which may still be running. Holds the script that
    /// can stop it.
    pub(in crate::resource) left_running: Option<StartedBy>,
    /// The parts that a lost worker ran as primary, until the next worker has begun or the daemon has cut them off.
    pub(super) unguarded: Option<StartedBy>,
    /// The number of consecutive workers that reported a failure to stop the resource.
    pub(super) failed_stops: u32,
    /// The number of workers started to stop the resource since it began leaving.
    pub(in crate::resource) cleanup_workers: u32,
    /// The resource may be running here without permission: a `stop` failed, or a primary's worker died that had to
    /// stop it or had no pinned votes. Stays set until the resource is known to be stopped, or this node holds the
    /// lease as primary.
    pub(in crate::resource) must_stop: bool,
    /// The last role machine's [`is_unstopped`](RoleMachine::is_unstopped), for the next one.
    pub(in crate::resource) is_unstopped: bool,
    /// The resource is leaving this node but could not be stopped.
    pub(in crate::resource) is_abandoned: bool,
}

impl Supervisor {
    /// Handles a worker process that has exited or could not be started.
    pub(crate) fn on_worker_exit(&mut self, cx: &mut Context<'_>, id: WorkerId, exit: WorkerExit) {
        if self.worker() != Some(id) {
            return;
        }
        self.leave_steady(cx, None);
        // A worker that was already dismissed had nothing left to do, so the way it exited does not matter.
        let exit =
            self.current.machine().and_then(|machine| machine.exit_reason().cloned()).map_or(exit, WorkerExit::Orderly);
        if !matches!(exit, WorkerExit::Orderly(_) | WorkerExit::NotStarted(_)) && !self.current.is_killed {
            self.note_lost_worker();
        }
        self.keep_give_up(cx, &exit);
        self.on_primary_gone(cx.now, None);
        self.exits.is_unstopped = self.current.machine.as_deref().is_some_and(RoleMachine::is_unstopped);
        self.record_leftover(&exit);
        self.check_aborted_handover(cx, &exit);
        if self.active_worker().is_some() && !matches!(exit, WorkerExit::NotStarted(_)) {
            self.start_slot.end();
        }
        let is_forced = self.runs_by_force();
        let may_run = self.current.state() == Some(State::Failed);
        let failures = self.current.machine.iter().flat_map(|machine| machine.failures()).cloned().collect();
        self.end_role_machine();
        let peer_requested = self.switchover.end_peer_request().is_some();
        let is_over = self.lease().end().is_some_and(|until| cx.now >= until && !may_run);
        if matches!(exit, WorkerExit::Orderly(_)) && (is_over || (!self.is_paused() && self.is_lease_pinned())) {
            // The worker has stopped the resource that the votes were given for.
            self.lease_mut().clear_earlier();
        }
        let was_requested = matches!(self.worker, WorkerProcess::Exiting { .. });
        self.worker = WorkerProcess::None;
        // A forced start applies to the resource, even if another script starts it now.
        self.carryover.force |=
            was_requested && is_forced && self.script_role == Role::Primary && self.role == Role::Primary;
        if was_requested && self.exits.left_running.is_some() {
            if matches!(exit, WorkerExit::Orderly(_)) {
                // The worker itself reported that the resource may still be running.
                (self.exits.give_up_failures, self.exits.cleanup_workers) = (failures, 0);
                let delay = stop_retry_delay(self.settings.heartbeat_interval, self.exits.failed_stops);
                self.worker = WorkerProcess::RestartAt(cx.now + delay);
            } else {
                self.restart_worker(cx, "died before its resource was stopped".to_string());
            }
            return;
        }
        if self.leaving {
            self.exits.is_abandoned = may_run;
            self.start_worker(cx);
            return;
        }
        if was_requested {
            if self.role == Role::Secondary {
                // Complaints received during the role change were caused by that change.
                self.complaints.clear();
            }
            self.start_worker(cx);
            self.answer_waiting(cx);
            return;
        }
        self.on_unrequested_exit(cx, exit, failures, (may_run, peer_requested));
    }

    /// Handles a worker that exited without being asked to. `may_run`: it could not stop the resource.
    /// `peer_requested`: a peer has requested the resource.
    fn on_unrequested_exit(
        &mut self,
        cx: &mut Context<'_>,
        exit: WorkerExit,
        failures: Vec<Failure>,
        (may_run, peer_requested): (bool, bool),
    ) {
        match exit {
            WorkerExit::Orderly(ExitReason::Requested) if self.role == Role::Init => {}
            WorkerExit::Orderly(ExitReason::FoundLeftover(_)) => self.start_worker(cx),
            WorkerExit::Orderly(ExitReason::GaveUp(why)) => {
                self.exits.give_up_failures = failures;
                self.on_gave_up(cx, why);
            }
            WorkerExit::Orderly(ExitReason::HandedOver(to)) if may_run => {
                let stop = failures.iter().find(|failure| failure.hook.is_stop());
                cx.out.extend(self.switchover.fail_stop(cx.now, self.inbound.me(), stop));
                // The votes are still bound to this node, so it would win them first. Hold off if the script could not
                // even be started.
                if stop.is_some_and(|stop| stop.outcome.failed_to_spawn()) {
                    self.hold_off_until = Some(cx.now + self.settings.complaint_interval);
                }
                self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUpReason::NotStopped { to }));
            }
            WorkerExit::Orderly(ExitReason::HandedOver(to)) => {
                if peer_requested {
                    self.event(cx, Event::Commanded { command: alloc::format!("switchover {to}"), who: to.clone() });
                }
                self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUpReason::HandedOver { to: to.clone() }));
                self.switchover.on_handed_over(cx.now, &to);
            }
            WorkerExit::NotStarted(why) => {
                // The start is retried every second, so log each reason only once.
                if self.exits.spawn_error.as_ref() != Some(&why) {
                    self.exits.spawn_error = Some(why.clone());
                    self.event(cx, Event::WorkerNotStarted { why });
                }
                self.worker = WorkerProcess::RestartAt(cx.now + RESTART_DELAY);
            }
            WorkerExit::Signal(signal) => {
                self.restart_worker(cx, alloc::format!("was killed by {}", SignalName(signal)))
            }
            WorkerExit::Unknown => self.restart_worker(cx, "has died".to_string()),
            WorkerExit::Code(TEMPORARY_FAILURE) => {
                self.restart_worker(cx, "ended with a temporary failure".to_string())
            }
            WorkerExit::Orderly(ExitReason::Requested) | WorkerExit::Code(0) => {
                self.restart_worker(cx, "exited unexpectedly".to_string());
            }
            WorkerExit::Code(code) => {
                let how = alloc::format!("ended with code {code}");
                // A failure must never make a node primary.
                let back = if self.previous == Role::Primary { Role::Secondary } else { self.previous };
                if back == self.role {
                    self.restart_worker(cx, how);
                    return;
                }
                self.event(cx, Event::WorkerDied { how, then: WorkerRecovery::Role(back) });
                self.set_role(cx, back, RoleReason::WorkerFailed);
            }
        }
    }

    fn on_gave_up(&mut self, cx: &mut Context<'_>, why: GiveUpReason) {
        if matches!(why, GiveUpReason::StartsFailed(_) | GiveUpReason::EndsOften { .. } | GiveUpReason::ScriptFails(_))
        {
            self.hold_off_until = Some(cx.now + self.settings.complaint_interval);
        }
        let is_declined = matches!(why, GiveUpReason::Declined { .. });
        let tries_again = is_declined || matches!(why, GiveUpReason::Ineligible(_));
        let assigned = if tries_again { self.reason_to_take_back() } else { None };
        self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why));
        assigned.into_iter().for_each(|reason| self.defer_primary(cx.now, reason));
        if is_declined {
            self.start_slot.defer_until(cx.now + YIELD_RETRY_DELAY);
        }
    }

    /// Why this primary would take its role back from another node. That interrupts the service, so an operator or the
    /// configuration must have requested the role.
    fn reason_to_take_back(&self) -> Option<RoleReason> {
        match &self.since.as_ref()?.1 {
            // The previous daemon may have got the role by a failover or a switchover.
            RoleReason::Paused | RoleReason::RunsOn | RoleReason::Kept => {
                let has_failback = self.settings.role_on_start == Role::Primary;
                // If no node has `auto_takeover`, no other one starts the resource.
                (has_failback || !self.settings.auto_takeover).then_some(RoleReason::Kept)
            }
            reason if reason.is_takeover() => None,
            reason => Some(reason.clone()),
        }
    }

    /// Completes a decision to give up the primary role whose worker has died while carrying it out. The next worker
    /// would know nothing of that decision.
    fn keep_give_up(&mut self, cx: &mut Context<'_>, exit: &WorkerExit) {
        let has_died = self.active_worker().is_some() && !matches!(exit, WorkerExit::Orderly(_));
        if let Some(machine) = self.current.machine().filter(|_| has_died)
            && let Some(why) = machine.give_up_reason().cloned()
        {
            self.exits.give_up_failures = machine.failures().cloned().collect();
            self.on_gave_up(cx, why);
        }
    }

    /// Records whether the exited worker may have left the resource running. A worker that died may have. A worker that
    /// exited in order has stopped the resource or reports that it could not. In that case `stop` is retried if no
    /// later worker would detect the resource.
    fn record_leftover(&mut self, exit: &WorkerExit) {
        let is = |state| self.current.state() == Some(state);
        let (is_stopped, stop_failed) = (is(State::Stopped), is(State::Failed));
        let has_found = is(State::Run) || is(State::Stopping);
        // The script of a removed resource may have been deleted too, and retries would then never end.
        let script_is_gone = self
            .current
            .machine
            .iter()
            .flat_map(|machine| machine.failures())
            .any(|failure| failure.outcome.failed_to_spawn());
        // Peers wait for the stop only while this node answers them. Those that are away now may return.
        let is_awaited = self.exits.is_unstopped && !self.is_legacy() && self.settings.nodes.len() > 1;
        let has_no_successor = if self.leaving {
            is_awaited || (!self.daemon_stopping && !script_is_gone)
        } else {
            self.role_runs_nothing()
        };
        let was_responsible = match self.script_role {
            Role::Primary => true,
            Role::Secondary => !is_stopped,
            Role::Init | Role::Witness => false,
        };
        match exit {
            WorkerExit::Orderly(ExitReason::FoundLeftover(runs)) => {
                (self.exits.left_running, self.exits.must_stop) = (Some(runs.clone()), true);
                self.exits.is_unstopped = true;
            }
            WorkerExit::Orderly(_) => {
                self.update_old_program();
                let is_left = was_responsible && stop_failed && has_no_successor;
                self.exits.left_running = is_left.then(|| self.current.runs.clone());
                self.exits.failed_stops = if is_left { self.exits.failed_stops.saturating_add(1) } else { 0 };
            }
            WorkerExit::NotStarted(_) => self.script_role = self.previous_script_role,
            // The resource is paused, and the next daemon will find it.
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unknown
                if self.leaving && self.is_paused() && self.is_lease_pinned() => {}
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unknown if was_responsible => {
                self.exits.left_running = Some(self.current.runs.clone());
                // No votes are pinned for a resource that a primary had to stop, even if a pause has begun since.
                self.exits.must_stop |= self.script_role == Role::Primary && self.role != Role::Primary;
                // The dead worker may have been the only process that knew of a lease from before this daemon started.
                self.exits.must_stop |=
                    has_found && self.lease().end().is_none() && !self.is_paused() && !self.runs_by_force();
            }
            WorkerExit::Code(_) | WorkerExit::Signal(_) | WorkerExit::Unknown => {}
        }
    }

    fn restart_worker(&mut self, cx: &mut Context<'_>, how: String) {
        self.event(cx, Event::WorkerDied { how, then: WorkerRecovery::Restart });
        // In lease mode, a worker that ran for a while is replaced without delay.
        let lived = cx.now.since(self.current.began);
        let holds = self.lease().end().is_some_and(|until| cx.now < until);
        self.exits.quick_exits =
            if lived < RESTART_DELAY && !holds { self.exits.quick_exits.saturating_add(1) } else { 0 };
        let doubled = 2_u32.saturating_pow(self.exits.quick_exits.saturating_sub(1));
        let delay = match lived < RESTART_DELAY {
            _ if self.is_legacy() => RESTART_DELAY,
            true => RESTART_DELAY.min(self.settings.heartbeat_interval / RESTARTS_PER_HEARTBEAT) * doubled,
            false => Duration::ZERO,
        };
        // Keep the delay short: nothing else stops the resource here, and another node may already be running it.
        let may_run = self.script_role == Role::Primary || self.exits.must_stop;
        let delay = delay.min(if may_run { RESTART_DELAY } else { MAX_RESTART_DELAY });
        // After the lease ends, the voters wait for one `stop` and allow for no delay. Only workers that keep dying
        // after that are delayed.
        let due = self.lease().end().filter(|_| may_run && self.exits.quick_exits <= 1).unwrap_or(FOREVER);
        self.worker = WorkerProcess::RestartAt((cx.now + delay).min(due.max(cx.now)));
    }
}

#[cfg(test)]
mod tests;
