//! Whom the fence script is called for, and what follows: a holder that a majority has not heard for a whole lease, of two hosts the other one, and
//! nobody else.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, Mood};
use crate::trace::Detail;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const BEAT: Duration = Duration::from_secs(1);
const SEEDS: u64 = 6;
/// For what has many cases, or takes minutes of a cluster.
const LONG_SEEDS: u64 = 2;
const FENCE: &str = " fence /bin/fence\n";
const REQUIRED: &str = " fence /bin/fence\n fence_required on\n";

/// The resource runs on `a`, of these nodes.
fn running_on(nodes: &[Node], fence: &'static str, seed: u64) -> World {
    let mut cluster = Cluster::new(nodes).with_lease();
    cluster.fence = Some(fence);
    let mut world = cluster.build(seed, Detail::Story);
    world.until(BEAT * 6, "it runs on a", |world| world.runs_on(A));
    let anywhere = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(anywhere);
    world
}

const THREE: [Node; 3] =
    [Node::new("a", Role::Primary), Node::new("b", Role::Secondary), Node::new("w", Role::Watchdog)];

fn running(seed: u64) -> World {
    running_on(&THREE, FENCE, seed)
}

fn pair(seed: u64) -> World {
    running_on(&[Node::new("a", Role::Primary), Node::new("b", Role::Secondary)], FENCE, seed)
}

fn cut(world: &mut World, one: HostId, other: HostId) {
    world.apply(Fault::Cut(one, other));
    world.apply(Fault::Cut(other, one));
}

/// Who was fenced, by whom.
fn fenced(world: &World) -> Vec<(HostId, HostId)> {
    assert_eq!(world.kernel.exclusion.violations, []);
    world.kernel.fences.done.iter().map(|(_, by, whom)| (*by, *whom)).collect()
}

fn never_twice(world: &World) {
    assert_eq!(world.kernel.exclusion.overlaps, [], "it ran on two hosts at once");
}

fn set_fence(world: &mut World, host: HostId, fence: Behaviour, takes: Duration) {
    let mood = Mood { fence, fence_takes: (takes, takes), ..Mood::good() };
    world.apply(Fault::SetMood(host, Box::new(mood)));
}

#[test]
fn nobody_is_fenced_whatever_operators_do_among_healthy_nodes() {
    let orders: [&[Fault]; 6] = [
        &[Fault::Operator(B, Role::Primary)],
        &[Fault::Operator(A, Role::Secondary), Fault::Operator(B, Role::Primary)],
        &[Fault::Switchover(A, Some(B))],
        &[Fault::StopDaemon(A)],
        &[Fault::KillDaemon(A)],
        &[Fault::KillWorker(A)],
    ];
    for (orders, seed) in orders.iter().flat_map(|orders| (0..SEEDS).map(move |seed| (orders, seed))) {
        let mut world = running(seed);
        for order in *orders {
            world.apply(order.clone());
            let soon = world.kernel.rng.between((Duration::ZERO, BEAT));
            world.run_for(soon);
        }
        world.run_for(BEAT * 20);
        assert_eq!(fenced(&world), [], "{orders:?}, seed {seed}");
        never_twice(&world);
    }
}

#[test]
fn a_daemon_with_role_on_start_primary_that_starts_again_fences_nobody() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        let down = world.kernel.rng.between((BEAT / 10, BEAT * 12));
        world.apply(Fault::StopDaemon(A));
        world.run_for(down);
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 20);
        assert_eq!(fenced(&world), [], "seed {seed}, down for {down:?}");
        never_twice(&world);
    }
}

#[test]
fn of_two_that_want_to_take_over_none_fences_the_other() {
    let nodes = [THREE[0], THREE[1], THREE[2], Node::new("c", Role::Secondary), Node::new("v", Role::Watchdog)];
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
fn a_primary_that_has_lost_its_power_is_fenced_while_its_votes_are_waited_for() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::three().with_lease();
        // Its votes are bound for 33 s.
        cluster.stop_timeout = BEAT * 3;
        cluster.fence = Some(FENCE);
        let mut world = cluster.build(seed, Detail::Story);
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
fn a_host_that_was_frozen_is_off_before_it_wakes() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.apply(Fault::Pause(A));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
        world.run_for(BEAT * 2);
        world.apply(Fault::Resume(A));
        world.run_for(BEAT * 5);
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
        never_twice(&world);
    }
}

#[test]
fn a_call_that_is_under_way_goes_on_when_its_node_has_taken_over() {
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
fn a_script_that_fails_is_called_again_with_pauses_until_the_node_is_back() {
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
fn where_fencing_is_required_nothing_starts_before_it() {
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
fn where_fencing_is_required_who_says_goodbye_or_is_back_need_not_be_fenced() {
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
fn after_an_outage_of_the_whole_network_nobody_is_fenced() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        let ways = [(A, B), (A, W), (B, W)];
        ways.iter().for_each(|(one, other)| cut(&mut world, *one, *other));
        let lasts = world.kernel.rng.between((BEAT * 5, BEAT * 30));
        world.run_for(lasts);
        for (one, other) in ways {
            world.apply(Fault::Heal(one, other));
            world.apply(Fault::Heal(other, one));
        }
        world.until(BEAT * 15, "it runs again", |world| !world.kernel.exclusion.running().is_empty());
        world.run_for(BEAT * 10);
        assert_eq!(fenced(&world), [], "seed {seed}, {lasts:?}");
        never_twice(&world);
    }
}

#[test]
fn of_two_hosts_the_one_that_is_left_takes_over() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        world.apply(Fault::PowerLoss(A));
        let took = world.until(BEAT * 20, "it runs on b", |world| world.runs_on(B));
        assert!(took >= BEAT * 9, "a would have had its head start: {took:?}");
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
        assert!(world.has_run_for(BEAT * 90), "without the vote of a");
        // It is asked like any voter then.
        world.apply(Fault::Boot(A));
        world.run_for(BEAT * 20);
        assert!(world.has_run_for(BEAT * 110) || world.runs_on(A));
        world.apply(Fault::Switchover(B, Some(A)));
        world.run_for(BEAT * 5);
        assert!(world.runs_on(A));
        assert_eq!(fenced(&world).len(), 1);
        never_twice(&world);
    }
}

#[test]
fn of_two_hosts_the_loss_of_the_one_that_stands_by_interrupts_nothing() {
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
fn of_two_hosts_the_one_that_is_stopped_in_order_is_not_switched_off() {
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
        never_twice(&world);
        // What it said last counts until it is back.
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), [(B, A)], "seed {seed}");
        assert!(world.runs_on(B));
    }
}

#[test]
fn two_hosts_that_are_cut_from_each_other_do_not_switch_each_other_off() {
    for seed in 0..SEEDS {
        let mut world = pair(seed);
        set_fence(&mut world, A, Behaviour::Works, BEAT * 4);
        world.kernel.fences.on_again = Some(BEAT * 15);
        cut(&mut world, A, B);
        // The one that is back has not heard the other one since.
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

/// Nobody can tell that it is off, and nobody else can start the resource.
#[test]
fn of_two_hosts_the_loss_of_the_one_that_stands_by_interrupts_nothing_though_the_fence_fails() {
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
        // Its vote is free when the lease is given back.
        world.apply(Fault::Switchover(A, Some(B)));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
        assert_eq!(fenced(&world), [], "seed {seed}");
        never_twice(&world);
    }
}

#[test]
fn two_hosts_that_lose_their_power_together_go_on_when_both_are_back() {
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
        never_twice(&world);
    }
}

/// Two hosts of which neither is primary by its file; it runs on `a`.
fn equal_pair(seed: u64) -> World {
    running_on(&[Node::new("a", Role::Secondary), Node::new("b", Role::Secondary)], FENCE, seed)
}

fn restart(world: &mut World, host: HostId) {
    world.apply(Fault::KillDaemon(host));
    world.run_for(BEAT / 10);
    world.apply(Fault::StartDaemon(host));
}

#[test]
fn a_host_that_is_back_with_its_own_vote_on_disk_lets_the_new_holder_go_first() {
    // Whether or not its script can say that nothing runs there.
    for (seed, status) in
        (0..LONG_SEEDS).flat_map(|seed| [Behaviour::Works, Behaviour::Hangs].map(|status| (seed, status)))
    {
        let mut world = equal_pair(seed);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 20, "it runs on b", |world| world.runs_on(B));
        set_fence(&mut world, B, Behaviour::Works, BEAT * 4);
        let mood = Mood { status, fence_takes: (BEAT * 4, BEAT * 4), ..Mood::good() };
        world.apply(Fault::SetMood(A, Box::new(mood)));
        world.apply(Fault::Boot(A));
        world.run_for(BEAT * 15);
        cut(&mut world, A, B);
        world.run_for(BEAT * 100);
        assert_eq!(fenced(&world), [(B, A), (B, A)], "{status:?}, seed {seed}");
        assert!(world.runs_on(B) && world.has_run_for(BEAT * 110), "{status:?}, seed {seed}");
    }
}

#[test]
fn of_two_hosts_the_one_that_is_left_goes_on_under_its_next_daemon() {
    // The other one is turned off, has ended in order, cannot be turned off, and is not missed yet.
    let ways = [
        (Fault::PowerLoss(B), Behaviour::Works, 20, 1),
        (Fault::StopDaemon(B), Behaviour::Works, 20, 0),
        (Fault::PowerLoss(B), Behaviour::Fails(1), 20, 0),
        (Fault::PowerLoss(B), Behaviour::Works, 1, 0),
    ];
    for ((loss, fence, after, calls), seed) in ways.iter().flat_map(|way| (0..LONG_SEEDS).map(move |seed| (way, seed)))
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
        never_twice(&world);
    }
}

#[test]
fn of_two_hosts_the_one_that_is_left_has_its_lease_after_a_restart_during_a_pause() {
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

/// Two hosts, on `a` of which it runs, and a witness that is in its own file alone; with a file that has all three for each.
fn pair_and_a_stranger(seed: u64) -> (World, [Fault; 2]) {
    let mut cluster = Cluster::new(&THREE).with_lease();
    cluster.fence = Some(FENCE);
    let file = |host: HostId, edition, nodes| {
        Fault::Voters(host, edition, Box::new(cluster.config_with(host.0, |node| node < nodes)))
    };
    let mut world = cluster.build(seed, Detail::Story);
    [A, B, W].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
    for host in [A, B] {
        world.apply(file(host, 1, 2));
        world.apply(Fault::Boot(host));
    }
    world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
    world.apply(Fault::Boot(W));
    world.run_for(BEAT * 12);
    world.kernel.fences.on_again = Some(BEAT * 15);
    (world, [A, B].map(|host| file(host, 2, 3)))
}

/// The other one goes on alone by its own file, whatever this one and the third agree on.
#[test]
fn a_third_node_that_only_one_of_two_hosts_knows_of_makes_no_second_majority() {
    let orders: [&[HostId]; 4] = [&[A], &[B], &[A, B], &[B, A]];
    // The cut comes before the last reload, in the midst of what follows from it, and later.
    let moments = [None, Some(0), Some(2), Some(500), Some(1_500), Some(10_000)];
    let cases = orders.into_iter().flat_map(|hosts| moments.map(|after_ms| (hosts, after_ms)));
    for (seed, (hosts, after_ms)) in (0..).zip(cases.cycle().take(48)) {
        let (mut world, files) = pair_and_a_stranger(seed);
        for host in hosts {
            world.run_for(BEAT * 5);
            if after_ms.is_none() && Some(host) == hosts.last() {
                cut(&mut world, A, B);
            }
            // In the second half by a restart.
            if seed >= 24 {
                world.apply(Fault::KillDaemon(*host));
                world.at(world.now() + BEAT / 10, Fault::StartDaemon(*host));
            }
            world.apply(files[host.0].clone());
        }
        world.run_for(Duration::from_millis(after_ms.unwrap_or(0)));
        cut(&mut world, A, B);
        world.run_for(BEAT * 100);
        assert_eq!(world.kernel.exclusion.overlaps, [], "{hosts:?}, cut after {after_ms:?} ms, seed {seed}");
    }
}

#[test]
fn two_hosts_get_a_witness_without_an_interruption_and_go_on_with_it() {
    for (seed, order) in (0..LONG_SEEDS).flat_map(|seed| [[A, B], [B, A]].map(|order| (seed, order))) {
        let (mut world, files) = pair_and_a_stranger(seed);
        for host in order {
            world.apply(files[host.0].clone());
            world.run_for(BEAT * 80);
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time: {order:?}, seed {seed}");
        assert_eq!([A, B].map(|host| world.voters_in_force(host).unwrap().len()), [3, 3]);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
    }
}

#[test]
fn while_only_the_primary_has_the_witness_in_its_file_either_host_may_fail() {
    for (seed, (lost, left)) in (0..LONG_SEEDS).flat_map(|seed| [(A, B), (B, A)].map(|hosts| (seed, hosts))) {
        let (mut world, [file, _]) = pair_and_a_stranger(seed);
        world.apply(file);
        world.run_for(BEAT * 10);
        world.apply(Fault::PowerLoss(lost));
        world.run_for(BEAT * 200);
        assert!(
            world.runs_on(left) && world.has_run_for(BEAT * 180),
            "{lost:?} is lost, seed {seed}\n{}",
            world.kernel.trace.show()
        );
        never_twice(&world);
    }
}

#[test]
fn a_witness_that_only_one_of_two_hosts_has_dropped_makes_no_second_majority() {
    let mut cluster = Cluster::new(&THREE).with_lease();
    cluster.fence = Some(FENCE);
    let cases = [A, B].into_iter().flat_map(|host| [0, 1, 10].map(|after| (host, after)));
    for (seed, (host, after)) in (0..).zip(cases.cycle().take(12)) {
        let mut world = running(seed);
        world.kernel.fences.on_again = Some(BEAT * 15);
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
