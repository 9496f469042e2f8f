//! The orders and reports about a resource's clients that pass between the core and the daemon.

use alloc::string::String;
use alloc::vec::Vec;

use crate::route::Reach;
use crate::time::Duration;

/// An order about the clients of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOrder {
    /// Make all proxies hold their clients, and answer with [`ClientReport::Held`]. Each proxy is released at its time
    /// limit without a further order, even by another node or a later daemon.
    Hold {
        /// Identifies the client hold.
        id: u64,
        /// Treat every proxy as optional.
        goes_ahead: bool,
    },
    /// End this client hold.
    Release(u64),
    /// All parts have begun to run here. Wake the clients of the previous node, make the proxies reconnect, and end the
    /// client hold of any node.
    Serve,
    /// Reset the connections that the route with this name may have led to this standby.
    ResetStrays(String),
    /// Connect through the route with this name, and answer with [`ClientReport::Reached`].
    Connect(String),
    /// Ask each PgBouncer how long it keeps the server's address, and answer with [`ClientReport::CachedFor`].
    ReadCaches,
}

/// A report about the clients of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientReport {
    /// The result of [`ClientOrder::Hold`].
    Held(u64, Result<(), String>),
    /// The proxies whose release has failed and is being retried, each with the error.
    Unreleased(Vec<(String, String)>),
    /// The result of [`ClientOrder::Connect`].
    Reached(String, Reach),
    /// The result of [`ClientOrder::ReadCaches`].
    CachedFor(Duration),
}
