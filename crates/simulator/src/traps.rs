//! A story for each rule of the lease that storms seldom need: with the rule it ends well, and without it the resource runs twice, or an epoch goes back.
//! Decides what goes wrong and when; never whether that was borne well.

use std::time::Duration;

use hastmon_core::lease::rules::Rule;
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, Mood};
use crate::trace::Detail;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
/// These two join later.
const S: HostId = HostId(3);
const T: HostId = HostId(4);
const BEAT: Duration = Duration::from_secs(1);
/// Long enough for several steps of an administrator.
const LEASE_BEATS: u32 = 20;
/// By then votes are free that nobody renews.
const LONG: Duration = Duration::from_secs(30);
/// By then all have heard of a change.
const SHORT: Duration = Duration::from_secs(5);
/// Each story is told with so many seeds.
const SEEDS: u64 = 10;

/// What is broken in the story of a rule, with the rules that are in force now; `None`: it has no story.
pub(crate) fn spring(rule: Rule) -> Option<Vec<String>> {
    let story: fn(&mut World) = match rule {
        Rule::MakeWay => deaf_hook,
        Rule::KillAtEnd => slow_stop,
        Rule::NewTerms => longer_lease,
        Rule::KeepVotes => lost_round,
        Rule::PendingVoters => two_reloads,
        Rule::VotersRecorded => restart_with_two_more,
        Rule::EpochsOfSteps => new_majority,
        _ => return None,
    };
    let tell = |seed| {
        let mut world = cluster().build(seed, Detail::Off);
        world.until(LONG, "it runs on a", |world| world.runs_on(A));
        world.run_for(SHORT);
        story(&mut world);
        world.run_for(LONG * 3);
        world.kernel.exclusion.broken()
    };
    Some((0..SEEDS).flat_map(tell).collect())
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::three().with_lease();
    cluster.nodes.extend(["s", "t"].map(|name| Node::new(name, Role::Watchdog)));
    cluster.spare = vec![S.0, T.0];
    cluster.complaint_count = LEASE_BEATS;
    (cluster.kill_timeout, cluster.stop_timeout, cluster.hook_timeout) = (Some(BEAT), LONG * 2, LONG);
    cluster
}

/// These hosts get the file with the first `count` nodes, and are switched on if they are not.
fn give_file(world: &mut World, hosts: &[HostId], count: u32) {
    for host in hosts {
        let config = cluster().config_with(host.0, |at| at < count as usize);
        world.apply(Fault::Voters(*host, count, Box::new(config)));
        world.apply(Fault::Boot(*host));
    }
}

/// `a` holds the lease with the vote of `w` alone. The new nodes are there, each with the first file that has it.
fn bare_majority(world: &mut World) {
    world.isolate(A);
    world.apply(Fault::Heal(A, W));
    world.apply(Fault::Heal(W, A));
    give_file(world, &[S], 4);
    give_file(world, &[T], 5);
    world.run_for(LONG);
}

/// `disconnect` hangs and ignores TERM when the lease ends.
fn deaf_hook(world: &mut World) {
    world.apply(Fault::SetMood(A, Box::new(Mood { notices: Behaviour::IgnoresTerm, ..Mood::good() })));
    world.isolate(A);
}

/// The network is lost during a clean stop.
fn slow_stop(world: &mut World) {
    world.apply(Fault::SetMood(A, Box::new(Mood { stop_takes: (LONG, LONG), stops_last: true, ..Mood::good() })));
    world.apply(Fault::Operator(A, Role::Secondary));
    world.isolate(A);
}

/// The holder's file asks for a longer lease than the voters have promised.
fn longer_lease(world: &mut World) {
    world.kernel.host_mut(A).config.resources[0].lease *= 2;
    world.apply(Fault::Hangup(A));
    world.run_for(SHORT);
    world.isolate(A);
}

/// The worker that follows a dead one gets a vote, and no majority, before it knows that the resource runs.
fn lost_round(world: &mut World) {
    bare_majority(world);
    world.apply(Fault::SetMood(A, Box::new(Mood { status_takes: (BEAT * 2, BEAT * 2), ..Mood::good() })));
    world.apply(Fault::DiskFull(A, true));
    world.apply(Fault::KillWorker(A));
    world.run_for(BEAT / 10);
    world.isolate(A);
}

/// Two nodes are added within one lease, and its holder knows of neither.
fn two_reloads(world: &mut World) {
    give_file(world, &[B], 4);
    bare_majority(world);
    give_file(world, &[W], 4);
    world.run_for(SHORT);
    give_file(world, &[B, S], 5);
}

/// A node is off while two are added to its file.
fn restart_with_two_more(world: &mut World) {
    give_file(world, &[S], 5);
    bare_majority(world);
    world.apply(Fault::PowerLoss(B));
    give_file(world, &[B], 5);
}

/// After two changes a majority is left of which none has voted for the last lease.
fn new_majority(world: &mut World) {
    world.kernel.host_mut(B).config.resources[0].auto_takeover = false;
    give_file(world, &[B], 4);
    bare_majority(world);
    for role in [[Role::Init, Role::Primary]; 5].concat().into_iter().chain([Role::Init]) {
        world.apply(Fault::Operator(A, role));
        world.run_for(SHORT);
    }
    give_file(world, &[W], 4);
    world.run_for(LONG);
    give_file(world, &[B, S], 5);
    world.run_for(LONG);
    [A, B, W, S, T].into_iter().for_each(|host| world.apply(Fault::PowerLoss(host)));
    [B, S, T].into_iter().for_each(|host| world.apply(Fault::Boot(host)));
    world.run_for(LONG);
    world.apply(Fault::Operator(B, Role::Primary));
}

#[test]
fn with_all_rules_each_story_ends_well() {
    let broken: Vec<_> = Rule::ALL.iter().copied().filter_map(spring).collect();
    assert_eq!(broken, vec![Vec::<String>::new(); 7]);
}
