//! The actions that the daemon's state machine returns. The process performs them and makes no decisions of its own.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::ids::{ConnId, LinkId, WorkerId};
use crate::config::{Address, Key, Program};
use crate::event::Event;
use crate::health::ProbeRun;
use crate::images::LastStart;
use crate::io::session::SessionId;
use crate::lease::record::VoteRecord;
use crate::legacy::action::LegacyAction;
use crate::pause::PauseRecord;
use crate::replication::CopyOrder;
use crate::route;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::nv::List;
use crate::worker::CutOff;
use crate::worker::protocol::WorkerRequest;
use crate::worker::setup::WorkerSetup;

/// An action for the daemon's process to perform.
#[derive(Debug)]
pub enum Action {
    /// Sends a reply, and then closes the connection unless `keep` is set.
    Reply {
        /// The client's connection.
        conn: ConnId,
        /// The reply to send.
        message: List,
        /// Whether the connection stays open.
        keep: bool,
    },
    /// Closes a connection.
    Close(ConnId),
    /// Replies to an [`Input::Hello`](crate::node::Input::Hello) and continues with protocol 1 on this connection.
    Welcome {
        /// The connection.
        conn: ConnId,
        /// The reply to send.
        answer: List,
        /// The key that the peer must prove it has.
        key: Option<Key>,
    },
    /// Sends a message over an inbound protocol 1 connection.
    Send {
        /// The connection.
        conn: ConnId,
        /// The message to send.
        message: List,
    },
    /// Loads this node's vote record for a resource. The result arrives as
    /// [`Input::VoteRecordLoaded`](crate::node::Input::VoteRecordLoaded).
    LoadVoteRecord(String),
    /// Writes this node's vote record. The result arrives as [`Input::VoteRecorded`](crate::node::Input::VoteRecorded).
    /// The records of one resource are written in order.
    RecordVote {
        /// An increasing ID for this write.
        id: u64,
        /// The name of the resource.
        resource: String,
        /// The record to write.
        record: VoteRecord,
    },
    /// Writes a pause record. The result arrives as [`Input::PauseRecorded`](crate::node::Input::PauseRecorded). The
    /// records of one resource are written in order.
    RecordPause {
        /// An increasing ID for this write.
        id: u64,
        /// The record to write.
        record: PauseRecord,
    },
    /// Durably writes the record of the container images that have last begun to start. A failure is only logged,
    /// because the peers have the record too.
    RecordImages {
        /// The name of the resource.
        resource: String,
        /// The record to write.
        start: LastStart,
    },
    /// Durably writes why the last start on this node has failed. A failure of the write is only logged.
    RecordFailedStart {
        /// The name of the resource.
        resource: String,
        /// `None` removes the record.
        why: Option<String>,
    },
    /// Writes the DNS cache for the next daemon. The result arrives as
    /// [`Input::DnsCacheSaved`](crate::node::Input::DnsCacheSaved).
    SaveDnsCache(String),
    /// Durably writes the record of hosts for the next daemon. The result arrives as
    /// [`Input::HostsSaved`](crate::node::Input::HostsSaved).
    SaveHosts(String),
    /// Runs the fence script of a resource for a node, limited by `fence_timeout`, unless this host is itself cut off.
    /// The result of that network check arrives as [`Input::FencePrechecked`](crate::node::Input::FencePrechecked), and
    /// the script's exit as [`Input::FenceExited`](crate::node::Input::FenceExited).
    Fence {
        /// The name of the resource.
        resource: String,
        /// The node to fence.
        node: String,
    },
    /// Terminates a running fence script because its target is reachable again. The exit is reported as usual.
    CancelFence {
        /// The name of the resource.
        resource: String,
        /// The node that was being fenced.
        node: String,
    },
    /// Starts running a probe. Each attempt is reported as [`Input::ProbeOutcome`](crate::node::Input::ProbeOutcome).
    StartProbe(Box<ProbeRun>),
    /// Stops running the probe with this ID.
    StopProbe(u64),
    /// Calls the provider of a route. The result arrives as [`Input::RouteResult`](crate::node::Input::RouteResult).
    CallRoute(Box<route::Call>),
    /// Ends the call with this ID, without a result. The provider may still carry it out.
    CancelRouteCall(u64),
    /// Sets the goal for this node's copy of replicated data, and starts its helper process if there is none. Reports
    /// arrive as [`Input::CopyReport`](crate::node::Input::CopyReport).
    SetCopyGoal(Box<CopyOrder>),
    /// Ends the helper process of this resource once it has stopped the standby.
    EndCopy(String),
    /// Like `EndCopy`, for the helper of the directories.
    EndFiles(String),
    /// Hold, release or wake the clients of this resource.
    Clients(String, super::clients::ClientOrder),
    /// Starts a worker process.
    StartWorker {
        /// The ID of the new worker.
        id: WorkerId,
        /// The worker's start parameters.
        setup: Box<WorkerSetup>,
    },
    /// Adopts the worker that was found waiting for this resource. The result is reported as for
    /// [`StartWorker`](Self::StartWorker).
    AdoptWorker(WorkerId, String),
    /// Sends a request to a worker. It must be sent before any later action takes effect, because it may shorten the
    /// permit.
    SendToWorker(WorkerId, WorkerRequest),
    /// Declares that a worker's permit lasts at least until this time, replacing the previous deadline. The worker does
    /// not need to wake up for this.
    Deadline(WorkerId, Instant),
    /// Connects to a peer's daemon. The result arrives as [`Input::LinkUp`](crate::node::Input::LinkUp) or
    /// [`Input::LinkLost`](crate::node::Input::LinkLost).
    OpenLink(LinkId, Box<LinkParams>),
    /// Sends a message over an established outbound link.
    SendOnLink(LinkId, List),
    /// Closes a link. Its pending messages are sent first, even if the daemon is exiting.
    CloseLink(LinkId),
    /// Communicates with a legacy node for the resource of this worker. These connections are closed when the worker
    /// exits.
    Legacy(WorkerId, LegacyAction),
    /// Counts a `status` call of this duration for a resource. Its result was unchanged, so there is no event.
    CountStatus(String, Duration),
    /// Runs the `status` hook of a resource on behalf of its worker. The result arrives as
    /// [`Input::StatusFinished`](crate::node::Input::StatusFinished). The number is an increasing ID for the run.
    RunStatus(u64, Arc<StatusProbe>),
    /// Terminates the `status` run with this ID immediately.
    CancelStatus(u64),
    /// Delivers all pending messages from a worker, followed by
    /// [`Input::WorkerDrained`](crate::node::Input::WorkerDrained).
    DrainWorker(WorkerId),
    /// Kills a worker process that does not exit by itself.
    KillWorker(WorkerId),
    /// Ends the built-in parts of a resource in the daemon's own process, because its lease is over and its worker
    /// cannot do that.
    CutOff {
        /// The resource.
        resource: String,
        /// This node's name, as the hooks get it.
        node: String,
        /// The parts that have started it.
        exec: Box<Program>,
        /// How much to end.
        how: CutOff,
    },
    /// Serves a legacy primary over its two connections. The result arrives as `LegacyInput::PrimaryConnected` or
    /// `PrimaryLost`.
    ServeLegacyPrimary {
        /// The worker of the resource.
        worker: WorkerId,
        /// The session ID for the two connections.
        link: SessionId,
        /// The address of the primary.
        from: Address,
        /// The connection on which the primary sends requests.
        request_conn: ConnId,
        /// The connection on which this node replies.
        reply_conn: ConnId,
        /// The value to echo on the first connection, which completes the handshake.
        resuid: u64,
    },
    /// Reads the configuration again and opens its sockets alongside those in use. The result arrives as
    /// [`Input::Reload`](crate::node::Input::Reload) or [`Input::ReloadFailed`](crate::node::Input::ReloadFailed).
    LoadConfig,
    /// The loaded configuration is now in effect, including its daemon-wide settings. The process switches to its
    /// sockets.
    CommitConfig,
    /// Logs an event of the named resource, or of the daemon as a whole.
    Event(Option<String>, Event),
    /// Exits, because all resources have been shut down.
    Exit,
    /// Exits and leaves the resources running for the next daemon.
    Leave,
}

/// The parameters for opening a link.
#[derive(Clone, Debug)]
pub struct LinkParams {
    /// The peer's address.
    pub address: Address,
    /// The node names that must not answer at this address.
    pub excluded_nodes: Vec<String>,
    /// The key that both sides must prove they have.
    pub key: Option<Key>,
    /// The timeout for the whole handshake.
    pub timeout: Duration,
    /// The first message.
    pub hello: List,
    /// This node's own addresses, according to its configuration.
    pub own_addresses: Vec<Address>,
}

/// The parameters for the `status` runs of a resource, valid as long as it is steady.
#[derive(Debug, Serialize, Deserialize)]
pub struct StatusProbe {
    /// The name of the resource.
    pub resource: String,
    /// The script or parts that check the resource.
    pub exec: Program,
    /// The script keeps the daemon's locale.
    #[serde(default)]
    pub inherit_locale: bool,
    /// The timeout for one run.
    pub limit: Duration,
    /// The role on this node.
    pub role: Role,
    /// The epoch of the lease that is held here.
    pub epoch: Option<u64>,
}

/// Why a link could not be opened or was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkError {
    /// The peer refused the first message with this error text.
    Refused(String),
    /// The peer is reachable, but closed the connection or has a different key. This may apply only to the resource
    /// named in the first message.
    HandshakeFailed(String),
    /// Its host is up, and nothing listens on the port.
    NotListening(String),
    /// The peer is unreachable, or the connection broke.
    Failed(String),
    /// The peer has left a message unanswered for too long.
    Silent(String),
}
