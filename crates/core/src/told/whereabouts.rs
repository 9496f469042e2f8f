//! Determines where a resource runs, including when no primary reports it to this node: either nowhere, or possibly on
//! a silent node. The result is derived from the votes and the peers' reports, and is used only for reporting.

use alloc::string::{String, ToString};

use crate::supervisor::Supervisor;
use crate::time::Instant;
use crate::told::reserve;
use crate::types::{Role, State};
use crate::wire::detail::Detail;

/// Where the resource runs, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    /// The resource runs on the named node: this node, or a peer that reports it.
    Runs(String),
    /// The named node is primary and connected, but does not report the resource as running.
    Down(String, State),
    /// The resource was paused on the named node, where hastmon is now off. Whether it is still running is unknown.
    Left(String),
    /// The named node was the last holder of the lease and is silent.
    MayRun(String),
    /// Too few nodes are reachable to know the holder of the lease.
    Unknown,
    /// No other node holds the lease, and the resource is not running here.
    Nowhere,
}

impl Whereabouts {
    /// Whether the resource may be running on a node that this node cannot see.
    pub(crate) const fn is_unsure(&self) -> bool {
        matches!(self, Self::Left(_) | Self::MayRun(_) | Self::Unknown)
    }
}

/// Determines the location. `detail` must be complete except for its list of problems.
pub(crate) fn whereabouts(now: Instant, supervisor: &Supervisor, detail: &Detail) -> Whereabouts {
    if let Some(node) = &detail.runs_on {
        return Whereabouts::Runs(node.clone());
    }
    let words = supervisor.peers().words(now, supervisor.settings());
    let heard = |node: &str| words.get(node).filter(|word| word.silent_for.is_none());
    let primary = words.iter().find(|(_, word)| word.role == Role::Primary && word.silent_for.is_none());
    let down = primary.map(|(node, word)| Whereabouts::Down((*node).to_string(), word.state));
    let holds_here = detail.lease_left.is_some() || detail.is_kept || detail.is_forced;
    if holds_here {
        return Whereabouts::Nowhere;
    }
    if supervisor.is_legacy() {
        return down.unwrap_or(Whereabouts::Nowhere);
    }
    if let Some(node) = detail.left_on() {
        return Whereabouts::Left(node.to_string());
    }
    let lease = supervisor.members();
    let bound = detail.bound.as_ref().map(|(holder, _)| holder.as_str());
    let holders = bound.into_iter().chain(lease.and_then(|lease| lease.renewed_by()));
    // A holder that is in contact reports its state itself.
    if let Some(holder) = holders.into_iter().find(|holder| *holder != detail.node && heard(holder).is_none()) {
        return Whereabouts::MayRun(holder.to_string());
    }
    let needed = if reserve::off(supervisor).is_some() { 1 } else { detail.needed };
    match detail.in_reach {
        Some(in_reach) if in_reach < needed => Whereabouts::Unknown,
        _ => down.unwrap_or(Whereabouts::Nowhere),
    }
}
