//! The last primary's side of `replica recover --replace`. It stages all files first, and installs them with one redo
//! record. A failure of either node therefore leaves the old moment or the new one.

use std::collections::BTreeSet;
use std::io;

use super::aside::Keeper;
use super::change::{self, Batch, Change, HardLinks};
use super::index::{Version, checksum_of};
use super::key::Key;
use super::meta::Owners;
use super::random;
use super::restore::{Admitted, admit, check_service};
use super::shared::Shared;
use super::side::Stagings;
use super::staged::Staged;
use super::wire::{Body, Group, Label, Link};

/// The files that one stream has staged. Dropping it removes them.
#[derive(Default)]
pub(super) struct Replacement {
    batch: Batch,
    stagings: Stagings,
    /// The sum of [`checksum_of`] for the staged files.
    sum: u64,
}

impl Replacement {
    /// Answers [`Request::Stage`](super::wire::Request::Stage).
    pub(super) fn stage(&mut self, shared: &Shared, link: &mut Link, groups: Vec<Group>) -> io::Result<()> {
        let Admitted { mut access, tree, names } = admit(shared, link, &groups, true)?;
        // The primary's journals do not fit the database that arrives.
        let store = shared.store();
        let present = names.iter().flatten().flatten().filter(|key| store.index.present(key).is_some());
        self.batch.extend(present.map(|key| (key.clone(), Change::Remove)));
        drop(store);
        let (staging, mut owners) = (self.stagings.of(&mut access, &tree, &shared.setup.state_dir)?, Owners::default());
        let wanted = groups.into_iter().zip(&names).filter(|(_, names)| names.is_some());
        let mut received = Vec::new();
        for (key, mut meta, body) in wanted.flat_map(|(group, _)| group) {
            meta.localize(&mut owners)?;
            let label = Label { version: Version(random()), offset: 0, is_linked: false };
            if matches!(body, Body::Directory) {
                self.batch.insert(key, Change::Directory(label, meta));
                continue;
            }
            let staged = Staged::create(staging.clone(), &meta, &body, &mut link.input)?;
            let stat = staged.dir.stat(&staged.name)?.ok_or(io::ErrorKind::NotFound)?;
            received.push(staged.name.clone());
            self.sum = self.sum.wrapping_add(checksum_of(&key, stat.shape()));
            self.batch.insert(key, Change::Replace(label, staged));
        }
        Staged::sync_all(&staging, &received)?;
        link.reply(&Vec::from_iter(names.iter().map(Option::is_some)))
    }

    /// Installs the staged files if the result has the checksum `moment`. The old files go to a folder `replaced`.
    pub(super) fn install(mut self, shared: &Shared, moment: u64) -> io::Result<()> {
        let (mut store, state_dir) = (shared.writer()?, &shared.setup.state_dir);
        check_service(shared, true)?;
        shared.catch_up(&mut store);
        let names: BTreeSet<Key> = self.batch.keys().cloned().collect();
        if store.index.checksum(&names).wrapping_add(self.sum) != moment {
            return Err(io::Error::other(
                "nothing was replaced, because some files have changed meanwhile, or cannot replace the primary's",
            ));
        }
        for change in self.batch.values_mut() {
            if let Change::Directory(label, _) | Change::Replace(label, _) = change {
                label.offset = store.record.offset + 1;
            }
        }
        let mut keeper = Keeper::new(&mut store, state_dir);
        names.iter().try_for_each(|key| keeper.keep_replaced(key))?;
        keeper.finish().map_err(|failure| failure.error)?;
        let mut hard_links = HardLinks::of(&store.index);
        change::install_batch(&mut store, state_dir, self.batch, &mut hard_links, None).map_err(|failure| {
            let next =
                if store.redo.is_some() { ". The last primary finishes the replacement once it can" } else { "" };
            let path = failure.key.map(|key| store.roots.show(&key) + ": ").unwrap_or_default();
            io::Error::other(format!("{path}{}{next}", failure.error))
        })
    }
}
