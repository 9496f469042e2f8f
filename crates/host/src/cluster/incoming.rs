//! A call that has arrived at the daemon.

use std::fmt;

use hastmon_core::node::{Client, Operator, RemoteOperator};
use hastmon_core::wire::nv::List;
use tokio::sync::oneshot;

/// A request that waits for its reply.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct Call {
    pub caller: Caller,
    pub message: List,
    pub reply: oneshot::Sender<List>,
}

/// The sender of a call.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum Caller {
    Local(Option<Operator>),
    Remote(RemoteOperator),
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(operator) => Client::ControlSocket(*operator).fmt(f),
            Self::Remote(operator) => operator.fmt(f),
        }
    }
}
