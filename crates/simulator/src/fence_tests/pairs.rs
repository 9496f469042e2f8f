//! Tests of two hosts with a fence script, either of which may continue alone, and of changing to three hosts or to
//! one.

use super::*;

/// The number of seeds for tests that have many cases or simulate several minutes.
const LONG_SEEDS: u64 = 2;

fn pair(seed: u64) -> World {
    running_on(&[Node::new("a", Role::Primary), Node::new("b", Role::Secondary)], FENCE, seed)
}

#[test]
fn survivor_fences_its_peer_and_takes_over() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        world.apply(Fault::PowerLoss(A));
        let took = world.until(BEAT * 20, "it runs on b", |world| world.runs_on(B));
        assert!(took >= BEAT * 9, "a would have had its head start: {took:?}");
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
        assert!(world.has_run_for(BEAT * 90), "without the vote of a");
        assert!(world.status(B).unwrap().node_problems[0].1.contains("the fence script has turned it off"));
        // After it returns, the host votes like any other voter.
        world.apply(Fault::Boot(A));
        world.run_for(BEAT * 20);
        assert!(world.has_run_for(BEAT * 110) || world.runs_on(A));
        world.apply(Fault::Switchover(B, Some(A)));
        world.run_for(BEAT * 5);
        assert!(world.runs_on(A));
        assert_eq!(fenced(&world).len(), 1);
        assert_no_overlap(&world);
    }
}

#[test]
fn losing_the_standby_causes_no_interruption() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        set_fence(&mut world, A, Behaviour::Works, BEAT * 10);
        world.apply(Fault::PowerLoss(B));
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), [(A, B)], "seed {seed}");
        world.apply(Fault::Boot(B));
        world.run_for(BEAT * 20);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
        assert_eq!(fenced(&world).len(), 1);
    }
}

#[test]
fn peer_missing_at_end_of_pause_is_fenced_one_lease_later() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        world.apply(Fault::PauseResource(A, None));
        world.run_for(BEAT * 5);
        world.apply(Fault::PowerLoss(B));
        world.run_for(BEAT * 8 + BEAT * u32::try_from(seed).unwrap() / 3);
        world.apply(Fault::ResumeResource(A));
        world.until(BEAT * 6, "b is turned off", |world| fenced(world) == [(A, B)]);
    }
}

#[test]
fn peer_that_shut_down_in_order_is_not_fenced() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        world.apply(Fault::StopDaemon(B));
        world.run_for(BEAT * 100);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
        world.apply(Fault::StartDaemon(B));
        world.run_for(BEAT * 20);
        world.apply(Fault::StopDaemon(A));
        let took = world.until(BEAT * 5, "it runs on b", |world| world.runs_on(B));
        assert!(took < BEAT, "{took:?}");
        world.run_for(BEAT * 100);
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 20);
        assert_eq!(fenced(&world), [], "seed {seed}");
        assert_no_overlap(&world);
        // The shutdown announcement counts only until the host returns.
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
        assert!(world.runs_on(B));
    }
}

#[test]
fn partitioned_hosts_do_not_both_fence() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        set_fence(&mut world, A, Behaviour::Works, BEAT * 4);
        world.kernel.fences.reboot_after = Some(BEAT * 15);
        world.separate(A, B);
        // The rebooted host has not received from its peer since it started, so it does not fence.
        world.run_for(BEAT * 200);
        assert_eq!(fenced(&world), [(A, B)], "seed {seed}");
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
        world.apply(Fault::Heal(A, B));
        world.apply(Fault::Heal(B, A));
        world.run_for(BEAT * 30);
        assert_eq!(fenced(&world).len(), 1);
        assert_eq!(world.kernel.exclusion.changes.len(), 1);
    }
}

/// The holder cannot know that the standby is off, but no other node can start the resource.
#[test]
fn losing_the_standby_causes_no_interruption_even_if_fencing_fails() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        set_fence(&mut world, A, Behaviour::Fails(1), BEAT);
        world.apply(Fault::PowerLoss(B));
        world.run_for(BEAT * 300);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time, seed {seed}");
        world.apply(Fault::KillWorker(A));
        world.run_for(BEAT * 100);
        assert!(world.runs_on(A), "seed {seed}");
        world.apply(Fault::Boot(B));
        world.run_for(BEAT * 20);
        assert!(world.runs_on(A), "seed {seed}");
        // The standby's vote becomes free when the lease is released.
        world.apply(Fault::Switchover(A, Some(B)));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
        assert_eq!(fenced(&world), [], "seed {seed}");
        assert_no_overlap(&world);
    }
}

#[test]
fn resource_runs_again_when_both_hosts_return_from_power_loss() {
    for (seed, first) in (0..SEEDS).flat_map(|seed| [A, B].map(|first| (seed, first))) {
        let mut world = pair(seed);
        world.apply(Fault::PowerLoss(A));
        world.apply(Fault::PowerLoss(B));
        world.run_for(BEAT * 5);
        world.apply(Fault::Boot(first));
        let later = world.kernel.rng.between((Duration::ZERO, BEAT * 100));
        world.run_for(later);
        world.apply(Fault::Boot(if first == A { B } else { A }));
        world.until(BEAT * 5, "it runs", |world| !world.kernel.exclusion.running().is_empty());
        assert_eq!(fenced(&world), [], "seed {seed}");
        assert_no_overlap(&world);
    }
}

/// Two hosts, neither configured as primary. The resource runs on `a`.
fn equal_pair(seed: u64) -> World {
    running_on(&[Node::new("a", Role::Secondary), Node::new("b", Role::Secondary)], FENCE, seed)
}

fn restart(world: &mut World, host: HostId) {
    world.apply(Fault::KillDaemon(host));
    world.run_for(BEAT / 10);
    world.apply(Fault::StartDaemon(host));
}

#[test]
fn returning_host_with_its_own_recorded_vote_lets_new_holder_fence_first() {
    // Test both with a working `status` and with one that hangs.
    for (seed, status) in
        (0..LONG_SEEDS).flat_map(|seed| [Behaviour::Works, Behaviour::Hangs].map(|status| (seed, status)))
    {
        let mut world = equal_pair(seed);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 20, "it runs on b", |world| world.runs_on(B));
        set_fence(&mut world, B, Behaviour::Works, BEAT * 4);
        let profile = ScriptProfile { status, fence_takes: (BEAT * 4, BEAT * 4), ..ScriptProfile::healthy() };
        world.apply(Fault::SetScriptProfile(A, Box::new(profile)));
        world.apply(Fault::Boot(A));
        world.run_for(BEAT * 15);
        world.separate(A, B);
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), [(B, A), (B, A)], "{status:?}, seed {seed}");
        assert!(world.runs_on(B) && world.has_run_for(BEAT * 110), "{status:?}, seed {seed}");
    }
}

#[test]
fn survivor_keeps_running_across_daemon_restarts() {
    // The four cases: the peer is fenced, has shut down in order, cannot be fenced, or is not yet known to be missing.
    let cases = [
        (Fault::PowerLoss(B), Behaviour::Works, 20, 1),
        (Fault::StopDaemon(B), Behaviour::Works, 20, 0),
        (Fault::PowerLoss(B), Behaviour::Fails(1), 20, 0),
        (Fault::PowerLoss(B), Behaviour::Works, 1, 0),
    ];
    for ((loss, fence, after, calls), seed) in
        cases.iter().flat_map(|case| (0..LONG_SEEDS).map(move |seed| (case, seed)))
    {
        let mut world = equal_pair(seed);
        set_fence(&mut world, A, *fence, BEAT);
        world.apply(loss.clone());
        world.run_for(BEAT * *after);
        for _ in 0..2 {
            restart(&mut world, A);
            world.run_for(BEAT * 100);
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time: {loss:?}, {fence:?}, seed {seed}");
        assert_eq!(fenced(&world).len(), *calls);
        world.apply(if matches!(loss, Fault::StopDaemon(_)) { Fault::StartDaemon(B) } else { Fault::Boot(B) });
        world.run_for(BEAT * 20);
        world.apply(Fault::Switchover(A, Some(B)));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
    }
}

#[test]
fn survivor_keeps_its_lease_after_a_restart_during_a_pause() {
    for seed in 0..LONG_SEEDS {
        let mut world = equal_pair(seed);
        world.apply(Fault::PauseResource(A, None));
        world.run_for(BEAT * 5);
        world.apply(Fault::PowerLoss(B));
        world.run_for(BEAT * 10);
        restart(&mut world, A);
        world.run_for(BEAT * 10);
        world.apply(Fault::ResumeResource(A));
        world.run_for(BEAT * 10);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time, seed {seed}");
        world.apply(Fault::ResourceDies(A));
        world.until(BEAT * 5, "it is started again", |world| world.runs_on(A));
    }
}

/// Two hosts with the resource on `a`, and a witness that only its own configuration lists. Also returns, for each of
/// the two hosts, the fault that adds the witness.
fn pair_with_unlisted_witness(seed: u64) -> (World, [Fault; 2]) {
    pair_with(Some(FENCE), seed)
}

fn pair_with(fence: Option<&'static str>, seed: u64) -> (World, [Fault; 2]) {
    let mut cluster = Cluster::new(&THREE).with_lease();
    cluster.fence = fence;
    let file = |host: HostId, version, nodes| {
        Fault::Voters(host, version, Box::new(cluster.config_with(host.0, |node| node < nodes)))
    };
    let mut world = cluster.build(seed, TraceLevel::Normal);
    [A, B, W].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
    for host in [A, B] {
        world.apply(file(host, 1, 2));
        world.apply(Fault::Boot(host));
    }
    world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
    world.apply(Fault::Boot(W));
    world.run_for(BEAT * 12);
    world.kernel.fences.reboot_after = Some(BEAT * 15);
    (world, [A, B].map(|host| file(host, 2, 3)))
}

/// The host that does not know the third node continues alone, whatever the other two agree on.
#[test]
fn third_node_known_to_only_one_host_creates_no_second_quorum() {
    let orders: [&[HostId]; 4] = [&[A], &[B], &[A, B], &[B, A]];
    // The partition begins before the last reload, while it takes effect, or later.
    let moments = [None, Some(0), Some(2), Some(500), Some(1_500), Some(10_000)];
    let cases = orders.into_iter().flat_map(|hosts| moments.map(|after_ms| (hosts, after_ms)));
    for (seed, (hosts, after_ms)) in (0..).zip(cases.cycle().take(48)) {
        let (mut world, files) = pair_with_unlisted_witness(seed);
        for host in hosts {
            world.run_for(BEAT * 5);
            if after_ms.is_none() && Some(host) == hosts.last() {
                world.separate(A, B);
            }
            // The second half of the seeds applies the change by a restart.
            if seed >= 24 {
                world.apply(Fault::KillDaemon(*host));
                world.at(world.now() + BEAT / 10, Fault::StartDaemon(*host));
            }
            world.apply(files[host.0].clone());
        }
        world.run_for(Duration::from_millis(after_ms.unwrap_or(0)));
        world.separate(A, B);
        world.run_for(BEAT * 100);
        assert_eq!(world.kernel.exclusion.overlaps, [], "{hosts:?}, cut after {after_ms:?} ms, seed {seed}");
    }
}

/// Even without a fence script, one of two nodes continues alone after its peer has announced a shutdown, until the
/// peer votes again.
#[test]
fn host_that_shut_down_and_returns_with_a_witness_creates_no_second_quorum() {
    for seed in 0..SEEDS {
        let (mut world, [file, _]) = pair_with(None, seed);
        // Neither node gets a start slot, so no vote is requested while they are connected.
        let steps = [
            Fault::FillStartSlots(B, true),
            Fault::StopDaemon(A),
            Fault::FillStartSlots(A, true),
            Fault::StartDaemon(A),
        ];
        for step in steps {
            world.apply(step);
            world.run_for(BEAT * 8);
        }
        world.apply(file);
        world.run_for(BEAT);
        world.separate(A, B);
        [B, A].into_iter().for_each(|host| world.apply(Fault::FillStartSlots(host, false)));
        world.run_for(BEAT * 60);
        assert_no_overlap(&world);
        assert!(world.runs_on(B), "seed {seed}");
    }
}

#[test]
fn witness_is_added_without_interruption_and_enables_failover() {
    let cases = [Some(FENCE), None].into_iter().flat_map(|fence| [[A, B], [B, A]].map(|order| (fence, order)));
    for (seed, (fence, order)) in (0..).zip(cases.cycle().take(8)) {
        let (mut world, files) = pair_with(fence, seed);
        for host in order {
            world.apply(files[host.0].clone());
            world.run_for(BEAT * 80);
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time: {order:?}, seed {seed}");
        assert_eq!([A, B].map(|host| world.active_voters(host).unwrap().len()), [3, 3]);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
    }
}

#[test]
fn either_host_may_fail_while_only_the_primary_lists_the_witness() {
    for (seed, (lost, left)) in (0..LONG_SEEDS).flat_map(|seed| [(A, B), (B, A)].map(|hosts| (seed, hosts))) {
        let (mut world, [file, _]) = pair_with_unlisted_witness(seed);
        world.apply(file);
        world.run_for(BEAT * 10);
        world.apply(Fault::PowerLoss(lost));
        world.run_for(BEAT * 200);
        assert!(
            world.runs_on(left) && world.has_run_for(BEAT * 180),
            "{lost:?} is lost, seed {seed}\n{}",
            world.kernel.trace.show()
        );
        assert_no_overlap(&world);
    }
}

#[test]
fn witness_removed_on_only_one_host_creates_no_second_quorum() {
    let mut cluster = Cluster::new(&THREE).with_lease();
    cluster.fence = Some(FENCE);
    let cases = [A, B].into_iter().flat_map(|host| [0, 1, 10].map(|after| (host, after)));
    for (seed, (host, after)) in (0..).zip(cases.cycle().take(12)) {
        let mut world = running(seed);
        world.kernel.fences.reboot_after = Some(BEAT * 15);
        if seed >= 6 {
            world.apply(Fault::KillDaemon(host));
            world.at(world.now() + BEAT / 10, Fault::StartDaemon(host));
        }
        world.apply(Fault::Voters(host, 1, Box::new(cluster.config_with(host.0, |node| node < 2))));
        world.run_for(BEAT * after);
        world.isolate(host);
        world.run_for(BEAT * 100);
        assert_eq!(world.kernel.exclusion.overlaps, [], "{host:?}, cut after {after} s, seed {seed}");
    }
}

/// The fenced host returns with three nodes in its configuration and wins with the third.
#[test]
fn host_fenced_as_one_of_three_yields_no_assumed_vote() {
    let cluster = Cluster { fence: Some(FENCE), ..Cluster::new(&THREE).with_lease() };
    for seed in 0..SEEDS {
        let mut world = running(seed);
        // The node waits for a start slot and so remains a standby.
        world.apply(Fault::FillStartSlots(B, true));
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 20, "a is fenced", |world| !fenced(world).is_empty());
        world.run_for(BEAT);
        world.apply(Fault::Voters(B, 1, Box::new(cluster.config_with(B.0, |node| node < 2))));
        world.run_for(BEAT);
        assert_eq!(world.active_voters(B).unwrap(), ["a", "b"], "seed {seed}");
        world.isolate(B);
        world.run_for(BEAT * 5);
        world.apply(Fault::Boot(A));
        world.apply(Fault::FillStartSlots(B, false));
        world.run_for(BEAT * 30);
        assert_no_overlap(&world);
        assert!(world.runs_on(A), "seed {seed}");
    }
}

#[test]
fn standby_that_removed_the_witness_first_reports_it_cannot_take_over() {
    let mut cluster = Cluster::new(&THREE).with_lease();
    cluster.fence = Some(FENCE);
    let mut world = running(0);
    world.apply(Fault::Voters(B, 1, Box::new(cluster.config_with(B.0, |node| node < 2))));
    world.run_for(BEAT * 3);
    let status = format!("{:?}", world.status(B).unwrap());
    assert!(status.contains("cannot take over: the previous node list (a b w) is still in effect here"), "{status}");
}

/// The peer has seen the witness in both configurations, and counts it as soon as its vote is free.
#[test]
fn host_does_not_continue_alone_while_its_peer_may_count_a_witness() {
    for (seed, is_heard_again) in (0..LONG_SEEDS).flat_map(|seed| [(seed, false), (seed, true)]) {
        let (mut world, [for_a, for_b]) = pair_with_unlisted_witness(seed);
        let as_before = Fault::Voters(B, 2, Box::new(world.kernel.host(B).config.clone()));
        set_fence(&mut world, A, Behaviour::Fails(1), BEAT);
        world.apply(for_b);
        world.run_for(BEAT * 4);
        world.apply(for_a);
        world.run_for(BEAT / 100);
        if !is_heard_again {
            world.separate(A, B);
        }
        world.apply(as_before);
        world.run_for(BEAT * 4);
        world.separate(A, B);
        world.run_for(BEAT * 100);
        assert_eq!(world.kernel.exclusion.overlaps, [], "seed {seed}, {is_heard_again}");
        assert!(!fenced(&world).contains(&(B, A)), "seed {seed}, {is_heard_again}");
    }
}

/// The fault that gives one of two hosts a configuration without its peer.
fn config_without_peer(host: HostId) -> Fault {
    let mut cluster = Cluster::new(&THREE[..2]).with_lease();
    cluster.fence = Some(FENCE);
    Fault::Voters(host, 1, Box::new(cluster.config_with(host.0, |node| node == host.0)))
}

/// Otherwise the removed peer would receive nothing from this host and fence it. Both would run the resource once this
/// host returned.
#[test]
fn running_peer_cannot_be_removed_from_the_configuration() {
    for (seed, hosts) in (0..LONG_SEEDS).flat_map(|seed| [&[A][..], &[B], &[A, B]].map(|hosts| (seed, hosts))) {
        let mut world = equal_pair(seed);
        world.kernel.fences.reboot_after = Some(BEAT * 15);
        hosts.iter().for_each(|host| world.apply(config_without_peer(*host)));
        world.run_for(BEAT * 30);
        assert_eq!((fenced(&world).len(), world.kernel.exclusion.changes.len()), (0, 1), "{hosts:?}, seed {seed}");
        world.separate(A, B);
        world.run_for(BEAT * 200);
        assert_no_overlap(&world);
        assert!(world.kernel.trace.show().contains("was not seen to shut down"), "{hosts:?}, seed {seed}");
    }
}

#[test]
fn stopped_peer_can_be_removed_and_is_harmless_when_it_returns() {
    let cases = [(Fault::StopDaemon(B), 0), (Fault::PowerLoss(B), 1)];
    for (seed, (loss, calls)) in (0..LONG_SEEDS).flat_map(|seed| cases.clone().map(|case| (seed, case))) {
        let mut world = equal_pair(seed);
        world.apply(loss);
        world.run_for(BEAT * 20);
        world.apply(config_without_peer(A));
        world.run_for(BEAT * 5);
        assert_eq!(world.active_voters(A).unwrap(), ["a"], "seed {seed}");
        world.apply(Fault::Boot(B));
        world.run_for(BEAT * 100);
        world.apply(config_without_peer(B));
        world.run_for(BEAT * 10);
        restart(&mut world, B);
        world.run_for(BEAT * 100);
        assert_eq!((fenced(&world).len(), world.kernel.exclusion.changes.len()), (calls, 1), "seed {seed}");
    }
}

#[test]
fn later_daemons_do_not_treat_failed_fencing_as_successful() {
    for seed in 0..LONG_SEEDS {
        let mut world = equal_pair(seed);
        [A, B].into_iter().for_each(|host| set_fence(&mut world, host, Behaviour::Fails(1), BEAT));
        world.separate(A, B);
        for _ in 0..2 {
            world.run_for(BEAT * 20);
            restart(&mut world, A);
        }
        world.run_for(BEAT * 20);
        world.apply(config_without_peer(A));
        world.run_for(BEAT * 20);
        assert_eq!(world.active_voters(A).unwrap(), ["a", "b"], "seed {seed}");
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time, seed {seed}");
    }
}

/// With a `timeout` of one heartbeat, a session times out before its link does. If the next session kept that link
/// open, the late reply would be read but not counted as contact.
#[test]
fn peer_is_not_fenced_within_a_lease_of_a_late_reply_on_a_silent_link() {
    let cluster = Cluster { timeout: BEAT, fence: Some(FENCE), ..Cluster::new(&THREE[..2]).with_lease() };
    for seed in 0..60 {
        let mut world = cluster.build(seed, TraceLevel::Normal);
        // The resource is steady in some runs and not yet in others.
        let delay = world.kernel.rng.between((BEAT * 2, BEAT * 14));
        world.run_for(delay);
        // One more request gets through. Its reply is held, and then has a short window in which to arrive.
        let (now, held) = (world.now(), world.kernel.rng.between((BEAT, BEAT * 2)));
        world.apply(Fault::Cut(B, A));
        world.at(now + BEAT, Fault::Cut(A, B));
        world.at(now + held, Fault::Heal(B, A));
        world.at(now + held + BEAT * 2 / 3, Fault::Cut(B, A));
        world.run_for(BEAT * 10);
        assert_eq!(world.kernel.violations(), [""; 0], "seed {seed}");
        assert_eq!(fenced(&world), [(A, B)], "after a whole lease of silence, seed {seed}");
    }
}

#[test]
fn peer_is_not_fenced_for_a_reply_that_only_exceeds_the_timeout() {
    let cluster = Cluster { timeout: BEAT, fence: Some(FENCE), ..Cluster::new(&THREE[..2]).with_lease() };
    let mut given_up = 0;
    for seed in 0..60 {
        let mut world = cluster.build(seed, TraceLevel::Normal);
        let delay = world.kernel.rng.between((BEAT * 2, BEAT * 14));
        world.run_for(delay);
        world.apply(Fault::Cut(B, A));
        world.at(world.now() + BEAT * 3 / 2, Fault::Heal(B, A));
        world.run_for(BEAT * 20);
        assert_eq!((fenced(&world), world.kernel.exclusion.changes.len()), (vec![], 1), "seed {seed}");
        given_up += usize::from(world.kernel.trace.show().contains("no answer for 1s"));
    }
    assert!(given_up > 0);
}
