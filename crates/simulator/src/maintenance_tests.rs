//! Tests of faults during maintenance: a pause, a switchover, a membership change or a script change.

use std::time::Duration;

use hastmon_core::types::Role;
use hastmon_core::wire::reply::SwitchoverReply;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::{Fault, Whom};
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, Mood};
use crate::trace::Detail;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const C: HostId = HostId(2);
const D: HostId = HostId(3);
const BEAT: Duration = Duration::from_secs(1);
const SEEDS: u64 = 4;

/// A cluster of `count` hosts that can run the resource, configured with `node` lines.
fn hosts(count: usize) -> Cluster {
    let nodes = ["a", "b", "c", "d"].map(|name| Node::new(name, Role::Secondary));
    Cluster { lines: true, ..Cluster::new(&nodes[..count]).with_lease() }
}

/// Builds the cluster and lets the resource run on `a` for some time.
fn running(cluster: &Cluster, seed: u64) -> World {
    let mut world = cluster.build(seed, Detail::Story);
    world.until(BEAT * 80, "it runs on a", |world| world.runs_on(A));
    let anywhere = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(anywhere);
    world
}

/// Applies the faults one by one, with five heartbeats for each to take effect.
fn in_turn(world: &mut World, faults: impl IntoIterator<Item = Fault>) {
    for fault in faults {
        world.apply(fault);
        world.run_for(BEAT * 5);
    }
}

fn file(cluster: &Cluster, host: HostId, nodes: &[HostId]) -> Fault {
    Fault::Voters(host, 1, Box::new(cluster.config_with(host.0, |node| nodes.contains(&HostId(node)))))
}

/// The hosts on which the resource was started, in order.
fn starts(world: &World) -> Vec<HostId> {
    world.kernel.exclusion.changes.iter().filter(|(.., runs)| *runs).map(|(_, host, _)| *host).collect()
}

/// The resource runs on `a` without a daemon, protected by the pinned votes of `a` and `b`. Then `b` loses its records.
fn kept_by_a_lost_vote(seed: u64) -> World {
    let mut world = running(&hosts(3), seed);
    let pause = [Fault::PowerLoss(C), Fault::PauseResource(A, None), Fault::StopDaemon(A), Fault::Boot(C)];
    in_turn(&mut world, pause.into_iter().chain([Fault::PowerLoss(B), Fault::LoseRecords(B)]));
    world
}

#[test]
fn a_host_that_is_new_in_a_pause_gives_no_vote_until_all_know_of_its_end() {
    for seed in 0..SEEDS {
        let mut world = kept_by_a_lost_vote(seed);
        in_turn(&mut world, [Fault::Boot(B), Fault::ResumeResource(C)]);
        world.run_for(BEAT * 60);
        in_turn(&mut world, [Fault::StartDaemon(A)]);
        world.run_for(BEAT * 10);
        assert_eq!(starts(&world), [A], "seed {seed}");
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 5, "it is taken over as ever", |world| world.runs_on(B));
    }
}

/// The replaced host has never learned of the pause, and no node can inform it.
#[test]
fn what_has_run_on_without_a_daemon_is_stopped_when_another_node_holds_the_lease() {
    for seed in 0..SEEDS {
        let mut world = kept_by_a_lost_vote(seed);
        in_turn(&mut world, [Fault::ResumeResource(C), Fault::Boot(B)]);
        world.until(BEAT * 10, "it runs twice", |world| world.kernel.exclusion.running().len() == 2);
        world.run_for(BEAT * 5);
        world.apply(Fault::StartDaemon(A));
        world.until(BEAT, "it is stopped on a", |world| !world.runs_on(A));
        world.run_for(BEAT * 20);
        assert_eq!((starts(&world).len(), world.role(A)), (2, Some(Role::Secondary)), "seed {seed}");
    }
}

#[test]
fn a_paused_primary_that_boots_starts_nothing_beside_one_that_was_forced() {
    for seed in 0..SEEDS * 2 {
        let mut world = running(&hosts(3), seed);
        let faults = [Fault::PauseResource(A, None), Fault::PowerLoss(A), Fault::ResumeResource(B), Fault::Force(B)];
        in_turn(&mut world, faults);
        // The rebooted host receives from the other standby first.
        world.apply(Fault::Slow(B, A, BEAT / 50));
        world.apply(Fault::Boot(A));
        world.run_for(BEAT * 20);
        assert_eq!(starts(&world), [A, B], "seed {seed}");
        assert!(!world.kernel.trace.show().contains("c daemon       role changed from secondary"), "seed {seed}");
    }
}

#[test]
fn the_last_node_takes_a_new_one_though_another_has_failed_meanwhile() {
    let (cluster, all) = (Cluster { spare: vec![3], ..hosts(4) }, [A, B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        in_turn(&mut world, [Fault::Boot(D), file(&cluster, A, &all), file(&cluster, B, &all), Fault::PowerLoss(A)]);
        world.apply(file(&cluster, C, &all));
        world.until(BEAT * 10, "it runs again", |world| !world.kernel.exclusion.running().is_empty());
    }
}

#[test]
fn the_node_that_runs_what_is_paused_is_not_taken_out_of_the_file() {
    let (cluster, others) = (hosts(4), [B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        in_turn(&mut world, [Fault::PauseResource(A, None)]);
        in_turn(&mut world, others.map(|host| file(&cluster, host, &others)));
        in_turn(&mut world, [Fault::StopDaemon(A), Fault::ResumeResource(B), Fault::StartDaemon(A)]);
        in_turn(&mut world, [Fault::StopDaemon(A)]);
        assert_eq!(starts(&world), [A, B], "seed {seed}");
    }
}

#[test]
fn a_switchover_is_over_when_the_worker_dies_that_stops_for_it() {
    for (seed, asked_on) in (0..SEEDS).zip([A, B].into_iter().cycle()) {
        let mut world = running(&hosts(3), seed);
        world.apply(Fault::SetMood(A, Box::new(Mood { stop_takes: (BEAT / 2, BEAT / 2), ..Mood::good() })));
        world.apply(Fault::Switchover(asked_on, Some(B)));
        world.run_for(BEAT / 4);
        in_turn(&mut world, [Fault::KillWorker(A)]);
        let answer = world.daemon(asked_on).and_then(|daemon| daemon.answer.as_ref()).expect("it is answered");
        assert!(SwitchoverReply::decode(answer).unwrap().outcome.is_err(), "seed {seed}");
        in_turn(&mut world, [Fault::Switchover(asked_on, Some(B))]);
        assert!(world.runs_on(B), "seed {seed}");
    }
}

#[test]
fn a_primary_that_was_taken_over_while_it_changed_its_script_does_not_take_it_back() {
    for seed in 0..SEEDS {
        let mut world = running(&hosts(3), seed);
        world.apply(Fault::SetMood(A, Box::new(Mood { stop_takes: (BEAT / 2, BEAT / 2), ..Mood::good() })));
        world.apply(Fault::Reload(A));
        world.run_for(BEAT / 4);
        world.apply(Fault::Freeze(A, Whom::Daemon));
        world.run_for(BEAT * 10);
        world.apply(Fault::Thaw(A));
        world.run_for(BEAT * 20);
        assert_eq!((starts(&world), world.role(A)), (vec![A, B], Some(Role::Secondary)), "seed {seed}");
    }
}

#[test]
fn a_standby_whose_status_hangs_lets_a_sound_one_go_first() {
    for seed in 0..SEEDS {
        let mut world = running(&hosts(3), seed);
        world.apply(Fault::SetMood(B, Box::new(Mood { status: Behaviour::Hangs, ..Mood::good() })));
        world.run_for(BEAT * 40);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 5, "it runs on c", |world| world.runs_on(C));
    }
}

#[test]
fn a_new_one_of_two_hosts_takes_over_as_soon_as_it_has_heard_the_primary() {
    let cluster = Cluster { fence: Some(" fence /bin/fence\n"), ..hosts(2) };
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        in_turn(&mut world, [Fault::PowerLoss(B), Fault::LoseRecords(B), Fault::Boot(B)]);
        world.apply(Fault::Switchover(A, Some(B)));
        world.until(BEAT, "it runs on b", |world| world.runs_on(B));
    }
}

/// Two hosts with a fence script bind their votes for a minute.
#[test]
fn a_node_that_is_restarted_with_the_nodes_of_the_others_votes_at_once() {
    let (cluster, all) = (Cluster { fence: Some(" fence /bin/fence\n"), spare: vec![2, 3], ..hosts(4) }, [A, B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        in_turn(&mut world, [C, A, B].map(|host| file(&cluster, host, &all[..3])).into_iter().chain([Fault::Boot(C)]));
        in_turn(&mut world, [Fault::Boot(D), file(&cluster, A, &all), file(&cluster, C, &all)]);
        world.apply(Fault::KillDaemon(B));
        world.apply(file(&cluster, B, &all));
        in_turn(&mut world, [Fault::StartDaemon(B)]);
        assert_eq!(world.voters_in_force(B).unwrap().len(), 4, "seed {seed}");
    }
}

fn troubles(world: &mut World, host: HostId) -> String {
    world.status(host).unwrap().troubles.iter().map(|trouble| format!("{}\n", trouble.text)).collect()
}

#[test]
fn all_say_that_the_status_of_a_standby_hangs_and_do_not_blame_its_machine() {
    let mut world = running(&hosts(3), 0);
    world.apply(Fault::SetMood(B, Box::new(Mood { status: Behaviour::Hangs, ..Mood::good() })));
    world.run_for(BEAT * 120);
    for host in [A, B] {
        let told = troubles(&mut world, host);
        assert!(told.contains("take over: its script does not work: status"), "{host:?}: {told}");
    }
    assert_eq!(world.status(B).unwrap().lateness, None);
}

#[test]
fn a_primary_says_that_it_waits_for_its_script_to_take_note_of_the_role() {
    let mut world = running(&hosts(3), 0);
    world.apply(Fault::SetMood(B, Box::new(Mood { notices: Behaviour::Hangs, ..Mood::good() })));
    in_turn(&mut world, [Fault::Switchover(A, Some(B))]);
    let waits = world.status(B).unwrap().waits;
    assert!(waits.as_ref().is_some_and(|waits| waits.contains("the event `role`")), "{waits:?}");
}

#[test]
fn a_primary_says_who_refuses_its_vote_for_other_nodes() {
    let (cluster, all) = (Cluster { spare: vec![3], ..hosts(4) }, [A, B, C, D]);
    let mut world = running(&cluster, 0);
    in_turn(&mut world, [Fault::Boot(D), file(&cluster, A, &all), file(&cluster, B, &all)]);
    let status = world.status(A).unwrap();
    assert!(status.lacking.iter().any(|(node, why)| node == "c" && why.contains("gives no vote")), "{status:?}");
    assert_eq!(status.may_fail, Some(0));
}

/// With two hosts the primary is never steady, so its worker runs `status`.
#[test]
fn a_status_that_has_become_slower_is_still_called_at_each_heartbeat() {
    let mut world = running(&Cluster { fence: Some(" fence /bin/fence\n"), ..hosts(2) }, 0);
    world.apply(Fault::SetMood(A, Box::new(Mood { status_takes: (BEAT / 5, BEAT / 5), ..Mood::good() })));
    for _ in 0..3 {
        world.run_for(BEAT * 37);
        world.apply(Fault::ResourceDies(A));
        world.until(BEAT * 3 / 2, "it is started again", |world| world.runs_on(A));
    }
}

#[test]
fn a_worker_that_is_killed_between_the_reloads_for_a_new_node_costs_nothing() {
    let (cluster, all) = (Cluster { spare: vec![3], ..hosts(4) }, [A, B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        in_turn(&mut world, [Fault::Boot(D), file(&cluster, A, &all), Fault::KillWorker(A)]);
        in_turn(&mut world, [B, C].map(|host| file(&cluster, host, &all)));
        assert_eq!((starts(&world), world.voters_in_force(A).unwrap().len()), (vec![A], 4), "seed {seed}");
    }
}

#[test]
fn a_node_that_joins_with_a_vote_for_another_one_on_disk_costs_nothing() {
    let (cluster, all) = (hosts(3), [A, B, C]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        let leaves = [Fault::StopDaemon(C), file(&cluster, A, &[A, B]), file(&cluster, B, &[A, B])];
        in_turn(&mut world, leaves.into_iter().chain([Fault::Switchover(A, Some(B))]));
        world.apply(Fault::StartDaemon(C));
        in_turn(&mut world, [B, A].map(|host| file(&cluster, host, &all)));
        assert_eq!(starts(&world), [A, B], "seed {seed}");
    }
}

fn set_stop(world: &mut World, host: HostId, stop: Behaviour) {
    world.apply(Fault::SetMood(host, Box::new(Mood { stop, ..Mood::good() })));
}

/// The script that the worker on a host is configured with.
fn script(world: &World, host: HostId) -> String {
    world.workers(host).last().unwrap().core.resource().exec.to_string()
}

#[test]
fn what_could_not_be_stopped_for_a_new_script_stays_with_the_old_one() {
    for (seed, retry) in (0..SEEDS).zip([Fault::Hangup(A), Fault::Switchover(A, Some(B))].into_iter().cycle()) {
        let mut world = running(&hosts(3), seed);
        set_stop(&mut world, A, Behaviour::Fails(1));
        in_turn(&mut world, [Fault::Reload(A)]);
        world.run_for(BEAT * 20);
        assert_eq!((starts(&world), script(&world, A)), (vec![A], "/bin/web".to_string()), "seed {seed}");
        assert!(troubles(&mut world, A).contains("goes on with the script or parts of before"), "seed {seed}");
        set_stop(&mut world, A, Behaviour::Works);
        in_turn(&mut world, [retry]);
        assert_eq!((starts(&world).len(), script(&world, A)), (2, "/bin/web.new".to_string()), "seed {seed}");
        assert!(!troubles(&mut world, A).contains("stop has failed"), "seed {seed}");
    }
}

#[test]
fn a_node_in_the_role_init_says_that_it_could_not_stop() {
    let mut world = running(&hosts(3), 0);
    set_stop(&mut world, A, Behaviour::Fails(1));
    in_turn(&mut world, [Fault::Operator(A, Role::Init)]);
    for _ in 0..20 {
        world.run_for(BEAT * 7 / 10);
        assert_eq!(troubles(&mut world, A), "stop has failed, it may still run here\n");
    }
    set_stop(&mut world, A, Behaviour::Works);
    world.run_for(BEAT * 10);
    assert_eq!(troubles(&mut world, A), "");
}

#[test]
fn a_node_that_the_file_has_made_a_witness_becomes_one_as_soon_as_it_may() {
    let moved = (A, None, Fault::Switchover(A, Some(B)));
    for (host, before, after) in [moved, (B, Some(Fault::PauseResource(A, None)), Fault::ResumeResource(A))] {
        let mut world = running(&hosts(3), 0);
        in_turn(&mut world, before);
        let role = world.role(host);
        world.kernel.host_mut(host).config.resources[0].role_on_start = Role::Watchdog;
        in_turn(&mut world, [Fault::Hangup(host)]);
        assert_eq!(world.role(host), role, "{host:?}");
        in_turn(&mut world, [after]);
        assert_eq!((world.role(host), world.kernel.exclusion.running().len()), (Some(Role::Watchdog), 1), "{host:?}");
    }
}

#[test]
fn a_switchover_does_not_count_a_host_that_is_lost_as_one_that_stops() {
    let mut world = running(&hosts(3), 0);
    world.apply(Fault::PowerLoss(A));
    in_turn(&mut world, [Fault::Switchover(B, Some(B))]);
    let steps = SwitchoverReply::decode(world.daemon(B).unwrap().answer.as_ref().unwrap()).unwrap().steps;
    assert_eq!(steps[0], ("asked a".to_string(), Duration::ZERO));
    assert!(steps[1].0.contains("a was not heard to stop it") && steps[1].1 > BEAT * 2, "{steps:?}");
}

#[test]
fn where_an_operator_has_to_take_over_all_say_so_when_the_primary_is_lost() {
    let mut world = Cluster { fence: Some(" auto_takeover off\n"), ..hosts(3) }.build(0, Detail::Story);
    world.run_for(BEAT);
    in_turn(&mut world, [Fault::Operator(A, Role::Primary), Fault::Hangup(A), Fault::PowerLoss(A), Fault::Hangup(B)]);
    let told = troubles(&mut world, B);
    assert!(told.contains("no primary: auto_takeover is off"), "{told}");
}
