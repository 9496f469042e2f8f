//! Tracks the steps of a switchover and their durations, on the node where the operator requested it: either the old or
//! the new primary. Decides when and what to reply to the operator.
//!
//! In a switchover, the primary stops the resource and names a successor in its release (`role/handover.rs`). If the
//! operator asks on the target node, that node's role machine sends `PeerMessage::RequestHandover` to the primary's daemon,
//! which then hands over.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::Resource;
use crate::hooks::failures::Failure;
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::reply::SwitchoverReply;

/// The time allowed beyond the script timeouts. After that, the reply reports how far the switchover got.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Switchover {
    conn: ConnId,
    began: Instant,
    deadline: Instant,
    last_step_at: Instant,
    to: Option<String>,
    /// The current primary, if the resource is moving to this node.
    from: Option<String>,
    /// The resource was seen in a state other than stopped since the switchover began. Otherwise the switchover stopped
    /// nothing.
    has_run: bool,
    is_stopped: bool,
    is_released: bool,
    is_primary: bool,
    steps: Vec<(String, Duration)>,
}

impl Switchover {
    pub(crate) fn new(now: Instant, conn: ConnId, settings: &Resource) -> Self {
        let scripts = settings.longest_stop() + settings.start_timeout + settings.status_timeout * 2;
        Self {
            conn,
            began: now,
            deadline: now + scripts + TIMEOUT_MARGIN,
            last_step_at: now,
            to: None,
            from: None,
            has_run: false,
            is_stopped: false,
            is_released: false,
            is_primary: false,
            steps: Vec::new(),
        }
    }

    /// Marks this as a switchover to this node, from the node `from`.
    pub(crate) fn coming_from(self, from: String) -> Self {
        Self { from: Some(from), ..self }
    }

    /// The current primary, if the resource is moving to this node.
    pub(crate) fn from(&self) -> Option<&str> {
        self.from.as_deref()
    }

    pub(crate) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The target node, once it has been chosen.
    pub(crate) fn to(&self) -> Option<&str> {
        self.to.as_deref()
    }

    fn add_step(&mut self, now: Instant, what: String) {
        self.steps.push((what, now.since(self.last_step_at)));
        self.last_step_at = now;
    }

    /// Records that the role machine has stopped the resource and released the lease.
    pub(crate) fn on_released(&mut self, now: Instant, to: &str) {
        if !core::mem::replace(&mut self.is_stopped, true) {
            self.add_step(now, "stopped here".to_string());
        }
        self.add_step(now, format!("lease given back for {to}"));
        self.to = Some(to.to_string());
    }

    /// Records that the primary has released the lease with this node as successor.
    pub(crate) fn on_released_to_us(&mut self, now: Instant) {
        if let Some(from) = self.from.clone().filter(|_| !self.is_released) {
            self.note_stopped_on(now, &from);
            self.is_released = true;
            self.add_step(now, "lease given back for this node".to_string());
        }
    }

    fn note_stopped_on(&mut self, now: Instant, node: &str) {
        if !core::mem::replace(&mut self.is_stopped, true) {
            self.add_step(now, format!("stopped on {node}"));
        }
    }

    /// Updates the progress of a switchover to this node, and returns the reply once it is over. `role` and `here`
    /// describe this node, `there` is the state on the old primary, and `runs_on` is another node that runs the
    /// resource.
    pub(crate) fn check_incoming(
        &mut self,
        now: Instant,
        role: Role,
        here: Option<State>,
        there: Option<State>,
        runs_on: Option<&str>,
    ) -> Option<Action> {
        let from = self.from.clone().unwrap_or_default();
        self.has_run |= there.is_some_and(|state| state != State::Stopped);
        match there {
            Some(State::Stopped) if self.has_run => self.note_stopped_on(now, &from),
            Some(State::Failed) => return Some(self.reply(Err(stop_failed(&from, "")))),
            _ => {}
        }
        if role == Role::Primary {
            if !self.is_stopped {
                // The time at which the resource stopped is unknown, so the whole wait counts as downtime.
                (self.is_stopped, self.is_released) = (true, true);
                self.steps.push((format!("asked {from}"), Duration::ZERO));
                self.add_step(now, format!("{from} did not confirm the stop, and has lost the lease"));
            }
            self.on_released_to_us(now);
            if !core::mem::replace(&mut self.is_primary, true) {
                self.add_step(now, "this node holds the lease".to_string());
            }
            if here == Some(State::Run) {
                self.add_step(now, "runs here".to_string());
                return Some(self.reply(Ok(())));
            }
        }
        if let Some(node) = runs_on.filter(|node| self.is_stopped || *node != from) {
            let again = if node == from { " again" } else { "" };
            self.add_step(now, format!("runs on {node}{again}"));
            return Some(self.reply(Err(format!("the resource was started on {node} instead of this node"))));
        }
        (now >= self.deadline).then(|| {
            let state = here.map_or("not known".to_string(), |state| state.to_string());
            let waited = now.since(self.began);
            self.reply(Err(format!(
                "the resource does not run after {waited:.0?}: this node is {role}, its state is {state}"
            )))
        })
    }

    /// The reply after `stop` failed on this node, which is not the target's fault. `last_step_at` is the last failure.
    pub(crate) fn not_stopped(&mut self, now: Instant, here: &str, last: Option<&Failure>) -> Action {
        self.add_step(now, "stop has failed here".to_string());
        let last = last.map_or(String::new(), |failure| format!(" ({})", failure.with_last_line()));
        self.reply(Err(stop_failed(here, &last)))
    }

    /// The reply for a refused switchover.
    pub(crate) fn refused(self, why: String) -> Action {
        Action::Reply {
            conn: self.conn,
            message: SwitchoverReply { outcome: Err(why), steps: self.steps }.encode(),
            keep: false,
        }
    }

    /// Updates the progress of a switchover from this node, and returns the reply once it is over. `role` and `here`
    /// describe this node, and `there` the target. `elsewhere` is a third node that runs the resource, and `why_not` is
    /// why the target would not take over now.
    pub(crate) fn check_outgoing(
        &mut self,
        now: Instant,
        role: Role,
        here: Option<State>,
        there: Option<(Role, State)>,
        elsewhere: Option<&str>,
        why_not: Option<&str>,
    ) -> Option<Action> {
        self.has_run |= here.is_some_and(|state| state != State::Stopped);
        if !self.is_stopped && self.has_run && here == Some(State::Stopped) {
            self.is_stopped = true;
            self.add_step(now, "stopped here".to_string());
        }
        let to = self.to.clone().unwrap_or_default();
        if let Some((Role::Primary, state)) = there {
            if !core::mem::replace(&mut self.is_primary, true) {
                self.add_step(now, format!("{to} holds the lease"));
            }
            if state == State::Run {
                self.add_step(now, format!("runs on {to}"));
                return Some(self.reply(Ok(())));
            }
        }
        if role == Role::Primary && self.to.is_some() && here == Some(State::Run) {
            self.add_step(now, "runs here again".to_string());
            let why = why_not.map_or(String::new(), |why| format!(": {why}"));
            return Some(self.reply(Err(match self.is_primary {
                true => format!("{to} could not start it{why}"),
                false => format!("{to} did not get the lease{why}"),
            })));
        }
        if let Some(elsewhere) = elsewhere {
            self.add_step(now, format!("runs on {elsewhere}"));
            return Some(self.reply(Err(format!("{elsewhere} took over instead of {to}"))));
        }
        (now >= self.deadline).then(|| {
            let state = there.map_or("its state on the target node is unknown".to_string(), |(role, state)| {
                format!("{to} is {role}, state {state}")
            });
            self.reply(Err(format!("the resource does not run after {:.0?}: {state}", now.since(self.began))))
        })
    }

    fn reply(&mut self, outcome: Result<(), String>) -> Action {
        let steps = core::mem::take(&mut self.steps);
        Action::Reply { conn: self.conn, message: SwitchoverReply { outcome, steps }.encode(), keep: false }
    }
}

fn stop_failed(node: &str, detail: &str) -> String {
    format!(
        "stop has failed on {node}{detail}: it may still run there. {node} keeps trying; to move the resource, remove \
         the cause there or power {node} off"
    )
}

#[cfg(test)]
mod tests;
