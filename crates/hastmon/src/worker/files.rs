//! What the next worker of the resource finds this one by: its lock, and the notes beside it. Made again when somebody has removed them.

use std::io;
use std::path::Path;
use std::rc::Rc;

use hastmon_core::hooks::Limits;
use hastmon_core::succession::Waiting;
use hastmon_core::worker::Worker;

use super::orphan::Notebook;
use crate::leftover;
use crate::os::pidfile::Pidfile;
use crate::succession::Meeting;

/// The files of this worker.
pub(super) struct Files {
    resource: String,
    /// `None`: nobody can find it.
    lock: Option<Pidfile>,
    notebook: Option<Rc<Notebook>>,
    /// Whether it is noted that the resource may run, and with which limits; `None`: as the worker before has left it.
    noted: Option<(bool, Limits)>,
    /// The note has made room for another file.
    lacks_note: bool,
}

impl Files {
    pub(super) const fn new(resource: String, lock: Option<Pidfile>, notebook: Option<Rc<Notebook>>) -> Self {
        Self { resource, lock, notebook, noted: None, lacks_note: false }
    }

    /// Where the lock is.
    pub(super) fn lock(&self) -> Option<&Path> {
        self.lock.as_ref().map(Pidfile::path)
    }

    /// Notes that the resource may run, or that it does not. To be called before a script is.
    #[inline(never)]
    pub(super) fn note(&mut self, worker: &Worker) {
        let Some(may_run) = worker.leaves_something() else { return };
        let due = (may_run, Limits::of(worker.resource()));
        let is_news = self.noted.replace(due) != Some(due);
        match (is_news, may_run) {
            (false, _) => {}
            (true, false) => self.lock().into_iter().for_each(leftover::remove),
            (true, true) => self.write_note(worker),
        }
    }

    fn write_note(&self, worker: &Worker) {
        let Some(lock) = self.lock() else { return };
        if let Err(error) = leftover::write(lock, worker.resource()) {
            log::warn!(
                target: &self.resource,
                "cannot note beside {} what runs: {error}; if all of hastmon is killed, start it with the same file",
                lock.display()
            );
        }
    }

    /// Makes the file in which the next worker finds this one. On a full disk it takes the room of the note, which says the same of what runs.
    pub(super) fn meet(&mut self, waiting: &Waiting) -> io::Result<Meeting> {
        let lock = self.lock.as_ref().map(Pidfile::path).ok_or_else(|| io::Error::other("it has no lock"))?;
        match Meeting::open(lock, waiting) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                leftover::remove(lock);
                self.lacks_note = true;
                Meeting::open(lock, waiting)
            }
            meeting => meeting,
        }
    }

    /// That file is gone, and its room is the note's again.
    pub(super) fn part(&mut self, worker: &Worker) {
        if std::mem::take(&mut self.lacks_note) && !worker.has_stopped() {
            self.write_note(worker);
        }
    }

    pub(super) fn tell_unfound(&self, error: &io::Error) {
        let beside = self.lock().map_or(String::new(), |lock| format!(" beside {}", lock.display()));
        log::error!(target: &self.resource, "the next daemon cannot find this worker{beside}: {error}; so what runs is stopped");
    }

    /// Makes them again if the lock is gone. Whether it was. `is_told`: the administrator knows that.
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

    /// At the end of this worker. `is_forgotten`: the next one need not know of anything.
    pub(super) fn remove(&mut self, is_forgotten: bool) {
        // What is not known to be gone the next worker looks for.
        self.notebook.take().filter(|_| is_forgotten).inspect(|notebook| notebook.remove());
        if let Some(Err(error)) = self.lock.take().map(Pidfile::remove) {
            log::warn!("{error}");
        }
    }
}
