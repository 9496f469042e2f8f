//! Reads files for a standby, and sends each only in a state that it has really had.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::sync::Arc;
use std::time::Duration;

use hastmon_sys::program::{now, sleep};
use rustix::fs::syncfs;

use super::image::Database;
use crate::directory::engine::content::{FEW_FILES, Layout, digest};
use crate::directory::engine::dir::{Stat, if_present};
use crate::directory::engine::index::{Entry, Kind, short_mix};
use crate::directory::engine::key::Key;
use crate::directory::engine::meta::{Meta, Owners};
use crate::directory::engine::notify::SETTLE_TIME;
use crate::directory::engine::roots::Access;
use crate::directory::engine::shared::Shared;
use crate::directory::engine::store::{MAX_PROBLEMS, Skipped};
use crate::directory::engine::trouble::Trouble;
use crate::directory::engine::wire::{Answer, Ask, Body, Label, Lane, Link, Request, describe};
use crate::directory::engine::{lock, random, sqlite};

/// A new file up to this size is sent whole, which takes less time than starting rsync.
const MAX_NEW_BYTES: u64 = 8 << 20;
/// A changed file up to this size is sent whole. The limit is lower than for a new file, because rsync would send only
/// the changes.
const MAX_CHANGED_BYTES: u64 = 1 << 20;
/// One reply ends after this much data, so that the next upload does not wait long.
const MAX_REPLY_BYTES: usize = 32 << 20;
/// The kernel has written a file to its disk this long after the last change.
const WRITEBACK_TIME: Duration = Duration::from_secs(120);
/// A database that has not changed for this long is unlikely to change while it is read, so it needs no image.
const REST_TIME: Duration = Duration::from_secs(10);

/// A regular file that is being sent.
struct Opened {
    file: Arc<File>,
    before: Stat,
    /// A program may be in the middle of writing it.
    is_in_flux: bool,
    is_database: bool,
}

impl Opened {
    /// Whether the file is as it was when it was opened. Call this after reading. If a program may be in the middle of
    /// writing, it first waits for that program's next write.
    fn is_unchanged(&self) -> io::Result<bool> {
        if self.is_in_flux {
            sleep(SETTLE_TIME.saturating_sub(self.before.age()));
        }
        Ok(Stat::of(&self.file)?.stamp() == self.before.stamp())
    }

    /// A lock file is truncated all the time. Unlike a file that is being rewritten, it never gets any content.
    fn stays_empty(&self) -> bool {
        /// The number of times that the size is checked, two milliseconds apart.
        const LOOKS: u32 = 100;
        self.before.size() == 0
            && (0..LOOKS).all(|_| {
                sleep(SETTLE_TIME / LOOKS);
                Stat::of(&self.file).is_ok_and(|stat| stat.size() == 0)
            })
    }

    /// Whether the file may only have been appended to. The copy of such a log is valid if the file still begins with
    /// the copied bytes.
    const fn may_have_grown(&self) -> bool {
        !self.is_database && self.before.size() > 0
    }
}

/// Answers one request for files.
pub(super) struct Source<'a> {
    shared: &'a Shared,
    access: Access,
    owners: Owners,
    lane: Lane,
    is_serving: bool,
    /// The request has too many files to sync them one by one.
    is_bulk: bool,
    synced_trees: BTreeSet<Vec<u8>>,
    /// The content of the file that was read last, which is sent right after its [`Answer`].
    data: Vec<u8>,
    /// In place of `data`: a large file for the standby to fetch with rsync, and the ticket with which it asks for that.
    offered: Option<(u64, Opened)>,
}

impl<'a> Source<'a> {
    pub(super) fn new(shared: &'a Shared, lane: Lane) -> Self {
        let (access, is_serving) = (shared.store().access(), shared.is_serving());
        let (owners, synced_trees, data) = Default::default();
        Self { shared, access, owners, lane, is_serving, is_bulk: false, synced_trees, data, offered: None }
    }

    /// The entries must be from before the files are read, so that no content is older than its version.
    pub(super) fn send(&mut self, link: &mut Link, asks: &[Ask], entries: &[Option<Entry>]) -> io::Result<()> {
        self.is_bulk = asks.len() > FEW_FILES;
        let (mut sent, mut results) = (0, Vec::new());
        for (ask, entry) in asks.iter().zip(entries) {
            let mut answer = match entry {
                None => Answer::Absent,
                Some(_) if sent >= MAX_REPLY_BYTES => Answer::Deferred(Lane::Quick),
                Some(entry) => match if_present(self.read(ask, entry)) {
                    Ok(Some(answer)) => answer,
                    Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
                        Answer::Failed(Trouble::Error(error.to_string()))
                    }
                    _ => Answer::Failed(Trouble::Restless),
                },
            };
            if let Answer::Found(_, meta, _) = &mut answer
                && !self.shared.roots.of(&ask.key)?.tree.options.numeric_owners
            {
                meta.add_names(&mut self.owners);
            }
            link.reply(&answer)?;
            sent += self.data.len();
            link.output.write_all(&std::mem::take(&mut self.data))?;
            match answer {
                Answer::Failed(trouble) => results.push((&ask.key, Some(trouble))),
                Answer::Deferred(_) => {}
                _ => results.push((&ask.key, None)),
            }
            if let Some((ticket, opened)) = self.offered.take() {
                lock(&self.shared.offers).insert(ticket, Arc::clone(&opened.file));
                let verified = self.verify(link, &opened);
                lock(&self.shared.offers).remove(&ticket);
                verified?;
            }
        }
        self.note(results);
        Ok(())
    }

    fn note(&self, results: Vec<(&Key, Option<Trouble>)>) {
        let mut store = self.shared.store();
        for (key, trouble) in results {
            let first = store.skipped.remove(key).map_or_else(now, |earlier| earlier.first);
            store.has_skipped |= trouble.is_some();
            if let Some(trouble) = trouble.filter(|_| store.skipped.len() < MAX_PROBLEMS) {
                store.skipped.insert(key.clone(), Skipped { trouble, first, last: now() });
            }
        }
    }

    fn verify(&self, link: &mut Link, opened: &Opened) -> io::Result<()> {
        let Request::Verify { length } = serde_json::from_slice(&link.line()?)? else {
            return Err(ErrorKind::InvalidData.into());
        };
        if opened.is_unchanged()? {
            return link.reply(&None::<()>);
        }
        self.shared.store().has_skipped = true;
        sleep(SETTLE_TIME);
        let start = (opened.may_have_grown() && length >= opened.before.size()).then(|| digest(&opened.file, length));
        link.reply(&Some(start.and_then(Result::ok).unwrap_or_default()))
    }

    fn read(&mut self, ask: &Ask, entry: &Entry) -> io::Result<Answer> {
        let label = Label { version: entry.version, offset: entry.offset, is_linked: entry.is_linked };
        let (dir, name) = self.access.locate(&ask.key)?;
        if matches!(entry.kind, Kind::Directory | Kind::Special) {
            let is_same_kind =
                |stat: &Stat| !stat.kind().is_file() && stat.kind().is_dir() == (entry.kind == Kind::Directory);
            let stat = dir.stat(name)?.filter(is_same_kind).ok_or(ErrorKind::UnexpectedEof)?;
            return describe(&dir, name, &stat).map(|(meta, body)| Answer::Found(label, meta, body));
        }
        let file = Arc::new(dir.read(name)?);
        let before = Stat::of(&file)?;
        let (meta, is_as_indexed) = (Meta::of(&file, &before)?, before.stamp() == entry.stamp);
        let is_same_file = (short_mix(&[before.inode()]), before.shape()) == (entry.inode, entry.shape);
        if is_same_file && ask.has.is_some_and(|has| has.has_content_of(entry.version)) {
            return Ok(Answer::Found(label, meta, Body::Same));
        }
        let is_settled = before.age() >= SETTLE_TIME || (is_as_indexed && (entry.is_closed || !self.is_serving));
        let (database, is_database) = (Database { dir: &dir, name, file: &file }, sqlite::is_database(&file, &before));
        // An image is checked, so a damaged database does not replace the standby's good one.
        let is_unused = is_settled && (!self.is_serving || (before.age() >= REST_TIME && ask.has.is_none()));
        let needs_image = is_database && !(is_unused && database.is_at_rest()?);
        let limit = if ask.has.is_some() { MAX_CHANGED_BYTES } else { MAX_NEW_BYTES };
        let mut layout = Layout::of(&file, &before)?;
        if self.lane == Lane::Quick && (layout.bytes() > limit || needs_image || !is_settled) {
            // A database takes the lane of busy files whatever its size, so that it does not wait behind large uploads.
            return Ok(Answer::Deferred(if layout.bytes() > limit && !is_database { Lane::Large } else { Lane::Busy }));
        }
        let opened = if needs_image {
            let image = match database.image()? {
                None => return Ok(Answer::Failed(Trouble::Locked)),
                // A damaged database is held back only while the service runs. A planned move sends it as it is.
                Some(image) if self.is_serving && image.is_damaged()? => return Ok(Answer::Failed(Trouble::Damaged)),
                Some(image) => image.file()?,
            };
            let before = Stat::of(&image)?;
            layout = Layout::of(&image, &before)?;
            Opened { file: Arc::new(image), before, is_in_flux: false, is_database }
        } else {
            self.sync(&ask.key, &file, &before);
            Opened { file, before, is_in_flux: !is_settled, is_database }
        };
        if layout.bytes() > limit {
            let (ticket, bytes) = (random(), layout.bytes());
            self.offered = Some((ticket, opened));
            return Ok(Answer::Found(label, meta, Body::Rsync { ticket, bytes, is_sparse: bytes < layout.size }));
        }
        Ok(match self.read_whole(&opened, &layout)? {
            true => Answer::Found(label, meta, Body::Inline(layout)),
            false if self.lane == Lane::Quick => Answer::Deferred(Lane::Busy),
            false if ask.is_empty && opened.stays_empty() => Answer::Found(label, meta, Body::Inline(layout)),
            false => Answer::Failed(Trouble::Restless),
        })
    }

    /// Reads a file into `data`. Returns whether that is a state which the file has really had.
    fn read_whole(&mut self, opened: &Opened, layout: &Layout) -> io::Result<bool> {
        let read = || {
            let mut data = Vec::with_capacity(usize::try_from(layout.bytes()).unwrap_or_default());
            layout.read(&opened.file, &mut data).map(|()| data)
        };
        let data = read()?;
        let is_valid = opened.is_unchanged()? || (opened.is_in_flux && opened.may_have_grown() && read()? == data);
        if is_valid {
            self.data = data;
        }
        Ok(is_valid)
    }

    /// After a sync, a power loss cannot leave other content under the same version, and the next write through a
    /// memory mapping changes the file's times again. If the disk fails, the standby needs the file all the more.
    fn sync(&mut self, key: &Key, file: &File, stat: &Stat) {
        if stat.age() >= WRITEBACK_TIME {
            return;
        }
        if !self.is_bulk {
            let _ = file.sync_data();
        } else if self.synced_trees.insert(key.in_tree().0.to_vec()) {
            let _ = syncfs(file);
        }
    }
}
