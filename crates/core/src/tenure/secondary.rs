//! The secondary: makes sure that the resource does not run here, and tells a primary that asks.
//! Whether it takes over is decided in the supervisor ([`crate::supervisor`]), which hears the primary fall silent.

use alloc::string::String;
use alloc::vec::Vec;

use crate::config::{Program, Resource};
use crate::event::Event;
use crate::guardian::words::Command;
use crate::hooks::{Finished, Hook};
use crate::lease::FOR_EVER;
use crate::originals::input::OriginalInput;
use crate::originals::served::Served;
use crate::tenure::base::{Base, answer_of};
use crate::tenure::session::RemoteReport;
use crate::time::{Instant, next_beat};
use crate::types::State;

#[derive(Debug, Default)]
pub(crate) struct Secondary {
    next_heartbeat: Instant,
    /// An original that is primary.
    served: Served,
    /// The primary that the supervisor hears, with the lease.
    pub(super) primary: Option<String>,
    /// The one that the script knows of. One that was back before that could be told was not away.
    script_knows: Option<String>,
    /// The `status` under way checks the work of a `stop`, which claimed success or not.
    confirms: Option<bool>,
    /// What `status` said after the last `stop`, when that was not "stopped".
    left_by_stop: Option<State>,
    /// The last `status` that could be asked said "stopped".
    seen_stopped: bool,
}

impl Secondary {
    pub(crate) fn new(now: Instant) -> Self {
        Self { next_heartbeat: now, ..Self::default() }
    }

    /// The resource is known not to run here. Whether a primary is heard does not matter: the supervisor minds complaints, and turns to start it.
    pub(crate) const fn is_calm(&self) -> bool {
        self.seen_stopped && self.confirms.is_none() && self.left_by_stop.is_none()
    }

    /// After a routine: when the next heartbeat is due.
    pub(crate) const fn wake(&mut self, at: Instant) {
        self.next_heartbeat = at;
    }

    pub(crate) fn next_deadline(&self, base: &Base) -> Instant {
        self.next_heartbeat.min(self.served.silent_at(base).unwrap_or(FOR_EVER))
    }

    pub(crate) fn remotes(&self, resource: &Resource) -> Vec<RemoteReport> {
        self.served.reports(resource)
    }

    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut Base) {
        self.served.on_timer(now, base);
        self.tell_of_primary(base);
        if now >= self.next_heartbeat {
            self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
            let is_spared = (self.is_calm() && base.watch.spares_status(now)) || base.spacing.spares_status(now);
            if !is_spared && !base.is_calling(Hook::Status) && !base.is_calling(Hook::Stop) {
                base.call(Hook::Status, "heartbeat");
            }
        }
    }

    pub(crate) fn on_finished(&mut self, base: &mut Base, finished: &Finished) {
        match finished.hook {
            // Whatever `stop` says of itself, `status` tells what came of it.
            Hook::Stop | Hook::Kill => {
                self.confirms = Some(finished.outcome.is_success());
                base.call(Hook::Status, "stop has ended");
            }
            // Nobody has started it since, and a `stop` could not be started either.
            Hook::Status if finished.outcome.is_unasked() && self.seen_stopped => base.set_state(State::Unknown),
            Hook::Status => {
                let found = answer_of(&finished.outcome);
                self.seen_stopped = found == State::Stopped;
                match self.confirms.take() {
                    _ if found == State::Stopped => {
                        // What runs from now on somebody has started on purpose.
                        base.must_stop = false;
                        self.left_by_stop = None;
                        base.set_state(State::Stopped);
                        base.watch(false);
                    }
                    Some(stop_succeeded) => self.after_stop(base, stop_succeeded, found),
                    None => self.stop(base, found),
                }
            }
            Hook::Start | Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => {}
        }
    }

    fn stop(&mut self, base: &mut Base, found: State) {
        if base.is_paused() && !base.must_stop {
            if found == State::Run && base.state != State::Run {
                base.event(Event::RunsWhilePaused);
            }
            return base.set_state(found);
        }
        // What the last `stop` left as it was is stopped again at every heartbeat; its state stays the same meanwhile.
        if self.left_by_stop != Some(found) {
            // A killed primary has left it, and another node may have started it since.
            if found == State::Run && base.must_stop {
                base.event(Event::RunsWithoutLease);
            }
            base.set_state(found);
            base.set_state(State::Stopping);
        }
        let can_hurry = base.resource.kill_timeout.is_some() || matches!(base.resource.exec, Program::Parts(_));
        if base.must_stop && can_hurry {
            // The lease under which it runs is renewed by nobody, and may be over at any moment.
            base.ward.tell(Command::Hurry);
            return base.stop_now("it runs under a lease that nobody renews");
        }
        base.call(Hook::Stop, "a secondary does not run the resource");
    }

    /// A script that knows no "stopped" is believed when its `stop` succeeds; one that says "runs" is believed, too.
    fn after_stop(&mut self, base: &mut Base, stop_succeeded: bool, found: State) {
        let may_run = !stop_succeeded || found == State::Run;
        if may_run && base.state != State::Failed {
            base.event(Event::MayStillRun);
        }
        base.set_state(if may_run { State::Failed } else { State::Unknown });
        self.left_by_stop = Some(found);
    }

    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut Base) {
        self.next_heartbeat = self.next_heartbeat.min(now + base.heartbeat());
        self.served.reconfigure(now, base);
    }

    /// Tells the script that a primary has connected to this node, or is gone.
    fn tell_of_primary(&mut self, base: &mut Base) {
        if self.script_knows.take_if(|known| Some(&*known) != self.primary.as_ref()).is_some() {
            base.call(Hook::Disconnect, "connection from the primary lost");
        }
        if self.script_knows != self.primary {
            self.script_knows.clone_from(&self.primary);
            base.call(Hook::Connect, "a primary has connected");
        }
    }

    /// With the lease: whether a primary is connected to this node.
    pub(crate) const fn hears_primary(&self) -> bool {
        self.primary.is_some()
    }

    /// News of an original that is primary, and may ask for the state here.
    pub(crate) fn hear_original(&mut self, now: Instant, base: &mut Base, said: OriginalInput) {
        let state = match base.state {
            // A primary that waits for us must not start before that, however long `status` takes.
            _ if !base.has_status() => State::Stopping,
            // Nor start what is known to run here, though it was to be stopped.
            State::Failed if self.left_by_stop == Some(State::Run) => State::Run,
            state => state,
        };
        self.served.hear(now, base, said, state);
    }

    pub(crate) fn close(&mut self, base: &mut Base) {
        self.primary = None;
        if self.script_knows.take().is_some() {
            base.call(Hook::Disconnect, "connection from the primary closed");
        }
        self.served.close(base);
    }
}

#[cfg(test)]
mod tests;
