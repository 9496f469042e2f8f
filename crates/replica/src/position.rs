//! Positions in a replicated log.

use alloc::format;
use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

/// A place in the replicated log. Positions are ordered by generation, then by offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// Increases with each promotion, like PostgreSQL's timeline. A replica has the generation of the newest data that
    /// it has received. Zero for a store without such a number.
    pub generation: u64,
    /// The length of the log, in bytes. It continues across generations.
    pub offset: u64,
}

impl Position {
    /// A position beyond all writes of any copy.
    pub const END: Self = Self { generation: u64::MAX, offset: u64::MAX };

    /// The words " after POSITION" for a message about a fork. Empty for a store without a log.
    pub fn after(self) -> String {
        if self == Self::default() { String::new() } else { format!(" after {self}") }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} of generation {}", self.offset, self.generation)
    }
}
