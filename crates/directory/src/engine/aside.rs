//! Keeps the files of a standby that may exist nowhere else, before a batch replaces or removes them.
//!
//! A file and its SQLite journals are kept together, because none of them is of use alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::syncfs;

use super::content::{self, FEW_FILES};
use super::decide::may_be_unique;
use super::dir::{Dir, Stat};
use super::index::{Entry, Kind, State, Version};
use super::key::Key;
use super::meta::Meta;
use super::random;
use super::roots::Access;
use super::side::{KeptCategory, STAGING, Side};
use super::staged::Staged;
use super::store::{Cause, Store};
use super::trouble::{Failure, at};
use crate::system_root;

/// The replacement for a name once the batch is installed.
pub(super) enum Successor<'a> {
    Nothing,
    Directory,
    /// Another version of a file. Its content is given if it is staged whole, and can then be compared with the old
    /// file.
    File(Version, Option<&'a Staged>),
    /// The old file stays in the tree, and is only patched or renamed.
    Reused,
}

/// Keeps the endangered files of one batch. Nothing in the trees is changed.
pub(super) struct Keeper<'a> {
    store: &'a mut Store,
    state_dir: &'a Path,
    access: Access,
    /// The names whose files have been kept.
    kept: BTreeSet<Key>,
    /// A second folder for set-aside files. A file goes there if the incident's folder already has a file of its name.
    repeated: Option<String>,
    /// The directories that hold newly kept files, and must be synced. An entry under the key of a tree's top means
    /// that the whole file system is synced.
    unsynced: BTreeMap<Key, Dir>,
    /// So many files were kept that one sync of each file system is quicker than a sync of each directory.
    is_bulk: bool,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(store: &'a mut Store, state_dir: &'a Path) -> Self {
        let (kept, repeated, unsynced) = Default::default();
        Self { access: store.access(), store, state_dir, kept, repeated, unsynced, is_bulk: false }
    }

    fn always_changes(&self, key: &Key) -> bool {
        self.access.roots.of(key).is_ok_and(|root| system_root::always_changes(&root.tree.path, &root.path_of(key)))
    }

    fn examine(&mut self, key: &Key) -> io::Result<Option<Entry>> {
        self.store.examine(&mut self.access, key, Cause::default())
    }

    /// Keeps the file `key` if `successor` would destroy content that the primary never had. Call this for every name
    /// of a batch before the redo record is written.
    ///
    /// A file for which `leaves_tree` holds is kept by a hard link. Any other is copied, because it may still be
    /// written to.
    pub(super) fn keep(
        &mut self,
        key: &Key,
        successor: &Successor<'_>,
        leaves_tree: &dyn Fn(&Key) -> bool,
    ) -> io::Result<()> {
        if self.kept.contains(key) {
            return Ok(());
        }
        let old = self.examine(key)?;
        if let Some(old) = old.filter(|old| old.kind == Kind::Directory) {
            if may_be_unique(&old, None)
                && !matches!(successor, Successor::Directory)
                && !key.is_root()
                && !self.always_changes(key)
            {
                // Even an empty directory is set aside, because some programs need theirs, as in a Maildir.
                let folder = self.store.incident();
                self.place(self.category(), &folder, key)?;
                self.store.note_set_aside(key);
            }
            return Ok(());
        }
        let family = self.family(key)?;
        let has_unique_relative = family.iter().any(|(other, entry)| other != key && may_be_unique(entry, None));
        let (is_unique, may_roll_back) = match (old, successor) {
            (None, _) | (_, Successor::Reused) => (false, false),
            (Some(old), Successor::File(version, _)) => {
                (may_be_unique(&old, Some(*version)), self.store.record.may_roll_back(&old))
            }
            (Some(old), _) => (may_be_unique(&old, None), false),
        };
        if !(is_unique || has_unique_relative || may_roll_back) {
            return Ok(());
        }
        let mut is_reported = is_unique || has_unique_relative;
        if let (Some(_), Successor::File(_, Some(staged))) = (old, successor) {
            let (dir, name) = self.access.locate(key)?;
            // A file that cannot be read is kept.
            if content::is_equal((&dir, name), (&staged.dir, &staged.name)).unwrap_or(false) {
                return Ok(());
            }
            // If the standby's file is newer than its replacement, the primary's disk may have been restored from a
            // backup, so the file is set aside and reported. If it is older, somebody has probably edited the primary's
            // file between `stop` and `start`, so it only goes to the deleted files.
            let time = |stat: Option<Stat>| stat.map(|Stat(it)| (it.stx_mtime.tv_sec, it.stx_mtime.tv_nsec));
            is_reported |= time(dir.stat(name)?) > time(staged.dir.stat(&staged.name)?);
        }
        is_reported = is_reported && !self.always_changes(key);
        // A data directory has been set aside whole if need be, and one of its files alone is not worth a warning.
        is_reported &= self.store.record.is_replacing || !self.store.databases.contains(&self.store.index, key);
        self.keep_family(if is_reported { self.category() } else { KeptCategory::Deleted }, &family, leaves_tree)
    }

    /// Keeps the file `key` and its journals, which an operator has chosen to replace.
    pub(super) fn keep_replaced(&mut self, key: &Key) -> io::Result<()> {
        let family = self.family(key)?;
        self.keep_family(KeptCategory::Replaced, &family, &|_| true)
    }

    /// The files that must be kept together with `key`: that file, and the SQLite database or journals that belong with
    /// it. Files that are absent or already kept are left out.
    fn family(&mut self, key: &Key) -> io::Result<Vec<(Key, Entry)>> {
        let mut family = Vec::new();
        for member in key.family() {
            if self.store.index.present(&member).is_some() && !self.kept.contains(&member) {
                let entry = self.examine(&member)?.filter(|entry| entry.kind != Kind::Directory);
                family.extend(entry.map(|entry| (member, entry)));
            }
        }
        Ok(family)
    }

    /// The category for files that may exist nowhere else.
    const fn category(&self) -> KeptCategory {
        if self.store.record.is_replacing { KeptCategory::Replaced } else { KeptCategory::SetAside }
    }

    /// Creates the directory that takes the kept files of the tree's directory `key`.
    fn place(&mut self, category: KeptCategory, folder: &str, key: &Key) -> io::Result<Dir> {
        let side = Side::open(&mut self.access, key, self.state_dir, true)?;
        side.place(&mut self.access, category, folder, key)
    }

    /// A directory in which the names of the file `first` and of its journals are free, so that no kept file is
    /// overwritten.
    fn free_place(&mut self, category: KeptCategory, first: &Key) -> io::Result<Dir> {
        let (folder, parent) = (self.store.incident(), first.parent());
        let names = first.family();
        if category == KeptCategory::Deleted {
            let is_rollback = self.store.index.get(first).is_some_and(|old| self.store.record.may_roll_back(&old));
            let side = Side::open(&mut self.access, first, self.state_dir, true)?;
            let place = side.deleted(&mut self.access, &parent, is_rollback)?;
            self.store.has_deleted = true;
            names.iter().for_each(|key| _ = KeptCategory::vacate(&place, key.split().1));
            return Ok(place);
        }
        match self.place(category, &folder, &parent) {
            Ok(place) if names.iter().all(|key| !matches!(place.stat(key.split().1), Ok(Some(_)))) => Ok(place),
            Err(error) if error.kind() != ErrorKind::NotADirectory => Err(error),
            _ => {
                let folder = self.repeated.get_or_insert_with(KeptCategory::repeated_folder).clone();
                self.place(category, &folder, &parent)
            }
        }
    }

    /// Links or copies these files into one directory of `category`. They are on disk only after
    /// [`finish`](Self::finish).
    fn keep_family(
        &mut self,
        category: KeptCategory,
        family: &[(Key, Entry)],
        leaves_tree: &dyn Fn(&Key) -> bool,
    ) -> io::Result<()> {
        let Some((first, _)) = family.first() else { return Ok(()) };
        // The copies come first, because they can fail for lack of room.
        let mut copies = BTreeMap::new();
        for (key, _) in family.iter().filter(|(key, entry)| !leaves_tree(key) && entry.kind != Kind::Special) {
            copies.insert(key, self.copy(key)?);
        }
        let place = self.free_place(category, first)?;
        for (key, entry) in family {
            let (dir, name) = self.access.locate(key)?;
            match copies.get(key) {
                Some(copy) => copy.dir.rename(&copy.name, &place, name)?,
                None if dir.link(name, &place, name).is_ok() => {}
                None => self.copy(key).and_then(|copy| copy.dir.rename(&copy.name, &place, name))?,
            }
            if copies.contains_key(key) && may_be_unique(entry, None) {
                // The file stays in the tree for now. It gets a version that no node has, so that a later batch
                // replaces it without keeping it a second time.
                self.store.set(key, Some(Entry { version: Version(random()), state: State::Clean, ..*entry }));
                self.store.local.add(key, None);
            }
            if category != KeptCategory::Deleted {
                self.store.note_set_aside(key);
            }
            self.kept.insert(key.clone());
        }
        if category == KeptCategory::SetAside {
            (self.store.has_set_aside, self.store.has_only_conflicts) = (true, false);
            (self.store.record.is_recovered, self.store.record.knows_deletions_of) = (false, None);
        }
        self.is_bulk |= self.unsynced.len() >= FEW_FILES;
        let tree = self.access.roots.of(first)?.key.clone();
        self.unsynced.insert(if self.is_bulk { tree } else { first.clone() }, place);
        Ok(())
    }

    /// Copies a file of the tree, with its attributes, into the staging directory, and syncs the copy.
    fn copy(&mut self, key: &Key) -> io::Result<Staged> {
        let staging = Side::open(&mut self.access, key, self.state_dir, true)?.enter(STAGING, true)?;
        let (dir, name) = self.access.locate(key)?;
        let (old, staged) = (dir.read(name)?, Staged::reserve(staging));
        let stat = Stat::of(&old)?;
        staged.dir.check_room(stat.allocated())?;
        let new = staged.dir.create(&staged.name)?;
        content::copy(&old, &new, &|| true)?;
        Meta::of(&old, &stat)?.apply(&new)?;
        new.sync_all().map(|()| staged)
    }

    /// Waits until the kept files are on disk, and returns their names.
    pub(super) fn finish(self) -> Result<BTreeSet<Key>, Failure> {
        for (key, place) in &self.unsynced {
            if key.is_root() { syncfs(place).map_err(Into::into) } else { place.file().sync_all() }.map_err(at(key))?;
        }
        Ok(self.kept)
    }
}
