//! Tests of `check` and `require` together with fencing, several standbys, daemon restarts and pauses.

use std::time::Duration;

use hastmon_core::health::ProbeKind::{self, Check, Require};
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::probes::TargetBehaviour::{self, Fails, Flaps, Silent, Untestable, Works};
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const C: HostId = HostId(2);
const BEAT: Duration = Duration::from_secs(1);
const SEEDS: u64 = 6;
const PROBES: &str = " check http://127.0.0.1/health\n require link eth1\n start_timeout 10\n kill_timeout 1\n";

/// A cluster with `node` lines in which the resource runs on `a`. Two hosts get a fence script.
fn running(hosts: usize, more: &str, seed: u64) -> World {
    let nodes = ["a", "b", "c"].map(|name| Node::new(name, Role::Secondary));
    let cluster = Cluster {
        uses_node_lines: true,
        fence: (hosts == 2).then_some(" fence /bin/fence\n"),
        probes: format!("{PROBES}{more}"),
        ..Cluster::new(&nodes[..hosts]).with_lease()
    };
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(BEAT * 20, "it runs on a", |world| world.runs_on(A) && world.passes_probes());
    let delay = world.kernel.rng.between((BEAT * 15, BEAT * 18));
    world.run_for(delay);
    world
}

fn set(world: &mut World, hosts: &[HostId], kind: ProbeKind, behaviour: TargetBehaviour) {
    hosts.iter().for_each(|host| world.apply(Fault::SetTarget(*host, kind, behaviour)));
}

fn moves(world: &World) -> usize {
    world.moves_since(ResourceId::FIRST, Duration::ZERO)
}

fn assert_safe(world: &World) {
    assert_eq!(world.kernel.violations(), [""; 0]);
    assert_eq!(world.kernel.fences.done, [], "a failed probe is no reason to fence");
}

fn assert_undisturbed(world: &World) {
    assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
    assert_safe(world);
}

#[test]
fn failed_probe_moves_the_resource_without_fencing() {
    for (seed, hosts) in (0..SEEDS).zip([2, 3].into_iter().cycle()) {
        for (kind, behaviour) in [(Check, Fails), (Check, Silent), (Require, Fails)] {
            let mut world = running(hosts, "", seed);
            set(&mut world, &[A], kind, behaviour);
            world.until(BEAT * 7 / 2, "it runs on b", |world| world.runs_on(B));
            world.run_for(BEAT * 60);
            assert!(world.passes_probes() && world.has_run_for(BEAT * 60));
            assert_safe(&world);
        }
    }
}

#[test]
fn hung_service_is_killed_and_runs_elsewhere() {
    for (seed, hosts) in (0..SEEDS).zip([2, 3].into_iter().cycle()) {
        let mut world = running(hosts, "", seed);
        world.apply(Fault::ServiceHangs(A));
        world.until(BEAT * 4, "it runs on b", |world| world.runs_on(B));
        assert!(world.kernel.trace.lines().iter().any(|line| line.contains(": kill (")), "`stop` does not end");
        assert_safe(&world);
    }
}

#[test]
fn survivor_of_two_restarts_a_hung_service_in_place() {
    for seed in 0..SEEDS {
        let mut world = running(2, "", seed);
        world.apply(Fault::PowerLoss(B));
        world.run_for(BEAT * 30);
        world.apply(Fault::ServiceHangs(A));
        world.until(BEAT * 8, "it works again", World::passes_probes);
        assert_eq!((world.kernel.exclusion.changes.len(), world.kernel.violations()), (3, Vec::new()));
    }
}

#[test]
fn resource_skips_a_standby_that_fails_a_requirement() {
    for seed in 0..SEEDS {
        let mut world = running(3, "", seed);
        set(&mut world, &[B], Require, Fails);
        set(&mut world, &[A], Check, Fails);
        world.until(BEAT * 4, "it runs on c", |world| world.runs_on(C));
        assert_eq!(moves(&world), 1);
        assert_safe(&world);
    }
}

#[test]
fn shared_cause_gives_each_node_one_try() {
    for (seed, hosts) in (0..).zip([2, 3]) {
        for policy in ["", " on_check_failure restart\n", " failback on\n"] {
            let (mut world, all) = (running(hosts, policy, seed), &[A, B, C][..hosts]);
            set(&mut world, all, Check, Fails);
            world.run_for(BEAT * 9 * 60);
            assert_eq!(moves(&world), hosts - 1, "seed {seed}: {policy}");
            assert!(!world.kernel.trace.lines().iter().any(|line| line.contains("passes again")));
            // Later tries become rarer: after 20, 40, 80 and then every 120 minutes.
            world.run_for(BEAT * 4 * 3600);
            assert!(moves(&world) <= hosts * 5, "seed {seed}: {policy}: {} moves", moves(&world));
            set(&mut world, all, Check, Works);
            world.until(BEAT * 4, "it works again", World::passes_probes);
            assert_safe(&world);
        }
    }
}

#[test]
fn requirement_that_fails_everywhere_moves_nothing_once_all_nodes_know() {
    for seed in 0..SEEDS {
        let mut world = running(3, "", seed);
        set(&mut world, &[B, C], Require, Fails);
        world.run_for(BEAT);
        set(&mut world, &[A], Require, Fails);
        world.run_for(BEAT * 100);
        assert_undisturbed(&world);
    }
}

#[test]
fn check_that_flaps_everywhere_gives_each_node_at_most_one_try() {
    for seed in 0..SEEDS {
        let mut world = running(3, "", seed);
        set(&mut world, &[A, B, C], Check, Flaps(40));
        world.run_for(BEAT * 9 * 60);
        assert_eq!(moves(&world), 2, "seed {seed}");
        assert_safe(&world);
    }
}

#[test]
fn skipped_attempts_and_a_frozen_daemon_are_no_failure() {
    for seed in 0..SEEDS {
        let mut world = running(3, "", seed);
        world.apply(Fault::Freeze(A, FreezeTarget::Daemon));
        world.run_for(BEAT);
        world.apply(Fault::Thaw(A));
        [Check, Require].into_iter().for_each(|kind| set(&mut world, &[A], kind, Untestable));
        world.run_for(BEAT * 100);
        assert_undisturbed(&world);
    }
}

#[test]
fn daemon_restart_moves_nothing_and_the_new_daemon_checks_again() {
    for (seed, hosts) in (0..SEEDS).zip([2, 3].into_iter().cycle()) {
        let mut world = running(hosts, "", seed);
        for host in [A, B] {
            world.apply(Fault::Leave(host, BEAT / 2));
            world.run_for(BEAT * 15);
            world.apply(Fault::KillDaemon(host));
            world.at(world.now() + BEAT / 10, Fault::StartDaemon(host));
            world.run_for(BEAT * 15);
        }
        assert_undisturbed(&world);
        world.apply(Fault::ServiceHangs(A));
        world.apply(Fault::Leave(A, BEAT / 2));
        world.until(BEAT * 15, "it runs on b", |world| world.runs_on(B));
        assert_safe(&world);
    }
}

#[test]
fn pause_suspends_all_reactions_until_it_ends() {
    for (seed, hosts) in (0..SEEDS).zip([2, 3].into_iter().cycle()) {
        for kind in [Check, Require] {
            let mut world = running(hosts, "", seed);
            world.apply(Fault::PauseResource(B, None));
            world.run_for(BEAT * 3);
            set(&mut world, &[A], kind, Fails);
            world.run_for(BEAT * 30);
            world.apply(Fault::Leave(A, BEAT / 2));
            world.run_for(BEAT * 30);
            assert_undisturbed(&world);
            world.apply(Fault::ResumeResource(B));
            // The first standby that reports that it is ready gets the resource.
            world.until(BEAT * 3, "it runs on a standby", |world| moves(world) == 1);
            assert_eq!(world.kernel.exclusion.changes.len(), 3, "it was not restarted on a first");
            assert_safe(&world);
        }
    }
}
