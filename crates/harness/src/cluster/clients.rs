//! Clients that use the services all the time, and remember each acknowledged request. They know nothing about
//! hastmon.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::cluster::protocols::{Postgresql, Redis, client_database, get_page, reach, tcp};
use crate::cluster::settings::Settings;
use crate::cluster::shop::Mariadb;
use crate::cluster::site::{CLIENT_HOST, Site, address};
use crate::cluster::{stack, wiki};
use crate::time::pause;
use crate::waiting::{Repeater, now};

pub const TABLE: &str = "CREATE TABLE written (id bigint PRIMARY KEY)";
pub const PGBOUNCER_PORT: u16 = 6432;
/// The pause between two requests to a floating address, and so the resolution of the outages.
const INTERVAL: Duration = Duration::from_millis(200);
/// The pause of a client on a database host.
const LOCAL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause of a client that stays with one server, and so the resolution of the benchmarks.
const DIRECT_INTERVAL: Duration = Duration::from_millis(25);
/// Longer than any takeover, so that a late acknowledgement is seen.
pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the clients wait for an answer before they connect again. A commit also waits for a standby.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(1);

/// An acknowledged request.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    pub number: u64,
    pub sent: Duration,
    pub acked: Duration,
    origin: Option<Origin>,
}

impl Ack {
    pub fn is_from(&self, node: &str) -> bool {
        self.origin.is_some_and(|origin| node.starts_with(origin.host))
    }

    /// The node that has acknowledged a row of db.
    pub fn server(&self) -> &'static str {
        ["a", "b", "c"].into_iter().find(|node| self.is_from(node)).unwrap()
    }

    pub fn timeline(&self) -> Option<u32> {
        self.origin.map(|origin| origin.timeline)
    }
}

/// The PostgreSQL server that has acknowledged a row.
#[derive(Clone, Copy, Debug)]
struct Origin {
    timeline: u32,
    host: char,
}

/// Acknowledged requests, in the order of their answers.
#[derive(Clone, Default)]
pub struct Acks(Arc<Mutex<Vec<Ack>>>);

impl Acks {
    fn add(&self, ack: Ack) {
        self.0.lock().unwrap().push(ack);
    }

    pub fn all(&self) -> Vec<Ack> {
        self.0.lock().unwrap().clone()
    }

    pub fn first(&self) -> Option<Ack> {
        self.0.lock().unwrap().first().copied()
    }

    pub fn last(&self) -> Option<Ack> {
        self.0.lock().unwrap().last().copied()
    }

    pub fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    /// A copy without the first `skipped` requests.
    pub fn after(&self, skipped: usize) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().unwrap()[skipped..].to_vec())))
    }

    pub fn lowest_number(&self) -> u64 {
        self.0.lock().unwrap().iter().map(|ack| ack.number).min().unwrap()
    }

    /// The longest time between two answers that ended after `since`.
    pub fn longest_gap(&self, since: Duration) -> Duration {
        let acks = self.0.lock().unwrap();
        let recent = acks.windows(2).rev().take_while(|pair| pair[1].acked > since);
        recent.map(|pair| pair[1].acked.saturating_sub(pair[0].acked)).max().unwrap_or_default()
    }

    /// Removes the requests whose loss an operator has accepted.
    pub fn give_up(&self, is_accepted: impl Fn(&Ack) -> bool) {
        self.0.lock().unwrap().retain(|ack| !is_accepted(ack));
    }

    /// Removes and returns the requests that were acknowledged before `until`, and whose numbers are not `stored`.
    pub fn take_missing(&self, stored: &[String], until: Duration) -> Vec<Ack> {
        let stored: BTreeSet<u64> = stored.iter().map(|number| number.parse().unwrap()).collect();
        self.0.lock().unwrap().extract_if(.., |ack| ack.acked < until && !stored.contains(&ack.number)).collect()
    }

    /// Describes two rows that prove two primaries: one was sent after another server had acknowledged the other, on
    /// the same timeline or a later one.
    pub fn two_primaries(&self) -> Option<String> {
        let mut firsts = BTreeMap::new();
        for ack in self.0.lock().unwrap().iter() {
            let Origin { timeline, host } = ack.origin?;
            firsts.entry(timeline).or_insert((host, ack.acked));
            for (later, (other, since)) in firsts.range(timeline..) {
                let is_proof = if *later == timeline { *other != host } else { *since < ack.sent };
                if is_proof {
                    return Some(format!("{host} acknowledged on timeline {timeline} after {other} had on {later}"));
                }
            }
        }
        None
    }
}

/// Keeps the clients of db and shop from writing, for example so that the copies can be compared.
#[derive(Clone, Default)]
pub struct Brake(Arc<AtomicBool>);

impl Brake {
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn guard<C>(&self, request: Request<C>) -> impl Fn(&mut C, u64) -> io::Result<Option<Origin>> + Send + use<C> {
        let brake = self.clone();
        move |session, number| {
            if brake.is_on() { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { request(session, number) }
        }
    }

    /// A statement that has been sent may still commit during `work`.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.store(true, Ordering::Relaxed);
        let result = work();
        self.0.store(false, Ordering::Relaxed);
        result
    }
}

#[derive(Default)]
pub struct Clients {
    /// The requests to the floating address of each resource.
    served: BTreeMap<&'static str, Acks>,
    /// The rows of all clients of db.
    pub rows: Acks,
    /// The rows of all clients of shop.
    pub orders: Acks,
    pub brake: Brake,
    threads: Vec<Repeater>,
}

impl Clients {
    /// Starts a client for each floating address, and one for each database on each node, which needs no network.
    pub fn start(site: &Arc<Site>, settings: &Settings) -> Self {
        let mut clients = Self::default();
        for resource in settings.resources.iter().copied() {
            if resource == "db" && settings.has_direct_clients {
                clients.start_direct(site);
                continue;
            }
            clients.served.insert(resource, Acks::default());
            // A new thread inherits the network namespace.
            let thread = site.hosts.inside(CLIENT_HOST, || clients.remote_client(resource, settings.uses_pgbouncer));
            clients.threads.push(thread);
        }
        for node in site.nodes().map(|node| node.name) {
            if settings.has("db") && !settings.has_direct_clients {
                let site = Arc::clone(site);
                let open = move || Postgresql::on(site.machine(node), COMMIT_TIMEOUT);
                let insert = clients.brake.guard(insert_if_primary);
                clients.threads.push(client(LOCAL_INTERVAL, vec![clients.rows.clone()], open, insert));
            }
            if settings.has("shop") {
                let (site, insert) = (Arc::clone(site), clients.brake.guard(insert_order));
                let open = move || Mariadb::on(site.machine(node), COMMIT_TIMEOUT);
                clients.threads.push(client(LOCAL_INTERVAL, vec![clients.orders.clone()], open, insert));
            }
        }
        clients
    }

    /// Starts two clients for each server of db: one on its own host, and one on the clients' host.
    fn start_direct(&mut self, site: &Arc<Site>) {
        self.served.insert("db", self.rows.clone());
        for node in site.nodes().map(|node| node.name) {
            let shared = Arc::clone(site);
            let local = move || Postgresql::on(shared.machine(node), STATEMENT_TIMEOUT);
            let remote =
                move || Postgresql::open(&tcp(address(node), 5432), "postgres", client_database(), COMMIT_TIMEOUT);
            self.threads.push(direct_client(&self.rows, local));
            self.threads.push(site.hosts.inside(CLIENT_HOST, || direct_client(&self.rows, remote)));
        }
    }

    fn remote_client(&self, resource: &str, uses_pgbouncer: bool) -> Repeater {
        let (served, at) = (self.of(resource).clone(), address(resource));
        match resource {
            "db" => {
                let (server, database) = match uses_pgbouncer {
                    true => (tcp(address(CLIENT_HOST), PGBOUNCER_PORT), "app"),
                    false => (tcp(at, 5432), client_database()),
                };
                let open = move || Postgresql::open(&server, "postgres", database, COMMIT_TIMEOUT);
                client(INTERVAL, vec![served, self.rows.clone()], open, self.brake.guard(insert))
            }
            "cache" => {
                let add = |redis: &mut Redis, number| redis.call(&format!("SADD written {number}")).map(|_| None);
                client(INTERVAL, vec![served], move || Redis::open(&tcp(at, 6379), TIMEOUT), add)
            }
            "web" => client(
                INTERVAL,
                vec![served],
                move || Ok(at),
                |at, _| get_page(&tcp(*at, 8080), TIMEOUT).map(|()| None),
            ),
            "wiki" | "stack" => {
                // These services reply in the way of Redis.
                let port = if resource == "wiki" { wiki::PORT } else { stack::PORT };
                let add = |wiki: &mut Redis, number: u64| wiki.call(&number.to_string()).map(|_| None);
                client(INTERVAL, vec![served], move || Redis::open(&tcp(at, port), COMMIT_TIMEOUT), add)
            }
            "shop" => {
                let open = move || Mariadb::at(at, COMMIT_TIMEOUT);
                client(INTERVAL, vec![served, self.orders.clone()], open, self.brake.guard(insert_order))
            }
            _ => client(INTERVAL, vec![served], move || Ok(at), |at, _| reach(*at).map(|()| None)),
        }
    }

    pub fn stop(&mut self) {
        self.threads.clear();
    }

    pub fn of(&self, resource: &str) -> &Acks {
        &self.served[resource]
    }

    /// The resources that have answered no request sent after `since`.
    pub fn unserved(&self, since: Duration) -> Vec<&'static str> {
        let is_served = |resource| self.of(resource).0.lock().unwrap().last().is_some_and(|ack| ack.sent > since);
        self.served.keys().copied().filter(|resource| !is_served(resource)).collect()
    }

    /// The longest time after `since` in which one of the resources gave no answer.
    pub fn outage(&self, since: Duration) -> Duration {
        let longest = |acks: &Acks| {
            let acks = acks.0.lock().unwrap();
            let recent = acks.iter().rev().map(|ack| ack.acked).take_while(|acked| *acked > since);
            let times: Vec<Duration> = [now()].into_iter().chain(recent).chain([since]).collect();
            times.windows(2).map(|pair| pair[0].saturating_sub(pair[1])).max()
        };
        self.served.values().filter_map(longest).max().unwrap()
    }
}

type Request<C> = fn(&mut C, u64) -> io::Result<Option<Origin>>;

/// Repeats a request with a new number, and connects again after a failure.
fn client<C: Send + 'static>(
    interval: Duration,
    records: Vec<Acks>,
    open: impl Fn() -> io::Result<C> + Send + 'static,
    request: impl Fn(&mut C, u64) -> io::Result<Option<Origin>> + Send + 'static,
) -> Repeater {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let mut kept = None;
    Repeater::start(interval, move || {
        let Ok(mut connection) = kept.take().map_or_else(&open, Ok) else { return };
        let (number, sent) = (NEXT.fetch_add(1, Ordering::Relaxed), now());
        match request(&mut connection, number) {
            Ok(origin) => records.iter().for_each(|acks| acks.add(Ack { number, sent, acked: now(), origin })),
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
            Err(_) => return,
        }
        kept = Some(connection);
    })
}

fn direct_client(rows: &Acks, open: impl Fn() -> io::Result<Postgresql> + Send + 'static) -> Repeater {
    // A server that is starting forks a process for each attempt.
    let open = move || open().inspect_err(|_| pause(DIRECT_INTERVAL * 3));
    client(DIRECT_INTERVAL, vec![rows.clone()], open, insert_if_primary)
}

/// Asking first keeps the session, and the standby's log free of errors.
fn insert_if_primary(session: &mut Postgresql, number: u64) -> io::Result<Option<Origin>> {
    match session.query("SELECT pg_is_in_recovery()")? == ["f"] {
        true => insert(session, number),
        false => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
    }
}

fn insert(session: &mut Postgresql, number: u64) -> io::Result<Option<Origin>> {
    let origin = "pg_read_file('/proc/sys/kernel/hostname'), pg_walfile_name(pg_current_wal_insert_lsn())";
    let rows = session.query(&format!("INSERT INTO written VALUES ({number}) RETURNING {origin}"))?;
    let (host, file) = rows[0].split_once('|').unwrap();
    Ok(Some(Origin { timeline: u32::from_str_radix(&file[..8], 16).unwrap(), host: host.chars().next().unwrap() }))
}

fn insert_order(session: &mut Mariadb, number: u64) -> io::Result<Option<Origin>> {
    session.insert(number).map(|()| None)
}

#[test]
fn checker_finds_two_writable_servers() {
    let has_two = |rows: &[(char, u32)]| {
        let acks = Acks::default();
        for (&(host, timeline), number) in rows.iter().zip(0..) {
            let [sent, acked] = [0, 1].map(|step| Duration::from_secs(2 * number + step));
            acks.add(Ack { number, sent, acked, origin: Some(Origin { timeline, host }) });
        }
        acks.two_primaries().is_some()
    };
    assert!(!has_two(&[('a', 1), ('b', 2), ('a', 3)]));
    assert!(has_two(&[('a', 1), ('b', 2), ('a', 1)]));
    assert!(has_two(&[('a', 2), ('b', 2)]));
}
