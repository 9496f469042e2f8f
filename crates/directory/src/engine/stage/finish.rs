//! Turns the staged frames into changes that are on disk, and has them installed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;

use hastmon_replica::Approval;
use rustix::fs::{OFlags, syncfs};

use super::{Base, Content, Name, Stage};
use crate::engine::blocks;
use crate::engine::change::{self, Batch, Change, HardLinks, Reached, Reuse};
use crate::engine::content::FEW_FILES;
use crate::engine::decide::may_be_unique;
use crate::engine::dir::{Dir, Stat};
use crate::engine::index::Version;
use crate::engine::key::Key;
use crate::engine::lock;
use crate::engine::meta::Meta;
use crate::engine::roots::Access;
use crate::engine::shared::Shared;
use crate::engine::side::{STAGING, Side};
use crate::engine::staged::Staged;
use crate::engine::store::{Cause, Store};
use crate::engine::trouble::{Failure, at};
use crate::engine::upstream::store_to_install;
use crate::engine::wire::{Label, Peer};

/// The contents whose base file is itself turned into the new version, each with the present names of that file.
type Reused = BTreeMap<u64, Vec<Key>>;

impl Content {
    /// The ranges of the blocks that were received, or with `false`, of those that must come from the base.
    fn runs(&self, were_received: bool) -> Vec<Range<u64>> {
        if self.changed.is_empty() {
            return Vec::from_iter((!were_received).then_some(0..self.size));
        }
        let mut runs = Vec::<Range<u64>>::new();
        for (number, _) in (0_u64..).zip(&self.changed).filter(|(_, changed)| **changed == were_received) {
            let place = number * self.block..self.size.min((number + 1) * self.block);
            match runs.last_mut() {
                Some(run) if run.end == place.start => run.end = place.end,
                _ => runs.push(place),
            }
        }
        runs
    }

    fn changed_blocks(&self) -> usize {
        self.changed.iter().filter(|changed| **changed).count()
    }

    /// Whether the base file may be changed in place. Otherwise its blocks are copied into a new file. `names` is the
    /// number of its names that the batch changes.
    fn can_reuse(
        &self,
        base: &Base,
        store: &Store,
        access: &mut Access,
        (label, meta): (Label, &Meta),
        names: usize,
    ) -> io::Result<bool> {
        let (dir, name) = access.locate(&base.key)?;
        // A file with more hard links than the batch knows of is not changed in place, because one of them could be
        // outside the tree.
        let Some(stat) = dir.stat(name)?.filter(|stat| u64::from(stat.0.stx_nlink) == names as u64) else {
            return Ok(false);
        };
        if self.changed_blocks() == 0 && stat.size() == self.size {
            return Ok(true);
        }
        Ok(self.changed_blocks() * 2 <= self.changed.len()
            && !may_be_unique(&base.entry, Some(label.version))
            && !store.record.may_roll_back(&base.entry)
            // With another owner or mode, a new file is made. A user who has the old one open could otherwise read
            // content that is not meant for that user.
            && meta.has_access_of(&stat)
            // The executable of a running program cannot be opened for writing, and must be replaced instead.
            && dir.open(name, OFlags::WRONLY).is_ok())
    }

    /// Copies the blocks that were not received from the base into the staged file, which is then the whole new
    /// version.
    fn fill(&mut self, access: &mut Access, staging: &Dir, meta: &Meta) -> io::Result<()> {
        let Some(base) = &self.base else { return Ok(()) };
        let (dir, name) = access.locate(&base.key)?;
        let (old, runs) = (dir.read(name)?, self.runs(false));
        staging.check_room(runs.iter().map(|run| run.end - run.start).sum::<u64>().min(Stat::of(&old)?.allocated()))?;
        let data = self.data.get_or_insert_with(|| Staged::reserve(staging.clone()));
        let file = data.dir.open(&data.name, OFlags::RDWR | OFlags::CREATE)?;
        runs.into_iter().try_for_each(|run| blocks::copy(&old, &file, run, 0))?;
        file.set_len(self.size)?;
        meta.apply(&file)
    }
}

impl Stage {
    /// For each staged content, the names that will have it. There are several if the file has hard links.
    fn users(&self) -> BTreeMap<u64, Vec<Key>> {
        let mut users = BTreeMap::<_, Vec<_>>::new();
        for (key, name) in &self.names {
            if let Some(id) = name.content() {
                users.entry(id).or_default().push(key.clone());
            }
        }
        users
    }

    /// Asks again for the files that are not confirmed, or whose base was changed on this node. Returns whether there are none.
    fn check_contents(&mut self, store: &mut Store) -> bool {
        let (mut access, mut doubted) = (store.access(), Vec::new());
        for (key, id) in self.names.iter().filter_map(|(key, name)| Some((key, name.content()?))) {
            let mut is_intact = |base: &Base| {
                let found = store.examine(&mut access, &base.key, Cause::default());
                found.is_ok_and(|found| found.is_some_and(|found| found.stamp == base.entry.stamp))
            };
            let content = self.contents.get(&id).filter(|content| content.version != Version::default());
            if !content.is_some_and(|content| content.base.as_ref().is_none_or(&mut is_intact)) {
                doubted.push((key.clone(), id));
            }
        }
        for (key, id) in &doubted {
            self.doubt(key);
            self.discard(*id);
        }
        doubted.is_empty()
    }

    /// Chooses the contents that reuse their base file. If several have the same base, the least changed one gets it.
    fn choose_reused(&self, store: &Store, users: &BTreeMap<u64, Vec<Key>>) -> Result<Reused, Failure> {
        let mut links = BTreeMap::<_, Vec<Key>>::new();
        for key in self.names.keys() {
            if let Some(entry) = store.index.present(key).filter(|entry| entry.is_linked) {
                links.entry((key.in_tree().0, entry.inode)).or_default().push(key.clone());
            }
        }
        let based = self.contents.iter().filter_map(|(id, content)| Some((*id, content, content.base.as_ref()?)));
        let mut based: Vec<_> = based.collect();
        based.sort_by_cached_key(|(_, content, base)| (content.changed_blocks(), base.key.split()));
        let (mut access, mut taken, mut reused) = (store.access(), BTreeSet::new(), Reused::new());
        for (id, content, base) in based.into_iter().filter(|(_, _, base)| self.names.contains_key(&base.key)) {
            let names =
                links.get(&(base.key.in_tree().0, base.entry.inode)).cloned().unwrap_or_else(|| vec![base.key.clone()]);
            if let Some(key) = users.get(&id).and_then(|keys| keys.first())
                && let Some(Name::File(label, meta, _)) = self.names.get(key)
                && content.can_reuse(base, store, &mut access, (*label, meta), names.len()).map_err(at(key))?
                && taken.insert(names.first().cloned())
            {
                reused.insert(id, names);
            }
        }
        Ok(reused)
    }

    /// Completes the contents that reuse no file, and syncs all staged data.
    fn write_out(&mut self, shared: &Shared, users: &BTreeMap<u64, Vec<Key>>, reused: &Reused) -> Result<(), Failure> {
        let (mut access, mut disks, mut growth) = (shared.store().access(), BTreeMap::new(), 0_u64);
        let mut all: Vec<_> = users.iter().filter_map(|(id, keys)| Some((id, keys.first()?))).collect();
        all.sort_by_key(|(_, key)| key.split());
        for (id, key) in all {
            let (Some(content), Some(Name::File(_, meta, _))) = (self.contents.get_mut(id), self.names.get(key)) else {
                continue;
            };
            let mut write = || {
                let staging = self.stagings.of(&mut access, key, &shared.setup.state_dir)?;
                match &content.base {
                    Some(base) if reused.contains_key(id) => {
                        let old_size = access.stat(&base.key)?.map_or(0, |stat| stat.size());
                        growth += content
                            .runs(true)
                            .iter()
                            .map(|run| run.end.saturating_sub(run.start.max(old_size)))
                            .sum::<u64>();
                        if growth > 0 && content.data.is_some() {
                            staging.check_room(growth)?;
                        }
                    }
                    _ => content.fill(&mut access, &staging, meta)?,
                }
                match &content.data {
                    Some(data) if users.len() <= FEW_FILES => data.dir.read(&data.name)?.sync_all()?,
                    Some(_) => _ = disks.entry(key.in_tree().0).or_insert((key, staging)),
                    None => {}
                }
                io::Result::Ok(())
            };
            write().map_err(at(key))?;
        }
        disks.into_values().try_for_each(|(key, staging)| syncfs(staging).map_err(|error| at(key)(error.into())))
    }

    /// Turns all staged names into changes.
    fn take_batch(&mut self, users: &BTreeMap<u64, Vec<Key>>, reused: &Reused) -> Result<Batch, Failure> {
        let mut batch = Batch::new();
        for (key, name) in std::mem::take(&mut self.names) {
            let change = match name {
                Name::Gone => Change::Remove,
                Name::Directory(label, meta) => Change::Directory(label, meta),
                Name::Special(label, staged) => Change::Replace(label, staged),
                Name::File(label, meta, id) => {
                    let is_last = users.get(&id).and_then(|keys| keys.last()) == Some(&key);
                    self.take_change(label, meta, id, reused.get(&id), is_last).map_err(at(&key))?
                }
            };
            batch.insert(key, change);
        }
        Ok(batch)
    }

    /// The change for one name of a content. The last name takes the staged file, and earlier ones get hard links to
    /// it.
    fn take_change(
        &mut self,
        label: Label,
        meta: Meta,
        id: u64,
        reused: Option<&Vec<Key>>,
        is_last: bool,
    ) -> io::Result<Change> {
        let content = self.contents.get_mut(&id).ok_or(ErrorKind::NotFound)?;
        let data = content.data.take_if(|_| is_last);
        let change = match (content.base.as_ref().zip(reused), data) {
            (Some((base, names)), data) => {
                let (old_names, patch) =
                    (if is_last { names.clone() } else { Vec::new() }, data.map(|data| (data, content.runs(true))));
                Change::Reuse(
                    label,
                    Reuse {
                        base: base.key.clone(),
                        inode: base.entry.inode,
                        old_names,
                        meta,
                        size: content.size,
                        patch,
                    },
                )
            }
            (None, Some(data)) => Change::Replace(label, data),
            (None, None) => {
                let data = content.data.as_ref().ok_or(ErrorKind::NotFound)?;
                Change::Replace(label, Staged::link(&data.dir, &data.name, &data.dir)?)
            }
        };
        if is_last {
            self.contents.remove(&id);
        }
        Ok(change)
    }

    /// Installs a moment, or without `reached` a piece. Returns `false` if some file must be sent again first.
    ///
    /// The store is unlocked while the staged data is synced, so the goal and the base files are checked again
    /// afterwards.
    pub(in crate::engine) fn install(
        &mut self,
        shared: &Shared,
        peer: &Peer,
        hard_links: &mut HardLinks,
        reached: Option<Reached>,
        approval: &Approval,
    ) -> Result<bool, Failure> {
        let is_moment = reached.is_some();
        let mut store = store_to_install(shared, peer)?;
        self.check_contents(&mut store);
        if is_moment && !self.again.is_empty() {
            return Ok(false);
        }
        let users = self.users();
        let reused = self.choose_reused(&store, &users)?;
        drop(store);
        // A second sync would succeed although the data is not on the disk, so no transfer may resume from these files.
        self.write_out(shared, &users, &reused).inspect_err(|_| users.keys().for_each(|id| self.discard(*id)))?;
        let mut store = store_to_install(shared, peer)?;
        if !self.check_contents(&mut store) {
            return Ok(false);
        }
        let batch = self.take_batch(&users, &reused)?;
        change::install(&mut store, &shared.setup.state_dir, batch, hard_links, reached, approval)?;
        lock(&self.held).note_installed(users.keys().copied(), &shared.hints, &mut store);
        let needs_patches = store.may_repeat_redo();
        drop(store);
        if is_moment && !needs_patches && std::mem::take(&mut self.has_leftovers) {
            self.contents.clear();
            self.leftovers.clear();
            Self::clear_leftovers(shared);
        }
        Ok(true)
    }

    /// Empties the staging directories. A moment must just have been installed and saved, so that nothing in them is needed.
    fn clear_leftovers(shared: &Shared) {
        let mut access = shared.store().access();
        for root in shared.roots.0.iter() {
            let side = Side::open(&mut access, &root.key, &shared.setup.state_dir, false);
            let _ = side.and_then(|side| side.clear(STAGING));
        }
    }
}
