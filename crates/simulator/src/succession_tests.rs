//! Tests of process replacement on one host: daemons that restart, and workers that die while responsible for a
//! resource.

use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::{Fault, Whom};
use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::scripts::Mood;
use crate::trace::Detail;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const BEAT: Duration = Duration::from_secs(1);
const SEEDS: u64 = 10;

/// A cluster in which the resource runs on `a`. Its `stop` takes much longer than the hold, and its `kill` is fast.
fn running(seed: u64) -> World {
    let mut cluster = Cluster::three().with_lease();
    (cluster.kill_timeout, cluster.stop_timeout) = (Some(BEAT), BEAT * 20);
    cluster.mood = Mood { stop_takes: (BEAT * 15, BEAT * 15), stops_last: true, ..Mood::good() };
    let mut world = cluster.build(seed, Detail::Story);
    world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
    let anywhere = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(anywhere);
    world
}

fn epoch(world: &World) -> Option<u64> {
    world.workers(A).next()?.core.permit()?.epoch
}

#[test]
fn daemons_that_are_replaced_go_on_with_the_epoch_and_need_no_disk() {
    for hosts in [&[A][..], &[A, B, W]] {
        for seed in 0..SEEDS {
            let mut world = running(seed);
            let before = epoch(&world).unwrap();
            [A, B, W].into_iter().for_each(|host| world.apply(Fault::DiskFull(host, true)));
            for _ in 0..3 {
                for host in hosts {
                    world.apply(Fault::KillDaemon(*host));
                    let away = world.kernel.rng.between((BEAT / 10, BEAT));
                    world.at(world.now() + away, Fault::StartDaemon(*host));
                }
                world.run_for(BEAT * 10);
            }
            assert!(world.runs_on(A) && world.has_run_for(BEAT * 40), "{hosts:?}, seed {seed}");
            assert_eq!(epoch(&world), Some(before), "{hosts:?}, seed {seed}");
        }
    }
}

#[test]
fn what_a_killed_worker_has_left_is_killed_though_no_record_tells_of_its_lease() {
    // Kill the worker during `stop`, and before it.
    for after in [BEAT * 4, Duration::ZERO] {
        for seed in 0..SEEDS {
            let mut world = running(seed);
            world.apply(Fault::KillDaemon(A));
            world.apply(Fault::LoseRecords(A));
            world.run_for(after);
            world.apply(Fault::KillWorker(A));
            world.isolate(A);
            world.apply(Fault::StartDaemon(A));
            world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
            assert_eq!(world.kernel.exclusion.overlaps, [], "{after:?}, seed {seed}");
        }
    }
}

#[test]
fn the_lease_of_a_worker_that_died_long_ago_keeps_no_node_from_being_primary() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.isolate(A);
        world.apply(Fault::KillWorker(A));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
        world.recover(&[Role::Secondary, Role::Secondary, Role::Watchdog], &[], BEAT);
        world.run_for(BEAT * 30);
        world.apply(Fault::Operator(A, Role::Primary));
        world.until(BEAT * 10, "it is back on a", |world| world.runs_on(A));
    }
}

#[test]
fn all_daemons_may_be_away_for_the_lease_less_a_heartbeat_and_the_time_to_renew_it() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        // Vary which of two consecutive heartbeats the fault follows.
        world.run_for(BEAT * u32::from(seed % 2 == 0));
        for host in [A, B, W] {
            world.apply(Fault::KillDaemon(host));
            world.at(world.now() + BEAT * 3 / 2, Fault::StartDaemon(host));
        }
        world.run_for(BEAT * 10);
        assert!(world.runs_on(A) && world.has_run_for(BEAT * 20), "seed {seed}");
    }
}

#[test]
fn a_worker_that_is_adopted_during_a_slow_start_is_not_taken_for_silent() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::three().with_lease();
        cluster.start_timeout = BEAT * 20;
        cluster.mood = Mood { start_takes: (BEAT * 10, BEAT * 10), ..Mood::good() };
        let mut world = cluster.build(seed, Detail::Story);
        world.until(BEAT * 9, "a starts it", |world| world.kernel.is_starting((A, ResourceId::FIRST)));
        world.apply(Fault::KillDaemon(A));
        world.run_for(BEAT / 10);
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 25);
        assert!(world.runs_on(A) && world.has_run_for(BEAT * 14), "seed {seed}");
        assert!(!world.kernel.trace.show().contains("kills worker"), "seed {seed}");
    }
}

#[test]
fn a_standby_whose_worker_is_frozen_gets_another_one_and_takes_over() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.apply(Fault::Freeze(B, Whom::Workers));
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 20, "it runs on b", |world| world.runs_on(B));
    }
}

#[test]
fn a_primary_that_is_stopped_and_started_while_the_witness_is_off_gives_its_vote_at_once() {
    for seed in 0..SEEDS {
        let mut world = Cluster::three().with_lease().build(seed, Detail::Story);
        world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
        world.apply(Fault::PowerLoss(W));
        world.run_for(BEAT * 20);
        world.apply(Fault::StopDaemon(A));
        world.until(BEAT * 5, "hastmon has ended on a", |world| world.daemon(A).is_none());
        world.run_for(BEAT / 10);
        world.apply(Fault::StartDaemon(A));
        world.until(BEAT * 2, "it runs again", |world| world.runs_on(A) || world.runs_on(B));
    }
}

/// Changes the node list of a host and applies it by a daemon restart instead of a reload.
fn restart_with(world: &mut World, host: HostId, config: Config) {
    world.apply(Fault::KillDaemon(host));
    world.apply(Fault::Voters(host, 1, Box::new(config)));
    world.at(world.now() + BEAT / 10, Fault::StartDaemon(host));
}

#[test]
fn a_restart_with_a_node_less_in_the_file_interrupts_nothing_and_takes_the_change() {
    let roles = [("a", Role::Primary), ("b", Role::Secondary), ("w", Role::Watchdog), ("x", Role::Watchdog)];
    let cluster = Cluster::new(&roles.map(|(name, role)| Node::new(name, role))).with_lease();
    let orders = [([A, B, W], 0), ([A, B, W], 10), ([W, B, A], 10)];
    for ((hosts, apart), seed) in orders.into_iter().flat_map(|order| (0..SEEDS).map(move |seed| (order, seed))) {
        let mut world = cluster.build(seed, Detail::Story);
        world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
        world.run_for(BEAT * 12);
        for host in hosts {
            restart_with(&mut world, host, cluster.config_with(host.0, |node| node < 3));
            world.run_for(BEAT * apart);
        }
        world.run_for(BEAT * 30);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time: {hosts:?}, {apart}, seed {seed}");
        for host in hosts {
            assert_eq!(world.voters_in_force(host).unwrap(), ["a", "b", "w"], "{hosts:?}, {apart}, seed {seed}");
        }
    }
}

#[test]
fn what_the_next_daemon_starts_by_another_script_stays_on_its_node_however_long_the_stop_takes() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.apply(Fault::KillDaemon(A));
        world.apply(Fault::Reload(A));
        world.run_for(BEAT / 10);
        world.apply(Fault::StartDaemon(A));
        world.until(BEAT * 20, "it is stopped", |world| !world.runs_on(A));
        world.until(BEAT * 3, "it runs on a again", |world| world.runs_on(A));
        assert_eq!(world.kernel.exclusion.changes.len(), 3, "seed {seed}");
    }
}

#[test]
fn what_is_forced_while_its_lease_runs_out_outlives_that() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.isolate(A);
        [B, W].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
        world.run_for(BEAT);
        world.apply(Fault::Force(A));
        world.run_for(BEAT * 60);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time, seed {seed}");
    }
}

#[test]
fn a_daemon_may_die_before_any_of_its_actions() {
    let stories: [&[Fault]; 6] = [
        &[Fault::KillDaemon(A), Fault::StartDaemon(A)],
        &[Fault::Leave(A, BEAT / 10)],
        &[Fault::Retime(A)],
        &[Fault::Switchover(A, Some(B))],
        &[Fault::Reload(A)],
        &[Fault::ResourceDies(A)],
    ];
    for (at, story) in stories.into_iter().enumerate() {
        for (actions, is_cut_off) in (0..40).flat_map(|actions| [(actions, false), (actions, true)]) {
            let mut world = Cluster::three().with_lease().build(actions as u64, Detail::Story);
            world.run_for(BEAT * 12);
            world.apply(Fault::CrashDaemon(A, actions, BEAT / 10));
            story.iter().for_each(|fault| world.apply(fault.clone()));
            world.until(BEAT * 30, "it dies", |world| world.kernel.host(A).crash.is_none());
            if is_cut_off {
                world.isolate(A);
            }
            world.run_for(BEAT * 10);
            let exclusion = &world.kernel.exclusion;
            assert!(exclusion.broken().is_empty() && world.has_run_for(BEAT * 4), "{story:?}, {actions}, {is_cut_off}");
            // The first three scenarios cause no interruption by themselves.
            assert!(is_cut_off || at >= 3 || exclusion.changes.len() == 1, "{story:?}, {actions}");
        }
    }
}

#[test]
fn a_daemon_may_hang_for_any_time_between_finding_a_worker_and_adopting_it() {
    for tenths in 0..60 {
        let mut world = running(tenths.into());
        world.apply(Fault::SetMood(
            A,
            Box::new(Mood { kill_takes: (BEAT / 2, BEAT * 9 / 10), stops_last: true, ..Mood::good() }),
        ));
        world.apply(Fault::KillDaemon(A));
        world.apply(Fault::HangInStart(A));
        world.run_for(BEAT * tenths / 10);
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 10);
        let exclusion = &world.kernel.exclusion;
        assert!(exclusion.broken().is_empty() && world.has_run_for(BEAT * 5), "{tenths}");
        assert!(exclusion.changes.len() <= if tenths < 19 { 1 } else { 3 }, "{tenths}");
    }
}
