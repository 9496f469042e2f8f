//! Installs a batch of changes on a standby, all or nothing.
//!
//! The order is: keep the files that may exist nowhere else, write the redo record, change the trees, and save the position.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;

use hastmon_replica::Approval;

use super::aside::{Keeper, Successor};
use super::dir::Stat;
use super::index::{Entry, Index, Kind, State, Version, short_mix};
use super::install::Installer;
use super::key::{Bytes, Key, SHARED_MEMORY};
use super::meta::Meta;
pub(super) use super::redo::Reached;
use super::redo::{Action, Placement, Redo, Update};
use super::roots::Access;
use super::side::Stagings;
use super::staged::Staged;
use super::store::{Cause, PAGE, Store};
use super::trouble::{Failure, at};
use super::wire::Label;
use super::writers::changed_meanwhile;

/// The change of one name. Its staged data, if any, is on disk already.
pub(super) enum Change {
    Remove,
    Directory(Label, Meta),
    Replace(Label, Staged),
    Reuse(Label, Reuse),
}

/// The standby turns a file that it has into the new version, by renaming it, patching it or setting its attributes.
pub(super) struct Reuse {
    /// The present name of that file.
    pub(super) base: Key,
    /// The hash of the file's inode number. The installation checks it again, because a user could put another file
    /// under the name meanwhile.
    pub(super) inode: u32,
    /// All present names of the file. A patch changes the content under each of them, so the batch must have a change
    /// for each.
    pub(super) old_names: Vec<Key>,
    pub(super) meta: Meta,
    pub(super) size: u64,
    /// A staged file, and its ranges that are copied into the reused file.
    pub(super) patch: Option<(Staged, Vec<Range<u64>>)>,
}

pub(super) type Batch = BTreeMap<Key, Change>;

/// One name for each version that has hard links, so that a further name of that version can be linked to the same
/// file.
pub(super) struct HardLinks(BTreeMap<Version, Key>);

impl HardLinks {
    pub(super) fn of(index: &Index) -> Self {
        Self(index.after(None, &|entry| entry.is_linked).map(|(key, entry)| (entry.version, key)).collect())
    }

    /// Drops the versions that no file has any more. To save time, that is done only when the map has more entries than
    /// there are files.
    fn trim(&mut self, index: &Index) {
        if self.0.len() as u64 > index.files() + PAGE as u64 {
            self.0.retain(|version, key| index.get(key).is_some_and(|entry| entry.version == *version));
        }
    }
}

/// Installs a batch, and then moves the copy to the position `reached`, if one is given.
///
/// Following this primary must have been approved, the service must not run here, and no redo record may be unfinished.
/// The caller holds the store's lock throughout, so that no promotion can intervene.
pub(super) fn install(
    store: &mut Store,
    state_dir: &Path,
    batch: Batch,
    hard_links: &mut HardLinks,
    reached: Option<Reached>,
    _: &Approval,
) -> Result<(), Failure> {
    install_batch(store, state_dir, batch, hard_links, reached)
}

/// Like [`install`], but also for a stopped writer whose files an operator replaces.
pub(super) fn install_batch(
    store: &mut Store,
    state_dir: &Path,
    mut batch: Batch,
    hard_links: &mut HardLinks,
    reached: Option<Reached>,
) -> Result<(), Failure> {
    let Some(first) = batch.keys().next().cloned() else {
        reached.iter().for_each(|reached| reached.enter(&mut store.record));
        store.commit();
        return Ok(());
    };
    add_contents_of_removed_directories(&store.index, &mut batch);
    let kept = keep_unique_files(store, state_dir, &batch)?;
    add_parent_directories(store, &mut batch)?;
    let sources = find_link_sources(store, &batch, hard_links);
    let mut plan =
        Plan { access: store.access(), state_dir, stagings: Stagings::default(), staged: Vec::new(), sources };
    let mut steps = Vec::new();
    for (key, change) in batch {
        let action = plan.action(&key, change, kept.contains(&key)).map_err(at(&key))?;
        steps.push((key, action));
    }
    let redo = Redo::new(&store.record, steps, reached);
    plan.stagings.sync().and_then(|()| store.save()).and_then(|()| redo.write(state_dir)).map_err(at(&first))?;
    plan.staged.iter_mut().for_each(|staged| staged.stays = true);
    store.begin_redo(redo);
    finish(store, state_dir)?;
    hard_links.trim(&store.index);
    Ok(())
}

/// Carries out the redo record, if there is one. The service must not run here. After an error the record stays, and
/// can be carried out again.
pub(super) fn finish(store: &mut Store, state_dir: &Path) -> Result<(), Failure> {
    let Some((redo, began)) = store.redo.take() else { return Ok(()) };
    if let Err(failure) = Installer::apply_all(store, state_dir, &redo.steps) {
        store.redo = Some((redo, began));
        return Err(failure);
    }
    redo.reached.iter().for_each(|reached| reached.enter(&mut store.record));
    store.record.installed += 1;
    if store.record.is_writer {
        // The files are a new moment. Dropping the feeds makes the standbys connect again, and compare all names.
        store.has_news = true;
        store.feeds.clear();
    }
    // Until the new position is on disk, a restart repeats the steps, and needs the patches for that.
    if store.save().is_ok() {
        let (mut access, mut stagings) = (store.access(), Stagings::default());
        for (key, name) in redo.patches() {
            let _ = stagings.of(&mut access, key, state_dir).and_then(|staging| staging.unlink(name));
        }
    }
    Ok(())
}

/// Adds a removal for each name below a directory that goes, so that each of them is checked for unique content.
fn add_contents_of_removed_directories(index: &Index, batch: &mut Batch) {
    let mut inner = Vec::new();
    for (key, _) in batch.iter().filter(|(_, change)| !matches!(change, Change::Directory(..))) {
        if index.is(key, Kind::Directory) {
            inner.extend(index.below(key).map(|(key, _)| key));
        }
    }
    for key in inner {
        batch.entry(key).or_insert(Change::Remove);
    }
}

/// Adds a step for each directory in which the batch adds, replaces or removes a name, and which has no change of its own.
///
/// The installation changes the time of such a directory, and restores it at the end. After a crash in between, only the
/// redo record can tell that change from one by a user, which would be set aside.
fn add_parent_directories(store: &mut Store, batch: &mut Batch) -> Result<(), Failure> {
    let (mut access, mut parents) = (store.access(), BTreeSet::new());
    for (key, change) in batch.iter().filter(|(key, _)| !key.is_root()) {
        let keeps_names = match change {
            Change::Reuse(_, reuse) if store.index.is(key, Kind::Database) => {
                reuse.base == *key && !matches!(access.stat(&key.with_suffix(SHARED_MEMORY)), Ok(Some(_)))
            }
            Change::Reuse(_, reuse) => reuse.base == *key,
            Change::Directory(..) => store.index.is(key, Kind::Directory),
            Change::Remove | Change::Replace(..) => false,
        };
        if !keeps_names && !batch.contains_key(key.split().0) {
            parents.insert(key.parent());
        }
    }
    for key in parents {
        let entry = store.examine(&mut access, &key, Cause::default()).map_err(at(&key))?;
        if let Some(Entry { kind: Kind::Directory, state: State::Clean, version, offset, .. }) = entry {
            let meta = access.directory(&key).and_then(|dir| Meta::of(dir.file(), &Stat::of(&dir)?));
            let label = Label { version, offset, is_linked: false };
            batch.insert(key.clone(), Change::Directory(label, meta.map_err(at(&key))?));
        }
    }
    Ok(())
}

/// Keeps the files that the batch would destroy and that may exist nowhere else. They are on disk when this returns.
///
/// Returns the names that can simply be unlinked, without a place among the deleted files: those kept here, those whose
/// files are reused, journals, and the files that a database server has deleted.
fn keep_unique_files(store: &mut Store, state_dir: &Path, batch: &Batch) -> Result<BTreeSet<Key>, Failure> {
    let (mut reused, mut kept) = (BTreeSet::new(), BTreeSet::new());
    let mut servers = store.databases.directories(&store.index);
    // A data directory that is deleted as a whole is still a database.
    servers.retain(|directory, _| !matches!(batch.get(directory), Some(Change::Remove)));
    for (key, change) in batch {
        match (change, key.database()) {
            (Change::Reuse(_, reuse), _) => reused.extend(reuse.old_names.iter().cloned()),
            (Change::Remove, _) if servers.keys().any(|directory| key.is_within(directory)) => {
                _ = kept.insert(key.clone())
            }
            // A journal comes and goes with each transaction, and is of no use without its database.
            (Change::Remove, Some(database)) if store.index.is(&database, Kind::Database) => {
                kept.extend((!matches!(batch.get(&database), Some(Change::Remove))).then(|| key.clone()));
            }
            _ => {}
        }
    }
    let mut keeper = Keeper::new(store, state_dir);
    let leaves_tree = |key: &Key| batch.contains_key(key) && !reused.contains(key);
    for (key, change) in batch {
        let successor = match change {
            Change::Reuse(_, reuse) if reuse.base == *key && reuse.patch.is_none() => continue,
            _ if reused.contains(key) => Successor::Reused,
            Change::Remove => Successor::Nothing,
            Change::Directory(..) => Successor::Directory,
            Change::Replace(label, staged) => Successor::File(label.version, Some(staged)),
            Change::Reuse(label, _) => Successor::File(label.version, None),
        };
        keeper.keep(key, &successor, &leaves_tree).map_err(at(key))?;
    }
    kept.append(&mut keeper.finish()?);
    kept.append(&mut reused);
    Ok(kept)
}

/// Finds the existing files to which the batch's new hard links can be linked. For each such version, it returns a name
/// in the tree that has the version and that the batch does not change.
fn find_link_sources(store: &mut Store, batch: &Batch, hard_links: &mut HardLinks) -> BTreeMap<Version, Source> {
    let (mut access, mut sources) = (store.access(), BTreeMap::new());
    for (key, change) in batch {
        if let Change::Replace(label @ Label { is_linked: true, .. }, _) = change
            && let Some(other_name) = hard_links.0.insert(label.version, key.clone())
            && !batch.contains_key(&other_name)
            && other_name.in_tree().0 == key.in_tree().0
            && let Ok(Some(entry)) = store.examine(&mut access, &other_name, Cause::default())
            && (entry.version, entry.state) == (label.version, State::Clean)
        {
            sources.insert(label.version, Source::Tree(other_name));
        }
    }
    sources
}

/// The file to which the further names of a version are linked.
enum Source {
    Tree(Key),
    /// An index into [`Plan::staged`].
    Staged(usize),
}

/// Prepares the steps of a redo record.
struct Plan<'a> {
    access: Access,
    state_dir: &'a Path,
    stagings: Stagings,
    /// The files that the steps name.
    staged: Vec<Staged>,
    sources: BTreeMap<Version, Source>,
}

impl Plan<'_> {
    /// Turns a change into a step. A reused file that gets another name is first linked into the staging directory,
    /// because an earlier step may replace its old name.
    fn action(&mut self, key: &Key, change: Change, is_kept: bool) -> io::Result<Action> {
        let mut base_inode = None;
        let (label, staged, update) = match change {
            Change::Remove => return Ok(Action::Remove { is_kept }),
            Change::Directory(label, meta) => return Ok(Action::Directory(label, meta)),
            Change::Replace(label, staged) => (label, Some(self.link_to_source(label, staged)), None),
            Change::Reuse(label, Reuse { base, inode, meta, size, patch, .. }) => {
                base_inode = Some(inode);
                let (dir, name) = self.access.locate(&base)?;
                let staging = self.stagings.of(&mut self.access, key, self.state_dir)?;
                let moved = (base != *key).then(|| Staged::link(&dir, name, &staging)).transpose()?;
                let patch = patch.map(|(data, runs)| (self.hold(data), runs));
                (label, moved, Some(Update { meta, size, patch }))
            }
        };
        // Opening the staging directory adds it to those that are synced before the redo record is written.
        self.stagings.of(&mut self.access, key, self.state_dir)?;
        let stat = match &staged {
            Some(staged) => staged.dir.stat(&staged.name)?,
            None => self.access.stat(key)?,
        };
        let inode = stat.ok_or(ErrorKind::NotFound)?.inode();
        if base_inode.is_some_and(|base| base != short_mix(&[inode])) {
            return Err(changed_meanwhile(&mut self.access, key));
        }
        if label.is_linked && staged.is_some() && update.is_none() {
            self.sources.entry(label.version).or_insert(Source::Staged(self.staged.len()));
        }
        Ok(Action::Place(Placement { label, inode, staged: staged.map(|staged| self.hold(staged)), update }))
    }

    /// Stores a staged file in the plan, because dropping it would delete it. Returns its name for the redo record.
    fn hold(&mut self, staged: Staged) -> Bytes {
        let name = Bytes(staged.name.clone());
        self.staged.push(staged);
        name
    }

    /// Replaces a staged file with a hard link to another file of the same version. If that fails, the name gets its
    /// own file.
    fn link_to_source(&mut self, label: Label, mut staged: Staged) -> Staged {
        let linked = match self.sources.get(&label.version).filter(|_| label.is_linked) {
            Some(Source::Tree(other_name)) => {
                self.access.locate(other_name).and_then(|(dir, name)| Staged::link(&dir, name, &staged.dir)).ok()
            }
            Some(Source::Staged(at)) => {
                self.staged.get(*at).and_then(|it| Staged::link(&it.dir, &it.name, &staged.dir).ok())
            }
            None => None,
        };
        staged.stays &= linked.is_none();
        linked.unwrap_or(staged)
    }
}
