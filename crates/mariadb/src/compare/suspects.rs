//! Decides from repeated readings of a range whether its rows differ between the copies. Does no I/O.
//!
//! The replica reads after it has applied all that the primary had read, and may be further by then. A row that clients
//! have changed in between makes its group unequal once. A row that differs makes it unequal by the same amount every time.

use std::collections::{BTreeMap, BTreeSet};

use super::digest::Digest;

/// Only these first readings add suspects. A changed row can hide a differing one in some of them.
const OPENING_READINGS: u32 = 2;
/// A suspect is dropped after this many readings in a row with another amount. Each change replaces the whole row.
const MAX_MISSES: u32 = 3;
/// A difference is likely after this many sightings, and certain after that many. A row that alternates between two
/// values looks equal in at least every other reading.
const LIKELY_SIGHTINGS: u32 = 6;
const CERTAIN_SIGHTINGS: u32 = 16;
/// A certain difference has also been seen with this many values of the test commits' row. A commit that still waits for
/// its acknowledgement is visible only on the replica, but then holds up all later commits.
const CERTAIN_PROOFS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Equal,
    Open,
    Likely,
    Different,
}

#[derive(Default)]
struct Suspect {
    sightings: u32,
    misses: u32,
    proofs: BTreeSet<u64>,
}

impl Suspect {
    fn verdict(&self, is_doubt_enough: bool) -> Verdict {
        if self.sightings >= CERTAIN_SIGHTINGS && (is_doubt_enough || self.proofs.len() >= CERTAIN_PROOFS) {
            Verdict::Different
        } else if self.sightings >= LIKELY_SIGHTINGS {
            Verdict::Likely
        } else {
            Verdict::Open
        }
    }
}

#[derive(Default)]
pub(super) struct Suspects {
    /// No test commits are needed. A primary makes none while its only standby is kept from joining.
    is_doubt_enough: bool,
    readings: u32,
    /// The groups that were equal in any reading.
    cleared: BTreeSet<u64>,
    /// By group and amount.
    open: BTreeMap<(u64, u64), Suspect>,
}

impl Suspects {
    pub(super) fn new(is_doubt_enough: bool) -> Self {
        Self { is_doubt_enough, ..Self::default() }
    }

    pub(super) fn add(&mut self, primary: &Digest, own: &Digest) -> Verdict {
        let sum = |digest: &Digest, group| digest.sums.get(&group).copied().unwrap_or_default();
        let amount = |group| sum(primary, group).wrapping_sub(sum(own, group));
        self.readings += 1;
        if self.readings <= OPENING_READINGS {
            for &group in primary.sums.keys().chain(own.sums.keys()) {
                if amount(group) == 0 {
                    self.cleared.insert(group);
                } else if !self.cleared.contains(&group) {
                    self.open.entry((group, amount(group))).or_default();
                }
            }
        }
        self.open.retain(|&(group, suspected), suspect| {
            if amount(group) == suspected {
                (suspect.sightings, suspect.misses) = (suspect.sightings + 1, 0);
                suspect.proofs.insert(primary.proof);
            } else {
                suspect.misses += 1;
            }
            amount(group) != 0 && suspect.misses < MAX_MISSES
        });
        self.open.values().map(|suspect| suspect.verdict(self.is_doubt_enough)).max().unwrap_or(Verdict::Equal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The final verdict on one group, from the primary's proof and the two sums in each reading.
    fn judge(reading: impl Fn(u64) -> (u64, u64, u64)) -> Verdict {
        let (mut suspects, mut verdict) = (Suspects::default(), Verdict::Open);
        for (proof, theirs, own) in (0..100).map(reading) {
            let digest = |sum| Digest { sums: [(7, sum)].into(), proof, ..Digest::default() };
            verdict = suspects.add(&digest(theirs), &digest(own));
            if matches!(verdict, Verdict::Equal | Verdict::Different) {
                break;
            }
        }
        verdict
    }

    #[test]
    fn lasting_difference_is_found_beside_changing_rows() {
        assert_eq!(judge(|round| (round / 10, 5, 9)), Verdict::Different);
        assert_eq!(
            judge(|round| (round / 10, 5 + round, 9 + round + u64::from(round % 3 == 0) * round)),
            Verdict::Different
        );
    }

    #[test]
    fn changing_rows_and_waiting_commits_are_no_difference() {
        assert_eq!(judge(|round| (round, round * round, 0)), Verdict::Equal);
        assert_eq!(judge(|round| (round, round + 1, (round + 2) * (round + 2))), Verdict::Equal);
        assert_eq!(judge(|round| (round, 5, if round == 9 { 5 } else { 9 })), Verdict::Equal);
        assert_eq!(judge(|round| (u64::from(round > 2), 5, 9)), Verdict::Likely);
    }
}
