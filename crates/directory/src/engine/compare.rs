//! Compares the files of two nodes that have no common history: all of them, or those of the trees that were added.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_replica::human_bytes;
use hastmon_sys::program::now;

use super::content::{fingerprint, number_of};
use super::decide::Likeness;
use super::dir::Stat;
use super::index::{Entry, Kind, State, mix};
use super::key::Key;
use super::roots::Access;
use super::shared::Shared;
use super::store::PAGE;
use super::wire::{Peer, Request};

/// Up to this total size, content is compared, which takes a few seconds. Above it, sizes and times are.
const MAX_EXACT_BYTES: u64 = 512 << 20;
/// A message lists at most this many file names, and shortens each to this many characters.
const MAX_EXAMPLES: usize = 3;
const MAX_EXAMPLE_CHARS: usize = 40;
/// A comparison is repeated after this multiple of its duration, and no sooner than the minimum.
const PAUSE_FACTOR: u32 = 20;
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// A number of files, with a few of their names.
#[derive(Default)]
pub(super) struct Examples {
    pub(super) count: u64,
    names: Vec<String>,
}

impl Examples {
    pub(super) fn add(&mut self, key: &Key) {
        self.count += 1;
        if self.names.len() < MAX_EXAMPLES {
            let path = String::from_utf8_lossy(key.in_tree().1).replace(char::is_control, "?");
            let skipped = path.chars().count().saturating_sub(MAX_EXAMPLE_CHARS);
            let end: String = path.chars().skip(skipped).collect();
            self.names.push(if skipped > 0 { format!("...{end}") } else { end });
        }
    }
}

impl std::fmt::Display for Examples {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let more = if self.count > self.names.len() as u64 { ", ..." } else { "" };
        if self.count == 0 { f.write_str("0") } else { write!(f, "{} ({}{more})", self.count, self.names.join(", ")) }
    }
}

#[derive(Default)]
pub(super) struct Comparison {
    /// A hash of the names and fingerprints of this node's files.
    pub(super) checksum: u64,
    pub(super) peer: Option<String>,
    /// The compared trees, unless all were compared.
    pub(super) trees: BTreeSet<Key>,
    /// The number of changes that had been made to this node's files when the comparison began. If the store's number
    /// is higher, the result is outdated.
    pub(super) local_count: u64,
    files: u64,
    bytes: u64,
    peer_files: u64,
    only_here: Examples,
    different: Examples,
}

impl Comparison {
    /// Whether this node's files count as the same as the primary's. `first_checksum` is the checksum of the files that
    /// the primary had at its first start. A node with exactly those files is alike, even if the service has changed
    /// the primary's files since.
    pub(super) fn likeness(&self, first_checksum: Option<u64>) -> Likeness {
        match self.only_here.count + self.different.count {
            1.. if first_checksum != Some(self.checksum) => Likeness::Different,
            _ if self.bytes <= MAX_EXACT_BYTES => Likeness::Proven,
            _ => Likeness::Probable,
        }
    }

    pub(super) fn describe(&self, node: &str) -> Option<String> {
        let Self { files, only_here, different, .. } = self;
        let (peer, only_there) = (self.peer.as_ref()?, self.peer_files.saturating_sub(files - only_here.count));
        let size = human_bytes(self.bytes);
        let here = format!("files on {node}: {files} ({size}), only on {node}: {only_here}, different: {different}");
        Some(if self.trees.is_empty() { format!("{here}, only on {peer}: {only_there}") } else { here })
    }
}

/// A fingerprint of a file: of its content if `is_exact`, and otherwise of its size and time.
fn print(access: &mut Access, key: &Key, stat: &Stat, is_exact: bool) -> io::Result<u64> {
    let (dir, name) = access.locate(key)?;
    let of = |name: &[u8], stat: &Stat| match stat.kind().is_file() && !is_exact {
        true => Ok(mix(&[stat.size(), stat.0.stx_mtime.tv_sec.cast_unsigned()])),
        false => fingerprint(&dir, name, stat),
    };
    // The write-ahead log counts too, because two SQLite databases may differ only there.
    let log = [name, b"-wal"].concat();
    let logged = dir.stat(&log).ok().flatten().filter(|it| it.size() > 0).map_or(Ok(0), |it| of(&log, &it))?;
    Ok(mix(&[of(name, stat)?, logged]))
}

/// The reply to [`Request::Compare`].
pub(super) fn answer(shared: &Shared, files: &[(Key, u64)], is_exact: bool) -> io::Result<(u64, Vec<Option<u64>>)> {
    let store = Some(shared.store()).filter(|store| store.is_ready).ok_or(io::ErrorKind::ResourceBusy)?;
    let (mut access, count) = (store.access(), store.index.files());
    drop(store);
    let one = |(key, size): &(Key, u64)| {
        let stat = access.stat(key).ok().flatten().filter(|_| shared.roots.includes(key, false))?;
        Some(if stat.size() == *size { print(&mut access, key, &stat, is_exact).unwrap_or(0) } else { 0 })
    };
    Ok((count, files.iter().map(one).collect()))
}

/// Calls `each` for all files of `trees`, or else of all trees, a page at a time. The last page is empty.
fn for_pages(
    shared: &Shared,
    trees: &BTreeSet<Key>,
    mut each: impl FnMut(&mut Access, Vec<(Key, Stat)>) -> io::Result<()>,
) -> io::Result<()> {
    let (mut access, mut cursor) = (shared.store().access(), None);
    let is_file = |entry: &Entry| entry.kind != Kind::Directory && entry.state != State::Missing;
    let is_compared = |key: &Key| trees.is_empty() || trees.contains(key.in_tree().0);
    loop {
        let store = shared.store();
        let keys = store.index.after(cursor.as_ref(), &is_file).map(|(key, _)| key);
        let keys: Vec<_> = keys.filter(is_compared).take(PAGE).collect();
        drop(store);
        cursor = keys.last().cloned();
        let mut page = Vec::new();
        for key in keys {
            page.extend(access.stat(&key)?.map(|stat| (key, stat)));
        }
        each(&mut access, page)?;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

/// Compares this node's files with those of `peer`. Without a peer, it computes only their checksum.
fn compare(shared: &Shared, peer: Option<String>, trees: BTreeSet<Key>) -> io::Result<Comparison> {
    let mut link = peer.as_ref().map(|peer| Peer::new(&shared.setup.channel, peer).connect()).transpose()?;
    let mut found = Comparison { peer, local_count: shared.store().local_count, ..Comparison::default() };
    for_pages(shared, &trees, |_, page| {
        found.bytes = page.iter().fold(found.bytes, |sum, (_, stat)| sum.saturating_add(stat.size()));
        Ok(())
    })?;
    let is_exact = found.bytes <= MAX_EXACT_BYTES;
    for_pages(shared, &trees, |access, page| {
        // The checksum is needed only until the copy has been a primary or a standby. Computing it further would slow
        // down the first copy.
        if link.is_none() && shared.store().record.family.is_some() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let mut theirs: Vec<Option<u64>> = Vec::new();
        if let Some(link) = &mut link {
            let files = page.iter().map(|(key, stat)| (key.clone(), stat.size())).collect();
            (found.peer_files, theirs) = link.call(&Request::Compare { files, is_exact })?;
        }
        for (at, (key, stat)) in page.iter().enumerate() {
            // A file that cannot be read equals no other.
            let own = print(access, key, stat, is_exact).unwrap_or_else(|_| super::random());
            (found.files, found.checksum) = (found.files + 1, mix(&[found.checksum, number_of(key.bytes()), own]));
            match theirs.get(at).copied().flatten() {
                None => found.only_here.add(key),
                Some(other) if other != own => found.different.add(key),
                Some(_) => {}
            }
        }
        Ok(())
    })?;
    Ok(Comparison { trees, ..found })
}

/// Keeps a comparison up to date in the background.
#[derive(Default)]
pub(super) struct Comparer {
    pub(super) last: Option<Comparison>,
    job: Option<Job<Comparison>>,
    peer: Option<String>,
    began: Duration,
    not_before: Duration,
}

impl Comparer {
    pub(super) const fn is_running(&self) -> bool {
        self.job.is_some()
    }

    /// Takes the result of a comparison that has ended, and begins the next if one is due. Without a peer, only the
    /// checksum is computed. If `trees` is empty, all are compared.
    pub(super) fn turn(&mut self, shared: &Arc<Shared>, peer: Option<&String>, trees: BTreeSet<Key>) {
        if let Some(result) = Job::finish(&mut self.job, Duration::ZERO) {
            self.last = result.ok().or(self.last.take());
            self.not_before = now() + (now().saturating_sub(self.began) * PAUSE_FACTOR).max(MIN_PAUSE);
        }
        let is_stale =
            peer.is_some() || self.last.as_ref().is_none_or(|it| it.local_count != shared.store().local_count);
        if self.job.is_none() && is_stale && (now() >= self.not_before || self.peer.as_ref() != peer) {
            (self.peer, self.began) = (peer.cloned(), now());
            let (shared, peer) = (Arc::clone(shared), peer.cloned());
            self.job = Some(Job::start(move || compare(&shared, peer, trees).map_err(|error| error.to_string())));
        }
    }
}
