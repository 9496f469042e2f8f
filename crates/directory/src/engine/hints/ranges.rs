//! Sets of byte ranges, and the places of a file on its disk. No I/O.

use std::collections::BTreeMap;
use std::ops::Range;

/// Ranges that neither overlap nor touch: the end of each by its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::engine) struct Ranges(BTreeMap<u64, u64>);

impl Ranges {
    pub(in crate::engine) fn all() -> Self {
        Self([(0, u64::MAX)].into())
    }

    pub(in crate::engine) fn add(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }
        while let Some((&first, &last)) = self.0.range(..=end).next_back()
            && last >= start
        {
            self.0.remove(&first);
            (start, end) = (start.min(first), end.max(last));
        }
        self.0.insert(start, end);
    }

    pub(in crate::engine) fn overlaps(&self, range: &Range<u64>) -> bool {
        self.0.range(..range.end).next_back().is_some_and(|(_, end)| *end > range.start)
    }

    pub(in crate::engine) fn covers(&self, range: &Range<u64>) -> bool {
        self.0.range(..=range.start).next_back().is_some_and(|(_, end)| *end >= range.end)
    }

    pub(in crate::engine) fn iter(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }
}

impl Extend<Range<u64>> for Ranges {
    fn extend<I: IntoIterator<Item = Range<u64>>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|range| self.add(range));
    }
}

/// A range of a file that has data, and the offset on the disk at which that begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) range: Range<u64>,
    pub(super) disk: u64,
}

impl Extent {
    const fn disk_end(&self) -> u64 {
        self.disk.saturating_add(self.range.end - self.range.start)
    }
}

/// The places of a file's data on the disk.
#[derive(Default)]
pub(super) struct Extents {
    by_offset: Vec<Extent>,
    /// In the order of the disk, each with the highest end so far. Extents can overlap there after a deduplication.
    by_disk: Vec<(Extent, u64)>,
}

impl Extents {
    /// Takes the extents that the file has now, in the order of their offsets. Returns the ranges that have moved, have
    /// become holes, or were holes.
    pub(super) fn replace(&mut self, new: Vec<Extent>) -> Ranges {
        let mut moved = Ranges::default();
        if new == self.by_offset {
            return moved;
        }
        let mut edges: Vec<u64> =
            new.iter().chain(&self.by_offset).flat_map(|it| [it.range.start, it.range.end]).collect();
        edges.sort();
        let place = |all: &[Extent], at: u64| {
            let found = all.get(all.partition_point(|it| it.range.end <= at))?;
            found.range.contains(&at).then(|| found.disk.wrapping_sub(found.range.start))
        };
        for &[start, end] in edges.array_windows() {
            if start < end && place(&new, start) != place(&self.by_offset, start) {
                moved.add(start..end);
            }
        }
        self.by_disk = new.iter().map(|extent| (extent.clone(), 0)).collect();
        self.by_disk.sort_by_key(|(extent, _)| extent.disk);
        let mut highest = 0;
        for (extent, end) in &mut self.by_disk {
            highest = extent.disk_end().max(highest);
            *end = highest;
        }
        self.by_offset = new;
        moved
    }

    /// The parts of this range of the file that have no place on the disk. Some may be empty.
    pub(super) fn holes(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let later = self.by_offset.iter().skip(self.by_offset.partition_point(|it| it.range.end <= range.start));
        let (mut holes, mut start) = (Vec::new(), range.start);
        for extent in later.take_while(|it| it.range.start < range.end) {
            holes.push(start..extent.range.start);
            start = extent.range.end;
        }
        holes.push(start..range.end);
        holes
    }

    /// The ranges of the file that lie in this range of the disk. Some may be empty.
    pub(super) fn within(&self, written: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let later = self.by_disk.iter().skip(self.by_disk.partition_point(|(_, end)| *end <= written.start));
        later.take_while(|(extent, _)| extent.disk < written.end).map(|(extent, _)| {
            let offset = |at: u64| extent.range.start + (at.clamp(extent.disk, extent.disk_end()) - extent.disk);
            offset(written.start)..offset(written.end)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::index::mix;

    const SIZE: u64 = 40;

    /// A random file: for each byte its place on the disk, and the same as extents.
    fn file(seed: u64) -> (Vec<Option<u64>>, Vec<Extent>) {
        let (mut places, mut extents) = (Vec::from_iter((0..SIZE).map(|_| None)), Vec::new());
        for start in (0..SIZE).step_by(5).filter(|start| !mix(&[seed, *start]).is_multiple_of(4)) {
            let (end, disk) = (start + 1 + mix(&[seed, start, 1]) % 5, start * (mix(&[seed, start, 2]) % 2) + seed % 2);
            (start..end).for_each(|at| places[usize::try_from(at).unwrap()] = Some(disk + at - start));
            extents.push(Extent { range: start..end, disk });
        }
        (places, extents)
    }

    #[test]
    fn moved_and_written_ranges_match_a_comparison_of_each_byte() {
        let (mut extents, mut old) = (Extents::default(), Vec::from_iter((0..SIZE).map(|_| None)));
        for seed in 0..500 {
            let (places, new) = file(seed);
            let (moved, start, mut hit) = (extents.replace(new), mix(&[seed]) % SIZE, Ranges::default());
            let written = start..start + 1 + seed % 7;
            hit.extend(extents.within(&written));
            for ((at, place), before) in (0..).zip(&places).zip(&old) {
                assert_eq!(moved.overlaps(&(at..at + 1)), place != before, "{seed} {at}");
                assert_eq!(hit.covers(&(at..at + 1)), place.is_some_and(|it| written.contains(&it)), "{seed} {at}");
                let is_hole = extents.holes(written.clone()).iter().any(|hole| hole.contains(&at));
                assert_eq!(is_hole, place.is_none() && written.contains(&at), "{seed} {at}");
            }
            old = places;
        }
    }
}
