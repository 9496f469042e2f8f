//! Measures the processor time and memory of whole database hosts with few clients or none: the server, and everything
//! that manages it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::cluster::host_memory_kb;
use crate::figure::{Figure, ManyOptions, Measurement, Peer};
use crate::idle::SETTLE_TIME;
use crate::postgresql::{HASTMON, Manager, PATRONI, create, sql};
use crate::redis;
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::DatabaseDisk;
use hastmon_harness::hosts::Hosts;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for};
use hastmon_harness::waiting::now;

/// The shortest observation. It includes the work that is done once a minute, such as autovacuum.
const OBSERVE_TIME: Duration = Duration::from_secs(60);
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            Figure { name: "idle host, PostgreSQL primary: processor", unit: "%", goal: None },
            Figure { name: "idle host, PostgreSQL standby: processor", unit: "%", goal: None },
            Figure { name: "idle host, PostgreSQL witness: processor", unit: "%", goal: None },
            Figure { name: "idle host, PostgreSQL primary: memory", unit: "MB", goal: None },
            Figure { name: "idle host, PostgreSQL standby: memory", unit: "MB", goal: None },
            Figure { name: "idle host, PostgreSQL witness: memory", unit: "MB", goal: None },
        ],
        measure: |options: &ManyOptions| idle_postgresql(&HASTMON, options.watch),
        peer: Some((Peer::Patroni, |options: &ManyOptions| idle_postgresql(&PATRONI, options.watch))),
    },
    Measurement {
        figures: &[
            Figure { name: "10 commits a second, PostgreSQL primary: processor", unit: "%", goal: None },
            Figure { name: "10 commits a second, PostgreSQL standby: processor", unit: "%", goal: None },
        ],
        measure: |options: &ManyOptions| written_postgresql(&HASTMON, options.watch),
        peer: Some((Peer::Patroni, |options: &ManyOptions| written_postgresql(&PATRONI, options.watch))),
    },
    Measurement {
        figures: &[
            Figure { name: "idle host, Redis primary: processor", unit: "%", goal: None },
            Figure { name: "idle host, Redis standby: processor", unit: "%", goal: None },
            Figure { name: "idle host, Redis witness: processor", unit: "%", goal: None },
            Figure { name: "idle host, Redis primary: memory", unit: "MB", goal: None },
            Figure { name: "idle host, Redis standby: memory", unit: "MB", goal: None },
            Figure { name: "idle host, Redis witness: memory", unit: "MB", goal: None },
        ],
        measure: |options: &ManyOptions| redis::idle_with_hastmon(options.watch),
        peer: Some((Peer::Sentinel, |options: &ManyOptions| redis::idle_with_sentinel(options.watch))),
    },
];

fn idle_postgresql(manager: &Manager, watch: Duration) -> Vec<f64> {
    with_postgresql(manager, |db, nodes| observe(&db.site.hosts, nodes, watch))
}

/// The client is a thread of this process, so its time counts for no host.
fn written_postgresql(manager: &Manager, watch: Duration) -> Vec<f64> {
    with_postgresql(manager, |db, nodes| {
        let mut session = db.session(nodes[0]).unwrap();
        session.query("CREATE TABLE steady (n int)").unwrap();
        let (running, ended) = mpsc::channel::<()>();
        let client = std::thread::spawn(move || {
            let mut due = now();
            while ended.recv_timeout(due.saturating_sub(now())) == Err(RecvTimeoutError::Timeout) {
                session.query("INSERT INTO steady VALUES (1)").unwrap();
                due += COMMIT_INTERVAL;
            }
        });
        let figures = observe(&db.site.hosts, nodes, watch);
        drop(running);
        client.join().unwrap();
        figures
    })
}

/// Calls `measure` with a cluster without clients, and with its primary, standby and witness.
fn with_postgresql(manager: &Manager, measure: impl FnOnce(&Cluster, [&str; 3]) -> Vec<f64>) -> Vec<f64> {
    let mut db = (manager.start)(create(DatabaseDisk::Small, "", ""));
    let primary = db.await_write(|_| true);
    let standby = db.standby_of(primary);
    db.stop_clients();
    let sender = || sql(&db, primary, "SELECT pid FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')");
    wait_for("the standby is synchronous", || !sender().is_empty());
    let before = sender();
    let figures = measure(&db, [primary, standby, "w"]);
    assert_eq!(sender(), before, "the replication was interrupted");
    figures
}

/// Returns each node's percentage of one processor, and then each node's memory.
pub(crate) fn observe(hosts: &Hosts, nodes: [&str; 3], watch: Duration) -> Vec<f64> {
    let groups = nodes.map(|node| Group::gather(hosts, node));
    pause(SETTLE_TIME);
    let (began, before) = (now_ns(), groups.each_ref().map(Group::used_seconds));
    pause(OBSERVE_TIME.max(watch));
    let span = seconds(now_ns() - began);
    let mut figures = Vec::new();
    for (group, before) in groups.iter().zip(before) {
        figures.push((group.used_seconds() - before) / span * 100.0);
    }
    for (group, node) in groups.iter().zip(nodes) {
        // A process that ends between the two listings appears to be outside for a moment.
        wait_for("the group still has all processes of its host", || group.outsiders(hosts, node).is_empty());
        figures.push(memory_mb(&group.members()));
    }
    figures
}

fn memory_mb(pids: &[i32]) -> f64 {
    let mut by_program: BTreeMap<PathBuf, Vec<i32>> = BTreeMap::new();
    for pid in pids {
        let Ok(program) = fs::read_link(format!("/proc/{pid}/exe")) else { continue };
        // These programs stand in for the service manager.
        if !["unshare", "dash", "cat", "runuser"].iter().any(|name| program.ends_with(name)) {
            by_program.entry(program).or_default().push(*pid);
        }
    }
    by_program.values().map(|pids| host_memory_kb(pids)).sum::<f64>() / 1e3
}

/// A control group with all processes of a host. Its processor time includes processes that have exited.
struct Group(PathBuf);

impl Group {
    fn gather(hosts: &Hosts, node: &str) -> Self {
        let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let root = roots.into_iter().find(|root| root.join("cgroup.controllers").exists());
        let root = root.expect("this figure needs control groups of version 2");
        let group = Self(root.join(format!("hastmon-figures-{}-{node}", std::process::id())));
        fs::create_dir(&group.0).unwrap();
        wait_for("the group has all processes of its host", || {
            let outsiders = group.outsiders(hosts, node);
            move_processes(&outsiders, &group.0);
            outsiders.is_empty()
        });
        group
    }

    fn members(&self) -> Vec<i32> {
        let text = fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    fn outsiders(&self, hosts: &Hosts, node: &str) -> Vec<i32> {
        let mut pids = hosts.pids(node);
        let members = self.members();
        pids.retain(|pid| !members.contains(pid));
        pids
    }

    fn used_seconds(&self) -> f64 {
        let text = fs::read_to_string(self.0.join("cpu.stat")).unwrap();
        let microseconds = text.lines().find_map(|line| line.strip_prefix("usage_usec ")).unwrap();
        microseconds.parse::<f64>().unwrap() / 1e6
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        move_processes(&self.members(), &self.0.join(".."));
        let _ = fs::remove_dir(&self.0);
    }
}

fn move_processes(pids: &[i32], group: &Path) {
    for pid in pids {
        // The process may have exited.
        let _ = fs::write(group.join("cgroup.procs"), pid.to_string());
    }
}
