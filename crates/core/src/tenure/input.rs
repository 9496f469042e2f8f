//! What happens to a tenure.

use super::order::Order;
use super::session::{SessionEvent, SessionId};
use crate::guardian::words::Account;
use crate::originals::input::OriginalInput;

/// What happens to a tenure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A deadline has passed.
    Timer,
    /// Its supervisor has decided something.
    Order(Order),
    /// Its guardian has spoken.
    Account(Account),
    /// The last call of `status` of the routine has ended.
    ScriptFree,
    /// News of a session with another node.
    Link(SessionId, SessionEvent),
    /// Something comes from a node of hastmon 0.3.
    Original(OriginalInput),
}
