//! Random `stop`, `start`, `restart`, `drain` and `undrain` commands among the faults of a run, and their guarantee:
//! once a stop or a drain has succeeded, the resource does not run there until an operator asks for the opposite.

use std::time::Duration;

use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;

use crate::event_queue::Time;
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::rng::Rng;
use crate::world::World;

/// The seeds with this bit have these commands, so the seed alone replays a run.
pub(crate) const SEED_BIT: u64 = 1 << 48;
/// The longest time between two commands, in heartbeats.
const MAX_GAP_BEATS: u32 = 14;
/// The longest time for which a restriction is meant to last, in heartbeats.
const MAX_RESTRICTED_BEATS: u32 = 40;
/// After the faults, each node is asked this often to lift the restrictions, because it may lack a quorum at first.
const LIFT_ROUNDS: u32 = 15;
const LIFT_INTERVAL_BEATS: u32 = 4;
/// A quorum that loses its records may forget a restriction, and `--force` overrides it.
const VOIDING_FAULTS: [&str; 3] = ["lost records", "restored old records", "forced primaries"];

fn scope_of(world: &World, host: HostId) -> Scope {
    Scope::Node(world.kernel.host(host).name.clone())
}

/// Schedules commands on random hosts up to `until`.
pub(crate) fn schedule(world: &mut World, seed: u64, beat: Duration, hosts: &[HostId], until: Time) {
    let (mut rng, mut at) = (Rng::new(seed ^ 0x0be2_a7e5), world.now());
    while at < until {
        let (on, target) = (rng.pick(hosts), rng.pick(hosts));
        if rng.percent(20) {
            hosts.iter().for_each(|host| world.at(at, Fault::Operate(*host, Operation::Restart)));
        } else {
            let scope = if rng.percent(35) { Scope::Everywhere } else { scope_of(world, target) };
            if scope != Scope::Everywhere {
                // As in hastmonctl, a drain begins with a switchover.
                world.at(at, Fault::Switchover(target, None));
            }
            at += rng.between((Duration::ZERO, beat * 2));
            world.at(at, Fault::Operate(on, Operation::Restrict(scope.clone())));
            let lasts = rng.between((Duration::ZERO, beat * MAX_RESTRICTED_BEATS));
            world.at(at + lasts, Fault::Operate(rng.pick(hosts), Operation::Lift(scope)));
        }
        at += rng.between((Duration::ZERO, beat * MAX_GAP_BEATS));
    }
}

/// Lifts every restriction that a daemon knows of.
pub(crate) fn lift_all(world: &mut World, beat: Duration) {
    for _ in 0..LIFT_ROUNDS {
        for host in (0..world.kernel.hosts.len()).map(HostId) {
            let resources = world.daemon(host).into_iter().flat_map(|daemon| daemon.core.resources());
            let known = resources.flat_map(|of| of.restrictions().iter()).filter(|(_, value)| !value.is_lifted);
            for scope in known.map(|(scope, _)| scope.clone()).collect::<Vec<_>>() {
                world.apply(Fault::Operate(host, Operation::Lift(scope)));
            }
        }
        world.run_for(beat * LIFT_INTERVAL_BEATS);
    }
}

/// Records each violation of the guarantee, and counts the commands that it was checked for.
pub(crate) fn verify(world: &mut World) {
    if VOIDING_FAULTS.iter().any(|name| world.faults.contains_key(name)) {
        return;
    }
    let commands = std::mem::take(&mut world.kernel.commands);
    for (index, command) in commands.iter().enumerate() {
        let (Operation::Restrict(scope), Some((from, true))) = (&command.operation, command.reply) else { continue };
        let lift = Operation::Lift(scope.clone());
        let lifted = commands[index..].iter().find(|later| later.operation == lift && !later.was_refused());
        let until = lifted.map_or(world.now(), |lift| lift.at);
        if until <= from {
            continue;
        }
        *world.faults.entry("verified stops and drains").or_default() += 1;
        for host in (0..world.kernel.hosts.len()).map(HostId) {
            let is_barred = *scope == Scope::Everywhere || *scope == scope_of(world, host);
            let changes = || world.kernel.exclusion.changes.iter().filter(|(_, on, _)| is_barred && *on == host);
            let still_runs = changes().rfind(|(at, ..)| *at <= from).filter(|(.., runs)| *runs);
            let starts = changes().find(|(at, _, runs)| *runs && (from..until).contains(at));
            if let Some(at) = still_runs.or(starts).map(|(at, ..)| from.max(*at)) {
                let what = format!("it runs on {host:?} although `{}` succeeded at {from:?}", command.operation);
                world.kernel.exclusion.add_violation(at, what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::faults::FaultMode;
    use crate::lease_runs::run_one;
    use crate::trace::TraceLevel;

    #[test]
    fn stops_and_drains_hold_among_random_faults() {
        let mut verified = 0;
        for seed in (0..100).map(|number| number | SEED_BIT) {
            let (_, outcome) = run_one(seed, FaultMode::Covered, None, TraceLevel::Off);
            assert!(outcome.violations.is_empty(), "seed {seed}: {:?}", outcome.violations);
            verified += outcome.faults.get("verified stops and drains").unwrap_or(&0);
        }
        assert!(verified > 50, "{verified}");
    }
}
