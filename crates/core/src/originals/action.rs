//! What a tenure says to originals alone.

use crate::config::Address;
use crate::tenure::session::SessionId;
use crate::types::State;

/// Something goes to a node of hastmon 0.3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginalAction {
    /// Primary: connect to a secondary, with all of the handshake, within the resource's `timeout`.
    Connect(SessionId, Address),
    /// Close a connection, or give up making it.
    Disconnect(SessionId),
    /// Primary: send a heartbeat over a connection that is up.
    SendHeartbeat {
        /// The connection.
        link: SessionId,
        /// The state here.
        state: State,
        /// The number of the heartbeat.
        seq: u64,
    },
    /// Secondary: answer a heartbeat.
    AnswerHeartbeat {
        /// The connection.
        link: SessionId,
        /// The number of the question.
        seq: u64,
        /// The state here.
        state: State,
    },
    /// Watchdog: ask a remote for role and state, within the resource's `timeout`.
    Poll(SessionId, Address),
    /// Watchdog: complain to a remote. No answer is expected.
    Complain(Address),
}
