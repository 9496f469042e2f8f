//! Describes the health probes of a resource on all nodes, for `status` and `explain`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;
use hastmon_replica::message::Message;

use crate::config::CheckFailure;
use crate::health::{ProbeKind, ProbeReport, ProbeState};
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::detail::StatusDetail;

/// The probes of this node and of the nodes that it reaches, checks first, with the nodes in the configured order.
pub(super) fn collect(supervisor: &Supervisor) -> Vec<(String, ProbeReport)> {
    let mut all = Vec::new();
    for node in &supervisor.settings().nodes {
        if node == supervisor.inbound().me() {
            all.extend(supervisor.health().probes().map(|(report, _)| (node.clone(), report.clone())));
        } else if let Some(reply) = supervisor.quorum().and_then(|quorum| quorum.reply_of(node)) {
            all.extend(reply.readiness.probes.iter().map(|report| (node.clone(), report.clone())));
        }
    }
    all.sort_by_key(|(_, report)| report.kind != ProbeKind::Check);
    all
}

/// The failing probes of the primary. A standby's unmet requirement is already reported as why it cannot take over.
pub(super) fn problems(detail: &StatusDetail) -> Vec<Finding> {
    let problem = |(node, report): &(String, ProbeReport)| {
        let primary = detail.nodes.iter().find(|known| known.node == *node && known.role == Some(Role::Primary))?;
        let is_check = report.kind == ProbeKind::Check;
        let finding = |is_critical, more: Option<Message>| {
            let detail = Message::join(report.error.clone().into_iter().chain(more)).unwrap_or_default();
            Some(Finding::new(CauseName::CheckFails, is_critical, super::brief::probe(node, report)).because(detail))
        };
        match report.state {
            ProbeState::Failing => finding(is_check, None),
            // The resource keeps its state while its unit is restarted.
            ProbeState::Pending if is_check && report.last_attempt_failed && primary.state == Some(State::Run) => {
                finding(false, Some("the service may still be starting".into()))
            }
            ProbeState::Pending | ProbeState::Passing => None,
        }
    };
    detail.probes.iter().filter_map(problem).collect()
}

/// The sentences of `explain`: each probe's state, and what a failure leads to. `is_brief` leaves that out while all pass.
pub(super) fn explain(now: Instant, supervisor: &Supervisor, detail: &StatusDetail, is_brief: bool) -> Vec<String> {
    let describe = |(node, report): &(String, ProbeReport)| format!("{} {}.", report.kind, report.describe(node));
    let mut sentences: Vec<String> = detail.probes.iter().map(describe).collect();
    let settings = supervisor.settings();
    let shows_rules = !is_brief || detail.probes.iter().any(|(_, report)| report.state == ProbeState::Failing);
    if shows_rules && !settings.checks.is_empty() {
        sentences.push(check_policy(settings.on_check_failure).to_string());
    }
    if shows_rules && !settings.requirements.is_empty() {
        let policy = "A primary that fails a requirement hands over to a node that passes. If no node passes, the resource stays where it is.";
        sentences.push(policy.to_string());
    }
    let replies = supervisor.quorum().into_iter().flat_map(|quorum| quorum.replies());
    let others = replies.filter(|(_, reply)| reply.readiness.check_failed).map(|(node, _)| node);
    let failed: Vec<&str> =
        supervisor.health().has_check_failed(now).then_some(&*detail.node).into_iter().chain(others).collect();
    if !failed.is_empty() {
        sentences.push(format!(
            "A check has failed recently on {}, so a failing check does not move the resource there. A switchover or a failed host still does.",
            failed.join(" and ")
        ));
    }
    sentences.extend(supervisor.health().move_delayed_until(now, &supervisor.facts()).map(|until| {
        format!(
            "The failure follows the resource from node to node, so the next move waits for {} s. Look for an overload. To move now: hastmonctl switchover {}",
            until.since(now).as_secs().max(1),
            settings.name
        )
    }));
    let restart = supervisor.health().next_restart_in(now, &supervisor.facts()).map(|left| left.as_secs().max(1));
    sentences
        .extend(restart.map(|seconds| format!("The next restart in place is in {seconds} s, unless the checks pass.")));
    sentences
}

const fn check_policy(policy: CheckFailure) -> &'static str {
    match policy {
        CheckFailure::Move => "When a check fails, the resource moves to a ready node, or else restarts in place.",
        CheckFailure::Restart => {
            "When a check fails, the resource restarts in place. If the check fails again, it moves to a ready node."
        }
        CheckFailure::Log => "A failing check is only reported (on_check_failure log).",
    }
}
