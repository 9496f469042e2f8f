//! The replication settings of a resource whose nodes each keep a copy of its data.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::postgresql::ServerLine;
use super::replication_mode::ReplicationMode;

/// How a resource replicates. All its nodes have the same value, witnesses included.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// When a write is acknowledged.
    pub mode: ReplicationMode,
    /// [`ReplicationMode::Async`] only: a standby that lags by more bytes than this is not promoted automatically.
    pub max_lag: u64,
    /// The nodes that are not witnesses, in the order of the file.
    pub data_nodes: Vec<String>,
    /// The `pg_setting` and `pg_hba` lines, in the order of the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub server_lines: Vec<ServerLine>,
    /// The data nodes that never join the in-sync set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replica_only: Vec<String>,
    /// `only_copy_needs_quorum off`: a primary with the only in-sync copy has its votes pinned, and outlasts their loss.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub pins_only_copy: bool,
}

impl super::Resource {
    /// Whether writes wait for the in-sync copies.
    pub fn is_synchronous(&self) -> bool {
        let mode = self.replication.as_ref().map(|replication| replication.mode);
        matches!(mode, Some(ReplicationMode::Sync | ReplicationMode::Strict))
    }

    /// Whether a primary with the only in-sync copy keeps serving without a quorum.
    pub fn pins_only_copy(&self) -> bool {
        self.replication.as_ref().is_some_and(|replication| replication.pins_only_copy)
    }

    /// Whether no write waits for the copy on `node`, and only an operator promotes it.
    pub fn is_replica_only(&self, node: &str) -> bool {
        self.replication.iter().flat_map(|replication| &replication.replica_only).any(|name| name == node)
    }

    /// The nodes that have a copy of the data.
    pub fn data_nodes(&self) -> impl Iterator<Item = &str> {
        self.replication.iter().flat_map(|replication| &replication.data_nodes).map(String::as_str)
    }

    /// Whether files or container images may be sent to another node. A resource without data has images too.
    pub fn shares_data_with(&self, node: &str) -> bool {
        if self.replication.is_some() {
            return self.data_nodes().any(|name| name == node);
        }
        self.peer_names.iter().any(|(address, name)| name == node && self.remotes.contains(address))
    }
}
