//! Sends the last runs of persistent timers to the other nodes, so that the next primary neither repeats nor skips a job.
//! Witnesses store them too, for a standby that returns after the primary was lost.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{failure, json_of, op, with_json};
use hastmon_core::node::Daemon;
use hastmon_core::types::Role;
use hastmon_host::cluster::incoming::{Call, Caller};
use hastmon_host::cluster::peer::Peer;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use hastmon_part::service_manager::has_systemd;
use hastmon_services::unit::timers::{LastRuns, merge, update_stamps, watch_stamps};
use hastmon_sys::files::{Replace, replace_file};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

use crate::ipc::watched;

/// The call that carries a resource's name and its [`LastRuns`]. The reply has those of the receiver.
pub(super) const OP: &str = "timers";
/// The file in the state directory.
const FILE: &str = "timers.json";
/// The time limit of a call, and the pause before a failed one is repeated. It is shorter than the usual failover.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Holds at least one event of inotify, with the longest file name.
const EVENT_BYTES: usize = 512;

/// The last runs by resource.
type Known = BTreeMap<String, LastRuns>;

/// The state that the main loop shares with the tasks.
#[derive(Default)]
pub(super) struct Timers {
    /// Pairs of a resource and a unit that may run here.
    units: RefCell<Vec<(String, String)>>,
    /// The resources that may have timers, each with the nodes to call.
    peers: RefCell<BTreeMap<String, Vec<Peer>>>,
    known: RefCell<Known>,
    /// The runs that have reached a node or are on their way, by resource and node.
    sent: RefCell<BTreeMap<(String, String), LastRuns>>,
    changed: Notify,
    has_task: Cell<bool>,
}

impl Timers {
    /// Call this at the start and after each reload.
    pub(super) fn configure(self: &Rc<Self>, daemon: &Daemon, resolver: &Resolver) {
        let (mut units, mut peers) = (Vec::new(), BTreeMap::new());
        // A shared witness does not know the parts, and only answers.
        for resource in daemon.resources().iter().filter(|of| of.settings().is_vote_only) {
            peers.insert(resource.settings().name.clone(), Vec::new());
        }
        for (name, unit) in daemon.guarded_units(clock::now()).units {
            let Some(resource) = daemon.resource(&name) else { continue };
            peers.insert(name.clone(), Peer::all(daemon.config(), [resource.settings()]));
            if resource.settings().role_on_start != Role::Witness && has_systemd() {
                units.push((name, unit));
            }
        }
        if !peers.is_empty() && !self.has_task.replace(true) {
            spawn_local(Rc::clone(self).run(Path::new(&daemon.config().statedir).join(FILE), resolver.clone()));
        }
        self.known.borrow_mut().retain(|name, _| peers.contains_key(name));
        self.sent.borrow_mut().clear();
        self.units.replace(units);
        self.peers.replace(peers);
        self.changed.notify_one();
    }

    /// Handles an [`OP`].
    pub(super) fn on_call(&self, daemon: &Daemon, call: Call) {
        let is_allowed = |name: &str| match (&call.caller, daemon.resource(name)) {
            (Caller::Remote(from), Some(of)) if self.peers.borrow().contains_key(name) => {
                of.settings().nodes.contains(&from.node) && (from.resource == name || of.settings().key.is_none())
            }
            _ => false,
        };
        let reply = match json_of::<(String, LastRuns)>(&call.message) {
            Ok((name, runs)) if is_allowed(&name) => with_json(op(OP), &self.learn(&name, runs)),
            _ => failure("this node shares no such resource with the sender"),
        };
        // The sender repeats a call without a reply.
        let _ = call.reply.send(reply);
    }

    /// Adds runs of a resource, and returns all that are known.
    fn learn(&self, resource: &str, news: LastRuns) -> LastRuns {
        if !self.peers.borrow().contains_key(resource) {
            return LastRuns::new();
        }
        let mut known = self.known.borrow_mut();
        let runs = known.entry(resource.to_owned()).or_default();
        let before = runs.clone();
        merge(runs, news, clock::unix_time_s());
        if *runs != before {
            self.changed.notify_one();
        }
        runs.clone()
    }

    async fn run(self: Rc<Self>, path: PathBuf, resolver: Resolver) {
        let (file, mut watch) = (path.clone(), None);
        // The stamps and the other nodes replace a damaged file.
        let read =
            move || serde_json::from_slice::<Known>(&std::fs::read(file).unwrap_or_default()).unwrap_or_default();
        let mut saved = thread::run(OP, read).await.unwrap_or_default();
        for (resource, runs) in &saved {
            self.learn(resource, runs.clone());
        }
        loop {
            let units = self.units.borrow().clone();
            if watch.is_none() && !units.is_empty() {
                let opened = thread::run(OP, watch_stamps).await.unwrap_or_default();
                watch = opened.and_then(|descriptor| watched(descriptor, Interest::READABLE).ok());
            }
            let known = self.known.borrow().clone();
            for (resource, runs) in thread::run(OP, move || update_stamps(&units, &known)).await.unwrap_or_default() {
                self.learn(&resource, runs);
            }
            self.send_news(&resolver);
            let known = self.known.borrow().clone();
            let has_timers = !known.is_empty();
            if known != saved && save(path.clone(), &known).await {
                saved = known;
            }
            tokio::select! {
                () = self.changed.notified() => {}
                Some(()) = next_change(watch.as_ref()) => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if has_timers => {}
            }
        }
    }

    /// Each node is called by a task of its own, so that a silent one delays no other.
    fn send_news(self: &Rc<Self>, resolver: &Resolver) {
        let (known, peers, mut sent) = (self.known.borrow(), self.peers.borrow(), self.sent.borrow_mut());
        for (resource, runs) in known.iter() {
            for peer in peers.get(resource).into_iter().flatten() {
                if sent.insert((resource.clone(), peer.name.clone()), runs.clone()).as_ref() != Some(runs) {
                    spawn_local(Rc::clone(self).send(resource.clone(), runs.clone(), peer.clone(), resolver.clone()));
                }
            }
        }
    }

    async fn send(self: Rc<Self>, resource: String, runs: LastRuns, peer: Peer, resolver: Resolver) {
        let reply = peer.call(&resolver, OP, &with_json(op(OP), &(&resource, runs)), RETRY_INTERVAL).await;
        match reply.and_then(|reply| json_of::<LastRuns>(&reply)) {
            Ok(theirs) => drop(self.learn(&resource, theirs)),
            Err(_) => drop(self.sent.borrow_mut().remove(&(resource, peer.name))),
        }
    }
}

/// Returns whether the file was written.
async fn save(path: PathBuf, known: &Known) -> bool {
    let text = serde_json::to_string(known).unwrap_or_default();
    matches!(thread::run(OP, move || replace_file(&path, text, Replace::DURABLE)).await, Ok(Ok(())))
}

/// Waits until a stamp has changed. Returns `None` if stamps cannot be watched.
async fn next_change(watch: Option<&AsyncFd<OwnedFd>>) -> Option<()> {
    let mut events = [0_u8; EVENT_BYTES];
    let read = |descriptor: &OwnedFd| rustix::io::read(descriptor, &mut events).map_err(std::io::Error::from);
    watch?.async_io(Interest::READABLE, read).await.ok().map(drop)
}
