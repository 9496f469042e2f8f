//! The actions of the role machine that apply only to legacy nodes.

use crate::config::Address;
use crate::io::session::SessionId;
use crate::types::State;

/// An action directed at a legacy node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LegacyAction {
    /// Primary: connect to a secondary, with all of the handshake, within the resource's `timeout`.
    Connect(SessionId, Address),
    /// Closes a connection or cancels a connection attempt.
    Disconnect(SessionId),
    /// Primary: send a heartbeat over a connection that is up.
    SendHeartbeat {
        /// The connection.
        link: SessionId,
        /// The state of the resource on this node.
        state: State,
        /// The sequence number of the heartbeat.
        seq: u64,
    },
    /// Secondary: answer a heartbeat.
    AnswerHeartbeat {
        /// The connection.
        link: SessionId,
        /// The sequence number of the heartbeat being answered.
        seq: u64,
        /// The state of the resource on this node.
        state: State,
    },
    /// Witness: ask a remote node for its role and state, within the resource's `timeout`.
    Poll(SessionId, Address),
    /// Witness: send a complaint to a remote node. No reply is expected.
    Complain(Address),
}
