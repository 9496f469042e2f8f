//! The files by which the next daemon and the next worker find this worker: its lock, and the state files and socket
//! beside it. They are recreated if removed.

use std::io;
use std::path::Path;
use std::rc::Rc;

use hastmon_core::guardian::Guardian;
use hastmon_core::hooks::Limits;

use super::orphan::Notebook;
use crate::door::Door;
use crate::leftover;
use crate::os::pidfile::Pidfile;

/// The files of this worker.
pub(super) struct Files {
    resource: String,
    /// The adoption socket, open while there is no daemon.
    door: Option<Door>,
    /// The lock; `None` if this worker has none and so cannot be found.
    lock: Option<Pidfile>,
    notebook: Option<Rc<Notebook>>,
    /// Whether the state file says that the resource may run, and with which timeouts; `None` if it is as the previous
    /// worker left it.
    noted: Option<(bool, Limits)>,
    /// The state file was removed to free disk space for the socket.
    lacks_note: bool,
}

impl Files {
    pub(super) const fn new(resource: String, lock: Option<Pidfile>, notebook: Option<Rc<Notebook>>) -> Self {
        Self { resource, door: None, lock, notebook, noted: None, lacks_note: false }
    }

    /// The path of the lock.
    pub(super) fn lock(&self) -> Option<&Path> {
        self.lock.as_ref().map(Pidfile::path)
    }

    /// Records whether the resource may be running. Call it before a script is started.
    #[inline(never)]
    pub(super) fn note(&mut self, guardian: &Guardian) {
        let Some(may_run) = guardian.leaves_something() else { return };
        let due = (may_run, Limits::of(guardian.resource()));
        let is_news = self.noted.replace(due) != Some(due);
        match (is_news, may_run) {
            (false, _) => {}
            (true, false) => self.lock().into_iter().for_each(leftover::remove),
            (true, true) => self.write_note(guardian),
        }
    }

    fn write_note(&self, guardian: &Guardian) {
        let Some(lock) = self.lock() else { return };
        if let Err(error) = leftover::write(lock, guardian.resource()) {
            log::warn!(
                target: &self.resource,
                "cannot note beside {} what runs: {error}; if all of hastmon is killed, start it with the same file",
                lock.display()
            );
        }
    }

    pub(super) const fn door(&self) -> Option<&Door> {
        self.door.as_ref()
    }

    /// Lets the next daemon find this worker. On a full disk the socket replaces the state file, as long as the worker
    /// itself reports what runs.
    #[inline(never)]
    pub(super) fn open_door(&mut self, guardian: &Guardian) -> io::Result<()> {
        let waits = guardian.waiting().is_some();
        if self.renew(false) || (self.lacks_note && !waits) {
            self.close_door(guardian);
            self.note(guardian);
        }
        let lock = self.lock.as_ref().map(Pidfile::path).ok_or_else(|| io::Error::other("it has no lock"))?;
        self.door = Some(match self.door.take().map_or_else(|| Door::open(lock), Ok) {
            Err(error) if waits && error.kind() == io::ErrorKind::StorageFull => {
                leftover::remove(lock);
                self.lacks_note = true;
                Door::open(lock)?
            }
            door => door?,
        });
        Ok(())
    }

    /// Closes the adoption socket, and restores the state file if the socket had replaced it.
    pub(super) fn close_door(&mut self, guardian: &Guardian) {
        self.door = None;
        if std::mem::take(&mut self.lacks_note) && !guardian.has_stopped() {
            self.write_note(guardian);
        }
    }

    pub(super) fn tell_unfound(&self, error: &io::Error) {
        let beside = self.lock().map_or(String::new(), |lock| format!(" beside {}", lock.display()));
        log::error!(target: &self.resource, "the next daemon cannot find this worker{beside}: {error}; so what runs is stopped");
    }

    /// Recreates the files if the lock is gone, and returns whether it was. `is_told` means that the loss has already
    /// been logged.
    pub(super) fn renew(&mut self, is_told: bool) -> bool {
        let Some(lock) = &mut self.lock else { return false };
        let path = lock.path().to_owned();
        match lock.renew() {
            Ok(false) => return false,
            Ok(true) if is_told => {}
            Ok(true) => log::warn!(target: &self.resource, "{} had gone, and is made again", path.display()),
            Err(error) => {
                log::error!(target: &self.resource, "the next worker will not find this one: {error}");
                self.lock = None;
                return false;
            }
        }
        self.noted = None;
        let noted = self.notebook.as_ref().map_or(Ok(()), |notebook| notebook.renew(&path));
        if let Err(error) = noted {
            log::warn!(target: &self.resource, "cannot note beside {} which call of the script runs: {error}", path.display());
        }
        true
    }

    /// Removes the files at exit. `is_forgotten` means that the next worker needs nothing from the hook run file.
    pub(super) fn remove(&mut self, is_forgotten: bool) {
        // Keep the file otherwise, so that the next worker looks for what may remain.
        self.notebook.take().filter(|_| is_forgotten).inspect(|notebook| notebook.remove());
        if let Some(Err(error)) = self.lock.take().map(Pidfile::remove) {
            log::warn!("{error}");
        }
    }
}
