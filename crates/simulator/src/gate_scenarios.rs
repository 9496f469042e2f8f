//! A scripted scenario for each rule of the gate and of a first start. With the rule, the scenario is safe. Without it,
//! hastmon destroys acknowledged writes or promotes a copy that lacks them.

use std::time::Duration;

use hastmon_core::config::ReplicationMode;
use hastmon_core::lease::rules::Rule;
use hastmon_core::replication::ReplicaCommand;

use crate::cluster::Cluster;
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::ids::{HostId, ResourceId};
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const NEW_NAME: ResourceId = ResourceId(1);
/// Long enough for a failover and a rebuild.
const LONG: Duration = Duration::from_secs(30);
/// The number of seeds with which each scenario runs.
const SEEDS: u64 = 10;

/// Runs the scenario of a rule with the currently enabled rules and returns the violations; `None` for other rules.
pub(crate) fn run_scenario(rule: Rule) -> Option<Vec<String>> {
    use ReplicationMode::{Async, Sync};
    let (mode, scenario): (_, fn(&mut World)) = match rule {
        Rule::Retired => (Sync, rename_is_taken_back),
        Rule::Ancestry => (Sync, first_start_finds_a_test_copy),
        Rule::Spare => (Async, last_copy_in_memory_is_restarted),
        Rule::LeftSet => (Sync, member_needs_a_clone),
        Rule::Contained | Rule::Origin => (Sync, |world| world.apply(Fault::Store(B, StoreFault::RunByHand))),
        Rule::SameDatabase => (Sync, |world| world.apply(Fault::Store(B, StoreFault::OtherDatabase))),
        Rule::Covered => (Sync, first_start_misses_a_disk),
        Rule::Lossless | Rule::Room => (Async, former_primary_has_no_room),
        _ => return crate::recoveries::scenarios::run_scenario(rule),
    };
    let mut cluster = Cluster::three().with_lease();
    (cluster.replication, cluster.kill_timeout, cluster.resources) = (Some(mode), Some(cluster.heartbeat), 2);
    let run_seed = |seed| {
        let mut world = cluster.build(seed, TraceLevel::Off);
        world.until(LONG, "b is in sync with a", |world| world.is_in_sync(&[A, B]));
        world.run_for(LONG / 4);
        scenario(&mut world);
        world.run_for(LONG);
        world.kernel.violations()
    };
    Some((0..SEEDS).flat_map(run_seed).collect())
}

/// Renames the resource while the hosts are off, because a running daemon may refuse that.
fn rename(world: &mut World, hosts: &[HostId], name: ResourceId) {
    for &host in hosts {
        let line = world.kernel.host(host).config.resources[0].exec.clone();
        [Fault::PowerLoss(host), Fault::Redefine(host, name, line), Fault::Boot(host)]
            .into_iter()
            .for_each(|fault| world.apply(fault));
    }
    world.run_for(LONG);
}

fn write_without(world: &mut World, replica: HostId) {
    world.apply(Fault::Store(replica, StoreFault::Block(true)));
    world.await_write(LONG).expect("a write is acknowledged");
}

/// The replica leaves the set under the new name, but the old name's record still lists it.
fn rename_is_taken_back(world: &mut World) {
    rename(world, &[A, B, W], NEW_NAME);
    let (primary, replica) = if world.runs_on(A) { (A, B) } else { (B, A) };
    write_without(world, replica);
    world.apply(Fault::PowerLoss(primary));
    rename(world, &[replica, W], ResourceId::FIRST);
}

/// An outdated copy has the larger position, because it was promoted for a test.
fn first_start_finds_a_test_copy(world: &mut World) {
    write_without(world, B);
    world.apply(Fault::Store(B, StoreFault::RunByHand));
    rename(world, &[A, B, W], NEW_NAME);
}

fn last_copy_in_memory_is_restarted(world: &mut World) {
    world.kernel.database.is_in_memory = true;
    [A, W].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
    world.run_for(LONG);
    world.apply(Fault::Replica(B, ReplicaCommand::Restart));
}

/// The primary cannot commit the replica's removal, and then loses its data. The replica must still have everything.
fn member_needs_a_clone(world: &mut World) {
    world.apply(Fault::DiskSlow(A, LONG * 10_000));
    world.apply(Fault::Store(B, StoreFault::Gap));
    world.try_until(LONG, |world| world.data(B).is_none());
    world.apply(Fault::Store(A, StoreFault::LoseData));
    if world.data(B).is_none() {
        world.kernel.lose_write("one failed disk loses all writes although two copies were in sync".into());
    }
}

/// The newest copy is not mounted when an older one is chosen.
fn first_start_misses_a_disk(world: &mut World) {
    write_without(world, B);
    world.apply(Fault::Store(A, StoreFault::Unmount));
    world.apply(Fault::Store(B, StoreFault::Block(false)));
    rename(world, &[A, B, W], NEW_NAME);
    world.apply(Fault::Store(A, StoreFault::Mount));
}

fn former_primary_has_no_room(world: &mut World) {
    write_without(world, B);
    world.apply(Fault::PowerLoss(A));
    world.apply(Fault::Store(A, StoreFault::Full(true)));
    world.apply(Fault::Store(B, StoreFault::Block(false)));
    world.until(LONG, "b is promoted", |world| world.runs_on(B));
    world.apply(Fault::Boot(A));
}

#[test]
fn newer_copy_outside_the_set_names_the_two_commands_and_each_of_them_works() {
    let mut cluster = Cluster::three().with_lease();
    (cluster.replication, cluster.kill_timeout) = (Some(ReplicationMode::Sync), Some(cluster.heartbeat));
    cluster.resources = 2;
    for (command, winner) in [(Fault::Force(B), B), (Fault::Replica(B, ReplicaCommand::Rebuild), A)] {
        let mut world = cluster.build(0, TraceLevel::Normal);
        world.until(LONG, "b is in sync with a", |world| world.is_in_sync(&[A, B]));
        for fault in [StoreFault::Idle(true), StoreFault::RunByHand] {
            world.run_for(LONG / 4);
            world.apply(Fault::Store(B, fault));
        }
        world.run_for(LONG);
        // The witness misses the rename, so its set stays valid.
        [NEW_NAME, ResourceId::FIRST].into_iter().for_each(|name| rename(&mut world, &[A, B], name));
        let trace = world.kernel.trace.show();
        assert!(trace.contains("takeover web; to discard it: hastmonctl replica rebuild web"), "{trace}");
        assert!(world.kernel.exclusion.running().is_empty() && world.is_newer_outsider(B, &[A, B, W]));
        world.apply(command);
        world.until(LONG * 2, "both copies work", |world| world.runs_on(winner) && world.is_in_sync(&[A, B]));
        assert_eq!(world.kernel.violations(), [""; 0]);
    }
}
