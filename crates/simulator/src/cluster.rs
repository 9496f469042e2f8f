//! The description of a simulated cluster: its nodes, their roles and the timing settings. Generates the configuration
//! of each node.

use std::fmt::Write;
use std::time::Duration;

use hastmon_core::config::{self, Config, NodeName, PairMode, Program, ReplicationMode};
use hastmon_core::types::Role;

use crate::kernel::Kernel;
use crate::kernel::host::{Clock, Host, RESOURCE};
use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::scripts::ScriptProfile;
use crate::rng::Rng;
use crate::trace::{Trace, TraceLevel};
use crate::world::World;

/// A store reports at least this often, as its interface demands.
const MAX_STORE_PERIOD: Duration = Duration::from_secs(1);
/// The `max_lag` of an asynchronous database, in writes.
pub(crate) const MAX_LAG: u64 = 20;

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) heartbeat: Duration,
    pub(crate) complaint_count: u32,
    pub(crate) complaint_interval: Duration,
    pub(crate) timeout: Duration,
    pub(crate) attempts: u32,
    pub(crate) start_timeout: Duration,
    pub(crate) stop_timeout: Duration,
    /// Set if the script supports `kill`.
    pub(crate) kill_timeout: Option<Duration>,
    pub(crate) status_timeout: Duration,
    pub(crate) hook_timeout: Duration,
    pub(crate) key: bool,
    pub(crate) script_profile: ScriptProfile,
    /// Whether the nodes use protocol 1 with the lease. Every node is then a remote of every other.
    pub(crate) lease: bool,
    /// Indexes of the nodes that are initially powered off and do not vote. They may join later.
    pub(crate) spare: Vec<usize>,
    /// Minimum and maximum network delay between two hosts.
    pub(crate) delay: (Duration, Duration),
    /// The maximum clock drift, in parts per million.
    pub(crate) drift_ppm: i64,
    /// The configuration lines for the fence script, if there is one.
    pub(crate) fence: Option<&'static str>,
    /// Whether one run of the fence script counts for all resources.
    pub(crate) fence_shared: bool,
    /// The configuration line of a proxy that holds clients. It does not work with `uses_node_lines`.
    pub(crate) proxy: Option<&'static str>,
    /// The configuration lines for health probes.
    pub(crate) probes: String,
    /// Whether the configuration uses `node` lines and their defaults. The times, roles and priorities above are then
    /// ignored.
    pub(crate) uses_node_lines: bool,
    /// The number of identical resources. More than one requires the lease and does not work with `uses_node_lines`.
    pub(crate) resources: usize,
    /// Set if the resource is a replicated database. It must then be the only one, and `resources` is the number of
    /// names that it can have.
    pub(crate) replication: Option<ReplicationMode>,
    /// The database has `only_copy_needs_quorum off`.
    pub(crate) pins_only_copy: bool,
    /// The setting for two nodes. With `AddressOnBoth`, the resource is an address.
    pub(crate) pair: Option<PairMode>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Node {
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    pub(crate) priority: i32,
}

impl Node {
    pub(crate) const fn new(name: &'static str, role: Role) -> Self {
        Self { name, role, priority: 100 }
    }
}

impl Cluster {
    /// Creates a cluster with a heartbeat of 1 s, `complaint_count` 3 and a timeout of 2 s.
    pub(crate) fn new(nodes: &[Node]) -> Self {
        Self {
            nodes: nodes.to_vec(),
            heartbeat: Duration::from_secs(1),
            complaint_count: 3,
            complaint_interval: Duration::from_secs(60),
            timeout: Duration::from_secs(2),
            attempts: 5,
            start_timeout: Duration::from_secs(10),
            stop_timeout: Duration::from_secs(5),
            kill_timeout: None,
            status_timeout: Duration::from_secs(3),
            hook_timeout: Duration::from_secs(3),
            key: false,
            script_profile: ScriptProfile::healthy(),
            lease: false,
            spare: Vec::new(),
            delay: (Duration::from_micros(50), Duration::from_millis(2)),
            drift_ppm: 0,
            fence: None,
            fence_shared: false,
            proxy: None,
            probes: String::new(),
            uses_node_lines: false,
            resources: 1,
            replication: None,
            pins_only_copy: false,
            pair: None,
        }
    }

    /// A cluster with a primary `a`, a secondary `b` and a witness `w`.
    pub(crate) fn three() -> Self {
        Self::new(&[Node::new("a", Role::Primary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)])
    }

    /// Enables the lease and limits `stop` to one heartbeat.
    pub(crate) fn with_lease(mut self) -> Self {
        (self.lease, self.stop_timeout) = (true, self.heartbeat);
        self
    }

    /// The configuration text with `node` lines, shared by all nodes.
    fn node_lines_text(&self, is_voter: impl Fn(usize) -> bool) -> String {
        let line = |(at, node): (usize, &Node)| {
            let keyword = if node.role == Role::Witness { "witness" } else { "node" };
            format!("{keyword} {} {}\n", node.name, HostId(at).address())
        };
        let lines: String = self.nodes.iter().enumerate().filter(|(at, _)| is_voter(*at)).map(line).collect();
        let (fence, probes) = (self.fence.unwrap_or_default(), &self.probes);
        let secret =
            if self.key || self.replication.is_some() { "secret \"a secret of the simulation\"\n" } else { "" };
        format!("{secret}{lines}resource {RESOURCE} {{\n {}\n{fence}{probes}}}\n", self.program_lines())
    }

    fn program_lines(&self) -> String {
        match self.pair {
            None if self.uses_node_lines => self.service_lines() + "\n primary_needs_peer on",
            None => self.service_lines(),
            Some(PairMode::PrimaryContinues) => self.service_lines() + "\n primary_needs_peer off",
            Some(PairMode::AddressOnBoth) => "address 192.0.2.10/24\n allow_address_on_both on".to_string(),
        }
    }

    fn service_lines(&self) -> String {
        let pins = if self.pins_only_copy { "\n only_copy_needs_quorum off" } else { "\n only_copy_needs_quorum on" };
        match self.replication {
            Some(ReplicationMode::Async) => format!("postgresql /data\n replication async\n max_lag {MAX_LAG}{pins}"),
            Some(mode) => format!("postgresql /data\n replication {}{pins}", mode.as_str()),
            None => format!("exec /bin/{RESOURCE}"),
        }
    }

    /// The configuration text shared by all nodes. `is_voter` selects the voters by index.
    pub(crate) fn text(&self, is_voter: impl Fn(usize) -> bool) -> String {
        if self.uses_node_lines {
            return self.node_lines_text(is_voter);
        }
        let mut text = String::new();
        let ms = |duration: Duration| format!("{}ms", duration.as_millis());
        let is_witness = |node: &Node| node.role == Role::Witness;
        let program = self.program_lines();
        if self.key || self.replication.is_some() {
            text += "key { algorithm SHA256 secret \"a secret of the simulation\" }\n";
        }
        let _ = write!(
            text,
            "heartbeat_interval {}\ncomplaint_count {}\ncomplaint_interval {}\ntimeout {}\nattempts {}\n\
             resource {RESOURCE} {{\n {program}\n start_timeout {}\n stop_timeout {}\n status_timeout {}\n hook_timeout {}\n",
            ms(self.heartbeat),
            self.complaint_count,
            ms(self.complaint_interval),
            ms(self.timeout),
            self.attempts,
            ms(self.start_timeout),
            ms(self.stop_timeout),
            ms(self.status_timeout),
            ms(self.hook_timeout),
        );
        text += self.fence.unwrap_or_default();
        text += self.proxy.unwrap_or_default();
        text += &self.probes;
        text += if self.fence_shared { " fence_shared on\n" } else { "" };
        if let Some(limit) = self.kill_timeout {
            let _ = writeln!(text, " kill_timeout {}", ms(limit));
        }
        if !self.lease {
            // Protocol 0 ignores the lease. It is set only so that `stop_timeout` is not longer than the lease.
            let _ = writeln!(text, " lease {}", ms(self.stop_timeout.max(self.heartbeat * self.complaint_count)));
        }
        for (at, node) in self.nodes.iter().enumerate().filter(|(at, _)| is_voter(*at)) {
            let _ = write!(text, " on {} {{ role_on_start {} priority {}", node.name, node.role, node.priority);
            let others = || self.nodes.iter().enumerate().filter(|(other, _)| *other != at && is_voter(*other));
            // A witness polls all nodes. The others connect to the nodes that can run the resource and accept
            // connections from witnesses.
            let remotes = others().filter(|(_, other)| self.lease || is_witness(node) || !is_witness(other));
            let friends = others().filter(|(_, other)| !self.lease && !is_witness(node) && is_witness(other));
            let list = |nodes: Vec<usize>| {
                nodes.iter().map(|at| format!(" tcp4://{}", HostId(*at).address())).collect::<String>()
            };
            let (remotes, friends) =
                (list(remotes.map(|(at, _)| at).collect()), list(friends.map(|(at, _)| at).collect()));
            let _ = write!(text, " remote{}", if remotes.is_empty() { " none" } else { &remotes });
            if !friends.is_empty() {
                let _ = write!(text, " friends{friends}");
            }
            text += " }\n";
        }
        text += "}\n";
        let (common, first) = text.split_at(text.find("resource ").unwrap());
        let count = if self.replication.is_some() { 1 } else { self.resources };
        (0..count).fold(common.to_string(), |text, at| text + &first.replace(RESOURCE, &ResourceId(at).name()))
    }

    fn config(&self, text: &str, name: &str) -> Config {
        let outcome = config::load(text, &NodeName::new(name).unwrap());
        let diagnostics: String =
            outcome.diagnostics.iter().map(|diagnostic| diagnostic.render("cluster", text)).collect();
        outcome.config.unwrap_or_else(|| panic!("{diagnostics}"))
    }

    /// The configuration of each node, in node order.
    pub(crate) fn configs(&self) -> Vec<Config> {
        let of_node = |at: usize| {
            if !self.spare.contains(&at) {
                return self.config_with(at, |other| !self.spare.contains(&other));
            }
            // A spare host may have the name of the host that it will replace.
            let last_named = |other: usize| self.nodes.iter().rposition(|node| node.name == self.nodes[other].name);
            self.config_with(at, |other| last_named(other) == Some(other))
        };
        (0..self.nodes.len()).map(of_node).collect()
    }

    /// The configuration of one node. `is_voter` selects the voters by index.
    pub(crate) fn config_with(&self, node: usize, is_voter: impl Fn(usize) -> bool) -> Config {
        self.config(&self.text(is_voter), self.nodes[node].name)
    }

    /// The line of the database, and a changed one that needs a restart of the server.
    pub(crate) fn database_lines(&self) -> [Program; 2] {
        let text = self.text(|_| true);
        [text.clone(), text.replace("/data", "/data port=5433")]
            .map(|text| self.config(&text, self.nodes[0].name).resources.remove(0).exec)
    }

    /// The longest time between two steps of a database server or its helper.
    pub(crate) fn store_period(&self) -> Duration {
        (self.heartbeat / 2).min(MAX_STORE_PERIOD)
    }

    /// Builds the simulation. All hosts are powered on within the first 100 ms.
    pub(crate) fn build(&self, seed: u64, detail: TraceLevel) -> World {
        let mut rng = Rng::new(seed);
        let hosts = self.nodes.iter().zip(self.configs()).map(|(node, config)| {
            let origin = Duration::from_nanos(rng.below(1 << 45));
            let span = u64::try_from(2 * self.drift_ppm + 1).unwrap();
            // Half of all clocks have the maximum drift.
            let drift_ppm = match rng.below(4) {
                0 if self.lease => self.drift_ppm,
                1 if self.lease => -self.drift_ppm,
                _ => i64::try_from(rng.below(span)).unwrap() - self.drift_ppm,
            };
            Host::new(
                node.name.to_string(),
                config,
                self.resources,
                Clock::new(origin, drift_ppm),
                self.script_profile.clone(),
            )
        });
        let hosts: Vec<_> = hosts.collect();
        let trace = Trace::new(detail);
        let mut kernel = Kernel::new(rng, trace, hosts, self.delay);
        kernel.lease = self.lease;
        if let Some(mode) = self.replication {
            let has_data = |host: &HostId| self.nodes[host.0].role != Role::Witness;
            let hosts: Vec<HostId> = (0..self.nodes.len()).map(HostId).filter(has_data).collect();
            kernel.create_database(&hosts, self.store_period());
            kernel.database.may_lose_writes = mode == ReplicationMode::Async;
            kernel.database.is_strict = mode == ReplicationMode::Strict;
        }
        World::new(kernel, &self.spare)
    }
}
