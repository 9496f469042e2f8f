//! Compares two copies by the history of their logs. A larger position alone proves nothing: any copy that was once
//! promoted for a test has one.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::position::Position;

/// The number of branches that nodes exchange. A copy that has missed more promotions cannot be compared.
pub const MAX_BRANCHES: usize = 32;

/// The part of a log that one primary wrote, like a timeline of PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// The [`Position::generation`] of its data.
    pub generation: u64,
    /// The offset at which it left the branch before it.
    pub begin: u64,
    /// Tells separate promotions apart, which may choose the same generation. If both copies know it, it alone
    /// identifies the branch.
    pub id: Option<u64>,
}

impl Branch {
    fn is_same(&self, other: &Self) -> bool {
        match self.id.zip(other.id) {
            Some((own, other)) => own == other,
            None => (self.generation, self.begin) == (other.generation, other.begin),
        }
    }
}

/// Where the end of a copy's log comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// The copy was promoted by this cluster or has followed its primary, and has taken no other writes since. The
    /// in-sync set therefore accounts for all that it has acknowledged.
    Cluster,
    /// The copy last ran outside hastmon, as a standby, or is a backup that has never run.
    OutsideStandby,
    /// The copy last ran outside hastmon, as a primary. It wrote the end of its log itself.
    OutsidePrimary,
    /// Nothing is known.
    #[default]
    Unknown,
}

/// The history of one copy's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// The branches that lead to the copy's position, oldest first. Empty if the store does not know them.
    pub branches: Vec<Branch>,
    /// Where the end of the log comes from.
    pub origin: Origin,
    /// A checksum of the end of the log. It tells two copies apart that wrote the same amount on one branch.
    pub checksum: Option<u64>,
    /// For a store without a log, such as DRBD: the random IDs of its data, newest first. A copy takes a new one when
    /// it begins to write alone. Zero marks an unused place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub generations: Vec<u64>,
    /// The copy was writable when it went down, so it may have writes that a copy of the same generation lacks. A store
    /// with a log sets this only if that log is intact.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub was_interrupted: bool,
    /// For a store whose files contain no position: the number of the primary's latest durable record of its files, as
    /// far as this copy knows. A primary with a lower number than its replica has been restored from an image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<u64>,
}

/// How one copy relates to another. A position is the last one that both have, in the other copy's generations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// Both have the same data.
    Same,
    /// The other copy has all of this one's data, and more.
    Behind,
    /// This copy has all of the other's data, and more.
    Ahead(Position),
    /// Each has data that the other lacks. If the exact fork is unknown, the position is an earlier one.
    Diverged(Position),
    /// They are different databases.
    Unrelated,
    /// The histories are missing, or do not overlap.
    #[default]
    Unknown,
}

impl Relation {
    /// Whether the other copy has all of this one's data.
    pub const fn is_contained(self) -> bool {
        matches!(self, Self::Same | Self::Behind)
    }

    /// The position after which this copy has data that the other lacks.
    pub const fn fork(self) -> Option<Position> {
        if let Self::Ahead(fork) | Self::Diverged(fork) = self { Some(fork) } else { None }
    }
}

impl Ancestry {
    /// Each branch with the offset at which this log leaves it, newest first.
    fn spans(&self, end: u64) -> impl Iterator<Item = (&Branch, u64)> {
        self.branches.iter().rev().scan(end, |end, branch| Some((branch, core::mem::replace(end, branch.begin))))
    }

    /// Compares two copies that have no log. Such copies have no positions either, so a fork has the default one.
    fn compare_generations(&self, other: &Self) -> Relation {
        let (Some(own), Some(theirs)) = (self.generations.first(), other.generations.first()) else {
            return Relation::Unknown;
        };
        let shares_one = self.generations.iter().any(|id| *id != 0 && other.generations.contains(id));
        match (other.generations.contains(own), self.generations.contains(theirs)) {
            _ if own == theirs && self.was_interrupted == other.was_interrupted => Relation::Same,
            _ if own == theirs && other.was_interrupted => Relation::Behind,
            _ if own == theirs => Relation::Ahead(Position::default()),
            (true, false) => Relation::Behind,
            (false, true) => Relation::Ahead(Position::default()),
            _ if shares_one => Relation::Diverged(Position::default()),
            _ => Relation::Unrelated,
        }
    }

    /// Compares this log, which ends at offset `end`, with another.
    pub fn compare(&self, end: u64, other: &Self, other_end: u64) -> Relation {
        if !self.generations.is_empty() {
            return self.compare_generations(other);
        }
        let shared = self.spans(end).find_map(|(own, left)| {
            let (branch, other_left) = other.spans(other_end).find(|(theirs, _)| own.is_same(theirs))?;
            Some((branch, left, other_left))
        });
        let Some((branch, left, other_left)) = shared else { return Relation::Unknown };
        let at = |offset| Position { generation: branch.generation, offset };
        let fork = left.min(other_left);
        // A branch that continues beyond the end of its own writer had two writers, for example after `cp -a`.
        let is_overtaken = |log: &Self, end| log.origin == Origin::OutsidePrimary && end == fork && left != other_left;
        match (end <= fork, other_end <= fork) {
            _ if is_overtaken(self, end) || is_overtaken(other, other_end) => Relation::Diverged(at(branch.begin)),
            (true, true) if self.checksum.zip(other.checksum).is_some_and(|(own, other)| own != other) => {
                Relation::Diverged(at(branch.begin))
            }
            (true, true) => Relation::Same,
            (true, false) => Relation::Behind,
            (false, true) => Relation::Ahead(at(fork)),
            (false, false) => Relation::Diverged(at(fork)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Relation::{Ahead, Behind, Diverged, Same, Unknown};
    use super::*;

    fn log(branches: &[(u64, u64)]) -> Ancestry {
        let branches = branches.iter().map(|&(generation, begin)| Branch { generation, begin, id: None }).collect();
        Ancestry { branches, ..Ancestry::default() }
    }

    const fn at(generation: u64, offset: u64) -> Position {
        Position { generation, offset }
    }

    #[test]
    fn copy_contains_another_only_if_that_ends_before_the_fork() {
        let (first, promoted) = (log(&[(1, 0)]), log(&[(1, 0), (2, 50)]));
        assert_eq!(first.compare(40, &first, 40), Same);
        assert_eq!(first.compare(50, &promoted, 900), Behind);
        assert_eq!(first.compare(51, &promoted, 900), Diverged(at(1, 50)));
        assert_eq!(promoted.compare(900, &first, 51), Diverged(at(1, 50)));
        assert_eq!(promoted.compare(900, &first, 30), Ahead(at(1, 30)));
        assert_eq!(promoted.compare(50, &first, 70), Behind);
        assert_eq!(first.compare(1, &log(&[]), 900), Unknown);
    }

    #[test]
    fn copies_without_a_log_are_compared_by_their_generations() {
        let copy = |ids: &[u64], was_interrupted| Ancestry { generations: ids.into(), was_interrupted, ..log(&[]) };
        let (old, crashed, promoted) = (copy(&[5, 0, 3], false), copy(&[5, 0, 3], true), copy(&[7, 5, 3], false));
        for (own, other, expected) in [
            (&old, &old, Same),
            (&old, &crashed, Behind),
            (&crashed, &old, Ahead(at(0, 0))),
            (&crashed, &promoted, Behind),
            (&promoted, &crashed, Ahead(at(0, 0))),
            (&promoted, &copy(&[9, 5, 3], false), Diverged(at(0, 0))),
            (&old, &copy(&[9, 0, 0], false), Relation::Unrelated),
            (&old, &copy(&[], false), Unknown),
        ] {
            assert_eq!(own.compare(0, other, 0), expected, "{own:?} {other:?}");
        }
    }

    #[test]
    fn separate_promotions_with_one_number_have_diverged() {
        let (mut one, mut other) = (log(&[(1, 0), (2, 50)]), log(&[(1, 0), (2, 50)]));
        assert_eq!(one.compare(70, &log(&[(1, 0), (2, 60)]), 90), Diverged(at(1, 50)));
        (one.branches[1].id, other.branches[1].id) = (Some(7), Some(8));
        assert_eq!(one.compare(70, &other, 90), Diverged(at(1, 50)));
    }

    #[test]
    fn two_writers_on_one_branch_have_diverged() {
        let writer = |checksum| Ancestry { origin: Origin::OutsidePrimary, checksum: Some(checksum), ..log(&[(1, 0)]) };
        assert_eq!(writer(1).compare(40, &writer(2), 90), Diverged(at(1, 0)));
        assert_eq!(writer(1).compare(40, &writer(2), 40), Diverged(at(1, 0)));
        assert_eq!(writer(1).compare(40, &writer(1), 40), Same);
        assert_eq!(writer(1).compare(40, &log(&[(1, 0)]), 30), Ahead(at(1, 30)));
        assert_eq!(writer(1).compare(40, &log(&[(1, 0), (2, 40)]), 90), Behind);
    }
}
