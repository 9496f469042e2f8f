//! Finds the changes that cause no notification, by examining the primary's files that are open or mapped for writing.
//!
//! A *survey* lists those files. Each survey examines all of them, so that the lag counts their changes. Files whose
//! writes are never notified become [`Store::silent`], and so part of each moment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_sys::program::now;

use super::index::{Entry, Kind};
use super::key::Key;
use super::notify::Notifier;
use super::store::{Cause, MAX_CHANGED, Store, is_on_tmpfs};
use super::writers::{WriteMode, Writers, Written, disks_of};
use super::{doublewrite, processor_time};
use crate::running::Running;
use crate::servers::Server;

/// While files change, the pause after a survey is this multiple of its processor time, and at least the minimum. It
/// doubles while nothing changes. It never exceeds a quarter of `max_lag`.
const PAUSE_FACTOR: u32 = 200;
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// Each round of a moment examines at most this many silent files, which takes a few milliseconds.
const MAX_SILENT: usize = 1000;

/// A file of the trees that some process can write to.
struct OpenFile {
    mode: WriteMode,
    /// The file's [`Entry::stamp`] at the last survey, which shows whether it has changed since.
    stamp: Option<u32>,
    /// The stamp was the same in the last two surveys, and the file has been sent once more since.
    is_settled: bool,
    /// The file is mapped on tmpfs, where a write need not change the stamp.
    is_untraceable: bool,
}

/// The findings of a survey about the database servers.
#[derive(Default)]
struct Servers {
    /// The subjects and texts of the warnings.
    warnings: Vec<(String, String)>,
    checkpointers: BTreeMap<Key, i32>,
}

impl Servers {
    /// Each data directory comes with its path, its server, and the inode of InnoDB's first file.
    fn examine(directories: Vec<(Key, PathBuf, Server, Option<u32>)>, writers: &Writers) -> Self {
        let mut found = Self::default();
        for (key, data, server, inode) in directories {
            let (running, path) = (Running::find(&data), data.to_string_lossy().replace(char::is_control, "?"));
            if writers.processes_of(inode.as_slice()).into_iter().any(doublewrite::is_off) {
                let text = format!(
                    "the server in {path} runs without innodb_doublewrite, so a failover can leave damaged pages. Turn \
                     it on, and restart the server"
                );
                found.warnings.push((path.clone(), text));
            }
            // The settings in a copy of a stopped PostgreSQL do no harm.
            if server != Server::Postgresql || data.join("postmaster.pid").exists() {
                let refusal = running.refusal(&data, server).map(|text| text.replace(char::is_control, "?"));
                found.warnings.extend(refusal.map(|text| (format!("log of {path}"), text)));
            }
            found.checkpointers.extend(running.checkpointer().map(|process| (key, process)));
        }
        found
    }
}

/// The data directories of PostgreSQL that have the file of a running server.
fn started_servers(store: &Store) -> Vec<Key> {
    let mut started = Vec::new();
    for (data, server) in store.databases.directories(&store.index) {
        if server == Server::Postgresql && matches!(store.access().stat(&data.join(b"postmaster.pid")), Ok(Some(_))) {
            started.push(data);
        }
    }
    started
}

#[derive(Default)]
pub(super) struct OpenFiles {
    /// The running survey, which returns its processor time too. It has its own thread, because /proc can block.
    survey: Option<Job<(Writers, Servers, Duration)>>,
    pub(super) server_warnings: Vec<(String, String)>,
    /// The name of one of the files in `Record::damaged`.
    damaged: Option<Key>,
    began: Duration,
    /// The [`started_servers`] at that time.
    started: Vec<Key>,
    /// The result of the last survey. The next one reuses it for processes that have not run since, until the time
    /// `expires`.
    writers: Writers,
    expires: Duration,
    /// The pause before the next survey if files have changed, and if none has.
    short_pause: Duration,
    long_pause: Duration,
    /// The copy's offset when the names of the `written` files were last looked up. While both stay the same, the names
    /// do too.
    offset: u64,
    pub(super) written: Arc<Written>,
    files: BTreeMap<Key, OpenFile>,
    /// The new names for which no close was notified: those since the last survey began, and those from before. Some
    /// programs give an open file a second name, remove the first, and go on writing. Those writes cause no
    /// notification, so such names are examined again after a survey.
    created: BTreeSet<Key>,
    created_earlier: BTreeSet<Key>,
}

impl OpenFiles {
    /// Has a new name examined again after the next survey.
    pub(super) fn note_created(&mut self, key: Key) {
        if self.created.len() < MAX_CHANGED {
            self.created.insert(key);
        }
    }

    /// Takes the result of a survey that has ended, and begins the next if it is due. Call this after the notifications
    /// have been read.
    pub(super) fn turn(&mut self, store: &mut Store, notifier: &Notifier) {
        if !store.is_recording {
            *self = Self::default();
            store.silent.clear();
            return;
        }
        let (max_lag, has_changed) = (store.roots.max_lag(), store.record.offset != self.offset);
        if let Some(Ok((writers, servers, took))) = Job::finish(&mut self.survey, Duration::ZERO) {
            let (start, earlier) = (processor_time(), self.files.keys().cloned().collect());
            self.look_up(store, writers.files());
            self.examine(store, notifier, earlier);
            self.short_pause = ((took + processor_time().saturating_sub(start)) * PAUSE_FACTOR).max(MIN_PAUSE);
            self.long_pause = if has_changed { self.short_pause } else { (self.long_pause * 2).min(max_lag) };
            (self.writers, self.server_warnings) = (writers, servers.warnings);
            store.databases.checkpointers = servers.checkpointers;
            self.look_up_damaged(store);
            return;
        }
        let pause = if has_changed { self.short_pause } else { self.long_pause };
        // A server that has just started is examined at once. Otherwise the cluster could be OK before its warning.
        let started = started_servers(store);
        let is_due = now() >= self.began + pause.min(max_lag / 4) || started != self.started;
        if self.survey.is_none() && store.is_ready && is_due {
            self.started = started;
            if now() >= self.expires {
                (self.writers, self.expires) = (Writers::default(), now() + max_lag);
            }
            let (earlier, disks) = (std::mem::take(&mut self.writers), disks_of(&mut store.access()));
            self.created_earlier.append(&mut self.created);
            self.began = now();
            let describe = |(data, server): (Key, Server)| {
                let inode = store.index.present(&data.join(b"ibdata1")).map(|entry| entry.inode);
                Some((data.clone(), store.roots.of(&data).ok()?.path_of(&data), server, inode))
            };
            let directories = store.databases.directories(&store.index).into_iter().filter_map(describe).collect();
            self.survey = Some(Job::start(move || {
                let writers = earlier.refreshed(&disks);
                let servers = Servers::examine(directories, &writers);
                // The thread is new, so all of its processor time is that of the survey.
                Ok((writers, servers, processor_time()))
            }));
        }
    }

    /// Forgets the damaged files that were deleted or replaced, and finds the name of one that is left.
    fn look_up_damaged(&mut self, store: &mut Store) {
        if store.record.damaged.is_empty() || store.is_scanning {
            return;
        }
        let found: Vec<_> = store.index.after(None, &|entry| store.record.damaged.contains(&entry.inode)).collect();
        store.record.damaged = found.iter().map(|(_, entry)| entry.inode).collect();
        self.damaged = found.into_iter().map(|(key, _)| key).next();
    }

    /// Finds the names of the written files. That reads the whole index, so it is skipped if nothing has changed.
    fn look_up(&mut self, store: &Store, written: Written) {
        let is_unchanged = written == *self.written && (written.is_empty() || store.record.offset == self.offset);
        (self.written, self.offset) = (Arc::new(written), store.record.offset);
        if is_unchanged {
            return;
        }
        let (mut earlier, mut access) = (std::mem::take(&mut self.files), store.access());
        let is_written = |entry: &Entry| {
            matches!(entry.kind, Kind::File | Kind::Database) && self.written.contains_key(&entry.inode)
        };
        for (key, entry) in store.index.after(None, &is_written) {
            let Some(&mode) = self.written.get(&entry.inode) else { continue };
            // Tablespaces are examined after each moment, however many there are.
            let is_covered = mode == WriteMode::Direct && store.databases.tablespaces.contains_key(&key);
            let mode = if is_covered { WriteMode::Descriptor } else { mode };
            let file = match earlier.remove(&key) {
                Some(known) if known.mode == mode => known,
                _ => {
                    let is_untraceable = mode == WriteMode::Mapping && is_on_tmpfs(&mut access, &key);
                    OpenFile { mode, stamp: None, is_settled: false, is_untraceable }
                }
            };
            self.files.insert(key, file);
        }
    }

    fn silent(&self) -> impl Iterator<Item = (&Key, &OpenFile)> {
        self.files.iter().filter(|(_, file)| file.mode != WriteMode::Descriptor)
    }

    /// Examines the files that are open now or were at the `earlier` survey, and the new names.
    fn examine(&mut self, store: &mut Store, notifier: &Notifier, mut earlier: BTreeSet<Key>) {
        store.silent = self.silent().take(MAX_SILENT).map(|(key, _)| key.clone()).collect();
        earlier.append(&mut self.created_earlier);
        let mut access = store.access();
        // Errors are ignored, because the store reports them. A name with a pending notification is skipped: it is
        // examined soon anyway, and would here be mistaken for a file that changes without notifications.
        for key in earlier.iter().chain(self.files.keys()).filter(|key| !notifier.is_waiting(key)) {
            let _ = store.examine(&mut access, key, Cause::default());
        }
        for (key, file) in self.files.iter_mut().filter(|(_, file)| file.mode != WriteMode::Descriptor) {
            let stamp = store.index.present(key).map(|entry| entry.stamp);
            let is_steady = std::mem::replace(&mut file.stamp, stamp) == stamp;
            // The data can reach a file after its time has changed: when an asynchronous write ends, or in a page that
            // was dirty before the mapping was known. The file is therefore read once more when it has come to rest.
            if file.is_untraceable || (is_steady && !file.is_settled) {
                let _ = store.examine(&mut access, key, Cause { is_suspect: true, ..Cause::default() });
            }
            file.is_settled = is_steady;
        }
    }

    /// The files that cannot be part of a moment, each with the subject and the text of its warning.
    pub(super) fn warnings(&self, store: &Store) -> Vec<(String, String)> {
        let effect = "so after a failover it can be older than the other files";
        let mut all = Vec::new();
        if let Some((key, _)) = self.silent().find(|(_, file)| file.is_untraceable) {
            let path = store.roots.show(key);
            let text = format!(
                "{path} is written through a memory mapping on tmpfs, {effect}. Exclude it, or keep it on a disk"
            );
            all.push((path, text));
        }
        if let Some((key, _)) = self.silent().nth(MAX_SILENT) {
            let text = format!(
                "{} is one of more than {MAX_SILENT} files that are mapped or open for direct I/O, {effect}. Use drbd",
                store.roots.show(key)
            );
            all.push(("mappings".to_owned(), text));
        }
        if let Some(path) = self.damaged.as_ref().map(|key| store.roots.show(key)) {
            let text = format!(
                "the disk has lost a write to {path}, so all copying stops when it changes. See dmesg. If the service \
                 does not move, delete the file or replace it by mv, then restart the service"
            );
            all.push((path, text));
        }
        if self.survey.is_some() && now() > self.began + store.roots.max_lag() {
            let text = "listing the open files in /proc hangs, so writes through new mappings are noticed late. Look \
                        for processes that hang, and see dmesg";
            all.push(("open files".to_owned(), text.to_owned()));
        }
        all
    }
}
