//! Watches a cluster in which nothing happens, be it of hastmon or of keepalived.

use std::time::Duration;

use crate::cluster::{Used, traffic, used_by};
use crate::support::lab::Lab;
use crate::support::process::alive;
use crate::support::time::pause;

/// How long an idle cluster is watched, and how many heartbeats that are.
pub(crate) const WATCHED: Duration = Duration::from_secs(30);
const BEATS: f64 = 30.0;

/// How long many resources may take until all run, and how long they then are left alone before they are watched: by then their workers rest.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);
pub(crate) const SETTLES: Duration = Duration::from_secs(10);

/// Processor of these processes of the primary's node, and its traffic with the secondary's, for so many resources, each and heartbeat: own, hooks,
/// packets, bytes.
pub(crate) fn idle(lab: &Lab, pids: &[i32], resources: f64) -> [f64; 4] {
    let mut used = Used { own: Duration::ZERO, hooks: Duration::ZERO };
    let (packets, bytes) = traffic(lab, "a", "b", || used = used_by(pids, || pause(WATCHED)));
    assert!(pids.iter().all(|pid| alive(*pid)), "the same processes from the beginning to the end");
    let each = BEATS * resources;
    [used.own.as_secs_f64() * 1e6 / each, used.hooks.as_secs_f64() * 1e6 / each, packets / each, bytes / each]
}
