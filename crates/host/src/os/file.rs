//! Opens the files that hastmon's processes share with each other.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;

/// The bits of a mode that let others than the owner write.
const OTHERS_WRITE: u32 = 0o022;

/// Opens a file, creating it as private if requested. Never follows a link in the last path component and never blocks,
/// so a pipe or terminal at that path has no effect.
///
/// # Errors
/// Fails if the file cannot be opened.
pub fn open_own(path: &Path, how: OFlags) -> rustix::io::Result<File> {
    let always = OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    open(path, how | always, Mode::RUSR | Mode::WUSR).map(File::from)
}

/// Like `open_own`, for a file whose contents are trusted, such as a lease end or a program to run as root. Such files
/// lie beside the pidfile, whose directory may be world-writable.
///
/// # Errors
/// Fails if the file cannot be opened, or another user could have written it.
pub fn open_trusted(path: &Path, how: OFlags) -> rustix::io::Result<File> {
    let file = open_own(path, how)?;
    let is_ours = |found: std::fs::Metadata| {
        found.uid() == rustix::process::geteuid().as_raw() && found.mode() & OTHERS_WRITE == 0
    };
    if file.metadata().is_ok_and(is_ours) { Ok(file) } else { Err(Errno::PERM) }
}
