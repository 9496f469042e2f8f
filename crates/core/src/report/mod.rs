//! Reports for operators: the output of `status`, `explain` and `check`, and the summary line for the service manager.
//! Everything is read from the state machines and their settings. The state machines never call this module, and it
//! never modifies them.

mod best_copy;
mod brief;
mod checks;
mod dispute;
pub(crate) mod explain;
pub use explain::PROBLEMS;
mod failing;
pub(crate) mod files;
pub mod forecast;
pub mod headline;
mod images;
mod location;
pub(crate) mod parts;
mod probes;
mod redundancy;
pub mod replication;
mod restriction;
pub mod routes;
pub mod serving;
pub mod standbys;
mod standstill;
pub mod status;
pub(crate) mod switch_off;
pub mod test_exec;
