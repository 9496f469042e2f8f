//! Opens the files that processes of hastmon keep for each other.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;

/// The bits of a mode that let others than the owner write.
const OTHERS_WRITE: u32 = 0o022;

/// Opens a file; one that this makes is for its owner alone. Never follows a link in the last place, and never waits: a pipe or a terminal of that name is
/// opened without any effect.
///
/// # Errors
/// The system refuses.
pub fn open_own(path: &Path, how: OFlags) -> rustix::io::Result<File> {
    let always = OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    open(path, how | always, Mode::RUSR | Mode::WUSR).map(File::from)
}

/// The same for a file that is believed: it says how long a lease runs, or what is run as root. The pidfile, beside which such files lie, may be in a
/// directory of everybody.
///
/// # Errors
/// The system refuses, or somebody else could have written it.
pub fn open_trusted(path: &Path, how: OFlags) -> rustix::io::Result<File> {
    let file = open_own(path, how)?;
    let is_ours = |found: std::fs::Metadata| {
        found.uid() == rustix::process::geteuid().as_raw() && found.mode() & OTHERS_WRITE == 0
    };
    if file.metadata().is_ok_and(is_ours) { Ok(file) } else { Err(Errno::PERM) }
}
