//! The data files of a server. They are in a directory of the server's user, so all access is made as that user.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use hastmon_replica::Approval;
use hastmon_sys::account::Account;
use hastmon_sys::files;
use rustix::fs::{Access, AtFlags, CWD, OFlags, accessat};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::client::Info;
use super::logs::listed_logs;
use super::settings::Settings;
use super::snapshot::{HEADER_BYTES, Header, has_unshared_keys};

/// The bytes at each end of a file that identify it. A snapshot begins with its time, and ends with a checksum.
const SAMPLE_BYTES: usize = 256;

/// The user and the files of a server, as it was launched.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Storage {
    /// The name, ID, group and further groups. A look-up could block when the lease ends.
    user: (String, u32, u32, Vec<u32>),
    pub(super) snapshot: PathBuf,
    /// The append-only file of Redis 6. Later versions have several in `log_directory`, which begin with its name.
    pub(super) log: PathBuf,
    log_directory: PathBuf,
    /// Whether the server loads the append-only files instead of the snapshot.
    #[serde(default)]
    pub(super) has_log: bool,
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
    /// `None` if unknown, as for a snapshot and for the single log of Redis 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) end: Option<LogEnd>,
}

/// The place at which the server appends. A rewrite begins the file with the next number, so this never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogEnd {
    pub(super) file: u64,
    pub(super) bytes: u64,
}

/// How the data files differ from an earlier [`Fingerprint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Unchanged,
    Appended,
    /// The files are newer, and the same server may have written them.
    Rewritten,
    /// So many bytes are missing at the end.
    Shortened(u64),
    /// The files are older, or were created by a server that had found none.
    Replaced,
}

impl Fingerprint {
    pub(super) fn change_since(&self, before: &Self, is_log: bool) -> Change {
        let is_same_log = is_log && self.series == before.series;
        let is_unused = self.end == Some(LogEnd { file: 1, bytes: 0 });
        match (self.end, before.end) {
            _ if self.bytes == 0 => Change::Replaced,
            _ if self.content == before.content => Change::Unchanged,
            _ if is_same_log && self.bytes < before.bytes => Change::Shortened(before.bytes - self.bytes),
            _ if is_same_log => Change::Appended,
            _ if self.modified < before.modified => Change::Replaced,
            (Some(end), Some(old)) if is_unused || end.file < old.file => Change::Replaced,
            (Some(end), Some(old)) if end.file == old.file && end.bytes < old.bytes => {
                Change::Shortened(old.bytes - end.bytes)
            }
            _ => Change::Rewritten,
        }
    }
}

/// The attributes of a file that change when it is written, replaced or given to another user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) bytes: u64,
    inode: u64,
    modified: (i64, i64),
    access: (u32, u32),
}

impl Stamp {
    fn of(path: &Path) -> Option<Self> {
        let file = fs::symlink_metadata(path).ok()?;
        let (modified, access) = ((file.mtime(), file.mtime_nsec()), (file.uid(), file.mode()));
        Some(Self { bytes: file.len(), inode: file.ino(), modified, access })
    }
}

impl Storage {
    pub(super) fn new(settings: &Settings, account: Account) -> Self {
        Self {
            user: (account.name, account.uid, account.gid, account.groups),
            snapshot: settings.path_or("dbfilename", "dump.rdb"),
            log: settings.path_or("appendfilename", "appendonly.aof"),
            log_directory: settings.path_or("appenddirname", "appendonlydir"),
            has_log: settings.has_log(),
            saves_at_exit: settings.saves_at_exit(),
        }
    }

    /// Runs `work` as the server's user.
    pub(super) fn act<T: Send>(&self, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
        self.account().act(work)
    }

    pub(super) fn account(&self) -> Account {
        let (name, uid, gid, groups) = self.user.clone();
        Account { name, uid, gid, groups, home: PathBuf::new(), shell: PathBuf::new() }
    }

    pub(super) fn kept_directory(&self) -> PathBuf {
        files::sibling(&self.snapshot, "", ".kept")
    }

    /// The names of this server's files in the log directory. Call it as the server's user.
    pub(super) fn log_names(&self) -> Vec<String> {
        let prefix = format!("{}.", self.log.file_name().unwrap_or_default().display());
        let entries = fs::read_dir(&self.log_directory).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with(&prefix)).collect()
    }

    fn logs(&self) -> Vec<PathBuf> {
        let own = self.log_names().into_iter().map(|name| self.log_directory.join(name));
        let mut logs: Vec<PathBuf> = own.chain([self.log.clone()]).collect();
        logs.sort();
        logs
    }

    pub(super) fn manifest(&self) -> PathBuf {
        files::sibling(&self.log_directory.join(self.log.file_name().unwrap_or_default()), "", ".manifest")
    }

    /// The path of the manifest, if there are append-only files without one.
    pub(super) fn missing_manifest(&self) -> Option<PathBuf> {
        let manifest = self.manifest();
        let is_missing = || Ok(manifest.try_exists().is_ok_and(|exists| !exists) && !self.log_names().is_empty());
        (self.has_log && self.act(is_missing) == Ok(true)).then_some(manifest)
    }

    /// All data files, and whatever is in the place of one. The manifest follows the files that it lists, so the server
    /// rejects the rest if their removal is interrupted. Call it as the server's user.
    pub(super) fn all(&self) -> Vec<PathBuf> {
        [self.snapshot.clone()].into_iter().chain(self.logs()).filter(|path| path.symlink_metadata().is_ok()).collect()
    }

    /// The log directory, if the server needs it and may not use it. Call it as the server's user.
    fn foreign_directory(&self) -> Option<&Path> {
        let rights = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
        let is_denied = accessat(CWD, &self.log_directory, rights, AtFlags::EACCESS) == Err(rustix::io::Errno::ACCESS);
        (self.has_log && is_denied).then_some(&self.log_directory)
    }

    /// Makes way for a new log directory. The server's user can rename one of root, but can neither move nor empty it.
    pub(super) fn rename_foreign_directory(&self) -> Result<(), String> {
        self.act(|| {
            let Some(from) = self.foreign_directory() else { return Ok(()) };
            let to = files::sibling(from, "", &format!(".kept-{}", Stamp::of(from).map_or(0, |stamp| stamp.inode)));
            fs::rename(from, &to).map_err(|error| format!("cannot rename {}: {error}", from.display()))?;
            eprintln!(
                "{} may not use {}, which is kept as {} until you remove it",
                self.user.0,
                from.display(),
                to.display()
            );
            Ok(())
        })
    }

    /// The stamps of everything that can keep the server from loading its data.
    pub(super) fn stamps(&self) -> Vec<Stamp> {
        let stamps = || {
            Ok(self.all().iter().map(PathBuf::as_path).chain(self.foreign_directory()).filter_map(Stamp::of).collect())
        };
        self.act(stamps).unwrap_or_default()
    }

    pub(super) fn snapshot_stamp(&self) -> Option<Stamp> {
        self.act(|| Ok(Stamp::of(&self.snapshot))).ok()?
    }

    /// Whether there is a snapshot to which the server's user may make a hard link.
    pub(super) fn owns_snapshot(&self) -> bool {
        let is_own = |file: fs::Metadata| file.is_file() && file.uid() == self.user.1;
        self.act(|| Ok(fs::symlink_metadata(&self.snapshot).is_ok_and(is_own))) == Ok(true)
    }

    /// The fingerprint of the append-only files, or else of the snapshot.
    pub(super) fn fingerprint(&self, of_logs: bool) -> Result<Fingerprint, String> {
        if !of_logs {
            return self.act(|| Ok(fingerprint(std::slice::from_ref(&self.snapshot))));
        }
        self.act(|| Ok(Fingerprint { end: self.log_end(), ..fingerprint(&self.logs()) }))
    }

    /// The end of the last file in the manifest, which has a name like `appendonly.aof.2.incr.aof`.
    fn log_end(&self) -> Option<LogEnd> {
        let name = listed_logs(&files::read_text(&self.manifest()).ok()?)?.pop()?;
        let file = name.rsplit('.').nth(2)?.parse().ok()?;
        Some(LogEnd { file, bytes: Stamp::of(&self.log_directory.join(name))?.bytes })
    }

    /// A number for keys that no other server has received, if the snapshot has all the server's data. Only a copy of
    /// that file has the same number.
    pub(super) fn unshared_keys(&self) -> Option<u64> {
        let read = || {
            let (file, mut bytes) = (files::open(&self.snapshot, OFlags::RDONLY).ok()?, [0; HEADER_BYTES]);
            file.read_at(&mut bytes, 0).ok()?;
            let saved = file.metadata().ok()?.modified().ok();
            let is_newer = |log: &PathBuf| log.metadata().is_ok_and(|log| log.modified().ok() > saved);
            if (self.has_log && self.logs().iter().any(is_newer)) || !has_unshared_keys(&bytes) {
                return None;
            }
            Sha256::digest(bytes).first_chunk().copied().map(u64::from_be_bytes)
        };
        self.act(|| Ok(read())).ok()?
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
        self.act(|| self.all().iter().try_for_each(remove))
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

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn snapshot_shows_unshared_keys_unless_the_log_is_newer() {
        let directory = tempfile::tempdir().unwrap();
        let Account { name, uid, gid, groups, .. } = Account::owner_of(directory.path()).unwrap();
        let [snapshot, log, log_directory] = ["dump.rdb", "log.aof", "logs"].map(|name| directory.path().join(name));
        fs::write(&snapshot, b"REDIS0010\xfe\x00\xfb\x01\x00").unwrap();
        let file = fs::File::create(&log).unwrap();
        let user = (name, uid, gid, groups);
        let storage = Storage { user, snapshot, log, log_directory, has_log: true, saves_at_exit: true };
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(storage.unshared_keys().is_some());
        file.set_modified(SystemTime::now() + Duration::from_secs(60)).unwrap();
        assert_eq!(storage.unshared_keys(), None);
    }

    #[test]
    fn file_of_9f09a7a0_keeps_its_fields() {
        let old = r#"{"user":["redis",105,109,[110]],"snapshot":"/d/dump.rdb","log":"/d/appendonly.aof",
            "log_directory":"/d/appendonlydir","has_log":true,"saves_at_exit":true}"#;
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(serde_json::from_str::<Storage>(old).unwrap()));
    }
}
