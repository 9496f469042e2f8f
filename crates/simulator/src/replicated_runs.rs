//! The additions to a random run whose resource replicates: faults of the database, and the check that writes resume.
//! `kernel/store/losses.rs` checks that no acknowledged write is lost.

use std::time::Duration;

use hastmon_core::config::ReplicationMode;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, MAX_LAG};
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::ids::HostId;
use crate::operator::{decide_conflicts, restart_after_refused_rename};
use crate::random_faults::FaultGenerator;
use crate::rng::Rng;
use crate::world::World;

/// Percentage of runs in which data is lost, replaced or restored. In the others, hastmon alone is to blame if no copy
/// is left that can be promoted.
const DATA_LOSS_PERCENT: u64 = 40;
/// After all faults have ended, writes resume within this many heartbeats plus `RECOVERY_EXTRA`. The same limit applies
/// to the return of all replicas.
const RECOVERY_BEATS: u32 = 60;
/// Covers the waits that do not depend on the heartbeat.
const RECOVERY_EXTRA: Duration = Duration::from_secs(40);
/// After a single fault in a healthy cluster, writes resume within the hold, this many heartbeats and `FAILOVER_EXTRA`.
const FAILOVER_BEATS: u32 = 8;
/// Covers the 10 s for which a connected replica may stall, and a rebuild that `replication strict` may have to wait for.
const FAILOVER_EXTRA: Duration = Duration::from_secs(14);
/// The operator's last repairs are over after this many heartbeats.
const SETTLE_BEATS: u32 = 22;

/// The longest time between two power losses that damage a copy, in heartbeats. Most copies are rebuilt in between.
const MAX_DAMAGE_GAP_BEATS: u32 = 120;

/// Turns a random cluster into one that replicates.
pub(crate) fn configure(seed: u64, generator: &mut FaultGenerator) {
    use ReplicationMode::{Async, Strict, Sync};
    let cluster = &mut generator.cluster;
    cluster.replication = Some(Rng::new(seed ^ 0x2e91_1ca5).pick(&[Sync, Sync, Sync, Strict, Async]));
    cluster.pins_only_copy = Rng::new(seed ^ 0x0171_c0b1).percent(50);
    // A database always supports `kill`.
    cluster.kill_timeout.get_or_insert(cluster.stop_timeout);
    (cluster.resources, cluster.probes, generator.probes) = (1, String::new(), None);
}

/// Schedules faults of the database until `until`, independently of all other faults.
pub(crate) fn plan_faults(seed: u64, world: &mut World, beat: Duration, until: Duration) {
    let mut rng = Rng::new(seed ^ 0xda7a_ba5e);
    let hosts: Vec<HostId> = world.kernel.database.stores.keys().copied().collect();
    let kinds = if rng.percent(DATA_LOSS_PERCENT) { 7 } else { 5 };
    let mut at = world.now() + rng.between((Duration::ZERO, beat * 20));
    while at < until {
        let (host, lasts) = (rng.pick(&hosts), rng.between((beat / 10, beat * 15)));
        let plan = match rng.below(kinds) {
            0 => vec![StoreFault::Crash],
            1..=3 => vec![StoreFault::Block(true), StoreFault::Block(false)],
            4 => vec![StoreFault::Idle(true), StoreFault::Idle(false)],
            5 => vec![StoreFault::LoseData],
            _ => vec![StoreFault::BackUp, rng.pick(&[StoreFault::Restore, StoreFault::Restore, StoreFault::Replace])],
        };
        plan.into_iter().zip([at, at + lasts]).for_each(|(fault, at)| world.at(at, Fault::Store(host, fault)));
        at += rng.between((Duration::ZERO, beat * 30));
    }
}

/// Schedules power losses until `until` after which the host's copy cannot be loaded.
pub(crate) fn plan_unloadable_copies(seed: u64, world: &mut World, beat: Duration, until: Duration) {
    let mut rng = Rng::new(seed ^ 0x7024_1060);
    let hosts: Vec<HostId> = world.kernel.database.stores.keys().copied().collect();
    let mut at = rng.between((world.now(), until));
    while at < until {
        let (host, damage) = (rng.pick(&hosts), rng.pick(&[StoreFault::TearLog, StoreFault::Corrupt]));
        world.at(at, Fault::PowerLoss(host));
        world.at(at, Fault::Store(host, damage));
        world.at(at + rng.between((beat / 10, beat * 10)), Fault::Boot(host));
        at += rng.between((Duration::ZERO, beat * MAX_DAMAGE_GAP_BEATS));
    }
}

/// Continues a run whose faults have ended. Writes must resume, all replicas must return, and the cluster must then
/// survive one more fault. Returns how long the writes took to resume, unless an operator had to help.
pub(crate) fn verify(world: &mut World, generator: &mut FaultGenerator) -> Result<Option<Duration>, String> {
    let (beat, voters) = (generator.cluster.heartbeat, generator.voters.clone());
    let limit = beat * RECOVERY_BEATS + RECOVERY_EXTRA;
    restart_after_refused_rename(world, &voters, beat);
    let took = world.await_write(limit);
    world.run_for(beat * SETTLE_BEATS);
    // Crashes and cuts alone need an operator only if a standby has restarted before it replaced a crashed primary.
    let may_conflict = has_lost_state(world)
        || world.has_unproven_promotion(&voters)
        || world.kernel.database.has_first_starts
        || world.faults.contains_key("copies run by hand");
    if may_conflict {
        decide_conflicts(world, &voters);
    }
    if (took.is_none() && !may_conflict) || world.await_write(limit).is_none() {
        if !generator.is_agreed(world) {
            world.kernel.count("runs that ended with diverged voter sets", 1);
            return Ok(None);
        }
        let best = world.most_advanced_copy(&voters);
        let blocks =
            |best| world.is_newer_outsider(best, &voters) || world.is_outside_writer_without_set(best, &voters);
        let is_conflict = may_conflict && best.is_some_and(blocks);
        if !is_conflict && (world.has_electable_copy(&voters) || !has_lost_state(world)) {
            return Err("writes do not resume after the faults have ended".to_string());
        }
        let Some(best) = best else {
            world.kernel.count("runs that destroyed all copies", 1);
            return Ok(None);
        };
        force(world, best, &voters, limit)?;
    }
    if may_conflict {
        world.run_for(beat * FAILOVER_BEATS);
        decide_conflicts(world, &voters);
    }
    world
        .try_until(limit, |world| world.is_in_sync(&voters) && world.has_run_for(beat * SETTLE_BEATS))
        .ok_or("not all replicas return to the in-sync set")?;
    world.run_for(beat * FAILOVER_BEATS);
    if generator.cluster.replication == Some(ReplicationMode::Async) && generator.rng.percent(50) {
        return check_lag(world, generator).map(|()| took);
    }
    survive_one_fault(world, &mut generator.rng, &generator.cluster, &voters).map(|()| took)
}

/// Lets the asynchronous replicas fall behind, then fails the primary. Nobody may take over who would lose more than
/// `max_lag` and the writes of the last three heartbeats.
fn check_lag(world: &mut World, generator: &mut FaultGenerator) -> Result<(), String> {
    let beat = generator.cluster.heartbeat;
    let primary = *world.kernel.exclusion.running().first().ok_or("a healthy primary has stopped")?;
    let offset = |world: &World, host| world.data(host).map_or(0, |data| data.log.tip().end.offset);
    for host in &generator.voters {
        let at = world.now() + generator.rng.between((Duration::ZERO, beat * 8));
        world.at(at, Fault::Store(*host, StoreFault::Block(true)));
    }
    world.run_for(beat * 5);
    let promised = offset(world, primary).saturating_sub(MAX_LAG);
    world.run_for(beat * 3);
    world.kernel.fences.reboot_after = None;
    world.apply(Fault::PowerLoss(primary));
    world.try_until(beat * RECOVERY_BEATS, |world| !world.kernel.exclusion.running().is_empty());
    let Some(&next) = world.kernel.exclusion.running().first() else { return Ok(()) };
    world.kernel.count("failovers checked against max_lag", 1);
    // The promotion has added one record.
    if offset(world, next) > promised { Ok(()) } else { Err(format!("{next:?} loses more than max_lag allows")) }
}

/// Whether a fault has destroyed data or vote records, or may have removed the only in-sync node.
fn has_lost_state(world: &World) -> bool {
    [
        "lost copies",
        "restored copies",
        "replaced copies",
        "unloadable copies",
        "lost records",
        "damaged disks",
        "membership changes",
    ]
    .iter()
    .any(|name| world.faults.contains_key(name))
}

/// The manual's way out when no in-sync copy is left, or another copy is newer.
fn force(world: &mut World, host: HostId, voters: &[HostId], limit: Duration) -> Result<(), String> {
    let before = world.kernel.database.may_lose_writes;
    // A copy that has all acknowledged writes must keep them, even if it is forced.
    let acknowledged = &world.kernel.database.acknowledged;
    world.kernel.database.may_lose_writes |=
        world.data(host).is_none_or(|data| acknowledged.missing_from(&data.log).is_some());
    world.apply(Fault::Force(host));
    if world.await_write(limit).is_none() {
        // `replication strict` needs a second copy.
        decide_conflicts(world, voters);
    }
    world.await_write(limit).ok_or("writes do not resume on a forced primary")?;
    world.kernel.database.may_lose_writes = before;
    Ok(())
}

/// Injects one fault that leaves a majority and an in-sync copy well, and does not repair it.
fn survive_one_fault(world: &mut World, rng: &mut Rng, cluster: &Cluster, voters: &[HostId]) -> Result<(), String> {
    let primary = *world.kernel.exclusion.running().first().ok_or("a healthy primary has stopped")?;
    let is_replica = |host: &HostId| *host != primary && cluster.nodes[host.0].role != Role::Witness;
    let replicas: Vec<HostId> = voters.iter().copied().filter(is_replica).collect();
    let replica = rng.pick(&replicas);
    let mut faults = vec![
        Fault::Switchover(primary, Some(replica)),
        Fault::Leave(primary, cluster.heartbeat / 4),
        Fault::Store(primary, StoreFault::Crash),
        Fault::Store(rng.pick(&[primary, replica]), StoreFault::LoseData),
    ];
    let has_spare_copy = replicas.len() > 1 || cluster.replication != Some(ReplicationMode::Strict);
    if has_spare_copy && (voters.len() > 2 || cluster.fence.is_some()) {
        faults.extend([primary, primary, replica].map(Fault::PowerLoss));
        faults.push(Fault::Store(replica, StoreFault::Block(true)));
    }
    let fault = rng.pick(&faults);
    let is_switchover = matches!(fault, Fault::Switchover(..));
    // Even with asynchronous replication, a switchover loses nothing.
    world.kernel.database.may_lose_writes &= !is_switchover;
    world.kernel.fences.reboot_after = None;
    let hold = cluster.heartbeat * cluster.complaint_count + cluster.kill_timeout.unwrap_or_default();
    let limit = hold + cluster.heartbeat * FAILOVER_BEATS + FAILOVER_EXTRA;
    world.apply(fault.clone());
    if is_switchover {
        world.try_until(limit, |world| world.runs_on(replica)).ok_or("a switchover in a healthy cluster fails")?;
    }
    world.await_write(limit).map(drop).ok_or_else(|| format!("writes do not resume within {limit:?} after {fault:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extras::Extra;
    use crate::kernel::faults::FaultMode;
    use crate::lease_runs::count_in_runs;
    use crate::trace::TraceLevel;
    use hastmon_core::replication::ReplicaCommand;

    const A: HostId = HostId(0);
    const B: HostId = HostId(1);
    const LONG: Duration = Duration::from_secs(30);

    /// A host has lost power, and returned with a copy that cannot be loaded.
    fn damaged(mode: ReplicationMode, host: HostId, damage: StoreFault) -> World {
        let cluster = Cluster { replication: Some(mode), ..Cluster::three().with_lease() };
        let mut world = Cluster { kill_timeout: Some(cluster.heartbeat), ..cluster }.build(0, TraceLevel::Normal);
        world.run_for(LONG);
        assert!(world.runs_on(A) && world.is_in_sync(&[A, B]));
        [Fault::PowerLoss(host), Fault::Store(host, damage), Fault::Boot(host)]
            .into_iter()
            .for_each(|it| world.apply(it));
        world.run_for(LONG * 2);
        world
    }

    #[test]
    fn unloadable_copy_is_rebuilt_by_itself_if_the_gate_can_judge_it_and_otherwise_by_one_command() {
        for mode in [ReplicationMode::Sync, ReplicationMode::Strict, ReplicationMode::Async] {
            for (host, damage) in
                [A, B].into_iter().flat_map(|host| [(host, StoreFault::TearLog), (host, StoreFault::Corrupt)])
            {
                let mut world = damaged(mode, host, damage);
                if matches!(damage, StoreFault::Corrupt) {
                    assert!(!world.is_in_sync(&[A, B]));
                    decide_conflicts(&mut world, &[A, B]);
                    world.run_for(LONG);
                }
                assert!(world.is_in_sync(&[A, B]), "{mode:?}, {host:?}, {damage:?}");
                assert!(world.await_write(LONG).is_some() && world.kernel.violations().is_empty());
            }
        }
    }

    #[test]
    fn unloadable_copy_with_the_only_acknowledged_writes_is_protected_by_the_check() {
        let mut world = damaged(ReplicationMode::Sync, B, StoreFault::Corrupt);
        [Fault::PowerLoss(A), Fault::Store(A, StoreFault::TearLog), Fault::Boot(A)]
            .into_iter()
            .for_each(|it| world.apply(it));
        world.apply(Fault::Replica(B, ReplicaCommand::Rebuild));
        world.run_for(LONG);
        assert!(world.data(A).is_some() && world.kernel.violations().is_empty());
        world.kernel.discard(A, None, true);
        assert!(world.kernel.violations().concat().contains("destroys the acknowledged"));
    }

    #[test]
    fn unloadable_copies_among_random_faults_are_rebuilt() {
        assert!(
            count_in_runs(20, FaultMode::Replicated, &[Extra::Unloadable], "unloadable copies rebuilt automatically")
                > 0
        );
    }
}
