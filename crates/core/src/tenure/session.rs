//! A conversation of a tenure with another node: its number, and what may happen in it.

use alloc::boxed::Box;
use alloc::string::String;

use crate::types::Role;
use crate::types::State;
use crate::wire::peer::Heard;

/// Names one attempt to connect, and the session that comes of it; never used twice within a tenure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

/// News from a connection to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// Both handshakes are done.
    Up,
    /// Protocol 1: the other side has welcomed us and says that it is this node.
    Welcome(String),
    /// Protocol 1: it has answered a beat.
    Heard(Box<Heard>),
    /// The remote does not want us.
    Refused {
        /// In its words.
        message: String,
        /// Its priority, when it is a primary with a better one.
        priority: Option<i32>,
    },
    /// The remote answered a heartbeat: with the state there, or with an error number.
    Answer {
        /// The number of the heartbeat.
        seq: u64,
        /// The state, or an error number.
        state: Result<State, i16>,
    },
    /// Protocol 1: its link has died without a word, and a new one works.
    Dead,
    /// The host is up, and nothing listens on the port.
    NotListening(String),
    /// It could not be made, or is gone.
    Failed(String),
    /// The remote takes connections, but did not answer the handshake in time.
    Silent(String),
}

/// What `status` says of a remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteReport {
    /// Primary and secondary: whether there is a connection.
    Connected(bool),
    /// Watchdog: what the last poll said.
    Polled(Option<Role>, State),
}
