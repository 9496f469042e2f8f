//! What a tenure hears of originals alone.

use alloc::string::String;

use crate::tenure::session::SessionEvent;
use crate::tenure::session::SessionId;
use crate::types::{Role, State};

/// Something comes from a node of hastmon 0.3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginalInput {
    /// Primary: news of a connection to a secondary.
    Link(SessionId, SessionEvent),
    /// Secondary: a primary has connected.
    PrimaryConnected {
        /// The connection.
        link: SessionId,
        /// The primary's address.
        from: String,
    },
    /// Secondary: the primary asks for the state here.
    Heartbeat {
        /// On this connection.
        link: SessionId,
        /// The number of the question.
        seq: u64,
    },
    /// Secondary: the connection from the primary is gone.
    PrimaryLost {
        /// Which.
        link: SessionId,
        /// Why.
        why: String,
    },
    /// Watchdog: a poll was answered, or why not.
    Polled {
        /// Which poll.
        link: SessionId,
        /// What the remote is and how its resource does.
        answer: Result<(Role, State), String>,
    },
}
