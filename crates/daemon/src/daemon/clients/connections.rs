//! Sends the connections of this node's floating addresses to the standbys, and wakes those of the previous holder when
//! an address arrives here. The lists are kept only in memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Resource, Route};
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::call::{self, json_of, with_json};
use hastmon_host::cluster::peer::Peer;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, realtime, thread};
use hastmon_host::route::{local, reach};
use hastmon_parts::address::connections::{self, ConnectionList, Tracked, entry_len};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{Mutex, Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::daemon::LoopEvent;

/// The most connections that a node tracks. Their list takes 400 kB with IPv4 and 1 MB with IPv6.
const MAX_CONNECTIONS: usize = 50_000;
/// The same without a secret, where a call must fit into one network message.
const MAX_WITHOUT_SECRET: usize = 2_000;
/// The shortest time between two listings. A younger connection may be missed.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a listing is at least this multiple of its processor time, so listings take 0.5 % at most.
const PAUSE_PER_COST: u32 = 200;
/// An unchanged list is sent again after this time, because the standby may have restarted.
const REFRESH: Duration = Duration::from_secs(5);
/// A slow standby delays the next list for the others by this much at most, for each of connecting and sending.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pauses before the rounds of tickles. Packets may be lost, a client may learn the address's new host late, and
/// Linux answers only once in 500 ms.
const WAKE_PAUSES_MS: [u64; 5] = [0, 600, 1000, 2000, 8000];

type Lists = BTreeMap<IpAddr, ConnectionList>;

/// An address that moves with a resource.
#[derive(Clone, Debug)]
struct Moving {
    address: IpAddr,
    /// The route and the service's ports, if the address has no `address` line.
    route: Option<(Route, Vec<u16>)>,
}

impl Moving {
    fn all(of: &Supervisor) -> Vec<Self> {
        let mut all: Vec<_> =
            of.settings().exec.floating_addresses().map(|address| Self { address, route: None }).collect();
        for entrance in of.entrances() {
            if let Some(address) = entrance.route.address().filter(|ip| all.iter().all(|known| known.address != *ip)) {
                let ports = reach::service_ports(of.settings(), &entrance);
                all.push(Self { address, route: Some((entrance.route, ports)) });
            }
        }
        all
    }

    /// Lists the interfaces, so it must run in a thread.
    fn locate(self) -> Tracked {
        let address = self.address;
        let Some((route, ports)) = self.route else {
            return Tracked { address, local: vec![address], ports: Vec::new() };
        };
        let mut local = local::arrivals(&route, None);
        local.retain(|ip| ip.is_ipv4() == address.is_ipv4());
        Tracked { address, local, ports }
    }
}

/// The floating addresses on this node, and the standbys for each.
#[derive(Debug)]
pub(in crate::daemon) struct Served {
    addresses: Vec<Moving>,
    standbys: Vec<(Peer, Vec<IpAddr>)>,
    limit: usize,
}

impl Served {
    pub(in crate::daemon) fn of(daemon: &Daemon) -> Self {
        let served = || daemon.resources().iter().filter(|of| of.serves_clients() && !Moving::all(of).is_empty());
        let standby = |peer: Peer| {
            let shared = served().filter(|of| of.standbys().any(|node| node == peer.name));
            let addresses: Vec<_> = shared.flat_map(Moving::all).map(|it| it.address).collect();
            (!addresses.is_empty()).then_some((peer, addresses))
        };
        let peers = Peer::all(daemon.config(), daemon.resources().iter().map(|of| of.settings()));
        Self {
            addresses: served().flat_map(Moving::all).collect(),
            standbys: peers.into_iter().filter_map(standby).collect(),
            limit: if served().all(|of| of.settings().key.is_some()) { MAX_CONNECTIONS } else { MAX_WITHOUT_SECRET },
        }
    }
}

#[derive(Default)]
pub(super) struct Connections {
    /// The latest list from the holder of each address.
    received: RefCell<Lists>,
    /// The connections that are being woken. They are passed on, in case of a second failover.
    waking: RefCell<Lists>,
    /// Only one thread sends tickles, however many addresses arrive at once.
    sender: Mutex<()>,
    has_address: Notify,
}

impl Connections {
    pub(super) fn start(to_loop: mpsc::Sender<LoopEvent>, resolver: Resolver) -> Rc<Self> {
        let connections = Rc::<Self>::default();
        if cfg!(target_os = "linux") {
            spawn_local(Rc::clone(&connections).track(to_loop, resolver));
        }
        connections
    }

    /// Stores the lists for the addresses of these resources, and returns the reply.
    pub(super) fn on_call<'a>(&self, shared: impl Iterator<Item = &'a Resource>, message: &List) -> List {
        let lists = decode(message);
        for address in
            shared.flat_map(|of| of.exec.floating_addresses().chain(of.routes.iter().filter_map(Route::address)))
        {
            let list = lists.get(&address).filter(|list| list.len() <= MAX_CONNECTIONS * entry_len(address));
            let Some(list) = list else { continue };
            log::debug!("the primary has {} connections of {address}", list.len() / entry_len(address));
            self.received.borrow_mut().insert(address, list.to_vec());
        }
        List::new()
    }

    /// Wakes the previous holder's clients, and begins to track this node's.
    pub(super) fn wake(self: &Rc<Self>, of: &Supervisor) {
        for moving in Moving::all(of) {
            let (resource, address) = (of.settings(), moving.address);
            self.has_address.notify_one();
            if let Some(list) = self.received.borrow_mut().remove(&address).filter(|list| !list.is_empty()) {
                let count = list.len() / entry_len(address);
                log::info!("[{}] resetting {count} connections of the previous holder of {address}", resource.name);
                self.waking.borrow_mut().insert(address, list.clone());
                spawn_local(Rc::clone(self).tickle(moving, list));
            }
        }
    }

    async fn tickle(self: Rc<Self>, moving: Moving, list: ConnectionList) {
        let address = moving.address;
        for pause in WAKE_PAUSES_MS {
            sleep(Duration::from_millis(pause)).await;
            let (_turn, list, moving) = (self.sender.lock().await, list.clone(), moving.clone());
            let send = move || {
                realtime::leave();
                moving.locate().local.into_iter().try_for_each(|local| connections::wake(local, &list))
            };
            if let Err(error) = thread::run("tickle", send).await.unwrap_or_else(Err) {
                // The address may have moved on.
                if error.kind() != ErrorKind::AddrNotAvailable {
                    log::warn!("cannot reset the old connections of {address}, so their clients may hang: {error}");
                }
                break;
            }
        }
        self.waking.borrow_mut().retain(|of, newest| *of != address || *newest != list);
    }

    /// Runs until the daemon exits, and sleeps while this node has no address.
    async fn track(self: Rc<Self>, to_loop: mpsc::Sender<LoopEvent>, resolver: Resolver) -> Option<()> {
        let (mut sent, mut has_warned) = (BTreeMap::new(), false);
        loop {
            let (request, served) = oneshot::channel();
            to_loop.send(LoopEvent::ListServed(request)).await.ok()?;
            let Served { addresses, standbys, limit } = served.await.ok()?;
            if addresses.is_empty() {
                self.has_address.notified().await;
                continue;
            }
            let counters = connections::counters();
            let scan = move || {
                realtime::leave();
                let tracked: Vec<_> = addresses.into_iter().map(Moving::locate).collect();
                let found = connections::list(&tracked, limit)?;
                Ok((found, Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()))
            };
            let (problem, cost) = match thread::run("connections", scan).await.unwrap_or_else(Err) {
                Ok(((mut lists, count), cost)) => {
                    self.add_waking(&mut lists, limit.saturating_sub(count));
                    sent = send(&resolver, standbys, &lists, sent).await;
                    ((count > limit).then(|| format!("only {limit} of {count} connections are tracked")), cost)
                }
                Err(error) => (Some(format!("cannot list the connections: {error}")), Duration::ZERO),
            };
            if let (false, Some(problem)) = (std::mem::replace(&mut has_warned, problem.is_some()), problem) {
                log::warn!("{problem}; clients without TCP keepalives may hang after a failover");
            }
            let due = clock::now() + REFRESH;
            sleep(INTERVAL.max(cost * PAUSE_PER_COST)).await;
            // A listing walks the kernel's whole table. A failed call or a returning standby changes the counters too.
            while counters.is_some()
                && clock::now() < due
                && self.waking.borrow().is_empty()
                && counters == connections::counters()
            {
                sleep(INTERVAL).await;
            }
        }
    }

    fn add_waking(&self, lists: &mut Lists, mut room: usize) {
        for (address, old) in self.waking.borrow().iter() {
            let Some(list) = lists.get_mut(address) else { continue };
            let count = room.min(old.len() / entry_len(*address));
            list.extend_from_slice(old.get(..count * entry_len(*address)).unwrap_or_default());
            room -= count;
        }
    }
}

/// The last message for each standby that has been sent connections, and when it must be repeated.
type Sent = BTreeMap<String, (List, Instant)>;

/// Sends each standby its lists, unless it has them. Nothing is sent while there are no connections.
async fn send(resolver: &Resolver, standbys: Vec<(Peer, Vec<IpAddr>)>, lists: &Lists, mut sent: Sent) -> Sent {
    let mut calls = JoinSet::new();
    for (peer, addresses) in standbys {
        let shared: Vec<_> = addresses.iter().filter_map(|address| lists.get_key_value(address)).collect();
        let (is_empty, last) = (shared.iter().all(|(_, list)| list.is_empty()), sent.remove(&peer.name));
        if is_empty && last.is_none() {
            continue;
        }
        let (message, resolver) = (encode(&shared), resolver.clone());
        calls.spawn_local(Box::pin(async move {
            if let Some(last) = last.filter(|(last, due)| *last == message && clock::now() < *due) {
                return Some((peer.name, last));
            }
            let reply = peer.call(&resolver, "hastmon", &message, CALL_TIMEOUT).await;
            (reply.is_ok() && !is_empty).then(|| (peer.name, (message, clock::now() + REFRESH)))
        }));
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// The call has each address with the length of its list, and all lists in one field.
fn encode(lists: &[(&IpAddr, &ConnectionList)]) -> List {
    let (index, bytes): (Vec<_>, Vec<&[u8]>) =
        lists.iter().map(|(of, list)| ((of, list.len()), list.as_slice())).unzip();
    let (message, bytes) = (with_json(call::op(call::CONNECTIONS), &index), bytes.concat());
    if bytes.is_empty() { message } else { message.with_u8s("lists", &bytes) }
}

fn decode(message: &List) -> BTreeMap<IpAddr, &[u8]> {
    let mut rest = message.u8s("lists").unwrap_or_default();
    let index: Vec<(IpAddr, usize)> = json_of(message).unwrap_or_default();
    index.into_iter().map_while(|(address, length)| Some((address, rest.split_off(..length)?))).collect()
}
