//! The task for one proxy. It runs commands in order, so that a release never overtakes a hold. Once a client hold is
//! recorded, the task releases the proxy at its time limit at the latest, and retries until that has worked.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Pgbouncer, ProxyControl};
use hastmon_core::event::Event;
use hastmon_core::io::clients::ClientReport;
use hastmon_core::node::Input;
use hastmon_core::time::Instant;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::record::{DISK_TIMEOUT, Record};
use crate::client_proxy::{in_console, run_script};
use crate::cluster::call::{self, checked, with_json};
use crate::cluster::peer::Peer;
use crate::daemon::LoopEvent;
use crate::net::resolver::Resolver;
use crate::os::clock;
use crate::os::realtime::Starter;

/// The time between two attempts to release a proxy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit of a script's `reconnect` and `release`.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(10);
/// A node answers a [`Notice`] after it has written its records.
const NOTICE_TIMEOUT: Duration = DISK_TIMEOUT.saturating_add(Duration::from_secs(1));

/// The state that all proxies share.
pub(super) struct Context {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    resolver: Resolver,
    pub(super) statedir: PathBuf,
    /// The error of each failed release, by resource and proxy.
    unreleased: RefCell<BTreeMap<(String, String), String>>,
    /// A node accepts only a few connections from another, so notices about single proxies take turns.
    notices: tokio::sync::Semaphore,
}

/// A call to another node about a client hold. It has only names, which that node looks up in its own configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Notice {
    pub(super) resource: String,
    pub(super) proxies: Vec<String>,
    pub(super) id: u64,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    Begins,
    Released,
    ReleaseFailed,
}

impl Context {
    pub(super) fn new(
        to_loop: mpsc::Sender<LoopEvent>,
        starter: Rc<Starter>,
        resolver: Resolver,
        statedir: &str,
    ) -> Self {
        const MAX_NOTICES: usize = 8;
        let notices = tokio::sync::Semaphore::new(MAX_NOTICES);
        Self { to_loop, starter, resolver, statedir: statedir.into(), unreleased: RefCell::default(), notices }
    }

    pub(super) async fn report(&self, resource: &str, report: ClientReport) {
        let _ = self.to_loop.send(LoopEvent::Input(Input::Clients(resource.to_owned(), report))).await;
    }

    pub(super) async fn event(&self, resource: &str, event: Event) {
        let _ = self.to_loop.send(LoopEvent::Event(Some(resource.to_owned()), Box::new(event))).await;
    }

    pub(super) async fn notify(self: Rc<Self>, peer: Peer, notice: Notice) -> Result<(), String> {
        let _turn = if matches!(notice.stage, Stage::Begins) { None } else { self.notices.acquire().await.ok() };
        let message = with_json(call::op(call::CLIENT_HOLD), &notice);
        let reply = Box::pin(peer.call(&self.resolver, "hastmon", &message, NOTICE_TIMEOUT)).await;
        reply.and_then(checked).map(drop).map_err(|error| error.to_string())
    }
}

/// A command for the task. The numbers identify client holds.
#[derive(Clone, Debug)]
pub(super) enum Command {
    /// Uses the current line of the configuration, and the current other nodes.
    Configure(Box<Record>, Vec<Peer>),
    /// Tests the login. The result is false if an operator has paused the proxy, which is then left alone.
    Prepare,
    /// Records a client hold of any node before it begins.
    Record(u64),
    /// Takes over the record of an earlier daemon, which has this age.
    Recover(Duration),
    /// Holds the clients. `is_shared`: another node has the record too.
    Hold {
        id: u64,
        is_shared: bool,
    },
    Release(u64),
    /// Another node has released the proxy.
    Released(u64),
    /// The resource has begun to run here.
    Serve,
    /// The daemon exits.
    Exit,
}

pub(super) type Outcome = Result<bool, String>;
pub(super) type Request = (Command, oneshot::Sender<Outcome>);

/// A release that has to be done.
#[derive(Clone, Copy)]
struct Pending {
    id: u64,
    due: Instant,
    /// This node has sent the hold, and so does not rely on another node's release, which may have come before it.
    is_own: bool,
    is_shared: bool,
}

pub(super) struct Proxy {
    context: Rc<Context>,
    record: Record,
    peers: Vec<Peer>,
    pending: Option<Pending>,
}

impl Proxy {
    pub(super) async fn run(context: Rc<Context>, record: Record, mut requests: mpsc::Receiver<Request>) {
        let mut proxy = Self { context, record, peers: Vec::new(), pending: None };
        loop {
            let left = proxy.pending.map_or(Duration::MAX, |pending| pending.due.since(clock::now()));
            match timeout(left, requests.recv()).await {
                Ok(Some((command, reply))) => _ = reply.send(Box::pin(proxy.execute(command)).await),
                Ok(None) => return,
                Err(_) => proxy.release().await,
            }
        }
    }

    async fn execute(&mut self, command: Command) -> Outcome {
        let pending_for = |id, time| Some(Pending { id, due: clock::now() + time, is_own: false, is_shared: false });
        match (command, self.pending) {
            (Command::Configure(record, peers), _) => (self.record, self.peers) = (*record, peers),
            (Command::Prepare, pending) => {
                let ProxyControl::Pgbouncer(pooler) = &self.record.proxy.control else { return Ok(true) };
                let is_paused = in_console(pooler, &self.context.resolver, |console, of| console.is_paused(of)).await?;
                return Ok(is_paused != Some(true) || pending.is_some());
            }
            (Command::Record(id), _) => {
                let saved = self.record.save(&self.context.statedir).await;
                self.pending = pending_for(id, self.record.proxy.limit);
                saved.map_err(|error| format!("cannot write to {}: {error}", self.context.statedir.display()))?;
            }
            // The `hold` of the earlier daemon's script may still be running.
            (Command::Recover(age), None) => self.pending = pending_for(0, self.record.proxy.wait.saturating_sub(age)),
            (Command::Hold { id, is_shared }, Some(pending)) if pending.id == id => {
                self.pending = Some(Pending { is_own: true, is_shared, ..pending });
                self.hold().await?;
            }
            (Command::Hold { .. }, _) => return Err("the client hold has already ended".to_owned()),
            (Command::Released(id), Some(pending)) if pending.id == id && !pending.is_own => self.forget().await,
            (Command::Release(id) | Command::Released(id), Some(pending)) if pending.id == id => self.release().await,
            (Command::Serve, _) => {
                if let Err(why) = self.reconnect().await {
                    self.log_failure("reconnect", why).await;
                }
                self.release().await;
            }
            (Command::Exit, Some(pending)) if !pending.is_shared => self.release().await,
            (Command::Recover(_) | Command::Release(_) | Command::Released(_) | Command::Exit, _) => {}
        }
        Ok(true)
    }

    async fn script(&self, path: &str, event: &str, limit: Duration) -> Result<(), String> {
        run_script(&self.context.starter, path, [event, &self.record.resource, &self.record.node], limit).await
    }

    async fn hold(&self) -> Result<(), String> {
        let wait = self.record.proxy.wait;
        match &self.record.proxy.control {
            ProxyControl::Script(path) => self.script(path, "hold", wait).await?,
            ProxyControl::Pgbouncer(pooler) => {
                in_console(pooler, &self.context.resolver, move |console, of| console.pause(of, wait)).await?;
            }
        }
        self.context.event(&self.record.resource, Event::ClientsHeld { proxy: self.record.proxy.to_string() }).await;
        Ok(())
    }

    async fn reconnect(&self) -> Result<(), String> {
        match &self.record.proxy.control {
            ProxyControl::Script(path) => self.script(path, "reconnect", SCRIPT_TIMEOUT).await,
            ProxyControl::Pgbouncer(pooler) => {
                let (resolver, is_held) = (&self.context.resolver, self.pending.is_some());
                let delay = in_console(pooler, resolver, move |console, of| {
                    console.reconnect(of)?;
                    let delay = console.shorten_retry()?;
                    // This saves the clients the time of another login. The release that follows reports any error.
                    let _ = is_held.then(|| console.resume(of));
                    Ok(delay)
                });
                if let Some(delay) = delay.await? {
                    spawn_local(restore_retry(pooler.clone(), resolver.clone(), delay));
                }
                Ok(())
            }
        }
    }

    async fn release(&mut self) {
        let Some(pending) = self.pending else { return };
        let result = match &self.record.proxy.control {
            ProxyControl::Script(path) => self.script(path, "release", SCRIPT_TIMEOUT).await,
            ProxyControl::Pgbouncer(of) => {
                in_console(of, &self.context.resolver, |console, of| console.resume(of)).await
            }
        };
        let (resource, proxy) = self.record.key();
        let stage = match result {
            Ok(()) => {
                self.context.event(&resource, Event::ClientsReleased { proxy: proxy.clone() }).await;
                self.forget().await;
                Stage::Released
            }
            Err(why) => {
                self.pending = Some(Pending { due: clock::now() + RETRY_INTERVAL, ..pending });
                if self.context.unreleased.borrow_mut().insert(self.record.key(), why.clone()).is_some() {
                    return;
                }
                self.report_unreleased().await;
                self.log_failure("release its clients", why).await;
                Stage::ReleaseFailed
            }
        };
        let notice = Notice { resource, proxies: vec![proxy], id: pending.id, stage };
        for peer in &self.peers {
            spawn_local(Rc::clone(&self.context).notify(peer.clone(), notice.clone()));
        }
    }

    async fn forget(&mut self) {
        self.pending = None;
        self.record.remove(&self.context.statedir).await;
        let had_failed = self.context.unreleased.borrow_mut().remove(&self.record.key()).is_some();
        if had_failed {
            self.report_unreleased().await;
        }
    }

    async fn report_unreleased(&self) {
        let (all, resource) = (self.context.unreleased.borrow().clone(), &self.record.resource);
        let own = all.into_iter().filter(|((of, _), _)| of == resource).map(|((_, proxy), why)| (proxy, why));
        self.context.report(resource, ClientReport::Unreleased(own.collect())).await;
    }

    async fn log_failure(&self, action: &str, why: String) {
        let (resource, proxy) = self.record.key();
        self.context.event(&resource, Event::ProxyFailed { proxy, action: action.to_owned(), why }).await;
    }
}

/// Restores `server_login_retry` when the last failed login no longer counts.
async fn restore_retry(pooler: Pgbouncer, resolver: Resolver, delay: Duration) {
    sleep(delay).await;
    if let Err(why) = in_console(&pooler, &resolver, move |console, _| console.restore_retry(delay)).await {
        log::warn!("pgbouncer {}: cannot set server_login_retry back to {delay:?}: {why}", pooler.address);
    }
}
