//! Requests hook runs from the worker on behalf of the roles, and handles and logs the results.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::RoleShared;
use super::action::Action;
use super::shared::state_from_status;
use crate::config::Program;
use crate::config::part_output::{PartOutput, texts};
use crate::event::Event;
use crate::hooks::failures::why_not_ready;
use crate::hooks::{FinishedHook, Hook, Reason};
use crate::time::Instant;
use crate::types::State;
use crate::worker::protocol::{WorkerCommand, WorkerEvent, WorkerReport};

impl RoleShared {
    /// Runs a hook, unless the script or parts would ignore the event. When a node is lost, thousands of needless
    /// processes at once would keep this node from renewing its leases.
    pub(crate) fn run_hook(&mut self, hook: Hook, reason: impl Into<Reason>) {
        let is_handled = match hook {
            Hook::Role { .. } => self.resource.exec.reacts_to_role_change(),
            _ => !hook.is_notification() || self.resource.exec.wants_notifications(),
        };
        if is_handled {
            self.worker.send(WorkerCommand::Run(hook, reason.into()));
        }
    }

    /// Stops the resource, interrupting any running hook.
    pub(crate) fn stop_now(&mut self, reason: impl Into<Reason>) {
        self.stop_with(WorkerCommand::Stop(reason.into()));
    }

    /// Stops the resource for good.
    pub(super) fn close(&mut self, reason: Reason) {
        if !self.worker.is_stopping() {
            self.stop_with(WorkerCommand::Close(reason));
        }
    }

    fn stop_with(&mut self, command: WorkerCommand) {
        self.worker.send(command);
        // After a failure, another attempt must not change the state from failed back to stopping.
        if self.state != State::Failed {
            self.set_state(State::Stopping);
        }
    }

    /// Handles a change in the monitored resource: runs `status`, unless a pending hook will lead to one anyway.
    fn on_change_detected(&mut self) {
        self.monitor.end();
        self.worker.deferred_until = None;
        if self.shutdown.is_none() && !self.is_busy() {
            self.run_hook(Hook::Status, "something of it has changed");
        }
    }

    /// Asks the worker to monitor the resource, after `status` has reported whether it runs. This needs a pid file or
    /// parts: with only a script, no change can be observed.
    pub(super) fn start_monitor(&mut self, runs: bool) {
        if self.resource.pidfile.is_some() || matches!(self.resource.exec, Program::Parts(_)) {
            self.worker.send(WorkerCommand::Monitor(runs));
            self.awaits_monitor = true;
        }
    }

    /// Takes a report from the worker and returns its events. The delay of the report shows how busy the host is.
    pub(super) fn receive_report(&mut self, now: Instant, report: WorkerReport) -> Vec<WorkerEvent> {
        let silent_since = if self.worker.has_begun() { self.worker.silent_since() } else { None };
        let late = self.lateness.record(now, silent_since);
        self.backoff.record_lateness(now, late, self.heartbeat());
        self.worker.on_report(now, report)
    }

    /// Handles an event from the worker.
    pub(super) fn on_worker_event(&mut self, now: Instant, event: WorkerEvent) {
        match event {
            // The killed worker's lease may expire at any moment. The vote record shows the same, unless it is lost.
            WorkerEvent::PredecessorKilled => self.must_stop |= !self.is_paused() && self.worker.permit().is_none(),
            WorkerEvent::Finished(finished, output) => self.record_finished(finished, output),
            WorkerEvent::Stopping => self.set_state(State::Stopping),
            WorkerEvent::Closed => self.set_state(State::Stopped),
            WorkerEvent::Failed => self.set_state(State::Failed),
            WorkerEvent::Fenced => self.is_unstopped = false,
            WorkerEvent::Monitoring(enough_for) => {
                self.monitor.begin(now, enough_for);
                self.awaits_monitor = false;
            }
            WorkerEvent::ChangeDetected => self.on_change_detected(),
        }
    }

    fn record_finished(&mut self, finished: FinishedHook, output: Vec<String>) {
        if finished.hook == Hook::Start || finished.hook.is_stop() {
            self.monitor.end();
        }
        self.is_unstopped |= finished.hook == Hook::Start && !finished.outcome.failed_to_spawn();
        let warnings = self.failures.warnings().to_vec();
        let reports = PartOutput::read(&self.resource.exec, &output);
        self.failures.record(&finished, &self.resource.exec, &output, &reports);
        let is_status = finished.hook == Hook::Status;
        let is_unchanged = is_status && warnings == self.failures.warnings();
        if is_status {
            self.status_took = finished.took;
            self.not_ready = why_not_ready(&output).map(ToString::to_string);
        }
        if is_unchanged && self.last_status.as_ref() == Some(&finished.outcome) {
            self.act(Action::CountStatus(finished.took));
        } else {
            if is_status {
                self.last_status = Some(finished.outcome.clone());
            }
            let FinishedHook { hook, outcome, took } = finished.clone();
            let parts = texts(&reports.faults);
            let is_left_over = is_status && self.state != State::Run && !reports.running.is_empty();
            self.event(Event::HookEnded { hook, outcome, took, output, parts, is_left_over });
        }
        self.finished.push_back(finished);
    }

    /// Updates the `status` backoff: on a busy host, `status` runs less often. The added delay is reported as lateness.
    pub(super) fn update_backoff(&mut self, now: Instant, finished: &FinishedHook) {
        if finished.hook == Hook::Status {
            let answer = Some(state_from_status(&finished.outcome)).filter(|answer| *answer != State::Unknown);
            let later = self.backoff.record(now, finished.took, answer, self.heartbeat());
            // A `status` that timed out is reported as such, and says nothing about the load of the host.
            self.lateness.record(now, (!finished.outcome.is_timeout()).then_some(now - later));
        }
    }
}
