//! The health probes of one resource on this node: decides which of them run, and records their outcomes.
//!
//! Requirements run on every node that may run the resource. Checks run only on the primary while its parts are up, so
//! a standby cannot mistake the primary's answer for its own. `reaction.rs` decides what follows from a failure.

mod damping;
mod reaction;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Context, Supervisor};
use crate::config::{CheckFailure, Part, Probe, ProbeTarget, Program, Resource};
use crate::event::Event;
use crate::health::{ProbeKind, ProbeOutcome, ProbeReport, ProbeRun, ProbeState, ProbeTracker, name_uniquely};
use crate::io::action::Action;
use crate::role::RoleMachine;
use crate::time::Instant;
use crate::types::Role;
use reaction::Reaction;

#[derive(Debug, Default)]
pub(super) struct Health {
    checks: Vec<ProbeTracker>,
    requirements: Vec<ProbeTracker>,
    /// The adopted worker's resource was still starting, so its checks get `start_timeout` again.
    resumes_start: bool,
    /// A check has been reported as failing and not as passing since. This outlives a restart in place.
    owes_recovery_event: bool,
    reaction: Reaction,
}

impl Health {
    fn all(&self) -> impl Iterator<Item = &ProbeTracker> {
        self.checks.iter().chain(&self.requirements)
    }

    fn checks_pass(&self) -> bool {
        !self.checks.is_empty() && self.checks.iter().all(|check| check.state() == ProbeState::Passing)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.reaction.deadline()
    }
}

/// Makes `trackers` match `wanted`. A probe that stays the same keeps its state.
fn reconcile(
    cx: &mut Context<'_>,
    trackers: &mut Vec<ProbeTracker>,
    wanted: &[Probe],
    begin: impl Fn(&Probe) -> ProbeTracker,
) {
    if trackers.iter().map(|tracker| &tracker.probe).eq(wanted) {
        return;
    }
    let mut old = core::mem::take(trackers);
    for probe in wanted {
        let kept = old.iter().position(|tracker| tracker.probe == *probe).map(|at| old.remove(at));
        trackers.push(kept.unwrap_or_else(|| begin(probe)));
    }
    name_uniquely(trackers);
    cx.out.extend(old.into_iter().filter_map(|tracker| tracker.run).map(|run| Action::StopProbe(run.id)));
}

/// The units that are parts of the resource, or that it checks.
fn units_of(settings: &Resource) -> impl Iterator<Item = &String> + Clone {
    let parts = if let Program::Parts(parts) = &settings.exec { parts.as_slice() } else { &[] };
    let parts = parts.iter().filter_map(|part| if let Part::Unit(name) = part { Some(name) } else { None });
    let targets = settings.checks.iter().map(|check| &check.target);
    parts.chain(targets.filter_map(|target| if let ProbeTarget::Unit(name) = target { Some(name) } else { None }))
}

impl Supervisor {
    /// Starts and stops the probes that the role and the state of the resource call for, then reacts to their states.
    pub(super) fn check_health(&mut self, cx: &mut Context<'_>) {
        self.update_probes(cx);
        let before = self.check_history();
        self.react_to_probes(cx);
        if self.check_history() != before {
            // The role machine passes the new record to the worker at its next step.
            self.update_active_role(cx, |_| {});
        }
    }

    fn update_probes(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        let may_run = matches!(self.role, Role::Primary | Role::Secondary) && !self.leaving;
        let wanted = if may_run { self.settings.requirements.as_slice() } else { &[] };
        let begin = |probe: &Probe| ProbeTracker::new(now, ProbeKind::Require, probe.clone(), None);
        reconcile(cx, &mut self.health.requirements, wanted, begin);

        let is_primary = may_run && self.role == Role::Primary && self.active_worker().is_some();
        let machine = self.role_machine().filter(|machine| is_primary && machine.has_parts_up());
        let resumed = self.health.resumes_start.then_some(now);
        let started_at = machine.and_then(RoleMachine::unconfirmed_start).or(resumed);
        let starts_by = started_at.map(|at| at + self.settings.start_timeout);
        let is_up = machine.is_some();
        self.health.resumes_start &= is_primary && !is_up;
        let wanted = if is_up { self.settings.checks.as_slice() } else { &[] };
        let begin = |probe: &Probe| ProbeTracker::new(now, ProbeKind::Check, probe.clone(), starts_by);
        reconcile(cx, &mut self.health.checks, wanted, begin);

        for tracker in self.health.checks.iter_mut().chain(&mut self.health.requirements) {
            let retry = tracker.retry();
            let units = units_of(&self.settings).filter(|_| tracker.may_await_restart());
            if tracker.run.as_ref().is_none_or(|run| run.retry != retry || !run.units.iter().eq(units.clone())) {
                let (resource, probe) = (self.settings.name.clone(), tracker.probe.clone());
                let run = ProbeRun { id: cx.new_id(), resource, probe, retry, units: units.cloned().collect() };
                cx.out.extend(tracker.run.replace(run.clone()).map(|old| Action::StopProbe(old.id)));
                cx.out.push(Action::StartProbe(Box::new(run)));
            }
        }
    }

    /// Handles the outcome of one attempt.
    pub(crate) fn on_probe_outcome(&mut self, cx: &mut Context<'_>, id: u64, outcome: ProbeOutcome) {
        if self.role_machine().is_some_and(|machine| machine.failure_record().has_starting_stack()) {
            // A restart or a move could interrupt a migration. The stack limits this time.
            self.health.checks.iter_mut().for_each(|check| check.extend_start(cx.now + self.settings.start_timeout));
        }
        let mut trackers = self.health.checks.iter_mut().chain(&mut self.health.requirements);
        let Some(tracker) = trackers.find(|tracker| tracker.run.as_ref().is_some_and(|run| run.id == id)) else {
            return;
        };
        let was_unmet = tracker.is_unmet();
        if let ProbeOutcome::Restarted { ago, .. } = outcome
            && ago < self.settings.start_timeout
            && tracker.may_await_restart()
        {
            tracker.await_restart(cx.now + self.settings.start_timeout.saturating_sub(ago));
        }
        let before = tracker.record(cx.now, outcome);
        if before.is_none() && was_unmet == tracker.is_unmet() {
            return;
        }
        let ProbeReport { kind: keyword, name: probe, state, error, .. } = tracker.report().clone();
        let is_check = keyword == ProbeKind::Check;
        if state == ProbeState::Failing {
            self.health.owes_recovery_event |= is_check;
            let error = error.unwrap_or_default();
            let is_public = error == error.public_form();
            self.event(cx, Event::ProbeFailed { keyword, probe, error: error.as_str().into(), is_public });
        } else if state == ProbeState::Passing
            && (before == Some(ProbeState::Failing) || (is_check && self.health.owes_recovery_event))
        {
            self.health.owes_recovery_event &= !self.health.checks_pass();
            self.event(cx, Event::ProbePassed { keyword, probe });
        }
        // The role machine reads the new state at its next step, and sends it to the other nodes.
        self.update_active_role(cx, |_| {});
    }

    /// The probes that run on this node, each with its number of failed attempts.
    pub fn probes(&self) -> impl Iterator<Item = (&ProbeReport, u64)> {
        self.health.all().map(|tracker| (tracker.report(), tracker.failures))
    }

    pub(crate) fn failed_probes(&self) -> impl Iterator<Item = &ProbeTracker> {
        self.health.all().filter(|tracker| tracker.report().has_failed())
    }

    /// The reports that other nodes get.
    pub(super) fn shared_probes(&self) -> Vec<ProbeReport> {
        self.health.all().map(ProbeTracker::shared_report).collect()
    }

    /// A requirement that this node does not meet.
    pub(crate) fn unmet_requirement(&self) -> Option<ProbeReport> {
        self.health.requirements.iter().find(|tracker| tracker.is_unmet()).map(ProbeTracker::shared_report)
    }

    /// Whether the latest attempt of a requirement has failed.
    pub(super) fn doubts_requirements(&self) -> bool {
        self.health.requirements.iter().any(|tracker| tracker.report().last_attempt_failed)
    }

    /// Tries the requirements now, instead of after their interval.
    pub(super) fn retest_requirements(&mut self, cx: &mut Context<'_>) {
        let runs = self.health.requirements.iter_mut().filter_map(|tracker| tracker.run.take());
        cx.out.extend(runs.map(|run| Action::StopProbe(run.id)));
        self.update_probes(cx);
    }

    /// Tries the requirements now, and withdraws their earlier passes.
    pub(super) fn confirm_requirements(&mut self, cx: &mut Context<'_>) {
        self.health.requirements.iter_mut().for_each(ProbeTracker::await_new_result);
        self.retest_requirements(cx);
    }

    /// Whether all requirements pass, and so did their latest attempts.
    pub(super) fn are_requirements_sound(&self) -> bool {
        let sound = self.health.requirements.iter().filter(|tracker| tracker.report().is_sound());
        sound.count() >= self.settings.requirements.len()
    }

    /// Tries the checks again after a change that needs no restart, so that `apply` does not rely on an earlier pass.
    pub(super) fn retest_checks(&mut self, cx: &mut Context<'_>) {
        for tracker in &mut self.health.checks {
            tracker.await_new_result();
            cx.out.extend(tracker.run.take().map(|run| Action::StopProbe(run.id)));
        }
        self.update_probes(cx);
    }

    /// Whether a requirement has no result yet. This includes those that have not been started.
    pub(super) fn awaits_requirements(&self, now: Instant) -> bool {
        let requirements = &self.health.requirements;
        requirements.len() < self.settings.requirements.len()
            || requirements.iter().any(|tracker| tracker.awaits_first_result(now))
    }

    /// Whether a start does not count as done yet, because a check has not passed.
    pub(super) fn start_awaits_checks(&self) -> bool {
        let reacts = self.settings.on_check_failure != CheckFailure::Log && !self.is_paused();
        reacts && !self.settings.checks.is_empty() && !self.health.checks_pass()
    }
}

#[cfg(test)]
mod tests;
