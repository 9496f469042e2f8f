//! Links, processes and units on Linux, where the kernel reports their changes.

mod events;
mod link;
mod process;
mod restart;
mod unit;
mod uplinks;

pub(crate) use link::Link;
pub(crate) use process::Process;
pub(crate) use restart::last_restart;
pub(crate) use unit::Unit;
