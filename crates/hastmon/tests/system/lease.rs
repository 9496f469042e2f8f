//! Tests of the lease with real processes: at most one node runs the resource, whatever fails. Each lab checks at its
//! end that there was no overlap; some tests check more.
//!
//! A slow machine must not fail these tests. Lower time bounds come from the protocol, and the only upper bound is the
//! general wait timeout.

#[cfg(target_os = "linux")]
mod busy;
mod cluster;
mod cuts;
mod failover;
mod faults;
mod fencing;
mod forecasts;
mod formats;
mod killed;
mod last_release;
mod operator;
mod paused;
mod peers;
mod released;
#[cfg(target_os = "linux")]
mod started;
mod steady;
mod takeover;
#[cfg(target_os = "linux")]
mod too_old;
mod upgrade;
mod votes;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

/// A plan with a lease and a stop budget that are long enough for a machine running many tests at once.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "5").set("stop_timeout", "5")
}

fn cluster() -> Lab {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab
}

/// Waits for a line in a node's log that contains all these parts.
#[track_caller]
fn wait_line(lab: &Lab, node: &str, parts: &[&str]) {
    wait_for(&format!("{node} logs {parts:?}"), || {
        lab.log_text(node).lines().any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

/// Waits until the line `name` of a node's `status` contains `part`.
#[track_caller]
fn wait_field(lab: &Lab, node: &str, name: &str, part: &str) {
    wait_for(&format!("{node} says {part:?} of {name}"), || lab.res(node).field(name).contains(part));
}

/// The epoch shown by a node's `status`.
fn epoch(lab: &Lab, node: &str) -> u64 {
    lab.res(node).field("epoch").parse().unwrap_or_else(|_| panic!("{node} has no epoch: {:?}", lab.res(node)))
}
