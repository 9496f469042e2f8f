//! Tests of Redis, MariaDB and replicated directories, on hosts that boot and lose unsynced data. Needs root and loop devices.
//!
//! The contract has the plain switchover and the plain faults of each. These tests check what is special to each.

#![cfg(test)]
#![cfg(target_os = "linux")]

mod directory;
mod exposure;
mod failing_start;
mod left_behind;
mod mariadb;
mod redis;
mod released;
mod stores;
mod takeover;

const PAIR: &[&str] = &["a", "b", "w"];
/// Time limits that a busy machine keeps.
const LEASE: &str = "lease 5\nkill_timeout 2";
