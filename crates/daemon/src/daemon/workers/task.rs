//! The task of one worker: receives its messages until it is gone, and determines how it exited.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::hooks::Exit;
use hastmon_core::node::{Input, WorkerId};
use hastmon_core::resource::WorkerExit;
use hastmon_core::worker::OrderlyExit;
use hastmon_host::os::pidfile::Pidfile;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc;

use super::adopt::{LateWorkers, MAX_LATE_POLL_INTERVAL, holder_of};
use super::channel::WorkerChannel;
use crate::daemon::LoopEvent;
use crate::daemon::fork_server::WorkerSpawner;
use crate::daemon::spawn_limit::{START_TIME, SpawnLimiter, SpawnSlot};
use crate::ipc::FromWorker;
use crate::ipc::adoption_socket;
use crate::worker::remove_harmless_run_file;

/// The interval for polling the lock. A dying process may close its channel a moment before its lock.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum number of polls of the lock.
const MAX_LOCK_POLLS: u32 = 50;

pub(super) struct WorkerTask {
    id: WorkerId,
    lock: PathBuf,
    worker: Rc<WorkerChannel>,
    to_loop: mpsc::Sender<LoopEvent>,
    late: Rc<LateWorkers>,
    was_killed: Cell<bool>,
}

impl WorkerTask {
    pub(super) const fn new(
        id: WorkerId,
        lock: PathBuf,
        worker: Rc<WorkerChannel>,
        to_loop: mpsc::Sender<LoopEvent>,
        late: Rc<LateWorkers>,
    ) -> Self {
        Self { id, lock, worker, to_loop, late, was_killed: Cell::new(false) }
    }

    /// Runs the task for a new worker, which is started once it gets a slot.
    pub(super) async fn run_new(self, title: String, starts: Rc<SpawnLimiter>, forks: Rc<WorkerSpawner>) {
        // Boxed, so that the task does not keep this memory afterwards.
        let start = Box::pin(async {
            std::io::Result::Ok((starts.acquire(&self.worker.urgent).await?, forks.start(&title).await?))
        });
        let (slot, (fork, channel)) = match start.await {
            Ok(started) => started,
            Err(error) => return self.end(WorkerExit::NotStarted(error.to_string())).await,
        };
        self.worker.connect(channel);
        let orderly = self.forward_messages(fork.pid, Some(slot)).await;
        let mut end = Box::pin(fork.wait(&self.worker.kill));
        let exit = loop {
            tokio::select! {
                exit = &mut end => break exit,
                () = self.worker.drain.notified() => self.report(Input::WorkerDrained(self.id)).await,
            }
        };
        self.end(exit_reason(orderly, exit)).await;
    }

    /// Runs the task for a worker of an earlier daemon. Its exit code is not available.
    pub(super) async fn run_adopted(self, pid: Pid) {
        let orderly = self.forward_messages(pid, None).await;
        let holds_lock = || holder_of(&self.lock) == Some(pid);
        for _ in (0..MAX_LOCK_POLLS).take_while(|_| holds_lock()) {
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
        // The worker closed the channel but is still alive, so it does not understand this daemon.
        if holds_lock() {
            self.kill(pid);
        }
        self.end(exit_reason(orderly, self.was_killed.get().then_some(Exit::Signal(Signal::KILL.as_raw())))).await;
    }

    pub(super) async fn end(&self, exit: WorkerExit) {
        if !matches!(exit, WorkerExit::Orderly(_)) {
            self.remove_left_behind();
        }
        self.report(Input::WorkerExited(self.id, exit)).await;
    }

    /// Forwards all messages of the worker, and returns its exit message, if any.
    async fn forward_messages(&self, pid: Pid, slot: Option<SpawnSlot>) -> Option<OrderlyExit> {
        self.report(Input::WorkerStarted(self.id, pid.as_raw_pid().unsigned_abs())).await;
        let mut orderly = None;
        let first_message = tokio::sync::Notify::new();
        let receiving = async {
            while let Some(message) = self.receive(pid).await {
                first_message.notify_one();
                let Ok(permit) = self.to_loop.reserve().await else { break };
                match message {
                    FromWorker::Report(at, report) => permit.send(LoopEvent::WorkerReport(self.id, at, report)),
                    FromWorker::Event(at, text) => {
                        // An event from another version that cannot be parsed appears only in the log.
                        let event = serde_json::from_slice(text.as_bytes())
                            .unwrap_or_else(|_| Box::new(Event::EventsLost { count: 1 }));
                        permit.send(LoopEvent::WorkerLogged { resource: self.worker.resource.clone(), at, event });
                    }
                    FromWorker::Exiting(last) => orderly = Some(last),
                }
            }
        };
        let starting = async {
            let Some(slot) = slot else { return };
            let begins_within = async |time| tokio::time::timeout(time, first_message.notified()).await.is_ok();
            let mut has_begun = begins_within(START_TIME).await;
            slot.end();
            while !has_begun {
                self.late.poll_predecessor(&self.lock, pid);
                has_begun = begins_within(MAX_LATE_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = receiving => {}
            _ = async { tokio::join!(starting, self.worker.catch_up()) } => {}
        }
        orderly
    }

    /// Receives the worker's next message, and kills it on request. Returns `None` if it is gone, or was killed for an
    /// invalid message.
    async fn receive(&self, pid: Pid) -> Option<FromWorker> {
        let channel = self.worker.channel()?;
        let received = loop {
            tokio::select! {
                // Check the channel first. A worker that has closed it may have exited, and its pid may have been
                // reused.
                biased;
                received = channel.receive() => break received,
                () = self.worker.drain.notified() => {
                    if channel.has_unread() {
                        self.worker.drain.notify_one();
                        break channel.receive().await;
                    }
                    self.report(Input::WorkerDrained(self.id)).await;
                }
                () = self.worker.kill.notified() => self.kill(pid),
            }
        };
        let received = received.inspect_err(|error| {
            log::error!(target: &self.worker.resource, "invalid message from the worker: {error}");
            self.kill(pid);
        });
        received.ok()?.map(|(message, _)| message)
    }

    fn kill(&self, pid: Pid) {
        self.was_killed.set(true);
        // Fails only if the worker has already exited.
        let _ = kill_process(pid, Signal::KILL);
    }

    /// Sends an input to the main loop, which ends only with the process.
    async fn report(&self, input: Input) {
        if let Ok(permit) = self.to_loop.reserve().await {
            permit.send(LoopEvent::Input(input));
        }
    }

    /// Removes the lock that a dead worker could not remove itself, unless another worker holds it.
    fn remove_left_behind(&self) {
        let removed = Pidfile::acquire(&self.lock).and_then(|held| {
            remove_harmless_run_file(&self.lock);
            adoption_socket::remove(&self.lock);
            held.remove()
        });
        if let Err(error) = removed {
            log::debug!("cannot clean up after a worker: {error}");
        }
    }
}

fn exit_reason(orderly: Option<OrderlyExit>, exit: Option<Exit>) -> WorkerExit {
    match (orderly, exit) {
        // The exit message also counts if the exit status is unknown.
        (Some(orderly), None | Some(Exit::Code(0))) => WorkerExit::Orderly(orderly.into()),
        (_, Some(Exit::Code(code))) => WorkerExit::Code(code),
        (_, Some(Exit::Signal(signal))) => WorkerExit::Signal(signal),
        (_, Some(Exit::NotStarted(_)) | None) => WorkerExit::Unknown,
    }
}
