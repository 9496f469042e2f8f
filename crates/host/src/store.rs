//! The state directory: one small vote record per resource, plus the pause records, the record of hosts and the
//! cached host names. This module stores and reads records, and makes no voting decisions.
//!
//! A record is written under another name, synced and renamed into place, and then the directory is synced. After a
//! crash at any point, the file is either the complete old or the complete new one. Anything else is an error, which
//! the caller must treat as the longest vote that may have been given.

pub mod file_name;
pub mod leftover;
pub mod note;
mod retire;
pub mod writer;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use hastmon_core::hosts::{self, HostRecords};
use hastmon_core::images::{self, LastStart};
use hastmon_core::lease::in_sync::OwnFloor;
use hastmon_core::lease::record::{MAX_TEXT_LEN, RecordError, VoteRecord};
use hastmon_core::pause::{self, PauseRecord};
use hastmon_core::transport::dns_cache::{self, DnsCache};
use hastmon_sys::files::{self, Replace, replace_file, sync_directory};
use rustix::fs::{OFlags, StatVfsMountFlags};
use rustix::io::Errno;

use crate::os::file::open_own;
use crate::os::pidfile::{Pidfile, PidfileError};
use crate::os::sysexits;
use crate::store::file_name::file_name;

/// Only the daemon may read or write votes. Anyone who can write a vote can cause two primaries.
const DIRECTORY_MODE: u32 = 0o700;
/// The mode bits that let other users write, which the directory must not have.
const WRITABLE_BY_OTHERS: u32 = 0o022;
/// This mode bit of a vote record stands for the mark [`OwnFloor::ALONE`], which a full disk has kept out of its text.
/// Changing a mode needs no space, and the next record is a new file without the bit.
const UNWRITTEN_MARK: u32 = 0o100;
/// The name of the directory's lock file. No vote record has this name.
const LOCK: &str = "lock";
/// The prefix of a vote record's file name.
const PREFIX: &str = "vote.";
/// The prefix of a pause record's file name.
const PAUSE_PREFIX: &str = "pause.";
/// The prefix of the file with the container images that have last begun to start.
const IMAGES_PREFIX: &str = "images.";
/// The prefix of the file that says why the last start on this node has failed.
const FAILED_START_PREFIX: &str = "failed-start.";
/// The longest text of a failed start, which is one line of a report.
const MAX_FAILURE_LEN: usize = 1024;
/// The file with the cached addresses of the configured host names.
const NAMES: &str = "names";
/// The file with the present and former hosts.
const HOSTS: &str = "hosts";
/// The temporary file used to test for free space.
const PROBE_FILE: &str = "room~";
/// The file of the timed test write.
const SPEED_FILE: &str = "speed~";
/// With fewer free blocks than this, a test write is made. A record takes one block, and its name may take another.
const MIN_FREE_BLOCKS: u64 = 4;
/// The suffix of a file that a crash has left unfinished. No encoded resource name ends with it.
const UNFINISHED: &str = "~";

/// Why a record cannot be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another daemon uses the directory. Two daemons would overwrite each other's votes.
    #[error(
        "hastmon runs here already, pid: {}: hastmonctl status shows what it does. It uses the state directory {}; a \
         second daemon needs its own (-s)",
        pid.map_or_else(|| "unknown".to_string(), |pid| pid.to_string()), directory.display()
    )]
    Held {
        /// The state directory.
        directory: PathBuf,
        /// The pid of the other daemon, if known.
        pid: Option<u32>,
    },
    /// The path exists and is not a directory.
    #[error("{} is not a directory, so votes cannot be stored there: remove it, or name another directory with -s", .0.display())]
    NotADirectory(PathBuf),
    /// Other users could write votes to the directory.
    #[error("others may write to the state directory {}, which could cause two primaries: run chmod 700 on it, or name \
         another directory with -s", .0.display())]
    Insecure(PathBuf),
    /// The lock's path holds something other than a lock.
    #[error("{} is not the lock of a state directory (a plain file with the pid of a hastmon): remove it, or name another directory with -s", .0.display())]
    NotALock(PathBuf),
    /// A system call failed.
    #[error("cannot {step} {}: {source}; {}", path.display(), advice(source))]
    Io {
        /// The operation that failed, such as open or write.
        step: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A vote record exists but cannot be parsed.
    #[error("the recorded vote in {} is invalid: {source}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parse error.
        source: RecordError,
    },
    /// A pause record cannot be parsed. The resource takes its configured role, and its votes are not affected.
    #[error("the record of a pause in {} is damaged and was not used: check with hastmonctl status whether the resource \
         is paused on other nodes", .0.display())]
    DamagedPause(PathBuf),
    /// The name of the holder is longer than any configuration allows.
    #[error("cannot record the vote: the node name is too long")]
    TooLong,
    /// Too many writes are queued for the disk.
    #[error("too many votes wait to be written: is the disk of the state directory slow?")]
    Busy,
}

impl StoreError {
    /// The exit code of a daemon that ends because of this.
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Held { .. } | Self::Busy => sysexits::TEMPFAIL,
            _ => sysexits::CANTCREAT,
        }
    }
}

/// The pid of the daemon that uses a state directory.
pub fn used_by(directory: &Path) -> Option<u32> {
    Pidfile::owner(&directory.join(LOCK)).filter(|found| found.is_held).map(|found| found.pid)
}

/// Looks at the lock of a state directory as [`Store::open`] would, without taking it.
///
/// # Errors
/// Something else has its name.
pub fn check_lock(directory: &Path) -> Result<(), StoreError> {
    let path = directory.join(LOCK);
    if Pidfile::is_in_the_way(&path) { Err(StoreError::NotALock(path)) } else { Ok(()) }
}

/// Advice for the administrator about `error`.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => "create its parent directory, or name another state directory with -s",
        io::ErrorKind::PermissionDenied => "start hastmon as root, or name another state directory with -s",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "make room there, or name a state directory elsewhere with -s"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            "mount it for writing, or name a state directory on another file system with -s"
        }
        _ => "check the disk, or name another state directory with -s",
    }
}

/// The state directory of this daemon, locked until this is dropped. Every call may take as long as the disk takes.
#[derive(Debug)]
pub struct Store {
    /// Absolute, since the daemon leaves its directory.
    directory: PathBuf,
    _lock: Pidfile,
}

impl Store {
    /// Opens the directory, creating it when it is not there (not those above it), and locks it. Call it in the process
    /// that stays.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        let directory = std::path::absolute(directory).map_err(|source| failed("find", directory, source))?;
        create(&directory)?;
        let handle = File::open(&directory).map_err(|source| failed("open", &directory, source))?;
        let metadata = handle.metadata().map_err(|source| failed("examine", &directory, source))?;
        if !metadata.is_dir() {
            return Err(StoreError::NotADirectory(directory));
        }
        if metadata.permissions().mode() & WRITABLE_BY_OTHERS != 0 {
            return Err(StoreError::Insecure(directory));
        }
        let lock = Pidfile::acquire(&directory.join(LOCK)).map_err(|error| match error {
            PidfileError::Held { pid, .. } => StoreError::Held { directory: directory.clone(), pid },
            PidfileError::Link(path) | PidfileError::NotAPidfile(path) => StoreError::NotALock(path),
            PidfileError::Io { step, path, source } => StoreError::Io { step, path, source },
        })?;
        Ok(Self { directory, _lock: lock })
    }

    /// The directory, for what is kept beside the votes.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The recorded vote of a resource; `None` if there is none.
    ///
    /// # Errors
    /// A vote may exist. A [`Damaged`](StoreError::Damaged) record stays damaged, so assume the longest possible vote.
    /// After other errors, the read can be retried.
    pub fn read(&self, resource: &str) -> Result<Option<VoteRecord>, StoreError> {
        let path = self.path(resource);
        let Some(text) = read_file(&path, MAX_TEXT_LEN)? else { return Ok(None) };
        let record = str::from_utf8(&text).map_err(|_| RecordError::Damaged).and_then(VoteRecord::from_text);
        let mode = fs::metadata(&path).map_err(|source| failed("examine", &path, source))?.permissions().mode();
        let mut record = record.map_err(|source| StoreError::Damaged { path, source })?;
        if mode & UNWRITTEN_MARK != 0
            && let Some(floor) = record.in_sync.as_mut().and_then(|set| set.own_floor.as_mut())
        {
            floor.epoch |= OwnFloor::ALONE;
        }
        Ok(Some(record))
    }

    /// Durably records the vote of a resource. After an error, either the old or the new record may be on disk.
    ///
    /// # Errors
    /// Fails if any step fails. The vote must then not be given.
    pub fn write(&self, resource: &str, record: &VoteRecord) -> Result<(), StoreError> {
        let path = self.path(resource);
        let result = self.replace(&path, &record.to_text(), MAX_TEXT_LEN);
        let floor = record.in_sync.as_ref().and_then(|set| set.own_floor);
        if result.is_err() && floor.is_some_and(|floor| floor.epoch & OwnFloor::ALONE != 0) {
            // The caller gets the first error. A disk that has failed altogether cannot keep the mark either.
            let _ = set_unwritten_mark(&path);
        }
        result
    }

    /// Checks whether a record could be written now. If the file system's statistics say no, a test write decides,
    /// because space may be reserved for root.
    ///
    /// # Errors
    /// Fails if a record could not be written.
    pub fn check_writable(&self) -> Result<(), StoreError> {
        // Use the path, as writes do, because something else may have been mounted there.
        let stats = rustix::fs::statvfs(&self.directory);
        let stats = stats.map_err(|error| failed("examine", &self.directory, error.into()))?;
        // Some file systems report no totals.
        let is_full =
            (stats.f_blocks > 0 && stats.f_bavail < MIN_FREE_BLOCKS) || (stats.f_files > 0 && stats.f_ffree == 0);
        if !is_full && !stats.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Ok(());
        }
        self.write_and_remove(PROBE_FILE)
    }

    /// Takes as long as writing a vote would. Errors are left to [`check_writable`](Self::check_writable).
    pub fn imitate_write(&self) {
        let _ = self.write_and_remove(SPEED_FILE);
    }

    fn write_and_remove(&self, name: &str) -> Result<(), StoreError> {
        let path = self.directory.join(name);
        let written = self.replace(&path, name, name.len());
        files::remove(&path).map_err(|source| failed("remove", &path, source))?;
        written
    }

    fn replace(&self, path: &Path, text: &str, limit: usize) -> Result<(), StoreError> {
        if text.len() > limit {
            return Err(StoreError::TooLong);
        }
        replace_file(path, text, Replace::DURABLE).map_err(|source| failed("write", path, source))
    }

    /// Records the pause state of a resource, as [`write`](Self::write) does.
    ///
    /// # Errors
    /// Fails if any step fails.
    pub(crate) fn write_pause(&self, resource: &str, text: &str) -> Result<(), StoreError> {
        let path = self.directory.join(PAUSE_PREFIX.to_string() + &file_name(resource));
        self.replace(&path, text, pause::MAX_TEXT_LEN)
    }

    /// All pause records, and errors for the damaged ones. `unix_now_s` is the wall-clock time in seconds since 1970.
    ///
    /// # Errors
    /// Fails if the directory or a file in it cannot be read. A paused resource could otherwise be started or stopped.
    pub fn read_pauses(&self, unix_now_s: u64) -> Result<(Vec<PauseRecord>, Vec<StoreError>), StoreError> {
        let (mut found, mut damaged) = (Vec::new(), Vec::new());
        let directory = |source| failed("read", &self.directory, source);
        for entry in fs::read_dir(&self.directory).map_err(directory)? {
            let name = entry.map_err(directory)?.file_name();
            let name = name.to_string_lossy();
            if !name.starts_with(PAUSE_PREFIX) || name.ends_with(UNFINISHED) {
                continue;
            }
            let path = self.directory.join(&*name);
            let text = read_file(&path, pause::MAX_TEXT_LEN)?.unwrap_or_default();
            match str::from_utf8(&text).ok().and_then(|text| PauseRecord::from_text(text, unix_now_s)) {
                Some(record) => found.push(record),
                None => damaged.push(StoreError::DamagedPause(path)),
            }
        }
        Ok((found, damaged))
    }

    /// Records the container images of a resource, as [`write`](Self::write) does.
    ///
    /// # Errors
    /// Fails if any step fails.
    pub(crate) fn write_images(&self, resource: &str, start: &LastStart) -> Result<(), StoreError> {
        self.replace(&self.images_path(resource), &start.to_text(), images::MAX_TEXT_LEN)
    }

    /// The container images that have last begun to start. An unusable record is logged: the peers have it too.
    pub fn read_images(&self, resource: &str) -> Option<LastStart> {
        let path = self.images_path(resource);
        let text = read_file(&path, images::MAX_TEXT_LEN).inspect_err(|error| log::error!("{error}")).ok()??;
        let found = str::from_utf8(&text).ok().and_then(LastStart::from_text);
        if found.is_none() {
            log::error!("{} is damaged: the versions of the images are taken from the other nodes", path.display());
        }
        found
    }

    fn images_path(&self, resource: &str) -> PathBuf {
        self.directory.join(IMAGES_PREFIX.to_string() + &file_name(resource))
    }

    /// Records why the last start has failed, or removes that record.
    ///
    /// # Errors
    /// Fails if any step fails.
    pub(crate) fn write_failed_start(&self, resource: &str, why: Option<&str>) -> Result<(), StoreError> {
        let path = self.failed_start_path(resource);
        match why {
            Some(why) => self.replace(&path, why, MAX_FAILURE_LEN),
            None => files::remove(&path)
                .and_then(|()| sync_directory(&self.directory))
                .map_err(|source| failed("remove", &path, source)),
        }
    }

    /// Why the last start on this node has failed. A record that cannot be read still shows that it has.
    pub fn read_failed_start(&self, resource: &str) -> Option<String> {
        match read_file(&self.failed_start_path(resource), MAX_FAILURE_LEN) {
            Ok(text) => Some(String::from_utf8_lossy(&text?).replace(char::is_control, "")),
            Err(error) => Some(error.to_string()),
        }
    }

    fn failed_start_path(&self, resource: &str) -> PathBuf {
        self.directory.join(FAILED_START_PREFIX.to_string() + &file_name(resource))
    }

    /// Records the cached host names, as [`write`](Self::write) does.
    ///
    /// # Errors
    /// Fails if any step fails.
    pub(crate) fn write_names(&self, text: &str) -> Result<(), StoreError> {
        self.replace(&self.directory.join(NAMES), text, dns_cache::MAX_TEXT_LEN)
    }

    /// The cached host names; empty if they cannot be read, because they can be looked up again.
    pub fn read_names(&self) -> DnsCache {
        let path = self.directory.join(NAMES);
        let text = match read_file(&path, dns_cache::MAX_TEXT_LEN) {
            Ok(text) => text.unwrap_or_default(),
            Err(error) => {
                log::info!("{error}");
                return DnsCache::default();
            }
        };
        let found = str::from_utf8(&text).ok().and_then(DnsCache::from_text);
        if found.is_none() && !text.is_empty() {
            log::info!("{} is damaged: the names in it are looked up again", path.display());
        }
        found.unwrap_or_default()
    }

    /// Records the present and former hosts, as [`write`](Self::write) does.
    ///
    /// # Errors
    /// Fails if any step fails.
    pub(crate) fn write_hosts(&self, text: &str) -> Result<(), StoreError> {
        self.replace(&self.directory.join(HOSTS), text, hosts::MAX_TEXT_LEN)
    }

    /// The present and former hosts. A damaged record is logged and begun again.
    ///
    /// # Errors
    /// Fails if the file cannot be read. A replaced host could otherwise serve again.
    pub fn read_hosts(&self) -> Result<HostRecords, StoreError> {
        let path = self.directory.join(HOSTS);
        let Some(text) = read_file(&path, hosts::MAX_TEXT_LEN)? else { return Ok(HostRecords::default()) };
        let found = str::from_utf8(&text).ok().and_then(HostRecords::from_text);
        if found.is_none() {
            log::error!(
                "{} is damaged, so replaced and removed hosts are no longer known: keep them off",
                path.display()
            );
        }
        Ok(found.unwrap_or_default())
    }

    fn path(&self, resource: &str) -> PathBuf {
        self.directory.join(PREFIX.to_string() + &file_name(resource))
    }
}

/// Reads up to one byte more than `limit`; `None` if the file does not exist.
fn read_file(path: &Path, limit: usize) -> Result<Option<Vec<u8>>, StoreError> {
    let file = match open_own(path, OFlags::RDONLY) {
        Ok(file) => file,
        Err(Errno::NOENT) => return Ok(None),
        Err(error) => return Err(failed("open", path, error.into())),
    };
    let mut text = Vec::new();
    let limit = u64::try_from(limit + 1).unwrap_or(u64::MAX);
    file.take(limit).read_to_end(&mut text).map_err(|source| failed("read", path, source))?;
    Ok(Some(text))
}

/// Creates the directory, and syncs its parent so that the new entry is durable.
fn create(directory: &Path) -> Result<(), StoreError> {
    match DirBuilder::new().mode(DIRECTORY_MODE).create(directory) {
        Ok(()) => {
            let above = directory.parent().unwrap_or(directory);
            sync_directory(above).map_err(|source| failed("sync", above, source))
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(source) => Err(failed("create the state directory", directory, source)),
    }
}

fn failed(step: &'static str, path: &Path, source: io::Error) -> StoreError {
    StoreError::Io { step, path: path.to_owned(), source }
}

fn set_unwritten_mark(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.set_permissions(fs::Permissions::from_mode(file.metadata()?.permissions().mode() | UNWRITTEN_MARK))?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
