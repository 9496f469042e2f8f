//! Tests that a blackout of the whole network stops nothing if it is short, and moves nothing if it is long.

use std::time::Duration;

use hastmon_core::lease::timing::tolerated_blackout;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;
use crate::world::World;

const BEAT: Duration = Duration::from_secs(1);
const HOSTS: [HostId; 3] = [HostId(0), HostId(1), HostId(2)];
/// The holder, which comes second by its name.
const B: HostId = HOSTS[1];

fn cluster() -> Cluster {
    let nodes = [Node::new("a", Role::Secondary), Node::new("b", Role::Primary), Node::new("w", Role::Witness)];
    Cluster { kill_timeout: Some(BEAT / 3), timeout: BEAT * 5, ..Cluster::new(&nodes).with_lease() }
}

fn quiet_world(seed: u64) -> World {
    let mut world = cluster().build(seed, TraceLevel::Normal);
    world.until(BEAT * 9, "it runs on b", |world| world.runs_on(B));
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 30));
    world.run_for(delay);
    world
}

fn blackout(world: &mut World, span: Duration) {
    during_blackout(world, |world| world.run_for(span));
}

fn during_blackout(world: &mut World, act: impl FnOnce(&mut World)) {
    let paths = || HOSTS.into_iter().flat_map(|from| HOSTS.map(|to| (from, to))).filter(|(from, to)| from != to);
    paths().for_each(|(from, to)| world.apply(Fault::Cut(from, to)));
    act(world);
    paths().for_each(|(from, to)| world.apply(Fault::Heal(from, to)));
}

#[test]
fn blackout_as_long_as_check_promises_stops_nothing() {
    let tolerated = tolerated_blackout(&cluster().configs()[0].resources[0]);
    assert!(tolerated >= Duration::from_millis(1800));
    for seed in 0..100 {
        let mut world = quiet_world(seed);
        blackout(&mut world, tolerated);
        world.run_for(BEAT * 10);
        assert!(world.has_run_for(BEAT * 20), "seed {seed}");
    }
}

#[test]
fn last_holder_returns_at_once_after_a_long_blackout() {
    for (seed, ms) in (0..12).flat_map(|seed| [3000, 3300, 3600, 4200, 5500, 10_000, 30_000].map(|ms| (seed, ms))) {
        let mut world = quiet_world(seed);
        blackout(&mut world, Duration::from_millis(ms));
        world.run_for(BEAT);
        assert!(world.runs_on(B), "seed {seed}, {ms} ms");
    }
}

/// A late timer can end the standby's connections before any of its steps has seen them overdue.
#[test]
fn last_holder_returns_although_the_standby_has_missed_a_timer() {
    for (seed, tenths) in (0..8).flat_map(|seed| (5..35).step_by(3).map(move |tenths| (seed, tenths))) {
        let mut world = Cluster { timeout: BEAT * 2, ..cluster() }.build(seed, TraceLevel::Normal);
        world.until(BEAT * 9, "it runs on b", |world| world.runs_on(B));
        world.run_for(BEAT * 15);
        during_blackout(&mut world, |world| {
            world.run_for(BEAT * tenths / 10);
            world.apply(Fault::Pause(HOSTS[0]));
            world.run_for(BEAT * 2);
            world.apply(Fault::Resume(HOSTS[0]));
            world.run_for(BEAT * 3);
        });
        world.run_for(BEAT * 2);
        assert!(world.runs_on(B), "seed {seed}, after {tenths} tenths of a heartbeat");
    }
}

#[test]
fn standby_takes_over_soon_if_the_last_holder_has_died_in_the_blackout() {
    for seed in 0..12 {
        let mut world = quiet_world(seed);
        world.apply(Fault::PowerLoss(B));
        blackout(&mut world, BEAT * 10);
        world.until(BEAT * 5 / 2, "a has taken over", |world| world.runs_on(HOSTS[0]));
    }
}
