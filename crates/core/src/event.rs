//! What is worth telling an administrator. **One list**: the line of the log, the JSON of the history and of `notify`, and the metric come
//! from it alone.
//!
//! The words of each event stand beside it: `thiserror` makes a `Display` of them, though hardly one is an error.
//! The name of a kind is that of its variant in small letters, and stays as it is: scripts and alerts go by it. In JSON an event is `kind` and
//! `detail`; lengths of time are numbers whose name ends in `_ms`.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantNames};

use crate::failures::in_words;
use crate::hooks::{Exit, Hook, Outcome};
use crate::pause::Pause;
use crate::time::{Duration, Told, as_ms, as_ms_or_none};
use crate::types::{Role, State};

mod classes;
mod reason_json;
mod reasons;
mod weight;
mod words;

pub use classes::{Flood, Level};
use reasons::in_minutes;
pub use reasons::{GiveUp, RoleReason, StaysSecondary, VoteEnd, WorkerFault, WorkerNext};

/// Something that happened, to one resource or to the daemon as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, IntoStaticStr, VariantNames)]
#[serde(tag = "kind", content = "detail", rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Event {
    /// The daemon has started.
    #[error("hastmon {version} started on node {node}")]
    DaemonStarted {
        /// The version of the program.
        version: String,
        /// The name of the node.
        node: String,
    },
    /// The daemon ends. What still runs, when it was told twice to stop, its workers stop.
    #[error("hastmon stopped")]
    DaemonStopped,
    /// An operator has asked for something that changes what runs.
    #[error("{who} asks: {command}")]
    Commanded {
        /// What, in the words of the command line.
        command: String,
        /// Who.
        who: String,
    },
    /// The role on this node has changed.
    #[error("role changed from {old} to {new}: {reason}")]
    RoleChanged {
        /// The role before.
        old: Role,
        /// The role now.
        new: Role,
        /// Why.
        #[serde(with = "reason_json")]
        reason: RoleReason,
    },
    /// The state of the resource on this node has changed.
    #[error("state changed from {old} to {new}")]
    StateChanged {
        /// The state before.
        old: State,
        /// The state now.
        new: State,
    },
    /// `start` is about to run.
    #[error("starting the resource (attempt {attempt} of {of})")]
    Starting {
        /// Which attempt this is.
        attempt: u32,
        /// How many there may be.
        of: u32,
    },
    /// A primary whose resource does not run may not start it yet, or a secondary waits for its turn to take over.
    #[error("not started yet: {why}")]
    StartWaits {
        /// What for.
        why: String,
    },
    /// A running resource is stopped on the primary, because a remote runs it too.
    #[error("{remote} reports {state}: stopping the resource here, so that it does not run twice")]
    RemoteRunsToo {
        /// The remote.
        remote: String,
        /// What it reports.
        state: State,
    },
    /// The resource may still run here: `stop` did not do its work.
    #[error("stop did not work: the resource MAY STILL RUN on this node")]
    MayStillRun,
    /// A part of the resource cannot work on this node, as far as can be seen without starting it.
    #[error("the resource cannot run on this node: {why}")]
    PartsFaulty {
        /// Which, and why.
        why: String,
    },
    /// Its parts could work again.
    #[error("nothing keeps the resource from running on this node any more")]
    PartsBack,
    /// A unit of systemd has left the configuration and has stopped, and hastmon has removed its drop-ins.
    #[error("released unit {unit}: it is no longer in the configuration, and systemctl can start it again")]
    UnitReleased {
        /// The full name of the unit.
        unit: String,
    },
    /// The script cannot be started any more, so a resource that ran is neither checked nor stopped nor given up.
    #[error(
        "the script cannot be asked: the resource ran when it last answered and is left as it is until it answers; if that takes long \
         and another node can start it, it is given up here"
    )]
    LeftAlone,
    /// The resource was found running on a primary that does not hold the lease.
    #[error(
        "the resource runs here, but this node does not hold the lease: stopping it, so that it does not run twice"
    )]
    RunsWithoutLease,
    /// A daemon that starts finds that nobody has stopped the resource, and that nobody would find it.
    #[error("it may still run here, from before the start of hastmon: stopping {runs}")]
    LeftOver {
        /// The script or the parts of that time.
        runs: String,
    },
    /// The same of a resource that has left the file, where its `stop` could end what has run on under another name.
    #[error(
        "it has left the file, and MAY STILL RUN on this node: {runs} is not stopped, because what runs on here may be made of the same. Look, and \
         stop it by hand"
    )]
    LeftBehind {
        /// The script or the parts of that time.
        runs: String,
    },
    /// The resource ends by itself again and again, and is started again each time.
    #[error(
        "it has ended by itself {times} times within {} minutes, and was started again each time, because no other node can take it over: \
         look at what it has logged",
        in_minutes(*.within)
    )]
    EndsOften {
        /// How often it has.
        times: u32,
        /// Within this time.
        #[serde(rename = "within_ms", with = "as_ms")]
        within: Duration,
    },
    /// Starting it does not help, and the primary goes on with that: no other node can take it over.
    #[error("it does not run after {attempts} attempts to start it, and no other node can take it over: trying on")]
    StartsInVain {
        /// How often it was tried.
        attempts: u32,
    },
    /// No primary is heard any more, and a takeover would find no majority: perhaps nobody runs the resource.
    #[error(
        "no primary is heard any more, and this node cannot take it over: {in_reach} of {of} nodes in reach, needs {}",
        .of / 2 + 1
    )]
    CannotTakeOver {
        /// Nodes in reach, this one included.
        in_reach: u32,
        /// How many there are.
        of: u32,
    },
    /// An operator has had another node start it while it ran here: that one goes on.
    #[error(
        "it has run here and on {remote} at the same time, because an operator has forced it there: {remote} goes on, and what was written here \
         meanwhile is on this node alone"
    )]
    RanTwice {
        /// The other node.
        remote: String,
    },
    /// Nobody runs it, as far as this node knows, and nobody will by itself.
    #[error("nobody has run it for {}, as far as this node knows: {why}. Next: hastmonctl explain", Told(*.span))]
    RunsNowhere {
        /// For how long.
        #[serde(rename = "span_ms", with = "as_ms")]
        span: Duration,
        /// Why this node does not, or whom it misses.
        why: String,
    },
    /// The primary gives up its role.
    #[error("giving up the role primary: {0}")]
    GivingUp(GiveUp),
    /// A hook is over. (A `status` that says what the one before it said is not told.)
    #[error("{hook}: {} (after {})", in_words(*.hook, .outcome, .parts), Told(*.took))]
    HookEnded {
        /// Which.
        hook: Hook,
        /// What came of it.
        outcome: Outcome,
        /// How long it ran.
        #[serde(rename = "took_ms", with = "as_ms")]
        took: Duration,
        /// The last lines that it has printed.
        output: Vec<String>,
        /// Of those, what parts of the resource say that do not work.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        parts: Vec<String>,
    },
    /// A hook runs for long.
    #[error("{hook} has been running for {running_for:?}")]
    HookSlow {
        /// Which.
        hook: Hook,
        /// For how long by now.
        #[serde(rename = "running_for_ms", with = "as_ms")]
        running_for: Duration,
    },
    /// Too many hooks wait: this one will not run.
    #[error("{0} is not called: too many calls of the script wait already")]
    HookDropped(Hook),
    /// A connection between a primary and a secondary was made.
    #[error("connected to {remote}")]
    Connected {
        /// The other side.
        remote: String,
    },
    /// A connection between a primary and a secondary was lost.
    #[error("connection to {remote} lost: {why}")]
    Disconnected {
        /// The other side.
        remote: String,
        /// Why.
        why: String,
    },
    /// A remote cannot be reached or does not want us; told when the reason changes.
    #[error("no connection to {remote}: {why}")]
    Unreachable {
        /// The other side.
        remote: String,
        /// Why.
        why: String,
    },
    /// The primary has not reached a node for long. What runs goes on without it.
    #[error("{node} has not been reached for {}{}", Told(*.span), words::what_is_left(*.is_last))]
    NodeMissed {
        /// Which.
        node: String,
        /// For how long.
        #[serde(rename = "span_ms", with = "as_ms")]
        span: Duration,
        /// The next one that fails takes the majority with it.
        is_last: bool,
    },
    /// The watchdog sees no primary that runs the resource, and complains.
    #[error("no primary runs the resource: complaining to the secondaries (complaint {count})")]
    Complaining {
        /// How many complaints there were within the interval, this one included.
        count: u32,
    },
    /// A complaint was heard from a watchdog.
    #[error("complaint {count} from {from}{}", words::of_complaints(*.threshold, *.is_advisory, *.stays))]
    ComplaintHeard {
        /// Who complains.
        from: String,
        /// How many there were within the interval, this one included.
        count: u32,
        /// `complaint_count`. Among legacy nodes more complaints than this make a secondary take over.
        threshold: u32,
        /// With the lease a takeover needs no complaints: they are only reported.
        #[serde(default)]
        is_advisory: bool,
        /// Why this secondary does not take over, when there are enough of them.
        stays: Option<StaysSecondary>,
    },
    /// Somebody has connected who is in no configuration, and was not listened to.
    #[error("refused {address}: it is in no friends and no remote{}", words::expected(.expected))]
    StrangerRefused {
        /// From where.
        address: String,
        /// Who may, as far as there is room to say so.
        #[serde(default)]
        expected: String,
    },
    /// A caller asked for something that it may not have, or that makes no sense.
    #[error("refused {caller}: {why}")]
    CallerRefused {
        /// Who.
        caller: String,
        /// What, and why not.
        why: String,
    },
    /// The lease is won.
    #[error("holds the lease: epoch {epoch}, {votes} of {of} votes")]
    LeaseWon {
        /// Its epoch.
        epoch: u64,
        /// How many votes there are.
        votes: usize,
        /// How many vote.
        of: usize,
    },
    /// The lease is lost: no majority has renewed it in time.
    #[error("the lease is lost: no majority has renewed it; it ended {} ago", Told(*.late))]
    LeaseLost {
        /// Its epoch; `None` when it was an earlier worker's.
        epoch: Option<u64>,
        /// How long after its end this was noticed.
        #[serde(rename = "late_ms", with = "as_ms")]
        late: Duration,
    },
    /// Another node holds a later lease, though that of this node was not over by its clock: that stood still.
    #[error(
        "{by} has taken over (epoch {epoch}), while this node still counted as primary: it was away or stood still (was this host paused?), or \
         an operator has forced {by} (--force)"
    )]
    LeaseTaken {
        /// Which node.
        by: String,
        /// The epoch there.
        epoch: u64,
    },
    /// The lease is given back, because nothing runs under it any more.
    #[error("gives the lease back{} (epoch {epoch})", words::successor(.successor.as_deref()))]
    LeaseReleased {
        /// Its epoch.
        epoch: u64,
        /// The node that alone may have it next for a while.
        successor: Option<String>,
    },
    /// The vote of this node is given, and on disk.
    #[error("votes for {to} (epoch {epoch})")]
    VoteGiven {
        /// To which node.
        to: String,
        /// For which epoch.
        epoch: u64,
    },
    /// The vote of this node was asked for, and is not given. Told once for each reason.
    #[error("no vote for {to}: {why}")]
    VoteRefused {
        /// To which node.
        to: String,
        /// Why.
        why: String,
    },
    /// The vote of this node is bound no longer.
    #[error("the vote for {holder} is free (epoch {epoch}): {why}")]
    VoteFreed {
        /// The node that had it.
        holder: String,
        /// For which epoch.
        epoch: u64,
        /// Why.
        why: VoteEnd,
    },
    /// A candidate has not got a majority.
    #[error("{}; asking again in {}", words::no_majority(.why), Told(*.again_in))]
    VotesRefused {
        /// Who refused, and why.
        why: String,
        /// When it asks again.
        #[serde(rename = "again_in_ms", with = "as_ms")]
        again_in: Duration,
    },
    /// Another node has proved to have the key, at an address by which it is not known here.
    #[error("{node} calls from {address}, which the file does not have for it: accepted by its key")]
    AcceptedByKey {
        /// Which.
        node: String,
        /// From where.
        address: String,
    },
    /// Another node has connected to this one, by protocol 1.
    #[error("{node} ({address}, {role}) has connected")]
    PeerConnected {
        /// Which.
        node: String,
        /// Where it is found.
        address: String,
        /// The role that it has.
        role: Role,
    },
    /// The connection from another node is gone.
    #[error("{node} has gone{}", words::said(.why.as_ref()))]
    PeerGone {
        /// Which.
        node: String,
        /// Why, where that is known.
        why: Option<String>,
    },
    /// A node was expected to have other voters.
    #[error(
        "the configuration of {node} has other nodes for the resource: there {there}, here {here}; no votes between the two until both have \
         the same (`on NODE` in the resource)"
    )]
    VotersDiffer {
        /// Which node.
        node: String,
        /// Who votes there.
        there: String,
        /// Who votes here.
        here: String,
    },
    /// The configuration has other voters than those in force before, and the step to them is not allowed yet.
    #[error(
        "the nodes of before count until the step to those of the file is safe (see Changing the nodes in hastmon(8)): {why}"
    )]
    VotersUnproven {
        /// Why not.
        why: String,
    },
    /// The timer of the hardware is fed: a host that stands still is reset.
    #[error("the hardware watchdog is armed: it resets this host when that stands still for {after:?}")]
    HardwareWatchdogArmed {
        /// After so long.
        #[serde(rename = "after_ms", with = "as_ms")]
        after: Duration,
    },
    /// There is no such timer, though the configuration wants one.
    #[error("the hardware watchdog is not armed: {why}")]
    HardwareWatchdogMissing {
        /// Why.
        why: String,
    },
    /// The votes of the node cannot be recorded, so it gives none.
    #[error("this node gives no votes: {why}")]
    NotRecorded {
        /// Why, and what to do.
        why: String,
    },
    /// It gives votes again, after an event that said why it gives none.
    #[error("this node gives votes again")]
    VotesAgain,
    /// A reload changed the duration of the lease or of the stop after it, but no majority could vote for that change.
    #[error(
        "keeping the previous lease and stop timeouts, because too few nodes can vote for the reloaded ones; hastmonctl status shows why. \
         The change takes effect as soon as a majority can vote"
    )]
    LeaseChangePostponed,
    /// What the node has promised before cannot be read, so it gives no votes.
    #[error("this node gives no votes until it can read what it has promised: {why}")]
    RecordUnreadable {
        /// Why, and what to do.
        why: String,
    },
    /// What the node has promised before is not known.
    #[error("{why}; whatever it says was promised: this node gives no vote for {}", Told(*.wait))]
    RecordLost {
        /// Why.
        why: String,
        /// For how long it gives no vote.
        #[serde(rename = "wait_ms", with = "as_ms")]
        wait: Duration,
    },
    /// The fence script is called for a node.
    #[error("fencing {node}")]
    Fencing {
        /// Which.
        node: String,
        /// It was called before, and has failed.
        #[serde(default)]
        is_again: bool,
    },
    /// It says that the node is off.
    #[error("{node} is off, says the fence script: its lease is over")]
    Fenced {
        /// Which.
        node: String,
    },
    /// It took longer than the other one of two hosts waits before it calls its own.
    #[error(
        "the fence script took {}, and fence_delay is {}: with the network cut between them, both hosts could turn each other off; set a longer \
         fence_delay in the file of both", Told(*.took), Told(*.delay)
    )]
    FenceSlow {
        /// How long.
        #[serde(rename = "took_ms", with = "as_ms")]
        took: Duration,
        /// What the configuration says.
        #[serde(rename = "delay_ms", with = "as_ms")]
        delay: Duration,
    },
    /// There is a reason not to turn a node off that was missed.
    #[error("{node} is not turned off: {why}")]
    FenceSpared {
        /// Which node.
        node: String,
        /// The reason.
        why: String,
    },
    /// It does not.
    #[error("the fence script did not turn {node} off: {}{}", words::how(.exit), words::said(.output.last()))]
    FenceFailed {
        /// Which node.
        node: String,
        /// How the script ended.
        exit: Exit,
        /// What it said on standard error.
        #[serde(default)]
        output: Vec<String>,
        /// It has failed before, since the node is missed.
        #[serde(default)]
        is_again: bool,
    },
    /// The host is rebooted, because the resource could not be stopped.
    #[error("rebooting this host, because the resource may still run here (on_stop_failure reboot)")]
    Rebooting,
    /// An operator has made this node primary without a majority.
    #[error(
        "FORCED: an operator has made this node primary without a majority; if the resource runs elsewhere, it now runs twice"
    )]
    Forced,
    /// The resource is paused: who did it, where and when.
    #[error("{0}: nothing is started, stopped or taken over until hastmonctl resume")]
    Paused(Pause),
    /// An operator has ended the pause.
    #[error("resumed on {node}")]
    Resumed {
        /// Where.
        node: String,
    },
    /// The time of the pause is over.
    #[error("the time of the pause is over: resumed")]
    PauseEnded,
    /// It has been paused for so long that this may have been forgotten.
    #[error("{0}, which is long: nothing is taken over when a node fails; hastmonctl resume ends it")]
    PausedTooLong(Pause),
    /// A resource that is paused was found running on a secondary.
    #[error("the resource runs here though this node is secondary; it is paused, so it is not stopped")]
    RunsWhilePaused,
    /// A worker ends, and what it runs goes on.
    #[error("left running: paused, votes kept by {kept} of {of}")]
    LeftRunning {
        /// How many votes are kept for this node.
        kept: usize,
        /// How many vote.
        of: usize,
    },
    /// A worker ends, and stops what it runs though it is paused.
    #[error("paused, and stopped all the same: {}", words::why_stopped(*.kept, *.of, *.is_busy))]
    NotLeftRunning {
        /// How many votes are kept for this node.
        kept: usize,
        /// How many vote.
        of: usize,
        /// The script is starting or stopping it.
        is_busy: bool,
    },
    /// The pause cannot be recorded.
    #[error("the pause is not on disk, and a restart of this daemon would not know of it: {why}")]
    PauseNotRecorded {
        /// Why, and what to do.
        why: String,
    },
    /// An event that stands for others of its kind, which were too many to be told one by one.
    #[error("{last} (and {others} more like this)")]
    Repeated {
        /// The last of them.
        last: Box<Event>,
        /// How many there were besides.
        others: u64,
    },
    /// A name of the configuration has no address: who has it is not known here, and cannot be reached.
    #[error("{why} ({})", words::needed_for(.resources, *.was_known))]
    NameUnknown {
        /// Why.
        why: String,
        /// The resources that use it.
        resources: Vec<String>,
        /// It had addresses before, which go on being used.
        was_known: bool,
    },
    /// A name that had no address has one (again).
    #[error("{name} is now known as {}", words::listed(.addresses))]
    NameKnown {
        /// The name.
        name: String,
        /// What it stands for.
        addresses: Vec<IpAddr>,
    },
    /// This process was not woken for so long that what it knows is out of date.
    #[error("woke up {} late: this machine was frozen or overloaded", Told(*.by))]
    WokeLate {
        /// How late.
        #[serde(rename = "by_ms", with = "as_ms")]
        by: Duration,
    },
    /// A node is not reached at one of its addresses any more, and goes on being reached at another.
    #[error(
        "{node} is not reached at {address} any more, only at another address; clients in that network may be affected: {why}"
    )]
    WayLost {
        /// Which node.
        node: String,
        /// The address.
        address: String,
        /// Why.
        why: String,
    },
    /// It is reached there again.
    #[error("{node} is reached at {address} again, after {after:.0?}")]
    WayBack {
        /// Which node.
        node: String,
        /// The address.
        address: String,
        /// How long it was not.
        #[serde(rename = "after_ms", with = "as_ms")]
        after: Duration,
    },
    /// The main daemon is gone: the worker ends what it runs.
    #[error("the main daemon is gone: ending this worker")]
    DaemonGone,
    /// The main daemon is gone, and what runs goes on until the next one is there.
    #[error(
        "the main daemon is gone: {}", words::without_daemon(*.span, *.fenced_in)
    )]
    AwaitsDaemon {
        /// For so long at most.
        #[serde(rename = "for_ms", with = "as_ms")]
        span: Duration,
        /// Of two hosts the other one has this one turned off then.
        #[serde(rename = "fenced_in_ms", with = "as_ms_or_none", default, skip_serializing_if = "Option::is_none")]
        fenced_in: Option<Duration>,
    },
    /// The main daemon has made way for the next one.
    #[error("the main daemon has left: {}", words::without_daemon(*.span, *.fenced_in))]
    DaemonLeft {
        /// The resource runs on for so long at most; zero: the worker ends.
        #[serde(rename = "for_ms", with = "as_ms")]
        span: Duration,
        /// Of two hosts the other one has this one turned off then.
        #[serde(rename = "fenced_in_ms", with = "as_ms_or_none", default, skip_serializing_if = "Option::is_none")]
        fenced_in: Option<Duration>,
    },
    /// The main daemon was killed for its silence.
    #[error("hastmon has hung, and was killed so that the next one goes on with its leases and votes")]
    DaemonHung,
    /// The main daemon has ended, and not in order.
    #[error("hastmon has died: it has crashed, or was killed")]
    DaemonDied,
    /// The one that was to follow it has ended at its start.
    #[error("hastmon does not start again: exit code {code}")]
    DaemonNotStarted {
        /// As in hastmon(8).
        code: u8,
    },
    /// A daemon that starts finds a resource running that is not in its file.
    #[error("the file has it no more since hastmon was started again: stopping it")]
    Removed,
    /// A worker process runs.
    #[error("worker started (pid {pid})")]
    WorkerStarted {
        /// Its process id.
        pid: u32,
    },
    /// A worker ended although nobody asked it to.
    #[error("worker {how}; {then}")]
    WorkerDied {
        /// How.
        how: String,
        /// What follows.
        then: WorkerNext,
    },
    /// A worker process could not be started.
    #[error("cannot start a worker process, trying again: {why}")]
    WorkerNotStarted {
        /// Why.
        why: String,
    },
    /// A worker has said nothing for long: what is known of its resource is old.
    #[error("the worker has said nothing for {silent_for:.0?}: what is known of the resource is old")]
    WorkerStuck {
        /// For how long.
        #[serde(rename = "silent_for_ms", with = "as_ms")]
        silent_for: Duration,
    },
    /// A worker that was silent speaks again.
    #[error("the worker speaks again")]
    WorkerBack,
    /// A worker is killed.
    #[error("the worker {0}")]
    WorkerKilled(WorkerFault),
    /// A new configuration is in force.
    #[error("the configuration is in force; resources: {changes}")]
    Reloaded {
        /// What it changes, resource by resource.
        changes: String,
    },
    /// The configuration was not changed.
    #[error("the configuration stays as it was: {why}")]
    ReloadFailed {
        /// Why not.
        why: String,
    },
    /// The configuration of the resource changed.
    #[error("configuration changed{}", words::what_follows(*.restart, *.after_pause))]
    Reconfigured {
        /// Its resource runs a new script: it is stopped with the old one and started with the new one.
        restart: bool,
        /// The same, when its pause is over.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        after_pause: bool,
    },
    /// More happened at once than could be taken note of.
    #[error("{count} events are missing in the history: more happened at once than could be written")]
    EventsLost {
        /// How many events are in the log alone, if anywhere.
        count: u64,
    },
    /// The history cannot be written. Told once; the daemon goes on.
    #[error("the history is not written, everything else goes on: {why}")]
    HistoryFailed {
        /// Why, and what to do.
        why: String,
    },
    /// The history is written again.
    #[error("the history is written again")]
    HistoryBack,
    /// The script of `notify` did not do what was asked.
    #[error("notify {path}: {outcome}{}", words::said(.output.last()))]
    NotifyFailed {
        /// Which.
        path: String,
        /// How it ended.
        outcome: Outcome,
        /// What it said on standard error.
        output: Vec<String>,
    },
}

impl Event {
    /// The stable name of its kind; one of [`KINDS`](Self::KINDS). What stands for others of its kind has the name of that.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Repeated { last, .. } => last.kind(),
            other => other.into(),
        }
    }

    /// How many events it stands for.
    pub const fn count(&self) -> u64 {
        match self {
            Self::Repeated { others, .. } => others.saturating_add(1),
            _ => 1,
        }
    }

    /// The names of all kinds.
    pub const KINDS: &[&str] = Self::VARIANTS;
}

#[cfg(test)]
mod tests;
