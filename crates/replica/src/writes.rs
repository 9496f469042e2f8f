//! The writes of clients in one part of a copy's log. A log also grows without them: by checkpoints, pings and hastmon's
//! own test commits.

use alloc::format;
use alloc::string::String;
use core::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::position::Position;

/// The writes that clients have made between two positions. Anything that a part cannot classify counts as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientWrites {
    /// The offset at which the count begins.
    pub after: u64,
    /// The end of the copy's log at the time of the count.
    pub until: Position,
    /// The number of writes that were found.
    pub count: u64,
    /// The writes are single changes, because the store has no transactions.
    pub are_changes: bool,
    /// Everything between the two positions was examined. Otherwise there may be more writes.
    pub is_complete: bool,
    /// The times of the first and the last write that was found, in seconds since 1970, by the writing host's clock.
    pub times: Option<(u64, u64)>,
}

impl ClientWrites {
    /// Adds `count` writes that were made at `time`.
    pub fn add(&mut self, count: u64, time: u64) {
        let (first, last) = self.times.unwrap_or((time, time));
        (self.count, self.times) = (self.count.saturating_add(count), Some((first.min(time), last.max(time))));
    }

    /// Whether this proves that no client has written to a copy that ends at `end`, after `fork`.
    pub fn proves_none(&self, fork: Position, end: Position) -> bool {
        self.is_complete && self.count == 0 && self.after <= fork.offset && self.until == end
    }

    /// The amount and its times, such as "2 transactions (first ..., last ...)". `None` if nothing is known.
    pub fn describe<T: Display>(&self, time: impl Fn(u64) -> T) -> Option<String> {
        if self.count == 0 {
            return self.is_complete.then(|| "nothing".into());
        }
        let bound = if self.is_complete { "" } else { "at least " };
        let unit = if self.are_changes { "change" } else { "transaction" };
        let when = match self.times {
            None => String::new(),
            Some((first, last)) if first == last => format!(" (at {})", time(last)),
            Some((first, last)) => format!(" (from {} to {})", time(first), time(last)),
        };
        Some(format!("{bound}{} {unit}{}{when}", self.count, if self.count == 1 { "" } else { "s" }))
    }

    /// The form in which nodes exchange it. A later release may append numbers.
    pub fn to_numbers(self) -> [u64; 8] {
        let (Self { after, until, count, .. }, (first, last)) = (self, self.times.unwrap_or_default());
        [after, until.generation, until.offset, count, self.are_changes.into(), self.is_complete.into(), first, last]
    }

    /// The reverse of [`to_numbers`](Self::to_numbers).
    pub fn from_numbers(numbers: &[u64]) -> Option<Self> {
        let &[after, generation, offset, count, are_changes, is_complete, first, last] = numbers.first_chunk()?;
        let (until, times) = (Position { generation, offset }, (last != 0).then_some((first, last)));
        Some(Self { after, until, count, are_changes: are_changes == 1, is_complete: is_complete == 1, times })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_never_calls_an_incomplete_count_exact() {
        let describe = |times: &[u64], is_complete| {
            let mut writes = ClientWrites { is_complete, ..ClientWrites::default() };
            times.iter().for_each(|time| writes.add(1, *time));
            assert_eq!(ClientWrites::from_numbers(&writes.to_numbers()), Some(writes));
            writes.describe(|time| time)
        };
        assert_eq!(describe(&[], false), None);
        assert_eq!(describe(&[], true).unwrap(), "nothing");
        assert_eq!(describe(&[7], true).unwrap(), "1 transaction (at 7)");
        assert_eq!(describe(&[7, 9, 5], false).unwrap(), "at least 3 transactions (from 5 to 9)");
    }
}
