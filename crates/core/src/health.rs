//! Health probes (`check` and `require`): turns the outcomes of single attempts into a state for each probe.
//!
//! The attempts are made by a helper process. Which probes run, and what follows from a failure, is decided in
//! `resource/health.rs`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use hastmon_replica::message::Message;
use hastmon_replica::public;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::config::{Probe, ProbeTarget};
use crate::time::{Duration, Instant};

/// A check of a service that has just been started is repeated this often, so that the start is done soon after the
/// service answers.
const STARTING_RETRY: Duration = Duration::from_millis(200);
/// A stopped unit or a lost link is a fact, not a slow answer. Unless the line sets its own pace, the failure is
/// confirmed after this time instead of a whole interval.
const EVENT_RETRY: Duration = Duration::from_millis(50);
/// A first attempt that has not ended after twice its timeout plus this time is no longer waited for. A helper process
/// that cannot run must not keep the resource down.
const FIRST_RESULT_SLACK: Duration = Duration::from_secs(1);
/// The most characters of a probe's name, and of its error, that are sent to other nodes with every changed reply.
const MAX_SHARED_CHARS: usize = 120;

/// The keyword of a probe.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::IntoStaticStr, strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum ProbeKind {
    /// Tests the resource where it runs.
    Check,
    /// A condition on every node that may run the resource.
    Require,
}

/// The result of one attempt, with a short description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeOutcome {
    /// The target works.
    Passed,
    /// The target does not work, for this reason.
    Failed(String),
    /// The target does not work, and one of the run's units has been restarted on request since it last did.
    Restarted {
        /// Why the attempt has failed.
        error: String,
        /// The time since that restart; zero while it is in progress.
        ago: Duration,
    },
    /// The attempt says nothing about the target, for example because hastmon itself was late.
    Skipped,
}

/// The state of a probe after `fall` and `rise` are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum ProbeState {
    /// The probe has not passed yet, and has not failed often or long enough.
    Pending,
    /// The probe passes.
    Passing,
    /// The probe fails.
    Failing,
}

/// The state of one probe on one node, as shown to the operator and sent to other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeReport {
    /// The probe's keyword.
    pub kind: ProbeKind,
    /// The probe's target, without credentials. It is unique among the resource's probes of this kind.
    pub name: String,
    /// The probe's state.
    pub state: ProbeState,
    /// Whether the latest attempt failed.
    pub last_attempt_failed: bool,
    /// The error of the latest failed attempt. It stays after the probe has recovered.
    pub error: Option<Message>,
}

impl ProbeReport {
    /// Whether the probe passes, and so did its latest attempt.
    pub fn is_sound(&self) -> bool {
        self.state == ProbeState::Passing && !self.last_attempt_failed
    }

    /// Whether the probe fails, or has failed and never passed.
    pub(crate) fn has_failed(&self) -> bool {
        self.state != ProbeState::Passing && self.last_attempt_failed
    }

    /// A failure in one clause, such as "check http://127.0.0.1/ fails: HTTP 503 after 12ms".
    pub(crate) fn failure(&self) -> Message {
        self.error.iter().fold(public!("{} {} fails", self.kind, self.name), |head, error| head + ": " + error.clone())
    }

    /// Describes the probe on `node`, without the keyword.
    pub fn describe(&self, node: &str) -> String {
        let name = &self.name;
        match (self.state, &self.error) {
            (ProbeState::Failing, Some(error)) => format!("{name} FAILS on {node}: {error}"),
            (ProbeState::Failing, None) => format!("{name} FAILS on {node}"),
            (ProbeState::Passing, Some(error)) => format!("{name} passes on {node} (last error: {error})"),
            (ProbeState::Passing, None) => format!("{name} passes on {node}"),
            (ProbeState::Pending, Some(error)) => format!("{name} has not passed on {node} yet: {error}"),
            (ProbeState::Pending, None) => format!("{name} has no result on {node} yet"),
        }
    }
}

impl fmt::Display for ProbeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.failure())
    }
}

/// A probe that the helper process is to run until it is stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeRun {
    /// Identifies the outcomes. An ID is never reused, so that late outcomes of a stopped run are ignored.
    pub id: u64,
    /// The name of the resource.
    pub resource: String,
    /// The probe.
    pub probe: Probe,
    /// The time from the start of a failed attempt to the next one.
    pub retry: Duration,
    /// The units whose restart explains a failed attempt. While the check would not wait for a restart, only those of
    /// system containers are listed. A link gets those too, because one of them may own it.
    pub units: Vec<String>,
}

/// A primary's record of failed checks. Its worker keeps a copy for the next daemon, so that a restart of the daemon
/// neither moves the resource nor shortens the pause before the next restart in place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckHistory {
    /// The other nodes that have reported a failed check, and until when it counts even if their daemon forgets it.
    pub(crate) failed_peers: BTreeMap<String, Instant>,
    /// The number of moves away from this node since the checks last passed for a long time.
    pub(crate) moves: u32,
    /// The number of restarts in place in the same period.
    pub(crate) restarts: u32,
    /// The earliest time for the next restart in place.
    pub(crate) next_restart: Instant,
}

/// Counts the outcomes of one probe.
#[derive(Debug)]
pub(crate) struct ProbeTracker {
    pub(crate) probe: Probe,
    /// The run that the helper process has.
    pub(crate) run: Option<ProbeRun>,
    report: ProbeReport,
    /// The first error of the latest series of failures. Other nodes get this one, because an error that changes with
    /// each attempt would keep all nodes off the steady path.
    first_error: Option<Message>,
    /// The number of consecutive attempts with the same result as the latest.
    streak: u32,
    began: Instant,
    /// For a service that is starting: failures before this time do not count.
    starts_by: Option<Instant>,
    /// The number of failed attempts, for the metrics.
    pub(crate) failures: u64,
    /// That number when the service was last restarted.
    failures_before_start: u64,
}

impl ProbeTracker {
    /// Begins to track a probe. `starts_by` is the end of `start_timeout` if the service has just been started.
    pub(crate) fn new(now: Instant, kind: ProbeKind, probe: Probe, starts_by: Option<Instant>) -> Self {
        let name = probe.target.to_string();
        let report = ProbeReport { kind, name, state: ProbeState::Pending, last_attempt_failed: false, error: None };
        Self {
            probe,
            run: None,
            report,
            first_error: None,
            streak: 0,
            began: now,
            starts_by,
            failures: 0,
            failures_before_start: 0,
        }
    }

    pub(crate) const fn report(&self) -> &ProbeReport {
        &self.report
    }

    pub(crate) const fn state(&self) -> ProbeState {
        self.report.state
    }

    /// The report for other nodes. It changes only when the state or the result of an attempt does.
    pub(crate) fn shared_report(&self) -> ProbeReport {
        let shorten = |text: &str| text.chars().take(MAX_SHARED_CHARS).collect();
        ProbeReport {
            name: shorten(&self.report.name),
            error: self.first_error.as_ref().map(|error| error.map(shorten)),
            ..self.report
        }
    }

    /// Whether this check would wait for a restart of its service. It does so once for each time that it has passed, so
    /// that repeated restarts cannot hide a service that never works.
    pub(crate) fn may_await_restart(&self) -> bool {
        match self.report.state {
            _ if self.report.kind != ProbeKind::Check => false,
            ProbeState::Passing => true,
            ProbeState::Pending => self.starts_by.is_none(),
            ProbeState::Failing => false,
        }
    }

    /// Treats the service as starting again: failures before `starts_by` do not count.
    pub(crate) const fn await_restart(&mut self, starts_by: Instant) {
        (self.report.state, self.starts_by) = (ProbeState::Pending, Some(starts_by));
        self.failures_before_start = self.failures;
    }

    /// Gives a check that has not passed since the start more time.
    pub(crate) fn extend_start(&mut self, starts_by: Instant) {
        if self.report.state == ProbeState::Pending && self.starts_by.is_some() {
            self.starts_by = Some(starts_by);
        }
    }

    /// Withdraws a pass, which says nothing about a service that has changed since.
    pub(crate) fn await_new_result(&mut self) {
        if self.report.state == ProbeState::Passing {
            (self.report.state, self.starts_by) = (ProbeState::Pending, None);
        }
    }

    /// Counts an outcome. Returns the previous state if the state has changed.
    pub(crate) fn record(&mut self, now: Instant, outcome: ProbeOutcome) -> Option<ProbeState> {
        let error = match outcome {
            ProbeOutcome::Skipped => return None,
            ProbeOutcome::Passed => None,
            ProbeOutcome::Failed(error) | ProbeOutcome::Restarted { error, .. } => {
                Some(self.probe.without_secrets(error))
            }
        };
        let has_output = matches!(self.probe.target, ProbeTarget::Command(_));
        let error = error.map(|error| if has_output { error.into() } else { Message::public(error) });
        let failed = error.is_some();
        let continues = core::mem::replace(&mut self.report.last_attempt_failed, failed) == failed;
        self.streak = if continues { self.streak.saturating_add(1) } else { 1 };
        if failed {
            if self.streak == 1 {
                self.first_error.clone_from(&error);
            }
            (self.report.error, self.failures) = (error, self.failures.saturating_add(1));
        }
        let next = match (self.report.state, failed) {
            (ProbeState::Pending, false) => ProbeState::Passing,
            (ProbeState::Failing, false) if self.streak >= self.probe.rise => ProbeState::Passing,
            (ProbeState::Pending, true) if self.starts_by.is_some_and(|until| now < until) => ProbeState::Pending,
            (_, true) if self.streak >= self.probe.fall => ProbeState::Failing,
            (state, _) => state,
        };
        if (self.report.state, next) == (ProbeState::Pending, ProbeState::Passing) && self.starts_by.is_some() {
            // A service that did not answer while it was starting has had no error.
            (self.report.error, self.first_error, self.failures) = (None, None, self.failures_before_start);
        }
        Some(core::mem::replace(&mut self.report.state, next)).filter(|before| *before != next)
    }

    /// Whether the probe counts against this node: it fails, or has failed and never passed.
    pub(crate) fn is_unmet(&self) -> bool {
        match self.report.state {
            ProbeState::Failing => true,
            ProbeState::Pending => self.report.last_attempt_failed,
            ProbeState::Passing => false,
        }
    }

    /// Identifies the probe across a reload. Its name does not, because it has no arguments and is numbered by position.
    /// Arguments may be secret, so only two bytes of their digest are used.
    pub(crate) fn subject(&self) -> String {
        let arguments = match &self.probe.target {
            ProbeTarget::Command(words) => words.join("\n"),
            ProbeTarget::Http(http) => format!("{} {:?}", http.url, http.host),
            _ => String::new(),
        };
        let digest = crate::config::hex(Sha256::digest(arguments).into_iter().take(2));
        format!("{} {} {digest}", self.report.kind, self.probe.target)
    }

    /// Whether the first result is still worth waiting for.
    pub(crate) fn awaits_first_result(&self, now: Instant) -> bool {
        self.streak == 0 && now.since(self.began) < self.probe.timeout * 2 + FIRST_RESULT_SLACK
    }

    /// The time from a failed attempt to the next one, in the present state.
    pub(crate) fn retry(&self) -> Duration {
        let is_watched = matches!(self.probe.target, ProbeTarget::Unit(_) | ProbeTarget::Link(_));
        let retry = match self.report.state {
            ProbeState::Pending if self.starts_by.is_some() => STARTING_RETRY,
            ProbeState::Pending | ProbeState::Passing if is_watched && !self.probe.is_paced => EVENT_RETRY,
            _ => self.probe.interval,
        };
        retry.min(self.probe.interval)
    }
}

/// Numbers the probes that have the same target, which differ only in their options: "URL", "URL (2)".
pub(crate) fn name_uniquely(trackers: &mut [ProbeTracker]) {
    let mut targets: Vec<String> = Vec::new();
    for tracker in trackers {
        let target = tracker.probe.target.to_string();
        tracker.report.name = match targets.iter().filter(|earlier| **earlier == target).count() {
            0 => target.clone(),
            earlier => format!("{target} ({})", earlier + 1),
        };
        targets.push(target);
    }
}

#[cfg(test)]
mod tests;
