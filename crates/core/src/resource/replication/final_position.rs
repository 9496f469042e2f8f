//! Asynchronous replication: a new holder waits for the last writes of the previous primary.

use alloc::format;

use super::promotion::{FINAL_POSITION_WAIT, Obstacle, is_admitted};
use super::{Facts, Replicas};
use crate::event::RoleReason;
use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyState, DiskFault};
use crate::time::Duration;
use crate::types::Role;

/// A node that has released the lease and is known to have more data gets this long to reconnect in its new role.
const RECONNECT_WAIT: Duration = Duration::from_secs(5);
/// Asynchronous replication: a holder waits this long for a node that has more data but is not ready to take over.
const MORE_DATA_WAIT: Duration = Duration::from_secs(30);

impl Replicas {
    /// Asynchronous replication: a holder is not promoted while a reachable member has more data. A switchover therefore
    /// loses nothing: if the target cannot get the rest, the resource returns to the old primary.
    pub(super) fn check_final_position(&self, facts: &Facts<'_>, set: &InSyncSet) -> Result<(), Obstacle> {
        let Some((since, reason)) = facts.since.filter(|_| facts.role == Role::Primary && facts.holds_lease) else {
            return Ok(());
        };
        let (own, waited) = (self.report().and_then(|report| report.position), facts.now.since(*since));
        // A node that has released the lease is alive, but both nodes change roles and must reconnect.
        let is_released = matches!(reason, RoleReason::LeaseReleased);
        for node in facts.settings.data_nodes() {
            let older = || self.status_within(facts, node, Duration::MAX).filter(|_| is_released);
            let Some(status) = self.recent_status(facts, node).or_else(older) else { continue };
            let Some(report) = status.report.as_ref().filter(|report| is_admitted(set, node, report)) else { continue };
            // A server on a hung disk sends nothing more, and its last report may still say that it is writable.
            if report.disk == Some(DiskFault::Hung) {
                continue;
            }
            let has_more = report.position > own && report.state != CopyState::Failed;
            if has_more && waited >= FINAL_POSITION_WAIT && facts.is_eligible_node(node) {
                return Err(Obstacle::Unfit(format!("{node} has writes that did not reach this node")));
            }
            let grace = if is_released && has_more { RECONNECT_WAIT } else { FINAL_POSITION_WAIT };
            let is_reached = waited < grace || facts.quorum().is_some_and(|quorum| quorum.is_connected(node));
            if (has_more || report.state == CopyState::Writable) && is_reached && waited < MORE_DATA_WAIT {
                return Err(Obstacle::Pending(format!("the last writes of {node} have not arrived yet")));
            }
        }
        Ok(())
    }
}
