//! The events that are reported to administrators. Log lines, the JSON for the history and for `notify`, and the metric
//! are all derived from this **single list**.
//!
//! Each variant carries its message. `thiserror` generates `Display` from it, although few events are errors.
//! The name of an event kind is the variant name in snake case. It must not change, because scripts and alerts depend
//! on it. In JSON, an event consists of `kind` and `detail`; durations are numbers whose key ends in `_ms`.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use hastmon_replica::{Act, CopyState, Ground};
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantNames};

use crate::health::ProbeKind;
use crate::hooks::failures::describe_outcome;
use crate::hooks::{Exit, Hook, HookOutcome};
use crate::pause::Pause;
use crate::time::{Duration, HumanDuration, as_ms, as_ms_or_none};
use crate::types::{Role, State};

mod classes;
mod migrate;
pub mod rate_limit;
mod reasons;
mod severity;
mod text;

pub use classes::{FloodKind, Level};
use reasons::in_minutes;
pub use reasons::{GiveUpReason, RoleReason, StaysSecondary, VoteFreedReason, WorkerFault, WorkerRecovery};

/// An event that concerns one resource or the daemon as a whole.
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
    /// The daemon is exiting. If a second stop request made it exit early, the workers stop the resources that are
    /// still running.
    #[error("hastmon stopped")]
    DaemonStopped,
    /// An operator issued a command that changes what is running.
    #[error("{who} asks: {command}")]
    Commanded {
        /// The command, in command-line syntax.
        command: String,
        /// The sender of the command.
        who: String,
    },
    /// The role on this node has changed.
    #[error("role changed from {old} to {new}: {reason}")]
    RoleChanged {
        /// The previous role.
        old: Role,
        /// The new role.
        new: Role,
        /// The reason for the change.
        #[serde(deserialize_with = "migrate::role_reason")]
        reason: RoleReason,
    },
    /// The state of the resource on this node has changed.
    #[error("state changed from {old} to {new}")]
    StateChanged {
        /// The previous state.
        old: State,
        /// The new state.
        new: State,
    },
    /// `start` is about to run.
    #[error("starting the resource (attempt {attempt} of {of})")]
    Starting {
        /// The number of this attempt.
        attempt: u32,
        /// The maximum number of attempts.
        of: u32,
    },
    /// A primary may not start its stopped resource yet, or a secondary is waiting for a start slot to take over.
    #[error("not started yet: {why}")]
    StartWaits {
        /// The reason for the wait.
        why: String,
    },
    /// The primary stops its running resource because a remote node is running it too.
    #[error("{remote} reports {state}: stopping the resource here, so that it does not run twice")]
    RemoteRunsToo {
        /// The remote node.
        remote: String,
        /// The state that the remote node reports.
        state: State,
    },
    /// `stop` failed, so the resource may still be running on this node.
    #[error("stop failed: the resource MAY STILL RUN on this node")]
    MayStillRun,
    /// A check found that a part of the resource cannot work on this node. The check does not start the part.
    #[error("the resource cannot run on this node: {why}")]
    PartsFaulty {
        /// The faulty part and the reason.
        why: String,
    },
    /// An optional part does not run. Further failures cause no event until it has stayed up for a while.
    #[error("{why}; the other parts keep running")]
    OptionalPartFailed {
        /// The part and the reason.
        why: String,
    },
    /// A part of the running resource has stopped working.
    #[error("{part} has failed")]
    PartFailed {
        /// The part, without its arguments.
        part: String,
    },
    /// A floating address has gone, and all other parts still run.
    #[error("a floating address has disappeared from its interface")]
    AddressLost,
    /// The parts of the resource pass their checks again.
    #[error("the resource can run on this node again")]
    PartsBack,
    /// A `check` or `require` probe has failed `fall` times in a row, or has not passed within `start_timeout`.
    #[error("{keyword} {probe} fails: {error}")]
    ProbeFailed {
        /// Whether it is a check or a requirement.
        keyword: ProbeKind,
        /// The probe's target, without credentials.
        probe: String,
        /// The error of the last attempt.
        error: String,
        /// Whether the error is free of a command's output, so that the status page may show it.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        is_public: bool,
    },
    /// A probe that had failed passes again.
    #[error("{keyword} {probe} passes again")]
    ProbePassed {
        /// Whether it is a check or a requirement.
        keyword: ProbeKind,
        /// The probe's target, without credentials.
        probe: String,
    },
    /// The provider has moved an address or a name to this node.
    #[error("{route} now points at this node")]
    RouteArrived {
        /// The line without its options.
        route: String,
    },
    /// A late request of the previous primary, or another program, has moved an address or a name away.
    #[error("{route} no longer points at this node, which runs the resource")]
    RouteLost {
        /// The line without its options.
        route: String,
    },
    /// The calls to a provider keep failing.
    #[error("{route}: {error}")]
    RouteFailed {
        /// The line without its options.
        route: String,
        /// The cause, with advice.
        error: String,
    },
    /// The calls to a provider succeed again.
    #[error("{route} works again")]
    RouteRecovered {
        /// The line without its options.
        route: String,
    },
    /// A requirement keeps failing soon after the resource has moved to this node.
    #[error("require {probe} keeps failing after the resource has moved here; the next move waits for {seconds} s")]
    MoveDelayed {
        /// The probe's target, without credentials.
        probe: String,
        /// The delay.
        seconds: u64,
    },
    /// The resource is restarted on this node because a check fails.
    #[error("restarting the resource on this node (restart {restarts}): {why}")]
    CheckRestart {
        /// The check and its error.
        why: String,
        /// The number of such restarts since the resource was last healthy for a longer time.
        restarts: u32,
    },
    /// The state of this node's directories beside a database has changed.
    #[error("the files on this node are now {state}{detail}")]
    FilesChanged {
        /// The new state.
        state: CopyState,
        /// Progress or the problem, after a colon.
        detail: String,
    },
    /// The state of this node's copy of replicated data has changed.
    #[error("the copy of the data on this node is now {state}{}", .detail.as_ref().map_or_else(String::new, |text| [": ", text].concat()))]
    CopyChanged {
        /// The new state.
        state: CopyState,
        /// Progress, or the problem.
        detail: Option<String>,
    },
    /// The primary's server has failed, and no replica can take over.
    #[error("{why}; no replica can take over, so it is restarted on this node")]
    CopyRestart {
        /// The failure.
        why: String,
    },
    /// The gate has allowed an act that can destroy data on this node.
    #[error("{act}: {ground}")]
    DiscardApproved {
        /// The act.
        act: Act,
        /// Why it is allowed.
        ground: Ground,
    },
    /// The gate has refused such an act.
    #[error("the copy of the data on this node needs a decision: {why}")]
    DiscardRefused {
        /// The data at risk, and the command that decides.
        why: String,
    },
    /// Asynchronous replication: the next primary lacks writes, or has not confirmed them before a shutdown.
    #[error("{what}")]
    WritesLost {
        /// The amount, and the nodes.
        what: String,
    },
    /// A quorum has recorded a new in-sync set.
    #[error("the in-sync copies are now: {}", .nodes.join(", "))]
    InSyncChanged {
        /// The nodes of the members.
        nodes: Vec<String>,
        /// This ends the situation that [`OnlyCopy`](Self::OnlyCopy) warned of.
        ends_warning: bool,
    },
    /// The primary has had no working in-sync replica for some seconds.
    #[error("this node has the only in-sync copy of the data: {}", if *.blocks_writes { "writes wait until a replica is back (replication strict)" } else { "if it fails, no other node will take over" })]
    OnlyCopy {
        /// Writes are not acknowledged meanwhile.
        blocks_writes: bool,
    },
    /// A unit of systemd has left the configuration and has stopped, and hastmon has removed its drop-ins.
    #[error("released unit {unit}: it is no longer in the configuration, and systemctl can start it again")]
    UnitReleased {
        /// The full name of the unit.
        unit: String,
    },
    /// The script can no longer be executed. For now, the resource that was running is not checked, stopped or given
    /// up.
    #[error(
        "cannot run the status script; leaving the resource as it is (last seen running). If this lasts and a \
         standby is ready, this node gives the resource up"
    )]
    LeftAlone,
    /// The resource was found running on a primary that does not hold the lease.
    #[error(
        "the resource runs here, but this node does not hold the lease: stopping it, so that it does not run twice"
    )]
    RunsWithoutLease,
    /// At startup, the daemon found a resource that was never stopped and that no worker would detect. The daemon stops
    /// it.
    #[error("stopping {runs}: it may have been left running before hastmon started")]
    LeftOver {
        /// The script or parts that started the resource.
        runs: String,
    },
    /// A resource that was never stopped is no longer in the configuration. The daemon does not stop it, because its
    /// `stop` could terminate a service that has kept running under another name.
    #[error(
        "removed from the configuration, but MAY STILL RUN on this node: {runs} was not stopped because a running \
         resource may share its parts. Check it and stop it by hand"
    )]
    LeftBehind {
        /// The script or parts that started the resource.
        runs: String,
    },
    /// The resource keeps exiting unexpectedly and is restarted each time.
    #[error(
        "the resource exited unexpectedly {times} times within {} minutes, and was restarted each time because no \
         other node can take over: check its log",
        in_minutes(*.within)
    )]
    EndsOften {
        /// The number of unexpected exits.
        times: u32,
        /// The time window in which the exits were counted.
        #[serde(rename = "within_ms", with = "as_ms")]
        within: Duration,
    },
    /// All start attempts failed. The primary keeps trying because no other node can take over.
    #[error("start failed {attempts} times and no other node can take over; retrying")]
    StartsInVain {
        /// The number of attempts so far.
        attempts: u32,
    },
    /// The primary is silent and this node has no quorum for a takeover. The resource may not be running anywhere.
    #[error(
        "lost contact with the primary, and this node cannot take over: {in_reach} of {of} nodes in reach, needs {}{}",
        .of / 2 + 1,
        .advice.as_ref().map_or(String::new(), |advice| alloc::format!(". {advice}"))
    )]
    CannotTakeOver {
        /// With two nodes: the command that takes over, and the writes that it may lose.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        advice: Option<String>,
        /// The number of reachable nodes, including this one.
        in_reach: u32,
        /// The total number of nodes.
        of: u32,
    },
    /// An operator forced another node to start the resource while it was running here. The other node keeps running
    /// it.
    #[error(
        "the resource ran here and on {remote} at the same time, because an operator forced it to start there: \
         {remote} keeps running it, and data written here in that time exists only on this node"
    )]
    RanTwice {
        /// The other node.
        remote: String,
    },
    /// As far as this node knows, the resource is not running anywhere and no node will start it automatically.
    #[error("no node has run the resource for {}, as far as this node knows: {why}. Next: hastmonctl explain", HumanDuration(*.span))]
    RunsNowhere {
        /// How long the resource has not been running.
        #[serde(rename = "span_ms", with = "as_ms")]
        span: Duration,
        /// Why this node does not run the resource, or which nodes it cannot reach.
        why: String,
    },
    /// The primary gives up its role.
    #[error("giving up the primary role: {0}")]
    GivingUp(GiveUpReason),
    /// A hook has finished. A `status` call with the same result as the previous one is not reported.
    #[error("{hook}: {} (after {})", describe_outcome(*.hook, .outcome, .parts), HumanDuration(*.took))]
    HookEnded {
        /// The hook that ran.
        hook: Hook,
        /// The result of the hook.
        outcome: HookOutcome,
        /// How long the hook ran.
        #[serde(rename = "took_ms", with = "as_ms")]
        took: Duration,
        /// The last lines that the hook printed.
        output: Vec<String>,
        /// The lines of the output in which faulty parts of the resource report their problem.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        parts: Vec<String>,
        /// `status` found some parts running while the resource was not, such as a server that was started by its package.
        #[serde(skip)]
        is_left_over: bool,
    },
    /// A hook has been running for a long time.
    #[error("{hook} has been running for {running_for:?}")]
    HookSlow {
        /// The hook that is running.
        hook: Hook,
        /// How long the hook has been running.
        #[serde(rename = "running_for_ms", with = "as_ms")]
        running_for: Duration,
    },
    /// This hook is dropped because too many hooks are already queued.
    #[error("skipped the {0} hook: too many calls of the script are already queued")]
    HookDropped(Hook),
    /// A connection between a primary and a secondary was made.
    #[error("connected to {remote}")]
    Connected {
        /// The remote node.
        remote: String,
    },
    /// A connection between a primary and a secondary was lost.
    #[error("connection to {remote} lost: {why}")]
    Disconnected {
        /// The remote node.
        remote: String,
        /// Why the connection was lost.
        why: String,
    },
    /// A remote node is unreachable or rejects this node. Reported whenever the reason changes.
    #[error("no connection to {remote}: {why}")]
    Unreachable {
        /// The remote node.
        remote: String,
        /// Why there is no connection.
        why: String,
        /// hastmon is not running there, as is normal while nodes start one by one. A lost connection is reported
        /// separately.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        is_expected: bool,
    },
    /// The primary has not reached a node for a long time. The resource keeps running without that node.
    #[error("{node} has not been reached for {}{}", HumanDuration(*.span), text::quorum_warning(*.is_last))]
    NodeMissed {
        /// The unreachable node.
        node: String,
        /// How long the node has been unreachable.
        #[serde(rename = "span_ms", with = "as_ms")]
        span: Duration,
        /// Whether one more node failure would cost the quorum.
        is_last: bool,
    },
    /// The witness sees no primary that runs the resource, and sends a complaint.
    #[error("no primary runs the resource: complaining to the secondaries (complaint {count})")]
    Complaining {
        /// The number of complaints within the interval, including this one.
        count: u32,
        /// The complaint reports no failure: the primary has released the lease, or the resource has not run yet.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        is_expected: bool,
    },
    /// A complaint was received from a witness.
    #[error("complaint {count} from {from}{}", text::complaint_effect(*.threshold, *.is_advisory, *.stays))]
    ComplaintHeard {
        /// The witness that complained.
        from: String,
        /// The number of complaints within the interval, including this one.
        count: u32,
        /// `complaint_count`. Among legacy nodes more complaints than this make a secondary take over.
        threshold: u32,
        /// With the lease a takeover needs no complaints: they are only reported.
        #[serde(default)]
        is_advisory: bool,
        /// Why this secondary does not take over although it has received enough complaints.
        stays: Option<StaysSecondary>,
        /// Lease mode: a primary is starting the resource or has just started it, so the complaint reports no failure.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        is_expected: bool,
    },
    /// A connection was refused because its source address is not in the configuration.
    #[error("refused {address}: not listed in `friends` or `remote`{}", text::expected(.expected))]
    StrangerRefused {
        /// The source address.
        address: String,
        /// The hosts that may connect. A long list is shortened.
        #[serde(default)]
        expected: String,
    },
    /// A client or peer sent a request that is not permitted or is invalid.
    #[error("refused {caller}: {why}")]
    CallerRefused {
        /// The sender of the request.
        caller: String,
        /// The request and the reason for refusing it.
        why: String,
    },
    /// This node has won the lease.
    #[error("holds the lease: epoch {epoch}, {votes} of {of} votes")]
    LeaseWon {
        /// The epoch of the lease.
        epoch: u64,
        /// The number of votes received.
        votes: usize,
        /// The number of voters.
        of: usize,
    },
    /// The lease has expired because no quorum renewed it in time.
    #[error("the lease is lost: no majority renewed it; it expired {} ago", HumanDuration(*.late))]
    LeaseLost {
        /// The epoch of the lease; `None` if the lease belonged to an earlier worker.
        epoch: Option<u64>,
        /// The delay between the expiry and its detection.
        #[serde(rename = "late_ms", with = "as_ms")]
        late: Duration,
    },
    /// Another node holds a later lease, although this node's lease had not expired by its own clock. This happens if
    /// that clock was stopped, or if an operator forced the other node.
    #[error(
        "{by} has taken over (epoch {epoch}) while this node still considered itself primary: this node was \
         unreachable or frozen (was this host paused?), or an operator forced {by} (--force)"
    )]
    LeaseTaken {
        /// The new holder.
        by: String,
        /// The epoch of the new holder.
        epoch: u64,
    },
    /// This node released the lease because the resource is no longer running under it.
    #[error("released the lease{} (epoch {epoch})", text::successor(.successor.as_deref()))]
    LeaseReleased {
        /// The epoch of the lease.
        epoch: u64,
        /// The node for which the next lease is briefly reserved.
        successor: Option<String>,
    },
    /// This node has granted its vote and recorded it on disk.
    #[error("votes for {to} (epoch {epoch})")]
    VoteGiven {
        /// The node that received the vote.
        to: String,
        /// The epoch of the vote.
        epoch: u64,
    },
    /// This node refused a vote request. Reported once for each reason.
    #[error("no vote for {to}: {why}")]
    VoteRefused {
        /// The node that requested the vote.
        to: String,
        /// The reason for the refusal.
        why: String,
    },
    /// This node's vote is no longer bound.
    #[error("the vote for {holder} is free (epoch {epoch}): {why}")]
    VoteFreed {
        /// The node to which the vote was bound.
        holder: String,
        /// The epoch of the vote.
        epoch: u64,
        /// Why the vote is free.
        why: VoteFreedReason,
    },
    /// This node campaigned and did not get a quorum.
    #[error("{}; asking again in {}", text::no_majority(.why), HumanDuration(*.again_in))]
    VotesRefused {
        /// The voters that refused, with their reasons.
        why: String,
        /// The delay until the next attempt.
        #[serde(rename = "again_in_ms", with = "as_ms")]
        again_in: Duration,
        /// The voters only wait because they have never voted, as in every new cluster.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        is_expected: bool,
    },
    /// A peer connected from an address that is not configured for it, and was accepted because it proved that it has
    /// the key.
    #[error("{node} connects from {address}, which is not its configured address: accepted by its key")]
    AcceptedByKey {
        /// The peer's name.
        node: String,
        /// The source address.
        address: String,
    },
    /// A peer has connected to this node with protocol 1.
    #[error("{node} ({address}, {role}) has connected")]
    PeerConnected {
        /// The peer's name.
        node: String,
        /// The peer's address.
        address: String,
        /// The peer's role.
        role: Role,
    },
    /// The inbound connection from a peer has closed.
    #[error("{node} has disconnected{}", text::detail_suffix(.why.as_ref()))]
    PeerGone {
        /// The peer's name.
        node: String,
        /// The reason, if known.
        why: Option<String>,
    },
    /// A peer has a different voter set than this node.
    #[error(
        "the configuration of {node} has other nodes for the resource: there {there}, here {here}; the two nodes \
         do not vote for each other until their lists match (`on NODE` in the resource)"
    )]
    VotersDiffer {
        /// The peer's name.
        node: String,
        /// The peer's voter set.
        there: String,
        /// This node's voter set.
        here: String,
    },
    /// The configured voter set differs from the one previously in effect, and the membership change is not allowed
    /// yet.
    #[error(
        "node list change pending: the previous nodes keep voting until the change is safe (see Changing the nodes \
         in hastmon(8)): {why}"
    )]
    VotersUnproven {
        /// Why the change is not allowed yet.
        why: String,
    },
    /// This host was replaced or removed. Logged when it learns that, and at each start.
    #[error("{why}. Stop and disable hastmon here; hastmonctl explain shows how to take the host back")]
    HostDismissed {
        /// The replacement or removal, and the nodes that have reported it.
        why: String,
    },
    /// This host is a member of the cluster again.
    #[error("this host was taken back by {by}, and votes again")]
    HostReadmitted {
        /// The node or the command.
        by: String,
    },
    /// The hardware watchdog is armed and being fed. It resets the host if the host freezes.
    #[error("the hardware watchdog is armed: it resets this host if the host hangs for {after:?}")]
    HardwareWatchdogArmed {
        /// The timeout of the hardware watchdog.
        #[serde(rename = "after_ms", with = "as_ms")]
        after: Duration,
    },
    /// A hardware watchdog is configured but could not be armed.
    #[error("the hardware watchdog is not armed: {why}")]
    HardwareWatchdogMissing {
        /// Why arming failed.
        why: String,
    },
    /// This node cannot write its vote record, so it does not vote.
    #[error("this node cannot vote: {why}")]
    NotRecorded {
        /// The cause and the remedy.
        why: String,
    },
    /// This node votes again, after an earlier event reported that it does not.
    #[error("this node can vote again")]
    VotesAgain,
    /// A reload changed the duration of the lease or of the stop after it, but no majority could vote for that change.
    #[error(
        "keeping the previous lease and stop timeouts, because too few nodes can vote for the reloaded ones; hastmonctl status shows why. \
         The change takes effect as soon as a majority can vote"
    )]
    LeaseChangePostponed,
    /// This node cannot read its vote record, so it does not vote.
    #[error("this node cannot vote until it can read its vote record: {why}")]
    RecordUnreadable {
        /// The cause and the remedy.
        why: String,
    },
    /// The vote record is lost, so the earlier votes of this node are unknown.
    #[error("{why}; earlier votes are unknown, so this node will not vote for {}", HumanDuration(*.wait))]
    RecordLost {
        /// Why the record counts as lost.
        why: String,
        /// How long this node will not vote.
        #[serde(rename = "wait_ms", with = "as_ms")]
        wait: Duration,
    },
    /// The fence script is called for a node.
    #[error("fencing {node}")]
    Fencing {
        /// The node to be fenced.
        node: String,
        /// Whether this is a retry after a failed attempt.
        #[serde(default)]
        is_again: bool,
    },
    /// The fence script reports that the node is off.
    #[error("the fence script reports that {node} is off: its lease has ended")]
    Fenced {
        /// The fenced node.
        node: String,
    },
    /// Two-node cluster: the fence script took longer than the other node waits before it runs its own fence script.
    #[error(
        "the fence script took {}, and fence_delay is {}: in a network partition, both hosts could fence each \
         other; set a longer fence_delay on both nodes", HumanDuration(*.took), HumanDuration(*.delay)
    )]
    FenceSlow {
        /// How long the script took.
        #[serde(rename = "took_ms", with = "as_ms")]
        took: Duration,
        /// The configured `fence_delay`.
        #[serde(rename = "delay_ms", with = "as_ms")]
        delay: Duration,
    },
    /// Fencing of an unreachable node was skipped.
    #[error("not fencing {node}: {why}")]
    FenceSpared {
        /// The node that was not fenced.
        node: String,
        /// Why fencing was skipped.
        why: String,
    },
    /// A proxy holds its clients for a planned move.
    #[error("{proxy} holds its clients")]
    ClientsHeld {
        /// The proxy, as in its line.
        proxy: String,
    },
    /// A proxy no longer holds its clients.
    #[error("{proxy} has released its clients")]
    ClientsReleased {
        /// The proxy, as in its line.
        proxy: String,
    },
    /// A command for a proxy has failed.
    #[error("{proxy} failed to {action}: {why}")]
    ProxyFailed {
        /// The proxy, as in its line.
        proxy: String,
        /// The command, in words.
        action: String,
        /// The error.
        why: String,
    },
    /// A fence agent failed its periodic test.
    #[error("the fence agent for {node} does not work: {why}; test it with hastmonctl check --run")]
    FenceAgentFailed {
        /// The node that the agent would turn off.
        node: String,
        /// The agent's error.
        why: String,
    },
    /// A fence agent passed its test after a failure.
    #[error("the fence agent for {node} works again")]
    FenceAgentRecovered {
        /// The node that the agent would turn off.
        node: String,
    },
    /// The fence script failed to fence the node.
    #[error("the fence script did not turn {node} off: {}{}", text::describe_exit(.exit), text::detail_suffix(.output.last()))]
    FenceFailed {
        /// The node that was to be fenced.
        node: String,
        /// How the script ended.
        exit: Exit,
        /// The script's standard error output.
        #[serde(default)]
        output: Vec<String>,
        /// Whether fencing has already failed since the node became unreachable.
        #[serde(default)]
        is_again: bool,
    },
    /// The host is rebooted, because the resource could not be stopped.
    #[error("rebooting this host, because the resource may still run here (on_stop_failure reboot)")]
    Rebooting,
    /// An operator has made this node primary without a quorum.
    #[error(
        "FORCED: an operator has made this node primary without a majority; if the resource runs elsewhere, it now runs twice"
    )]
    Forced,
    /// The resource was paused. The value says by whom, on which node and when.
    #[error("{0}: nothing is started, stopped or taken over until hastmonctl resume")]
    Paused(Pause),
    /// An operator has ended the pause.
    #[error("resumed on {node}")]
    Resumed {
        /// The node on which the operator resumed the resource.
        node: String,
    },
    /// An operator has stopped the resource in the whole cluster.
    #[error("stopped by {who}: no node runs it until hastmonctl start")]
    StopOrdered {
        /// The operator, and the node on which the command was run.
        who: String,
    },
    /// An operator has ended that stop.
    #[error("started by {who}")]
    StartOrdered {
        /// The operator, and the node on which the command was run.
        who: String,
    },
    /// An operator keeps the resource off a node.
    #[error("{node} is drained by {who}")]
    Drained {
        /// The node.
        node: String,
        /// The operator, and the node on which the command was run.
        who: String,
    },
    /// An operator has ended that drain.
    #[error("{node} is undrained by {who}")]
    Undrained {
        /// The node.
        node: String,
        /// The operator, and the node on which the command was run.
        who: String,
    },
    /// A timed pause has expired.
    #[error("the pause has expired: resumed")]
    PauseEnded,
    /// The resource has been paused for so long that the pause may have been forgotten.
    #[error("{0}; this is a long pause, and there is no failover until you run hastmonctl resume")]
    PausedTooLong(Pause),
    /// A paused resource was found running on a secondary.
    #[error("the resource runs here though this node is secondary; it is paused, so it is not stopped")]
    RunsWhilePaused,
    /// A worker exits and leaves its paused resource running.
    #[error("left running: paused, votes kept by {kept} of {of}")]
    LeftRunning {
        /// The number of votes pinned to this node.
        kept: usize,
        /// The number of voters.
        of: usize,
    },
    /// A worker exits and stops its resource despite the pause.
    #[error("stopped despite the pause: {}", text::why_stopped(*.kept, *.of, *.is_busy))]
    NotLeftRunning {
        /// The number of votes pinned to this node.
        kept: usize,
        /// The number of voters.
        of: usize,
        /// Whether the script is starting or stopping the resource.
        is_busy: bool,
    },
    /// The pause cannot be written to disk.
    #[error("cannot save the pause to disk, so it would be lost if this daemon restarts: {why}")]
    PauseNotRecorded {
        /// The cause and the remedy.
        why: String,
    },
    /// A summary of similar events that were too frequent to report individually.
    #[error("{last} (and {others} more like this)")]
    Repeated {
        /// The last of the summarized events.
        last: Box<Event>,
        /// The number of events besides `last`.
        others: u64,
    },
    /// A host name in the configuration cannot be resolved. Without earlier addresses, that host is neither recognized
    /// nor reachable.
    #[error("{why} ({})", text::needed_for(.resources, *.was_known))]
    NameUnknown {
        /// Why the lookup failed.
        why: String,
        /// The resources that use the host name.
        resources: Vec<String>,
        /// Whether the name was resolved before. Those addresses stay in use.
        was_known: bool,
    },
    /// A host name that could not be resolved now resolves.
    #[error("{name} now resolves to {}", text::join_addresses(.addresses))]
    NameKnown {
        /// The host name.
        name: String,
        /// The resolved addresses.
        addresses: Vec<IpAddr>,
    },
    /// This process woke up so late that its information is out of date.
    #[error("woke up {} late: this machine was frozen or overloaded", HumanDuration(*.by))]
    WokeLate {
        /// The delay.
        #[serde(rename = "by_ms", with = "as_ms")]
        by: Duration,
    },
    /// A node is no longer reachable at one of its addresses, but is still reachable at another.
    #[error(
        "{node} is no longer reachable at {address}, only at another address; clients in that network may be \
         affected: {why}"
    )]
    WayLost {
        /// The node's name.
        node: String,
        /// The address that failed.
        address: String,
        /// Why the path failed.
        why: String,
    },
    /// A node is reachable again at an address that had failed.
    #[error("{node} is reachable at {address} again, after {after:.0?}")]
    WayBack {
        /// The node's name.
        node: String,
        /// The address that works again.
        address: String,
        /// How long the address was unreachable.
        #[serde(rename = "after_ms", with = "as_ms")]
        after: Duration,
    },
    /// The main daemon is gone, so the worker stops its resource and exits.
    #[error("the main daemon is gone: ending this worker")]
    DaemonGone,
    /// The main daemon is gone. The resource keeps running while the worker waits for the next daemon.
    #[error(
        "the main daemon is gone: {}", text::without_daemon(*.span, *.fenced_in)
    )]
    AwaitsDaemon {
        /// The maximum time to wait.
        #[serde(rename = "for_ms", with = "as_ms")]
        span: Duration,
        /// Two-node cluster: the time after which the other node fences this host.
        #[serde(rename = "fenced_in_ms", with = "as_ms_or_none", default, skip_serializing_if = "Option::is_none")]
        fenced_in: Option<Duration>,
    },
    /// The main daemon has exited so that the next daemon can replace it.
    #[error("the main daemon has left: {}", text::without_daemon(*.span, *.fenced_in))]
    DaemonLeft {
        /// The maximum time for which the resource keeps running. Zero means that the worker exits.
        #[serde(rename = "for_ms", with = "as_ms")]
        span: Duration,
        /// Two-node cluster: the time after which the other node fences this host.
        #[serde(rename = "fenced_in_ms", with = "as_ms_or_none", default, skip_serializing_if = "Option::is_none")]
        fenced_in: Option<Duration>,
    },
    /// The main daemon was killed because it hung.
    #[error("hastmon hung and was killed, so that a new daemon can continue with its leases and votes")]
    DaemonHung,
    /// The main daemon crashed or was killed.
    #[error("hastmon has died: it has crashed, or was killed")]
    DaemonDied,
    /// The replacement daemon exited during startup.
    #[error("hastmon failed to restart: exit code {code}")]
    DaemonNotStarted {
        /// The exit status, as listed in hastmon(8).
        code: u8,
    },
    /// At startup, the daemon found a running resource that is not in its configuration.
    #[error("no longer in the configuration after the restart: stopping it")]
    Removed,
    /// A worker process has started.
    #[error("worker started (pid {pid})")]
    WorkerStarted {
        /// The worker's process ID.
        pid: u32,
    },
    /// A worker exited unexpectedly.
    #[error("worker {how}; {then}")]
    WorkerDied {
        /// How the worker exited.
        how: String,
        /// The daemon's reaction.
        then: WorkerRecovery,
    },
    /// A worker process could not be started.
    #[error("cannot start a worker process, trying again: {why}")]
    WorkerNotStarted {
        /// Why the start failed.
        why: String,
    },
    /// A worker has been silent for a long time, so the known state of its resource is stale.
    #[error("the worker has not responded for {silent_for:.0?}: the state of the resource may be out of date")]
    WorkerStuck {
        /// How long the worker has been silent.
        #[serde(rename = "silent_for_ms", with = "as_ms")]
        silent_for: Duration,
    },
    /// A stuck worker is responding again.
    #[error("the worker is responding again")]
    WorkerBack,
    /// The daemon kills a worker.
    #[error("the worker {0}")]
    WorkerKilled(WorkerFault),
    /// A new configuration is in effect.
    #[error("the configuration is in force; resources: {changes}")]
    Reloaded {
        /// The changes for each resource.
        changes: String,
    },
    /// This node begins to undo an `apply`.
    #[error("apply failed, returning to the previous configuration: {why}")]
    ApplyFailed {
        /// Why the change is undone.
        why: String,
    },
    /// This node has given up undoing an `apply`.
    #[error(
        "cannot return to the previous configuration: {why}. Correct that and the file, then run hastmonctl reload"
    )]
    UndoFailed {
        /// The last error.
        why: String,
    },
    /// A reload failed, and the previous configuration stays in effect.
    #[error("reload failed, the previous configuration stays in effect: {why}")]
    ReloadFailed {
        /// Why the reload failed.
        why: String,
    },
    /// The configuration of the resource changed.
    #[error("configuration changed{}", text::reload_effect(*.restart, *.after_pause))]
    Reconfigured {
        /// The script has changed, so the resource is stopped with the old script and started with the new one.
        restart: bool,
        /// The script has changed, and the restart is postponed until the pause ends.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        after_pause: bool,
    },
    /// Events occurred faster than they could be written to the history.
    #[error("{count} events are missing from the history: they occurred faster than they could be written")]
    EventsLost {
        /// The number of events missing from the history. They may still be in the log.
        count: u64,
    },
    /// The history cannot be written. Reported once; the daemon keeps running.
    #[error("cannot write the history (nothing else is affected): {why}")]
    HistoryFailed {
        /// The cause and the remedy.
        why: String,
    },
    /// The history can be written again.
    #[error("the history is written again")]
    HistoryBack,
    /// A standby that answers has had a problem for a while, so a failover to it might not work.
    #[error("standby {node} needs attention: {why}")]
    StandbyNotReady {
        /// The standby.
        node: String,
        /// The causes, with their remedies.
        why: String,
    },
    /// This node has delivered an alert.
    #[error("alert sent to {to}: {headline}")]
    AlertSent {
        /// The mail address, or the number of the line with the URL.
        to: String,
        /// The first line of the alert.
        headline: String,
    },
    /// The first attempt of this node to deliver an alert has failed.
    #[error("cannot send an alert to {to}: {why}; retrying until some node has delivered it")]
    AlertFailed {
        /// The mail address, or the number of the line with the URL.
        to: String,
        /// The error.
        why: String,
    },
    /// The `notify` script failed.
    #[error("notify {path}: {outcome}{}", text::detail_suffix(.output.last()))]
    NotifyFailed {
        /// The path of the script.
        path: String,
        /// How the script ended.
        outcome: HookOutcome,
        /// The script's standard error output.
        output: Vec<String>,
    },
}

impl Event {
    /// Returns the stable name of the event kind, one of [`KINDS`](Self::KINDS). A summary has the kind of the events
    /// that it summarizes.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Repeated { last, .. } => last.kind(),
            other => other.into(),
        }
    }

    /// Returns the number of events that this one represents.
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
