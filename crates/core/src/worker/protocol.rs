//! The messages between a daemon and a worker. A worker outlives an upgrade of its daemon, so these types may change
//! only by gaining fields that have a default.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::{AddressChange, Resource};
use crate::health::CheckHistory;
use crate::hooks::started_by::StartedBy;
use crate::hooks::{FinishedHook, Hook, Reason};
use crate::lease::{AssumedVote, LeaseTerms, StopBudget};
use crate::time::{Duration, Instant};
use crate::types::State;

/// The minimum time allowed for a restart of the daemon. A restart takes a while on a busy host, however short the
/// heartbeat interval is.
pub(crate) const MIN_RESTART_TIME: Duration = Duration::from_secs(2);

/// The right to run the resource on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// The epoch of the lease. `None` if the lease belongs to an earlier role machine, which may have released it: a
    /// running resource may continue, but nothing may be started.
    pub epoch: Option<u64>,
    /// The resource may run until this time.
    pub until: Instant,
    /// The time allowed for stopping the resource after `until`.
    pub budget: StopBudget,
}

/// A message from the daemon to a worker. Each one is answered with a [`WorkerReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRequest {
    /// Sequence number, starting at 1 for each pair of daemon and worker.
    pub number: u64,
    /// The permit in effect from now on. `None` means that there is no deadline to enforce.
    pub permit: Option<Permit>,
    /// What to do if the daemon is lost. `None` means no change.
    #[serde(rename = "will")]
    pub policy: Option<Box<OrphanPolicy>>,
    /// The commands, to be executed in this order.
    pub commands: Vec<WorkerCommand>,
}

/// A command for a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerCommand {
    /// Run a hook after those already queued.
    Run(Hook, Reason),
    /// Run `stop` once, interrupting any other hook.
    Stop(Reason),
    /// Stop the resource, verify that it has stopped, and start nothing afterwards.
    Close(Reason),
    /// Use `kill` instead of `stop` if the script supports it, because another node may start the resource at any
    /// moment.
    #[serde(rename = "Hurry")]
    SetUrgent,
    /// Monitor the resource and report a change. The value is whether the resource runs, as `status` has just reported.
    #[serde(rename = "Watch")]
    Monitor(bool),
    /// Apply a new configuration. It has no key, and the same `exec` unless addresses are being changed.
    Reconfigure(Box<Resource>),
    /// Run a `start` that only removes and adds these parts.
    ChangeAddresses(Box<AddressChange>),
    /// Run a `start` that only restarts these parts.
    RestartParts(PartRestart),
    /// Exit, and leave the resource as it is.
    #[serde(rename = "Leave")]
    Exit,
}

/// A restart of some parts of a running resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRestart {
    /// Their positions.
    pub parts: core::ops::Range<usize>,
    /// The share of the hook's time that their stop may take.
    pub stop_timeout: Duration,
}

/// What a worker does if it loses its daemon. The daemon decides this in advance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanPolicy {
    /// The known state of the resource on this node.
    pub state: State,
    /// The role machine is shutting down. A worker that is still waiting for its predecessor need not start.
    #[serde(rename = "is_ending")]
    pub is_shutting_down: bool,
    /// If set, wait for the next daemon and pass it this lease data.
    #[serde(rename = "waits")]
    pub await_daemon: Option<LeaseSnapshot>,
    /// Stop the resource before exiting, unless a new daemon adopts the worker.
    #[serde(rename = "stops")]
    pub should_stop: bool,
    /// How many votes, out of how many, are pinned to this node without a time limit.
    #[serde(rename = "kept")]
    pub pinned: Option<(usize, usize)>,
}

/// The data that the next daemon needs, in addition to the permit, to continue the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSnapshot {
    /// The terms on which the permit's epoch can be renewed. `None` if new votes are needed.
    pub terms: Option<LeaseTerms>,
    /// In place of `terms`, if the permit has no end because this node has the only in-sync copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned_terms: Option<LeaseTerms>,
    /// The resource runs because an operator forced it.
    pub is_forced: bool,
    /// The voter set that supports the lease, whatever the configuration says by now.
    pub voters: Vec<String>,
    /// With two nodes: the peer whose vote is assumed and need not be requested.
    #[serde(rename = "unasked")]
    pub assumed_vote: Option<AssumedVote>,
    /// The record of failed health checks, if any have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<Box<CheckHistory>>,
}

/// A worker that is waiting for a daemon, as the next daemon finds it. Its epoch has not been released, because a
/// release is sent only after [`WorkerEvent::Closed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingWorker {
    /// The name of the worker's resource.
    #[serde(default)]
    pub resource: String,
    /// The last permit that the worker received.
    pub permit: Permit,
    /// The lease data that the previous daemon left with the worker.
    #[serde(rename = "heritage")]
    pub snapshot: LeaseSnapshot,
    /// The script or parts that run the resource.
    #[serde(rename = "runs")]
    pub started_by: StartedBy,
    /// The state of the resource as the previous daemon knew it.
    #[serde(default)]
    pub state: State,
    /// What the worker is doing.
    #[serde(rename = "is")]
    pub status: WorkerActivity,
    /// The worker knows all of today's commands. Any other is replaced.
    #[serde(default)]
    pub changes_parts: bool,
}

/// A message from a worker to its daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerReport {
    /// The number of the last request that the worker has handled.
    pub number: u64,
    /// What the worker is doing now.
    #[serde(rename = "is")]
    pub status: WorkerActivity,
    /// The events since the last report.
    #[serde(rename = "deeds")]
    pub events: Vec<WorkerEvent>,
}

/// What a worker is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerActivity {
    /// The worker will not start the resource any more.
    pub is_closed: bool,
    /// The worker is stopping the resource for good.
    #[serde(rename = "is_ending")]
    pub is_stopping: bool,
    /// The worker is stopping the resource for good, or has an urgent `stop` pending. It must not be interrupted: a
    /// replacement would have to start over, and might be too late.
    #[serde(rename = "is_vital")]
    pub is_critical: bool,
    /// The running hook, followed by the queued ones.
    #[serde(rename = "calls")]
    pub hooks: Vec<Hook>,
    /// Some killed hook processes have not exited yet.
    #[serde(rename = "has_left_over")]
    pub has_unreaped: bool,
}

/// An event that a worker reports to its daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerEvent {
    /// The previous worker did not exit in an orderly way, and no daemon observed that.
    #[serde(rename = "FollowsKilled")]
    PredecessorKilled,
    /// A hook has finished. Contains the last lines of its output.
    Finished(FinishedHook, Vec<String>),
    /// The resource is being stopped.
    Stopping,
    /// The resource has stopped.
    Closed,
    /// Stopping has failed: the resource may still be running when another node starts it.
    Failed,
    /// After a failed stop, the fence script has cut this host off from everything that the resource writes to.
    Fenced,
    /// The resource is being monitored, so `status` need not run for this long. Zero means that it can never be
    /// monitored; less than a heartbeat means not yet.
    #[serde(rename = "Watched")]
    Monitoring(Duration),
    /// The monitored resource has changed.
    #[serde(rename = "Noticed")]
    ChangeDetected,
}
