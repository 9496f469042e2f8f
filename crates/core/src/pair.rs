//! Two nodes have no majority without each other. Decides by the settings alone whether a resource is of that kind, and what follows for its times and
//! votes when one of the two can have the other one turned off.

use crate::config::{MAX_DURATION, Resource};
use crate::time::Duration;

/// Who would take over first fences first; each of the others waits for so many heartbeats more, and hears meanwhile that it is being done.
pub(crate) const STEP_BEATS: u32 = 2;

/// By how much the holder goes first, where two nodes do not hear each other: the other one is off before its own turn comes. They notice it up to two
/// heartbeats apart.
pub(crate) fn head_start(settings: &Resource) -> Duration {
    settings.fence_delay + settings.heartbeat_interval * STEP_BEATS
}

/// How long a lease lasts. Of two nodes the one that is left goes on while it has the other one fenced: that one cannot have the lease before this one is
/// fenced, however long it lasts.
pub(crate) fn lease_with_fencing(settings: &Resource) -> Duration {
    let longest = MAX_DURATION.saturating_sub(settings.last_budget()).max(settings.lease);
    if is_fenced_pair(settings) { (settings.lease + settings.fence_timeout).min(longest) } else { settings.lease }
}

/// There is no majority without the other node.
pub(crate) fn is_pair(nodes: usize) -> bool {
    nodes == 2
}

/// Two nodes are to become more.
pub(crate) fn outgrows_pair(before: usize, next: usize) -> bool {
    is_pair(before) && next > before
}

/// Two nodes, of which one can have the other turned off.
pub(crate) fn is_fenced_pair(settings: &Resource) -> bool {
    is_pair(settings.nodes.len()) && settings.fence.is_some()
}

/// A holder that is missing must be off before another node starts the resource: its votes are kept for it until then. Of two nodes that is so whatever the
/// file says, as the one that is left cannot win otherwise.
pub(crate) fn keeps_votes(settings: &Resource) -> bool {
    settings.fence_required || is_fenced_pair(settings)
}
