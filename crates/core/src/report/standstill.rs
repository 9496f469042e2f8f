//! Recognizes a resource that stays down until a missing node or copy returns, or an operator takes over.

use super::best_copy::{Heard, heard_nodes};
use super::location::Location;
use super::redundancy::{lacks_quorum, votes_needed};
use super::replication::valid_set;
use crate::lease::in_sync::voter::{InSyncVoter, needs_set};
use crate::replication::{CopyDetail, CopyState, ReplicaStatus};
use crate::resource::Supervisor;
use crate::resource::failover::outlook::{FailoverOutlook, failover_outlook};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::detail::StatusDetail;

/// Why no reachable copy can be promoted.
pub(super) enum DataObstacle<'a> {
    /// The copies that are in sync are unreachable or have failed.
    NoMember,
    /// The copy on this node is stopped, and may be the best one.
    Stopped(&'a str),
    /// The records of the voters rule out every copy.
    NotElectable,
}

/// Whether this node cannot start the resource by itself for lack of votes or of an in-sync copy.
pub(super) fn needs_takeover(
    now: Instant,
    supervisor: &Supervisor,
    detail: &StatusDetail,
    location: &Location,
) -> bool {
    let holds_lease = detail.lease_left.is_some() || detail.is_lease_pinned || detail.is_forced;
    // An operator who has left the resource running expects the daemon to return.
    let may_be_well = matches!(location, Location::Running(_) | Location::LeftPaused(_));
    if may_be_well || holds_lease || supervisor.is_legacy() || supervisor.role() == Role::Witness {
        return false;
    }
    if supervisor.is_stopped() {
        return stop_needs_takeover(supervisor, detail);
    }
    let lacks_votes = match failover_outlook(now, supervisor) {
        Some(FailoverOutlook::TakesOver(_) | FailoverOutlook::Fencing(..)) => false,
        Some(FailoverOutlook::LacksVotes(_)) => true,
        _ => {
            let is_holder_away = detail.is_vote_pinned && location.is_uncertain();
            is_holder_away || lacks_quorum(supervisor, detail) || supervisor.takeover_advice(now).is_some()
        }
    };
    if lacks_votes && !detail.missing_nodes().is_empty() {
        return true;
    }
    let Some(own) = supervisor.replica_status(now) else { return false };
    let obstacle = data_obstacle(now, supervisor, detail, &heard_nodes(now, supervisor, &own));
    matches!(obstacle, Some(DataObstacle::NoMember | DataObstacle::NotElectable))
}

/// Whether only a takeover ends a stop or a task. `start` needs a quorum, and a task needs its own node.
pub(super) fn stop_needs_takeover(supervisor: &Supervisor, detail: &StatusDetail) -> bool {
    match detail.restrictions.maintenance() {
        Some((_, of)) if of.node != detail.node => detail.missing_nodes().contains(&of.node),
        _ => lacks_quorum(supervisor, detail),
    }
}

/// `None` if the resource runs, or one of the `heard` copies can start by itself.
pub(super) fn data_obstacle<'a>(
    now: Instant,
    supervisor: &Supervisor,
    detail: &StatusDetail,
    heard: &[Heard<'a>],
) -> Option<DataObstacle<'a>> {
    let copies = &detail.replication.as_ref().filter(|_| detail.runs_on.is_none())?.copies;
    let is_available =
        |copy: &CopyDetail| copy.is_in_sync && copy.state.is_some_and(|state| state != CopyState::Failed);
    if valid_set(supervisor).is_some() && !copies.iter().any(is_available) {
        return Some(DataObstacle::NoMember);
    }
    // A comparison of all copies names its own commands.
    let is_compared =
        heard.len() == supervisor.settings().nodes.len() && heard.iter().all(|(_, status)| status.set.is_none());
    if is_compared || heard.iter().any(|copy| may_start(now, supervisor, *copy, heard)) {
        return None;
    }
    let stopped = heard.iter().find(|(_, status)| status.state() == Some(CopyState::Down));
    Some(stopped.map_or(DataObstacle::NotElectable, |(node, _)| DataObstacle::Stopped(node)))
}

/// Whether the copy on a node is being started, or passes the checks of that node and of enough voters.
fn may_start(now: Instant, supervisor: &Supervisor, (node, status): Heard<'_>, heard: &[Heard<'_>]) -> bool {
    let is_next = status.is_chosen || status.is_fuller;
    if status.is_holder || status.is_forced || is_next || status.state() == Some(CopyState::Preparing) {
        return true;
    }
    let is_barred = if node == supervisor.inbound().me() {
        supervisor.copy_facts(now).bar.is_some()
    } else {
        let obstacle = supervisor.quorum().and_then(|quorum| quorum.why_no_failover(node));
        obstacle.is_some_and(|why| why.kind.is_about_data())
    };
    let (candidate, needs_set) = (status.as_candidate(node), needs_set(supervisor.settings()));
    let accepts = |voter: &ReplicaStatus| InSyncVoter::new(voter.set.clone()).judge(&candidate, needs_set).is_ok();
    let votes = heard.iter().filter(|(_, voter)| accepts(voter)).count();
    // Do not count on the assumed vote of a peer that is heard again.
    let voters = supervisor.settings().nodes.len();
    let needed = if heard.len() == voters { voters / 2 + 1 } else { votes_needed(supervisor) as usize };
    status.state().is_some_and(CopyState::is_promotable) && !is_barred && votes >= needed
}
