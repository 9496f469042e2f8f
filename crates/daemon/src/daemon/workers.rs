//! Manages the worker processes: finds or starts them, sends them requests, and runs one task per worker that receives
//! its messages until it exits.

mod adopt;
mod channel;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::rc::Rc;

use hashbrown::HashMap;
use hastmon_core::config::Program;
use hastmon_core::config::{Config, Resource};
use hastmon_core::event::Event;
use hastmon_core::lease::FOREVER;
use hastmon_core::node::{Daemon, Input, PeerProtocol, WorkerId};
use hastmon_core::resource::WorkerExit;
use hastmon_core::resource::recovery::{LeftoverResource, RecoveredState};
use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use hastmon_core::worker::CutOff;
use hastmon_core::worker::{WaitingWorker, WorkerRequest, WorkerSetup};
use hastmon_host::os::pidfile::{self, Pidfile};
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, lease_timer};
use hastmon_host::store::file_name::{lock_path, locks_beside};
use hastmon_host::store::leftover;
use tokio::sync::mpsc;

pub(super) use self::adopt::FoundWorker;
use self::adopt::{LateWorkers, search};
use self::channel::WorkerChannel;
use self::task::WorkerTask;
use super::LoopEvent;
use super::fork_server::WorkerSpawner;
use super::keepalive::Keepalive;
use super::spawn_limit::SpawnLimiter;
use crate::ipc::{ProcessOptions, ToWorker, WorkerLaunch, worker_title};

/// All workers.
#[derive(Debug)]
pub(super) struct Workers {
    to_loop: mpsc::Sender<LoopEvent>,
    running: HashMap<WorkerId, WorkerEntry>,
    spawn_limiter: Rc<SpawnLimiter>,
    /// The previous daemon's workers that wait to be adopted, by resource.
    waiting: BTreeMap<String, FoundWorker>,
    late: Rc<LateWorkers>,
    keepalive: Keepalive,
    is_stopping: bool,
    feeder: Option<PathBuf>,
    options: ProcessOptions,
    pidfile: PathBuf,
    spawner: Rc<WorkerSpawner>,
    /// The locks of the previous daemon's workers that had something running, until the next worker is started.
    held_locks: BTreeSet<PathBuf>,
    /// This process was started with `realtime on`. Each worker sets that priority itself.
    pub(super) realtime: bool,
}

#[derive(Debug)]
struct WorkerEntry {
    lock: PathBuf,
    channel: Rc<WorkerChannel>,
    /// The timer that holds a primary's deadline.
    timer: Option<OwnedFd>,
    /// The end of the worker's permit.
    until: Option<Instant>,
    /// The worker would wait for the next daemon if this one died.
    waits: bool,
}

impl WorkerEntry {
    fn track(&mut self, request: &WorkerRequest) {
        self.until = request.permit.map(|permit| permit.until);
        let Some(policy) = &request.policy else { return };
        self.waits = policy.await_daemon.is_some();
        // Its successor is waiting for this worker to exit.
        if policy.is_shutting_down {
            self.channel.urgent.notify_one();
        }
    }

    /// When the resource is stopped unless this daemon or the next one renews the lease.
    fn renewal_deadline(&self) -> Option<Instant> {
        self.until.filter(|until| self.waits && *until != FOREVER)
    }
}

impl Workers {
    pub(super) fn new(
        to_loop: mpsc::Sender<LoopEvent>,
        options: ProcessOptions,
        pidfile: PathBuf,
        forks: WorkerSpawner,
        realtime: bool,
    ) -> Self {
        Self {
            late: Rc::new(LateWorkers::new(to_loop.clone())),
            to_loop,
            running: HashMap::new(),
            spawn_limiter: Rc::new(SpawnLimiter::new()),
            waiting: BTreeMap::new(),
            keepalive: Keepalive::default(),
            is_stopping: false,
            feeder: None,
            options,
            pidfile,
            held_locks: BTreeSet::new(),
            spawner: Rc::new(forks),
            realtime,
        }
    }

    /// Starts the fork server, which restarts this daemon, if no worker has needed it yet or it has died.
    pub(super) fn ensure_fork_server(&self) {
        Rc::clone(&self.spawner).ensure_running();
    }

    /// Announces the daemon's orderly exit.
    pub(super) async fn announce_exit(&self) {
        if !self.is_stopping {
            self.running.values().for_each(|handle| handle.channel.send(ToWorker::Leaving, None));
        }
        self.spawner.announce_exit().await;
    }

    /// When [`send_keepalive`](Self::send_keepalive) is to be called.
    pub(super) fn keepalive_due(&self) -> Option<Instant> {
        self.spawner.is_supervised.then_some(self.keepalive.due)
    }

    /// Sends a keepalive to the fork server if one is due. A daemon that `is_stopping` must not be restarted.
    pub(super) fn send_keepalive(&mut self, daemon: &Daemon, is_stopping: bool) {
        if std::mem::replace(&mut self.is_stopping, is_stopping) != is_stopping {
            self.keepalive.send_soon();
        }
        if self.keepalive_due().is_some_and(|due| clock::now() >= due) {
            let (now, permits) = (clock::now(), self.running.values().filter_map(WorkerEntry::renewal_deadline));
            let fenced = daemon.resources().iter().filter_map(|resource| Some(now + resource.fenced_after()?));
            let next = self.keepalive.beat(now, permits.chain(fenced));
            let next = (!is_stopping).then_some(next);
            if !self.spawner.send_keepalive(next) {
                self.keepalive.send_soon();
            }
        }
    }

    /// The earliest end of a permit that the next daemon could renew.
    pub(super) fn first_renewal_deadline(&self) -> Option<Instant> {
        self.running.values().filter_map(WorkerEntry::renewal_deadline).min()
    }

    /// Sends the watchdog feeder's socket, if any, to all workers. They must send their state again to a new feeder.
    pub(super) fn set_feeder(&mut self, feeder: Option<PathBuf>) {
        self.feeder.clone_from(&feeder);
        self.running.values().for_each(|handle| handle.channel.send(ToWorker::Feeder(feeder.clone()), None));
    }

    /// Asks workers to recreate their locks: those whose file is gone, or all of them if other files are gone, which
    /// has been logged.
    pub(super) fn renew_locks(&self, others_are_gone: bool) {
        let is_gone = |handle: &WorkerEntry| std::fs::symlink_metadata(&handle.lock).is_err();
        for handle in self.running.values().filter(|handle| others_are_gone || is_gone(handle)) {
            handle.channel.send(ToWorker::RenewLock(others_are_gone), None);
        }
    }

    /// Asks the worker of a resource to check it, even though its monitor reports no change.
    pub(super) fn recheck(&self, resource: &str) {
        for handle in self.running.values().filter(|handle| handle.channel.resource == resource) {
            handle.channel.send(ToWorker::Recheck, None);
        }
    }

    /// Finds the previous daemon's workers and what they left running. A worker whose resource is no longer configured
    /// cannot be adopted, so its state file counts too.
    pub(super) async fn find(&mut self, config: &Config, peers: PeerProtocol, found: &mut RecoveredState) {
        let has_leases = peers == PeerProtocol::Lease;
        let mut locks = locks_beside(&self.pidfile);
        locks.extend(config.resources.iter().map(|resource| lock_path(&self.pidfile, &resource.name)));
        let mut noted = if has_leases { locks.clone() } else { BTreeSet::new() };
        for (lock, (met, waiting)) in search(locks, &self.late).await {
            if has_leases && config.resource(&waiting.resource).is_some() {
                noted.remove(&lock);
            } else {
                noted.insert(lock);
            }
            if config.resource(&waiting.resource).is_none() {
                let (to_loop, event) =
                    (self.to_loop.clone(), LoopEvent::Event(Some(waiting.resource.clone()), Event::Removed.into()));
                spawn_local(async move { to_loop.send(event).await });
            }
            self.waiting.insert(waiting.resource.clone(), met);
            found.waiting.extend(has_leases.then(|| (waiting.resource.clone(), waiting)));
        }
        for (lock, left, is_held) in leftover::find(noted.into_iter(), |name| config.resource(name).is_some()) {
            self.held_locks.extend(is_held.then_some(lock));
            found
                .leftovers
                .insert(left.resource, LeftoverResource { started_by: left.started_by, is_being_stopped: is_held });
        }
    }

    /// Keeps a worker that has replied after the search, so that the core can adopt it in its next step.
    pub(super) fn offer_late(&mut self, worker: FoundWorker, waiting: Box<WaitingWorker>) -> Input {
        log::info!(target: &waiting.resource, "the worker of the previous daemon (pid {}) has answered late", worker.pid);
        self.waiting.insert(waiting.resource.clone(), worker);
        Input::LateWorker(waiting)
    }

    /// Makes the workers that were found but not adopted stop their resources, which may soon start under another name.
    pub(super) fn dismiss_unadopted(&mut self) {
        std::mem::take(&mut self.waiting).into_values().for_each(FoundWorker::dismiss);
    }

    /// Logs resources that the previous daemon may have left running unsupervised, which is known from a remaining
    /// lock. This affects only the role init: in other roles the next worker checks. A waiting primary is adopted, and
    /// a recorded leftover is stopped.
    pub(super) fn log_leftovers(&self, config: &Config, found: &RecoveredState) {
        let is_seen_to = |name: &String| found.waiting.contains_key(name) || found.leftovers.contains_key(name);
        let is_init = |resource: &&Resource| resource.role_on_start == Role::Init && !is_seen_to(&resource.name);
        for resource in config.resources.iter().filter(is_init) {
            let name = &resource.name;
            let Some(pidfile::PidfileOwner { pid, is_held }) = Pidfile::owner(&lock_path(&self.pidfile, name)) else {
                continue;
            };
            let how = if is_held { "has not ended yet" } else { "was killed" };
            log::error!(
                target: name,
                "the last worker (pid {pid}) {how}: the resource MAY STILL RUN on this node, and is not monitored in \
                 the role init (to stop it: hastmonctl role secondary {name})"
            );
        }
    }

    pub(super) fn start(&mut self, id: WorkerId, worker_setup: Box<WorkerSetup>) {
        let name = &worker_setup.resource.name;
        let title = worker_title(name, worker_setup.role);
        let (mut handle, task, timer) =
            self.prepare(id, name, worker_setup.role == Role::Primary && worker_setup.uses_lease);
        handle.track(&worker_setup.first_request);
        if worker_setup.is_urgent {
            handle.channel.urgent.notify_one();
        }
        let reads_state_file = self.held_locks.remove(&handle.lock) || self.waiting.contains_key(name);
        let (feeder, lock) = (self.feeder.clone(), handle.lock.clone());
        let setup = WorkerLaunch {
            worker: worker_setup,
            feeder,
            options: self.options,
            lock,
            reads_state_file,
            realtime: self.realtime,
        };
        handle.channel.send(ToWorker::WorkerLaunch(Box::new(setup)), timer);
        self.running.insert(id, handle);
        self.keepalive.send_soon();
        spawn_local(task.run_new(title, Rc::clone(&self.spawn_limiter), Rc::clone(&self.spawner)));
    }

    /// Adopts the worker that was found waiting.
    pub(super) fn adopt(&mut self, id: WorkerId, resource: &str) {
        let (handle, task, timer) = self.prepare(id, resource, true);
        let Some(FoundWorker { channel, pid }) = self.waiting.remove(resource) else {
            spawn_local(async move { task.end(WorkerExit::NotStarted("none waits".to_string())).await });
            return;
        };
        self.held_locks.remove(&handle.lock);
        handle.channel.connect(channel);
        handle.channel.send(ToWorker::Adopt { feeder: self.feeder.clone(), verbosity: self.options.verbosity }, timer);
        self.running.insert(id, handle);
        spawn_local(task.run_adopted(pid));
    }

    /// Creates the loop's handle for a worker, its task, and the worker's copy of the timer.
    fn prepare(&self, id: WorkerId, resource: &str, has_lease: bool) -> (WorkerEntry, WorkerTask, Option<OwnedFd>) {
        let (lock, channel) = (lock_path(&self.pidfile, resource), Rc::new(WorkerChannel::new(resource.to_owned())));
        let timer = has_lease.then(lease_timer::create).and_then(Result::ok);
        let (theirs, timer) = timer.and_then(|timer| Some((timer.try_clone().ok()?, timer))).unzip();
        let task = WorkerTask::new(id, lock.clone(), Rc::clone(&channel), self.to_loop.clone(), Rc::clone(&self.late));
        (WorkerEntry { lock, channel, timer, until: None, waits: false }, task, theirs)
    }

    pub(super) fn send_request(&mut self, id: WorkerId, request: WorkerRequest) {
        let Some(handle) = self.running.get_mut(&id) else { return };
        let before = handle.renewal_deadline();
        handle.track(&request);
        handle.channel.send(ToWorker::Request(request), None);
        if handle.renewal_deadline() != before {
            self.keepalive.send_soon();
        }
    }

    pub(super) fn set_deadline(&mut self, id: WorkerId, until: Instant) {
        let Some(handle) = self.running.get_mut(&id) else { return };
        let is_written = handle.timer.as_ref().is_some_and(|timer| lease_timer::extend(timer, until).is_ok());
        // The watchdog feeder gets deadlines only from the worker, so the worker must be woken.
        if !is_written || self.feeder.is_some() {
            handle.channel.send(ToWorker::Deadline(until), None);
        }
        handle.until = handle.until.map(|known| known.max(until));
        self.keepalive.note_renewal(until);
    }

    /// Gives a worker copies of the connections to a secondary. Skipped for a stuck worker, so that descriptors do not
    /// pile up.
    pub(super) fn lend(&self, id: WorkerId, both: [OwnedFd; 2]) {
        if let Some(handle) = self.running.get(&id).filter(|handle| handle.channel.is_empty()) {
            handle.channel.send(ToWorker::Secondary, both);
        }
    }

    pub(super) fn drain(&self, id: WorkerId) {
        if let Some(handle) = self.running.get(&id) {
            handle.channel.drain.notify_one();
        }
    }

    pub(super) fn kill(&self, id: WorkerId) {
        if let Some(handle) = self.running.get(&id) {
            handle.channel.kill.notify_one();
        }
    }

    /// Forgets a worker that has exited.
    pub(super) fn forget(&mut self, id: WorkerId) {
        self.running.remove(&id);
        self.keepalive.send_soon();
    }
}

/// Ends the built-in parts of a resource in another thread, in place of its worker.
pub(super) fn cut_off(exec: Program, node: String, resource: String, how: CutOff) {
    // Without a thread, this is left to the next worker.
    let _ = hastmon_host::os::thread::spawn("cut off", move || {
        hastmon_host::helper::parts::cut_off(&exec, &node, &resource, how)
    });
}
