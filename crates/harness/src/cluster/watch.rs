//! Watches for an address, a writable Redis, a container or the service of job on two hosts, and for stalls of the
//! test's own clock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::cluster::faults::servers;
use crate::cluster::machine::Machine;
use crate::cluster::protocols::Redis;
use crate::cluster::report::Check;
use crate::cluster::site::{RESOURCES, SHARED, Site, has_address};
use crate::cluster::{job, stack};
use crate::time::now_ns;
use crate::waiting::{Repeater, now};

const ADDRESS_INTERVAL: Duration = Duration::from_millis(50);
const REDIS_INTERVAL: Duration = Duration::from_millis(400);
const REDIS_TIMEOUT: Duration = Duration::from_millis(200);
const CONTAINER_INTERVAL: Duration = Duration::from_millis(200);
const JOB_INTERVAL: Duration = Duration::from_millis(100);

/// A moment at which two hosts had the same resource, or at which a file was damaged.
pub struct Sighting {
    pub at: Duration,
    pub check: Check,
    pub what: String,
    /// One of the hosts was frozen until shortly before.
    pub is_excused: bool,
}

#[derive(Default)]
pub struct Seen {
    pub sightings: Vec<Sighting>,
    /// The longest time by which a thread of the test woke late. If it is long, the whole machine stood still.
    pub stall: Duration,
}

#[derive(Default)]
pub struct Watch {
    seen: Arc<Mutex<Seen>>,
    threads: Vec<Repeater>,
}

impl Watch {
    pub fn start(site: &Arc<Site>) -> Self {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let (for_addresses, for_redis) = ((Arc::clone(site), Arc::clone(&seen)), (Arc::clone(site), Arc::clone(&seen)));
        let mut previous = now();
        let addresses = Repeater::start(ADDRESS_INTERVAL, move || {
            let (site, seen) = &for_addresses;
            let sightings = addresses_on_two(site);
            let late = (now() - previous).saturating_sub(ADDRESS_INTERVAL);
            previous = now();
            let mut seen = seen.lock().unwrap();
            seen.sightings.extend(sightings);
            seen.stall = seen.stall.max(late);
        });
        let redis = Repeater::start(REDIS_INTERVAL, move || {
            let (site, seen) = &for_redis;
            let accepts =
                |node: &Machine| Redis::on(node, REDIS_TIMEOUT).and_then(|mut redis| redis.call("SET probe x")).is_ok();
            let writable: Vec<_> = site.nodes().filter(|node| node.is_running() && accepts(node)).collect();
            let sighting = confirm(Check::TwoRedis, "a writable Redis", &writable, accepts);
            seen.lock().unwrap().sightings.extend(sighting);
        });
        let mut threads = vec![addresses, redis];
        let is_installed = |file| site.nodes().any(|node| node.path(file).exists());
        if is_installed(stack::PROGRAM) {
            threads.push(watch_containers(Arc::clone(site), Arc::clone(&seen)));
        }
        if is_installed(job::SCRIPT) {
            threads.push(watch_job(Arc::clone(site), Arc::clone(&seen)));
        }
        Self { seen, threads }
    }

    pub fn stop(&mut self) {
        self.threads.clear();
    }

    pub fn add(&self, check: Check, what: String) {
        self.seen.lock().unwrap().sightings.push(Sighting { at: now(), check, what, is_excused: false });
    }

    pub fn has_seen(&self, check: Check) -> bool {
        self.seen.lock().unwrap().sightings.iter().any(|sighting| sighting.check == check && !sighting.is_excused)
    }

    /// Removes the sightings of a resource's address so far, because an operator has forced a second primary.
    pub fn excuse_address(&self, resource: &str) {
        self.seen.lock().unwrap().sightings.retain(|sighting| !sighting.what.starts_with(&address_of(resource)));
    }

    /// Everything since the previous call.
    pub fn take(&self) -> Seen {
        std::mem::take(&mut self.seen.lock().unwrap())
    }
}

fn watch_containers(site: Arc<Site>, seen: Arc<Mutex<Seen>>) -> Repeater {
    Repeater::start(CONTAINER_INTERVAL, move || {
        let runs = |node: &Machine| !servers(node, "stack").is_empty();
        let holders: Vec<_> = site.nodes().filter(|node| node.is_running() && runs(node)).collect();
        let sighting = confirm(Check::TwoContainers, "the container", &holders, runs);
        seen.lock().unwrap().sightings.extend(sighting);
    })
}

/// The event logs also show an overlap that began and ended between two looks.
fn watch_job(site: Arc<Site>, seen: Arc<Mutex<Seen>>) -> Repeater {
    let mut ended = 0;
    Repeater::start(JOB_INTERVAL, move || {
        job::record_power_losses(&site);
        // The logs are read in turn, so a later event could be seen without an earlier one of another host.
        let until_ns = now_ns() - u64::try_from(JOB_INTERVAL.as_nanos()).unwrap();
        for overlap in job::overlaps(&site, until_ns).iter().skip(ended) {
            let hosts: Vec<_> = overlap.nodes.iter().map(|name| site.machine(name)).collect();
            let sighting = confirm(Check::TwoJobs, "the service of job", &hosts, |_| true);
            seen.lock().unwrap().sightings.extend(sighting);
            ended += usize::from(overlap.until_ns.is_some());
        }
    })
}

fn address_of(resource: &str) -> String {
    format!("the address of {resource}")
}

fn addresses_on_two(site: &Site) -> Vec<Sighting> {
    let routes: Vec<_> = site.nodes().filter(|node| node.is_running()).map(|node| (node, node.routes())).collect();
    let on_two = |resource| {
        let holders = routes.iter().filter(|(_, routes)| has_address(routes, resource));
        let holders: Vec<_> = holders.map(|(node, _)| *node).collect();
        let what = address_of(resource);
        confirm(Check::TwoAddresses, &what, &holders, |node| has_address(&node.routes(), resource))
    };
    RESOURCES.into_iter().filter(|resource| *resource != SHARED).filter_map(on_two).collect()
}

/// Two hosts count only if the first still has the resource after the second was seen.
fn confirm(check: Check, what: &str, holders: &[&Machine], has: impl Fn(&Machine) -> bool) -> Option<Sighting> {
    let [first, second, ..] = holders else { return None };
    (has(first) && first.is_running() && second.is_running()).then(|| Sighting {
        at: now(),
        check,
        what: format!("{what} on {} and {}", first.name, second.name),
        is_excused: first.has_just_thawed() || second.has_just_thawed(),
    })
}
