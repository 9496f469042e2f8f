//! Recognizes a SQLite database, whose `-shm` file is not copied.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use super::dir::Stat;

const MAGIC: [u8; 16] = *b"SQLite format 3\0";
const MIN_PAGE: u64 = 512;

pub(super) const fn has_pages(stat: &Stat) -> bool {
    stat.size() > 0 && stat.size().is_multiple_of(MIN_PAGE)
}

pub(super) fn is_database(file: &File, stat: &Stat) -> bool {
    let mut start = [0; MAGIC.len()];
    has_pages(stat) && file.read_exact_at(&mut start, 0).is_ok() && start == MAGIC
}
