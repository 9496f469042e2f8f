//! Tests that the only in-sync copy serves without a quorum, and that no operation is stuck because of its pins.

use hastmon_core::config::ReplicationMode::{Async, Sync};
use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::ids::HostId;
use crate::only_copy_scenarios::{A, B, LONG, W, cluster, without_standby};
use crate::trace::TraceLevel;
use crate::world::World;

/// The witness has lost power too.
fn alone(cluster: &Cluster, seed: u64) -> World {
    let mut world = without_standby(cluster, seed);
    world.apply(Fault::PowerLoss(W));
    world.run_for(LONG);
    world
}

fn assert_serves(world: &mut World, host: HostId, what: &str) {
    assert!(world.await_write(LONG).is_some() && world.runs_on(host), "{what}");
    assert_eq!(world.kernel.violations(), Vec::<String>::new(), "{what}");
}

#[test]
fn only_copy_outlasts_the_witness_and_fails_over_once_the_others_are_back() {
    for (seed, mode) in (0..6).flat_map(|seed| [(seed, Sync), (seed, Async)]) {
        let mut world = alone(&cluster(mode), seed);
        assert!(world.has_run_for(LONG * 3));
        assert_serves(&mut world, A, "alone");
        [B, W].into_iter().for_each(|host| world.apply(Fault::Boot(host)));
        world.run_for(LONG);
        assert!(world.has_run_for(LONG * 4));
        world.apply(Fault::PowerLoss(A));
        assert_serves(&mut world, B, "after the failover");
    }
}

#[test]
fn by_default_the_only_copy_stops_without_a_quorum() {
    assert!(!alone(&Cluster { pins_only_copy: false, ..cluster(Sync) }, 0).runs_on(A));
}

#[test]
fn only_copy_survives_restarts_without_a_quorum() {
    let faults = [
        vec![Fault::KillDaemon(A), Fault::StartDaemon(A)],
        vec![Fault::Leave(A, LONG)],
        vec![Fault::KillWorker(A)],
        vec![Fault::Store(A, StoreFault::Crash)],
        vec![Fault::Operate(A, Operation::Restart)],
        vec![Fault::PauseResource(A, Some(LONG / 4))],
    ];
    for (seed, faults) in (0..).zip(faults) {
        let mut world = alone(&cluster(Sync), seed);
        for fault in &faults {
            world.apply(fault.clone());
            world.run_for(LONG * 2);
        }
        assert_serves(&mut world, A, &format!("{faults:?}"));
        [B, W].into_iter().for_each(|host| world.apply(Fault::Boot(host)));
        world.until(LONG, "b is in sync again", |world| world.is_in_sync(&[A, B]));
    }
}

#[test]
fn witness_that_missed_the_end_of_its_pin_still_elects_the_standby() {
    let mut world = alone(&cluster(Sync), 0);
    world.apply(Fault::Boot(B));
    world.until(LONG, "b is in sync again", |world| world.is_in_sync(&[A, B]));
    world.apply(Fault::PowerLoss(A));
    world.apply(Fault::Boot(W));
    assert_serves(&mut world, B, "with the vote of w");
}

#[test]
fn forced_promotion_ends_the_pins_of_a_dead_primary() {
    let mut world = without_standby(&cluster(Sync), 0);
    world.kernel.database.may_lose_writes = true;
    [Fault::PowerLoss(A), Fault::Boot(B)].into_iter().for_each(|fault| world.apply(fault));
    world.run_for(LONG);
    assert!(!world.runs_on(B));
    world.apply(Fault::Force(B));
    world.run_for(LONG);
    assert!(world.await_write(LONG).is_some() && world.runs_on(B));
    let detail = world.status(B).unwrap();
    assert!(!detail.is_forced && detail.is_lease_pinned, "{detail:?}");
}

#[test]
fn stop_works_on_the_only_copy_without_a_quorum() {
    let mut world = alone(&cluster(Sync), 0);
    world.apply(Fault::Operate(A, Operation::Restrict(Scope::Everywhere)));
    world.run_for(LONG / 4);
    assert!(!world.runs_on(A));
    [B, W].into_iter().for_each(|host| world.apply(Fault::Boot(host)));
    world.run_for(LONG);
    assert!(world.kernel.exclusion.running().is_empty());
    world.apply(Fault::Operate(B, Operation::Lift(Scope::Everywhere)));
    assert_serves(&mut world, A, "after start");
}

#[test]
fn isolated_primary_that_has_only_proposed_to_go_on_alone_confirms_no_stop() {
    let (cluster, mut proposals) = (cluster(Sync), 0);
    for seed in 0..30 {
        let mut world = cluster.build(seed, TraceLevel::Normal);
        world.until(LONG, "b is in sync with a", |world| world.is_in_sync(&[A, B]));
        world.run_for(LONG / 4);
        [(A, B), (B, A)].into_iter().for_each(|(from, to)| world.apply(Fault::Cut(from, to)));
        world.until(LONG, "a proposes a set without b", |world| !world.is_member(A, B));
        world.isolate(A);
        world.run_for(cluster.heartbeat * 4);
        if !world.is_member(W, B) {
            continue;
        }
        proposals += 1;
        world.apply(Fault::Operate(A, Operation::Restrict(Scope::Everywhere)));
        world.run_for(LONG);
        assert!(world.runs_on(B), "seed {seed}");
        assert!(matches!(world.kernel.commands[0].reply, Some((_, false))), "seed {seed}: the stop was confirmed");
    }
    assert!(proposals > 0, "the cut never fell between a proposal and its commit");
}

#[test]
fn dead_standby_is_replaced_while_the_votes_are_pinned() {
    const C: HostId = HostId(3);
    let mut cluster = cluster(Sync);
    cluster.nodes.push(Node::new("c", hastmon_core::types::Role::Secondary));
    cluster.spare = vec![C.0];
    let mut world = without_standby(&cluster, 0);
    for (version, voters) in [(1, vec![A, W]), (2, vec![A, W, C])] {
        for host in &voters {
            let config = cluster.config_with(host.0, |at| voters.contains(&HostId(at)));
            world.apply(Fault::Voters(*host, version, Box::new(config)));
            world.apply(Fault::Boot(*host));
        }
        world.run_for(LONG);
    }
    assert!(world.is_in_sync(&[A, W, C]) && world.has_run_for(LONG * 4));
    world.apply(Fault::PowerLoss(A));
    assert_serves(&mut world, C, "on the new standby");
}
