//! The file in which a primary that waits says whose votes it counts: a line for each node, and `end`. Words that a later version adds are passed over.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use hastmon_core::lease::Unasked;
use hastmon_core::lease::record::MAX_TEXT_LEN;
use hastmon_core::succession::Counted;
use rustix::fs::OFlags;

use crate::file_name::beside;
use crate::os::file::open_trusted;

/// Behind this line may stand the rest of a longer text of before.
const END: &str = "end";

fn path(lock: &Path) -> PathBuf {
    beside(lock, "nodes")
}

/// In one write, over what stands there: nobody reads an empty file in between.
pub(super) fn write(lock: &Path, counts: &Counted) {
    let voters = counts.voters.iter().map(|node| format!("voter {node}\n"));
    let unasked = counts.unasked.iter().map(|other| match other {
        Unasked::Off(node) => format!("off {node}\n"),
        Unasked::Keeps(node) => format!("keeps {node}\n"),
    });
    let text: String = voters.chain(unasked).chain([format!("{END}\n")]).collect();
    let file = open_trusted(&path(lock), OFlags::WRONLY | OFlags::CREATE).map_err(io::Error::from);
    if let Err(error) = file.and_then(|file| file.write_all_at(text.as_bytes(), 0)) {
        log::warn!(
            "cannot note beside {} whose votes count: {error}; the next worker goes by its file",
            lock.display()
        );
        remove(lock);
    }
}

/// Nothing, unless it is whole.
pub(super) fn read(lock: &Path) -> Counted {
    let mut bytes = Vec::new();
    if let Ok(file) = open_trusted(&path(lock), OFlags::RDONLY) {
        // What could be read has its last line, or does not count.
        let _ = file.take(MAX_TEXT_LEN as u64).read_to_end(&mut bytes);
    }
    let mut counts = Counted::default();
    for line in String::from_utf8_lossy(&bytes).split('\n') {
        match line.split_once(' ') {
            None if line == END => return counts,
            Some(("voter", node)) => counts.voters.push(node.to_string()),
            Some(("off", node)) => counts.unasked = Some(Unasked::Off(node.to_string())),
            Some(("keeps", node)) => counts.unasked = Some(Unasked::Keeps(node.to_string())),
            _ => {}
        }
    }
    Counted::default()
}

pub(super) fn remove(lock: &Path) {
    // It is read only beside the file of a primary that waits, which writes it anew.
    let _ = fs::remove_file(path(lock));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_text_counts_and_only_as_a_whole() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        let voters = vec!["a".to_string(), "é b".to_string()];
        for unasked in [Some(Unasked::Keeps("é b".into())), Some(Unasked::Off("é b".into())), None] {
            let counts = Counted { voters: voters.clone(), unasked };
            write(&lock, &counts);
            assert_eq!(read(&lock), counts);
        }
        let text = "voter a\nvoter b\nheir b\noff b\nend";
        for length in 0..=text.len() {
            fs::write(path(&lock), &text[..length]).unwrap();
            assert_eq!(read(&lock).unasked, (length == text.len()).then(|| Unasked::Off("b".into())));
        }
    }
}
