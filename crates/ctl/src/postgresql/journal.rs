//! The record of an unfinished task on this node. It is in the state directory, which the server's user cannot change.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hastmon_cluster::maintenance::Stage;
use hastmon_core::restriction::Maintenance;
use hastmon_host::os::file::open_own;
use hastmon_host::store::file_name::file_name;
use hastmon_sys::files::{self, Replace, replace_file};
use rustix::fs::{FlockOperation, OFlags, flock};
use serde::{Deserialize, Serialize};

use crate::client::ControlError::{self, Refused};

/// A task. Later releases read this record, so it may only gain optional fields.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) task: Maintenance,
    pub(super) stage: Stage,
    /// The arguments after the resource.
    pub(super) words: Vec<String>,
    /// The configuration from before the task.
    pub(super) files: String,
    pub(super) is_other_database: bool,
}

/// The file of the record. Only one command at a time has it.
pub(super) struct Journal {
    path: PathBuf,
    _lock: File,
}

impl Journal {
    pub(super) fn open(statedir: &Path, resource: &str) -> Result<Self, ControlError> {
        let path = statedir.join(format!("task-{}.json", file_name(resource)));
        let lock = path.with_extension("lock");
        let file = open_own(&lock, OFlags::RDWR | OFlags::CREATE);
        let file = file.map_err(|error| ControlError::Write { path: lock, source: error.into() })?;
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        locked.map_err(|_| Refused(format!("another hastmonctl postgresql is still working on {resource} here")))?;
        Ok(Self { path, _lock: file })
    }

    pub(super) fn read(&self) -> Result<Option<Record>, ControlError> {
        let failed = |why: &dyn std::fmt::Display| Refused(format!("cannot read {}: {why}", self.path.display()));
        match std::fs::read(&self.path) {
            // The parser's message could quote a secret.
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|_| failed(&"it is damaged, so remove it")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&error)),
        }
    }

    pub(super) fn write(&self, record: Option<&Record>) -> Result<(), ControlError> {
        let written = match record {
            Some(record) => replace_file(&self.path, serde_json::to_vec(record).unwrap_or_default(), Replace::DURABLE),
            None => files::remove(&self.path).and_then(|()| self.path.parent().map_or(Ok(()), files::sync_directory)),
        };
        written.map_err(|source| ControlError::Write { path: self.path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_records_are_read_and_written() {
        hastmon_testing::golden::assert_rewritten("task.txt", |name, old| {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join(name);
            std::fs::write(&path, old.to_string()).unwrap();
            let journal = Journal::open(directory.path(), "db").unwrap();
            let record = journal.read().map_err(|error| error.to_string())?.ok_or("the file was not found")?;
            journal.write(Some(&record)).unwrap();
            assert!(directory.path().join("task-db.lock").exists());
            Ok(serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap())
        });
    }
}
