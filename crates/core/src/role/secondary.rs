//! The secondary role: makes sure that the resource does not run on this node, and reports its state to a primary that
//! asks. The supervisor ([`crate::resource`]) detects the loss of the primary and decides whether to take over.

use alloc::string::String;
use alloc::vec::Vec;

use crate::config::Resource;
use crate::event::Event;
use crate::hooks::{FinishedHook, Hook};
use crate::io::session::RemoteReport;
use crate::lease::FOREVER;
use crate::legacy::input::LegacyInput;
use crate::legacy::served::ServedPrimary;
use crate::role::shared::{RoleShared, state_from_status};
use crate::time::{Instant, next_beat};
use crate::types::State;
use crate::worker::protocol::WorkerCommand;

#[derive(Debug, Default)]
pub(crate) struct Secondary {
    next_heartbeat: Instant,
    /// The connection from a legacy primary.
    legacy_primary: ServedPrimary,
    /// Lease mode: the primary whose heartbeats the supervisor receives.
    pub(super) primary: Option<String>,
    /// The primary that the script was last notified of. If a primary returns before its loss was reported, the script
    /// is not notified.
    notified_primary: Option<String>,
    /// Set while the pending `status` verifies a `stop`. The value is whether that `stop` reported success.
    verifying_stop: Option<bool>,
    /// The state that `status` reported after the last `stop`, if it was not "stopped".
    state_after_stop: Option<State>,
    /// The last `status` that could be started reported "stopped".
    seen_stopped: bool,
}

impl Secondary {
    pub(crate) fn new(now: Instant) -> Self {
        Self { next_heartbeat: now, ..Self::default() }
    }

    /// Whether the resource is known not to run here. It does not matter whether a primary is heard: the supervisor
    /// handles complaints and start slots.
    pub(crate) const fn is_steady(&self) -> bool {
        self.seen_stopped && self.verifying_stop.is_none() && self.state_after_stop.is_none()
    }

    /// Sets the time of the next heartbeat, on leaving the steady path.
    pub(crate) const fn wake(&mut self, at: Instant) {
        self.next_heartbeat = at;
    }

    pub(crate) fn next_deadline(&self, base: &RoleShared) -> Instant {
        self.next_heartbeat.min(self.legacy_primary.silent_at(base).unwrap_or(FOREVER))
    }

    pub(crate) fn remotes(&self, resource: &Resource) -> Vec<RemoteReport> {
        self.legacy_primary.reports(resource)
    }

    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut RoleShared) {
        self.legacy_primary.on_timer(now, base);
        self.notify_of_primary(base);
        if now >= self.next_heartbeat {
            self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
            let skips_status = (self.is_steady() && base.monitor.skips_status(now)) || base.backoff.skips_status(now);
            if !skips_status && !base.has_hook(Hook::Status) && !base.has_hook(Hook::Stop) {
                base.run_hook(Hook::Status, "heartbeat");
            }
        }
    }

    pub(crate) fn on_finished(&mut self, base: &mut RoleShared, finished: &FinishedHook) {
        match finished.hook {
            // Verify every `stop` with `status`, whatever its exit code.
            Hook::Stop | Hook::Kill => {
                self.verifying_stop = Some(finished.outcome.is_success());
                base.run_hook(Hook::Status, "stop has ended");
            }
            // Do not try to stop: nobody has started the resource since it was seen stopped, and a `stop` could not be
            // spawned either.
            Hook::Status if finished.outcome.failed_to_spawn() && self.seen_stopped => base.set_state(State::Unknown),
            Hook::Status => {
                let found = state_from_status(&finished.outcome);
                self.seen_stopped = found == State::Stopped;
                match self.verifying_stop.take() {
                    _ if found == State::Stopped => {
                        // If the resource runs after this point, somebody has started it on purpose.
                        base.must_stop = false;
                        self.state_after_stop = None;
                        base.set_state(State::Stopped);
                        base.start_monitor(false);
                    }
                    Some(stop_succeeded) => self.after_stop(base, stop_succeeded, found),
                    None => self.stop(base, found),
                }
            }
            Hook::Start | Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => {}
        }
    }

    fn stop(&mut self, base: &mut RoleShared, found: State) {
        if base.is_paused() && !base.must_stop {
            if found == State::Run && base.state != State::Run {
                base.event(Event::RunsWhilePaused);
            }
            return base.set_state(found);
        }
        // If the last `stop` had no effect, it is repeated at every heartbeat without changing the state.
        if self.state_after_stop != Some(found) {
            // A killed primary has left the resource running, and another node may have started it since.
            if found == State::Run && base.must_stop {
                base.event(Event::RunsWithoutLease);
            }
            base.set_state(found);
            base.set_state(State::Stopping);
        }
        if base.must_stop {
            // Nobody renews the lease under which the resource runs, so it may expire at any moment.
            base.worker.send(WorkerCommand::SetUrgent);
            return base.stop_now("it runs under a lease that nobody renews");
        }
        base.run_hook(Hook::Stop, "a secondary does not run the resource");
    }

    /// Handles a `status` that does not report "stopped" after a `stop`. If `status` is inconclusive, a successful
    /// `stop` is believed. If it reports that the resource runs, the stop has failed.
    fn after_stop(&mut self, base: &mut RoleShared, stop_succeeded: bool, found: State) {
        let may_run = !stop_succeeded || found == State::Run;
        base.is_unstopped &= may_run;
        if may_run && base.state != State::Failed {
            base.event(Event::MayStillRun);
        }
        base.set_state(if may_run { State::Failed } else { State::Unknown });
        self.state_after_stop = Some(found);
    }

    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut RoleShared) {
        self.next_heartbeat = self.next_heartbeat.min(now + base.heartbeat());
        self.legacy_primary.reconfigure(now, base);
    }

    /// Notifies the script that a primary has connected to this node, or has disconnected.
    fn notify_of_primary(&mut self, base: &mut RoleShared) {
        if self.notified_primary.take_if(|known| Some(&*known) != self.primary.as_ref()).is_some() {
            base.run_hook(Hook::Disconnect, "connection from the primary lost");
        }
        if self.notified_primary != self.primary {
            self.notified_primary.clone_from(&self.primary);
            base.run_hook(Hook::Connect, "a primary has connected");
        }
    }

    /// Lease mode: whether a primary is connected to this node.
    pub(crate) const fn hears_primary(&self) -> bool {
        self.primary.is_some()
    }

    /// Handles an input from a legacy primary, which may ask for this node's state.
    pub(crate) fn on_legacy(&mut self, now: Instant, base: &mut RoleShared, input: LegacyInput) {
        let state = match base.state {
            // Until the first `status` has finished, report "stopping", so that a waiting primary does not start
            // however long that takes.
            _ if !base.has_status() => State::Stopping,
            // If the resource is known to run here after a failed stop, report "run", so that the primary does not
            // start it.
            State::Failed if self.state_after_stop == Some(State::Run) => State::Run,
            state => state,
        };
        self.legacy_primary.on_input(now, base, input, state);
    }

    pub(crate) fn close(&mut self, base: &mut RoleShared) {
        self.primary = None;
        if self.notified_primary.take().is_some() {
            base.run_hook(Hook::Disconnect, "connection from the primary closed");
        }
        self.legacy_primary.close(base);
    }
}

#[cfg(test)]
mod tests;
