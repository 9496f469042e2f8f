//! Daemon restarts, as in an upgrade or a crash loop: several at once, repeatedly, and some with full disks. They are
//! chosen independently of the other faults of a random run and overlap with them. This module only chooses faults; it
//! does not check the result.

use std::time::Duration;

use crate::event_queue::Time;
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::HostId;
use crate::rng::Rng;

/// The percentage of steps of a random run that add these restarts.
const PERCENT: u64 = 30;
/// A daemon crashes within one of these numbers of actions: during its startup, or within a few steps.
const MAX_ACTIONS_BEFORE_CRASH: [usize; 2] = [8, 60];

/// The next faults to inject, if any.
pub(crate) fn next_faults(rng: &mut Rng, beat: Duration, voters: &[HostId]) -> Vec<(Time, Fault)> {
    let mut plan = Vec::new();
    if !rng.percent(PERCENT) {
        return plan;
    }
    let begins = rng.between((Duration::ZERO, beat * 4));
    for host in voters {
        let mut at = begins;
        for _ in 0..rng.below(3) {
            at += rng.between((Duration::ZERO, beat / 2));
            // The daemon returns at once, or at about the time when its worker's permit expires.
            let longest = rng.pick(&[beat / 10, beat, beat * 4]);
            let downtime = rng.between((beat / 100, longest));
            plan.extend(restart(rng, *host, downtime).into_iter().map(|(after, fault)| (at + after, fault)));
            at += downtime;
        }
        if rng.percent(20) {
            plan.extend([(begins, Fault::DiskFull(*host, true)), (at + beat * 4, Fault::DiskFull(*host, false))]);
        }
    }
    plan
}

/// Terminates a daemon in a random way. The next daemon runs after `downtime`, unless it crashes.
fn restart(rng: &mut Rng, host: HostId, downtime: Duration) -> Vec<(Time, Fault)> {
    let actions = rng.pick(&MAX_ACTIONS_BEFORE_CRASH);
    let crash = (Time::ZERO, Fault::CrashDaemon(host, rng.index(actions), downtime));
    let (kill, start) = ((Time::ZERO, Fault::KillDaemon(host)), (downtime, Fault::StartDaemon(host)));
    match rng.below(7) {
        0 => vec![(Time::ZERO, Fault::Leave(host, downtime))],
        1 => vec![crash],
        2 => vec![kill, crash, start],
        3 => vec![kill, (rng.between((Time::ZERO, downtime)), Fault::HangInStart(host)), start],
        4 => vec![(Time::ZERO, Fault::Freeze(host, FreezeTarget::Daemon)), (downtime, Fault::KillDaemon(host)), start],
        _ => vec![kill, start],
    }
}
