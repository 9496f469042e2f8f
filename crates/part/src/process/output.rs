//! A program's log file. Output goes to a file, so that it does not depend on any hastmon process. The size is limited,
//! and disk space is reserved ahead, because a program that cannot write its next line may fail completely.

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
#[cfg(target_os = "linux")]
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_sys::files;
use hastmon_sys::place::{self, Place};
use hastmon_sys::program::last_lines;
#[cfg(target_os = "linux")]
use rustix::fs::{FallocateFlags, fallocate};
use rustix::fs::{Mode, OFlags};
#[cfg(target_os = "linux")]
use rustix::io::Errno;

use super::{Owner, numbered};
use crate::names::resource_file_name;

/// The log directory.
const DIRECTORY: &str = "/var/log/hastmon";
/// The permissions of a new log.
const FILE_MODE: Mode = Mode::from_raw_mode(0o640);
/// Above this size, the contents are moved to a second file, replacing its old contents. It holds a few days of a
/// verbose program.
const MAX_SIZE: u64 = 16 << 20;
/// The disk space reserved past the end of the file, so that a full file system does not stop the program. It must last
/// until the next reservation: 20 s, in which a busy service prints a few thousand lines.
#[cfg(target_os = "linux")]
const RESERVE: u64 = 256 << 10;
/// The size to which the file is cut when the file system is full.
const TRUNCATED_SIZE: u64 = 64 << 10;

/// The log file of a program. An administrator may have given its directory to the program's user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogFile(PathBuf);

impl LogFile {
    pub(super) fn of(owner: Owner<'_>) -> Self {
        let name = numbered(&resource_file_name(owner.resource), owner.number);
        Self(Path::new(DIRECTORY).join(format!("{name}.log")))
    }

    /// Opens the file for the program. Falls back to /dev/null, because a full disk is no reason not to start it.
    pub(super) fn open(&self) -> io::Result<File> {
        self.append().or_else(|_| File::options().write(true).open("/dev/null"))
    }

    fn append(&self) -> io::Result<File> {
        if let Some(directory) = self.0.parent() {
            place::create_directories(directory, Mode::from_raw_mode(0o750))?;
        }
        let mut file = open(&self.0, OFlags::CREATE)?;
        if self.make_room(&mut file) {
            return Ok(file);
        }
        // Move or remove the file, so that the next check notices that output is not going there.
        if file.metadata()?.len() > 0 {
            Place::entry(&self.0)?.rename(&Place::entry(&self.older())?)?
        } else {
            Place::entry(&self.0)?.remove()?
        }
        Err(ErrorKind::StorageFull.into())
    }

    /// The path of the rotated file.
    fn older(&self) -> PathBuf {
        self.0.with_extension("log.1")
    }

    fn remove_older(&self) -> io::Result<()> {
        Place::entry(&self.older())?.remove()
    }

    /// Limits the file's size while the program writes to it, and reserves space for further output.
    ///
    /// # Errors
    /// If the program's output is being lost, or soon will be.
    pub(super) fn limit(&self) -> Result<(), String> {
        let opened = open(&self.0, OFlags::empty());
        let mut file = opened.map_err(|error| match error.kind() {
            ErrorKind::NotFound => format!(
                "the program's output is lost until it is restarted: {self} was removed, or the disk was full (df -h {DIRECTORY})"
            ),
            _ => format!("the program's output is lost: {self}: {error}"),
        })?;
        self.rotate(&mut file).map_err(|error| format!("{self} is large and cannot be rotated: {error}"))?;
        if self.make_room(&mut file) && has_free_space(&file) {
            return Ok(());
        }
        let directory = self.0.parent().unwrap_or(&self.0).display();
        Err(format!(
            "the file system of {directory} is full, and the program may fail when it writes its output: free some space (df -h {directory})"
        ))
    }

    /// Rotates the file by copying and truncating it, if it is too large.
    fn rotate(&self, file: &mut File) -> io::Result<()> {
        if file.metadata()?.len() <= MAX_SIZE {
            return Ok(());
        }
        // A new file cannot be a link to another one.
        let _ = self.remove_older();
        let mode = Mode::from_raw_mode(rustix::fs::fstat(&*file)?.st_mode) & FILE_MODE;
        let older = Place::entry(&self.older())?.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, mode);
        match older.and_then(|mut older| io::copy(file, &mut older)) {
            // The program continues to append at the new end.
            Ok(_) => file.set_len(0),
            Err(error) if is_disk_full(&error) => {
                let _ = self.remove_older();
                shorten(file)
            }
            Err(error) => Err(error),
        }
    }

    /// Reserves space past the end of the file, deleting older output if necessary. Returns whether the full amount is
    /// reserved.
    fn make_room(&self, file: &mut File) -> bool {
        reserve(file) || (self.remove_older().is_ok() && reserve(file)) || (shorten(file).is_ok() && reserve(file))
    }

    /// Releases the reserved space after the program has exited.
    pub(super) fn release_reserve(&self) {
        // Truncating a file to its own length frees the space reserved past its end.
        let cut = || {
            let file = open(&self.0, OFlags::empty())?;
            file.set_len(file.metadata()?.len())
        };
        // On failure, the next program uses the reserved space.
        let _ = cut();
    }

    /// The last lines printed since the file had this length.
    pub(super) fn since(&self, length: u64) -> String {
        last_lines(&self.text_since(length))
    }

    /// The end of the text printed since the file had this length.
    pub(super) fn text_since(&self, length: u64) -> String {
        let file = Place::find(&self.0).and_then(|place| place.open(OFlags::RDONLY, Mode::empty()));
        file.and_then(|file| files::tail_of(file, length)).unwrap_or_default()
    }
}

/// Opens a log for reading and appending.
fn open(path: &Path, how: OFlags) -> io::Result<File> {
    Place::find(path)?.open(OFlags::RDWR | OFlags::APPEND | how, FILE_MODE)
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Cuts the file down to its last lines.
fn shorten(file: &mut File) -> io::Result<()> {
    let length = file.metadata()?.len();
    if length <= TRUNCATED_SIZE {
        return Ok(());
    }
    file.seek(SeekFrom::Start(length - TRUNCATED_SIZE))?;
    let mut last = Vec::new();
    file.take(TRUNCATED_SIZE).read_to_end(&mut last)?;
    file.set_len(0)?;
    file.write_all(&last)
}

/// Reserves space for further output, unless half of the reserve is left. Returns whether that succeeded in full.
#[cfg(target_os = "linux")]
fn reserve(file: &File) -> bool {
    /// The smallest useful reservation.
    const MIN_RESERVE: u64 = 4096;
    /// The unit of `st_blocks`, on every file system.
    const BLOCK: u64 = 512;
    let (end, taken) = file.metadata().map_or((0, 0), |file| (file.len(), file.blocks() * BLOCK));
    // Reserving modifies the file: it would look as if the program had just printed, and would keep the disk awake.
    if taken >= end + RESERVE / 2 {
        return true;
    }
    let take = |size: u64| fallocate(file, FallocateFlags::KEEP_SIZE, end, size);
    match take(RESERVE) {
        Ok(()) => true,
        Err(Errno::NOSPC | Errno::DQUOT) => {
            // Reserve whatever is left before others take it.
            let mut less = std::iter::successors(Some(RESERVE / 2), |size| Some(size / 2));
            let _ = less.find(|size| *size < MIN_RESERVE || take(*size).is_ok());
            false
        }
        // Not every file system supports reservations.
        Err(_) => has_free_space(file),
    }
}

#[cfg(not(target_os = "linux"))]
fn reserve(file: &File) -> bool {
    has_free_space(file)
}

/// Whether the file system has free space for unprivileged users.
fn has_free_space(file: &File) -> bool {
    // Some file systems report no size.
    rustix::fs::fstatvfs(file).map_or(true, |found| found.f_bavail > 0 || found.f_blocks == 0)
}

impl fmt::Display for LogFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.display())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hastmon_testing::user_directory::UserDirectory;

    use super::*;

    #[test]
    fn links_in_a_log_directory_of_the_service_are_not_followed() {
        let Some(lab) = UserDirectory::new() else { return };
        lab.link("home/soft.log", "../root/note");
        lab.link("home/logs", "../root");
        fs::hard_link(lab.path("root/note"), lab.path("home/hard.log")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, lab.path("home/fifo.log"), Mode::RWXU).unwrap();
        for name in ["soft.log", "hard.log", "fifo.log", "logs/new.log", "logs/new/new.log"] {
            let output = LogFile(lab.path("home").join(name));
            writeln!(output.open().unwrap(), "output").unwrap();
            assert!(output.limit().unwrap_err().contains("is lost"), "{name}");
            assert_eq!(output.since(0), "");
        }
        lab.link("home/web.log.1", "../root/note");
        let output = LogFile(lab.path("home/web.log"));
        output.open().unwrap().set_len(MAX_SIZE + 1).unwrap();
        output.limit().unwrap();
        lab.assert_root_is_untouched();
    }

    #[test]
    fn log_is_rotated_and_last_lines_come_from_the_current_run() {
        let directory = tempfile::tempdir().unwrap();
        let output = LogFile(directory.path().join("logs/web.log"));
        assert!(output.limit().unwrap_err().contains("is lost"));
        let mut file = output.open().unwrap();
        file.write_all(b"of before\n").unwrap();
        let before = file.metadata().unwrap().len();
        assert_eq!(output.since(before), "");
        writeln!(file, "no such option").unwrap();
        assert_eq!(output.since(before), "no such option");
        file.set_len(MAX_SIZE + 1).unwrap();
        output.limit().unwrap();
        assert_eq!(fs::metadata(directory.path().join("logs/web.log.1")).unwrap().len(), MAX_SIZE + 1);
        // The program keeps writing to the same file.
        writeln!(file, "the end").unwrap();
        assert_eq!(fs::read_to_string(&output.0).unwrap(), "the end\n");
        assert_eq!(output.since(before), "the end");
    }
}
