//! The interface between hastmon's decisions and a data store that replicates, such as PostgreSQL.
//!
//! Each data node has one *copy* of the data. The daemon sets a [`Goal`] for it. A helper process calls
//! [`Replica::step`] in a loop, and sends each [`Report`] back. The server outlives that process and the daemon.
//!
//! No goal makes a copy writable. Only the worker does that, inside the lease, through the hooks of the resource:
//!
//! | Hook | Meaning for a replicating part |
//! |---|---|
//! | `start` | Promotes the running standby, **with acknowledgements blocked** until [`Goal::Lead`] names the copies to wait for. Never launches a server. Does nothing if the copy is writable already. |
//! | `stop` | Ends all writes, and gives connected replicas a bounded time to receive everything. Leaves a standby alone. |
//! | `kill` | Ends all writes at once, including a promotion that was interrupted. Leaves a standby alone. |
//! | `status` | Running if the copy is writable. Stopped if it is a standby or no process of it is left. |
//!
//! `docs/internals/in-sync.md` has the rules that decide which copy may be promoted.

#![no_std]

extern crate alloc;

mod ancestry;
mod audit;
pub mod cause;
mod disk;
mod files;
pub mod finding;
mod gate;
pub mod message;
pub mod mutations;
mod position;
mod progress;
mod topic;
pub mod veto;
mod writes;

use alloc::boxed::Box;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

pub use ancestry::{Ancestry, Branch, MAX_BRANCHES, Origin, Relation};
pub use audit::{Audit, Check, FailedCheck};
pub use disk::{DiskFault, human_bytes};
pub use files::{Discard, FilesEvidence, FilesReport};
pub use finding::{Diagnosis, Finding, Remedy};
pub use gate::{Act, Approval, Coverage, Evidence, Facts, Ground, Initialization, Refusal, authorize};
pub use position::Position;
pub use progress::{Progress, Unit};
use serde::{Deserialize, Serialize};
pub use topic::Topic;
pub use veto::Veto;
pub use writes::ClientWrites;

/// A data store that replicates.
pub trait Replica {
    /// Moves the copy towards `goal`, then reports its present state. Returns within about a second: longer work, such
    /// as cloning, runs in another process and is reported as [`CopyState::Preparing`]. The caller may be killed at any
    /// point, so the first call must find out the actual state.
    fn step(&mut self, goal: &Goal) -> Report;

    /// Sets the evidence that the following steps pass to [`authorize`].
    fn set_evidence(&mut self, evidence: &Evidence);

    /// Whether the copy is at its goal, and nothing suggests a change since the last step. The caller then skips a step, but
    /// still takes one each second. This is asked ten times a second, so it must be cheap and must not wait.
    fn is_idle(&mut self) -> bool {
        false
    }
}

/// Identifies one copy of the data. It is random, is stored with the data, and changes whenever the data may have gone
/// back in time: before a rewind or a new clone, and when a server that keeps its data in memory restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CopyId(pub u64);

impl fmt::Display for CopyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A copy, and the node that has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The node's name.
    pub node: String,
    /// The copy's ID.
    pub copy: CopyId,
}

/// The state that the daemon wants for this node's copy. Only [`Lead`](Self::Lead) acts on a writable copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// Change nothing and only report, for example during a pause.
    Observe,
    /// Stop the standby and any work on the data.
    Stop,
    /// Run as a standby, because no primary is known. Start the server if there is data, but never rewind or clone.
    /// A store that would discard its data for whatever answers at the old primary's address must detach from it.
    Standby,
    /// Run as a standby of this primary, which holds the lease and is writable.
    Follow {
        /// The primary.
        primary: Upstream,
        /// Whether the copy's data may be replaced.
        rebuild: Rebuild,
    },
    /// This node holds the lease. Never start or restart the server: the daemon has checked the copy that runs now.
    /// While the copy is a standby, only report, because the worker is promoting it.
    Lead {
        /// The epoch of the lease.
        epoch: u64,
        /// Once the copy is writable, every write must wait for **all** of these. An empty list acknowledges writes
        /// without waiting. `None` changes nothing, so a copy that was just promoted stays blocked.
        wait_for: Option<Vec<Member>>,
    },
}

/// The primary that a standby follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upstream {
    /// The primary's node and copy.
    pub member: Member,
    /// The epoch of its lease.
    pub epoch: u64,
    /// The node's host names or IP addresses, one for each network, without port or brackets.
    pub hosts: Vec<String>,
    /// Its [`Report::port`].
    pub port: Option<u16>,
    /// Its [`Report::database`].
    pub database: Option<String>,
    /// The generation of its position.
    pub generation: u64,
}

/// Whether a standby may rewind its data or clone it again. It must durably discard its [`CopyId`] first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rebuild {
    /// The copy is in the in-sync set. If it cannot follow, it reports [`CopyState::Diverged`] and waits.
    Forbidden,
    /// The copy has left the set. If it cannot follow, [`authorize`] decides.
    IfNeeded,
    /// An operator wants this copy replaced by a new clone. For any other copy this means `IfNeeded`.
    Replace(CopyId),
}

/// The state of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyState {
    /// The node has no data yet, or only the remains of an interrupted rebuild.
    Empty,
    /// There is data, but no server runs.
    #[default]
    Down,
    /// The copy is being started, recovered, rewound or cloned, or is too far behind in replay to be promoted.
    Preparing,
    /// A standby that can be promoted now, and is not receiving from a primary.
    Standby,
    /// A standby that can be promoted now, and is receiving from the primary.
    Streaming,
    /// A standby that can be promoted now, but cannot follow the present primary without a rebuild.
    Diverged,
    /// The copy has been promoted.
    Writable,
    /// The server hangs, or has a problem that needs an operator.
    Failed,
}

impl fmt::Display for CopyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl CopyState {
    /// All states.
    pub const ALL: [Self; 8] = [
        Self::Empty,
        Self::Down,
        Self::Preparing,
        Self::Standby,
        Self::Streaming,
        Self::Diverged,
        Self::Writable,
        Self::Failed,
    ];

    /// The name in messages, `status` and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Down => "down",
            Self::Preparing => "preparing",
            Self::Standby => "standby",
            Self::Streaming => "streaming",
            Self::Diverged => "diverged",
            Self::Writable => "writable",
            Self::Failed => "failed",
        }
    }

    /// The state with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == name)
    }

    /// Whether `start` would succeed promptly.
    pub const fn is_promotable(self) -> bool {
        matches!(self, Self::Standby | Self::Streaming | Self::Diverged | Self::Writable)
    }
}

/// The observed state of this node's copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The copy's state.
    pub state: CopyState,
    /// Progress, or the cause of the state, in one line for the operator. It contains no secret. For a writable copy,
    /// `status` shows it as a warning.
    #[serde(flatten)]
    pub detail: Option<Diagnosis>,
    /// All other problems: see [`Finding::of_copy`]. None hides another.
    #[serde(default, rename = "findings", skip_serializing_if = "is_default")]
    pub warnings: Vec<Finding>,
    /// The copy's ID. Data without one gets one when it is first seen. `None` while it is empty or being rebuilt.
    pub copy: Option<CopyId>,
    /// Identifies the data set that all copies descend from, like PostgreSQL's system identifier.
    pub database: Option<String>,
    /// The end of the data that the copy would have if it were promoted now. Required while it is promotable. After a
    /// clean `stop`, a replica that has received everything must report at least this position. A store without a log
    /// reports a counter that its copies raise together, so that a restored one is behind the floor.
    pub position: Option<Position>,
    /// The TCP port from which other copies replicate.
    pub port: Option<u16>,
    /// Set while the copy is writable, if the store implements `wait_for`.
    pub leader: Option<LeaderReport>,
    /// The history that leads to `position`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ancestry: Ancestry,
    /// The discarded data that is kept on this node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kept: Vec<Kept>,
    /// Whether the server could serve the primary's clients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub audit: Box<Audit>,
    /// The act that this step has begun. The daemon logs it as an event.
    #[serde(default, skip_serializing_if = "is_default")]
    pub approved: Option<(Act, Ground)>,
    /// Set for as long as the gate keeps the copy from its goal. `detail` then has [`Refusal::explain`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: Option<Refusal>,
    /// The worst fault of the copy's disks. It is current even if the rest of the report is repeated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disk: Option<DiskFault>,
    /// The bytes that a standby has received and not replayed, if they would noticeably delay its promotion.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backlog: Option<u64>,
    /// A writable copy has work to do before a planned stop, such as a checkpoint or a test commit. See
    /// [`Evidence::wants_checkpoint`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs_checkpoint: bool,
    /// For a writable copy that tests its replication: why no recent test has succeeded. No planned move begins meanwhile.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unproven: Option<String>,
    /// A writable copy has acknowledged writes that its log lacks, so it is the only in-sync copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_unlogged_writes: bool,
    /// The copy may have missed writes without this node noticing, because its disk may have failed before the node
    /// went down. It is promoted only if it [contains](Self::contains) all other copies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_unverified: bool,
    /// Why a move to this standby would do harm. It stays in the in-sync set.
    #[serde(flatten)]
    pub veto: Option<Veto>,
    /// For a store in memory: the bytes from which it evicts keys that expire, and any keys. `u64::MAX` means never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub eviction_limits: Option<(u64, u64)>,
    /// An operator's task keeps the server from being started. `detail` has its progress.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_held: bool,
    /// A writable copy has no replication slots of users, so its standbys need not ask for them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_no_slots: bool,
    /// For a writable copy: the offset from which its archive lacks the log.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unarchived_from: Option<u64>,
    /// The server works on a slow command, or was suspended during one. It sends nothing meanwhile, and may have
    /// acknowledged writes beyond `position`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_busy: bool,
    /// For a copy on a block device: the size of its data in bytes, or the room that it has while it is empty. For a
    /// database that hastmon has not run yet: the bytes in its directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub size: Option<u64>,
    /// While the copy is filled from another: how far that has come.
    #[serde(default, skip_serializing_if = "is_default")]
    pub progress: Option<Progress>,
    /// For a store in memory, which is a new copy after each restart: the writable copies on this node whose files this
    /// one continues, oldest first. It is not sent to other nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub predecessors: Vec<CopyId>,
    /// Set if the copy consists of directories.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: Option<FilesReport>,
    /// What clients have written since the fork: on a copy that the gate keeps, and for [`Evidence::disputed_after`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub client_writes: Option<ClientWrites>,
}

impl Report {
    /// The most warnings of one copy, because each heartbeat carries them. That is room for every topic and several slots.
    pub const MAX_WARNINGS: usize = 16;

    /// Adds warnings. Each replaces an earlier one with the same topic and subject.
    pub fn warn(&mut self, warnings: impl IntoIterator<Item = Finding>) {
        for new in warnings {
            match self.warnings.iter_mut().find(|old| old.topic == new.topic && old.subject == new.subject) {
                Some(old) => *old = new,
                None => self.warnings.push(new),
            }
        }
    }

    /// The detail, or else the first warning.
    pub fn summary(&self) -> Option<String> {
        summary(self.detail.as_ref(), &self.warnings)
    }

    /// Passes the detail and the warnings through `clean`.
    pub fn clean(&mut self, clean: &dyn Fn(&str) -> String) {
        self.detail = self.detail.take().map(|detail| detail.cleaned(clean));
        self.warnings.iter_mut().for_each(|warning| warning.clean(clean));
    }

    /// The veto, if only a takeover overrides it.
    pub fn strict_veto(&self) -> Option<&Veto> {
        self.veto.as_ref().filter(|veto| veto.bars(true))
    }

    /// How this copy relates to another.
    pub fn relation_to(&self, other: &Self) -> Relation {
        match self.position.zip(other.position) {
            _ if self.database.as_ref().zip(other.database.as_ref()).is_some_and(|(a, b)| a != b) => {
                Relation::Unrelated
            }
            Some((own, theirs)) => self.ancestry.compare(own.offset, &other.ancestry, theirs.offset),
            None => Relation::Unknown,
        }
    }

    /// The offset at which this copy leaves the history of the `primary`. A count of its writes knows that best.
    pub fn fork_from(&self, primary: &Self) -> Option<u64> {
        match self.client_writes {
            Some(writes) => Some(writes.after),
            None => self.relation_to(primary).fork().map(|fork| fork.offset),
        }
    }

    /// Whether this copy is known to have all the data of another.
    pub fn contains(&self, other: &Self) -> bool {
        other.relation_to(self).is_contained()
    }

    /// Whether the records of two copies of one generation show this one to be the newer, whatever their offsets say. After
    /// a crash, the offset of a log without positions is only the last one that was recorded.
    pub fn outranks(&self, other: &Self) -> bool {
        let (Some(own_end), Some(other_end)) = (self.position, other.position) else { return false };
        let (own, theirs) = (&self.ancestry, &other.ancestry);
        if own_end.generation != other_end.generation || [own.origin, theirs.origin] != [Origin::Cluster; 2] {
            return false;
        }
        if own.was_interrupted && !theirs.was_interrupted && own.serial >= theirs.serial {
            return true;
        }
        // A primary that restarts under the same lease counts its offsets from zero again.
        self.relation_to(other) == Relation::Unknown && theirs.serial.is_some() && own.serial > theirs.serial
    }

    /// Whether the copy consists of directories, and lacks the first copy of one.
    pub fn is_partial(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.is_partial)
    }

    /// See [`FilesReport::is_writer`].
    pub fn is_writer(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.is_writer)
    }

    /// See [`FilesReport::awaits_moment`].
    pub fn awaits_moment(&self) -> bool {
        self.state == CopyState::Streaming && self.files.as_ref().is_some_and(|files| files.awaits_moment)
    }

    /// Whether anything has ever been written to the copy.
    pub fn has_history(&self) -> bool {
        self.position > Some(Position::default()) || !self.ancestry.generations.is_empty()
    }
}

/// The one line for formats that have no list: the detail, or else the first warning.
pub fn summary(detail: Option<&Diagnosis>, warnings: &[Finding]) -> Option<String> {
    match detail {
        Some(detail) => Some(detail.to_string()),
        None => Some(warnings.first()?.explanation().to_string()),
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Data that was set aside before a rewind, a clone or a full synchronization.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The file or directory. An operator may remove it at any time.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// Its content in a few words, such as "diverged WAL".
    pub what: String,
}

impl Kept {
    /// Whether `replica discard` removes this data.
    pub fn is_set_aside(&self) -> bool {
        self.what.starts_with("set-aside ")
    }
}

/// A writable copy's view of synchronous replication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The copies that are connected, are receiving the log, and have replied within the last two seconds, with the
    /// offset up to which each has it on disk.
    pub followers: Vec<(CopyId, u64)>,
    /// Set once writes are **proven** to wait for the goal's `wait_for`: an offset that covers every write that was
    /// acknowledged without waiting for all of them.
    pub waits_since: Option<u64>,
    /// A recent offset that this copy and all of `wait_for` are certain to reach again after a crash. It must not be
    /// in the middle of a log record. A copy behind it is taken for a restored backup and is never promoted.
    pub floor: Option<u64>,
}
