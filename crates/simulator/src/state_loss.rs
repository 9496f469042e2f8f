//! Faults in which a host loses time or state: stopped clocks of virtual machines, slewed clocks and lost vote records.
//! They are chosen independently of the other faults of a random run. This module only chooses faults; it does not
//! check the result.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::Cluster;
use crate::event_queue::Time;
use crate::kernel::faults::{Fault, FaultMode};
use crate::kernel::host::MAX_SLEW_PPM;
use crate::kernel::ids::HostId;
use crate::rng::Rng;

/// The percentage of steps of a random run that add one of these faults.
const PERCENT: u64 = 40;

/// The next faults to inject, if any.
pub(crate) fn next_faults(rng: &mut Rng, mode: FaultMode, cluster: &Cluster, voters: &[HostId]) -> Vec<(Time, Fault)> {
    if !rng.percent(PERCENT) {
        return Vec::new();
    }
    let (now, beat) = (Duration::ZERO, cluster.heartbeat);
    let lasts = rng.between((beat / 100, beat * 12));
    let host = rng.pick(voters);
    // While a node's clock is stopped, the votes bound to it expire on all other nodes. That is safe only for a node
    // that runs nothing.
    let is_witness = cluster.nodes[host.0].role == Role::Witness;
    match rng.below(if mode == FaultMode::Beyond { 5 } else { 4 }) {
        0 => {
            let ppm = rng.pick(&[-MAX_SLEW_PPM, MAX_SLEW_PPM]);
            vec![(now, Fault::Slew(host, ppm)), (lasts * 4, Fault::Slew(host, 0))]
        }
        1 if is_witness || mode == FaultMode::Beyond => {
            vec![(now, Fault::PauseWithClock(host)), (lasts, Fault::Resume(host))]
        }
        1 => Vec::new(),
        2 => vec![(now, Fault::KillDaemon(host)), (now, Fault::LoseRecords(host)), (lasts, Fault::StartDaemon(host))],
        3 => vec![(now, Fault::PowerLoss(host)), (now, Fault::LoseRecords(host)), (lasts, Fault::Boot(host))],
        _ => vec![(now, Fault::PowerLoss(host)), (now, Fault::RestoreOldRecords(host)), (lasts, Fault::Boot(host))],
    }
}
