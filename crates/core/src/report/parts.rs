//! The findings that the parts of a running resource report, on this node or on a peer.

use alloc::format;
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Relation};
use hastmon_replica::message::Message;
use hastmon_replica::public;

use super::brief;
use crate::config::Part;
use crate::config::part_output::quoted_part;
use crate::hooks::failures::{part_message, subject_of};
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::{Role, State};

/// A stack that is starting, or that a backup has stopped in part, needs no administrator yet.
fn of_part(part: Option<&Part>, node: &str, is_starting: bool) -> Finding {
    let what = if is_starting { public!(" runs only in part on {node}") } else { public!(" has a problem on {node}") };
    Finding::new(CauseName::ServiceFails, !is_starting, brief::name_of(part) + what)
}

/// The findings of this node. The subject is empty for a part that is no longer configured.
pub(crate) fn own(now: Instant, supervisor: &Supervisor) -> Vec<Finding> {
    let (me, program, mut findings) = (supervisor.inbound().me(), supervisor.program(), Vec::new());
    for report in supervisor.part_warnings(now) {
        let part = report.part_in(program);
        let finding = of_part(part, me, report.is_starting).because(part_message(program, report));
        findings.push(Finding {
            subject: part.map(subject_of).unwrap_or_default(),
            relation: Relation::OfPart,
            ..finding
        });
    }
    if supervisor.role() == Role::Primary
        && let Some(fault) = supervisor.network_fault()
    {
        let summary = public!("{me} is cut off from the network of the floating address");
        let finding = Finding::new(CauseName::NetworkFault, true, summary).because(Message::public(fault));
        findings.push(Finding { subject: "network".into(), relation: Relation::OfPart, ..finding });
    }
    findings
}

/// The findings of the peers. Each sends all its problems as one text, which may quote a part.
pub(crate) fn of_peers(supervisor: &Supervisor) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, reply) in supervisor.quorum().into_iter().flat_map(|quorum| quorum.replies()) {
        let Some(message) = reply.readiness.trouble.clone() else { continue };
        let finding = match reply.state {
            State::Failed => Finding::new(CauseName::StopFailed, true, brief::state(node, State::Failed)),
            _ => of_part(quoted_part(supervisor.program(), &message), node, reply.readiness.is_stack_starting),
        };
        findings.push(Finding {
            subject: format!("node {node}"),
            relation: Relation::OfPart,
            ..finding.because(message)
        });
    }
    findings
}
