//! Reads and writes the text of a file that people write: the configuration, and what it includes. How it may be saved is [`config::decode`]'s.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::path::Path;

use hastmon_core::config::{self, MAX_FILE_LEN};
use rustix::fs::OFlags;
use zeroize::Zeroizing;

use crate::os::file::open_own;

/// What is read of a file, in bytes: the longest text in UTF-16, which takes two for a letter, and a little more, so that a longer one is noticed.
const MAX_READ: u64 = 2 * MAX_FILE_LEN as u64 + 4;

/// The text, wiped when dropped: it may hold secrets. Of one that is too long there is enough to see that.
///
/// # Errors
/// The file cannot be read.
pub(crate) fn read(path: &Path) -> io::Result<Zeroizing<String>> {
    let file = File::open(path)?;
    let expected = file.metadata()?.len().saturating_add(1).min(MAX_READ);
    // All of its room at once: a secret leaves no copies behind by growing.
    let mut bytes = Zeroizing::new(Vec::with_capacity(usize::try_from(expected).unwrap_or_default()));
    file.take(MAX_READ).read_to_end(&mut bytes)?;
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
