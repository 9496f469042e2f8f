//! Tracks the steps of a switchover and their durations, on the node where the operator requested it: either the old or
//! the new primary. Decides when and what to reply to the operator.
//!
//! In a switchover, the primary stops the resource and names a successor in its release (`role/handover.rs`). If the
//! operator asks on the target node, that node's role machine sends `PeerMessage::RequestHandover` to the primary's daemon,
//! which then hands over.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::Program;
use crate::config::Resource;
use crate::hooks::failures::Failure;
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::replication::{FILES_CATCH_UP_TIME, LAST_ROUND_TIME};
use crate::route::RouteReport;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::reply::SwitchoverReply;

/// The time allowed beyond the script timeouts. After that, the reply reports how far the switchover got.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

/// The longest wait for the routes, once the resource runs.
const ROUTE_TIME: Duration = Duration::from_secs(60);

/// How far a switchover has got. It may skip phases, but never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Requested,
    /// The resource was seen in a state other than stopped. Without this phase, the switchover has stopped nothing.
    Stopping,
    Stopped,
    /// The old primary has released the lease.
    Released,
    /// The target holds the lease.
    Starting,
    /// The resource runs on the target, and a route does not point there yet.
    Routing,
}

/// The other node of a switchover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Partner {
    /// The resource moves here from this primary.
    From(String),
    /// The resource moves away, and the lease has not been released for a target yet.
    Unchosen,
    /// The lease was released for this target.
    To(String),
}

/// The observations that advance a switchover.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) now: Instant,
    /// The role of this node.
    pub(super) role: Role,
    /// The state on this node.
    pub(super) here: Option<State>,
    /// The role and state of the partner.
    pub(super) there: Option<(Role, State)>,
    /// This node is in contact with the partner.
    pub(super) is_connected: bool,
    /// Another node that runs the resource.
    pub(super) runs_on: Option<&'a str>,
    /// Why the target would not take over now.
    pub(super) why_not: Option<&'a str>,
    /// A route that is not known to point at the target.
    pub(super) route: Option<&'a RouteReport>,
}

#[derive(Debug)]
pub(super) struct Progress {
    conn: ConnId,
    began: Instant,
    deadline: Instant,
    /// How long a lost partner may take to return, or another node to take its place.
    patience: Duration,
    /// When that time ends, while the partner is lost.
    give_up_at: Option<Instant>,
    last_step_at: Instant,
    partner: Partner,
    phase: Phase,
    /// Why a route had not arrived when the resource last ran on the target.
    route_fault: Option<String>,
    steps: Vec<(String, Duration)>,
}

/// The longest that a requester waits for a switchover.
pub(super) fn time_limit(settings: &Resource) -> Duration {
    let for_files = if settings.exec.has_files() { FILES_CATCH_UP_TIME + LAST_ROUND_TIME } else { Duration::ZERO };
    settings.longest_stop() + for_files + settings.start_timeout + settings.status_timeout * 2 + TIMEOUT_MARGIN
}

impl Progress {
    pub(super) fn new(now: Instant, conn: ConnId, partner: Partner, settings: &Resource) -> Self {
        let deadline = now + time_limit(settings);
        Self {
            conn,
            began: now,
            deadline,
            patience: settings.lease + settings.stop_budget() + TIMEOUT_MARGIN,
            give_up_at: None,
            last_step_at: now,
            partner,
            phase: Phase::Requested,
            route_fault: None,
            steps: Vec::new(),
        }
    }

    pub(super) const fn partner(&self) -> &Partner {
        &self.partner
    }

    pub(super) fn deadline(&self) -> Instant {
        self.give_up_at.map_or(self.deadline, |at| at.min(self.deadline))
    }

    /// The step that has not finished. `me` is this node.
    pub(super) fn awaited_step(&self, me: &str) -> String {
        let (from, to) = match &self.partner {
            Partner::From(from) => (from.as_str(), me),
            Partner::To(to) => (me, to.as_str()),
            Partner::Unchosen => (me, "the target"),
        };
        match (self.phase, &self.route_fault) {
            (Phase::Requested | Phase::Stopping, _) => format!("{from} has not stopped it yet"),
            (Phase::Stopped, _) => format!("it has stopped, but {from} has not released the lease yet"),
            (Phase::Released, _) => format!("it has stopped on {from}, but {to} has not got the lease yet"),
            (Phase::Starting, _) => format!("the start on {to} has not finished"),
            (Phase::Routing, None) => format!("it runs on {to}, but a route does not point there yet"),
            (Phase::Routing, Some(why)) => format!("it runs on {to}, but {why}"),
        }
    }

    /// Updates the progress, and returns the reply once the switchover is over.
    pub(super) fn step(&mut self, facts: &Facts<'_>) -> Option<Action> {
        let is_lost = self.partner != Partner::Unchosen && !facts.is_connected && facts.role != Role::Primary;
        self.give_up_at = is_lost.then(|| self.give_up_at.unwrap_or(facts.now + self.patience));
        match self.partner.clone() {
            Partner::From(from) => self.check_incoming(facts, &from),
            Partner::Unchosen => self.check_outgoing(facts, None),
            Partner::To(to) => self.check_outgoing(facts, Some(&to)),
        }
    }

    /// Enters a phase and records that as a step, unless the switchover has got that far already.
    fn advance(&mut self, now: Instant, phase: Phase, what: String) {
        if self.phase < phase {
            self.phase = phase;
            self.add_step(now, what);
        }
    }

    /// Follows the state on the old primary, which is at `place`.
    fn follow_stop(&mut self, now: Instant, state: Option<State>, place: &str) {
        match (self.phase, state) {
            (Phase::Stopping, Some(State::Stopped)) => self.advance(now, Phase::Stopped, format!("stopped {place}")),
            (Phase::Requested, Some(state)) if state != State::Stopped => self.phase = Phase::Stopping,
            _ => {}
        }
    }

    fn add_step(&mut self, now: Instant, what: String) {
        self.steps.push((what, now.since(self.last_step_at)));
        self.last_step_at = now;
    }

    /// Records that the role machine has stopped the resource and released the lease.
    pub(super) fn on_released(&mut self, now: Instant, to: &str) {
        self.advance(now, Phase::Stopped, "stopped here".to_string());
        self.advance(now, Phase::Released, format!("lease given back for {to}"));
        self.partner = Partner::To(to.to_string());
    }

    /// Records that the primary has released the lease with this node as successor.
    pub(super) fn on_released_to_us(&mut self, now: Instant) {
        if let Partner::From(from) = &self.partner {
            self.advance(now, Phase::Stopped, format!("stopped on {from}"));
            self.advance(now, Phase::Released, "lease given back for this node".to_string());
        }
    }

    /// Ends the switchover once the routes point at `target`, where the resource runs.
    fn finish(&mut self, facts: &Facts<'_>, runs: String, target: &str) -> Option<Action> {
        let now = facts.now;
        let Some(route) = facts.route.filter(|route| !route.has_arrived() || now < self.deadline) else {
            self.add_step(
                now,
                if self.phase == Phase::Routing { format!("the routes point at {target}") } else { runs },
            );
            return Some(self.reply(Ok(())));
        };
        self.advance(now, Phase::Routing, runs);
        self.deadline = self.deadline.min(now + ROUTE_TIME);
        if route.is_stuck() {
            self.route_fault = route.why_not_arrived(target).map(|why| why.to_string());
        }
        let why = route.why_not_arrived(target).filter(|_| route.is_denied() || now >= self.deadline)?;
        Some(self.reply(Err(format!("the resource has moved, but clients may not reach it, because {why}"))))
    }

    fn check_incoming(&mut self, facts: &Facts<'_>, from: &str) -> Option<Action> {
        let Facts { now, role, here, there, runs_on, .. } = *facts;
        let there = there.map(|(_, state)| state);
        self.follow_stop(now, there, &format!("on {from}"));
        if there == Some(State::Failed) {
            return Some(self.reply(Err(stop_failed(from, ""))));
        }
        if role == Role::Primary {
            if self.phase < Phase::Stopped {
                // The time at which the resource stopped is unknown, so the whole wait counts as downtime.
                self.steps.push((format!("asked {from}"), Duration::ZERO));
                self.advance(now, Phase::Released, format!("{from} did not confirm the stop, and has lost the lease"));
            }
            self.on_released_to_us(now);
            self.advance(now, Phase::Starting, "this node holds the lease".to_string());
            if here == Some(State::Run) {
                return self.finish(facts, "runs here".to_string(), "this node");
            }
        }
        if let Some(node) = runs_on.filter(|node| self.phase >= Phase::Stopped || *node != from) {
            let again = if node == from { " again" } else { "" };
            self.add_step(now, format!("runs on {node}{again}"));
            let why = self.route_fault.as_ref().map_or(String::new(), |why| format!(", because {why}"));
            return Some(self.reply(Err(format!("the resource was started on {node} instead of this node{why}"))));
        }
        if self.give_up_at.is_some_and(|at| now >= at) {
            let why =
                format!("{from} no longer answers, and no other node runs the resource yet. Next: hastmonctl cluster");
            return Some(self.reply(Err(why)));
        }
        (now >= self.deadline).then(|| {
            let state = here.map_or("not known".to_string(), |state| state.to_string());
            let waited = now.since(self.began);
            self.reply(Err(format!(
                "the resource does not run after {waited:.0?}: this node is {role}, its state is {state}"
            )))
        })
    }

    /// The reply after `stop` failed on this node, which is not the target's fault. `last` is the last failure.
    pub(super) fn not_stopped(&mut self, now: Instant, here: &str, last: Option<&Failure>) -> Action {
        self.add_step(now, "stop has failed here".to_string());
        let last = last.map_or(String::new(), |failure| format!(" ({})", failure.with_last_line(&Program::default())));
        self.reply(Err(stop_failed(here, &last)))
    }

    fn check_outgoing(&mut self, facts: &Facts<'_>, target: Option<&str>) -> Option<Action> {
        let Facts { now, role, here, there, runs_on, why_not, .. } = *facts;
        self.follow_stop(now, here, "here");
        let to = target.unwrap_or_default();
        if let Some((Role::Primary, state)) = there {
            self.advance(now, Phase::Starting, format!("{to} holds the lease"));
            if state == State::Run {
                return self.finish(facts, format!("runs on {to}"), to);
            }
        }
        if role == Role::Primary && target.is_some() && here == Some(State::Run) {
            self.add_step(now, "runs here again".to_string());
            if let Some(why) = self.route_fault.take() {
                return Some(self.reply(Err(format!("the resource has returned, because {why}"))));
            }
            let why = why_not.map_or(String::new(), |why| format!(": {why}"));
            return Some(self.reply(Err(match self.phase >= Phase::Starting {
                true => format!("{to} could not start it{why}"),
                false => format!("{to} did not get the lease{why}"),
            })));
        }
        if let Some(elsewhere) = runs_on.filter(|node| target.is_some_and(|to| to != *node)) {
            self.add_step(now, format!("runs on {elsewhere}"));
            return Some(self.reply(Err(format!("{elsewhere} took over instead of {to}"))));
        }
        if self.give_up_at.is_some_and(|at| now >= at) {
            let why =
                format!("the resource has stopped here, but {to} no longer answers, and no other node runs it yet");
            return Some(self.reply(Err(why)));
        }
        (now >= self.deadline).then(|| {
            let state = there.map_or("its state on the target node is unknown".to_string(), |(role, state)| {
                format!("{to} is {role}, state {state}")
            });
            self.reply(Err(format!("the resource does not run after {:.0?}: {state}", now.since(self.began))))
        })
    }

    pub(super) fn reply(&mut self, outcome: Result<(), String>) -> Action {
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
