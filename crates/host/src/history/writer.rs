//! Appends to the history in its own thread, within a size limit. Callers never block: if the queue is full, the record
//! is dropped and the caller counts it. Nothing is synced, so that vote writes are not delayed; a power failure loses
//! only the latest events.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use rustix::fs::OFlags;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::{HistoryRecord, MAX_LINE_LEN, Segment, segments};
use crate::os::file::open_own;

/// The queue length, in records of a few hundred bytes. A restart produces about ten per resource at once, and this
/// thread has the lowest priority.
const MAX_QUEUED: usize = 32 << 10;
/// A segment is the size limit divided by this, so that little is removed at once.
const SEGMENT_PARTS: u64 = 16;
/// The usual maximum segment size, so that finding the last events reads little.
const MAX_SEGMENT_SIZE: u64 = 1 << 20;
/// The maximum number of segments. A history of several gigabytes gets larger segments instead.
const MAX_SEGMENTS: u64 = 1024;
/// How long the daemon waits at shutdown for the queue to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The thread's stack size; it needs little.
const STACK_SIZE: usize = 128 << 10;

/// A change in whether the history can be written.
#[derive(Debug, PartialEq, Eq)]
pub enum WriteStatus {
    /// Writing fails, for this reason.
    Failing(String),
    /// Writing works again.
    Recovered,
}

#[derive(Debug)]
enum WriterJob {
    Record(Box<HistoryRecord>),
    Limit(u64),
}

/// The handle of the writer thread.
#[derive(Debug)]
pub struct HistoryWriter {
    jobs: mpsc::Sender<WriterJob>,
    ended: Receiver<()>,
}

/// Error: the queue is full.
#[derive(Debug, PartialEq, Eq)]
pub struct QueueFull;

impl HistoryWriter {
    /// Starts the thread for a history in `directory` of at most `limit` bytes. With 0, nothing is written and an
    /// existing history is left alone. `report` is called on that thread and returns whether the report was delivered.
    ///
    /// # Errors
    /// If the thread cannot be created.
    pub fn start(
        directory: PathBuf,
        limit: u64,
        mut report: impl FnMut(WriteStatus) -> bool + Send + 'static,
    ) -> io::Result<Self> {
        // This channel allocates memory only for queued items.
        let (jobs, mut waiting) = mpsc::channel(MAX_QUEUED);
        let (end, ended) = channel();
        let thread = thread::Builder::new().name("history".to_string()).stack_size(STACK_SIZE);
        thread.spawn(move || {
            crate::os::realtime::restore_priority();
            let mut history = HistoryFiles::new(directory, limit);
            let mut reported = None;
            while let Some(job) = waiting.blocking_recv() {
                match job {
                    WriterJob::Limit(limit) => history.limit = limit,
                    WriterJob::Record(record) => {
                        let failure =
                            history.append(&record.to_line()).err().map(|error| history.describe_error(&error));
                        // Report a full disk once, not at every event.
                        let change = match (&reported, &failure) {
                            (None, Some(why)) => Some(WriteStatus::Failing(why.clone())),
                            (Some(_), None) => Some(WriteStatus::Recovered),
                            _ => None,
                        };
                        if change.is_none_or(&mut report) {
                            reported = failure;
                        }
                    }
                }
            }
            let _ = end.send(());
        })?;
        Ok(Self { jobs, ended })
    }

    /// Queues a record for writing.
    ///
    /// # Errors
    /// [`QueueFull`] if the queue is full. The record is lost.
    pub fn push(&self, record: HistoryRecord) -> Result<(), QueueFull> {
        self.jobs.try_send(WriterJob::Record(Box::new(record))).map_err(|_| QueueFull)
    }

    /// Changes the size limit. Returns `false` if the queue is full.
    pub fn set_limit(&self, bytes: u64) -> bool {
        !matches!(self.jobs.try_send(WriterJob::Limit(bytes)), Err(TrySendError::Full(_)))
    }

    /// Waits briefly for the queued records to be written.
    pub fn finish(self, at_most: Duration) {
        drop(self.jobs);
        let _ = self.ended.recv_timeout(FLUSH_TIMEOUT.min(at_most));
    }
}

/// The segment files of a history.
struct HistoryFiles {
    directory: PathBuf,
    limit: u64,
    /// The segment that is appended to.
    open: Option<OpenSegment>,
}

struct OpenSegment {
    segment: Segment,
    file: File,
    size: u64,
    /// The last line has no newline, after a power failure or a full disk.
    is_torn: bool,
}

impl HistoryFiles {
    const fn new(directory: PathBuf, limit: u64) -> Self {
        Self { directory, limit, open: None }
    }

    fn segment_size(&self) -> u64 {
        let longest = u64::try_from(MAX_LINE_LEN).unwrap_or(u64::MAX);
        (self.limit / SEGMENT_PARTS).min(MAX_SEGMENT_SIZE).max(self.limit / MAX_SEGMENTS).max(longest)
    }

    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        if self.limit == 0 {
            return Ok(());
        }
        let length = u64::try_from(line.len()).unwrap_or(u64::MAX);
        let max_size = self.segment_size();
        let mut open = match self.open.take() {
            Some(open) => open,
            None => self.open_last()?,
        };
        if open.size > 0 && open.size.saturating_add(length) > max_size {
            open = OpenSegment::create(Segment::new(&self.directory, open.segment.number.saturating_add(1)))?;
            // Leave space for the new segment to grow to its full size.
            self.prune(self.limit.saturating_sub(max_size))?;
        }
        let written = open.write(line);
        // After a write error, reopen the segment next time: it may have been removed, or been read-only for a while.
        self.open = written.is_ok().then_some(open);
        written
    }

    fn open_last(&self) -> io::Result<OpenSegment> {
        let last = segments(&self.directory)?.pop();
        OpenSegment::create(last.unwrap_or_else(|| Segment::new(&self.directory, 1)))
    }

    /// Removes the oldest segments until the total size is at most `max_size` bytes.
    fn prune(&self, max_size: u64) -> io::Result<()> {
        let all = segments(&self.directory)?;
        let size = |segment: &Segment| fs::symlink_metadata(&segment.path).map_or(0, |file| file.len());
        let mut total: u64 = all.iter().map(size).sum();
        for oldest in all {
            if total <= max_size {
                break;
            }
            total = total.saturating_sub(size(&oldest));
            fs::remove_file(&oldest.path)?;
        }
        Ok(())
    }

    fn describe_error(&self, error: &io::Error) -> String {
        let advice = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "; make room there, or set `history` to less",
            io::ErrorKind::ReadOnlyFilesystem => "; mount it for writing",
            _ => "",
        };
        format!("cannot write it to {}: {error}{advice}", self.directory.display())
    }
}

impl OpenSegment {
    /// Opens a segment for appending, and creates it if needed.
    fn create(segment: Segment) -> io::Result<Self> {
        let file = open_own(&segment.path, OFlags::RDWR | OFlags::CREATE | OFlags::APPEND)?;
        let size = file.metadata()?.len();
        let mut last = [0];
        let is_torn = size > 0 && (file.read_at(&mut last, size - 1)? != 1 || last != *b"\n");
        Ok(Self { segment, file, size, is_torn })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.file.write_all(b"\n")?;
            self.size += 1;
            self.is_torn = false;
        }
        self.file.write_all(line)?;
        self.size = self.size.saturating_add(u64::try_from(line.len()).unwrap_or(u64::MAX));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::HistoryLine;
    use super::*;
    use hastmon_core::event::Event;
    use std::sync::Mutex;

    fn record(number: u64) -> HistoryRecord {
        HistoryRecord::new(
            1_763_856_448_000 + number,
            number,
            "a",
            Some("web"),
            None,
            Event::WorkerNotStarted { why: number.to_string() },
        )
    }

    fn numbers(directory: &std::path::Path) -> Vec<u64> {
        let mut found = Vec::new();
        for segment in segments(directory).unwrap() {
            let text = fs::read(segment.path).unwrap();
            found.extend(
                text.split(|byte| *byte == b'\n')
                    .filter_map(HistoryLine::parse)
                    .map(|line| line.unix_ms - 1_763_856_448_000),
            );
        }
        found
    }

    fn total(directory: &std::path::Path) -> u64 {
        segments(directory).unwrap().iter().map(|segment| fs::metadata(&segment.path).unwrap().len()).sum()
    }

    #[test]
    fn newest_events_are_kept_within_the_limit_across_restarts() {
        let directory = tempfile::tempdir().unwrap();
        const LIMIT: u64 = 64 << 10;
        for run in 0..5 {
            let mut history = HistoryFiles::new(directory.path().into(), LIMIT);
            for number in run * 1000..(run + 1) * 1000 {
                history.append(&record(number).to_line()).unwrap();
            }
            assert!(total(directory.path()) <= LIMIT, "{}", total(directory.path()));
        }
        let numbers = numbers(directory.path());
        assert_eq!(*numbers.last().unwrap(), 4999);
        assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "none is missing in between");
        assert!(total(directory.path()) > LIMIT / 2, "{}", total(directory.path()));
    }

    #[test]
    fn torn_line_loses_only_that_event() {
        let directory = tempfile::tempdir().unwrap();
        let append =
            |number| HistoryFiles::new(directory.path().into(), 1 << 20).append(&record(number).to_line()).unwrap();
        append(1);
        append(2);
        let segment = segments(directory.path()).unwrap().pop().unwrap();
        let whole = fs::metadata(&segment.path).unwrap().len();
        File::options().write(true).open(&segment.path).unwrap().set_len(whole - 9).unwrap();
        append(3);
        assert_eq!(numbers(directory.path()), [1, 3]);
    }

    #[test]
    fn smaller_limit_applies_at_the_next_segment_and_zero_writes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let mut history = HistoryFiles::new(directory.path().into(), 1 << 20);
        for number in 0..3000 {
            history.append(&record(number).to_line()).unwrap();
        }
        history.limit = 64 << 10;
        history.append(&record(3000).to_line()).unwrap();
        assert!(total(directory.path()) <= 64 << 10);
        assert_eq!(*numbers(directory.path()).last().unwrap(), 3000);
        history.limit = 0;
        history.append(&record(3001).to_line()).unwrap();
        assert_eq!(*numbers(directory.path()).last().unwrap(), 3000);
    }

    #[test]
    fn write_failure_and_recovery_are_each_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = directory.path().join("state");
        let (sender, reported) = channel();
        let writer =
            HistoryWriter::start(state_dir.clone(), 1 << 20, move |failure| sender.send(failure).is_ok()).unwrap();
        for number in 0..5 {
            writer.push(record(number)).unwrap();
        }
        let failure = reported.recv_timeout(Duration::from_secs(60)).unwrap();
        assert!(matches!(&failure, WriteStatus::Failing(why) if why.contains("No such file")), "{failure:?}");
        // The records that are still queued may or may not be written.
        fs::create_dir(&state_dir).unwrap();
        writer.push(record(5)).unwrap();
        assert_eq!(reported.recv_timeout(Duration::from_secs(60)), Ok(WriteStatus::Recovered));
        writer.push(record(6)).unwrap();
        writer.finish(FLUSH_TIMEOUT);
        assert!(numbers(&state_dir).ends_with(&[5, 6]));
        assert!(reported.try_recv().is_err(), "once each");
    }

    #[test]
    fn full_queue_rejects_records_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let (hold, held) = channel::<()>();
        let held = Mutex::new(held);
        // The first error report blocks the writer thread.
        let writer =
            HistoryWriter::start(directory.path().join("none"), 1 << 20, move |_| held.lock().unwrap().recv().is_ok())
                .unwrap();
        let taken = (0..100_000).take_while(|number| writer.push(record(*number)).is_ok()).count();
        assert!((MAX_QUEUED..MAX_QUEUED + 10).contains(&taken), "{taken}");
        drop(hold);
        writer.finish(FLUSH_TIMEOUT);
    }
}
