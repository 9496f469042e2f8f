//! The reasons why a node could not vote or take over if the primary failed, as reported to its peers. Each node
//! determines its own (`resource/failover/outlook.rs`).

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use hastmon_replica::message::Message;
use hastmon_replica::{Veto, public};

use crate::health::ProbeReport;
use crate::images::LastStart;
use crate::lease::Refusal;
use crate::reason::{Kind, Reason};
use crate::replication::ReplicaStatus;
use crate::route::RouteReport;

/// Why no candidate could get a node's vote. The names are sent to other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum NoVote {
    /// Its daemon is shutting down.
    Leaving,
    /// The vote is kept for the node that the detail names, until that node releases it or is fenced.
    Kept,
    /// Any other reason.
    #[default]
    Other,
}

impl Kind for NoVote {
    fn describe(self, detail: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leaving => write!(f, "{}", Refusal::ShuttingDown),
            Self::Kept => write!(f, "{}", Refusal::Pinned { holder: detail.to_string() }),
            Self::Other => f.write_str(detail),
        }
    }
}

impl Reason<NoVote> {
    /// The vote is kept for `holder`.
    pub(crate) fn kept_for(holder: &str) -> Self {
        Self::new(NoVote::Kept, holder.to_string())
    }

    /// The reason for a voter's refusal.
    pub(crate) fn refused(refusal: Refusal) -> Self {
        match refusal {
            Refusal::ShuttingDown => Self::new(NoVote::Leaving, ""),
            Refusal::Pinned { holder } => Self::new(NoVote::Kept, holder),
            other => other.to_string().into(),
        }
    }
}

/// Why a standby would not take over. The names are sent to other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum NoFailover {
    /// Its `status` prints `not ready: `. The detail may change with every call, so other nodes do not get it.
    NotReady,
    /// Its script cannot be started, or its `status` hangs.
    BrokenScript,
    /// The node holds off because its own starts failed. The detail is the last failure.
    StartsFailed,
    /// The hold-off is over, but no start has worked on the node since. It takes over if no ready node does.
    FailedBefore,
    /// Its worker does not respond.
    WorkerSilent,
    /// Its copy of replicated data may not be promoted.
    Data,
    /// Its files lack a recent moment, and nothing else is wrong. A switchover is allowed, because it sends the final one.
    AwaitsMoment,
    /// An administrator has drained the node or stopped the resource.
    Restricted,
    /// It has a [veto](Readiness::veto) that a switchover overrides if it names the node.
    Vetoed,
    /// Any other reason.
    #[default]
    Other,
}

impl NoFailover {
    /// Whether this is a result of the eligibility test. The other kinds do not keep an operator from a switchover.
    pub(crate) const fn fails_eligibility(self) -> bool {
        match self {
            Self::NotReady | Self::BrokenScript | Self::WorkerSilent | Self::Data | Self::Restricted => true,
            Self::StartsFailed | Self::FailedBefore | Self::AwaitsMoment | Self::Vetoed | Self::Other => false,
        }
    }

    /// Whether the obstacle is the node's copy of replicated data.
    pub(crate) const fn is_about_data(self) -> bool {
        matches!(self, Self::Data | Self::AwaitsMoment)
    }
}

impl Kind for NoFailover {
    fn describe(self, detail: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (head, open, close) = match self {
            Self::NotReady => ("its script says that it is not ready", ": ", ""),
            Self::BrokenScript => ("its script does not work", ": ", ""),
            Self::StartsFailed => ("its starts have failed", " (", ")"),
            Self::FailedBefore => ("its last start has failed", ": ", ""),
            Self::WorkerSilent => ("its worker does not respond", ": ", ""),
            Self::Data | Self::AwaitsMoment | Self::Restricted | Self::Vetoed | Self::Other => ("", "", ""),
        };
        if detail.is_empty() { f.write_str(head) } else { write!(f, "{head}{open}{detail}{close}") }
    }
}

/// A node's own reasons why it cannot vote or take over. Each text stays the same as long as its cause does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Why the node cannot vote for anyone.
    pub vote: Option<Reason<NoVote>>,
    /// Why the node would not take over.
    pub takeover: Option<Reason<NoFailover>>,
    /// The veto against a move to the node, unless `takeover` has a prior reason.
    pub veto: Option<Veto>,
    /// The only obstacle to a takeover is that it needs the primary's vote, or an earlier failed start. The node does
    /// take over if the primary gives up.
    pub needs_primary: bool,
    /// In spite of `takeover`, the node tries to run the resource if no other node can.
    pub is_last_resort: bool,
    /// Why the node cannot determine whether the resource runs on it.
    pub script: Option<Message>,
    /// Why a part of the resource cannot work on the node. This also prevents an operator from moving the resource
    /// there.
    pub parts: Option<Message>,
    /// A problem around the resource although it runs on the node: clients may not reach it, or it cannot write.
    pub trouble: Option<Message>,
    /// The `trouble` is only a stack whose start is not over.
    pub is_stack_starting: bool,
    /// The findings about the node as a whole.
    pub findings: Vec<hastmon_replica::finding::Finding>,
    /// The node reaches another one on the network of the resource's address. Reported only where nodes have several
    /// networks.
    pub reaches_network: bool,
    /// The node ran the resource as primary, must stop it, and has not confirmed that yet.
    pub is_unstopped: bool,
    /// A peer that reports `is_unstopped` to the node and no longer has its vote. A candidate may not reach that peer.
    pub unstopped_peer: Option<String>,
    /// The node votes, but takes long to record a vote.
    pub has_slow_disk: bool,
    /// The probes that run on the node.
    pub probes: Vec<ProbeReport>,
    /// The node's knowledge of the routes.
    pub routes: Vec<RouteReport>,
    /// The container images that the node runs or would start, each as `SERVICE=VERSION`.
    pub images: Vec<String>,
    /// The standby has not rehearsed a start with its present files and images.
    pub awaits_rehearsal: bool,
    /// The images that have last begun to start on any node, as far as this one knows.
    pub last_start: LastStart,
    /// The node has just given the resource up, because it did not start or kept exiting there.
    pub has_given_up: bool,
    /// The service ran on the node before it became a resource, and the node awaits its first lease.
    pub was_found_running: bool,
    /// Why optional parts do not run on the node, which is primary.
    pub optional: Option<Message>,
    /// A check has failed on the node recently.
    pub check_failed: bool,
    /// The node's copy and in-sync set, if the resource is replicated.
    pub replica: Option<Box<ReplicaStatus>>,
    /// The digest of the restrictions on the node's disk. `None` if its release or mode has no restrictions.
    pub recorded_restrictions: Option<u64>,
}

impl Readiness {
    /// Whether the node would take over if the primary gave up.
    pub(crate) const fn would_follow(&self) -> bool {
        (self.takeover.is_none() || self.needs_primary) && self.parts.is_none()
    }

    /// Whether its daemon is shutting down.
    pub(crate) fn is_leaving(&self) -> bool {
        self.vote.as_ref().is_some_and(|why| why.kind == NoVote::Leaving)
    }

    /// Whether it would not take over for a reason of this kind.
    pub(crate) fn has(&self, kind: NoFailover) -> bool {
        self.takeover.as_ref().is_some_and(|why| why.kind == kind)
    }
}

/// Why a standby is not ready. The names appear in JSON and in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum Cause {
    /// Its daemon does not answer.
    Unreachable,
    /// The standby would not take over.
    Takeover,
    /// A connection to its server, or from it to the primary's, fails.
    Port,
    /// The standby lacks disk space or memory, or its disk has failed.
    Space,
    /// Its replay is paused, delayed or behind.
    Replay,
    /// Its copy does not receive the primary's writes.
    Replication,
    /// Its server has other settings or access rules than the primary's.
    Settings,
    /// Its server sorts differently from the primary's, so it would misread the indexes.
    Sorting,
    /// It has another version of a container image than the primary runs.
    Image,
    /// Its server would fail some clients.
    Clients,
    /// The standby cannot reach the provider of a route.
    Route,
    /// A voter's slow disk would delay its election.
    SlowVoter,
    /// Its server cannot be examined, or the cause is one of a later release.
    Unknown,
}

/// Whether a failover to one standby would work (`report/standbys.rs`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The standby.
    pub node: String,
    /// Each cause with its remedy. The standby is ready if there is none.
    pub causes: Vec<(Cause, Message)>,
    /// No cause stops a failover or a planned move to the standby, so they are only warnings.
    pub allows_moves: bool,
}

impl Verdict {
    /// The verdict in one line.
    pub fn describe(&self) -> Message {
        match Message::join(self.causes.iter().map(|(_, text)| text.clone())) {
            Some(causes) => self.summary() + ": " + causes,
            None => public!("{} is ready", self.node),
        }
    }

    /// The verdict on a standby with any cause, in a few words.
    pub(crate) fn summary(&self) -> Message {
        let state = if self.allows_moves { "can take over, with a warning" } else { "is not ready" };
        public!("{} {state}", self.node)
    }
}
