//! The quorum lease, which prevents two primaries. A node may run a resource only while a quorum of voters is bound to
//! it. A voter stays bound for longer than the holder needs to notice the loss of its quorum and stop the resource.
//!
//! This file defines the lease terms and the messages between requesters and voters. [`voter`] decides whether to grant
//! a vote, and [`claim`] counts the votes of a candidate or a holder. [`record`] is the vote record on disk. None of
//! them accesses a clock, the network or a disk.
//!
//! `docs/internals/lease.md` states the rules, the assumptions and the safety argument, including pauses, membership
//! changes, fencing and two-node clusters.

#![no_std]

extern crate alloc;

pub mod casting_vote;
pub mod claim;
pub mod holder;
pub mod in_sync;
pub mod membership_change;
pub mod pair_peer;
pub mod record;
pub mod rules;
#[cfg(test)]
mod testing;
pub mod timing;
pub mod two_node;
pub mod unseen;
pub mod voter;

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use hastmon_config::Resource;
use hastmon_config::time::{DRIFT_PER_CENT, Duration, HumanDuration, Instant};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::rules::{Rule, is_disabled};

/// Adds the allowed clock drift to `span`. When the result has passed on this node's clock, `span` has certainly passed
/// on any other node's clock.
pub fn with_drift(span: Duration) -> Duration {
    if is_disabled(Rule::Drift) {
        return span;
    }
    span.saturating_add(span.saturating_mul(DRIFT_PER_CENT) / 100)
}

/// How far the epoch of a forced lease jumps ahead. No voter has agreed to that epoch, so it must be too high for
/// another node to win in the meantime: scripts that lock out lower epochs must keep the right node.
pub const FORCED_EPOCH_JUMP: u64 = 1 << 20;

/// The end time of something that never ends.
pub const FOREVER: Instant = Instant::from_nanos(u64::MAX);

/// The lease time and the stop budget that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseTerms {
    /// How long a holder may continue without a reply from a quorum.
    pub lease: Duration,
    /// The time allowed for stopping the resource once the lease has expired.
    pub budget: StopBudget,
}

/// How long stopping may take once the lease has expired. The budget belongs to the lease and is passed on with it to
/// the next role machine, because the voters wait no longer than they promised, whatever the configuration says by
/// then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StopBudget {
    /// How long `kill` may take, or `stop` if the script does not support `kill`.
    pub span: Duration,
    /// Whether `span` is meant for `kill` rather than `stop`.
    #[serde(rename = "kills")]
    pub uses_kill: bool,
}

impl LeaseTerms {
    /// The terms for a script that does not support `kill`.
    pub const fn with_stop(lease: Duration, span: Duration) -> Self {
        Self { lease, budget: StopBudget { span, uses_kill: false } }
    }

    /// How long a vote stays bound, by the holder's clock: the lease time plus the stop budget.
    pub const fn hold(&self) -> Duration {
        self.lease.saturating_add(self.budget.span)
    }
}

/// A voter set: all nodes that have a section in the resource, whatever their role.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Voters {
    nodes: BTreeSet<String>,
    digest: u64,
}

impl Voters {
    /// Creates the voter set of these nodes.
    pub fn new(nodes: impl IntoIterator<Item = String>) -> Self {
        let nodes: BTreeSet<String> = nodes.into_iter().collect();
        let mut hash = Sha256::new();
        for node in &nodes {
            hash.update(node);
            // A separator: no node name contains a zero byte.
            hash.update([0]);
        }
        let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(hash.finalize());
        Self { nodes, digest: u64::from_le_bytes([a, b, c, d, e, f, g, h]) }
    }

    /// The configured voter set of a resource.
    pub fn of(resource: &Resource) -> Self {
        Self::new(resource.nodes.iter().cloned())
    }

    /// The size of a quorum: more than half of all voters, reachable or not.
    pub fn quorum(&self) -> usize {
        (self.nodes.len() / 2 + 1).saturating_sub(usize::from(is_disabled(Rule::Majority)))
    }

    /// The number of voters.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are no voters.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether `node` is a voter.
    pub fn contains(&self, node: &str) -> bool {
        self.nodes.contains(node)
    }

    /// The names of the voters, sorted.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &str> {
        self.nodes.iter().map(String::as_str)
    }

    /// The hash that identifies this voter set in messages.
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// The next voter set on the way to `goal`, which differs from this one by at most one node. Additions come first,
    /// then removals, each in name order, so that all nodes take the same steps.
    #[must_use]
    pub fn step_to(&self, goal: &Self) -> Self {
        let mut nodes = self.nodes.clone();
        if let Some(added) = goal.nodes.difference(&self.nodes).next() {
            nodes.insert(added.clone());
        } else if let Some(removed) = self.nodes.difference(&goal.nodes).next() {
            nodes.remove(removed);
        }
        Self::new(nodes)
    }

    /// The nodes that are in exactly one of the two sets.
    pub fn difference(&self, other: &Self) -> Vec<String> {
        self.nodes.symmetric_difference(&other.nodes).cloned().collect()
    }
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, node) in self.iter().enumerate() {
            write!(f, "{}{node}", if at == 0 { "" } else { " " })?;
        }
        Ok(())
    }
}

/// A request for a vote or a renewal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The requesting node.
    pub node: String,
    /// Whether this requests a new lease or a renewal.
    pub kind: VoteKind,
    /// The epoch of the lease. It increases with every new lease.
    pub epoch: u64,
    /// How long the vote must stay bound, by the requester's clock.
    pub hold: Duration,
    /// The number of the round. The reply repeats it.
    pub round: u64,
    /// The digest of the requester's voter set.
    pub voters: u64,
    /// Asks the voter to pin the vote: it stays bound to the requester until that node sends a request without the pin.
    #[serde(rename = "kept")]
    pub pinned: bool,
    /// Timed pause only: the vote stays pinned for this long, then bound for `hold` (both by the requester's clock).
    #[serde(rename = "kept_for")]
    pub pinned_for: Option<Duration>,
    /// The requester has the only in-sync copy, and the pin also ends when the voter learns of another member. Earlier
    /// releases ignore this, and keep the pin for longer.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_only_copy: bool,
    /// Whether a quorum of this voter set supports the requester's whole remaining lease. This is false just after a
    /// membership change, when the lease may still rest on a quorum of the previous set, and while the requester
    /// assumes the vote of a node that is off. `None` if the requester holds no lease or does not know.
    #[serde(rename = "carried")]
    pub has_quorum: Option<bool>,
}

/// The purpose of a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VoteKind {
    /// A new lease.
    Vote,
    /// A new lease in a new cluster: in the previous round, all voters replied that they have never voted.
    #[serde(rename = "First")]
    Bootstrap,
    /// An extension of the lease that the requester holds.
    Renew,
    /// An extension of the vote that a candidate has requested in this epoch, while it waits for a slow voter. Earlier
    /// releases read it as [`Vote`](Self::Vote), and refuse it as stale.
    Repeat,
}

/// A voter's reply to a vote request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoteReply {
    /// The round of the request.
    pub round: u64,
    /// The highest epoch that the voter has seen.
    #[serde(rename = "highest")]
    pub highest_epoch: u64,
    /// Why the vote was refused. `None` if it was granted.
    pub refused: Option<Refusal>,
    /// The granted vote is pinned.
    #[serde(rename = "kept")]
    pub pinned: bool,
}

/// Why a voter refuses a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Refusal {
    /// The vote is bound to another node.
    Bound {
        /// The node to which the vote is bound.
        holder: String,
        /// The remaining time, by the voter's clock.
        left: Duration,
    },
    /// The vote is pinned to another node, until that node sends a request without the pin, releases the vote or is
    /// fenced.
    #[serde(rename = "Kept")]
    Pinned {
        /// The node to which the vote is pinned.
        holder: String,
    },
    /// The vote is reserved, for a short time, for the successor that the last holder named.
    Reserved {
        /// The successor.
        successor: String,
        /// The remaining time of the reservation.
        left: Duration,
    },
    /// The voter's record is lost or outdated. The voter waits until any promise that it may have made has expired.
    #[serde(rename = "Waits")]
    UnsureOfRecord {
        /// The remaining waiting time.
        left: Duration,
    },
    /// The voter waits because it has found no record. As far as it knows, it has never voted.
    #[serde(rename = "New")]
    NeverVoted {
        /// The remaining waiting time.
        left: Duration,
    },
    /// The epoch is not above the highest seen, or was released.
    Stale,
    /// The voter has a different active voter set.
    #[serde(rename = "Voters")]
    OtherVoters {
        /// The voter's active set.
        ours: Voters,
    },
    /// The vote cannot be written to disk.
    NotRecorded,
    /// The voter's daemon is shutting down. It makes no new promises, but keeps those it has made.
    #[serde(rename = "Leaving")]
    ShuttingDown,
    /// The candidate's copy of replicated data may lack acknowledged writes.
    Data(in_sync::CopyRefusal),
}

impl Refusal {
    /// This refusal with its remaining time reduced by `passed`.
    #[must_use]
    pub fn after(&self, passed: Duration) -> Self {
        let mut later = self.clone();
        if let Self::Bound { left, .. }
        | Self::Reserved { left, .. }
        | Self::UnsureOfRecord { left }
        | Self::NeverVoted { left } = &mut later
        {
            *left = left.saturating_sub(passed);
        }
        later
    }

    /// This refusal without its remaining time, so that it can be compared and logged once instead of in every round.
    #[must_use]
    pub fn without_time(&self) -> Self {
        self.after(Duration::MAX)
    }

    /// How much longer the refusal will last, if that is known.
    pub const fn left(&self) -> Option<Duration> {
        match self {
            Self::Bound { left, .. }
            | Self::Reserved { left, .. }
            | Self::UnsureOfRecord { left }
            | Self::NeverVoted { left } => Some(*left),
            Self::Stale => Some(Duration::ZERO),
            Self::Data(_) => None,
            Self::Pinned { .. } | Self::OtherVoters { .. } | Self::NotRecorded | Self::ShuttingDown => None,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bound { holder, .. } => write!(f, "its vote is bound to {holder}"),
            Self::Pinned { holder } => {
                write!(f, "its vote is kept for {holder}, until that gives it back or is fenced")
            }
            Self::Reserved { successor, .. } => write!(f, "its vote is reserved for {successor}"),
            Self::UnsureOfRecord { .. } => {
                f.write_str("it has just started and cannot trust its vote record, so it waits")
            }
            Self::NeverVoted { .. } => f.write_str("it has never voted (normal in a new cluster), so it waits"),
            Self::Stale => f.write_str("it has seen a higher epoch"),
            Self::OtherVoters { ours } => write!(f, "its configuration has other nodes for the resource: {ours}"),
            Self::NotRecorded => f.write_str("it cannot write its vote to disk"),
            Self::ShuttingDown => f.write_str("it is being stopped"),
            Self::Data(veto) => write!(f, "{veto}"),
        }?;
        match self.left() {
            Some(left) if !left.is_zero() => write!(f, " for another {}", HumanDuration(left)),
            _ => Ok(()),
        }
    }
}

/// The message with which a holder, or a candidate that has not won, releases its votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Release {
    /// The node that releases its votes.
    pub node: String,
    /// The release applies to votes of this epoch and earlier ones.
    pub epoch: u64,
    /// The only node that may get the votes next.
    pub successor: Option<String>,
    /// How long the votes are reserved for the successor.
    pub reserve: Duration,
    /// The node held the lease and has stopped the resource, so another node may start it. False for a candidate, whose
    /// release says nothing about the resource.
    pub was_held: bool,
}

impl Release {
    /// A release of all votes up to `epoch` of a node that runs nothing, without a successor.
    pub fn all_votes(node: &str, epoch: u64) -> Self {
        Self { node: node.to_string(), epoch, successor: None, reserve: Duration::ZERO, was_held: true }
    }
}

/// A lease that its holder has released. Another node may forward the release to a voter that missed it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReleasedLease {
    /// The former holder.
    pub node: String,
    /// The epoch of the released lease.
    pub epoch: u64,
    /// The release must not be forwarded after this time, when the votes have expired anyway. If records were lost
    /// since, a later lease of the same node may have a lower epoch.
    pub until: Instant,
}

/// A lease that has been won, in the form in which it is handed over within the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The epoch of the lease.
    pub epoch: u64,
    /// The end of the lease.
    pub until: Instant,
    /// The terms that the voters have promised.
    pub terms: LeaseTerms,
}

/// Why a node of a two-node cluster counts its peer's vote without a reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssumedVote {
    /// The peer was fenced or has shut down in an orderly way, and nothing has been received from it since.
    Off(String),
    /// The peer has pinned its vote to this node, until this node is off.
    #[serde(rename = "Keeps")]
    Pinned(String),
}

impl AssumedVote {
    /// The peer.
    pub fn node(&self) -> &str {
        let (Self::Off(node) | Self::Pinned(node)) = self;
        node
    }
}
