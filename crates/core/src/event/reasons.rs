//! The reasons that events give: why a role changed, a vote was freed, a worker was killed or a primary gave up. As in
//! [`Event`](super::Event), each variant carries its message.

use alloc::string::{String, ToString as _};

use serde::{Deserialize, Serialize};

use crate::time::{Duration, HumanDuration, as_ms};
use crate::types::Role;

/// Why a vote is no longer bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum VoteFreedReason {
    /// The holder released the vote.
    #[error("the holder released it")]
    Released,
    /// The holder is known to be off.
    #[error("that node is off")]
    Fenced,
    /// The vote was not renewed in time.
    #[error("it was not renewed in time")]
    Expired,
}

/// The daemon's reaction to the unexpected exit of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum WorkerRecovery {
    /// Start a new worker for the same role, after a delay.
    #[error("starting a new one")]
    Restart,
    /// Return the resource to this role.
    #[error("going back to the role {0}")]
    Role(Role),
}

/// Why a worker is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum WorkerFault {
    /// The worker was asked to exit and did not do so in time.
    #[error("did not exit in time: killing it")]
    DoesNotEnd,
    /// The worker hangs: for about one lease on a primary, otherwise for at least ten seconds. A new worker must take
    /// care of the resource in time.
    #[error("has not responded for too long: killing and replacing it; this machine may be overloaded")]
    Silent,
    /// The worker was adopted from a release that does not know all of this daemon's commands.
    #[error("is of a release that is too old: replacing it; the resource keeps running")]
    TooOld,
}

/// Why a secondary does not take over although it has received enough complaints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum StaysSecondary {
    /// A primary is connected to this node.
    #[error("a primary is connected")]
    Connected,
    /// This node is in the hold-off after failed starts or after yielding. The value is the remaining time.
    #[serde(rename = "holds_off_ms", with = "as_ms")]
    #[error("this node failed to start the resource, or yielded to another primary; holding off for another {:.0}", HumanDuration(*.0))]
    HoldsOff(Duration),
    /// The change from the previous role is not finished.
    #[error("the role change is not finished")]
    Changing,
    /// The resource is paused.
    #[error("the resource is paused")]
    Paused,
    /// An operator has stopped the resource or drained this node.
    #[error("the resource is stopped, or this node is drained")]
    Restricted,
    /// The script reports that this node is not ready to run the resource.
    #[error("its script says that it is not ready")]
    NotReady,
    /// This node fails the eligibility test, and another one passes it.
    #[error("this node cannot run the resource, and another one can")]
    Ineligible,
    /// This node's copy of replicated data may not be promoted.
    #[error("its copy of the data cannot be promoted")]
    Data,
    /// Another replica goes first.
    #[error("another replica has more data")]
    BetterCopy,
}

/// Why a primary gives up its role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum GiveUpReason {
    /// The resource is not running after this many start attempts.
    #[error("the resource does not run after {0} attempts to start it")]
    StartsFailed(u32),
    /// The resource keeps exiting unexpectedly after each restart.
    #[error("the resource exited unexpectedly {times} times within {} minutes", in_minutes(*.within))]
    EndsOften {
        /// The number of unexpected exits.
        times: u32,
        /// The time window in which the exits were counted.
        #[serde(rename = "within_ms", with = "as_ms")]
        within: Duration,
    },
    /// The script could not be executed for this long, so the state of the resource is unknown.
    #[serde(rename = "script_fails_for_ms", with = "as_ms")]
    #[error("the script could not be started for {}, and it is not known whether the resource runs", HumanDuration(*.0))]
    ScriptFails(Duration),
    /// This node fails the eligibility test, and has not started the resource.
    #[error("this node cannot run the resource: {0}")]
    Ineligible(String),
    /// This node alone is cut off from the network of the resource's address.
    #[error("{0}")]
    NetworkLost(String),
    /// The server of a replicating part has died or hangs, and a replica is ready.
    #[error("{0}")]
    CopyFailed(String),
    /// A check fails on this node, and another node is ready.
    #[error("{why}; moving the resource to {to}")]
    CheckFailed {
        /// The check and its error.
        why: String,
        /// The node that takes over.
        to: String,
    },
    /// This node fails a requirement that another node meets.
    #[error("{why}; moving the resource to {to}")]
    RequirementFailed {
        /// The requirement and its error.
        why: String,
        /// The node that takes over.
        to: String,
    },
    /// No remote node was connected and no node polled this one for this long.
    #[serde(rename = "isolated_for_ms", with = "as_ms")]
    #[error("no remote was connected and no node polled this one for {}", HumanDuration(*.0))]
    Isolated(Duration),
    /// No quorum has renewed the lease.
    #[error("no majority has renewed the lease, which expired {} ago", HumanDuration(*.late))]
    LeaseLost {
        /// The delay between the expiry and its detection.
        #[serde(rename = "late_ms", with = "as_ms")]
        late: Duration,
    },
    /// An operator requested a switchover to another node.
    #[error("handed over to {to}")]
    HandedOver {
        /// The target of the switchover.
        to: String,
    },
    /// An operator requested a switchover, but the handover did not happen because `stop` failed.
    #[error("stop has failed during the switchover to {to}: the resource may still run here")]
    NotStopped {
        /// The target of the switchover.
        to: String,
    },
    /// A remote node is also primary and has a better priority.
    #[error("{remote} is primary with priority {theirs}, better than {ours} here")]
    Outranked {
        /// The remote node.
        remote: String,
        /// The remote node's priority.
        theirs: i32,
        /// This node's priority.
        ours: i32,
    },
    /// This node was given the primary role, and the holder of the lease has ignored its requests for a handover. Also
    /// if it has sent none, because its last start has failed.
    #[error("{holder} keeps the resource although this node was given the role primary")]
    Declined {
        /// The holder.
        holder: String,
    },
    /// An operator forced another node to start the resource without votes. Giving up frees the votes for that node,
    /// which could not get them from a primary that waits for it to stop.
    #[error("an operator forced {remote} to start the resource without votes (--force)")]
    Forced {
        /// The forced node.
        remote: String,
    },
}

/// Why a role changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum RoleReason {
    /// The role comes from `role_on_start`.
    #[error("role_on_start")]
    Start,
    /// The resource is paused, and it had this role when the previous daemon exited.
    #[error("the resource is paused, so its previous role is restored")]
    Paused,
    /// An operator has stopped the resource or drained this node.
    #[error("{0}")]
    Restricted(String),
    /// The role was saved by the previous daemon.
    #[error("restored the role from before hastmon restarted")]
    Kept,
    /// The resource kept running while there was no daemon.
    #[error("the resource kept running while hastmon restarted")]
    RunsOn,
    /// The role was set with `hastmonctl role` or over the network. The value names the requester.
    #[error("asked by {0}")]
    Operator(String),
    /// Enough complaints were received, and no primary is connected.
    #[error("taking over: no connection from a primary and {complaints} complaints")]
    Takeover {
        /// The number of complaints.
        complaints: u32,
    },
    /// Lease mode: the primary was silent, and a quorum has voted for this node.
    #[error("taking over: no primary was heard for {}", HumanDuration(*.silent_for))]
    NoPrimary {
        /// How long the primary was silent.
        #[serde(rename = "silent_for_ms", with = "as_ms")]
        silent_for: Duration,
        /// How many complaints there were. They did not decide.
        #[serde(default)]
        complaints: u32,
    },
    /// The lease was released, and no other node is primary.
    #[error("taking over: the lease was released")]
    LeaseReleased,
    /// The fence script reports that the primary is off.
    #[error("taking over: {node} is off")]
    Fenced {
        /// The fenced node.
        node: String,
        /// How many complaints there were. They did not decide.
        #[serde(default)]
        complaints: u32,
    },
    /// The primary gave up.
    #[error("{}", describe_give_up(.0))]
    GaveUp(GiveUpReason),
    /// Another primary with an equal or better priority has connected.
    #[error("yielding to the primary {to}, whose priority {theirs} is not worse than {ours} here")]
    Yields {
        /// The other primary.
        to: String,
        /// The other primary's priority.
        theirs: i32,
        /// This node's priority.
        ours: i32,
    },
    /// Lease mode: another node was given the primary role and has an equal or better priority.
    #[error(
        "handing over to {node}, which was given the primary role: its priority {theirs} is not worse than {ours} here"
    )]
    YieldsTo {
        /// The other node.
        node: String,
        /// The other node's priority.
        theirs: i32,
        /// This node's priority.
        ours: i32,
    },
    /// The resource is queued and becomes primary when it gets a start slot.
    #[error("queued to start (max_hooks)")]
    WaitsForTurn,
    /// The worker failed in a way that rules out restarting it in the same role.
    #[error("the worker failed")]
    WorkerFailed,
}

impl RoleReason {
    /// Whether a secondary became primary automatically.
    #[must_use]
    pub const fn is_takeover(&self) -> bool {
        matches!(self, Self::Takeover { .. } | Self::NoPrimary { .. } | Self::LeaseReleased | Self::Fenced { .. })
    }
}

/// Converts to minutes, rounding up.
pub(super) const fn in_minutes(span: Duration) -> u64 {
    span.as_secs().div_ceil(60)
}

/// Formats the reason. A switchover is not a failure, so it gets no "gave up" prefix.
fn describe_give_up(why: &GiveUpReason) -> String {
    match why {
        GiveUpReason::HandedOver { .. } => why.to_string(),
        _ => alloc::format!("gave up: {why}"),
    }
}
