//! The inputs to the role machine that come only from legacy nodes.

use alloc::string::String;

use crate::io::session::SessionEvent;
use crate::io::session::SessionId;
use crate::types::{Role, State};

/// An input from a legacy node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LegacyInput {
    /// Primary: an event on the connection to a secondary.
    Link(SessionId, SessionEvent),
    /// Secondary: a primary has connected.
    PrimaryConnected {
        /// The connection.
        link: SessionId,
        /// The primary's address.
        from: String,
    },
    /// Secondary: a heartbeat from the primary, which asks for the local state.
    Heartbeat {
        /// The connection on which the heartbeat arrived.
        link: SessionId,
        /// The sequence number of the heartbeat.
        seq: u64,
    },
    /// Secondary: the connection from the primary was lost.
    PrimaryLost {
        /// The lost connection.
        link: SessionId,
        /// Why the connection was lost.
        why: String,
    },
    /// Witness: the result of a poll.
    Polled {
        /// The ID of the poll.
        link: SessionId,
        /// The remote node's role and the state of its resource, or why the poll failed.
        answer: Result<(Role, State), String>,
    },
}
