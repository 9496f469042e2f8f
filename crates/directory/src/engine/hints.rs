//! Tells which blocks of a large file may have changed, so that the primary need not read all of it.
//!
//! Once a file is synced, each change has either been written to one of its extents, or has changed its extents. The
//! kernel reports the former, and two lists of extents show the latter. A write is mapped with the last list: where
//! that is outdated, the next one differs anyway.
//!
//! Content that was read can also vanish between two equal lists. A reflink can bring the former blocks back, so the
//! kernel reports that too. A new hole can drop data from the cache, so data that was read in a hole is read again.
//!
//! Hints belong to the digest of the content that a standby has. For any other content, and after any gap in the
//! kernel's reports, the hint is the whole file. [`verify`](super::verify) finds a hint that was missed nevertheless.

mod proof;
mod ranges;
mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_sys::program::{now, sleep};

use self::proof::{Refusal, check_file, extents_of, proven_trace};
use self::ranges::Extents;
pub(super) use self::ranges::Ranges;
use self::trace::{Event, Trace};
use super::blocks::{Chunk, KEPT_TIME};
use super::dir::Stat;
use super::index::short_mix;
use super::key::Key;
use super::lock;
use super::roots::Access;
use super::side::{INCOMING, Side};

/// A smaller file is read in about the time that its sync would take.
pub(super) const MIN_TRACKED_BYTES: u64 = 8 << 20;
/// The same for a file with direct I/O, which needs no sync, and is read twice for each moment.
pub(super) const MIN_TRACKED_DIRECT_BYTES: u64 = 2 << 20;
/// With more files on one disk, the one that was read longest ago makes way.
const MAX_FILES: usize = 4096;
/// The kernel's buffer holds some 25,000 writes for each processor, and is emptied this often.
const COLLECT_INTERVAL: Duration = Duration::from_millis(200);
/// The hints for a standby are kept for this long after its connection has ended.
const ABSENCE_TIME: Duration = Duration::from_mins(10);
/// A disk that has failed the proof is tried again after this time.
const RETRY_TIME: Duration = Duration::from_mins(1);
/// The reader that stands for the content before a promotion. The others have the numbers of their feeds.
pub(super) const PREDECESSOR: u64 = 0;

type Device = (u32, u32);

/// The hints for one standby's content of a file.
#[derive(Clone)]
struct Reader {
    /// The digest of that content. `None` during a transfer, and after one that has failed.
    digest: Option<u128>,
    written: Ranges,
    expires: Duration,
}

#[derive(Default)]
struct Tracked {
    inode_number: u64,
    extents: Extents,
    readers: BTreeMap<u64, Reader>,
    used: Duration,
}

impl Tracked {
    fn mark(&mut self, ranges: &Ranges) {
        self.readers.values_mut().for_each(|reader| reader.written.extend(ranges.iter()));
    }
}

struct Disk {
    trace: Trace,
    /// By their [`Stat::inode`].
    files: BTreeMap<u64, Tracked>,
}

impl Disk {
    /// Adds the latest writes to the hints. Returns `false` if some may have been missed.
    fn collect(&mut self) -> bool {
        let Some(events) = self.trace.events() else { return false };
        for file in self.files.values_mut() {
            let mut ranges = Ranges::default();
            for event in &events {
                match event {
                    Event::Write(written) => ranges.extend(file.extents.within(written)),
                    Event::Reflink { inode, range } if *inode == file.inode_number => ranges.add(range.clone()),
                    Event::Reflink { .. } => {}
                }
            }
            file.mark(&ranges);
        }
        true
    }
}

#[derive(Default)]
struct State {
    disks: BTreeMap<Device, Disk>,
    /// The disks that have failed the proof, each with the time of the next one.
    refused: BTreeMap<Device, (Refusal, Duration)>,
    /// The last large file that had to be read whole, why, and when.
    last_refusal: Option<(Key, Refusal, Duration)>,
    is_distrusted: bool,
    has_thread: bool,
}

impl State {
    fn file(&mut self, stat: &Stat) -> Option<&mut Tracked> {
        self.disks.get_mut(&stat.device())?.files.get_mut(&stat.inode())
    }

    fn track(
        &mut self,
        access: &mut Access,
        key: &Key,
        file: &File,
        stat: &Stat,
        state_dir: &Path,
    ) -> Result<(), Refusal> {
        if self.is_distrusted {
            return Err(Refusal::Missed);
        }
        if let Some(tracked) = self.file(stat) {
            tracked.used = now();
            return Ok(());
        }
        if let Some((refusal, _)) = self.refused.get(&stat.device()).filter(|(_, retry)| now() < *retry) {
            return Err(refusal.clone());
        }
        check_file(file, stat)?;
        let mut disk = match self.disks.remove(&stat.device()) {
            Some(disk) => disk,
            None => {
                let private = Side::open(access, key, state_dir, true).and_then(|side| side.enter(INCOMING, true));
                let trace = private.map_err(|it| Refusal::Unwritable(it.to_string())).and_then(|it| proven_trace(&it));
                let note = |it: &Refusal| _ = self.refused.insert(stat.device(), (it.clone(), now() + RETRY_TIME));
                Disk { trace: trace.inspect_err(note)?, files: BTreeMap::new() }
            }
        };
        if disk.files.len() >= MAX_FILES {
            let oldest = disk.files.values().map(|it| it.used).min();
            disk.files.retain(|_, it| Some(it.used) != oldest);
        }
        let result = extents_of(file).map(|extents| {
            let tracked = disk.files.entry(stat.inode()).or_default();
            tracked.extents.replace(extents);
            (tracked.inode_number, tracked.used) = (stat.0.stx_ino, now());
        });
        self.disks.insert(stat.device(), disk);
        result
    }

    /// Brings the hints for a file up to date, which must just have been synced. Returns those of one reader.
    fn refresh(&mut self, file: &File, reader: u64) -> Option<&mut Reader> {
        let stat = Stat::of(file).ok()?;
        if !self.disks.get_mut(&stat.device())?.collect() {
            self.disks.remove(&stat.device());
        }
        let tracked = self.file(&stat)?;
        let moved = extents_of(file).map_or_else(|_| Ranges::all(), |new| tracked.extents.replace(new));
        tracked.mark(&moved);
        tracked.readers.get_mut(&reader)
    }

    /// Empties the kernel's buffers, and stops listening to disks without recent changes.
    fn maintain(&mut self) {
        let time = now();
        for disk in self.disks.values_mut() {
            disk.files.retain(|_, file| time < file.used + KEPT_TIME);
            disk.files.values_mut().for_each(|file| file.readers.retain(|_, reader| time < reader.expires));
        }
        self.disks.retain(|_, disk| !disk.files.is_empty() && disk.collect());
    }
}

/// The hints for all large files of a copy. A thread that needs the store's lock too takes that first.
#[derive(Clone)]
pub(super) struct Hints {
    state: Arc<Mutex<State>>,
    state_dir: PathBuf,
}

impl Hints {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { state: Arc::default(), state_dir: state_dir.to_owned() }
    }

    /// Begins or continues to collect hints for a file. Returns whether that is possible.
    pub(super) fn track(&self, access: &mut Access, key: &Key, file: &File, stat: &Stat) -> bool {
        let mut state = lock(&self.state);
        if let Err(refusal) = state.track(access, key, file, stat, &self.state_dir) {
            state.last_refusal = Some((key.clone(), refusal, now()));
            return false;
        }
        state.last_refusal.take_if(|(refused, ..)| refused == key);
        if !state.has_thread {
            // Without the thread, the kernel's buffer overflows sooner, which is noticed.
            state.has_thread = self.start_thread().is_ok();
        }
        true
    }

    fn start_thread(&self) -> io::Result<()> {
        let state = Arc::downgrade(&self.state);
        let work = move || {
            while let Some(state) = state.upgrade() {
                let mut state = lock(&state);
                state.maintain();
                if state.disks.is_empty() {
                    state.has_thread = false;
                    return;
                }
                drop(state);
                sleep(COLLECT_INTERVAL);
            }
        };
        std::thread::Builder::new().spawn(work).map(drop)
    }

    pub(super) fn is_tracked(&self, stat: &Stat) -> bool {
        lock(&self.state).file(stat).is_some()
    }

    /// Notes the digest of a standby's file, which was synced with this [`Stat::stamp`]. After a promotion, a node that
    /// has the same content then gets hints from the service's first write on.
    pub(super) fn note_content(&self, file: &File, stamp: u32, digest: u128) {
        let mut state = lock(&self.state);
        state.refresh(file, PREDECESSOR);
        if let Ok(stat) = Stat::of(file)
            && stat.stamp() == stamp
            && let Some(tracked) = state.file(&stat)
        {
            let reader = Reader { digest: Some(digest), written: Ranges::default(), expires: Duration::MAX };
            tracked.readers.insert(PREDECESSOR, reader);
        }
    }

    /// Call this before a file is read for a standby whose content has this digest.
    pub(super) fn begin(&self, file: &File, reader: u64, digest: u128) -> io::Result<()> {
        if let Some(Tracked { readers, .. }) = lock(&self.state).file(&Stat::of(file)?) {
            let own = readers.remove(&reader).filter(|own| own.digest == Some(digest));
            let same = own.or_else(|| readers.values().find(|other| other.digest == Some(digest)).cloned());
            let written = same.map_or_else(Ranges::all, |same| same.written);
            readers.insert(reader, Reader { digest: None, written, expires: Duration::MAX });
        }
        Ok(())
    }

    /// Makes the next hint for each reader the whole file.
    pub(super) fn forget(&self, stat: &Stat) {
        if let Some(file) = lock(&self.state).file(stat) {
            file.mark(&Ranges::all());
        }
    }

    /// Removes and returns the ranges that the reader must read. The file must just have been synced.
    pub(super) fn take(&self, file: &File, reader: u64) -> Ranges {
        lock(&self.state).refresh(file, reader).map_or_else(Ranges::all, |it| std::mem::take(&mut it.written))
    }

    /// Call this for each chunk that was read for a reader, whether it has changed or not.
    pub(super) fn note_read(&self, stat: &Stat, reader: u64, chunk: &Chunk) {
        if let Some(Tracked { readers, extents, .. }) = lock(&self.state).file(stat)
            && let Some(reader) = readers.get_mut(&reader)
        {
            reader.written.extend(extents.holes(chunk.range()).into_iter().filter(|hole| chunk.has_data_in(hole)));
        }
    }

    /// Call this when the standby's content has the new `digest`. The ranges `unread` remain hints.
    pub(super) fn finish(&self, file: &File, reader: u64, digest: u128, unread: &Ranges) -> io::Result<()> {
        if let Some(Tracked { readers, .. }) = lock(&self.state).file(&Stat::of(file)?)
            && let Some(reader) = readers.get_mut(&reader)
        {
            reader.written.extend(unread.iter());
            reader.digest = Some(digest);
        }
        Ok(())
    }

    /// Whether the reader's next hints will include this range. The file must just have been synced.
    pub(super) fn has_hint(&self, file: &File, reader: u64, digest: u128, range: &Range<u64>) -> bool {
        let mut state = lock(&self.state);
        state.refresh(file, reader).is_none_or(|it| it.digest != Some(digest) || it.written.overlaps(range))
    }

    /// Call this when a standby's connection has ended.
    pub(super) fn leave(&self, reader: u64) {
        for file in lock(&self.state).disks.values_mut().flat_map(|disk| disk.files.values_mut()) {
            file.readers.entry(reader).and_modify(|reader| reader.expires = now() + ABSENCE_TIME);
        }
    }

    /// Stops listening. Returns the [`Entry::inode`](super::index::Entry::inode)s of the files that were tracked.
    pub(super) fn stop(&self) -> BTreeSet<u32> {
        let disks = std::mem::take(&mut lock(&self.state).disks);
        disks.values().flat_map(|disk| disk.files.keys()).map(|inode| short_mix(&[*inode])).collect()
    }

    /// A copy that has missed a hint tracks no further files.
    pub(super) fn set_distrusted(&self, is_distrusted: bool) {
        lock(&self.state).is_distrusted = is_distrusted;
    }

    /// Tells the operator how the changes of large files are found, if there are any.
    pub(super) fn describe(&self, show: &dyn Fn(&Key) -> String) -> Option<String> {
        let state = lock(&self.state);
        match &state.last_refusal {
            Some((key, why, at)) if now() < *at + ABSENCE_TIME => {
                Some(format!("{} is read whole for each change, because {why}", show(key)))
            }
            _ if state.disks.is_empty() => None,
            _ => Some("of large files, only the written blocks are read".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests;
