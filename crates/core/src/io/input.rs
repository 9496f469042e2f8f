//! The inputs that the daemon's process passes to its state machine.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use hastmon_replica::finding::{Finding, Source};
use serde::{Deserialize, Serialize};

use super::action::LinkError;
use super::caller::{Client, RemoteOperator};
use super::ids::{ConnId, LinkId, WorkerId};
use crate::config::{Config, SecretMatch};
use crate::health::ProbeOutcome;
use crate::hooks::Exit;
use crate::io::path_health;
use crate::lease::record::{RecordLoadError, VoteRecord};
use crate::legacy::LegacyInput;
use crate::replication::Report;
use crate::route;
use crate::time::Duration;
use crate::wire::nv::List;
use crate::worker::exit::WorkerExit;
use crate::worker::protocol::{WaitingWorker, WorkerReport};

/// An input to the daemon's state machine.
#[derive(Debug)]
pub enum Input {
    /// A deadline has passed.
    Timer,
    /// The first message of a protocol 0 or control socket connection.
    Message {
        /// The connection. It stays open until an action closes it.
        conn: ConnId,
        /// The sender.
        client: Client,
        /// The content of the message.
        message: List,
        /// The wall-clock time in seconds since 1970, used for signatures and timestamps.
        unix_now_s: u64,
        /// Random bytes, in case a token is needed.
        random: [u8; 16],
    },
    /// A request of an operator on another node, which has proved its key if there is one.
    RemoteRequest {
        /// The connection for the reply.
        conn: ConnId,
        /// The operator.
        from: Box<RemoteOperator>,
        /// The request.
        message: List,
        /// The time of day in seconds since 1970.
        unix_now_s: u64,
    },
    /// The first message of a protocol 1 connection from a peer.
    Hello {
        /// The connection.
        conn: ConnId,
        /// The sender.
        client: Client,
        /// The content of the message.
        message: List,
    },
    /// A later message of a protocol 1 connection. If a key is configured, the sender has proved that it has the key.
    PeerMessage(ConnId, List),
    /// The peer has proved that it has the key; the value says which secret it used. This input precedes the peer's
    /// messages.
    KeyProved(ConnId, SecretMatch),
    /// A protocol 1 connection has closed.
    PeerClosed {
        /// The closed connection.
        conn: ConnId,
        /// The reason; `None` if there is nothing to log.
        why: Option<String>,
    },
    /// The result of loading this node's vote record.
    VoteRecordLoaded {
        /// The name of the resource.
        resource: String,
        /// The record, or why it could not be loaded.
        found: Result<Option<VoteRecord>, RecordLoadError>,
    },
    /// The result of writing a vote record.
    VoteRecorded {
        /// The name of the resource.
        resource: String,
        /// The ID from [`Action::RecordVote`](crate::node::Action::RecordVote).
        id: u64,
        /// Success, or why the write failed.
        result: Result<(), String>,
    },
    /// Whether records can be written to the state directory. Sent on every change; initially they are assumed to be
    /// writable.
    StateDirWritable(Result<(), String>),
    /// Whether writes to the state directory are slow. Repeated while they are, for the sake of added resources.
    StateDirSlow(bool),
    /// The findings of a periodic check, which replace its earlier ones. Repeated like `StateDirSlow`.
    Checked(Source, Vec<Finding>),
    /// The timeout after which the hardware watchdog resets this host unless it is fed, or why it is not armed; `None`
    /// if none is configured.
    HardwareWatchdog(Option<Result<Duration, String>>),
    /// A unit of this resource, which the present reload adds, runs on this node already.
    FoundRunning(String),
    /// The result of checking whether the parts of a resource can work on this node.
    PartsChecked {
        /// The name of the resource.
        resource: String,
        /// Success, or the faulty part followed by the reason.
        result: Result<(), String>,
    },
    /// The container images that this node runs or would start.
    ImagesChecked {
        /// The name of the resource.
        resource: String,
        /// Each as `SERVICE=VERSION`.
        images: Vec<String>,
        /// This standby has not rehearsed a start with them and its present files.
        awaits_rehearsal: bool,
    },
    /// The result of one attempt of a probe.
    ProbeOutcome {
        /// The name of the resource.
        resource: String,
        /// The ID of the probe's run.
        id: u64,
        /// The result.
        outcome: ProbeOutcome,
    },
    /// The result of a call to the provider of a route.
    RouteResult {
        /// The name of the resource.
        resource: String,
        /// The ID of the call.
        id: u64,
        /// The result.
        result: Result<route::Answer, route::Fault>,
    },
    /// The state of this node's copy of replicated data.
    CopyReport {
        /// The name of the resource.
        resource: String,
        /// The ID of the order under which the report was made.
        id: u64,
        /// The report.
        report: Box<Report>,
    },
    /// The result of writing a pause record.
    PauseRecorded {
        /// The name of the resource.
        resource: String,
        /// The ID from [`Action::RecordPause`](crate::node::Action::RecordPause).
        id: u64,
        /// Success, or why the write failed.
        result: Result<(), String>,
    },
    /// The result of writing the DNS cache.
    DnsCacheSaved(Result<(), String>),
    /// The result of writing the record of hosts.
    HostsSaved(Result<(), String>),
    /// A worker of the previous daemon has answered only after this daemon's start. It must be dismissed unless
    /// [`Action::AdoptWorker`](crate::node::Action::AdoptWorker) follows in the same step.
    LateWorker(Box<WaitingWorker>),
    /// A report from a worker.
    WorkerReport(WorkerId, WorkerReport),
    /// An input from a legacy node, for the resource of this worker.
    Legacy(WorkerId, LegacyInput),
    /// All pending messages of this worker have been read, as requested by
    /// [`Action::DrainWorker`](crate::node::Action::DrainWorker).
    WorkerDrained(WorkerId),
    /// The result of checking this host's own network before running the fence script.
    FencePrechecked {
        /// The name of the resource.
        resource: String,
        /// The node that is to be fenced.
        node: String,
        /// Why this host is itself cut off, in which case the script is not run. With `None`, the script is now
        /// running.
        cut_off: Option<String>,
    },
    /// The fence script has exited.
    FenceExited {
        /// The name of the resource.
        resource: String,
        /// The node that was to be fenced.
        node: String,
        /// How the script ended. After a timeout this is never an exit code.
        exit: Exit,
        /// The script's standard error output.
        output: Vec<String>,
    },
    /// A worker process has started with this process ID.
    WorkerStarted(WorkerId, u32),
    /// An outbound link is up. The value is the reply to its first message.
    LinkUp(LinkId, List),
    /// A reply from the peer on an outbound link.
    LinkReply(LinkId, List),
    /// An outbound link could not be opened or was lost.
    LinkLost(LinkId, LinkError),
    /// One of several network paths to a peer has failed or recovered.
    PathReport(LinkId, path_health::PathReport),
    /// `status` runs for steady resources have finished.
    StatusFinished(Vec<StatusResult>),
    /// A worker process has exited or could not be started.
    WorkerExited(WorkerId, WorkerExit),
    /// The result of looking up a configured host name.
    Resolved(String, Result<Vec<IpAddr>, String>),
    /// A connection was refused because [`Daemon::is_known_address`](crate::node::Daemon::is_known_address) does not
    /// know its address.
    UnknownClient(IpAddr),
    /// A connection from a known address was refused before its message was processed.
    Refused(IpAddr, String),
    /// A signal requests a reload of the configuration.
    Hangup,
    /// A report about the clients of this resource.
    Clients(String, super::clients::ClientReport),
    /// The new configuration, already checked; its sockets are open.
    Reload(Box<Config>),
    /// The new configuration cannot be used.
    ReloadFailed {
        /// The reason in one line, for the log.
        why: String,
        /// The full reason, possibly in several lines, for the requester.
        report: String,
        /// The file itself has errors.
        is_faulty: bool,
    },
    /// Requests a shutdown: stop the resources on this node, then exit.
    Stop,
}

/// The result of an [`Action::RunStatus`](crate::node::Action::RunStatus).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusResult {
    /// The ID of the run.
    pub id: u64,
    /// How the hook ended.
    pub exit: Exit,
    /// How long the hook ran.
    pub took: Duration,
    /// The last lines that the hook printed.
    pub output: Vec<String>,
}
