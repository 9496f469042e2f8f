//! Tests of failover that depends on no single node. They also check that a holder never yields its lease to a node
//! that cannot win it.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::Behaviour;
use crate::trace::TraceLevel;
use crate::world::World;

const BEAT: Duration = Duration::from_secs(1);
const A: HostId = HostId(0);
const B: HostId = HostId(1);
const C: HostId = HostId(2);
/// The lease plus the stop budget, 1 % for clock drift, and the time for the scripts.
const TAKEOVER: Duration = Duration::from_millis(4_300);

fn node(name: &'static str, role: Role, priority: i32) -> Node {
    Node { priority, ..Node::new(name, role) }
}

fn cluster(roles: &[Role]) -> Cluster {
    let nodes: Vec<Node> = ["a", "b", "c", "d", "e"]
        .into_iter()
        .zip(1..)
        .zip(roles)
        .map(|((name, priority), role)| node(name, *role, priority))
        .collect();
    Cluster::new(&nodes).with_lease()
}

fn assert_no_overlap(world: &World) {
    assert_eq!(world.kernel.exclusion.overlaps, [], "it ran on two hosts at once");
    assert_eq!(world.kernel.exclusion.violations, []);
}

/// Runs for `span` and returns the fraction of that time in which the resource ran.
fn uptime(world: &mut World, span: Duration) -> f64 {
    let (mut up, mut total) = (0_u32, 0_u32);
    let end = world.now() + span;
    while world.now() < end {
        world.run_for(BEAT / 10);
        total += 1;
        up += u32::from(!world.kernel.exclusion.running().is_empty());
    }
    f64::from(up) / f64::from(total)
}

const STACK: &str = "compose /srv/shop";

/// A cluster whose resource has this line beside its script.
fn with_part(line: &str, third: Role) -> Cluster {
    Cluster { probes: format!("\n{line}\n"), ..cluster(&[Role::Primary, Role::Secondary, third]) }
}

#[test]
fn resource_that_keeps_crashing_returns_to_a_node_whose_fault_has_passed() {
    for (line, stay_s) in [("", 60..=80), ("unit site", 120..=140), (STACK, 660..=680)] {
        let mut world = with_part(line, Role::Witness).build(0, TraceLevel::Normal);
        let mut on_b_s = 0;
        for _ in 0..80 {
            world.run_for(BEAT * 10);
            on_b_s += 10 * u32::from(world.runs_on(B));
            let faulty = if on_b_s > 0 { B } else { A };
            if world.runs_on(faulty) {
                world.apply(Fault::ResourceDies(faulty));
            }
        }
        assert!(stay_s.contains(&on_b_s) && world.runs_on(A), "{line}: {on_b_s}");
        assert_no_overlap(&world);
    }
}

#[test]
fn crashes_on_all_nodes_move_the_resource_once_and_later_ones_again() {
    for (seed, third) in (0..).zip([Role::Witness, Role::Secondary]) {
        let mut world = with_part(STACK, third).build(seed, TraceLevel::Normal);
        let mut holders = Vec::new();
        for expected_moves in [1, 2] {
            world.run_for(BEAT * 200);
            for _ in 0..60 {
                if let Some(holder) = [A, B, C].into_iter().find(|host| world.runs_on(*host)) {
                    holders.push(holder);
                    world.apply(Fault::ResourceDies(holder));
                }
                world.run_for(BEAT * 10);
            }
            holders.dedup();
            assert_eq!(holders.len() - 1, expected_moves, "{holders:?}");
        }
        assert_no_overlap(&world);
    }
}

/// The standby could not take over from a lost primary, but this primary is alive and votes.
#[test]
fn failing_resource_moves_to_a_standby_that_needs_the_primarys_vote() {
    let roles = [Role::Primary, Role::Secondary, Role::Witness];
    let (manual, required) = (Some(" auto_takeover off\n"), Some(" fence /off\n fence_required on\n"));
    for (seed, (hosts, more)) in (0..).zip([(2, None), (3, None), (3, required), (2, manual)]) {
        let is_manual = more == manual;
        let mut world = Cluster { fence: more, ..cluster(&roles[..hosts]) }.build(seed, TraceLevel::Normal);
        world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
        (hosts == 3).then(|| world.apply(Fault::PowerLoss(C)));
        world.run_for(BEAT * 20);
        world.kernel.host_mut(A).script_profile.start = Behaviour::Fails(1);
        world.apply(Fault::ResourceDies(A));
        world.run_for(BEAT * 20);
        assert_eq!((world.runs_on(B), world.role(A) == Some(Role::Primary)), (!is_manual, is_manual), "seed {seed}");
        assert_no_overlap(&world);
    }
}

#[test]
fn any_node_may_fail_in_a_cluster_without_witness() {
    for seed in 0..12 {
        let mut world = cluster(&[Role::Primary, Role::Secondary, Role::Secondary]).build(seed, TraceLevel::Normal);
        world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
        let delay = world.kernel.rng.between((BEAT * 5, BEAT * 20));
        world.run_for(delay);
        if seed % 3 > 0 {
            // Losing another node does not affect the primary.
            world.apply(Fault::PowerLoss(HostId(seed as usize % 3)));
            assert!(uptime(&mut world, BEAT * 20) > 0.999, "seed {seed}");
            continue;
        }
        world.apply(Fault::PowerLoss(A));
        let took = world.until(BEAT * 9, "it runs on b", |world| world.runs_on(B));
        assert!(took <= TAKEOVER, "seed {seed}: {took:?}");
        assert_no_overlap(&world);
    }
}

#[test]
fn failover_does_not_depend_on_the_only_witness() {
    for seed in 0..10 {
        let roles = [Role::Primary, Role::Secondary, Role::Secondary, Role::Secondary, Role::Witness];
        let mut world = cluster(&roles).build(seed, TraceLevel::Normal);
        world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
        world.run_for(BEAT * 9);
        world.apply(Fault::PowerLoss(HostId(4)));
        let delay = world.kernel.rng.between((BEAT, BEAT * 20));
        world.run_for(delay);
        world.apply(Fault::PowerLoss(A));
        let took = world.until(BEAT * 9, "it runs on b", |world| world.runs_on(B));
        assert!(took <= TAKEOVER, "seed {seed}: {took:?}");
        assert_no_overlap(&world);
    }
}

#[test]
fn any_quorum_starts_the_resource_after_total_power_loss() {
    for (seed, missing) in (0..12).map(|seed| (seed, HostId(seed as usize % 3))) {
        let roles = [Role::Primary, Role::Secondary, if seed < 6 { Role::Witness } else { Role::Secondary }];
        let mut world = cluster(&roles).build(seed, TraceLevel::Normal);
        world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
        world.run_for(BEAT * 9);
        [A, B, C].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
        world.run_for(BEAT * 3);
        [A, B, C].into_iter().filter(|host| *host != missing).for_each(|host| world.apply(Fault::Boot(host)));
        let runs = |world: &World| !world.kernel.exclusion.running().is_empty();
        let took = world.until(BEAT * 12, "it runs", runs);
        assert!(took <= TAKEOVER + BEAT, "{missing:?} is missing: {took:?}");
        assert_no_overlap(&world);
    }
}

/// This models an administrator who starts or powers on the nodes one by one.
#[test]
fn best_node_wins_when_nodes_start_within_a_few_seconds() {
    for (seed, first) in (0..12).map(|seed| (seed, HostId(seed as usize % 3))) {
        let mut world = cluster(&[Role::Secondary, Role::Secondary, Role::Secondary]).build(seed, TraceLevel::Normal);
        let mut hosts = [A, B, C];
        hosts.into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
        hosts.sort_by_key(|host| *host != first);
        for host in hosts {
            world.apply(Fault::Boot(host));
            let soon = world.kernel.rng.between((Duration::ZERO, BEAT * 5 / 4));
            world.run_for(soon);
        }
        world.until(BEAT * 90, "it runs", |world| !world.kernel.exclusion.running().is_empty());
        assert_eq!(world.kernel.exclusion.running(), [A], "seed {seed}: {first:?} was first");
    }
}

/// Boots `b` again after `changed` has altered its network or configuration. Returns the resource's uptime fraction
/// afterwards.
fn uptime_after_b_returns(nodes: &[Node], seed: u64, changed: impl FnOnce(&mut World, &Cluster)) -> f64 {
    let mut cluster = Cluster::new(nodes).with_lease();
    cluster.spare = nodes.iter().position(|node| node.name == "s").into_iter().collect();
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(BEAT * 9, "it runs on b", |world| world.runs_on(B));
    world.run_for(BEAT * 5);
    world.apply(Fault::PowerLoss(B));
    world.until(BEAT * 20, "it runs on a", |world| world.runs_on(A));
    world.run_for(BEAT * 20);
    changed(&mut world, &cluster);
    // A slow start makes each interruption visible in the uptime.
    world.kernel.host_mut(A).script_profile.start_takes = (BEAT * 2, BEAT * 3);
    world.apply(Fault::Boot(B));
    let up = uptime(&mut world, BEAT * 600);
    assert_no_overlap(&world);
    up
}

#[test]
fn holder_does_not_yield_to_a_better_node_without_quorum() {
    for seed in 0..3 {
        let nodes = [
            node("a", Role::Secondary, 20),
            node("b", Role::Primary, 10),
            node("c", Role::Witness, 100),
            node("w", Role::Witness, 100),
            node("v", Role::Witness, 100),
        ];
        let up = uptime_after_b_returns(&nodes, seed, |world, _| {
            for other in [2, 3, 4].map(HostId) {
                world.apply(Fault::Cut(B, other));
                world.apply(Fault::Cut(other, B));
            }
        });
        assert!(up > 0.999, "seed {seed}: it ran {up:.3} of the time");
    }
}

#[test]
fn holder_does_not_yield_to_a_better_node_with_a_different_voter_set() {
    for seed in 0..3 {
        let nodes = [
            node("a", Role::Secondary, 20),
            node("b", Role::Primary, 10),
            node("w", Role::Witness, 100),
            node("s", Role::Witness, 100),
        ];
        let up = uptime_after_b_returns(&nodes, seed, |world, cluster| {
            world.kernel.host_mut(B).change_voters(1, &cluster.config_with(1, |_| true));
        });
        assert!(up > 0.999, "seed {seed}: it ran {up:.3} of the time");
    }
}

#[test]
fn eligible_better_node_gets_the_resource_back_at_once() {
    for seed in 0..10 {
        let nodes = [node("a", Role::Secondary, 20), node("b", Role::Primary, 10), node("w", Role::Witness, 100)];
        let mut world = Cluster::new(&nodes).with_lease().build(seed, TraceLevel::Normal);
        world.until(BEAT * 9, "it runs on b", |world| world.runs_on(B));
        world.run_for(BEAT * 5);
        world.apply(Fault::PowerLoss(B));
        world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
        world.run_for(BEAT * 20);
        world.apply(Fault::Boot(B));
        let took = world.until(BEAT * 9, "it runs on b again", |world| world.runs_on(B));
        assert!(took < BEAT, "seed {seed}: {took:?}");
        world.run_for(BEAT * 20);
        assert!(world.runs_on(B) && world.role(A) == Some(Role::Secondary), "it stays, and a stands by");
        assert_no_overlap(&world);
    }
}

/// The downtime when the primary's daemon is stopped. With `restarted`, the witness's daemon is restarted a few
/// heartbeats earlier.
fn handover_downtime(seed: u64, restarted: bool) -> Duration {
    let mut world = Cluster::three().with_lease().build(seed, TraceLevel::Off);
    world.until(BEAT * 15, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    if restarted {
        world.apply(Fault::StopDaemon(C));
        world.run_for(BEAT / 4);
        world.apply(Fault::StartDaemon(C));
        let a_while = world.kernel.rng.between((BEAT / 4, BEAT * 6));
        world.run_for(a_while);
    }
    world.apply(Fault::StopDaemon(A));
    world.until(BEAT * 40, "it runs on b", |world| world.runs_on(B))
}

#[test]
fn stopping_primary_hands_over_at_once_even_after_a_witness_restart() {
    for restarted in [false, true] {
        let took: Vec<Duration> = (0..150).map(|seed| handover_downtime(seed, restarted)).collect();
        // A restarted witness that the successor has not reached yet may lack information, so a few handovers may be
        // slow.
        let late = took.iter().filter(|took| **took > BEAT / 4).count();
        assert!(late <= if restarted { 3 } else { 0 }, "{late} of {}, restarted: {restarted}", took.len());
    }
}

/// Whether the resource keeps running while all daemons are restarted in quick succession.
fn survives_restarts(seed: u64) -> bool {
    let mut world = Cluster::three().with_lease().build(seed, TraceLevel::Off);
    world.until(BEAT * 15, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    for host in [A, B, C] {
        world.apply(Fault::KillDaemon(host));
        let down = world.kernel.rng.between((BEAT / 20, BEAT / 5));
        world.run_for(down);
        world.apply(Fault::StartDaemon(host));
        let apart = world.kernel.rng.between((BEAT / 20, BEAT / 2));
        world.run_for(apart);
    }
    let mut runs_on = true;
    for _ in 0..80 {
        world.run_for(BEAT / 10);
        runs_on &= world.runs_on(A);
    }
    runs_on
}

#[test]
fn restarting_all_daemons_causes_no_interruption() {
    let broken: Vec<u64> = (0..300).filter(|seed| !survives_restarts(*seed)).collect();
    assert!(broken.is_empty(), "{broken:?}");
}
