//! The decision logic of hastmon. This crate opens no sockets, reads no clock and starts no processes or threads;
//! `no_std` enforces that.
//! The daemon, the simulator and the tests drive the same state machines: each takes an input and the current time, and
//! returns actions.
#![no_std]

extern crate alloc;

pub mod alert;
pub mod client_hold;
pub mod complaints;
pub mod condition;
mod eligibility;
pub mod event;
pub mod fence;
pub mod health;
pub mod hooks;
pub mod hosts;
pub mod images;
pub mod io;
mod legacy;
pub mod node;
pub mod pause;
pub mod preview;
pub mod readiness;
pub mod reason;
pub mod reload_plan;
pub mod replication;
pub mod report;
pub mod resource;
pub mod restriction;
pub mod role;
pub mod route;
mod scheduler;
#[cfg(test)]
mod testing;
pub mod transport;
pub mod wire;
pub mod worker;

pub use hastmon_config::{self as config, time, types};
pub use hastmon_lease as lease;
