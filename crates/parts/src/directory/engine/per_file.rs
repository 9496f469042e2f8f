//! Copies files one by one, as release 0014a6ba does. Only a cluster that is being upgraded needs this module, and with
//! it rsync and sqlite3.
//!
//! The standby's files can then be from different moments. That release knows a SQLite database and its journals as one
//! file with one version, so it gets an image of them.

mod backlog;
mod fetch;
mod follow;
mod image;
#[cfg(test)]
mod model_tests;
mod rsync;
mod source;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

pub(super) use self::follow::Follower;
pub(super) use self::image::remove_leftover_images;
use self::source::Source;
use super::index::{Entry, Index, Kind, Version, mix};
use super::key::{JOURNALS, Key};
use super::lock;
use super::shared::Shared;
use super::store::{PAGE, superseded};
use super::wire::{Ask, Changes, Lane, Link, Listed};

/// The database whose journal this is.
fn database_of(index: &Index, key: &Key) -> Option<Key> {
    key.database().filter(|database| index.is(database, Kind::Database))
}

/// The entry in the form that 0014a6ba expects: a journal has none, and the version of a database covers its journals.
fn entry_of(index: &Index, key: &Key) -> Option<Entry> {
    let mut entry = index.get(key).filter(|entry| entry.has_version() && database_of(index, key).is_none())?;
    if entry.kind == Kind::Database {
        for journal in JOURNALS.iter().filter_map(|suffix| index.get(&key.with_suffix(suffix))) {
            entry.version = Version(mix(&[entry.version.0, journal.version.0]));
            entry.offset = entry.offset.max(journal.offset);
        }
    }
    Some(entry)
}

/// The reply to [`Request::Changes`](super::wire::Request::Changes).
pub(super) fn changes(shared: &Shared, feed: u64) -> io::Result<Changes> {
    let mut store = shared.writer()?;
    let feed = store.feeds.get_mut(&feed).ok_or_else(superseded)?;
    let (changed, mut renames) = (std::mem::take(&mut feed.changed), std::mem::take(&mut feed.renames));
    let index = &store.index;
    renames.retain(|rename| !index.is(&rename.to, Kind::Database) && rename.to.database().is_none());
    let names: BTreeSet<_> = changed.keys.into_keys().map(|key| database_of(index, &key).unwrap_or(key)).collect();
    Ok(Changes {
        offset: store.record.offset,
        renames,
        names: names.iter().map(|key| Listed::of(key.clone(), entry_of(index, key))).collect(),
        has_overflowed: changed.has_overflowed,
        is_serving: shared.is_serving(),
        is_scanning: store.is_scanning,
    })
}

/// The reply to [`Request::List`](super::wire::Request::List).
pub(super) fn list(shared: &Shared, cursor: Option<&Key>) -> io::Result<Vec<Listed>> {
    let store = shared.writer()?;
    // The tops of the trees come alone, because a standby can receive no file before it has created them.
    let most = if cursor.is_none() { store.roots.0.len() } else { PAGE };
    let entries =
        store.index.after(cursor, &|_| true).filter_map(|(key, _)| Some((entry_of(&store.index, &key)?, key)));
    Ok(entries.take(most).map(|(entry, key)| Listed::of(key, Some(entry))).collect())
}

/// Answers [`Request::Fetch`](super::wire::Request::Fetch).
pub(super) fn send(shared: &Shared, link: &mut Link, source: Option<u64>, lane: Lane, asks: &[Ask]) -> io::Result<()> {
    let store = Some(shared.writer()?).filter(|store| store.record.source == source).ok_or_else(superseded)?;
    let entries: Vec<_> = asks.iter().map(|ask| entry_of(&store.index, &ask.key)).collect();
    drop(store);
    Source::new(shared, lane).send(link, asks, &entries)
}

/// Answers [`Request::Rsync`](super::wire::Request::Rsync).
pub(super) fn run_rsync(shared: &Shared, link: &mut Link, ticket: u64, is_sparse: bool) -> io::Result<()> {
    let file = lock(&shared.offers).remove(&ticket).ok_or(ErrorKind::NotFound)?;
    rsync::send(link, &file, is_sparse)
}
