//! The requests that `apply` sends to the nodes, and their replies.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::message::Step;
use super::terms::{Order, Standing, Terms};

/// A request to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// The sender attaches the new files to [`Step::Write`].
    Step(Step),
    /// Stops these resources on all nodes.
    Stop(Vec<String>),
    /// An ordinary reload.
    Reload,
    /// [`Step::Begin`] with these terms and the new files.
    Begin(Box<Terms>),
    /// An order about the trial.
    Order(Order),
    /// Hands this resource over to that node. The sender waits only briefly, and the switchover continues without it.
    Switchover(String, String),
    /// Restarts the standby server of this resource.
    RestartCopy(String),
}

/// The reply to an [`Ask`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// The request has succeeded.
    Done,
    /// The summary of a reload.
    Reloaded(String),
    /// The terms in force, which are those of the first run if a trial is resumed.
    Begun(Box<Terms>),
    /// The reply to an order.
    Standing(Box<Standing>),
    /// Why a switchover has not begun.
    NotYet(String),
}

/// Requests that run at the same time, each with its node.
pub(super) type Round = Vec<(String, Ask)>;

pub(super) fn each(nodes: impl IntoIterator<Item: ToString>, ask: &Ask) -> Round {
    nodes.into_iter().map(|node| (node.to_string(), ask.clone())).collect()
}

/// One round for each node that holds removed resources. `holders` has the node of each.
pub(super) fn stops<S: AsRef<str>>(order: &[S], holders: &BTreeMap<S, S>) -> impl Iterator<Item = Round> {
    order.iter().map(AsRef::as_ref).filter_map(|node| {
        let there = holders.iter().filter(|(_, holder)| holder.as_ref() == node);
        let there: Vec<String> = there.map(|(name, _)| name.as_ref().into()).collect();
        (!there.is_empty()).then(|| each([node], &Ask::Stop(there)))
    })
}
