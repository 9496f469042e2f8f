//! Describes the failed checks of a server: whether it serves clients, would start again, and archives its WAL. Also
//! describes the findings of the comparison of the hosts.

use alloc::vec::Vec;

use super::brief;
use crate::cause::CauseName;
use crate::reason::message::{Message, public};
use crate::replication::{Check, CopyState, FailedCheck, describe_finding};
use crate::resource::Supervisor;
use crate::types::Role;
use crate::wire::detail::{StatusDetail, StatusProblem};

/// Leaves room on a screen for other problems. `check` lists more.
const MAX_LEFT_BEHIND: usize = 5;

/// The files, accounts, sockets and jobs of the service that would not move with it.
pub(super) fn left_behind(supervisor: &Supervisor) -> Vec<StatusProblem> {
    if supervisor.role() != Role::Primary {
        return Vec::new();
    }
    let (all, mut problems) = (&supervisor.inbound().left_behind, Vec::new());
    for (subject, text) in all.iter().take(MAX_LEFT_BEHIND) {
        let brief = public!("a move may fail or lose data: {subject}");
        // The message may name accounts, and the files of users.
        let text = Message::new(text.as_str(), brief.as_str());
        problems.push(StatusProblem::new(CauseName::LeftBehind, false, text).briefly(brief));
    }
    if let more @ 1.. = all.len().saturating_sub(MAX_LEFT_BEHIND) {
        problems.push(StatusProblem::new(
            CauseName::LeftBehind,
            false,
            public!("{more} more would stay behind in a move"),
        ));
    }
    problems
}

/// The first finding that clients notice, and the number of the others.
pub(super) fn of_clients(node: &str, is_primary: bool, findings: &[FailedCheck]) -> Option<Message> {
    let mut all = findings.iter().filter(|finding| finding.check.affects_clients());
    let first = describe_finding(node, is_primary, all.next()?);
    Some(match all.count() {
        0 => first,
        more => first + public!(" (and {more} more)"),
    })
}

/// The brief form of [`of_clients`].
pub(super) fn brief_of_clients(node: &str, findings: &[FailedCheck]) -> Option<Message> {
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
