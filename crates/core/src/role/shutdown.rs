//! The shutdown of a role machine: stop the resource or leave it running, then release the lease and notify the script.

use alloc::string::ToString;

use super::{ExitReason, RoleMachine, RoleShutdown, RoleState, ShutdownMode};
use crate::event::{Event, GiveUpReason};
use crate::hooks::{Hook, Reason};
use crate::lease::rules::{Rule, is_disabled};
use crate::role::quorum::Quorum;
use crate::time::{Duration, Instant};
use crate::types::State;
use crate::worker::protocol::WorkerCommand;
use alloc::string::String;

/// The shutdown waits for new connections for the heartbeat interval divided by this number. Connecting normally takes
/// milliseconds.
const CONNECT_WAIT_DIVISOR: u32 = 4;

impl RoleMachine {
    /// Shuts down so that the next role machine can start. The lease is reserved for `successor`. If that is this node,
    /// it is waiting, so notification hooks get one heartbeat instead of their full timeout.
    pub fn shut_down_for_next(&mut self, reason: String, successor: Option<String>) {
        let mode =
            if successor.as_ref() == Some(&self.base.node) { ShutdownMode::Hurried } else { ShutdownMode::Orderly };
        self.base.successor = successor;
        self.shut_down(ExitReason::Requested, reason, mode);
    }

    /// Shuts down quickly, with no role machine following that would find a running resource. If `daemon_returns` is
    /// set, a daemon will return, so a paused resource is left as it is.
    pub fn shut_down_final(&mut self, reason: String, daemon_returns: bool) {
        // The lease was to be kept for the next role machine, but none follows now.
        self.base.successor.take_if(|successor| *successor == self.base.node);
        if daemon_returns {
            self.leave_running(self.now);
        }
        self.shut_down(ExitReason::Requested, reason, ShutdownMode::Final);
    }

    /// Decides, before the shutdown, whether a paused resource keeps running. A primary leaves it running only if a
    /// quorum has pinned its votes, so that no other node can start it. A secondary leaves what it found running during
    /// the pause.
    fn leave_running(&mut self, now: Instant) {
        if !self.base.is_paused() || self.base.shutdown.is_some() {
            return;
        }
        let Some(quorum) = &mut self.quorum else { return };
        let is_busy = self.base.has_hook(Hook::Start) || self.base.has_hook(Hook::Stop);
        let pinned_until = quorum.timed_pin_end(now);
        match self.role_state {
            // A timed pin is not enough: no process would be left to stop the resource when the pause ends and the
            // votes become free.
            RoleState::Primary(_) if pinned_until.is_some() && !is_busy => {
                self.base.leaves_running = true;
                self.base.await_pins_until = pinned_until.map(|until| until.min(now + self.base.resource.timeout));
                quorum.pin_indefinitely(now, &mut self.base);
            }
            RoleState::Primary(_) if quorum.is_pinned() && self.base.lacks_pin_record && !is_busy => {
                self.base.leaves_running = true;
                self.base.await_pins_until = Some(now + self.base.resource.timeout);
            }
            RoleState::Primary(_) => {
                self.base.leaves_running = (quorum.is_pinned() || is_disabled(Rule::KeptMajority)) && !is_busy;
                self.log_left_running(is_busy);
            }
            RoleState::Secondary(_) => self.base.leaves_running = !self.base.must_stop && !is_busy,
            RoleState::Witness { .. } | RoleState::LegacyWitness(_) | RoleState::Init => {}
        }
    }

    pub(super) fn log_left_running(&mut self, is_busy: bool) {
        let Some((kept, of)) = self.quorum.as_deref().map(Quorum::pinned_and_total) else { return };
        self.base.event(match self.base.leaves_running {
            true => Event::LeftRunning { kept, of },
            false => Event::NotLeftRunning { kept, of, is_busy },
        });
    }

    /// Whether the shutdown is still waiting for a quorum to pin its votes without a time limit, and for the record of
    /// that, so that the resource can keep running. If the pins do not arrive, stops the resource.
    pub(super) fn awaits_pins(&mut self, now: Instant) -> bool {
        let Some(until) = self.base.await_pins_until else { return false };
        // The pause may have ended in the meantime, and the lease with it.
        let is_open = self.base.worker.is_open();
        let is_pinned =
            is_open && (self.quorum.as_deref().is_some_and(Quorum::is_pinned) || is_disabled(Rule::KeptMajority));
        if is_open && (!is_pinned || self.base.lacks_pin_record) && now < until {
            return true;
        }
        self.base.await_pins_until = None;
        self.base.leaves_running = is_pinned;
        self.log_left_running(false);
        if !is_pinned && let Some(shutdown) = &self.base.shutdown {
            let reason = shutdown.reason.clone();
            self.base.close(reason);
        }
        false
    }

    pub(super) fn give_up(&mut self, why: GiveUpReason) {
        self.base.event(Event::GivingUp(why.clone()));
        let reason = why.to_string();
        self.shut_down(ExitReason::GaveUp(why), reason, ShutdownMode::Orderly);
    }

    /// Begins the shutdown. A second call can only make it more urgent.
    pub(super) fn shut_down(&mut self, exit_reason: ExitReason, reason: impl Into<Reason>, mode: ShutdownMode) {
        let reason = reason.into();
        let begins = self.base.shutdown.is_none();
        let fresh = RoleShutdown { exit_reason, mode, reason: reason.clone(), hooks_deadline: None, is_over: false };
        let shutdown = self.base.shutdown.get_or_insert(fresh);
        let is_more_urgent = mode > shutdown.mode;
        shutdown.mode = shutdown.mode.max(mode);
        let must_stop = match &self.role_state {
            RoleState::Primary(_) => begins,
            // A secondary can usually leave the stop to the next role machine, which would find the resource too, if
            // one follows.
            RoleState::Secondary(_) => {
                // A resource left here by a pause that has just ended is stopped now: if the daemon dies, no next role
                // machine starts.
                let is_left_by_pause = self.base.state == State::Run && !self.base.is_paused();
                let is_last = mode >= ShutdownMode::Final && self.base.state != State::Stopped;
                (begins || is_more_urgent) && (is_last || is_left_by_pause)
            }
            RoleState::Witness { .. } | RoleState::LegacyWitness(_) | RoleState::Init => false,
        };
        if must_stop && !self.base.leaves_running {
            if is_disabled(Rule::StopThenRelease)
                && let Some(quorum) = &mut self.quorum
            {
                quorum.release_on_shutdown(&mut self.base, None);
            }
            self.base.close(reason);
        }
        if let RoleState::Primary(primary) = &mut self.role_state
            && let Some(legacy) = primary.legacy()
        {
            legacy.stop_connecting(&mut self.base);
        }
    }

    /// Whether the shutdown is waiting for a connection, without which the release or the shutdown announcement would
    /// not reach a node that needs it. This role machine, or the peer's daemon, may have only just started.
    fn awaits_connections(&mut self, now: Instant) -> bool {
        let (Some(shutdown), Some(quorum)) = (&self.base.shutdown, &mut self.quorum) else { return false };
        let keeps_lease = self.base.successor.as_deref() == Some(&self.base.node);
        let releases = matches!(self.role_state, RoleState::Primary(_)) && quorum.holds(now) && !keeps_lease;
        let must_notify = (releases || self.base.is_daemon_exiting) && !self.base.leaves_running;
        if !must_notify || shutdown.hooks_deadline.is_some() || self.base.worker.is_stopping() {
            self.await_connects_until = None;
            return false;
        }
        if self.await_connects_until.is_none() && !quorum.reaches_runnable_peer() {
            quorum.connect_missing(&mut self.base);
        }
        let until = *self.await_connects_until.get_or_insert(now + self.base.heartbeat() / CONNECT_WAIT_DIVISOR);
        if now >= until || !quorum.has_useful_connect() {
            self.await_connects_until = None;
        }
        self.await_connects_until.is_some()
    }

    /// The node for which the lease will be reserved.
    pub(crate) fn successor(&self) -> Option<&str> {
        self.base.successor.as_deref()
    }

    /// Whether the shutdown leaves the resource running, or leaves the lease to this node's next worker.
    pub(crate) fn keeps_resource_here(&self) -> bool {
        self.base.leaves_running || self.successor() == Some(self.base.node.as_str())
    }

    /// Whether the shutdown has stopped the resource.
    pub(crate) fn has_stopped_for_good(&self) -> bool {
        self.base.shutdown.is_some() && !self.is_starting_or_stopping() && self.base.state != State::Failed
    }

    /// Whether the release waits for a standby to receive the last writes. The supervisor limits that wait.
    pub(super) fn hands_over_writes(&self) -> bool {
        self.base.host.copy.hands_over_writes
            && matches!(self.role_state, RoleState::Primary(_))
            && self.base.state != State::Failed
            && self.base.shutdown.as_ref().is_some_and(|shutdown| shutdown.hooks_deadline.is_none())
    }

    /// Performs the remaining steps of the shutdown once the resource has stopped.
    pub(super) fn continue_shutdown(&mut self, now: Instant) {
        if !self.base.worker.has_begun()
            || self.awaits_pins(now)
            || self.retry_stop(now)
            || self.hands_over_writes()
            || self.awaits_connections(now)
        {
            return;
        }
        let Some(shutdown) = &mut self.base.shutdown else { return };
        if self.base.worker.is_stopping() {
            shutdown.hooks_deadline = None;
            return;
        }
        let max_wait = match shutdown.mode {
            ShutdownMode::Orderly => None,
            ShutdownMode::Hurried | ShutdownMode::Final => Some(self.base.resource.heartbeat_interval),
        };
        if shutdown.hooks_deadline.is_none() {
            // An orderly shutdown needs no deadline: few hooks remain, and each has its own timeout.
            shutdown.hooks_deadline = Some(now + max_wait.unwrap_or(Duration::MAX));
            if let Some(quorum) = &mut self.quorum {
                // A resource that could not be stopped may still run, so its votes must stay bound until they expire. A
                // resource that is left running needs them too.
                if self.base.state != State::Failed && !self.base.leaves_running {
                    let successor = self.base.successor.take();
                    quorum.release_on_shutdown(&mut self.base, successor);
                }
                if self.base.is_daemon_exiting && self.base.state == State::Stopped && !self.base.leaves_running {
                    quorum.announce_shutdown(&mut self.base);
                }
                quorum.close_all(&mut self.base);
            }
            match &mut self.role_state {
                RoleState::Primary(primary) => {
                    let legacy = primary.legacy();
                    legacy.into_iter().for_each(|all| all.close_all(&mut self.base));
                }
                RoleState::Secondary(secondary) => secondary.close(&mut self.base),
                RoleState::Witness { .. } | RoleState::LegacyWitness(_) | RoleState::Init => {}
            }
        }
        let is_critical = self.base.worker.is_critical();
        let Some(shutdown) = &mut self.base.shutdown else { return };
        // The shutdown may have become urgent in the meantime.
        shutdown.hooks_deadline =
            shutdown.hooks_deadline.map(|until| max_wait.map_or(until, |max_wait| until.min(now + max_wait)));
        let is_overdue = !is_critical && shutdown.hooks_deadline.is_some_and(|until| now >= until);
        if self.base.worker.hooks().next().is_none() || is_overdue {
            shutdown.is_over = true;
            self.base.worker.hold_commands(None);
            self.base.worker.send(WorkerCommand::Exit);
        }
    }
}
