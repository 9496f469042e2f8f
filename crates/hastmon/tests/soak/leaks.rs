//! The checks for leaks, in a cluster whose only resource is job. Database servers would add connections that come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::cluster::faults::program;
use hastmon_harness::cluster::job::{self, faults::expect_clean_exit};
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::report::{Check, Finding};
use hastmon_harness::cluster::{ASK_INTERVAL, Cluster};
use hastmon_harness::process;
use hastmon_harness::time::{pause, wait_for, wait_some};
use hastmon_harness::waiting::within;

/// How much a host's memory may grow, in kB, because an allocator keeps memory that it once needed. A leak of 1 kB per
/// garbage connection would reach this in a few minutes.
pub(crate) const TOLERANCE_KB: u64 = 400;
/// A peer that was down is retried only at every eighth heartbeat. Until then a connection is missing.
const RECONNECT_WAIT: Duration = Duration::from_secs(10);

/// The resource usage of one host.
struct Footprint {
    /// Each process's title, which is empty for a zombie, and its number of descriptors of each kind.
    processes: Vec<(String, BTreeMap<String, usize>)>,
    /// The anonymous part of the PSS of hastmon's processes. The rest is mapped programs and libraries, which cannot grow
    /// and whose share depends on other processes on the machine.
    memory_kb: u64,
    files: BTreeSet<String>,
}

impl Footprint {
    fn of(host: &Machine) -> Self {
        let (mut processes, mut memory_kb) = (Vec::new(), 0);
        for pid in host.processes() {
            let (title, mut kinds) = (process::title(pid).unwrap_or_default(), BTreeMap::new());
            if program(&title).starts_with("hastmon") {
                memory_kb += anonymous_kb(pid);
                for (_, target) in process::descriptors(pid) {
                    // The history continues in a file with the next number when one is full.
                    let kind = target.split(':').next().unwrap_or_default().trim_end_matches(char::is_numeric);
                    *kinds.entry(kind.to_owned()).or_insert(0) += 1;
                }
            }
            processes.push((title, kinds));
        }
        processes.sort();
        Self { processes, memory_kb, files: files(host) }
    }

    /// Measures a host at a moment when no hook runs and no client is connected.
    fn at_rest(host: &Machine) -> Self {
        wait_some("a host has the same processes and descriptors for a while", || {
            let first = Self::of(host);
            let has_hook = first.processes.iter().any(|(title, _)| title.is_empty() || title.contains(job::SCRIPT));
            pause(ASK_INTERVAL);
            let second = Self::of(host);
            (!has_hook && first.processes == second.processes && first.files == second.files).then_some(second)
        })
    }

    fn leaks_since(&self, start: &Self) -> Vec<Finding> {
        let titles = |of: &Self| of.processes.iter().map(|(title, _)| title.clone()).collect::<Vec<_>>();
        let mut found = Vec::new();
        if titles(self) != titles(start) {
            found.push((Check::ProcessLeak, format!("had {:?}, and has {:?}", titles(start), titles(self))));
        }
        for (title, kinds) in &self.processes {
            let earlier = start.processes.iter().find(|(other, _)| other == title);
            if let Some((_, before)) = earlier.filter(|(_, before)| before != kinds) {
                found.push((Check::DescriptorLeak, format!("'{title}' had {before:?}, and has {kinds:?}")));
            }
        }
        if self.memory_kb > start.memory_kb + TOLERANCE_KB {
            found.push((Check::MemoryLeak, format!("had {} kB, and has {} kB", start.memory_kb, self.memory_kb)));
        }
        if self.files != start.files {
            found.push((Check::FileLeak, format!("had {:?}, and has {:?}", start.files, self.files)));
        }
        found
    }
}

fn anonymous_kb(pid: i32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("Pss_Anon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// The names of hastmon's files in /run.
fn files(host: &Machine) -> BTreeSet<String> {
    let entries = fs::read_dir(host.path("/run")).unwrap().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|it| it.starts_with("hastmon")).collect()
}

/// The footprints of all members before the faults.
pub(crate) struct Baseline(Vec<Footprint>);

impl Baseline {
    pub(crate) fn measure(cluster: &Cluster) -> Self {
        restore_roles(cluster);
        pause(RECONNECT_WAIT);
        Self(cluster.site.members().map(Footprint::at_rest).collect())
    }

    /// The differences that last for `limit`. The roles must have been restored.
    pub(crate) fn leaks(&self, cluster: &Cluster, limit: Duration) -> Vec<Finding> {
        let mut all = Vec::new();
        for (host, start) in cluster.site.members().zip(&self.0) {
            let (mut found, mut memory_kb) = (Vec::new(), 0);
            within(limit, || {
                pause(ASK_INTERVAL);
                let end = Footprint::of(host);
                (found, memory_kb) = (end.leaks_since(start), end.memory_kb);
                found.is_empty()
            });
            println!("{}: {} kB at the start, and {memory_kb} kB at the end", host.name, start.memory_kb);
            all.extend(found.into_iter().map(|(check, why)| (check, format!("{}: {why}", host.name))));
        }
        all
    }
}

/// Makes a the primary. Both nodes change their roles, so neither keeps an adopted worker.
pub(crate) fn restore_roles(cluster: &Cluster) {
    for target in ["b", "a"] {
        if cluster.site.holders("job") != [target] {
            wait_for("job moves", || cluster.order(target, &format!("switchover job {target}")) == Some(0));
        }
    }
    // A move right after a crash of the service counts as a failed start on the old node.
    wait_for("the cluster is OK, once the operator has confirmed such a repair", || {
        pause(ASK_INTERVAL);
        let view = cluster.view("a");
        cluster.confirm_repairs(&view).is_empty() && view["level"] == "ok"
    });
    cluster.wait_until_healthy();
}

/// Stops all daemons, and returns the problems that last for `limit`.
pub(crate) fn shut_down(cluster: &Cluster, limit: Duration) -> Vec<Finding> {
    let hosts = ["w", "a", "b"].map(|name| cluster.site.machine(name));
    for host in hosts {
        host.disable_restarts();
        expect_clean_exit(cluster, host, &[Signal::TERM]);
    }
    let mut found = Vec::new();
    within(limit, || {
        found = hosts.into_iter().flat_map(leftovers).collect();
        found.is_empty()
    });
    found.extend(cluster.watch.take().sightings.into_iter().map(|sighting| (sighting.check, sighting.what)));
    found
}

fn leftovers(host: &Machine) -> Vec<Finding> {
    // Init waits with `sleep 1` for the permission to restart the daemon.
    let processes = host.titled(|title| !title.starts_with("sh -ec hostname") && title != "sleep 1");
    let mut files = files(host);
    files.retain(|name| name == "hastmonctl" || name == "hastmon.pid" || name.starts_with("hastmon.pid."));
    let mut found = Vec::new();
    if !processes.is_empty() {
        found.push((Check::ProcessLeak, format!("{} has {processes:?} after the shutdown", host.name)));
    }
    if !files.is_empty() {
        found.push((Check::FileLeak, format!("{} has {files:?} after the shutdown", host.name)));
    }
    found
}
