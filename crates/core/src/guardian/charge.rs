//! What a guardian is told first.

use alloc::boxed::Box;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::words::Brief;
use crate::config::Resource;
use crate::started::Started;
use crate::types::Role;

/// All that a guardian needs to begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charge {
    /// The name of this node.
    pub node: String,
    /// The resource, without a key. Boxed: each copy on the stack takes pages that a process keeps.
    pub resource: Box<Resource>,
    /// For its title and the environment of hooks.
    pub role: Role,
    /// Leases are in use: calls that a killed guardian has left get no grace.
    pub in_haste: bool,
    /// It stops what another one has left running under a lease, and does nothing else.
    pub only_stops: bool,
    /// It tries a `stop` again of which the administrator knows that it fails.
    pub is_again: bool,
    /// It is to run the resource, or to stop it in time: its process does not wait behind those that stand by.
    pub is_urgent: bool,
    /// All briefs so far, as one.
    pub first: Brief,
}

/// Why a guardian has ended in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parting {
    /// Nothing is left to do.
    Done,
    /// It has not begun: the guardian before it could not stop what this other script has started.
    Found(Started),
}

impl Charge {
    /// A brief comes while another guardian of this resource still runs. False: this one shall not begin at all.
    pub fn hear(&mut self, brief: Brief) -> bool {
        let first = &mut self.first;
        (first.number, first.permit) = (brief.number, brief.permit);
        first.will = brief.will.or(first.will.take());
        first.commands.extend(brief.commands);
        self.only_stops || !first.will.as_ref().is_some_and(|will| will.is_ending)
    }

    /// A guardian of the daemon before was to stop what it ran, and has ended; `noted`: what it says may still run. This one does not begin where it was to
    /// stop what has stopped, or would not find what has not.
    pub fn why_not_begin(&self, noted: Option<Started>) -> Option<Parting> {
        match noted {
            None => self.only_stops.then_some(Parting::Done),
            Some(runs) => (runs.exec != self.resource.exec).then_some(Parting::Found(runs)),
        }
    }
}
