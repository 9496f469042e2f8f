//! The shutdown of a role machine: stop the resource or leave it running, then release the lease and notify the script.

use alloc::string::ToString;

use super::{Duty, EndMode, Ending, Farewell, Tenure};
use crate::event::{Event, GiveUp};
use crate::guardian::words::Command;
use crate::hooks::{Hook, Reason};
use crate::lease::rules::{Rule, is_off};
use crate::tenure::members::Members;
use crate::time::{Duration, Instant};
use crate::types::State;
use alloc::string::String;

/// The shutdown waits for new connections for the heartbeat interval divided by this number. Connecting normally takes
/// milliseconds.
const GREETING_PARTS: u32 = 4;

impl Tenure {
    /// Shuts down so that the next role machine can start. The lease is reserved for `successor`. If that is this node,
    /// it is waiting, so notification hooks get one heartbeat instead of their full timeout.
    pub fn make_way(&mut self, reason: String, successor: Option<String>) {
        let mode = if successor.as_ref() == Some(&self.base.node) { EndMode::Hurried } else { EndMode::Orderly };
        self.base.successor = successor;
        self.end(Farewell::AsOrdered, reason, mode);
    }

    /// Shuts down quickly, with no role machine following that would find a running resource. If `goes_on` is set, a
    /// daemon will return, so a paused resource is left as it is.
    pub fn leave(&mut self, reason: String, goes_on: bool) {
        // The lease was to be kept for the next role machine, but none follows now.
        self.base.successor.take_if(|successor| *successor == self.base.node);
        if goes_on {
            self.leave_running(self.now);
        }
        self.end(Farewell::AsOrdered, reason, EndMode::Leaving);
    }

    /// Decides, before the shutdown, whether a paused resource keeps running. A primary leaves it running only if a
    /// quorum has pinned its votes, so that no other node can start it. A secondary leaves what it found running during
    /// the pause.
    fn leave_running(&mut self, now: Instant) {
        if !self.base.is_paused() || self.base.ending.is_some() {
            return;
        }
        let Some(members) = &mut self.members else { return };
        let is_busy = self.base.is_calling(Hook::Start) || self.base.is_calling(Hook::Stop);
        let kept_until = members.kept_until(now);
        match self.duty {
            // A timed pin is not enough: no process would be left to stop the resource when the pause ends and the
            // votes become free.
            Duty::Primary(_) if kept_until.is_some() && !is_busy => {
                self.base.leaves_running = true;
                self.base.secures_until = kept_until.map(|until| until.min(now + self.base.resource.timeout));
                members.leave(now, &mut self.base);
            }
            Duty::Primary(_) => {
                self.base.leaves_running = (members.is_kept() || is_off(Rule::KeptMajority)) && !is_busy;
                self.tell_left_running(is_busy);
            }
            Duty::Secondary(_) => self.base.leaves_running = !self.base.must_stop && !is_busy,
            Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => {}
        }
    }

    pub(super) fn tell_left_running(&mut self, is_busy: bool) {
        let Some((kept, of)) = self.members.as_deref().map(Members::kept_of) else { return };
        self.base.event(match self.base.leaves_running {
            true => Event::LeftRunning { kept, of },
            false => Event::NotLeftRunning { kept, of, is_busy },
        });
    }

    /// Whether the shutdown is still waiting for a quorum to pin its votes without a time limit, so that the resource
    /// can keep running. If the pins do not arrive, stops the resource.
    pub(super) fn secures_votes(&mut self, now: Instant) -> bool {
        let Some(until) = self.base.secures_until else { return false };
        // The pause may have ended in the meantime, and the lease with it.
        let is_open = self.base.ward.is_open();
        let is_kept = is_open && (self.members.as_deref().is_some_and(Members::is_kept) || is_off(Rule::KeptMajority));
        if is_open && !is_kept && now < until {
            return true;
        }
        self.base.secures_until = None;
        self.base.leaves_running = is_kept;
        self.tell_left_running(false);
        if let Some(ending) = self.base.ending.as_ref().filter(|_| !is_kept) {
            let reason = ending.reason.clone();
            self.base.close(reason);
        }
        false
    }

    pub(super) fn give_up(&mut self, why: GiveUp) {
        self.base.event(Event::GivingUp(why.clone()));
        let reason = why.to_string();
        self.end(Farewell::GaveUp(why), reason, EndMode::Orderly);
    }

    /// Begins the shutdown. A second call can only make it more urgent.
    pub(super) fn end(&mut self, farewell: Farewell, reason: impl Into<Reason>, mode: EndMode) {
        let reason = reason.into();
        let begins = self.base.ending.is_none();
        let fresh = Ending { farewell, mode, reason: reason.clone(), goodbye_until: None, is_over: false };
        let ending = self.base.ending.get_or_insert(fresh);
        let is_more_urgent = mode > ending.mode;
        ending.mode = ending.mode.max(mode);
        let must_stop = match &self.duty {
            Duty::Primary(_) => begins,
            // A secondary can usually leave the stop to the next role machine, which would find the resource too, if
            // one follows.
            Duty::Secondary(_) => {
                // A resource left here by a pause that has just ended is stopped now: if the daemon dies, no next role
                // machine starts.
                let is_left_by_pause = self.base.state == State::Run && !self.base.is_paused();
                let is_last = mode >= EndMode::Leaving && self.base.state != State::Stopped;
                (begins || is_more_urgent) && (is_last || is_left_by_pause)
            }
            Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => false,
        };
        if must_stop && !self.base.leaves_running {
            if is_off(Rule::StopThenRelease)
                && let Some(members) = &mut self.members
            {
                members.release_at_end(&mut self.base, None);
            }
            self.base.close(reason);
        }
        if let Duty::Primary(primary) = &mut self.duty
            && let Some(originals) = primary.originals()
        {
            originals.stop_connecting(&mut self.base);
        }
    }

    /// Whether the shutdown is waiting for a connection, without which the release or the shutdown announcement would
    /// not reach a node that needs it. This role machine, or the peer's daemon, may have only just started.
    fn greets(&mut self, now: Instant) -> bool {
        let (Some(ending), Some(members)) = (&self.base.ending, &mut self.members) else { return false };
        let keeps_lease = self.base.successor.as_deref() == Some(&self.base.node);
        let gives_back = matches!(self.duty, Duty::Primary(_)) && members.holds(now) && !keeps_lease;
        let has_news = (gives_back || self.base.has_last_word) && !self.base.leaves_running;
        if !has_news || ending.goodbye_until.is_some() || self.base.ward.is_ending() {
            self.greets_until = None;
            return false;
        }
        if self.greets_until.is_none() && !members.hears_a_runner() {
            members.call_missing(&mut self.base);
        }
        let until = *self.greets_until.get_or_insert(now + self.base.heartbeat() / GREETING_PARTS);
        self.greets_until.take_if(|_| now >= until || !members.is_greeting());
        self.greets_until.is_some()
    }

    /// Performs the remaining steps of the shutdown once the resource has stopped.
    pub(super) fn continue_ending(&mut self, now: Instant) {
        if !self.base.ward.has_begun() || self.secures_votes(now) || self.greets(now) {
            return;
        }
        let Some(ending) = &mut self.base.ending else { return };
        if self.base.ward.is_ending() {
            ending.goodbye_until = None;
            return;
        }
        let patience = match ending.mode {
            EndMode::Orderly => None,
            EndMode::Hurried | EndMode::Leaving => Some(self.base.resource.heartbeat_interval),
        };
        if ending.goodbye_until.is_none() {
            // An orderly shutdown needs no deadline: few hooks remain, and each has its own timeout.
            ending.goodbye_until = Some(now + patience.unwrap_or(Duration::MAX));
            if let Some(members) = &mut self.members {
                // A resource that could not be stopped may still run, so its votes must stay bound until they expire. A
                // resource that is left running needs them too.
                if self.base.state != State::Failed && !self.base.leaves_running {
                    let successor = self.base.successor.take();
                    members.release_at_end(&mut self.base, successor);
                }
                if self.base.has_last_word && self.base.state == State::Stopped && !self.base.leaves_running {
                    members.say_last_word(&mut self.base);
                }
                members.close_all(&mut self.base);
            }
            match &mut self.duty {
                Duty::Primary(primary) => {
                    let originals = primary.originals();
                    originals.into_iter().for_each(|all| all.close_all(&mut self.base));
                }
                Duty::Secondary(secondary) => secondary.close(&mut self.base),
                Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => {}
            }
        }
        let is_vital = self.base.ward.is_vital();
        let Some(ending) = &mut self.base.ending else { return };
        // The shutdown may have become urgent in the meantime.
        ending.goodbye_until =
            ending.goodbye_until.map(|until| patience.map_or(until, |patience| until.min(now + patience)));
        let out_of_patience = !is_vital && ending.goodbye_until.is_some_and(|until| now >= until);
        if self.base.ward.calls().next().is_none() || out_of_patience {
            ending.is_over = true;
            self.base.ward.hold(None);
            self.base.ward.tell(Command::Leave);
        }
    }
}
