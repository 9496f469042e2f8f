//! Tests of rule R7 in docs/internals/in-sync.md: of two hosts, an outdated copy never wins with its peer's assumed
//! vote.

use std::time::Duration;

use hastmon_core::config::{PairMode, ReplicationMode};
use hastmon_core::types::Role;
use hastmon_replica::CopyState;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault::{self, Boot, Cut, Heal, LoseRecords, PowerLoss, StartDaemon, StopDaemon};
use crate::kernel::ids::HostId;
use crate::only_copy_scenarios::{A, B, LONG};
use crate::trace::TraceLevel;
use crate::world::World;

const SEEDS: u64 = 3;
const MODES: [ReplicationMode; 2] = [ReplicationMode::Sync, ReplicationMode::Async];
const B_LOSES_ITS_RECORD: [Fault; 3] = [PowerLoss(B), LoseRecords(B), Boot(B)];

fn runs() -> impl Iterator<Item = (ReplicationMode, u64)> {
    MODES.into_iter().flat_map(|mode| (0..SEEDS).map(move |seed| (mode, seed)))
}

/// Two hosts in sync, with `a` as the primary. Without a `pair` mode, they fence each other.
fn running(pair: Option<PairMode>, mode: ReplicationMode, seed: u64) -> World {
    let mut cluster = Cluster::new(&[Node::new("a", Role::Primary), Node::new("b", Role::Secondary)]).with_lease();
    (cluster.replication, cluster.kill_timeout) = (Some(mode), Some(cluster.heartbeat));
    (cluster.pair, cluster.uses_node_lines) = (pair, pair.is_some());
    cluster.fence = pair.is_none().then_some(" fence /bin/fence\n");
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.run_for(LONG);
    assert!(world.runs_on(A) && world.is_in_sync(&[A, B]));
    world
}

#[track_caller]
fn expect_write(world: &mut World, faults: &[Fault]) {
    faults.iter().for_each(|fault| world.apply(fault.clone()));
    world.run_for(LONG);
    assert!(world.await_write(LONG).is_some(), "no writes after {faults:?}");
}

#[track_caller]
fn expect_a_to_wait(world: &mut World, faults: &[Fault]) {
    for fault in faults {
        world.apply(fault.clone());
        world.run_for(LONG);
        assert_eq!(world.kernel.violations(), [""; 0], "after {fault:?}");
        assert!(!world.runs_on(A), "a runs after {fault:?}");
    }
}

fn boot_with_slow_server(world: &mut World, host: HostId, delay: Duration) {
    world.apply(Boot(host));
    world.until(LONG, "the server starts", |world| world.kernel.copy_state(host) == CopyState::Preparing);
    world.kernel.delay_server_start(host, delay);
}

#[track_caller]
fn recover_as_advised(world: &mut World) {
    let advice = world.explain(A).unwrap();
    assert!(advice.contains("run on b: hastmonctl takeover"), "{advice}");
    expect_write(world, &[Fault::Force(B)]);
    world.until(LONG, "a is in sync with b", |world| world.is_in_sync(&[A, B]));
    assert_eq!(world.kernel.violations(), [""; 0]);
}

#[test]
fn outdated_copy_waits_when_its_peer_returns_without_a_record() {
    for (mode, seed) in runs() {
        for [leaves, returns] in [[PowerLoss(B), Boot(B)], [StopDaemon(B), StartDaemon(B)]] {
            let world = &mut running(None, mode, seed);
            expect_write(world, &[PowerLoss(A)]);
            expect_a_to_wait(world, &B_LOSES_ITS_RECORD);
            expect_a_to_wait(world, &[Boot(A), leaves, returns, Fault::SetRole(A, Role::Primary)]);
            recover_as_advised(world);
        }
    }
}

#[test]
fn outdated_copy_does_not_win_while_its_server_starts() {
    for (mode, seed) in runs() {
        let world = &mut running(None, mode, seed);
        expect_write(world, &[PowerLoss(A)]);
        expect_a_to_wait(world, &B_LOSES_ITS_RECORD);
        boot_with_slow_server(world, A, LONG * 5);
        world.run_for(LONG * 2);
        expect_a_to_wait(world, &[StopDaemon(B), PowerLoss(B)]);
        boot_with_slow_server(world, B, LONG * 2);
        world.run_for(LONG * 3);
        assert_eq!(world.kernel.violations(), [""; 0]);
        recover_as_advised(world);
    }
}

#[test]
fn cut_off_standby_waits_when_the_primary_shuts_down_without_a_record() {
    for (mode, seed) in runs() {
        let world = &mut running(Some(PairMode::PrimaryContinues), mode, seed);
        expect_write(world, &[Fault::Switchover(A, Some(B))]);
        expect_write(world, &[Cut(A, B), Cut(B, A)]);
        expect_a_to_wait(world, &B_LOSES_ITS_RECORD);
        expect_a_to_wait(world, &[Heal(A, B), Heal(B, A), StopDaemon(B), StartDaemon(B)]);
        recover_as_advised(world);
    }
}

/// New times need a new election, which the primary wins with the pinned vote of its lost peer.
#[test]
fn running_primary_outlasts_a_restart_of_its_daemon_without_hearing_its_peer() {
    for (mode, seed) in runs() {
        let world = &mut running(None, mode, seed);
        world.apply(PowerLoss(B));
        world.apply(Fault::KillDaemon(A));
        world.apply(Fault::ChangeTimes(A));
        world.apply(Fault::DiskSlow(A, Duration::from_millis(200)));
        world.apply(StartDaemon(A));
        world.run_for(LONG);
        expect_write(world, &[Boot(B)]);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "the service was interrupted");
        assert_eq!(world.kernel.violations(), [""; 0]);
    }
}
