//! The fields that describe replicated data, in heartbeats, their replies, and status replies. Resources without
//! replication send none of them.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use super::nv::{Fields, List, nth};
use crate::config::{MAX_NODES, NodeName};
use crate::lease::in_sync::InSyncSet;
use crate::readiness::sanitize;
use crate::replication::{CopyDetail, CopyId, CopyState, Member, Position, ReplicaStatus, ReplicationDetail, Report};
use crate::time::Duration;

pub(super) fn with_status(list: List, status: &ReplicaStatus) -> List {
    let list = list
        .with_flag("replicated", true)
        .with_some(status.report.as_ref(), with_report)
        .with_some(status.set.as_ref(), with_set)
        .with_some(status.lag, |list, lag| list.with_u64("copy_lag", lag))
        .with_some(status.leads, |list, epoch| list.with_u64("copy_leads", epoch))
        .with_some(status.votes_for.as_ref(), |list, node| list.with_str("sync_vote", node))
        .with_flag("sync_read", status.has_read_record)
        .with_flag("sync_holder", status.is_holder)
        .with_flag("sync_settled", status.is_settled)
        .with_flag("sync_first", status.is_first_start)
        .with_flag("sync_alone", status.is_alone)
        .with_flag("copy_rebuild", status.wants_rebuild);
    status.removed.iter().enumerate().fold(list, |list, (at, (node, age))| {
        list.with_str(&nth("sync_removed", at), node).with_u64(&nth("sync_removed_ms", at), millis(*age))
    })
}

pub(super) fn status(list: &List) -> Option<Box<ReplicaStatus>> {
    let removed = |at| {
        let age = Duration::from_millis(list.u64(&nth("sync_removed_ms", at))?);
        Some((node(list, &nth("sync_removed", at))?, age))
    };
    list.flag("replicated").then(|| {
        Box::new(ReplicaStatus {
            report: report(list),
            lag: list.u64("copy_lag"),
            set: set(list),
            removed: (0..MAX_NODES).map_while(removed).collect(),
            votes_for: node(list, "sync_vote"),
            leads: list.u64("copy_leads"),
            has_read_record: list.flag("sync_read"),
            is_holder: list.flag("sync_holder"),
            is_settled: list.flag("sync_settled"),
            is_first_start: list.flag("sync_first"),
            is_alone: list.flag("sync_alone"),
            wants_rebuild: list.flag("copy_rebuild"),
        })
    })
}

fn with_report(list: List, report: &Report) -> List {
    list.with_str("copy_state", report.state.as_str())
        .with_some(report.detail.as_ref(), |list, text| list.with_str("copy_detail", text))
        .with_some(report.copy, |list, copy| list.with_u64("copy", copy.0))
        .with_some(report.database.as_ref(), |list, id| list.with_str("copy_database", id))
        .with_some(report.port, |list, port| list.with_u64("copy_port", port.into()))
        .with_some(report.position, |list, position| {
            list.with_u64("copy_generation", position.generation).with_u64("copy_offset", position.offset)
        })
}

fn report(list: &List) -> Option<Report> {
    let position = list.u64("copy_generation").zip(list.u64("copy_offset"));
    Some(Report {
        state: CopyState::from_name(list.str("copy_state")?)?,
        detail: list.str("copy_detail").map(sanitize),
        copy: list.u64("copy").map(CopyId),
        database: list.str("copy_database").map(sanitize),
        position: position.map(|(generation, offset)| Position { generation, offset }),
        port: list.u64("copy_port").and_then(|port| port.try_into().ok()),
        ..Report::default()
    })
}

fn with_set(list: List, set: &InSyncSet) -> List {
    let list = list
        .with_u64("sync_epoch", set.epoch)
        .with_u64("sync_version", set.version)
        .with_u64("sync_floor", set.floor)
        .with_flag("sync_waits", set.is_synchronous);
    set.members.iter().enumerate().fold(list, |list, (at, member)| {
        list.with_str(&nth("sync_node", at), &member.node).with_u64(&nth("sync_copy", at), member.copy.0)
    })
}

fn set(list: &List) -> Option<InSyncSet> {
    let member =
        |at| Some(Member { node: node(list, &nth("sync_node", at))?, copy: CopyId(list.u64(&nth("sync_copy", at))?) });
    Some(InSyncSet {
        epoch: list.u64("sync_epoch")?,
        version: list.u64("sync_version")?,
        members: (0..MAX_NODES).map_while(member).collect(),
        is_synchronous: list.flag("sync_waits"),
        floor: list.u64("sync_floor")?,
    })
}

/// Reads a node's name. It is validated because it is written to the vote record, which is line-based.
fn node(list: &List, field: &str) -> Option<String> {
    list.str(field).filter(|name| NodeName::new(name).is_ok()).map(ToOwned::to_owned)
}

/// Appends the replication of resource number `i` to a status reply.
pub(super) fn with_detail(list: List, i: usize, detail: &ReplicationDetail) -> List {
    let list = list
        .with_str(&nth("force_warning", i), &detail.force_warning)
        .with_flag(&nth("synchronous", i), detail.is_synchronous);
    detail.copies.iter().enumerate().fold(list, |list, (j, copy)| {
        let name = |field: &str| format!("copy_{field}{i}.{j}");
        list.with_str(&name("on"), &copy.node)
            .with_flag(&name("in_sync"), copy.is_in_sync)
            .with_some(copy.state, |list, state| list.with_str(&name("state"), state.as_str()))
            .with_some(copy.detail.as_ref(), |list, text| list.with_str(&name("detail"), text))
            .with_some(copy.lag, |list, lag| list.with_u64(&name("lag"), lag))
            .with_some(copy.missing_for, |list, span| list.with_u64(&name("missing_ms"), millis(span)))
    })
}

pub(super) fn detail(fields: Fields<'_>, i: usize) -> Option<ReplicationDetail> {
    let copy = |j: usize| {
        let name = |field: &str| format!("copy_{field}{i}.{j}");
        Some(CopyDetail {
            node: fields.str(&name("on"))?.to_owned(),
            state: fields.str(&name("state")).and_then(CopyState::from_name),
            detail: fields.str(&name("detail")).map(ToOwned::to_owned),
            is_in_sync: fields.flag(&name("in_sync")),
            lag: fields.u64(&name("lag")),
            missing_for: fields.u64(&name("missing_ms")).map(Duration::from_millis),
        })
    };
    Some(ReplicationDetail {
        force_warning: fields.str(&nth("force_warning", i))?.to_owned(),
        is_synchronous: fields.flag(&nth("synchronous", i)),
        copies: (0..MAX_NODES).map_while(copy).collect(),
    })
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
