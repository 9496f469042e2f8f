//! Converts what earlier releases have stored. [`Record::format`](super::decide::Record::format) counts the finished
//! steps, and each step can be repeated after a crash.

use std::io::{self, Write as _};

use rustix::fs::syncfs;

use super::dir::{Dir, if_present};
use super::index::{Entry, Kind, Version, mix};
use super::random;
use super::shared::Shared;
use super::side::{KeptCategory, MAX_DEPTH, OLDER, Side, batches};
use super::store::Store;

/// The formats after the two steps.
const WITHOUT_IMAGES: u32 = 1;
const WITHOUT_OLDER_NAMES: u32 = 2;

/// Gives each SQLite database a version that no other node has, so that its content is compared once.
///
/// 1.0.0-beta.4 sent a database merged with its journal. Such an image would otherwise count as the primary's file of
/// that version, also after its node has been promoted. An unfinished redo record may still install one.
pub(super) fn index(store: &mut Store) {
    if store.record.format >= WITHOUT_IMAGES || store.redo.is_some() {
        return;
    }
    let salt = random();
    store.revise(&|entry| entry.kind == Kind::Database && entry.has_version(), &mut |store, key, entry| {
        // Hard links must still share their version.
        let version = Version(mix(&[salt, entry.inode.into(), entry.stamp.into()]));
        store.set(key, Some(Entry { version, ..entry }));
    });
    // A power loss can keep a later line of the index and lose an earlier one, so the entries are synced first. After
    // an error, the next save replaces the whole file at once.
    let _ = store.save();
    store.record.format = WITHOUT_IMAGES;
}

/// Moves the set-aside files that have the suffix [`OLDER`] to the replaced ones.
///
/// 1.0.0-beta.4 added that suffix when it set a newer file of the same name aside. `replica recover` must not bring
/// such a name into the tree.
pub(super) fn kept_files(shared: &Shared) -> io::Result<()> {
    if shared.store().record.format != WITHOUT_IMAGES {
        return Ok(());
    }
    let mut access = shared.store().access();
    for root in shared.roots.0.iter() {
        let Some(side) = if_present(Side::open(&mut access, &root.key, &shared.setup.state_dir, false))? else {
            continue;
        };
        let Some(top) = if_present(side.enter(KeptCategory::SetAside.name(), false))? else { continue };
        for (folder, _) in batches(&top)? {
            let Some(dir) = if_present(top.enter(folder.as_bytes()))? else { continue };
            if move_older(&side, &dir, &[folder.as_bytes()])? {
                syncfs(&dir)?;
                let place = side.path.join(KeptCategory::Replaced.name()).join(folder);
                let _ = writeln!(io::stderr(), "moved older versions of set-aside files to {}", place.display());
            }
        }
    }
    shared.store().record.format = WITHOUT_OLDER_NAMES;
    Ok(())
}

/// Handles the directory `dir`, which is at `path` below `set-aside`. Returns whether a name was moved.
fn move_older(side: &Side, dir: &Dir, path: &[&[u8]]) -> io::Result<bool> {
    let mut has_moved = false;
    for name in dir.names()?.collect::<io::Result<Vec<_>>>()? {
        if String::from_utf8_lossy(&name).contains(OLDER) {
            let mut place = side.enter(KeptCategory::Replaced.name(), true)?;
            for step in path {
                place.make(step)?;
                place = place.enter(step)?;
            }
            dir.rename(&name, &place, &name)?;
            has_moved = true;
        } else if path.len() <= MAX_DEPTH
            && let Some(inner) = if_present(dir.enter(&name))?
        {
            has_moved |= move_older(side, &inner, &[path, &[&name]].concat())?;
        }
    }
    Ok(has_moved)
}
