//! The configuration file: one text for all nodes of a cluster, resolved for one of them.
//!
//! The stages, one module each:
//!
//! - `text`: file bytes -> text;
//! - `files`: the main file and its includes -> one text;
//! - `lexer`: text -> tokens with spans;
//! - `syntax`: tokens -> a tree of sections and settings; `value`, `address` and `key` validate the values;
//! - `program`: the parts of a resource, or the script that runs it;
//! - `words`: the helpers that the parsers of whole lines share;
//! - `probe`, `probe_line` and `url`: the `check` and `require` lines of a resource;
//! - `mask`: finds passwords in the arguments of a part;
//! - `masked_text`: a text with its secrets masked, for a diff;
//! - `address_change`: compares the addresses of two definitions of a resource;
//! - `secret`: classifies the text that follows a secret on its line;
//! - `habits`: hints for syntax that comes from other formats;
//! - `check`: checks of the tree that do not depend on the node;
//! - `cluster`: `node` and `witness` lines -> derived settings for this node;
//! - `resolve`: the tree and this node's name -> a complete [`Config`] (inheritance, defaults);
//! - `stop_times`: the timeouts of `stop` and `kill`, and their defaults;
//! - `locations`: the file and line of each part, probe and script;
//! - `control_sockets`: finds the control socket in a configuration that has errors;
//! - `dump`: a [`Config`] -> text that loads as the same [`Config`];
//! - `short`: any configuration -> the shortest text that means the same on all nodes.
//!
//! `params` is the table of parameters and where each is allowed; `limits` has the defaults and limits; `problem`
//! defines all errors and warnings, and `diagnostic` collects and renders them.
//!
//! `time` and `types` have the basic types that the crates above share with the configuration.
//!
//! This crate does no I/O: it never opens a file, reads the host name or resolves an address.
#![no_std]

extern crate alloc;

mod address;
mod address_change;
mod alert;
mod check;
mod client_proxy;
mod cluster;
mod compose;
mod control_sockets;
mod diagnostic;
pub mod directory;
mod drbd;
mod dump;
mod fence_agent;
mod files;
mod format;
mod habits;
mod key;
mod known_secrets;
mod lexer;
mod limits;
mod line;
mod locations;
#[cfg(test)]
mod manual_tests;
mod mariadb;
mod mask;
mod masked_text;
#[cfg(test)]
mod misread_tests;
#[cfg(test)]
mod node_line_tests;
mod pair;
mod params;
pub mod part_output;
mod postgresql;
mod probe;
mod probe_line;
#[cfg(test)]
mod probe_tests;
mod problem;
mod process_line;
mod program;
pub mod reachability;
mod replication;
mod replication_mode;
#[cfg(test)]
mod replication_tests;
mod resolve;
mod route;
mod secret;
mod shared;
pub mod shell;
mod short;
mod stop_times;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
pub mod time;
pub mod types;
mod url;
mod value;
mod words;

use alloc::borrow::ToOwned as _;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

pub use address::{Address, AddressError, DEFAULT_PORT, Family, Host, METRICS_PORT};
pub use address_change::AddressChange;
pub use alert::{AlertFormat, AlertTarget};
pub use client_proxy::{ClientProxy, Pgbouncer, ProxyControl};
pub use compose::{ComposeLine, ContainerEngine};
pub use control_sockets::{control_sockets, count_hosts, statedir};
pub use diagnostic::{Diagnostic, MAX_SHOWN};
pub use drbd::{DrbdLine, DrbdOptions};
pub use fence_agent::FenceAgent;
pub use files::{ConfigFiles, Include, SecretFile};
pub use format::{format_duration, hex, is_deceptive, is_one_line, quote as word};
pub use key::{Algorithm, Key, NotAnAlgorithm, Secret, SecretMatch};
pub use limits::*;
pub use locations::SourceLocations;
pub use mask::is_like_secret;
pub use mask::output::masked_output;
pub use masked_text::masked_text;
pub use pair::{PairMode, PairSettings};
pub use params::ReplicatedKind;
pub use postgresql::ServerLine;
pub use probe::{CheckFailure, HttpProbe, Probe, ProbeTarget};
pub use problem::Severity;
pub use process_line::ProcessLine;
pub use program::properties::Properties;
pub use program::{Part, Program};
pub use replication::Replication;
pub use replication_mode::ReplicationMode;
pub use route::{MAX_ROUTES, Provider, Route};
pub use secret::MASK;
pub use shared::{DIGEST, PARTS};
pub use shared::{MAX_SHARED, SharedSettings};
pub use short::{ShortConfig, ShortenError, short};
pub use stop_times::LONGEST_ADVISED_STOP;
pub use stop_times::StopDefaults;
pub use text::{TextError, check_text, decode};
pub use value::{parse_duration, parse_duration_up_to, parse_size};

use crate::time::Duration;
use crate::types::Role;
use diagnostic::Problems;
use problem::Problem;

/// The configuration of one node. Only [`load`] creates it, so it is valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The name of this node.
    pub node: String,
    /// The path of the control socket.
    pub control: String,
    /// The address on which the daemon listens.
    pub listen: Address,
    /// The directory for state that must survive a restart of the daemon.
    pub statedir: String,
    /// Disk space limit of the event history, in bytes; 0 disables the history.
    pub history_bytes: u64,
    /// The address on which metrics are served, if any.
    pub metrics: Option<Address>,
    /// The address on which the web page and the health endpoints are served, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<Address>,
    /// Whether other nodes may replace this node's configuration.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub remote_apply: bool,
    /// With `remote_apply`: a hash of the files without their secrets, by which a node is seen to be out of date. Only
    /// the daemon sets it.
    #[serde(skip)]
    pub files_digest: Option<u64>,
    /// Like `files_digest`, but a changed secret also changes this hash.
    #[serde(skip)]
    pub identity: Option<u64>,
    /// The public half of the key that another node needs to replace this node's configuration, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_key: Option<String>,
    /// The Unix group whose members may run the read-only commands, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_group: Option<String>,
    /// The path of the script that is notified of events, if any.
    pub notify: Option<String>,
    /// The receivers of the `alert` lines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<AlertTarget>,
    /// Whether the daemon and its workers request a higher scheduling priority and lock their memory.
    pub realtime: bool,
    /// The hardware watchdog device that resets this host if it hangs, if enabled.
    pub hardware_watchdog: Option<String>,
    /// How many resources may be starting on this node at once; at least 1.
    pub max_hooks: u32,
    /// Addresses that may send requests about any resource.
    pub friends: Vec<Address>,
    /// The `fence_agent` lines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fence_agents: Vec<FenceAgent>,
    /// The name of this witness among those of several clusters on its host, if it is one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_instance: Option<String>,
    /// The resources, in the order of the file.
    pub resources: Vec<Resource>,
}

/// The configuration of one resource on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    /// The resource name: 1 to 255 bytes without control characters, and not `all`.
    pub name: String,
    /// The script or parts that start, stop and check the resource.
    pub exec: Program,
    /// How the resource replicates its data, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// The addresses of the other nodes; empty (`none`) if they are not yet known.
    pub remotes: Vec<Address>,
    /// Addresses besides the remotes that may send complaints or status requests. Defaults to the top-level `friends`.
    pub friends: Vec<Address>,
    /// If two nodes are primary, the one with the lower number stays primary. Never negative.
    pub priority: i32,
    /// Start order: queued resources with a higher weight start first. Ties follow the order of the file.
    pub weight: i32,
    /// How long a peer may take to answer.
    pub timeout: Duration,
    /// Number of failed starts after which the node gives up.
    pub attempts: u32,
    /// The time between two heartbeats.
    pub heartbeat_interval: Duration,
    /// Number of complaints that a secondary tolerates; one more triggers a takeover.
    pub complaint_count: u32,
    /// How long a complaint stays valid.
    pub complaint_interval: Duration,
    /// How long a primary may continue without a reply from a majority: at least [`MIN_LEASE_HEARTBEATS`] heartbeats.
    pub lease: Duration,
    /// The role taken when the daemon starts.
    pub role_on_start: Role,
    /// Lease mode: whether a secondary takes over automatically from a failed primary.
    pub auto_takeover: bool,
    /// The time limit of the `start` hook.
    pub start_timeout: Duration,
    /// The time limit of the `stop` hook.
    pub stop_timeout: Duration,
    /// The time limit of the `kill` hook; `None` if the script or parts are not declared to support `kill`.
    pub kill_timeout: Option<Duration>,
    /// Default stop limits for parts, used when `stop_timeout` is not set.
    #[serde(default, skip_serializing_if = "StopDefaults::is_unused")]
    pub stop_defaults: StopDefaults,
    /// The time limit of the `status` hook.
    pub status_timeout: Duration,
    /// The time limit of each of the other hooks.
    pub hook_timeout: Duration,
    /// The file that holds the PID of the process started by the script, if configured.
    pub pidfile: Option<String>,
    /// The fencing method, if any: the path of a script, or a fixed word for [`fence_agents`](Self::fence_agents).
    pub fence: Option<String>,
    /// The agents that fence the nodes. Empty if a script does that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fence_agents: Vec<FenceAgent>,
    /// The time limit of the `fence` script.
    pub fence_timeout: Duration,
    /// When two nodes lose contact, the second runs its fence script this much later than the first.
    pub fence_delay: Duration,
    /// An expired vote stays bound to its holder until that node returns or the `fence` script has fenced it. Requires
    /// a `fence` script.
    pub fence_required: bool,
    /// The fence script powers off a whole host, so one run counts for all resources that use the same script.
    pub fence_shared: bool,
    /// The action after a `stop` that failed or timed out. [`StopFailure::Fence`] requires a `fence` script.
    pub on_stop_failure: StopFailure,
    /// The `check` lines: those of the resource, then those of this node's `on` section. Only the daemon uses probes,
    /// and they may hold credentials, so they are not serialized for workers or files.
    #[serde(skip)]
    pub checks: Vec<Probe>,
    /// The `require` lines, in the same order as [`checks`](Self::checks).
    #[serde(skip)]
    pub requirements: Vec<Probe>,
    /// The reaction to a failed check. Always the default if there are no checks.
    #[serde(skip)]
    pub on_check_failure: CheckFailure,
    /// The proxies that hold clients during a planned move. Only the daemon uses them.
    #[serde(skip)]
    pub proxies: Vec<ClientProxy>,
    /// The addresses and names that providers must point at the primary. Only the daemon uses them.
    #[serde(skip)]
    pub routes: Vec<Route>,
    /// The paths and volumes that are meant to stay on each host. Only hastmonctl uses them.
    #[serde(skip)]
    pub local_paths: Vec<String>,
    /// Scripts keep the daemon's locale. Otherwise they run with `LC_ALL=C`.
    #[serde(default)]
    pub inherit_locale: bool,
    /// The path of the script that is notified of this resource's events, if any.
    pub notify: Option<String>,
    /// The shared key, if there is one.
    pub key: Option<Key>,
    /// The value of `secret_file`, if the key comes from there.
    #[serde(skip)]
    pub secret_file: Option<String>,
    /// This node is a witness instance. It lacks the script or parts, so it cannot be primary or secondary.
    #[serde(skip)]
    pub is_vote_only: bool,
    /// The settings for two nodes without fencing; see [`pair_mode`](Self::pair_mode).
    #[serde(default, skip_serializing_if = "PairSettings::is_unused")]
    pub pair: PairSettings,
    /// All nodes of the resource, including this one, in the order of the file.
    pub nodes: Vec<String>,
    /// The cluster-wide settings, which nodes compare to detect differing configurations.
    pub shared: SharedSettings,
    /// This node's addresses according to the other nodes' sections. Used to warn when its connections come from a
    /// different address.
    #[serde(rename = "called")]
    pub own_addresses: Vec<Address>,
    /// The names of the other nodes by address, as far as the configuration shows them. This names a node that has
    /// never answered.
    #[serde(rename = "others")]
    pub peer_names: Vec<(Address, String)>,
}

/// The action, besides logging and retrying, when `stop` has failed and the resource may still be running here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr, strum::EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum StopFailure {
    /// Only log and retry.
    Log,
    /// Fence this node with the `fence` script.
    Fence,
    /// Reboot this host.
    Reboot,
}

impl StopFailure {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::Log, Self::Fence, Self::Reboot];

    /// The keyword in the configuration.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The SHA-256 block size in bytes. The hasher buffers input until a block is full.
const SHA256_BLOCK: usize = 64;

impl Config {
    /// The receivers that this node sends to, each with a name that may be shown. A shared witness sends no mail, because
    /// its sandbox denies `sendmail` the privileges that it needs.
    pub fn own_alerts(&self) -> Vec<(String, AlertTarget)> {
        let mut own = Vec::new();
        for (index, target) in self.alerts.iter().enumerate() {
            if target.is_url() {
                own.push((alloc::format!("the URL of alert line {}", index + 1), target.clone()));
            } else if self.witness_instance.is_none() {
                own.push((target.address().to_owned(), target.clone()));
            }
        }
        own
    }

    /// This node's name as the file writes it, which may lack the domain.
    pub fn own_name(&self) -> &str {
        self.resources.first().map_or(&self.node, |first| first.own_name(&self.node))
    }

    /// The resource with this name.
    pub fn resource(&self, name: &str) -> Option<&Resource> {
        self.resources.iter().find(|resource| resource.name == name)
    }

    /// Why a daemon that was started with `--legacy-peers` cannot use this configuration.
    pub fn why_not_legacy(&self) -> Option<String> {
        let name = &self.resources.iter().find(|resource| resource.replication.is_some())?.name;
        Some(alloc::format!("resource {name}: replication needs the lease: start hastmon without --legacy-peers"))
    }

    /// The resolved configuration as text that loads as the same [`Config`] on the same node. Exceptions: secrets are
    /// masked, and [`Resource::shared`], [`Resource::own_addresses`] and [`Resource::peer_names`] depend on the
    /// original file.
    pub fn dump(&self) -> String {
        dump::dump(self)
    }

    /// A hash of the configuration, including secrets. It leaves out [`Config::statedir`], because a daemon may have
    /// been started with a different one.
    pub fn digest(&self) -> u64 {
        let mut hash = Sha256::new();
        hash.update(Self { statedir: String::new(), ..self.clone() }.dump());
        let keys = self.resources.iter().filter_map(|resource| resource.key.as_ref());
        keys.for_each(|key| hash.update(key.secret.as_bytes()));
        let programs = self.resources.iter().map(|resource| &resource.exec).filter(|exec| exec.has_secrets());
        programs.filter_map(Program::lines).for_each(|lines| hash.update(Zeroizing::new(lines).as_bytes()));
        let probes = self.resources.iter().flat_map(|resource| resource.checks.iter().chain(&resource.requirements));
        probes.for_each(|probe| hash.update(Zeroizing::new(probe.line(false)).as_bytes()));
        self.fence_agents.iter().flat_map(FenceAgent::secrets).for_each(|secret| hash.update(secret));
        self.alerts.iter().for_each(|target| hash.update(target.address()));
        let bytes: [u8; 32] = hash.finalize_reset().into();
        // Overwrite the hasher's buffer, which still holds the end of the input and may contain a secret.
        hash.update([0; SHA256_BLOCK - 1]);
        core::hint::black_box(&hash);
        let [a, b, c, d, e, f, g, h, ..] = bytes;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }
}

/// The name of this node: the host name, or a name given by the administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeName(String);

/// Error: the text is not a valid node name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node name must have 1 to {MAX_NAME_LEN} bytes and no control characters")]
pub struct InvalidNodeName;

impl NodeName {
    /// Accepts a host name, with or without its domain.
    ///
    /// # Errors
    /// If the name is empty, too long or contains control characters.
    pub fn new(name: &str) -> Result<Self, InvalidNodeName> {
        let is_name = (1..=MAX_NAME_LEN).contains(&name.len()) && !name.contains(char::is_control);
        is_name.then(|| Self(name.to_owned())).ok_or(InvalidNodeName)
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Resource {
    /// The `pg_setting` and `pg_hba` lines.
    pub fn server_lines(&self) -> &[ServerLine] {
        self.replication.as_ref().map_or(&[], |replication| &replication.server_lines)
    }

    /// The replicating part, with all [`server_lines`](Self::server_lines) among its options.
    pub fn replica_part(&self) -> Option<Part> {
        let others = self.server_lines().iter().filter(|line| !line.needs_restart());
        Some(self.exec.replicated_part()?.clone().with_server_lines(others))
    }

    /// The stop budget: how long the resource may keep running after the lease expires. This is the time limit of
    /// `kill`, or of `stop` if there is no `kill`. A dead primary's votes stay bound for `lease` plus this, plus clock
    /// drift.
    pub fn stop_budget(&self) -> Duration {
        self.kill_limit().unwrap_or(self.stop_timeout)
    }

    /// The path of the fence script, unless agents or nothing fence the nodes.
    pub fn fence_script(&self) -> Option<&str> {
        self.fence.as_deref().filter(|_| self.fence_agents.is_empty())
    }

    /// The agent that fences a node.
    pub fn fence_agent(&self, node: &str) -> Option<&FenceAgent> {
        self.fence_agents.iter().find(|agent| agent.node == node)
    }

    /// All peer addresses of the resource: its remotes, then its friends.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.remotes.iter().chain(&self.friends)
    }

    /// The name of the node with this address, if the configuration shows it.
    pub fn node_at(&self, address: &Address) -> Option<&str> {
        self.peer_names.iter().find(|(known, _)| known == address).map(|(_, node)| node.as_str())
    }

    /// For an address with several paths and a known owner: the other nodes, none of which may answer on any of those
    /// paths.
    pub fn nodes_not_at(&self, address: &Address) -> Vec<String> {
        let Some(meant) = self.node_at(address).filter(|_| !address.alternates.is_empty()) else { return Vec::new() };
        self.nodes.iter().filter(|node| *node != meant).cloned().collect()
    }

    /// This node's name in the resource's `nodes`: the full name if it is listed, otherwise the short one.
    pub fn own_name<'a>(&self, node: &'a str) -> &'a str {
        if self.nodes.iter().any(|name| name == node) { node } else { short_name(node) }
    }
}

/// The part of a host name before the first dot.
fn short_name(name: &str) -> &str {
    name.split('.').next().unwrap_or_default()
}

/// The result of [`load`].
#[derive(Clone, Debug)]
pub struct LoadOutcome {
    /// The configuration; `None` exactly when there is an error among the diagnostics.
    pub config: Option<Config>,
    /// Errors and warnings in the order of the file.
    pub diagnostics: Vec<Diagnostic>,
}

/// Loads a configuration text for one node. Checking continues after errors, so the whole text is checked.
pub fn load(text: &str, node: &NodeName) -> LoadOutcome {
    load_files(&ConfigFiles::new("", Zeroizing::new(text.to_owned())), node)
}

/// Loads a configuration that may consist of several files, for one node.
pub fn load_files(files: &ConfigFiles, node: &NodeName) -> LoadOutcome {
    if files.length() > MAX_FILE_LEN {
        let mut problems = Problems::new("", &[]);
        problems.report(0..0, &Problem::FileTooLong);
        return LoadOutcome { config: None, diagnostics: problems.finish() };
    }
    let joined = files.join();
    let mut problems = Problems::new(&joined.text, &files.starts());
    let file = syntax::parse(&joined, &mut problems);
    check::check(&file, &mut problems);
    check::unused(&file, node, &mut problems);
    let config = resolve::resolve(&file, node, &mut problems);
    let config = (!problems.has_errors()).then_some(config);
    let mut diagnostics = problems.finish();
    habits::explain(&joined.text, &mut diagnostics);
    LoadOutcome { config, diagnostics }
}
