//! Reads the history directly from its files, so the daemon need not be running. Memory use is bounded, and the last
//! events are found without reading older segments.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use hastmon_core::event::Level;

use super::{HistoryLine, MAX_LINE_LEN, Segment, segments};

/// The read buffer size, in bytes.
const BUFFER: usize = 128 << 10;

/// A filter for events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// The earliest time, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only events of this resource.
    pub resource: Option<String>,
    /// The minimum level.
    pub level: Option<Level>,
}

impl EventFilter {
    fn matches(&self, line: &HistoryLine<'_>) -> bool {
        self.since_ms.is_none_or(|since| line.unix_ms >= since)
            && self.resource.as_ref().is_none_or(|name| line.resource.as_deref() == Some(name))
            && self.level.is_none_or(|min| !is_below(&line.level, min))
    }
}

/// Whether `level` is below `min`. An unknown level from a later version is never filtered out.
fn is_below(level: &str, min: Level) -> bool {
    Level::ALL.into_iter().any(|known| known < min && known.as_str() == level)
}

/// A callback for each event, given the raw line and its parsed form. `Break` stops reading.
pub(crate) type OnEvent<'a> = dyn FnMut(&[u8], &HistoryLine<'_>) -> ControlFlow<()> + 'a;

/// A cursor in the history.
#[derive(Debug, Default)]
pub struct HistoryReader {
    directory: PathBuf,
    filter: EventFilter,
    /// The number and file of the current segment.
    open: Option<(u64, BufReader<File>)>,
    /// The start of a line whose end has not been read yet.
    line: Vec<u8>,
    /// The current line is longer than any that we write, so it is skipped.
    is_too_long: bool,
    /// The number of matching events still to skip.
    skip: u64,
}

impl HistoryReader {
    /// Starts at the oldest matching event, or at the `last` most recent ones.
    ///
    /// # Errors
    /// If the directory or a file in it cannot be read.
    pub fn new(directory: &Path, filter: EventFilter, last: Option<u64>) -> io::Result<Self> {
        let mut reader = Self { directory: directory.to_path_buf(), filter, ..Self::default() };
        if let Some(last) = last {
            reader.go_to_last(last)?;
        }
        Ok(reader)
    }

    /// Positions the reader before the last `last` events, counting back from the newest segment.
    fn go_to_last(&mut self, last: u64) -> io::Result<()> {
        let mut found: u64 = 0;
        let mut from = None;
        for segment in segments(&self.directory)?.into_iter().rev() {
            // Open at least one segment, so that later reads continue after its last event.
            if found >= last && from.is_some() {
                break;
            }
            let Some(file) = open(&segment)? else { break };
            self.open = Some((segment.number, file));
            let _ = self.read_open(&mut |_, _| {
                found += 1;
                ControlFlow::Continue(())
            })?;
            self.discard_unfinished_line();
            from = Some(segment);
        }
        self.skip = found.saturating_sub(last);
        self.open = match from {
            Some(segment) => open(&segment)?.map(|file| (segment.number, file)),
            None => None,
        };
        Ok(())
    }

    /// Reads up to the current end of the history. Returns `Break` if the callback stopped it.
    ///
    /// # Errors
    /// If the directory or a file in it cannot be read.
    pub fn read(&mut self, take: &mut OnEvent<'_>) -> io::Result<ControlFlow<()>> {
        loop {
            // Find the next segment first: once it exists, the open one receives no more lines.
            let number = self.open.as_ref().map(|(number, _)| *number);
            let next = self.next_after(number)?;
            if self.read_open(take)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            let Some((number, file)) = next else { return Ok(ControlFlow::Continue(())) };
            // An unfinished last line of a segment will never be completed.
            self.discard_unfinished_line();
            self.open = Some((number, file));
        }
    }

    /// Forgets the unfinished last line of a segment, before another segment is opened.
    fn discard_unfinished_line(&mut self) {
        self.line.clear();
        self.is_too_long = false;
    }

    fn next_after(&self, number: Option<u64>) -> io::Result<Option<(u64, BufReader<File>)>> {
        let is_next = |segment: &&Segment| number.is_none_or(|number| segment.number > number);
        // The oldest segment may be removed at any moment.
        for segment in segments(&self.directory)?.iter().filter(is_next) {
            if let Some(file) = open(segment)? {
                return Ok(Some((segment.number, file)));
            }
        }
        Ok(None)
    }

    fn read_open(&mut self, take: &mut OnEvent<'_>) -> io::Result<ControlFlow<()>> {
        let Some((_, file)) = &mut self.open else { return Ok(ControlFlow::Continue(())) };
        loop {
            let space = (MAX_LINE_LEN + 1).saturating_sub(self.line.len());
            let read =
                file.by_ref().take(u64::try_from(space).unwrap_or(u64::MAX)).read_until(b'\n', &mut self.line)?;
            if self.line.last() == Some(&b'\n') {
                let line = HistoryLine::parse(&self.line).filter(|line| !self.is_too_long && self.filter.matches(line));
                self.is_too_long = false;
                if let Some(line) = line {
                    if self.skip > 0 {
                        self.skip -= 1;
                    } else if take(&self.line, &line).is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                self.line.clear();
            } else if read == 0 {
                return Ok(ControlFlow::Continue(()));
            } else if self.line.len() > MAX_LINE_LEN {
                self.is_too_long = true;
                self.line.clear();
            }
        }
    }
}

/// Opens a segment; `None` if it has been removed.
fn open(segment: &Segment) -> io::Result<Option<BufReader<File>>> {
    match File::open(&segment.path) {
        Ok(file) => Ok(Some(BufReader::with_capacity(BUFFER, file))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::super::HistoryRecord;
    use super::*;
    use hastmon_core::event::Event;
    use std::io::Write as _;

    fn line(number: u64, resource: &str) -> Vec<u8> {
        HistoryRecord::new(number, number, "a", Some(resource), None, Event::Forced).to_line()
    }

    /// Segments with these numbers and contents.
    fn history(segments: &[(u64, Vec<u8>)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (number, content) in segments {
            std::fs::write(Segment::new(directory.path(), *number).path, content).unwrap();
        }
        std::fs::write(directory.path().join("vote.web"), "not of the history").unwrap();
        directory
    }

    fn take(reader: &mut HistoryReader) -> Vec<u64> {
        let mut found = Vec::new();
        let end = reader.read(&mut |_, line| {
            found.push(line.unix_ms);
            ControlFlow::Continue(())
        });
        assert!(end.unwrap().is_continue());
        found
    }

    fn read(directory: &tempfile::TempDir, filter: EventFilter, last: Option<u64>) -> Vec<u64> {
        take(&mut HistoryReader::new(directory.path(), filter, last).unwrap())
    }

    fn two_segments() -> tempfile::TempDir {
        let old =
            (0..10).flat_map(|number| line(number, ["web", "db"][usize::try_from(number % 2).unwrap()])).collect();
        let new = (10..15).flat_map(|number| line(number, "web")).collect();
        history(&[(9, old), (10, new)])
    }

    #[test]
    fn events_are_read_in_order_across_segments_and_filtered() {
        let directory = two_segments();
        let all = EventFilter::default();
        assert!(read(&directory, all.clone(), None).into_iter().eq(0..15));
        let db = EventFilter { resource: Some("db".to_string()), ..all.clone() };
        assert_eq!(read(&directory, db.clone(), None), [1, 3, 5, 7, 9]);
        assert_eq!(read(&directory, EventFilter { since_ms: Some(6), ..db.clone() }, None), [7, 9]);
        for (last, count) in [(0, 0), (1, 1), (5, 5), (6, 6), (15, 15), (16, 15)] {
            let found = read(&directory, all.clone(), Some(last));
            assert!(found.iter().copied().eq(15 - count..15), "{last}: {found:?}");
        }
        assert_eq!(read(&directory, db, Some(2)), [7, 9]);
        let at = |level| read(&directory, EventFilter { level: Some(level), ..EventFilter::default() }, None).len();
        assert_eq!([Level::Debug, Level::Warning, Level::Error].map(at), [15, 15, 0]);
        assert_eq!(read(&history(&[]), all, Some(2)), [0_u64; 0]);
    }

    #[test]
    fn torn_and_invalid_lines_are_skipped() {
        let torn = |number| line(number, "web")[..40].to_vec();
        let endless = [vec![b'x'; 10 * MAX_LINE_LEN], b"\n".to_vec()].concat();
        let long_json = [b"{\"unix_ms\":".to_vec(), vec![b' '; 2 * MAX_LINE_LEN], line(99, "web")].concat();
        let first =
            [line(1, "web"), torn(2), b"\n".to_vec(), vec![0; 500], b"\n{}\n\n".to_vec(), endless, long_json].concat();
        let second = [line(3, "web"), vec![0xff, 0xfe, b'\n'], line(4, "web"), torn(5)].concat();
        let directory = history(&[(1, [first, torn(6)].concat()), (2, second)]);
        assert_eq!(read(&directory, EventFilter::default(), None), [1, 3, 4]);
        assert_eq!(read(&directory, EventFilter::default(), Some(2)), [3, 4]);
    }

    #[test]
    fn overlong_unfinished_line_does_not_hide_an_event_of_another_segment() {
        let segment = |number| (number, [line(number, "web"), vec![b'x'; 2 * MAX_LINE_LEN]].concat());
        let directory = history(&[segment(1), segment(2), segment(3)]);
        assert_eq!(read(&directory, EventFilter::default(), None), [1, 2, 3]);
        assert_eq!(read(&directory, EventFilter::default(), Some(1)), [3]);
        assert_eq!(read(&directory, EventFilter::default(), Some(2)), [2, 3]);
    }

    #[test]
    fn reader_follows_appends_and_new_segments() {
        let directory = history(&[(1, line(1, "web"))]);
        let path = Segment::new(directory.path(), 1).path;
        let append = |bytes: &[u8]| File::options().append(true).open(&path).unwrap().write_all(bytes).unwrap();
        let mut reader = HistoryReader::new(directory.path(), EventFilter::default(), Some(10)).unwrap();
        assert_eq!(take(&mut reader), [1]);
        assert_eq!(take(&mut reader), [0_u64; 0]);
        let whole = line(2, "web");
        append(&whole[..20]);
        assert_eq!(take(&mut reader), [0_u64; 0]);
        append(&whole[20..]);
        assert_eq!(take(&mut reader), [2]);
        append(&line(3, "web"));
        std::fs::write(Segment::new(directory.path(), 2).path, line(4, "web")).unwrap();
        std::fs::write(Segment::new(directory.path(), 3).path, line(5, "web")).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(take(&mut reader), [3, 4, 5], "the open one is read to its end though it is gone");
    }

    #[test]
    fn reader_of_empty_history_sees_later_events() {
        let directory = history(&[]);
        let mut reader = HistoryReader::new(directory.path(), EventFilter::default(), Some(10)).unwrap();
        assert_eq!(take(&mut reader), [0_u64; 0]);
        std::fs::write(Segment::new(directory.path(), 1).path, line(1, "web")).unwrap();
        assert_eq!(take(&mut reader), [1]);
    }
}
