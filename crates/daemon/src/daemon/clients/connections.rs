//! Sends the connections of this node's floating addresses to the standbys, and wakes those of the previous holder when
//! an address arrives here. The addresses of a system container count too. The lists are kept only in memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{self, json_of, with_json};
use hastmon_core::config::{Resource, Route};
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::peer::Peer;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, realtime, thread};
use hastmon_host::route::{local, reach};
use hastmon_part::address::connections::{self, ConnectionList, Tracked, entry_len};
use hastmon_services::machine::Machine;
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
/// The most addresses that are tracked for the system containers of one resource, which choose them.
const MAX_MACHINE_ADDRESSES: usize = 32;
/// A system container adds its addresses during its boot. They are awaited for this long, and at this interval.
const BOOT_TIME: Duration = Duration::from_secs(180);
const BOOT_INTERVAL: Duration = Duration::from_millis(500);
/// The field of a call that names the resource, if the lists are those of its system containers.
const MACHINES_OF: &str = "machines_of";

type Lists = BTreeMap<IpAddr, ConnectionList>;

/// An address that moves with a resource.
#[derive(Clone, Debug)]
struct Moving {
    address: IpAddr,
    /// The route and the service's ports, if the address has no `address` line.
    route: Option<(Route, Vec<u16>)>,
    /// Set if a system container has the address.
    machines: Option<Machines>,
}

/// The system containers of a resource.
#[derive(Clone, Debug)]
struct Machines {
    resource: String,
    all: Vec<Machine>,
}

impl Machines {
    fn of(resource: &Resource) -> Option<Self> {
        let all: Vec<Machine> = resource.exec.machines().filter_map(|unit| Machine::of_unit(unit)).collect();
        (!all.is_empty()).then(|| Self { resource: resource.name.clone(), all })
    }

    /// Like [`connections::list`], for all their addresses that other hosts can reach.
    fn list(&self, limit: usize) -> io::Result<(Lists, usize)> {
        let (mut lists, mut count) = (Lists::new(), 0);
        for machine in &self.all {
            let list = || {
                let families = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
                let all = families.into_iter().flat_map(connections::interface_addresses).flatten();
                let own = all.filter(|address| !address.is_loopback()).take(MAX_MACHINE_ADDRESSES);
                let tracked = own.map(|address| Tracked { address, local: vec![address], ports: Vec::new() });
                connections::list(&tracked.collect::<Vec<_>>(), limit.saturating_sub(count))
            };
            let (found, more) = machine.in_network(&self.resource, list).transpose()?.unwrap_or_default();
            lists.extend(found);
            count += more;
        }
        Ok((lists, count))
    }
}

impl Moving {
    fn all(of: &Supervisor) -> Vec<Self> {
        let mut all: Vec<_> = of
            .settings()
            .exec
            .floating_addresses()
            .map(|address| Self { address, route: None, machines: None })
            .collect();
        for entrance in of.entrances() {
            if let Some(address) = entrance.route.address().filter(|ip| all.iter().all(|known| known.address != *ip)) {
                let ports = reach::service_ports(of.settings(), &entrance);
                all.push(Self { address, route: Some((entrance.route, ports)), machines: None });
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

    /// Sends one round of tickles, so it must run in a thread.
    fn wake(self, list: &[u8]) -> io::Result<()> {
        realtime::leave();
        let Some(Machines { resource, all }) = &self.machines else {
            return self.locate().local.into_iter().try_for_each(|local| connections::wake(local, list));
        };
        let has_address = || connections::interface_addresses(self.address).concat().contains(&self.address);
        let wake = || has_address().then(|| connections::wake(self.address, list));
        let sent = all.iter().find_map(|machine| machine.in_network(resource, wake).flatten());
        sent.unwrap_or_else(|| Err(ErrorKind::AddrNotAvailable.into()))
    }
}

/// The floating addresses on this node, and the standbys for each.
#[derive(Debug)]
pub(in crate::daemon) struct Served {
    addresses: Vec<Moving>,
    standbys: Vec<(Peer, Vec<IpAddr>)>,
    /// The system containers on this node, with their standbys.
    machines: Vec<(Machines, Vec<Peer>)>,
    limit: usize,
}

impl Served {
    pub(in crate::daemon) fn of(daemon: &Daemon) -> Self {
        let has_addresses = |of: &Supervisor| of.settings().exec.has_machine() || !Moving::all(of).is_empty();
        let served = || daemon.resources().iter().filter(|of| of.serves_clients() && has_addresses(of));
        let standby = |peer: Peer| {
            let shared = served().filter(|of| of.standbys().any(|node| node == peer.name));
            let addresses: Vec<_> = shared.flat_map(Moving::all).map(|it| it.address).collect();
            (!addresses.is_empty()).then_some((peer, addresses))
        };
        let peers = Peer::all(daemon.config(), daemon.resources().iter().map(|of| of.settings()));
        let with_standbys = |of: &Supervisor| {
            let standbys = peers.iter().filter(|peer| of.standbys().any(|node| node == peer.name));
            Some((Machines::of(of.settings())?, standbys.cloned().collect()))
        };
        Self {
            machines: served().filter_map(with_standbys).collect(),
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
    /// The latest lists of each resource's system containers. This node's own serve after a restart in place.
    of_machines: RefCell<BTreeMap<String, Lists>>,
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
    pub(super) fn on_call<'a>(&self, mut shared: impl Iterator<Item = &'a Resource>, message: &List) -> List {
        let mut lists = decode(message);
        lists.retain(|address, list| list.len() <= MAX_CONNECTIONS * entry_len(*address));
        if let Some(name) = message.str(MACHINES_OF) {
            if shared.any(|of| of.name == name && of.exec.has_machine()) {
                let lists = lists.into_iter().take(MAX_MACHINE_ADDRESSES).map(|(of, list)| (of, list.to_vec()));
                self.of_machines.borrow_mut().insert(name.to_owned(), lists.collect());
            }
            return List::new();
        }
        for address in
            shared.flat_map(|of| of.exec.floating_addresses().chain(of.routes.iter().filter_map(Route::address)))
        {
            let Some(list) = lists.get(&address) else { continue };
            log::debug!("the primary has {} connections of {address}", list.len() / entry_len(address));
            self.received.borrow_mut().insert(address, list.to_vec());
        }
        List::new()
    }

    /// Wakes the previous holder's clients, and begins to track this node's.
    pub(super) fn wake(self: &Rc<Self>, of: &Supervisor) {
        let resource = of.settings();
        self.has_address.notify_one();
        let received = |moving: Moving| self.received.borrow_mut().remove(&moving.address).map(|list| (moving, list));
        let floating = Moving::all(of).into_iter().filter_map(received);
        let inside = self.of_machines.borrow_mut().remove(&resource.name).unwrap_or_default().into_iter();
        let inside =
            inside.map(|(address, list)| (Moving { address, route: None, machines: Machines::of(resource) }, list));
        for (moving, list) in floating.chain(inside).filter(|(_, list)| !list.is_empty()) {
            let (address, count) = (moving.address, list.len() / entry_len(moving.address));
            log::info!("[{}] resetting {count} connections of the previous holder of {address}", resource.name);
            self.waking.borrow_mut().insert(address, list.clone());
            spawn_local(Rc::clone(self).tickle(moving, list));
        }
    }

    async fn tickle(self: Rc<Self>, moving: Moving, list: ConnectionList) {
        let address = moving.address;
        let until = clock::now() + BOOT_TIME;
        while moving.machines.is_some() && clock::now() < until {
            let moving = moving.clone();
            if let Ok(Ok(())) = thread::run("tickle", move || moving.wake(&[])).await {
                break;
            }
            sleep(BOOT_INTERVAL).await;
        }
        for pause in WAKE_PAUSES_MS {
            sleep(Duration::from_millis(pause)).await;
            let (_turn, list, moving) = (self.sender.lock().await, list.clone(), moving.clone());
            if let Err(error) = thread::run("tickle", move || moving.wake(&list)).await.unwrap_or_else(Err) {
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
            let Served { addresses, standbys, machines, limit } = served.await.ok()?;
            if addresses.is_empty() && machines.is_empty() {
                self.has_address.notified().await;
                continue;
            }
            // The host's counters leave out the connections of system containers.
            let counters = if machines.is_empty() { connections::counters() } else { None };
            let (mut problem, mut cost) = (None, Duration::ZERO);
            if !addresses.is_empty() {
                let list =
                    move || connections::list(&addresses.into_iter().map(Moving::locate).collect::<Vec<_>>(), limit);
                if let Some(lists) = self.scan(Box::new(list), limit, (&mut problem, &mut cost)).await {
                    send(&resolver, standbys, (None, &lists), sent.entry(None).or_default()).await;
                }
            }
            for (machines, standbys) in machines {
                let name = machines.resource.clone();
                let found = self.scan(Box::new(move || machines.list(limit)), limit, (&mut problem, &mut cost)).await;
                // A container without addresses is booting or has died, and its earlier clients may still wait.
                let Some(lists) = found.filter(|lists| !lists.is_empty()) else { continue };
                let standbys = standbys.into_iter().map(|peer| (peer, lists.keys().copied().collect())).collect();
                send(&resolver, standbys, (Some(&name), &lists), sent.entry(Some(name.clone())).or_default()).await;
                self.of_machines.borrow_mut().insert(name, lists);
            }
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

    /// Makes a listing in a thread. Notes its `problem`, and adds its processor time to `cost`.
    async fn scan(
        &self,
        list: Box<dyn FnOnce() -> io::Result<(Lists, usize)> + Send>,
        limit: usize,
        (problem, cost): (&mut Option<String>, &mut Duration),
    ) -> Option<Lists> {
        let scan = move || {
            realtime::leave();
            Ok((list()?, Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()))
        };
        let found = thread::run("connections", scan).await.unwrap_or_else(Err);
        let ((mut lists, count), took) =
            found.inspect_err(|error| *problem = Some(format!("cannot list the connections: {error}"))).ok()?;
        if count > limit {
            *problem = Some(format!("only {limit} of {count} connections are tracked"));
        }
        *cost += took;
        self.add_waking(&mut lists, limit.saturating_sub(count));
        Some(lists)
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
async fn send(
    resolver: &Resolver,
    standbys: Vec<(Peer, Vec<IpAddr>)>,
    (machines_of, lists): (Option<&str>, &Lists),
    sent: &mut Sent,
) {
    let mut calls = JoinSet::new();
    for (peer, addresses) in standbys {
        let shared: Vec<_> = addresses.iter().filter_map(|address| lists.get_key_value(address)).collect();
        let (is_empty, last) = (shared.iter().all(|(_, list)| list.is_empty()), sent.remove(&peer.name));
        if is_empty && last.is_none() {
            continue;
        }
        let (mut message, resolver) = (encode(&shared), resolver.clone());
        if let Some(resource) = machines_of {
            message = message.with_str(MACHINES_OF, resource);
        }
        calls.spawn_local(Box::pin(async move {
            if let Some(last) = last.filter(|(last, due)| *last == message && clock::now() < *due) {
                return Some((peer.name, last));
            }
            let reply = peer.call(&resolver, "hastmon", &message, CALL_TIMEOUT).await;
            (reply.is_ok() && !is_empty).then(|| (peer.name, (message, clock::now() + REFRESH)))
        }));
    }
    *sent = calls.join_all().await.into_iter().flatten().collect();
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
