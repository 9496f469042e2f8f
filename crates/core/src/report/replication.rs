//! Describes the copies of replicated data on all nodes, for `status` and `explain`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Relation};
pub use hastmon_replica::human_bytes;
use hastmon_replica::{Topic, public};

use super::best_copy::{Comparison, heard_nodes};
use super::{brief, dispute, files};
use crate::config::ReplicationMode;
use crate::config::shell::shell_quote;
use crate::lease::in_sync::InSyncSet;
use crate::pause::TimeOfDay;
use crate::replication::{
    Check, CopyDetail, CopyState, FailedCheck, ReplicaStatus, ReplicationDetail, Report, describe_finding,
};
use crate::resource::Supervisor;
use crate::time::{Duration, Instant};
use crate::wire::detail::StatusDetail;

/// The fate of the writes that a takeover gives up. The resource's name follows.
const FATE: &str = "will be LOST to the service. If they are more than a failover may lose, their copy is kept until \
                    you run on its node: hastmonctl replica rebuild";

impl CopyDetail {
    /// The detail, or else the first warning.
    pub fn summary(&self) -> Option<String> {
        hastmon_replica::summary(self.detail.as_ref(), &self.warnings)
    }

    const fn noun(&self) -> &'static str {
        if self.has_files { "copy of the files" } else { "copy" }
    }

    /// The problems of a copy that works.
    fn alarms(&self) -> Vec<Finding> {
        let (node, is_primary) = (&self.node, self.state == Some(CopyState::Writable));
        let mut alarms = Vec::new();
        if let Some(detail) = &self.detail
            && is_primary
            && !(self.has_files && self.needs_operator)
        {
            let finding = match self.disk {
                Some(fault) => Finding::new(CauseName::DiskProblem, false, brief::disk(node, fault)),
                None => Finding::new(CauseName::CopyWarning, false, public!("the copy on {node} has a problem")),
            };
            alarms.push(finding.diagnosed(detail.clone()));
        }
        for warning in self.warnings.iter().filter(|warning| warning.topic.raises_alarm(is_primary)) {
            let summary = warning.summary.clone() + public!(" on {node}");
            // The subject may be a path, which is not public.
            alarms.push(Finding { summary, subject: String::new(), topic: Topic::default(), ..warning.clone() });
        }
        alarms
    }

    /// Describes each piece of kept data, with the command that removes it.
    pub(super) fn describe_kept<'a>(&'a self, resource: &'a str) -> impl Iterator<Item = String> {
        self.kept.iter().map(move |kept| {
            let (size, path) = (human_bytes(kept.bytes), shell_quote(&kept.path));
            let removal = match self.has_files && kept.is_set_aside() {
                true => format!(", in {path}; to remove it, run: hastmonctl replica discard {resource}"),
                false => format!("; to remove it, run there: rm -r {path}"),
            };
            format!("{}: {}, {size}{removal}", self.node, kept.what)
        })
    }

    /// Describes the copy, for example "b: streaming, in sync, lag 0 B".
    pub fn describe(&self, is_synchronous: bool) -> String {
        let membership = match (self.is_in_sync, is_synchronous) {
            (true, _) if self.state == Some(CopyState::Writable) => "",
            (true, true) => ", in sync",
            (true, false) => ", within max_lag",
            (false, _) if self.is_replica_only => ", replica only",
            (false, _) if self.is_reserve => ", in reserve",
            (false, _) if self.has_files && self.state.is_none() && self.missing_for.is_none() => "",
            (false, true) => ", NOT in sync",
            (false, false) => ", NOT within max_lag",
        };
        let lag = match (self.lag_time, self.lag, self.lag_transactions) {
            (Some(time), ..) => format!(", lag {:.1} s", time.as_secs_f64()),
            (None, Some(bytes), _) => format!(", lag {}", human_bytes(bytes)),
            (None, None, Some(count)) => format!(", lag {}", transactions(count)),
            (None, None, None) => String::new(),
        };
        let detail = self.detail.iter().map(|detail| format!(" ({detail})"));
        let detail: String = detail.chain(self.warnings.iter().map(|it| format!(" ({})", it.explanation()))).collect();
        format!("{}: {}{membership}{lag}{detail}", self.node, self.state.map_or("not heard", CopyState::as_str))
    }
}

/// The copies on all data nodes. `None` if the resource is not replicated.
pub fn collect(now: Instant, supervisor: &Supervisor) -> Option<ReplicationDetail> {
    let own = supervisor.replica_status(now)?;
    let (me, set) = (supervisor.inbound().me(), valid_set(supervisor));
    let status_of = |node: &str| if node == me { Some(&*own) } else { supervisor.shown_status(now, node) };
    let mut heard = supervisor.settings().data_nodes().filter_map(|node| Some((node, status_of(node)?)));
    let primary = heard.find(|(_, status)| status.leads.is_some());
    let program = supervisor.program();
    let has_only_files = program.has_files() && program.database().is_none();
    let copy = |node: &str| {
        let status = status_of(node);
        let report = status.and_then(|status| status.report.as_ref());
        let is_member = set.and_then(|set| set.member_on(node)).is_some_and(|member| {
            report.is_none_or(|report| {
                report.state != CopyState::Empty && report.copy.is_none_or(|copy| copy == member.copy)
            })
        });
        // Only the position of a standby without a primary is final. Any other may be older than the floor.
        let position = report.filter(|report| report.state == CopyState::Standby).and_then(|report| report.position);
        CopyDetail {
            node: node.to_string(),
            state: report.map(|report| report.state),
            detail: match (status, primary) {
                (Some(status), Some(primary)) if status.is_disputed => {
                    dispute::describe(&supervisor.settings().name, (node, status), primary)
                }
                _ => report.and_then(|report| report.detail.clone()),
            },
            warnings: report.map(|report| report.warnings.clone()).unwrap_or_default(),
            has_files: has_only_files,
            lag_time: status.and_then(|status| status.lag_time),
            is_in_sync: is_member
                && !(has_only_files && status.is_some_and(|status| !files::are_current(status, set)))
                && position.zip(set).is_none_or(|(position, set)| position.offset >= set.floor),
            is_replica_only: supervisor.settings().is_replica_only(node),
            is_reserve: supervisor.is_reserve(now, node),
            needs_operator: status.is_some_and(|status| status.needs_operator),
            kept: report.map(|report| report.kept.clone()).unwrap_or_default(),
            disk: report.and_then(|report| report.disk),
            size: report.and_then(|report| report.size),
            progress: report.and_then(|report| report.progress),
            findings: report.map(findings).unwrap_or_default(),
            veto: report.and_then(|report| report.veto.clone()),
            is_held: report.is_some_and(|report| report.is_held),
            is_pending: report.is_some_and(|report| report.audit.is_pending),
            lag: status.and_then(|status| status.lag).filter(|lag| *lag == 0 || !program.counts_transactions()),
            lag_transactions: status.and_then(|status| status.lag).filter(|_| program.counts_transactions()),
            missing_for: own.removed.iter().find(|(removed, _)| removed == node).map(|(_, age)| *age),
        }
    };
    let copies: Vec<CopyDetail> = supervisor.settings().data_nodes().map(copy).collect();
    let with_files = copies.iter().filter(|_| program.has_files() && !has_only_files);
    let files: Vec<CopyDetail> = with_files.map(|copy| files::beside(copy, status_of(&copy.node), set)).collect();
    let mut detail = ReplicationDetail {
        is_synchronous: supervisor.settings().is_synchronous(),
        copies,
        files,
        is_disputed: own.is_disputed,
        ..ReplicationDetail::default()
    };
    add_takeover(now, supervisor, (&own, primary.map(|(node, _)| node)), &mut detail);
    Some(detail)
}

/// Adds the consequences of a takeover on this node. `primary` is the node whose copy is writable.
fn add_takeover(
    now: Instant,
    supervisor: &Supervisor,
    (own, primary): (&ReplicaStatus, Option<&str>),
    detail: &mut ReplicationDetail,
) {
    let (me, name) = (supervisor.inbound().me(), &supervisor.settings().name);
    detail.force_warning = match primary {
        Some(primary) if own.is_disputed => format!(
            "{primary} is stopped first. The writes that it has taken since the two copies diverged {FATE} {name}."
        ),
        _ if supervisor.serves_alone(now) => {
            format!("{me} already serves alone, and nothing is interrupted. It will also start alone after a reboot.")
        }
        _ => force_warning(now, supervisor, &detail.copies),
    };
    match detail.files.iter().find(|copy| copy.node == me) {
        Some(files) if !files.is_in_sync => {
            detail.force_warning +=
                &format!(" The files on {me} are NOT up to date. Newer files stay on the other nodes.");
        }
        Some(_) if primary.is_none() => detail.force_warning += " The last changes of files may be missing too.",
        _ => {}
    }
    if let Some(veto) = supervisor.veto(now).filter(|veto| veto.bars(false)) {
        detail.force_warning +=
            &format!(" A takeover also does HARM that {me} would avoid by itself: {}.", veto.describe());
    }
    if primary.is_some() && !own.is_disputed {
        return;
    }
    let heard = heard_nodes(now, supervisor, own);
    if primary.is_none() {
        detail.better_copy = Comparison::new(&heard).better_than(me).map(String::from);
    }
    for (node, status) in heard.into_iter().filter(|(node, _)| *node != me) {
        let has_data = status.state() != Some(CopyState::Empty) && detail.copies.iter().any(|copy| copy.node == node);
        if has_data && !Comparison::contains((me, own), (node, status)) {
            detail.outvoted.push(node.into());
        }
    }
}

/// Adds the facts that `takeover` and `start` check first.
pub(crate) fn add_start_risks(now: Instant, supervisor: &Supervisor, detail: &mut StatusDetail) {
    let Some(own) = supervisor.replica_status(now) else { return };
    let generation = valid_set(supervisor).map_or(0, |set| set.files_floor.generation);
    let is_newest = |files: &Report| files.is_writer() && files.position.is_some_and(|at| at.generation >= generation);
    // The last primary starts first, unless it is drained or an operator has given its files up.
    let is_last_primary = |(node, status): (&str, &ReplicaStatus)| {
        let Some(files) = status.of_files() else { return false };
        files.report.as_ref().is_some_and(is_newest)
            && (files.wants_rebuild || supervisor.restrictions().drain_of(node).is_none())
    };
    let has_stopped_files = supervisor.is_stopped() && supervisor.program().has_files() && generation > 0;
    detail.starts_earlier_files =
        has_stopped_files && !heard_nodes(now, supervisor, &own).into_iter().any(is_last_primary);
    detail.lacks_data = own.lacks_data();
}

/// A number of transactions, for people.
pub fn transactions(count: u64) -> String {
    format!("{count} transaction{}", if count == 1 { "" } else { "s" })
}

fn log_length(supervisor: &Supervisor, length: u64) -> String {
    if supervisor.program().counts_transactions() { transactions(length) } else { human_bytes(length) }
}

/// A server that cannot be examined has not passed its checks.
fn findings(report: &Report) -> Vec<FailedCheck> {
    let unknown = report.audit.error.iter().map(|why| FailedCheck::new(Check::Unknown, "", why));
    report.audit.findings.iter().cloned().chain(unknown).collect()
}

pub(super) fn valid_set(supervisor: &Supervisor) -> Option<&InSyncSet> {
    supervisor.inbound().in_sync().newest().filter(|set| !set.is_retired)
}

fn in_sync_nodes(copies: &[CopyDetail]) -> Vec<&str> {
    copies.iter().filter(|copy| copy.is_in_sync).map(|copy| copy.node.as_str()).collect()
}

fn force_warning(now: Instant, supervisor: &Supervisor, copies: &[CopyDetail]) -> String {
    let (me, set) = (supervisor.inbound().me(), valid_set(supervisor));
    let own = copies.iter().find(|copy| copy.node == me);
    let others = copies.iter().filter(|copy| copy.node != me);
    let silences: Option<Vec<Duration>> = others.map(|copy| supervisor.copy_silence(now, &copy.node)).collect();
    let when = match silences.and_then(|all| all.into_iter().max()) {
        Some(span) => format!("{} ago", rough_time(span)),
        None => "at some time before its hastmon started".into(),
    };
    let loss = match (own, set) {
        (None, _) => return format!("{me} has no copy of the data, so it cannot become primary."),
        (_, None) => format!("{me} has no record of which copies are in sync, so it may lack any number of writes."),
        _ if supervisor.copy_report().is_some_and(|report| report.copy.is_none()) => {
            format!("The data on {me} has been replaced, so it may lack any number of writes.")
        }
        (Some(own), Some(set)) if own.is_in_sync && !set.is_synchronous && set.has_member_besides(me) => format!(
            "{me} was within max_lag when it last heard the other nodes, {when}. It lacks the writes that had not reached \
             it, and any made since."
        ),
        (Some(own), _) if own.is_in_sync => {
            format!(
                "{me} was in sync when it last heard the other nodes, {when}. It lacks any writes made without it since."
            )
        }
        (_, Some(set)) if set.keeps_whole_copy() => {
            format!("{me} is NOT in sync: it lacks all writes that other nodes have taken since its copy diverged.")
        }
        (Some(own), Some(set)) => {
            let position = supervisor
                .copy_report()
                .filter(|own| own.ancestry.generations.is_empty() && own.files.is_none())
                .and_then(|own| own.position);
            let behind = position.map(|position| set.floor.saturating_sub(position.offset)).filter(|bytes| *bytes > 0);
            let amount = behind.map_or(String::new(), |bytes| format!(", at least {}", log_length(supervisor, bytes)));
            let when = own.missing_for.map_or(String::new(), |span| format!(" of the last {}", rough_time(span)));
            format!("{me} is NOT in sync: it is missing writes{when}{amount}.")
        }
    };
    let task = supervisor.restrictions().maintenance().filter(|(_, of)| of.node != me);
    let task =
        task.map(|(task, of)| format!(" This ends the {task} on {}, whose server MAY BE TAKING WRITES.", of.node));
    let reason = if supervisor.settings().pins_only_copy() {
        ", because a primary that has lost its standbys needs no quorum"
    } else {
        ""
    };
    let warn = |node| format!(" {node} is unreachable and MAY STILL BE SERVING{reason}. Switch it off first.");
    let serving: String = supervisor.unseen_primaries(now).into_iter().map(warn).collect();
    format!("{loss} Those writes {FATE} {}.{}{serving}", supervisor.settings().name, task.unwrap_or_default())
}

fn rough_time(span: Duration) -> String {
    match span.as_secs() {
        seconds @ ..120 => format!("{seconds} seconds"),
        seconds => format!("{} minutes", seconds.div_ceil(60)),
    }
}

fn is_strict(supervisor: &Supervisor) -> bool {
    supervisor.settings().replication.as_ref().is_some_and(|replication| replication.mode == ReplicationMode::Strict)
}

/// The one problem of a new resource whose nodes are all up, and whose devices wait for `replica init`.
pub(super) fn awaited_initialization(supervisor: &Supervisor, detail: &StatusDetail) -> Option<Finding> {
    supervisor.copy_report().filter(|own| own.refused == Some(hastmon_replica::Refusal::Uninitialized))?;
    let is_new = valid_set(supervisor).is_none()
        && detail.reachable == Some(detail.voters)
        && detail.differences.is_empty()
        && detail.replication.iter().flat_map(|data| &data.copies).all(|copy| copy.needs_operator);
    let finding = Finding::new(CauseName::NoData, true, "its disks are not initialized")
        .run(&detail.node, format!("hastmonctl replica init {}", supervisor.settings().name));
    is_new.then_some(Finding { relation: Relation::Uninitialized, ..finding })
}

pub(super) fn problems(supervisor: &Supervisor, detail: &StatusDetail) -> Vec<Finding> {
    let Some(ReplicationDetail { copies, files, .. }) = &detail.replication else { return Vec::new() };
    let unwritable = copies.iter().filter(|copy| detail.runs_on.as_ref() == Some(&copy.node)).filter_map(|copy| {
        let fault = copy.disk.filter(|fault| fault.is_failure())?;
        let text = public!("the primary {} cannot write: {fault}", copy.node);
        Some(Finding::new(CauseName::DiskProblem, true, brief::disk(&copy.node, fault)).because(text))
    });
    let failed =
        copies.iter().chain(files).filter(|copy| copy.needs_operator || copy.state == Some(CopyState::Failed)).map(
            |copy| {
                let why = copy.detail.clone().unwrap_or_else(|| "no reason is known".into());
                let (name, what) = match (copy.needs_operator, copy.has_files) {
                    (true, true) => (CauseName::FilesNeedDecision, "needs a decision"),
                    (true, false) => (CauseName::CopyNeedsDecision, "needs a decision"),
                    (false, _) => (CauseName::CopyFailed, "has failed"),
                };
                let brief = public!("the {} on {} {what}", copy.noun(), copy.node);
                Finding::new(name, detail.runs_on.is_none(), brief).diagnosed(why)
            },
        );
    let degraded = copies.iter().chain(files).flat_map(CopyDetail::alarms);
    let is_idle = |copy: &&CopyDetail| {
        copy.is_replica_only
            && detail.runs_on.is_some()
            && matches!(copy.state, Some(CopyState::Empty | CopyState::Down | CopyState::Standby | CopyState::Diverged))
    };
    let idle = copies.iter().filter(is_idle).map(|copy| {
        Finding::new(CauseName::StandbyNotInSync, false, public!("the replica on {} is not streaming", copy.node))
    });
    unwritable.chain(failed).chain(degraded).chain(idle).chain(lack_of_copies(supervisor, detail, copies)).collect()
}

/// Reports too few in-sync copies for a failover, for writes or for a start.
fn lack_of_copies(supervisor: &Supervisor, detail: &StatusDetail, copies: &[CopyDetail]) -> Option<Finding> {
    let has_replica = copies.iter().any(|copy| copy.is_in_sync && copy.state == Some(CopyState::Streaming));
    let is_usable = |copy: &CopyDetail| copy.is_in_sync && copy.state.is_some_and(CopyState::is_promotable);
    let no_standby =
        |is_severe, text| Finding::new(CauseName::StandbyNotInSync, is_severe, text).related(Relation::Effect, true);
    let problem = match (&detail.runs_on, in_sync_nodes(copies).as_slice()) {
        (Some(_), _) if is_strict(supervisor) && !has_replica => {
            no_standby(true, public!("writes wait: no replica is known to be streaming (replication strict)"))
        }
        (Some(_), _) if copies.len() <= 1 => return None,
        (Some(_), [only]) => no_standby(false, public!("{only} has the only in-sync copy of the data")),
        (Some(_), _) if has_replica => return None,
        (Some(_), _) => no_standby(false, public!("no replica is known to be streaming")),
        (None, _) if copies.iter().all(|copy| copy.state == Some(CopyState::Empty) && !copy.needs_operator) => {
            let text = "no node has any data: create or restore the database on one node";
            Finding::new(CauseName::NoData, true, text)
        }
        (None, nodes) if nodes.is_empty() || copies.iter().any(is_usable) => return None,
        (None, nodes) => {
            let text = public!("waiting for an in-sync copy of the data: {}", nodes.join(" or "));
            Finding::new(CauseName::NoInSyncCopy, true, text)
        }
    };
    // The copies that would end the problem: those of the standbys, or else those that could be promoted.
    let is_awaited = |copy: &&CopyDetail| detail.runs_on.as_ref().map_or(copy.is_in_sync, |node| *node != copy.node);
    let mut awaited = copies.iter().filter(is_awaited).peekable();
    Some(problem.related(Relation::Absence, awaited.peek().is_some() && awaited.all(|copy| copy.state.is_none())))
}

/// The sentences of `explain` for the failed checks of all servers.
pub(super) fn explain_findings(detail: &StatusDetail) -> Vec<String> {
    let mut sentences = Vec::new();
    for copy in detail.replication.iter().flat_map(|data| &data.copies) {
        let is_primary = copy.state == Some(CopyState::Writable);
        sentences.extend(copy.findings.iter().map(|it| format!("{}.", describe_finding(&copy.node, is_primary, it))));
    }
    sentences
}

/// The sentences of `explain`: the state of each copy, and which copies may take over. `is_brief` leaves out the rule
/// for writes.
pub(super) fn explain(unix_now_s: u64, supervisor: &Supervisor, detail: &StatusDetail, is_brief: bool) -> Vec<String> {
    let Some(ReplicationDetail { copies, files, is_synchronous, better_copy, .. }) = &detail.replication else {
        return Vec::new();
    };
    let mut sentences: Vec<String> = copies.iter().map(|copy| format!("{}.", copy.describe(*is_synchronous))).collect();
    sentences.extend(files.iter().map(|copy| format!("The files on {}.", copy.describe(false))));
    if valid_set(supervisor).is_none() {
        sentences
            .push("This node has no in-sync set yet. A first start needs all nodes, and uses the copy that contains all others.".into());
        return sentences;
    }
    // The data may show that a copy is the best one, although this node's record does not list it.
    let is_outdated = |copy: &&CopyDetail| !copy.is_in_sync && better_copy.as_ref() != Some(&copy.node);
    for CopyDetail { node, missing_for, .. } in
        copies.iter().filter(is_outdated).filter(|copy| !copy.is_replica_only && !copy.is_reserve)
    {
        let since = missing_for.map(|span| format!(" since {}", TimeOfDay(unix_now_s.saturating_sub(span.as_secs()))));
        sentences.push(format!("{node} is missing writes{} and may not take over.", since.unwrap_or_default()));
    }
    if is_brief {
        return sentences;
    }
    if !files.is_empty() {
        sentences.push(
            "Files are copied a moment later, so after a failover the database can name files that are missing.".into(),
        );
    }
    sentences.push(String::from(match is_synchronous {
        true if is_strict(supervisor) => {
            "Each write waits for all in-sync copies. Without a replica, writes block (replication strict)."
        }
        true => "Each write waits for all in-sync copies. A lost replica is removed from them, and writes continue.",
        false => "Writes do not wait for replicas, so a failover can lose the last ones (replication async).",
    }));
    sentences
}
