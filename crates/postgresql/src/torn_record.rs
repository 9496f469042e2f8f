//! Removes an incomplete WAL record at the point where the primary's timeline forks.
//!
//! If such a record continues in a later segment, the standby requests the new timeline from that segment on. It then
//! waits for ever, or acknowledges WAL after a gap. `pg_rewind` finds nothing to do, because no data has diverged.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use hastmon_replica::Approval;
use rustix::fs::OFlags;

use super::files;
use super::wal::{PAGE_ADDRESS_AT, PAGE_BYTES};

/// The beginning of a record that nobody will complete.
#[derive(Clone, Debug)]
pub(super) struct TornRecord {
    segment: PathBuf,
    in_segment: u64,
    pub(super) offset: u64,
}

impl TornRecord {
    /// Finds a record at `offset`, where replay has ended, that reaches the last page of its segment.
    pub(super) fn find(segment: PathBuf, offset: u64, segment_size: u64) -> Option<Self> {
        let file = hastmon_sys::files::open(&segment, OFlags::RDONLY).ok()?;
        let word = |at| {
            let mut bytes = [0; 8];
            file.read_exact_at(&mut bytes, at).ok().map(|()| u64::from_ne_bytes(bytes))
        };
        let (in_segment, last_page) = (offset.checked_rem(segment_size)?, segment_size.checked_sub(PAGE_BYTES)?);
        let is_torn = word(in_segment)? != 0 && word(last_page + PAGE_ADDRESS_AT)? == offset - in_segment + last_page;
        is_torn.then_some(Self { segment, in_segment, offset })
    }

    /// Clears the rest of the record's first page, which marks the end of the WAL. The server must then be restarted.
    pub(super) fn erase(&self, _: Approval) -> Result<(), String> {
        let zeros: Vec<u8> = (self.in_segment % PAGE_BYTES..PAGE_BYTES).map(|_| 0).collect();
        let file = hastmon_sys::files::open(&self.segment, OFlags::WRONLY);
        file.and_then(|file| file.write_all_at(&zeros, self.in_segment)).map_err(files::cannot("write", &self.segment))
    }
}
