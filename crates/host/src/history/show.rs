//! `hastmonctl history`: prints events as log-style text or as their raw JSON lines.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::HistoryLine;
use super::reader::{EventFilter, HistoryReader};
use crate::os::log::{clean, format_line};

/// The polling interval for `-f`: responsive, yet cheap.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The output buffer size, in bytes.
const BUFFER: usize = 64 << 10;

/// The options for showing the history.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct ShowOptions {
    pub filter: EventFilter,
    pub last: Option<u64>,
    pub json: bool,
    pub follow: bool,
}

/// Prints the history in a directory. With `follow`, it returns only when the output is closed.
///
/// # Errors
/// If a file cannot be read or the output cannot be written.
#[expect(clippy::disallowed_methods, reason = "hastmonctl has no event loop to block")]
pub fn show(directory: &Path, show: ShowOptions, out: impl Write) -> io::Result<()> {
    let mut reader = HistoryReader::new(directory, show.filter, show.last)?;
    let mut printer = Printer {
        out: io::BufWriter::with_capacity(BUFFER, out),
        zone: TimeZone::system(),
        json: show.json,
        second: None,
    };
    loop {
        let mut outcome = Ok(());
        let end = reader.read(&mut |raw, line| {
            outcome = printer.print(raw, line);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        match outcome.and_then(|()| printer.out.flush()) {
            // A closed pipe is not an error.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => return Err(error),
            Ok(()) if !show.follow || end.is_break() => return Ok(()),
            Ok(()) => sleep(POLL_INTERVAL),
        }
    }
}

/// Formats lines that may come from other nodes. Invalid ones are left out.
pub fn format_lines(lines: &[String], json: bool) -> io::Result<String> {
    let mut printer = Printer { out: io::BufWriter::new(Vec::new()), zone: TimeZone::system(), json, second: None };
    for raw in lines.iter().map(|line| format!("{line}\n")) {
        if let Some(line) = HistoryLine::parse(raw.as_bytes()) {
            printer.print(raw.as_bytes(), &line)?;
        }
    }
    Ok(String::from_utf8_lossy(&printer.out.into_inner()?).into_owned())
}

struct Printer<W: Write> {
    out: io::BufWriter<W>,
    zone: TimeZone,
    json: bool,
    /// The last formatted second, cached because many events share one.
    second: Option<(u64, String)>,
}

impl<W: Write> Printer<W> {
    fn print(&mut self, raw: &[u8], line: &HistoryLine<'_>) -> io::Result<()> {
        if self.json {
            return self.out.write_all(raw);
        }
        let unix_s = line.unix_ms / 1000;
        let second = match self.second.take().filter(|(known, _)| *known == unix_s) {
            Some((_, second)) => second,
            None => {
                let time = i64::try_from(unix_s).ok().and_then(|s| Timestamp::from_second(s).ok()).unwrap_or_default();
                let time = time.to_zoned_datetime(self.zone.clone()).datetime();
                format!("{} {}", time.date(), time.time())
            }
        };
        write!(self.out, "{second}.{:03} ", line.unix_ms % 1000)?;
        self.second = Some((unix_s, second));
        let text = format_line(line.resource.as_deref(), format_args!("{}", line.text));
        let node = clean(&line.node);
        // Format the level as in the log.
        let level: String = line.level.chars().filter(char::is_ascii_alphabetic).collect();
        write!(self.out, "{node} [{}] {text}", level.to_ascii_uppercase())?;
        if let Some(epoch) = line.epoch.filter(|_| !line.text.contains("epoch")) {
            write!(self.out, " (epoch {epoch})")?;
        }
        self.out.write_all(b"\n")?;
        if line.kind == "hook_ended" {
            for printed in output_of(raw).unwrap_or_default() {
                writeln!(self.out, "    | {}", clean(&printed))?;
            }
        }
        Ok(())
    }
}

/// The last lines that a hook has printed.
fn output_of(raw: &[u8]) -> Option<Vec<String>> {
    let mut line: serde_json::Value = serde_json::from_slice(raw).ok()?;
    serde_json::from_value(line.pointer_mut("/detail/output")?.take()).ok()
}

#[cfg(test)]
mod tests {
    use super::super::{HistoryRecord, Segment};
    use super::*;
    use hastmon_core::event::{Event, RoleReason};
    use hastmon_core::hooks::{Exit, Hook, HookOutcome};
    use hastmon_core::types::Role;

    fn shown(events: Vec<Event>, json: bool) -> String {
        let directory = tempfile::tempdir().unwrap();
        let lines = events
            .into_iter()
            .flat_map(|event| HistoryRecord::new(1_763_856_448_123, 1, "a", Some("web"), Some(17), event).to_line());
        std::fs::write(Segment::new(directory.path(), 1).path, lines.collect::<Vec<u8>>()).unwrap();
        let what = ShowOptions { filter: EventFilter::default(), last: None, json, follow: false };
        let mut out = Vec::new();
        show(directory.path(), what, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn event_is_shown_as_log_text_with_time_node_and_epoch() {
        let reason = RoleReason::Takeover { complaints: 4 };
        let text = shown(vec![Event::RoleChanged { old: Role::Secondary, new: Role::Primary, reason }], false);
        let (date, rest) = text.split_at("2025-11-23 00:07:28.123".len());
        assert!(date.ends_with(":28.123"), "{text}");
        let expected = " a [INFO] [web] role changed from secondary to primary: taking over: no connection from a primary \
                        and 4 complaints (epoch 17)\n";
        assert_eq!(rest, expected);
    }

    #[test]
    fn hook_output_is_shown_with_control_characters_escaped() {
        let event = Event::HookEnded {
            hook: Hook::Start,
            outcome: HookOutcome::Ended(Exit::Code(1)),
            took: Duration::from_millis(1500),
            output: vec!["no such device".to_string(), "\u{1b}[2J".to_string()],
            parts: Vec::new(),
            is_left_over: false,
        };
        let text = shown(vec![event], false);
        assert!(
            text.ends_with(
                "a [WARNING] [web] start: exit code 1 (after 1.5s) (epoch 17)\n    | no such device\n    | \\u{1b}[2J\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn json_output_is_the_raw_lines() {
        let text = shown(vec![Event::Forced, Event::MayStillRun], true);
        let kinds: Vec<String> = text
            .lines()
            .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["kind"].as_str().unwrap().to_string())
            .collect();
        assert_eq!(kinds, ["forced", "may_still_run"]);
    }
}
