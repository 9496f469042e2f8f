//! What a tenure wants done.

use super::session::SessionId;
use crate::config::Address;
use crate::event::Event;
use crate::guardian::words::Brief;
use crate::lease::{Ask, Release};
use crate::originals::action::OriginalAction;
use crate::time::Duration;
use crate::time::Instant;
use crate::wire::peer::Said;
use alloc::string::String;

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
    /// Ask for the vote of this node.
    Ask(Ask),
    /// Give that back.
    Release(Release),
    /// Tell who has asked for a switchover why it does not take place.
    NoHandOver(String),
    /// Count a `status` that took so long, and said nothing new.
    Count(Duration),
    /// Close a connection, or give up making it.
    Disconnect(SessionId),
    /// Say something to a node of hastmon 0.3.
    Original(OriginalAction),
    /// Tell the administrator.
    Event(Event),
}
