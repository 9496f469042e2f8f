//! Maintains the files by which other processes find this daemon and its workers: the pidfile, the control socket and
//! the locks. They are checked periodically, and recreated if /run was emptied or mounted over.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_host::os::clock;
use hastmon_host::os::pidfile::Pidfile;

use super::inbound::InboundConnections;
use super::workers::Workers;

/// The interval for checking the workers' locks, unless other files are missing. Checking a thousand takes a
/// millisecond.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The state of the periodic file check.
pub(super) struct RuntimeFiles {
    pidfile: Rc<RefCell<Pidfile>>,
    /// The pidfile beside which the workers' files and the roles are: this daemon's, or an earlier one's.
    found_by: PathBuf,
    due: Instant,
    /// The logged reason why a file cannot be recreated.
    logged_error: Option<String>,
}

impl RuntimeFiles {
    pub(super) fn new(pidfile: Rc<RefCell<Pidfile>>, found_by: PathBuf) -> Self {
        Self { pidfile, found_by, due: clock::now() + LOCK_CHECK_INTERVAL, logged_error: None }
    }

    pub(super) fn pidfile(&self) -> PathBuf {
        self.found_by.clone()
    }

    /// Marks the pidfile as passed on to the next daemon.
    pub(super) fn pass_on(&self) {
        self.pidfile.borrow_mut().pass_on();
    }

    /// Recreates the files that are missing.
    pub(super) fn check(&mut self, inbound: &mut InboundConnections, workers: &Workers) {
        let (mut gone, mut failed) = (Vec::new(), None);
        let mut pidfile = self.pidfile.borrow_mut();
        let path = pidfile.path().to_owned();
        let control = inbound.sockets().rebind_if_missing();
        let socket = control.as_ref().ok().and_then(Option::as_ref).map(|new| new.control.path.clone());
        match pidfile.renew() {
            Ok(is_new) => gone.extend(is_new.then_some(path)),
            Err(error) => failed = Some(error.to_string()),
        }
        match control {
            Ok(sockets) => sockets.into_iter().for_each(|sockets| inbound.adopt(sockets)),
            Err(error) => failed = Some(error.to_string()),
        }
        gone.extend(socket);
        if !gone.is_empty() || clock::now() >= self.due {
            self.due = clock::now() + LOCK_CHECK_INTERVAL;
            // Each worker recreates its own lock.
            workers.renew_locks(!gone.is_empty());
        }
        if !gone.is_empty() {
            let gone: Vec<String> = gone.iter().map(|path| path.display().to_string()).collect();
            ::log::warn!(
                "{} had disappeared, so it and the files beside it were recreated; hastmon is found through them, so \
                 check what emptied or hid that directory",
                gone.join(" and ")
            );
        }
        if let Some(why) = failed.as_ref().filter(|why| self.logged_error.as_ref() != Some(*why)) {
            ::log::error!("a file through which other processes find hastmon is gone, and cannot be recreated: {why}");
        }
        self.logged_error = failed;
    }
}
