//! Daemons that are replaced, as by an upgrade or a crash loop: several at once, again and again, some with full disks. Chosen apart from the other
//! faults of a storm, and in the midst of them. Decides what goes wrong and when; never whether that was borne well.

use std::time::Duration;

use crate::agenda::Time;
use crate::kernel::faults::{Fault, Whom};
use crate::kernel::ids::HostId;
use crate::rng::Rng;

/// So many of a hundred steps of a storm bring one of these.
const PERCENT: u64 = 30;
/// A daemon crashes within so many actions: those of its start, or of a few turns.
const ACTIONS: [usize; 2] = [8, 60];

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
            // Back at once, or at about the time when the permit of its worker ends.
            let longest = rng.pick(&[beat / 10, beat, beat * 4]);
            let away = rng.between((beat / 100, longest));
            plan.extend(restart(rng, *host, away).into_iter().map(|(after, fault)| (at + after, fault)));
            at += away;
        }
        if rng.percent(20) {
            plan.extend([(begins, Fault::DiskFull(*host, true)), (at + beat * 4, Fault::DiskFull(*host, false))]);
        }
    }
    plan
}

/// One daemon ends in some way, and the next one is at work after this time, unless it crashes.
fn restart(rng: &mut Rng, host: HostId, away: Duration) -> Vec<(Time, Fault)> {
    let actions = rng.pick(&ACTIONS);
    let crash = (Time::ZERO, Fault::CrashDaemon(host, rng.index(actions), away));
    let (kill, start) = ((Time::ZERO, Fault::KillDaemon(host)), (away, Fault::StartDaemon(host)));
    match rng.below(7) {
        0 => vec![(Time::ZERO, Fault::Leave(host, away))],
        1 => vec![crash],
        2 => vec![kill, crash, start],
        3 => vec![kill, (rng.between((Time::ZERO, away)), Fault::HangInStart(host)), start],
        4 => vec![(Time::ZERO, Fault::Freeze(host, Whom::Daemon)), (away, Fault::KillDaemon(host)), start],
        _ => vec![kill, start],
    }
}
