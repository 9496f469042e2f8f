//! Decides what a primary does when a check or a requirement fails: hand over, restart in place, or wait.
//!
//! A cause that all nodes share, such as a dead back end, must not make the resource bounce. So each node reports
//! whether its check has failed recently, and gets the resource back for a failed check only after that time. It remains
//! a standby for every other failure. `damping.rs` limits the moves for a requirement.
//!
//! A system container takes its programs and settings along, and a restart interrupts all its services. So it is tried
//! once on each node, and restarted once, until its checks have passed again.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::damping::{Damping, doubled};
use super::{Health, checks_have_effect};
use crate::config::CheckFailure;
use crate::eligibility::is_eligible_peer;
use crate::event::{Event, GiveUpReason};
use crate::health::{CheckHistory, ProbeReport, ProbeState, ProbeTracker};
use crate::resource::context::Context;
use crate::resource::facts::Facts;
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
    /// The checks have passed since the last restart in place.
    has_passed: bool,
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

    fn has_failed_on(&self, node: &str, reply: &HeartbeatReply) -> bool {
        reply.readiness.check_failed || self.history.failed_peers.contains_key(node)
    }

    fn may_restart(&self, facts: &Facts<'_>) -> bool {
        self.has_passed || self.history.restarts == 0 || !facts.settings.exec.has_machine()
    }
}

fn first_failing(trackers: &[ProbeTracker]) -> Option<ProbeReport> {
    trackers.iter().find(|tracker| tracker.state() == ProbeState::Failing).map(|tracker| tracker.report().clone())
}

/// The result of looking for a node to hand over to.
enum Successor {
    Found(String),
    /// There is a candidate, but the standbys have not been asked yet.
    MustAsk,
    /// The standbys have been asked, and the best one has not replied yet.
    Unconfirmed,
    None,
}

/// The supervisor's next action about a failing probe.
pub(in crate::resource) enum Remedy {
    /// Ask the standbys for their present state.
    PollPeers,
    /// Hand over, without a failback.
    Leave(GiveUpReason),
    /// Hand over because the requirement `probe` fails. A failback must wait for `failback_delay`.
    LeaveForRequirement { why: GiveUpReason, probe: String, failback_delay: Duration },
    /// Restart the resource in place, for this reason.
    Restart(String),
}

impl Health {
    /// Whether a check has failed on this node recently.
    pub(crate) fn has_check_failed(&self, now: Instant) -> bool {
        self.reaction.failed_until.is_some_and(|until| now < until)
    }

    /// The time until the next restart in place, while a check fails and that restart is waited for.
    pub(crate) fn next_restart_in(&self, now: Instant, facts: &Facts<'_>) -> Option<Duration> {
        let is_failing = first_failing(&self.checks).is_some();
        (is_failing && checks_have_effect(facts) && self.reaction.may_restart(facts))
            .then(|| self.reaction.history.next_restart.since(now))
    }

    /// The record of failed checks that the worker keeps for the next daemon, unless it is empty.
    pub(in crate::resource) fn history(&self) -> Option<Box<CheckHistory>> {
        let history = &self.reaction.history;
        (*history != CheckHistory::default()).then(|| Box::new(history.clone()))
    }

    /// Continues the checks of an adopted worker, whose resource is in `state`.
    pub(in crate::resource) fn resume(&mut self, state: State, history: Option<Box<CheckHistory>>) {
        self.resumes_start = state == State::Starting;
        self.reaction.history = *history.unwrap_or_default();
    }

    /// Gives the `stop` that follows only a short time, because the service may hang.
    pub(in crate::resource) fn kill_after_grace(&mut self, now: Instant) {
        self.reaction.kill_at = Some(now + STOP_GRACE);
    }

    /// Returns true once, when that time is over.
    pub(in crate::resource) fn take_due_kill(&mut self, now: Instant) -> bool {
        self.reaction.kill_at.take_if(|at| now >= *at).is_some()
    }

    /// The first failing check, unless failures are only logged.
    fn failing_check(&self, facts: &Facts<'_>) -> Option<ProbeReport> {
        if facts.settings.on_check_failure == CheckFailure::Log { None } else { first_failing(&self.checks) }
    }

    /// Records the failures here and on the peers. Precedes each decision.
    pub(in crate::resource) fn observe(&mut self, now: Instant, facts: &Facts<'_>) {
        self.reaction.check_at = None;
        if facts.settings.checks.is_empty() {
            self.reaction.history.failed_peers.clear();
        } else {
            self.remember_failures(now, facts);
        }
        let is_bearing = facts.role == Role::Primary && first_failing(&self.requirements).is_none();
        self.reaction.damping.observe(now, is_bearing);
    }

    fn remember_failures(&mut self, now: Instant, facts: &Facts<'_>) {
        let failed = facts.replies().filter(|(_, reply)| reply.readiness.check_failed);
        let failed: Vec<String> = failed.map(|(node, _)| node.to_string()).collect();
        let (passes, is_failing) = (self.checks_pass(), self.failing_check(facts).is_some());
        let reaction = &mut self.reaction;
        let is_proven = reaction.passing_since.is_some_and(|since| now.since(since) >= RECENT);
        if is_proven || !facts.settings.exec.has_machine() {
            reaction.history.failed_peers.retain(|node, until| now < *until || failed.contains(node));
        }
        reaction.has_passed |= passes;
        for node in failed {
            reaction.history.failed_peers.entry(node).or_insert(now + RECENT);
        }
        if reaction.was_paused && !facts.is_paused {
            let settled = now + facts.settings.heartbeat_interval * BEATS_AFTER_PAUSE;
            reaction.history.next_restart = reaction.history.next_restart.max(settled);
        }
        reaction.was_paused = facts.is_paused;
        // A check that fails during maintenance says nothing about this node.
        if is_failing && !facts.is_paused {
            reaction.failed_until = Some(now + doubled(RECENT, reaction.history.moves, MAX_RECENT));
        }
        if !passes {
            reaction.passing_since = None;
        } else if now.since(*reaction.passing_since.get_or_insert(now)) >= RECENT {
            (reaction.history.moves, reaction.history.restarts) = (0, 0);
        }
    }

    /// Chooses the remedy for a failing probe. `may_act`: this node is a settled primary that may move or restart the
    /// resource.
    pub(in crate::resource) fn decide(
        &mut self,
        cx: &mut Context<'_>,
        facts: &Facts<'_>,
        may_act: bool,
    ) -> Option<Remedy> {
        let (check, requirement) = (self.failing_check(facts), first_failing(&self.requirements));
        if (check.is_none() && requirement.is_none()) || !may_act {
            self.reaction.confirm_by = None;
            return None;
        }
        let restarts_first =
            facts.settings.on_check_failure == CheckFailure::Restart && self.reaction.history.restarts == 0;
        let successor = if requirement.is_none() && restarts_first {
            Successor::None
        } else {
            self.find_successor(cx.now, facts, requirement.is_none())
        };
        match (successor, requirement, check) {
            (Successor::MustAsk, ..) => Some(Remedy::PollPeers),
            (Successor::Found(to), Some(unmet), check) => {
                Some(self.leave_for_requirement(cx.now, unmet, to, check.is_some()))
            }
            (Successor::Found(to), None, Some(failed)) => Some(self.leave_for_check(cx.now, &failed, to)),
            (Successor::None, _, Some(failed)) => self.restart_in_place(cx, facts, &failed),
            (Successor::None, Some(unmet), None) => {
                self.log_delayed_move(cx, facts, unmet);
                None
            }
            (Successor::Unconfirmed, ..) | (_, None, None) => None,
        }
    }

    /// While a requirement fails here: until when the resource does not move to a node on which one has failed too.
    pub(crate) fn move_delayed_until(&self, now: Instant, facts: &Facts<'_>) -> Option<Instant> {
        let (since, why) = facts.since?;
        if facts.role != Role::Primary || !why.is_takeover() {
            return None;
        }
        let until = *since + self.reaction.damping.delay();
        (now < until && first_failing(&self.requirements).is_some()).then_some(until)
    }

    fn log_delayed_move(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, unmet: ProbeReport) {
        if let Some(until) = self.move_delayed_until(cx.now, facts)
            && self.reaction.logged_delay.replace(until) != Some(until)
        {
            let seconds = until.since(cx.now).as_secs().max(1);
            cx.event(facts.settings, Event::MoveDelayed { probe: unmet.name, seconds });
        }
    }

    /// Finds the best eligible standby. Its last reply may be a heartbeat old, so nothing is stopped until it has
    /// confirmed: it may be off by now, or have the same fault. `must_be_unfailed` excludes nodes whose check has failed
    /// recently.
    fn find_successor(&mut self, now: Instant, facts: &Facts<'_>, must_be_unfailed: bool) -> Successor {
        let Some(quorum) = facts.quorum().filter(|_| !facts.runs_by_force) else { return Successor::None };
        let is_damped = self.move_delayed_until(now, facts).is_some();
        let reaction = &mut self.reaction;
        let is_overdue = reaction.confirm_by.is_some_and(|by| now >= by);
        let is_fit = |probe: &ProbeReport| probe.is_sound() && !(is_damped && probe.error.is_some());
        let mut candidates = Vec::new();
        for (node, reply) in quorum.replies() {
            let has_failed = reaction.has_failed_on(node, reply);
            let is_ready = is_eligible_peer(reply) && reply.readiness.probes.iter().all(is_fit);
            let is_silent = is_overdue && !quorum.has_replied(node);
            if is_ready && !is_silent && !(has_failed && must_be_unfailed) {
                candidates.push((has_failed, reply.priority, node));
            }
        }
        let heartbeat = facts.settings.heartbeat_interval;
        let Some((.., best)) = candidates.into_iter().min() else {
            // Time alone can make a node a candidate again.
            (reaction.confirm_by, reaction.check_at) = (None, Some(now + heartbeat));
            return Successor::None;
        };
        match reaction.confirm_by {
            Some(_) if quorum.has_replied(best) => {
                reaction.confirm_by = None;
                Successor::Found(best.to_string())
            }
            Some(by) => {
                reaction.check_at = Some(by);
                Successor::Unconfirmed
            }
            None => {
                let by = now + heartbeat.max(MIN_CONFIRM_TIME);
                (reaction.confirm_by, reaction.check_at) = (Some(by), Some(by));
                Successor::MustAsk
            }
        }
    }

    fn leave_for_check(&mut self, now: Instant, failed: &ProbeReport, to: String) -> Remedy {
        self.reaction.history.moves = self.reaction.history.moves.saturating_add(1);
        self.kill_after_grace(now);
        Remedy::Leave(GiveUpReason::CheckFailed { why: failed.to_string(), to })
    }

    /// `has_failed_check`: the service may hang, so it gets only the short grace.
    fn leave_for_requirement(
        &mut self,
        now: Instant,
        unmet: ProbeReport,
        to: String,
        has_failed_check: bool,
    ) -> Remedy {
        self.reaction.kill_at = has_failed_check.then_some(now + STOP_GRACE);
        self.reaction.damping.on_move(now);
        let why = GiveUpReason::RequirementFailed { why: unmet.to_string(), to };
        Remedy::LeaveForRequirement { why, probe: unmet.name, failback_delay: self.reaction.damping.delay() }
    }

    fn restart_in_place(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, failed: &ProbeReport) -> Option<Remedy> {
        if !self.reaction.may_restart(facts) {
            return None;
        }
        let (now, history) = (cx.now, &mut self.reaction.history);
        if now < history.next_restart {
            let check_at = self.reaction.check_at.unwrap_or(history.next_restart);
            self.reaction.check_at = Some(check_at.min(history.next_restart));
            return None;
        }
        history.next_restart = now + doubled(FIRST_RESTART_PAUSE, history.restarts, MAX_RESTART_PAUSE);
        history.restarts = history.restarts.saturating_add(1);
        cx.event(facts.settings, Event::CheckRestart { why: failed.to_string(), restarts: history.restarts });
        self.reaction.has_passed = false;
        self.kill_after_grace(now);
        Some(Remedy::Restart(failed.to_string()))
    }
}
