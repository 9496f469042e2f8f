//! Parses `/proc/PID/stat` of Linux: `PID (NAME) STATE PARENT GROUP SESSION ...`. The name may hold any bytes.

use std::ops::Range;
use std::str::FromStr;

/// The content of a `stat` file, or its beginning.
#[derive(Clone, Copy, Debug)]
pub struct StatLine<'a> {
    /// The first 15 bytes of the command name.
    pub name: &'a [u8],
    /// The state letter, such as `S` for sleeping or `Z` for a zombie.
    pub state: u8,
    /// The fields from the state on.
    fields: &'a str,
}

impl<'a> StatLine<'a> {
    /// Returns `None` if `text` ends before the state.
    pub fn parse(text: &'a [u8]) -> Option<Self> {
        let open = text.iter().position(|byte| *byte == b'(')?;
        let close = text.iter().rposition(|byte| *byte == b')')?;
        let fields = text.get(close + 2..)?;
        Some(Self { name: text.get(open + 1..close)?, state: *fields.first()?, fields: str::from_utf8(fields).ok()? })
    }

    /// The field with this number in `proc_pid_stat(5)`, where the state is number 3.
    pub(crate) fn field<T: FromStr>(&self, number: usize) -> Option<T> {
        self.fields.split_whitespace().nth(number - 3)?.parse().ok()
    }

    /// Whether the thread has exited, and has not been reaped yet.
    pub const fn is_zombie(&self) -> bool {
        matches!(self.state, b'Z' | b'X')
    }

    /// The minor page faults of the children that the process has waited for.
    pub fn child_faults(&self) -> Option<u64> {
        self.field(11)
    }

    /// The user time plus the system time, in clock ticks.
    pub fn ticks(&self) -> Option<u64> {
        Some(self.field::<u64>(14)? + self.field::<u64>(15)?)
    }

    /// The addresses of the command line in the memory of the process.
    pub fn command_line(&self) -> Option<Range<u64>> {
        Some(self.field(48)?..self.field(49)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_may_hold_parentheses_and_a_beginning_is_enough() {
        let line = StatLine::parse(b"12 (a) Z \xff) S 1 34 56 0 -1 0 5 6 0 0 20 3").unwrap();
        assert_eq!((line.name, line.state), (&b"a) Z \xff"[..], b'S'));
        assert_eq!((line.child_faults(), line.ticks(), line.command_line()), (Some(6), Some(23), None));
        assert!(StatLine::parse(b"12 (a)").is_none() && StatLine::parse(b"").is_none());
    }
}
