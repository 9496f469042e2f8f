//! What a tenure wants done.

use super::finding::Finding;
use super::session::SessionId;
use crate::config::Address;
use crate::event::Event;
use crate::guardian::words::Brief;
use crate::originals::action::OriginalAction;
use crate::time::Instant;
use crate::wire::peer::Said;

/// What a tenure wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Tell the guardian.
    Brief(Brief),
    /// Move the end of its permit.
    Deadline(Instant),
    /// Connect to another node, with all of the handshake, all within the resource's `timeout`.
    Connect(SessionId, Address),
    /// Protocol 1: say something over a connection that is up.
    Say(SessionId, Said),
    /// Tell the supervisor.
    Tell(Finding),
    /// Close a connection, or give up making it.
    Disconnect(SessionId),
    /// Say something to a node of hastmon 0.3.
    Original(OriginalAction),
    /// Tell the administrator.
    Event(Event),
}
