//! Alerts for conditions that last: a node stays unreachable, or no node runs the resource.

pub(super) mod node_missing;
pub(super) mod not_running;
