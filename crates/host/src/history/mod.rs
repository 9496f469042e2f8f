//! The event history, stored in the daemon's state directory as one JSON line per event. This file defines the line
//! format and the file names. `writer` appends, and `reader` reads, whether or not the daemon is running.
//!
//! The files are segments with increasing numbers. An invalid line, such as one cut short by a power failure, is
//! skipped.

pub mod reader;
pub mod show;
pub mod since;
pub mod writer;

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};

use hastmon_core::event::{Event, Level};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The file name prefix of a segment; its number follows.
const PREFIX: &str = "history.";
/// The maximum line length, in bytes. A longer event is written without its `detail`.
const MAX_LINE_LEN: usize = 16 << 10;
/// The length, in characters, to which the text of an oversized event is cut.
const MAX_TEXT_CHARS: usize = 2048;

/// An event with its context: one history line, and the data passed to `notify`. `E` is the event, or only its kind if
/// it is too long.
#[derive(Clone, Debug, Serialize)]
pub struct HistoryRecord<E = Event> {
    /// The time in UTC, in RFC 3339 format.
    pub time: String,
    /// Milliseconds since 1970, by this node's clock.
    pub unix_ms: u64,
    /// Increases with every event of one daemon run, even if the clock jumps.
    pub seq: u64,
    /// The name of this node.
    pub node: String,
    /// The resource; `None` for an event of the daemon as a whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The epoch of the lease at that time, as far as this node knew.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The severity.
    pub level: Level,
    /// The event, serialized as `kind` and `detail`.
    #[serde(flatten)]
    pub event: E,
    /// The log message.
    pub text: String,
}

impl HistoryRecord {
    /// Creates a record. `unix_ms`: milliseconds since 1970.
    pub fn new(unix_ms: u64, seq: u64, node: &str, resource: Option<&str>, epoch: Option<u64>, event: Event) -> Self {
        Self {
            time: rfc3339(unix_ms),
            unix_ms,
            seq,
            node: node.to_string(),
            resource: resource.map(ToString::to_string),
            epoch,
            level: event.level(),
            text: event.to_string(),
            event,
        }
    }

    /// The JSON line, with its newline. If it would be too long, `detail` is left out.
    pub fn to_line(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).unwrap_or_default();
        if line.len() >= MAX_LINE_LEN {
            let shortened = HistoryRecord {
                time: self.time.clone(),
                unix_ms: self.unix_ms,
                seq: self.seq,
                node: self.node.clone(),
                resource: self.resource.clone(),
                epoch: self.epoch,
                level: self.level,
                event: KindOnly { kind: self.event.kind() },
                text: self.text.chars().take(MAX_TEXT_CHARS).collect(),
            };
            line = serde_json::to_vec(&shortened).unwrap_or_default();
        }
        line.push(b'\n');
        line
    }
}

/// An event without its details.
#[derive(Serialize)]
struct KindOnly {
    kind: &'static str,
}

fn rfc3339(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
    format!("{time:.3}")
}

/// The fields read from a history line: those that every version writes.
#[derive(Debug, Deserialize)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct HistoryLine<'a> {
    /// Milliseconds since 1970.
    pub unix_ms: u64,
    #[serde(borrow)]
    pub node: Cow<'a, str>,
    #[serde(borrow, default)]
    pub resource: Option<Cow<'a, str>>,
    #[serde(default)]
    pub epoch: Option<u64>,
    #[serde(borrow)]
    pub level: Cow<'a, str>,
    #[serde(borrow)]
    pub kind: Cow<'a, str>,
    #[serde(borrow)]
    pub text: Cow<'a, str>,
}

impl<'a> HistoryLine<'a> {
    /// Parses a line; `None` if it is incomplete or invalid.
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        serde_json::from_slice(line).ok()
    }
}

/// A file of the history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Segment {
    pub number: u64,
    pub path: PathBuf,
}

impl Segment {
    fn new(directory: &Path, number: u64) -> Self {
        Self { number, path: directory.join(format!("{PREFIX}{number:010}")) }
    }
}

/// The segments of a history, oldest first.
///
/// # Errors
/// If the directory cannot be read.
pub(crate) fn segments(directory: &Path) -> io::Result<Vec<Segment>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let number = name.and_then(|name| name.strip_prefix(PREFIX)).and_then(|number| number.parse().ok());
        found.extend(number.map(|number| Segment { number, path: path.clone() }));
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_one_json_line_with_the_log_message() {
        let event = Event::Connected { remote: "b\n(tcp4://192.0.2.2)".to_string() };
        let record = HistoryRecord::new(1_763_856_448_123, 7, "a", Some("web"), Some(17), event);
        let expected = concat!(
            r#"{"time":"2025-11-23T00:07:28.123Z","unix_ms":1763856448123,"seq":7,"node":"a","resource":"web","epoch":17,"level":"info","#,
            r#""kind":"connected","detail":{"remote":"b\n(tcp4://192.0.2.2)"},"text":"connected to b\n(tcp4://192.0.2.2)"}"#,
            "\n"
        );
        let line = record.to_line();
        assert_eq!(String::from_utf8(line.clone()).unwrap(), expected);
        let read = HistoryLine::parse(&line).unwrap();
        assert_eq!(
            (read.unix_ms, &*read.kind, &*read.text),
            (1_763_856_448_123, "connected", "connected to b\n(tcp4://192.0.2.2)")
        );
        assert_eq!((read.resource.as_deref(), read.epoch), (Some("web"), Some(17)));
        assert!(HistoryLine::parse(&line[..line.len() - 3]).is_none());
    }

    #[test]
    fn every_kind_is_in_the_manual() {
        let manual = include_str!("../../../../docs/man/hastmonctl.8");
        let has = |kind: &str| manual.lines().any(|line| line.trim_end_matches(" ,") == format!(".Ql {kind}"));
        let missing: Vec<_> = Event::KINDS.iter().filter(|kind| !has(kind)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn oversized_record_keeps_kind_and_start_of_text() {
        let event = Event::WorkerNotStarted { why: "é".repeat(MAX_LINE_LEN) };
        let line = HistoryRecord::new(0, 1, "a", None, None, event).to_line();
        assert!(line.len() < MAX_LINE_LEN, "{}", line.len());
        let read = HistoryLine::parse(&line).unwrap();
        assert_eq!(&*read.kind, "worker_not_started");
        assert!(read.text.starts_with("cannot start a worker process, trying again: éé"));
    }
}
