//! Collects the kernel's notifications of changes, and decides when each name is examined.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use hastmon_sys::program::now;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::dir::Dir;
use super::key::Key;
use super::store::Cause;

/// A file that is written in place is examined after this time, so that several writes share one transfer.
pub(super) const SETTLE_TIME: Duration = Duration::from_millis(200);
/// A new file that is still being written waits this long at most. An upload is then usually copied once, and whole.
const MAX_UPLOAD_WAIT: Duration = Duration::from_secs(3);
/// With more waiting names than this, a full pass takes their place. That bounds the memory.
const MAX_PENDING: usize = 100_000;
/// One turn reads at most as many events as the kernel queues by default.
const MAX_EVENTS: usize = 16_384;
/// All programs of root share one limit of watches. This limit divided by this number is left to the others.
const SPARED_WATCHES_DIVISOR: usize = 4;

fn allowed_watches() -> usize {
    let text = fs::read_to_string("/proc/sys/fs/inotify/max_user_watches").unwrap_or_default();
    text.trim().parse().map_or(usize::MAX, |limit: usize| limit - limit / SPARED_WATCHES_DIVISOR)
}

/// A name that was notified, and has not been examined since.
struct Pending {
    cause: Cause,
    due: Duration,
    /// When the file was created, if it has not been examined since.
    created: Option<Duration>,
    /// [`Notifier::take_written`] has returned the name.
    is_noted: bool,
}

#[derive(Default)]
pub(super) struct Notifier {
    inotify: Option<Arc<OwnedFd>>,
    directories: BTreeMap<i32, Key>,
    /// The last result of [`allowed_watches`].
    allowed: usize,
    pending: BTreeMap<Key, Pending>,
    /// The first half of a rename, with its cookie.
    moved: Option<(u32, Key)>,
    /// The renames of files and directories that had no other changes waiting.
    pub(super) renames: Vec<(Key, Key)>,
    /// The directories that have appeared, and must be read.
    pub(super) arrivals: Vec<Key>,
    pub(super) has_lost_events: bool,
}

impl Notifier {
    pub(super) fn descriptor(&self) -> Option<Arc<OwnedFd>> {
        self.inotify.clone()
    }

    pub(super) fn watch(&mut self, key: &Key, dir: &Dir) -> io::Result<()> {
        if self.directories.len() >= self.allowed {
            self.allowed = allowed_watches();
        }
        if self.directories.len() >= self.allowed {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let inotify = match &self.inotify {
            Some(inotify) => inotify,
            None => self.inotify.insert(Arc::new(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?)),
        };
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        let files = WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::CLOSE_WRITE | WatchFlags::EXCL_UNLINK;
        self.directories.insert(inotify::add_watch(inotify, dir.path(b"."), names | files)?, key.clone());
        Ok(())
    }

    /// Moves the kernel's events to the waiting names. Returns `false` if more events are left.
    pub(super) fn read(&mut self) -> bool {
        let Some(inotify) = self.inotify.clone() else { return true };
        let mut buffer = [MaybeUninit::uninit(); 16 << 10];
        let (mut reader, time) = (inotify::Reader::new(&inotify, &mut buffer), now());
        for count in 0..usize::MAX {
            if count >= MAX_EVENTS && reader.is_buffer_empty() {
                return false;
            }
            let Ok(event) = reader.next() else { break };
            let flags = event.events();
            if flags.intersects(ReadFlags::QUEUE_OVERFLOW | ReadFlags::UNMOUNT) || self.pending.len() >= MAX_PENDING {
                self.has_lost_events = true;
            } else if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            } else if let Some(directory) = self.directories.get(&event.wd()) {
                let key = event.file_name().map_or_else(|| directory.clone(), |name| directory.join(name.to_bytes()));
                if flags.contains(ReadFlags::MOVED_FROM | ReadFlags::ISDIR) {
                    // The directory may have left the tree. If it has not, it is watched again under its new name.
                    for (watch, _) in self.directories.iter().filter(|(_, watched)| watched.is_within(&key)) {
                        let _ = inotify::remove_watch(&inotify, *watch);
                    }
                }
                self.note_names(&key, flags, event.cookie(), time);
                self.note(key, flags, time);
            }
        }
        true
    }

    /// Handles the effects of an event beyond its own name: the parent's time, a new directory, and a rename.
    fn note_names(&mut self, key: &Key, flags: ReadFlags, cookie: u32, time: Duration) {
        let arrives = flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
        if arrives || flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
            // The time of the parent has changed.
            self.note(key.parent(), ReadFlags::empty(), time);
        }
        if arrives && flags.contains(ReadFlags::ISDIR) {
            self.arrivals.push(key.clone());
        }
        if flags.contains(ReadFlags::MOVED_FROM) {
            let below = self.pending.range(key.with_suffix("/")..).take_while(|(other, _)| other.is_within(key));
            let mut waiting = below.map(|(_, it)| it).chain(self.pending.get(key));
            let is_changed = waiting.any(|it| it.cause.is_written || it.cause.was_open);
            self.moved = (!is_changed).then(|| (cookie, key.clone()));
        } else if let Some((_, from)) = self.moved.take_if(|(first, _)| *first == cookie) {
            self.renames.push((from, key.clone()));
        }
    }

    /// Adds an event to a waiting name, and decides when that is examined: at once if its writer has finished, and
    /// otherwise later.
    fn note(&mut self, key: Key, flags: ReadFlags, time: Duration) {
        // A SQLite journal is created and closed with each transaction, so those events do not hasten its examination.
        let is_journal = key.database().is_some();
        let new = Pending { cause: Cause::default(), due: time + SETTLE_TIME, created: None, is_noted: false };
        let Pending { cause, due, created, .. } = self.pending.entry(key).or_insert(new);
        cause.was_open |= flags.contains(ReadFlags::CLOSE_WRITE);
        if flags.contains(ReadFlags::CREATE) && !is_journal {
            created.get_or_insert(time);
        }
        if flags.contains(ReadFlags::MODIFY) {
            (cause.is_written, cause.is_closed) = (true, false);
            *due = created.map_or(*due, |created| (time + SETTLE_TIME).min(created + MAX_UPLOAD_WAIT));
        }
        cause.is_closed |= flags.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::MOVED_TO);
        if !is_journal && (cause.is_closed || flags.contains(ReadFlags::ISDIR)) {
            *due = time.min(*due);
        }
    }

    /// Takes the names that are due at `time`.
    pub(super) fn take_due(&mut self, time: Duration) -> Vec<(Key, Cause)> {
        let due =
            self.pending.iter().filter(|(_, it)| it.due <= time).map(|(key, it)| (key.clone(), it.cause)).collect();
        self.pending.retain(|_, it| it.due > time);
        due
    }

    /// The names that were written to and are still waiting, each of them once.
    pub(super) fn take_written(&mut self) -> Vec<Key> {
        let mut written = Vec::new();
        for (key, pending) in self.pending.iter_mut().filter(|(_, it)| it.cause.is_written && !it.is_noted) {
            pending.is_noted = true;
            written.push(key.clone());
        }
        written
    }

    pub(super) fn next_due(&self) -> Option<Duration> {
        self.pending.values().map(|pending| pending.due).min()
    }
}
