//! Tests of clusters with the lease: timing guarantees and a fixed set of random runs. Long runs are started from the
//! command line.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::Cluster;
use crate::kernel::faults::{Fault, Weather, Whom};
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::scripts::Mood;
use crate::proof::{self, Plan, takeover};
use crate::trace::Detail;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const BEAT: Duration = Duration::from_secs(1);

/// Three nodes, heartbeat 1 s, lease 3 s, 1 s for `stop`; the resource runs on `a`.
fn running(seed: u64) -> World {
    let mut world = Cluster::three().with_lease().build(seed, Detail::Story);
    world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
    let anywhere = world.kernel.rng.between((BEAT * 5, BEAT * 6));
    world.run_for(anywhere);
    world
}

fn never_twice(world: &World) {
    assert_eq!(world.kernel.exclusion.overlaps, [], "it ran on two hosts at once");
    assert_eq!(world.kernel.exclusion.violations, []);
}

/// The longest duration over many seeds.
fn worst(seeds: u64, once: impl Fn(u64) -> Duration) -> Duration {
    (0..seeds).map(once).max().unwrap_or_default()
}

#[test]
fn loss_of_power_is_made_good_when_the_votes_are_free() {
    // The hold of 4 s plus 1 %, counted from the last renewal, plus the time for the scripts.
    let worst = worst(50, |seed| takeover(seed, BEAT));
    assert!(worst <= Duration::from_millis(4_300), "{worst:?}");
}

#[test]
fn at_short_heartbeats_it_is_made_good_in_less_than_half_a_second() {
    let worst = worst(50, |seed| takeover(seed, BEAT / 10));
    assert!(worst <= Duration::from_millis(500), "{worst:?}");
}

#[test]
fn an_isolated_primary_stops_before_another_node_starts() {
    for seed in 0..20 {
        let mut world = running(seed);
        for other in [B, W] {
            world.apply(Fault::Cut(A, other));
            world.apply(Fault::Cut(other, A));
        }
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        never_twice(&world);
    }
}

#[test]
fn with_a_main_daemon_that_stays_dead_or_frozen_the_resource_ends_with_its_lease_and_is_taken_over() {
    let worst = worst(40, |seed| {
        let mut world = running(seed);
        world.apply(if seed % 2 == 0 { Fault::KillDaemon(A) } else { Fault::Freeze(A, Whom::Daemon) });
        let ran = world.until(BEAT * 31 / 10, "it is stopped on a", |world| !world.runs_on(A));
        assert!(ran > BEAT * 19 / 10, "{ran:?}, seed {seed}");
        let took = world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        never_twice(&world);
        ran + took
    });
    assert!(worst <= Duration::from_millis(4_300), "{worst:?}");
}

#[test]
fn a_daemon_that_is_killed_and_started_again_costs_the_resource_nothing() {
    for beat in [BEAT, BEAT / 10] {
        for seed in 0..10 {
            let mut world = Cluster { heartbeat: beat, ..Cluster::three() }.with_lease().build(seed, Detail::Story);
            world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
            let before = world.kernel.exclusion.changes.len();
            for away in [Duration::from_micros(50), beat / 10, beat] {
                world.run_for(BEAT * 3);
                world.apply(Fault::KillDaemon(A));
                world.run_for(away);
                world.apply(Fault::StartDaemon(A));
            }
            // `leave` extends the lease, so the next daemon has enough time however short the lease is.
            world.run_for(BEAT * 3);
            world.apply(Fault::Leave(A, BEAT * 3 / 2));
            world.run_for(BEAT * 9);
            assert_eq!(world.kernel.exclusion.changes.len(), before, "it ran all the time, seed {seed}");
            assert_eq!(world.role(A), Some(Role::Primary));
            never_twice(&world);
        }
    }
}

#[test]
fn a_worker_that_is_killed_costs_the_resource_nothing() {
    for seed in 0..10 {
        let mut world = running(seed);
        for _ in 0..5 {
            world.apply(Fault::KillWorker(A));
            world.run_for(BEAT * 3);
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
        never_twice(&world);
    }
}

#[test]
fn a_worker_that_is_killed_while_the_node_is_alone_is_followed_by_one_that_stops_in_time() {
    for seed in 0..20 {
        let mut world = running(seed);
        for other in [B, W] {
            world.apply(Fault::Cut(A, other));
            world.apply(Fault::Cut(other, A));
        }
        let anywhere = world.kernel.rng.between((Duration::ZERO, BEAT * 2));
        world.run_for(anywhere);
        world.apply(Fault::KillWorker(A));
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        never_twice(&world);
    }
}

#[test]
fn a_worker_that_stands_still_is_replaced_before_its_lease_is_over() {
    for seed in 0..10 {
        let mut world = running(seed);
        world.apply(Fault::Freeze(A, Whom::Workers));
        world.run_for(BEAT * 10);
        never_twice(&world);
        assert!(world.has_run_for(BEAT));
    }
}

#[test]
fn a_switchover_takes_no_longer_than_the_scripts() {
    let worst = worst(20, |seed| {
        let mut world = running(seed);
        world.apply(Fault::Switchover(A, Some(B)));
        let took = world.until(BEAT * 3, "it runs on b", |world| world.runs_on(B));
        never_twice(&world);
        assert_eq!((world.role(A), world.role(B)), (Some(Role::Secondary), Some(Role::Primary)));
        took
    });
    assert!(worst <= Duration::from_millis(200), "{worst:?}");
}

#[test]
fn a_node_that_wants_it_for_itself_gets_it_whatever_its_priority_and_back_again() {
    let worst = worst(20, |seed| {
        let mut world = running(seed);
        // Request the switchover on the secondary itself: first from the preferred node to the other, then back.
        world.apply(Fault::Switchover(B, Some(B)));
        let there = world.until(BEAT * 3, "it runs on b", |world| world.runs_on(B));
        world.run_for(BEAT * 3);
        world.apply(Fault::Switchover(A, Some(A)));
        let back = world.until(BEAT * 3, "it runs on a", |world| world.runs_on(A));
        never_twice(&world);
        assert_eq!((world.role(A), world.role(B)), (Some(Role::Primary), Some(Role::Secondary)));
        there.max(back)
    });
    assert!(worst <= Duration::from_millis(200), "{worst:?}");
}

/// Waits until the resource has run on one host for five heartbeats without interruption.
fn runs_again_within(world: &mut World, span: Duration) {
    world.until(span, "it runs again", |world| world.has_run_for(BEAT * 5));
}

#[test]
fn a_standby_that_can_start_no_process_does_not_keep_the_primary_from_starting() {
    for seed in 0..5 {
        let mut world = running(seed);
        world.apply(Fault::NoProcesses(B, true));
        world.apply(Fault::KillWorker(B));
        world.run_for(BEAT * 10);
        world.apply(Fault::ResourceDies(A));
        runs_again_within(&mut world, BEAT * 20);
        never_twice(&world);
    }
}

#[test]
fn a_primary_that_can_start_no_process_leaves_a_dead_resource_to_another_node() {
    for seed in 0..5 {
        let mut world = running(seed);
        world.apply(Fault::NoProcesses(A, true));
        world.run_for(BEAT * 3);
        world.apply(Fault::ResourceDies(A));
        runs_again_within(&mut world, BEAT * 40);
        assert!(world.runs_on(B));
        never_twice(&world);
    }
}

#[test]
fn whatever_goes_wrong_within_the_rule_it_never_runs_twice() {
    let plan = Plan {
        hours: 12.0,
        seed: 0,
        threads: 2,
        weather: Weather::Rule,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    let summary = proof::many(&plan);
    assert_eq!(summary.broken, None);
}

#[test]
fn whatever_goes_wrong_one_node_runs_it_when_that_is_over() {
    let plan = Plan {
        hours: 4.0,
        seed: 0,
        threads: 2,
        weather: Weather::Beyond,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    let summary = proof::many(&plan);
    assert_eq!(summary.broken, None);
}

#[test]
fn on_ordinary_days_nothing_is_interrupted_without_need() {
    let plan = Plan {
        hours: 1.0,
        seed: 0,
        threads: 2,
        weather: Weather::Fair,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    assert_eq!(proof::many(&plan).broken, None);
}

/// A `status` that takes longer than a heartbeat keeps the resource from becoming steady, so the worker reports between
/// two renewals.
#[test]
fn a_frozen_worker_is_replaced_in_time_though_it_has_spoken_since_its_last_renewal() {
    for seed in 0..8 {
        let takes = BEAT * 17 / 10;
        let mood = Mood { status_takes: (takes, takes), ..Mood::good() };
        let mut world = Cluster { mood, ..Cluster::three().with_lease() }.build(seed, Detail::Story);
        world.run_for(BEAT * 15);
        let calls = |world: &World| !world.kernel.scripts_of_others((A, ResourceId::FIRST), Pid(0)).is_empty();
        world.until(BEAT * 40, "status is called", calls);
        world.until(BEAT * 2, "it has ended", |world| !calls(world));
        world.run_for(BEAT / 100);
        world.apply(Fault::Freeze(A, Whom::Workers));
        world.run_for(BEAT * 10);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time, seed {seed}");
    }
}

#[test]
fn resources_that_share_links_are_adopted_and_taken_over_each_by_itself() {
    let mut world = Cluster { resources: 3, ..Cluster::three().with_lease() }.build(0, Detail::Story);
    let places = |world: &World| world.kernel.exclusions().flat_map(|of| of.running().to_vec()).collect::<Vec<_>>();
    world.run_for(BEAT * 15);
    world.apply(Fault::Switchover(A, Some(B)));
    world.run_for(BEAT * 15);
    assert_eq!((places(&world), world.open_ends()), (vec![B, A, A], 12));
    world.apply(Fault::Leave(A, BEAT / 10));
    world.run_for(BEAT * 15);
    assert!(world.has_run_for(BEAT * 20) && world.kernel.adoptions == 2);
    world.isolate(A);
    world.run_for(BEAT * 10);
    assert_eq!((places(&world), world.kernel.broken()), (vec![B; 3], vec![]));
    world.kernel.set_runs((A, ResourceId(2)), true, "by hand");
    assert!(world.kernel.broken()[0].starts_with("web2: "), "the last one is watched like the first");
}

#[test]
fn a_disk_that_was_slow_for_many_resources_is_not_slow_for_minutes_after() {
    let mut world = Cluster { resources: 34, ..Cluster::three().with_lease() }.build(0, Detail::Off);
    for host in [A, B, W] {
        world.apply(Fault::DiskSlow(host, BEAT * 3));
        world.at(BEAT * 8, Fault::DiskSlow(host, Duration::ZERO));
    }
    world.until(BEAT * 40, "all run", |world| world.has_run_for(BEAT));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let (first, _) = proof::one(5, Weather::Beyond, None, Detail::All);
    let (second, _) = proof::one(5, Weather::Beyond, None, Detail::All);
    assert!(first.kernel.trace.lines().len() > 1_000);
    assert!(first.kernel.trace.lines() == second.kernel.trace.lines());
}

#[test]
fn who_takes_the_primary_over_from_a_dead_daemon_stops_it_when_its_role_changes_at_once() {
    for at in 0..20 {
        let mut world = running(at);
        world.apply(Fault::KillDaemon(A));
        world.run_for(BEAT / 10);
        world.apply(Fault::StartDaemon(A));
        // By then the worker has reported that the resource keeps running. The new role has not begun yet, or has only
        // just begun.
        world.run_for(Duration::from_millis(5 * at));
        world.apply(Fault::Operator(A, Role::Init));
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        never_twice(&world);
    }
}
