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

/// The replacement of a name's file.
pub(super) enum Successor<'a> {
    Nothing,
    Directory,
    /// A version, and its whole content if that is staged.
    File(Version, Option<&'a Staged>),
    /// The file itself stays in the tree, but is patched or renamed. It has no content of its own.
    Reused,
}

pub(super) struct Keeper<'a> {
    store: &'a mut Store,
    state_dir: &'a Path,
    access: Access,
    kept: BTreeSet<Key>,
    /// The folder for the files whose names are taken in the incident's folder.
    repeated: Option<String>,
    /// The directories that have got a file. With too many, one for each tree.
    unsynced: BTreeMap<Key, Dir>,
    is_bulk: bool,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(store: &'a mut Store, state_dir: &'a Path) -> Self {
        let (kept, repeated, unsynced) = Default::default();
        Self { access: store.access(), store, state_dir, kept, repeated, unsynced, is_bulk: false }
    }

    fn examine(&mut self, key: &Key) -> io::Result<Option<Entry>> {
        self.store.examine(&mut self.access, key, Cause::default())
    }

    /// A file that `leaves_tree` is kept by a link, and any other by a copy.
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
            if may_be_unique(&old, None) && !matches!(successor, Successor::Directory) && !key.is_root() {
                // A Maildir needs its empty directories.
                let folder = self.store.incident();
                self.place(self.category(), &folder, key)?;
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
            if content::is_equal((&dir, name), (&staged.dir, &staged.name))? {
                return Ok(());
            }
            // An ordinary edit between `stop` and `start` needs no operator.
            let time = |stat: Option<Stat>| stat.map(|Stat(it)| (it.stx_mtime.tv_sec, it.stx_mtime.tv_nsec));
            is_reported |= time(dir.stat(name)?) > time(staged.dir.stat(&staged.name)?);
        }
        self.keep_family(if is_reported { self.category() } else { KeptCategory::Deleted }, &family, leaves_tree)
    }

    /// The file and its relatives, as far as they exist.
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

    const fn category(&self) -> KeptCategory {
        if self.store.record.is_replacing { KeptCategory::Replaced } else { KeptCategory::SetAside }
    }

    /// The directory for the kept files from the directory `key`.
    fn place(&mut self, category: KeptCategory, folder: &str, key: &Key) -> io::Result<Dir> {
        let side = Side::open(&mut self.access, key, self.state_dir, true)?;
        if category == KeptCategory::Deleted {
            side.deleted(&mut self.access, key)
        } else {
            side.place(&mut self.access, category, folder, key)
        }
    }

    /// The incident's directory for these files, unless one of their names is taken there.
    fn free_place(&mut self, category: KeptCategory, first: &Key) -> io::Result<Dir> {
        let (folder, parent) = (self.store.incident(), first.parent());
        let place = self.place(category, &folder, &parent);
        let names = first.family();
        if category == KeptCategory::Deleted {
            let place = place?;
            names.iter().for_each(|key| _ = KeptCategory::vacate(&place, key.split().1));
            return Ok(place);
        }
        match place {
            Ok(place) if names.iter().all(|key| !matches!(place.stat(key.split().1), Ok(Some(_)))) => Ok(place),
            Err(error) if error.kind() != ErrorKind::NotADirectory => Err(error),
            _ => {
                let folder = self.repeated.get_or_insert_with(KeptCategory::repeated_folder).clone();
                self.place(category, &folder, &parent)
            }
        }
    }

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
                // A later piece replaces the file, and must not keep it again beside a newer relative.
                self.store.set(key, Some(Entry { version: Version(random()), state: State::Clean, ..*entry }));
                self.store.local.add(key, None);
            }
            self.kept.insert(key.clone());
        }
        self.store.has_set_aside |= category == KeptCategory::SetAside;
        self.is_bulk |= self.unsynced.len() >= FEW_FILES;
        let tree = self.access.roots.of(first)?.key.clone();
        self.unsynced.insert(if self.is_bulk { tree } else { first.clone() }, place);
        Ok(())
    }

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
