//! The processes of workers, as far as the main daemon is concerned: each is forked by a process of its own ([`forker`](crate::forker)). That one is
//! started when it is first needed. If it dies, its workers live on. It is replaced at once if it watches over the daemon, and otherwise when
//! the next worker is started.

use std::cell::Cell;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::rc::{Rc, Weak};
use std::time::Duration;

use hastmon_core::hooks::Exit;
use hastmon_core::time::Instant;
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use tokio::process::Child;
use tokio::sync::{Mutex, Notify};

use crate::forker::{Ended, Started, TITLE, ToForker};
use crate::ipc::{Channel, pair, start_self};
use crate::os::realtime::Starter;
use crate::os::{heap, title};

/// A fork server that has not replied within this time is killed and replaced, because it blocks every takeover. It
/// normally replies within a millisecond, or a second or two on an overloaded host.
const SILENCE: Duration = Duration::from_secs(3);
/// A fork server is not replaced sooner than this after its start, so that one that cannot run does not keep the daemon busy.
const RESTART_SPACING: Duration = Duration::from_secs(1);
/// The first interval for polling a worker that has closed its channel. It normally exits at once.
const LOOK_FIRST: Duration = Duration::from_millis(1);
/// The longest interval for polling a worker that has not exited yet.
const LOOK_LAST: Duration = Duration::from_millis(64);

/// Starts workers.
#[derive(Debug)]
pub(super) struct Forks {
    starter: Rc<Starter>,
    /// The fork server's arguments: the pidfile, and the command to restart this daemon if that is its job.
    arguments: Vec<OsString>,
    /// The fork server or the service manager starts another daemon when this one dies.
    pub(super) is_followed: bool,
    realtime: bool,
    /// The daemon is exiting. A fork server started now would mistake that for a crash.
    has_ended: Cell<bool>,
    /// Locked while a fork server is being started.
    forker: Mutex<Option<Rc<Forker>>>,
}

/// A process that forks workers.
#[derive(Debug)]
struct Forker {
    channel: Channel,
    /// Locked from a request until its reply.
    turn: Mutex<()>,
    /// The process has exited, or must be killed.
    is_lost: Cell<bool>,
    /// The exit of the process is expected.
    is_dismissed: Cell<bool>,
    kill: Notify,
}

/// The process of a worker.
#[derive(Debug)]
pub(super) struct Fork {
    pub(super) pid: Pid,
    forker: Rc<Forker>,
}

impl Forks {
    pub(super) fn new(
        starter: Rc<Starter>,
        pidfile: &Path,
        again: Vec<OsString>,
        is_managed: bool,
        realtime: bool,
    ) -> Self {
        let is_followed = is_managed || !again.is_empty();
        let arguments = [vec![pidfile.into()], again, vec![title::room().into()]].concat();
        Self { starter, arguments, is_followed, realtime, has_ended: Cell::new(false), forker: Mutex::new(None) }
    }

    /// Tells the fork server that this daemon exits in order and must not be restarted.
    pub(super) async fn say_farewell(&self) {
        self.has_ended.set(true);
        // A fork server may be starting right now.
        if let Ok(forker) = tokio::time::timeout(SILENCE, self.forker.lock()).await
            && let Some(forker) = forker.as_ref()
        {
            // A fork server that does not read is dead or hung, and restarts nothing.
            let _ = forker.channel.try_send(&ToForker::Farewell);
            forker.is_dismissed.set(true);
        }
    }

    /// Tells the fork server when the next keepalive is due. Returns `false` if it must be sent again.
    pub(super) fn show_life(&self, next: Option<Instant>) -> bool {
        let forker = self.forker.try_lock().ok().and_then(|forker| forker.clone());
        // Replace a fork server that missed a keepalive, because it would wrongly kill this daemon.
        let tell = |forker: Rc<Forker>| {
            forker.channel.try_send(&ToForker::Alive(next)).inspect_err(|_| forker.give_up()).is_ok()
        };
        forker.is_some_and(tell) || next.is_none()
    }

    /// Starts the fork server if it should supervise this daemon and is not running.
    pub(super) fn keep(self: Rc<Self>) {
        if self.is_followed {
            tokio::task::spawn_local(async move {
                if let Err(error) = self.living().await {
                    log::debug!("nobody would start this daemon again: {error}");
                }
            });
        }
    }

    /// Starts a worker with this process title.
    ///
    /// # Errors
    /// Fails if the fork server or the worker process cannot be started.
    pub(super) async fn start(self: &Rc<Self>, title: &str) -> io::Result<(Fork, Channel)> {
        let forker = self.living().await?;
        let started = forker.fork(title).await;
        if started.is_err() && forker.is_lost.get() {
            // The fork server has died since the last start, or hangs.
            return self.living().await?.fork(title).await;
        }
        started
    }

    async fn living(self: &Rc<Self>) -> io::Result<Rc<Forker>> {
        let mut forker = self.forker.lock().await;
        if let Some(forker) = forker.as_ref().filter(|forker| !forker.is_lost.get()) {
            return Ok(Rc::clone(forker));
        }
        if self.has_ended.get() {
            return Err(io::Error::other("the daemon ends"));
        }
        // With one heap for all threads, a realtime thread would wait for the others.
        let sparing = heap::sparing().filter(|_| !self.realtime);
        let (process, channel) = start_self(&self.starter, TITLE, &self.arguments, sparing).await?;
        let new = Rc::new(Forker {
            channel,
            turn: Mutex::new(()),
            is_lost: Cell::new(false),
            is_dismissed: Cell::new(false),
            kill: Notify::new(),
        });
        tokio::task::spawn_local(Rc::clone(&new).reap(process, Rc::downgrade(self)));
        *forker = Some(Rc::clone(&new));
        Ok(new)
    }
}

impl Forker {
    fn give_up(&self) {
        self.is_lost.set(true);
        self.kill.notify_one();
    }

    /// Waits for the process to exit, or kills it on request, and then has it replaced.
    async fn reap(self: Rc<Self>, mut process: Child, forks: Weak<Forks>) {
        let earliest_restart = tokio::time::Instant::now() + RESTART_SPACING;
        let ended = tokio::select! {
            ended = process.wait() => ended.map(drop),
            () = self.kill.notified() => process.kill().await,
        };
        self.is_lost.set(true);
        match ended {
            Ok(()) if self.is_dismissed.get() => return,
            Ok(()) => log::warn!("the process that starts workers has ended; it will be replaced"),
            Err(error) => log::error!("the process that starts workers: {error}"),
        }
        tokio::time::sleep_until(earliest_restart).await;
        if let Some(forks) = forks.upgrade() {
            forks.keep();
        }
    }

    async fn fork(self: &Rc<Self>, title: &str) -> io::Result<(Fork, Channel)> {
        // Without a reply this end is closed, so a worker that was forked anyway exits.
        let (ours, theirs) = pair()?;
        let started: Started = self.ask(&ToForker::Start(title.to_string()), &[theirs.as_fd()]).await?;
        let pid = Pid::from_raw(started.map_err(io::Error::other)?).ok_or(io::ErrorKind::InvalidData)?;
        Ok((Fork { pid, forker: Rc::clone(self) }, ours))
    }

    async fn ask<T: DeserializeOwned>(&self, question: &ToForker, with: &[BorrowedFd<'_>]) -> io::Result<T> {
        let _turn = self.turn.lock().await;
        let answer = async {
            self.channel.send(question, with).await?;
            self.channel.receive().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        };
        let answer = if self.is_lost.get() {
            Err(io::Error::other("the process that starts workers has ended"))
        } else {
            tokio::time::timeout(SILENCE, answer).await.unwrap_or_else(|_| {
                let why = format!("the process that starts workers has said nothing for {SILENCE:?}");
                log::warn!("{why}: killing it, another one takes its place");
                Err(io::Error::other(why))
            })
        };
        if answer.is_err() {
            self.give_up();
        }
        answer.map(|(answer, _)| answer)
    }
}

impl Fork {
    /// Kills the worker. Its pid cannot have been reused: only [`end`](Self::end) makes the fork server reap it. If the
    /// fork server has died, the worker's channel stays open as long as it lives.
    fn kill(&self) {
        // Fails only if the worker has already exited.
        let _ = kill_process(self.pid, Signal::KILL);
    }

    /// Waits for the exit of a worker that has closed its channel, and kills it on request. Returns `None` if its exit
    /// status is unknown.
    pub(super) async fn end(&self, kill: &Notify) -> Option<Exit> {
        let mut pause = LOOK_FIRST;
        loop {
            if let Some(exit) = self.forker.ask::<Ended>(&ToForker::HowEnded(self.pid.as_raw_pid()), &[]).await.ok()? {
                return Some(exit);
            }
            tokio::select! {
                () = kill.notified() => self.kill(),
                () = tokio::time::sleep(pause) => pause = (2 * pause).min(LOOK_LAST),
            }
        }
    }
}
