//! Reads and writes the text of a file that people write: the configuration, and what it includes. How it may be saved is [`config::decode`]'s.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::path::Path;

use hastmon_core::config::{self, MAX_FILE_LEN};
use rustix::fs::{Mode, OFlags, open};
use zeroize::Zeroizing;

use crate::os::file::open_own;

/// The most bytes that a text of this length takes in a file: UTF-16 needs two for a letter. It is a little more, so that a longer text is noticed.
pub(crate) const fn most_bytes(text_len: usize) -> u64 {
    2 * text_len as u64 + 4
}

/// The text, wiped when dropped: it may hold secrets. Of one that is too long there is enough to see that.
///
/// # Errors
/// The file cannot be read.
pub(crate) fn read(path: &Path) -> io::Result<Zeroizing<String>> {
    read_up_to(File::open(path)?, MAX_FILE_LEN)
}

/// The same for an included file, which may have `room` bytes of text. It never waits, even if the path has just become a pipe.
///
/// # Errors
/// The file cannot be read.
pub(crate) fn read_included(path: &Path, room: usize) -> io::Result<Zeroizing<String>> {
    let how = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    read_up_to(open(path, how, Mode::empty())?.into(), room)
}

fn read_up_to(file: File, text_len: usize) -> io::Result<Zeroizing<String>> {
    let limit = most_bytes(text_len);
    let expected = file.metadata()?.len().saturating_add(1).min(limit);
    // All of its room at once: a secret leaves no copies behind by growing.
    let mut bytes = Zeroizing::new(Vec::with_capacity(usize::try_from(expected).unwrap_or_default()));
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(config::decode(&bytes))
}

/// Writes one for its owner alone: whole or not at all, and never over another file.
pub(crate) fn create(path: &Path, text: &str) -> io::Result<()> {
    let mut file = open_own(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).inspect_err(|_| _ = std::fs::remove_file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_end_is_not_read_without_end() {
        assert!(read(Path::new("/dev/zero")).unwrap().len() > MAX_FILE_LEN);
    }
}
