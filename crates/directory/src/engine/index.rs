//! The list of a node's files. An entry takes 32 bytes besides its name, so that a million files fit in memory. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::key::Key;

/// The low bits of a version change with every change of a file. The high bits stay if only the owner, mode, times or
/// attributes have changed, and so identify the content.
const ATTRIBUTE_BITS: u64 = 0xff_ffff;

/// A hash of numbers (SplitMix64). Its results are stored, so it must not change.
pub(super) fn mix(numbers: &[u64]) -> u64 {
    let mut hash = 0_u64;
    for number in numbers {
        hash = (hash ^ number).wrapping_add(0x9e37_79b9_7f4a_7c15);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^= hash >> 31;
    }
    hash
}

pub(super) fn short_mix(numbers: &[u64]) -> u32 {
    u32::try_from(mix(numbers) >> 32).unwrap_or_default()
}

/// The term that one file adds to [`Index::checksum`]. Its results are stored, so it must not change.
pub(super) fn checksum_of(key: &Key, shape: u32) -> u64 {
    xxh3_64_with_seed(key.bytes(), shape.into())
}

/// Identifies one state of a file on all nodes. The hard links of a file share it. The default is no version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version(pub(super) u64);

impl Version {
    /// The bits that identify the content.
    pub(super) const fn content(self) -> u64 {
        self.0 & !ATTRIBUTE_BITS
    }

    pub(super) const fn has_content_of(self, other: Self) -> bool {
        self.content() == other.content()
    }

    /// A version with the same content that equals no version of the primary.
    pub(super) const fn with_other_attributes(self) -> Self {
        Self(self.0 ^ 1)
    }

    pub(super) const fn with_content_of(self, other: Self) -> Self {
        Self((self.0 & ATTRIBUTE_BITS) | (other.0 & !ATTRIBUTE_BITS))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Directory,
    File,
    /// A SQLite database. Its `-shm` file has no entry.
    Database,
    /// A symbolic link, FIFO or device.
    Special,
}

/// How the file on this node's disk relates to the version in its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    /// The file has the content and attributes of that version.
    Clean,
    /// The file has that version, but the present primary may never have had it.
    Unsent,
    /// The file's change time or inode number differs from that version's, but its size and time of modification are
    /// the same.
    Touched,
    /// The file was created or changed here.
    Changed,
    /// The file was deleted here.
    Missing,
}

/// The index's knowledge of one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) version: Version,
    /// The offset at which the writer made that version.
    pub(super) offset: u64,
    /// A hash of the inode number.
    pub(super) inode: u32,
    /// A hash of the size and the time of modification.
    pub(super) shape: u32,
    /// A hash of the inode number, size, times, owner, mode and number of names. It includes the change time, which no
    /// user can set.
    pub(super) stamp: u32,
    pub(super) kind: Kind,
    pub(super) state: State,
    /// The file has several names.
    pub(super) is_linked: bool,
    /// The program that wrote the file had closed it when it got its version, so it is not half-written.
    pub(super) is_closed: bool,
}

impl Entry {
    /// A file that was created on a standby, or while the service was stopped, has no version.
    pub(super) fn has_version(&self) -> bool {
        self.version != Version::default()
    }
}

/// The numbers of a tree's files that exist, and that were deleted on this node. Directories are not counted.
#[derive(Clone, Copy, Default)]
pub(super) struct Count {
    pub(super) present: u64,
    pub(super) missing: u64,
}

#[derive(Default)]
pub(super) struct Index {
    directories: BTreeMap<Key, BTreeMap<Box<[u8]>, Entry>>,
    counts: BTreeMap<Vec<u8>, Count>,
}

impl Index {
    pub(super) fn get(&self, key: &Key) -> Option<Entry> {
        let (parent, name) = key.split();
        self.directories.get(parent)?.get(name).copied()
    }

    /// The entry, unless the file is missing.
    pub(super) fn present(&self, key: &Key) -> Option<Entry> {
        self.get(key).filter(|entry| entry.state != State::Missing)
    }

    pub(super) fn is(&self, key: &Key, kind: Kind) -> bool {
        self.present(key).is_some_and(|entry| entry.kind == kind)
    }

    /// Stores or removes an entry, and updates the counts of its tree.
    pub(super) fn set(&mut self, key: &Key, new: Option<Entry>) {
        let (parent, name) = key.split();
        let names = self.directories.entry(key.parent()).or_default();
        let old = match new {
            Some(entry) => names.insert(name.into(), entry),
            None => names.remove(name),
        };
        if names.is_empty() {
            self.directories.remove(parent);
        }
        let count = self.counts.entry(key.in_tree().0.to_vec()).or_default();
        for (entry, step) in [(old, -1), (new, 1)] {
            if let Some(entry) = entry.filter(|entry| entry.kind != Kind::Directory) {
                let number = if entry.state == State::Missing { &mut count.missing } else { &mut count.present };
                *number = number.saturating_add_signed(step);
            }
        }
    }

    pub(super) fn count(&self, tree: &Key) -> Count {
        self.counts.get(tree.bytes()).copied().unwrap_or_default()
    }

    pub(super) fn files(&self) -> u64 {
        self.counts.values().map(|count| count.present).sum()
    }

    pub(super) fn children(&self, directory: &Key) -> impl Iterator<Item = (&[u8], &Entry)> {
        self.directories.get(directory).into_iter().flatten().map(|(name, entry)| (&**name, entry))
    }

    /// The entries after `cursor` that pass a test. Each directory comes before its content.
    pub(super) fn after<'a>(
        &'a self,
        cursor: Option<&'a Key>,
        test: &'a dyn Fn(&Entry) -> bool,
    ) -> impl Iterator<Item = (Key, Entry)> + 'a {
        let (first, name) = cursor.map(Key::split).unwrap_or_default();
        self.directories.range::<[u8], _>((Included(first), Unbounded)).flat_map(move |(directory, names)| {
            let from = if directory.bytes() == first { Excluded(name) } else { Unbounded };
            let passed = names.range::<[u8], _>((from, Unbounded)).filter(move |(_, entry)| test(entry));
            passed.map(|(name, entry)| (directory.join(name), *entry))
        })
    }

    /// The entries below a directory. Each directory comes before its content.
    pub(super) fn below<'a>(&'a self, top: &'a Key) -> impl Iterator<Item = (Key, Entry)> + 'a {
        let deeper = self.directories.range(top.with_suffix("/")..).take_while(|(key, _)| key.is_within(top));
        let all = self.directories.get_key_value(top).into_iter().chain(deeper);
        all.flat_map(|(directory, names)| names.iter().map(|(name, entry)| (directory.join(name), *entry)))
    }

    /// A hash of the names, sizes and times of all files that are not `replaced`. Directories count only if they are
    /// among those names, because no file can replace them.
    pub(super) fn checksum(&self, replaced: &BTreeSet<Key>) -> u64 {
        let present = self.after(None, &|entry| entry.state != State::Missing);
        let counted = present.filter(|(key, entry)| (entry.kind == Kind::Directory) == replaced.contains(key));
        counted.fold(0, |sum, (key, entry)| sum.wrapping_add(checksum_of(&key, entry.shape)))
    }

    /// A hash of the versions of a file, or of all files below a directory. `None` unless all of them are clean.
    pub(super) fn digest(&self, top: &Key) -> Option<u64> {
        let all = self.below(top).map(|(_, entry)| entry).chain([self.present(top)?]);
        all.filter(|entry| entry.kind != Kind::Directory)
            .try_fold(0_u64, |sum, entry| (entry.state == State::Clean).then(|| sum.wrapping_add(entry.version.0)))
    }
}
