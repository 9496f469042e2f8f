//! Manages the worker processes: finds or starts them, sends them requests, and runs one task per worker that receives
//! its messages until it exits.

mod life;
mod line;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::rc::Rc;

use hashbrown::HashMap;
use hastmon_core::config::{Config, Resource};
use hastmon_core::daemon::{Daemon, PeerProtocol, WorkerId};
use hastmon_core::event::Event;
use hastmon_core::guardian::{Brief, Charge};
use hastmon_core::lease::FOR_EVER;
use hastmon_core::succession::{Found, Left};
use hastmon_core::supervisor::WorkerExit;
use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use tokio::sync::mpsc;

use self::life::Life;
use self::line::Line;
use self::search::{Met, search};
use super::News;
use super::forks::Forks;
use super::pulse::Pulse;
use super::starts::Starts;
use crate::file_name::{lock_path, locks_beside};
use crate::ipc::{Manner, Setup, ToWorker, worker_title};
use crate::leftover;
use crate::os::pidfile::{self, Pidfile};
use crate::os::{clock, lease_timer};

/// All workers.
#[derive(Debug)]
pub(super) struct Workers {
    news: mpsc::Sender<News>,
    running: HashMap<WorkerId, Handle>,
    starts: Rc<Starts>,
    /// The previous daemon's workers that wait to be adopted, by resource.
    waiting: BTreeMap<String, Met>,
    pulse: Pulse,
    is_stopping: bool,
    feeder: Option<PathBuf>,
    manner: Manner,
    pidfile: PathBuf,
    forks: Rc<Forks>,
    /// The locks of the previous daemon's workers that had something running, until the next worker is started.
    in_hand: BTreeSet<PathBuf>,
    /// This process was started with `realtime on`. Each worker sets that priority itself.
    pub(super) realtime: bool,
}

#[derive(Debug)]
struct Handle {
    lock: PathBuf,
    line: Rc<Line>,
    /// The timer that holds a primary's deadline.
    timer: Option<OwnedFd>,
    /// The end of the worker's permit.
    until: Option<Instant>,
    /// The worker would wait for the next daemon if this one died.
    waits: bool,
}

impl Handle {
    fn note(&mut self, brief: &Brief) {
        self.until = brief.permit.map(|permit| permit.until);
        let Some(will) = &brief.will else { return };
        self.waits = will.waits.is_some();
        // Its successor is waiting for this worker to exit.
        if will.is_ending {
            self.line.hurry.notify_one();
        }
    }

    /// When the resource is stopped unless this daemon or the next one renews the lease.
    fn at_stake(&self) -> Option<Instant> {
        self.until.filter(|until| self.waits && *until != FOR_EVER)
    }
}

impl Workers {
    pub(super) fn new(
        news: mpsc::Sender<News>,
        manner: Manner,
        pidfile: PathBuf,
        forks: Forks,
        realtime: bool,
    ) -> Self {
        Self {
            news,
            running: HashMap::new(),
            starts: Rc::new(Starts::new()),
            waiting: BTreeMap::new(),
            pulse: Pulse::default(),
            is_stopping: false,
            feeder: None,
            manner,
            pidfile,
            in_hand: BTreeSet::new(),
            forks: Rc::new(forks),
            realtime,
        }
    }

    /// Starts the fork server, which restarts this daemon, if no worker has needed it yet or it has died.
    pub(super) fn keep_forker(&self) {
        Rc::clone(&self.forks).keep();
    }

    /// Announces the daemon's orderly exit.
    pub(super) async fn say_farewell(&self) {
        if !self.is_stopping {
            self.running.values().for_each(|handle| handle.line.tell(ToWorker::Leaving, None));
        }
        self.forks.say_farewell().await;
    }

    /// When [`show_life`](Self::show_life) is to be called.
    pub(super) fn sign_due(&self) -> Option<Instant> {
        self.forks.is_followed.then_some(self.pulse.due)
    }

    /// Sends a keepalive to the fork server if one is due. A daemon that `is_stopping` must not be restarted.
    pub(super) fn show_life(&mut self, daemon: &Daemon, is_stopping: bool) {
        if std::mem::replace(&mut self.is_stopping, is_stopping) != is_stopping {
            self.pulse.hasten();
        }
        if self.sign_due().is_some_and(|due| clock::now() >= due) {
            let (now, permits) = (clock::now(), self.running.values().filter_map(Handle::at_stake));
            let fenced = daemon.resources().iter().filter_map(|resource| Some(now + resource.fenced_after()?));
            let next = Some(self.pulse.beat(now, permits.chain(fenced))).filter(|_| !is_stopping);
            if !self.forks.show_life(next) {
                self.pulse.hasten();
            }
        }
    }

    /// The earliest end of a permit that the next daemon could renew.
    pub(super) fn first_at_stake(&self) -> Option<Instant> {
        self.running.values().filter_map(Handle::at_stake).min()
    }

    /// Sends the watchdog feeder's socket, if any, to all workers. They must send their state again to a new feeder.
    pub(super) fn set_feeder(&mut self, feeder: Option<PathBuf>) {
        self.feeder.clone_from(&feeder);
        self.running.values().for_each(|handle| handle.line.tell(ToWorker::Feeder(feeder.clone()), None));
    }

    /// Asks workers to recreate their locks: those whose file is gone, or all of them if other files are gone, which
    /// has been logged.
    pub(super) fn renew_locks(&self, others_are_gone: bool) {
        let is_gone = |handle: &Handle| std::fs::symlink_metadata(&handle.lock).is_err();
        for handle in self.running.values().filter(|handle| others_are_gone || is_gone(handle)) {
            handle.line.tell(ToWorker::RenewLock(others_are_gone), None);
        }
    }

    /// Asks the worker of a resource to check it, even though its monitor reports no change.
    pub(super) fn look_again(&self, resource: &str) {
        for handle in self.running.values().filter(|handle| handle.line.resource == resource) {
            handle.line.tell(ToWorker::LookAgain, None);
        }
    }

    /// Finds the previous daemon's workers and what they left running. A worker whose resource is no longer configured
    /// cannot be adopted, so its state file counts too.
    pub(super) async fn find(&mut self, config: &Config, peers: PeerProtocol, found: &mut Found) {
        let has_leases = peers == PeerProtocol::Lease;
        let mut locks = locks_beside(&self.pidfile);
        locks.extend(config.resources.iter().map(|resource| lock_path(&self.pidfile, &resource.name)));
        let mut noted = if has_leases { locks.clone() } else { BTreeSet::new() };
        for (lock, (met, waiting)) in search(locks).await {
            if has_leases && config.resource(&waiting.resource).is_some() {
                noted.remove(&lock);
            } else {
                noted.insert(lock);
            }
            if config.resource(&waiting.resource).is_none() {
                let (news, told) =
                    (self.news.clone(), News::Event(Some(waiting.resource.clone()), Event::Removed.into()));
                tokio::task::spawn_local(async move { news.send(told).await });
            }
            self.waiting.insert(waiting.resource.clone(), met);
            found.waiting.extend(has_leases.then(|| (waiting.resource.clone(), waiting)));
        }
        for (lock, left, is_held) in leftover::find(noted.into_iter(), |name| config.resource(name).is_some()) {
            self.in_hand.extend(is_held.then_some(lock));
            found.left.insert(left.resource, Left { runs: left.runs, is_in_hand: is_held });
        }
    }

    /// Makes the workers that were found but not adopted stop their resources, which may soon start under another name.
    pub(super) fn dismiss_unadopted(&mut self) {
        std::mem::take(&mut self.waiting).into_values().for_each(Met::dismiss);
    }

    /// Logs resources that the previous daemon may have left running unsupervised, which is known from a remaining
    /// lock. This affects only the role init: in other roles the next worker checks. A waiting primary is adopted, and
    /// a recorded leftover is stopped.
    pub(super) fn tell_of_left_over(&self, config: &Config, found: &Found) {
        let is_seen_to = |name: &String| found.waiting.contains_key(name) || found.left.contains_key(name);
        let is_init = |resource: &&Resource| resource.role_on_start == Role::Init && !is_seen_to(&resource.name);
        for resource in config.resources.iter().filter(is_init) {
            let name = &resource.name;
            let Some(pidfile::Found { pid, is_held }) = Pidfile::found(&lock_path(&self.pidfile, name)) else {
                continue;
            };
            let how = if is_held { "has not ended yet" } else { "was killed" };
            log::error!(
                target: name,
                "its last worker (pid {pid}) {how}: the resource MAY STILL RUN on this node, and nobody looks after it in the role init \
                 (to have it stopped: hastmonctl role secondary {name})"
            );
        }
    }

    pub(super) fn start(&mut self, id: WorkerId, charge: Box<Charge>) {
        let name = &charge.resource.name;
        let title = worker_title(name, charge.role);
        let (mut handle, life, timer) = self.prepare(id, name, charge.role == Role::Primary && charge.in_haste);
        handle.note(&charge.first);
        if charge.is_urgent {
            handle.line.hurry.notify_one();
        }
        let reads_note = self.in_hand.remove(&handle.lock) || self.waiting.contains_key(name);
        let (feeder, lock) = (self.feeder.clone(), handle.lock.clone());
        let setup = Setup { charge, feeder, manner: self.manner, lock, reads_note, realtime: self.realtime };
        handle.line.tell(ToWorker::Setup(Box::new(setup)), timer);
        self.running.insert(id, handle);
        self.pulse.hasten();
        tokio::task::spawn_local(life.of_new(title, Rc::clone(&self.starts), Rc::clone(&self.forks)));
    }

    /// Adopts the worker that was found waiting.
    pub(super) fn adopt(&mut self, id: WorkerId, resource: &str) {
        let (handle, life, timer) = self.prepare(id, resource, true);
        let Some(Met { channel, pid }) = self.waiting.remove(resource) else {
            tokio::task::spawn_local(async move { life.end(WorkerExit::NotStarted("none waits".to_string())).await });
            return;
        };
        self.in_hand.remove(&handle.lock);
        handle.line.connect(channel);
        handle.line.tell(ToWorker::Adopt { feeder: self.feeder.clone(), verbosity: self.manner.verbosity }, timer);
        self.running.insert(id, handle);
        tokio::task::spawn_local(life.of_adopted(pid));
    }

    /// Creates the loop's handle for a worker, its task, and the worker's copy of the timer.
    fn prepare(&self, id: WorkerId, resource: &str, has_lease: bool) -> (Handle, Life, Option<OwnedFd>) {
        let (lock, line) = (lock_path(&self.pidfile, resource), Rc::new(Line::new(resource.to_owned())));
        let timer = has_lease.then(lease_timer::create).and_then(Result::ok);
        let (theirs, timer) = timer.and_then(|timer| Some((timer.try_clone().ok()?, timer))).unzip();
        let life = Life::new(id, lock.clone(), Rc::clone(&line), self.news.clone());
        (Handle { lock, line, timer, until: None, waits: false }, life, theirs)
    }

    pub(super) fn brief(&mut self, id: WorkerId, brief: Brief) {
        let Some(handle) = self.running.get_mut(&id) else { return };
        let before = handle.at_stake();
        handle.note(&brief);
        handle.line.tell(ToWorker::Brief(brief), None);
        if handle.at_stake() != before {
            self.pulse.hasten();
        }
    }

    pub(super) fn set_deadline(&mut self, id: WorkerId, until: Instant) {
        let Some(handle) = self.running.get_mut(&id) else { return };
        let is_written = handle.timer.as_ref().is_some_and(|timer| lease_timer::move_on(timer, until).is_ok());
        // The watchdog feeder gets deadlines only from the worker, so the worker must be woken.
        if !is_written || self.feeder.is_some() {
            handle.line.tell(ToWorker::Deadline(until), None);
        }
        handle.until = handle.until.map(|known| known.max(until));
        self.pulse.note_renewal(until);
    }

    /// Gives a worker copies of the connections to a secondary. Skipped for a stuck worker, so that descriptors do not
    /// pile up.
    pub(super) fn lend(&self, id: WorkerId, both: [OwnedFd; 2]) {
        if let Some(handle) = self.running.get(&id).filter(|handle| handle.line.is_clear()) {
            handle.line.tell(ToWorker::Secondary, both);
        }
    }

    pub(super) fn hear_out(&self, id: WorkerId) {
        if let Some(handle) = self.running.get(&id) {
            handle.line.hear_out.notify_one();
        }
    }

    pub(super) fn kill(&self, id: WorkerId) {
        if let Some(handle) = self.running.get(&id) {
            handle.line.kill.notify_one();
        }
    }

    /// Forgets a worker that has exited.
    pub(super) fn forget(&mut self, id: WorkerId) {
        self.running.remove(&id);
        self.pulse.hasten();
    }
}
