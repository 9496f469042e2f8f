//! Drives the core's machine for client holds: performs its actions in tasks, and feeds the results back.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{self, checked, failure, with_json};
use hastmon_core::client_hold::{HoldAction, HoldInput, Holds, Notice, Record, Setup};
use hastmon_core::config::Config;
use hastmon_core::io::clients::ClientOrder;
use hastmon_core::node::{Daemon, Input};
use hastmon_core::resource::Supervisor;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::peer::Peer;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::record::{self, DISK_TIMEOUT};
use super::work::Tools;
use crate::daemon::LoopEvent;

/// A node answers a [`Notice`] after it has written its records.
const NOTICE_TIMEOUT: Duration = DISK_TIMEOUT.saturating_add(Duration::from_secs(1));
/// A node accepts only a few connections from another, so notices about single proxies take turns.
const MAX_ANNOUNCEMENTS: usize = 8;
/// The time between two attempts to list the records. Each failure is logged.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct HoldDriver {
    holds: RefCell<Holds>,
    tools: Tools,
    to_loop: mpsc::Sender<LoopEvent>,
    /// The other nodes of each resource with a client hold.
    peers: RefCell<BTreeMap<String, Vec<Peer>>>,
    /// The calls that wait for their reply.
    replies: RefCell<BTreeMap<u64, oneshot::Sender<List>>>,
    last_call: Cell<u64>,
    announcements: Semaphore,
    has_stepped: Notify,
}

impl HoldDriver {
    pub(super) fn start(to_loop: mpsc::Sender<LoopEvent>, tools: Tools, config: &Config) -> Rc<Self> {
        let driver = Rc::new(Self {
            holds: RefCell::default(),
            tools,
            to_loop,
            peers: RefCell::default(),
            replies: RefCell::default(),
            last_call: Cell::new(0),
            announcements: Semaphore::new(MAX_ANNOUNCEMENTS),
            has_stepped: Notify::new(),
        });
        spawn_local(Rc::clone(&driver).keep_time());
        let mut configured = Vec::new();
        for of in &config.resources {
            let record = |proxy| Record { node: config.own_name().to_owned(), resource: of.name.clone(), proxy };
            configured.extend(of.proxies.iter().cloned().map(record));
        }
        spawn_local(Rc::clone(&driver).recover(configured));
        driver
    }

    /// Passes on the current configuration.
    pub(super) fn configure(self: &Rc<Self>, daemon: &Daemon) {
        let resources = self.holds.borrow().resources();
        for resource in resources {
            self.step(HoldInput::Configure(self.setup(daemon, &resource)));
        }
    }

    pub(super) fn execute(self: &Rc<Self>, daemon: &Daemon, resource: &str, order: &ClientOrder) {
        self.step(HoldInput::Order(self.setup(daemon, resource), order.clone()));
    }

    /// Handles the notice of a node that shares its resource with this one.
    pub(super) fn on_notice(self: &Rc<Self>, daemon: &Daemon, from: String, notice: Notice, to: oneshot::Sender<List>) {
        let call = self.last_call.get().wrapping_add(1);
        self.last_call.set(call);
        self.replies.borrow_mut().insert(call, to);
        self.step(HoldInput::Notice { call, from, setup: self.setup(daemon, &notice.resource), notice });
    }

    pub(super) async fn end(self: &Rc<Self>) {
        self.step(HoldInput::Exit);
        while !self.holds.borrow().may_exit() {
            self.has_stepped.notified().await;
        }
    }

    /// The facts about a resource. Also updates its other nodes, which are kept when the resource is removed.
    fn setup(&self, daemon: &Daemon, resource: &str) -> Setup {
        if let Some(of) = daemon.resource(resource).map(Supervisor::settings).filter(|of| !of.proxies.is_empty()) {
            self.peers.borrow_mut().insert(resource.to_owned(), Peer::all(daemon.config(), [of]));
        }
        Setup::of(daemon, resource)
    }

    /// Reads the records of the earlier daemon.
    async fn recover(self: Rc<Self>, configured: Vec<Record>) {
        let records = loop {
            let (statedir, configured) = (self.tools.statedir.clone(), configured.clone());
            match thread::run("client hold", move || record::load_all(&statedir, &configured)).await {
                Ok(Ok(records)) => break records,
                Ok(Err(error)) | Err(error) => log::warn!("cannot read the records of client holds, retrying: {error}"),
            }
            sleep(RECOVERY_INTERVAL).await;
        };
        records.into_iter().for_each(|(record, age)| self.step(HoldInput::Recovered(record, age)));
    }

    async fn keep_time(self: Rc<Self>) {
        loop {
            let left = self.holds.borrow().deadline().map_or(Duration::MAX, |due| due.since(clock::now()));
            if timeout(left, self.has_stepped.notified()).await.is_err() {
                self.step(HoldInput::Tick);
            }
        }
    }

    fn step(self: &Rc<Self>, input: HoldInput) {
        let actions = self.holds.borrow_mut().step(clock::now(), input);
        for action in actions {
            spawn_local(Rc::clone(self).perform(action));
        }
        self.has_stepped.notify_waiters();
    }

    /// Reports and events keep their order, because tasks begin in order, and the loop's queue is fair.
    async fn perform(self: Rc<Self>, action: HoldAction) {
        match action {
            HoldAction::Run(record, work) => {
                let outcome = self.tools.run(&record, work).await;
                self.step(HoldInput::Worked(record.key(), outcome));
            }
            HoldAction::Share(node, notice) => {
                let result = match self.peers_of(&notice.resource).iter().find(|peer| peer.name == node) {
                    Some(peer) => self.notify(peer, &notice).await,
                    None => Err(format!("{node} is not in the configuration")),
                };
                self.step(HoldInput::Shared { resource: notice.resource, id: notice.id, result });
            }
            HoldAction::Announce(notice) => {
                for peer in self.peers_of(&notice.resource) {
                    let (this, notice) = (Rc::clone(&self), notice.clone());
                    spawn_local(async move {
                        let _turn = this.announcements.acquire().await;
                        this.notify(&peer, &notice).await
                    });
                }
            }
            HoldAction::Reply(call, result) => {
                if let Some(reply) = self.replies.borrow_mut().remove(&call) {
                    let _ = reply.send(result.map_or_else(|why| failure(&why), |()| List::new()));
                }
            }
            HoldAction::Report(resource, report) => {
                let _ = self.to_loop.send(LoopEvent::Input(Input::Clients(resource, report))).await;
            }
            HoldAction::Event(resource, event) => {
                let _ = self.to_loop.send(LoopEvent::Event(Some(resource), Box::new(event))).await;
            }
        }
    }

    fn peers_of(&self, resource: &str) -> Vec<Peer> {
        self.peers.borrow().get(resource).cloned().unwrap_or_default()
    }

    async fn notify(&self, peer: &Peer, notice: &Notice) -> Result<(), String> {
        let message = with_json(call::op(call::CLIENT_HOLD), notice);
        let reply = Box::pin(peer.call(&self.tools.resolver, "hastmon", &message, NOTICE_TIMEOUT)).await;
        reply.and_then(checked).map(drop).map_err(|error| error.to_string())
    }
}
