//! Where a resource runs when no primary says to this node that it does: nowhere, or who may run it unheard. Says what the votes and the other nodes
//! say; decides nothing about it.

use alloc::string::{String, ToString};

use crate::supervisor::Supervisor;
use crate::time::Instant;
use crate::told::reserve;
use crate::types::{Role, State};
use crate::wire::detail::Detail;

/// What is known of it here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    /// It runs there: this node does, or that one says so.
    Runs(String),
    /// That node is primary and connected, and does not say that it runs there.
    Down(String, State),
    /// It was paused there, and hastmon is off now: nobody can tell whether it still runs.
    Left(String),
    /// That node had the lease last, and is not heard.
    MayRun(String),
    /// Too few nodes are in reach to know who has the lease.
    Unknown,
    /// No node has the lease.
    Nowhere,
}

impl Whereabouts {
    /// Whether it may run where this node does not see it.
    pub(crate) const fn is_unsure(&self) -> bool {
        matches!(self, Self::Left(_) | Self::MayRun(_) | Self::Unknown)
    }
}

/// What is known here. `detail`: with all but the troubles.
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
    // One that is heard says itself what it does.
    if let Some(holder) = holders.into_iter().find(|holder| *holder != detail.node && heard(holder).is_none()) {
        return Whereabouts::MayRun(holder.to_string());
    }
    let needed = if reserve::off(supervisor).is_some() { 1 } else { detail.needed };
    match detail.in_reach {
        Some(in_reach) if in_reach < needed => Whereabouts::Unknown,
        _ => down.unwrap_or(Whereabouts::Nowhere),
    }
}
