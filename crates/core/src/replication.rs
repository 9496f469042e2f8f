//! The values that describe replicated data outside the resource's state machine: orders for the helper process, the
//! status that nodes exchange, and operators' requests. `resource/replication.rs` makes the decisions.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::finding::with_remedies;
use hastmon_replica::message::Message;
use hastmon_replica::public;
pub use hastmon_replica::{
    Check, CopyId, CopyState, Diagnosis, Discard, DiskFault, Evidence, FailedCheck, Finding, Goal, Initialization,
    Kept, Member, Position, Report,
};

use crate::config::Resource;
use crate::lease::in_sync::InSyncSet;
use crate::lease::in_sync::voter::Candidate;
use crate::reason::sanitize::sanitize;
use crate::time::Duration;

/// The limit of a primary's last round with its directories, during which the resource runs nowhere. It leaves room for
/// the other stages of a shutdown within the unit's `TimeoutStopSec`.
pub(crate) const LAST_ROUND_TIME: Duration = Duration::from_secs(90);

/// A switchover is refused if its target has not caught up with the files in this time. The service runs meanwhile.
pub(crate) const FILES_CATCH_UP_TIME: Duration = Duration::from_secs(60);

/// The time within which all nodes learn that a directory was replaced, unmounted or emptied. Its helper checks that each
/// second. A `start` or a switchover waits this long, because the operator may have changed it a moment ago.
pub(crate) const FILES_NOTICE_TIME: Duration = Duration::from_millis(1500);

/// A goal for this node's copy.
#[derive(Clone, Debug)]
pub struct CopyOrder {
    /// Identifies the reports that were made under this goal.
    pub id: u64,
    /// The goal.
    pub goal: Goal,
    /// The evidence for the gate. It can change without a new ID.
    pub evidence: Evidence,
    /// The resource, with the replicating part that is in use.
    pub settings: Resource,
    /// This node's name in the resource.
    pub node: String,
    /// The order is for the helper of the directories, and not for that of the database.
    pub is_for_files: bool,
}

/// One node's copy and in-sync set. Every heartbeat and every reply of a replicated resource carries it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The copy, without [`Report::leader`]. `None` on a witness, and before the helper's first report.
    pub report: Option<Report>,
    /// How many bytes the copy is behind the primary's last known position.
    pub lag: Option<u64>,
    /// For directories: the age of the oldest change that the copy lacks.
    pub lag_time: Option<Duration>,
    /// The node's directories, if they stand beside a database. Only the fields about a copy are set.
    pub files: Option<Box<Self>>,
    /// The in-sync set on the node's disk.
    pub set: Option<InSyncSet>,
    /// For each node outside `set`, how long ago it was removed, if that is known.
    pub removed: Vec<(String, Duration)>,
    /// The node to which this node's vote is bound.
    pub votes_for: Option<String>,
    /// The epoch of the node's lease, while its copy is writable and may be followed.
    pub leads: Option<u64>,
    /// The epoch in which the node's copy was promoted, and its offset then.
    pub promoted: Option<(u64, u64)>,
    /// The node has read its vote record, so a missing `set` means that it has none.
    pub has_read_record: bool,
    /// The node holds the lease, so `set` is at least as new as the last committed version.
    pub is_holder: bool,
    /// The node has committed `set`, and no change is in progress.
    pub is_settled: bool,
    /// The node is forced, or holds the lease and has not replaced its provisional set yet.
    pub is_forced: bool,
    /// The node hears another that `is_forced`.
    pub hears_forced: bool,
    /// The copy has acknowledged writes that the primary lacks.
    pub is_disputed: bool,
    /// An operator has chosen this disputed copy, so the primary must stop, and no other copy may start.
    pub is_chosen: bool,
    /// See [`Candidate::is_fuller`]. The members leave the next lease to this node.
    pub is_fuller: bool,
    /// See [`Candidate::is_first_start`].
    pub is_first_start: bool,
    /// With two voters: the node takes its peer to be off, so it may change the set alone.
    pub is_alone: bool,
    /// The synchronous copy has been down since it last followed a primary, so it lets other members start first.
    pub has_restarted: bool,
    /// An operator wants the copy cloned again, so it must leave the set.
    pub wants_rebuild: bool,
    /// The gate keeps the copy from its goal until an operator decides.
    pub needs_operator: bool,
    /// The node's daemon is shutting down.
    pub is_departing: bool,
    /// The departing nodes whose votes this lease holder no longer needs.
    pub cleared: Vec<String>,
}

impl ReplicaStatus {
    /// The status of the node's directories, with or without a database.
    pub(crate) fn of_files(&self) -> Option<&Self> {
        self.files.as_deref().or_else(|| self.has_only_files().then_some(self))
    }

    pub(crate) fn has_only_files(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.files.is_some())
    }

    pub(crate) fn state(&self) -> Option<CopyState> {
        Some(self.report.as_ref()?.state)
    }

    pub(crate) fn copy(&self) -> Option<CopyId> {
        self.report.as_ref()?.copy
    }

    pub(crate) fn set_id(&self) -> Option<(u64, u64)> {
        self.set.as_ref().map(InSyncSet::id)
    }

    pub(crate) fn disk(&self) -> Option<DiskFault> {
        self.report.as_ref()?.disk
    }

    /// Whether the server is known to fail some clients as a primary.
    pub(crate) fn fails_clients(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.audit.fails_clients())
    }

    pub(crate) fn position(&self) -> Option<Position> {
        self.report.as_ref()?.position
    }

    pub(crate) fn as_candidate<'a>(&'a self, node: &'a str) -> Candidate<'a> {
        let copy = self.copy().zip(self.position().map(|position| position.offset));
        Candidate { node, copy, set: self.set.as_ref(), is_first_start: self.is_first_start, is_fuller: self.is_fuller }
    }
}

/// A request of an operator or a script about the replicated data on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaCommand {
    /// Makes the in-sync set consist of this primary and these nodes.
    InSync(Vec<String>),
    /// Stops the standby and starts it again.
    Restart,
    /// Replaces the standby's data with a new clone.
    Rebuild,
    /// Accepts the loss of data that the gate has refused.
    Confirm,
    /// Prepares a block device that holds no copy yet.
    Init(Initialization),
    /// Brings back the files that this node has set aside.
    Recover,
    /// Lists the files that `Recover` would bring back. The reply is empty if there are none.
    PreviewRecovery,
    /// Puts the files that this node has set aside last in place of the last primary's.
    RecoverReplacing,
    /// Lists or discards the files that the data nodes have set aside.
    Discard(Discard),
    /// For `setup --deploy`: lets the primary's files replace those that this node had before hastmon.
    YieldFiles,
}

/// One data node's copy, as shown to the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyDetail {
    /// The node's name.
    pub node: String,
    /// The copy's state. `None` if the node is not heard.
    pub state: Option<CopyState>,
    /// Progress, or the cause of the state.
    pub detail: Option<Diagnosis>,
    /// All other problems.
    pub warnings: Vec<Finding>,
    /// Whether the in-sync set allows this copy to be promoted. With `replication async`: it is within `max_lag`.
    pub is_in_sync: bool,
    /// The configuration keeps the copy out of the in-sync set.
    pub is_replica_only: bool,
    /// The copy streams, but the one place for a replica in the in-sync set is taken.
    pub is_reserve: bool,
    /// How many bytes the copy is behind the primary.
    pub lag: Option<u64>,
    /// The same for a store whose positions count transactions. Its `lag` is known only if it is zero.
    pub lag_transactions: Option<u64>,
    /// The copy consists of directories.
    pub has_files: bool,
    /// See [`ReplicaStatus::lag_time`].
    pub lag_time: Option<Duration>,
    /// For a copy that is not in sync: for how long it has been missing writes, if that is known.
    pub missing_for: Option<Duration>,
    /// The copy is left as it is until an operator decides. `detail` says why.
    pub needs_operator: bool,
    /// The discarded data that the node keeps.
    pub kept: Vec<Kept>,
    /// The fault of the copy's disks.
    pub disk: Option<DiskFault>,
    /// See [`Report::size`].
    pub size: Option<u64>,
    /// See [`Report::progress`].
    pub progress: Option<hastmon_replica::Progress>,
    /// The checks that the server has failed, or that cannot be made.
    pub findings: Vec<FailedCheck>,
    /// Some checks have no result yet.
    pub is_pending: bool,
    /// See [`Report::veto`].
    pub veto: Option<hastmon_replica::Veto>,
    /// See [`Report::is_held`].
    pub is_held: bool,
}

/// The replication of a resource, as shown to the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationDetail {
    /// Whether writes wait for the in-sync copies.
    pub is_synchronous: bool,
    /// The data nodes, in the order of the configuration.
    pub copies: Vec<CopyDetail>,
    /// The directories on the same nodes, if they stand beside a database.
    pub files: Vec<CopyDetail>,
    /// The data that a takeover on this node would or might lose, in whole sentences.
    pub force_warning: String,
    /// While no primary runs: a node in reach whose copy is known to be better than this node's.
    pub better_copy: Option<String>,
    /// The nodes in reach whose copies may have writes that a takeover on this node would give up.
    pub outvoted: Vec<String>,
    /// This node's copy has acknowledged writes that the primary lacks, so a takeover here stops that primary.
    pub is_disputed: bool,
}

impl ReplicationDetail {
    /// The copies of the directories, with or without a database.
    pub fn file_copies(&self) -> impl Iterator<Item = &CopyDetail> {
        self.copies.iter().chain(&self.files).filter(|copy| copy.has_files)
    }
}

/// One finding about the server on `node`. Its text comes from that server, so it is not public.
pub fn describe_finding(node: &str, is_primary: bool, finding: &FailedCheck) -> Message {
    let head = match finding.check {
        Check::Start => public!("the server on {node} would not start again: "),
        Check::Archive => public!("the WAL archive of {node} does not advance: "),
        Check::Unknown => public!("the server on {node} cannot be tested: "),
        _ if is_primary => public!("clients of the server on {node} fail: "),
        _ => public!("clients of the server on {node} would fail: "),
    };
    with_remedies(head + sanitize(&finding.text), &finding.remedies)
}
