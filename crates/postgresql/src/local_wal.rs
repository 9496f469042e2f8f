//! Reads this copy's WAL files.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use hastmon_replica::{Ancestry, Branch, MAX_BRANCHES, Position};
use rustix::fs::OFlags;

use super::files::{self, name};
use super::instance::Instance;
use super::wal::{History, PAGE_ADDRESS_AT, PAGE_BYTES, Span, segment_name, segment_start, timeline_of};

/// The size of a record's header, which ends with the record's checksum.
const RECORD_HEADER_BYTES: u64 = 24;
/// The size of the longest header of a page.
const PAGE_HEADER_BYTES: u64 = 40;
/// The places of the timeline and of the system identifier in the header of a segment.
const TIMELINE_AT: usize = 4;
const DATABASE_AT: usize = 24;

pub(super) struct LocalWal {
    directory: PathBuf,
    pub(super) segment_size: u64,
}

impl LocalWal {
    pub(super) fn new(instance: &Instance, segment_size: u64) -> Self {
        Self { directory: instance.data.join("pg_wal"), segment_size }
    }

    /// Takes the size of a segment from the files. Its place in the control file depends on the version.
    pub(super) fn find(instance: &Instance) -> Self {
        let segments =
            files::entries(&instance.data.join("pg_wal")).filter(|path| segment_start(name(path), 1).is_some());
        // One segment may be incomplete, because it is being copied.
        Self::new(
            instance,
            segments.filter_map(|path| Some(path.metadata().ok()?.len())).take(2).max().unwrap_or_default(),
        )
    }

    pub(super) fn history(&self, last: Position) -> Result<History, String> {
        let text = files::read(&self.directory.join(format!("{:08X}.history", last.generation)))?;
        Ok(History::parse(&String::from_utf8_lossy(&text.unwrap_or_default()), last))
    }

    /// The timeline and start of each segment file.
    pub(super) fn segments(&self) -> impl Iterator<Item = Position> {
        files::entries(&self.directory).filter_map(|path| {
            Some(Position {
                generation: timeline_of(name(&path))?,
                offset: segment_start(name(&path), self.segment_size)?,
            })
        })
    }

    /// The system identifier in the header of the newest segment, and the end of that header.
    pub(super) fn last_header(&self) -> Option<(u64, Position)> {
        let header = |path: PathBuf| {
            let start = segment_start(name(&path), self.segment_size)?;
            let bytes = read_at(&path, 0, PAGE_HEADER_BYTES).ok()??;
            let long = |at: usize| Some(u64::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
            let generation = u32::from_ne_bytes(*bytes.get(TIMELINE_AT..)?.first_chunk()?).into();
            let end = Position { generation, offset: start.checked_add(PAGE_HEADER_BYTES)? };
            // A segment that was recycled for later use still has its old address.
            (long(usize::try_from(PAGE_ADDRESS_AT).ok()?)? == start).then_some((long(DATABASE_AT)?, end))
        };
        files::entries(&self.directory).filter_map(header).max_by_key(|(_, end)| *end)
    }

    /// The highest timeline with a history file.
    pub(super) fn newest_timeline(&self) -> Option<u64> {
        files::entries(&self.directory).filter_map(|path| timeline_of(name(&path).strip_suffix(".history")?)).max()
    }

    pub(super) fn segment(&self, history: &History, offset: u64) -> Option<PathBuf> {
        history.segment_file(offset, self.segment_size).map(|file| self.directory.join(file))
    }

    /// Bytes within one segment; `None` if they have been removed.
    pub(super) fn bytes(&self, history: &History, (start, length): (u64, u64)) -> Result<Option<Vec<u8>>, String> {
        self.segment(history, start).map_or(Ok(None), |path| read_at(&path, start % self.segment_size, length))
    }

    /// The history files, and the segments with WAL from `offset` on.
    pub(super) fn files_since(&self, offset: u64) -> Result<Vec<PathBuf>, String> {
        let is_wanted = |path: &PathBuf| match segment_start(name(path).trim_end_matches(".partial"), self.segment_size)
        {
            Some(start) if start.saturating_add(self.segment_size) <= offset => false,
            Some(start) => !lacks_page(path, start, 0),
            None => path.extension().is_some_and(|end| end == "history"),
        };
        Ok(files::list(&self.directory)?.into_iter().filter(is_wanted).collect())
    }

    /// The first segments of timelines that have arrived only up to a point before their fork. They have no WAL of their
    /// own. PostgreSQL still prefers such a file to its parent's, and then waits for WAL that it already has.
    pub(super) fn segments_short_of_their_fork(&self) -> Result<Vec<PathBuf>, String> {
        if self.segment_size == 0 {
            return Ok(Vec::new());
        }
        let Some(generation) = self.newest_timeline() else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for [parent, child] in self.history(Position { generation, offset: u64::MAX })?.spans().array_windows() {
            let (fork, size) = (child.begin % self.segment_size, self.segment_size);
            let Some(last_shared) = fork.checked_sub(1) else { continue };
            let [old, new] =
                [parent, child].map(|span| self.directory.join(segment_name(span.timeline, child.begin, size)));
            let (start, mut pages) = (child.begin - fork, last_shared / PAGE_BYTES..size / PAGE_BYTES);
            if old.exists() && !lacks_page(&old, start, pages.start) && pages.all(|page| lacks_page(&new, start, page))
            {
                found.push(new);
            }
        }
        Ok(found)
    }

    /// The timelines that lead to `last`, without the origin.
    pub(super) fn ancestry(&self, last: Position, with_checksum: bool) -> Result<Ancestry, String> {
        let history = self.history(last)?;
        let checksum = |range: Option<(u64, u64)>| {
            let bytes = range.filter(|(_, length)| *length > 0).map_or(Ok(None), |range| self.bytes(&history, range));
            bytes.map(|bytes| bytes.as_deref().map(fnv1a))
        };
        let spans = history.spans();
        let branches = spans.iter().skip(spans.len().saturating_sub(MAX_BRANCHES)).map(|span| {
            checksum(first_header(*span)).map(|id| Branch { generation: span.timeline, begin: span.begin, id })
        });
        let end =
            spans.last().filter(|_| with_checksum && self.segment_size > 0).map(|span| span.window(self.segment_size));
        Ok(Ancestry { branches: branches.collect::<Result<_, _>>()?, checksum: checksum(end)?, ..Ancestry::default() })
    }
}

/// The place of the header of a timeline's first record. Its checksum covers the time of the promotion.
fn first_header(span: Span) -> Option<(u64, u64)> {
    let is_within_page = (1..=PAGE_BYTES - RECORD_HEADER_BYTES).contains(&(span.begin % PAGE_BYTES));
    let length = RECORD_HEADER_BYTES + if is_within_page { 0 } else { PAGE_HEADER_BYTES };
    (span.begin > 0 && span.end.saturating_sub(span.begin) >= length).then_some((span.begin, length))
}

/// Nodes compare these values, so the function must stay the same in all releases.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Whether this page of the segment that begins at `start` is unwritten. It then has zeros, or the address from the file's
/// former use. An unreadable page counts as written.
fn lacks_page(path: &Path, start: u64, page: u64) -> bool {
    let at = page * PAGE_BYTES;
    matches!(read_at(path, at + PAGE_ADDRESS_AT, 8), Ok(Some(address)) if address != (start + at).to_ne_bytes())
}

fn read_at(path: &Path, at: u64, length: u64) -> Result<Option<Vec<u8>>, String> {
    let mut bytes: Vec<u8> = (0..length).map(|_| 0).collect();
    match hastmon_sys::files::open(path, OFlags::RDONLY).and_then(|file| file.read_exact_at(&mut bytes, at)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(None),
        read => read.map(|()| Some(bytes)).map_err(files::cannot("read", path)),
    }
}
