//! Reads one name, and sends what the standby lacks of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use hastmon_sys::program::now;
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::output::Output;
use super::tablespaces::LANDING_TIME;
use super::transfer::Transfer;
use super::write_pattern::WritePattern;
use super::writeback::{DAMAGED, Writeback};
use crate::engine::blocks::{Cache, Chunk, Hashes, MIN_CHUNK};
use crate::engine::content::FEW_FILES;
use crate::engine::dir::Stat;
use crate::engine::held::{Held, HeldHashes};
use crate::engine::hints::{Hints, MIN_TRACKED_BYTES, MIN_TRACKED_DIRECT_BYTES, Ranges};
use crate::engine::index::{Entry, Index, Kind, State, Version, short_mix};
use crate::engine::key::Key;
use crate::engine::meta::{Meta, Owners};
use crate::engine::random;
use crate::engine::roots::Access;
use crate::engine::verify::{Subject, Verifier};
use crate::engine::wire::{Frame, Header, Label, Origin, describe};
use crate::engine::writers::{WriteMode, Written};
use crate::servers;

/// The hashes of a file up to this size are not cached. They are asked for in advance, for many files at once.
const SMALL_BYTES: u64 = MIN_CHUNK;
/// A file up to this size is sent whole, which costs no more than asking for its hashes.
const TINY_BYTES: u64 = 512;
/// A batch of requests for hashes has about this size at most. It then fits in a socket's buffer, so the two nodes are
/// never both blocked in writing.
const MAX_QUESTION_BYTES: usize = 24 << 10;
/// The estimated size of one request for hashes, without its file name. Every queued name counts this much, which also
/// limits how many are examined for one batch.
const FRAME_BYTES: usize = 80;
/// The limit of [`Files::matches`] in both directions, so that only the recent comparisons count.
const MAX_MATCHES: i8 = 8;
/// A log up to this many chunks is always read whole. Of a larger one, a round reads only the start and the end.
const MAX_WHOLE_CHUNKS: u64 = 16;
/// If a log above this size has only ever grown, its middle is assumed to be unchanged, and is compared only now and
/// then.
const MAX_CONFIRMED_BYTES: u64 = 16 << 20;
/// The smallest block for a server's tables, which is InnoDB's page. The hashes then take a thousandth of their size.
const PAGE_BLOCK: u64 = 16 << 10;
/// The names of owners are looked up again after this time.
const OWNERS_TIME: Duration = Duration::from_secs(10);

/// The purpose of a round, which decides how its files are read and synced.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Round {
    /// The round is a piece, and belongs to no moment.
    Piece,
    /// The first round of a search, which sends the bulk of the changes.
    #[default]
    First,
    /// A round for the changes during the previous one. It must fit between two writes, so syncs are put off.
    Later,
    /// The writers are held still, so all of a log counts, and not only its ends.
    Paused,
    /// Files are read after a moment, even if the standby has their versions.
    Check,
}

/// Describes the content that the standby has of one file, staged or installed. The cache stores it together with the
/// hashes of that content.
struct Known {
    key: Key,
    version: Version,
    pattern: WritePattern,
    /// All chunks were read for this version.
    is_complete: bool,
}

/// A file of which only some chunks have been read.
pub(super) struct Reading {
    file: File,
    header: Header,
    /// The version under which the chunks in `read` were sent.
    sent: Version,
    read: Ranges,
    is_direct: bool,
}

/// Sends files to one standby, and remembers which content that standby has.
pub(super) struct Files {
    hints: Hints,
    /// The number under which the hints for this standby are collected.
    reader: u64,
    seed: u64,
    round: Round,
    pub(super) writeback: Writeback,
    /// The version that the standby has installed under each name that has changed since its last moment.
    installed: BTreeMap<Key, Option<Version>>,
    /// The standby's names by their content, so that a renamed file is not sent again. The key is a whole version, or
    /// else the version's content bits and the inode. Those bits alone are too few to tell many files apart.
    holders: BTreeMap<(u64, Option<u32>), Key>,
    /// The names of `installed`, sorted by the inode that each had on the primary before it changed. A file that was
    /// renamed and changed finds its old name here.
    former_inodes: BTreeSet<(u32, Key)>,
    /// The names under which a large file was sent since the last moment. The standby has staged that file.
    staged: BTreeSet<Key>,
    /// The names that the standby has asked for by itself. The cache `known` is not used for them, because the standby
    /// may have lost that content.
    doubted: BTreeSet<Key>,
    /// The files whose writes cause no notification. Each is synced before it is read, so that the next write through a
    /// mapping changes its time.
    pub(super) polled: BTreeSet<Key>,
    /// The files that processes have open for writing.
    pub(super) written: Arc<Written>,
    known: Cache<Known>,
    /// The same for tracked files.
    tracked: Cache<Known>,
    verifier: Verifier,
    /// The files with direct I/O to which a write may be under way, besides the tablespaces. Each has the digest that was
    /// last sent, and the time at which every write before its last change has landed.
    pub(super) unsettled: BTreeMap<Key, (u128, Duration)>,
    /// The hashes of the standby's content that were asked for in advance, by each file's ID.
    asked: BTreeMap<u64, Hashes>,
    /// Rises for each small file that a comparison has found unchanged in this request, and falls for each changed one.
    /// Below zero, later rounds send small files without comparing them.
    matches: i8,
    readings: BTreeMap<Key, Reading>,
    /// The logs of which only the ends were read for a moment. They were sent under a version that no index has, so a
    /// standby that connects again asks for them.
    pub(super) unconfirmed: BTreeSet<Key>,
    /// The running search reads every log whole, however large it is.
    pub(super) confirms: bool,
    /// The size of the queued files, once it has been counted in this round.
    pub(super) queued: Option<u64>,
    chunk: Chunk,
    owners: Owners,
    owners_until: Duration,
}

/// The number by which both nodes identify a file during a connection: a hash of its tree and its inode.
fn id_of(key: &Key, stat: &Stat) -> u64 {
    xxh3_64_with_seed(key.in_tree().0, stat.inode())
}

/// Whether the rest of a file of this `size` is no longer worth sending: it has left the tree, or lost most of its content.
/// A file that was renamed within the tree is still sent, because its new name needs the same content.
fn is_gone(access: &mut Access, key: &Key, file: &File, size: u64, round: Round, is_new: bool) -> bool {
    // The transfer goes on if the name has another file by now, and the standby has no file of that name yet. Otherwise
    // a file that is replaced faster than it can be sent would never arrive. The replacement is then sent as its
    // differences, which is pointless if it is less than half as large.
    if matches!(access.stat(key), Ok(Some(stat)) if round == Round::Piece || (is_new && stat.size() >= size / 2)) {
        return false;
    }
    let top = access.directory(&Key::default().join(key.in_tree().0));
    top.is_ok_and(|top| top.has_lost(file, key.split().1)) || Stat::of(file).is_ok_and(|stat| stat.size() < size / 2)
}

impl Files {
    pub(super) fn new(hints: Hints, reader: u64) -> Self {
        let (seed, round, writeback, installed, holders, former_inodes, staged, doubted, polled, written) =
            Default::default();
        let (known, verifier, unsettled, asked, matches, readings, unconfirmed, confirms, queued, chunk, owners) =
            Default::default();
        let (tracked, owners_until) = (Cache::for_tracked_files(), Duration::ZERO);
        Self {
            hints,
            reader,
            seed,
            round,
            writeback,
            installed,
            holders,
            former_inodes,
            staged,
            doubted,
            polled,
            written,
            known,
            tracked,
            verifier,
            unsettled,
            asked,
            matches,
            readings,
            unconfirmed,
            confirms,
            queued,
            chunk,
            owners,
            owners_until,
        }
    }

    fn take_known(&mut self, id: u64) -> Option<(Hashes, Known)> {
        self.known.take(id).or_else(|| self.tracked.take(id))
    }

    fn put_known(&mut self, header: &Header, hashes: Hashes, known: Known) {
        if header.is_tracked { &mut self.tracked } else { &mut self.known }.put(header.id, hashes, known);
    }

    /// Continues the slow comparison. Returns a file that has changed without a hint.
    pub(super) fn verify(&mut self, access: &mut Access) -> Option<Key> {
        let all = self.tracked.iter();
        let files = all.map(|(id, hashes, known)| (id, Subject { key: &known.key, version: known.version, hashes }));
        self.verifier.turn(access, &files.collect(), &mut |id, Subject { key, hashes, .. }, file, block| {
            let Ok(stat) = Stat::of(file) else { return true };
            id_of(key, &stat) != id
                || (stat.size() != hashes.size() && block.end >= stat.size().min(hashes.size()))
                || !matches!(self.writeback.write(key, file), Ok(false))
                || self.writeback.is_damaged(short_mix(&[stat.inode()]))
                || self.hints.has_hint(file, self.reader, hashes.digest(), block)
        })
    }

    /// Moves the hashes of the tracked files that have not changed since they were sent.
    pub(super) fn hold_hashes(self, index: &Index, held: &mut HeldHashes) {
        for (id, (hashes, Known { key, version, is_complete, .. })) in self.tracked.into_entries() {
            if let Some(entry) = index.present(&key)
                && (entry.version, entry.state, is_complete) == (version, State::Clean, true)
            {
                held.cache.put(id, hashes, Held { key, version, stamp: Some(entry.stamp) });
            }
        }
    }

    /// Begins a request, in which the standby asks for the names `wants` besides the changed ones.
    pub(super) fn begin(&mut self, seed: u64, wants: &[(Key, Option<Version>)]) {
        if std::mem::replace(&mut self.seed, seed) != seed {
            (self.known, self.tracked) = (Cache::default(), Cache::for_tracked_files());
        }
        self.matches = 0;
        if now() >= self.owners_until {
            (self.owners, self.owners_until) = (Owners::default(), now() + OWNERS_TIME);
        }
        for (key, installed) in wants {
            self.forget(key);
            self.note_change(key, *installed, None);
            self.doubted.insert(key.clone());
        }
    }

    pub(super) fn begin_round(&mut self, round: Round, names: usize) {
        (self.round, self.queued) = (round, None);
        self.writeback.begin_round(names);
    }

    /// Notes the version that a changed name had before. Only the first call after a moment counts, because the standby
    /// has that version.
    pub(super) fn note_change(&mut self, key: &Key, installed: Option<Version>, inode: Option<u32>) {
        if !self.installed.contains_key(key) {
            self.installed.insert(key.clone(), installed);
            self.former_inodes.extend(inode.map(|inode| (inode, key.clone())));
            if let Some(version) = installed.filter(|version| *version != Version::default()) {
                self.holders.insert((if inode.is_some() { version.content() } else { version.0 }, inode), key.clone());
            }
        }
    }

    /// Forgets which version the standby has under this name, as after a piece that has replaced it.
    pub(super) fn forget(&mut self, key: &Key) {
        self.staged.remove(key);
        if let Some(Some(version)) = self.installed.remove(key) {
            self.holders.remove(&(version.0, None));
        }
    }

    pub(super) fn changed_names(&self) -> usize {
        self.installed.len()
    }

    pub(super) fn is_installed(&self, key: &Key) -> bool {
        matches!(self.installed.get(key), Some(Some(_)))
    }

    /// A name under which the standby has the content of this version.
    pub(super) fn holder_of<'a>(&'a self, key: &'a Key, version: Version, inode: u32) -> Option<&'a Key> {
        let renamed = [(version.content(), Some(inode)), (version.0, None)].map(|id| self.holders.get(&id));
        let has_content =
            |name: &&Key| self.installed.get(*name).copied().flatten().is_some_and(|it| it.has_content_of(version));
        [key].into_iter().chain(renamed.into_iter().flatten()).find(has_content)
    }

    /// The name of the standby's file that is most likely to have blocks of this one: a name that its inode has had, or
    /// else its present name.
    fn counterpart<'a>(&'a self, key: &'a Key, inode: u32) -> Option<&'a Key> {
        let of_inode = self.former_inodes.range((inode, Key::default())..).take_while(|(other, _)| *other == inode);
        let former = of_inode.map(|(_, name)| name).filter(|name| name.in_tree().0 == key.in_tree().0);
        let unmoved = self.former_inodes.get(&(inode, key.clone())).map(|(_, name)| name);
        unmoved.into_iter().chain(former).chain([key]).find(|name| self.is_installed(name))
    }

    /// Forgets the standby's old versions.
    pub(super) fn end_moment(&mut self) {
        self.installed.clear();
        self.staged.clear();
        self.holders.clear();
        self.former_inodes.clear();
    }

    /// Closes all files, because an open one would prevent an unmount.
    pub(super) fn close(&mut self) {
        (self.readings, self.asked, self.chunk) = Default::default();
    }

    /// Whether small files are compared with the standby's, instead of being sent whole. That costs a round trip, which a
    /// later round affords only while the files turn out to have changed in their attributes alone.
    const fn compares_small(&self) -> bool {
        match self.round {
            Round::Piece | Round::First => true,
            Round::Later => self.matches >= 0,
            Round::Paused | Round::Check => false,
        }
    }

    /// Asks in one round trip for the hashes of the small files among the first of these names. Returns the number of
    /// names that it has covered, which is at least one if there is any.
    pub(super) fn ask_in_advance<'k>(
        &mut self,
        access: &mut Access,
        output: &mut Output<'_>,
        names: impl Iterator<Item = &'k (Key, Option<Entry>)>,
    ) -> io::Result<usize> {
        let (mut questions, mut covered, mut bytes) = (BTreeMap::new(), 0, 0);
        for (key, entry) in names {
            if let Some(entry) = entry.filter(|entry| matches!(entry.kind, Kind::File | Kind::Database))
                && self.compares_small()
                && let Some(counterpart) = self.counterpart(key, entry.inode)
                && self.holder_of(key, entry.version, entry.inode).is_none()
                && let Ok(Some(stat)) = access.stat(key)
                && (TINY_BYTES + 1..=SMALL_BYTES).contains(&stat.size())
            {
                let hashes = Hashes::new(self.seed, Hashes::block_for(stat.size()))?;
                questions.entry(id_of(key, &stat)).or_insert((counterpart.clone(), hashes));
                bytes += counterpart.bytes().len();
            }
            (covered, bytes) = (covered + 1, bytes + FRAME_BYTES);
            if bytes >= MAX_QUESTION_BYTES {
                break;
            }
        }
        if !questions.is_empty() {
            let mut all: Vec<_> = questions.iter_mut().map(|(id, (key, hashes))| (&*key, *id, hashes)).collect();
            all.sort_by_key(|(key, ..)| key.split());
            output.ask(all)?;
        }
        self.asked = questions.into_iter().map(|(id, (_, hashes))| (id, hashes)).collect();
        Ok(covered)
    }

    /// Writes a file to the disk before it is read, or in a short round notes it for later. Fails if its content may be
    /// damaged, and would replace the standby's.
    fn write_back(&mut self, output: &mut Output<'_>, header: &Header, file: &File, stat: &Stat) -> io::Result<()> {
        let (key, inode) = (&header.key, short_mix(&[stat.inode()]));
        if matches!(self.round, Round::Later | Round::Paused | Round::Check) && !self.polled.contains(key) {
            self.writeback.deferred.insert(key.clone());
        } else {
            output.wait(|_| self.writeback.write_with(key, file, stat));
        }
        let replaces = self.writeback.is_damaged(inode)
            && self.counterpart(key, inode).is_some()
            && (self.round == Round::Check || self.holder_of(key, header.label.version, inode).is_none());
        if replaces { Err(io::Error::other(DAMAGED)) } else { Ok(()) }
    }

    /// Sends the frames for one name. Returns `false` if the file has changed since `entry` was made, and must be sent
    /// again. A file that is gone or replaced gives [`Errno::NOENT`].
    pub(super) fn send(
        &mut self,
        access: &mut Access,
        output: &mut Output<'_>,
        key: &Key,
        entry: Option<Entry>,
    ) -> io::Result<bool> {
        self.readings.remove(key);
        self.unconfirmed.remove(key);
        let is_doubted = self.doubted.remove(key);
        let Some(entry) = entry.filter(|entry| entry.has_version() && entry.state != State::Missing) else {
            if !self.is_installed(key) {
                // The standby never had this name, so it is forgotten. Temporary files would otherwise fill the memory
                // while no moment is found.
                self.forget(key);
            }
            return output.frame(&Frame::Gone(key.clone())).map(|()| true);
        };
        // A file that was changed while the service is stopped still has its old version in the index. The new content
        // is sent under a random version, so that the standby does not mistake it for the old one.
        let version = if entry.state == State::Clean { entry.version } else { Version(random()) };
        let label = Label { version, offset: entry.offset, is_linked: entry.is_linked };
        let (dir, name) = access.locate(key)?;
        let is_as_indexed = |stat: &Stat| short_mix(&[stat.inode()]) == entry.inode;
        let stat = dir.stat(name)?.filter(is_as_indexed).ok_or(Errno::NOENT)?;
        if matches!(entry.kind, Kind::Directory | Kind::Special) {
            let (meta, body) = describe(&dir, name, &stat)?;
            let meta = self.with_names(access, key, meta)?;
            return output.frame(&Frame::Other(key.clone(), label, meta, body)).map(|()| true);
        }
        let file = dir.read(name)?;
        let stat = Some(Stat::of(&file)?).filter(is_as_indexed).ok_or(Errno::NOENT)?;
        self.queued = self.queued.map(|bytes| bytes.saturating_sub(stat.size()));
        // A server's table can look like a log until an old row is changed.
        let has_pages = access.roots.of(key)?.tree.options.allows_databases && servers::has_pages(name);
        let entry = if has_pages { Entry { kind: Kind::Database, ..entry } } else { entry };
        let known = self.take_known(id_of(key, &stat));
        let is_tracked = self.is_worth_tracking(key, &stat, has_pages || known.is_some())
            && self.hints.track(access, key, &file, &stat);
        let header = Header {
            key: key.clone(),
            label,
            meta: self.with_names(access, key, Meta::of(&file, &stat)?)?,
            id: id_of(key, &stat),
            size: stat.size(),
            allocated: stat.allocated(),
            block: Hashes::block_for(stat.size()).max(if has_pages { PAGE_BLOCK } else { 0 }),
            origin: Origin::Nothing,
            queued: self.queued.unwrap_or(0),
            is_tracked,
        };
        self.write_back(output, &header, &file, &stat)?;
        let known = if is_doubted { None } else { known };
        if is_doubted && self.installed.get(key) == Some(&Some(Version::default())) {
            // This is a rebuild or a repair, which relies on no earlier hints.
            self.hints.forget(&stat);
        }
        let holder = match &known {
            Some((_, known)) if known.is_complete && known.version.has_content_of(version) => Some(&known.key),
            Some(_) => None,
            None => self.holder_of(key, version, entry.inode),
        };
        // The standby has this content already, so only the header is sent. That does not hold if it has just been
        // asked for the file's hashes, because it then dropped what it had staged.
        if let Some(holder) = holder.cloned()
            && stat.shape() == entry.shape
            && !self.asked.contains_key(&header.id)
            && self.round != Round::Check
        {
            if let Some((hashes, known)) = known {
                self.put_known(&header, hashes, Known { key: key.clone(), version, ..known });
            }
            output.frame(&Frame::File(Header { origin: Origin::Version(holder, version), ..header }))?;
            return output.frame(&Frame::Done(None)).map(|()| true);
        }
        let (round, is_new) = (self.round, !self.is_installed(key));
        let mut is_gone = || is_gone(access, key, &file, stat.size(), round, is_new);
        self.send_content(output, header, entry, &file, known, &mut is_gone)?;
        Ok(Stat::of(&file)?.stamp() == entry.stamp)
    }

    /// Whether a file is large, and likely to change in place. The caller may know that already.
    fn is_worth_tracking(&self, key: &Key, stat: &Stat, is_rewritten: bool) -> bool {
        let inode = short_mix(&[stat.inode()]);
        match self.written.get(&inode) {
            Some(WriteMode::Direct) => stat.size() >= MIN_TRACKED_DIRECT_BYTES,
            _ if stat.size() < MIN_TRACKED_BYTES => false,
            Some(_) => true,
            None => is_rewritten || self.former_inodes.contains(&(inode, key.clone())) || self.hints.is_tracked(stat),
        }
    }

    fn with_names(&mut self, access: &Access, key: &Key, mut meta: Meta) -> io::Result<Meta> {
        if !access.roots.of(key)?.tree.options.numeric_owners {
            meta.add_names(&mut self.owners);
        }
        Ok(meta)
    }

    /// Returns the hashes of the content that the standby has for a file, from the cache or by asking, and names that
    /// content in the header.
    fn origin(
        &mut self,
        output: &mut Output<'_>,
        header: &mut Header,
        inode: u32,
        known: Option<(Hashes, Known)>,
    ) -> io::Result<(Hashes, Option<WritePattern>)> {
        let is_large = header.size > SMALL_BYTES;
        if let Some(hashes) = self.asked.remove(&header.id) {
            if header.size <= hashes.max_size() {
                (header.origin, header.block) = (Origin::Hashed, hashes.block());
                return Ok((hashes, None));
            }
        } else if let Some((hashes, known)) = known
            // The standby caches the hashes of large files only.
            && is_large
            && hashes.size() > SMALL_BYTES
            && header.size <= hashes.max_size()
        {
            (header.origin, header.block) = (Origin::Version(known.key, known.version), hashes.block());
            // A file that has become shorter may be written in another way from now on.
            let pattern = if header.size < hashes.size() { None } else { Some(known.pattern) };
            return Ok((hashes, pattern));
        }
        let mut hashes = Hashes::new(self.seed, header.block)?;
        if is_large && let Some(counterpart) = self.counterpart(&header.key, inode).or(self.staged.get(&header.key)) {
            output.ask(vec![(counterpart, header.id, &mut hashes)])?;
            header.origin = Origin::Hashed;
        }
        Ok((hashes, None))
    }

    /// Sends the blocks of a file that the standby lacks. Of a large log it reads only the ends, and leaves the rest to
    /// [`complete`](Self::complete).
    fn send_content(
        &mut self,
        output: &mut Output<'_>,
        mut header: Header,
        entry: Entry,
        file: &File,
        known: Option<(Hashes, Known)>,
        is_gone: &mut dyn FnMut() -> bool,
    ) -> io::Result<()> {
        let (mut hashes, pattern) = self.origin(output, &mut header, entry.inode, known)?;
        let (version, chunks) = (header.label.version, header.size.div_ceil(hashes.chunk_bytes()));
        let is_tablespace = servers::is_tablespace(header.key.split().1);
        let is_direct = is_tablespace || self.written.get(&entry.inode) == Some(&WriteMode::Direct);
        let may_read_ends = matches!(self.round, Round::First | Round::Later)
            && entry.kind != Kind::Database
            && !(is_direct && header.is_tracked)
            && chunks > MAX_WHOLE_CHUNKS
            && self.readings.len() < FEW_FILES;
        let log = pattern.filter(|pattern| may_read_ends && pattern.is_sequential());
        let may_defer = log.is_some_and(WritePattern::only_grows)
            && header.size > hashes.size().max(MAX_CONFIRMED_BYTES)
            && !(self.confirms || header.is_tracked);
        if may_defer {
            header.label.version = Version(random());
        }
        if header.is_tracked {
            self.hints.begin(file, self.reader, hashes.digest())?;
        }
        let written = if log.is_none() { self.written_ranges(&header, file)? } else { Ranges::default() };
        let mut transfer =
            Transfer::begin(output, &mut self.chunk, file, &header, &mut hashes, (&self.hints, self.reader))?;
        let read = match log {
            Some(log) => transfer.ends(log.tail).map(Some),
            None => transfer.ranges(&written, &Ranges::default(), is_direct, is_gone).map(|_| None),
        };
        let (read, changes) = transfer.finish(read)?;
        if header.is_tracked {
            self.hints.finish(file, self.reader, hashes.digest(), &Ranges::default())?;
        }
        let may_land_later = is_direct && !(is_tablespace && entry.kind == Kind::Database) && log.is_none();
        self.note_unsettled(&header.key, may_land_later.then(|| hashes.digest()));
        let pattern = pattern.map_or_else(|| WritePattern::begin(&changes), |pattern| pattern.after(&changes));
        let (key, sent) = (header.key.clone(), std::mem::replace(&mut header.label.version, version));
        if header.size <= SMALL_BYTES && matches!(header.origin, Origin::Hashed) {
            self.matches = (self.matches + if changes.is_empty() { 1 } else { -1 }).clamp(-MAX_MATCHES, MAX_MATCHES);
        }
        if header.size > SMALL_BYTES {
            self.staged.insert(key.clone());
        }
        // The hashes of large files are cached for their next change. A small file is cached only if it has hard links,
        // so that its content is not sent again for each name.
        if header.is_tracked || ((header.size > SMALL_BYTES || header.label.is_linked) && self.round != Round::Piece) {
            self.put_known(
                &header,
                hashes,
                Known { key: key.clone(), version: sent, pattern, is_complete: read.is_none() },
            );
        }
        if may_defer && pattern.only_grows() {
            self.unconfirmed.insert(key);
        } else if let Some(read) = read {
            self.readings.insert(key, Reading { file: file.try_clone()?, header, sent, read, is_direct });
        }
        Ok(())
    }

    /// Enters the digest of a file in [`unsettled`](Self::unsettled), or without one removes the file.
    fn note_unsettled(&mut self, key: &Key, digest: Option<u128>) {
        let settles = match self.unsettled.remove(key) {
            Some((_, settles)) if self.round == Round::Check => settles,
            _ => now() + LANDING_TIME,
        };
        self.unsettled.extend(digest.map(|digest| (key.clone(), (digest, settles))));
    }

    /// The ranges of a file that may differ from the standby's content. Only data that is on the disk has left hints, so
    /// a sync that was put off is needed now.
    fn written_ranges(&mut self, header: &Header, file: &File) -> io::Result<Ranges> {
        if !header.is_tracked {
            return Ok(Ranges::all());
        }
        if self.writeback.write(&header.key, file)? {
            return Err(io::Error::other(DAMAGED));
        }
        Ok(self.hints.take(file, self.reader))
    }

    pub(super) fn next_reading(&mut self) -> Option<(Key, Reading)> {
        self.readings.pop_first()
    }

    /// Reads the chunks that a round has left out, and sends those that have changed. Returns whether none has.
    pub(super) fn complete(&mut self, output: &mut Output<'_>, reading: Reading) -> io::Result<bool> {
        let Reading { file, mut header, sent, read, is_direct } = reading;
        let is_current = |(hashes, known): &(Hashes, Known)| hashes.size() == header.size && known.version == sent;
        let (mut hashes, known) = self.take_known(header.id).filter(is_current).ok_or(ErrorKind::NotFound)?;
        header.origin = Origin::Version(known.key.clone(), sent);
        self.hints.begin(&file, self.reader, hashes.digest())?;
        let written = self.written_ranges(&header, &file)?;
        let mut transfer =
            Transfer::begin(output, &mut self.chunk, &file, &header, &mut hashes, (&self.hints, self.reader))?;
        transfer.first = known.pattern.tail;
        let result = transfer.ranges(&written, &read, is_direct, &mut || false);
        let (skipped, changes) = transfer.finish(result)?;
        self.hints.finish(&file, self.reader, hashes.digest(), &skipped)?;
        let (version, pattern) = (header.label.version, known.pattern.after(&changes));
        self.put_known(&header, hashes, Known { key: known.key, version, pattern, is_complete: true });
        Ok(changes.is_empty())
    }
}
