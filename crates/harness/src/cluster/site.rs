//! The hosts of one cluster, their network, and the directory with their logs.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

use crate::cluster::machine::{Machine, shell, stamp};
use crate::hosts::Hosts;

/// The host of the clients and of PgBouncer. No fault strikes it.
pub const CLIENT_HOST: &str = "x";
pub const WITNESS: &str = "w";
/// All resources that a run can select.
pub const RESOURCES: [&str; 8] = ["db", "cache", "web", "wiki", "shop", SHARED, "stack", "job"];
/// The resource whose address may be on both hosts of a pair during a fault.
pub const SHARED: &str = "vip";

/// The address of a host, or the floating address of a resource.
pub fn address(name: &str) -> Ipv4Addr {
    let hosts = ["a", "b", "c", WITNESS, CLIENT_HOST].into_iter().zip(1..);
    let (_, last) = hosts.chain(RESOURCES.into_iter().zip(100..)).find(|(known, _)| *known == name).unwrap();
    Ipv4Addr::new(10, 79, 0, last)
}

/// Whether the `routes` of a host include the address of a resource.
pub fn has_address(routes: &str, resource: &str) -> bool {
    routes.contains(&format!("-- {}\n", address(resource)))
}

pub struct Site {
    machines: Vec<Machine>,
    pub hosts: Arc<Hosts>,
    has_cuts: AtomicBool,
    keeps_logs: AtomicBool,
    directory: TempDir,
}

impl Site {
    /// Creates these hosts, which are off. Returns `None` if tests that need root are skipped.
    pub fn create(names: &[&'static str]) -> Option<Self> {
        let hosts = Arc::new(Hosts::new(names.iter().map(|name| (name.to_string(), address(name))).collect())?);
        let directory = tempfile::Builder::new().prefix("hastmon-soak-").tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let keeps_logs = std::env::var_os("HASTMON_TEST_KEEP").is_some().into();
        let mut site = Self { machines: Vec::new(), hosts, has_cuts: false.into(), keeps_logs, directory };
        // The disks are in memory, so that other users of this machine's disk delay no sync. The kernel may show the
        // path of an image only from its mount point on, so the cluster's name is repeated there.
        let (path, name) = (site.logs().display(), site.logs().file_name().unwrap().display());
        shell(&format!(
            "cd '{path}'; mount -t tmpfs -o X-mount.mkdir none memory; mkdir memory/{name}; ln -s memory/{name} disks"
        ));
        site.machines = names.iter().map(|name| Machine::create(name, &site.hosts, site.logs())).collect();
        Some(site)
    }

    pub fn machine(&self, name: &str) -> &Machine {
        self.machines.iter().find(|machine| machine.name == name).unwrap()
    }

    /// The hosts that run hastmon.
    pub fn members(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| machine.name != CLIENT_HOST)
    }

    /// The hosts that can run the resources.
    pub fn nodes(&self) -> impl Iterator<Item = &Machine> {
        self.members().filter(|machine| machine.name != WITNESS)
    }

    /// The first node that has the address of a resource.
    pub fn holder(&self, resource: &str) -> Option<&Machine> {
        self.nodes().find(|node| has_address(&node.routes(), resource))
    }

    /// The nodes that have the address of a resource.
    pub fn holders(&self, resource: &str) -> Vec<&'static str> {
        self.nodes().filter(|node| has_address(&node.routes(), resource)).map(|node| node.name).collect()
    }

    /// Drops the traffic between two hosts until `heal` is called.
    pub fn cut(&self, one: &str, other: &str) {
        self.has_cuts.store(true, Ordering::Relaxed);
        self.hosts.cut(one, other);
    }

    /// Drops all traffic of all hosts until `heal` is called.
    pub fn black_out(&self) {
        self.has_cuts.store(true, Ordering::Relaxed);
        self.hosts.set_switch(false);
    }

    /// Drops a share of the packets between a host and the other members until `heal` is called.
    pub fn lose_packets(&self, host: &str, share: f64) {
        self.has_cuts.store(true, Ordering::Relaxed);
        for other in self.members().filter(|member| member.name != host) {
            self.hosts.lose(host, other.name, share);
            self.hosts.lose(other.name, host, share);
        }
    }

    /// Drops larger packets until `heal` is called.
    pub fn drop_larger_than(&self, bytes: u16) {
        self.has_cuts.store(true, Ordering::Relaxed);
        self.hosts.drop_larger_than(bytes);
    }

    pub fn heal(&self) {
        if self.has_cuts.swap(false, Ordering::Relaxed) {
            self.hosts.set_switch(true);
            self.hosts.heal();
        }
    }

    pub fn logs(&self) -> &Path {
        self.directory.path()
    }

    /// The path of a file that the test and all hosts share, as on a file server. No fault strikes it.
    pub fn shared(&self, name: &str) -> String {
        format!("{}/disks/{name}", self.logs().display())
    }

    pub fn keep_logs(&self) {
        self.keeps_logs.store(true, Ordering::Relaxed);
    }

    /// Adds an entry to operator.log, which has everything that the test has done.
    pub fn log(&self, text: &str) {
        let mut file = File::options().append(true).create(true).open(self.logs().join("operator.log")).unwrap();
        file.write_all(stamp(text).as_bytes()).unwrap();
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.machines.iter().for_each(Machine::destroy);
        let _ = Command::new("umount").arg("-l").arg(self.logs().join("memory")).output();
        if *self.keeps_logs.get_mut() || std::thread::panicking() {
            self.directory.disable_cleanup(true);
            println!("    The logs are in {}", self.logs().display());
        }
    }
}
