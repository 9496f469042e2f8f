//! The health probes of one resource on this node: decides which of them run, and records their outcomes.
//!
//! Requirements run on every node that may run the resource. Checks run only on the primary while its parts are up, so
//! a standby cannot mistake the primary's answer for its own. `reaction.rs` decides what follows from a failure.
//!
//! [`Health`] reads the rest of the resource only through [`Facts`]. `drive_service.rs` acts on its results.

mod damping;
mod reaction;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::message::Message;
use reaction::Reaction;
pub(super) use reaction::Remedy;

use super::context::Context;
use super::facts::Facts;
use crate::config::{CheckFailure, Part, Probe, ProbeTarget, Program, Resource};
use crate::event::Event;
use crate::health::{ProbeKind, ProbeOutcome, ProbeReport, ProbeRun, ProbeState, ProbeTracker, name_uniquely};
use crate::io::action::Action;
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The probes of `check` and `require`, and the record of their failures.
#[derive(Debug, Default)]
pub struct Health {
    checks: Vec<ProbeTracker>,
    requirements: Vec<ProbeTracker>,
    /// The adopted worker's resource was still starting, so its checks get `start_timeout` again.
    resumes_start: bool,
    /// A check has been reported as failing and not as passing since. This outlives a restart in place.
    owes_recovery_event: bool,
    reaction: Reaction,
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
        match old.iter().position(|tracker| tracker.probe == *probe) {
            Some(at) => trackers.push(old.remove(at)),
            None => trackers.push(begin(probe)),
        }
    }
    name_uniquely(trackers);
    for tracker in &mut old {
        stop_run(cx, tracker);
    }
}

fn stop_run(cx: &mut Context<'_>, tracker: &mut ProbeTracker) {
    if let Some(run) = tracker.run.take() {
        cx.out.push(Action::StopProbe(run.id));
    }
}

/// The units that are parts of the resource, or that it checks.
fn units_of(settings: &Resource) -> impl Iterator<Item = &String> + Clone {
    let parts = if let Program::Parts(parts) = &settings.exec { parts.as_slice() } else { &[] };
    let parts = parts.iter().filter_map(|part| if let Part::Unit(name) = part { Some(name) } else { None });
    let targets = settings.checks.iter().map(|check| &check.target);
    parts.chain(targets.filter_map(|target| if let ProbeTarget::Unit(name) = target { Some(name) } else { None }))
}

/// The `require` lines. Unless one names a link, a system container also requires its own links, as an `address` does.
fn requirements_of(settings: &Resource) -> Cow<'_, [Probe]> {
    let mut all = Cow::from(&settings.requirements);
    if !all.iter().any(|probe| matches!(probe.target, ProbeTarget::Link(_))) {
        settings.exec.machines().for_each(|unit| all.to_mut().push(Probe::links_of(unit)));
    }
    all
}

/// Starts the run of a probe, or replaces one whose parameters are outdated.
fn update_run(cx: &mut Context<'_>, settings: &Resource, tracker: &mut ProbeTracker) {
    let (retry, watches_units) = (tracker.retry(), tracker.may_await_restart());
    let watches_machines =
        tracker.report().kind == ProbeKind::Check || matches!(tracker.probe.target, ProbeTarget::Link(_));
    let is_watched =
        |unit: &&String| watches_units || (watches_machines && settings.exec.machines().any(|it| it == *unit));
    let units = units_of(settings).filter(is_watched);
    if let Some(run) = &tracker.run
        && run.retry == retry
        && run.units.iter().eq(units.clone())
    {
        return;
    }
    let (resource, probe) = (settings.name.clone(), tracker.probe.clone());
    let run = ProbeRun { id: cx.new_id(), resource, probe, retry, units: units.cloned().collect() };
    stop_run(cx, tracker);
    tracker.run = Some(run.clone());
    cx.out.push(Action::StartProbe(Box::new(run)));
}

/// Whether a failed check moves or restarts the resource.
fn checks_have_effect(facts: &Facts<'_>) -> bool {
    facts.settings.on_check_failure != CheckFailure::Log && !facts.is_paused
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

    /// Starts and stops the probes that the role and the state of the resource call for.
    pub(super) fn update_probes(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        let (now, settings) = (cx.now, facts.settings);
        let may_run = matches!(facts.role, Role::Primary | Role::Secondary) && !facts.is_leaving;
        let wanted = if may_run { requirements_of(settings) } else { Cow::default() };
        let begin = |probe: &Probe| ProbeTracker::new(now, ProbeKind::Require, probe.clone(), None);
        reconcile(cx, &mut self.requirements, &wanted, begin);

        let is_primary = may_run && facts.role == Role::Primary && facts.active_worker.is_some();
        let is_up = is_primary && facts.serves_clients;
        let starts_by = match facts.machine.and_then(RoleMachine::unconfirmed_start) {
            Some(started_at) => Some(started_at + settings.start_timeout),
            None if self.resumes_start => Some(now + settings.start_timeout),
            None => None,
        };
        self.resumes_start &= is_primary && !is_up;
        let wanted = if is_up { settings.checks.as_slice() } else { &[] };
        let begin = |probe: &Probe| ProbeTracker::new(now, ProbeKind::Check, probe.clone(), starts_by);
        reconcile(cx, &mut self.checks, wanted, begin);

        for tracker in self.checks.iter_mut().chain(&mut self.requirements) {
            update_run(cx, settings, tracker);
        }
    }

    /// Records the outcome of one attempt. Returns whether the state of its probe has changed.
    pub(super) fn on_outcome(
        &mut self,
        cx: &mut Context<'_>,
        facts: &Facts<'_>,
        id: u64,
        outcome: ProbeOutcome,
    ) -> bool {
        let start_timeout = facts.settings.start_timeout;
        if facts.machine.is_some_and(|machine| machine.failure_record().has_starting_stack()) {
            // A restart or a move could interrupt a migration or a backup. The stack limits this time.
            for check in &mut self.checks {
                let is_failure = outcome != ProbeOutcome::Passed && outcome != ProbeOutcome::Skipped;
                if is_failure && check.may_await_restart() && check.run.as_ref().is_some_and(|run| run.id == id) {
                    check.await_restart(cx.now + start_timeout);
                }
                check.extend_start(cx.now + start_timeout);
            }
        }
        let mut trackers = self.checks.iter_mut().chain(&mut self.requirements);
        let Some(tracker) = trackers.find(|tracker| tracker.run.as_ref().is_some_and(|run| run.id == id)) else {
            return false;
        };
        let was_unmet = tracker.is_unmet();
        if let ProbeOutcome::Restarted { ago, .. } = outcome
            && ago < start_timeout
            && tracker.may_await_restart()
        {
            tracker.await_restart(cx.now + start_timeout.saturating_sub(ago));
        } else if matches!(outcome, ProbeOutcome::Restarted { ago: Duration::ZERO, .. })
            && facts.settings.exec.has_machine()
        {
            // A move would only interrupt the boot or the upgrade, however long it takes.
            tracker.extend_start(cx.now + start_timeout);
        }
        let before = tracker.record(cx.now, outcome);
        if before.is_none() && was_unmet == tracker.is_unmet() {
            return false;
        }
        let ProbeReport { kind: keyword, name: probe, state, error, .. } = tracker.report().clone();
        let is_check = keyword == ProbeKind::Check;
        if state == ProbeState::Failing {
            self.owes_recovery_event |= is_check;
            let error = error.unwrap_or_default();
            let is_public = error == error.public_form();
            cx.event(facts.settings, Event::ProbeFailed { keyword, probe, error: error.as_str().into(), is_public });
        } else if state == ProbeState::Passing
            && (before == Some(ProbeState::Failing) || (is_check && self.owes_recovery_event))
        {
            self.owes_recovery_event &= !self.checks_pass();
            cx.event(facts.settings, Event::ProbePassed { keyword, probe });
        }
        true
    }

    /// The probes that run on this node, each with its number of failed attempts.
    pub fn probes(&self) -> impl Iterator<Item = (&ProbeReport, u64)> {
        self.all().map(|tracker| (tracker.report(), tracker.failures))
    }

    pub(crate) fn failed_probes(&self) -> impl Iterator<Item = &ProbeTracker> {
        self.all().filter(|tracker| tracker.report().has_failed())
    }

    /// The reports that other nodes get.
    pub(super) fn shared_probes(&self) -> Vec<ProbeReport> {
        self.all().map(ProbeTracker::shared_report).collect()
    }

    /// Describes a requirement that this node does not meet.
    pub(super) fn unmet_requirement(&self) -> Option<Message> {
        let unmet = self.requirements.iter().find(|tracker| tracker.is_unmet())?;
        Some(unmet.shared_report().failure())
    }

    /// Whether the latest attempt of a requirement has failed.
    pub(super) fn doubts_requirements(&self) -> bool {
        self.requirements.iter().any(|tracker| tracker.report().last_attempt_failed)
    }

    /// Tries the requirements now, instead of after their interval.
    pub(super) fn retest_requirements(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        for tracker in &mut self.requirements {
            stop_run(cx, tracker);
        }
        self.update_probes(cx, facts);
    }

    /// Tries the requirements now, and withdraws their earlier passes.
    pub(super) fn confirm_requirements(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        for tracker in &mut self.requirements {
            tracker.await_new_result();
        }
        self.retest_requirements(cx, facts);
    }

    /// Whether all requirements pass, and so did their latest attempts.
    pub(super) fn are_requirements_sound(&self, settings: &Resource) -> bool {
        let sound = self.requirements.iter().filter(|tracker| tracker.report().is_sound());
        sound.count() >= requirements_of(settings).len()
    }

    /// Tries the checks again after a change that needs no restart, so that `apply` does not rely on an earlier pass.
    pub(super) fn retest_checks(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        for tracker in &mut self.checks {
            tracker.await_new_result();
            stop_run(cx, tracker);
        }
        self.update_probes(cx, facts);
    }

    /// Whether a requirement has no result yet. This includes those that have not been started.
    pub(super) fn awaits_requirements(&self, now: Instant, settings: &Resource) -> bool {
        self.requirements.len() < requirements_of(settings).len()
            || self.requirements.iter().any(|tracker| tracker.awaits_first_result(now))
    }

    /// Whether a start does not count as done yet, because a check has not passed.
    pub(super) fn start_awaits_checks(&self, facts: &Facts<'_>) -> bool {
        checks_have_effect(facts) && !facts.settings.checks.is_empty() && !self.checks_pass()
    }
}

#[cfg(test)]
mod tests;
