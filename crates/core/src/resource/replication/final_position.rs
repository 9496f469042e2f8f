//! Asynchronous replication: a new holder waits for the last writes of the previous primary, and reports those that
//! have not arrived.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use hastmon_replica::{Diagnosis, human_bytes};

use super::member::{Obstacle, is_admitted};
use super::promotion::FINAL_POSITION_WAIT;
use super::{Facts, Replicas};
use crate::event::{Event, RoleReason};
use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyState, DiskFault, Report};
use crate::resource::Context;
use crate::time::Duration;
use crate::types::Role;

/// A node that has released the lease and is known to have more data gets this long to reconnect in its new role.
const RECONNECT_WAIT: Duration = Duration::from_secs(5);
/// Asynchronous replication: a holder waits this long for a node that has more data but is not ready to take over.
const MORE_DATA_WAIT: Duration = Duration::from_secs(30);

/// Writes that another member is known to have, and that the promoted copy lacks.
#[derive(Debug)]
pub(super) struct Loss {
    node: String,
    /// Unknown for directories.
    bytes: Option<u64>,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.node;
        let Some(amount) = self.bytes.map(human_bytes) else {
            return write!(
                f,
                "the last changes of files on {node} have not arrived; they are set aside there when {node} returns"
            );
        };
        write!(
            f,
            "at least {amount} of writes on {node} were lost in the takeover; to recover them, copy the data on {node} before it rejoins"
        )
    }
}

impl Replicas {
    /// Measures the loss until the copy is promoted, and logs it then. The warning lasts while the other node is away.
    /// `own` answers the present goal.
    pub(super) fn check_loss(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, own: &Report) -> Option<()> {
        let lead = self.lead.as_ref()?;
        if lead.was_writable {
            let node = &lead.loss.as_ref()?.node;
            let is_back = self.recent_status(facts, node).is_some_and(|status| !status.is_departing);
            if is_back || !facts.settings.nodes.contains(node) {
                self.lead.as_mut()?.loss = None;
            }
        } else if own.state == CopyState::Writable {
            cx.event(facts.settings, Event::WritesLost { what: lead.loss.as_ref()?.to_string() });
        } else if !facts.is_starting_or_stopping {
            self.lead.as_mut()?.loss = self.known_loss(facts, own).or_else(|| self.known_loss_beside(facts));
        }
        Some(())
    }

    fn known_loss(&self, facts: &Facts<'_>, own: &Report) -> Option<Loss> {
        let (set, own) = (facts.in_sync.newest().filter(|set| !set.is_synchronous && !own.is_busy)?, own.position?);
        let offsets = set.members.iter().filter_map(|member| Some((self.reported_offset(facts, member)?, member)));
        let (offset, member) = offsets.max()?;
        (offset > own.offset).then(|| Loss {
            node: member.node.clone(),
            bytes: (!facts.has_only_files()).then_some(offset - own.offset),
        })
    }

    fn known_loss_beside(&self, facts: &Facts<'_>) -> Option<Loss> {
        let (own, (_, node)) = (self.files.beside.report()?, self.last_leader.as_ref()?);
        let theirs = self.status_within(facts, node, Duration::MAX)?.of_files()?;
        (theirs.position() > own.position).then(|| Loss { node: node.clone(), bytes: None })
    }

    /// The detail of this node's copy for `status`, where that of a writable copy is a warning.
    pub(super) fn detail_with_loss(&self, own: &Report) -> Option<Diagnosis> {
        let loss = self.lead.as_ref().filter(|lead| lead.was_writable).and_then(|lead| lead.loss.as_ref());
        match (loss, &own.detail) {
            (Some(loss), Some(detail)) => {
                Some(Diagnosis::new(format!("{}; {loss}", detail.text), detail.remedies.clone()))
            }
            (Some(loss), None) => Some(loss.to_string().into()),
            (None, detail) => detail.clone(),
        }
    }

    /// Notes a primary that is silent during a pause. Its pinned votes let it write on, while the floor stands still.
    pub(in crate::resource) fn check_paused_primary(&mut self, facts: &Facts<'_>) {
        let is_silent =
            |node: &str| node != facts.me && self.status_within(facts, node, facts.settings.lease).is_none();
        let lost = facts.supported_primary.filter(|_| facts.is_paused).or(self.lost_in_pause.as_deref());
        let has_primary = self.lead.is_some() || self.leader(facts).is_some();
        self.lost_in_pause = lost.filter(|node| is_silent(node) && !has_primary).map(String::from);
    }

    /// Asynchronous replication: a holder is not promoted while a reachable member has more data. A switchover therefore
    /// loses nothing: if the target cannot get the rest, the resource returns to the old primary.
    pub(super) fn check_final_position(&self, facts: &Facts<'_>, set: &InSyncSet) -> Result<(), Obstacle> {
        if let Some(node) = &self.lost_in_pause {
            return Err(Obstacle::Unfit(format!(
                "its copy of the data is not known to be within max_lag, because {node} was out of contact during the pause"
            )));
        }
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
            // The files on a failed disk have had their last round, and the rest of them may be damaged.
            let has_lost_files = report.files.is_some() && report.disk.is_some_and(DiskFault::is_failure);
            if report.disk == Some(DiskFault::Hung) || has_lost_files {
                continue;
            }
            // A departing primary has waited for this node before its release, and will not take the resource back.
            if status.is_departing && waited >= FINAL_POSITION_WAIT {
                continue;
            }
            // A primary that was suspended in a slow command has all writes of its generation, whatever its last position.
            let is_same_generation = report.position.map(|at| at.generation) == own.map(|at| at.generation);
            if self.is_busy() && is_same_generation {
                continue;
            }
            let may_have_more = report.is_busy && is_same_generation && is_released && waited < RECONNECT_WAIT;
            let has_more = (report.position > own || may_have_more) && report.state != CopyState::Failed;
            if has_more && waited >= FINAL_POSITION_WAIT && facts.is_eligible_node(node) {
                let has = if report.position > own { "has" } else { "may have" };
                return Err(Obstacle::Unfit(format!("{node} {has} writes that did not reach this node")));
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
