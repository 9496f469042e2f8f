//! A block device that DRBD 8.4 replicates between two nodes.
//!
//! DRBD is set to freeze a primary's I/O when the connection breaks. The replica helper thaws it once the voters have
//! removed the other copy from the in-sync set, so no write is acknowledged that the next primary could lack.
//!
//! `decide` and `record` are the pure decisions, `replica` observes and acts for them, and `hooks` promotes and demotes.
//! `frozen` ends a primary that cannot be thawed. `kernel`, `definition` and `device` talk to DRBD and the disk.

mod addresses;
mod decide;
mod definition;
mod device;
mod frozen;
mod hooks;
mod kernel;
#[cfg(test)]
mod model_tests;
mod notes;
mod record;
mod replica;

pub use decide::Options;
pub use definition::DrbdLine;
pub use hooks::Drbd;
pub use replica::DrbdReplica;
