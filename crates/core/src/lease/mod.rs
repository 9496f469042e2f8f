//! The lease that forbids two primaries: a majority of the voters, each bound to one node for a limited time.
//!
//! This page has the terms and the words between voters and those who ask them. [`voter`] decides whether to give the vote,
//! [`claim`] counts votes for a candidate and for a holder. None of them knows a clock, a network or a disk.
//!
//! Why it is safe: a majority meets every majority, so two nodes could both hold only if one voter were bound to both at once. A voter counts
//! from the receipt of the question, the holder from before it asked, and the voter's time is longer by what clocks may differ:
//! the holder has stopped before the voter is free.
//!
//! **Kept votes.** While a resource is paused its holder asks for votes that are *kept*: bound to its node without end, and on disk before the
//! answer leaves. Such a vote is free when that node asks again for one that is not kept (and then only after its whole hold from that receipt), gives
//! it back, or is fenced. A lease that a majority keeps has no end. When the pause is over the holder counts from before its first question
//! that is not kept: no voter can have freed its vote before it heard that one. A voter that has lost its record gives no vote while it knows of
//! a pause, and then waits for a whole hold: only when it hears of the end, and the holder does not, may a vote that was kept be lost.
//!
//! **A pause that ends by itself.** Its votes are kept until that end, and then bind for a whole hold: the voter counts both from the receipt of the
//! question, longer by what clocks may differ over all of that. The holder's lease ends one lease after the pause, by its own clock, unless it is
//! renewed: so a primary that has died meanwhile is replaced. A tenure that is to leave the resource running asks first for votes that are kept
//! without end.
//!
//! **Votes that are not known.** A voter without its record, or with one older than what a candidate knows, may have promised anything: it gives no
//! new lease for a whole hold from its start. Who renews a lease has won it, and may go on. Without a record it need not wait when all voters say in
//! one round that they have never voted: a new cluster begins at once. (That a record is too old is noticed only when the candidate has heard of a
//! later epoch. Of two nodes it need not wait for that: a lease takes both votes, and its holder has its own.)
//! A record that is lost had the hold in it, too: the voter takes the longer one of its own file and of the candidate's.
//!
//! **A clock that stood still.** A guest that was paused believes in a lease that is over. A holder that hears that a vote is bound to another node,
//! which renews a lease of a higher epoch, has lost its own at once.
//!
//! **Hearsay.** A node that has heard a release tells a voter that has not. That word may be old, and where records were lost since, epochs began anew:
//! it frees the vote for the epoch that it names, and no other. A lease that was won without a voter, because of two nodes one was away, is known to
//! it by its renewals and its release, so that the next epoch is higher all the same.
//!
//! (PaxosLease, arXiv 1209.4187, without its prepare phase, with the time of `stop` and a bound on drift added.)
//!
//! Which nodes vote may change, one node at a time: any majorities of two such sets meet as well. A node takes the next step only when a majority
//! of the present set is known to have that in force, on disk ([`record`]), or the next one: then no majority of an older one is left.
//! A voter that is bound to a holder has them in force only when a majority of them carries its lease: right after a change that may be the lease of a
//! majority of those before, and of two nodes one may hold it alone while the other is off, which is free when it comes back. A
//! configuration that was changed while the node was down is taken step by step in the same way; a single step also while a lease is held.
//!
//! **Two nodes.** One is turned off, and its vote counted as given, only by a daemon that has heard it say that it has the same two in force, and no
//! others before it, since the file here last had other nodes ([`counts`]). That one has ended counts only at a node that has no more than two in force.
//! A node that was turned off as one of more has given no vote, whatever the file says later: it comes back with the nodes that it had.
//!
//! **From two nodes to three.** Of two either may go on alone, by a fence script or because the other has said that it ends, so the one that has a third in its file and that third are no majority
//! that meets it. A node takes that step only when the other one has said that it has the new voters, too; and a node that says so stands in for
//! nobody any more. A primary says so last, and goes on as one of two until then.

pub mod change;
pub mod claim;
pub mod counts;
pub mod record;
pub mod rules;
pub mod voter;

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::rules::{Rule, is_off};
use crate::config::Resource;
use crate::time::{DRIFT_PER_CENT, Duration, Instant, Told};

/// A time of somebody else's clock that has passed for certain when this time has passed here.
pub fn with_drift(span: Duration) -> Duration {
    if is_off(Rule::Drift) {
        return span;
    }
    span.saturating_add(span.saturating_mul(DRIFT_PER_CENT) / 100)
}

/// The end of what has none.
pub const FOR_EVER: Instant = Instant::from_nanos(u64::MAX);

/// How long a lease lasts and what follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Terms {
    /// How long a primary goes on without hearing from a majority.
    pub lease: Duration,
    /// The end after that.
    pub budget: Budget,
}

/// How a resource is ended when its lease is over. It goes with the lease from tenure to tenure: the voters wait no longer, whatever the file says by now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Budget {
    /// How long `kill` may take, or `stop` where the script knows no `kill`.
    pub span: Duration,
    /// That time is meant for `kill`.
    pub kills: bool,
}

impl Terms {
    /// With a script that knows no `kill`.
    pub const fn with_stop(lease: Duration, span: Duration) -> Self {
        Self { lease, budget: Budget { span, kills: false } }
    }

    /// How long a vote binds, by the holder's clock.
    pub const fn hold(&self) -> Duration {
        self.lease.saturating_add(self.budget.span)
    }
}

/// The nodes that vote: all that have a section in the resource, whatever their role.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Voters {
    nodes: BTreeSet<String>,
    digest: u64,
}

impl Voters {
    /// These nodes.
    pub fn new(nodes: impl IntoIterator<Item = String>) -> Self {
        let nodes: BTreeSet<String> = nodes.into_iter().collect();
        let mut hash = Sha256::new();
        for node in &nodes {
            hash.update(node);
            // No name has it.
            hash.update([0]);
        }
        let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(hash.finalize());
        Self { nodes, digest: u64::from_le_bytes([a, b, c, d, e, f, g, h]) }
    }

    /// Those of a resource, as it is configured.
    pub fn of(resource: &Resource) -> Self {
        Self::new(resource.nodes.iter().cloned())
    }

    /// How many votes win: more than half of all, reachable or not.
    pub fn majority(&self) -> usize {
        (self.nodes.len() / 2 + 1).saturating_sub(usize::from(is_off(Rule::Majority)))
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether this node is one.
    pub fn contains(&self, node: &str) -> bool {
        self.nodes.contains(node)
    }

    /// Their names, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &str> {
        self.nodes.iter().map(String::as_str)
    }

    /// Stands for them in messages.
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// The next of the sets that lead to `goal` one by one: first its nodes come, each in its turn, then those that it lacks go. All nodes take the
    /// same way.
    #[must_use]
    pub fn step_to(&self, goal: &Self) -> Self {
        let mut nodes = self.nodes.clone();
        if let Some(comes) = goal.nodes.difference(&self.nodes).next() {
            nodes.insert(comes.clone());
        } else if let Some(goes) = self.nodes.difference(&goal.nodes).next() {
            nodes.remove(goes);
        }
        Self::new(nodes)
    }

    /// The nodes that are in one of both sets alone.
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

/// Somebody asks for a vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ask {
    /// Who asks.
    pub node: String,
    /// What for.
    pub kind: Kind,
    /// Grows with every new lease.
    pub epoch: u64,
    /// How long the vote shall bind, by the asker's clock.
    pub hold: Duration,
    /// Echoed in the verdict.
    pub round: u64,
    /// The digest of the voters that the asker counts.
    pub voters: u64,
    /// The vote shall be kept: bound to the asker until it asks again for one that is not.
    pub kept: bool,
    /// So long and then for the hold, by the asker's clock, when it is kept for a pause that ends by itself.
    pub kept_for: Option<Duration>,
    /// Whether a majority of these voters carries the lease that the asker holds: it does not right after a change of them, when it may be that of a
    /// majority of those before, nor where the asker stands for the vote of a node that is off. `None`: it holds none, or does not know.
    pub carried: Option<bool>,
}

/// What a vote is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A new lease.
    Vote,
    /// The same, and all voters have said in the round before that they have never voted.
    First,
    /// More time for the lease that the asker holds.
    Renew,
}

/// The answer of a voter.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Verdict {
    /// The round that was asked in.
    pub round: u64,
    /// The highest epoch that the voter has seen.
    pub highest: u64,
    /// Why the vote is not given; `None`: it is.
    pub refused: Option<Refusal>,
    /// The vote that is given is kept.
    pub kept: bool,
}

/// Why a vote is not given.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Refusal {
    /// It is bound to another node.
    Bound {
        /// To whom.
        holder: String,
        /// For how long, by the voter's clock.
        left: Duration,
    },
    /// It is kept for another node, until that one asks again, gives it back or is fenced.
    Kept {
        /// For whom.
        holder: String,
    },
    /// For a short time only the successor that the last holder has named may have it.
    Reserved {
        /// The successor.
        successor: String,
        /// For how long.
        left: Duration,
    },
    /// The voter has lost its record, or others know more than that says: it waits until whatever it may have promised is over.
    Waits {
        /// For how long.
        left: Duration,
    },
    /// The same of a voter that finds no record: it has never voted, for all that it knows.
    New {
        /// For how long.
        left: Duration,
    },
    /// The epoch is not above the highest seen, or was released.
    Stale,
    /// The voter has other voters in force.
    Voters {
        /// Those.
        ours: Voters,
    },
    /// The vote cannot be written to disk.
    NotRecorded,
    /// The voter is being stopped: it promises nothing new, and keeps what it has promised.
    Leaving,
}

impl Refusal {
    /// The same when some time has passed.
    #[must_use]
    pub fn after(&self, passed: Duration) -> Self {
        let mut later = self.clone();
        if let Self::Bound { left, .. } | Self::Reserved { left, .. } | Self::Waits { left } | Self::New { left } =
            &mut later
        {
            *left = left.saturating_sub(passed);
        }
        later
    }

    /// The same, whatever the time that is left: what is said once and not at every round.
    #[must_use]
    pub fn without_time(&self) -> Self {
        self.after(Duration::MAX)
    }

    /// How long it will last, when that is known.
    pub const fn left(&self) -> Option<Duration> {
        match self {
            Self::Bound { left, .. } | Self::Reserved { left, .. } | Self::Waits { left } | Self::New { left } => {
                Some(*left)
            }
            Self::Stale => Some(Duration::ZERO),
            Self::Kept { .. } | Self::Voters { .. } | Self::NotRecorded | Self::Leaving => None,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bound { holder, .. } => write!(f, "its vote is bound to {holder}"),
            Self::Kept { holder } => write!(f, "its vote is kept for {holder}, until that gives it back or is fenced"),
            Self::Reserved { successor, .. } => write!(f, "its vote is reserved for {successor}"),
            Self::Waits { .. } => {
                f.write_str("it has just been started, is not sure of its record of votes, and waits")
            }
            Self::New { .. } => f.write_str("it has never voted, which is right on a new cluster, and waits"),
            Self::Stale => f.write_str("it has seen a higher epoch"),
            Self::Voters { ours } => write!(f, "its configuration has other nodes for the resource: {ours}"),
            Self::NotRecorded => f.write_str("it cannot write its vote to disk"),
            Self::Leaving => f.write_str("it is being stopped"),
        }?;
        match self.left() {
            Some(left) if !left.is_zero() => write!(f, " for another {}", Told(left)),
            _ => Ok(()),
        }
    }
}

/// The holder (or a candidate that has not won) gives back its votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Release {
    /// Whose votes.
    pub node: String,
    /// Those of this epoch and of earlier ones.
    pub epoch: u64,
    /// Who alone may have them next.
    pub successor: Option<String>,
    /// For how long.
    pub reserve: Duration,
    /// The resource was held, and has been stopped: somebody else may start it. (A candidate that gives back what it got says nothing of it.)
    pub was_held: bool,
}

impl Release {
    /// All votes of a node that runs nothing: anybody may have them.
    pub(crate) fn of_all(node: &str, epoch: u64) -> Self {
        Self { node: node.to_string(), epoch, successor: None, reserve: Duration::ZERO, was_held: true }
    }
}

/// A lease that its holder has given back. A voter that has not heard it may be told by another node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GivenBack {
    /// Whose.
    pub node: String,
    /// Of which epoch.
    pub epoch: u64,
    /// Not after this time, when its votes have run out by themselves: if records were lost since, a later lease of that node may have a lower epoch.
    pub until: Instant,
}

/// A lease that was won by one process for another one on the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// Its epoch.
    pub epoch: u64,
    /// It runs until then.
    pub until: Instant,
    /// What the voters have promised.
    pub terms: Terms,
}

/// Why a node has the vote of the only other one without asking.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unasked {
    /// That node was turned off, or has ended in order, and was not heard since.
    Off(String),
    /// It keeps its vote for this node until this one is off.
    Keeps(String),
}

impl Unasked {
    pub(crate) fn node(&self) -> &str {
        let (Self::Off(node) | Self::Keeps(node)) = self;
        node
    }
}
