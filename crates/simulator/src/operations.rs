//! Random `stop`, `start`, `restart`, `drain`, `undrain` and `apply` commands among the faults of a run. This module
//! checks that once a stop or a drain has succeeded, the resource does not run there until an operator asks for the
//! opposite. `world/trials.rs` checks the result of `apply`.

use std::time::Duration;

use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;

use crate::ctl::apply::{Method, apply};
use crate::ctl::drain::{drain, undrain};
use crate::event_queue::Time;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::variant::Variant;
use crate::rng::Rng;
use crate::slow_starts::is_known_late;
use crate::world::World;
use crate::world::tasks::Owner;

/// Percentage of the drains and applies that the operator interrupts, and the longest time until then.
const INTERRUPT_PERCENT: u64 = 20;
const MAX_INTERRUPT_TIME: Duration = Duration::from_secs(6);
/// Percentage of the applies that use `--at-once`.
const AT_ONCE_PERCENT: u64 = 15;
/// The longest time between two applies, in heartbeats.
const MAX_APPLY_GAP_BEATS: u32 = 40;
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

/// A hastmonctl that begins at this time, and may be interrupted.
fn command_at(rng: &mut Rng, at: Time) -> Owner {
    Owner::Command(at, rng.percent(INTERRUPT_PERCENT).then(|| at + rng.between((Duration::ZERO, MAX_INTERRUPT_TIME))))
}

/// Schedules one `apply` on a random host.
pub(crate) fn schedule_apply(world: &mut World, rng: &mut Rng, hosts: &[HostId], at: Time) {
    let files = rng.pick(&[Variant::First, Variant::Second]);
    let method = if rng.percent(AT_ONCE_PERCENT) { Method::AtOnce } else { Method::Trial };
    world.spawn_task(rng.pick(hosts), command_at(rng, at), async move |task| _ = apply(&task, files, method).await);
}

/// Schedules applies up to `until`.
pub(crate) fn schedule_applies(world: &mut World, seed: u64, beat: Duration, hosts: &[HostId], until: Time) {
    let (mut rng, mut at) = (Rng::new(seed ^ 0x0a99_11e5), world.now());
    while at < until {
        schedule_apply(world, &mut rng, hosts, at);
        at += rng.between((Duration::ZERO, beat * MAX_APPLY_GAP_BEATS));
    }
}

/// Schedules the other commands on random hosts up to `until`.
pub(crate) fn schedule(world: &mut World, seed: u64, beat: Duration, hosts: &[HostId], until: Time) {
    let (mut rng, mut at) = (Rng::new(seed ^ 0x0be2_a7e5), world.now());
    while at < until {
        let (on, target) = (rng.pick(hosts), rng.pick(hosts));
        let ends = at + rng.between((Duration::ZERO, beat * MAX_RESTRICTED_BEATS));
        if rng.percent(20) {
            hosts.iter().for_each(|host| world.at(at, Fault::Operate(*host, Operation::Restart)));
        } else if rng.percent(35) {
            world.at(at, Fault::Operate(on, Operation::Restrict(Scope::Everywhere)));
            world.at(ends, Fault::Operate(rng.pick(hosts), Operation::Lift(Scope::Everywhere)));
        } else {
            world.spawn_task(on, command_at(&mut rng, at), async move |task| _ = drain(&task, target).await);
            let owner = command_at(&mut rng, ends);
            world.spawn_task(rng.pick(hosts), owner, async move |task| _ = undrain(&task, target).await);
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
        world.count("verified stops and drains");
        for host in (0..world.kernel.hosts.len()).map(HostId) {
            // The drain of a node ends when that node leaves the configuration.
            let is_drained = *scope == scope_of(world, host) && !world.kernel.host(host).was_unlisted;
            let is_barred = *scope == Scope::Everywhere || is_drained;
            let changes = || world.kernel.exclusion.changes.iter().filter(|(_, on, _)| is_barred && *on == host);
            let still_runs = changes().rfind(|(at, ..)| *at <= from).filter(|(.., runs)| *runs);
            let still_runs = still_runs.filter(|_| !is_known_late(world, (host, ResourceId::FIRST), from));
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
    use crate::cluster::Cluster;
    use crate::ctl;
    use crate::extras::Extra;
    use crate::kernel::faults::FaultMode;
    use crate::lease_runs::count_in_runs;
    use crate::trace::TraceLevel;

    const A: HostId = HostId(0);
    const B: HostId = HostId(1);
    const W: HostId = HostId(2);
    const ALL: [HostId; 3] = [A, B, W];
    const LONG: Duration = Duration::from_secs(30);

    fn running() -> World {
        let mut world = Cluster { key: true, ..Cluster::three().with_lease() }.build(0, TraceLevel::Normal);
        world.run_for(LONG);
        assert!(world.runs_on(A));
        world
    }

    /// Starts an `apply` on the witness, and runs until all nodes use the new files.
    fn applying() -> World {
        let mut world = running();
        let command = async |task| _ = apply(&task, Variant::Second, Method::Trial).await;
        world.spawn_task(W, Owner::Command(world.now(), None), command);
        world.until(LONG, "all have reloaded", |world| {
            ALL.iter().all(|host| world.variant_on(*host) == Variant::Second)
        });
        world
    }

    #[test]
    fn stops_and_drains_hold_among_random_faults() {
        let verified = count_in_runs(100, FaultMode::Covered, &[Extra::Operations], "verified stops and drains");
        assert!(verified > 50, "{verified}");
    }

    #[test]
    fn stop_waits_for_a_primary_that_gets_the_role_init_while_it_stops() {
        use crate::kernel::scripts::ScriptProfile;
        let (mut world, slow) = (running(), Duration::from_millis(700));
        let profile = ScriptProfile { stop_takes: (slow, slow), ..ScriptProfile::healthy() };
        world.apply(Fault::SetScriptProfile(A, Box::new(profile)));
        world.apply(Fault::Operate(B, Operation::Restrict(Scope::Everywhere)));
        world.at(world.now() + slow / 10, Fault::SetRole(A, hastmon_core::types::Role::Init));
        world.run_for(LONG);
        verify(&mut world);
        assert_eq!((world.faults["verified stops and drains"], world.kernel.violations()), (1, Vec::new()));
    }

    #[test]
    fn drain_waits_for_a_cut_off_primary_whose_voters_have_damaged_records() {
        let mut world = running();
        world.isolate(A);
        for host in [B, W] {
            [Fault::PowerLoss(host), Fault::DiskDamaged(host), Fault::Boot(host)]
                .into_iter()
                .for_each(|it| world.apply(it));
        }
        world.run_for(Duration::from_millis(100));
        world.apply(Fault::Operate(B, Operation::Restrict(scope_of(&world, A))));
        world.run_for(LONG);
        verify(&mut world);
        assert_eq!((world.faults["verified stops and drains"], world.kernel.violations()), (1, Vec::new()));
    }

    #[test]
    fn resource_on_a_drained_node_is_detected() {
        for is_known in [true, false] {
            let mut world = running();
            ctl::run(&mut world, W, async |task| drain(task, A).await).unwrap();
            assert!(world.runs_on(B));
            world.run_for(LONG);
            ctl::run(&mut world, W, async |task| undrain(task, A).await).unwrap();
            world.kernel.commands.retain(|command| is_known || matches!(command.operation, Operation::Restrict(_)));
            world.run_for(LONG);
            world.apply(Fault::Switchover(B, Some(A)));
            world.run_for(LONG);
            assert!(world.runs_on(A));
            verify(&mut world);
            assert_eq!(world.kernel.violations().is_empty(), is_known);
        }
    }

    #[test]
    fn all_nodes_undo_a_change_whose_command_loses_its_host() {
        let mut world = applying();
        world.apply(Fault::PowerLoss(W));
        world.run_for(LONG);
        world.apply(Fault::Boot(W));
        ctl::await_end(&mut world, &ALL);
        world.run_for(LONG);
        assert_eq!(ALL.map(|host| world.variant_on(host)), [Variant::First; 3]);
        assert_eq!((world.faults["trials that a node undid"], world.kernel.violations()), (3, Vec::new()));
    }

    #[test]
    fn node_that_does_not_use_a_confirmed_change_is_detected() {
        let mut world = applying();
        Variant::First.write_to(&mut world.kernel.host_mut(B).config);
        world.apply(Fault::Hangup(B));
        world.run_for(LONG);
        let violations = world.kernel.violations().concat();
        assert!(violations.contains("HostId(1) does not use Second"), "{violations}");
        assert!(violations.contains("has kept a change that HostId(1) has undone"), "{violations}");
    }

    #[test]
    fn trial_that_does_not_end_is_detected() {
        let mut world = applying();
        world.apply(Fault::PowerLoss(W));
        world.apply(Fault::Freeze(B, crate::kernel::faults::FreezeTarget::Daemon));
        ctl::await_end(&mut world, &ALL);
        assert!(world.kernel.violations().concat().contains("the trial on HostId(1) does not end"));
    }
}
