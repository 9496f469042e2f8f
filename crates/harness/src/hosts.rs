//! Separate test hosts: network namespaces joined by a bridge in its own namespace, so that the machine's network is
//! not changed. Their links can be cut in one or both directions. Needs root, `ip` and `iptables`.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::command::run;
use crate::process;

/// If this variable is 1, all tests that need separate hosts are skipped.
const SKIP_VAR: &str = "HASTMON_SKIP_NETNS";

/// The prefix of all test namespaces. The process id of the test follows it.
const PREFIX: &str = "hmlab";

/// A set of namespaces, removed when this value is dropped.
pub struct Hosts {
    prefix: String,
    addresses: Vec<(String, Ipv4Addr)>,
}

impl Hosts {
    /// Creates the hosts; `None` if such tests are skipped. Panics with a list of the requirements if it cannot create
    /// them.
    pub fn new(addresses: Vec<(String, Ipv4Addr)>) -> Option<Hosts> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        if are_skipped() {
            return None;
        }
        check_usable();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        if number == 0 {
            remove_stale_namespaces();
        }
        let hosts = Hosts { prefix: format!("{PREFIX}{}-{number}-", std::process::id()), addresses };
        let bridge = hosts.namespace("bridge");
        ip(&["netns", "add", &bridge]);
        ip(&["-n", &bridge, "link", "add", "br0", "type", "bridge"]);
        ip(&["-n", &bridge, "link", "set", "br0", "up"]);
        for (node, address) in &hosts.addresses {
            hosts.add(node, *address, &bridge);
        }
        Some(hosts)
    }

    fn add(&self, node: &str, address: Ipv4Addr, bridge: &str) {
        let namespace = self.namespace(node);
        ip(&["netns", "add", &namespace]);
        self.plug(node, address, bridge, 0);
        ip(&["-n", &namespace, "link", "set", "lo", "up"]);
    }

    /// Connects a host to a network.
    fn plug(&self, node: &str, address: Ipv4Addr, bridge: &str, number: usize) {
        let namespace = self.namespace(node);
        let (card, port, master) = (format!("eth{number}"), format!("to-{node}{number}"), format!("br{number}"));
        let peer = ["type", "veth", "peer", "name", &port, "netns", bridge];
        ip(&[["link", "add", &card, "netns", &namespace].as_slice(), &peer].concat());
        ip(&["-n", bridge, "link", "set", &port, "master", &master, "up"]);
        ip(&["-n", &namespace, "addr", "add", &format!("{address}/24"), "dev", &card]);
        ip(&["-n", &namespace, "link", "set", &card, "up"]);
    }

    fn namespace(&self, node: &str) -> String {
        format!("{}{node}", self.prefix)
    }

    fn address(&self, node: &str) -> String {
        let found = self.addresses.iter().find(|(name, _)| name == node);
        found.unwrap_or_else(|| panic!("no host {node}")).1.to_string()
    }

    /// A command that runs on a host.
    pub fn command(&self, node: &str, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(node), program]);
        command
    }

    /// Runs a closure in a host's namespace. Sockets opened by it keep belonging to that host.
    pub fn inside<T: Send>(&self, node: &str, act: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(Path::new("/run/netns").join(self.namespace(node))).unwrap();
        in_network(&namespace, act)
    }

    /// Gives each host an additional address in a second network with this subnet.
    pub fn add_network(&self, subnet: [u8; 3]) {
        let bridge = self.namespace("bridge");
        ip(&["-n", &bridge, "link", "add", "br1", "type", "bridge"]);
        ip(&["-n", &bridge, "link", "set", "br1", "up"]);
        for (node, address) in &self.addresses {
            let [a, b, c] = subnet;
            let second = Ipv4Addr::new(a, b, c, address.octets()[3]);
            self.plug(node, second, &bridge, 1);
        }
    }

    /// Silently drops all traffic on a network.
    pub fn cut_network(&self, number: usize) {
        let card = format!("eth{number}");
        for (node, _) in &self.addresses {
            self.add_rules(node, &format!("-I INPUT -i {card} -j DROP\n-I OUTPUT -o {card} -j DROP\n"));
        }
    }

    /// Drops a host's incoming traffic on a network. Its outgoing traffic still arrives.
    pub fn drop_incoming(&self, node: &str, number: usize) {
        self.iptables(node, &["-I", "INPUT", "-i", &format!("eth{number}"), "-j", "DROP"]);
    }

    /// The processes of a host.
    pub fn pids(&self, node: &str) -> Vec<i32> {
        pids_of(&self.namespace(node))
    }

    fn iptables(&self, node: &str, arguments: &[&str]) {
        let output = run(self.command(node, "iptables").arg("-w").args(arguments));
        assert_eq!(output.code, 0, "iptables {arguments:?} on {node}: {}", output.stderr);
    }

    /// Drops the traffic from `from` to `to`. The other direction still works.
    pub fn cut_one_way(&self, from: &str, to: &str) {
        self.iptables(to, &["-I", "INPUT", "-s", &self.address(from), "-j", "DROP"]);
    }

    /// Drops the traffic between two hosts in both directions.
    pub fn cut(&self, one: &str, other: &str) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drops the traffic from the first host of each pair to the second.
    pub fn cut_all<'a>(&self, links: impl IntoIterator<Item = (&'a str, &'a str)>) {
        let mut rules: BTreeMap<&str, String> = BTreeMap::new();
        for (from, to) in links {
            let rule = format!("-I INPUT -s {} -j DROP\n", self.address(from));
            rules.entry(to).or_default().push_str(&rule);
        }
        for (node, rules) in rules {
            self.add_rules(node, &rules);
        }
    }

    fn add_rules(&self, node: &str, rules: &str) {
        let script = "printf '%s' \"$0\" | iptables-restore -w -n";
        let output = run(self.command(node, "sh").args(["-c", script, &format!("*filter\n{rules}COMMIT\n")]));
        assert_eq!(output.code, 0, "iptables-restore on {node}: {}", output.stderr);
    }

    /// Drops all traffic from and to a host. Its link stays up, so the fault is detected only by timeouts, which is the
    /// slowest case.
    pub fn isolate(&self, node: &str) {
        self.add_rules(node, "-I INPUT ! -i lo -j DROP\n-I OUTPUT ! -o lo -j DROP\n");
    }

    /// Takes a host's link down, which the host itself can detect.
    pub fn unplug(&self, node: &str) {
        ip(&["-n", &self.namespace("bridge"), "link", "set", &format!("to-{node}0"), "down"]);
    }

    /// Takes a host off the bridge. Its link stays up, and unlike with `isolate`, it answers no ARP request either.
    pub fn silence(&self, node: &str) {
        ip(&["-n", &self.namespace("bridge"), "link", "set", &format!("to-{node}0"), "nomaster"]);
    }

    /// Ends `unplug` and `silence`.
    pub fn reconnect(&self, node: &str) {
        ip(&["-n", &self.namespace("bridge"), "link", "set", &format!("to-{node}0"), "master", "br0", "up"]);
    }

    /// Turns the first network's switch on or off. While it is off, all links stay up and carry nothing.
    pub fn set_switch(&self, is_on: bool) {
        ip(&["-n", &self.namespace("bridge"), "link", "set", "br0", if is_on { "up" } else { "down" }]);
    }

    /// Drops this share of the packets from `from` to `to` at random, until `heal` is called.
    pub fn lose(&self, from: &str, to: &str, share: f64) {
        let from = self.address(from);
        self.add_rules(to, &format!("-I INPUT -s {from} -m statistic --mode random --probability {share} -j DROP\n"));
    }

    /// Gives a host a new network stack, as a boot does: no floating address, packet filter or unsent data remains. Its
    /// hardware address is the same after each call. The host must have no processes, and only the first network.
    pub fn reset(&self, node: &str) {
        let (namespace, bridge) = (self.namespace(node), self.namespace("bridge"));
        let address: Ipv4Addr = self.address(node).parse().unwrap();
        ip(&["-n", &bridge, "link", "del", &format!("to-{node}0")]);
        ip(&["netns", "del", &namespace]);
        self.add(node, address, &bridge);
        let hardware = format!("02:00:00:00:00:{:02x}", address.octets()[3]);
        ip(&["-n", &namespace, "link", "set", "eth0", "address", &hardware]);
    }

    /// Silently drops packets larger than `bytes`. Each segment is sent as a separate packet, as on a physical network.
    pub fn drop_larger_than(&self, bytes: u16) {
        for (node, _) in &self.addresses {
            ip(&["-n", &self.namespace(node), "link", "set", "eth0", "gso_max_segs", "1"]);
            self.iptables(node, &["-I", "INPUT", "-m", "length", "--length", &format!("{}:", bytes + 1), "-j", "DROP"]);
        }
    }

    /// Removes all packet filters.
    pub fn heal(&self) {
        for (node, _) in &self.addresses {
            self.iptables(node, &["-F"]);
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let nodes = self.addresses.iter().map(|(node, _)| node.as_str());
        for node in nodes.chain(["bridge"]) {
            remove(&self.namespace(node));
        }
    }
}

/// Runs a closure in the network namespace that a file refers to.
pub(crate) fn in_network<T: Send>(namespace: &File, act: impl FnOnce() -> T + Send) -> T {
    // A thread stays in the namespace that it has entered, so use a temporary thread.
    std::thread::scope(|scope| {
        let moved = scope.spawn(|| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            act()
        });
        moved.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Kills the processes in a namespace, then removes it. Never panics, because it also runs while a test is failing.
fn remove(namespace: &str) {
    process::kill_all(|| pids_of(namespace));
    let _ = Command::new("ip").args(["netns", "del", namespace]).output();
}

fn pids_of(namespace: &str) -> Vec<i32> {
    let Ok(output) = Command::new("ip").args(["netns", "pids", namespace]).output() else { return Vec::new() };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.split_whitespace().filter_map(|pid| pid.parse().ok()).filter(|pid| process::alive(*pid)).collect()
}

#[track_caller]
fn ip(arguments: &[&str]) {
    let output = run(Command::new("ip").args(arguments));
    assert_eq!(output.code, 0, "ip {}: {}", arguments.join(" "), output.stderr);
}

/// Removes the namespaces of tests that were killed before they could clean up. The process id in their name no longer
/// exists.
fn remove_stale_namespaces() {
    for namespace in run(Command::new("ip").args(["netns", "list"])).stdout.lines() {
        let name = namespace.split_whitespace().next().unwrap_or("");
        let owner = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse().ok());
        if owner.is_some_and(|pid| !process::alive(pid)) {
            remove(name);
        }
    }
}

/// Panics if hosts cannot be created, so that a test that did not run does not appear to have passed.
fn check_usable() {
    let name = format!("{PREFIX}{}-try", std::process::id());
    let script = format!(
        "set -e; command -v unshare hostname iptables-restore >/dev/null; ip netns add {name}; \
         trap 'ip netns del {name}' EXIT; ip netns exec {name} iptables -w -L -n >/dev/null"
    );
    static USABLE: std::sync::OnceLock<Result<(), String>> = std::sync::OnceLock::new();
    let usable = USABLE.get_or_init(|| {
        let output = run(Command::new("sh").args(["-c", &script]));
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
    if let Err(error) = usable {
        panic!(
            "this test needs hosts of its own (network namespaces), and cannot make them: {error}\n\
             Run the tests as root, with iproute2, iptables, util-linux and hostname installed\n\
             (Debian: apt-get install iproute2 iptables util-linux hostname), for example: sudo -E cargo test\n\
             Or leave these tests out: {SKIP_VAR}=1 cargo test"
        );
    }
}

/// Whether tests that need root are skipped. If so, prints a notice.
pub fn are_skipped() -> bool {
    let skip = std::env::var_os(SKIP_VAR).is_some_and(|value| value == "1");
    if skip {
        hastmon_testing::skip(&format!("{SKIP_VAR}=1"));
    }
    skip
}
