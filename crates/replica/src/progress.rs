//! The progress of long work on a copy, for people who wait for it.

use serde::{Deserialize, Serialize};

/// What a [`Progress`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::FromRepr)]
#[serde(rename_all = "snake_case")]
#[repr(u64)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum Unit {
    Bytes = 0,
    Files = 1,
    Transactions = 2,
}

/// How far a first copy, a clone or a restore has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The amount so far.
    pub done: u64,
    /// The expected amount. Zero if the source does not tell.
    pub total: u64,
    /// The unit of both.
    pub unit: Unit,
}

impl Progress {
    /// A progress in bytes.
    pub const fn bytes(done: u64, total: u64) -> Self {
        Self { done, total, unit: Unit::Bytes }
    }

    /// The form in messages between nodes.
    pub const fn to_numbers(self) -> [u64; 3] {
        [self.done, self.total, self.unit as u64]
    }

    /// Reads [`to_numbers`](Self::to_numbers).
    pub fn from_numbers(numbers: &[u64]) -> Option<Self> {
        let [done, total, unit] = *numbers.first_chunk()?;
        Some(Self { done, total, unit: Unit::from_repr(unit)? })
    }
}
