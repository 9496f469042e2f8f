//! Tests of clusters with the lease: timing guarantees and a fixed set of random runs. Long runs are started from the
//! command line.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::Cluster;
use crate::kernel::faults::{Fault, FaultMode, FreezeTarget};
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::scripts::ScriptProfile;
use crate::lease_runs::{self, Options, measure_takeover};
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const BEAT: Duration = Duration::from_secs(1);

/// Three nodes, heartbeat 1 s, lease 3 s, 1 s for `stop`; the resource runs on `a`.
fn running(seed: u64) -> World {
    let mut world = Cluster::three().with_lease().build(seed, TraceLevel::Normal);
    world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 5, BEAT * 6));
    world.run_for(delay);
    world
}

fn assert_no_overlap(world: &World) {
    assert_eq!(world.kernel.exclusion.overlaps, [], "it ran on two hosts at once");
    assert_eq!(world.kernel.exclusion.violations, []);
}

/// The longest duration over many seeds.
fn worst(seeds: u64, once: impl Fn(u64) -> Duration) -> Duration {
    (0..seeds).map(once).max().unwrap_or_default()
}

#[test]
fn failover_after_power_loss_happens_when_the_votes_expire() {
    // The hold of 4 s plus 1 %, counted from the last renewal, plus the time for the scripts.
    let worst = worst(50, |seed| measure_takeover(seed, BEAT));
    assert!(worst <= Duration::from_millis(4_300), "{worst:?}");
}

#[test]
fn failover_takes_under_half_a_second_with_short_heartbeats() {
    let worst = worst(50, |seed| measure_takeover(seed, BEAT / 10));
    assert!(worst <= Duration::from_millis(500), "{worst:?}");
}

#[test]
fn isolated_primary_stops_before_another_node_starts() {
    for seed in 0..20 {
        let mut world = running(seed);
        for other in [B, W] {
            world.apply(Fault::Cut(A, other));
            world.apply(Fault::Cut(other, A));
        }
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
    }
}

#[test]
fn dead_or_frozen_daemon_causes_stop_at_lease_expiry_and_failover() {
    let worst = worst(40, |seed| {
        let mut world = running(seed);
        world.apply(if seed % 2 == 0 { Fault::KillDaemon(A) } else { Fault::Freeze(A, FreezeTarget::Daemon) });
        let ran = world.until(BEAT * 31 / 10, "it is stopped on a", |world| !world.runs_on(A));
        assert!(ran > BEAT * 19 / 10, "{ran:?}, seed {seed}");
        let took = world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
        ran + took
    });
    assert!(worst <= Duration::from_millis(4_300), "{worst:?}");
}

#[test]
fn killing_and_restarting_the_daemon_causes_no_interruption() {
    for beat in [BEAT, BEAT / 10] {
        for seed in 0..10 {
            let mut world =
                Cluster { heartbeat: beat, ..Cluster::three() }.with_lease().build(seed, TraceLevel::Normal);
            world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
            let before = world.kernel.exclusion.changes.len();
            for downtime in [Duration::from_micros(50), beat / 10, beat] {
                world.run_for(BEAT * 3);
                world.apply(Fault::KillDaemon(A));
                world.run_for(downtime);
                world.apply(Fault::StartDaemon(A));
            }
            // `leave` extends the lease, so the next daemon has enough time however short the lease is.
            world.run_for(BEAT * 3);
            world.apply(Fault::Leave(A, BEAT * 3 / 2));
            world.run_for(BEAT * 9);
            assert_eq!(world.kernel.exclusion.changes.len(), before, "it ran all the time, seed {seed}");
            assert_eq!(world.role(A), Some(Role::Primary));
            assert_no_overlap(&world);
        }
    }
}

#[test]
fn killing_the_worker_causes_no_interruption() {
    for seed in 0..10 {
        let mut world = running(seed);
        for _ in 0..5 {
            world.apply(Fault::KillWorker(A));
            world.run_for(BEAT * 3);
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
        assert_no_overlap(&world);
    }
}

#[test]
fn replacement_worker_on_an_isolated_node_stops_in_time() {
    for seed in 0..20 {
        let mut world = running(seed);
        for other in [B, W] {
            world.apply(Fault::Cut(A, other));
            world.apply(Fault::Cut(other, A));
        }
        let delay = world.kernel.rng.between((Duration::ZERO, BEAT * 2));
        world.run_for(delay);
        world.apply(Fault::KillWorker(A));
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
    }
}

#[test]
fn frozen_worker_is_replaced_before_its_lease_expires() {
    for seed in 0..10 {
        let mut world = running(seed);
        world.apply(Fault::Freeze(A, FreezeTarget::Workers));
        world.run_for(BEAT * 10);
        assert_no_overlap(&world);
        assert!(world.has_run_for(BEAT));
    }
}

#[test]
fn switchover_takes_no_longer_than_the_scripts() {
    let worst = worst(20, |seed| {
        let mut world = running(seed);
        world.apply(Fault::Switchover(A, Some(B)));
        let took = world.until(BEAT * 3, "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
        assert_eq!((world.role(A), world.role(B)), (Some(Role::Secondary), Some(Role::Primary)));
        took
    });
    assert!(worst <= Duration::from_millis(200), "{worst:?}");
}

#[test]
fn node_can_request_a_switchover_to_itself_regardless_of_priority() {
    let worst = worst(20, |seed| {
        let mut world = running(seed);
        // Request the switchover on the secondary itself: first from the preferred node to the other, then back.
        world.apply(Fault::Switchover(B, Some(B)));
        let there = world.until(BEAT * 3, "it runs on b", |world| world.runs_on(B));
        world.run_for(BEAT * 3);
        world.apply(Fault::Switchover(A, Some(A)));
        let back = world.until(BEAT * 3, "it runs on a", |world| world.runs_on(A));
        assert_no_overlap(&world);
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
fn standby_that_cannot_spawn_processes_does_not_block_the_primary() {
    for seed in 0..5 {
        let mut world = running(seed);
        world.apply(Fault::NoProcesses(B, true));
        world.apply(Fault::KillWorker(B));
        world.run_for(BEAT * 10);
        world.apply(Fault::ResourceDies(A));
        runs_again_within(&mut world, BEAT * 20);
        assert_no_overlap(&world);
    }
}

#[test]
fn primary_that_cannot_spawn_processes_keeps_the_lease() {
    for seed in 0..5 {
        let mut world = running(seed);
        world.apply(Fault::NoProcesses(A, true));
        // Without `status`, a running resource looks the same as a dead one.
        world.run_for(BEAT * 40);
        assert!(world.runs_on(A));
        world.apply(Fault::ResourceDies(A));
        world.apply(Fault::NoProcesses(A, false));
        runs_again_within(&mut world, BEAT * 40);
        assert_no_overlap(&world);
    }
}

#[test]
fn supported_faults_never_cause_an_overlap() {
    let options = Options {
        hours: 12.0,
        seed: 0,
        threads: 2,
        mode: FaultMode::Covered,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    let summary = lease_runs::run_many(&options);
    assert_eq!(summary.first_failure, None);
}

#[test]
fn cluster_recovers_after_any_faults() {
    let options = Options {
        hours: 4.0,
        seed: 0,
        threads: 2,
        mode: FaultMode::Beyond,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    let summary = lease_runs::run_many(&options);
    assert_eq!(summary.first_failure, None);
}

#[test]
fn everyday_operations_cause_no_unnecessary_interruption() {
    let options = Options {
        hours: 1.0,
        seed: 0,
        threads: 2,
        mode: FaultMode::Fair,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    assert_eq!(lease_runs::run_many(&options).first_failure, None);
}

/// A `status` that takes longer than a heartbeat keeps the resource from becoming steady, so the worker reports between
/// two renewals.
#[test]
fn frozen_worker_is_replaced_in_time_even_if_it_reported_since_the_renewal() {
    for seed in 0..8 {
        let takes = BEAT * 17 / 10;
        let script_profile = ScriptProfile { status_takes: (takes, takes), ..ScriptProfile::healthy() };
        let mut world = Cluster { script_profile, ..Cluster::three().with_lease() }.build(seed, TraceLevel::Normal);
        world.run_for(BEAT * 15);
        let calls = |world: &World| !world.kernel.scripts_of_others((A, ResourceId::FIRST), Pid(0)).is_empty();
        world.until(BEAT * 40, "status is called", calls);
        world.until(BEAT * 2, "it has ended", |world| !calls(world));
        world.run_for(BEAT / 100);
        world.apply(Fault::Freeze(A, FreezeTarget::Workers));
        world.run_for(BEAT * 10);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time, seed {seed}");
    }
}

#[test]
fn resources_sharing_links_are_adopted_and_taken_over_independently() {
    let mut world = Cluster { resources: 3, ..Cluster::three().with_lease() }.build(0, TraceLevel::Normal);
    let locations = |world: &World| world.kernel.exclusions().flat_map(|of| of.running().to_vec()).collect::<Vec<_>>();
    world.run_for(BEAT * 15);
    world.apply(Fault::Switchover(A, Some(B)));
    world.run_for(BEAT * 15);
    assert_eq!((locations(&world), world.open_endpoints()), (vec![B, A, A], 12));
    world.apply(Fault::Leave(A, BEAT / 10));
    world.run_for(BEAT * 15);
    assert!(world.has_run_for(BEAT * 20) && world.kernel.adoptions == 2);
    world.isolate(A);
    world.run_for(BEAT * 10);
    assert_eq!((locations(&world), world.kernel.violations()), (vec![B; 3], vec![]));
    world.kernel.set_runs((A, ResourceId(2)), true, "by hand");
    assert!(world.kernel.violations()[0].starts_with("web2: "), "the last one is watched like the first");
}

#[test]
fn many_resources_start_soon_after_a_slow_disk_recovers() {
    let mut world = Cluster { resources: 34, ..Cluster::three().with_lease() }.build(0, TraceLevel::Off);
    for host in [A, B, W] {
        world.apply(Fault::DiskSlow(host, BEAT * 3));
        world.at(BEAT * 8, Fault::DiskSlow(host, Duration::ZERO));
    }
    world.until(BEAT * 40, "all run", |world| world.has_run_for(BEAT));
}

#[test]
fn same_seed_gives_same_trace() {
    let (first, _) = lease_runs::run_one(5, FaultMode::Beyond, None, TraceLevel::Verbose);
    let (second, _) = lease_runs::run_one(5, FaultMode::Beyond, None, TraceLevel::Verbose);
    assert!(first.kernel.trace.lines().len() > 1_000);
    assert!(first.kernel.trace.lines() == second.kernel.trace.lines());
}

#[test]
fn adopted_primary_stops_the_resource_if_its_role_changes_at_once() {
    for at in 0..20 {
        let mut world = running(at);
        world.apply(Fault::KillDaemon(A));
        world.run_for(BEAT / 10);
        world.apply(Fault::StartDaemon(A));
        // By then the worker has reported that the resource keeps running. The new role has not begun yet, or has only
        // just begun.
        world.run_for(Duration::from_millis(5 * at));
        world.apply(Fault::SetRole(A, Role::Init));
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
    }
}
