//! Small state files that a process leaves for the next daemon. They may hold secrets, and name programs that are run
//! as root.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use rustix::fs::OFlags;

use crate::os::file::open_trusted;

/// Longer than any list of parts or of resources that a configuration may have.
const MAX_BYTES: u64 = 4 * 1024 * 1024;

/// Writes a new file, so that no secret goes into a file that someone else has put there.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    remove(path);
    open_trusted(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?.write_all(text.as_bytes())
}

/// Removes a note, and ignores any error.
pub fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}

/// Returns the file's text and age; `None` if it is missing or another user could have written it.
pub fn read(path: &Path) -> Option<(String, Duration)> {
    let file = open_trusted(path, OFlags::RDONLY).ok()?;
    let age = file.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
    Some((io::read_to_string(file.take(MAX_BYTES)).ok()?, age))
}
