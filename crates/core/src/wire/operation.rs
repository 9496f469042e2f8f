//! The commands that act on a resource in the whole cluster, and their fields in a request.

use alloc::string::{String, ToString};
use core::fmt;

use super::nv::List;
use crate::restriction::{Maintenance, Scope};

/// A cluster-wide command for one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// `stop` or `drain`. A resource must have left a node before that node is drained.
    Restrict(Scope),
    /// `start` or `undrain`.
    Lift(Scope),
    /// Tests whether the resource could leave this node, and changes nothing.
    CheckDrain(String),
    /// Restarts the resource on the node that receives the request.
    Restart,
    /// Restarts the part that this text names, on the node that receives the request.
    RestartPart(String),
    /// Tests whether the resource could do without this node, and changes nothing.
    CheckOff(String),
    /// Tests whether the node that receives the request could give the resource back to its host, and changes nothing.
    CheckDetach,
    /// Stops the resource and drains the other data nodes, for a task on the node that receives the request.
    BeginMaintenance(Maintenance),
    /// Lifts the stop of that task, so that only its node runs the resource.
    LiftMaintenanceStop,
    /// Lifts all restrictions of that task.
    EndMaintenance,
}

impl Operation {
    /// The name of the command, and the node or part that it is about.
    pub(crate) fn words(&self) -> (&'static str, Option<&String>) {
        match self {
            Self::Restrict(Scope::Everywhere) => ("stop", None),
            Self::Lift(Scope::Everywhere) => ("start", None),
            Self::Restrict(Scope::Node(node)) => ("drain", Some(node)),
            Self::Lift(Scope::Node(node)) => ("undrain", Some(node)),
            Self::CheckDrain(node) => ("check-drain", Some(node)),
            Self::RestartPart(part) => ("restart-part", Some(part)),
            Self::CheckOff(node) => ("check-off", Some(node)),
            Self::Restart => ("restart", None),
            Self::CheckDetach => ("check-detach", None),
            Self::BeginMaintenance(task) => (task.into(), None),
            Self::LiftMaintenanceStop => ("start-in-maintenance", None),
            Self::EndMaintenance => ("end-maintenance", None),
        }
    }

    pub(super) fn append_to(&self, list: List) -> List {
        let (name, node) = self.words();
        list.with_str("operation", name).with_some(node, |list, node| list.with_str("node", node))
    }

    pub(super) fn decode(list: &List) -> Option<Self> {
        Some(match (list.str("operation")?, list.str("node").map(ToString::to_string)) {
            ("stop", None) => Self::Restrict(Scope::Everywhere),
            ("start", None) => Self::Lift(Scope::Everywhere),
            ("drain", Some(node)) => Self::Restrict(Scope::Node(node)),
            ("undrain", Some(node)) => Self::Lift(Scope::Node(node)),
            ("check-drain", Some(node)) => Self::CheckDrain(node),
            ("restart", None) => Self::Restart,
            ("check-detach", None) => Self::CheckDetach,
            ("restart-part", Some(part)) => Self::RestartPart(part),
            ("check-off", Some(node)) => Self::CheckOff(node),
            ("start-in-maintenance", None) => Self::LiftMaintenanceStop,
            ("end-maintenance", None) => Self::EndMaintenance,
            (task, None) => Self::BeginMaintenance(task.parse().ok()?),
            _ => return None,
        })
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.words() {
            (name, Some(node)) => write!(f, "{name} {node}"),
            (name, None) => f.write_str(name),
        }
    }
}
