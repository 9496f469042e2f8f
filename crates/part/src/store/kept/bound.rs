//! Decides which kept data must go, so that it never fills the disk. No I/O.
#![expect(missing_docs, reason = "a comment on each field would only repeat its name")]

use std::time::Duration;

use rustix::fs::StatVfs;

/// The number of redundant entries. They only serve to examine the last few failovers.
const MAX_REDUNDANT: usize = 3;
/// The number of all entries. `status` lists each one.
const MAX_ENTRIES: usize = 16;
/// Redundant data is removed at this age, which leaves time to examine an incident after a long weekend.
const MAX_REDUNDANT_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The reserve of free space is the file system's size divided by this. Monitoring usually warns at that point.
const RESERVE_DIVISOR: u64 = 10;
/// The largest reserve. A server does not write a quarter of this between two surveys.
const MAX_RESERVE: u64 = 8 << 30;
/// Valuable data smaller than the reserve divided by this is never removed for space, because that would not save the
/// disk. All such entries together take at most a quarter of the reserve.
const NEGLIGIBLE_DIVISOR: u64 = 4 * MAX_ENTRIES as u64;
/// Within the reserve, a new entry may take the usable space divided by this. The rest is for the server.
const SHARE_DIVISOR: u64 = 4;

/// The order in which entries are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// Goes when less than the reserve is free.
    Redundant,
    /// Goes when less than half of the reserve is free.
    MaybeUnique,
    /// The node has no other usable data. Goes when less than a quarter of the reserve is free.
    Unfinished,
}

/// One directory of kept data.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    pub rank: Rank,
    pub bytes: u64,
    pub age: Duration,
}

/// The bytes of a file system. The default stands for an unknown size, which gives no room and removes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    pub size: u64,
    pub free: u64,
}

impl From<&StatVfs> for Disk {
    fn from(found: &StatVfs) -> Self {
        Self {
            size: found.f_blocks.saturating_mul(found.f_frsize),
            free: found.f_bavail.saturating_mul(found.f_frsize),
        }
    }
}

impl Disk {
    fn reserve(self) -> u64 {
        (self.size / RESERVE_DIVISOR).min(MAX_RESERVE)
    }
}

/// The limit that an entry exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Age,
    Number,
    Space,
}

/// Whether `bytes` more leave the reserve free.
pub fn leaves_reserve(disk: Disk, bytes: u64) -> bool {
    disk.free >= bytes.saturating_add(disk.reserve())
}

/// Whether an entry of this size fits, if necessary without the redundant ones. A small entry may use the reserve, so
/// that a failover needs no operator, but only if [`next_removal`] would let it stay.
pub fn has_room(entries: &[Facts], disk: Disk, bytes: u64) -> bool {
    let redundant = entries.iter().filter(|entry| entry.rank == Rank::Redundant);
    let free = redundant.fold(disk.free, |free, entry| free.saturating_add(entry.bytes));
    let removed_below = if bytes < disk.reserve() / NEGLIGIBLE_DIVISOR { 0 } else { disk.reserve() / 2 };
    leaves_reserve(Disk { free, ..disk }, bytes) || bytes < free.saturating_sub(removed_below) / SHARE_DIVISOR
}

/// The index of the entry to remove next. `entries` has the oldest first. Only redundant entries make way for the
/// `planned` bytes, which are not written yet.
pub fn next_removal(entries: &[Facts], disk: Disk, planned: u64) -> Option<(usize, Limit)> {
    let ranked = |rank| entries.iter().enumerate().filter(move |(_, entry)| entry.rank == rank);
    // The first attempt at a rebuild has set the original data aside, so later attempts go before it.
    let order = || ranked(Rank::Redundant).chain(ranked(Rank::MaybeUnique)).chain(ranked(Rank::Unfinished).rev());
    let reserve = disk.reserve();
    let needs_space = |entry: &Facts| match entry.rank {
        Rank::Redundant => disk.free.saturating_sub(planned) < reserve,
        _ if entry.bytes < reserve / NEGLIGIBLE_DIVISOR => false,
        Rank::MaybeUnique => disk.free < reserve / 2,
        Rank::Unfinished => disk.free < reserve / 4,
    };
    if let Some((index, _)) = ranked(Rank::Redundant).find(|(_, entry)| entry.age > MAX_REDUNDANT_AGE) {
        return Some((index, Limit::Age));
    }
    if entries.len() > MAX_ENTRIES || ranked(Rank::Redundant).count() > MAX_REDUNDANT {
        // The smallest goes first: the WAL of many failovers must not push out a whole database. The newest entry may
        // be small only because it is still being filled.
        let value = |entry: &Facts| (entry.rank, if entry.rank == Rank::MaybeUnique { entry.bytes } else { 0 });
        let complete = order().filter(|(index, entry)| entry.rank != Rank::Unfinished || index + 1 < entries.len());
        return complete.min_by_key(|(_, entry)| value(entry)).map(|(index, _)| (index, Limit::Number));
    }
    order().find(|(_, entry)| needs_space(entry)).map(|(index, _)| (index, Limit::Space))
}

#[cfg(test)]
mod tests {
    use super::Rank::{MaybeUnique, Redundant, Unfinished};
    use super::*;

    fn entry(rank: Rank) -> Facts {
        Facts { rank, bytes: 500, age: Duration::ZERO }
    }

    /// A disk with a reserve of 1000.
    fn disk(free: u64) -> Disk {
        Disk { size: 10_000, free }
    }

    #[test]
    fn growing_database_displaces_the_least_valuable_data_first() {
        let mut entries = [Unfinished, MaybeUnique, Redundant].map(entry).to_vec();
        for limit in [1000, 500, 250] {
            assert_eq!(next_removal(&entries, disk(limit), 0), None);
            for free in [limit - 1, 0] {
                assert_eq!(next_removal(&entries, disk(free), 0), Some((entries.len() - 1, Limit::Space)));
            }
            entries.pop();
        }
    }

    #[test]
    fn only_redundant_data_expires_or_makes_way_for_new_data() {
        for rank in [Redundant, MaybeUnique, Unfinished] {
            let old = Facts { age: MAX_REDUNDANT_AGE * 2, ..entry(rank) };
            assert_eq!(next_removal(&[old], disk(5000), 0).is_some(), rank == Redundant);
            assert_eq!(next_removal(&[entry(rank)], disk(5000), 5000).is_some(), rank == Redundant);
            assert_eq!(has_room(&[entry(rank)], disk(5000), 4500), rank == Redundant);
        }
        assert!(has_room(&[], disk(5000), 4000) && !has_room(&[], disk(5000), 4001));
    }

    #[test]
    fn small_entry_may_use_the_reserve_and_then_stays() {
        for (free, bytes, fits) in
            [(900, 99, true), (900, 100, false), (99, 14, true), (99, 15, false), (40, 14, false)]
        {
            assert_eq!((has_room(&[], disk(free), bytes), leaves_reserve(disk(free), bytes)), (fits, false));
            assert!(!fits || next_removal(&[Facts { bytes, ..entry(MaybeUnique) }], disk(free - bytes), 0).is_none());
        }
    }

    #[test]
    fn number_is_limited_and_the_original_database_stays() {
        for (rank, most, goes) in [(Redundant, 3, 0), (MaybeUnique, 16, 1), (Unfinished, 16, 15)] {
            let mut entries = vec![entry(rank); most];
            entries[0].bytes *= 2;
            assert_eq!(next_removal(&entries, disk(5000), 0), None);
            entries.push(entry(rank));
            assert_eq!(next_removal(&entries, disk(5000), 0), Some((goes, Limit::Number)));
        }
    }

    #[test]
    fn data_stays_if_removing_it_is_not_known_to_help() {
        assert_eq!(next_removal(&[Facts { bytes: 10, ..entry(MaybeUnique) }], disk(0), 0), None);
        assert_eq!(next_removal(&[Redundant, MaybeUnique].map(entry), Disk::default(), 1), None);
        assert!(!has_room(&[], Disk::default(), 1));
    }
}
