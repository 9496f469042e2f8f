//! A block device that DRBD 8.4 replicates between two nodes.
//!
//! DRBD is set to freeze a primary's I/O when the connection breaks. The replica helper thaws it once the voters have
//! removed the other copy from the in-sync set, so no write is acknowledged that the next primary could lack.
//!
//! A *generation* is a random ID of the data. A copy takes a new one when it begins to write alone.
//!
//! `decide` and `record` are the pure decisions, `replica` observes and acts for them, and `hooks` promotes and demotes.
//! `kill_frozen` ends a primary that cannot be thawed. `kernel`, `definition` and `device` talk to DRBD and the disk.
//! `addresses` finds the two ends of a connection, and `notes` passes facts between hastmon's processes. `plugin` is the
//! interface to the rest of hastmon.

#[cfg(target_os = "linux")]
mod addresses;
#[cfg(target_os = "linux")]
mod decide;
#[cfg(target_os = "linux")]
mod definition;
#[cfg(target_os = "linux")]
mod device;
#[cfg(target_os = "linux")]
mod hooks;
#[cfg(target_os = "linux")]
mod kernel;
#[cfg(target_os = "linux")]
mod kill_frozen;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod model_tests;
#[cfg(target_os = "linux")]
mod notes;
mod plugin;
#[cfg(target_os = "linux")]
mod record;
#[cfg(target_os = "linux")]
mod replica;

#[cfg(target_os = "linux")]
pub use decide::Options;
#[cfg(target_os = "linux")]
pub use definition::DrbdLine;
#[cfg(target_os = "linux")]
pub use hooks::Drbd;
pub use plugin::DrbdPlugin;
#[cfg(target_os = "linux")]
pub use replica::DrbdReplica;
