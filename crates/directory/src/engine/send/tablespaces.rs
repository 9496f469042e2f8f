//! Finds the files of InnoDB that must be read after a moment, because it writes them asynchronously.
//!
//! Such a write may cause no notification. It changes the file's time when it is submitted, and its data lands later.
//! A reading in between misses a page for which a later checkpoint in the log vouches, and the kernel offers no way to
//! wait for it. These files are therefore read *after* the moment, when every write that had ended before it is
//! visible. If their times are still those from before the moment, they have no later write either.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::engine::index::Entry;
use crate::engine::key::Key;
use crate::engine::store::{Cause, Store};
use crate::servers::is_tablespace;

/// A write has landed this long after it was submitted. The kernel reports a disk that takes longer as hung.
pub(super) const LANDING_TIME: Duration = Duration::from_secs(120);
/// Before Linux 6.13, writes within one tick of the clock give a file the same time. This is two of the longest ticks.
pub(super) const CLOCK_TICKS: Duration = Duration::from_millis(20);

/// Examines all tablespaces, and returns those that must be read now: the `changed` ones, and those to which a write
/// may be under way. `None` if one has changed since the standby's `feed` was last emptied, which spoils the moment.
pub(super) fn to_read(store: &mut Store, feed: u64, changed: &BTreeSet<Key>) -> Option<Vec<(Key, Entry)>> {
    let (mut access, mut all) = (store.access(), Vec::new());
    for (key, settled_stamp) in store.databases.tablespaces.clone() {
        // The store records any error.
        let Ok(Some(entry)) = store.examine(&mut access, &key, Cause::default()) else { continue };
        let mut is_settled = settled_stamp == Some(entry.stamp);
        if !is_settled && matches!(access.stat(&key), Ok(Some(stat)) if stat.age() >= LANDING_TIME) {
            // A last version makes every standby compare the file, also one that connects only later.
            let _ = store.examine(&mut access, &key, Cause { is_suspect: true, ..Cause::default() });
            is_settled = store.is_recording;
            store.databases.tablespaces.insert(key.clone(), is_settled.then_some(entry.stamp));
        }
        if !is_settled || changed.contains(&key) {
            all.push((key, entry));
        }
    }
    store.end_batch();
    let news = &store.feeds.get(&feed)?.changed;
    let is_spoilt = news.has_overflowed || news.keys.keys().any(|key| is_tablespace(key.split().1));
    (!is_spoilt).then_some(all)
}
