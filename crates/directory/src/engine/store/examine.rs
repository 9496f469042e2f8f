//! Compares one name on the disk with its entry in the index.

use std::io;
use std::time::Duration;

use hastmon_sys::program::now;
use rustix::fs::{FileType, fstatfs};

use super::{MAX_PROBLEMS, PAGE, Store};
use crate::engine::databases::read_control;
use crate::engine::decide::after_local_change;
use crate::engine::dir::{Stat, if_present};
use crate::engine::index::{Entry, Kind, State, Version, short_mix};
use crate::engine::key::{Key, SHARED_MEMORY};
use crate::engine::roots::{Access, other_mount};
use crate::engine::trouble::Trouble;
use crate::engine::{links, sqlite};
use crate::servers::{self, Control};

/// The type of tmpfs, where a write through a memory mapping need not change a file's times.
const TMPFS: i128 = 0x0102_1994;

/// The most files in [`Store::unnotified`]: those that have changed without a notification, and are not known to be silent.
/// Each round of a moment examines them all, which takes a tenth of a millisecond.
const MAX_UNNOTIFIED: usize = 32;

/// Up to this many files, each one is watched for new hard links. A watch keeps about 1 kB of the kernel's memory.
const MAX_WATCHED_FILES: u64 = 10_000;

/// Files whose attributes have changed are compared with the standby's up to this total size in each interval. More
/// would keep a standby behind after a `chown -R` of a large tree.
const MAX_COMPARED_BYTES: u64 = 256 << 20;
const COMPARISON_INTERVAL: Duration = Duration::from_secs(60);
/// A smaller file counts as this size, because opening it takes about as long as reading so much.
const MIN_COMPARED_BYTES: u64 = 32 << 10;

/// The unused part of [`MAX_COMPARED_BYTES`] in the present interval.
#[derive(Default)]
pub(super) struct ComparisonBudget {
    bytes: u64,
    until: Duration,
}

impl ComparisonBudget {
    /// Returns whether a file of this size may be compared, and if so counts it.
    fn take(&mut self, size: u64) -> bool {
        if now() >= self.until {
            *self = Self { bytes: MAX_COMPARED_BYTES, until: now() + COMPARISON_INTERVAL };
        }
        let left = self.bytes.checked_sub(size.max(MIN_COMPARED_BYTES));
        self.bytes = left.unwrap_or(self.bytes);
        left.is_some()
    }
}

/// The changes that notifications have reported for a name. The default, for a scan, has none.
#[derive(Clone, Copy, Default)]
pub(in crate::engine) struct Cause {
    pub(crate) is_written: bool,
    /// The name was created, which a new hard link also is.
    pub(crate) is_created: bool,
    /// No write was notified for this name, but the content may have changed without a sign in the file's times.
    pub(crate) is_suspect: bool,
    /// The last event has closed the file after writing, or has renamed it to this name.
    pub(crate) is_closed: bool,
    /// The file was open for writing, so it may have been changed through a memory mapping.
    pub(crate) was_open: bool,
    /// No notification was lost since the last full pass, so these flags show all that has happened to the file.
    pub(crate) is_complete: bool,
}

impl Cause {
    /// Whether the events and the two entries show no other change than one of attributes.
    const fn shows_only_attributes(self, old: Entry, seen: Entry) -> bool {
        self.is_complete
            && !(self.is_written || self.was_open || self.is_suspect)
            && old.inode == seen.inode
            && old.shape == seen.shape
            && !(old.is_linked || seen.is_linked)
    }
}

/// The file as it is now, as an entry without a version. `None` if it is absent, excluded or a socket.
pub(in crate::engine) fn observe(access: &mut Access, key: &Key, old: Option<Entry>) -> io::Result<Option<Entry>> {
    let Some((dir, name)) = if_present(access.locate(key))? else { return Ok(None) };
    let Some(stat) = dir.stat(name)? else { return Ok(None) };
    // The attributes of the directory around a single file are not replicated, so their changes do not count.
    let is_parent_of_single = access.roots.is_parent_of_single(key);
    let (shape, stamp) =
        if is_parent_of_single { (0, short_mix(&[stat.inode()])) } else { (stat.shape(), stat.stamp()) };
    let kind = match (stat.kind(), old) {
        (kind, _) if kind == FileType::Socket || !access.roots.includes(key, kind.is_dir()) => return Ok(None),
        (FileType::Directory, _) if stat.mount() != Stat::of(&dir)?.mount() => {
            return Err(other_mount());
        }
        (FileType::Directory, _) => Kind::Directory,
        (FileType::RegularFile, Some(old)) if old.stamp == stamp => old.kind,
        (FileType::RegularFile, _) if sqlite::has_pages(&stat) => match if_present(dir.read(name))? {
            Some(file) if sqlite::is_database(&file, &stat) => Kind::Database,
            _ => Kind::File,
        },
        (FileType::RegularFile, _) => Kind::File,
        _ => Kind::Special,
    };
    let (inode, is_linked) = (short_mix(&[stat.inode()]), kind != Kind::Directory && stat.0.stx_nlink > 1);
    let (version, state) = (Version::default(), State::Changed);
    Ok(Some(Entry { version, offset: 0, inode, shape, stamp, kind, state, is_linked, is_closed: false }))
}

pub(in crate::engine) fn is_on_tmpfs(access: &mut Access, key: &Key) -> bool {
    access.locate(key).is_ok_and(|(dir, _)| fstatfs(dir).is_ok_and(|disk| i128::from(disk.f_type) == TMPFS))
}

impl Store {
    /// Brings an entry up to date, and returns it if the file exists. After an error, the entry is as it was.
    pub(in crate::engine) fn examine(
        &mut self,
        access: &mut Access,
        key: &Key,
        cause: Cause,
    ) -> io::Result<Option<Entry>> {
        if let Some(database) = key.database().filter(|_| key.bytes().ends_with(SHARED_MEMORY.as_bytes()))
            && self.examine(access, &database, Cause::default())?.is_some_and(|it| it.kind == Kind::Database)
        {
            self.forget(key);
            return Ok(None);
        }
        let old = self.index.present(key);
        let seen = observe(access, key, old).inspect_err(|error| self.report(key, error))?;
        self.note_server(access, key, seen.is_some());
        let (was, is) = (old.map(|old| old.kind), seen.map(|seen| seen.kind));
        self.note_link(access, key, is == Some(Kind::Special));
        if let Some(seen) = seen.filter(|seen| matches!(seen.kind, Kind::File | Kind::Database))
            && (seen.is_linked || self.index.files() <= MAX_WATCHED_FILES)
        {
            self.to_watch.insert(key.clone());
        }
        // A notified write gives a new version even if the file's times are unchanged, because their clock is too
        // coarse to show every write. So does the closing of a file that may have been mapped: a write through a
        // mapping changes the times only if its page was clean.
        let may_be_mapped = cause.was_open
            && (old.is_some_and(|old| !old.is_closed) || is_on_tmpfs(access, key) && is == Some(Kind::File));
        let is_forced = self.is_recording && is.is_some() && (cause.is_written || cause.is_suspect || may_be_mapped);
        if !is_forced && old.map(|old| old.stamp) == seen.map(|seen| seen.stamp) {
            return Ok(old);
        }
        if was == Some(Kind::Directory) && is != was {
            self.lose_content(key);
        }
        if is == Some(Kind::Database) && is != was {
            self.forget(&key.with_suffix(SHARED_MEMORY));
        }
        // An edit through a short-lived hard link causes no event, and its program can restore the file's time. A
        // change of attributes could hide such an edit, so the content is compared too, as far as the budget allows.
        let is_compared = self.is_recording
            && matches!(is, Some(Kind::File | Kind::Database))
            && old.zip(seen).is_some_and(|(old, seen)| cause.shows_only_attributes(old, seen))
            && matches!(access.stat(key), Ok(Some(stat)) if self.comparison_budget.take(stat.size()));
        self.change(key, seen, Cause { is_complete: cause.is_complete && !is_compared, ..cause });
        Ok(self.index.present(key))
    }

    pub(in crate::engine) fn report(&mut self, key: &Key, error: &io::Error) {
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.insert(key.clone(), Trouble::Error(error.to_string()).explain(&self.roots.show(key)));
        }
    }

    /// Notes the files of database servers. Warns of a data directory that the line does not allow, and of a setting
    /// with which a copy can be damaged. The data is still copied, so that a switchover does not lose it.
    fn note_server(&mut self, access: &mut Access, key: &Key, exists: bool) {
        self.problems.remove(key);
        let Ok(root) = self.roots.of(key) else { return };
        let (name, is_allowed) = (key.split().1, root.tree.options.allows_databases);
        if is_allowed {
            self.databases.note(root, key, exists);
        }
        if !exists || !servers::may_be_sign(name) || self.problems.len() >= MAX_PROBLEMS {
            return;
        }
        let why = if !is_allowed {
            servers::refusal(&root.tree.path, &root.path_of(key))
        } else if name == servers::CONTROL_FILE && read_control(access, key).is_some_and(Control::risks_torn_pages) {
            Some(format!(
                "PostgreSQL in {} runs with full_page_writes=off, so a failover can leave damaged pages. Turn it on, \
                 and run CHECKPOINT",
                self.roots.show(&key.parent().parent())
            ))
        } else {
            None
        };
        self.problems.extend(why.map(|why| (key.clone(), why.replace(char::is_control, "?"))));
    }

    /// Warns if this name is a link to data that a move would leave behind, as for a mount.
    fn note_link(&mut self, access: &mut Access, key: &Key, may_be_link: bool) {
        self.stranded.remove(key);
        if may_be_link
            && self.stranded.len() < MAX_PROBLEMS
            && let Some(target) = links::stranded_target(access, key, &self.settled_paths)
        {
            self.stranded.insert(key.clone(), links::explain(&self.roots.show(key), &target));
        }
    }

    /// Drops the entry of a name that is not replicated.
    fn forget(&mut self, key: &Key) {
        match self.index.get(key) {
            Some(_) if self.is_recording => self.publish(key, None),
            Some(_) => self.set(key, None),
            None => {}
        }
    }

    /// Records that everything below a former directory is gone.
    fn lose_content(&mut self, directory: &Key) {
        loop {
            let present = self.index.below(directory).filter(|(_, entry)| entry.state != State::Missing);
            let page: Vec<_> = present.take(100 * PAGE).map(|(key, _)| key).collect();
            if page.is_empty() {
                return;
            }
            page.iter().for_each(|key| self.change(key, None, Cause::default()));
        }
    }

    /// Records the new state of a name: as a version on a recording primary, and otherwise as a local change.
    fn change(&mut self, key: &Key, seen: Option<Entry>, cause: Cause) {
        let old = self.index.get(key);
        self.linked.extend(old.iter().chain(&seen).filter(|entry| entry.is_linked).map(|entry| entry.inode));
        if self.is_recording {
            self.note_unnotified(key, old, seen, cause);
            return self.publish(key, seen.map(|seen| self.with_new_version(old, seen, cause)));
        }
        let new = match (old, seen) {
            (Some(old), None) if !self.roots.includes(key, old.kind == Kind::Directory) => None,
            _ => after_local_change(old, seen),
        };
        if seen.is_none() && new.is_none() && self.lease_epoch.is_some() && self.roots.includes(key, false) {
            // The starting service has removed a file that never got a version.
            self.note_deletion(key);
        }
        self.set(key, new);
        self.local.add(key, None);
        self.local_count += 1;
    }

    /// Adds a file to [`Store::unnotified`] if it has changed without a notification, and removes it when a write to it
    /// is notified.
    fn note_unnotified(&mut self, key: &Key, old: Option<Entry>, seen: Option<Entry>, cause: Cause) {
        let Some((old, seen)) = old.zip(seen).filter(|(old, seen)| old.inode == seen.inode && !cause.is_written) else {
            return self.unnotified.retain(|known| known != key);
        };
        let is_file = matches!(seen.kind, Kind::File | Kind::Database);
        let is_surprise = old.shape != seen.shape && !cause.is_complete && !cause.is_suspect;
        if self.is_ready && is_file && is_surprise && !self.silent.contains(key) && !self.unnotified.contains(key) {
            self.unnotified.insert(0, key.clone());
            self.unnotified.truncate(MAX_UNNOTIFIED);
        }
    }

    /// The entry for a changed file. It keeps the content bits of the old version if only attributes have changed.
    /// Otherwise both nodes read the file, and compare the hashes of its blocks.
    fn with_new_version(&self, old: Option<Entry>, seen: Entry, cause: Cause) -> Entry {
        let (mut version, same_file) = (self.new_version(&seen), old.filter(|old| old.inode == seen.inode));
        if let Some(old) = old.filter(|old| cause.shows_only_attributes(*old, seen)) {
            version = version.with_content_of(old.version);
        }
        let stays_closed = same_file.is_some_and(|old| old.is_closed && old.shape == seen.shape)
            && !(cause.is_written || cause.is_suspect);
        Entry { version, is_closed: (cause.is_closed && cause.was_open) || stays_closed, ..seen }
    }

    /// Examines the other names of the changed files that have hard links, because a notification names only one.
    pub(super) fn examine_links(&mut self) {
        if self.linked.is_empty() {
            return;
        }
        let (inodes, mut access) = (std::mem::take(&mut self.linked), self.access());
        self.revise(&|entry| inodes.contains(&entry.inode), &mut |store, key, _| {
            let _ = store.examine(&mut access, key, Cause { is_suspect: true, ..Cause::default() });
        });
        self.linked.clear();
    }
}
