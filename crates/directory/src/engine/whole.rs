//! Sets a standby's data directory aside as a whole, because a part of a database's files is no database.
//!
//! The copies are in `CATEGORY/PATH/TIME` of the tree's [`Side`], where `replica recover` never takes files from.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use hastmon_part::store::kept::bound::{self, Disk};
use rustix::fs::{Advice, fadvise, fstatvfs, syncfs};

use super::content::{self, WRITEBACK_TIME};
use super::dir::{Dir, Stat, if_present};
use super::index::{Entry, Kind, State, Version};
use super::key::Key;
use super::meta::Meta;
use super::random;
use super::roots::Access;
use super::shared::Shared;
use super::side::{KeptCategory, REPLACED_DATABASES, SET_ASIDE_DATABASES, Side, batches, databases_in};
use super::stage::Stage;
use super::store::Store;
use super::trouble::{Failure, at};
use super::upstream::store_to_install;
use super::wire::Peer;
use crate::servers::{self, Server};

/// The number of copies of one data directory. Those of repeated changes on a standby are counted apart, so that they
/// cannot push out the copy of a failover.
const MAX_COPIES: usize = 2;
/// The length of the name that stands for a data directory's path.
const MAX_NAME: usize = 100;
/// The name of a copy until it is complete.
const UNFINISHED: &str = "unfinished-database";
/// The advice starts a server on a further copy here. Its user cannot enter the directories of hastmon.
const SCRATCH: &str = "/var/lib/old-database";

/// Makes the standby compare the content of all data directories with a new primary's after a failover. The versions do not prove that
/// they are equal: a power loss can keep an asynchronous write without its time, and a relation of PostgreSQL is read
/// while it changes.
///
/// The same holds for the files that have, or may have, a lost write. They are dropped from the cache, which may still have it.
pub(super) fn distrust_versions(store: &mut Store) {
    let (mut damaged, mut access) = (std::mem::take(&mut store.record.damaged), store.access());
    damaged.extend(last_written(store, &mut access));
    store.revise(&|entry| damaged.contains(&entry.inode), &mut |store, key, entry| {
        let _ = access.locate(key).and_then(|(dir, name)| Ok(fadvise(dir.read(name)?, 0, None, Advice::DontNeed)?));
        store.set(key, Some(Entry { version: Version(random()), ..entry }));
    });
    for directory in store.databases.directories(&store.index).into_keys() {
        for (key, entry) in members(store, &directory) {
            if matches!(entry.state, State::Clean | State::Unsent) && entry.kind != Kind::Directory {
                store.set(&key, Some(Entry { version: Version(random()), ..entry }));
            }
        }
    }
}

/// The inodes of the last files that a failed writer has changed. Its record can lack their write errors: a program that syncs a file
/// takes the error away, and the failing disk may have had the record too.
fn last_written(store: &Store, access: &mut Access) -> Vec<u32> {
    if !store.record.is_writer {
        return Vec::new();
    }
    let Some(term) = store.record.terms.last() else { return Vec::new() };
    let is_own = |entry: &Entry| {
        entry.offset > term.branch.begin
            && matches!(entry.kind, Kind::File | Kind::Database)
            && matches!(entry.state, State::Clean | State::Unsent)
    };
    let mut ages = Vec::new();
    for (key, entry) in store.index.after(None, &is_own) {
        if let Ok(Some(stat)) = access.stat(&key) {
            ages.push((stat.age(), entry.inode));
        }
    }
    let Some(&(newest, _)) = ages.iter().min() else { return Vec::new() };
    ages.into_iter().filter(|(age, _)| *age <= newest + WRITEBACK_TIME).map(|(_, inode)| inode).collect()
}

fn members(store: &Store, directory: &Key) -> Vec<(Key, Entry)> {
    store.index.below(directory).filter(|(_, entry)| entry.state != State::Missing).collect()
}

/// Copies each data directory that may have content which the primary lacks. Call this before every installation.
///
/// Returns whether one was copied. Its files then have versions that no node has, and must be asked for again.
pub(super) fn keep(shared: &Shared, peer: &Peer, stage: &Stage) -> Result<bool, Failure> {
    let (store, mut has_copied) = (shared.store(), false);
    let (directories, mut access) = (store.databases.directories(&store.index), store.access());
    drop(store);
    for directory in directories.into_keys() {
        let store = store_to_install(shared, peer)?;
        let is_restored = is_restored(&store, stage, &directory);
        let is_unique = |(key, entry): &(Key, Entry)| match entry.state {
            _ if entry.kind == Kind::Directory => false,
            State::Changed | State::Unsent => true,
            _ if store.record.may_roll_back(entry) => {
                is_restored || matches!(access.stat(key), Ok(Some(stat)) if stage.has_older_file(key, &stat))
            }
            _ => false,
        };
        let Some((cause, _)) = store.index.below(&directory).find(is_unique) else { continue };
        let is_replacing = store.record.is_replacing;
        drop(store);
        match copy_aside(shared, peer, &directory) {
            // The order to rebuild is the way out of a full disk or an unreadable file. Only the files that differ are
            // kept then.
            Err(error) if is_replacing && error.kind() != ErrorKind::ConnectionAborted => continue,
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => return Err(error.into()),
            other => other.map_err(at(&directory))?,
        }
        let (data, cause) = (shared.roots.show(&directory), shared.roots.show(&cause));
        let _ = writeln!(io::stderr(), "kept a copy of {data}, because the primary may lack the content of {cause}");
        has_copied = true;
    }
    Ok(has_copied)
}

/// Whether the primary has replaced every file of a data directory, which no server does. The times of the files do not
/// show every restore: a copy may get new ones, and the server's recovery rewrites the files that differ.
fn is_restored(store: &Store, stage: &Stage, directory: &Key) -> bool {
    store.index.below(directory).all(|(key, entry)| {
        entry.kind == Kind::Directory || entry.state == State::Missing || stage.has_later_change(&key, &entry)
    })
}

/// The store is not locked during the copying, which can take minutes. Only the calling thread installs files.
fn copy_aside(shared: &Shared, peer: &Peer, directory: &Key) -> io::Result<()> {
    let store = shared.store();
    let (mut access, files, record) = (store.access(), members(&store, directory), store.record.clone());
    drop(store);
    let side = Side::open(&mut access, directory, &shared.setup.state_dir, true)?;
    let category = if record.is_replacing { REPLACED_DATABASES } else { SET_ASIDE_DATABASES };
    // The name appears in commands for the operator, and the service's user may have chosen the path.
    let path = access.roots.show(directory).replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    let own = path.get(path.len().saturating_sub(MAX_NAME).max(1)..).unwrap_or_default();
    let (top, is_repeated) = (side.enter(category, true)?, record.partial.is_empty());
    top.make(own.as_bytes())?;
    let copies = top.enter(own.as_bytes())?;
    let rivals = batches(&copies)?.into_iter().filter(|(name, _)| KeptCategory::is_repeated(name) == is_repeated);
    for (name, _) in rivals.rev().skip(MAX_COPIES - 1) {
        fs::remove_dir_all(copies.path(name.as_bytes()))?;
        let path = side.path.join(category).join(own).join(name);
        let _ = writeln!(io::stderr(), "removed the kept database {}, because too many are kept", path.display());
    }
    let remove_unfinished = || if_present(fs::remove_dir_all(copies.path(UNFINISHED.as_bytes())));
    remove_unfinished()?;
    let copied = copy(&mut access, directory, &files, &copies, peer).and_then(|()| store_to_install(shared, peer));
    let mut store = copied.inspect_err(|_| _ = remove_unfinished())?;
    let name = if is_repeated { KeptCategory::repeated_folder() } else { KeptCategory::new_folder() };
    copies.rename(UNFINISHED.as_bytes(), &copies, name.as_bytes())?;
    copies.file().sync_all()?;
    for (key, entry) in members(&store, directory).into_iter().filter(|(_, entry)| entry.kind != Kind::Directory) {
        // This offset is too late for `Record::may_roll_back`, so the same files are not kept again.
        let offset = entry.offset.max(store.record.adopted);
        store.set(&key, Some(Entry { version: Version(random()), offset, state: State::Clean, ..entry }));
    }
    store.has_set_aside = true;
    store.save()
}

/// Copies the `files` of a data directory to [`UNFINISHED`] in `place`, and syncs them. Symbolic links are left out,
/// because they would lead a server on the copy to the files of the running one.
fn copy(access: &mut Access, directory: &Key, files: &[(Key, Entry)], place: &Dir, peer: &Peer) -> io::Result<()> {
    let sizes = files.iter().filter_map(|(key, _)| Some(access.stat(key).ok()??.allocated()));
    let (bytes, disk) = (sizes.fold(0, u64::saturating_add), Disk::from(&fstatvfs(place)?));
    if disk.size > 0 && !bound::has_room(&[], disk, bytes) {
        return Err(ErrorKind::StorageFull.into());
    }
    let make = |access: &mut Access, key: &Key, parent: &Dir, name: &[u8]| {
        parent.make(name)?;
        let model = access.directory(key)?;
        Meta::of(model.file(), &Stat::of(&model)?)?.apply(parent.enter(name)?.file())
    };
    make(access, directory, place, UNFINISHED.as_bytes())?;
    for (key, entry) in files {
        let mut parent = place.enter(UNFINISHED.as_bytes())?;
        for name in key.parent().names().skip(directory.names().count()) {
            parent = parent.enter(name)?;
        }
        match entry.kind {
            Kind::Directory => make(access, key, &parent, key.split().1)?,
            Kind::File | Kind::Database => {
                let (dir, name) = access.locate(key)?;
                let (old, new) = (dir.read(name)?, parent.create(name)?);
                if !content::copy(&old, &new, &|| peer.is_open())? {
                    return Err(ErrorKind::ConnectionAborted.into());
                }
                Meta::of(&old, &Stat::of(&old)?)?.apply(&new)?;
            }
            Kind::Special => {}
        }
    }
    Ok(syncfs(place)?)
}

/// The text of `replica recover` about the data directories that are set aside on this node, if there are any.
pub(super) fn advice(shared: &Shared) -> Option<String> {
    let (mut access, mut all) = (shared.store().access(), Vec::<PathBuf>::new());
    for root in shared.roots.0.iter() {
        let Ok(side) = Side::open(&mut access, &root.key, &shared.setup.state_dir, false) else { continue };
        all.extend(databases_in(&side, SET_ASIDE_DATABASES).into_iter().map(|(path, ..)| path));
    }
    let texts: Vec<String> = all.iter().map(|copy| advice_for(copy)).collect();
    (!texts.is_empty()).then(|| texts.join(". "))
}

fn advice_for(copy: &Path) -> String {
    let server = match servers::of(copy) {
        Some(Server::Postgresql) => format!(
            "`rm -f {SCRATCH}/postmaster.pid` and `runuser -u postgres -- postgres --single -D {SCRATCH} -c \
             config_file=/dev/null DATABASE`"
        ),
        Some(Server::Mysql) => {
            // Without its binary log, MariaDB refuses to start if a commit was in progress. That commit may have been
            // acknowledged. MySQL finds its binary log by itself.
            let option = if copy.join("aria_log_control").exists() { " --tc-heuristic-recover=commit" } else { "" };
            format!(
                "`mysqld --no-defaults --user=mysql --datadir={SCRATCH} --socket={SCRATCH}/socket --skip-networking \
                 --skip-grant-tables{option}`"
            )
        }
        Some(Server::Mongodb) => format!("`mongod --dbpath {SCRATCH} --bind_ip {SCRATCH}/query.sock --nounixsocket`"),
        None => "the server on that copy".to_owned(),
    };
    let copy = format!("'{}'", copy.to_string_lossy().replace('\'', r"'\''"));
    format!(
        "The data directory {copy} stays, because single files would damage the primary's database. To query it, run \
         `cp -aT {copy} {SCRATCH}`, then {server}, with the server's own programs. When you are done, run `rm -rf \
         {SCRATCH} {copy}`. To go back to it, see docs/databases-as-files.md"
    )
}
