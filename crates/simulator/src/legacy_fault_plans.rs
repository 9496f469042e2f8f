//! Random fault plans for clusters that use protocol 0.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::event_queue::Time;
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::rng::Rng;

/// Selects which faults a random plan may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PlanKind {
    /// Slow hooks, a resource that dies, and operator commands.
    Mild,
    /// Also crashes of processes and hosts. The network works, nothing freezes, and `stop` succeeds.
    Crashes,
    /// All faults.
    All,
}

/// The nodes that may run the resource, and the witnesses.
#[derive(Clone, Debug)]
pub(crate) struct HostRoles {
    pub(crate) runners: Vec<HostId>,
    pub(crate) witnesses: Vec<HostId>,
}

impl HostRoles {
    fn others(&self, host: HostId) -> Vec<HostId> {
        self.runners.iter().chain(&self.witnesses).copied().filter(|other| *other != host).collect()
    }
}

/// The range of extra network delays and timer lateness. The maximum exceeds all heartbeat-related limits.
const DELAYS: (Duration, Duration) = ms(10, 3_000);

/// Returns random faults with their times. They are over at `until`, except for those that
/// [`World::recover`](crate::world::World::recover) repairs.
pub(crate) fn plan(rng: &mut Rng, kind: PlanKind, hosts: &HostRoles, until: Time) -> Vec<(Time, Fault)> {
    let mut plan = Vec::new();
    let mut now = Duration::from_secs(10);
    while now < until {
        let fault = match kind {
            PlanKind::Mild => rng.below(4),
            PlanKind::Crashes => rng.below(8),
            PlanKind::All => rng.below(15),
        };
        let host = rng.pick(&hosts.runners);
        let any = if rng.percent(20) { rng.pick(&hosts.witnesses) } else { host };
        let lasts = rng.between((Duration::from_millis(50), Duration::from_secs(12)));
        match fault {
            0 => plan.push((now, Fault::ResourceDies(host))),
            1 => plan.push((now, Fault::SetRole(host, rng.pick(&[Role::Primary, Role::Secondary, Role::Init])))),
            2 => {
                plan.push((now, Fault::SetScriptProfile(host, Box::new(random_profile(rng, kind)))));
                plan.push((now + lasts, Fault::SetScriptProfile(host, Box::new(ScriptProfile::healthy()))));
            }
            3 => plan.push((now, Fault::Reload(host))),
            4 => plan.extend([(now, Fault::PowerLoss(any)), (now + lasts, Fault::Boot(any))]),
            5 => plan.extend([(now, Fault::KillDaemon(any)), (now + lasts, Fault::StartDaemon(any))]),
            6 => plan.push((now, Fault::KillWorker(any))),
            7 => plan.extend([(now, Fault::StopDaemon(any)), (now + lasts, Fault::StartDaemon(any))]),
            8 => {
                let target = rng.pick(&[FreezeTarget::Daemon, FreezeTarget::Workers, FreezeTarget::All]);
                plan.extend([(now, Fault::Freeze(any, target)), (now + lasts, Fault::Thaw(any))]);
            }
            9 => plan.extend([(now, Fault::Pause(any)), (now + lasts, Fault::Resume(any))]),
            10 => plan.extend([(now, Fault::NoProcesses(any, true)), (now + lasts, Fault::NoProcesses(any, false))]),
            11 => plan.extend(slow(rng, hosts, any, now, lasts)),
            12 => plan
                .extend([(now, Fault::Lag(any, rng.between(DELAYS))), (now + lasts, Fault::Lag(any, Duration::ZERO))]),
            _ => plan.extend(cuts(rng, hosts, any, now, lasts)),
        }
        now += rng.between((Duration::from_millis(1), Duration::from_secs(15)));
    }
    plan
}

/// Cuts one host off from one other host or from all, in one direction or both.
fn cuts(rng: &mut Rng, hosts: &HostRoles, host: HostId, now: Time, lasts: Duration) -> Vec<(Time, Fault)> {
    let all = hosts.others(host);
    let others = if rng.percent(50) { vec![rng.pick(&all)] } else { all };
    let (out, back) = rng.pick(&[(true, true), (true, true), (true, false), (false, true)]);
    let mut plan = Vec::new();
    for other in others {
        for (wanted, from, to) in [(out, host, other), (back, other, host)] {
            if wanted {
                plan.extend([(now, Fault::Cut(from, to)), (now + lasts, Fault::Heal(from, to))]);
            }
        }
    }
    plan
}

/// Delays the messages from one host to one other host or to all.
fn slow(rng: &mut Rng, hosts: &HostRoles, host: HostId, now: Time, lasts: Duration) -> Vec<(Time, Fault)> {
    let all = hosts.others(host);
    let others = if rng.percent(50) { vec![rng.pick(&all)] } else { all };
    let extra = rng.between(DELAYS);
    let spans =
        |other| [(now, Fault::Slow(host, other, extra)), (now + lasts, Fault::Slow(host, other, Duration::ZERO))];
    others.into_iter().flat_map(spans).collect()
}

const fn ms(least: u64, most: u64) -> (Duration, Duration) {
    (Duration::from_millis(least), Duration::from_millis(most))
}

/// The range of durations for a slow `stop`. Except with all faults enabled, it stays within what protocol 0 tolerates:
/// a secondary takes over more than three heartbeats after the primary fell silent, and replacing a killed worker takes
/// one. A secondary waits longer for a primary that reports that it is stopping.
const fn stop_takes(kind: PlanKind) -> (Duration, Duration) {
    match kind {
        PlanKind::Mild => ms(100, 4_800),
        PlanKind::Crashes => ms(100, 1_700),
        PlanKind::All => ms(500, 9_000),
    }
}

fn random_profile(rng: &mut Rng, kind: PlanKind) -> ScriptProfile {
    let mut profile = ScriptProfile::healthy();
    match rng.below(6) {
        0 => profile.start_takes = ms(500, 9_000),
        1 => profile.stop_takes = stop_takes(kind),
        2 => profile.status_takes = ms(200, 3_000),
        3 => profile.notification_takes = ms(200, 5_000),
        4 => profile.start = rng.pick(&[Behaviour::Fails(1), Behaviour::Hangs, Behaviour::IgnoresTerm]),
        _ if kind == PlanKind::All => {
            profile.stop = rng.pick(&[Behaviour::Works, Behaviour::Fails(1), Behaviour::Hangs, Behaviour::Unkillable]);
            profile.status =
                rng.pick(&[Behaviour::Works, Behaviour::Fails(3), Behaviour::Hangs, Behaviour::Unkillable]);
        }
        _ => profile.notifications = rng.pick(&[Behaviour::Fails(1), Behaviour::Hangs, Behaviour::IgnoresTerm]),
    }
    profile
}
