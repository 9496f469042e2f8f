//! Reads and replaces small files. A FIFO or device in place of a file is an error, and never blocks a call.
//!
//! Links in a path are followed. In another user's directory, call these functions inside `Account::act`.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};

/// The largest file that is read into memory. Configuration files are a hundredth of this.
const MAX_READ_BYTES: u64 = 16 << 20;
/// Most files that are read regularly fit into this size.
const FIRST_READ_BYTES: usize = 4096;
/// How much of the end of a log is searched for the reason of a failure.
const TAIL_BYTES: u64 = 4096;

/// How [`replace_file`] writes a file.
#[derive(Clone, Copy, Debug)]
pub struct Replace {
    /// Whether to wait until the file and its name are on disk.
    pub durable: bool,
    /// The permissions of the file, unless it inherits them. The umask does not apply.
    pub mode: u32,
    /// If set, the file inherits the old file's owner and group, and those of its permissions that are in this mask.
    pub inherit: Option<u32>,
    /// Whether to replace the file behind a symbolic link, instead of the link.
    pub follow_link: bool,
    /// Whether to keep the old content as `NAME.hastmon-old`.
    pub backup: bool,
    /// Whether several processes may write at once. Each then has its own temporary file, which a crash leaves behind.
    pub concurrent: bool,
}

impl Replace {
    /// A private file that survives a power loss.
    pub const DURABLE: Self =
        Self { durable: true, mode: 0o600, inherit: None, follow_link: false, backup: false, concurrent: false };
    /// A private file that may be old or empty after a power loss.
    pub const UNSYNCED: Self = Self { durable: false, ..Self::DURABLE };
}

/// Creates or replaces a file atomically.
///
/// # Errors
/// If a step fails. The file then has the complete old or the complete new content.
pub fn replace_file(path: &Path, content: impl AsRef<[u8]>, how: Replace) -> io::Result<()> {
    StagedFile::new(path, content.as_ref(), how)?.commit()
}

/// Like [`replace_file`], but creates the directory, and leaves a file with this text alone. Returns whether it wrote.
pub fn update_file(path: &Path, text: &str, how: Replace) -> io::Result<bool> {
    if read_text(path).is_ok_and(|found| found == text) {
        return Ok(false);
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    replace_file(path, text, how).map(|()| true)
}

/// A complete new file that has not replaced the old one yet. Dropping it removes it.
pub struct StagedFile {
    temporary: PathBuf,
    path: PathBuf,
    durable: bool,
}

impl StagedFile {
    /// The first half of [`replace_file`], for a caller that replaces several files or none.
    ///
    /// # Errors
    /// If the new file or the backup cannot be written.
    pub fn new(path: &Path, content: &[u8], how: Replace) -> io::Result<Self> {
        let path = if how.follow_link { behind_link(path) } else { path.to_owned() };
        let old = fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file);
        if how.backup && old.is_some() {
            let plain = Replace { follow_link: false, backup: false, ..how };
            Self::write(sibling(&path, "", ".hastmon-old"), &read(&path)?, plain, old.as_ref())?.commit()?;
        }
        Self::write(path, content, how, old.as_ref())
    }

    fn write(path: PathBuf, content: &[u8], how: Replace, old: Option<&fs::Metadata>) -> io::Result<Self> {
        let suffix = if how.concurrent { format!(".{}~", std::process::id()) } else { "~".to_owned() };
        // Programs that read all files of a directory skip a name with a leading dot.
        let staged = Self { temporary: sibling(&path, ".", &suffix), path, durable: how.durable };
        // Never write into a leftover: it may be a link, or have pages that an earlier sync failed to write.
        remove(&staged.temporary)?;
        let mut file = open(&staged.temporary, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        file.write_all(content)?;
        let mode = match how.inherit.zip(old) {
            Some((mask, old)) if fchown(&file, Some(old.uid()), Some(old.gid())).is_ok() => old.mode() & mask,
            // The old permissions were meant for another owner or group.
            Some((_, old)) => old.mode() & how.mode,
            None => how.mode,
        };
        // File systems without permissions refuse this. On all others, a failure leaves the file private.
        let _ = file.set_permissions(Permissions::from_mode(mode));
        if how.durable {
            file.sync_all()?;
        }
        Ok(staged)
    }

    /// Puts the new file in place.
    ///
    /// # Errors
    /// If it cannot be renamed, or its directory cannot be synced.
    pub fn commit(self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.path)?;
        if self.durable { sync_directory(&self.path.with_file_name(".")) } else { Ok(()) }
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // On a full disk, a leftover would take the space that the next write needs.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// The path of a file in the same directory, with a longer name.
pub fn sibling(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    path.with_file_name(OsString::from_iter([prefix.as_ref(), path.file_name().unwrap_or_default(), suffix.as_ref()]))
}

/// The regular file behind a symbolic link. For anything else, such as a link to /dev/null, `path` itself.
#[must_use]
pub fn behind_link(path: &Path) -> PathBuf {
    fs::canonicalize(path).ok().filter(|real| real.is_file()).unwrap_or_else(|| path.to_owned())
}

/// Waits until the names in a directory are on disk.
///
/// # Errors
/// If the directory cannot be opened or synced.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::from(rustix::fs::open(directory, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?).sync_all()
}

/// Removes a file, if it exists.
///
/// # Errors
/// If it may still exist.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Opens a regular file. A file that this creates is private.
pub fn open(path: &Path, how: OFlags) -> io::Result<File> {
    open_at(CWD, path, how, Mode::RUSR | Mode::WUSR)
}

/// Opens a regular file in an open directory.
pub fn open_at(directory: impl AsFd, path: &Path, how: OFlags, mode: Mode) -> io::Result<File> {
    let file = File::from(openat(directory, path, how | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY, mode)?);
    let found = file.metadata()?;
    // Administrators switch a log or a configuration file off with a link to /dev/null.
    let is_null = || fs::metadata("/dev/null").is_ok_and(|null| (null.dev(), null.ino()) == (found.dev(), found.ino()));
    if found.is_file() || is_null() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

/// The content of a small file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    // An empty buffer would be filled in many small calls.
    let (mut file, mut bytes) =
        (open(path, OFlags::RDONLY)?.take(MAX_READ_BYTES + 1), Vec::with_capacity(FIRST_READ_BYTES));
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 { Err(ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

/// The text of a small file, with invalid UTF-8 replaced.
pub fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?).into_owned())
}

/// The end of a log, but nothing from before it had the length `since`. Empty if the log cannot be read.
pub fn tail(path: &Path, since: u64) -> String {
    open(path, OFlags::RDONLY).and_then(|file| tail_of(file, since)).unwrap_or_default()
}

/// Like [`tail`], for an open log.
pub fn tail_of(mut file: File, since: u64) -> io::Result<String> {
    let (length, mut bytes) = (file.metadata()?.len(), Vec::new());
    // A log that has become shorter was rotated.
    let since = if length < since { 0 } else { since };
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES).max(since)))?;
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Connects a non-blocking socket. A blocking one would wait for ever once the queue of a hung server is full.
pub fn connect(path: impl AsRef<Path>) -> io::Result<UnixStream> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::connect(&socket, &SocketAddrUnix::new(path.as_ref())?)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_replaced_and_never_written_through() {
        let directory = tempfile::tempdir().unwrap();
        let [other, path, temporary] = ["other", "file", ".file~"].map(|name| directory.path().join(name));
        fs::write(&other, "other").unwrap();
        symlink(&other, &path).unwrap();
        fs::hard_link(&other, &temporary).unwrap();
        replace_file(&path, "new", Replace::DURABLE).unwrap();
        assert_eq!([&other, &path].map(|path| read_text(path).unwrap()), ["other", "new"]);
        assert!(!temporary.exists());
    }

    #[test]
    fn linked_configuration_keeps_its_link_and_mode_and_gets_a_backup() {
        let directory = tempfile::tempdir().unwrap();
        let [real, link, backup] = ["real", "link", "real.hastmon-old"].map(|name| directory.path().join(name));
        replace_file(&real, "old", Replace { mode: 0o664, ..Replace::UNSYNCED }).unwrap();
        symlink(&real, &link).unwrap();
        let how = Replace { follow_link: true, backup: true, inherit: Some(0o770), ..Replace::DURABLE };
        replace_file(&link, "new", how).unwrap();
        assert!(link.is_symlink());
        for (path, text) in [(real, "new"), (backup, "old")] {
            assert_eq!((&*read_text(&path).unwrap(), path.metadata().unwrap().mode() & 0o777), (text, 0o660));
        }
    }

    #[test]
    fn failed_or_abandoned_write_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("taken")).unwrap();
        replace_file(&directory.path().join("taken"), "new", Replace::DURABLE).unwrap_err();
        drop(StagedFile::new(&directory.path().join("file"), b"new", Replace::DURABLE).unwrap());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn fifo_and_huge_file_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let [fifo, huge] = ["fifo", "huge"].map(|name| directory.path().join(name));
        rustix::fs::mkfifoat(CWD, &fifo, Mode::RWXU).unwrap();
        assert!(read(&fifo).is_err() && open(&fifo, OFlags::WRONLY).is_err() && sync_directory(&fifo).is_err());
        File::create(&huge).unwrap().set_len(MAX_READ_BYTES + 1).unwrap();
        assert_eq!(read(&huge).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_text(Path::new("/dev/null")).unwrap(), "");
    }
}
