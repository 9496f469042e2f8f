//! What a daemon and a guardian say to each other. A guardian outlives an upgrade of its daemon, so these only grow, by fields that have a default.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::Resource;
use crate::hooks::{Finished, Hook, Reason};
use crate::lease::{Budget, Terms, Unasked};
use crate::started::Started;
use crate::time::{Duration, Instant};
use crate::types::State;

/// The time that a restart of the daemon has at least: it needs some on a busy machine, however short the heartbeats are.
pub(crate) const RESTART_TIME: Duration = Duration::from_secs(2);

/// The right to run the resource on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// `None`: the lease is that of an earlier tenure, which may have given it back. What runs goes on; nothing is started.
    pub epoch: Option<u64>,
    /// The resource may run until then.
    pub until: Instant,
    /// Its end after that.
    pub budget: Budget,
}

/// A message of the daemon. Each is answered with an [`Account`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Brief {
    /// Counts from 1 for each daemon and guardian.
    pub number: u64,
    /// In force from now on. `None`: nothing is guarded.
    pub permit: Option<Permit>,
    /// `None`: as before.
    pub will: Option<Box<Will>>,
    /// To be done in this order.
    pub commands: Vec<Command>,
}

/// One thing that a guardian is to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Run a hook after those before it.
    Run(Hook, Reason),
    /// Call `stop` once, whatever hook runs.
    Stop(Reason),
    /// End the resource, check that, and start nothing any more.
    Close(Reason),
    /// Another node may start the resource at any moment: it is killed, where the script knows how.
    Hurry,
    /// `status` has just said whether the resource runs: tell when that changes.
    Watch(bool),
    /// New settings, with the same `exec` and without a key.
    Reconfigure(Box<Resource>),
    /// Exit, and leave the resource as it is.
    Leave,
}

/// The last will of a daemon: it decides beforehand what its guardian does without it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    /// What is known of the resource here.
    pub state: State,
    /// The tenure is ending. A guardian that still waits for the one before it need not begin.
    pub is_ending: bool,
    /// Wait for the next daemon, and give it this.
    pub waits: Option<Heritage>,
    /// End the resource before the exit, unless a daemon comes.
    pub stops: bool,
    /// So many of so many votes are kept for it without end.
    pub kept: Option<(usize, usize)>,
}

/// What the next daemon needs beside the permit to go on with the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heritage {
    /// The epoch of the permit can be renewed on these terms. `None`: it takes new votes.
    pub terms: Option<Terms>,
    /// The resource runs by the word of an operator.
    pub is_forced: bool,
    /// The voters that carry the lease, whatever the file says by now.
    pub voters: Vec<String>,
    /// Of two nodes the other one, where its vote need not be asked for.
    pub unasked: Option<Unasked>,
}

/// A guardian that waits for a daemon, as the next one finds it. Its epoch was never given back: a release follows [`Deed::Closed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// Its resource.
    #[serde(default)]
    pub resource: String,
    /// The last one that it has got.
    pub permit: Permit,
    /// What the daemon before has left with it.
    pub heritage: Heritage,
    /// What runs the resource.
    pub runs: Started,
    /// What the daemon before knew of the resource.
    #[serde(default)]
    pub state: State,
    /// What it is doing.
    pub is: Is,
}

/// A message of the guardian.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The last brief that it has acted on.
    pub number: u64,
    /// What it is doing now.
    pub is: Is,
    /// What has happened since the last account.
    pub deeds: Vec<Deed>,
}

/// What a guardian is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Is {
    /// It starts nothing any more.
    pub is_closed: bool,
    /// It is ending the resource.
    pub is_ending: bool,
    /// That, or a `stop` in haste: another guardian would have to begin anew, and may not come in time.
    pub is_vital: bool,
    /// The hook that runs, then those that wait.
    pub calls: Vec<Hook>,
    /// Calls that were killed have not ended yet.
    pub has_left_over: bool,
}

/// Something that has happened at a guardian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deed {
    /// The guardian before it has not ended in order, and no daemon has seen that.
    FollowsKilled,
    /// A hook is over, and has printed these lines last.
    Finished(Finished, Vec<String>),
    /// The resource is being stopped.
    Stopping,
    /// It has ended.
    Closed,
    /// It may still run when another node starts it.
    Failed,
    /// It is watched: for so long `status` need not be called. Zero: never; less than a heartbeat: not yet.
    Watched(Duration),
    /// What is watched is not as it was.
    Noticed,
}
