//! Data that was set aside before a rewind, a clone or a full synchronization. Call everything here as the data's owner.
//!
//! Each entry is a numbered directory, which an operator may remove at any time:
//!
//! - `data/`: the data
//! - `about`: three lines: `redundant` or `maybe-unique`, the time in seconds since 1970, and a description
//! - `unfinished`: exists until the copy that replaces the data works

pub mod bound;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use hastmon_replica::Kept;
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::program::{last_lines, now};

use self::bound::{Disk, Facts, Limit, Rank};

const DATA: &str = "data";
const ABOUT: &str = "about";
const UNFINISHED: &str = "unfinished";
/// The time between two surveys. A survey reads one small file per entry, and the free space.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a step waits for a survey. Measuring or removing a large entry continues in the background.
const SURVEY_WAIT: Duration = Duration::from_millis(20);
/// An entry is measured again after this multiple of the time that measuring took, so it costs 0.1% of a processor.
const MEASURE_PAUSE_FACTOR: u32 = 1000;
/// After a removal, the time before valuable data goes for space. ZFS and Btrfs report freed space this much later.
const FREEING_TIME: Duration = Duration::from_secs(30);

/// Whether kept data may be needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Worth {
    /// Another copy is proven to have every acknowledged write.
    Redundant,
    /// The data may hold acknowledged writes that no other copy has.
    MaybeUnique,
}

/// The kept data of one copy on one file system.
pub struct KeptData {
    survey: Survey,
    running: Option<Receiver<Survey>>,
    next_survey: Duration,
}

impl KeptData {
    /// `root` holds nothing else. It is created with the first entry.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { survey: Survey { root: root.into(), ..Survey::default() }, running: None, next_survey: Duration::ZERO }
    }

    /// Whether `bytes` that are not an entry, and whose total is not limited, can be written to the file system.
    pub fn leaves_reserve(&self, bytes: u64) -> bool {
        bound::leaves_reserve(self.survey.disk(), bytes)
    }

    /// Whether an entry of this size can be added without displacing valuable data.
    pub fn has_room(&self, bytes: u64) -> bool {
        let mut survey = self.survey.clone();
        survey.read();
        bound::has_room(&survey.facts(), survey.disk(), bytes)
    }

    /// Adds an unfinished entry, and returns the empty directory for its data. Redundant entries make way for `bytes`.
    pub fn create(&self, worth: Worth, what: &str, bytes: u64) -> Result<PathBuf, String> {
        let root = &self.survey.root;
        let number = numbered(root).last_key_value().map_or(1, |(last, _)| last.saturating_add(1));
        self.survey.clone().enforce(bytes);
        let entry = root.join(number.to_string());
        let worth = if worth == Worth::Redundant { "redundant" } else { "maybe-unique" };
        let about = format!("{worth}\n{}\n{what}\n", time_of_day().as_secs());
        let attempt = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(root)?;
            fs::create_dir(&entry)?;
            // PostgreSQL starts only in a private directory.
            fs::DirBuilder::new().mode(0o700).create(entry.join(DATA))?;
            replace_file(&entry.join(UNFINISHED), "", Replace::UNSYNCED)?;
            replace_file(&entry.join(ABOUT), about, Replace::DURABLE)?;
            root.ancestors().take(2).try_for_each(files::sync_directory)
        };
        attempt().map(|()| entry.join(DATA)).map_err(|error| {
            remove_if_empty(&entry);
            format!("cannot create {}: {error}", entry.display())
        })
    }

    /// The data directories of the unfinished entries, oldest first.
    pub fn unfinished(&self) -> Vec<PathBuf> {
        let is_unfinished = |entry: &PathBuf| [UNFINISHED, ABOUT].iter().all(|name| entry.join(name).exists());
        numbered(&self.survey.root).into_values().filter(is_unfinished).map(|entry| entry.join(DATA)).collect()
    }

    /// Records that the node has a working copy again.
    pub fn finish(&self) -> Result<(), String> {
        self.unfinished().iter().map(|data| data.with_file_name(UNFINISHED)).try_for_each(|mark| {
            files::remove(&mark).map_err(|error| format!("cannot remove {}: {error}", mark.display()))
        })
    }

    /// Enforces the bound, and lists the entries as last surveyed. Call it at every step.
    pub fn maintain(&mut self) -> Vec<Kept> {
        let mut wait = Duration::ZERO;
        if self.running.is_none() && now() >= self.next_survey && self.survey.root.exists() {
            let (mut survey, (sender, receiver)) = (self.survey.clone(), mpsc::channel());
            let work = move || {
                survey.enforce(0);
                let _ = sender.send(survey);
            };
            // Only on Linux does a thread keep the user's credentials. One that cannot start closes the channel.
            if cfg!(target_os = "linux") {
                drop(thread::Builder::new().spawn(work))
            } else {
                work()
            }
            (self.running, self.next_survey, wait) = (Some(receiver), now() + SURVEY_INTERVAL, SURVEY_WAIT);
        }
        match self.running.as_ref().map(|running| running.recv_timeout(wait)) {
            Some(Ok(survey)) => (self.survey, self.running) = (survey, None),
            Some(Err(RecvTimeoutError::Disconnected)) => self.running = None,
            Some(Err(RecvTimeoutError::Timeout)) | None => {}
        }
        self.survey.entries.iter().filter(|entry| entry.path.exists()).map(Entry::report).collect()
    }
}

/// The entries as they were last found on disk, oldest first.
#[derive(Clone, Default)]
struct Survey {
    root: PathBuf,
    entries: Vec<Entry>,
    /// The free space to expect from the last removal, and until when.
    expected_free: (u64, Duration),
}

impl Survey {
    fn read(&mut self) {
        let entries = numbered(&self.root).into_values().filter_map(|path| Entry::read(path, &self.entries));
        self.entries = entries.collect();
    }

    fn facts(&self) -> Vec<Facts> {
        self.entries.iter().map(|entry| entry.facts).collect()
    }

    fn disk(&self) -> Disk {
        let found = self.root.ancestors().find(|path| path.exists()).and_then(|path| rustix::fs::statvfs(path).ok());
        found.map_or_else(Disk::default, |found| Disk::from(&found))
    }

    fn enforce(&mut self, planned: u64) {
        self.read();
        let mut stuck = Vec::new();
        loop {
            let (mut disk, (expected, until)) = (self.disk(), self.expected_free);
            if now() < until {
                disk.free = disk.free.max(expected);
            }
            let Some((index, limit)) = bound::next_removal(&self.facts(), disk, planned) else { break };
            let (mut entry, before) = (self.entries.remove(index), self.disk().free);
            if let Err(error) = entry.remove(limit) {
                entry.what = format!("{}; cannot be removed: {error}", entry.what);
                stuck.push(entry);
            } else if self.disk().free < before.saturating_add(entry.facts.bytes / 2) {
                self.expected_free = (disk.free.saturating_add(entry.facts.bytes), now() + FREEING_TIME);
            }
        }
        self.entries.extend(stuck);
    }
}

#[derive(Clone)]
struct Entry {
    path: PathBuf,
    what: String,
    facts: Facts,
    /// When a name in the data directory last changed.
    modified: Option<SystemTime>,
    next_measurement: Duration,
}

impl Entry {
    /// `None` for a directory that is not an entry, which is left alone.
    fn read(path: PathBuf, known: &[Self]) -> Option<Self> {
        let about = files::read_text(&path.join(ABOUT)).ok()?;
        let mut lines = about.lines();
        let rank = if lines.next()? == "redundant" { Rank::Redundant } else { Rank::MaybeUnique };
        let rank = if path.join(UNFINISHED).try_exists().unwrap_or(true) { Rank::Unfinished } else { rank };
        let age = time_of_day().saturating_sub(Duration::from_secs(lines.next()?.parse().ok()?));
        let (modified, start) = (fs::metadata(path.join(DATA)).and_then(|data| data.modified()).ok(), now());
        let same = known.iter().find(|old| (&old.path, old.modified, old.facts.rank) == (&path, modified, rank));
        let (bytes, next_measurement) = match same.filter(|old| start < old.next_measurement) {
            Some(old) => (old.facts.bytes, old.next_measurement),
            None => (size_of(&path.join(DATA)), start + now().saturating_sub(start) * MEASURE_PAUSE_FACTOR),
        };
        let what = last_lines(lines.next()?);
        Some(Self { path, what, facts: Facts { rank, bytes, age }, modified, next_measurement })
    }

    fn report(&self) -> Kept {
        Kept { path: self.path.display().to_string(), bytes: self.facts.bytes, what: self.what.clone() }
    }

    fn remove(&self, limit: Limit) -> io::Result<()> {
        // The remains of an interrupted removal must not pass for a whole copy. A full disk may refuse this.
        let _ = replace_file(&self.path.join(ABOUT), "redundant\n0\npartly removed data\n", Replace::UNSYNCED);
        files::remove(&self.path.join(UNFINISHED))?;
        // The description goes last, so that the remains are still found.
        for path in [&self.path.join(DATA), &self.path].into_iter().filter(|path| path.exists()) {
            fs::remove_dir_all(path)?;
        }
        let why = match limit {
            Limit::Age => "it has expired",
            Limit::Number => "too many copies are kept",
            Limit::Space => "the disk is almost full",
        };
        let _ = writeln!(io::stderr(), "removed the kept data {} ({}), because {why}", self.path.display(), self.what);
        Ok(())
    }
}

/// Removes a new entry that has received no data. Attempts on a full disk must not pile up.
pub fn remove_if_empty(entry: &Path) {
    if fs::remove_dir(entry.join(DATA)).is_ok() || !entry.join(DATA).exists() {
        let _ = fs::remove_dir_all(entry);
    }
}

/// The bytes in a file, or in all readable files below a directory. Links below it are not followed.
pub fn size_of(path: &Path) -> u64 {
    let (mut bytes, mut left) = (0_u64, Vec::from_iter(fs::metadata(path).map(|found| (path.to_owned(), found))));
    while let Some((path, found)) = left.pop() {
        if found.is_dir() {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            left.extend(entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))));
        } else if found.is_file() {
            bytes = bytes.saturating_add(found.size());
        }
    }
    bytes
}

/// The directories in `root` whose names are numbers.
fn numbered(root: &Path) -> BTreeMap<u64, PathBuf> {
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect()
}

fn time_of_day() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn surveyed(root: &Path) -> Vec<(String, u64)> {
        let mut kept = KeptData::new(root);
        let mut list = kept.maintain();
        while kept.running.is_some() {
            thread::yield_now();
            list = kept.maintain();
        }
        list.into_iter().map(|kept| (kept.what, kept.bytes)).collect()
    }

    #[test]
    fn entries_are_listed_until_the_operator_removes_them() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("kept");
        let kept = KeptData::new(&root);
        let data = ["old data", "WAL"].map(|what| kept.create(Worth::MaybeUnique, what, 5).unwrap());
        fs::create_dir(data[0].join("base")).unwrap();
        fs::write(data[0].join("base/1"), "12345").unwrap();
        symlink(&data[0], data[1].join("link")).unwrap();
        assert_eq!(kept.unfinished(), data);
        assert_eq!(surveyed(&root), [("old data".into(), 5), ("WAL".into(), 0)]);
        fs::remove_dir_all(root.join("1")).unwrap();
        assert_eq!(surveyed(&root), [("WAL".into(), 0)]);
        assert!(!kept.has_room(u64::MAX));
    }

    #[test]
    fn expired_entry_goes_after_the_rebuild_and_takes_nothing_else_along() {
        let directory = tempfile::tempdir().unwrap();
        let (root, kept) = (directory.path(), KeptData::new(directory.path()));
        let data = kept.create(Worth::Redundant, "old data", 0).unwrap();
        fs::write(root.join("1/about"), "redundant\n1000\nold data\n").unwrap();
        fs::create_dir_all(root.join("2/live")).unwrap();
        symlink(root.join("2"), data.join("tablespace")).unwrap();
        assert_eq!(surveyed(root).len(), 1);
        kept.finish().unwrap();
        assert_eq!(surveyed(root), []);
        assert!(!root.join("1").exists() && root.join("2/live").exists());
    }

    #[test]
    fn entries_of_03cf0667_keep_their_meaning() {
        let directory = tempfile::tempdir().unwrap();
        let (root, kept) = (directory.path(), KeptData::new(directory.path()));
        for (number, worth, word, rank) in [
            (1, Worth::Redundant, "redundant", Rank::Redundant),
            (2, Worth::MaybeUnique, "maybe-unique", Rank::MaybeUnique),
        ] {
            let entry = root.join(number.to_string());
            assert_eq!(kept.create(worth, "old data", 0).unwrap(), entry.join("data"));
            let about = fs::read_to_string(entry.join("about")).unwrap();
            assert_eq!(about.replace(|c: char| c.is_ascii_digit(), ""), format!("{word}\n\nold data\n"));
            fs::write(entry.join("about"), format!("{word}\n{}\nold data\n", time_of_day().as_secs() - 3600)).unwrap();
            let read = || Entry::read(entry.clone(), &[]).unwrap();
            assert_eq!(read().facts.rank, Rank::Unfinished);
            fs::remove_file(entry.join("unfinished")).unwrap();
            let Entry { facts, what, .. } = read();
            assert_eq!((facts.rank, facts.age.as_secs() / 3600, &*what), (rank, 1, "old data"));
        }
    }
}
