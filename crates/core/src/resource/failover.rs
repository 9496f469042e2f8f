//! Failover of one resource: detecting a failed primary, deciding whether this node may take over, and fencing.

pub(super) mod client_network;
pub(super) mod detect;
pub(super) mod eligibility;
pub(super) mod failback;
pub(super) mod failed_start;
mod fencing;
pub(super) mod images;
pub(crate) mod outlook;
pub(super) mod pair;
mod part_checks;
pub(super) mod start_slot;
pub(crate) mod veto;
pub(super) mod witness;
