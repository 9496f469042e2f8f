//! Tests of process replacement on one host: daemons that restart, and workers that die while responsible for a
//! resource.

use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::scripts::ScriptProfile;
use crate::trace::TraceLevel;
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
    cluster.script_profile =
        ScriptProfile { stop_takes: (BEAT * 15, BEAT * 15), stops_at_exit: true, ..ScriptProfile::healthy() };
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    world
}

fn epoch(world: &World) -> Option<u64> {
    world.workers(A).next()?.core.permit()?.epoch
}

#[test]
fn restarted_daemons_keep_the_epoch_and_need_no_disk_write() {
    for hosts in [&[A][..], &[A, B, W]] {
        for seed in 0..SEEDS {
            let mut world = running(seed);
            let before = epoch(&world).unwrap();
            [A, B, W].into_iter().for_each(|host| world.apply(Fault::DiskFull(host, true)));
            for _ in 0..3 {
                for host in hosts {
                    world.apply(Fault::KillDaemon(*host));
                    let downtime = world.kernel.rng.between((BEAT / 10, BEAT));
                    world.at(world.now() + downtime, Fault::StartDaemon(*host));
                }
                world.run_for(BEAT * 10);
            }
            assert!(world.runs_on(A) && world.has_run_for(BEAT * 40), "{hosts:?}, seed {seed}");
            assert_eq!(epoch(&world), Some(before), "{hosts:?}, seed {seed}");
        }
    }
}

#[test]
fn resource_left_by_a_killed_worker_is_killed_even_without_a_vote_record() {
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
fn lease_of_a_long_dead_worker_does_not_block_becoming_primary() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.isolate(A);
        world.apply(Fault::KillWorker(A));
        world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
        world.recover(&[Role::Secondary, Role::Secondary, Role::Witness], &[], BEAT);
        world.run_for(BEAT * 30);
        world.apply(Fault::SetRole(A, Role::Primary));
        world.until(BEAT * 10, "it is back on a", |world| world.runs_on(A));
    }
}

#[test]
fn all_daemons_may_be_down_for_the_lease_minus_a_heartbeat_and_a_renewal() {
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
fn worker_adopted_during_a_slow_start_is_not_treated_as_hung() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::three().with_lease();
        cluster.start_timeout = BEAT * 20;
        cluster.script_profile = ScriptProfile { start_takes: (BEAT * 10, BEAT * 10), ..ScriptProfile::healthy() };
        let mut world = cluster.build(seed, TraceLevel::Normal);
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
fn standby_replaces_its_frozen_worker_and_takes_over() {
    for seed in 0..SEEDS {
        let mut world = running(seed);
        world.apply(Fault::Freeze(B, FreezeTarget::Workers));
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 20, "it runs on b", |world| world.runs_on(B));
    }
}

#[test]
fn restarted_primary_votes_at_once_while_the_witness_is_off() {
    for seed in 0..SEEDS {
        let mut world = Cluster::three().with_lease().build(seed, TraceLevel::Normal);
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
fn restart_with_one_node_removed_applies_the_change_without_interruption() {
    let roles = [("a", Role::Primary), ("b", Role::Secondary), ("w", Role::Witness), ("x", Role::Witness)];
    let cluster = Cluster::new(&roles.map(|(name, role)| Node::new(name, role))).with_lease();
    let orders = [([A, B, W], 0), ([A, B, W], 10), ([W, B, A], 10)];
    for ((hosts, apart), seed) in orders.into_iter().flat_map(|order| (0..SEEDS).map(move |seed| (order, seed))) {
        let mut world = cluster.build(seed, TraceLevel::Normal);
        world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
        world.run_for(BEAT * 12);
        for host in hosts {
            restart_with(&mut world, host, cluster.config_with(host.0, |node| node < 3));
            world.run_for(BEAT * apart);
        }
        world.run_for(BEAT * 30);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time: {hosts:?}, {apart}, seed {seed}");
        for host in hosts {
            assert_eq!(world.active_voters(host).unwrap(), ["a", "b", "w"], "{hosts:?}, {apart}, seed {seed}");
        }
    }
}

#[test]
fn script_change_by_restart_keeps_the_resource_on_its_node_despite_slow_stop() {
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
fn forced_primary_keeps_running_after_its_lease_expires() {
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
fn daemon_may_crash_before_any_of_its_actions() {
    let scenarios: [&[Fault]; 6] = [
        &[Fault::KillDaemon(A), Fault::StartDaemon(A)],
        &[Fault::Leave(A, BEAT / 10)],
        &[Fault::ChangeTimes(A)],
        &[Fault::Switchover(A, Some(B))],
        &[Fault::Reload(A)],
        &[Fault::ResourceDies(A)],
    ];
    for (at, scenario) in scenarios.into_iter().enumerate() {
        for (actions, is_cut_off) in (0..40).flat_map(|actions| [(actions, false), (actions, true)]) {
            let mut world = Cluster::three().with_lease().build(actions as u64, TraceLevel::Normal);
            world.run_for(BEAT * 12);
            world.apply(Fault::CrashDaemon(A, actions, BEAT / 10));
            scenario.iter().for_each(|fault| world.apply(fault.clone()));
            world.until(BEAT * 30, "it dies", |world| world.kernel.host(A).crash.is_none());
            if is_cut_off {
                world.isolate(A);
            }
            world.run_for(BEAT * 10);
            let exclusion = &world.kernel.exclusion;
            assert!(
                exclusion.describe_violations().is_empty() && world.has_run_for(BEAT * 4),
                "{scenario:?}, {actions}, {is_cut_off}"
            );
            // The first three scenarios cause no interruption by themselves.
            assert!(is_cut_off || at >= 3 || exclusion.changes.len() == 1, "{scenario:?}, {actions}");
        }
    }
}

#[test]
fn daemon_may_hang_for_any_time_between_finding_and_adopting_a_worker() {
    for tenths in 0..60 {
        let mut world = running(tenths.into());
        world.apply(Fault::SetScriptProfile(
            A,
            Box::new(ScriptProfile {
                kill_takes: (BEAT / 2, BEAT * 9 / 10),
                stops_at_exit: true,
                ..ScriptProfile::healthy()
            }),
        ));
        world.apply(Fault::KillDaemon(A));
        world.apply(Fault::HangInStart(A));
        world.run_for(BEAT * tenths / 10);
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 10);
        let exclusion = &world.kernel.exclusion;
        assert!(exclusion.describe_violations().is_empty() && world.has_run_for(BEAT * 5), "{tenths}");
        assert!(exclusion.changes.len() <= if tenths < 19 { 1 } else { 3 }, "{tenths}");
    }
}
