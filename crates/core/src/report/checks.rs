//! The findings of the servers' checks, and of those that the daemon repeats by itself.

use alloc::vec::Vec;

use hastmon_replica::finding::{Finding, Relation, Source};
use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::replication::{Check, CopyState, FailedCheck, describe_finding};
use crate::resource::Supervisor;
use crate::types::Role;
use crate::wire::detail::StatusDetail;

/// The findings of the periodic checks that no peer learns of.
pub(super) fn local(supervisor: &Supervisor) -> Vec<Finding> {
    let mut all = Vec::new();
    for (source, findings) in &supervisor.inbound().findings {
        let is_current = match source {
            Source::NextStart => false,
            Source::FenceAgent(node) => supervisor.settings().fence_agent(node).is_some(),
            Source::Images(_) => supervisor.role() != Role::Witness,
            Source::Hosts(_) => supervisor.role() == Role::Primary,
        };
        if is_current {
            all.extend(findings.iter().map(|finding| Finding { relation: Relation::Local, ..finding.clone() }));
        }
    }
    all
}

/// The first finding that clients notice, and the number of the others.
pub(super) fn of_clients(node: &str, is_primary: bool, findings: &[FailedCheck]) -> Option<Message> {
    let mut all = findings.iter().filter(|finding| finding.check.affects_clients());
    let first = describe_finding(node, is_primary, all.next()?);
    Some(first + and_more(all.count()))
}

fn and_more(count: usize) -> Message {
    if count == 0 { Message::default() } else { public!(" (and {count} more)") }
}

/// The brief form of [`of_clients`].
pub(super) fn brief_of_clients(node: &str, findings: &[FailedCheck]) -> Option<Message> {
    findings.iter().find(|it| it.check.affects_clients()).map(|it| it.summary(node))
}

/// The findings of all copies, except those that the verdict on a standby has.
pub(super) fn of_servers(detail: &StatusDetail) -> Vec<Finding> {
    let mut problems = Vec::new();
    for copy in detail.replication.iter().flat_map(|data| &data.copies) {
        let is_primary = copy.state == Some(CopyState::Writable);
        let has_verdict = detail.standbys.iter().any(|verdict| verdict.node == copy.node);
        if !has_verdict {
            // A missing library breaks only the queries that use its extension.
            let is_severe =
                is_primary && copy.findings.iter().any(|it| it.check.affects_clients() && it.check != Check::Library);
            let mut failed = copy.findings.iter().filter(|it| it.check.affects_clients());
            if let Some(first) = failed.next() {
                let finding = first.finding(&copy.node, is_severe);
                let detail = finding.detail.clone() + and_more(failed.count());
                problems.push(finding.because(detail));
            }
        }
        for check in [Check::Start, Check::Archive, Check::Unknown] {
            let first = copy.findings.iter().find(|it| it.check == check && !(has_verdict && check == Check::Unknown));
            problems.extend(first.map(|it| it.finding(&copy.node, false)));
        }
    }
    problems
}
