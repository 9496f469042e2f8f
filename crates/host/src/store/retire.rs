//! Retires the in-sync sets of resources that left the configuration while no daemon was running. A running daemon does
//! the same when a reload removes a resource.

use std::collections::BTreeSet;
use std::fs;

use hastmon_core::lease::record::{MAX_TEXT_LEN, VoteRecord};

use super::{PREFIX, Store, StoreError, failed, read_file};

impl Store {
    /// Marks the set in the record of every resource that is not `configured`. A damaged record has no set to revive.
    pub fn retire_sets<'a>(&self, configured: impl Iterator<Item = &'a str>) -> Result<(), StoreError> {
        let in_use: BTreeSet<_> = configured.map(|resource| self.path(resource)).collect();
        let unreadable = |source| failed("read", &self.directory, source);
        for entry in fs::read_dir(&self.directory).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let path = entry.path();
            if in_use.contains(&path) || !entry.file_name().to_string_lossy().starts_with(PREFIX) {
                continue;
            }
            let text = read_file(&path, MAX_TEXT_LEN)?.unwrap_or_default();
            if let Ok(mut record) = VoteRecord::from_text(&String::from_utf8_lossy(&text))
                && let Some(set) = record.in_sync.as_mut().filter(|set| !set.is_retired)
            {
                set.is_retired = true;
                self.replace(&path, &record.to_text(), MAX_TEXT_LEN)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::lease::Voters;
    use hastmon_core::lease::in_sync::InSyncSet;

    use super::*;

    #[test]
    fn only_the_set_of_a_missing_resource_is_retired() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("state")).unwrap();
        let (holder, epoch, hold, pinned, pinned_for, is_only_copy) = Default::default();
        let (voters, in_sync) = (Voters::new(["a".into()]), Some(InSyncSet::default()));
        let record = VoteRecord {
            holder,
            epoch,
            hold,
            voters,
            pinned,
            pinned_for,
            is_only_copy,
            has_casting_vote: false,
            in_sync,
        };
        ["old", "new"].iter().for_each(|name| store.write(name, &record).unwrap());
        store.retire_sets(["new"].into_iter()).unwrap();
        let is_retired = |name| store.read(name).unwrap().unwrap().in_sync.unwrap().is_retired;
        assert_eq!(["old", "new"].map(is_retired), [true, false]);
    }
}
