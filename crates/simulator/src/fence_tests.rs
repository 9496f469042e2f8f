//! Tests of which node is fenced, and of what follows. Only a holder that has been silent to a quorum for a whole lease
//! may be fenced. Two-node clusters are tested in `fence_tests/pairs.rs`.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::trace::TraceLevel;
use crate::world::World;

mod ends;
mod pairs;
mod several;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const BEAT: Duration = Duration::from_secs(1);
const SEEDS: u64 = 6;
const FENCE: &str = " fence /bin/fence\n";
const REQUIRED: &str = " fence /bin/fence\n fence_required on\n";

/// A cluster of these nodes in which the resource runs on `a`.
fn running_on(nodes: &[Node], fence: &'static str, seed: u64) -> World {
    let mut cluster = Cluster::new(nodes).with_lease();
    cluster.fence = Some(fence);
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(BEAT * 6, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    world
}

const THREE: [Node; 3] =
    [Node::new("a", Role::Primary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)];

fn running(seed: u64) -> World {
    running_on(&THREE, FENCE, seed)
}

/// Each fencing so far, as (fencing host, target).
fn fenced(world: &World) -> Vec<(HostId, HostId)> {
    assert_eq!(world.kernel.exclusion.violations, []);
    world.kernel.fences.done.iter().map(|(_, by, whom)| (*by, *whom)).collect()
}

fn assert_no_overlap(world: &World) {
    assert_eq!(world.kernel.exclusion.overlaps, [], "it ran on two hosts at once");
}

fn set_fence(world: &mut World, host: HostId, fence: Behaviour, takes: Duration) {
    let profile = ScriptProfile { fence, fence_takes: (takes, takes), ..ScriptProfile::healthy() };
    world.apply(Fault::SetScriptProfile(host, Box::new(profile)));
}

/// The worker has stopped the resource, but cannot report that to other nodes.
#[test]
fn holder_is_fenced_if_its_daemon_stays_dead() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.apply(Fault::KillDaemon(A));
        world.run_for(BEAT * 20);
        assert_eq!((fenced(&world), world.runs_on(B)), (vec![(B, A)], true), "seed {seed}");
        assert_no_overlap(&world);
    }
}

#[test]
fn operator_commands_on_healthy_nodes_cause_no_fencing() {
    let commands: [&[Fault]; 7] = [
        &[Fault::SetRole(B, Role::Primary)],
        &[Fault::SetRole(A, Role::Secondary), Fault::SetRole(B, Role::Primary)],
        &[Fault::Switchover(A, Some(B))],
        &[Fault::StopDaemon(A)],
        &[Fault::KillDaemon(A), Fault::StartDaemon(A)],
        &[Fault::Leave(A, BEAT)],
        &[Fault::KillWorker(A)],
    ];
    for (commands, seed) in commands.iter().flat_map(|commands| (0..SEEDS).map(move |seed| (commands, seed))) {
        let mut world = running(seed);
        for command in *commands {
            world.apply(command.clone());
            let soon = world.kernel.rng.between((Duration::ZERO, BEAT));
            world.run_for(soon);
        }
        world.run_for(BEAT * 20);
        assert_eq!(fenced(&world), [], "{commands:?}, seed {seed}");
        assert_no_overlap(&world);
    }
}

#[test]
fn restarted_daemon_with_role_on_start_primary_fences_no_node() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        let down = world.kernel.rng.between((BEAT / 10, BEAT * 12));
        world.apply(Fault::StopDaemon(A));
        world.run_for(down);
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 20);
        assert_eq!(fenced(&world), [], "seed {seed}, down for {down:?}");
        assert_no_overlap(&world);
    }
}

#[test]
fn competing_standbys_do_not_fence_each_other() {
    let nodes = [THREE[0], THREE[1], THREE[2], Node::new("c", Role::Secondary), Node::new("v", Role::Witness)];
    for seed in 0..SEEDS {
        let mut world = running_on(&nodes, FENCE, seed);
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT * 20);
        let all = fenced(&world);
        assert!(!all.is_empty() && all.iter().all(|(_, whom)| *whom == A), "seed {seed}: {all:?}");
        assert_eq!(all.len(), 1, "once, by one of them");
        assert!(world.has_run_for(BEAT));
    }
}

#[test]
fn fencing_a_dead_primary_frees_its_votes_early() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::three().with_lease();
        // The votes stay bound for the lease plus the longer stop budget.
        cluster.stop_timeout = BEAT * 3;
        cluster.fence = Some(FENCE);
        let mut world = cluster.build(seed, TraceLevel::Normal);
        world.until(BEAT * 6, "it runs on a", |world| world.runs_on(A));
        world.run_for(BEAT * 12);
        world.apply(Fault::PowerLoss(A));
        let took = world.until(BEAT * 20, "it runs on b", |world| world.runs_on(B));
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
        assert!(
            took < Duration::from_millis(5_500),
            "seed {seed}: its votes would be free after 6 s, it took {took:?}"
        );
    }
}

#[test]
fn frozen_host_is_fenced_before_it_wakes() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.apply(Fault::Pause(A));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
        world.run_for(BEAT * 2);
        world.apply(Fault::Resume(A));
        world.run_for(BEAT * 5);
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
        assert_no_overlap(&world);
    }
}

#[test]
fn running_fence_script_continues_after_takeover() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        set_fence(&mut world, B, Behaviour::Works, BEAT * 20);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 6, "it runs on b, with the votes that are free", |world| world.runs_on(B));
        assert_eq!(fenced(&world), []);
        world.run_for(BEAT * 40);
        assert_eq!(fenced(&world), [(B, A)], "once, seed {seed}");
    }
}

#[test]
fn failing_fence_script_is_retried_with_backoff_until_node_returns() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        set_fence(&mut world, B, Behaviour::Fails(1), BEAT / 10);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 6, "it runs on b", |world| world.runs_on(B));
        let calls = |world: &World| world.kernel.trace.show().matches("fencing a").count();
        world.run_for(BEAT * 100);
        let before = calls(&world);
        assert!((4..=7).contains(&before), "{before} calls in 100 s");
        world.apply(Fault::Boot(A));
        world.run_for(BEAT * 200);
        assert!(calls(&world) <= before + 1, "it is back");
        set_fence(&mut world, B, Behaviour::Works, BEAT / 10);
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), []);
    }
}

#[test]
fn fence_required_blocks_start_until_fencing_succeeds() {
    for seed in 0..SEEDS {
        let mut world = running_on(&THREE, REQUIRED, seed);
        set_fence(&mut world, B, Behaviour::Fails(1), BEAT / 10);
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT * 60);
        assert!(!world.runs_on(B), "a may still run it");
        set_fence(&mut world, B, Behaviour::Works, BEAT);
        world.until(BEAT * 70, "it runs on b", |world| world.runs_on(B));
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
    }
}

#[test]
fn fence_required_needs_no_fencing_after_clean_shutdown_or_return() {
    for seed in 0..SEEDS {
        let mut world = running_on(&THREE, REQUIRED, seed);
        set_fence(&mut world, B, Behaviour::Fails(1), BEAT / 10);
        world.apply(Fault::StopDaemon(A));
        world.until(BEAT * 3, "it runs on b", |world| world.runs_on(B));
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 10);
        let (there, other) = if world.runs_on(B) { (B, A) } else { (A, B) };
        set_fence(&mut world, other, Behaviour::Fails(1), BEAT / 10);
        world.apply(Fault::PowerLoss(there));
        world.run_for(BEAT * 10);
        assert!(world.kernel.exclusion.running().is_empty());
        world.apply(Fault::Boot(there));
        world.until(BEAT * 30, "it runs again", |world| !world.kernel.exclusion.running().is_empty());
        assert_eq!(fenced(&world), [], "seed {seed}");
    }
}

#[test]
fn total_network_outage_causes_no_fencing() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        let paths = [(A, B), (A, W), (B, W)];
        paths.iter().for_each(|(one, other)| world.separate(*one, *other));
        let lasts = world.kernel.rng.between((BEAT * 5, BEAT * 30));
        world.run_for(lasts);
        for (one, other) in paths {
            world.apply(Fault::Heal(one, other));
            world.apply(Fault::Heal(other, one));
        }
        world.until(BEAT * 15, "it runs again", |world| !world.kernel.exclusion.running().is_empty());
        world.run_for(BEAT * 10);
        assert_eq!(fenced(&world), [], "seed {seed}, {lasts:?}");
        assert_no_overlap(&world);
    }
}
