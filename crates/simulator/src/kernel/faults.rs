//! What can go wrong, and what an operator may do.

use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::types::Role;

use crate::kernel::ids::HostId;
use crate::kernel::scripts::Mood;

#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// The host is off at once, and nobody is told.
    PowerLoss(HostId),
    /// It is on again, and its daemon starts.
    Boot(HostId),
    /// SIGKILL to the main daemon.
    KillDaemon(HostId),
    /// The same in the midst of a turn, after so many more actions of this daemon or the next. Another one starts so much later.
    CrashDaemon(HostId, usize, Duration),
    /// `hastmonctl leave`; the next daemon starts so long after the end of this one.
    Leave(HostId, Duration),
    /// A daemon begins to start, finds what the last one has left, and hangs until [`StartDaemon`](Self::StartDaemon).
    HangInStart(HostId),
    StartDaemon(HostId),
    /// SIGTERM to the main daemon.
    StopDaemon(HostId),
    /// SIGKILL to the worker that was started last.
    KillWorker(HostId),
    /// SIGSTOP; the kernel still answers.
    Freeze(HostId, Whom),
    /// SIGCONT to all that is frozen there.
    Thaw(HostId),
    /// The whole machine stands still, and its kernel with it.
    Pause(HostId),
    /// The same, and its clock stands still, too: a guest that was stopped for a snapshot or its migration.
    Stun(HostId),
    Resume(HostId),
    /// The timers of the system run faster than its hardware by so many millionths; less than 0: slower.
    Slew(HostId, i64),
    /// Nothing gets through from the first to the second.
    Cut(HostId, HostId),
    Heal(HostId, HostId),
    /// Its connections die without a word: a firewall has forgotten them, or its address was taken away. New ones work.
    Forget(HostId),
    /// What goes from the first to the second takes up to so much longer; zero: no longer.
    Slow(HostId, HostId, Duration),
    /// A busy machine: its timers fire up to so late; zero: in time again.
    Lag(HostId, Duration),
    /// The resource ends by itself.
    ResourceDies(HostId),
    SetMood(HostId, Box<Mood>),
    /// No process can be started any more, or again.
    NoProcesses(HostId, bool),
    /// The disk neither takes nor gives anything, or does again.
    DiskFails(HostId, bool),
    /// It takes nothing, or does again.
    DiskFull(HostId, bool),
    /// What is added to the time that each access to the disk takes, at most.
    DiskSlow(HostId, Duration),
    /// What is on the disk makes no sense from now on, until something is written.
    DiskDamaged(HostId),
    /// A daemon that does not run will find no record: a new disk, or a container without a volume.
    LoseRecords(HostId),
    /// It will find those that were there when this was called the last time: a snapshot put back.
    OldRecords(HostId),
    /// An operator gives all resources of a node this role.
    Operator(HostId, Role),
    /// An operator wants the resource on another node, or on the best.
    Switchover(HostId, Option<HostId>),
    /// An operator answers for a primary without a majority.
    Force(HostId),
    /// An operator pauses the resource, perhaps for a time.
    PauseResource(HostId, Option<Duration>),
    /// And ends that.
    ResumeResource(HostId),
    /// The configuration of this node has other voters from now on.
    Voters(HostId, u32, Box<Config>),
    /// The same in a hurry. An administrator whose reload is refused takes the change back at once.
    TryVoters(HostId, u32, Box<Config>),
    /// As many other resources are on their way to run there as may be, so nobody gets a turn; or no longer.
    Crowd(HostId, bool),
    /// SIGHUP after the configuration got shorter times, or the first ones again.
    Retime(HostId),
    /// SIGHUP.
    Hangup(HostId),
    /// SIGHUP after the configuration got another exec and other times, or the old ones again.
    Reload(HostId),
}

impl Fault {
    /// What it is counted as; `None` for what only mends.
    pub(crate) fn name(&self) -> Option<&'static str> {
        match self {
            Self::PowerLoss(_) => Some("power losses"),
            Self::KillDaemon(_) => Some("daemons killed"),
            Self::CrashDaemon(..) => Some("crashes within a turn"),
            Self::Leave(..) => Some("daemons that made way"),
            Self::HangInStart(_) => Some("starts that hung"),
            Self::StopDaemon(_) => Some("daemons stopped"),
            Self::KillWorker(_) => Some("workers killed"),
            Self::Freeze(..) => Some("freezes"),
            Self::Pause(_) => Some("pauses"),
            Self::Stun(_) => Some("clocks that stood still"),
            Self::Slew(_, ppm) => (*ppm != 0).then_some("slewed clocks"),
            Self::LoseRecords(_) => Some("lost records"),
            Self::OldRecords(_) => Some("records put back"),
            Self::Cut(..) => Some("one-way cuts"),
            Self::Forget(_) => Some("forgotten connections"),
            Self::Slow(_, _, extra) => (!extra.is_zero()).then_some("slow ways"),
            Self::Lag(_, late) => (!late.is_zero()).then_some("late timers"),
            Self::ResourceDies(_) => Some("deaths of the resource"),
            Self::SetMood(_, mood) => (**mood != Mood::good()).then_some("slow or bad scripts"),
            Self::NoProcesses(_, none) => none.then_some("hosts out of processes"),
            Self::DiskFails(_, fails) => fails.then_some("failing disks"),
            Self::DiskFull(_, is_full) => is_full.then_some("full disks"),
            Self::DiskDamaged(_) => Some("damaged disks"),
            Self::DiskSlow(_, slow) => (!slow.is_zero()).then_some("slow disks"),
            Self::Operator(..) => Some("operators' commands"),
            Self::Switchover(..) => Some("switchovers"),
            Self::Force(_) => Some("forced primaries"),
            Self::PauseResource(..) => Some("paused resources"),
            Self::Voters(..) | Self::TryVoters(..) => Some("changes of voters"),
            Self::Crowd(_, is_crowded) => is_crowded.then_some("crowds of other resources"),
            Self::Retime(_) => Some("changes of times"),
            Self::Reload(_) => Some("reloads"),
            Self::Boot(_)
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
pub(crate) enum Whom {
    Daemon,
    Workers,
    All,
}

/// What may go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Weather {
    /// One thing at a time, of those that a cluster is there for.
    Fair,
    /// All that the lease forbids two primaries under.
    Rule,
    /// And what it cannot: a node that stands still for longer than the lease, a `stop` that fails, a host out of processes, daemon and worker
    /// killed at once, an operator's `--force`.
    Beyond,
}
