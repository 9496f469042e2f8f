//! The processes of workers, as far as the main daemon is concerned: each is forked by a process of its own
//! (`helper/fork_server.rs`). That one is started when it is first needed. If it dies, its workers live on. It is
//! replaced at once if it watches over the daemon, and otherwise when the next worker is started.

use std::cell::Cell;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::rc::{Rc, Weak};
use std::time::Duration;

use hastmon_core::hooks::Exit;
use hastmon_core::time::Instant;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{heap, title};
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use tokio::process::Child;
use tokio::sync::{Mutex, Notify};

use crate::helper::fork_server::{ExitReply, ForkReply, ForkRequest, TITLE};
use crate::ipc::{Channel, pair, start_self};

/// A fork server that has not replied within this time is killed and replaced, because it blocks every takeover. It
/// normally replies within a millisecond, or a second or two on an overloaded host.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// A fork server is not replaced sooner than this after its start, so that one that cannot run does not keep the daemon
/// busy.
const RESTART_SPACING: Duration = Duration::from_secs(1);
/// The first interval for polling a worker that has closed its channel. It normally exits at once.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The longest interval for polling a worker that has not exited yet.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(64);

/// Starts workers.
#[derive(Debug)]
pub(super) struct WorkerSpawner {
    starter: Rc<Starter>,
    /// The fork server's arguments: the pidfile, and the command to restart this daemon if that is its job.
    arguments: Vec<OsString>,
    /// The fork server or the service manager starts another daemon when this one dies.
    pub(super) is_supervised: bool,
    realtime: bool,
    /// The daemon is exiting. A fork server started now would mistake that for a crash.
    has_ended: Cell<bool>,
    /// Locked while a fork server is being started.
    server: Mutex<Option<Rc<ForkServerHandle>>>,
}

/// A process that forks workers.
#[derive(Debug)]
struct ForkServerHandle {
    channel: Channel,
    /// Locked from a request until its reply.
    request_lock: Mutex<()>,
    /// The process has exited, or must be killed.
    is_lost: Cell<bool>,
    /// The exit of the process is expected.
    is_dismissed: Cell<bool>,
    kill: Notify,
}

/// The process of a worker.
#[derive(Debug)]
pub(super) struct ForkedWorker {
    pub(super) pid: Pid,
    server: Rc<ForkServerHandle>,
}

impl WorkerSpawner {
    pub(super) fn new(
        starter: Rc<Starter>,
        pidfile: &Path,
        again: Vec<OsString>,
        is_managed: bool,
        realtime: bool,
    ) -> Self {
        let is_supervised = is_managed || !again.is_empty();
        let arguments = [vec![pidfile.into()], again, vec![title::padding().into()]].concat();
        Self { starter, arguments, is_supervised, realtime, has_ended: Cell::new(false), server: Mutex::new(None) }
    }

    /// Tells the fork server that this daemon exits in order and must not be restarted.
    pub(super) async fn announce_exit(&self) {
        self.has_ended.set(true);
        // A fork server may be starting right now.
        if let Ok(server) = tokio::time::timeout(REPLY_TIMEOUT, self.server.lock()).await
            && let Some(server) = server.as_ref()
        {
            // A fork server that does not read is dead or hung, and restarts nothing.
            let _ = server.channel.try_send(&ForkRequest::Shutdown);
            server.is_dismissed.set(true);
        }
    }

    /// Tells the fork server when the next keepalive is due. Returns `false` if it must be sent again.
    pub(super) fn send_keepalive(&self, next: Option<Instant>) -> bool {
        let server = self.server.try_lock().ok().and_then(|server| server.clone());
        // Replace a fork server that missed a keepalive, because it would wrongly kill this daemon.
        let send = |server: Rc<ForkServerHandle>| {
            server.channel.try_send(&ForkRequest::Alive(next)).inspect_err(|_| server.give_up()).is_ok()
        };
        server.is_some_and(send) || next.is_none()
    }

    /// Starts the fork server if it should supervise this daemon and is not running.
    pub(super) fn ensure_running(self: Rc<Self>) {
        if self.is_supervised {
            spawn_local(async move {
                if let Err(error) = self.live_server().await {
                    log::debug!("this daemon will not be restarted if it dies: {error}");
                }
            });
        }
    }

    /// Starts a worker with this process title.
    ///
    /// # Errors
    /// Fails if the fork server or the worker process cannot be started.
    pub(super) async fn start(self: &Rc<Self>, title: &str) -> io::Result<(ForkedWorker, Channel)> {
        let server = self.live_server().await?;
        let started = server.fork(title).await;
        if started.is_err() && server.is_lost.get() {
            // The fork server has died since the last start, or hangs.
            return self.live_server().await?.fork(title).await;
        }
        started
    }

    async fn live_server(self: &Rc<Self>) -> io::Result<Rc<ForkServerHandle>> {
        let mut server = self.server.lock().await;
        if let Some(server) = server.as_ref().filter(|server| !server.is_lost.get()) {
            return Ok(Rc::clone(server));
        }
        if self.has_ended.get() {
            return Err(io::Error::other("the daemon is exiting"));
        }
        // With one heap for all threads, a realtime thread would wait for the others.
        let sparing = heap::low_memory_env().filter(|_| !self.realtime);
        let (process, channel) = start_self(&self.starter, TITLE, &self.arguments, sparing).await?;
        let new = Rc::new(ForkServerHandle {
            channel,
            request_lock: Mutex::new(()),
            is_lost: Cell::new(false),
            is_dismissed: Cell::new(false),
            kill: Notify::new(),
        });
        spawn_local(Rc::clone(&new).reap(process, Rc::downgrade(self)));
        *server = Some(Rc::clone(&new));
        Ok(new)
    }
}

impl ForkServerHandle {
    fn give_up(&self) {
        self.is_lost.set(true);
        self.kill.notify_one();
    }

    /// Waits for the process to exit, or kills it on request, and then has it replaced.
    async fn reap(self: Rc<Self>, mut process: Child, forks: Weak<WorkerSpawner>) {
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
            forks.ensure_running();
        }
    }

    async fn fork(self: &Rc<Self>, title: &str) -> io::Result<(ForkedWorker, Channel)> {
        // Without a reply this end is closed, so a worker that was forked anyway exits.
        let (ours, theirs) = pair()?;
        let started: ForkReply = self.request(&ForkRequest::Start(title.to_string()), &[theirs.as_fd()]).await?;
        let pid = Pid::from_raw(started.map_err(io::Error::other)?).ok_or(io::ErrorKind::InvalidData)?;
        Ok((ForkedWorker { pid, server: Rc::clone(self) }, ours))
    }

    async fn request<T: DeserializeOwned>(&self, message: &ForkRequest, with: &[BorrowedFd<'_>]) -> io::Result<T> {
        let _guard = self.request_lock.lock().await;
        let answer = async {
            self.channel.send(message, with).await?;
            self.channel.receive().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        };
        let answer = if self.is_lost.get() {
            Err(io::Error::other("the process that starts workers has ended"))
        } else {
            tokio::time::timeout(REPLY_TIMEOUT, answer).await.unwrap_or_else(|_| {
                let why = format!("the process that starts workers has not answered for {REPLY_TIMEOUT:?}");
                log::warn!("{why}: killing it; a new one will be started");
                Err(io::Error::other(why))
            })
        };
        if answer.is_err() {
            self.give_up();
        }
        answer.map(|(answer, _)| answer)
    }
}

impl ForkedWorker {
    /// Kills the worker. Its pid cannot have been reused: only [`wait`](Self::wait) makes the fork server reap it. If
    /// the fork server has died, the worker's channel stays open as long as it lives.
    fn kill(&self) {
        // Fails only if the worker has already exited.
        let _ = kill_process(self.pid, Signal::KILL);
    }

    /// Waits for the exit of a worker that has closed its channel, and kills it on request. Returns `None` if its exit
    /// status is unknown.
    pub(super) async fn wait(&self, kill: &Notify) -> Option<Exit> {
        let mut pause = MIN_POLL_INTERVAL;
        loop {
            if let Some(exit) =
                self.server.request::<ExitReply>(&ForkRequest::ExitStatus(self.pid.as_raw_pid()), &[]).await.ok()?
            {
                return Some(exit);
            }
            tokio::select! {
                () = kill.notified() => self.kill(),
                () = tokio::time::sleep(pause) => pause = (2 * pause).min(MAX_POLL_INTERVAL),
            }
        }
    }
}
