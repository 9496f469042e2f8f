//! The problems of a running resource that its parts report, on this node or on a peer.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::brief;
use crate::cause::CauseName;
use crate::config::Part;
use crate::config::part_output::quoted_part;
use crate::hooks::failures::{part_message, subject_of};
use crate::reason::message::{Message, public};
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::detail::StatusProblem;

/// One problem, with its node and its part.
pub(crate) struct PartProblem<'a> {
    node: &'a str,
    source: Source<'a>,
    /// The description, without the node.
    message: Message,
}

enum Source<'a> {
    /// A part on this node; `None` if it is no longer configured.
    OwnPart(Option<&'a Part>),
    /// This node does not reach the network of its floating address.
    Network,
    /// A peer. It sends all its problems as one text, which may quote this part.
    Peer { part: Option<&'a Part>, has_failed_stop: bool },
}

/// The problems of this node, and then those of the peers.
pub(crate) fn part_problems(now: Instant, supervisor: &Supervisor) -> Vec<PartProblem<'_>> {
    let (me, program, mut problems) = (supervisor.inbound().me(), supervisor.program(), Vec::new());
    for report in supervisor.part_warnings(now) {
        let source = Source::OwnPart(report.part_in(program));
        problems.push(PartProblem { node: me, source, message: part_message(program, report) });
    }
    if supervisor.role() == Role::Primary
        && let Some(fault) = supervisor.network_fault()
    {
        problems.push(PartProblem { node: me, source: Source::Network, message: Message::public(fault) });
    }
    let Some(quorum) = supervisor.quorum() else { return problems };
    for (node, reply) in quorum.replies() {
        let Some(message) = reply.readiness.trouble.clone() else { continue };
        let source =
            Source::Peer { part: quoted_part(program, &message), has_failed_stop: reply.state == State::Failed };
        problems.push(PartProblem { node, source, message });
    }
    problems
}

impl PartProblem<'_> {
    /// The full text. It names the node if that is a peer.
    pub(crate) fn text(&self) -> Message {
        match self.source {
            Source::Peer { .. } => public!("on {}: ", self.node) + self.message.clone(),
            Source::OwnPart(_) | Source::Network => self.message.clone(),
        }
    }

    /// Identifies the problem across a reload, whatever its text.
    pub(crate) fn subject(&self) -> Option<String> {
        match self.source {
            Source::OwnPart(part) => part.map(subject_of),
            Source::Network => Some("network".into()),
            Source::Peer { .. } => Some(format!("node {}", self.node)),
        }
    }

    /// The entry for the list of problems in `status`.
    pub(super) fn for_status(&self) -> StatusProblem {
        let node = self.node;
        let (name, brief) = match self.source {
            Source::Peer { has_failed_stop: true, .. } => (CauseName::StopFailed, brief::state(node, State::Failed)),
            Source::Network => {
                (CauseName::NetworkFault, public!("{node} is cut off from the network of the floating address"))
            }
            Source::OwnPart(part) | Source::Peer { part, .. } => {
                (CauseName::ServiceFails, brief::name_of(part) + public!(" has a problem on {node}"))
            }
        };
        StatusProblem::new(name, true, self.text()).briefly(brief)
    }
}
