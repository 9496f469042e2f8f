//! Finds the reason for a failed start in the server's log.

use std::path::{Path, PathBuf};

use hastmon_sys::program::last_lines;

use super::files;

/// The beginnings of messages that a healthy start logs too, also when it turns a client away.
const ROUTINE: [&str; 6] = [
    "starting PostgreSQL",
    "listening on",
    "database system",
    "the database system",
    "entering standby",
    "redo starts",
];
/// The number of messages quoted before the fatal one, which often only says that the server gives up.
const CAUSES: usize = 2;

/// The reason, and the file that has it. The start has written to `log` from `offset` on.
pub(crate) fn read(data: &Path, log: PathBuf, offset: u64) -> (String, PathBuf) {
    let tail = files::tail(&log, offset);
    let current = files::text(&data.join("current_logfiles"));
    match current.lines().find_map(|line| line.strip_prefix("stderr ")).map(|name| data.join(name)) {
        Some(collected) if tail.contains("logging collector") => (reason(&files::tail(&collected, 0)), collected),
        _ => (reason(&tail), log),
    }
}

fn reason(log: &str) -> String {
    let log = log
        .rsplit_once("starting PostgreSQL")
        .and_then(|(_, rest)| rest.split_once('\n'))
        .map_or(log, |(_, rest)| rest);
    let messages: Vec<(&str, &str)> = log
        .lines()
        .filter_map(|line| line.split_once(":  "))
        .filter(|(_, text)| !ROUTINE.iter().any(|start| text.starts_with(start)))
        .collect();
    let fatal = messages.iter().position(|(level, _)| level.ends_with("FATAL") || level.ends_with("PANIC"));
    let Some((before, [fatal, after @ ..])) = fatal.map(|at| messages.split_at(at)) else { return last_lines(log) };
    let mut quoted: Vec<_> = before.iter().rev().filter(|(level, _)| level.ends_with("LOG")).take(CAUSES).collect();
    quoted.reverse();
    quoted.push(fatal);
    quoted.extend(after.first().filter(|(level, _)| level.ends_with("DETAIL")));
    last_lines(&quoted.iter().map(|(_, text)| *text).collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_has_the_cause_and_the_detail_of_the_latest_start() {
        for (log, expected) in [
            (
                "[1] LOG:  port in use\n[1] HINT:  wait\n[1] FATAL:  no sockets\n[1] LOG:  bye",
                "port in use; no sockets",
            ),
            ("FATAL:  the database system is starting up\nFATAL:  aborted\nDETAIL:  too low.", "aborted; too low"),
            ("FATAL:  old\nLOG:  starting PostgreSQL 15\nLOG:  listening on x\nPANIC:  new", "new"),
            ("postgres: no such library", "postgres: no such library"),
        ] {
            assert_eq!(reason(log), expected);
        }
    }
}
