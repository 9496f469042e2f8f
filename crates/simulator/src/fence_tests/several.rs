//! Tests of fencing with several resources on the same hosts.

use super::*;

/// A cluster in which two resources run on `a`.
fn both_running(nodes: &[Node], fence: &'static str, seed: u64) -> World {
    let cluster = Cluster { resources: 2, fence: Some(fence), timeout: BEAT, ..Cluster::new(nodes).with_lease() };
    let mut world = cluster.build(seed, TraceLevel::Normal);
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    assert!(world.kernel.exclusions().all(|of| of.running() == [A]));
    world
}

/// A fence script may cut a host off from the disk of only one resource.
#[test]
fn fence_script_runs_for_each_resource_unless_shared() {
    let required = " fence /bin/fence\n fence_required on\n fence_shared on\n";
    for (nodes, fence, calls) in [(2, REQUIRED, 2), (3, REQUIRED, 2), (2, required, 1), (3, required, 1)] {
        let mut world = both_running(&THREE[..nodes], fence, 0);
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT * 15);
        assert_eq!(fenced(&world), vec![(B, A); calls], "{nodes} nodes");
        assert!(world.kernel.exclusions().all(|of| of.running() == [B]));
    }
}

#[test]
fn peer_is_not_fenced_within_a_lease_of_a_message_for_another_resource() {
    for seed in 0..SEEDS {
        let mut world = both_running(&THREE[..2], FENCE, seed);
        world.apply(Fault::Cut(A, B));
        world.run_for(BEAT * 3 / 4);
        world.apply(Fault::PauseResource(B, None));
        world.run_for(BEAT / 10);
        world.apply(Fault::Cut(B, A));
        world.run_for(BEAT * 6);
        assert_eq!(fenced(&world), [(A, B)], "seed {seed}");
    }
}

#[test]
fn stopping_host_does_not_fence_for_queued_resources() {
    let mut world =
        Cluster { resources: 70, fence: Some(FENCE), stop_timeout: BEAT * 3, ..Cluster::new(&THREE[..2]).with_lease() }
            .build(0, TraceLevel::Off);
    world.until(BEAT * 60, "all run", |world| world.has_run_for(BEAT * 4));
    world.apply(Fault::SetScriptProfile(
        A,
        Box::new(ScriptProfile { stop_takes: (BEAT * 2, BEAT * 2), ..ScriptProfile::healthy() }),
    ));
    world.separate(A, B);
    world.run_for(BEAT * 2);
    world.apply(Fault::StopDaemon(A));
    world.run_for(BEAT * 4);
    assert_eq!(fenced(&world), []);
}

#[test]
fn no_resource_predicts_a_takeover_while_the_shared_fence_script_fails() {
    let mut world = both_running(&THREE[..2], " fence /bin/fence\n fence_shared on\n", 0);
    set_fence(&mut world, B, Behaviour::Fails(1), BEAT * 2);
    // The other resource runs the fence script first.
    world.apply(Fault::PauseResource(B, Some(BEAT)));
    world.run_for(BEAT / 10);
    world.apply(Fault::PowerLoss(A));
    world.run_for(BEAT * 18);
    let outlook = world.status(B).unwrap().takeover_outlook.unwrap();
    assert!(outlook.contains("and fencing failed") && outlook.contains("--resource web1"), "{outlook}");
}
