//! Decides the next step of a DRBD copy, and what to report about it. Does no I/O.

use std::time::Duration;

use hastmon_part::backoff::Backoff;
use hastmon_replica::{
    Act, Ancestry, Approval, Check, CopyId, CopyState, Coverage, Diagnosis, DiskFault, Evidence, FailedCheck, Finding,
    Goal, Initialization, LeaderReport, Member, Origin, Position, Rebuild, Refusal, Relation, Remedy, Report, Topic,
    authorize, human_bytes,
};

use super::device::{Content, Metadata};
use super::kernel::{Disk, Entry, Generations, JUST_CREATED, Link, State};
use super::notes::Stage;
use super::record::{Doubt, Record, Seen, Writes};

/// A connection that is not established in this time is set up again, because its addresses or secret may have changed.
const RECONNECT_AFTER: Duration = Duration::from_secs(30);
/// A failed disk is left alone for this long before it is tried again. The time doubles with each recent failure.
const REATTACH_AFTER: Backoff = Backoff { first: Duration::from_secs(3), max: Duration::from_secs(96) };
/// The primary raises the counter this often. A snapshot that is older than about three such intervals is recognized.
const COUNTER_INTERVAL: Duration = Duration::from_secs(3);
/// A disk that completes none of its requests for this long hangs.
const HUNG_AFTER: Duration = Duration::from_secs(7);

/// The options of a `drbd` line.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// A copy that may have been restored is compared with the primary before it counts as in sync.
    pub compares: bool,
    /// A primary detaches a disk that hangs for this long. DRBD panics the kernel if that disk completes a request later.
    pub detach_after: Option<Duration>,
    /// The index of the nodes' addresses that DRBD uses.
    pub network: usize,
}

/// All that is known about the copy.
#[derive(Clone, Debug)]
pub(super) struct Facts<'a> {
    pub(super) resource: &'a str,
    pub(super) node: &'a str,
    pub(super) options: Options,
    /// `None` while DRBD is down.
    pub(super) entry: Option<Entry>,
    /// The content of the backing device while DRBD is down.
    pub(super) content: Option<Content>,
    /// `None` without a disk.
    pub(super) generations: Option<Generations>,
    pub(super) record: Option<Record>,
    pub(super) stage: Option<Stage>,
    pub(super) is_released: bool,
    /// The kernel has the settings that freeze a disconnected primary.
    pub(super) is_protected: bool,
    /// The connection has a checksum for comparing the copies.
    pub(super) can_verify: bool,
    /// The generation in which this helper last began a comparison. A lost connection ends both.
    pub(super) verified_in: Option<u64>,
    /// For how long the record has had its counter.
    pub(super) counter_age: Duration,
    /// How often the disk has failed without working for long in between.
    pub(super) disk_failures: u32,
    /// The fault of DRBD's configuration.
    pub(super) fault: Option<String>,
    /// The bytes that the backing device has for data, and the size of the replicated device.
    pub(super) room: u64,
    pub(super) size: Option<u64>,
    /// For how long the state has been the same.
    pub(super) unchanged: Duration,
    /// For how long the backing device has had requests and completed none.
    pub(super) stalled: Duration,
    pub(super) fresh: CopyId,
}

/// An action on the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Attach,
    /// Gives the kernel the settings that safety needs.
    Adjust,
    Connect,
    Disconnect,
    Down,
    Thaw,
    /// Gives the connection a checksum.
    EnableVerify,
    /// Begins to compare the copies, in this generation.
    Verify(u64),
    /// Gives up a hung disk.
    Detach,
    /// Connects, and lets the primary overwrite the blocks that differ after a split brain.
    Rewind(Approval),
    /// Makes the copy empty.
    Discard(Approval),
    Initialize(Approval, Initialization),
}

/// The record must be on disk, and then the stage written, before the step is taken or the report is sent.
#[derive(Clone, Debug, Default)]
pub(super) struct Decision {
    pub(super) record: Option<Record>,
    pub(super) stage: Option<Stage>,
    pub(super) step: Option<Step>,
    pub(super) report: Report,
}

pub(super) fn decide(goal: &Goal, facts: &Facts<'_>, evidence: &Evidence) -> Decision {
    let Some(Entry { state, .. }) = facts.entry else { return decide_while_down(goal, facts, evidence) };
    let Facts { generations, is_released, fresh, .. } = *facts;
    let mut record = facts.record.unwrap_or(Record::new(fresh)).after(Seen { state, generations, is_released, fresh });
    record = match goal {
        Goal::Follow { .. } if !state.is_primary => check_age(facts, state, record, evidence.peer_offset),
        Goal::Lead { .. } if state.is_primary && state.is_in_sync() && facts.counter_age >= COUNTER_INTERVAL => {
            Record { counter: record.counter + u64::from(evidence.peer_offset == Some(record.counter)), ..record }
        }
        _ => record,
    };
    let mut decision = Decision { report: describe(facts, state, &record), ..Decision::default() };
    if state.is_primary {
        decide_as_primary(goal, (facts, state), evidence, &mut decision);
    } else {
        decide_as_secondary(goal, (facts, state), (&record, evidence), &mut decision);
    }
    let is_open = decision.stage == Some(Stage::Open);
    let is_unpaired = state.is_primary && state.disk == Disk::UpToDate && !state.is_in_sync() && !state.is_frozen;
    record.writes = match record.writes {
        Writes::Shared | Writes::Promoting if decision.stage.is_some() && !is_open => Writes::Promoting,
        _ if is_unpaired || decision.step == Some(Step::Thaw) => Writes::Alone,
        Writes::Promoting => Writes::Shared,
        same => same,
    };
    if let Some(Step::Rewind(approval) | Step::Discard(approval)) = decision.step {
        record = record.renewed(fresh);
        let approved = Some((approval.act, approval.ground));
        decision.report = Report { state: CopyState::Preparing, approved, ..Report::default() };
    }
    Decision { record: Some(record), ..decision }
}

impl Facts<'_> {
    /// `is_protected` can be a minute old, but the entry shows the present protocol.
    fn has_safe_settings(&self) -> bool {
        self.is_protected && !self.entry.is_some_and(|entry| entry.is_asynchronous)
    }

    fn generation(&self) -> Option<u64> {
        self.generations.map(|Generations { ids: [current, ..], .. }| current)
    }

    /// The counter that is on disk. A new one is reported only after it was written.
    fn counter(&self) -> u64 {
        self.record.map_or(0, |record| record.counter)
    }
}

/// Whether a standby has been in sync at a later time than the primary's data, which was then restored.
fn is_ahead(record: &Record, primary_counter: Option<u64>) -> bool {
    primary_counter.is_some_and(|theirs| record.counter > theirs.saturating_add(1))
}

/// Finds out whether a standby has gone back in time, and otherwise gives it the primary's counter.
fn check_age(facts: &Facts<'_>, state: State, record: Record, primary_counter: Option<u64>) -> Record {
    let (Some(counter), Some(generation), Some(entry)) = (primary_counter, facts.generation(), facts.entry) else {
        return record;
    };
    let is_compared = state.is_in_sync() && facts.verified_in == Some(generation);
    match record.doubt {
        _ if generation == JUST_CREATED => Record { counter, ..record },
        _ if is_ahead(&record, primary_counter) => record,
        _ if counter > record.counter.saturating_add(1) => record.doubted(Doubt::Restored, facts.fresh),
        Some(Doubt::Unclean | Doubt::Unverified) if !facts.options.compares => Record { doubt: None, ..record },
        Some(Doubt::Unclean) => record.doubted(Doubt::Unverified, facts.fresh),
        Some(Doubt::Unverified) if is_compared && entry.out_of_sync > 0 => record.doubted(Doubt::Restored, facts.fresh),
        Some(Doubt::Unverified) if is_compared && !entry.is_verifying => Record { doubt: None, ..record },
        None if state.is_in_sync() => Record { counter, ..record },
        _ => record,
    }
}

fn with_problem(report: &mut Report, state: CopyState, why: impl Into<Diagnosis>) {
    (report.state, report.detail) = (state, Some(why.into()));
}

/// Why this node's device cannot hold the primary's data.
fn lack_of_room(facts: &Facts<'_>, evidence: &Evidence) -> Option<String> {
    let missing = evidence.primary_size?.checked_sub(facts.room).filter(|bytes| *bytes > 0)?;
    Some(format!("its device is {} too small for the primary's data: enlarge it", human_bytes(missing)))
}

fn decide_while_down(goal: &Goal, facts: &Facts<'_>, evidence: &Evidence) -> Decision {
    let mut decision = Decision { record: facts.record, ..Decision::default() };
    let report = &mut decision.report;
    let (is_following, may_start) =
        (matches!(goal, Goal::Follow { .. }), matches!(goal, Goal::Standby | Goal::Follow { .. }));
    let Some(content) = facts.content.as_ref().filter(|_| may_start) else { return decision };
    if let Some(why) = facts.fault.clone().or_else(|| lack_of_room(facts, evidence)) {
        with_problem(report, CopyState::Failed, why);
        return decision;
    }
    let is_empty = content.signature.is_none();
    // Blank metadata show that an operator has given the device up, unless it has been used for something else since.
    if content.metadata.has_copy() || (content.metadata == Metadata::Blank && is_empty && is_following) {
        (report.state, decision.step) = (CopyState::Preparing, Some(Step::Attach));
        if content.metadata == Metadata::Unclean {
            decision.record =
                Some(facts.record.unwrap_or(Record::new(facts.fresh)).doubted(Doubt::Unclean, facts.fresh));
        }
        return decision;
    }
    report.size = Some(facts.room);
    let approval = authorize(Act::Initialize, &hastmon_replica::Facts { is_empty, ..Default::default() }, evidence);
    if let Some((approval, order)) = approval.ok().zip(evidence.initialization.clone()) {
        (report.state, decision.step) = (CopyState::Preparing, Some(Step::Initialize(approval, order)));
        return decision;
    }
    let has_lost_metadata = facts.record.is_some() && content.metadata == Metadata::Absent && !is_empty;
    let hint = if has_lost_metadata {
        ", but no metadata. If it was enlarged, run `drbdadm check-resize all` instead"
    } else {
        ""
    };
    let why = Refusal::Uninitialized.explain(facts.resource, facts.node).after(&format!("{}{hint}", content.text));
    with_problem(report, if is_empty { CopyState::Empty } else { CopyState::Down }, why);
    report.refused = Some(Refusal::Uninitialized);
    decision
}

/// The report on a copy that is up, before its goal is considered.
fn describe(facts: &Facts<'_>, state: State, record: &Record) -> Report {
    let has_data = matches!(state.disk, Disk::Outdated | Disk::Consistent | Disk::UpToDate);
    let ancestry = facts.generations.filter(|found| found.ids.first() != Some(&JUST_CREATED)).map(|found| Ancestry {
        generations: found.ids.into(),
        was_interrupted: found.has_crashed && has_data && !state.is_primary,
        origin: record.origin(&[]),
        ..Ancestry::default()
    });
    let mut report = Report {
        state: CopyState::Preparing,
        copy: Some(record.copy),
        position: ancestry.as_ref().map(|_| Position { offset: facts.counter(), ..Position::default() }),
        ancestry: ancestry.unwrap_or_default(),
        // DRBD calls a disk up to date until it is detached, so only one that was attached since can have failed unseen.
        // Such a failure loses nothing if the copy was alone, because no other disk took its writes.
        is_unverified: state.disk == Disk::Consistent && !facts.is_released && record.writes != Writes::Alone,
        size: facts.size,
        ..Report::default()
    };
    let Entry { out_of_sync: differing, progress, .. } = facts.entry.unwrap_or_default();
    let progress = describe_progress(progress);
    match state.disk {
        Disk::Diskless if facts.is_released => {}
        Disk::Diskless => {
            with_problem(&mut report, CopyState::Failed, "DRBD has lost its disk: see dmesg, and check the device");
            report.disk = Some(DiskFault::Unwritable);
        }
        Disk::Unknown => {}
        _ if state.is_primary => report.state = CopyState::Writable,
        Disk::UpToDate if state.link == Link::Connected && state.has_primary_peer => match record.doubt {
            Some(_) => {
                report.detail = Some(format!("comparing with the primary after an unclean stop: {progress}").into())
            }
            None if differing > 0 => {
                let (resource, node, bytes) = (facts.resource, facts.node, human_bytes(differing));
                let rebuild = Remedy::rebuild("If the primary's is good", resource, node);
                let why = Diagnosis::new(format!("{bytes} differ from the primary's data"), [rebuild]);
                with_problem(&mut report, CopyState::Diverged, why);
                report.refused = Some(Refusal::OwnWrites(None));
            }
            None => report.state = CopyState::Streaming,
        },
        Disk::Inconsistent | Disk::Outdated if state.is_connected() => {
            report.detail = Some(format!("resynchronizing: {progress}").into());
            report.progress =
                facts.size.map(|size| hastmon_replica::Progress::bytes(size.saturating_sub(differing), size));
        }
        Disk::Inconsistent => with_problem(&mut report, CopyState::Empty, "its resynchronization is not complete"),
        Disk::Outdated | Disk::Consistent | Disk::UpToDate => report.state = CopyState::Standby,
    }
    if facts.stalled >= HUNG_AFTER && state.disk != Disk::Diskless {
        describe_hung_disk(state, &mut report);
    }
    // DRBD freezes by itself only without a peer or a disk. An operator's order is reported, and is not undone.
    if state.is_frozen && state.is_in_sync() && facts.unchanged >= HUNG_AFTER {
        let text = "DRBD's I/O is suspended: run drbdadm resume-io there";
        report.audit.findings.push(FailedCheck::new(Check::Write, "suspended", text));
    }
    report
}

fn describe_progress(progress: Option<(u8, Duration)>) -> String {
    match progress.map(|(percent, left)| (percent, left.as_secs())) {
        None => "0 %".to_owned(),
        Some((percent, seconds @ ..120)) => format!("{percent} %, about {seconds} s left"),
        Some((percent, seconds)) => format!("{percent} %, about {} minutes left", seconds.div_ceil(60)),
    }
}

fn describe_hung_disk(state: State, report: &mut Report) {
    if !state.is_primary {
        report.disk = Some(DiskFault::Hung);
        return with_problem(report, CopyState::Failed, DiskFault::Hung.to_string());
    }
    // A primary cannot be unmounted while its disk hangs, so a handover would only fail.
    report.disk = Some(DiskFault::Slow);
    let advice = if state.is_in_sync() {
        "repair the storage, or power this host off for a failover"
    } else {
        "repair the storage"
    };
    report.audit.findings.push(FailedCheck::new(Check::Write, "", format!("its disk does not answer: {advice}")));
}

fn decide_as_primary(goal: &Goal, (facts, state): (&Facts<'_>, State), evidence: &Evidence, decision: &mut Decision) {
    decision.stage = facts.stage;
    if state.is_in_sync() && facts.options.detach_after.is_some_and(|limit| facts.stalled >= limit) {
        decision.step = Some(Step::Detach);
        return;
    }
    let (Goal::Lead { wait_for, .. }, Disk::UpToDate) = (goal, state.disk) else { return };
    let is_alone = wait_for.as_ref().is_some_and(Vec::is_empty);
    // Without the protection, the other copy must not be a member.
    let is_paired = state.is_in_sync() && facts.has_safe_settings() && facts.fault.is_none();
    if is_alone || (is_paired && wait_for.is_some()) {
        decision.stage = Some(Stage::Open);
    }
    decision.step = match state.link {
        _ if state.is_frozen && is_alone => Some(Step::Thaw),
        _ if facts.fault.is_some() => None,
        _ if !facts.has_safe_settings() => Some(Step::Adjust),
        Link::StandAlone => Some(Step::Connect),
        Link::Waiting if facts.unchanged >= RECONNECT_AFTER => Some(Step::Disconnect),
        _ => None,
    };
    // DRBD has one peer, so any copy that the daemon names is that one.
    let named = wait_for.iter().flatten().map(|Member { copy, .. }| copy).chain(&evidence.streaming);
    let followers = named.filter(|_| is_paired).map(|copy| (*copy, facts.counter())).collect();
    let waits_since = (is_paired && wait_for.is_some()).then_some(0);
    decision.report.leader = Some(LeaderReport { followers, waits_since, floor: Some(facts.counter()) });
    let warning = Finding::of_copy(Topic::Upkeep, "hastmon cannot keep DRBD ready for replication");
    decision.report.warn(facts.fault.clone().map(|why| warning.because(why)));
}

fn decide_as_secondary(
    goal: &Goal,
    (facts, state): (&Facts<'_>, State),
    (record, evidence): (&Record, &Evidence),
    decision: &mut Decision,
) {
    if let Some(why) = facts.fault.as_ref().filter(|_| *goal != Goal::Stop) {
        return with_problem(&mut decision.report, CopyState::Failed, why);
    }
    let is_blank = facts.generation() == Some(JUST_CREATED);
    let reattach_after = REATTACH_AFTER.doubled(facts.disk_failures);
    decision.step = match goal {
        Goal::Observe => None,
        Goal::Stop => Some(Step::Down),
        _ if state.disk == Disk::Unknown || decision.report.disk == Some(DiskFault::Hung) => None,
        _ if state.disk != Disk::Diskless && !facts.has_safe_settings() => Some(Step::Adjust),
        Goal::Lead { .. } => {
            let stage = if state.disk == Disk::Outdated { Stage::Forced } else { Stage::Prepared };
            decision.stage = decision.report.state.is_promotable().then_some(stage);
            None
        }
        _ if state.disk == Disk::Diskless => (facts.unchanged >= reattach_after).then_some(Step::Down),
        // The device may hold data that DRBD does not know of.
        Goal::Standby if is_blank && !state.is_connected() => {
            decision.report.state = CopyState::Preparing;
            Some(Step::Down)
        }
        // A connection can start a resynchronization, which leaves no usable copy if its source then fails.
        Goal::Standby => (state.link == Link::Waiting).then_some(Step::Disconnect),
        Goal::Follow { rebuild, .. } => follow(*rebuild, (facts, state), (record, evidence), &mut decision.report),
    };
}

fn follow(
    rebuild: Rebuild,
    (facts, state): (&Facts<'_>, State),
    (record, evidence): (&Record, &Evidence),
    report: &mut Report,
) -> Option<Step> {
    let is_ordered = rebuild == Rebuild::Replace(record.copy);
    let (is_restored, is_ahead) = (record.doubt == Some(Doubt::Restored), is_ahead(record, evidence.peer_offset));
    if state.is_in_sync() && !is_ordered && !is_restored && !is_ahead {
        let is_verifying = facts.entry.is_some_and(|entry| entry.is_verifying);
        let verify = facts.generation().filter(|_| record.doubt.is_some() && !is_verifying).map(Step::Verify);
        return if facts.can_verify { verify } else { Some(Step::EnableVerify) };
    }
    if state.link != Link::StandAlone && !is_ordered && !is_restored && !is_ahead {
        let is_stuck = state.link == Link::Waiting && facts.unchanged >= HUNG_AFTER;
        if is_stuck {
            report.detail = Some("DRBD cannot connect to the primary: check its TCP port, and see dmesg".into());
        }
        return (is_stuck && facts.unchanged >= RECONNECT_AFTER).then_some(Step::Disconnect);
    }
    if let Some(why) = lack_of_room(facts, evidence) {
        with_problem(report, CopyState::Failed, why);
        return None;
    }
    let (own, primary) = (&report.ancestry.generations, &evidence.primary.generations);
    primary.first()?;
    // The primary's report may be from just before it began a generation. It has all that a crash here could leave.
    let relation = Ancestry { was_interrupted: false, ..report.ancestry.clone() }.compare(0, &evidence.primary, 0);
    let relation = if is_ahead { Relation::Ahead(Position::default()) } else { relation };
    let is_empty = state.disk == Disk::Inconsistent && relation != Relation::Unrelated;
    // The two bitmaps together cover all differences only if they count from the same generation.
    let has_same_base = own.get(1).is_some_and(|base| *base != 0 && primary.get(1) == Some(base));
    let act = match relation {
        _ if is_restored || is_ahead => Act::Clone,
        Relation::Diverged(_) if has_same_base && !is_empty => Act::Rewind,
        _ if !is_ordered && (is_empty || relation.is_contained()) => Act::Follow,
        _ => Act::Clone,
    };
    let judged = hastmon_replica::Facts {
        is_empty,
        relation,
        // Nothing can be set aside, so only an operator has a whole copy overwritten.
        origin: if act == Act::Rewind { record.origin(primary) } else { Origin::Unknown },
        position: Some(Position::default()),
        has_left_set: rebuild != Rebuild::Forbidden,
        has_room: false,
        is_ordered,
    };
    // The counter says nothing about where two copies forked.
    let coverage = evidence.coverage.map(|known| Coverage {
        since: Position::default(),
        lossless_since: known.lossless_since.map(|_| Position::default()),
    });
    match authorize(act, &judged, &Evidence { coverage, ..evidence.clone() }) {
        Ok(approval) if act == Act::Rewind => Some(Step::Rewind(approval)),
        Ok(approval) if act == Act::Clone => Some(Step::Discard(approval)),
        Ok(_) => Some(Step::Connect),
        Err(refusal) => {
            let shown = if report.state.is_promotable() { CopyState::Diverged } else { CopyState::Failed };
            with_problem(report, shown, refusal.explain(facts.resource, facts.node));
            report.refused = Some(refusal);
            (state.link != Link::StandAlone).then_some(Step::Disconnect)
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
