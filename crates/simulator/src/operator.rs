//! The operator of a replicated database. Among the usual faults, the operator changes the resource with `apply`, renames it
//! with reloads, takes that back, rebuilds and restarts replicas, and makes mistakes with the copies. `operations.rs` adds drains, stops
//! and restarts of the resource.

use std::time::Duration;

use hastmon_core::replication::ReplicaCommand;
use hastmon_core::types::Role;
use hastmon_replica::Refusal;

use crate::event_queue::Time;
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::ids::{HostId, ResourceId};
use crate::operations;
use crate::random_faults::FaultGenerator;
use crate::rng::Rng;
use crate::world::World;

const RENAME_PERCENT: u64 = 50;
/// Percentage of runs that begin with arbitrary copies.
const EXISTING_COPIES_PERCENT: u64 = 40;
/// Percentage of runs in which copies are run by hand, exchanged or unmounted later.
const MISTAKE_PERCENT: u64 = 40;
/// Percentage of the nodes that a change reaches. The others keep their file, as if they had been down.
const REACHED_PERCENT: u64 = 90;
/// The longest time between two actions, in heartbeats.
const MAX_GAP_BEATS: u32 = 25;

/// Gives the resource a second name in some runs. Their voters are fixed, since a new name has no record of old voters.
pub(crate) fn configure(seed: u64, generator: &mut FaultGenerator) {
    if Rng::new(seed ^ 0x2e4a_3e00).percent(RENAME_PERCENT) && generator.cluster.spare.is_empty() {
        (generator.cluster.resources, generator.wrong_configs) = (2, None);
    }
}

/// Performs the first start, and schedules the operator's actions up to `until`.
pub(crate) fn begin(seed: u64, world: &mut World, generator: &FaultGenerator, until: Time) {
    let (mut rng, beat) = (Rng::new(seed ^ 0x0be2_a702), generator.cluster.heartbeat);
    let hosts: Vec<HostId> = generator.voters.iter().copied().filter(|host| world.kernel.has_store(*host)).collect();
    if rng.percent(EXISTING_COPIES_PERCENT) {
        world.kernel.create_existing_copies(&hosts);
        world.run_for(beat * 8);
        decide_conflicts(world, &hosts);
    }
    let (lines, kinds) = (generator.cluster.database_lines(), if rng.percent(MISTAKE_PERCENT) { 10 } else { 7 });
    let renames = generator.cluster.resources > 1;
    let choose = |rng: &mut Rng| (ResourceId(rng.index(generator.cluster.resources)), rng.pick(&lines));
    let (all, mut at) = ((0..world.kernel.hosts.len()).map(HostId), world.now() + beat * 8);
    while at + beat * 2 < until {
        let (host, end) = (rng.pick(&hosts), at + rng.between((beat, beat * 20)));
        let store = |fault| Fault::Store(host, fault);
        let plan = match rng.below(kinds) {
            0..=2 if !renames => {
                operations::schedule_apply(world, &mut rng, &generator.voters, at);
                Vec::new()
            }
            // `apply` refuses to rename a database, so each node is reloaded. An earlier definition is a rollback.
            0..=2 => {
                let (name, line) = choose(&mut rng);
                let reload = |host| {
                    let at = at + rng.between((Duration::ZERO, beat * 2));
                    rng.percent(REACHED_PERCENT).then(|| (at, Fault::Redefine(host, name, line.clone())))
                };
                all.clone().filter_map(reload).collect()
            }
            3 => vec![(at, Fault::Replica(host, ReplicaCommand::Rebuild))],
            4 => vec![(at, Fault::Replica(host, ReplicaCommand::Restart))],
            5 => vec![(at, store(StoreFault::Gap))],
            6 => vec![(at, store(StoreFault::Full(true))), (until, store(StoreFault::Full(false)))],
            7 => vec![(at, store(StoreFault::RunByHand))],
            8 => vec![(at, store(StoreFault::OtherDatabase))],
            _ => vec![(at, store(StoreFault::Unmount)), (end, store(StoreFault::Mount))],
        };
        plan.into_iter().for_each(|(at, fault)| world.at(at, fault));
        at += rng.between((Duration::ZERO, beat * MAX_GAP_BEATS));
    }
    if renames {
        let (name, line) = choose(&mut rng);
        all.for_each(|host| world.at(until, Fault::Redefine(host, name, line.clone())));
    }
}

/// Restarts each daemon that has refused a rename, as its message advises. A node in the role `init` connects to no peer,
/// so it cannot learn that the holder of its pinned vote has dropped the old name.
pub(crate) fn restart_after_refused_rename(world: &mut World, hosts: &[HostId], beat: Duration) {
    for &host in hosts {
        let Some(daemon) = world.daemon(host) else { continue };
        let [running] = daemon.core.resources() else { continue };
        let (old, machine) = (ResourceId::of(&running.settings().name), world.kernel.host(host));
        let is_pinned = machine.disk.files[old.0].record.as_ref().is_some_and(|record| record.pinned);
        if old != machine.first_resource() && running.role() == Role::Init && is_pinned {
            world.kernel.count("daemons restarted after a refused rename", 1);
            world.apply(Fault::Leave(host, beat / 4));
        }
    }
}

/// Runs `replica rebuild` where the gate asks for it. Without a primary, runs it on the copies that conflict with the best.
pub(crate) fn decide_conflicts(world: &mut World, hosts: &[HostId]) {
    let best = world.most_advanced_copy(hosts).filter(|_| world.kernel.exclusion.running().is_empty());
    for &host in hosts {
        let Some(data) = world.data(host) else { continue };
        let conflicts = best
            .and_then(|best| world.data(best))
            .is_some_and(|best| data.damage.is_some() || !best.log.has(data.log.tip()));
        if conflicts || world.kernel.store(host).refused.is_some_and(Refusal::needs_operator) {
            world.kernel.count("conflicts that an operator decided", 1);
            world.apply(Fault::Replica(host, ReplicaCommand::Rebuild));
        }
    }
}
