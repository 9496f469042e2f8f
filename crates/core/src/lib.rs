//! What hastmon decides. Nothing here opens a socket, reads a clock, starts a process or a thread: `no_std` keeps it so.
//! The daemon, the simulator and the tests drive the same state machines: an input with the time goes in, actions come out.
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
