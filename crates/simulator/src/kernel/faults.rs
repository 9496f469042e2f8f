//! The faults and operator actions that a simulation can inject.

use std::time::Duration;

use hastmon_core::config::{Config, Program};
use hastmon_core::health::ProbeKind;
use hastmon_core::replication::ReplicaCommand;
use hastmon_core::types::Role;
use hastmon_core::wire::operation::Operation;

use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::probes::TargetBehaviour;
use crate::kernel::scripts::ScriptProfile;

#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// The host loses power at once. No other host is notified.
    PowerLoss(HostId),
    /// The host is powered on and its daemon starts.
    Boot(HostId),
    /// SIGKILL to the main daemon.
    KillDaemon(HostId),
    /// This daemon or the next one is killed in the middle of a step, after the given number of actions. A new daemon
    /// starts after the given delay.
    CrashDaemon(HostId, usize, Duration),
    /// `hastmonctl leave`. The next daemon starts after the given delay, counted from the exit of this one.
    Leave(HostId, Duration),
    /// A starting daemon reads the state left by its predecessor, then hangs until [`StartDaemon`](Self::StartDaemon).
    HangInStart(HostId),
    StartDaemon(HostId),
    /// SIGTERM to the main daemon.
    StopDaemon(HostId),
    /// SIGKILL to the worker that was started last.
    KillWorker(HostId),
    /// SIGSTOP. The host's kernel still responds.
    Freeze(HostId, FreezeTarget),
    /// SIGCONT to all frozen processes of the host.
    Thaw(HostId),
    /// The whole host is suspended, including its kernel.
    Pause(HostId),
    /// The host is suspended and its clock stops too, like a virtual machine during a snapshot or migration.
    PauseWithClock(HostId),
    Resume(HostId),
    /// The system's timers run faster than the hardware clock by this many parts per million. A negative value means
    /// slower.
    Slew(HostId, i64),
    /// Nothing is delivered from the first host to the second.
    Cut(HostId, HostId),
    Heal(HostId, HostId),
    /// The host's connections are silently dropped, as when a firewall loses its state or an address is removed. New
    /// connections work.
    DropConnections(HostId),
    /// Sets the maximum extra delay from the first host to the second. Zero removes it.
    Slow(HostId, HostId, Duration),
    /// An overloaded host: its timers fire up to this late. Zero ends the fault.
    Lag(HostId, Duration),
    /// The resource exits by itself.
    ResourceDies(HostId),
    /// The running resource stops answering until it is restarted.
    ServiceHangs(HostId),
    /// Sets the behaviour of the target of the host's checks or requirements.
    SetTarget(HostId, ProbeKind, TargetBehaviour),
    SetScriptProfile(HostId, Box<ScriptProfile>),
    /// Whether the host is unable to start processes.
    NoProcesses(HostId, bool),
    /// Sets how late each new hook, worker or helper may begin.
    SlowStarts(HostId, Duration),
    /// Whether the host is cut off from the proxies of the clients.
    CutProxies(HostId, bool),
    /// Whether all disk reads and writes fail.
    DiskFails(HostId, bool),
    /// Whether all disk writes fail.
    DiskFull(HostId, bool),
    /// Sets the maximum extra time for each disk access.
    DiskSlow(HostId, Duration),
    /// The records on disk are corrupt until they are written again.
    DiskDamaged(HostId),
    /// Removes the records while the daemon is down, as with a new disk or a container without a volume.
    LoseRecords(HostId),
    /// Restores the records that existed when this fault was last applied, like restoring a snapshot.
    RestoreOldRecords(HostId),
    /// An operator gives all resources of a node this role.
    SetRole(HostId, Role),
    /// An operator moves the resource to the given node, or to the best one.
    Switchover(HostId, Option<HostId>),
    /// An operator forces a node to be primary without a quorum.
    Force(HostId),
    /// An operator pauses the resource, optionally for a limited time.
    PauseResource(HostId, Option<Duration>),
    /// An operator ends the pause.
    ResumeResource(HostId),
    /// An operator stops, starts or restarts the resources, or drains or undrains a node.
    Operate(HostId, Operation),
    /// The node's configuration gets a different voter set.
    Voters(HostId, u32, Box<Config>),
    /// Like `Voters`, but the administrator reverts the change at once if the reload is refused.
    TryVoters(HostId, u32, Box<Config>),
    /// Whether other resources occupy all start slots of the host.
    FillStartSlots(HostId, bool),
    /// SIGHUP after the configured times were shortened or restored.
    ChangeTimes(HostId),
    /// SIGHUP.
    Hangup(HostId),
    /// SIGHUP after the configured `exec` and times were changed or restored.
    Reload(HostId),
    /// SIGHUP after the database got this name and this line.
    Redefine(HostId, ResourceId, Program),
    /// `hastmonctl replica`.
    Replica(HostId, ReplicaCommand),
    Store(HostId, StoreFault),
}

/// A fault of one host's copy of a replicated database.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StoreFault {
    /// The server dies, whether it is writable or a standby.
    Crash,
    /// The server dies, and its data is gone.
    LoseData,
    /// A power loss has torn the end of the log, so the server cannot start. The position of the copy is still known.
    TearLog,
    /// The same, but nothing can be read of the copy except its ID.
    Corrupt,
    BackUp,
    /// The last backup replaces the data, with the ID that the copy had then.
    Restore,
    /// The last backup replaces the data, and gets a new ID.
    Replace,
    /// An operator promotes the copy without hastmon, writes to it and stops it.
    RunByHand,
    /// The data of another hastmon cluster replaces the copy.
    OtherDatabase,
    /// The data disk is missing, so the directory appears empty.
    Unmount,
    /// The data disk returns, and hides whatever was cloned into its mount point.
    Mount,
    /// The primary has removed the log that this copy needs next.
    Gap,
    /// Whether there is no room to keep discarded data.
    Full(bool),
    /// Whether replication traffic to this host is dropped.
    Block(bool),
    /// Whether the clients of all hosts stop writing.
    Idle(bool),
}

impl Fault {
    /// The label under which the fault is counted; `None` for an action that only repairs.
    pub(crate) fn name(&self) -> Option<&'static str> {
        match self {
            Self::PowerLoss(_) => Some("power losses"),
            Self::KillDaemon(_) => Some("daemons killed"),
            Self::CrashDaemon(..) => Some("daemon crashes in mid-step"),
            Self::Leave(..) => Some("planned daemon restarts"),
            Self::HangInStart(_) => Some("hung daemon startups"),
            Self::StopDaemon(_) => Some("daemons stopped"),
            Self::KillWorker(_) => Some("workers killed"),
            Self::Freeze(..) => Some("freezes"),
            Self::Pause(_) => Some("suspended hosts"),
            Self::PauseWithClock(_) => Some("stopped clocks"),
            Self::Slew(_, ppm) => (*ppm != 0).then_some("slewed clocks"),
            Self::LoseRecords(_) => Some("lost records"),
            Self::RestoreOldRecords(_) => Some("restored old records"),
            Self::Cut(..) => Some("one-way cuts"),
            Self::DropConnections(_) => Some("dropped connections"),
            Self::Slow(_, _, extra) => (!extra.is_zero()).then_some("slow network paths"),
            Self::Lag(_, late) => (!late.is_zero()).then_some("late timers"),
            Self::ResourceDies(_) => Some("resource crashes"),
            Self::ServiceHangs(_) => Some("hung services"),
            Self::SetTarget(_, _, TargetBehaviour::Works) => None,
            Self::SetTarget(_, _, TargetBehaviour::Flaps(_)) => Some("flapping probes"),
            Self::SetTarget(_, _, TargetBehaviour::Untestable) => Some("skipped probes"),
            Self::SetTarget(_, ProbeKind::Check, _) => Some("failing checks"),
            Self::SetTarget(_, ProbeKind::Require, _) => Some("failing requirements"),
            Self::SetScriptProfile(_, profile) => {
                (**profile != ScriptProfile::healthy()).then_some("slow or bad scripts")
            }
            Self::NoProcesses(_, none) => none.then_some("hosts out of processes"),
            Self::SlowStarts(_, delay) => (!delay.is_zero()).then_some("hosts with slow program starts"),
            Self::CutProxies(_, is_cut) => is_cut.then_some("unreachable proxies"),
            Self::DiskFails(_, fails) => fails.then_some("failing disks"),
            Self::DiskFull(_, is_full) => is_full.then_some("full disks"),
            Self::DiskDamaged(_) => Some("damaged disks"),
            Self::DiskSlow(_, slow) => (!slow.is_zero()).then_some("slow disks"),
            Self::SetRole(..) => Some("role commands"),
            Self::Switchover(..) => Some("switchovers"),
            Self::Operate(..) => Some("cluster-wide commands"),
            Self::Force(_) => Some("forced primaries"),
            Self::PauseResource(..) => Some("paused resources"),
            Self::Voters(..) | Self::TryVoters(..) => Some("membership changes"),
            Self::FillStartSlots(_, is_crowded) => is_crowded.then_some("full start slots"),
            Self::ChangeTimes(_) => Some("timing changes"),
            Self::Reload(_) => Some("reloads"),
            Self::Redefine(..) => Some("changed or renamed databases"),
            Self::Replica(..) => Some("replica commands"),
            Self::Store(_, StoreFault::RunByHand) => Some("copies run by hand"),
            Self::Store(_, StoreFault::Gap) => Some("expired logs"),
            Self::Store(_, StoreFault::Full(is_full)) => is_full.then_some("disks without room to keep data"),
            Self::Store(_, StoreFault::Crash) => Some("database crashes"),
            Self::Store(_, StoreFault::LoseData | StoreFault::Unmount) => Some("lost copies"),
            Self::Store(_, StoreFault::TearLog | StoreFault::Corrupt) => Some("unloadable copies"),
            Self::Store(_, StoreFault::Restore) => Some("restored copies"),
            Self::Store(_, StoreFault::Replace | StoreFault::OtherDatabase) => Some("replaced copies"),
            Self::Store(_, StoreFault::Block(is_blocked)) => is_blocked.then_some("blocked replications"),
            Self::Store(_, StoreFault::BackUp | StoreFault::Mount | StoreFault::Idle(_))
            | Self::Boot(_)
            | Self::StartDaemon(_)
            | Self::Thaw(_)
            | Self::Resume(_)
            | Self::ResumeResource(_)
            | Self::Heal(..)
            | Self::Hangup(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FreezeTarget {
    Daemon,
    Workers,
    All,
}

/// Selects which faults a run may inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum FaultMode {
    /// Everyday faults that a cluster is meant to handle, one at a time.
    Fair,
    /// All faults under which the lease guarantees at most one primary.
    Covered,
    /// The covered faults, and those of a replicated database.
    Replicated,
    /// Also faults outside that guarantee: a node suspended for longer than the lease, a failing `stop` on a node that may
    /// lose contact, a host that cannot start processes, daemon and worker killed together, and an operator's `--force`.
    Beyond,
}
