//! Postpones the changes of PostgreSQL's tables and indexes until the next checkpoint.
//!
//! The server syncs those files only for a checkpoint, which it ends by writing its control file. A power loss can drop
//! any write since then, and the recovery repeats them from the WAL. A file therefore need not hold still: one reading
//! that began after the last change of the control file is enough, as in a base backup.

use std::collections::{BTreeMap, BTreeSet};

use hastmon_sys::proc;

use crate::engine::databases::read_control;
use crate::engine::index::Version;
use crate::engine::key::Key;
use crate::engine::store::Store;
use crate::servers::{self, CONTROL_FILE};

/// Changed names, each with the version and the inode that it had before.
type Changes = BTreeMap<Key, Option<(Version, u32)>>;

#[derive(Default)]
pub(super) struct Relations {
    /// The files that were queued since the last checkpoint, each with its inode.
    read: BTreeMap<Key, u32>,
    /// The later changes of those files.
    waiting: Changes,
    /// For each control file, whether the recovery would repeat all writes.
    replays: BTreeMap<Key, bool>,
    /// The data directories whose servers run. A backup has the same files, but no checkpoint ever follows.
    running: BTreeSet<Key>,
}

impl Relations {
    /// Whether the standby lacks a change that has a version.
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Call this if a queued file could not be read.
    pub(super) fn forget(&mut self, key: &Key) {
        self.read.remove(key);
    }

    /// Takes the names that can wait out of `changed` and `again`. After a checkpoint, it adds all that have waited.
    /// The caller must read the names that are left.
    ///
    /// `may_wait` must be false unless every change so far is in the index, and no planned move has asked for all files.
    pub(super) fn select(&mut self, store: &Store, changed: &mut Changes, again: &mut BTreeSet<Key>, may_wait: bool) {
        let alive = store.databases.checkpointers.iter().filter(|(_, it)| matches!(proc::stat(it), Ok(Some(_))));
        let running = alive.map(|(data, _)| data.clone()).collect();
        let has_checkpoint = changed.keys().chain(again.iter()).any(|key| key.split().1 == CONTROL_FILE);
        if !may_wait || has_checkpoint || running != self.running {
            changed.append(&mut std::mem::replace(self, Self { running, ..Self::default() }).waiting);
        }
        if !may_wait {
            return;
        }
        for (key, old) in std::mem::take(changed) {
            // The standby has the version from before the first change that has waited.
            let old = self.waiting.remove(&key).unwrap_or(old);
            if let Some(entry) = store.index.present(&key)
                && self.is_replayed(store, &key)
                && self.read.insert(key.clone(), entry.inode) == Some(entry.inode)
            {
                again.remove(&key);
                self.waiting.insert(key, old);
            } else {
                changed.insert(key, old);
            }
        }
    }

    /// Whether this is the file `base/DATABASE/RELATION` of a server whose recovery repeats all writes to it.
    fn is_replayed(&mut self, store: &Store, key: &Key) -> bool {
        if !servers::is_relation(key.split().1) {
            return false;
        }
        let base = key.parent().parent();
        let control = base.parent().join(b"global").join(CONTROL_FILE);
        if base.is_root() || base.split().1 != b"base" || !self.running.contains(&base.parent()) {
            return false;
        }
        let read = |control: &Key| read_control(&mut store.access(), control).is_some_and(|it| it.replays_all_writes());
        *self.replays.entry(control).or_insert_with_key(read)
    }
}
