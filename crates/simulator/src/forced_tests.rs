//! Tests in which an operator forces a start without votes while another node runs the resource or could start it. Once
//! the nodes reach each other, only one continues.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;
use crate::world::World;

const BEAT: Duration = Duration::from_secs(1);
const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const SEEDS: u64 = 12;

/// A cluster in which the resource runs on `a`.
fn running(seed: u64) -> World {
    let nodes = [Node::new("a", Role::Primary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)];
    let mut world = Cluster::new(&nodes).with_lease().build(seed, TraceLevel::Normal);
    world.until(BEAT * 6, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 5, BEAT * 30));
    world.run_for(delay);
    world
}

fn set_cut(world: &mut World, is_cut: bool, one: HostId, other: HostId) {
    for (from, to) in [(one, other), (other, one)] {
        world.apply(if is_cut { Fault::Cut(from, to) } else { Fault::Heal(from, to) });
    }
}

fn runs_only_on(world: &World, host: HostId) -> bool {
    world.kernel.exclusion.running() == [host]
}

#[test]
fn node_with_pinned_votes_does_not_start_what_was_forced_elsewhere() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.apply(Fault::PauseResource(A, None));
        world.run_for(BEAT * 3);
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT * 5);
        world.apply(Fault::ResumeResource(B));
        world.run_for(BEAT * 2);
        world.apply(Fault::Force(B));
        world.until(BEAT * 10, "it runs on b", |world| runs_only_on(world, B));
        set_cut(&mut world, true, A, B);
        world.apply(Fault::Boot(A));
        for _ in 0..60 {
            world.run_for(BEAT);
            assert!(runs_only_on(&world, B), "seed {seed}: {:?}", world.kernel.exclusion.running());
        }
        set_cut(&mut world, false, A, B);
        for _ in 0..30 {
            world.run_for(BEAT);
            // `a` is configured as primary and gets the resource from `b` by an orderly handover.
            assert!(world.kernel.exclusion.running().len() < 2, "seed {seed}");
        }
    }
}

#[test]
fn forced_primary_wins_over_the_holder_when_they_reconnect() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        [A, W].into_iter().for_each(|other| set_cut(&mut world, true, B, other));
        world.run_for(BEAT * 8);
        world.apply(Fault::Force(B));
        world.run_for(BEAT * 20);
        assert_eq!(world.kernel.exclusion.running(), [A, B], "the operator was wrong");
        [A, W].into_iter().for_each(|other| set_cut(&mut world, false, B, other));
        world.until(BEAT * 12, "it runs on b alone", |world| runs_only_on(world, B));
        world.run_for(BEAT * 30);
        assert!(runs_only_on(&world, B), "seed {seed}");
    }
}

#[test]
fn only_one_of_two_forced_primaries_continues() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        [(A, B), (A, W), (B, W)].into_iter().for_each(|(one, other)| set_cut(&mut world, true, one, other));
        world.run_for(BEAT * 8);
        [A, B].into_iter().for_each(|host| world.apply(Fault::Force(host)));
        world.run_for(BEAT * 20);
        assert_eq!(world.kernel.exclusion.running(), [A, B], "the operator was wrong twice");
        set_cut(&mut world, false, A, B);
        world.until(BEAT * 12, "it runs on a alone", |world| runs_only_on(world, A));
        [A, B].into_iter().for_each(|other| set_cut(&mut world, false, W, other));
        world.run_for(BEAT * 30);
        assert!(runs_only_on(&world, A), "seed {seed}");
    }
}
