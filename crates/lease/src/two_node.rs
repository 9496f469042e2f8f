//! Rules for two-node clusters, in which neither node has a quorum without the other. From the configuration alone,
//! this module decides whether a resource has two nodes, and how its lease and votes change if one node can fence the
//! other.

use hastmon_config::time::Duration;
use hastmon_config::{MAX_DURATION, PairMode, Resource};

/// The delay between the fencing attempts of successive nodes, in heartbeats. The node that would take over first
/// fences first, and the others learn in the meantime that fencing is in progress.
pub const FENCE_STAGGER_BEATS: u32 = 2;

/// With `allow_address_on_both`: the longest time between two attempts to reach a missing peer. A standby whose attempt
/// is refused waits as long again for the primary's daemon to be restarted.
pub const PEER_RETRY_TIME: Duration = Duration::from_millis(200);
/// With `allow_address_on_both`: how long a worker keeps the addresses after the death of its daemon. The standby has
/// them by then.
pub const ORPHANED_ADDRESS_TIME: Duration = PEER_RETRY_TIME.saturating_mul(3);

/// How much earlier the holder fences its peer when two nodes lose contact, so that the peer is off before its own
/// attempt is due. The two nodes may notice the loss up to two heartbeats apart.
pub fn head_start(settings: &Resource) -> Duration {
    settings.fence_delay + settings.heartbeat_interval * FENCE_STAGGER_BEATS
}

/// The lease time. With two nodes and a fence script it includes `fence_timeout`, so that the holder keeps running
/// while it fences its peer. The peer cannot get the lease without fencing the holder, however long the lease is.
pub(crate) fn lease_with_fencing(settings: &Resource) -> Duration {
    let longest = MAX_DURATION.saturating_sub(settings.stop_budget()).max(settings.lease);
    if is_fenced_pair(settings) { (settings.lease + settings.fence_timeout).min(longest) } else { settings.lease }
}

/// Whether there are exactly two nodes, so that neither has a quorum without the other.
pub fn is_pair(nodes: usize) -> bool {
    nodes == 2
}

/// Whether a membership change goes from two nodes to more.
pub fn outgrows_pair(before: usize, next: usize) -> bool {
    is_pair(before) && next > before
}

/// Whether the resource has two nodes and a fence script.
pub fn is_fenced_pair(settings: &Resource) -> bool {
    is_pair(settings.nodes.len()) && settings.fence.is_some()
}

/// Whether voters pin the votes that they give, so that a missing holder must be fenced before another node starts the
/// resource. Two nodes with a fence script always do, whatever `fence_required` says, because the remaining node cannot
/// win without fencing anyway. With `primary_needs_peer off`, the pin lets the holder continue alone.
pub fn pins_votes(settings: &Resource) -> bool {
    settings.fence_required || is_fenced_pair(settings) || settings.pair_mode() == Some(PairMode::PrimaryContinues)
}
