//! Parses the output of a script's `position` event.

use hastmon_replica::{Branch, CopyId, CopyState, Kept, MAX_BRANCHES, Origin, Position, Report};
use hastmon_sys::program::last_lines;

/// The values of `state`.
const STATES: [(&str, CopyState); 8] = [
    ("empty", CopyState::Empty),
    ("down", CopyState::Down),
    ("preparing", CopyState::Preparing),
    ("standby", CopyState::Standby),
    ("streaming", CopyState::Streaming),
    ("diverged", CopyState::Diverged),
    ("writable", CopyState::Writable),
    ("failed", CopyState::Failed),
];

/// The values of `origin`.
const ORIGINS: [(&str, Origin); 3] = [
    ("cluster", Origin::Cluster),
    ("outside-standby", Origin::OutsideStandby),
    ("outside-primary", Origin::OutsidePrimary),
];
/// The number of `kept` lines that are reported. Each heartbeat carries them.
const MAX_KEPT: usize = 16;

/// The output of `position`.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) report: Report,
    /// The script cannot set the data aside.
    pub(super) lacks_room: bool,
    /// `stop` would lose data.
    pub(super) is_unsaved: bool,
}

/// Parses lines of the form `NAME=VALUE`.
///
/// # Errors
/// If a line is invalid, or one that the state requires is missing.
pub fn parse_position(output: &str) -> Result<Report, String> {
    parse_answer(output).map(|answer| answer.report)
}

pub(super) fn parse_answer(output: &str) -> Result<Answer, String> {
    let (mut lacks_room, mut is_unsaved) = (false, false);
    let (mut report, mut state, mut generation, mut offset) = (Report::default(), None, 0, None);
    for line in output.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.is_empty()) {
        let expected = |what: &str| format!("the line \"{}\" needs {what}", last_lines(line));
        let number = |value: &str| value.parse::<u64>().map_err(|_| expected("a decimal number"));
        match line.split_once('=').unwrap_or_default() {
            ("state", value) => {
                let found = STATES.iter().find(|(name, _)| *name == value);
                state = Some(found.ok_or_else(|| expected(&format!("one of {}", STATES.map(|it| it.0).join(", "))))?.1);
            }
            ("copy", value) => {
                let id = u64::from_str_radix(value, 16).map_err(|_| expected("1 to 16 hexadecimal digits"))?;
                report.copy = Some(CopyId(id));
            }
            ("offset", value) => offset = Some(number(value)?),
            ("generation", value) => generation = number(value)?,
            ("port", value) => report.port = Some(value.parse().map_err(|_| expected("a TCP port"))?),
            ("database", value) => report.database = Some(last_lines(value)),
            ("detail", value) => report.detail = Some(last_lines(value).into()),
            ("branch", value) => {
                let branches = &mut report.ancestry.branches;
                let branch = parse_branch(value).filter(|new| branches.last().is_none_or(|old| old.begin <= new.begin));
                branches.push(branch.ok_or_else(|| expected("GENERATION BEGIN [ID], with the oldest branch first"))?);
                branches.drain(..branches.len().saturating_sub(MAX_BRANCHES));
            }
            ("origin", value) => {
                let found = ORIGINS.iter().find(|(name, _)| *name == value);
                report.ancestry.origin =
                    found.ok_or_else(|| expected(&format!("one of {}", ORIGINS.map(|it| it.0).join(", "))))?.1;
            }
            ("kept", value) => {
                let (bytes, path) =
                    value.split_once(" /").ok_or_else(|| expected("a size in bytes and a full path"))?;
                report.kept.push(Kept {
                    path: format!("/{}", last_lines(path)),
                    bytes: number(bytes)?,
                    what: "replaced data".into(),
                });
                report.kept.truncate(MAX_KEPT);
            }
            ("room", value @ ("yes" | "no")) => lacks_room = value == "no",
            ("unsaved", value @ ("yes" | "no")) => is_unsaved = value == "yes",
            ("room" | "unsaved", _) => return Err(expected("yes or no")),
            _ => {
                return Err(expected(
                    "to begin with state=, copy=, offset=, generation=, port=, database=, detail=, branch=, \
                     origin=, kept=, room= or unsaved=",
                ));
            }
        }
    }
    report.state = state.ok_or("it printed no state= line; a script must handle this event if `replication` is set")?;
    report.position = offset.map(|offset| Position { generation, offset });
    if report.state.is_promotable() && (report.copy.is_none() || offset.is_none()) {
        return Err("a running copy must print copy= and offset=".to_owned());
    }
    if report
        .ancestry
        .branches
        .last()
        .zip(offset)
        .is_some_and(|(last, offset)| last.generation != generation || last.begin > offset)
    {
        return Err("the last branch= must have the copy's generation, and begin at or before its offset".to_owned());
    }
    Ok(Answer { report, lacks_room, is_unsaved })
}

fn parse_branch(value: &str) -> Option<Branch> {
    let mut words = value.splitn(3, ' ');
    let (generation, begin) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    Some(Branch { generation, begin, id: words.next().map(|id| u64::from_str_radix(id, 16)).transpose().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_parsed_and_mistakes_are_named() {
        let report = parse_position("state=standby\r\ncopy=fF\n\noffset=7\ngeneration=2\ndetail=a=\x1bb").unwrap();
        assert_eq!((report.copy, report.position), (Some(CopyId(255)), Some(Position { generation: 2, offset: 7 })));
        assert_eq!((report.state, report.detail), (CopyState::Standby, Some("a=b".into())));
        for (output, expected) in [
            ("", "no state="),
            ("state=up", "one of empty, down"),
            ("state=streaming\ncopy=1", "copy= and offset="),
            ("branch=2 9\nbranch=1 0", "oldest branch first"),
            ("state=down\noffset=5\nbranch=0 9 f", "the last branch="),
            ("origin=here", "one of cluster"),
            ("kept=1 old", "full path"),
            ("room=1", "yes or no"),
            ("offset=-1", "decimal"),
            ("generaton=1", "\"generaton=1\" needs to begin"),
        ] {
            assert!(parse_position(output).unwrap_err().contains(expected), "{output}");
        }
    }
}
