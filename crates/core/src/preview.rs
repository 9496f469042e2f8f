//! The effects of a reload on one node, as that node reports them. Other releases read these values, so [`Effect`] must
//! not gain variants, and [`Preview`] may gain only optional fields.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

/// The effect of a reload on one resource of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The settings change. Nothing is interrupted, except as listed in [`Preview::copies`].
    Changed,
    /// The resource is new, and this node would not start it by itself.
    Added,
    /// The resource is new, and this node may start it.
    Started,
    /// The resource is removed, and does not run here.
    Removed,
    /// Addresses of the running resource are added or removed.
    Readdressed,
    /// The running resource gets its new parts when its pause ends.
    AfterPause,
    /// The resource keeps running here although this node becomes its witness.
    MustMove,
    /// The running resource is stopped and started.
    Restarted,
    /// The running resource is removed.
    Stopped,
}

/// The effect of a reload on one node's copy of replicated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyEffect {
    /// The server is stopped, and its files stay.
    Stopped,
    /// The server is restarted with the same data.
    Restarted,
    /// The server is restarted, and loses the data that it has only in memory.
    Emptied,
    /// The server is replaced by one with another data directory, or of another kind.
    Moved,
    /// An effect that a later release has added.
    #[serde(other)]
    Unknown,
}

impl CopyEffect {
    /// Whether a server runs again afterwards.
    pub fn restarts(self) -> bool {
        self != Self::Stopped
    }

    /// Completes the sentence "its database server will ...".
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Stopped => "be STOPPED",
            Self::Restarted | Self::Unknown => "be RESTARTED",
            Self::Emptied => "be RESTARTED, and reload its data from disk or from another copy",
            Self::Moved => "be RESTARTED with OTHER DATA; the old data stays where it is",
        }
    }
}

/// State that a resource would lose with its name, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RenameObstacle {
    /// Its in-sync set and its running servers.
    Replicated,
    /// Its pause.
    Paused,
    /// An operator's stop.
    Stopped,
}

/// The effects that a reload would have on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Preview {
    /// The resources that would change.
    pub effects: BTreeMap<String, Effect>,
    /// The resources whose database server on this node would be stopped or restarted.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, CopyEffect>,
    /// The new name of each resource that seems to be renamed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub renames: BTreeMap<String, String>,
    /// The state that each of those would lose, by its old name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rename_obstacles: BTreeMap<String, RenameObstacle>,
    /// Resources, each with a description of redundancy that it would lose.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<(String, String)>,
    /// The node on which each of the removed resources runs, as far as this node knows.
    pub removed_from: BTreeMap<String, String>,
    /// For each resource, the nodes that get another address while they [may still be serving](crate::lease::unseen).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replaced_primaries: BTreeMap<String, Vec<String>>,
    /// The nodes that this node's resources have now.
    pub nodes: BTreeSet<String>,
    /// Why no order of reloads would be safe for the cluster, although this node would accept its own.
    pub hazards: Vec<String>,
    /// A salted hash of the new secret of each resource. A `secret_file` may differ between nodes.
    pub secrets: BTreeMap<String, u64>,
    /// A secret would be set, replaced or removed.
    pub changes_secret: bool,
    /// The control socket or the address of a peer would change.
    pub changes_addresses: bool,
    /// The node is a primary, or would be the first choice for a new resource.
    pub is_primary: bool,
    /// A part that the change adds runs on this node already.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub runs_new_part: bool,
    /// Resources, each with a new unit or stack that a host may be running by itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub new_services: Vec<(String, String)>,
    /// The resolved configuration is the one in effect.
    pub is_same: bool,
}
