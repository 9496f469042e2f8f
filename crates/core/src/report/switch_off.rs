//! Whether a resource could do without one node now. `drain` asks the primary, because its view of the votes decides.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::redundancy::{ProblemKind, redundancy};
use super::replication;
use crate::config::ReplicationMode;
use crate::lease::two_node::is_pair;
use crate::replication::CopyState;
use crate::resource::Supervisor;
use crate::time::Instant;

/// Why the resource would suffer if `node` were shut down now.
pub(crate) fn why_needed(now: Instant, supervisor: &Supervisor, node: &str) -> Option<String> {
    let (settings, me) = (supervisor.settings(), supervisor.inbound().me());
    if supervisor.is_stopped() {
        return None;
    }
    let Some(found) = redundancy(now, supervisor).filter(|_| supervisor.runs_here() && me != node) else {
        return Some(format!("it is not running on another node: hastmonctl explain {}", settings.name));
    };
    let quorum = supervisor.quorum()?;
    let votes = |voter: &str| {
        let refuses = found.problems.iter().any(|of| of.node == voter && of.what == ProblemKind::NoVote);
        !refuses && (voter == me || quorum.reply_of(voter).is_some())
    };
    let others = settings.nodes.iter().map(String::as_str).filter(|voter| *voter != node);
    let (left, missing): (Vec<_>, Vec<_>) = others.partition(|voter| votes(voter));
    // One of two nodes continues alone after the other has announced its shutdown.
    if left.len() <= settings.nodes.len() / 2 && !is_pair(settings.nodes.len()) {
        return Some(format!(
            "{me} would lose its quorum and stop it, because it gets no vote from {}",
            missing.join(" and ")
        ));
    }
    let copies = replication::collect(now, supervisor)?.copies;
    let has_replica =
        copies.iter().any(|copy| copy.node != node && copy.is_in_sync && copy.state == Some(CopyState::Streaming));
    (settings.replication.as_ref()?.mode == ReplicationMode::Strict && !has_replica)
        .then(|| "with `replication strict` all writes would wait, because no other replica is in sync".into())
}
