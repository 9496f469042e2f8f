//! Daemons that are replaced, as by an upgrade or a crash loop: several at once, again and again, some with full disks. Chosen apart from the other
//! faults of a storm, and in the midst of them. Decides what goes wrong and when; never whether that was borne well.

use std::time::Duration;

use crate::agenda::Time;
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::rng::Rng;

/// So many of a hundred steps of a storm bring one of these.
const PERCENT: u64 = 30;

/// What goes wrong next, if anything.
pub(crate) fn next(rng: &mut Rng, beat: Duration, voters: &[HostId]) -> Vec<(Time, Fault)> {
    let mut plan = Vec::new();
    if !rng.percent(PERCENT) {
        return plan;
    }
    let begins = rng.between((Duration::ZERO, beat * 4));
    for host in voters {
        let mut at = begins;
        for _ in 0..rng.below(3) {
            at += rng.between((Duration::ZERO, beat / 2));
            plan.push((at, Fault::KillDaemon(*host)));
            // Back at once, or at about the time when its worker gives up.
            let longest = rng.pick(&[beat / 10, beat, beat * 4]);
            at += rng.between((beat / 100, longest));
            plan.push((at, Fault::StartDaemon(*host)));
        }
        if rng.percent(20) {
            plan.extend([(begins, Fault::DiskFull(*host, true)), (at + beat * 4, Fault::DiskFull(*host, false))]);
        }
    }
    plan
}
