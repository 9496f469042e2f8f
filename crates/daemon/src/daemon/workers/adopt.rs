//! Finds the workers that earlier daemons left behind. Their leases run out meanwhile, so all are contacted at once,
//! and the daemon starts without those that are late. It adopts each of them when it answers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::lease::FOREVER;
use hastmon_core::worker::WaitingWorker;
use hastmon_host::os::clock;
use hastmon_host::os::pidfile::Pidfile;
use hastmon_host::os::task::spawn_local;
use rustix::process::Pid;
use tokio::sync::mpsc;

use crate::daemon::LoopEvent;
use crate::ipc::adoption_socket;
use crate::ipc::{Channel, Greeting, ToWorker, VERSION};

/// The search ends after no reply for the shortest permit's remaining time divided by this value.
const PERMIT_DIVISOR: u32 = 8;
/// The minimum search timeout, so that one nearly expired permit does not cost all other leases.
const MIN_SEARCH_TIMEOUT: Duration = Duration::from_millis(30);
/// The maximum search timeout. Even on a busy host, a worker has noticed the loss of its daemon by then.
const MAX_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval for polling workers that have not replied.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// After the search, silent workers are polled again after the time since its end divided by this value. A worker thus
/// loses little more of its lease than its own delay.
const LATE_POLL_DIVISOR: u32 = 32;
/// The limit of that interval, for a worker that hangs for good.
pub(super) const MAX_LATE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A worker that is connected but has not been sent anything.
#[derive(Debug)]
pub(in crate::daemon) struct FoundWorker {
    pub(super) channel: Channel,
    pub(super) pid: Pid,
}

impl FoundWorker {
    fn connect(lock: &Path, holder: Pid) -> Option<Self> {
        let (channel, pid) = adoption_socket::connect_to_worker(lock).ok()?;
        Some(Self { channel, pid: pid.map_or(Some(holder), Pid::from_raw)? })
    }

    /// Tells the worker that no daemon will adopt it.
    pub(super) fn dismiss(self) {
        // Fails only if the worker has exited.
        let _ = self.channel.try_send(&ToWorker::Dismiss);
    }
}

/// The process that holds a lock.
pub(super) fn holder_of(lock: &Path) -> Option<Pid> {
    Pid::from_raw(Pidfile::owner(lock).filter(|found| found.is_held)?.pid.try_into().ok()?)
}

/// The holder of a lock that has not replied, the lock, and the connection to it if there is one.
type SilentWorker = (Pid, PathBuf, Option<FoundWorker>);

/// The workers of earlier daemons that the search has missed. Each is sent to the main loop when it replies.
#[derive(Debug)]
pub(super) struct LateWorkers {
    to_loop: mpsc::Sender<LoopEvent>,
    /// The pids and locks that have been polled. A worker talks to only one caller at a time.
    polled: RefCell<BTreeSet<(i32, PathBuf)>>,
}

impl LateWorkers {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>) -> Self {
        Self { to_loop, polled: RefCell::default() }
    }

    /// Polls any other process that keeps the new worker `own` from its lock. A worker whose daemon died just after
    /// starting it can take the lock after the search.
    pub(super) fn poll_predecessor(&self, lock: &Path, own: Pid) {
        if let Some(holder) = holder_of(lock).filter(|holder| *holder != own) {
            self.poll(vec![(holder, lock.to_owned(), None)]);
        }
    }

    fn poll(&self, mut silent: Vec<SilentWorker>) {
        silent.retain(|(holder, lock, _)| self.polled.borrow_mut().insert((holder.as_raw_pid(), lock.clone())));
        spawn_local(await_late(silent, self.to_loop.clone()));
    }
}

/// Returns the workers that wait for a daemon, by lock path. Those that are still silent are left to `late`.
pub(super) async fn search(
    locks: BTreeSet<PathBuf>,
    late: &LateWorkers,
) -> BTreeMap<PathBuf, (FoundWorker, WaitingWorker)> {
    let mut silent: Vec<(PathBuf, Option<FoundWorker>)> = locks.into_iter().map(|lock| (lock, None)).collect();
    let (mut found, mut shortest, mut last_reply) = (BTreeMap::new(), FOREVER, clock::now());
    loop {
        let (before, asked_at) = (silent.len(), clock::now());
        for (lock, worker) in std::mem::take(&mut silent) {
            match poll_worker(&lock, worker) {
                PollResult::NotYet(worker) => silent.push((lock, worker)),
                PollResult::Waits(worker, waiting) => {
                    shortest = shortest.min(waiting.permit.until);
                    found.insert(lock, (worker, *waiting));
                }
                PollResult::Gone => {}
            }
        }
        if silent.len() < before {
            last_reply = clock::now();
        }
        let timeout = (shortest.since(last_reply) / PERMIT_DIVISOR).clamp(MIN_SEARCH_TIMEOUT, MAX_SEARCH_TIMEOUT);
        if silent.is_empty() || asked_at >= last_reply + timeout {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    late.poll(silent.into_iter().filter_map(|(lock, worker)| Some((holder_of(&lock)?, lock, worker))).collect());
    found
}

enum PollResult {
    NotYet(Option<FoundWorker>),
    Waits(FoundWorker, Box<WaitingWorker>),
    /// The worker is exiting or has exited.
    Gone,
}

fn poll_worker(lock: &Path, worker: Option<FoundWorker>) -> PollResult {
    let Some(worker) = worker else {
        let Some(holder) = holder_of(lock) else {
            adoption_socket::remove(lock);
            return PollResult::Gone;
        };
        return PollResult::NotYet(FoundWorker::connect(lock, holder));
    };
    let why = match worker.channel.try_receive() {
        Ok(Some((Greeting { waiting: None, .. }, _))) => {
            // The worker may be retrying a `stop`. The next worker takes that over.
            worker.dismiss();
            return PollResult::Gone;
        }
        Ok(Some((Greeting { version: VERSION, waiting: Some(waiting) }, _))) => {
            return PollResult::Waits(worker, waiting);
        }
        Ok(Some((Greeting { version, .. }, _))) => {
            format!("it uses protocol version {version}, but this daemon uses {VERSION}")
        }
        Ok(None) => return PollResult::NotYet(None),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return PollResult::NotYet(Some(worker)),
        Err(error) => error.to_string(),
    };
    log::error!(
        "cannot adopt the worker that holds {}: {why}; its resource is stopped unless it is paused",
        lock.display()
    );
    worker.dismiss();
    PollResult::Gone
}

/// Polls the workers that were silent during the search, until each has replied or has let go of its lock. Each must be
/// adopted or dismissed: the worker of a paused resource would wait forever, and block the next worker on its lock.
async fn await_late(mut silent: Vec<SilentWorker>, to_loop: mpsc::Sender<LoopEvent>) {
    let began = clock::now();
    while !silent.is_empty() {
        let asked_at = clock::now();
        for (holder, lock, worker) in std::mem::take(&mut silent) {
            // A new holder is a worker of this daemon.
            if holder_of(&lock) != Some(holder) {
                continue;
            }
            match poll_worker(&lock, worker) {
                PollResult::NotYet(worker) => silent.push((holder, lock, worker)),
                // This fails only when the daemon is exiting, and the worker then waits for the next one.
                PollResult::Waits(worker, waiting) => _ = to_loop.send(LoopEvent::LateWorker(worker, waiting)).await,
                PollResult::Gone => {}
            }
        }
        let interval = (asked_at.since(began) / LATE_POLL_DIVISOR).clamp(POLL_INTERVAL, MAX_LATE_POLL_INTERVAL);
        // Polling a thousand workers must leave the main loop time to renew the other leases.
        tokio::time::sleep(interval + clock::now().since(asked_at).min(MAX_LATE_POLL_INTERVAL)).await;
    }
}
