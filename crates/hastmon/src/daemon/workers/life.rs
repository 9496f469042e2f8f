//! The task of one worker: receives its messages until it is gone, and determines how it exited.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::daemon::{Input, WorkerId};
use hastmon_core::event::Event;
use hastmon_core::guardian::Parting;
use hastmon_core::hooks::Exit;
use hastmon_core::supervisor::WorkerExit;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc;

use super::line::Line;
use super::search::holder_of;
use crate::daemon::News;
use crate::daemon::forks::Forks;
use crate::daemon::starts::{START_TIME, Starts, Turn};
use crate::door;
use crate::guardian::remove_harmless_note;
use crate::ipc::FromWorker;
use crate::os::pidfile::Pidfile;
use crate::script::adopted;

/// The interval for polling the lock. A dying process may close its channel a moment before its lock.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// The maximum number of polls of the lock.
const MOST_LOOKS: u32 = 50;

pub(super) struct Life {
    id: WorkerId,
    lock: PathBuf,
    line: Rc<Line>,
    news: mpsc::Sender<News>,
    was_killed: Cell<bool>,
}

impl Life {
    pub(super) const fn new(id: WorkerId, lock: PathBuf, line: Rc<Line>, news: mpsc::Sender<News>) -> Self {
        Self { id, lock, line, news, was_killed: Cell::new(false) }
    }

    /// Runs the task for a new worker, which is started once it gets a slot.
    pub(super) async fn of_new(self, title: String, starts: Rc<Starts>, forks: Rc<Forks>) {
        // Boxed, so that the task does not keep this memory afterwards.
        let start =
            Box::pin(async { std::io::Result::Ok((starts.turn(&self.line.hurry).await?, forks.start(&title).await?)) });
        let (turn, (fork, channel)) = match start.await {
            Ok(started) => started,
            Err(error) => return self.end(WorkerExit::NotStarted(error.to_string())).await,
        };
        self.line.connect(channel);
        let parting = self.hear_all(fork.pid, Some(turn)).await;
        let mut end = Box::pin(fork.end(&self.line.kill));
        let exit = loop {
            tokio::select! {
                exit = &mut end => break exit,
                () = self.line.hear_out.notified() => self.tell(Input::HeardOut(self.id)).await,
            }
        };
        self.end(how_ended(parting, exit)).await;
    }

    /// Runs the task for a worker of an earlier daemon. Its exit code is not available.
    pub(super) async fn of_adopted(self, pid: Pid) {
        let parting = self.hear_all(pid, None).await;
        let holds_lock = || holder_of(&self.lock) == Some(pid);
        for _ in (0..MOST_LOOKS).take_while(|_| holds_lock()) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // The worker closed the channel but is still alive, so it does not understand this daemon.
        if holds_lock() {
            self.kill(pid);
        }
        self.end(how_ended(parting, self.was_killed.get().then_some(Exit::Signal(Signal::KILL.as_raw())))).await;
    }

    pub(super) async fn end(&self, exit: WorkerExit) {
        if !matches!(exit, WorkerExit::Farewell(_)) {
            self.remove_left_behind();
        }
        self.tell(Input::WorkerExited(self.id, exit)).await;
    }

    /// Forwards all messages of the worker, and returns its exit message, if any.
    async fn hear_all(&self, pid: Pid, turn: Option<Turn>) -> Option<Parting> {
        self.tell(Input::WorkerStarted(self.id, pid.as_raw_pid().unsigned_abs())).await;
        let mut parting = None;
        let first_word = tokio::sync::Notify::new();
        let hears = async {
            while let Some(message) = self.hear(pid).await {
                first_word.notify_one();
                let Ok(room) = self.news.reserve().await else { break };
                match message {
                    FromWorker::Dated(at, account) => room.send(News::Account(self.id, at, adopted::account(account))),
                    FromWorker::Account(account) => {
                        room.send(News::Account(self.id, crate::os::clock::now(), adopted::account(account)))
                    }
                    FromWorker::Event(at, text) => {
                        // An event from another version that cannot be parsed appears only in the log.
                        let event = adopted::from_json(text.as_bytes())
                            .unwrap_or_else(|| Box::new(Event::EventsLost { count: 1 }));
                        room.send(News::Told { resource: self.line.resource.clone(), at, event });
                    }
                    FromWorker::Farewell(last) => parting = Some(last),
                }
            }
        };
        let ends_turn = async {
            let _ = tokio::time::timeout(START_TIME, first_word.notified()).await;
            turn.into_iter().for_each(Turn::end);
        };
        tokio::select! {
            () = hears => {}
            _ = async { tokio::join!(ends_turn, self.line.catch_up()) } => {}
        }
        parting
    }

    /// Receives the worker's next message, and kills it on request. Returns `None` if it is gone, or was killed for an
    /// invalid message.
    async fn hear(&self, pid: Pid) -> Option<FromWorker> {
        let channel = self.line.channel()?;
        let heard = loop {
            tokio::select! {
                // Check the channel first. A worker that has closed it may have exited, and its pid may have been
                // reused.
                biased;
                heard = channel.receive() => break heard,
                () = self.line.hear_out.notified() => {
                    if channel.has_unread() {
                        self.line.hear_out.notify_one();
                        break channel.receive().await;
                    }
                    self.tell(Input::HeardOut(self.id)).await;
                }
                () = self.line.kill.notified() => self.kill(pid),
            }
        };
        let heard = heard.inspect_err(|error| {
            log::error!(target: &self.line.resource, "the worker cannot be understood: {error}");
            self.kill(pid);
        });
        heard.ok()?.map(|(message, _)| message)
    }

    fn kill(&self, pid: Pid) {
        self.was_killed.set(true);
        // Fails only if the worker has already exited.
        let _ = kill_process(pid, Signal::KILL);
    }

    /// Sends an input to the main loop, which ends only with the process.
    async fn tell(&self, input: Input) {
        if let Ok(room) = self.news.reserve().await {
            room.send(News::Input(input));
        }
    }

    /// Removes the lock that a dead worker could not remove itself, unless another worker holds it.
    fn remove_left_behind(&self) {
        let removed = Pidfile::acquire(&self.lock).and_then(|held| {
            remove_harmless_note(&self.lock);
            door::remove(&self.lock);
            held.remove()
        });
        if let Err(error) = removed {
            log::debug!("what a worker has left stays: {error}");
        }
    }
}

fn how_ended(parting: Option<Parting>, exit: Option<Exit>) -> WorkerExit {
    match (parting, exit) {
        // The exit message also counts if the exit status is unknown.
        (Some(parting), None | Some(Exit::Code(0))) => WorkerExit::Farewell(parting.into()),
        (_, Some(Exit::Code(code))) => WorkerExit::Code(code),
        (_, Some(Exit::Signal(signal))) => WorkerExit::Signal(signal),
        (_, Some(Exit::NotStarted(_)) | None) => WorkerExit::Unseen,
    }
}
