//! A configuration is on trial until every node has confirmed it. These are the messages and the stored values of a
//! trial. They may only gain optional fields.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::condition::Conditions;
use hastmon_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::overview::View;

/// How long a fault may last, and how long the command may be silent, unless the operator allows more. This leaves half
/// of a ten-second outage for the undo.
pub const GRACE: Duration = Duration::from_secs(5);
/// The limit for a wait that costs clients nothing, such as for a replica to get in sync.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// The limit for running hooks and for copying data. It is the default `stop_timeout` of a database.
pub(crate) const WORK_TIME: Duration = Duration::from_secs(300);
/// The pause between two looks at the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Each resource adds to that pause, so that daemons with thousands of them have time for their leases.
const POLL_PER_RESOURCE: Duration = Duration::from_millis(1);

/// The facts that each node needs to undo a change without the command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// A random number that identifies the trial.
    pub id: u64,
    /// The hash of the new configuration.
    pub identity: u64,
    /// The node on which the command runs.
    pub origin: String,
    /// The nodes that take part, in the order of the plan.
    pub nodes: Vec<String>,
    pub(crate) grace: Duration,
    /// For each node, the replicated resources that its reload interrupts.
    pub(crate) restarts: BTreeMap<String, BTreeSet<String>>,
    /// Those whose copy leaves the in-sync set when its server restarts.
    pub(crate) volatile: BTreeSet<String>,
    /// The removed resources that the command stops.
    pub(crate) stops: BTreeSet<String>,
    /// The resources that no node had before.
    pub(crate) added: BTreeSet<String>,
    pub(crate) before: View,
}

impl Terms {
    pub(crate) fn restarts_on(&self, node: &str) -> impl Iterator<Item = &String> {
        self.restarts.get(node).into_iter().flatten()
    }

    /// The pause between two looks at the nodes.
    pub fn poll_interval(&self) -> Duration {
        let resources = self.before.0.values().map(BTreeMap::len).max().unwrap_or_default();
        POLL_INTERVAL + POLL_PER_RESOURCE * u32::try_from(resources).unwrap_or_default()
    }
}

/// How far a trial is on one node. The change is kept if and only if all nodes store `Confirmed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The node undoes the change if the command falls silent or the daemon restarts.
    Trying,
    /// The change works on all nodes, so this one can safely wait until it learns whether all have stored that.
    Confirmed,
    /// The trial is over, and the node keeps its configuration.
    #[default]
    Kept,
    /// The node is returning to its previous configuration.
    Undoing,
    /// The undo is over.
    Undone,
}

impl Phase {
    /// Whether the configuration in effect may be one that is not known to work.
    pub const fn is_unproven(self) -> bool {
        matches!(self, Self::Trying | Self::Undoing)
    }

    /// Whether the trial is still in progress.
    pub const fn is_open(self) -> bool {
        !matches!(self, Self::Kept | Self::Undone)
    }
}

/// A message about a trial. It carries no files, and can only choose between two sets that a node has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Tests the connection. The reply is empty.
    Ping,
    /// The command is alive. The reply is empty.
    Renew,
    /// Only asks for the [`Standing`], which is also the reply to all orders below.
    Look,
    /// Tries new connections to these nodes, because an open link can hide a wrong address.
    Reach(Vec<String>),
    /// The change with this ID works on all nodes.
    Confirm(u64),
    /// All nodes have stored the confirmation.
    Keep(u64),
    /// Undoes the change, for this reason.
    Undo(u64, String),
    /// Ends a trial that has changed nothing, and leaves the operator's edits in place.
    Cancel(u64),
}

/// One node's latest trial and its resources.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// The ID of the trial.
    pub id: u64,
    /// Its [`Terms::origin`] and [`Terms::identity`].
    pub change: (String, u64),
    /// Its phase.
    pub phase: Phase,
    /// Why it is undone.
    pub why: String,
    /// Why the undo waits without a time limit.
    pub postponed: Option<String>,
    /// The new configuration may be in effect.
    pub has_new: bool,
    /// After the trial: parts that have left the configuration may still run.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_stopping: bool,
    /// The result of [`Order::Reach`].
    pub unreached: BTreeSet<String>,
    /// The node's resources.
    pub conditions: Conditions,
}

impl Standing {
    /// Whether a run on `me` must wait for an undo, because it cannot resume this trial.
    pub fn delays(&self, me: &str, identity: u64) -> bool {
        self.phase == Phase::Undoing
            || (self.phase == Phase::Trying && self.change.0 == me && self.change.1 != identity)
    }

    pub(crate) const fn undoes(&self, id: u64) -> bool {
        self.id == id && matches!(self.phase, Phase::Undoing | Phase::Undone)
    }
}

/// The nodes that have answered.
pub type Standings = BTreeMap<String, Standing>;

pub(crate) fn view_of(standings: &Standings) -> View {
    View(standings.iter().map(|(node, of)| (node.clone(), of.conditions.clone())).collect())
}
