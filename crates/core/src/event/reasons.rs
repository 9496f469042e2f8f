//! Why things happen, as events tell it: a change of role, the end of a vote, of a worker, or of being primary; each with its words, as in
//! [`Event`](super::Event).

use alloc::string::{String, ToString as _};

use serde::{Deserialize, Serialize};

use crate::time::{Duration, Told, as_ms};
use crate::types::Role;

/// Why a vote is bound no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum VoteEnd {
    /// It was given back.
    #[error("it was given back")]
    Released,
    /// Its holder is off for certain.
    #[error("that node is off")]
    Fenced,
    /// Its time is over.
    #[error("it was not renewed in time")]
    Expired,
}

/// What follows the unexpected end of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum WorkerNext {
    /// A new one for the same role, after a pause.
    #[error("starting a new one")]
    Restart,
    /// The resource goes back to this role.
    #[error("going back to the role {0}")]
    Role(Role),
}

/// Why a worker is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum WorkerFault {
    /// It was told to end, and its time for that is over.
    #[error("does not end within its time: killing it")]
    DoesNotEnd,
    /// It stands still: a primary's for about a lease, any other for ten seconds or more. Another one must see to the resource in time.
    #[error("has said nothing for too long: killing it, another one takes its place; this machine may be overloaded")]
    Silent,
}

/// Why a secondary that has heard enough complaints stays what it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum StaysSecondary {
    /// It has a connection from a primary.
    #[error("a primary is connected")]
    Connected,
    /// Its own starts have failed lately: the time that is left to wait.
    #[serde(rename = "holds_off_ms", with = "as_ms")]
    #[error("its starts failed, or it has yielded; holding off for another {:.0}", Told(*.0))]
    HoldsOff(Duration),
    /// It has not yet finished what its role before asked of it.
    #[error("the change to this role is not finished")]
    Changing,
    /// The resource is paused.
    #[error("the resource is paused")]
    Paused,
    /// The script says that this node is not to have it.
    #[error("its script says that it is not ready")]
    NotReady,
    /// This node fails the eligibility test, and another one passes it.
    #[error("this node is not eligible, and another one is")]
    Ineligible,
}

/// Why a primary gives up its role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum GiveUp {
    /// The resource does not run after this many attempts to start it.
    #[error("the resource does not run after {0} attempts to start it")]
    StartsFailed(u32),
    /// It has been started each time, and has ended by itself again.
    #[error("the resource has ended by itself {times} times within {} minutes", in_minutes(*.within))]
    EndsOften {
        /// How often.
        times: u32,
        /// Within this time.
        #[serde(rename = "within_ms", with = "as_ms")]
        within: Duration,
    },
    /// The script could not be started for this long, so nobody knows whether the resource runs.
    #[serde(rename = "script_fails_for_ms", with = "as_ms")]
    #[error("the script could not be started for {}, and it is not known whether the resource runs", Told(*.0))]
    ScriptFails(Duration),
    /// This node fails the eligibility test, and has not started the resource.
    #[error("this node is not eligible to run the resource: {0}")]
    Ineligible(String),
    /// This node alone is cut off from the network of the resource's address.
    #[error("{0}")]
    NetworkLost(String),
    /// No remote was connected and nobody polled for this long.
    #[serde(rename = "isolated_for_ms", with = "as_ms")]
    #[error("no remote was connected and nobody polled for {}", Told(*.0))]
    Isolated(Duration),
    /// No majority has renewed the lease.
    #[error("no majority has renewed the lease, which ended {} ago", Told(*.late))]
    LeaseLost {
        /// How long after its end this was noticed.
        #[serde(rename = "late_ms", with = "as_ms")]
        late: Duration,
    },
    /// The operator wants it on another node.
    #[error("handed over to {to}")]
    HandedOver {
        /// Which.
        to: String,
    },
    /// The operator wants it on another node, which does not get it: `stop` has failed.
    #[error(
        "it was to be handed over to {to}, but stop has failed: it may still run here, and {to} starts it when the votes for this node are over"
    )]
    NotStopped {
        /// Which.
        to: String,
    },
    /// A remote is primary, too, and has the better priority.
    #[error("{remote} is primary with priority {theirs}, better than {ours} here")]
    Outranked {
        /// The remote.
        remote: String,
        /// Its priority.
        theirs: i32,
        /// Ours.
        ours: i32,
    },
    /// An operator has had another node start it without the votes for that. They are free for that node now: it could not get them from one that waits
    /// for its end.
    #[error("an operator has had {remote} start it without votes (--force)")]
    Forced {
        /// Which.
        remote: String,
    },
}

/// Why a role changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum RoleReason {
    /// `role_on_start` says so.
    #[error("role_on_start")]
    Start,
    /// The resource is paused, and this was the role when the daemon ended.
    #[error("it was paused, and had this role before")]
    Paused,
    /// This was the role when the daemon before has left.
    #[error("it had this role before hastmon was started again")]
    Kept,
    /// The resource has run on while there was no daemon.
    #[error("it has run on while hastmon was started again")]
    RunsOn,
    /// `hastmonctl role`, or who asked over the network.
    #[error("asked by {0}")]
    Operator(String),
    /// Complaints, and no connection from a primary.
    #[error("taking over: no connection from a primary and {complaints} complaints")]
    Takeover {
        /// How many complaints.
        complaints: u32,
    },
    /// With the lease: no primary was heard, and a majority has voted for this node.
    #[error("taking over: no primary was heard for {}", Told(*.silent_for))]
    NoPrimary {
        /// For how long.
        #[serde(rename = "silent_for_ms", with = "as_ms")]
        silent_for: Duration,
        /// How many complaints there were. They did not decide.
        #[serde(default)]
        complaints: u32,
    },
    /// The lease was given back, and no other node is primary.
    #[error("taking over: the lease was given back")]
    LeaseReleased,
    /// The primary is off, says the fence script.
    #[error("taking over: {node} is off")]
    Fenced {
        /// Which node that was.
        node: String,
        /// How many complaints there were. They did not decide.
        #[serde(default)]
        complaints: u32,
    },
    /// The primary gave up.
    #[error("{}", gave_up(.0))]
    GaveUp(GiveUp),
    /// Another primary with a priority at least as good has called.
    #[error("yielding to the primary {to}, whose priority {theirs} is not worse than {ours} here")]
    Yields {
        /// Who.
        to: String,
        /// Its priority.
        theirs: i32,
        /// Ours.
        ours: i32,
    },
    /// With the lease: another node that was told to be primary has a priority at least as good.
    #[error(
        "handing over to {node}, which was told to be primary: its priority {theirs} is not worse than {ours} here"
    )]
    YieldsTo {
        /// Which.
        node: String,
        /// Its priority.
        theirs: i32,
        /// Ours.
        ours: i32,
    },
    /// It is to be primary when its turn comes.
    #[error("until its turn to be primary comes")]
    WaitsForTurn,
    /// The worker ended in a way that is not to be repeated.
    #[error("the worker failed")]
    WorkerFailed,
}

impl RoleReason {
    /// Whether a secondary becomes primary by itself.
    #[must_use]
    pub const fn is_takeover(&self) -> bool {
        matches!(self, Self::Takeover { .. } | Self::NoPrimary { .. } | Self::LeaseReleased | Self::Fenced { .. })
    }
}

/// A part of a minute counts as a whole one.
pub(super) const fn in_minutes(span: Duration) -> u64 {
    span.as_secs().div_ceil(60)
}

/// A switchover is nothing that has failed.
fn gave_up(why: &GiveUp) -> String {
    match why {
        GiveUp::HandedOver { .. } => why.to_string(),
        _ => alloc::format!("gave up: {why}"),
    }
}
