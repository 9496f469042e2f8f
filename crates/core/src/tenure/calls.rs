//! Requests hook runs from the worker on behalf of the roles, and handles and logs the results.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Base;
use super::action::Action;
use super::base::answer_of;
use crate::config::Program;
use crate::event::Event;
use crate::failures::{said_by_parts, why_not_ready};
use crate::guardian::words::{Account, Command, Deed};
use crate::hooks::{Finished, Hook, Reason};
use crate::time::Instant;
use crate::types::State;

impl Base {
    /// Runs a hook, unless the script or parts would ignore the event. When a node is lost, thousands of needless
    /// processes at once would keep this node from renewing its leases.
    pub(crate) fn call(&mut self, hook: Hook, reason: impl Into<Reason>) {
        let is_heard = match hook {
            Hook::Role { .. } => self.resource.exec.minds_roles(),
            _ => !hook.is_notice() || self.resource.exec.hears_notices(),
        };
        if is_heard {
            self.ward.tell(Command::Run(hook, reason.into()));
        }
    }

    /// Stops the resource, interrupting any running hook.
    pub(crate) fn stop_now(&mut self, reason: impl Into<Reason>) {
        self.end_by(Command::Stop(reason.into()));
    }

    /// Stops the resource for good.
    pub(super) fn close(&mut self, reason: Reason) {
        if !self.ward.is_ending() {
            self.end_by(Command::Close(reason));
        }
    }

    fn end_by(&mut self, command: Command) {
        self.ward.tell(command);
        // After a failure, another attempt must not change the state from failed back to stopping.
        if self.state != State::Failed {
            self.set_state(State::Stopping);
        }
    }

    /// Handles a change in the monitored resource: runs `status`, unless a pending hook will lead to one anyway.
    fn look_again(&mut self) {
        self.watch.end();
        self.ward.chores_at = None;
        if self.ending.is_none() && !self.is_busy() {
            self.call(Hook::Status, "something of it has changed");
        }
    }

    /// Asks the worker to monitor the resource, after `status` has reported whether it runs. This needs a pid file or
    /// parts: with only a script, no change can be observed.
    pub(super) fn watch(&mut self, runs: bool) {
        if self.resource.pidfile.is_some() || matches!(self.resource.exec, Program::Parts(_)) {
            self.ward.tell(Command::Watch(runs));
            self.awaits_watch = true;
        }
    }

    /// Takes a report from the worker and returns its events. The delay of the report shows how busy the host is.
    pub(super) fn hear(&mut self, now: Instant, account: Account) -> Vec<Deed> {
        let late = self.lateness.note(now, self.ward.silent_since().filter(|_| self.ward.has_begun()));
        self.spacing.note_late(now, late, self.heartbeat());
        self.ward.hear(now, account)
    }

    /// Handles an event from the worker.
    pub(super) fn on_deed(&mut self, now: Instant, deed: Deed) {
        match deed {
            // The killed worker's lease may expire at any moment. The vote record shows the same, unless it is lost.
            Deed::FollowsKilled => self.must_stop |= !self.is_paused() && self.ward.permit().is_none(),
            Deed::Finished(finished, output) => self.note_finished(finished, output),
            Deed::Stopping => self.set_state(State::Stopping),
            Deed::Closed => self.set_state(State::Stopped),
            Deed::Failed => self.set_state(State::Failed),
            Deed::Watched(enough_for) => {
                self.watch.begin(now, enough_for);
                self.awaits_watch = false;
            }
            Deed::Noticed => self.look_again(),
        }
    }

    fn note_finished(&mut self, finished: Finished, output: Vec<String>) {
        if finished.hook == Hook::Start || finished.hook.ends() {
            self.watch.end();
        }
        let troubles = self.failures.troubles().to_vec();
        self.failures.note(&finished, &self.resource.exec, &output);
        let is_status = finished.hook == Hook::Status;
        let is_as_before = is_status && troubles == self.failures.troubles();
        if is_status {
            self.status_took = finished.took;
            self.not_ready = why_not_ready(&output).map(ToString::to_string);
        }
        if is_as_before && self.last_status.as_ref() == Some(&finished.outcome) {
            self.act(Action::Count(finished.took));
        } else {
            if is_status {
                self.last_status = Some(finished.outcome.clone());
            }
            let Finished { hook, outcome, took } = finished.clone();

            let parts = said_by_parts(&self.resource.exec, &output);
            self.event(Event::HookEnded { hook, outcome, took, output, parts });
        }
        self.finished.push_back(finished);
    }

    /// Updates the `status` backoff: on a busy host, `status` runs less often. The added delay is reported as lateness.
    pub(super) fn note_pace(&mut self, now: Instant, finished: &Finished) {
        if finished.hook == Hook::Status {
            let answer = Some(answer_of(&finished.outcome)).filter(|answer| *answer != State::Unknown);
            let later = self.spacing.note(now, finished.took, answer, self.heartbeat());
            // A `status` that timed out is reported as such, and says nothing about the load of the host.
            self.lateness.note(now, Some(now - later).filter(|_| !finished.outcome.hangs()));
        }
    }
}
