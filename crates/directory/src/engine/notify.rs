//! Collects the kernel's notifications of changes, and decides when each name is examined.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use hastmon_sys::program::now;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::dir::Dir;
use super::key::Key;
use super::roots::Root;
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
/// Files get their own watches, but at most the allowed number of watches divided by this number. Those without hard
/// links get half as many.
const FILE_WATCHES_DIVISOR: usize = 4;

fn allowed_watches() -> usize {
    let text = fs::read_to_string("/proc/sys/fs/inotify/max_user_watches").unwrap_or_default();
    text.trim().parse().map_or(usize::MAX, |limit: usize| limit - limit / SPARED_WATCHES_DIVISOR)
}

fn directory_events() -> WatchFlags {
    let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
    names | WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::CLOSE_WRITE | WatchFlags::EXCL_UNLINK
}

/// A name that was notified, and has not been examined since.
struct Pending {
    cause: Cause,
    due: Duration,
    /// When the file was created, if it has not been examined since.
    created: Option<Duration>,
    /// The index file has already marked this name as changed; see [`Notifier::take_written`].
    is_noted: bool,
}

/// A watched directory, or a watched file.
struct Watch {
    key: Key,
    is_file: bool,
    /// The watch was added or renewed since the last full pass began.
    is_current: bool,
}

#[derive(Default)]
pub(super) struct Notifier {
    inotify: Option<Arc<OwnedFd>>,
    watches: BTreeMap<i32, Watch>,
    /// For each watched directory that has single files, their trees by their names. Several trees can share a directory,
    /// and the kernel gives it only one watch.
    singles: BTreeMap<i32, BTreeMap<Vec<u8>, Key>>,
    /// The numbers of the current watches on directories and on files.
    directories: usize,
    files: usize,
    /// The directories have needed all allowed watches, so no file is watched.
    is_crowded: bool,
    /// The last result of [`allowed_watches`].
    allowed: usize,
    pending: BTreeMap<Key, Pending>,
    /// The old name of a rename whose new name has not been notified yet, with the number by which the kernel pairs the
    /// two events.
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

    /// Watches the names in a directory. The watches on files make way if the limit is reached.
    pub(super) fn watch(&mut self, key: &Key, dir: &Dir) -> io::Result<()> {
        let flags = directory_events();
        let mut result = self.add(key, &dir.path(b"."), flags, false);
        if result.is_err() && !std::mem::replace(&mut self.is_crowded, true) {
            self.remove_all(&|watch| watch.is_file);
            result = self.add(key, &dir.path(b"."), flags, false);
        }
        result.map(drop)
    }

    /// Watches the names of a single file in its directory. Events for other names there are dropped.
    pub(super) fn watch_single(&mut self, root: &Root, dir: &Dir) -> io::Result<()> {
        let number = inotify::add_watch(self.instance()?, dir.path(b"."), directory_events())?;
        let names = root.excludes.only.iter().flatten();
        self.singles.entry(number).or_default().extend(names.map(|name| (name.clone(), root.key.clone())));
        Ok(())
    }

    fn instance(&mut self) -> io::Result<Arc<OwnedFd>> {
        let inotify = match self.inotify.take() {
            Some(inotify) => inotify,
            None => Arc::new(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?),
        };
        Ok(Arc::clone(self.inotify.insert(inotify)))
    }

    /// Watches a file itself, so that new hard links and writes through them are notified. Returns whether the watch is
    /// new.
    pub(super) fn watch_file(&mut self, key: &Key, dir: &Dir, is_linked: bool) -> io::Result<bool> {
        let (events, share) =
            if is_linked { (WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE, 1) } else { (WatchFlags::ATTRIB, 2) };
        if self.is_crowded || self.files >= self.allowed / FILE_WATCHES_DIVISOR / share {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        // If a directory has replaced the file meanwhile, `MASK_ADD` keeps this call from removing events from that
        // directory's watch.
        let flags = events | WatchFlags::DONT_FOLLOW | WatchFlags::MASK_ADD;
        self.add(key, &dir.path(key.split().1), flags, true)
    }

    /// Adds or renews a watch. Returns whether it is new.
    fn add(&mut self, key: &Key, path: &Path, flags: WatchFlags, is_file: bool) -> io::Result<bool> {
        if self.directories + self.files >= self.allowed {
            self.allowed = allowed_watches();
        }
        if self.directories + self.files >= self.allowed {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let number = inotify::add_watch(self.instance()?, path, flags)?;
        let is_new = !self.forget(number);
        self.watches.insert(number, Watch { key: key.clone(), is_file, is_current: true });
        *(if is_file { &mut self.files } else { &mut self.directories }) += 1;
        Ok(is_new)
    }

    /// Drops a watch from the list. Returns whether it was there.
    fn forget(&mut self, number: i32) -> bool {
        let Some(watch) = self.watches.remove(&number) else { return false };
        *(if watch.is_file { &mut self.files } else { &mut self.directories }) -= usize::from(watch.is_current);
        true
    }

    /// Ends the watches that pass a test.
    fn remove_all(&mut self, test: &dyn Fn(&Watch) -> bool) {
        let Some(inotify) = self.inotify.clone() else { return };
        let numbers: Vec<i32> = self.watches.iter().filter(|(_, it)| test(it)).map(|(number, _)| *number).collect();
        for some in numbers.chunks(MAX_EVENTS / 4) {
            some.iter().for_each(|number| _ = inotify::remove_watch(&inotify, *number));
            // Each removal queues an event, and the queue must not overflow.
            self.read();
            some.iter().for_each(|number| _ = self.forget(*number));
        }
    }

    /// Call this when a full pass begins. The pass renews each watch that is still needed.
    pub(super) fn begin_pass(&mut self) {
        self.watches.values_mut().for_each(|watch| watch.is_current = false);
        (self.directories, self.files) = (0, 0);
    }

    /// Ends the watches that the pass has not renewed: those of files that have left the tree, and those
    /// whose end was among lost events.
    pub(super) fn end_pass(&mut self) {
        self.remove_all(&|watch| !watch.is_current);
        self.is_crowded &= self.directories > self.allowed / 2;
    }

    /// Whether a name was notified, and has not been examined since.
    pub(super) fn is_waiting(&self, key: &Key) -> bool {
        self.pending.contains_key(key)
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
            if flags.contains(ReadFlags::IGNORED) {
                self.forget(event.wd());
                // A full pass watches the single files of this directory again, if it still exists.
                self.has_lost_events |= self.singles.remove(&event.wd()).is_some();
            } else if flags.intersects(ReadFlags::QUEUE_OVERFLOW | ReadFlags::UNMOUNT)
                || self.pending.len() >= MAX_PENDING
            {
                self.has_lost_events = true;
            } else if let Some(name) = event.file_name().map(CStr::to_bytes)
                && let Some(tree) = self.singles.get(&event.wd()).and_then(|trees| trees.get(name))
            {
                let key = tree.join(name);
                self.note_names(&key, flags, event.cookie(), time);
                self.note(key, flags, time);
            } else if let Some(Watch { key: watched, .. }) = self.watches.get(&event.wd()) {
                let key = event.file_name().map_or_else(|| watched.clone(), |name| watched.join(name.to_bytes()));
                if flags.contains(ReadFlags::MOVED_FROM | ReadFlags::ISDIR) {
                    // The directory may have left the tree. If it has not, it is watched again under its new name.
                    for (number, _) in self.watches.iter().filter(|(_, watch)| watch.key.is_within(&key)) {
                        let _ = inotify::remove_watch(&inotify, *number);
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
            let is_changed = waiting.any(|it| it.cause.is_written || it.cause.was_open || it.cause.is_suspect);
            self.moved = (!is_changed).then(|| (cookie, key.clone()));
        } else if let Some((_, from)) = self.moved.take_if(|(first, _)| *first == cookie) {
            self.renames.push((from, key.clone()));
        } else if arrives && !flags.contains(ReadFlags::ISDIR) {
            // The file may have had this name before, and have been edited under another one since.
            self.note(key.clone(), ReadFlags::empty(), time);
            self.pending.entry(key.clone()).and_modify(|pending| pending.cause.is_suspect = true);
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
        cause.is_created |= flags.contains(ReadFlags::CREATE);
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

    /// The waiting names that were written to, so that the index file can mark them as changed. Each is returned only
    /// once.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_pass_ends_the_watches_that_it_has_not_renewed() {
        let (top, mut notifier) = (tempfile::tempdir().unwrap(), Notifier::default());
        let (key, dir) = (Key::default().join(b"tree"), Dir::new(fs::File::open(top.path()).unwrap()));
        fs::write(top.path().join("linked"), "").unwrap();
        notifier.watch(&key, &dir).unwrap();
        assert!(notifier.watch_file(&key.join(b"linked"), &dir, true).unwrap());
        // The kernel has ended this watch, and the event was lost.
        notifier.watches.insert(4711, Watch { key: key.join(b"gone"), is_file: false, is_current: false });
        notifier.begin_pass();
        notifier.watch(&key, &dir).unwrap();
        notifier.end_pass();
        assert_eq!(Vec::from_iter(notifier.watches.values().map(|watch| &watch.key)), [&key]);
        assert_eq!((notifier.directories, notifier.files), (1, 0));
        assert!(notifier.watch_file(&key.join(b"linked"), &dir, true).unwrap());
    }
}
