//! The `http` setting: the status page and the health endpoints. This file is the main loop's side.
//!
//! Two threads with normal priority do the work, and exist only while `http` is set. `server.rs` handles the
//! connections, and answers health requests from the [`Board`] without the main loop. `collector.rs` builds the
//! documents, so that a large cluster cannot delay those answers.

mod board;
mod clients;
mod collector;
mod hosts;
pub(super) mod metrics_port;
mod response;
mod routes;
mod server;
mod timeline;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hastmon_core::config::Host;
use hastmon_core::node::{Action, Daemon};
use hastmon_core::time::Instant;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, realtime, thread};
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use self::board::Board;
pub(super) use self::collector::Query;
use self::hosts::KnownHosts;
use self::routes::Site;
use super::LoopEvent;

/// All resources are published this often, for the changes that come without an action: quorum and replication lag.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

/// Starts, updates and stops the HTTP server.
pub(super) struct Web {
    to_loop: mpsc::Sender<LoopEvent>,
    is_configured: bool,
    /// The server runs until this sender is dropped.
    server: Option<mpsc::UnboundedSender<Site>>,
    board: Board,
    publish_at: Instant,
}

impl Web {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>) -> Self {
        Self { to_loop, is_configured: false, server: None, board: Board::default(), publish_at: clock::now() }
    }

    /// When [`update`](Self::update) must be called next.
    pub(super) fn due(&self) -> Option<Instant> {
        self.server.as_ref().map(|_| self.publish_at)
    }

    /// Publishes the state after a step of the core. Call it before the actions are executed, so that `/primary` answers
    /// 503 before a stop begins or the lease is released.
    pub(super) fn update(&mut self, daemon: &Daemon, actions: &[Action]) {
        let was_removed = self.server.is_some() && self.board.len() != daemon.resources().len();
        if !self.is_configured || was_removed || actions.iter().any(|action| matches!(action, Action::CommitConfig)) {
            self.configure(daemon);
        }
        if self.server.is_none() {
            return;
        }
        let now = clock::now();
        if now >= self.publish_at {
            self.publish_at = now + PUBLISH_INTERVAL;
            return daemon.resources().iter().for_each(|resource| self.board.publish(now, resource));
        }
        let changed = actions.iter().filter_map(|action| match action {
            Action::SendToWorker(id, _) | Action::Deadline(id, _) | Action::KillWorker(id) => daemon.resource_of(*id),
            Action::Event(Some(name), _) => daemon.resource(name),
            _ => None,
        });
        changed.for_each(|resource| self.board.publish(now, resource));
    }

    /// Stops the server. Requests that are in progress get 503.
    pub(super) fn stop(&mut self) {
        self.board.set_resources(clock::now(), &[]);
        self.server = None;
    }

    fn configure(&mut self, daemon: &Daemon) {
        self.is_configured = true;
        // The configuration allows no host name here.
        let Some((Host::Ip(ip), port)) = daemon.config().http.as_ref().map(|http| (&http.host, http.port)) else {
            return self.stop();
        };
        if self.server.is_none() {
            let failed =
                |error: &io::Error| log::error!("cannot start the HTTP server: {error}; run hastmonctl reload");
            self.server = start(self.to_loop.clone()).inspect_err(failed).ok();
        }
        self.board.set_resources(clock::now(), daemon.resources());
        if let Some(server) = &self.server {
            let address = SocketAddr::new(*ip, port);
            let _ = server.send(Site { address, board: self.board.clone(), hosts: KnownHosts::of(daemon) });
        }
    }
}

fn start(to_loop: mpsc::Sender<LoopEvent>) -> io::Result<mpsc::UnboundedSender<Site>> {
    let (to_server, sites) = mpsc::unbounded_channel();
    let (to_collector, jobs) = mpsc::channel(clients::MAX_CLIENTS);
    let (to_daemon, mut queries) = mpsc::channel(1);
    spawn("status page", move || collector::run(jobs, to_daemon))?;
    spawn("http", move || server::run(sites, to_collector))?;
    // A `LoopEvent` cannot cross threads.
    spawn_local(async move {
        while let Some(query) = queries.recv().await {
            let _ = to_loop.send(LoopEvent::Web(query)).await;
        }
    });
    Ok(to_server)
}

/// Runs a task in a new thread with normal priority.
fn spawn<F: Future<Output = ()>>(name: &str, task: impl FnOnce() -> F + Send + 'static) -> io::Result<()> {
    thread::spawn(name, move || {
        realtime::leave();
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => LocalSet::new().block_on(&runtime, Box::pin(task())),
            Err(error) => log::error!("cannot start the HTTP server: {error}; restart hastmon"),
        }
    })
}
