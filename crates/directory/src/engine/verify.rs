//! Slowly compares the tracked files with their hashes, in case a hint was missed or a standby's disk has changed.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::time::Duration;

use hastmon_sys::program::now;

use super::blocks::{Chunk, Hashes};
use super::index::Version;
use super::key::Key;
use super::roots::Access;

/// At this rate, 20 GB take an hour and a half.
const BYTES_PER_SECOND: f64 = 4e6;
/// One turn makes up for at most this much time, which is the interval of an idle standby's requests.
const MAX_CREDIT: Duration = Duration::from_secs(5);
/// The pause between two passes over all files.
const PASS_PAUSE: Duration = Duration::from_secs(10);
/// A difference counts once it has lasted this long. The data of a write is visible before the disk reports it.
const LANDING_TIME: Duration = Duration::from_secs(10);

/// A file, and the hashes that it should have.
pub(super) struct Subject<'a> {
    pub(super) key: &'a Key,
    pub(super) version: Version,
    pub(super) hashes: &'a Hashes,
}

/// Says whether a change that is known explains a different range of the file with this ID.
pub(super) type Excuse<'a> = dyn FnMut(u64, &Subject<'_>, &File, &Range<u64>) -> bool + 'a;

#[derive(Default)]
pub(super) struct Verifier {
    /// The ID of the file that is being compared, and the number of its next chunk.
    id: u64,
    next_chunk: u64,
    /// The version that each file had when its last comparison began. A file that has not changed since is skipped.
    compared: BTreeMap<u64, Version>,
    /// Since when the next chunk differs.
    differs_since: Option<Duration>,
    /// The budget is used up until this time.
    spent_until: Duration,
}

impl Verifier {
    /// Compares as much as the time since the last turn allows. Returns a file that differs without an excuse.
    pub(super) fn turn(
        &mut self,
        access: &mut Access,
        files: &BTreeMap<u64, Subject<'_>>,
        excuse: &mut Excuse<'_>,
    ) -> Option<Key> {
        let (time, mut chunk) = (now(), Chunk::default());
        self.spent_until = self.spent_until.max(time.saturating_sub(MAX_CREDIT));
        while self.spent_until < time {
            let Some((&id, subject)) = files.range(self.id..).next() else {
                self.compared.retain(|id, _| files.contains_key(id));
                (self.id, self.next_chunk, self.spent_until) = (0, 0, time + PASS_PAUSE);
                break;
            };
            if id != self.id {
                (self.id, self.next_chunk, self.differs_since) = (id, 0, None);
            }
            let is_new = self.next_chunk == 0 && self.differs_since.is_none();
            let is_due = !is_new || self.compared.insert(id, subject.version) != Some(subject.version);
            // A file that cannot be read is reported when it is sent.
            if is_due && let Ok(file) = access.locate(subject.key).and_then(|(dir, name)| dir.read(name)) {
                while self.next_chunk < subject.hashes.chunks() {
                    if self.spent_until >= time {
                        return None;
                    }
                    let range = subject.hashes.chunk(self.next_chunk);
                    self.spent_until += Duration::from_secs_f64((range.end - range.start) as f64 / BYTES_PER_SECOND);
                    let read = chunk.read(&file, range, false).and_then(|()| subject.hashes.differences(&chunk));
                    if !read.unwrap_or_default().iter().all(|block| excuse(id, subject, &file, block)) {
                        return (time > *self.differs_since.get_or_insert(time) + LANDING_TIME)
                            .then(|| subject.key.clone());
                    }
                    (self.next_chunk, self.differs_since) = (self.next_chunk + 1, None);
                }
            }
            (self.id, self.next_chunk, self.differs_since) = (id.wrapping_add(1), 0, None);
        }
        None
    }
}
