//! Runs for `--fair`: everyday operations on a cluster with the defaults of `node` lines. Each operation starts once
//! `status` reports no problem on any node. Random fault runs check that the resource never runs twice. These runs also
//! check that there is no more downtime or fencing than the manual allows. With a database, they also check how long
//! writes wait, and that none is lost.

use std::time::Duration;

use hastmon_core::config::ReplicationMode;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::event_queue::Time;
use crate::extras::Extra;
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::ScriptProfile;
use crate::kernel::store::SILENT_PERIODS;
use crate::maintenance::{Admin, AllowedDisruption, Operation};
use crate::probe_faults::ProbeFaults;
use crate::rng::Rng;
use crate::second_faults::SecondFault;
use crate::trace::TraceLevel;
use crate::world::World;

/// The number of operations in one run.
const OPERATIONS_PER_RUN: usize = 24;
/// Percentage of operations during which a second fault occurs.
const SECOND_FAULT_PERCENT: u64 = 30;
/// Percentage of runs with health probes. Their targets work, so they must cause no interruption.
const PROBE_PERCENT: u64 = 30;
/// After an operation, `status` must stop reporting problems within this many heartbeats.
const HEALTHY_WITHIN_BEATS: u32 = 100;
/// `status` shows the effect of an operation within this many heartbeats. A node that receives from the primary sends
/// only every third heartbeat.
const REPORTED_WITHIN_BEATS: u32 = 4;
/// The maximum idle time before the next operation, in heartbeats.
const IDLE_BEATS: u32 = 16;

/// Percentage of the operations that are a `drain` or an `apply`, in runs that have these.
const COMMAND_PERCENT: u64 = 40;
/// An undisturbed write waits for this many periods of the database: until it is made, and until a standby asks for it.
const WRITE_PERIODS: u32 = 3;
/// A member that is silent or has not connected to a new primary is removed from the in-sync set after this time.
const REMOVAL_TIME: Duration = Duration::from_secs(2);

/// A cluster of two to five hosts, some of which may join and leave.
fn random_cluster(rng: &mut Rng) -> Cluster {
    let more = ["c", "d", "e"].map(|name| Node::new(name, rng.pick(&[Role::Secondary, Role::Witness])));
    let mut nodes = vec![Node::new("a", Role::Secondary), Node::new("b", Role::Secondary)];
    nodes.extend(&more[..rng.pick(&[0, 1, 1, 1, 2, 3])]);
    let stay = 2 + rng.index(nodes.len() - 1);
    let fence = rng.percent(if stay == 2 { 70 } else { 30 }).then_some(" fence /bin/fence\n");
    let spare = (stay..nodes.len()).collect();
    let takes = |most_ms| (Duration::from_millis(5), Duration::from_millis(most_ms));
    let slow = ScriptProfile {
        start_takes: takes(4_000),
        stop_takes: takes(400),
        status_takes: takes(200),
        notification_takes: takes(100),
        ..ScriptProfile::healthy()
    };
    let script_profile = if rng.percent(40) { slow } else { ScriptProfile::healthy() };
    Cluster { uses_node_lines: true, script_profile, fence, spare, drift_ppm: 200, ..Cluster::new(&nodes).with_lease() }
}

/// Executes one run and returns the violated guarantees. The run ends at the first operation that violates one.
pub(crate) fn run_one(seed: u64, detail: TraceLevel) -> (World, Vec<String>) {
    let mut rng = Rng::new(seed ^ 0xda11_da11);
    let mut cluster = random_cluster(&mut rng);
    let mut probe_rng = Rng::new(seed ^ 0x9e0b_e500);
    cluster.key = Extra::Operations.is_in(seed);
    if Extra::FairDatabase.is_in(seed) {
        cluster.replication = Some(rng.pick(&[ReplicationMode::Sync, ReplicationMode::Sync, ReplicationMode::Async]));
    } else if probe_rng.percent(PROBE_PERCENT) {
        cluster.probes = ProbeFaults::new(probe_rng).config_lines(cluster.heartbeat);
    }
    let voters = (0..cluster.nodes.len()).filter(|at| !cluster.spare.contains(at)).map(HostId).collect();
    let mut world = cluster.build(seed, detail);
    world.kernel.fences.reboot_after = Some(rng.between((cluster.heartbeat * 2, cluster.heartbeat * 30)));
    world.skips_unsupported_faults = true;
    world.kernel.database.is_prompt = true;
    let mut admin = Admin { rng, cluster, voters, config_version: 0, wrong_result: None };
    let mut violations = Vec::from_iter(wait_until_healthy(&mut world, &admin).err());
    let mut was_pair = false;
    for _ in 0..OPERATIONS_PER_RUN {
        let (true, &[runner]) = (violations.is_empty(), world.kernel.exclusion.running()) else { break };
        let is_command = Extra::Operations.is_in(seed) && admin.rng.percent(COMMAND_PERCENT);
        let (since, chore) =
            (world.now(), admin.rng.pick(if is_command { &Operation::COMMANDS } else { &Operation::ALL }));
        world.kernel.database.longest_stall = Duration::ZERO;
        world.kernel.trace.log(since, "####", || format!("==== {chore:?}"));
        // Vote records written with two nodes keep the hold that applied then.
        was_pair |= admin.voters.len() == 2;
        // `apply` may keep a broken change if the resource is already down when it begins.
        let has_mishap = admin.rng.percent(SECOND_FAULT_PERCENT) && chore != Operation::ApplyBroken;
        let mishap = has_mishap.then(|| SecondFault::schedule(&mut world, &mut admin, runner));
        let mut allowed = admin.perform(&mut world, chore, runner);
        if let Some((mishap, ends)) = mishap {
            world.run_for(ends.saturating_sub(world.now()));
            admin.finish(&mut world, chore);
            allowed = mishap.extend_allowance(&world, &admin, allowed, (runner, was_pair));
        }
        let problem = wait_until_healthy(&mut world, &admin).err();
        world.run_for(admin.random_beats(IDLE_BEATS));
        let with = mishap.map_or(String::new(), |(mishap, _)| format!(" with {mishap:?}"));
        let wrong_result = admin.wrong_result.take().filter(|_| mishap.is_none());
        let excess = [excess_disruption(&world, since, &allowed), excess_stall(&world, chore, &allowed)];
        let what = [problem, wrong_result].into_iter().chain(excess).flatten();
        violations.extend(what.map(|what| format!("{chore:?}{with} at {:.6}: {what}", since.as_secs_f64())));
    }
    violations.extend(world.kernel.exclusion.describe_violations());
    (world, violations)
}

/// Describes any disruption after `since` that exceeds the allowed one.
fn excess_disruption(world: &World, since: Time, allowed: &AllowedDisruption) -> Option<String> {
    let mut fenced = world.kernel.fences.done.iter().filter(|(at, ..)| *at >= since);
    if let Some((_, by, whom)) = fenced.find(|(.., whom)| !allowed.fenced.contains(whom)) {
        return Some(format!("{by:?} has fenced {whom:?}"));
    }
    let changes = world.kernel.exclusion.changes.iter().filter(|(at, ..)| *at >= since);
    let changes: Vec<Time> = changes.map(|(at, ..)| *at).collect();
    if changes.len() % 2 == 1 || changes.len() > allowed.interruptions * 2 {
        return Some(format!("the resource was stopped and started at {changes:.3?}"));
    }
    let (took, most) = (changes.chunks(2).map(|span| span[1] - span[0]).sum::<Duration>(), allowed.downtime);
    (took > most).then(|| format!("the resource was down for {took:.3?}, but the limit is {most:.3?}"))
}

/// Describes a wait of the database's clients that the operation does not explain.
fn excess_stall(world: &World, operation: Operation, allowed: &AllowedDisruption) -> Option<String> {
    let database = &world.kernel.database;
    if database.stores.is_empty() {
        return None;
    }
    let mut most = allowed.downtime.saturating_add(database.period * WRITE_PERIODS);
    if allowed.interruptions > 0 || operation.may_lose_replica() {
        // The new list of copies takes one step to reach the server, and one to be reported.
        most = most.saturating_add(database.period * (SILENT_PERIODS + 2) + REMOVAL_TIME);
    }
    let took = database.longest_stall.max(world.now() - database.last_reply);
    (took > most).then(|| format!("writes waited for {took:.3?}, but the limit is {most:.3?}"))
}

/// Waits until `status` reports no problem, as an administrator would. Returns the problem if it lasts too long.
fn wait_until_healthy(world: &mut World, admin: &Admin) -> Result<(), String> {
    let beat = admin.cluster.heartbeat;
    world.run_for(beat * REPORTED_WITHIN_BEATS);
    let mut reported = None;
    for _ in 0..HEALTHY_WITHIN_BEATS {
        reported = admin
            .voters
            .iter()
            .find_map(|host| Some(format!("{host:?} reports: {}", first_problem(world, admin, *host)?)));
        if reported.is_none() {
            break;
        }
        admin.voters.iter().for_each(|host| confirm_repair(world, *host));
        world.run_for(beat);
    }
    reported.map_or(Ok(()), Err)
}

/// A move right after a crash of the service counts as a failed start. The administrator then runs the advised command.
fn confirm_repair(world: &mut World, host: HostId) {
    const WARNING: &str = "cannot take over: its last start has failed: status: the resource exited unexpectedly";
    let mut problems = world.status(host).into_iter().flat_map(|detail| detail.findings);
    if problems.any(|problem| problem.text().contains(WARNING)) {
        world.apply(Fault::SetRole(host, Role::Secondary));
    }
}

/// The first unexpected problem that `status` reports on a host.
fn first_problem(world: &mut World, admin: &Admin, host: HostId) -> Option<String> {
    let Some(detail) = world.status(host) else { return Some("no reply".to_string()) };
    // Two nodes without fencing cannot fail over, and `status` always reports that.
    let is_unfenced_pair = admin.voters.len() == 2 && admin.cluster.fence.is_none();
    let mut problems = detail.findings.into_iter().map(|problem| problem.text().to_string());
    // A resource that exited often but is running now needs no action.
    let is_expected = |text: &str| text.contains(" exiting on ") || (is_unfenced_pair && text.contains("take over"));
    let problem = problems.find(|text| !is_expected(text));
    problem.or_else(|| (!is_unfenced_pair && detail.may_fail.unwrap_or(0) == 0).then(|| "no node may fail".to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::faults::{FaultMode, StoreFault};
    use crate::lease_runs::count_in_runs;

    #[test]
    fn drain_and_apply_cause_no_needless_downtime_with_a_script_or_a_database() {
        for extras in [&[Extra::Operations][..], &[Extra::Operations, Extra::FairDatabase]] {
            assert!(count_in_runs(3, FaultMode::Fair, extras, "completed applies") > 0);
        }
    }

    #[test]
    fn needless_wait_of_writes_and_needless_restart_of_a_database_are_detected() {
        let (long, nothing) = (Duration::from_secs(30), AllowedDisruption::default());
        let cluster = Cluster {
            replication: Some(ReplicationMode::Sync),
            uses_node_lines: true,
            ..Cluster::three().with_lease()
        };
        let mut world = cluster.build(0, TraceLevel::Normal);
        world.run_for(long);
        let since = world.now();
        world.kernel.database.longest_stall = Duration::ZERO;
        world.run_for(long);
        assert_eq!(excess_stall(&world, Operation::RestartOne, &nothing), None);
        world.apply(Fault::Cut(HostId(1), HostId(0)));
        world.run_for(long);
        assert!(excess_stall(&world, Operation::RestartOne, &nothing).is_some());
        assert_eq!(
            (excess_stall(&world, Operation::Cut, &nothing), excess_disruption(&world, since, &nothing)),
            (None, None)
        );
        world.apply(Fault::Heal(HostId(1), HostId(0)));
        world.apply(Fault::Store(HostId(0), StoreFault::Crash));
        world.run_for(long);
        assert!(excess_disruption(&world, since, &nothing).is_some());
    }
}
