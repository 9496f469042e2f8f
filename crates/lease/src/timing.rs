//! The times that follow from a resource's configuration. The state machines and the reports use the same formulas.
//!
//! This module computes maximum or approximate durations. It never waits.

use hastmon_config::Resource;
use hastmon_config::time::Duration;
use hastmon_config::types::Role;

use crate::two_node::{head_start, is_fenced_pair, lease_with_fencing};
use crate::{LeaseTerms, StopBudget, with_drift};

/// On a busy host, a renewal may be late by the heartbeat interval divided by this number.
const LATENESS_DIVISOR: u32 = 16;
/// The divisor for the larger tolerance of early complaints, which cannot cause a takeover yet. By then the witness has
/// sent a request of its own.
const EARLY_LATENESS_DIVISOR: u32 = 2;

/// The extra heartbeats for which a start slot is held, beyond the expected wait: one each for a round of votes, the
/// replacement of the worker and a `status`, and one for delays.
const START_SLOT_EXTRA_BEATS: u32 = 4;

/// The minimum silence before a takeover, in heartbeats, because a single heartbeat may be late.
const MIN_SILENT_BEATS: u32 = 2;

/// A node that cannot wait for TCP's retransmissions opens a new connection after the heartbeat interval divided by
/// this number.
pub const HURRY_DIVISOR: u32 = 8;

/// A lease that was last renewed this long ago is overdue: the next renewal has had half a heartbeat to be answered.
pub fn renewal_overdue_after(resource: &Resource) -> Duration {
    resource.heartbeat_interval * 3 / 2
}

/// The longest loss of the network that stops nothing. It may begin just before a renewal, and must end in time for one
/// more connection attempt and its handshake.
pub fn tolerated_blackout(resource: &Resource) -> Duration {
    let heartbeat = resource.heartbeat_interval;
    let limit = if resource.may_be_on_both() { silence_limit(resource) } else { resource.lease };
    limit.saturating_sub(heartbeat + heartbeat / HURRY_DIVISOR * 3 / 2)
}

/// The lease time and the stop budget of this resource.
pub fn terms(resource: &Resource) -> LeaseTerms {
    LeaseTerms {
        lease: lease_with_fencing(resource),
        budget: StopBudget { span: resource.stop_budget(), uses_kill: resource.promises_kill() },
    }
}

/// How long after the last sign of a primary a witness sends complaint number `count` (counted from 1). Only the
/// deciding complaint must come as early as possible. Earlier ones allow more time for a late heartbeat from a busy
/// host.
pub fn complaint_after(resource: &Resource, count: u32) -> Duration {
    let divisor = if count < complaints_needed(resource) { EARLY_LATENESS_DIVISOR } else { LATENESS_DIVISOR };
    resource.heartbeat_interval * count + resource.heartbeat_interval / divisor
}

/// How many complaints make a secondary take over. This applies among legacy nodes, and in lease mode to a secondary
/// that does not detect the loss of the primary itself.
pub const fn complaints_needed(resource: &Resource) -> u32 {
    resource.complaint_count.saturating_add(1)
}

/// How long a secondary must hear no primary before it takes over on its own. This is never longer than a primary
/// continues without replies.
pub fn silence_limit(resource: &Resource) -> Duration {
    if resource.may_be_on_both() {
        let heartbeat = resource.heartbeat_interval;
        return resource.lease.saturating_sub(heartbeat).max(heartbeat * MIN_SILENT_BEATS);
    }
    (resource.heartbeat_interval * resource.complaint_count.max(MIN_SILENT_BEATS)).min(resource.lease)
}

/// How long after its last renewal the votes of a primary that has lost power become free.
pub fn votes_free_after(resource: &Resource) -> Duration {
    if resource.may_be_on_both() { silence_limit(resource) } else { with_drift(terms(resource).hold()) }
}

/// The approximate time from the last sign of a primary that has lost power until another node begins to start the
/// resource.
pub fn failover_time(resource: &Resource) -> Duration {
    if is_fenced_pair(resource) {
        return with_drift(resource.lease) + head_start(resource);
    }
    silence_limit(resource).max(votes_free_after(resource))
}

/// With two nodes and a fence script: the shortest time from the exit of a daemon in this role until the peer fences
/// its host. This is much shorter than the lease, which also covers the run time of the fence script.
pub fn fenced_after(resource: &Resource, role: Role) -> Option<Duration> {
    let since_heard = if role == Role::Primary { failover_time(resource) } else { resource.lease };
    is_fenced_pair(resource).then(|| since_heard.saturating_sub(resource.heartbeat_interval))
}

/// How long a primary may hold its start slot. After that, other resources may start, whatever its `start` does.
pub fn start_slot_timeout(resource: &Resource) -> Duration {
    resource.start_timeout + resource.heartbeat_interval * START_SLOT_EXTRA_BEATS
}

/// How long a secondary may hold its start slot without winning the lease.
pub fn election_slot_timeout(resource: &Resource) -> Duration {
    votes_free_after(resource) + resource.heartbeat_interval * START_SLOT_EXTRA_BEATS
}
