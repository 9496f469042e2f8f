//! Describes the copies of a resource's directories, as far as they differ from those of a database.

use alloc::string::ToString as _;

use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyDetail, CopyState, Position, ReplicaStatus, Report};

/// Whether a node's directories allow its promotion.
pub(super) fn are_current(status: &ReplicaStatus, set: Option<&InSyncSet>) -> bool {
    let floor = set.map(|set| set.files_floor).filter(|floor| *floor != Position::default());
    // The status may be older than this node's floor, so a node that knows its lag is judged by its own.
    let has_lag = status.of_files().is_some_and(|files| files.lag_time.is_some());
    let floor = floor.map(|floor| status.set.as_ref().filter(|_| has_lag).map_or(floor, |set| set.files_floor));
    status.of_files().and_then(|files| files.report.as_ref()).is_some_and(|report| match report.state {
        CopyState::Writable => true,
        state => state.is_promotable() && !report.is_partial() && floor.is_some() && report.position >= floor,
    })
}

/// The directories beside the database on one node.
pub(super) fn beside(database: &CopyDetail, status: Option<&ReplicaStatus>, set: Option<&InSyncSet>) -> CopyDetail {
    let unheard = CopyDetail {
        node: database.node.clone(),
        is_replica_only: database.is_replica_only,
        has_files: true,
        ..CopyDetail::default()
    };
    let Some(files @ ReplicaStatus { report: Some(report), .. }) = status.and_then(ReplicaStatus::of_files) else {
        return unheard;
    };
    CopyDetail {
        state: Some(report.state),
        detail: report.detail.clone(),
        warnings: report.warnings.clone(),
        is_in_sync: status.is_some_and(|status| are_current(status, set)),
        lag_time: files.lag_time,
        needs_operator: files.needs_operator,
        kept: report.kept.clone(),
        disk: report.disk,
        progress: report.progress,
        ..unheard
    }
}

/// Why the directories of a standby do not follow the primary.
pub(super) fn why_detached(files: &Report) -> Option<Message> {
    let head = match files.state {
        CopyState::Streaming | CopyState::Writable => return None,
        CopyState::Preparing => public!("its files are being copied: "),
        state => public!("it does not receive the files ({state}): "),
    };
    Some(head + files.summary().unwrap_or_else(|| "it is connecting".to_string()))
}
