//! The decision logic of hastmon. This crate opens no sockets, reads no clock and starts no processes or threads;
//! `no_std` enforces that.
//! The daemon, the simulator and the tests drive the same state machines: each takes an input and the current time, and
//! returns actions.
#![no_std]

extern crate alloc;

pub mod acquaintance;
pub mod complaints;
pub mod config;
pub mod daemon;
mod eligibility;
pub mod event;
pub mod failures;
pub mod fence;
pub mod fitness;
pub mod guardian;
pub mod hardware_watchdog;
pub mod hooks;
mod lateness;
pub mod lease;
pub mod leftover;
pub mod link;
pub mod names;
mod originals;
pub mod orphan;
mod pair;
pub mod pause;
pub mod rate_limit;
pub mod reason;
pub mod roles;
mod routine;
pub mod started;
pub mod succession;
pub mod supervisor;
pub mod tenure;
#[cfg(test)]
mod testing;
pub mod time;
pub mod timing;
pub mod told;
pub mod trial;
pub mod types;
pub mod ways;
pub mod wire;
