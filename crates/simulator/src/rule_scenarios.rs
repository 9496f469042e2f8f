//! A scripted scenario for each lease rule that random faults seldom exercise. With the rule, the scenario is safe.
//! Without it, the resource runs twice or an epoch decreases. The scenarios only inject faults; they do not check the
//! result.

use std::time::Duration;

use hastmon_core::lease::rules::Rule;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::slow_starts;
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
/// `S` and `T` join later.
const S: HostId = HostId(3);
const T: HostId = HostId(4);
const BEAT: Duration = Duration::from_secs(1);
/// Long enough for several administrator actions within one lease.
const LEASE_BEATS: u32 = 20;
/// Votes that are not renewed expire within this time.
const LONG: Duration = Duration::from_secs(30);
/// All nodes learn of a change within this time.
const SHORT: Duration = Duration::from_secs(5);
/// The number of seeds with which each scenario runs.
const SEEDS: u64 = 10;

/// Runs the scenario of a rule with the currently enabled rules and returns the violations; `None` if the rule has no
/// scenario.
pub(crate) fn run_scenario(rule: Rule) -> Option<Vec<String>> {
    let scenario: fn(&mut World) = match rule {
        Rule::MakeWay => hook_ignores_term,
        Rule::KillAtEnd => slow_stop,
        Rule::FinishKill => return Some((0..SEEDS).flat_map(slow_starts::scenario::violations).collect()),
        Rule::NewTerms => longer_lease,
        Rule::KeepVotes => lost_round,
        Rule::PendingVoters => two_reloads,
        Rule::VotersRecorded => restart_with_two_more,
        Rule::EpochsOfSteps => new_quorum,
        _ => return crate::in_sync_scenarios::run_scenario(rule),
    };
    let run_seed = |seed| {
        let mut world = cluster().build(seed, TraceLevel::Off);
        world.until(LONG, "it runs on a", |world| world.runs_on(A));
        world.run_for(SHORT);
        scenario(&mut world);
        world.run_for(LONG * 3);
        world.kernel.exclusion.describe_violations()
    };
    Some((0..SEEDS).flat_map(run_seed).collect())
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::three().with_lease();
    cluster.nodes.extend(["s", "t"].map(|name| Node::new(name, Role::Witness)));
    cluster.spare = vec![S.0, T.0];
    cluster.complaint_count = LEASE_BEATS;
    (cluster.kill_timeout, cluster.stop_timeout, cluster.hook_timeout) = (Some(BEAT), LONG * 2, LONG);
    cluster
}

/// Gives these hosts the configuration with the first `count` nodes, and boots those that are off.
fn deploy_config(world: &mut World, hosts: &[HostId], count: u32) {
    for host in hosts {
        let config = cluster().config_with(host.0, |at| at < count as usize);
        world.apply(Fault::Voters(*host, count, Box::new(config)));
        world.apply(Fault::Boot(*host));
    }
}

/// Leaves `a` holding the lease with only the vote of `w` and its own. Boots each new node with the first configuration
/// that lists it.
fn bare_quorum(world: &mut World) {
    world.isolate(A);
    world.apply(Fault::Heal(A, W));
    world.apply(Fault::Heal(W, A));
    deploy_config(world, &[S], 4);
    deploy_config(world, &[T], 5);
    world.run_for(LONG);
}

/// `disconnect` hangs and ignores SIGTERM when the lease expires.
fn hook_ignores_term(world: &mut World) {
    world.apply(Fault::SetScriptProfile(
        A,
        Box::new(ScriptProfile { notifications: Behaviour::IgnoresTerm, ..ScriptProfile::healthy() }),
    ));
    world.isolate(A);
}

/// The network is lost during a clean stop.
fn slow_stop(world: &mut World) {
    world.apply(Fault::SetScriptProfile(
        A,
        Box::new(ScriptProfile { stop_takes: (LONG, LONG), stops_at_exit: true, ..ScriptProfile::healthy() }),
    ));
    world.apply(Fault::SetRole(A, Role::Secondary));
    world.isolate(A);
}

/// The holder's configuration gets a longer lease than the voters have promised.
fn longer_lease(world: &mut World) {
    world.kernel.host_mut(A).config.resources[0].lease *= 2;
    world.apply(Fault::Hangup(A));
    world.run_for(SHORT);
    world.isolate(A);
}

/// The replacement of a dead worker gets one vote, but no quorum, before it knows that the resource is running.
fn lost_round(world: &mut World) {
    bare_quorum(world);
    world.apply(Fault::SetScriptProfile(
        A,
        Box::new(ScriptProfile { status_takes: (SHORT, SHORT), ..ScriptProfile::healthy() }),
    ));
    world.apply(Fault::DiskFull(A, true));
    // The first round must be late, because a primary keeps its votes for a heartbeat even without the rule.
    world.apply(Fault::Cut(W, A));
    world.apply(Fault::KillWorker(A));
    world.run_for(BEAT * 2);
    world.apply(Fault::Heal(W, A));
    world.run_for(BEAT);
    world.isolate(A);
}

/// Two nodes are added within one lease, and the holder learns of neither.
fn two_reloads(world: &mut World) {
    deploy_config(world, &[B], 4);
    bare_quorum(world);
    deploy_config(world, &[W], 4);
    world.run_for(SHORT);
    deploy_config(world, &[B, S], 5);
}

/// Two nodes are added to a node's configuration while it is off.
fn restart_with_two_more(world: &mut World) {
    deploy_config(world, &[S], 5);
    bare_quorum(world);
    world.apply(Fault::PowerLoss(B));
    deploy_config(world, &[B], 5);
}

/// After two membership changes, a quorum remains in which no node voted for the last lease.
fn new_quorum(world: &mut World) {
    world.kernel.host_mut(B).config.resources[0].auto_takeover = false;
    deploy_config(world, &[B], 4);
    bare_quorum(world);
    for role in [[Role::Init, Role::Primary]; 5].concat().into_iter().chain([Role::Init]) {
        world.apply(Fault::SetRole(A, role));
        world.run_for(SHORT);
    }
    deploy_config(world, &[W], 4);
    world.run_for(LONG);
    deploy_config(world, &[B, S], 5);
    world.run_for(LONG);
    [A, B, W, S, T].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
    [B, S, T].into_iter().for_each(|host| world.apply(Fault::Boot(host)));
    world.run_for(LONG);
    world.apply(Fault::SetRole(B, Role::Primary));
}

#[test]
fn every_scenario_is_safe_with_all_rules_enabled() {
    let broken: Vec<_> = Rule::ALL.iter().copied().filter_map(run_scenario).collect();
    assert_eq!(broken, vec![Vec::<String>::new(); 35]);
}
