//! Finds out where the data of a server comes from, and records that for the next server.
//!
//! A snapshot usually contains its replication ID and offset, and therefore gets its true position however old it is. An
//! append-only file contains neither, nor does the snapshot of a server that has never replicated. Such files are
//! recognized by their fingerprint.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_replica::{Branch, CopyId, Origin, Position};
use serde::{Deserialize, Serialize};

use super::client::Info;
use super::lineage::Lineage;
use super::storage::Fingerprint;
use crate::files::{self, Replace, replace_file};
use crate::program::now;

/// The number of replication IDs that are kept. A snapshot from before so many promotions counts as outside data.
const MAX_ENTRIES: usize = 64;
/// The file with one replication ID of the cluster and its generation per line, oldest first.
const GENERATIONS: &str = "redis-generations";
/// The file in which earlier releases stored a recent position of the append-only file.
const POSITION: &str = "redis-position";
/// The file with the [`Record`].
const RECORD: &str = "redis-lineage";
/// The file with the [`Mark`].
const MARK: &str = "redis-files";
/// The file with an older [`Mark`] that is known to be on disk. A power loss may leave the other file empty.
const SYNCED_MARK: &str = "redis-files-synced";
/// The longest time between two synced marks. A log lacks the primary's pings, so an older mark gives a lower position.
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Takes the place of the ID for a primary that has never had a replica. Its snapshots contain no ID.
const NO_ID: &str = "-";

/// The part that the server plays in the cluster.
#[derive(Clone, Copy)]
pub(super) enum Duty<'a> {
    /// It is writable under the lease with this epoch.
    Primary(u64),
    /// It receives from the primary with this generation and these branches.
    Replica(u64, &'a [Branch]),
    /// Somebody else has promoted it.
    PromotedByHand,
    Other,
}

/// The latest server and its data. A change of only the offset or the number of keys is not written.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    run_id: Option<u64>,
    replication_id: u64,
    /// How often this server has lost its data.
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
}

/// The data files when they were last seen to change, and the server's data at that time.
#[derive(Serialize, Deserialize)]
struct Mark {
    files: Fingerprint,
    lineage: Lineage,
}

pub(super) struct History {
    directory: PathBuf,
    entries: Vec<(String, u64)>,
    are_entries_saved: bool,
    record: Record,
    is_record_saved: bool,
    mark: Option<Mark>,
    next_sync: Duration,
    /// The log was read after the position, so it may have writes beyond the mark's.
    is_mark_early: bool,
    earlier_position: Position,
    /// How often this process has discarded the data.
    discards: u64,
}

impl History {
    pub(super) fn open(directory: &Path) -> Self {
        let read = |file| files::read_text(&directory.join(file)).unwrap_or_default();
        let pair = |line: &str| line.split_once(' ').and_then(|(a, b)| Some((a.to_owned(), b.parse::<u64>().ok()?)));
        let (generation, offset) = pair(read(POSITION).trim_end()).unwrap_or_default();
        Self {
            directory: directory.to_owned(),
            entries: read(GENERATIONS).lines().filter_map(pair).collect(),
            are_entries_saved: true,
            record: serde_json::from_str(&read(RECORD)).unwrap_or_default(),
            is_record_saved: true,
            mark: [MARK, SYNCED_MARK].into_iter().find_map(|file| serde_json::from_str(&read(file)).ok()),
            next_sync: Duration::ZERO,
            is_mark_early: false,
            earlier_position: Position { generation: generation.parse().unwrap_or_default(), offset },
            discards: 0,
        }
    }

    pub(super) const fn lineage(&self) -> &Lineage {
        &self.record.lineage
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
    pub(super) const fn note_discard(&mut self) {
        self.discards += 1;
    }

    /// The lineage of files that the server cannot load. They may have any writes beyond those that were recorded.
    pub(super) fn of_unloadable(&self, files: Fingerprint) -> Lineage {
        let (record, mark) = (&self.record, self.mark.as_ref());
        let is_as_left = mark.is_some_and(|mark| mark.files.series == files.series && files.bytes <= mark.files.bytes);
        // An operator may have put other files in place.
        let origin = if record.has_exited && !is_as_left { Origin::Unknown } else { record.lineage.origin };
        let marked = mark.map(|mark| &mark.lineage).filter(|lineage| lineage.position() > record.lineage.position());
        Lineage { origin, ..marked.unwrap_or(&record.lineage).clone().extended(files.content, 1) }
    }

    fn generation(&self, id: &str) -> Option<u64> {
        self.entries.iter().find(|(known, _)| known == id).map(|(_, generation)| *generation)
    }

    fn latest(&self) -> u64 {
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
        let known = known.or_else(|| (info.has_backlog() && !self.entries.is_empty()).then(|| self.latest()));
        let lineage = match (self.record.lineage.up_to(id, offset), known) {
            (Some(lineage), _) => lineage,
            (None, Some(generation)) => Lineage::rootless(id, Position { generation, offset }),
            (None, None) if info.keys() == 0 => Lineage::default(),
            (None, None) if info.has_stream() => Lineage::outside(id, Some(offset.max(1))),
            (None, None) => self.identify_files(info, files, place),
        };
        let (run_id, uncounted) = (Some(info.id("run_id")), self.record.uncounted);
        self.record = Record { run_id, replication_id: id, lineage, keys: info.keys(), uncounted, ..Record::default() };
        self.is_record_saved = false;
        if !info.has_backlog() && !info.is_writable() {
            self.set_mark(files, Replace::DURABLE);
            self.next_sync = Duration::ZERO;
        }
    }

    /// The lineage of files without a replication ID.
    fn identify_files(&self, info: &Info, files: Fingerprint, place: Option<u64>) -> Lineage {
        let (record, outside) = (&self.record, Lineage::outside(place.unwrap_or(files.content), None));
        let Some(Mark { files: before, lineage }) = &self.mark else {
            // An earlier release has run the last server, or a power loss has taken the mark.
            let logged = self.earlier_position.max(Position { generation: self.latest(), offset: 0 });
            let saved = Position { generation: self.generation(NO_ID).unwrap_or_default(), offset: 1 };
            let position = if info.has_log() { logged.max(record.lineage.position()) } else { saved };
            return if self.entries.is_empty() { outside } else { Lineage::rootless(files.content, position) };
        };
        let is_same_log = info.has_log() && before.series == files.series;
        let is_own_change = !record.has_exited
            && (info.has_log() || record.is_anonymous)
            && (is_same_log || files.modified >= before.modified);
        let newest = if lineage.position() < record.lineage.position() { &record.lineage } else { lineage };
        if !lineage.is_empty() && before.content == files.content {
            lineage.clone()
        } else if lineage.origin == Origin::Cluster && is_same_log && files.bytes < before.bytes {
            lineage.clone().shortened(before.bytes - files.bytes)
        } else if newest.origin == Origin::Cluster && is_own_change {
            let grown = if is_same_log { files.bytes.saturating_sub(before.bytes) } else { 0 };
            newest.clone().extended(files.content, grown)
        } else {
            outside
        }
    }

    /// Follows the changes of a server that has been identified.
    pub(super) fn observe(&mut self, info: &Info, duty: Duty<'_>) {
        let (mut before, id) = (self.record.clone(), info.id("master_replid"));
        self.record.was_attached = !info.is_writable() && (before.was_attached || info.is_attached());
        if id != before.replication_id || (before.lineage.is_empty() && info.has_backlog()) {
            self.record.lineage = self.under_new_id(info, duty);
        } else if self.has_lost_data(info) {
            (self.record.lineage, self.record.losses) = (Lineage::default(), before.losses.wrapping_add(1));
        }
        self.record_duty(info, duty);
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
        (before.lineage.offset, before.keys) = (record.lineage.offset, record.keys);
        self.is_record_saved &= before == *record;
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
        let (generation, branches) = match duty {
            // The lease's epoch is the generation, unless the voters have lost theirs.
            Duty::Primary(epoch) => {
                let new = if epoch >= self.latest() { epoch } else { self.latest().saturating_add(1) };
                (self.generation(name).unwrap_or(new), Vec::new())
            }
            Duty::Replica(generation, branches) => (generation, branches.to_vec()),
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
        lineage.origin = Origin::Cluster;
    }

    /// Records the files that the server has written. An append-only file changes too often to wait for the disk.
    pub(super) fn note_files(&mut self, files: Fingerprint) {
        let before = self.mark.as_ref();
        if before.is_some_and(|mark| mark.files.content == files.content) {
            return;
        }
        // The growth of a log gives its position only from a mark of the same series and branch.
        let tip = self.record.lineage.tip();
        let is_continued = before.is_some_and(|mark| (mark.files.series, mark.lineage.tip()) == (files.series, tip));
        if is_continued && now() < self.next_sync {
            return self.set_mark(files, Replace::UNSYNCED);
        }
        self.set_mark(files, Replace::DURABLE);
        let _ = self.write_json(SYNCED_MARK, &self.mark, Replace::DURABLE);
        self.next_sync = now() + SYNC_INTERVAL;
    }

    /// Records the append-only files. Once they have stopped growing, the mark gets a position that covers all of them.
    pub(super) fn note_logs(&mut self, files: Fingerprint) {
        let has_changed = self.mark.as_ref().is_none_or(|mark| mark.files.content != files.content);
        if has_changed {
            self.note_files(files);
        } else if self.is_mark_early {
            self.set_mark(files, Replace::UNSYNCED);
        }
        self.is_mark_early = has_changed;
    }

    /// Records the files that the server has left. Whoever changes them after this is not part of the cluster.
    pub(super) fn note_exit(&mut self, files: Fingerprint) {
        let unchanged = self.mark.take().filter(|mark| mark.files.content == files.content);
        let mark = unchanged.unwrap_or_else(|| Mark { files, lineage: self.record.lineage.clone() });
        self.record.has_exited = self.write_json(MARK, &mark, Replace::DURABLE).is_ok();
        (self.mark, self.is_record_saved) = (Some(mark), false);
    }

    fn set_mark(&mut self, files: Fingerprint, how: Replace) {
        self.mark = Some(Mark { files, lineage: self.record.lineage.clone() });
        // An older mark only makes the next server's position less exact.
        let _ = self.write_json(MARK, &self.mark, how);
    }

    /// Writes new generations to disk. A new primary's writes wait only for this file.
    pub(super) fn save_generations(&mut self) -> Result<(), String> {
        if !self.are_entries_saved {
            let mut text = String::new();
            self.entries.iter().for_each(|(id, generation)| _ = writeln!(text, "{id} {generation}"));
            self.write(GENERATIONS, &text, Replace::DURABLE)?;
            self.are_entries_saved = true;
        }
        Ok(())
    }

    /// Writes all changes to disk.
    pub(super) fn save(&mut self) -> Result<(), String> {
        self.save_generations()?;
        if !self.is_record_saved {
            self.write_json(RECORD, &self.record, Replace::DURABLE)?;
            self.is_record_saved = true;
        }
        Ok(())
    }

    fn write_json(&self, name: &str, value: &impl Serialize, how: Replace) -> Result<(), String> {
        self.write(name, &serde_json::to_string(value).map_err(|error| error.to_string())?, how)
    }

    fn write(&self, name: &str, text: &str, how: Replace) -> Result<(), String> {
        replace_file(&self.directory.join(name), text, how)
            .map_err(|error| format!("cannot write to {}: {error}", self.directory.display()))
    }
}

#[cfg(test)]
mod tests;
