//! What the daemon wants done: its process does it, and has no opinion.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::ids::{ConnId, TrunkId, WorkerId};
use crate::config::{Address, Key, Program};
use crate::event::Event;
use crate::lease::record::Record;
use crate::pause::PauseRecord;
use crate::rest::Carried;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::nv::List;
use crate::worker::assignment::Assignment;
use crate::worker::ids::LinkId;
use crate::worker::order::Order;

/// What the daemon's process shall do.
#[derive(Debug)]
pub enum Action {
    /// Send a message; unless `keep` says otherwise, close the connection then.
    Reply {
        /// To whom.
        conn: ConnId,
        /// What.
        message: List,
        /// The conversation goes on.
        keep: bool,
    },
    /// Close a connection.
    Close(ConnId),
    /// Answer a [`Input::Hello`](super::Input::Hello), and go on with protocol 1 on this connection.
    Welcome {
        /// The connection.
        conn: ConnId,
        /// The answer.
        answer: List,
        /// What the other side must prove to have.
        key: Option<Key>,
    },
    /// Say something over a connection of protocol 1.
    Tell {
        /// The connection.
        conn: ConnId,
        /// What.
        message: List,
    },
    /// Look for a record of the vote of this node; answered with [`Input::RecordFound`](super::Input::RecordFound).
    FindRecord(String),
    /// Write a record of the vote of this node; answered with [`Input::Recorded`](super::Input::Recorded). Those of one resource are written in their order.
    Record {
        /// Names it; grows.
        id: u64,
        /// Of which resource.
        resource: String,
        /// What.
        record: Record,
    },
    /// Write a record of a pause; answered with [`Input::PauseRecorded`](super::Input::PauseRecorded). Those of one resource are written in their order.
    RecordPause {
        /// Names it; grows.
        id: u64,
        /// What.
        record: PauseRecord,
    },
    /// Write what names stand for, for the next daemon; answered with [`Input::NamesRecorded`](super::Input::NamesRecorded).
    RecordNames(String),
    /// Call the fence script of a resource for a node, within its `fence_timeout`, unless this host is the one that is cut off: tell with
    /// [`Input::FenceLooked`](super::Input::FenceLooked), and of the end of the script with [`Input::FenceExited`](super::Input::FenceExited).
    Fence {
        /// Which resource.
        resource: String,
        /// Which node.
        node: String,
    },
    /// End that script: the node is heard again. Its end is told as any.
    EndFence {
        /// Which resource.
        resource: String,
        /// Which node.
        node: String,
    },
    /// Start a worker process.
    StartWorker {
        /// Its name from now on.
        id: WorkerId,
        /// What it shall do.
        assignment: Box<Assignment>,
    },
    /// Tell a worker.
    Order {
        /// Whom.
        id: WorkerId,
        /// What.
        order: Order,
    },
    /// A worker that rests need not wake to know that its lease has been renewed: it shall know when it does, and wake by itself at this moment, unless
    /// that is moved on again.
    Carry {
        /// Whose.
        id: WorkerId,
        /// Until when.
        lease: Carried,
        /// When it wakes.
        wake_at: Instant,
    },
    /// Open a trunk to the main daemon of another node, which has this name from now on.
    OpenTrunk(TrunkId, TrunkCall),
    /// Say something over a trunk that is up.
    SayOnTrunk {
        /// Which.
        id: TrunkId,
        /// What.
        message: List,
    },
    /// Close a trunk.
    CloseTrunk(TrunkId),
    /// Call the script of a resource for its `status`, in the place of a worker that rests; tell of its end with [`Input::Checked`](super::Input::Checked).
    /// The number names the call, and grows.
    Check(u64, Arc<Probe>),
    /// End such a call at once.
    EndCheck(u64),
    /// Pass on all that a worker has said so far, and then [`Input::HeardOut`](super::Input::HeardOut).
    HearOut(WorkerId),
    /// End a worker process that does not end by itself.
    KillWorker(WorkerId),
    /// Pass the two connections of a primary to the worker that serves it.
    Serve {
        /// The worker.
        worker: WorkerId,
        /// Its name for them.
        link: LinkId,
        /// Who has connected.
        from: Address,
        /// The connection on which the primary asks.
        asks: ConnId,
        /// The connection on which it is answered.
        answers: ConnId,
        /// To be echoed on the first connection, which completes the handshake.
        resuid: u64,
    },
    /// Read the configuration again, open the sockets that it asks for beside those in use, and answer with [`Input::Reload`](super::Input::Reload) or
    /// [`Input::ReloadFailed`](super::Input::ReloadFailed).
    LoadConfig,
    /// The configuration that was read is in force: what it says of the whole daemon, too. Use its sockets from now on.
    Adopt,
    /// Tell the administrator, of the named resource or of the daemon as a whole.
    Event(Option<String>, Event),
    /// All is stopped.
    Exit,
    /// End as well, and leave running what runs: the next daemon goes on with it.
    Leave,
}

/// How a trunk is opened.
#[derive(Clone, Debug)]
pub struct TrunkCall {
    /// Where to.
    pub address: Address,
    /// Who must not answer there.
    pub not_there: Vec<String>,
    /// What both sides must prove to have.
    pub key: Option<Key>,
    /// How long all of the handshake may take.
    pub timeout: Duration,
    /// The first message.
    pub greeting: List,
}

/// How `status` is called for a worker, each time for as long as it rests.
#[derive(Debug, Serialize, Deserialize)]
pub struct Probe {
    /// Which resource.
    pub resource: String,
    /// What looks at it.
    pub exec: Program,
    /// How long the call may take.
    pub limit: Duration,
    /// The role here.
    pub role: Role,
    /// The epoch of the lease that is held here.
    pub epoch: Option<u64>,
}
