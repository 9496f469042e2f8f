//! Measures an idle cluster of hastmon or keepalived.

use std::time::Duration;

use crate::cluster::{CpuTime, traffic, used_by};
use hastmon_harness::lab::Lab;
use hastmon_harness::process::alive;
use hastmon_harness::time::pause;

/// How long an idle cluster is observed, and the number of heartbeats in that time.
pub(crate) const OBSERVE_TIME: Duration = Duration::from_secs(30);
const BEATS: f64 = 30.0;

/// The timeout until all of many resources run, and the time they then get to reach steady mode.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(300);
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Returns, per resource and heartbeat: the CPU time of `pids` on the primary's node, that of their hooks, and the
/// packets and bytes exchanged with the secondary.
pub(crate) fn idle(lab: &Lab, pids: &[i32], resources: f64) -> [f64; 4] {
    let mut used = CpuTime { own: Duration::ZERO, hooks: Duration::ZERO };
    let (packets, bytes) = traffic(lab, "a", "b", || used = used_by(pids, || pause(OBSERVE_TIME)));
    assert!(pids.iter().all(|pid| alive(*pid)), "the same processes from the beginning to the end");
    let each = BEATS * resources;
    [used.own.as_secs_f64() * 1e6 / each, used.hooks.as_secs_f64() * 1e6 / each, packets / each, bytes / each]
}
