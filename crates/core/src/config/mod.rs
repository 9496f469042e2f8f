//! The configuration file: one text for all nodes of a cluster, read for one of them.
//!
//! The way of a text, one file each:
//!
//! - `text`: the bytes of a file -> text;
//! - `files`: the file that is named and what it includes -> one text;
//! - `lexer`: text -> tokens with spans;
//! - `syntax`: tokens -> a tree of sections and settings; each `value` is checked on the way, `address` and `key` among them;
//! - `program`: what a resource is made of, or the script that runs it;
//! - `mask`: the passwords in the words of a part;
//! - `secret`: what stands behind a secret on its line;
//! - `habits`: hints for syntax that comes from other formats;
//! - `check`: what is wrong with the tree on every node;
//! - `cluster`: `node` and `witness` lines -> what follows from them for this node;
//! - `resolve`: the tree and the name of this node -> a [`Config`] in which nothing is missing (inheritance, defaults);
//! - `stop_times`: the time limits of `stop` and `kill`, and their defaults;
//! - `places`: where in the files stands what is looked for on a machine;
//! - `controls`: where the daemon may be asked that runs since before the errors of a file;
//! - `dump`: a [`Config`] -> text that reads as the same [`Config`];
//! - `short`: any configuration -> the shortest text that means the same on all nodes.
//!
//! `params` is the one table of what can be set where; `limits` has the defaults and limits; `problem` has the words for
//! everything that can be wrong, `diagnostic` collects and shows them.
//!
//! Decides all about the file. Never opens it, never asks the host for its name, never looks up an address.

mod address;
mod check;
mod cluster;
mod controls;
mod diagnostic;
mod dump;
mod files;
mod habits;
mod key;
mod lexer;
mod limits;
mod line;
#[cfg(test)]
mod lines_tests;
mod mask;
#[cfg(test)]
mod misread_tests;
mod params;
mod places;
mod problem;
mod program;
mod resolve;
mod secret;
mod shared;
mod short;
mod stop_times;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod words;

use alloc::borrow::ToOwned as _;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

pub use address::{Address, AddressError, DEFAULT_PORT, Family, Host, METRICS_PORT};
pub use controls::{controls, statedir};
pub use diagnostic::{Diagnostic, MAX_SHOWN};
pub use files::{Files, Include};
pub use key::{Algorithm, Key, NotAnAlgorithm, Secret, Theirs};
pub use limits::*;
pub use places::Places;
pub use problem::Severity;
pub use program::{Part, Program};
pub(crate) use shared::{DIGEST, PARTS};
pub use shared::{MAX_SHARED, Shared};
pub use short::{NotShort, Short, short};
pub(crate) use stop_times::LONGEST_ADVISED_STOP;
pub use stop_times::StopDefaults;
pub use text::decode;
pub use words::quote as word;

use crate::time::Duration;
use crate::types::Role;
use diagnostic::Problems;
use problem::Problem;

/// What one node knows from the configuration. It comes from [`load`] alone and is valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The name of this node.
    pub node: String,
    /// The path of the control socket.
    pub control: String,
    /// Where the daemon listens.
    pub listen: Address,
    /// The path of the directory of what must outlive the daemon.
    pub statedir: String,
    /// How much the history of events may take on the disk, in bytes; 0: there is none.
    pub history_bytes: u64,
    /// Where metrics are to be had, if anywhere.
    pub metrics: Option<Address>,
    /// The path of the script that is told of events, if there is one.
    pub notify: Option<String>,
    /// Whether the daemon and its workers ask the system to run before others and to stay in memory.
    pub realtime: bool,
    /// The device of the timer that resets this host when it stands still, if there is to be one.
    pub hardware_watchdog: Option<String>,
    /// How many resources may be on their way to run here at once; at least 1.
    pub max_hooks: u32,
    /// Who may talk about any resource.
    pub friends: Vec<Address>,
    /// The resources, in the order of the file.
    pub resources: Vec<Resource>,
}

/// What one node knows of one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    /// Its name, 1 to 255 bytes without control characters, and not `all`.
    pub name: String,
    /// What starts, stops and looks at it.
    pub exec: Program,
    /// Where the other nodes are found; empty (`none`) when that is not yet known.
    pub remotes: Vec<Address>,
    /// Who may complain about it or ask for its status besides the remotes. Those of the whole file if it has none of its own.
    pub friends: Vec<Address>,
    /// Of two primaries the one with the lower number stays; never negative.
    pub priority: i32,
    /// Of those that wait to be started the one with the highest is first; at equal ones, the first of the file.
    pub weight: i32,
    /// How long a peer may take to answer.
    pub timeout: Duration,
    /// How many starts in vain end in giving up.
    pub attempts: u32,
    /// The time between two heartbeats.
    pub heartbeat_interval: Duration,
    /// How many complaints a secondary bears: at one more it takes over.
    pub complaint_count: u32,
    /// How long a complaint counts.
    pub complaint_interval: Duration,
    /// How long a primary may go on without hearing from a majority: [`MIN_LEASE_HEARTBEATS`] heartbeats or more.
    pub lease: Duration,
    /// The role at the start of the daemon.
    pub role_on_start: Role,
    /// Whether a secondary takes over by itself from a primary that fails, with the lease.
    pub auto_takeover: bool,
    /// The time limit of the `start` hook.
    pub start_timeout: Duration,
    /// The time limit of the `stop` hook.
    pub stop_timeout: Duration,
    /// The time limit of the `kill` hook; `None`: what runs it does not know that.
    pub kill_timeout: Option<Duration>,
    /// How parts are stopped where the file sets no `stop_timeout`.
    #[serde(default, skip_serializing_if = "StopDefaults::is_unused")]
    pub stop_defaults: StopDefaults,
    /// The time limit of the `status` hook.
    pub status_timeout: Duration,
    /// The time limit of each of the other hooks.
    pub hook_timeout: Duration,
    /// The file in which the number of the process stands that the script has started, if it says so.
    pub pidfile: Option<String>,
    /// The path of the script that turns a node off, if there is one.
    pub fence: Option<String>,
    /// The time limit of the `fence` script.
    pub fence_timeout: Duration,
    /// Of two nodes that do not hear each other: how much later than the first the second calls its fence script.
    pub fence_delay: Duration,
    /// A node whose vote has run out keeps it for who had it, until that node is back or the `fence` script has turned it off. Only where there is one.
    pub fence_required: bool,
    /// The fence script turns a whole host off: one call counts for all resources that have the same one.
    pub fence_shared: bool,
    /// What follows a `stop` that failed or outlived its time limit. [`StopFailure::Fence`] only where there is a `fence`.
    pub on_stop_failure: StopFailure,
    /// Scripts keep the daemon's locale. Otherwise they run with `LC_ALL=C`.
    #[serde(default)]
    pub inherit_locale: bool,
    /// The path of the script that is told of its events, if there is one.
    pub notify: Option<String>,
    /// The shared key, if there is one.
    pub key: Option<Key>,
    /// All nodes that have a section in it, this one included, in the order of the file.
    pub nodes: Vec<String>,
    /// What the file says for all nodes alike, to be compared with the files of others.
    pub shared: Shared,
    /// Where the other nodes find this one, by their sections of the same file: to be told when its calls come from elsewhere.
    pub called: Vec<Address>,
    /// The other nodes by their addresses, as far as the file tells: one that has never answered has a name all the same.
    pub others: Vec<(Address, String)>,
}

/// What a node does, besides telling it and trying again, when a `stop` has failed and the resource may still run here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr, strum::EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum StopFailure {
    /// Nothing more.
    Log,
    /// It has the `fence` script turn this node off.
    Fence,
    /// It reboots this host.
    Reboot,
}

impl StopFailure {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Log, Self::Fence, Self::Reboot];

    /// The word for it in the configuration.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The bytes that SHA-256 takes in at once, and keeps until it has as many.
const SHA256_BLOCK: usize = 64;

impl Config {
    /// The resource of this name.
    pub fn resource(&self, name: &str) -> Option<&Resource> {
        self.resources.iter().find(|resource| resource.name == name)
    }

    /// The configuration as it is understood, in words that read as the same [`Config`] on the same node, but for secrets, which are
    /// masked, and for [`Resource::shared`], [`Resource::called`] and [`Resource::others`], which are about the file.
    pub fn dump(&self) -> String {
        dump::dump(self)
    }

    /// Stands for all that a file says, secrets included, but for [`Config::statedir`]: a daemon may have been started with another one.
    pub fn digest(&self) -> u64 {
        let mut hash = Sha256::new();
        hash.update(Self { statedir: String::new(), ..self.clone() }.dump());
        let keys = self.resources.iter().filter_map(|resource| resource.key.as_ref());
        keys.for_each(|key| hash.update(key.secret.as_bytes()));
        let programs = self.resources.iter().map(|resource| &resource.exec).filter(|exec| exec.has_secrets());
        programs.filter_map(Program::lines).for_each(|lines| hash.update(Zeroizing::new(lines).as_bytes()));
        let bytes: [u8; 32] = hash.finalize_reset().into();
        // The end of what it was given stays in its memory otherwise: a secret, perhaps.
        hash.update([0; SHA256_BLOCK - 1]);
        core::hint::black_box(&hash);
        let [a, b, c, d, e, f, g, h, ..] = bytes;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }
}

/// The name of this node: of the host, or as the administrator says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeName(String);

/// A text that cannot name a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the name of a node has 1 to {MAX_NAME_LEN} bytes and no control characters")]
pub struct NotANodeName;

impl NodeName {
    /// Takes the name of the host, with or without its domain.
    ///
    /// # Errors
    /// When no `on NODE` could ever have this name.
    pub fn new(name: &str) -> Result<Self, NotANodeName> {
        let is_name = (1..=MAX_NAME_LEN).contains(&name.len()) && !name.contains(char::is_control);
        is_name.then(|| Self(name.to_owned())).ok_or(NotANodeName)
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Resource {
    /// How long the resource may run on when the lease is over: until `kill` has ended it, or `stop` where there is none. A dead primary's votes are held
    /// for `lease` and this, and the drift of clocks.
    pub fn last_budget(&self) -> Duration {
        self.kill_limit().unwrap_or(self.stop_timeout)
    }

    /// Who may call for it, and is called: its remotes, then its friends.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.remotes.iter().chain(&self.friends)
    }

    /// The node that has this address, as far as the file tells.
    pub fn node_at(&self, address: &Address) -> Option<&str> {
        self.others.iter().find(|(known, _)| known == address).map(|(_, node)| node.as_str())
    }

    /// The nodes that must not answer at any of the several ways of an address, because it is that of another one.
    pub fn not_at(&self, address: &Address) -> Vec<String> {
        let Some(meant) = self.node_at(address).filter(|_| !address.also.is_empty()) else { return Vec::new() };
        self.nodes.iter().filter(|node| *node != meant).cloned().collect()
    }

    /// What the resource calls this node, among its `nodes`: by its full name or else by its short one.
    pub fn own_name<'a>(&self, node: &'a str) -> &'a str {
        if self.nodes.iter().any(|name| name == node) { node } else { short_name(node) }
    }
}

/// The part of a host name before the first dot.
fn short_name(name: &str) -> &str {
    name.split('.').next().unwrap_or_default()
}

/// What [`load`] found.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The configuration; `None` exactly when there is an error among the diagnostics.
    pub config: Option<Config>,
    /// Errors and warnings in the order of the file.
    pub diagnostics: Vec<Diagnostic>,
}

/// Reads the text of a configuration for one node. The whole text is checked, whatever is wrong with it.
pub fn load(text: &str, node: &NodeName) -> Outcome {
    load_files(&Files::new("", Zeroizing::new(text.to_owned())), node)
}

/// The same for a text that includes others.
pub fn load_files(files: &Files, node: &NodeName) -> Outcome {
    if files.length() > MAX_FILE_LEN {
        let mut problems = Problems::new("", &[]);
        problems.report(0..0, &Problem::FileTooLong);
        return Outcome { config: None, diagnostics: problems.finish() };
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
    Outcome { config, diagnostics }
}
