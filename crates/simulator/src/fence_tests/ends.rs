//! Votes for a host that can be fenced are pinned. These tests check that the votes become free when that host stops
//! running the resource, in any way, and not before.

use super::*;
use crate::kernel::ids::ResourceId;

#[test]
fn a_primary_that_is_stopped_while_its_script_is_exchanged_gives_its_votes_back() {
    for (seed, nodes) in (0..SEEDS).zip([2, 3].into_iter().cycle()) {
        let mut world = running_on(&THREE[..nodes], FENCE, seed);
        world.apply(Fault::SetMood(A, Box::new(Mood { stop_takes: (BEAT / 2, BEAT / 2), ..Mood::good() })));
        world.apply(Fault::Reload(A));
        world.run_for(BEAT / 10);
        world.apply(Fault::StopDaemon(A));
        world.run_for(BEAT * 20);
        assert_eq!((fenced(&world), world.runs_on(B)), (vec![], true), "seed {seed}");
        never_twice(&world);
    }
}

/// The rebooted node no longer knows its lease, but its peer's vote is still pinned to that lease.
#[test]
fn a_primary_that_is_back_for_a_moment_and_goes_again_is_replaced() {
    let nodes = [Node { priority: 1, ..Node::new("a", Role::Secondary) }, THREE[1]];
    let cases = [Fault::StopDaemon(A), Fault::PowerLoss(A)].map(|loss| (0..12).map(move |after| (loss.clone(), after)));
    for (seed, (loss, after)) in (0..).zip(cases.into_iter().flatten()) {
        let mut world = running_on(&nodes, FENCE, seed);
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT);
        world.apply(Fault::Boot(A));
        world.run_for(Duration::from_millis(6 + 2 * after));
        world.apply(loss);
        world.run_for(BEAT * 30);
        assert!(world.runs_on(B), "seed {seed}");
        never_twice(&world);
    }
}

/// In the role `init` the node has no worker that could announce the shutdown.
#[test]
fn one_of_two_hosts_that_has_the_role_init_is_not_turned_off_when_it_is_stopped() {
    for seed in 0..SEEDS {
        let mut world = running_on(&THREE[..2], FENCE, seed);
        world.apply(Fault::Operator(B, Role::Init));
        world.run_for(if seed % 2 == 0 { BEAT * 2 } else { BEAT / 10 });
        world.apply(Fault::StopDaemon(B));
        world.run_for(BEAT * 100);
        assert_eq!((fenced(&world), world.has_run_for(BEAT * 100)), (vec![], true), "seed {seed}");
    }
}

#[test]
fn one_of_two_hosts_that_is_stopped_with_a_copy_that_it_cannot_end_is_turned_off() {
    let mut world = running_on(&THREE[..2], FENCE, 0);
    world.apply(Fault::SetMood(B, Box::new(Mood { stop: Behaviour::Fails(1), ..Mood::good() })));
    world.kernel.set_runs((B, ResourceId::FIRST), true, "by hand");
    world.run_for(BEAT * 5);
    world.apply(Fault::StopDaemon(B));
    world.run_for(BEAT * 60);
    assert_eq!(world.kernel.exclusion.running(), [A]);
}

#[test]
fn two_hosts_whose_fence_script_was_taken_out_do_not_go_on_alone() {
    for seed in 0..SEEDS {
        let mut world = running_on(&THREE[..2], " fence /bin/fence\n lease 10\n", seed);
        // The standby receives the shutdown announcement, but does not take over.
        for step in [Fault::Crowd(B, true), Fault::StopDaemon(A), Fault::StartDaemon(A)] {
            world.apply(step);
            world.run_for(BEAT * 15);
        }
        assert!(world.runs_on(A));
        for host in [A, B] {
            world.kernel.host_mut(host).config.resources[0].fence = None;
            world.apply(Fault::Hangup(host));
            world.run_for(BEAT * 5);
        }
        world.apply(Fault::Crowd(B, false));
        cut(&mut world, A, B);
        world.run_for(BEAT * 100);
        never_twice(&world);
        assert_eq!(world.kernel.exclusion.running(), [], "seed {seed}");
    }
}
