//! Changes a standby's trees by the steps of a redo record. After a crash at any point, all steps can be run again with
//! the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;

use hastmon_replica::Approval;
use rustix::fs::{OFlags, syncfs};

use super::blocks;
use super::content::FEW_FILES;
use super::dir::{Dir, Stat, if_present};
use super::index::{Entry, Kind, State, short_mix};
use super::key::{Key, SHARED_MEMORY};
use super::meta::Meta;
use super::redo::{Action, Placement, Update};
use super::roots::Access;
use super::side::{KeptCategory, Side, Stagings};
use super::store::{Cause, Store, observe};
use super::trouble::{Failure, at};
use super::wire::{Label, Rename};
use super::writers::changed_meanwhile;

/// Carries out the steps of one redo record. It removes and replaces files without further checks, so any file that may
/// exist nowhere else must have been kept before.
pub(super) struct Installer<'a> {
    store: &'a mut Store,
    state_dir: &'a Path,
    access: Access,
    stagings: Stagings,
    /// The directories in which names have changed, each with the time of modification that it must have afterwards.
    touched: BTreeMap<Key, Meta>,
    /// The inodes whose number of names has changed.
    relinked: BTreeSet<u32>,
    /// The files that were changed in place.
    updated: Vec<Key>,
    /// The tree's directory from which the last file was deleted, whether that may have been a rollback, and the open
    /// directory that keeps such files.
    last_place: Option<((Key, bool), Dir)>,
}

impl<'a> Installer<'a> {
    fn new(store: &'a mut Store, state_dir: &'a Path) -> Self {
        let (stagings, touched, relinked, updated) = Default::default();
        Self { access: store.access(), store, state_dir, stagings, touched, relinked, updated, last_place: None }
    }

    /// Carries out the steps, and returns when they are on disk and in the index. Their redo record must be on disk.
    ///
    /// Removals come first, from the deepest name upward, so that the names and the space are free for the other steps.
    pub(super) fn apply_all(store: &'a mut Store, state_dir: &'a Path, steps: &[(Key, Action)]) -> Result<(), Failure> {
        let mut installer = Self::new(store, state_dir);
        // The `directory` lines may have changed since the record was written, so steps for names that are no longer
        // replicated are skipped.
        let roots = installer.store.roots.clone();
        let steps =
            || steps.iter().filter(|(key, action)| roots.includes(key, matches!(action, Action::Directory(..))));
        for (key, action) in steps().rev() {
            if let Action::Remove { is_kept } = action {
                installer.remove(key, *is_kept).map_err(at(key))?;
            }
        }
        for (key, action) in steps() {
            match action {
                Action::Remove { .. } => {}
                Action::Directory(_, meta) => installer.directory(key, meta).map_err(at(key))?,
                Action::Place(placement) => installer.place(key, placement).map_err(at(key))?,
            }
        }
        installer.sync()?;
        for (key, action) in steps() {
            match action {
                Action::Remove { .. } => {}
                Action::Directory(label, _) => installer.enter(key, *label, None).map_err(at(key))?,
                Action::Place(placed) => installer.enter(key, placed.label, Some(placed.inode)).map_err(at(key))?,
            }
        }
        installer.restamp_links()
    }

    /// Repeats renames of the primary, without a redo record. The copy must be marked as partial on disk. If a rename
    /// fails, its files are copied again.
    pub(super) fn rename_all(
        store: &'a mut Store,
        state_dir: &'a Path,
        renames: &[Rename],
        _: &Approval,
    ) -> io::Result<()> {
        let mut installer = Self::new(store, state_dir);
        renames.iter().for_each(|rename| _ = installer.rename(rename));
        installer.sync().and_then(|()| installer.restamp_links()).map_err(|failure| failure.error)?;
        installer.store.commit();
        Ok(())
    }

    /// Like [`Store::examine`], but the changes that this batch has made do not count as local ones.
    fn examine(&mut self, key: &Key) -> io::Result<Option<Entry>> {
        match self.store.index.present(key) {
            Some(entry) if self.touched.contains_key(key) || self.relinked.contains(&entry.inode) => {
                self.restamp(key, entry)?
            }
            _ => {}
        }
        self.store.examine(&mut self.access, key, Cause::default())
    }

    /// Stores the new change time that this batch has given to a file or directory, so that it does not look like a
    /// local change.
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

    /// Opens a directory, and notes its time of modification, which [`sync`](Self::sync) restores.
    fn touch(&mut self, key: &Key) -> io::Result<Dir> {
        let dir = self.access.directory(key)?;
        if !self.touched.contains_key(key) {
            self.touched.insert(key.clone(), Meta::basic(&Stat::of(&dir)?));
        }
        Ok(dir)
    }

    /// Creates a directory. A file of that name goes to the deleted ones. The directory counts as a local change until
    /// its own step has set its attributes.
    fn create_directory(&mut self, key: &Key) -> io::Result<()> {
        if key.is_root() {
            self.store.create_root(key)?;
            self.access = self.store.access();
        } else {
            self.remove(key, false)?;
            self.touch(&key.parent())?.make(key.split().1)?;
        }
        self.examine(key).map(drop)
    }

    /// Creates a directory if necessary, and sets its attributes.
    fn directory(&mut self, key: &Key, meta: &Meta) -> io::Result<()> {
        let dir = self.prepare(key)?;
        if self.store.roots.is_parent_of_single(key) {
            return Ok(());
        }
        meta.apply(dir.file())?;
        self.touched.insert(key.clone(), meta.clone());
        Ok(())
    }

    /// Renames a staged file over the name, and applies any patch. The old file of that name is lost, so it must be a
    /// version that the primary has had, or have been kept.
    fn place(&mut self, key: &Key, placement: &Placement) -> io::Result<()> {
        self.clear_shared_memory(key)?;
        if let Some(staged) = &placement.staged {
            let (dir, name) = (self.prepare(&key.parent())?, key.split().1);
            let staging = self.stagings.of(&mut self.access, key, self.state_dir)?;
            self.relinked.extend(self.store.index.present(key).filter(|old| old.is_linked).map(|old| old.inode));
            let renamed = match staging.rename(&staged.0, &dir, name) {
                Err(error) if error.kind() == ErrorKind::IsADirectory => {
                    self.remove(key, false).and_then(|()| staging.rename(&staged.0, &dir, name))
                }
                other => other,
            };
            // A missing staged file is no error: an attempt before a crash has already renamed it.
            if_present(renamed)?;
            if placement.label.is_linked {
                // If the tree's name is already a hard link to the staged file, rename(2) does nothing and leaves the
                // staged name.
                staging.unlink(&staged.0)?;
                self.relinked.insert(short_mix(&[placement.inode]));
            }
        }
        placement.update.iter().try_for_each(|update| self.update(key, placement.inode, update))
    }

    /// Patches a file in place, and sets its size and attributes. It refuses any other file than `inode`. The old
    /// content must be a version that the primary has had.
    fn update(&mut self, key: &Key, inode: u64, update: &Update) -> io::Result<()> {
        let (dir, name) = self.access.locate(key)?;
        let old_size = dir.stat(name)?.ok_or_else(|| changed_meanwhile(&mut self.access, key))?.size();
        let is_written = update.patch.is_some() || old_size != update.size;
        let file = dir.open(name, if is_written { OFlags::RDWR } else { OFlags::RDONLY })?;
        if Stat::of(&file)?.inode() != inode {
            return Err(changed_meanwhile(&mut self.access, key));
        }
        if let Some((patch, runs)) = &update.patch {
            let data = self.stagings.of(&mut self.access, key, self.state_dir)?.read(&patch.0)?;
            runs.iter().try_for_each(|run| blocks::copy(&data, &file, run.clone(), old_size))?;
        }
        if old_size != update.size {
            file.set_len(update.size)?;
        }
        self.updated.push(key.clone());
        update.meta.apply(&file)
    }

    /// Removes the `-shm` file of a database that is about to change. It is left from the time when the service ran
    /// here, and SQLite rebuilds it.
    fn clear_shared_memory(&mut self, key: &Key) -> io::Result<()> {
        if self.store.index.is(key, Kind::Database) {
            let memory = key.with_suffix(SHARED_MEMORY);
            if matches!(self.access.stat(&memory), Ok(Some(_))) && self.store.roots.includes(&memory, false) {
                self.touch(&key.parent())?.unlink(memory.split().1)?;
            }
        }
        Ok(())
    }

    /// Moves a file or directory out of the tree, to the deleted ones. Those expire, so a file that may exist nowhere
    /// else must have been set aside before.
    fn keep_deleted(&mut self, key: &Key) -> io::Result<()> {
        let source = (key.parent(), self.store.index.get(key).is_some_and(|old| self.store.record.may_roll_back(&old)));
        let place = match self.last_place.take() {
            Some((last, place)) if last == source => place,
            _ => Side::open(&mut self.access, key, self.state_dir, true)?.deleted(
                &mut self.access,
                &source.0,
                source.1,
            )?,
        };
        self.store.has_deleted = true;
        let (dir, name) = self.access.locate(key)?;
        KeptCategory::vacate(&place, name)?;
        dir.rename(name, &place, name)?;
        self.last_place = Some((source, place));
        Ok(())
    }

    /// Takes a name out of the tree and the index, with all that is below it. With `is_kept`, the file is unlinked, so
    /// its content must be elsewhere or of no use. Otherwise it goes to the deleted ones.
    fn remove(&mut self, key: &Key, is_kept: bool) -> io::Result<()> {
        if key.is_root() {
            return Ok(());
        }
        if let Some(stat) = self.access.stat(key)? {
            self.clear_shared_memory(key)?;
            let (parent, name) = (self.touch(&key.parent())?, key.split().1);
            if stat.kind().is_dir() {
                // The replicated files in this directory have been removed already. Any that are left are excluded or
                // were created a moment ago, and go to the deleted files.
                for inner in self.access.directory(key)?.names()? {
                    self.keep_deleted(&key.join(&inner?))?;
                }
                parent.remove_empty(name)?;
                self.touched.remove(key);
                self.access.forget();
            } else if is_kept {
                parent.unlink(name)?;
            } else {
                self.keep_deleted(key)?;
            }
            self.relinked.extend(self.store.index.present(key).filter(|old| old.is_linked).map(|old| old.inode));
        }
        let known: Vec<_> = self.store.index.below(key).map(|(key, _)| key).collect();
        for key in known.iter().chain(self.store.index.get(key).map(|_| key)) {
            self.store.set(key, None);
        }
        Ok(())
    }

    /// Repeats one rename, if the new name is free and this node has exactly the versions that the primary has renamed.
    fn rename(&mut self, rename: &Rename) -> io::Result<()> {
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

    /// Gives the directories their times, and waits until all changes are on disk.
    fn sync(&mut self) -> Result<(), Failure> {
        let is_few = self.touched.len() + self.updated.len() <= FEW_FILES;
        let mut disks = BTreeMap::new();
        for (key, meta) in std::mem::take(&mut self.touched) {
            let Some(dir) = if_present(self.access.directory(&key)).map_err(at(&key))? else { continue };
            // The directory around a single file keeps its new time, by which programs such as cron notice the change.
            if !self.store.roots.is_parent_of_single(&key) {
                // If the time cannot be set, the directory's files could not be changed either, and that is reported.
                let _ = meta.set_time(dir.file());
            }
            self.store.index.present(&key).map_or(Ok(()), |entry| self.restamp(&key, entry)).map_err(at(&key))?;
            if is_few {
                dir.file().sync_all().map_err(at(&key))?;
            } else {
                disks.insert(key.in_tree().0.to_vec(), (key, dir));
            }
        }
        for key in std::mem::take(&mut self.updated) {
            let (dir, name) = self.access.locate(&key).map_err(at(&key))?;
            if is_few {
                dir.read(name).and_then(|file| file.sync_all()).map_err(at(&key))?;
            } else {
                disks.insert(key.in_tree().0.to_vec(), (key, dir));
            }
        }
        disks.into_values().try_for_each(|(key, dir)| syncfs(dir).map_err(|error| at(&key)(error.into())))
    }

    /// Records the version of an installed name.
    fn enter(&mut self, key: &Key, label: Label, inode: Option<u64>) -> io::Result<()> {
        let is_installed = |seen: &Entry| inode.is_none_or(|inode| short_mix(&[inode]) == seen.inode);
        let seen = observe(&mut self.access, key, None)?.filter(is_installed);
        let seen = seen.ok_or_else(|| changed_meanwhile(&mut self.access, key))?;
        // The file's other names may come in a later piece, and must find this one even after an interruption.
        let is_linked = seen.is_linked || (label.is_linked && !self.store.record.partial.is_empty());
        let (version, offset, state) = (label.version, label.offset, State::Clean);
        self.store.set(key, Some(Entry { version, offset, state, is_linked, ..seen }));
        self.store.local.keys.remove(key);
        Ok(())
    }

    /// Updates the index for the other hard links of files that have gained or lost a name. All names of a file share
    /// its change time, so they would otherwise look like local changes.
    fn restamp_links(&mut self) -> Result<(), Failure> {
        if self.relinked.is_empty() {
            return Ok(());
        }
        let is_relinked = |entry: &Entry| entry.state != State::Missing && self.relinked.contains(&entry.inode);
        let others: Vec<_> = self.store.index.after(None, &is_relinked).collect();
        others.iter().try_for_each(|(key, entry)| self.restamp(key, *entry).map_err(at(key)))
    }
}
