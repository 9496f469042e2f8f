//! Determines where a resource runs, including when no primary reports it to this node: either nowhere, or possibly on
//! a silent node. The result is derived from the votes and the peers' reports, and is used only for reporting.

use alloc::string::{String, ToString};

use crate::report::{redundancy, replication};
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::detail::StatusDetail;

/// Where the resource runs, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// The resource runs on the named node: this node, or a peer that reports it.
    Running(String),
    /// The named node is primary and connected, but does not report the resource as running.
    NotRunning(String, State),
    /// The resource was paused on the named node, where hastmon is now off. Whether it is still running is unknown.
    LeftPaused(String),
    /// The named node was the last holder of the lease and is silent.
    MayRun(String),
    /// The named node is silent, and may have won pinned votes that no reachable node has a record of.
    Unseen(String),
    /// Too few nodes are reachable to know the holder of the lease.
    Unknown,
    /// No other node holds the lease, and the resource is not running here.
    Nowhere,
}

impl Location {
    /// Whether the resource may be running on a node that this node cannot see.
    pub(crate) const fn is_uncertain(&self) -> bool {
        matches!(self, Self::LeftPaused(_) | Self::MayRun(_) | Self::Unseen(_) | Self::Unknown)
    }
}

/// Determines the location. `detail` must be complete except for its list of problems.
pub(crate) fn locate(now: Instant, supervisor: &Supervisor, detail: &StatusDetail) -> Location {
    if let Some(node) = &detail.runs_on {
        return Location::Running(node.clone());
    }
    let statuses = supervisor.inbound().peer_statuses(now, supervisor.settings());
    let live_status = |node: &str| statuses.get(node).filter(|status| status.silent_for.is_none());
    let primary = statuses.iter().find(|(_, status)| status.role == Role::Primary && status.silent_for.is_none());
    let down = primary.map(|(node, status)| Location::NotRunning((*node).to_string(), status.state));
    let holds_here = detail.lease_left.is_some() || detail.is_lease_pinned || detail.is_forced;
    if holds_here {
        return Location::Nowhere;
    }
    if supervisor.is_legacy() {
        return down.unwrap_or(Location::Nowhere);
    }
    if let Some(node) = detail.left_on() {
        return Location::LeftPaused(node.to_string());
    }
    let quorum = supervisor.quorum();
    let bound = detail.bound.as_ref().map(|(holder, _)| holder.as_str());
    // The only in-sync copy needs no renewals while votes are bound to it.
    let only_copy = replication::valid_set(supervisor).and_then(|set| match &set.members[..] {
        [only] => quorum?.replies().find_map(|(_, reply)| reply.bound.as_deref().filter(|to| *to == only.node)),
        _ => None,
    });
    let holders = bound.into_iter().chain(quorum.and_then(|quorum| quorum.renewed_by())).chain(only_copy);
    // A holder that is in contact reports its state itself.
    if let Some(holder) = holders.into_iter().find(|holder| *holder != detail.node && live_status(holder).is_none()) {
        return Location::MayRun(holder.to_string());
    }
    // An operator may have taken over on the other of two nodes, whatever the in-sync set here says.
    if supervisor.takeover_advice(now).is_some() {
        return Location::Unknown;
    }
    let needed = if redundancy::offline_peer(supervisor).is_some() { 1 } else { detail.needed };
    // Only a copy in the in-sync set is promoted, and only a primary changes that set.
    let are_members_heard = || {
        let is_heard = |node: &str| node == detail.node || live_status(node).is_some();
        let set = replication::valid_set(supervisor).filter(|set| !set.members.is_empty());
        set.is_some_and(|set| set.members.iter().all(|member| is_heard(&member.node)))
    };
    // A new cluster waits for its missing nodes, and has no primary yet.
    let unseen = replication::valid_set(supervisor).and(detail.unseen_primaries.first());
    match (detail.reachable, unseen) {
        (Some(in_reach), _) if in_reach < needed && !are_members_heard() => Location::Unknown,
        (_, Some(node)) => Location::Unseen(node.clone()),
        _ => down.unwrap_or(Location::Nowhere),
    }
}
