//! Decides what a primary does when a check or a requirement fails: hand over, restart in place, or wait.
//!
//! A cause that all nodes share, such as a dead back end, must not make the resource bounce. So each node reports
//! whether its check has failed recently, and gets the resource back for a failed check only after that time. It remains
//! a standby for every other failure. `damping.rs` limits the moves for a requirement.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::damping::{Damping, doubled};
use crate::config::CheckFailure;
use crate::eligibility::is_eligible_peer;
use crate::event::{Event, GiveUpReason, RoleReason};
use crate::health::{CheckHistory, ProbeReport, ProbeState, ProbeTracker};
use crate::resource::{Context, Supervisor};
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::peer::HeartbeatReply;

/// A failed check counts as recent for this long. The time doubles with each further move away from this node, until
/// the checks have passed here for this long.
const RECENT: Duration = Duration::from_secs(10 * 60);
/// The limit of that doubling. A node that has been repaired gets another try at least this often.
const MAX_RECENT: Duration = Duration::from_secs(2 * 60 * 60);
/// The pause between the first two restarts in place. It doubles with each further one. The service keeps running
/// during a pause, and is not restarted if its checks pass again.
const FIRST_RESTART_PAUSE: Duration = Duration::from_secs(5);
/// The limit of that doubling.
const MAX_RESTART_PAUSE: Duration = Duration::from_secs(5 * 60);
/// A service that has failed its check has this long to stop before it is killed. One that only answers wrongly exits
/// within milliseconds; one that hangs never does, and its clients are waiting.
const STOP_GRACE: Duration = Duration::from_millis(500);
/// A standby has this long, or one heartbeat if that is longer, to confirm that it can take over.
const MIN_CONFIRM_TIME: Duration = Duration::from_secs(1);
/// After a pause, a restart in place waits for this many heartbeats. Until the standbys have learned that the votes are
/// free again, they report that they cannot take over.
const BEATS_AFTER_PAUSE: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Reaction {
    /// Until when this node reports that its check has failed recently.
    failed_until: Option<Instant>,
    history: CheckHistory,
    damping: Damping,
    /// The end of the last delay of a move that was logged.
    logged_delay: Option<Instant>,
    /// Whether the resource was paused at the last decision.
    was_paused: bool,
    /// Since when all checks have been passing.
    passing_since: Option<Instant>,
    /// The standbys have been asked for their present state, and must reply by this time.
    confirm_by: Option<Instant>,
    /// When to kill a service that has not stopped.
    kill_at: Option<Instant>,
    /// When to decide again without new input.
    check_at: Option<Instant>,
}

impl Reaction {
    pub(super) fn deadline(&self) -> Option<Instant> {
        [self.kill_at, self.check_at].into_iter().flatten().min()
    }

    fn has_failed_on(&self, now: Instant, node: &str, reply: &HeartbeatReply) -> bool {
        reply.readiness.check_failed || self.history.failed_peers.get(node).is_some_and(|until| now < *until)
    }
}

fn first_failing(trackers: &[ProbeTracker]) -> Option<ProbeReport> {
    trackers.iter().find(|tracker| tracker.state() == ProbeState::Failing).map(|tracker| tracker.report().clone())
}

/// The result of looking for a node to hand over to.
enum Successor {
    Found(String),
    /// The standbys have been asked, and the best one has not replied yet.
    Unconfirmed,
    None,
}

impl Supervisor {
    /// Whether a check has failed on this node recently.
    pub(crate) fn has_check_failed(&self, now: Instant) -> bool {
        self.health.reaction.failed_until.is_some_and(|until| now < until)
    }

    /// The time until the next restart in place, while a check fails and that restart is waited for.
    pub(crate) fn next_restart_in(&self, now: Instant) -> Option<Duration> {
        let is_failing = first_failing(&self.health.checks).is_some();
        let reacts = self.settings.on_check_failure != CheckFailure::Log && !self.is_paused();
        (is_failing && reacts).then(|| self.health.reaction.history.next_restart.since(now))
    }

    /// The record of failed checks that the worker keeps for the next daemon, unless it is empty.
    pub(crate) fn check_history(&self) -> Option<Box<CheckHistory>> {
        let history = &self.health.reaction.history;
        (*history != CheckHistory::default()).then(|| Box::new(history.clone()))
    }

    /// Continues the checks of an adopted worker, whose resource is in `state`.
    pub(crate) fn resume_checks(&mut self, state: State, history: Option<Box<CheckHistory>>) {
        self.health.resumes_start = state == State::Starting;
        self.health.reaction.history = *history.unwrap_or_default();
    }

    pub(super) fn react_to_probes(&mut self, cx: &mut Context<'_>) {
        self.health.reaction.check_at = None;
        if self.health.reaction.kill_at.take_if(|at| cx.now >= *at).is_some() {
            self.update_role(cx, RoleMachine::kill_if_stopping);
        }
        let reacts_to_checks = self.settings.on_check_failure != CheckFailure::Log;
        let check = first_failing(&self.health.checks).filter(|_| reacts_to_checks);
        let requirement = first_failing(&self.health.requirements);
        self.remember_failures(cx.now, check.is_some());
        self.health.reaction.damping.observe(cx.now, self.role == Role::Primary && requirement.is_none());
        if self.may_react(cx.now)
            && let Some((to, why)) = self.successor_for_routes(cx.now)
        {
            return self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUpReason::RequirementFailed { why, to }));
        }
        if (check.is_none() && requirement.is_none()) || !self.may_react(cx.now) {
            self.health.reaction.confirm_by = None;
            return;
        }
        let restarts_first =
            self.settings.on_check_failure == CheckFailure::Restart && self.health.reaction.history.restarts == 0;
        let successor = match (&requirement, &check) {
            (None, Some(_)) if restarts_first => Successor::None,
            _ => self.find_successor(cx, requirement.is_none()),
        };
        match (successor, requirement, check) {
            (Successor::Found(to), Some(unmet), check) => self.leave_for_requirement(cx, &unmet, to, check.is_some()),
            (Successor::Found(to), None, Some(failed)) => self.leave_for_check(cx, &failed, to),
            (Successor::None, _, Some(failed)) => self.restart_in_place(cx, &failed),
            (Successor::None, Some(unmet), None) => self.log_delayed_move(cx, &unmet),
            _ => {}
        }
    }

    /// While a requirement fails here: until when the resource does not move to a node on which one has failed too.
    pub(crate) fn move_delayed_until(&self, now: Instant) -> Option<Instant> {
        let (since, _) = self.since.as_ref().filter(|(_, why)| self.role == Role::Primary && why.is_takeover())?;
        let until = *since + self.health.reaction.damping.delay();
        (now < until && first_failing(&self.health.requirements).is_some()).then_some(until)
    }

    fn log_delayed_move(&mut self, cx: &mut Context<'_>, unmet: &ProbeReport) {
        if let Some(until) = self.move_delayed_until(cx.now)
            && self.health.reaction.logged_delay.replace(until) != Some(until)
        {
            let seconds = until.since(cx.now).as_secs().max(1);
            self.event(cx, Event::MoveDelayed { probe: unmet.name.clone(), seconds });
        }
    }

    /// Gives the `stop` that follows only a short time, because the service may hang.
    pub(in crate::resource) fn kill_after_grace(&mut self, now: Instant) {
        self.health.reaction.kill_at = Some(now + STOP_GRACE);
    }

    /// Whether this node is a settled primary that may move or restart the resource.
    fn may_react(&self, now: Instant) -> bool {
        let is_active =
            self.active_worker().is_some() && self.role_machine().is_some_and(RoleMachine::is_active_primary);
        let has_lease = self.is_legacy() || self.holds_lease(now);
        self.role == Role::Primary && is_active && has_lease && !self.is_paused() && !self.is_switching(now)
    }

    fn remember_failures(&mut self, now: Instant, is_failing: bool) {
        if self.settings.checks.is_empty() {
            return;
        }
        let replies = self.quorum().into_iter().flat_map(|quorum| quorum.replies());
        let failed: Vec<String> =
            replies.filter(|(_, reply)| reply.readiness.check_failed).map(|(node, _)| node.to_string()).collect();
        let (passes, is_paused) = (self.health.checks_pass(), self.is_paused());
        let reaction = &mut self.health.reaction;
        reaction.history.failed_peers.retain(|node, until| now < *until || failed.contains(node));
        for node in failed {
            reaction.history.failed_peers.entry(node).or_insert(now + RECENT);
        }
        if core::mem::replace(&mut reaction.was_paused, is_paused) && !is_paused {
            let settled = now + self.settings.heartbeat_interval * BEATS_AFTER_PAUSE;
            reaction.history.next_restart = reaction.history.next_restart.max(settled);
        }
        // A check that fails during maintenance says nothing about this node.
        if is_failing && !is_paused {
            reaction.failed_until = Some(now + doubled(RECENT, reaction.history.moves, MAX_RECENT));
        }
        reaction.passing_since = passes.then(|| reaction.passing_since.unwrap_or(now));
        if reaction.passing_since.is_some_and(|since| now.since(since) >= RECENT) {
            (reaction.history.moves, reaction.history.restarts) = (0, 0);
        }
    }

    /// Finds the best eligible standby. Its last reply may be a heartbeat old, so nothing is stopped until it has
    /// confirmed: it may be off by now, or have the same fault. `must_be_unfailed` excludes nodes whose check has failed
    /// recently.
    fn find_successor(&mut self, cx: &mut Context<'_>, must_be_unfailed: bool) -> Successor {
        let (now, reaction) = (cx.now, &self.health.reaction);
        let is_overdue = reaction.confirm_by.is_some_and(|by| now >= by);
        let Some(quorum) = self.quorum().filter(|_| !self.runs_by_force()) else { return Successor::None };
        let is_damped = self.move_delayed_until(now).is_some();
        let ranked = quorum.replies().filter_map(|(node, reply)| {
            let has_failed = reaction.has_failed_on(now, node, reply);
            let is_fit = |probe: &ProbeReport| probe.is_sound() && !(is_damped && probe.error.is_some());
            let is_ready = is_eligible_peer(reply) && reply.readiness.probes.iter().all(is_fit);
            let is_silent = is_overdue && !quorum.has_replied(node);
            (is_ready && !is_silent && !(has_failed && must_be_unfailed)).then_some((has_failed, reply.priority, node))
        });
        let best = ranked.min().map(|(.., node)| (node.to_string(), quorum.has_replied(node)));
        let heartbeat = self.settings.heartbeat_interval;
        let reaction = &mut self.health.reaction;
        match (best, reaction.confirm_by) {
            (None, _) => {
                // Time alone can make a node a candidate again.
                (reaction.confirm_by, reaction.check_at) = (None, Some(now + heartbeat));
                Successor::None
            }
            (Some((node, true)), Some(_)) => {
                reaction.confirm_by = None;
                Successor::Found(node)
            }
            (Some(_), Some(by)) => {
                reaction.check_at = Some(by);
                Successor::Unconfirmed
            }
            (Some(_), None) => {
                let by = now + heartbeat.max(MIN_CONFIRM_TIME);
                (reaction.confirm_by, reaction.check_at) = (Some(by), Some(by));
                self.update_active_role(cx, RoleMachine::poll_peers);
                Successor::Unconfirmed
            }
        }
    }

    fn leave_for_check(&mut self, cx: &mut Context<'_>, failed: &ProbeReport, to: String) {
        let reaction = &mut self.health.reaction;
        (reaction.history.moves, reaction.kill_at) =
            (reaction.history.moves.saturating_add(1), Some(cx.now + STOP_GRACE));
        let why = GiveUpReason::CheckFailed { why: failed.to_string(), to };
        self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why));
    }

    /// `has_failed_check`: the service may hang, so it gets only the short grace.
    fn leave_for_requirement(&mut self, cx: &mut Context<'_>, unmet: &ProbeReport, to: String, has_failed_check: bool) {
        self.health.reaction.kill_at = has_failed_check.then_some(cx.now + STOP_GRACE);
        self.health.reaction.damping.on_move(cx.now);
        let why = GiveUpReason::RequirementFailed { why: unmet.to_string(), to };
        self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why));
        if self.settings.role_on_start == Role::Primary {
            // `failback on`: take the resource back once the requirement is met again.
            let delay = self.health.reaction.damping.delay();
            self.defer_primary(cx.now, RoleReason::Start);
            if !delay.is_zero() {
                self.start_slot.defer_until(cx.now + delay);
                self.event(cx, Event::MoveDelayed { probe: unmet.name.clone(), seconds: delay.as_secs() });
            }
        }
    }

    fn restart_in_place(&mut self, cx: &mut Context<'_>, failed: &ProbeReport) {
        let (now, reaction) = (cx.now, &mut self.health.reaction);
        if now < reaction.history.next_restart {
            reaction.check_at = reaction.check_at.into_iter().chain([reaction.history.next_restart]).min();
            return;
        }
        reaction.history.next_restart =
            now + doubled(FIRST_RESTART_PAUSE, reaction.history.restarts, MAX_RESTART_PAUSE);
        (reaction.history.restarts, reaction.kill_at) =
            (reaction.history.restarts.saturating_add(1), Some(now + STOP_GRACE));
        let restarts = reaction.history.restarts;
        self.event(cx, Event::CheckRestart { why: failed.to_string(), restarts });
        self.restart_resource(cx, &failed.to_string());
    }
}
