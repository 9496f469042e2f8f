//! What the daemon wants done: its process does it, and has no opinion.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::ids::{ConnId, LinkId, WorkerId};
use crate::config::{Address, Key, Program};
use crate::event::Event;
use crate::guardian::charge::Charge;
use crate::guardian::words::Brief;
use crate::lease::record::Record;
use crate::originals::action::OriginalAction;
use crate::pause::PauseRecord;
use crate::tenure::session::SessionId;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::nv::List;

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
    /// Start the process of a guardian.
    StartWorker {
        /// Its name from now on.
        id: WorkerId,
        /// What it shall do.
        charge: Box<Charge>,
    },
    /// Go on with the guardian that was found waiting for this resource; answered like [`StartWorker`](Self::StartWorker).
    AdoptWorker(WorkerId, String),
    /// Tell a guardian. It must be on its way before any later action has an effect: a permit may have become shorter.
    Brief(WorkerId, Brief),
    /// The permit of a guardian lasts until then at least; this takes the place of the last one. It need not wake for that.
    Deadline(WorkerId, Instant),
    /// Call the daemon of another node; answered with [`Input::LinkUp`](super::Input::LinkUp) or [`Input::LinkLost`](super::Input::LinkLost).
    OpenLink(LinkId, Box<LinkCall>),
    /// Say something over a link that is up.
    SayOnLink(LinkId, List),
    /// Close a link. What was said over it leaves first, also when the daemon exits.
    CloseLink(LinkId),
    /// Speak with a node of hastmon 0.3, for the resource of this guardian. Its connections end with it.
    Original(WorkerId, OriginalAction),
    /// A call of `status` for this resource has taken so long and said nothing new: it is counted, and no event.
    CountStatus(String, Duration),
    /// Call the script of a resource for its `status`, in the place of its guardian; tell of its end with [`Input::Checked`](super::Input::Checked).
    /// The number names the call, and grows.
    Check(u64, Arc<Probe>),
    /// End such a call at once.
    EndCheck(u64),
    /// Pass on all that a guardian has said so far, and then [`Input::HeardOut`](super::Input::HeardOut).
    HearOut(WorkerId),
    /// End a guardian process that does not end by itself.
    KillWorker(WorkerId),
    /// Serve an original that is primary over its two connections, and tell with `OriginalInput::PrimaryConnected`, or else `PrimaryLost`.
    Serve {
        /// The guardian.
        worker: WorkerId,
        /// Its name for them.
        link: SessionId,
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

/// How a link is opened.
#[derive(Clone, Debug)]
pub struct LinkCall {
    /// Where to.
    pub address: Address,
    /// Who must not answer there.
    pub not_there: Vec<String>,
    /// What both sides must prove to have.
    pub key: Option<Key>,
    /// How long all of the handshake may take.
    pub timeout: Duration,
    /// The first message.
    pub hello: List,
    /// Where the others expect this node, by its own file.
    pub called: Vec<Address>,
}

/// How `status` is called for a resource, each time for as long as it is calm.
#[derive(Debug, Serialize, Deserialize)]
pub struct Probe {
    /// Which resource.
    pub resource: String,
    /// What looks at it.
    pub exec: Program,
    /// The script keeps the daemon's locale.
    #[serde(default)]
    pub inherit_locale: bool,
    /// How long the call may take.
    pub limit: Duration,
    /// The role here.
    pub role: Role,
    /// The epoch of the lease that is held here.
    pub epoch: Option<u64>,
}

/// Why there is no link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The node has refused the first message, in these words.
    Refused(String),
    /// It is there, and has hung up or has another key. That may concern the resource of the first message alone.
    Unwelcome(String),
    /// Its host is up, and nothing listens on the port.
    NotListening(String),
    /// It is not reached, or the connection has broken.
    Failed(String),
}
