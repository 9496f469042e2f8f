//! What the roles ask of the guardian, and what is told of its work.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::base::answer_of;
use super::{Action, Base, MAX_STATUSES};
use crate::config::StopFailure;
use crate::event::Event;
use crate::failures::{said_by_parts, why_not_ready};
use crate::guardian::{Deed, Guardian};
use crate::hooks::{Exit, Finished, Hook, HookAction, Reason};
use crate::time::Instant;
use crate::types::State;

impl Base {
    /// Calls for an event, unless that would be a process for nothing: when a node is lost, thousands of them at once would keep it from its leases.
    pub(crate) fn call(&mut self, now: Instant, hook: Hook, reason: impl Into<Reason>) {
        let is_heard = match hook {
            Hook::Role { .. } => self.resource.exec.minds_roles(),
            _ => !hook.is_notice() || self.resource.exec.hears_notices(),
        };
        if is_heard {
            self.guard(|guardian| guardian.run(now, hook, reason.into()));
        }
    }

    /// Stops the resource, whatever hook runs.
    pub(crate) fn stop_now(&mut self, now: Instant, reason: impl Into<Reason>) {
        self.guard(|guardian| guardian.stop(now, reason.into()));
    }

    /// What was watched is not as it was: `status` tells what has become of it, unless a call is under way that is followed by one.
    pub(super) fn look_again(&mut self, now: Instant) {
        self.watch.end();
        if self.ending.is_none() && !self.is_busy() {
            self.call(now, Hook::Status, "something of it has changed");
        }
    }

    /// Ends a hook that nobody waits for any more.
    pub(super) fn kill_running(&mut self) {
        let running = self.guardian.hooks().running();
        self.out.extend(running.map(Action::KillHook));
    }

    pub(super) fn hook_exited(&mut self, now: Instant, id: u64, exit: Exit, output: Vec<String>) {
        self.output = output;
        self.guard(|guardian| guardian.on_exit(now, id, exit));
        // A call that had been given up is no news any more.
        self.output.clear();
    }

    /// Turns to the guardian, and does what that wants done.
    pub(super) fn guard(&mut self, turn: impl FnOnce(&mut Guardian)) {
        turn(&mut self.guardian);
        for deed in self.guardian.take_deeds() {
            match deed {
                Deed::Hook(action) => self.on_hook_action(action),
                Deed::Stopping => self.set_state(State::Stopping),
                Deed::Closed => self.set_state(State::Stopped),
                Deed::Failed { is_news } => self.stop_has_failed(is_news),
            }
        }
    }

    fn on_hook_action(&mut self, action: HookAction) {
        match action {
            HookAction::Run(call) => {
                if call.hook == Hook::Start || call.hook.ends() {
                    self.watch.end();
                }
                self.act(Action::RunHook(call));
            }
            HookAction::Terminate(id) => self.act(Action::TerminateHook(id)),
            HookAction::Kill(id) => self.act(Action::KillHook(id)),
            HookAction::Slow(hook) => {
                self.event(Event::HookSlow { hook, running_for: crate::hooks::REPORT_AFTER });
            }
            HookAction::Dropped(hook) => self.event(Event::HookDropped(hook)),
            HookAction::Finished(finished) => self.note_finished(finished),
        }
    }

    pub(super) fn note_finished(&mut self, finished: Finished) {
        let troubles = self.failures.troubles().to_vec();
        self.failures.note(&finished, &self.resource.exec, &self.output);
        let is_status = finished.hook == Hook::Status;
        let is_as_before = is_status && troubles == self.failures.troubles();
        if is_status {
            self.status_took = finished.took;
            self.not_ready = why_not_ready(&self.output).map(ToString::to_string);
        }
        if is_as_before && self.last_status.as_ref() == Some(&finished.outcome) {
            self.statuses.truncate(MAX_STATUSES - 1);
            self.statuses.push(finished.took);
        } else {
            if is_status {
                self.last_status = Some(finished.outcome.clone());
            }
            let Finished { hook, outcome, took } = finished.clone();
            let output = core::mem::take(&mut self.output);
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

    /// The resource may run here when another node starts it. Does what the administrator wants done about that, once.
    fn stop_has_failed(&mut self, is_news: bool) {
        self.set_state(State::Failed);
        if !is_news {
            return;
        }
        if !self.is_again {
            self.event(Event::MayStillRun);
        }
        match self.resource.on_stop_failure {
            StopFailure::Log => {}
            StopFailure::Fence => {
                self.event(Event::Fencing { node: self.node.clone(), is_again: false });
                self.act(Action::FenceMyself);
            }
            StopFailure::Reboot => {
                self.event(Event::Rebooting);
                self.act(Action::Reboot);
            }
        }
    }

    /// The fence script has ended that was to turn this node off.
    pub(super) fn fenced_itself(&mut self, exit: Exit, output: Vec<String>) {
        let node = self.node.clone();
        let is_off = exit == Exit::Code(0);
        self.event(if is_off {
            Event::Fenced { node }
        } else {
            Event::FenceFailed { node, exit, output, is_again: false }
        });
    }
}
