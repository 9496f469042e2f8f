//! A source location, for hints that refer to another line.

use alloc::string::String;
use core::fmt;

use super::format::printable;

/// A line of the configuration that a hint refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceLine {
    pub(super) number: usize,
    /// The file, when there are several.
    pub(super) file: Option<String>,
}

impl fmt::Display for SourceLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.number)?;
        self.file.iter().try_for_each(|file| write!(f, " of {}", file.chars().map(printable).collect::<String>()))
    }
}
