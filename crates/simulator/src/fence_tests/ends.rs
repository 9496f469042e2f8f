//! Votes for a host that can be fenced are pinned. These tests check that the votes become free when that host stops
//! running the resource, in any way, and not before.

use super::*;
use crate::kernel::ids::ResourceId;

#[test]
fn primary_stopped_during_script_change_releases_its_votes() {
    for (seed, nodes) in (0..SEEDS).zip([2, 3].into_iter().cycle()) {
        let mut world = running_on(&THREE[..nodes], FENCE, seed);
        world.apply(Fault::SetScriptProfile(
            A,
            Box::new(ScriptProfile { stop_takes: (BEAT / 2, BEAT / 2), ..ScriptProfile::healthy() }),
        ));
        world.apply(Fault::Reload(A));
        world.run_for(BEAT / 10);
        world.apply(Fault::StopDaemon(A));
        world.run_for(BEAT * 20);
        assert_eq!((fenced(&world), world.runs_on(B)), (vec![], true), "seed {seed}");
        assert_no_overlap(&world);
    }
}

/// The rebooted node no longer knows its lease, but its peer's vote is still pinned to that lease.
#[test]
fn primary_that_returns_briefly_and_fails_again_is_replaced() {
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
        assert_no_overlap(&world);
    }
}

/// In the role `init` the node has no worker that could announce the shutdown.
#[test]
fn two_nodes_peer_in_role_init_is_not_fenced_after_shutdown() {
    for seed in 0..SEEDS {
        let mut world = running_on(&THREE[..2], FENCE, seed);
        world.apply(Fault::SetRole(B, Role::Init));
        world.run_for(if seed % 2 == 0 { BEAT * 2 } else { BEAT / 10 });
        world.apply(Fault::StopDaemon(B));
        world.run_for(BEAT * 100);
        assert_eq!((fenced(&world), world.has_run_for(BEAT * 100)), (vec![], true), "seed {seed}");
    }
}

#[test]
fn two_nodes_peer_that_shuts_down_with_unstoppable_copy_is_fenced() {
    let mut world = running_on(&THREE[..2], FENCE, 0);
    world.apply(Fault::SetScriptProfile(
        B,
        Box::new(ScriptProfile { stop: Behaviour::Fails(1), ..ScriptProfile::healthy() }),
    ));
    world.kernel.set_runs((B, ResourceId::FIRST), true, "by hand");
    world.run_for(BEAT * 5);
    world.apply(Fault::StopDaemon(B));
    world.run_for(BEAT * 60);
    assert_eq!(world.kernel.exclusion.running(), [A]);
}

#[test]
fn two_nodes_do_not_continue_alone_after_fence_script_is_removed() {
    for seed in 0..SEEDS {
        let mut world = running_on(&THREE[..2], " fence /bin/fence\n lease 10\n", seed);
        // The standby receives the shutdown announcement, but does not take over.
        for step in [Fault::FillStartSlots(B, true), Fault::StopDaemon(A), Fault::StartDaemon(A)] {
            world.apply(step);
            world.run_for(BEAT * 15);
        }
        assert!(world.runs_on(A));
        for host in [A, B] {
            world.kernel.host_mut(host).config.resources[0].fence = None;
            world.apply(Fault::Hangup(host));
            world.run_for(BEAT * 5);
        }
        world.apply(Fault::FillStartSlots(B, false));
        world.separate(A, B);
        world.run_for(BEAT * 100);
        assert_no_overlap(&world);
        assert_eq!(world.kernel.exclusion.running(), [], "seed {seed}");
    }
}
