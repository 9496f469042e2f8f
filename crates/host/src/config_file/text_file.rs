//! Reads and writes hand-edited text files: the configuration and its includes. [`config::decode`] handles their
//! encodings.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::path::Path;

use hastmon_core::config::{self, MAX_FILE_LEN};
use rustix::fs::{Mode, OFlags, open};
use zeroize::Zeroizing;

use crate::os::file::open_own;

/// The maximum file size for a text of this length: UTF-16 needs two bytes per letter. A few bytes are added, so that a
/// longer text is noticed.
pub(crate) const fn max_file_size(text_len: usize) -> u64 {
    2 * text_len as u64 + 4
}

/// Reads a text, which is wiped when dropped because it may hold secrets. Of an oversized file, only enough is read to
/// detect that.
///
/// # Errors
/// If the file cannot be read, or is no text.
pub fn read(path: &Path) -> io::Result<Zeroizing<String>> {
    checked(read_unchecked(path)?)
}

/// Like [`read`], for a file that is saved or restored instead of parsed.
///
/// # Errors
/// If the file cannot be read.
pub fn read_unchecked(path: &Path) -> io::Result<Zeroizing<String>> {
    read_up_to(File::open(path)?, MAX_FILE_LEN)
}

/// Reads an included file that may have `max_len` bytes of text. Never blocks, even if the path has just become a pipe.
///
/// # Errors
/// If the file cannot be read, or is no text.
pub fn read_included(path: &Path, max_len: usize) -> io::Result<Zeroizing<String>> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    checked(read_up_to(open(path, flags, Mode::empty())?.into(), max_len)?)
}

fn checked(text: Zeroizing<String>) -> io::Result<Zeroizing<String>> {
    config::check_text(&text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(text)
}

fn read_up_to(file: File, text_len: usize) -> io::Result<Zeroizing<String>> {
    let limit = max_file_size(text_len);
    let expected = file.metadata()?.len().saturating_add(1).min(limit);
    // Allocate the full capacity at once: reallocation would leave copies of secrets in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(usize::try_from(expected).unwrap_or_default()));
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(config::decode(&bytes))
}

/// Creates a file that only its owner can access. Never overwrites a file, and removes the new one if writing fails.
pub fn create(path: &Path, text: &str) -> io::Result<()> {
    let mut file = open_own(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).inspect_err(|_| _ = std::fs::remove_file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_file_is_read_only_up_to_the_limit() {
        assert!(read_unchecked(Path::new("/dev/zero")).unwrap().len() > MAX_FILE_LEN);
    }
}
