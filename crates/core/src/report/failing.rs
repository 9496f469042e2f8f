//! Describes a service that does not start or does not stay up, and names the part that fails.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;
use hastmon_replica::message::Message;
use hastmon_replica::public;

use super::brief;
use crate::config::Part;
use crate::config::part_output::quoted_part;
use crate::health::{ProbeKind, ProbeState};
use crate::hooks::Hook;
use crate::hooks::failures::Failure;
use crate::readiness::NoFailover;
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::Role;
use crate::wire::detail::StatusDetail;

/// If the resource is not running anywhere, returns the nodes on which `start` failed, each with its error.
pub(super) fn starts(now: Instant, supervisor: &Supervisor, detail: &StatusDetail) -> Vec<(String, Message)> {
    if detail.runs_on.is_some() || supervisor.role() == Role::Init {
        return Vec::new();
    }
    let here = supervisor.failures(now).filter(|failure| failure.hook == Hook::Start);
    let here = here.map(|failure| (detail.node.clone(), failure.with_last_line(supervisor.program())));
    let others = supervisor.quorum().into_iter().flat_map(|quorum| quorum.readiness());
    let others = others.filter_map(|(node, readiness)| {
        let why = readiness.takeover.filter(|why| why.kind == NoFailover::StartsFailed)?;
        let reason = if why.detail.is_empty() { "start failed".into() } else { why.detail };
        Some((node.to_string(), reason))
    });
    here.chain(others).collect()
}

/// Names the part that `error` quotes, with all nodes on which it does not start.
pub(super) fn start_brief(now: Instant, supervisor: &Supervisor, error: &str, starts: &[(String, Message)]) -> Message {
    let program = supervisor.program();
    // A start that has timed out quotes no part. It was waiting for the first one that does not run.
    let status = supervisor.failures(now).find(|failure| failure.hook == Hook::Status);
    let awaited = status.and_then(|status| status.failed_part(program));
    let part_in = |text: &str| brief::name_of(quoted_part(program, text).or(awaited));
    let part = part_in(error);
    let same = starts.iter().filter(|(_, why)| part_in(why.as_str()) == part);
    let mut nodes: Vec<&str> = same.map(|(node, _)| node.as_str()).collect();
    nodes.sort_unstable();
    nodes.dedup();
    part + public!(" does not start on {}", nodes.join(", "))
}

/// The cause of a start that has failed with this `error`.
pub(super) fn name_of_start(supervisor: &Supervisor, error: &str) -> CauseName {
    match quoted_part(supervisor.program(), error) {
        Some(Part::Compose(_)) => CauseName::StackCannotStart,
        _ => CauseName::ServiceFails,
    }
}

/// The `status` in which this primary found that parts had exited, while that keeps the service down.
pub(super) fn exit<'a>(supervisor: &'a Supervisor, detail: &StatusDetail) -> Option<&'a Failure> {
    let failures = supervisor.role_machine().filter(|_| supervisor.role() == Role::Primary)?.failure_record();
    let has_lease = detail.lease_left.is_some() || detail.is_lease_pinned || detail.is_forced;
    let is_down = failures.awaits_restart && detail.runs_on.is_none() && detail.pause.is_none() && has_lease;
    failures.last_exit.as_ref().filter(|exit| !exit.parts.is_empty() && (is_down || detail.recent_exits.is_some()))
}

/// Reports an exit, or a crash loop. That is severe only while it lasts.
pub(super) fn exits(supervisor: &Supervisor, detail: &StatusDetail) -> Option<Finding> {
    let (machine, me) = (supervisor.role_machine()?, &detail.node);
    let last = machine.failure_record().last_exit.as_ref();
    let part = || brief::part(supervisor.program(), &last.map(ToString::to_string).unwrap_or_default());
    let error = exit(supervisor, detail).map(|exit| exit.message(supervisor.program()));
    let Some(times) = machine.crash_loop_exits() else {
        return Some(
            Finding::new(CauseName::ServiceFails, true, part() + public!(" has failed on {me}")).because(error?),
        );
    };
    let is_severe = detail.recent_exits.is_some();
    let what = if is_severe { "keeps exiting" } else { "runs again, but kept exiting" };
    let mut text = public!("{times} times in the last 10 minutes");
    if let Some(error) = error {
        text = text + "; " + error;
    }
    Some(Finding::new(CauseName::ServiceFails, is_severe, part() + public!(" {what} on {me}")).because(text))
}

/// Names the check that keeps this primary from running the resource. A restart clears the results of the checks.
pub(super) fn awaited_check(now: Instant, supervisor: &Supervisor) -> Option<Message> {
    let me = supervisor.inbound().me();
    let mut checks =
        supervisor.health().probes().map(|(report, _)| report).filter(|report| report.kind == ProbeKind::Check);
    match checks.find(|check| check.state != ProbeState::Passing && check.last_attempt_failed) {
        Some(check) => Some(brief::probe(me, check)),
        None => supervisor.health().has_check_failed(now).then(|| public!("a check has failed on {me}")),
    }
}

/// Whether the service is down after a failure, so that a start in progress is only another attempt.
pub(super) fn is_retrying(now: Instant, supervisor: &Supervisor, detail: &StatusDetail) -> bool {
    let has_failed_check =
        supervisor.role() == Role::Primary && detail.runs_on.is_none() && supervisor.health().has_check_failed(now);
    detail.recent_exits.is_some()
        || has_failed_check
        || exit(supervisor, detail).is_some()
        || !starts(now, supervisor, detail).is_empty()
}
