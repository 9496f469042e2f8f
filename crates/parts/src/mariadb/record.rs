//! hastmon's durable record of a copy. It is in the data directory, and no backup tool of MariaDB copies it.

use hastmon_replica::CopyId;
use serde::{Deserialize, Serialize};

use super::gtid::History;

pub(super) const RECORD: &str = "hastmon.json";

/// How far the data has come on its way into the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// The data last ran outside hastmon, so no binary log describes it. It becomes a new database.
    #[default]
    Outside,
    /// The data is as the package has created it, and has no history.
    Unused,
    /// The old data is being set aside for a clone.
    Leaving,
    /// The directory has only the files of an unfinished clone.
    Cloning,
    /// The clone is complete, but its server does not know this history yet.
    Cloned(History),
    /// The binary log describes the data.
    Logged,
    /// The primary was given back to its host with this history.
    GivenBack(History),
    /// The data has returned from there, with writes that no other copy has. It has not been promoted since.
    Returned,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) node: String,
    pub(super) id: u64,
    pub(super) stage: Stage,
    /// The server ID of the latest launch.
    pub(super) server: u32,
    /// The server IDs of launches that were not promoted. A transaction with one of them was written on a replica.
    pub(super) standbys: Vec<u32>,
    /// The copy has not replicated since it last served clients. Accounts that ignore `read_only` keep writing while it
    /// restarts, and that only continues its history.
    pub(super) has_served_last: bool,
    /// The history at the promotion of the latest launch.
    pub(super) promoted: Option<History>,
    /// Why the copy differs from what it has acknowledged. Only a rebuild or a forced promotion ends that.
    pub(super) damage: Option<String>,
    /// Why the last replay of the relay log has failed.
    pub(super) replay_error: Option<String>,
}

impl Record {
    pub(super) fn new(node: &str, stage: Stage) -> Result<Self, String> {
        Ok(Self { node: node.to_owned(), id: random()?, stage, ..Self::default() })
    }

    /// Whether a launch that was not promoted has written a part of this history.
    pub(super) fn has_own_writes(&self, history: &History) -> bool {
        self.standbys.iter().any(|server| history.has_writer(*server))
    }

    /// The record of a copy that replicates. This undoes an interrupted promotion, after which the next launch would
    /// discard the relay log.
    pub(super) fn attached(mut self) -> Self {
        if self.promoted.take().is_some() {
            self.standbys.push(self.server);
        }
        Self { has_served_last: false, ..self }
    }

    pub(super) fn fault(&self) -> Option<&String> {
        self.damage.as_ref().or(self.replay_error.as_ref())
    }

    /// A copy with a fault has another ID, so only a forced promotion can choose it. A successful replay restores the ID.
    pub(super) fn copy(&self) -> CopyId {
        CopyId(self.id.wrapping_add(self.fault().is_some().into()))
    }

    pub(super) const fn is_rebuilding(&self) -> bool {
        matches!(self.stage, Stage::Leaving | Stage::Cloning)
    }
}

pub(super) fn random() -> Result<u64, String> {
    getrandom::u64().map_err(|error| format!("cannot get a random number: {error}"))
}

/// A random server ID. It is above the numbers that people choose.
pub(super) fn new_server_id() -> Result<u32, String> {
    Ok(u32::try_from(random()? >> 32).unwrap_or_default().max(1 << 16))
}
