//! The primary's side of `replica recover`: stores the files that a standby has set aside, and replaces none.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write as _};

use rustix::fs::{RenameFlags, renameat_with};
use rustix::io::Errno;

use super::dir::{Dir, Stat, if_present};
use super::key::{Key, SHARED_MEMORY};
use super::meta::{Meta, Owners};
use super::roots::Access;
use super::shared::Shared;
use super::side::{INCOMING, Side};
use super::staged::Staged;
use super::store::{Cause, Store};
use super::wire::{Body, Group, Link, bytes_of};

/// The names that must be free before a file comes back: its own, and those of its database and journals. SQLite would
/// apply a journal to the wrong database.
pub(super) fn related(key: &Key) -> Vec<Key> {
    let mut names = key.family();
    names.extend(names.first().map(|database| database.with_suffix(SHARED_MEMORY)));
    names
}

/// Files are added only while the service runs here. They are replaced only while it is stopped, because it would go on
/// using the old ones.
pub(super) fn check_service(shared: &Shared, replaces: bool) -> io::Result<()> {
    match (shared.is_serving(), replaces) {
        (false, false) => Err(io::Error::other("the resource does not run")),
        (true, true) => Err(io::Error::other("the resource is running")),
        _ => Ok(()),
    }
}

/// Returns the names that a group needs on the primary. `None` if it cannot have them.
fn free_names(store: &Store, access: &mut Access, group: &Group, replaces: bool) -> io::Result<Option<Vec<Key>>> {
    let (first, _, body) = group.first().ok_or(ErrorKind::InvalidData)?;
    let is_directory = matches!(body, Body::Directory);
    let names = if is_directory { vec![first.clone()] } else { related(first) };
    if first.is_root() || !group.iter().all(|(key, ..)| names.contains(key)) {
        return Err(ErrorKind::InvalidData.into());
    }
    // The primary's database and journals are replaced only if the database itself arrives, and not for a journal
    // alone.
    let may_replace = replaces && !is_directory && names.first() == Some(first);
    let is_obstacle = |stat: Stat| !may_replace || stat.kind().is_dir();
    let is_free = !store.databases.contains(&store.index, first)
        && group.iter().all(|(key, ..)| store.roots.includes(key, is_directory))
        && !names.iter().any(|key| access.stat(key).ok().flatten().is_some_and(is_obstacle));
    Ok(is_free.then_some(names))
}

/// The groups of one request that the primary takes.
pub(super) struct Admitted {
    pub(super) access: Access,
    pub(super) tree: Key,
    /// For each group that was offered, the names that it needs. `None` if it is refused.
    pub(super) names: Vec<Option<Vec<Key>>>,
}

/// Checks that files may come back now, and replies which groups are wanted. It creates the top directory if the primary
/// has never had it.
pub(super) fn admit(shared: &Shared, link: &mut Link, groups: &[Group], replaces: bool) -> io::Result<Admitted> {
    let mut keys = groups.iter().flatten().map(|(key, ..)| key);
    let tree = shared.roots.of(keys.next().ok_or(ErrorKind::InvalidData)?)?.key.clone();
    if !keys.all(|key| key.is_within(&tree)) {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut store = shared.writer()?;
    check_service(shared, replaces)?;
    if store.access().stat(&tree)?.is_none() {
        store.create_root(&tree)?;
    }
    let mut access = store.access();
    let (mut names, mut new_directories, mut bytes) = (Vec::new(), BTreeSet::new(), 0_u64);
    for group in groups {
        let (first, _, body) = group.first().ok_or(ErrorKind::InvalidData)?;
        // A replacement creates all directories at its end.
        let has_parent =
            replaces || new_directories.contains(&first.parent()) || if_present(access.locate(first))?.is_some();
        let free = if has_parent { free_names(&store, &mut access, group, replaces)? } else { None };
        if free.is_some() {
            new_directories.extend(matches!(body, Body::Directory).then(|| first.clone()));
            bytes = bytes.saturating_add(bytes_of(group));
        }
        names.push(free);
    }
    drop(store);
    // The sender would not read an error that comes during the transfer.
    access.directory(&tree)?.check_room(bytes)?;
    link.reply(&Vec::from_iter(names.iter().map(Option::is_some)))?;
    link.output.flush()?;
    Ok(Admitted { access, tree, names })
}

/// Answers [`Request::Add`](super::wire::Request::Add).
pub(super) fn add(shared: &Shared, link: &mut Link, mut groups: Vec<Group>) -> io::Result<()> {
    let Admitted { mut access, tree, names } = admit(shared, link, &groups, false)?;
    let incoming = Side::open(&mut access, &tree, &shared.setup.state_dir, true)?.enter(INCOMING, true)?;
    let (mut owners, mut staged) = (Owners::default(), BTreeMap::new());
    for (group, _) in groups.iter_mut().zip(&names).filter(|(_, names)| names.is_some()) {
        for (key, meta, body) in group {
            meta.localize(&mut owners)?;
            if !matches!(body, Body::Directory) {
                staged.insert(key.clone(), Staged::create(incoming.clone(), meta, body, &mut link.input)?);
            }
        }
    }
    Staged::sync_all(&incoming, &Vec::from_iter(staged.values().map(|file| file.name.clone())))?;
    let mut store = shared.writer()?;
    check_service(shared, false)?;
    let (mut access, mut parents, mut changed, mut stored) = (store.access(), BTreeMap::new(), Vec::new(), Vec::new());
    let result = groups.iter().zip(&names).try_for_each(|(group, admitted)| {
        // The service may have taken a name during the transfer.
        let names = if admitted.is_some() { free_names(&store, &mut access, group, false)? } else { None };
        let mut is_created = names.is_some();
        changed.extend(names.into_iter().flatten());
        // The journals are created first, so that a service which finds the database also finds them.
        for (key, meta, _) in group.iter().rev() {
            if is_created && let Some((dir, name)) = if_present(access.locate(key))? {
                is_created = create(&dir, name, meta, staged.get(key))?;
                parents.insert(key.parent(), dir);
            } else {
                is_created = false;
            }
        }
        stored.push(is_created);
        io::Result::Ok(())
    });
    parents.values().try_for_each(|dir| dir.file().sync_all())?;
    record(&mut store, &changed);
    drop(store);
    link.reply(&stored)?;
    result
}

/// Gives a staged file its name, or creates a directory. Returns `false`, and replaces nothing, if the name is taken.
fn create(dir: &Dir, name: &[u8], meta: &Meta, file: Option<&Staged>) -> io::Result<bool> {
    let Some(staged) = file else {
        return Ok(dir.make(name)? && meta.apply(dir.enter(name)?.file()).map(|()| true)?);
    };
    let created = match renameat_with(&staged.dir, &*staged.name, dir, name, RenameFlags::NOREPLACE) {
        // Older versions of ZFS lack the flag.
        Err(Errno::INVAL) => staged.dir.link(&staged.name, dir, name),
        renamed => renamed.map_err(Into::into),
    };
    match created {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        created => created.map(|()| true),
    }
}

/// Gives the recovered files their versions at once. If a later scan found them while the service is stopped, the
/// standbys would take them for a restored backup and keep their old files.
fn record(store: &mut Store, names: &[Key]) {
    let (was_recording, mut access) = (std::mem::replace(&mut store.is_recording, true), store.access());
    for key in names {
        let _ = store.examine(&mut access, key, Cause::default());
    }
    store.commit();
    store.is_recording = was_recording;
}
