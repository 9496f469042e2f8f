//! A session between a role machine and another node: its id, its events, and its summary in `status`.

use alloc::boxed::Box;
use alloc::string::String;

use crate::types::Role;
use crate::types::State;
use crate::wire::peer::HeartbeatReply;

/// Identifies one connection attempt and the resulting session. Never used twice within a role machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

/// An event of a session with another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// Both handshakes are done.
    Up,
    /// Protocol 1: the peer has accepted the session and identified itself with this name.
    Welcome(String),
    /// Protocol 1: the peer has replied to a heartbeat.
    Reply(Box<HeartbeatReply>),
    /// The peer has refused the session.
    Refused {
        /// The reason that the peer gave.
        message: String,
        /// The peer's priority, if it is a primary with a better one.
        priority: Option<i32>,
    },
    /// Protocol 1: the peer's release is too old, so this node has closed the session. The text has the step to take.
    TooOld(String),
    /// Protocol 0: the peer has replied to a heartbeat, with its state or an error number.
    LegacyReply {
        /// The number of the heartbeat.
        seq: u64,
        /// The state, or an error number.
        state: Result<State, i16>,
    },
    /// Protocol 1: the session's link has failed silently, and a new link works.
    LinkReplaced,
    /// The host is up, and nothing listens on the port.
    NotListening(String),
    /// The session could not be established, or was lost.
    Failed(String),
    /// Protocol 1: the peer has left a message unanswered for too long, and the session's link is given up.
    Silent(String),
    /// The peer accepts connections, but did not answer the handshake in time.
    HandshakeTimeout(String),
}

impl SessionEvent {
    /// Whether a session of protocol 1 has ended, or could not begin, without an answer from the peer.
    pub(crate) const fn is_loss(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Silent(_) | Self::NotListening(_))
    }
}

/// The result of the attempts to open a session with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contact {
    /// No attempt has ended since the role began or the last session closed.
    Pending,
    Accepted,
    Refused,
    Silent,
}

/// What `hastmonctl status` shows about a remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteReport {
    /// On a primary or a secondary: whether the remote is connected.
    Connected(bool),
    /// On a witness: the result of the last poll.
    Polled(Option<Role>, State),
}
