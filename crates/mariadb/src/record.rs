//! hastmon's durable record of a copy. It is in the data directory, and no backup tool of MariaDB copies it.

use hastmon_replica::CopyId;
pub(super) use hastmon_sys::random::number as random;
use serde::{Deserialize, Serialize};

use super::gtid::History;

pub(super) const RECORD: &str = "hastmon.json";

/// The `must_keep` of a copy whose launch has given up its truncation. No log reaches it, so the copy is cloned.
pub(super) const TRUNCATION_GIVEN_UP: u64 = u64::MAX;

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

/// How hastmon replaces a damaged copy without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Repair {
    /// No client has seen the wrong rows, so they are redundant if the primary has the whole history.
    Clone,
    /// The copy may have served its rows as primary, so they must be kept.
    KeepingData,
}

/// Why a copy differs from what it has acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) why: String,
    /// `None` if the copy may have writes of its own, about which an operator must decide.
    pub(super) repair: Option<Repair>,
}

/// The changes that a server has made after its binary log had closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Gap {
    /// The writes of clients, which no other copy has.
    OwnWrites,
    /// Transactions of the primary. The server has recorded their position together with the rows.
    Replicated,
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
    /// Set with `damage`, if hastmon itself replaces the copy.
    pub(super) repair: Option<Repair>,
    /// Set from a launch after a closed binary log until the history accounts for the gap.
    pub(super) gap: Option<Gap>,
    /// Set from a launch that truncates the binary log until its result is checked: a transaction that it must not drop.
    pub(super) must_keep: Option<u64>,
    /// Set from a launch after a crash as primary until its result is checked: the time, as in `compared_until`.
    pub(super) recovery_began: Option<u64>,
    /// The last crash recovery has removed or replaced a table's files. The binary log may still have the statement that
    /// was undone. The copy may become primary, but needs a clone before it follows another primary.
    pub(super) has_undone_change: bool,
    /// The copy has acknowledged commits with `sync_relay_log=0` since the latest launch.
    pub(super) has_unsynced_commits: bool,
    /// The copy has crashed with such commits, and has not replicated since.
    pub(super) may_lack_commits: bool,
    /// The tables whose structure last changed before this time, in microseconds since 1970, need no comparison.
    pub(super) compared_until: Option<u64>,
    /// The last entry of the journal that a standby has compared with this copy.
    pub(super) journal_compared: u64,
    /// Set from a launch after a crash until all that is not in InnoDB was found equal to the primary's.
    pub(super) has_crashed: bool,
    /// Why the rows may differ from the primary's, until a comparison has ended. Only a forced promotion chooses the copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) doubt: Option<String>,
}

impl Damage {
    pub(super) fn of_recovery() -> Self {
        Self { why: "its crash recovery has interrupted a change of a table".to_owned(), repair: Some(Repair::Clone) }
    }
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
        Self { has_served_last: false, may_lack_commits: false, ..self }
    }

    pub(super) fn damaged(self, Damage { why, repair }: Damage) -> Self {
        Self { damage: Some(why), repair, ..self }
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

/// A random server ID. It is above the numbers that people choose.
pub(super) fn new_server_id() -> Result<u32, String> {
    Ok(u32::try_from(random()? >> 32).unwrap_or_default().max(1 << 16))
}
