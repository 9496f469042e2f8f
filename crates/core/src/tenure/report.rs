//! What a tenure tells the supervisor.

use alloc::string::String;
use alloc::vec::Vec;

use crate::event::GiveUp;
use crate::failures::Failure;
use crate::fence::Testimony;
use crate::fitness::Unfit;
use crate::guardian::charge::Parting;
use crate::lease::Budget;
use crate::lease::counts::Counts;
use crate::started::Started;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// There is a `status` at each heartbeat, and a report: more pile up only where something is badly wrong, and are worth no memory.
pub const MAX_STATUSES: usize = 16;

/// What a tenure knows, for `status` here and for polls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The state of the resource here; for a watchdog, of the resource as a whole.
    pub state: State,
    /// Attempts to start it since it last ran.
    pub attempts: u32,
    /// How often it has ended by itself of late, when that is too often.
    pub ended: u32,
    /// The remotes, in the order of the configuration.
    pub remotes: Vec<RemoteReport>,
    /// How it stands with the lease; `None` without one.
    pub lease: Option<LeaseReport>,
    /// How late the tenure woke up at worst in the last minute; `None` when that is not worth a word.
    pub lateness: Option<Duration>,
    /// How long each `status` took that has ended since the last report and said nothing new: it is counted, and no event. At most
    /// [`MAX_STATUSES`].
    pub statuses: Vec<Duration>,
    /// Calls of the script that have failed and still matter.
    pub failures: Vec<Failure>,
}

/// How a tenure stands with the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseReport {
    /// The epoch that is held here.
    pub epoch: Option<u64>,
    /// Until when it is held, when it is.
    pub until: Option<Instant>,
    /// It is being asked for: a vote that this node has just given may be for that.
    pub is_asking: bool,
    /// It is held by the word of an operator.
    pub is_forced: bool,
    /// Nodes in reach, this one included.
    pub in_reach: u32,
    /// Nodes whose vote it has.
    pub votes: u32,
    /// How many vote.
    pub voters: u32,
    /// A node in reach waits for its turn to start the resource.
    pub turn_awaited: bool,
    /// Why this node, which wants the lease, has not got it; or why a primary that has got it does not start the resource.
    pub waits: Option<String>,
    /// Secondary: why it is not ready to take over, as its script says.
    pub not_ready: Option<String>,
    /// The node whose vote counts though it is away: it is off, or keeps its vote for this one.
    pub stands_for: Option<String>,
    /// The highest epoch heard of.
    pub highest: u64,
    /// The nodes in reach, each with the digest of the voters that it has in force.
    pub in_force: Vec<(String, u64)>,
    /// Which voters they count, also those that are not in reach any more.
    pub counts: Counts,
    /// Until when what runs here may go on, by a lease that is held here or was.
    pub runs_until: Option<Instant>,
    /// Its end then, as the voters were promised.
    pub promised: Option<Budget>,
    /// Nodes that keep their votes for this one.
    pub kept: u32,
    /// The version of the pause, or of its end, that the tenure knows of: its daemon may have a later one.
    pub pause: u64,
    /// The nodes in reach that know of that.
    pub know: Vec<String>,
    /// What was heard of the others.
    pub others: Testimony,
    /// The nodes in reach that would not do their part if a primary failed, as they say.
    pub unfit: Vec<(String, Unfit)>,
    /// The nodes that are not in reach, and why, as far as that was told.
    pub missing: Vec<(String, String)>,
    /// The nodes in reach that have the role init: no tenure of theirs calls this node.
    pub idle: Vec<String>,
}

/// How the reason begins why a node is missing whose daemon answers, and does not want this connection.
pub(super) const REFUSED: &str = "refused: ";

impl LeaseReport {
    /// Whether the daemon of a node turns this one away: as a rule its file does not have the resource.
    pub(crate) fn is_refused_by(&self, node: &str) -> bool {
        self.missing.iter().any(|(missing, why)| missing == node && why.starts_with(REFUSED))
    }

    /// Why a node would not take over, as it says.
    pub(crate) fn why_no_takeover(&self, node: &str) -> Option<&String> {
        self.unfit.iter().find(|(of, _)| of == node)?.1.takeover.as_ref()
    }

    /// Nodes that a new tenure here would reach: none that is connected by settings which it does not share any more.
    pub(crate) fn in_reach_anew(&self) -> u32 {
        let is_outdated = |(node, _): &&(String, u64)| self.missing.iter().any(|(missing, _)| missing == node);
        let outdated = self.in_force.iter().filter(is_outdated).count();
        self.in_reach.saturating_sub(u32::try_from(outdated).unwrap_or(u32::MAX))
    }
}

/// What a tenure knows of a remote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteReport {
    /// Primary and secondary: whether there is a connection.
    Connected(bool),
    /// Watchdog: what the last poll said.
    Polled(Option<Role>, State),
}

/// The last word of a tenure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Farewell {
    /// It was told to end.
    AsOrdered,
    /// It gave up its role.
    GaveUp(GiveUp),
    /// It has stopped the resource for this node to start it.
    HandedOver(String),
    /// It has not begun: the tenure before it could not stop what this other script has started.
    Found(Started),
}

impl From<Parting> for Farewell {
    fn from(parting: Parting) -> Self {
        match parting {
            Parting::Done => Self::AsOrdered,
            Parting::Found(runs) => Self::Found(runs),
        }
    }
}
