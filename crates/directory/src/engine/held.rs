//! The hashes of a standby's tracked files. They outlast a connection and a planned move, so that neither node must read
//! those files whole afterwards.

use std::io::{self, Write as _};

use super::blocks::{Cache, Hashes};
use super::dir::Stat;
use super::hints::Hints;
use super::index::{Entry, State, Version};
use super::key::Key;
use super::random;
use super::roots::Access;
use super::store::{Cause, Store};
use super::verify::{Subject, Verifier};

/// The content that some hashes describe.
pub(super) struct Held {
    pub(super) key: Key,
    pub(super) version: Version,
    /// The [`Entry::stamp`] with which the tree's file has this content. `None` while the content is only staged.
    pub(super) stamp: Option<u32>,
}

pub(super) struct HeldHashes {
    /// The seed of the hashes. Standbys take it from their primary, and keep it when they are promoted.
    pub(super) seed: u64,
    pub(super) cache: Cache<Held>,
    verifier: Verifier,
}

impl Default for HeldHashes {
    fn default() -> Self {
        Self { seed: random(), cache: Cache::for_tracked_files(), verifier: Verifier::default() }
    }
}

impl HeldHashes {
    /// Takes the hashes of the tree's file `key`, if they have the seed and the block size of `wanted`.
    pub(super) fn take_installed(&mut self, key: &Key, entry: &Entry, wanted: &Hashes) -> Option<Hashes> {
        let (id, ..) = self.cache.iter().find(|(_, _, held)| held.stamp == Some(entry.stamp) && held.key == *key)?;
        let (hashes, _) = self.cache.take(id)?;
        (entry.state == State::Clean && hashes.is_comparable_with(wanted)).then_some(hashes)
    }

    /// Call this when the staged contents with these IDs have been installed. The standby tracks such files too, because
    /// after a promotion, the service could write before a trace has started.
    pub(super) fn note_installed(&mut self, ids: impl Iterator<Item = u64>, hints: &Hints, store: &mut Store) {
        let mut access = store.access();
        for id in ids {
            let Some((hashes, held)) = self.cache.take(id) else { continue };
            let stamp = store.index.present(&held.key).filter(|it| it.version == held.version).map(|it| it.stamp);
            if let Some(stamp) = stamp
                && let Ok(file) = access.locate(&held.key).and_then(|(dir, name)| dir.read(name))
                && Stat::of(&file).is_ok_and(|stat| hints.track(&mut access, &held.key, &file, &stat))
            {
                hints.note_content(&file, stamp, hashes.digest());
            }
            self.cache.put(id, hashes, Held { stamp, ..held });
        }
        let entries = self.cache.iter().filter_map(|(_, _, held)| store.index.present(&held.key));
        store.record.tracked = entries.map(|entry| entry.inode).collect();
    }

    /// Continues the slow comparison. Returns an installed file that no longer has the content of its hashes.
    pub(super) fn verify(&mut self, access: &mut Access) -> Option<Key> {
        let installed = || self.cache.iter().filter(|(_, _, held)| held.stamp.is_some());
        let files =
            installed().map(|(id, hashes, held)| (id, Subject { key: &held.key, version: held.version, hashes }));
        self.verifier.turn(access, &files.collect(), &mut |id, _, file, _| {
            let stamp = Stat::of(file).ok().map(|stat| stat.stamp());
            !installed().any(|(other, _, held)| other == id && held.stamp == stamp)
        })
    }
}

/// Makes a standby set a damaged file aside, and fetch it again. Until then, it is not promoted. If this node was the
/// primary before, the cause may be a missed hint, and the file may have a write that the present primary lacks.
pub(super) fn refetch(store: &mut Store, key: &Key) -> io::Result<()> {
    let path = store.roots.show(key);
    let _ = writeln!(
        io::stderr(),
        "{path} no longer has the content that was copied, so it is set aside and copied again. If this host was the \
         primary before, the present one may lack a write. Otherwise check this host's disk"
    );
    if let Some(entry) = store.examine(&mut store.access(), key, Cause::default())? {
        store.set(key, Some(Entry { state: State::Changed, ..entry }));
        store.local.add(key, None);
    }
    store.record.missed_hint = store.record.offset.max(1);
    store.record.mark_partial();
    store.save()
}
