//! A replicated resource on separate hosts, and a client that writes numbers to it and remembers those acknowledged.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

use crate::lab::Lab;
use crate::plan::{Plan, is_witness};
use crate::time::{now_ns, pause, wait_for, wait_some};

/// The hosts of one replicated resource.
pub struct Replicated {
    pub lab: Lab,
    /// Dropped after the lab, when no process writes its files any more.
    name: ResourceName,
}

/// All labs share /run and /var/log, so each has its own resource name.
struct ResourceName(String);

impl Drop for ResourceName {
    fn drop(&mut self) {
        let log = format!("/var/log/hastmon/{}.server.log", self.0);
        if std::thread::panicking() {
            eprintln!("---- {log} ----\n{}", fs::read_to_string(&log).unwrap_or_default());
        }
        let _ = fs::remove_file(log);
        // The record of a server ends with its control group, if it has one.
        for record in fs::read_dir(format!("/run/hastmon/resource-{}.server", self.0)).into_iter().flatten().flatten() {
            let text = fs::read_to_string(record.path()).unwrap_or_default();
            let _ = text.split_whitespace().nth(3).map(fs::remove_dir);
        }
        for suffix in ["", ".server"] {
            let _ = fs::remove_dir_all(format!("/run/hastmon/resource-{}{suffix}", self.0));
        }
    }
}

impl Replicated {
    /// Creates the hosts and starts nothing. Returns `None` if such tests are skipped.
    pub fn new(nodes: &[&str]) -> Option<Replicated> {
        let lab = Plan::new(nodes).hosts()?;
        fs::set_permissions(lab.dir(), fs::Permissions::from_mode(0o755)).unwrap();
        let name = ResourceName(format!("data-{}", lab.dir().file_name().unwrap().display()));
        Some(Replicated { lab, name })
    }

    pub fn name(&self) -> &str {
        &self.name.0
    }

    pub fn data_nodes(&self) -> impl Iterator<Item = &str> {
        self.lab.nodes().filter(|node| !is_witness(node))
    }

    /// A data node other than `node`.
    pub fn other(&self, node: &str) -> &str {
        self.data_nodes().find(|other| *other != node).unwrap()
    }

    /// Writes a configuration whose resource has these lines.
    pub fn configure(&self, lines: &str) {
        let lab = &self.lab;
        let node = |node| {
            let keyword = if is_witness(node) { "witness" } else { "node" };
            format!(
                "{keyword} {node} {}\non {node} {{ control {} }}\n",
                lab.ip(node),
                lab.control_socket(node).display()
            )
        };
        let (nodes, name) = (lab.nodes().map(node).collect::<String>(), self.name());
        lab.write_config(&format!(
            "secret \"of the laboratory alone\"\nmetrics 9458\n{nodes}resource {name} {{\n{lines}\n}}\n"
        ));
    }

    /// The entry for the copy on `node` in the `status --json` of `observer`.
    pub fn copy(&self, observer: &str, node: &str) -> Value {
        self.copies(observer).into_iter().find(|copy| copy["node"] == node).unwrap_or_default()
    }

    fn copies(&self, observer: &str) -> Vec<Value> {
        // Frequent calls of hastmonctl would take the processor from the servers.
        pause(Duration::from_millis(50));
        let status: Value =
            serde_json::from_str(&self.lab.ctl(observer, &["status", "--json"]).stdout).unwrap_or_default();
        status["resources"][0]["replication"]["copies"].as_array().cloned().unwrap_or_default()
    }

    /// Waits until all running data nodes see each other in sync, with one primary. Returns that primary.
    pub fn wait_in_sync(&self) -> &str {
        let up: Vec<&str> = self.data_nodes().filter(|node| self.lab.is_up(node)).collect();
        let primary_for = |observer: &&str| {
            let copies = self.copies(observer);
            let is = |node: &str, state: &str| {
                copies.iter().any(|copy| copy["node"] == node && copy["state"] == state && copy["in_sync"] == true)
            };
            let primary = up.iter().copied().find(|node| is(node, "writable"))?;
            up.iter().all(|node| *node == primary || is(node, "streaming")).then_some(primary)
        };
        wait_some("all copies are in sync", || {
            let seen: Vec<&str> = up.iter().map(primary_for).collect::<Option<_>>()?;
            seen.iter().all(|primary| *primary == seen[0]).then_some(seen[0])
        })
    }

    /// Runs hastmonctl with the resource's name as its last argument, and expects success.
    pub fn ctl(&self, node: &str, arguments: &[&str]) -> String {
        let output = self.lab.ctl(node, &[arguments, &[self.name()]].concat());
        assert_eq!(output.code, 0, "{arguments:?} on {node}: {output:?}");
        output.stdout
    }
}

/// A write that a server has acknowledged.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    pub number: u64,
    pub node: String,
    pub sent_ns: u64,
    pub at_ns: u64,
}

/// A client on `w` that tries to write to every data node all the time.
#[derive(Default)]
pub struct Writer {
    acknowledged: Arc<Mutex<Vec<Acknowledged>>>,
    is_done: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Writer {
    /// `write` sends a number to an address, and returns whether it was acknowledged.
    pub fn start(cluster: &Replicated, write: fn(std::net::Ipv4Addr, u64) -> bool) -> Writer {
        let mut writer = Writer::default();
        for node in cluster.data_nodes().map(str::to_owned) {
            let (ip, all, is_done) = (cluster.lab.ip(&node), writer.acknowledged.clone(), writer.is_done.clone());
            let work = move || {
                for number in (u64::from(ip.octets()[3]) << 32..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let sent_ns = now_ns();
                    if write(ip, number) {
                        all.lock().unwrap().push(Acknowledged { number, node: node.clone(), sent_ns, at_ns: now_ns() });
                    }
                    pause(Duration::from_millis(10));
                }
            };
            // A new thread inherits the network namespace.
            writer.threads.push(cluster.lab.hosts().inside("w", || std::thread::spawn(work)));
        }
        writer
    }

    pub fn acknowledged(&self) -> Vec<Acknowledged> {
        self.acknowledged.lock().unwrap().clone()
    }

    /// Waits until `node` has acknowledged some new writes.
    pub fn wait_writes(&self, node: &str) {
        let since = now_ns();
        let count = || self.acknowledged().iter().filter(|write| write.node == node && write.sent_ns > since).count();
        wait_for(&format!("{node} acknowledges writes"), || count() >= 10);
    }

    /// The nodes that have acknowledged writes, in order. Two primaries at once would alternate here.
    pub fn primaries(&self) -> Vec<String> {
        let mut nodes: Vec<String> = self.acknowledged().into_iter().map(|write| write.node).collect();
        nodes.dedup();
        nodes
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| _ = thread.join());
    }
}

/// Checks that `stored`, which has one number per line, contains all of these writes.
#[track_caller]
pub fn assert_stored(writes: &[Acknowledged], stored: &str) {
    let stored: std::collections::BTreeSet<u64> = stored.lines().filter_map(|line| line.parse().ok()).collect();
    let lost: Vec<u64> =
        writes.iter().filter(|write| !stored.contains(&write.number)).map(|write| write.at_ns).collect();
    assert!(
        !writes.is_empty() && lost.is_empty(),
        "{} of {} writes are lost, from {:?} ns",
        lost.len(),
        writes.len(),
        lost.first()
    );
}
