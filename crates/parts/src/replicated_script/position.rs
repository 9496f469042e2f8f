//! Parses the output of a script's `position` event.

use hastmon_replica::{CopyId, CopyState, Position, Report};

use crate::program::last_lines;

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

/// Parses lines of the form `NAME=VALUE`.
///
/// # Errors
/// If a line is invalid, or one that the state requires is missing.
pub fn parse_position(output: &str) -> Result<Report, String> {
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
            ("detail", value) => report.detail = Some(last_lines(value)),
            _ => {
                return Err(expected("to begin with state=, copy=, offset=, generation=, port=, database= or detail="));
            }
        }
    }
    report.state = state.ok_or("it printed no state= line; a script must handle this event if `replication` is set")?;
    report.position = offset.map(|offset| Position { generation, offset });
    if report.state.is_promotable() && (report.copy.is_none() || offset.is_none()) {
        return Err("a running copy must print copy= and offset=".to_owned());
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_parsed_and_mistakes_are_named() {
        let report = parse_position("state=standby\r\ncopy=fF\n\noffset=7\ngeneration=2\ndetail=a=\x1bb").unwrap();
        assert_eq!((report.copy, report.position), (Some(CopyId(255)), Some(Position { generation: 2, offset: 7 })));
        assert_eq!((report.state, report.detail.as_deref()), (CopyState::Standby, Some("a=b")));
        for (output, expected) in [
            ("", "no state="),
            ("state=up", "one of empty, down"),
            ("state=streaming\ncopy=1", "copy= and offset="),
            ("offset=-1", "decimal"),
            ("generaton=1", "\"generaton=1\" needs to begin"),
        ] {
            assert!(parse_position(output).unwrap_err().contains(expected), "{output}");
        }
    }
}
