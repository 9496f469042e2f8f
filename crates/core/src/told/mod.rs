//! What people are told: by `status`, `explain` and `check`, and in the line that stands beside the service. Everything is read from the machines that
//! decide, and from the settings that they go by. Nothing here is asked by a machine, or changes one.

pub mod consequences;
pub(crate) mod explain;
pub mod headline;
mod reserve;
pub mod status;
mod whereabouts;
