//! Finds out where the data of a server comes from, and records that for the next server.
//!
//! A snapshot usually contains its replication ID and offset, and therefore gets its true position however old it is. An
//! append-only file contains neither, nor does the snapshot of a server that has never replicated. Such files are
//! recognized by their fingerprint, and get the position that was last recorded for them. They may have later writes, so
//! the record also says whether their server was the primary: its intact log has all that any replica has.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use hastmon_replica::{Ancestry, CopyId, Origin, Position, Report};
use hastmon_sys::files::{self, Replace, replace_file};
use serde::{Deserialize, Serialize};

use super::client::Info;
use super::lineage::Lineage;
use super::mark::{Mark, Marks};
use super::storage::{Change, Fingerprint};

/// The number of replication IDs that are kept. A snapshot from before so many promotions counts as outside data.
const MAX_ENTRIES: usize = 64;
/// The file with one replication ID of the cluster and its generation per line, oldest first.
const GENERATIONS: &str = "redis-generations";
/// The file with the [`Record`].
const RECORD: &str = "redis-lineage";
/// The number of earlier primaries on this node that are remembered. So many may crash before one enters the in-sync set.
const MAX_PREDECESSORS: usize = 8;
/// Pings and `PUBLISH` advance the offset without changing the log. Its mark is renewed after so many bytes, which an idle
/// primary sends in five minutes.
const MAX_UNMARKED_BYTES: u64 = 4096;
/// Takes the place of the ID for a primary that has never had a replica. Its snapshots contain no ID.
pub(super) const NO_ID: &str = "-";

/// The part that the server plays in the cluster.
#[derive(Clone, Copy)]
pub(super) enum Duty<'a> {
    /// It is writable under the lease with this epoch.
    Primary(u64),
    /// The server receives from the primary with this generation and ancestry.
    Replica(u64, &'a Ancestry),
    /// Somebody else has promoted it.
    PromotedByHand,
    Other,
}

/// The latest server and its data. A change of only the offset, the serial number or the number of keys is not written.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    run_id: Option<u64>,
    replication_id: u64,
    /// How often this server has lost its data, or a part of it.
    losses: u64,
    lineage: Lineage,
    keys: u64,
    /// The latest branch on which the server did not count its writes.
    uncounted: Option<u64>,
    /// Its snapshots contain no replication ID.
    is_anonymous: bool,
    /// It has had the address of a primary since it was last writable.
    was_attached: bool,
    /// It was seen to exit, so it has not changed its files since the mark.
    has_exited: bool,
    /// The data is that of the primary of its generation, and none of its writes is known to be missing.
    is_complete: bool,
    /// The primaries on this node whose data the server has. The last one may be the server itself.
    primaries: Vec<CopyId>,
    log: LogState,
    /// The server's count of rejected commands, up to the first gap.
    rejections: u64,
    /// The count of failed module commands at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    module_failures: Option<u64>,
    /// A replica's count of evicted keys. The primary's evictions arrive as deletions, and are not counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evictions: Option<u64>,
    /// The server has rejected commands of its primary, or has changed its data. The lineage ends before that.
    has_gaps: bool,
}

/// Whether the append-only files get the server's writes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum LogState {
    #[default]
    Current,
    /// A rewrite runs that may follow a full synchronization. In that case the files have the old data, and do not change
    /// until it ends.
    Uncertain,
    Off,
}

impl LogState {
    fn next(self, info: &Info) -> Self {
        if !info.has_log() || info.text("aof_last_write_status") == "err" {
            Self::Off
        } else if !info.is_rewriting() || (self == Self::Current && !info.is_attached()) {
            Self::Current
        } else {
            Self::Uncertain
        }
    }
}

pub(super) struct History {
    directory: PathBuf,
    entries: Vec<(String, u64)>,
    are_entries_saved: bool,
    record: Record,
    is_record_saved: bool,
    pub(super) marks: Marks,
    /// The append-only files and the data in memory at the last call of `note_logs`.
    previous: Option<Mark>,
    /// The log was read after the position, so it may have writes beyond the mark's.
    is_mark_early: bool,
    /// How often this process has discarded the data.
    discards: u64,
}

impl History {
    pub(super) fn open(directory: &Path) -> Self {
        let read = |file| files::read_text(&directory.join(file)).unwrap_or_default();
        let pair = |line: &str| line.split_once(' ').and_then(|(a, b)| Some((a.to_owned(), b.parse::<u64>().ok()?)));
        Self {
            directory: directory.to_owned(),
            entries: read(GENERATIONS).lines().filter_map(pair).collect(),
            are_entries_saved: true,
            record: serde_json::from_str(&read(RECORD)).unwrap_or_default(),
            is_record_saved: true,
            marks: Marks::open(directory),
            previous: None,
            is_mark_early: false,
            discards: 0,
        }
    }

    pub(super) const fn lineage(&self) -> &Lineage {
        &self.record.lineage
    }

    pub(super) const fn has_gaps(&self) -> bool {
        self.record.has_gaps
    }

    /// The fields of the report that describe the data.
    pub(super) fn report(&self, info: &Info) -> Report {
        let Record { lineage, is_complete, primaries, .. } = &self.record;
        Report {
            copy: Some(self.copy(info)),
            position: Some(lineage.position()),
            ancestry: Ancestry { was_interrupted: *is_complete && !info.is_writable(), ..lineage.ancestry() },
            predecessors: primaries.clone(),
            ..Report::default()
        }
    }

    /// Whether this server has been observed before.
    pub(super) fn knows(&self, info: &Info) -> bool {
        self.record.run_id == Some(info.id("run_id"))
    }

    /// The run ID is random, and new at each start.
    pub(super) fn copy(&self, info: &Info) -> CopyId {
        CopyId(info.id("run_id").wrapping_add(if self.knows(info) { self.record.losses } else { 0 }))
    }

    /// The ID of the copy while no server answers for it. It is not that of the last server, which may be a member.
    pub(super) fn idle_copy(&self) -> CopyId {
        CopyId(self.record.run_id.unwrap_or_default().wrapping_sub(1 + self.discards))
    }

    /// Changes the idle ID, so that the order to replace a copy does not apply to a successor that is slow to start.
    pub(super) fn note_discard(&mut self) {
        self.discards += 1;
        self.note_loss();
    }

    /// Records that writes are removed from the files.
    pub(super) fn note_loss(&mut self) {
        (self.record.is_complete, self.is_record_saved) = (false, false);
        // The next step with a server repeats this, and reports a failure.
        let _ = self.save();
    }

    /// The lineage of files that the server cannot load. They may have any writes beyond those that were recorded.
    pub(super) fn of_unloadable(&self, files: Fingerprint) -> Lineage {
        let (record, mark) = (&self.record, self.marks.latest());
        let is_as_left = mark.is_some_and(|mark| mark.files.series == files.series && files.bytes <= mark.files.bytes);
        // An operator may have put other files in place.
        let origin = if record.has_exited && !is_as_left { Origin::Unknown } else { record.lineage.origin };
        let marked = mark.map(|mark| &mark.lineage).filter(|lineage| lineage.position() > record.lineage.position());
        Lineage { origin, ..marked.unwrap_or(&record.lineage).clone().extended(files.content) }
    }

    pub(super) fn has_generations(&self) -> bool {
        !self.entries.is_empty()
    }

    pub(super) fn generation(&self, id: &str) -> Option<u64> {
        self.entries.iter().find(|(known, _)| known == id).map(|(_, generation)| *generation)
    }

    pub(super) fn latest(&self) -> u64 {
        self.entries.last().map_or(0, |(_, generation)| *generation)
    }

    fn add_entry(&mut self, id: &str, generation: u64) {
        if self.generation(id) < Some(generation) {
            self.entries.retain(|(known, _)| known != id);
            self.entries.push((id.to_owned(), generation));
            self.entries.drain(..self.entries.len().saturating_sub(MAX_ENTRIES));
            self.are_entries_saved = false;
        }
    }

    /// Identifies the data of a server that is seen for the first time, and has loaded these files. `place` identifies
    /// their data, if that is known.
    pub(super) fn identify(&mut self, info: &Info, files: Fingerprint, place: Option<u64>) {
        let (id, offset) = (info.id("master_replid"), info.offset());
        let known = ["master_replid", "master_replid2"].iter().find_map(|name| self.generation(info.text(name)));
        // A server with a backlog has replicated since its start, if only while hastmon was not looking.
        let known = known.or_else(|| (info.has_backlog() && self.has_generations()).then(|| self.latest()));
        let (mut lineage, is_complete) = match (self.record.lineage.up_to(id, offset), known) {
            (Some(lineage), _) => (lineage, false),
            (None, Some(generation)) => (Lineage::rootless(id, Position { generation, offset }), false),
            (None, None) => match self.recognize_files(info, files) {
                Some(recognized) => recognized,
                None => (Self::of_unknown_files(info, files, place), false),
            },
        };
        let last = std::mem::take(&mut self.record);
        // A server without a place in the stream copies all data again. Any other would continue after the gaps.
        let has_gaps = last.has_gaps && info.has_stream() && lineage.position() >= last.lineage.position();
        let is_same_generation =
            lineage.origin == Origin::Cluster && lineage.tip().generation == last.lineage.tip().generation;
        if has_gaps {
            lineage = last.lineage;
        }
        self.record = Record {
            run_id: Some(info.id("run_id")),
            replication_id: id,
            lineage: lineage.clone(),
            keys: info.keys(),
            uncounted: last.uncounted,
            is_complete,
            primaries: if is_same_generation { last.primaries } else { Vec::new() },
            has_gaps,
            ..Record::default()
        };
        (self.is_record_saved, self.previous) = (false, None);
        // With the last server's record, the new mark would make a shortened log appear intact.
        if !info.has_backlog() && !info.is_writable() && self.save().is_ok() {
            self.marks.set_durably(Mark { files, lineage });
        }
    }

    /// The lineage of files without a replication ID that the last server has left, and whether they are complete.
    fn recognize_files(&self, info: &Info, files: Fingerprint) -> Option<(Lineage, bool)> {
        let Mark { files: before, lineage: marked } = self.marks.latest().filter(|_| !info.has_stream())?;
        let (record, change) = (&self.record, files.change_since(before, info.has_log()));
        let has_all_writes = match change {
            Change::Unchanged => record.log == LogState::Current,
            Change::Appended | Change::Rewritten => record.log != LogState::Off,
            Change::Shortened(_) | Change::Replaced => false,
        };
        let is_complete = record.is_complete && info.has_log() && has_all_writes;
        // Clients may have deleted all keys. But a server also has none after a failed synchronization or without files.
        let may_be_empty = is_complete || change == Change::Appended;
        let is_own_change = !record.has_exited && (info.has_log() || record.is_anonymous);
        let lineage = match change {
            Change::Unchanged if is_complete => self.newest(marked),
            Change::Unchanged if !marked.is_empty() => return Some((marked.clone(), false)),
            _ if info.keys() == 0 && !may_be_empty => return None,
            Change::Replaced => return None,
            Change::Shortened(bytes) => marked.clone().shortened(bytes),
            _ if !is_own_change => return None,
            Change::Appended if !is_complete && record.log != LogState::Current => {
                marked.clone().extended(files.content)
            }
            _ => self.newest(marked).extended(files.content),
        };
        (lineage.origin == Origin::Cluster).then_some((lineage, is_complete))
    }

    /// The latest that is known about the last server's data. The record has its branches, and the mark its progress.
    fn newest(&self, marked: &Lineage) -> Lineage {
        let mut lineage = if self.record.lineage.is_empty() { marked } else { &self.record.lineage }.clone();
        if lineage.tip() == marked.tip() {
            lineage.offset = lineage.offset.max(marked.offset);
        }
        if lineage.tip().generation == marked.tip().generation {
            lineage.serial = lineage.serial.max(marked.serial);
        }
        lineage
    }

    /// The lineage of files that match neither a replication ID of the cluster nor the mark.
    fn of_unknown_files(info: &Info, files: Fingerprint, place: Option<u64>) -> Lineage {
        if info.keys() == 0 {
            return Lineage::default();
        }
        if info.has_stream() {
            return Lineage::outside(info.id("master_replid"), Some(info.offset().max(1)));
        }
        Lineage::outside(place.unwrap_or(files.content), None)
    }

    /// Follows the changes of a server that has been identified.
    pub(super) fn observe(&mut self, info: &Info, duty: Duty<'_>) {
        let (mut before, id) = (self.record.clone(), info.id("master_replid"));
        self.record.was_attached = !info.is_writable() && (before.was_attached || info.is_attached());
        self.record.log = before.log.next(info);
        self.check_rejections(info);
        if id != before.replication_id || (before.lineage.is_empty() && info.has_backlog()) {
            if !self.record.has_gaps {
                self.record.lineage = self.under_new_id(info, duty);
            }
        } else if self.has_lost_data(info) {
            (self.record.lineage, self.record.losses) = (Lineage::default(), before.losses.wrapping_add(1));
            (self.record.has_gaps, self.record.rejections) = (false, info.rejections());
        }
        if !self.record.has_gaps {
            self.record_duty(info, duty);
        }
        self.record_primary(info, duty);
        let record = &mut self.record;
        if info.is_writable() && !info.has_backlog() {
            record.uncounted = Some(id);
        }
        let tip = record.lineage.tip();
        if tip.id == Some(id) {
            let least = tip.begin.saturating_add(u64::from(record.uncounted == Some(id)));
            record.lineage.offset = record.lineage.offset.max(least).max(info.offset());
        }
        (record.replication_id, record.keys, record.is_anonymous) = (id, info.keys(), !info.has_stream());
        (before.lineage.offset, before.lineage.serial) = (record.lineage.offset, record.lineage.serial);
        (before.keys, before.module_failures) = (record.keys, record.module_failures);
        self.is_record_saved &= before == *record;
    }

    /// Notes a gap if a replica has rejected a command, or has evicted keys by itself.
    fn check_rejections(&mut self, info: &Info) {
        let (record, count) = (&mut self.record, info.rejections());
        // A promotion makes this data the reference.
        record.has_gaps &= !info.is_writable();
        if record.has_gaps {
            return;
        }
        // `CONFIG RESETSTAT` lowers the count.
        let rejected = count.checked_sub(record.rejections).unwrap_or(count);
        // Modules also replicate commands that have failed on the primary. Those fail here too, and change nothing.
        let failures = info.failed_module_calls();
        let harmless = failures.saturating_sub(record.module_failures.unwrap_or(0));
        record.module_failures = (failures > 0).then_some(failures);
        let evictions = (!info.is_writable()).then(|| info.number("evicted_keys"));
        let has_evicted = record.evictions.is_some() && evictions > record.evictions;
        (record.rejections, record.evictions) = (count, evictions);
        if rejected > harmless || has_evicted {
            self.note_gap(info);
        }
    }

    /// A replica whose data differs from its primary's becomes a new copy, so that it leaves the in-sync set at once.
    pub(super) fn note_gap(&mut self, info: &Info) {
        let record = &mut self.record;
        if record.was_attached && !record.has_gaps {
            (record.has_gaps, record.losses, self.is_record_saved) = (true, record.losses.wrapping_add(1), false);
            record.lineage = Lineage { origin: Origin::Cluster, ..record.lineage.clone().extended(info.id("run_id")) };
        }
    }

    /// Records whether the data is that of a primary of the cluster.
    fn record_primary(&mut self, info: &Info, duty: Duty<'_>) {
        let (copy, record) = (self.copy(info), &mut self.record);
        if info.is_attached() || matches!(duty, Duty::PromotedByHand) {
            (record.is_complete, record.primaries) = (false, Vec::new());
        } else if matches!(duty, Duty::Primary(_)) {
            record.is_complete = true;
            record.lineage.serial = record.lineage.serial.max(self.marks.sync());
            if record.primaries.last() != Some(&copy) {
                record.primaries.push(copy);
                record.primaries.drain(..record.primaries.len().saturating_sub(MAX_PREDECESSORS));
            }
        }
    }

    /// A server that fails to load the primary's data keeps its replication ID, but has none or only some of the keys.
    fn has_lost_data(&self, info: &Info) -> bool {
        // Redis 6 forgets its place in the stream when the transfer begins, while its keys are still intact.
        let has_changed = info.keys() == 0 || (info.is_at_least([7, 0]) && info.keys() != self.record.keys);
        self.record.was_attached && !self.record.lineage.is_empty() && !info.has_stream() && has_changed
    }

    fn under_new_id(&self, info: &Info, duty: Duty<'_>) -> Lineage {
        let (id, old) = (info.id("master_replid"), self.record.lineage.clone());
        let at = if info.id("master_replid2") == self.record.replication_id {
            info.number("second_repl_offset").saturating_sub(1)
        } else if info.is_attached() {
            return Lineage::rootless(id, Position { generation: self.latest(), offset: info.offset() });
        } else {
            // A primary also changes its ID when its first replica connects.
            old.offset.min(info.offset())
        };
        let origin = if matches!(duty, Duty::PromotedByHand) { Origin::OutsidePrimary } else { old.origin };
        Lineage { origin, ..old.fork(id, at) }
    }

    /// Records that the data belongs to the cluster.
    fn record_duty(&mut self, info: &Info, duty: Duty<'_>) {
        let (name, id, offset) = (info.text("master_replid"), info.id("master_replid"), info.offset());
        let (generation, branches, serial) = match duty {
            // The lease's epoch is the generation, unless the voters have lost theirs.
            Duty::Primary(epoch) => {
                let new = if epoch >= self.latest() { epoch } else { self.latest().saturating_add(1) };
                (self.generation(name).unwrap_or(new), Vec::new(), self.record.lineage.serial)
            }
            Duty::Replica(generation, primary) => (generation, primary.branches.clone(), primary.serial),
            Duty::PromotedByHand | Duty::Other => return,
        };
        self.add_entry(name, generation);
        if info.is_writable() && !info.has_backlog() {
            self.add_entry(NO_ID, generation);
        }
        let lineage = &mut self.record.lineage;
        if let Some(of_primary) = (Lineage { branches, ..Lineage::default() }).up_to(id, offset) {
            *lineage = of_primary;
        } else if let Some(tip) = lineage.branches.last_mut().filter(|tip| tip.id == Some(id)) {
            tip.generation = generation;
        } else {
            *lineage = Lineage::rootless(id, Position { generation, offset });
        }
        (lineage.origin, lineage.serial) = (Origin::Cluster, serial);
    }

    /// Records a snapshot that the server has written.
    pub(super) fn note_snapshot(&mut self, files: Fingerprint) {
        if self.marks.latest().is_none_or(|mark| mark.files.content != files.content) {
            self.marks.set_durably(Mark { files, lineage: self.record.lineage.clone() });
        }
    }

    /// Records the append-only files. Once they have stopped growing, the mark gets a position that covers all of them.
    pub(super) fn note_logs(&mut self, files: Fingerprint, is_writable: bool) {
        self.marks.sync();
        let mut lineage = self.record.lineage.clone();
        let previous = self.previous.replace(Mark { files, lineage: lineage.clone() });
        if self.record.log != LogState::Current {
            // Files that have changed since the last call have at least the data of that time.
            let Some(previous) = previous.filter(|previous| previous.files.content != files.content) else { return };
            if !is_writable || self.record.log == LogState::Off {
                return self.marks.set(Mark { files, ..previous });
            }
            // No full synchronization can have followed, unless the server was still a replica then. A mark would hide the
            // change, which shows the next server that the log was in use.
            if previous.lineage.tip() != lineage.tip() {
                return;
            }
            (self.record.log, self.is_record_saved) = (LogState::Current, false);
            if self.save().is_err() {
                return;
            }
        }
        let mark = self.marks.latest();
        let has_changed = mark.is_none_or(|mark| mark.files != files);
        let is_outdated = mark.is_some_and(|Mark { lineage: marked, .. }| {
            marked.tip() != lineage.tip()
                || marked.serial < lineage.serial
                || lineage.offset.saturating_sub(marked.offset) > MAX_UNMARKED_BYTES
        });
        if has_changed || is_outdated || self.is_mark_early {
            if is_writable {
                // The server reports this number once the mark is on disk.
                lineage.serial = Some(lineage.serial.unwrap_or_default().saturating_add(1));
            }
            self.marks.set(Mark { files, lineage });
        }
        self.is_mark_early = has_changed;
    }

    /// Records the files that the server has left. Whoever changes them after this is not part of the cluster.
    pub(super) fn note_exit(&mut self, files: Fingerprint) {
        let unchanged = self.marks.latest().filter(|mark| mark.files.content == files.content).cloned();
        let mark = unchanged.unwrap_or_else(|| Mark { files, lineage: self.record.lineage.clone() });
        (self.record.has_exited, self.is_record_saved) = (self.marks.set_durably(mark), false);
    }

    /// Writes what must be on disk before a new primary takes writes. A snapshot is placed by its replication ID alone.
    pub(super) fn save_before_writes(&mut self) -> Result<(), String> {
        if self.record.log == LogState::Off { self.save_generations() } else { self.save() }
    }

    fn save_generations(&mut self) -> Result<(), String> {
        if !self.are_entries_saved {
            let mut text = String::new();
            self.entries.iter().for_each(|(id, generation)| _ = writeln!(text, "{id} {generation}"));
            self.write(GENERATIONS, &text)?;
            self.are_entries_saved = true;
        }
        Ok(())
    }

    /// Writes all changes to disk.
    pub(super) fn save(&mut self) -> Result<(), String> {
        self.save_generations()?;
        if !self.is_record_saved {
            self.write(RECORD, &serde_json::to_string(&self.record).map_err(|error| error.to_string())?)?;
            self.is_record_saved = true;
        }
        Ok(())
    }

    fn write(&self, name: &str, text: &str) -> Result<(), String> {
        replace_file(&self.directory.join(name), text, Replace::DURABLE)
            .map_err(|error| format!("cannot write to {}: {error}", self.directory.display()))
    }
}

#[cfg(test)]
mod tests;
