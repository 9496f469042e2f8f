//! The last known condition of a part, kept in a file under /run.
//!
//! Each call runs in a new process and may be killed at any point. The file lets the next call see that a `stop` did
//! not finish or that a monitor failed. A reboot clears it, and also ends whatever the part left running.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::names::{file_name, resource_directory, run_directory};

/// Entries are padded to this length and overwritten in place. A reader never sees an empty file, and an update needs
/// no free space.
const ENTRY_BYTES: usize = 16;

/// The condition of a part, as earlier calls recorded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Stopped successfully, or found stopped while nothing else was expected.
    Stopped,
    /// Neither started nor seen running, but a status was unclear.
    Doubtful,
    /// Started or seen running since the last successful stop, but not known to run now.
    Started,
    /// Seen running.
    Running,
    /// Was running, and the latest monitor failed or has not finished.
    Failed,
    /// A stop began and has not succeeded.
    Stopping,
}

impl Condition {
    const ALL: [Self; 6] = [Self::Stopped, Self::Doubtful, Self::Started, Self::Running, Self::Failed, Self::Stopping];

    /// The word in the file. Later versions read it.
    const fn word(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Doubtful => "doubtful",
            Self::Started => "started",
            Self::Running => "running",
            Self::Failed => "failed",
            Self::Stopping => "stopping",
        }
    }
}

/// The file with the condition of one part. The default has no file and records nothing.
#[derive(Clone, Debug, Default)]
pub struct Journal(Option<PathBuf>);

impl Journal {
    /// The journal of a part of `resource` on `node`. `key` distinguishes the part from the others.
    #[must_use]
    pub fn new(resource: &str, node: &str, key: &str) -> Self {
        Self::at(resource_directory(run_directory(), resource).join(file_name(&format!("condition@{node}-{key}"))))
    }

    /// A journal in the file at `path`.
    #[must_use]
    pub const fn at(path: PathBuf) -> Self {
        Self(Some(path))
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        self.0.as_deref()
    }

    /// Discards what is recorded.
    pub fn remove(&self) {
        let _ = self.path().map(fs::remove_file);
    }

    /// `None` if nothing is recorded.
    pub fn read(&self) -> Option<Condition> {
        let text = fs::read_to_string(self.path()?).ok()?;
        Condition::ALL.into_iter().find(|condition| condition.word() == text.trim())
    }

    /// Errors are ignored: a full or read-only /run must not prevent a stop. The part's own status decides then.
    pub fn write(&self, condition: Condition) {
        let Some(path) = self.path() else { return };
        let open = || File::options().write(true).create(true).truncate(false).open(path);
        let file = open().or_else(|_| path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| open()));
        let entry = format!("{:ENTRY_BYTES$}\n", condition.word());
        let _ = file.and_then(|file| file.write_all_at(entry.as_bytes(), 0));
    }

    /// Writes `new` only if the file still holds `old`. A slow status must not overwrite what a later stop recorded.
    pub fn replace(&self, old: Option<Condition>, new: Condition) {
        if old != Some(new) && self.read() == old {
            self.write(new);
        }
    }
}
