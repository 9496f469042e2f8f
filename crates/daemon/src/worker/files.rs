//! The files by which the next daemon and the next worker find this worker: its lock, and the state files and socket
//! beside it. They are recreated if removed.

use std::io;
use std::path::Path;
use std::rc::Rc;

use hastmon_core::hooks::started_by::StartedBy;
use hastmon_core::worker::Worker;
use hastmon_host::os::pidfile::Pidfile;
use hastmon_host::store::leftover;

use super::orphan::HookRunFile;
use crate::ipc::adoption_socket::AdoptionSocket;

/// The files of this worker.
pub(super) struct WorkerFiles {
    resource: String,
    /// The adoption socket, open while there is no daemon.
    adoption_socket: Option<AdoptionSocket>,
    /// The lock; `None` if this worker has none and so cannot be found.
    lock: Option<Pidfile>,
    run_file: Option<Rc<HookRunFile>>,
    /// Whether the state file says that the resource may run, and with which parts and timeouts; `None` if it is as
    /// the previous worker left it.
    saved: Option<(bool, StartedBy)>,
    /// The state file was removed to free disk space for the socket.
    lacks_state_file: bool,
}

impl WorkerFiles {
    pub(super) const fn new(resource: String, lock: Option<Pidfile>, run_file: Option<Rc<HookRunFile>>) -> Self {
        Self { resource, adoption_socket: None, lock, run_file, saved: None, lacks_state_file: false }
    }

    /// The path of the lock.
    pub(super) fn lock(&self) -> Option<&Path> {
        self.lock.as_ref().map(Pidfile::path)
    }

    /// Records whether the resource may be running. Call it before a script is started.
    #[inline(never)]
    pub(super) fn save_state(&mut self, worker: &Worker) {
        let Some(may_run) = worker.may_leave_running() else { return };
        let due = (may_run, StartedBy::of(worker.resource()));
        let has_changed = self.saved.replace(due) != self.saved;
        match (has_changed, may_run) {
            (false, _) => {}
            (true, false) => self.lock().into_iter().for_each(leftover::remove),
            (true, true) => self.write_state(worker),
        }
    }

    fn write_state(&self, worker: &Worker) {
        let Some(lock) = self.lock() else { return };
        if let Err(error) = leftover::write(lock, worker.resource()) {
            log::warn!(
                target: &self.resource,
                "cannot record the running resource beside {}: {error}; if all hastmon processes are killed, restart \
                 it with the same configuration",
                lock.display()
            );
        }
    }

    pub(super) const fn adoption_socket(&self) -> Option<&AdoptionSocket> {
        self.adoption_socket.as_ref()
    }

    /// Lets the next daemon find this worker. On a full disk the socket replaces the state file, as long as the worker
    /// itself reports what runs.
    #[inline(never)]
    pub(super) fn open_adoption(&mut self, worker: &Worker) -> io::Result<()> {
        let waits = worker.adoption_info().is_some();
        if self.renew(false) || (self.lacks_state_file && !waits) {
            self.close_adoption(worker);
            self.save_state(worker);
        }
        let lock = self.lock.as_ref().map(Pidfile::path).ok_or_else(|| io::Error::other("it has no lock"))?;
        self.adoption_socket = Some(match self.adoption_socket.take().map_or_else(|| AdoptionSocket::open(lock), Ok) {
            Err(error) if waits && error.kind() == io::ErrorKind::StorageFull => {
                leftover::remove(lock);
                self.lacks_state_file = true;
                AdoptionSocket::open(lock)?
            }
            socket => socket?,
        });
        Ok(())
    }

    /// Closes the adoption socket, and restores the state file if the socket had replaced it.
    pub(super) fn close_adoption(&mut self, worker: &Worker) {
        self.adoption_socket = None;
        if std::mem::take(&mut self.lacks_state_file) && !worker.has_stopped() {
            self.write_state(worker);
        }
    }

    pub(super) fn log_unadoptable(&self, error: &io::Error) {
        let beside = self.lock().map_or(String::new(), |lock| format!(" beside {}", lock.display()));
        log::error!(target: &self.resource, "the next daemon cannot find this worker{beside}: {error}; the resource will therefore be stopped");
    }

    /// Recreates the files if the lock is gone, and returns whether it was. `is_logged` means that the loss has already
    /// been logged.
    pub(super) fn renew(&mut self, is_logged: bool) -> bool {
        let Some(lock) = &mut self.lock else { return false };
        let path = lock.path().to_owned();
        match lock.renew() {
            Ok(false) => return false,
            Ok(true) if is_logged => {}
            Ok(true) => log::warn!(target: &self.resource, "{} had disappeared and was recreated", path.display()),
            Err(error) => {
                log::error!(target: &self.resource, "the next worker will not find this one: {error}");
                self.lock = None;
                return false;
            }
        }
        self.saved = None;
        let noted = self.run_file.as_ref().map_or(Ok(()), |run_file| run_file.renew(&path));
        if let Err(error) = noted {
            log::warn!(target: &self.resource, "cannot record the running script call beside {}: {error}", path.display());
        }
        true
    }

    /// Removes the files at exit. `has_no_marks` means that the next worker needs nothing from the hook run file.
    pub(super) fn remove(&mut self, is_forgotten: bool) {
        // Keep the file otherwise, so that the next worker looks for what may remain.
        self.run_file.take().filter(|_| is_forgotten).inspect(|run_file| run_file.remove());
        if let Some(Err(error)) = self.lock.take().map(Pidfile::remove) {
            log::warn!("{error}");
        }
    }
}
