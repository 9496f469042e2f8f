//! The data files of a server. They are in a directory of the server's user, so all access is made as that user.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use hastmon_replica::Approval;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::client::Info;
use super::settings::Settings;
use super::snapshot::{HEADER_BYTES, Header};
use crate::account::Account;
use crate::files;

/// The bytes at each end of a file that identify it. A snapshot begins with its time, and ends with a checksum.
const SAMPLE_BYTES: usize = 256;

/// The user and the files of a server, as it was launched.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Storage {
    /// The name, ID, group and further groups. A look-up could block when the lease ends.
    user: (String, u32, u32, Vec<u32>),
    pub(super) snapshot: PathBuf,
    /// The append-only file of Redis 6. Later versions have several in `log_directory`, which begin with its name.
    log: PathBuf,
    log_directory: PathBuf,
    /// Whether the configuration makes the server save before it exits.
    pub(super) saves_at_exit: bool,
}

/// Identifies the content of the files that a server loads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    pub(super) content: u64,
    /// Stays the same while the files are only appended to or truncated.
    pub(super) series: u64,
    pub(super) bytes: u64,
    /// The time of the last change, in seconds since 1970.
    pub(super) modified: u64,
}

impl Storage {
    pub(super) fn new(settings: &Settings, account: Account) -> Self {
        Self {
            user: (account.name, account.uid, account.gid, account.groups),
            snapshot: settings.path_or("dbfilename", "dump.rdb"),
            log: settings.path_or("appendfilename", "appendonly.aof"),
            log_directory: settings.path_or("appenddirname", "appendonlydir"),
            saves_at_exit: settings.saves_at_exit(),
        }
    }

    /// Runs `work` as the server's user.
    pub(super) fn act<T: Send>(&self, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
        let (name, uid, gid, groups) = self.user.clone();
        Account { name, uid, gid, groups, home: PathBuf::new(), shell: PathBuf::new() }.act(work)
    }

    pub(super) fn kept_directory(&self) -> PathBuf {
        files::sibling(&self.snapshot, "", ".kept")
    }

    fn logs(&self) -> Vec<PathBuf> {
        let prefix = format!("{}.", self.log.file_name().unwrap_or_default().display());
        let entries = fs::read_dir(&self.log_directory).into_iter().flatten().flatten();
        let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
        let mut logs: Vec<PathBuf> = own.map(|entry| entry.path()).chain([self.log.clone()]).collect();
        logs.sort();
        logs
    }

    /// All data files. Call it as the server's user.
    pub(super) fn all(&self) -> Vec<PathBuf> {
        self.logs().into_iter().chain([self.snapshot.clone()]).filter(|path| path.is_file()).collect()
    }

    /// Whether there is a snapshot to which the server's user may make a hard link.
    pub(super) fn owns_snapshot(&self) -> bool {
        let is_own = |file: fs::Metadata| file.is_file() && file.uid() == self.user.1;
        self.act(|| Ok(fs::symlink_metadata(&self.snapshot).is_ok_and(is_own))) == Ok(true)
    }

    /// The fingerprint of the append-only files, or else of the snapshot.
    pub(super) fn fingerprint(&self, of_logs: bool) -> Result<Fingerprint, String> {
        self.act(|| Ok(fingerprint(&if of_logs { self.logs() } else { vec![self.snapshot.clone()] })))
    }

    /// The [`Header::place`] of the append-only files that the server has loaded. It is known if a snapshot with as many
    /// keys was saved after their last change, as happens when a server shuts down.
    pub(super) fn place_of_logs(&self, info: &Info) -> Option<u64> {
        let read = || {
            let (file, mut bytes) = (files::open(&self.snapshot, OFlags::RDONLY).ok()?, [0; HEADER_BYTES]);
            file.read_at(&mut bytes, 0).ok()?;
            let (header, saved) = (Header::parse(&bytes)?, file.metadata().ok()?);
            let is_older = |log: fs::Metadata| {
                log.mtime().unsigned_abs() <= header.created && log.modified().ok() <= saved.modified().ok()
            };
            let is_current = self.logs().iter().filter_map(|log| log.metadata().ok()).all(is_older);
            (info.has_log() && is_current && info.keys_in(header.database) == Some(header.keys)).then_some(header.place)
        };
        self.act(|| Ok(read())).ok()?
    }

    /// Removes the data files of a server that has exited.
    pub(super) fn remove_all(&self, _: Approval) -> Result<(), String> {
        let remove =
            |path: &PathBuf| files::remove(path).map_err(|why| format!("cannot remove {}: {why}", path.display()));
        // The manifest goes before the files that it lists, without which the server would not start.
        self.act(|| self.all().iter().rev().try_for_each(remove))
    }
}

fn fingerprint(paths: &[PathBuf]) -> Fingerprint {
    let (mut found, mut content, mut series) = (Fingerprint::default(), Sha256::new(), Sha256::new());
    for (path, (file, [head, tail])) in paths.iter().filter_map(|path| Some((path, sample(path)?))) {
        series.update(path.file_name().unwrap_or_default().as_encoded_bytes());
        if found.bytes == 0 {
            series.update(head);
        }
        content.update([&head[..], &tail, &file.len().to_be_bytes()].concat());
        found.bytes = found.bytes.saturating_add(file.len());
        found.modified = found.modified.max(file.mtime().unsigned_abs());
    }
    let [content, series] =
        [content, series].map(|hash| hash.finalize().first_chunk().copied().map_or(0, u64::from_be_bytes));
    Fingerprint { content, series, ..found }
}

fn sample(path: &Path) -> Option<(fs::Metadata, [[u8; SAMPLE_BYTES]; 2])> {
    let file = files::open(path, OFlags::RDONLY).ok()?;
    let (metadata, [mut head, mut tail]) = (file.metadata().ok()?, [[0; SAMPLE_BYTES]; 2]);
    file.read_at(&mut head, 0).ok()?;
    file.read_at(&mut tail, metadata.len().saturating_sub(SAMPLE_BYTES as u64)).ok()?;
    Some((metadata, [head, tail]))
}
