//! The messages between `hastmonctl apply` and the daemons. They may only gain optional fields.

use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::preview::Preview;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;

/// One request to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Returns the files to which a rollback leads. Only for the local node.
    Previous,
    /// Validates the attached files, or else those on disk, and returns a [`Report`]. Changes nothing.
    Validate {
        /// For [`Preview::secrets`].
        salt: u64,
    },
    /// Takes the lock, unless the node has reloaded since the report with this [`Report::generation`].
    Lock {
        /// The value in that report.
        generation: u64,
    },
    /// Extends the lock.
    Renew,
    /// Writes the attached files. An ordinary reload follows.
    Write,
    /// Begins a trial of the attached files, and returns its terms. Only for nodes that answer orders.
    Begin,
    /// Writes the files of that trial. An ordinary reload follows.
    Install,
    /// Writes back the files that are in effect.
    Undo,
    /// Releases the lock.
    Unlock,
    /// After a rollback, starts one resource's [`Report::adopted`] parts without hastmon. Only for nodes that report any.
    GiveBack,
}

/// The result of a successful validation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The effects of the reload.
    pub preview: Preview,
    /// The changes against the configuration in effect, with secrets masked.
    pub diff: String,
    /// One line each.
    pub warnings: Vec<String>,
    /// The resources whose server on this node listens on a new address only after a restart.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restarts: Vec<String>,
    /// The files are already on disk and in effect.
    pub is_current: bool,
    /// Changes with each reload and restart.
    pub generation: u64,
    /// The configurations that the node has had, if it records them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// Resources, each with the parts that the last `apply` found running on this node, and that the files lack.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<(String, String)>,
    /// The path of each `directory` line that the change adds on this node, and whether it exists there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub new_directories: Vec<(String, bool)>,
}

impl Report {
    /// The warning about a new directory that is missing on the primary, or on all nodes.
    pub fn missing_directory(path: &str) -> String {
        alloc::format!("directory {path} does not exist, so its line replicates nothing: check the path, or create it")
    }
}
