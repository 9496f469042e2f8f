//! Writes the files that are sent to the primary's disk, and notes those for which that fails.
//!
//! Without this, a power loss could leave the primary with other content than the standby under the same version. It
//! also makes the next write through a mapping change the file's time, so that it is noticed.
//!
//! **Never call fsync or fdatasync on a file of a running service.** Once such a call has returned a write error, Linux
//! hides that error from every program that opens the file later, as PostgreSQL does for a checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;

use fiemap::{Fiemap, FiemapFlags};
use rustix::fs::{Mode, OFlags, fstatfs, fsync, openat, syncfs};
use rustix::io::Errno;

use crate::engine::content::{FEW_FILES, WRITEBACK_TIME};
use crate::engine::dir::Stat;
use crate::engine::index::short_mix;
use crate::engine::key::Key;
use crate::engine::roots::Access;
use crate::engine::store::Store;
use crate::servers::Server;

/// The most files in `Record::damaged`, which is saved with each change. The first one already ends the service here.
const MAX_DAMAGED: usize = 10_000;
/// The type of btrfs in `statfs`.
const BTRFS: i128 = 0x9123_683e;
/// Linux's access mode 3 permits neither reading nor writing. With write access, closing the file would notify a service
/// that watches its directory of a written file.
const NAMELESS: OFlags = OFlags::TMPFILE.union(OFlags::RWMODE).union(OFlags::CLOEXEC);

/// The end of the message about a changed file that must not replace the standby's.
pub(super) const DAMAGED: &str = "the primary's disk has lost a write to it. Replace it there with a sound file, by mv";

#[derive(Default)]
pub(super) struct Writeback {
    /// The trees whose file systems were synced in this round. `None` if the round has so few files that each is written
    /// alone.
    synced_trees: Option<BTreeSet<Key>>,
    /// The files of short rounds, which are written after the search.
    pub(super) deferred: BTreeSet<Key>,
    /// For each tree with written data that a power loss could still take, one of its directories.
    uncommitted: BTreeMap<Vec<u8>, Key>,
    /// The inodes of `Record::damaged`, and those that are not in the record yet.
    damaged: BTreeSet<u32>,
    found: Vec<u32>,
    /// The data directories of PostgreSQL. It ends after a write error, and its recovery writes every lost page again.
    self_repairing: Vec<Key>,
}

impl Writeback {
    pub(super) fn begin_round(&mut self, names: usize) {
        self.synced_trees = (names > FEW_FILES).then(BTreeSet::new);
    }

    /// Adds the new write errors to the record, and learns of all others. The kernel returns each only once.
    pub(super) fn exchange(&mut self, store: &mut Store) {
        let room = MAX_DAMAGED.saturating_sub(store.record.damaged.len());
        store.record.damaged.extend(self.found.drain(..).take(room));
        self.damaged.clone_from(&store.record.damaged);
        let directories = store.databases.directories(&store.index).into_iter();
        self.self_repairing = directories.filter(|(_, it)| *it == Server::Postgresql).map(|(data, _)| data).collect();
    }

    pub(super) fn is_damaged(&self, inode: u32) -> bool {
        self.damaged.contains(&inode)
    }

    /// Writes a file's data. Returns whether that has shown it to be damaged.
    pub(super) fn write(&mut self, key: &Key, file: &File) -> io::Result<bool> {
        Ok(self.write_with(key, file, &Stat::of(file)?))
    }

    /// The same for a caller that has just read the file's status.
    pub(super) fn write_with(&mut self, key: &Key, file: &File, stat: &Stat) -> bool {
        let tree = key.in_tree().0;
        let is_recent = stat.age() < WRITEBACK_TIME;
        if is_recent {
            self.uncommitted.insert(tree.to_vec(), key.parent());
            // This is only a quicker way to write many files. It leaves the error of each file in place.
            if self.synced_trees.as_mut().is_some_and(|synced| synced.insert(Key::default().join(tree))) {
                let _ = syncfs(file);
            }
        }
        // FIEMAP writes the data and returns an error, also an earlier one, without marking it as seen by a program.
        match Fiemap::with_flags(file, FiemapFlags::SYNC).next().transpose().map_err(|it| Errno::from_io_error(&it)) {
            Err(Some(Errno::OPNOTSUPP | Errno::NOTTY)) if is_recent => _ = syncfs(file),
            Err(Some(Errno::IO | Errno::NOSPC | Errno::DQUOT))
                if !self.self_repairing.iter().any(|data| key.is_within(data)) =>
            {
                let inode = short_mix(&[stat.inode()]);
                self.damaged.insert(inode);
                self.found.push(inode);
                return true;
            }
            _ => {}
        }
        false
    }

    /// Writes the deferred files, and makes all written data durable. Returns the files that have turned out damaged.
    pub(super) fn finish(&mut self, access: &mut Access) -> Vec<Key> {
        let mut deferred = std::mem::take(&mut self.deferred);
        self.begin_round(deferred.len());
        // A file that is gone belongs to the next moment.
        deferred.retain(|key| {
            matches!(access.locate(key).and_then(|(dir, name)| self.write(key, &dir.read(name)?)), Ok(true))
        });
        for key in std::mem::take(&mut self.uncommitted).into_values() {
            // The sync of a new, nameless file commits the file system's journal, and flushes the disk's cache. Errors
            // are ignored: if the disk is full or fails, the standby needs the files all the more.
            let Ok(dir) = access.directory(&key) else { continue };
            let Ok(file) = openat(dir, ".", NAMELESS, Mode::empty()) else { continue };
            // btrfs would log that file alone.
            let is_btrfs = fstatfs(&file).is_ok_and(|disk| i128::from(disk.f_type) == BTRFS);
            let _ = if is_btrfs { syncfs(file) } else { fsync(file) };
        }
        deferred.into_iter().collect()
    }
}
