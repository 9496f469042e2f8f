//! Describes the failed checks of a server: whether it serves clients, would start again, and archives its WAL.

use alloc::vec::Vec;

use super::brief;
use crate::cause::CauseName;
use crate::reason::message::{Message, public};
use crate::replication::{Check, CopyState, Finding, describe_finding};
use crate::wire::detail::{StatusDetail, StatusProblem};

/// The first finding that clients notice, and the number of the others.
pub(super) fn of_clients(node: &str, is_primary: bool, findings: &[Finding]) -> Option<Message> {
    let mut all = findings.iter().filter(|finding| finding.check.affects_clients());
    let first = describe_finding(node, is_primary, all.next()?);
    Some(match all.count() {
        0 => first,
        more => first + public!(" (and {more} more)"),
    })
}

/// The brief form of [`of_clients`].
pub(super) fn brief_of_clients(node: &str, findings: &[Finding]) -> Option<Message> {
    findings.iter().find(|it| it.check.affects_clients()).map(|it| brief::finding(node, it.check))
}

/// The findings of all copies, except those that the verdict on a standby has.
pub(super) fn problems(detail: &StatusDetail) -> Vec<StatusProblem> {
    let mut problems = Vec::new();
    for copy in detail.replication.iter().flat_map(|data| &data.copies) {
        let is_primary = copy.state == Some(CopyState::Writable);
        let has_verdict = detail.standbys.iter().any(|verdict| verdict.node == copy.node);
        if !has_verdict {
            // A missing library breaks only the queries that use its extension.
            let is_severe =
                is_primary && copy.findings.iter().any(|it| it.check.affects_clients() && it.check != Check::Library);
            let text = of_clients(&copy.node, is_primary, &copy.findings);
            let brief = brief_of_clients(&copy.node, &copy.findings);
            problems.extend(text.map(|text| StatusProblem {
                brief,
                ..StatusProblem::new(CauseName::ServerCheckFails, is_severe, text)
            }));
        }
        for check in [Check::Start, Check::Archive, Check::Unknown] {
            let first = copy.findings.iter().find(|it| it.check == check && !(has_verdict && check == Check::Unknown));
            let text = first.map(|it| describe_finding(&copy.node, is_primary, it));
            problems.extend(text.map(|text| {
                StatusProblem::new(CauseName::ServerCheckFails, false, text).briefly(brief::finding(&copy.node, check))
            }));
        }
    }
    problems
}
