//! A scripted scenario for each rule by which the only in-sync copy serves without a quorum. With the rule, the scenario
//! is safe. Without it, the database runs twice.

use std::time::Duration;

use hastmon_core::config::ReplicationMode;
use hastmon_core::lease::rules::Rule;
use hastmon_core::replication::CopyState;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;
use crate::world::World;

pub(crate) const A: HostId = HostId(0);
pub(crate) const B: HostId = HostId(1);
pub(crate) const W: HostId = HostId(2);
/// Long enough for a failover, or for a replica to leave or join the set.
pub(crate) const LONG: Duration = Duration::from_secs(40);
/// The number of seeds with which each scenario runs.
const SEEDS: u64 = 10;

/// Two data nodes and a witness, whose only in-sync copy needs no quorum.
pub(crate) fn cluster(mode: ReplicationMode) -> Cluster {
    let cluster = Cluster::three().with_lease();
    Cluster { replication: Some(mode), pins_only_copy: true, kill_timeout: Some(cluster.heartbeat), ..cluster }
}

/// The standby has lost power, and `a` has the only in-sync copy.
pub(crate) fn without_standby(cluster: &Cluster, seed: u64) -> World {
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(LONG, "b is in sync with a", |world| world.is_in_sync(&[A, B]));
    world.run_for(LONG / 4);
    world.apply(Fault::PowerLoss(B));
    world.run_for(LONG * 2);
    assert!(world.runs_on(A) && !world.is_member(W, B));
    world
}

/// Runs the scenario of a rule with the currently enabled rules and returns the violations; `None` for other rules.
pub(crate) fn run_scenario(rule: Rule) -> Option<Vec<String>> {
    let (scenario, mode): (fn(&mut World), _) = match rule {
        Rule::UnpinnedHold => (standby_joins_unseen, ReplicationMode::Sync),
        Rule::LostPin => (witness_forgets_its_pin, ReplicationMode::Async),
        _ => return None,
    };
    let run_seed = |seed| {
        // A long lease leaves time for an election while the primary still relies on its votes.
        let mut cluster = Cluster { complaint_count: 12, ..cluster(mode) };
        if rule == Rule::UnpinnedHold {
            // A longer stop budget would cover the time since the witnesses' last renewal.
            cluster.kill_timeout = Some(cluster.heartbeat / 10);
            cluster.nodes.extend(["x", "y"].map(|name| Node::new(name, Role::Witness)));
        }
        let mut world = without_standby(&cluster, seed);
        scenario(&mut world);
        world.kernel.exclusion.describe_violations()
    };
    Some((0..SEEDS).flat_map(run_seed).collect())
}

/// Three witnesses hear the primary no more, and learn from the standby that the standby has joined the set. With fewer,
/// the standby would need its own vote, which the primary's last request has bound.
fn standby_joins_unseen(world: &mut World) {
    world.apply(Fault::Boot(B));
    world.until(LONG, "b streams", |world| world.kernel.copy_state(B) == CopyState::Streaming);
    [W, HostId(3), HostId(4)].into_iter().for_each(|witness| world.separate(A, witness));
    world.try_until(LONG, |world| world.is_member(A, B));
    world.run_for(Duration::from_millis(300));
    world.isolate(A);
    world.apply(Fault::SetRole(B, Role::Primary));
    world.run_for(LONG * 2);
}

/// The standby has missed its removal, and returns when the witness has lost its record.
fn witness_forgets_its_pin(world: &mut World) {
    world.isolate(A);
    let faults = [Fault::PowerLoss(W), Fault::LoseRecords(W), Fault::Boot(W), Fault::Boot(B)];
    faults.into_iter().for_each(|fault| world.apply(fault));
    world.run_for(LONG * 2);
}
