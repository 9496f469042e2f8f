//! Lists the data directories in the trees with `databases=allow`, and the files that their servers write in a special
//! way.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;

use super::index::Index;
use super::key::Key;
use super::roots::{Access, Root};
use crate::servers::{self, Control, Server};

/// The names are added when they are examined. Some may have left the index since.
#[derive(Default)]
pub(super) struct Databases {
    /// The files that show a data directory, each with that directory and its server.
    signs: BTreeMap<Key, (Key, Server)>,
    /// The files that InnoDB writes asynchronously. Each has the [`Entry::stamp`](super::index::Entry::stamp) at which
    /// it last got a version with no write under way.
    pub(super) tablespaces: BTreeMap<Key, Option<u32>>,
    /// The data directories in which the last survey has found PostgreSQL running, each with its checkpointer process.
    pub(super) checkpointers: BTreeMap<Key, i32>,
}

impl Databases {
    /// Call this for each name that has been examined.
    pub(super) fn note(&mut self, root: &Root, key: &Key, exists: bool) {
        let name = key.split().1;
        if !exists {
            self.signs.remove(key);
            self.tablespaces.remove(key);
            return;
        }
        if servers::is_tablespace(name) {
            self.tablespaces.entry(key.clone()).or_default();
        }
        if servers::may_be_sign(name) {
            let file = root.path_of(key);
            if let Some((data, server)) = servers::data_directory(&file)
                && data.starts_with(&root.tree.path)
            {
                let directory = if file.parent() == Some(data) { key.parent() } else { key.parent().parent() };
                self.signs.insert(key.clone(), (directory, server));
            }
        }
    }

    pub(super) fn directories(&self, index: &Index) -> BTreeMap<Key, Server> {
        let present = self.signs.iter().filter(|(sign, (directory, _))| is_database(index, sign, directory));
        present.map(|(_, found)| found.clone()).collect()
    }

    /// Whether this name is a data directory, or lies in one.
    pub(super) fn contains(&self, index: &Index, key: &Key) -> bool {
        self.signs.iter().any(|(sign, (directory, _))| key.is_within(directory) && is_database(index, sign, directory))
    }
}

/// Whether `sign` still exists, and its directory is no backup. A backup is ordinary files.
fn is_database(index: &Index, sign: &Key, directory: &Key) -> bool {
    index.present(sign).is_some()
        && !servers::is_backup(&|name| index.present(&directory.join(name.as_bytes())).is_some())
}

/// Reads a control file of PostgreSQL. `None` if that fails, or if its format is not known.
pub(super) fn read_control(access: &mut Access, key: &Key) -> Option<Control> {
    let ((dir, name), mut start) = (access.locate(key).ok()?, [0; Control::BYTES]);
    dir.read(name).ok()?.read_exact_at(&mut start, 0).ok()?;
    Control::parse(&start)
}
