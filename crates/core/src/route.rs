//! Addresses and names that move through a provider's API: the calls to a provider, their results, and the report that
//! a node makes of them. `tracker.rs` decides when to call.
//!
//! A route only leads clients to the service. It is written only under the lease, needs no stop, and never fails the
//! resource.

pub(crate) mod rescue;
pub(crate) mod strays;
pub(crate) mod tracker;

use alloc::string::String;

use hastmon_replica::message::Message;
use hastmon_replica::public;
use serde::{Deserialize, Serialize};

use crate::config::Route;

/// One call to a provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// Identifies the result.
    pub id: u64,
    /// The resource that has the route.
    pub resource: String,
    /// This node's name.
    pub node: String,
    /// The configuration line.
    pub route: Route,
    /// The provider's ID of this node, if it is known. Otherwise a read looks it up.
    pub own_id: Option<String>,
    /// The epoch of the lease that is held here.
    pub epoch: Option<u64>,
    /// With a reading, the call points the route here, if possible on the condition that the reading still holds.
    /// Without one, the call only reads.
    pub replaces: Option<Reading>,
}

/// The answer to the question where a route points.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The provider's ID of the server that has the route. Empty if none has it.
    pub holder: String,
    /// The provider's ID of the address or the record, for the write.
    pub handle: String,
    /// The condition of a write, where the provider supports one.
    pub version: String,
    /// The version is not that of this lease, so a late request of an earlier holder would still be accepted.
    pub is_outdated: bool,
    /// The seconds for which clients may cache this answer.
    #[serde(default)]
    pub ttl_s: u32,
    /// Clients connect to the provider's HTTP proxy, which connects to the holder.
    #[serde(default)]
    pub is_proxied: bool,
    /// A problem that no write corrects, such as a further record of the name.
    #[serde(default)]
    pub warning: Option<String>,
}

/// The result of a call that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The provider's ID of this node, and the reading.
    Read(String, Reading),
    /// The provider has accepted the write. It may still fail, so only a later read counts.
    Accepted,
}

/// The kind of a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum FaultKind {
    /// The token, the client or the line is wrong, so an operator must act.
    Denied,
    /// The provider's rate limit is reached.
    Limited,
    /// The provider does not answer at all, so this node may have lost its network.
    Unreachable,
    /// Any other failure, including a lock and a refused condition. It may end by itself.
    Unavailable,
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The kind, on which the decisions depend.
    pub kind: FaultKind,
    /// The cause, without the token.
    pub text: String,
}

impl Fault {
    /// A fault of the kind [`FaultKind::Denied`].
    pub fn denied(text: impl Into<String>) -> Self {
        Self { kind: FaultKind::Denied, text: text.into() }
    }

    /// A fault of the kind [`FaultKind::Unavailable`].
    pub fn unavailable(text: impl Into<String>) -> Self {
        Self { kind: FaultKind::Unavailable, text: text.into() }
    }

    /// A fault of the kind [`FaultKind::Unreachable`].
    pub fn unreachable(text: impl Into<String>) -> Self {
        Self { kind: FaultKind::Unreachable, text: text.into() }
    }

    /// The cause, with advice.
    pub(crate) fn message(&self) -> Message {
        let cause = Message::from(self.text.clone());
        match self.kind {
            FaultKind::Denied => cause + "; correct the line, the token file or the client",
            FaultKind::Limited => public!("the provider's rate limit is reached (") + cause + "); retrying",
            FaultKind::Unreachable | FaultKind::Unavailable => cause + "; retrying",
        }
    }
}

/// The result of a standby's TCP connection through a route, from the best to the worst.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr, strum::EnumString,
)]
#[strum(serialize_all = "snake_case")]
pub enum Reach {
    /// Another host has accepted the connection.
    Accepted,
    /// The standby cannot make the test.
    Untested,
    /// A host has answered, but nothing listens at the port.
    Refused,
    /// The connection has arrived at the standby itself.
    Standby,
    /// No host has answered.
    Silent,
}

/// The facts with which a node finds the connections of one route.
#[derive(Clone, Debug)]
pub struct Entrance {
    /// The configuration line.
    pub route: Route,
    /// The provider's ID of this node.
    pub own_id: Option<String>,
    /// The provider's ID of the primary, unless that node fails to move the route.
    pub primary_id: Option<String>,
    /// The port that the replicated part reports.
    pub copy_port: Option<u16>,
}

/// One node's knowledge of one route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteReport {
    /// The line without its options.
    pub name: String,
    /// The node is the primary, so the route should point at it.
    pub is_primary: bool,
    /// The provider's ID of the node.
    pub own_id: Option<String>,
    /// [`Reading::holder`] of the latest read. On a primary, only reads since it won the lease count.
    pub holder: Option<String>,
    /// The first call, or the test for a switchover, has no result yet.
    pub is_testing: bool,
    /// A fault that has lasted, or that needs an operator.
    pub fault: Option<(FaultKind, Message)>,
    /// [`Reading::warning`] of the latest read.
    pub warning: Option<String>,
    /// On the primary: the previous holder, for as long as clients may still be sent there.
    pub cached_holder: Option<String>,
    /// On the primary: the client hold continues, because a proxy may have cached the previous holder.
    pub holds_clients: bool,
    /// On a standby: the result of a connection through the route, while the primary reports a fault.
    pub reach: Option<Reach>,
    /// On a standby: the primary cannot get the route, so a move to this node takes nothing from the clients.
    pub primary_lacks_it: bool,
}

impl RouteReport {
    /// Whether the node is the primary, and the route points at it.
    pub fn has_arrived(&self) -> bool {
        self.is_primary && self.holder.is_some() && self.holder == self.own_id
    }

    /// Whether the node is the primary, and fails to point the route at itself.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_primary && self.fault.is_some() && !self.has_arrived()
    }

    /// Whether the node is the primary, and gets no answer from the provider.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_primary && matches!(self.fault, Some((FaultKind::Unreachable, _)))
    }

    pub(crate) fn is_denied(&self) -> bool {
        matches!(self.fault, Some((FaultKind::Denied, _)))
    }

    /// Why the node could not move the route now.
    pub(crate) fn why_unusable(&self) -> Option<Message> {
        match &self.fault {
            _ if self.is_testing => Some(public!("{}: the provider has not answered yet", self.name)),
            Some((_, why)) => Some(public!("{}: ", self.name) + why.clone()),
            None => None,
        }
    }

    /// Why clients may not reach the primary `node`, which has made this report.
    pub(crate) fn why_not_arrived(&self, node: &str) -> Option<Message> {
        let head = match self.holder {
            _ if self.has_arrived() => return None,
            Some(_) => public!("{} does not point at {node} yet", self.name),
            None => public!("{} is not known to point at {node}", self.name),
        };
        Some(self.fault.iter().fold(head, |head, (_, why)| head + ": " + why.clone()))
    }
}
