//! A copy's list of its tables' files, and of the tables that still need a comparison. The files show which tables were
//! created, changed, renamed, emptied or dropped, whether or not the binary log has the statement.
//!
//! A name is `database/table` in MariaDB's encoding for files. `database/` stands for the database itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use hastmon_sys::files::{self, Replace, replace_file};
use serde::{Deserialize, Serialize};

use super::change::{Cause, Change, Extent, Place};
use super::changed::{self, changed_by};
use super::table_name::ACCOUNTS;
use crate::instance::{Instance, names};
use crate::proof::row::time_of_day;

/// The file in the data directory.
const CATALOG: &str = "hastmon-tables.json";
/// The extensions of the files with rows: that of InnoDB, and those of Aria, MyISAM, CSV and ARCHIVE.
const INNODB_ROWS: &str = "ibd";
const OTHER_ROWS: [&str; 4] = ["MAD", "MYD", "CSV", "ARZ"];
/// The number of tables that are sampled after a restart, the most recently written first. Most applications have fewer, and
/// the limit keeps the comparison short for those with thousands.
const SAMPLED_AFTER_RESTART: usize = 100;

/// A file's inode, and the time of its creation in nanoseconds. The time is zero if the file system does not record it.
type FileId = (u64, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    /// The last change of the table's definition, and that of its triggers.
    defined_at: u64,
    triggers_at: u64,
    /// The files with rows, by partition.
    files: BTreeMap<String, FileId>,
    /// The engine does not commit together with the binary log.
    commits_alone: bool,
    /// A checksum of the columns, from a time at which the table needed no comparison.
    pub(super) columns: Option<u64>,
    /// The columns whose values the server chooses, from the same time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) chosen: Option<BTreeSet<String>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Catalog {
    pub(super) tables: BTreeMap<String, Entry>,
    /// When the last scan began, as in `Record::compared_until`.
    scanned_at: u64,
    pub(super) pending: BTreeMap<String, Change>,
    /// The last entry of the journal that was added to `pending`.
    pub(super) journal_read: u64,
    /// The last round prepared a planned move, so it has read the server's counts of changed rows just before its end.
    was_moving: bool,
    /// A server has ended with counts that were never read. They were the only sign of unlogged changes in its last seconds.
    pub(super) has_lost_counts: bool,
    /// A standby's counts of changed rows when it first saw each of the last test commits, and the value of the last.
    #[serde(skip)]
    pub(super) counts: ([BTreeMap<String, u64>; 3], u64),
    #[serde(skip)]
    pub(super) journal_written: u64,
    #[serde(skip)]
    copy: u64,
    #[serde(skip)]
    pub(super) is_unsaved: bool,
}

impl Catalog {
    /// Replaces the catalog with one in which nothing needs a comparison, as for a new clone.
    pub(crate) fn create(instance: &Instance, journal_read: u64) -> Result<(), String> {
        Self { journal_read, ..Self::of_files(instance, u64::MAX)? }.write(instance)
    }

    /// Without a readable catalog, the tables that have changed since their last comparison count as new.
    pub(crate) fn load(instance: &Instance) -> Result<Self, String> {
        let record = instance.record()?;
        let bytes = instance.line.act(|data| match files::read(&data.join(CATALOG)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read,
        })?;
        let mut catalog = match serde_json::from_slice(&bytes) {
            Ok(catalog) => catalog,
            Err(_) => Self::of_files(instance, record.compared_until.unwrap_or(u64::MAX))?,
        };
        catalog.copy = record.id;
        catalog.journal_read = catalog.journal_read.max(record.journal_compared);
        Ok(catalog)
    }

    fn of_files(instance: &Instance, compared_until: u64) -> Result<Self, String> {
        let scanned_at = time_of_day().min(compared_until);
        let mut tables = instance.line.act(|data| read_entries(data, &changed::databases(data, 0)?))?;
        tables.retain(|_, entry| entry.defined_at <= compared_until);
        Ok(Self { tables, scanned_at, is_unsaved: true, ..Self::default() })
    }

    fn write(&self, instance: &Instance) -> Result<(), String> {
        instance.line.act(|data| replace_file(&data.join(CATALOG), serde_json::to_vec(self)?, Replace::DURABLE))
    }

    pub(crate) fn save(&mut self, instance: &Instance) -> Result<(), String> {
        if self.is_unsaved {
            let _lock = instance.lock()?;
            // A clone may have replaced the data meanwhile.
            if instance.record()?.id == self.copy {
                self.write(instance)?;
            }
            self.is_unsaved = false;
        }
        Ok(())
    }

    pub(super) fn note(&mut self, name: &str, change: &Change) {
        self.pending.entry(name.to_owned()).or_default().add(change);
        self.is_unsaved = true;
    }

    /// Takes a table off the list. Its columns may have changed, so they are forgotten.
    pub(super) fn settle(&mut self, name: &str) {
        self.pending.remove(name);
        if let Some(entry) = self.tables.get_mut(name) {
            (entry.columns, entry.chosen) = (None, None);
        }
        self.is_unsaved = true;
    }

    /// Records how the previous server has ended. Call this with the lock.
    pub(crate) fn note_launch(instance: &Instance, has_crashed: bool, needs_upgrade: bool) -> Result<(), String> {
        let mut catalog = Self::load(instance)?;
        catalog.has_lost_counts |= has_crashed || !catalog.was_moving;
        // Tables can look different until their upgrade has succeeded, and no clone could follow from the older series.
        catalog.has_lost_counts &= !needs_upgrade;
        catalog.was_moving = false;
        if has_crashed {
            catalog.scan(instance)?;
            // A crash can leave these ahead of the binary log, or behind it.
            let tables = catalog.tables.iter().filter(|(_, entry)| entry.commits_alone);
            let names: Vec<String> = tables.map(|(name, _)| name.clone()).chain([ACCOUNTS.to_owned()]).collect();
            for name in names {
                catalog.note(&name, &Change::new(Extent::AllRows, Cause::Crash, Place::Primary));
            }
        }
        catalog.write(instance)
    }

    pub(super) const fn set_moving(&mut self, is_moving: bool) {
        self.is_unsaved |= self.was_moving != is_moving;
        self.was_moving = is_moving;
    }

    /// Lists the accounts and the recently written tables for a sample, if the previous server's last counts are lost.
    pub(super) fn note_lost_counts(&mut self, instance: &Instance) -> Result<(), String> {
        if !self.has_lost_counts {
            return Ok(());
        }
        let mut names = Vec::new();
        for (name, entry) in &self.tables {
            if !entry.files.is_empty() {
                names.push(name.clone());
            }
        }
        if names.len() > SAMPLED_AFTER_RESTART {
            let times = instance.line.act(last_writes)?;
            names.sort_by_key(|name| std::cmp::Reverse(times.get(name)));
            names.truncate(SAMPLED_AFTER_RESTART);
        }
        names.push(ACCOUNTS.to_owned());
        for name in names {
            self.note(&name, &Change::new(Extent::FirstRows, Cause::PartlyLogged, Place::FormerPrimary));
        }
        self.has_lost_counts = false;
        Ok(())
    }

    pub(crate) fn has_doubt_after_crash(&self) -> bool {
        self.pending.values().any(|change| change.cause == Cause::Crash)
    }

    /// Lists the tables whose files have changed since the last scan.
    pub(crate) fn scan(&mut self, instance: &Instance) -> Result<(), String> {
        let began = time_of_day();
        // The clock may have been set back.
        let since = if self.scanned_at <= began { self.scanned_at } else { 0 };
        let (unchanged, found) = instance.line.act(|data| {
            let (all, changed) = (changed::databases(data, 0)?, changed::databases(data, since)?);
            let mut unchanged = BTreeSet::from_iter(all);
            changed.iter().for_each(|database| _ = unchanged.remove(database));
            Ok((unchanged, read_entries(data, &changed)?))
        })?;
        self.update(&unchanged, found, |time| {
            if changed::precedes_launch(instance, time) { Place::FormerPrimary } else { Place::Primary }
        });
        self.scanned_at = began;
        Ok(())
    }

    /// `found` has the entries of all databases but the `unchanged` ones. `place_at` is the place of a change at a time.
    fn update(
        &mut self,
        unchanged: &BTreeSet<String>,
        found: BTreeMap<String, Entry>,
        place_at: impl Fn(u64) -> Place,
    ) {
        let is_scanned = |name: &str| !unchanged.contains(name.split('/').next().unwrap_or_default());
        let mut owners = BTreeMap::new();
        let mut changes = Vec::new();
        for (name, entry) in self.tables.iter().filter(|(name, _)| is_scanned(name)) {
            // Without its time, a new file could pass for an old one whose inode it has got.
            owners.extend(entry.files.values().filter(|(_, created)| *created > 0).map(|id| (*id, name)));
            if !found.contains_key(name) {
                let change = Change::new(Extent::FirstRows, Cause::Structure, place_at(self.scanned_at));
                changes.push((name.clone(), None, change));
            }
        }
        for (name, mut entry) in found {
            let old = self.tables.get(&name);
            entry.columns = old.and_then(|old| old.columns);
            entry.chosen = old.and_then(|old| old.chosen.clone());
            if old == Some(&entry) {
                continue;
            }
            let place = place_at(if entry.defined_at > self.scanned_at { entry.defined_at } else { self.scanned_at });
            let mut change = Change::new(Extent::Rebuilt, Cause::Structure, place);
            if entry.files.values().any(|id| owners.contains_key(id)) {
                change.extent = Extent::FirstRows;
                for (partition, id) in &entry.files {
                    let owner = owners.get(id).copied();
                    if owner == Some(&name) {
                        continue;
                    }
                    if !partition.is_empty() {
                        change.partitions.insert(partition.clone());
                    }
                    // Rows that still need a comparison have moved here from another table.
                    if let Some(earlier) = owner.and_then(|owner| self.pending.get(owner)) {
                        let extent = if earlier.extent == Extent::FirstRows { earlier.extent } else { Extent::AllRows };
                        change.add(&Change::new(extent, earlier.cause, earlier.place));
                    }
                }
            }
            changes.push((name, Some(entry), change));
        }
        for (name, entry, change) in changes {
            self.note(&name, &change);
            match entry {
                Some(entry) => self.tables.insert(name, entry),
                None => self.tables.remove(&name),
            };
        }
    }

    /// Whether a table's definition is still the one that the last scan has found.
    pub(super) fn is_current(&self, instance: &Instance, name: &str) -> bool {
        let defined_at = instance.line.act(|data| Ok(changed_by(&data.join(format!("{name}.frm")).metadata()?)));
        self.tables.get(name).is_some_and(|entry| Ok(entry.defined_at) == defined_at)
    }
}

fn read_entries(data: &Path, databases: &[String]) -> io::Result<BTreeMap<String, Entry>> {
    let mut entries: BTreeMap<String, Entry> = BTreeMap::new();
    for database in databases {
        for file in names(&data.join(database))? {
            // A running statement gives its temporary files names that begin or end with `#`.
            let Some((stem, extension)) = file.rsplit_once('.') else { continue };
            if stem.starts_with('#') || stem.ends_with('#') {
                continue;
            }
            let path = data.join(database).join(&file);
            let Ok(metadata) = path.metadata() else { continue };
            // The file of a partition is `table#P#partition`, or `table#P#partition#SP#subpartition`.
            let (table, partitions) = stem.split_once("#P#").unwrap_or((stem, ""));
            let table = if file == "db.opt" { "" } else { table };
            let entry = entries.entry(format!("{database}/{table}")).or_default();
            if extension == "frm" || table.is_empty() {
                entry.defined_at = changed_by(&metadata);
            } else if extension == "TRG" {
                entry.triggers_at = changed_by(&metadata);
            } else if extension == INNODB_ROWS || OTHER_ROWS.contains(&extension) {
                let id = (std::os::unix::fs::MetadataExt::ino(&metadata), created_at(&path));
                entry.files.insert(partitions.rsplit('#').next().unwrap_or_default().to_owned(), id);
                entry.commits_alone |= extension != INNODB_ROWS;
            }
        }
    }
    // The files of a full-text index and those with the names of triggers belong to no table.
    entries.retain(|_, entry| entry.defined_at > 0);
    Ok(entries)
}

/// When any file of each table has last changed.
fn last_writes(data: &Path) -> io::Result<BTreeMap<String, u64>> {
    let mut times = BTreeMap::new();
    for database in changed::databases(data, 0)? {
        for file in names(&data.join(&database))? {
            let Ok(metadata) = data.join(&database).join(&file).metadata() else { continue };
            let table = file.split(['.', '#']).next().unwrap_or_default();
            let time: &mut u64 = times.entry(format!("{database}/{table}")).or_default();
            *time = changed_by(&metadata).max(*time);
        }
    }
    Ok(times)
}

/// The standard library does not know this time with musl.
#[cfg(target_os = "linux")]
fn created_at(path: &Path) -> u64 {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    match statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME) {
        Ok(file) if file.stx_mask & StatxFlags::BTIME.bits() != 0 => {
            let time = std::time::Duration::new(file.stx_btime.tv_sec.unsigned_abs(), file.stx_btime.tv_nsec);
            u64::try_from(time.as_nanos()).unwrap_or_default()
        }
        _ => 0,
    }
}

#[cfg(not(target_os = "linux"))]
const fn created_at(_: &Path) -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables of the database `d`, each with the time of its definition, and the inode of each partition.
    type Files<'a> = &'a [(&'a str, u64, &'a [(&'a str, u64)])];

    fn scan(catalog: &mut Catalog, tables: Files<'_>) -> Vec<String> {
        let mut found = BTreeMap::new();
        for (name, defined_at, files) in tables {
            let files = files.iter().map(|(partition, inode)| ((*partition).to_owned(), (*inode, 1))).collect();
            found.insert(format!("d/{name}"), Entry { defined_at: *defined_at, files, ..Entry::default() });
        }
        catalog.update(&BTreeSet::new(), found, |_| Place::Primary);
        catalog.pending.iter().map(|(name, it)| format!("{name} {:?} {:?}", it.extent, it.partitions)).collect()
    }

    fn settled(tables: Files<'_>) -> Catalog {
        let mut catalog = Catalog::default();
        scan(&mut catalog, tables);
        catalog.pending.clear();
        catalog
    }

    #[test]
    fn only_rewritten_rows_may_differ() {
        let after = |tables| scan(&mut settled(&[("t", 1, &[("old", 7)])]), tables);
        assert_eq!(after(&[("t", 1, &[("old", 7)])]), [""; 0]);
        assert_eq!(after(&[("t", 2, &[("old", 7)])]), ["d/t FirstRows {}"]);
        assert_eq!(after(&[("t", 2, &[("old", 7), ("new", 8)])]), [r#"d/t FirstRows {"new"}"#]);
        assert_eq!(after(&[("t", 1, &[("old", 8)])]), ["d/t Rebuilt {}"]);
        assert_eq!(after(&[]), ["d/t FirstRows {}"]);
    }

    #[test]
    fn renamed_table_is_read_only_if_it_was_waiting_for_that() {
        let mut catalog = settled(&[("t", 1, &[("", 7)])]);
        assert_eq!(scan(&mut catalog, &[("u", 2, &[("", 7)])]), ["d/t FirstRows {}", "d/u FirstRows {}"]);
        scan(&mut catalog, &[("u", 3, &[("", 8)])]);
        assert_eq!(scan(&mut catalog, &[("v", 4, &[("", 8)])])[2], "d/v AllRows {}");
    }
}
