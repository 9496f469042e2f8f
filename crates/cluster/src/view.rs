//! The state of the whole cluster, as `hastmonctl cluster --json` prints it. `None` (null) means unknown or not
//! applicable. The field names are a released format, described in hastmonctl(8).
#![expect(missing_docs, reason = "hastmonctl(8) describes the fields")]

pub mod alert_notes;
pub mod causes;
mod choice;
mod cut_link;
mod headline;
mod merge;
pub mod print;
pub mod replies;
pub mod report;
pub mod status;

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use hastmon_core::readiness::Verdict;
use hastmon_core::restriction::{Maintenance, Restriction};
pub use hastmon_replica::finding::Severity;
use hastmon_replica::finding::{Finding, Relation, Remedy};
use serde::{Deserialize, Serialize};

/// Incremented when a field is removed or changes its meaning.
pub const SCHEMA: u32 = 1;

/// The cluster, as one node has collected it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterView {
    pub schema: u32,
    /// The node that collected this view.
    pub node: String,
    /// When it did so, in milliseconds since 1970.
    pub unix_ms: u64,
    pub level: Severity,
    /// One sentence that says whether anything is wrong.
    pub summary: String,
    /// The most severe problems come first.
    pub problems: Vec<Problem>,
    /// The same problems, sorted under their causes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    pub nodes: Vec<NodeView>,
    pub resources: Vec<ResourceView>,
}

/// A finding in one line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    pub level: Severity,
    /// The resources that share the problem; empty if it concerns a node.
    pub resources: Vec<String>,
    pub text: String,
    /// A command that helps.
    pub command: Option<String>,
}

/// A finding as it is shown, with those that follow from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cause {
    /// A [`CauseName`](hastmon_replica::cause::CauseName).
    pub name: String,
    #[serde(flatten)]
    pub problem: Problem,
    /// What is wrong and where, in a few words.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub summary: String,
    /// The error, or the evidence.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The node on which to run the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The next step, if that is no command.
    pub advice: Option<String>,
    /// The ways out that need a reason or a choice. They take the place of the command and the advice.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub choice: Vec<Way>,
    pub consequences: Vec<String>,
    /// Those of the consequences that have a command of their own, such as the one that lets the last of two hosts reboot alone.
    #[serde(skip)]
    pub with_remedy: Vec<String>,
    /// The finding has a command of its own.
    #[serde(skip)]
    pub has_remedy: bool,
    /// The text for a headline. `None` if the problem only says that the resource does not run.
    #[serde(skip)]
    pub brief: Option<String>,
    /// The cause is a node that is not heard, or a cut link.
    #[serde(skip)]
    pub is_absence: bool,
    #[serde(skip)]
    pub relation: Relation,
}

impl Cause {
    /// Shows a finding about `resource`, or else about a node. `usual` is the host and the command for one without a remedy.
    pub fn of(finding: &Finding, resource: Option<&str>, usual: Option<(&str, String)>) -> Self {
        let (mut next, mut choice) = (usual, Vec::new());
        for remedy in &finding.remedies {
            match remedy {
                Remedy::Run { node, command } => next = Some((node, command.clone())),
                Remedy::Advice(text, command) => choice.push(Way { text: text.to_string(), command: command.clone() }),
            }
        }
        let (host, command) = next.unzip();
        let resources = Vec::from_iter(resource.map(str::to_owned));
        Self {
            name: finding.cause.to_string(),
            problem: Problem { level: finding.severity, resources, text: finding.text().to_string(), command },
            summary: finding.summary.to_string(),
            detail: finding.detail.to_string(),
            host: host.map(str::to_owned),
            choice,
            brief: Some(finding.headline().to_string()),
            relation: finding.relation,
            has_remedy: finding.remedies.iter().any(|it| !matches!(it, Remedy::Advice(_, None))),
            ..Self::default()
        }
    }

    /// The problem, followed by the name under which the manual has it.
    pub fn title(&self) -> String {
        format!("{} [{}]", self.problem, self.name)
    }
}

/// One way out of a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Way {
    /// The action and the data that it loses. The text ends with a colon if a command follows.
    pub text: String,
    pub command: Option<String>,
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.command {
            Some(command) => write!(f, "{} {command}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

/// Lists up to three names and counts more, because an alert shows one line.
pub fn some_of(names: &[impl AsRef<str>]) -> String {
    match names {
        [first, more @ ..] if more.len() >= 3 => format!("{} and {} more", first.as_ref(), more.len()),
        few => few.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(", "),
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.resources.as_slice() {
            [] => f.write_str(&self.text),
            names => write!(f, "{}: {}", some_of(names), self.text),
        }
    }
}

/// One node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeView {
    pub name: String,
    /// The configured addresses, one for each network.
    pub addresses: Vec<String>,
    /// The address of its `http` line.
    pub http: Option<String>,
    /// Whether the node is a witness for all of its resources.
    pub witness: Option<bool>,
    /// Whether its daemon has answered, or is in contact with a node that has.
    pub up: bool,
    /// Why the node could not be asked.
    pub error: Option<String>,
    /// For a node that is not up: how long no node has had contact with it.
    pub silent_seconds: Option<f64>,
    pub drained: Option<Order>,
    pub version: Option<String>,
    /// Whether its cluster-wide settings are those of the collecting node.
    pub same_configuration: Option<bool>,
    /// Its contact with each other node; empty if it could not be asked.
    pub links: Vec<LinkView>,
}

/// The contact of one node with another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkView {
    pub to: String,
    pub up: bool,
    /// The addresses of `to` that do not work, if it has several.
    pub(crate) lost_addresses: Vec<String>,
}

/// Who requested a drain, stop or pause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    pub by: String,
    /// The node on which the command was run.
    pub node: String,
    pub since_unix_seconds: u64,
}

impl From<&Restriction> for Order {
    fn from(of: &Restriction) -> Self {
        Self { by: of.by.clone(), node: of.node.clone(), since_unix_seconds: of.since_unix_s }
    }
}

/// One resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceView {
    pub name: String,
    pub health: Health,
    pub runs_on: Option<String>,
    /// How long it has run there, as far as the daemon of that node has seen.
    pub running_seconds: Option<f64>,
    /// The resource ran there before that daemon started.
    pub running_longer: bool,
    pub epoch: u64,
    pub paused: Option<Order>,
    pub stopped: Option<Order>,
    /// The task of `hastmonctl postgresql` that has not ended.
    pub maintenance: Option<Maintenance>,
    /// The node that would take over, and the approximate failover time.
    pub takeover_node: Option<String>,
    pub takeover_seconds: Option<f64>,
    /// Why no node would take over. If this and `takeover_node` are both `None`, it is unknown.
    pub no_takeover: Option<String>,
    /// Of two nodes, the standby that is ready, but takes over only on an operator's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manual_takeover_node: Option<String>,
    /// A standby that is not ready, but tries to run the resource because no other node can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_resort_node: Option<String>,
    /// A node has `allow_address_on_both` in effect.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub address_may_be_on_both: bool,
    /// The parts, without their arguments; empty for a script.
    pub parts: Vec<String>,
    pub probes: Vec<ProbeView>,
    pub replicas: Vec<ReplicaView>,
    pub standbys: Vec<StandbyView>,
    /// The role and state on each node.
    pub nodes: Vec<Placement>,
}

/// The condition of a resource in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Healthy,
    /// It runs, but a check fails or it has another severe problem.
    Failing,
    /// An operator has forced the resource to run without a quorum, and it passes its checks.
    Forced,
    Starting,
    Stopping,
    /// An operator has stopped it.
    Stopped,
    /// It does not run, does not start, or keeps exiting.
    Down,
    /// The resource may be running on an unreachable node.
    #[default]
    Unknown,
}

/// A `check` or `require` line on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeView {
    pub node: String,
    pub keyword: String,
    pub probe: String,
    pub state: String,
}

/// The verdict on one standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyView {
    pub node: String,
    pub ready: bool,
    pub causes: Vec<String>,
    pub text: String,
}

impl From<&Verdict> for StandbyView {
    fn from(verdict: &Verdict) -> Self {
        let mut causes: Vec<String> = verdict.causes.iter().map(|(cause, _)| <&str>::from(cause).to_string()).collect();
        causes.dedup();
        Self { node: verdict.node.clone(), ready: causes.is_empty(), causes, text: verdict.describe().to_string() }
    }
}

/// One replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaView {
    pub node: String,
    pub state: String,
    pub in_sync: bool,
    pub lag_bytes: Option<u64>,
    /// For MariaDB, whose lag in bytes is known only if it is zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_transactions: Option<u64>,
    /// The age of the oldest change of files that the node lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files_lag_seconds: Option<u64>,
}

/// A resource on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    pub node: String,
    pub role: Option<String>,
    pub state: Option<String>,
}
