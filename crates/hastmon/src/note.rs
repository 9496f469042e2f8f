//! Small files in which a process leaves word to the next daemon. They may hold secrets, and name what is run as root.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use rustix::fs::OFlags;

use crate::os::file::open_trusted;

/// Longer than any list of parts or of resources that a configuration may have.
const MOST_BYTES: u64 = 4 * 1024 * 1024;

/// Into a new file: one that somebody else has put there gets no secret.
pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    remove(path);
    open_trusted(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?.write_all(text.as_bytes())
}

pub(crate) fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}

/// Its text and its age; `None`: there is none, or somebody else could have written it.
pub(crate) fn read(path: &Path) -> Option<(String, Duration)> {
    let file = open_trusted(path, OFlags::RDONLY).ok()?;
    let age = file.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
    Some((io::read_to_string(file.take(MOST_BYTES)).ok()?, age))
}
