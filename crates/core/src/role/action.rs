//! The actions that a role machine returns.

use crate::config::Address;
use crate::event::Event;
use crate::io::session::SessionId;
use crate::lease::{Release, VoteRequest};
use crate::legacy::action::LegacyAction;
use crate::time::Duration;
use crate::time::Instant;
use crate::wire::peer::PeerMessage;
use crate::worker::protocol::WorkerRequest;
use alloc::string::String;

/// An action that a role machine asks its supervisor to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a request to the worker.
    WorkerRequest(WorkerRequest),
    /// Move the end of the worker's permit.
    Deadline(Instant),
    /// Connect to another node. The connection and the whole handshake must complete within the resource's `timeout`.
    Connect(SessionId, Address),
    /// Protocol 1: send a message on an established session.
    Send(SessionId, PeerMessage),
    /// Try another connection for a session, if its own is silent or still opening.
    Hurry(SessionId),
    /// Request this node's own vote.
    RequestVote(VoteRequest),
    /// Release this node's own vote.
    Release(Release),
    /// Report to the requester of a switchover why it does not take place.
    RefuseHandover(String),
    /// Count a `status` run that took this long and reported no change.
    CountStatus(Duration),
    /// Close a connection, or abort the attempt to make it.
    Disconnect(SessionId),
    /// Communicate with a legacy node (hastmon 0.3).
    Legacy(LegacyAction),
    /// Log an event for the administrator.
    Event(Event),
}
