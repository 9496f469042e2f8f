//! The fields that describe replicated data, in heartbeats, their replies, and status replies. Resources without
//! replication send none of them.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::{
    Ancestry, Branch, ClientWrites, Coverage, DiskFault, FilesReport, Kept, MAX_BRANCHES, Origin, Progress, Veto,
};

use super::audit::{audit, findings, with_audit, with_findings};
use super::nv::{Fields, List, nth};
use super::{vetoes, warnings};
use crate::config::{MAX_NODES, NodeName};
use crate::lease::in_sync::{Breaks, InSyncSet, OwnFloor};
use crate::reason::sanitize::sanitize;
use crate::replication::{CopyDetail, CopyId, CopyState, Member, Position, ReplicaStatus, ReplicationDetail, Report};
use crate::time::Duration;

/// The number of kept directories that a node reports. A node keeps fewer.
const MAX_KEPT: usize = 16;
/// An unknown origin is not sent.
const ORIGINS: [(Origin, &str); 3] =
    [(Origin::Cluster, "cluster"), (Origin::OutsideStandby, "standby"), (Origin::OutsidePrimary, "primary")];

pub(super) fn with_status(list: List, status: &ReplicaStatus) -> List {
    let list = list
        .with_flag("replicated", true)
        .with_some(status.report.as_ref(), with_report)
        .with_some(status.set.as_ref(), with_set)
        .with_some(status.lag, |list, lag| list.with_u64("copy_lag", lag))
        .with_some(status.lag_time, |list, lag| list.with_u64("copy_lag_ms", millis(lag)))
        .with_some(status.files.as_deref(), |list, files| {
            list.with_u8s("files", &with_status(List::new(), files).encode())
        })
        .with_some(status.leads, |list, epoch| list.with_u64("copy_leads", epoch))
        .with_some(status.votes_for.as_ref(), |list, node| list.with_str("sync_vote", node))
        .with_some(status.promoted, |list, (epoch, offset)| list.with_u64s("copy_promoted", &[epoch, offset]))
        .with_flag("sync_read", status.has_read_record)
        .with_flag("sync_holder", status.is_holder)
        .with_flag("sync_settled", status.is_settled)
        .with_flag("sync_first", status.is_first_start)
        .with_flag("sync_alone", status.is_alone)
        .with_flag("sync_forcing", status.is_forced)
        .with_flag("sync_hears_forcing", status.hears_forced)
        .with_flag("copy_disputed", status.is_disputed)
        .with_flag("copy_chosen", status.is_chosen)
        .with_flag("copy_fuller", status.is_fuller)
        .with_flag("copy_restarted", status.has_restarted)
        .with_flag("copy_refused", status.needs_operator)
        .with_flag("copy_rebuild", status.wants_rebuild)
        .with_flag("sync_departing", status.is_departing);
    let cleared = status.cleared.iter().enumerate();
    let list = cleared.fold(list, |list, (at, node)| list.with_str(&nth("sync_cleared", at), node));
    status.removed.iter().enumerate().fold(list, |list, (at, (node, age))| {
        list.with_str(&nth("sync_removed", at), node).with_u64(&nth("sync_removed_ms", at), millis(*age))
    })
}

pub(super) fn status(list: &List) -> Option<Box<ReplicaStatus>> {
    let mut status = status_without_files(list)?;
    status.files = list.u8s("files").and_then(|bytes| status_without_files(&List::decode(bytes).ok()?));
    Some(status)
}

fn status_without_files(list: &List) -> Option<Box<ReplicaStatus>> {
    let removed = |at| {
        let age = Duration::from_millis(list.u64(&nth("sync_removed_ms", at))?);
        Some((node(list, &nth("sync_removed", at))?, age))
    };
    let cleared = (0..MAX_NODES).map_while(|at| node(list, &nth("sync_cleared", at)));
    list.flag("replicated").then(|| {
        Box::new(ReplicaStatus {
            report: report(list),
            lag: list.u64("copy_lag"),
            lag_time: list.u64("copy_lag_ms").map(Duration::from_millis),
            files: None,
            set: set(list),
            removed: (0..MAX_NODES).map_while(removed).collect(),
            votes_for: node(list, "sync_vote"),
            leads: list.u64("copy_leads"),
            promoted: pair(list, "copy_promoted"),
            has_read_record: list.flag("sync_read"),
            is_holder: list.flag("sync_holder"),
            is_settled: list.flag("sync_settled"),
            is_first_start: list.flag("sync_first"),
            is_alone: list.flag("sync_alone"),
            is_forced: list.flag("sync_forcing"),
            hears_forced: list.flag("sync_hears_forcing"),
            is_disputed: list.flag("copy_disputed"),
            is_chosen: list.flag("copy_chosen"),
            is_fuller: list.flag("copy_fuller"),
            has_restarted: list.flag("copy_restarted"),
            needs_operator: list.flag("copy_refused"),
            wants_rebuild: list.flag("copy_rebuild"),
            is_departing: list.flag("sync_departing"),
            cleared: cleared.collect(),
        })
    })
}

fn with_report(list: List, report: &Report) -> List {
    let list = with_audit(list, &report.audit);
    let list = warnings::append(list, "copy_detail", report.detail.as_ref(), &report.warnings);
    with_kept(with_ancestry(list, &report.ancestry), "copy_kept", &report.kept)
        .with_str("copy_state", report.state.as_str())
        .with_some(report.disk, |list, fault| list.with_str("copy_disk", fault.as_str()))
        .with_some(report.backlog, |list, bytes| list.with_u64("copy_backlog", bytes))
        .with_some(report.size, |list, bytes| list.with_u64("copy_size", bytes))
        .with_some(report.progress, |list, progress| list.with_u64s("copy_progress", &progress.to_numbers()))
        .with_some(report.client_writes, |list, writes| list.with_u64s("copy_writes", &writes.to_numbers()))
        .with_some(report.veto.as_ref(), |list, veto| vetoes::append(list, "copy_doubt", veto))
        .with_some(report.eviction_limits, |list, (expiring, any)| list.with_u64s("copy_evicts", &[expiring, any]))
        .with_flag("copy_unverified", report.is_unverified)
        .with_flag("copy_files", report.files.is_some())
        .with_flag("copy_partial", report.is_partial())
        .with_flag("copy_writer", report.is_writer())
        .with_flag("copy_awaits_moment", report.awaits_moment())
        .with_flag("copy_far_behind", report.files.as_ref().is_some_and(|files| files.is_far_behind))
        .with_flag("copy_held", report.is_held)
        .with_flag("copy_busy", report.is_busy)
        .with_flag("copy_no_slots", report.has_no_slots)
        // Without this flag, the last release would replicate with this node in clear text.
        .with_flag("copy_tunnels", true)
        .with_some(report.unarchived_from, |list, offset| list.with_u64("copy_unarchived", offset))
        .with_some(report.copy, |list, copy| list.with_u64("copy", copy.0))
        .with_some(report.database.as_ref(), |list, id| list.with_str("copy_database", id))
        .with_some(report.port, |list, port| list.with_u64("copy_port", port.into()))
        .with_some(report.position, |list, position| {
            list.with_u64("copy_generation", position.generation).with_u64("copy_offset", position.offset)
        })
}

fn report(list: &List) -> Option<Report> {
    let position = list.u64("copy_generation").zip(list.u64("copy_offset"));
    let (detail, warnings) = warnings::decode(list.fields(), "copy_detail");
    Some(Report {
        state: CopyState::from_name(list.str("copy_state")?)?,
        detail: detail.map(|detail| detail.cleaned(&sanitize)),
        warnings,
        copy: list.u64("copy").map(CopyId),
        database: list.str("copy_database").map(sanitize),
        position: position.map(|(generation, offset)| Position { generation, offset }),
        port: list.u64("copy_port").and_then(|port| port.try_into().ok()),
        ancestry: ancestry(list),
        audit: Box::new(audit(list)),
        disk: list.str("copy_disk").and_then(DiskFault::from_name),
        backlog: list.u64("copy_backlog"),
        size: list.u64("copy_size"),
        progress: list.u64s("copy_progress").and_then(Progress::from_numbers),
        client_writes: list.u64s("copy_writes").and_then(ClientWrites::from_numbers),
        veto: vetoes::decode(list.fields(), "copy_doubt")
            .or_else(|| list.flag("copy_sorts_differently").then(Veto::other_sorting)),
        eviction_limits: pair(list, "copy_evicts"),
        is_unverified: list.flag("copy_unverified"),
        files: list.flag("copy_files").then(|| FilesReport {
            is_partial: list.flag("copy_partial"),
            is_writer: list.flag("copy_writer"),
            awaits_moment: list.flag("copy_awaits_moment"),
            is_far_behind: list.flag("copy_far_behind"),
            ..FilesReport::default()
        }),
        is_held: list.flag("copy_held"),
        is_busy: list.flag("copy_busy"),
        has_no_slots: list.flag("copy_no_slots"),
        unarchived_from: list.u64("copy_unarchived"),
        kept: kept(list.fields(), "copy_kept"),
        ..Report::default()
    })
}

/// Each branch takes three numbers. An ID of zero stands for none.
fn with_ancestry(list: List, ancestry: &Ancestry) -> List {
    let newest = ancestry.branches.iter().skip(ancestry.branches.len().saturating_sub(MAX_BRANCHES));
    let numbers: Vec<u64> = newest.flat_map(|of| [of.generation, of.begin, of.id.unwrap_or(0)]).collect();
    let origin = ORIGINS.iter().find(|(origin, _)| *origin == ancestry.origin);
    list.with_some(numbers.first(), |list, _| list.with_u64s("copy_branches", &numbers))
        .with_some(origin, |list, (_, name)| list.with_str("copy_origin", name))
        .with_some(ancestry.checksum, |list, sum| list.with_u64("copy_checksum", sum))
        .with_some(ancestry.generations.first(), |list, _| list.with_u64s("copy_generations", &ancestry.generations))
        .with_flag("copy_interrupted", ancestry.was_interrupted)
        .with_some(ancestry.serial, |list, serial| list.with_u64("copy_serial", serial))
}

fn ancestry(list: &List) -> Ancestry {
    let (branches, _) = list.u64s("copy_branches").unwrap_or_default().as_chunks();
    let branch = |&[generation, begin, id]: &[u64; 3]| Branch { generation, begin, id: (id != 0).then_some(id) };
    let origin = ORIGINS.iter().find(|(_, name)| list.str("copy_origin") == Some(name));
    Ancestry {
        branches: branches.iter().skip(branches.len().saturating_sub(MAX_BRANCHES)).map(branch).collect(),
        origin: origin.map_or(Origin::Unknown, |(origin, _)| *origin),
        checksum: list.u64("copy_checksum"),
        generations: list.u64s("copy_generations").unwrap_or_default().iter().copied().take(MAX_BRANCHES).collect(),
        was_interrupted: list.flag("copy_interrupted"),
        serial: list.u64("copy_serial"),
    }
}

fn with_kept(list: List, field: &str, kept: &[Kept]) -> List {
    // A shortened path could name live data in the command that removes kept data.
    let whole = kept.iter().filter(|kept| sanitize(&kept.path) == kept.path);
    whole.take(MAX_KEPT).enumerate().fold(list, |list, (at, kept)| {
        list.with_str(&format!("path{at}_{field}"), &kept.path)
            .with_str(&format!("what{at}_{field}"), &sanitize(&kept.what))
            .with_u64(&format!("bytes{at}_{field}"), kept.bytes)
    })
}

fn kept(fields: Fields<'_>, field: &str) -> Vec<Kept> {
    let one = |at| {
        Some(Kept {
            path: fields.str(&format!("path{at}_{field}")).filter(|path| sanitize(path) == *path)?.to_owned(),
            what: sanitize(fields.str(&format!("what{at}_{field}"))?),
            bytes: fields.u64(&format!("bytes{at}_{field}"))?,
        })
    };
    (0..MAX_KEPT).map_while(one).collect()
}

fn pair(list: &List, field: &str) -> Option<(u64, u64)> {
    let &[first, second] = list.u64s(field)? else { return None };
    Some((first, second))
}

fn position(list: &List, field: &str) -> Option<Position> {
    pair(list, field).map(|(generation, offset)| Position { generation, offset })
}

fn with_set(list: List, set: &InSyncSet) -> List {
    let list = list
        .with_u64("sync_epoch", set.epoch)
        .with_u64("sync_version", set.version)
        .with_u64("sync_floor", set.floor)
        .with_some(Some(set.files_floor).filter(|at| *at != Position::default()), |list, at| {
            list.with_u64s("sync_files", &[at.generation, at.offset])
        })
        .with_some(Some(set.coverage.since).filter(|at| *at != Position::default()), |list, at| {
            list.with_u64s("sync_covered", &[at.generation, at.offset])
        })
        .with_some(set.coverage.lossless_since, |list, at| list.with_u64s("sync_lossless", &[at.generation, at.offset]))
        .with_some(Some(set.forced_epoch).filter(|epoch| *epoch > 0), |list, epoch| list.with_u64("sync_forced", epoch))
        .with_some(set.overrides, |list, (epoch, version)| list.with_u64s("sync_overrides", &[epoch, version]))
        .with_some(Some(set.breaks).filter(|it| *it != Breaks::default()), |list, it| {
            list.with_u64s("sync_breaks", &[it.restarted, it.chosen, it.restored])
        })
        .with_some(set.own_floor, |list, OwnFloor { copy, epoch, until }| {
            list.with_u64s("sync_acknowledged", &[copy.0, epoch, until.generation, until.offset])
        })
        .with_flag("sync_retired", set.is_retired)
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
        files_floor: position(list, "sync_files").unwrap_or_default(),
        coverage: Coverage {
            since: position(list, "sync_covered").unwrap_or_default(),
            lossless_since: position(list, "sync_lossless"),
        },
        is_retired: list.flag("sync_retired"),
        forced_epoch: list.u64("sync_forced").unwrap_or(0),
        overrides: pair(list, "sync_overrides"),
        breaks: match list.u64s("sync_breaks") {
            Some(&[restarted, chosen, restored, ..]) => Breaks { restarted, chosen, restored },
            _ => Breaks::default(),
        },
        own_floor: match list.u64s("sync_acknowledged") {
            Some(&[copy, epoch, generation, offset]) => {
                Some(OwnFloor { copy: CopyId(copy), epoch, until: Position { generation, offset } })
            }
            _ => None,
        },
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
        .with_flag(&nth("synchronous", i), detail.is_synchronous)
        .with_flag(&nth("disputed", i), detail.is_disputed)
        .with_some(detail.better_copy.as_ref(), |list, node| list.with_str(&nth("better_copy", i), node));
    let outvoted = detail.outvoted.iter().enumerate();
    let list = outvoted.fold(list, |list, (j, node)| list.with_str(&format!("outvoted{i}.{j}"), node));
    with_copies(with_copies(list, "copy", i, &detail.copies), "files", i, &detail.files)
}

fn with_copies(list: List, prefix: &str, i: usize, copies: &[CopyDetail]) -> List {
    copies.iter().enumerate().fold(list, |list, (j, copy)| {
        let name = |field: &str| format!("{prefix}_{field}{i}.{j}");
        let list = warnings::append(list, &name("detail"), copy.detail.as_ref(), &copy.warnings);
        with_kept(with_findings(list, &name("audit"), &copy.findings), &name("kept"), &copy.kept)
            .with_flag(&name("pending"), copy.is_pending)
            .with_some(copy.veto.as_ref(), |list, veto| vetoes::append(list, &name("veto"), veto))
            .with_flag(&name("held"), copy.is_held)
            .with_str(&name("on"), &copy.node)
            .with_flag(&name("replica_only"), copy.is_replica_only)
            .with_flag(&name("reserve"), copy.is_reserve)
            .with_flag(&name("refused"), copy.needs_operator)
            .with_flag(&name("in_sync"), copy.is_in_sync)
            .with_some(copy.state, |list, state| list.with_str(&name("state"), state.as_str()))
            .with_some(copy.disk, |list, fault| list.with_str(&name("disk"), fault.as_str()))
            .with_some(copy.size, |list, bytes| list.with_u64(&name("size"), bytes))
            .with_some(copy.progress, |list, progress| list.with_u64s(&name("progress"), &progress.to_numbers()))
            .with_some(copy.lag, |list, lag| list.with_u64(&name("lag"), lag))
            .with_some(copy.lag_transactions, |list, count| list.with_u64(&name("lag_transactions"), count))
            .with_flag(&name("files"), copy.has_files)
            .with_some(copy.lag_time, |list, lag| list.with_u64(&name("lag_ms"), millis(lag)))
            .with_some(copy.missing_for, |list, span| list.with_u64(&name("missing_ms"), millis(span)))
    })
}

pub(super) fn detail(fields: Fields<'_>, i: usize) -> Option<ReplicationDetail> {
    let copy = |prefix: &str, j: usize| {
        let name = |field: &str| format!("{prefix}_{field}{i}.{j}");
        let (detail, warnings) = warnings::decode(fields, &name("detail"));
        Some(CopyDetail {
            node: fields.str(&name("on"))?.to_owned(),
            state: fields.str(&name("state")).and_then(CopyState::from_name),
            detail,
            warnings,
            is_in_sync: fields.flag(&name("in_sync")),
            is_replica_only: fields.flag(&name("replica_only")),
            is_reserve: fields.flag(&name("reserve")),
            needs_operator: fields.flag(&name("refused")),
            kept: kept(fields, &name("kept")),
            disk: fields.str(&name("disk")).and_then(DiskFault::from_name),
            size: fields.u64(&name("size")),
            progress: fields.u64s(&name("progress")).and_then(Progress::from_numbers),
            findings: findings(fields, &name("audit")),
            is_pending: fields.flag(&name("pending")),
            veto: vetoes::decode(fields, &name("veto")),
            is_held: fields.flag(&name("held")),
            lag: fields.u64(&name("lag")),
            lag_transactions: fields.u64(&name("lag_transactions")),
            has_files: fields.flag(&name("files")),
            lag_time: fields.u64(&name("lag_ms")).map(Duration::from_millis),
            missing_for: fields.u64(&name("missing_ms")).map(Duration::from_millis),
        })
    };
    Some(ReplicationDetail {
        force_warning: fields.str(&nth("force_warning", i))?.to_owned(),
        is_synchronous: fields.flag(&nth("synchronous", i)),
        is_disputed: fields.flag(&nth("disputed", i)),
        better_copy: fields.str(&nth("better_copy", i)).map(ToOwned::to_owned),
        outvoted: (0..MAX_NODES).map_while(|j| Some(fields.str(&format!("outvoted{i}.{j}"))?.to_owned())).collect(),
        copies: (0..MAX_NODES).map_while(|j| copy("copy", j)).collect(),
        files: (0..MAX_NODES).map_while(|j| copy("files", j)).collect(),
    })
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
