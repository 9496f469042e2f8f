//! A scripted scenario for each in-sync rule. With the rule, the scenario is safe. Without it, a copy is promoted that
//! lacks an acknowledged write. The rules overlap, so random faults seldom leave one of them as the only protection.

use std::time::Duration;

use hastmon_core::config::ReplicationMode;
use hastmon_core::lease::rules::Rule;
use hastmon_core::types::Role;
use hastmon_replica::Goal;

use crate::cluster::Cluster;
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
/// Long enough for a failover, and for the floor to reach the disks.
const LONG: Duration = Duration::from_secs(40);
/// The delay of a disk that hangs.
const HUNG: Duration = Duration::from_secs(100_000);
/// The number of seeds with which each scenario runs.
const SEEDS: u64 = 10;

/// Runs the scenario of a rule with the currently enabled rules and returns the violations; `None` for other rules.
pub(crate) fn run_scenario(rule: Rule) -> Option<Vec<String>> {
    let scenario: fn(&mut World) = match rule {
        Rule::OnlyMembers => primary_fails_alone,
        Rule::CopyIds => replaced_replica,
        Rule::Floor => restored_replica,
        Rule::LostSet => reinstalled_witness,
        Rule::FirstCommit => new_primary_cannot_commit,
        Rule::CommitRemoval => removal_cannot_commit,
        Rule::CatchUp => replica_is_lost_while_joining,
        Rule::HeardPeer => peer_leaves_unheard,
        Rule::UnpinnedHold | Rule::LostPin => return crate::only_copy_scenarios::run_scenario(rule),
        _ => return crate::gate_scenarios::run_scenario(rule),
    };
    let mut cluster = Cluster::three().with_lease();
    (cluster.replication, cluster.kill_timeout) = (Some(ReplicationMode::Sync), Some(cluster.heartbeat));
    if rule == Rule::HeardPeer {
        cluster.nodes.truncate(2);
        cluster.fence = Some(" fence /bin/fence\n");
    }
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

fn write(world: &mut World) {
    world.await_write(LONG).expect("a write is acknowledged");
}

/// The primary fails after its first write without the replica, before the floor shows that write.
fn primary_fails_alone(world: &mut World) {
    world.apply(Fault::Store(B, StoreFault::Block(true)));
    write(world);
    world.apply(Fault::PowerLoss(A));
}

/// The replica gets other data, which is above the floor.
fn replaced_replica(world: &mut World) {
    world.apply(Fault::Store(B, StoreFault::BackUp));
    write(world);
    world.apply(Fault::PowerLoss(A));
    world.apply(Fault::Store(B, StoreFault::Replace));
}

/// All hosts lose power, and the replica returns with a backup of its data.
fn restored_replica(world: &mut World) {
    world.apply(Fault::Store(B, StoreFault::BackUp));
    world.run_for(LONG);
    [A, B, W].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
    world.apply(Fault::Store(B, StoreFault::Restore));
    // A backup of this age must be detected.
    world.kernel.database.stores.get_mut(&B).unwrap().data.as_mut().unwrap().before_restore = None;
    [B, W].into_iter().for_each(|host| world.apply(Fault::Boot(host)));
}

/// The replica misses its own removal, and returns when the witness has forgotten it.
fn reinstalled_witness(world: &mut World) {
    world.apply(Fault::PowerLoss(B));
    write(world);
    let faults = [Fault::PowerLoss(A), Fault::PowerLoss(W), Fault::LoseRecords(W), Fault::Boot(W), Fault::Boot(B)];
    faults.into_iter().for_each(|fault| world.apply(fault));
}

/// The new primary fails before any voter has its set, so the old primary is still a member.
fn new_primary_cannot_commit(world: &mut World) {
    world.apply(Fault::PowerLoss(A));
    world.until(LONG, "b is promoted", |world| world.runs_on(B));
    world.apply(Fault::DiskSlow(B, HUNG));
    world.await_write(LONG);
    world.apply(Fault::PowerLoss(B));
    world.apply(Fault::Boot(A));
}

/// The primary fails before any voter has the removal of the replica.
fn removal_cannot_commit(world: &mut World) {
    world.apply(Fault::DiskSlow(A, HUNG));
    world.apply(Fault::Store(B, StoreFault::Block(true)));
    world.await_write(LONG);
    world.apply(Fault::PowerLoss(A));
}

/// A returning replica loses its connection just when the primary's server is ordered to wait for it.
fn replica_is_lost_while_joining(world: &mut World) {
    world.apply(Fault::Store(B, StoreFault::Block(true)));
    write(world);
    world.apply(Fault::Store(B, StoreFault::Block(false)));
    world.until(LONG, "b joins", |world| {
        let mut goals = world.kernel.database.stores[&A].orders.values().map(|(_, order)| &order.goal);
        goals.any(|goal| matches!(goal, Goal::Lead { wait_for: Some(copies), .. } if !copies.is_empty()))
    });
    world.apply(Fault::Store(B, StoreFault::Block(true)));
    world.try_until(LONG, |world| world.is_member(W, B));
    world.apply(Fault::PowerLoss(A));
}

/// Of two hosts, the fenced one returns but cannot read its record at first. It therefore misses its peer's set, and
/// learns only that the peer has shut down.
fn peer_leaves_unheard(world: &mut World) {
    world.apply(Fault::PowerLoss(A));
    write(world);
    world.apply(Fault::DiskFails(A, true));
    world.apply(Fault::Boot(A));
    world.run_for(LONG / 4);
    world.apply(Fault::StopDaemon(B));
    world.run_for(LONG / 4);
    world.apply(Fault::DiskFails(A, false));
    world.run_for(LONG / 4);
    world.apply(Fault::SetRole(A, Role::Primary));
}
