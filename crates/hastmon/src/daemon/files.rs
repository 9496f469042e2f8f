//! The files by which others find this daemon and its workers: the pidfile, the control socket, the locks. Looks from time to time whether they are
//! there, and makes them again when somebody has emptied /run, or mounted something over it. Decides nothing else.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::time::Instant;

use super::callers::Callers;
use super::workers::Workers;
use crate::os::clock;
use crate::os::pidfile::Pidfile;

/// The locks of the workers are looked at so often, unless other files are gone: a thousand cost a millisecond each time.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// When they are looked at, and what was told of them.
pub(super) struct Files {
    pidfile: Rc<RefCell<Pidfile>>,
    /// The pidfile beside which the workers and the roles are: this one, or that of an earlier daemon.
    found_by: PathBuf,
    due: Instant,
    /// Why one of them cannot be made again.
    told: Option<String>,
}

impl Files {
    pub(super) fn new(pidfile: Rc<RefCell<Pidfile>>, found_by: PathBuf) -> Self {
        Self { pidfile, found_by, due: clock::now() + LOOK_EVERY, told: None }
    }

    pub(super) fn pidfile(&self) -> PathBuf {
        self.found_by.clone()
    }

    /// Another daemon follows.
    pub(super) fn pass_on(&self) {
        self.pidfile.borrow_mut().pass_on();
    }

    /// Makes again what is gone.
    pub(super) fn mind(&mut self, callers: &mut Callers, workers: &Workers) {
        let (mut gone, mut failed) = (Vec::new(), None);
        let mut pidfile = self.pidfile.borrow_mut();
        let path = pidfile.path().to_owned();
        let control = callers.sockets().again_if_hidden();
        let socket = control.as_ref().ok().and_then(Option::as_ref).map(|new| new.control.path.clone());
        match pidfile.renew() {
            Ok(is_new) => gone.extend(is_new.then_some(path)),
            Err(error) => failed = Some(error.to_string()),
        }
        match control {
            Ok(sockets) => sockets.into_iter().for_each(|sockets| callers.adopt(sockets)),
            Err(error) => failed = Some(error.to_string()),
        }
        gone.extend(socket);
        if !gone.is_empty() || clock::now() >= self.due {
            self.due = clock::now() + LOOK_EVERY;
            // Each has its own, and makes it again itself.
            workers.renew_locks(!gone.is_empty());
        }
        if !gone.is_empty() {
            let gone: Vec<String> = gone.iter().map(|path| path.display().to_string()).collect();
            ::log::warn!(
                "{} had gone, by which hastmon is found, and what lies beside: made again; what has emptied that place, or hidden it?",
                gone.join(" and ")
            );
        }
        if let Some(why) = failed.as_ref().filter(|why| self.told.as_ref() != Some(*why)) {
            ::log::error!("a file by which others find hastmon is gone, and cannot be made again: {why}");
        }
        self.told = failed;
    }
}
