//! Notices a tree that was unmounted, replaced or emptied, before that can look like deleted files.

use std::io;

use hastmon_replica::{Act, CopyId, Facts, Goal, Rebuild, authorize};
use hastmon_sys::program::now;
use rustix::fs::fsync;
use rustix::io::Errno;

use super::{Driver, Order};
use crate::engine::decide::{Identity, is_emptied};
use crate::engine::index::{Kind, State};
use crate::engine::roots::{Root, open_path};
use crate::engine::store::{Store, observe};

/// While a tree is unmounted or replaced, the check of the trees is repeated after this multiple of its own duration.
const PAUSE_FACTOR: u32 = 20;

/// The problem, if most files of a tree were deleted while the service did not run here.
pub(super) fn emptied(store: &Store) -> Option<String> {
    let root = store.roots.0.iter().find(|root| is_emptied(store.index.count(&root.key)))?;
    let (missing, path) = (store.index.count(&root.key).missing, root.tree.path.display());
    let subject = if root.is_single() { format!("{path} has") } else { format!("{missing} files of {path} have") };
    Some(format!("{subject} vanished while the service did not run here"))
}

/// Whether a tree's file system has failed. Its names may still be cached, although no file can be read.
pub(super) fn has_failed_disk(store: &Store) -> bool {
    let mut tops = store.roots.0.iter().filter_map(|root| open_path(&root.top).ok());
    tops.any(|top| matches!(fsync(top), Err(Errno::IO | Errno::ROFS)))
}

/// Accepts that the missing files are gone. An operator must have confirmed that, because a writer's standbys then
/// remove them too.
pub(super) fn accept_missing(store: &mut Store) {
    if store.record.is_writer {
        store.adopt(false);
    } else {
        store.revise(&|entry| entry.state == State::Missing, &mut |store, key, _| store.set(key, None));
    }
}

/// Whether the directory `found` may replace the `known` one without an operator's decision. No file can be lost if the
/// tree had none, if a standby's new directory is empty, or if the new directory has all the files.
fn is_harmless(store: &Store, root: &Root, known: Identity, found: Identity, follows: bool) -> bool {
    let (count, is_unmounted) = (store.index.count(&root.key), found.mount_depth < known.mount_depth);
    let is_empty = || match open_path(&root.top).and_then(|dir| dir.names()) {
        Ok(mut names) => names.all(|name| name.is_ok_and(|name| root.excludes.covers(&name, true))),
        Err(_) => found.directory.is_none(),
    };
    if count.present + count.missing == 0 || (follows && is_empty()) {
        return !is_unmounted;
    }
    // The tree may have been moved to another disk. The new directory is accepted if it has every file, with the same
    // size and time.
    let mut access = store.access();
    access.identities.insert(root.key.clone(), found);
    let mut files = store.index.below(&root.key).filter(|(_, entry)| entry.kind != Kind::Directory);
    files.all(|(key, old)| {
        observe(&mut access, &key, None).is_ok_and(|new| new.is_some_and(|new| new.shape == old.shape))
    })
}

impl Driver {
    /// Checks that each tree is still the directory that the index describes, and sets `fault` if one is not.
    pub(super) fn check_trees(&mut self, store: &mut Store, order: &Order) {
        let is_confirmed = authorize(Act::DropDamaged, &Facts::default(), &order.evidence).is_ok();
        if is_confirmed && !self.is_confirmed && (self.fault.is_some() || emptied(store).is_some()) {
            self.is_confirmed = true;
            self.shared.scanner().restart();
        } else if self.fault.is_some() && now() < self.next_identification {
            return;
        }
        let (start, roots) = (now(), store.roots.clone());
        let checked = roots.0.iter().map(|root| {
            self.check_tree(store, root, &order.goal)
                .unwrap_or_else(|error| Some(format!("cannot be opened: {error}")))
                .map(|what| format!("{} {what}", root.top.display()))
        });
        let faults: Vec<String> = checked.flatten().collect();
        // A primary with one faulty tree goes on sending the others, because the service still writes to them.
        let goes_on = self.has_passed
            && store.record.is_writer
            && faults.len() < roots.0.len()
            && !matches!(order.goal, Goal::Follow { .. });
        let is_over = self.fault.is_some() && faults.is_empty();
        self.fault = faults.into_iter().next();
        if is_over || (self.fault.is_some() && !goes_on) {
            self.suspend(store);
        }
        if self.fault.is_some() {
            self.is_confirmed = false;
            self.next_identification = now() + now().saturating_sub(start) * PAUSE_FACTOR;
        }
    }

    /// Accepts the directory at a tree's path, or returns the end of a sentence that says why it is refused.
    fn check_tree(&mut self, store: &mut Store, root: &Root, goal: &Goal) -> io::Result<Option<String>> {
        let known = store.record.identities.get(&root.key).copied();
        if known.map(|known| known.directory) == Some(root.directory()?) {
            return Ok(None);
        }
        let found = root.identify()?;
        let rebuild = if let Goal::Follow { rebuild, .. } = goal { Some(*rebuild) } else { None };
        let is_ordered = self.is_confirmed || rebuild == Some(Rebuild::Replace(CopyId(store.record.copy)));
        if known.is_none() && store.record.family.is_some() {
            store.record.added.insert(root.key.clone());
        }
        match known {
            _ if store.record.family.is_none() => {}
            None if store.record.is_writer => store.has_news = true,
            None => _ = store.record.partial.insert(root.key.clone()),
            Some(known) if is_ordered || is_harmless(store, root, known, found, rebuild.is_some()) => {}
            Some(known) if found.mount_depth < known.mount_depth => return Ok(Some("is no longer mounted".to_owned())),
            Some(_) if found.directory.is_none() => return Ok(Some("is missing".to_owned())),
            Some(_) => return Ok(Some("was replaced by another directory".to_owned())),
        }
        store.record.identities.insert(root.key.clone(), found);
        self.suspend(store);
        Ok(None)
    }
}
