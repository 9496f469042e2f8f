//! What the roles ask of the guardian, and what is told of its work.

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
    /// Calls for an event, unless that would be a process for nothing: when a node is lost, thousands of them at once would keep it from its leases.
    pub(crate) fn call(&mut self, hook: Hook, reason: impl Into<Reason>) {
        let is_heard = match hook {
            Hook::Role { .. } => self.resource.exec.minds_roles(),
            _ => !hook.is_notice() || self.resource.exec.hears_notices(),
        };
        if is_heard {
            self.ward.tell(Command::Run(hook, reason.into()));
        }
    }

    /// Stops the resource, whatever hook runs.
    pub(crate) fn stop_now(&mut self, reason: impl Into<Reason>) {
        self.end_by(Command::Stop(reason.into()));
    }

    /// Ends the resource for good.
    pub(super) fn close(&mut self, reason: Reason) {
        if !self.ward.is_ending() {
            self.end_by(Command::Close(reason));
        }
    }

    fn end_by(&mut self, command: Command) {
        self.ward.tell(command);
        // One more try does not make it look well.
        if self.state != State::Failed {
            self.set_state(State::Stopping);
        }
    }

    /// What was watched is not as it was: `status` tells what has become of it, unless a call is under way that is followed by one.
    fn look_again(&mut self) {
        self.watch.end();
        self.ward.chores_at = None;
        if self.ending.is_none() && !self.is_busy() {
            self.call(Hook::Status, "something of it has changed");
        }
    }

    /// `status` has said whether the resource runs. Of a script alone no change can be seen.
    pub(super) fn watch(&mut self, runs: bool) {
        if self.resource.pidfile.is_some() || matches!(self.resource.exec, Program::Parts(_)) {
            self.ward.tell(Command::Watch(runs));
            self.awaits_watch = true;
        }
    }

    /// The guardian has spoken, which shows how busy the machine is; what has happened.
    pub(super) fn hear(&mut self, now: Instant, account: Account) -> Vec<Deed> {
        let late = self.lateness.note(now, self.ward.silent_since().filter(|_| self.ward.has_begun()));
        self.spacing.note_late(now, late, self.heartbeat());
        self.ward.hear(now, account)
    }

    /// Something has happened at the guardian.
    pub(super) fn on_deed(&mut self, now: Instant, deed: Deed) {
        match deed {
            // Its lease may be over at any moment. The record of the vote tells the same, unless that is lost.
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

    /// On a busy machine `status` is called less often; that is told as lateness.
    pub(super) fn note_pace(&mut self, now: Instant, finished: &Finished) {
        if finished.hook == Hook::Status {
            let answer = Some(answer_of(&finished.outcome)).filter(|answer| *answer != State::Unknown);
            let later = self.spacing.note(now, finished.took, answer, self.heartbeat());
            // One that hangs is told of as such, and says nothing of the machine.
            self.lateness.note(now, Some(now - later).filter(|_| !finished.outcome.hangs()));
        }
    }
}
