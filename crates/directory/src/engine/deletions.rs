//! Remembers the names that this node has deleted as the primary, so that `replica recover` does not bring them back.
//!
//! The file is a sequence of records of two 64-bit numbers: the hash of a name, and the generation of a term. The lowest
//! bit of the hash is set if the record cancels an earlier deletion.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use hastmon_sys::files;
use rustix::fs::OFlags;
use xxhash_rust::xxh3::xxh3_64;

use super::dir::if_present;
use super::key::Key;

/// At this size, which is a million names, the file is renamed to `deletions.previous` and a new one begins. At least
/// that many names are therefore remembered.
const MAX_BYTES: u64 = 16 << 20;
const RECORD_BYTES: u64 = 16;
/// The last deleted names, up to this many, are not written a second time. Journals and lock files are deleted all the
/// time, and would fill the file.
const MAX_RECENT: usize = 4096;
const CANCELS: u64 = 1;

fn hash_of(key: &Key) -> u64 {
    xxh3_64(key.bytes()) & !CANCELS
}

/// The last record about a name. The number is the generation of the term in which it happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Deleted(u64),
    /// The name had a file in this term, which was then set aside. The generation is 0 if the term is not known.
    Cancelled(u64),
}

impl Event {
    pub(super) const fn deleted_in(self) -> Option<u64> {
        if let Self::Deleted(generation) = self { Some(generation) } else { None }
    }
}

#[derive(Clone)]
pub(super) struct Deletions {
    path: PathBuf,
    unsaved: Vec<u8>,
    /// The hashes of the last deleted names, each with its generation.
    recent: BTreeMap<u64, u64>,
}

impl Deletions {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join("deletions"), unsaved: Vec::new(), recent: BTreeMap::new() }
    }

    fn previous(&self) -> PathBuf {
        self.path.with_extension("previous")
    }

    fn push(&mut self, hash: u64, generation: u64) {
        if (self.unsaved.len() as u64) < MAX_BYTES {
            self.unsaved.extend([hash, generation].map(u64::to_le_bytes).as_flattened());
        }
    }

    pub(super) fn add(&mut self, key: &Key, generation: u64) {
        if self.recent.len() >= MAX_RECENT {
            self.recent.clear();
        }
        if self.recent.insert(hash_of(key), generation) != Some(generation) {
            self.push(hash_of(key), generation);
        }
    }

    /// Cancels the recorded deletions of a name whose file is being set aside, or may have been lost on a standby. They
    /// concerned older files of that name, and must not keep `replica recover` from bringing this one back.
    pub(super) fn cancel(&mut self, key: &Key, generation: u64) {
        self.recent.remove(&hash_of(key));
        self.push(hash_of(key) | CANCELS, generation);
    }

    /// Makes the new names durable. After an error, the next call tries again.
    pub(super) fn save(&mut self) -> io::Result<()> {
        if self.unsaved.is_empty() {
            return Ok(());
        }
        let mut file = files::open(&self.path, OFlags::WRONLY | OFlags::CREATE | OFlags::APPEND)?;
        let length = file.metadata()?.len();
        // A power loss or a full disk may have left a part of a record.
        let torn = length % RECORD_BYTES;
        if torn > 0 {
            file.set_len(length - torn)?;
        }
        file.write_all(&self.unsaved)?;
        file.sync_data()?;
        self.unsaved = Vec::new();
        if length >= MAX_BYTES {
            fs::rename(&self.path, self.previous())?;
        }
        if length == 0 { files::sync_directory(&self.path.with_file_name(".")) } else { Ok(()) }
    }

    /// The last record of each of these names.
    pub(super) fn find(&self, keys: &[Key]) -> io::Result<Vec<Option<Event>>> {
        let read = |path: &Path| {
            let mut bytes = Vec::new();
            if_present(files::open(path, OFlags::RDONLY).and_then(|mut file| file.read_to_end(&mut bytes)))
                .map(|_| bytes)
        };
        // The newer file is read first, so that it is not missed if it replaces the previous one meanwhile.
        let (newer, previous) = (read(&self.path)?, read(&self.previous())?);
        let mut found: BTreeMap<u64, Option<Event>> = keys.iter().map(|key| (hash_of(key), None)).collect();
        for bytes in [&previous, &newer, &self.unsaved] {
            for record in bytes.as_chunks::<8>().0.as_chunks::<2>().0 {
                let [hash, generation] = record.map(u64::from_le_bytes);
                let event = if hash & CANCELS == 0 { Event::Deleted(generation) } else { Event::Cancelled(generation) };
                found.entry(hash & !CANCELS).and_modify(|last| *last = Some(event));
            }
        }
        Ok(keys.iter().map(|key| found.get(&hash_of(key)).copied().flatten()).collect())
    }

    pub(super) fn remove(&mut self) -> io::Result<()> {
        (self.unsaved, self.recent) = Default::default();
        files::remove(&self.previous()).and_then(|()| files::remove(&self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_outlast_a_torn_write_and_one_full_file() {
        let top = tempfile::tempdir().unwrap();
        let keys = [b"first", b"torn!", b"again", b"never"].map(|name| Key::default().join(name));
        let (mut deletions, found) = (Deletions::new(top.path()), || Deletions::new(top.path()).find(&keys).unwrap());
        let mut add_after = |length: u64, key: &Key| {
            files::open(&deletions.path, OFlags::WRONLY | OFlags::CREATE).unwrap().set_len(length).unwrap();
            deletions.add(key, 1);
            deletions.save().unwrap();
        };
        add_after(MAX_BYTES, &keys[0]);
        add_after(3, &keys[1]);
        deletions.add(&keys[2], 1);
        deletions.cancel(&keys[2], 2);
        deletions.save().unwrap();
        assert_eq!(found(), [Some(Event::Deleted(1)), Some(Event::Deleted(1)), Some(Event::Cancelled(2)), None]);
        assert_eq!(fs::metadata(&deletions.path).unwrap().len(), 3 * RECORD_BYTES);
    }
}
