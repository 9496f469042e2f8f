//! Keeps the index up to date: from notifications, by reading new directories, and by a slow full pass. Reading is
//! done in slices, so that a new upload never waits for a whole pass.

use std::io;
use std::time::Duration;

use hastmon_sys::program::now;

use super::dir::{Names, if_present};
use super::index::{Kind, State, mix};
use super::key::Key;
use super::notify::{Notifier, SETTLE_TIME};
use super::open_files::OpenFiles;
use super::processor_time;
use super::roots::Access;
use super::store::{Cause, Store, observe};
use super::wire::Rename;

/// A walk reads directories for this long at a time, and then lets notified changes and other threads go first.
const SLICE: Duration = Duration::from_millis(50);
/// The pause after a full pass is this multiple of its processor time. Together with the surveys of open files, passes
/// then take about 0.1 % of a processor.
const PAUSE_FACTOR: u32 = 2000;
const MIN_PAUSE: Duration = Duration::from_secs(30);
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// Without notifications, passes are the only way to find changes, and are this many times as frequent.
const BLIND_SPEEDUP: u32 = 50;
const MIN_BLIND_PAUSE: Duration = Duration::from_secs(1);

/// A directory that is being read.
struct Reading {
    key: Key,
    names: Names,
    /// The sum of the [`weight`]s of the entries that were found.
    found: u64,
}

/// A hash of one name's length and its inode. If the sum for a directory on the disk equals that for its entries in the
/// index, no name has vanished.
fn weight(name: &[u8], inode: u32) -> u64 {
    mix(&[name.len() as u64, inode.into()])
}

/// A walk through some directories and all that is below them.
#[derive(Default)]
struct Walk {
    left: Vec<Key>,
    reading: Option<Reading>,
    /// Some directory could not be watched.
    is_blind: bool,
}

impl Walk {
    const fn is_done(&self) -> bool {
        self.left.is_empty() && self.reading.is_none()
    }

    /// Reads directories for one slice of time.
    fn advance(&mut self, store: &mut Store, notifier: &mut Notifier) {
        let (mut access, until) = (store.access(), now() + SLICE);
        while now() < until {
            let (result, key) = if let Some(reading) = self.reading.take() {
                let key = reading.key.clone();
                (self.read(store, &mut access, reading, until), key)
            } else if let Some(key) = self.left.pop() {
                (self.open(store, &mut access, notifier, &key), key)
            } else {
                return;
            };
            if let Err(error) = if_present(result) {
                store.report(&key, &error);
            }
        }
    }

    /// Watches a directory, and begins to read it.
    fn open(&mut self, store: &mut Store, access: &mut Access, notifier: &mut Notifier, key: &Key) -> io::Result<()> {
        if store.examine(access, key, Cause::default())?.is_some_and(|entry| entry.kind == Kind::Directory) {
            let (dir, roots) = (access.directory(key)?, store.roots.clone());
            let root = roots.of(key)?;
            if let Some(names) = &root.excludes.only {
                // The directory around a single file may be huge, and is not read. The store reports any error.
                self.is_blind |= notifier.watch_single(root, &dir).is_err();
                names.iter().for_each(|name| _ = store.examine(access, &key.join(name), Cause::default()));
                return Ok(());
            }
            self.is_blind |= notifier.watch(key, &dir).is_err();
            // The directory may have changed before it was watched.
            store.examine(access, key, Cause::default())?;
            self.reading = Some(Reading { key: key.clone(), names: dir.names()?, found: 0 });
        }
        Ok(())
    }

    /// Examines the names of a directory until the time `until`. At its end, it examines the names that have vanished.
    fn read(
        &mut self,
        store: &mut Store,
        access: &mut Access,
        mut reading: Reading,
        until: Duration,
    ) -> io::Result<()> {
        while let Some(name) = reading.names.next().transpose()? {
            let key = reading.key.join(&name);
            if let Ok(Some(entry)) = store.examine(access, &key, Cause::default()) {
                reading.found = reading.found.wrapping_add(weight(&name, entry.inode));
                self.left.extend((entry.kind == Kind::Directory).then_some(key));
            }
            if now() >= until {
                self.reading = Some(reading);
                return Ok(());
            }
        }
        // The sums show whether any name has vanished, without a list of all names in memory.
        let known = || store.index.children(&reading.key).filter(|(_, entry)| entry.state != State::Missing);
        if known().fold(0_u64, |sum, (name, entry)| sum.wrapping_add(weight(name, entry.inode))) != reading.found {
            let all = known().map(|(name, entry)| (reading.key.join(name), *entry));
            let gone: Vec<_> = all.filter(|(key, old)| matches!(observe(access, key, Some(*old)), Ok(None))).collect();
            gone.iter().for_each(|(key, _)| _ = store.examine(access, key, Cause::default()));
        }
        Ok(())
    }
}

/// Watches the examined files themselves, because a further name may be outside the tree, or short-lived. A file for which
/// no watch is left is covered by the surveys of open files and by full passes.
fn watch_linked_files(store: &mut Store, access: &mut Access, notifier: &mut Notifier) {
    for key in std::mem::take(&mut store.to_watch) {
        let is_linked = store.index.present(&key).is_some_and(|entry| entry.is_linked);
        if let Ok(true) = access.locate(&key).and_then(|(dir, _)| notifier.watch_file(&key, &dir, is_linked)) {
            // The file may have changed before it was watched.
            let _ = store.examine(access, &key, Cause::default());
            store.to_watch.remove(&key);
        }
    }
}

#[derive(Default)]
pub(super) struct Scanner {
    pub(super) notifier: Notifier,
    pub(super) open_files: OpenFiles,
    /// When the files of [`Store::polled`] are examined next. Each round of a moment also examines them.
    next_poll: Duration,
    /// The walk through the directories that have appeared since the last full pass.
    arrivals: Walk,
    /// The running full pass, and the processor time that it has taken.
    pass: Option<(Walk, Duration)>,
    next_pass: Duration,
    /// Every change since the last full pass has caused a notification, as far as the kernel can tell.
    is_complete: bool,
    /// The running pass was requested, as before a planned move.
    is_requested: bool,
    /// The number of requested passes that have ended. After each, the standbys get all that was postponed.
    pub(super) requested_passes: u64,
}

impl Scanner {
    /// Begins a full pass, in place of a running one.
    pub(super) fn restart(&mut self) {
        (self.pass, self.next_pass, self.is_requested) = (None, Duration::ZERO, true);
    }

    /// Examines a name again, with all that is below it.
    pub(super) fn revisit(&mut self, key: Key) {
        self.arrivals.left.push(key);
    }

    /// Whether some directory cannot be watched.
    pub(super) const fn is_blind(&self) -> bool {
        self.arrivals.is_blind
    }

    pub(super) fn next_due(&self) -> Duration {
        if self.pass.is_some() || !self.arrivals.is_done() || self.notifier.has_lost_events {
            return Duration::ZERO;
        }
        self.notifier.next_due().map_or(self.next_pass, |due| due.min(self.next_pass))
    }

    /// Does one slice of work. Returns whether a full pass has ended.
    pub(super) fn turn(&mut self, store: &mut Store) -> bool {
        self.take_events(store, &mut store.access(), now());
        self.open_files.turn(store, &self.notifier);
        self.read_arrivals(store);
        let has_ended = self.continue_pass(store);
        let is_scanning = !self.arrivals.is_done() || (self.pass.is_some() && !self.is_complete);
        if std::mem::replace(&mut store.is_scanning, is_scanning) && !is_scanning {
            store.wake_standbys();
        }
        has_ended
    }

    /// Examines every notified name at once. Returns whether the index then has all changes up to this call.
    pub(super) fn catch_up(&mut self, store: &mut Store, access: &mut Access) -> bool {
        let has_all_events = self.take_events(store, access, Duration::MAX);
        self.read_arrivals(store);
        let is_recovering = self.notifier.has_lost_events || (self.pass.is_some() && !self.is_complete);
        has_all_events && self.arrivals.is_done() && !is_recovering
    }

    fn read_arrivals(&mut self, store: &mut Store) {
        if !self.arrivals.is_done() {
            let was_blind = self.is_blind();
            self.arrivals.advance(store, &mut self.notifier);
            self.notifier.has_lost_events |= self.is_blind() && !was_blind;
            watch_linked_files(store, &mut store.access(), &mut self.notifier);
        }
    }

    /// Reads the notifications, and examines the names that are due at the time `due`. Returns whether all events have
    /// been read.
    fn take_events(&mut self, store: &mut Store, access: &mut Access, due: Duration) -> bool {
        let has_all_events = self.notifier.read();
        self.is_complete &= !self.notifier.has_lost_events;
        access.renew(&store.record.identities);
        for (from, to) in std::mem::take(&mut self.notifier.renames) {
            if store.is_recording
                && from.in_tree().0 == to.in_tree().0
                && store.index.get(&to).is_none_or(|replaced| replaced.kind != Kind::Directory && !replaced.is_linked)
                && let Some(old) = store.index.get(&from)
                && observe(access, &to, None).is_ok_and(|new| new.is_some_and(|new| new.inode == old.inode))
                && let Some(digest) = store.index.digest(&from)
            {
                store.rename(&Rename { from, to, digest });
            }
        }
        let is_primary = store.is_recording || store.lease_epoch.is_some();
        for (key, cause) in self.notifier.take_due(due) {
            let is_unknown = store.index.get(&key).is_none();
            // The store has recorded any error.
            let found = store.examine(access, &key, Cause { is_complete: self.is_complete, ..cause });
            match found {
                Ok(Some(entry)) if cause.is_created && !cause.was_open && entry.kind == Kind::File => {
                    self.open_files.note_created(key);
                }
                // The file was created and deleted before it was examined, like a lock file. Its deletion is still
                // remembered, so that `replica recover` does not bring back a file of that name.
                Ok(None)
                    if is_primary
                        && is_unknown
                        && (cause.is_created || cause.is_closed)
                        && store.roots.includes(&key, false) =>
                {
                    store.note_deletion(&key);
                }
                _ => {}
            }
        }
        if due >= self.next_poll {
            for key in store.polled() {
                let _ = store.examine(access, &key, Cause::default());
            }
            self.next_poll = now() + SETTLE_TIME;
        }
        watch_linked_files(store, access, &mut self.notifier);
        self.notifier.take_written().into_iter().for_each(|key| store.note_write(key));
        self.arrivals.left.append(&mut self.notifier.arrivals);
        self.arrivals.left.append(&mut store.new_roots);
        has_all_events
    }

    /// Begins a full pass if one is due, and does one slice of it. Returns whether it has ended.
    fn continue_pass(&mut self, store: &mut Store) -> bool {
        if self.pass.is_none() && (std::mem::take(&mut self.notifier.has_lost_events) || now() >= self.next_pass) {
            let left = store.roots.0.iter().map(|root| root.key.clone()).collect();
            self.notifier.begin_pass();
            self.pass = Some((Walk { left, ..Walk::default() }, Duration::ZERO));
        }
        let Some((walk, took)) = &mut self.pass else { return false };
        let start = processor_time();
        walk.advance(store, &mut self.notifier);
        watch_linked_files(store, &mut store.access(), &mut self.notifier);
        *took += processor_time().saturating_sub(start);
        if !walk.is_done() {
            return false;
        }
        let pause = took.saturating_mul(PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        self.next_pass = now() + if walk.is_blind { (pause / BLIND_SPEEDUP).max(MIN_BLIND_PAUSE) } else { pause };
        (self.arrivals.is_blind, self.is_complete) = (walk.is_blind, !walk.is_blind);
        self.pass = None;
        if std::mem::take(&mut self.is_requested) {
            self.requested_passes += 1;
            store.has_news |= store.has_skipped;
        }
        self.notifier.end_pass();
        self.take_events(store, &mut store.access(), Duration::MAX);
        true
    }
}
