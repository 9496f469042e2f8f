//! Stores which data the server's files hold, because an append-only file does not say so itself.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_sys::files::{self, Replace, replace_file};
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use super::storage::Fingerprint;

/// The file with the latest [`Mark`].
const MARK: &str = "redis-files";
/// The file with a [`Mark`] that is known to be on disk. A power loss may leave the other file empty.
const SYNCED_MARK: &str = "redis-files-synced";

/// The data files, and data that they are known to contain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) files: Fingerprint,
    pub(super) lineage: Lineage,
}

/// The two files with the mark. A busy log gets a new one each second, so a thread waits for the disk.
pub(super) struct Marks {
    directory: PathBuf,
    latest: Option<Mark>,
    /// No thread has been given the latest mark.
    is_sync_due: bool,
    /// Returns the serial number of the mark that it has written.
    job: Option<Job<Option<u64>>>,
    synced_serial: Option<u64>,
}

fn write(path: &Path, mark: &Mark, how: Replace) -> io::Result<()> {
    replace_file(path, serde_json::to_vec(mark)?, how)
}

impl Marks {
    pub(super) fn open(directory: &Path) -> Self {
        let read = |file| serde_json::from_slice::<Mark>(&files::read(&directory.join(file)).ok()?).ok();
        let synced = read(SYNCED_MARK);
        let synced_serial = synced.as_ref().and_then(|mark| mark.lineage.serial);
        let latest = read(MARK).or_else(|| synced.clone());
        let is_sync_due = latest != synced;
        Self { directory: directory.to_owned(), latest, is_sync_due, job: None, synced_serial }
    }

    pub(super) const fn latest(&self) -> Option<&Mark> {
        self.latest.as_ref()
    }

    /// Replaces the mark without waiting for the disk. An older mark only makes the next server's position less exact.
    pub(super) fn set(&mut self, mark: Mark) {
        let _ = write(&self.directory.join(MARK), &mark, Replace::UNSYNCED);
        (self.latest, self.is_sync_due) = (Some(mark), true);
        self.sync();
    }

    /// Replaces the mark, and returns whether it is on disk.
    pub(super) fn set_durably(&mut self, mark: Mark) -> bool {
        self.wait();
        self.set(mark);
        self.wait();
        !self.is_sync_due
    }

    /// Continues to bring the latest mark to disk. Returns the serial number of the one that is there.
    pub(super) fn sync(&mut self) -> Option<u64> {
        self.wait_at_most(Duration::ZERO);
        if self.is_sync_due
            && self.job.is_none()
            && let Some(mark) = self.latest.clone()
        {
            let path = self.directory.join(SYNCED_MARK);
            let work = move || write(&path, &mark, Replace::DURABLE).map(|()| mark.lineage.serial);
            self.job = Job::try_start(move || work().map_err(|error| error.to_string())).ok();
            self.is_sync_due = self.job.is_none();
        }
        self.synced_serial
    }

    fn wait(&mut self) {
        self.wait_at_most(Duration::MAX);
    }

    fn wait_at_most(&mut self, time: Duration) {
        match Job::finish(&mut self.job, time) {
            Some(Ok(serial)) => self.synced_serial = serial,
            Some(_) => self.is_sync_due = true,
            None => {}
        }
    }
}

impl Drop for Marks {
    fn drop(&mut self) {
        self.wait();
        self.sync();
        self.wait();
    }
}
