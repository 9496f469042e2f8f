//! Changes a standby's trees. Each step is atomic, and a file is examined just before it is replaced or removed, so that
//! a local change is never lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;

use hastmon_replica::Approval;
use rustix::fs::{Mode, syncfs};

use super::content::{FEW_FILES, fingerprint};
use super::decide::may_be_unique;
use super::dir::{Dir, Stat, if_present};
use super::fetch::{Content, Staged};
use super::index::{Entry, Kind, State, Version};
use super::key::{Key, SIDECARS};
use super::meta::Meta;
use super::roots::Access;
use super::side::{Shelf, Side, vacate};
use super::sqlite::{self, Database};
use super::store::{Cause, Store, observe};
use super::wire::{Label, Rename};
use crate::place::create_directories;

/// One name of each version that has hard links.
pub(super) type Twins = BTreeMap<Version, Key>;

fn changed_meanwhile() -> io::Error {
    io::Error::other("a program on the standby is changing it")
}

/// One batch of changes.
pub(super) struct Installer<'a> {
    store: &'a mut Store,
    state_dir: &'a Path,
    access: Access,
    /// The directories that have changed, each with the time that it must have afterwards.
    touched: BTreeMap<Key, Meta>,
    /// The inodes whose number of names has changed.
    relinked: BTreeSet<u32>,
    /// The files whose attributes have changed.
    updated: Vec<Key>,
    last_place: Option<(Shelf, Key, Dir)>,
}

impl<'a> Installer<'a> {
    pub(super) fn new(store: &'a mut Store, state_dir: &'a Path, _: &Approval) -> Self {
        let (touched, relinked, updated) = Default::default();
        Self { access: store.access(), store, state_dir, touched, relinked, updated, last_place: None }
    }

    fn examine(&mut self, key: &Key) -> io::Result<Option<Entry>> {
        match self.store.index.present(key) {
            Some(entry) if self.touched.contains_key(key) || self.relinked.contains(&entry.inode) => {
                self.restamp(key, entry)?
            }
            _ => {}
        }
        self.store.examine(&mut self.access, key, Cause::default())
    }

    /// Accepts the new change time that this batch has given to a file or directory.
    fn restamp(&mut self, key: &Key, old: Entry) -> io::Result<()> {
        let is_same =
            |seen: &Entry| seen.inode == old.inode && (seen.shape == old.shape || seen.kind == Kind::Directory);
        if let Some(seen) =
            observe(&mut self.access, key, Some(old))?.filter(is_same).filter(|it| it.stamp != old.stamp)
        {
            self.store.set(key, Some(Entry { version: old.version, offset: old.offset, state: old.state, ..seen }));
        }
        Ok(())
    }

    /// Opens a directory whose names are about to change. It is created if necessary.
    fn prepare(&mut self, key: &Key) -> io::Result<Dir> {
        let mut above = Key::default();
        for name in key.bytes().split(|byte| *byte == b'/') {
            if self.touched.contains_key(key) {
                break;
            }
            above = above.join(name);
            let is_known = above != *key && self.store.index.is(&above, Kind::Directory);
            if !is_known && !self.examine(&above)?.is_some_and(|entry| entry.kind == Kind::Directory) {
                self.create_directory(&above)?;
            }
        }
        self.touch(key)
    }

    fn touch(&mut self, key: &Key) -> io::Result<Dir> {
        let dir = self.access.directory(key)?;
        if !self.touched.contains_key(key) {
            self.touched.insert(key.clone(), Meta::basic(&Stat::of(&dir)?));
        }
        Ok(dir)
    }

    /// The directory counts as a local change until it has its attributes.
    fn create_directory(&mut self, key: &Key) -> io::Result<()> {
        if key.is_root() {
            let root = self.store.roots.of(key)?;
            crate::volume::create_if_missing(&root.tree.name);
            create_directories(&root.tree.path, Mode::from_raw_mode(0o755))?;
            self.store.record.identities.insert(key.clone(), root.identify()?);
            self.access = self.store.access();
            self.store.new_roots.push(key.clone());
            syncfs(self.access.directory(key)?)?;
        } else {
            self.remove(key)?;
            self.touch(&key.parent())?.make(key.split().1)?;
        }
        self.examine(key).map(drop)
    }

    pub(super) fn install(&mut self, key: &Key, label: Label, content: Content, twins: &mut Twins) -> io::Result<()> {
        let mut shape = None;
        match content {
            Content::Directory(meta) => {
                meta.apply(self.prepare(key)?.file())?;
                self.touched.insert(key.clone(), meta);
            }
            Content::Same(meta) => {
                let has_content = |it: &Entry| {
                    matches!(it.state, State::Clean | State::Unsent) && it.version.has_content_of(label.version)
                };
                self.examine(key)?.filter(has_content).ok_or_else(changed_meanwhile)?;
                let (dir, name) = self.access.locate(key)?;
                let file = dir.read(name)?;
                // Another name of the file could be outside the tree.
                if Stat::of(&file)?.0.stx_nlink > 1 {
                    return Err(changed_meanwhile());
                }
                meta.apply(&file)?;
                self.updated.push(key.clone());
            }
            Content::New(mut staged) => {
                if label.is_linked {
                    let twin = twins.insert(label.version, key.clone());
                    staged = twin.and_then(|twin| self.link_to(&twin, label.version, &staged.dir)).unwrap_or(staged);
                }
                shape = staged.dir.stat(&staged.name)?.map(|stat| stat.shape());
                self.replace(key, label.version, &staged)?;
            }
        }
        let seen = observe(&mut self.access, key, None)?.filter(|seen| shape.is_none_or(|shape| shape == seen.shape));
        let seen = seen.ok_or_else(changed_meanwhile)?;
        self.store.set(key, Some(Entry { version: label.version, offset: label.offset, state: State::Clean, ..seen }));
        self.store.local.keys.remove(key);
        Ok(())
    }

    /// A further name for a file that has this version already.
    fn link_to(&mut self, twin: &Key, version: Version, staging: &Dir) -> Option<Staged> {
        let entry = self.examine(twin).ok()?.filter(|it| it.version == version && it.state == State::Clean)?;
        let ((dir, name), staged) = (self.access.locate(twin).ok()?, Staged::reserve(staging.clone()));
        dir.link(name, staging, &staged.name).ok()?;
        self.relinked.insert(entry.inode);
        Some(staged)
    }

    fn replace(&mut self, key: &Key, version: Version, staged: &Staged) -> io::Result<()> {
        let (dir, name) = (self.prepare(&key.parent())?, key.split().1);
        let old = self.examine(key)?;
        if key.database().is_some_and(|database| self.store.index.is(&database, Kind::Database)) {
            return Err(io::Error::other("it would be taken for the journal of a database"));
        }
        self.relinked.extend(old.filter(|old| old.is_linked).map(|old| old.inode));
        let new = staged.dir.stat(&staged.name)?.ok_or(ErrorKind::NotFound)?;
        let is_database = new.kind().is_file()
            && sqlite::has_pages(&new)
            && sqlite::is_database(&staged.dir.read(&staged.name)?, &new);
        match old {
            Some(old) if old.kind == Kind::Directory => self.remove(key)?,
            Some(old)
                if old.kind == Kind::Database
                    && !(Database { dir: &dir, name, file: &dir.read(name)? }).is_at_rest()? =>
            {
                // A database and its journal cannot be replaced in one step, so the copy is not promoted meanwhile.
                let tree = self.store.roots.of(key)?.key.clone();
                self.store.record.partial.insert(tree);
                self.store.commit();
                self.remove(key)?;
                dir.file().sync_all()?;
            }
            Some(old) if may_be_unique(&old, Some(version)) || self.store.record.may_roll_back(&old) => {
                let stat = dir.stat(name)?.ok_or_else(changed_meanwhile)?;
                if stat.size() != new.size()
                    || fingerprint(&dir, name, &stat)? != fingerprint(&staged.dir, &staged.name, &new)?
                {
                    // An ordinary edit between `stop` and `start` needs no operator.
                    let [own, theirs] = [stat, new].map(|it| (it.0.stx_mtime.tv_sec, it.0.stx_mtime.tv_nsec));
                    let is_reported = own > theirs || may_be_unique(&old, Some(version));
                    let place = self.place_for(if is_reported { Shelf::SetAside } else { Shelf::Deleted }, key)?;
                    // With a link, the name in the tree exists all the time.
                    dir.link(name, &place, name).or_else(|_| dir.rename(name, &place, name))?;
                    place.file().sync_all()?;
                }
            }
            _ => {}
        }
        if (is_database || old.is_some_and(|old| old.kind == Kind::Database))
            && self.clear_sidecars(key, Shelf::Deleted)?
        {
            dir.file().sync_all()?;
        }
        staged.dir.rename(&staged.name, &dir, name)
    }

    /// A journal would damage any database but its own. Returns whether there was one.
    fn clear_sidecars(&mut self, database: &Key, shelf: Shelf) -> io::Result<bool> {
        let mut has_any = false;
        for suffix in SIDECARS {
            let key = database.with_suffix(suffix);
            let (dir, name) = self.access.locate(&key)?;
            match dir.stat(name) {
                Ok(Some(stat)) if stat.size() == 0 || suffix == "-shm" => dir.unlink(name)?,
                Ok(Some(_)) => self.keep(&key, shelf)?,
                Err(error) if error.kind() != ErrorKind::InvalidFilename => return Err(error),
                _ => continue,
            }
            self.store.set(&key, None);
            has_any = true;
        }
        Ok(has_any)
    }

    /// The directory in which to keep a file. Its name is free there, and no older journal lies beside it.
    fn place_for(&mut self, shelf: Shelf, key: &Key) -> io::Result<Dir> {
        let parent = key.parent();
        let shelf = if shelf == Shelf::SetAside && self.store.record.is_replacing { Shelf::Replaced } else { shelf };
        self.store.has_set_aside |= shelf == Shelf::SetAside;
        let place = match self.last_place.take() {
            Some((last_shelf, last, place)) if last_shelf == shelf && last == parent => place,
            _ => {
                Side::open(&mut self.access, key, self.state_dir, true)?.place_for(&mut self.access, shelf, &parent)?
            }
        };
        vacate(&place, key.split().1)?;
        if self.store.index.is(key, Kind::Database) {
            SIDECARS.iter().for_each(|suffix| _ = vacate(&place, key.with_suffix(suffix).split().1));
        }
        self.last_place = Some((shelf, parent, place.clone()));
        Ok(place)
    }

    fn keep(&mut self, key: &Key, shelf: Shelf) -> io::Result<()> {
        let (place, (dir, name)) = (self.place_for(shelf, key)?, self.access.locate(key)?);
        dir.rename(name, &place, name)?;
        if shelf != Shelf::Deleted { place.file().sync_all() } else { Ok(()) }
    }

    /// Takes a name out of the tree, with all that is below it. Every file is kept.
    pub(super) fn remove(&mut self, top: &Key) -> io::Result<()> {
        let below: Vec<_> = self.store.index.below(top).map(|(key, _)| key).collect();
        below.iter().rev().chain([top]).filter(|key| !key.is_root()).try_for_each(|key| self.remove_one(key))
    }

    fn remove_one(&mut self, key: &Key) -> io::Result<()> {
        if let Some(old) = self.examine(key)? {
            let parent = self.touch(&key.parent())?;
            let shelf = if may_be_unique(&old, None) { Shelf::SetAside } else { Shelf::Deleted };
            if old.kind == Kind::Directory {
                // These names are excluded, or were created a moment ago.
                for name in self.access.directory(key)?.names()? {
                    let inner = key.join(&name?);
                    let is_new = observe(&mut self.access, &inner, None)?.is_some();
                    self.keep(&inner, if is_new { Shelf::SetAside } else { Shelf::Deleted })?;
                }
                parent.remove_empty(key.split().1)?;
                self.touched.remove(key);
                self.access.forget();
            } else {
                self.keep(key, shelf)?;
                self.relinked.extend(old.is_linked.then_some(old.inode));
            }
            if old.kind == Kind::Database {
                self.clear_sidecars(key, shelf)?;
            }
        }
        if self.store.index.get(key).is_some() {
            self.store.set(key, None);
        }
        Ok(())
    }

    /// Repeats a rename of the primary, if this copy has the same files under the old name.
    pub(super) fn rename(&mut self, rename: &Rename) -> io::Result<()> {
        let Rename { from, to, digest } = rename;
        let Some(old) = self.examine(from)? else { return Ok(()) };
        let is_free = self.store.index.get(to).is_none() && self.access.stat(to)?.is_none();
        if !is_free
            || self.store.index.digest(from) != Some(*digest)
            || !self.store.roots.includes(to, old.kind == Kind::Directory)
        {
            return Ok(());
        }
        let (source, target) = (self.prepare(&from.parent())?, self.prepare(&to.parent())?);
        source.rename(from.split().1, &target, to.split().1)?;
        self.access.forget();
        self.store.rename(rename);
        self.relinked.extend(old.is_linked.then_some(old.inode));
        self.restamp(to, old)
    }

    /// Waits until the changes are on disk.
    pub(super) fn finish(mut self) -> io::Result<()> {
        let is_few = self.touched.len() + self.updated.len() <= FEW_FILES;
        let mut disks = BTreeMap::new();
        for (key, meta) in std::mem::take(&mut self.touched) {
            let Some(dir) = if_present(self.access.directory(&key))? else { continue };
            // A directory that refuses its time has refused its files too, and those are reported.
            let _ = meta.set_time(dir.file());
            self.store.index.present(&key).map_or(Ok(()), |entry| self.restamp(&key, entry))?;
            if is_few { dir.file().sync_all()? } else { _ = disks.insert(key.in_tree().0.to_vec(), dir) }
        }
        for key in &self.updated {
            let (dir, name) = self.access.locate(key)?;
            if is_few { dir.read(name)?.sync_all()? } else { _ = disks.insert(key.in_tree().0.to_vec(), dir) }
        }
        if !self.relinked.is_empty() {
            let is_relinked = |entry: &Entry| entry.state != State::Missing && self.relinked.contains(&entry.inode);
            let others: Vec<_> = self.store.index.after(None, &is_relinked).collect();
            others.iter().try_for_each(|(key, entry)| self.restamp(key, *entry))?;
        }
        Ok(disks.values().try_for_each(syncfs)?)
    }
}
