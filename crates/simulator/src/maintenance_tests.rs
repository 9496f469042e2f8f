//! Tests of faults during maintenance: a pause, a switchover, a membership change or a script change.

use std::time::Duration;

use hastmon_core::types::Role;
use hastmon_core::wire::reply::SwitchoverReply;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::trace::TraceLevel;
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
    Cluster { uses_node_lines: true, ..Cluster::new(&nodes[..count]).with_lease() }
}

/// Builds the cluster and lets the resource run on `a` for some time.
fn running(cluster: &Cluster, seed: u64) -> World {
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(BEAT * 80, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    world
}

/// Applies the faults one by one, with five heartbeats for each to take effect.
fn apply_in_order(world: &mut World, faults: impl IntoIterator<Item = Fault>) {
    for fault in faults {
        world.apply(fault);
        world.run_for(BEAT * 5);
    }
}

fn set_voters(cluster: &Cluster, host: HostId, nodes: &[HostId]) -> Fault {
    Fault::Voters(host, 1, Box::new(cluster.config_with(host.0, |node| nodes.contains(&HostId(node)))))
}

/// The hosts on which the resource was started, in order.
fn starts(world: &World) -> Vec<HostId> {
    world.kernel.exclusion.changes.iter().filter(|(.., runs)| *runs).map(|(_, host, _)| *host).collect()
}

/// The resource runs on `a` without a daemon, protected by the pinned votes of `a` and `b`. Then `b` loses its records.
fn pinned_by_a_lost_vote(seed: u64) -> World {
    let mut world = running(&hosts(3), seed);
    let pause = [Fault::PowerLoss(C), Fault::PauseResource(A, None), Fault::StopDaemon(A), Fault::Boot(C)];
    apply_in_order(&mut world, pause.into_iter().chain([Fault::PowerLoss(B), Fault::LoseRecords(B)]));
    world
}

#[test]
fn host_replaced_during_a_pause_does_not_vote_until_all_know_it_ended() {
    for seed in 0..SEEDS {
        let mut world = pinned_by_a_lost_vote(seed);
        apply_in_order(&mut world, [Fault::Boot(B), Fault::ResumeResource(C)]);
        world.run_for(BEAT * 60);
        apply_in_order(&mut world, [Fault::StartDaemon(A)]);
        world.run_for(BEAT * 10);
        assert_eq!(starts(&world), [A], "seed {seed}");
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 5, "it is taken over as ever", |world| world.runs_on(B));
    }
}

/// The replaced host has never learned of the pause, and no node can inform it.
#[test]
fn resource_left_without_daemon_is_stopped_when_another_node_holds_lease() {
    for seed in 0..SEEDS {
        let mut world = pinned_by_a_lost_vote(seed);
        apply_in_order(&mut world, [Fault::ResumeResource(C), Fault::Boot(B)]);
        world.until(BEAT * 10, "it runs twice", |world| world.kernel.exclusion.running().len() == 2);
        world.run_for(BEAT * 5);
        world.apply(Fault::StartDaemon(A));
        world.until(BEAT, "it is stopped on a", |world| !world.runs_on(A));
        world.run_for(BEAT * 20);
        assert_eq!((starts(&world).len(), world.role(A)), (2, Some(Role::Secondary)), "seed {seed}");
    }
}

#[test]
fn rebooted_paused_primary_does_not_start_beside_a_forced_one() {
    for seed in 0..SEEDS * 2 {
        let mut world = running(&hosts(3), seed);
        let faults = [Fault::PauseResource(A, None), Fault::PowerLoss(A), Fault::ResumeResource(B), Fault::Force(B)];
        apply_in_order(&mut world, faults);
        // The rebooted host receives from the other standby first.
        world.apply(Fault::Slow(B, A, BEAT / 50));
        world.apply(Fault::Boot(A));
        world.run_for(BEAT * 20);
        assert_eq!(starts(&world), [A, B], "seed {seed}");
        assert!(!world.kernel.trace.show().contains("c daemon       role changed from secondary"), "seed {seed}");
    }
}

#[test]
fn last_node_accepts_a_new_member_even_if_another_has_failed() {
    let (cluster, all) = (Cluster { spare: vec![3], ..hosts(4) }, [A, B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        apply_in_order(
            &mut world,
            [Fault::Boot(D), set_voters(&cluster, A, &all), set_voters(&cluster, B, &all), Fault::PowerLoss(A)],
        );
        world.apply(set_voters(&cluster, C, &all));
        world.until(BEAT * 10, "it runs again", |world| !world.kernel.exclusion.running().is_empty());
    }
}

#[test]
fn node_running_a_paused_resource_cannot_be_removed() {
    let (cluster, others) = (hosts(4), [B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        apply_in_order(&mut world, [Fault::PauseResource(A, None)]);
        apply_in_order(&mut world, others.map(|host| set_voters(&cluster, host, &others)));
        apply_in_order(&mut world, [Fault::StopDaemon(A), Fault::ResumeResource(B), Fault::StartDaemon(A)]);
        apply_in_order(&mut world, [Fault::StopDaemon(A)]);
        assert_eq!(starts(&world), [A, B], "seed {seed}");
    }
}

#[test]
fn switchover_fails_when_the_stopping_worker_dies() {
    for (seed, asked_on) in (0..SEEDS).zip([A, B].into_iter().cycle()) {
        let mut world = running(&hosts(3), seed);
        world.apply(Fault::SetScriptProfile(
            A,
            Box::new(ScriptProfile { stop_takes: (BEAT / 2, BEAT / 2), ..ScriptProfile::healthy() }),
        ));
        world.apply(Fault::Switchover(asked_on, Some(B)));
        world.run_for(BEAT / 4);
        apply_in_order(&mut world, [Fault::KillWorker(A)]);
        let answer = world.daemon(asked_on).and_then(|daemon| daemon.last_reply.as_ref()).expect("it is answered");
        assert!(SwitchoverReply::decode(answer).unwrap().outcome.is_err(), "seed {seed}");
        apply_in_order(&mut world, [Fault::Switchover(asked_on, Some(B))]);
        assert!(world.runs_on(B), "seed {seed}");
    }
}

#[test]
fn primary_replaced_during_a_script_change_does_not_reclaim_the_resource() {
    for seed in 0..SEEDS {
        let mut world = running(&hosts(3), seed);
        world.apply(Fault::SetScriptProfile(
            A,
            Box::new(ScriptProfile { stop_takes: (BEAT / 2, BEAT / 2), ..ScriptProfile::healthy() }),
        ));
        world.apply(Fault::Reload(A));
        world.run_for(BEAT / 4);
        world.apply(Fault::Freeze(A, FreezeTarget::Daemon));
        world.run_for(BEAT * 10);
        world.apply(Fault::Thaw(A));
        world.run_for(BEAT * 20);
        assert_eq!((starts(&world), world.role(A)), (vec![A, B], Some(Role::Secondary)), "seed {seed}");
    }
}

#[test]
fn standby_with_hanging_status_lets_a_healthy_one_go_first() {
    for seed in 0..SEEDS {
        let mut world = running(&hosts(3), seed);
        world.apply(Fault::SetScriptProfile(
            B,
            Box::new(ScriptProfile { status: Behaviour::Hangs, ..ScriptProfile::healthy() }),
        ));
        world.run_for(BEAT * 40);
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 5, "it runs on c", |world| world.runs_on(C));
    }
}

#[test]
fn replaced_peer_can_take_over_once_it_has_received_from_the_primary() {
    let cluster = Cluster { fence: Some(" fence /bin/fence\n"), ..hosts(2) };
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        apply_in_order(&mut world, [Fault::PowerLoss(B), Fault::LoseRecords(B), Fault::Boot(B)]);
        world.apply(Fault::Switchover(A, Some(B)));
        world.until(BEAT, "it runs on b", |world| world.runs_on(B));
    }
}

/// Two hosts with a fence script bind their votes for a minute.
#[test]
fn node_restarted_with_the_current_voter_set_votes_at_once() {
    let (cluster, all) = (Cluster { fence: Some(" fence /bin/fence\n"), spare: vec![2, 3], ..hosts(4) }, [A, B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        apply_in_order(
            &mut world,
            [C, A, B].map(|host| set_voters(&cluster, host, &all[..3])).into_iter().chain([Fault::Boot(C)]),
        );
        apply_in_order(&mut world, [Fault::Boot(D), set_voters(&cluster, A, &all), set_voters(&cluster, C, &all)]);
        world.apply(Fault::KillDaemon(B));
        world.apply(set_voters(&cluster, B, &all));
        apply_in_order(&mut world, [Fault::StartDaemon(B)]);
        assert_eq!(world.active_voters(B).unwrap().len(), 4, "seed {seed}");
    }
}

fn problems(world: &mut World, host: HostId) -> String {
    world.status(host).unwrap().findings.iter().map(|problem| format!("{}\n", problem.text())).collect()
}

#[test]
fn all_nodes_report_a_standbys_hanging_status_without_blaming_its_host() {
    let mut world = running(&hosts(3), 0);
    world.apply(Fault::SetScriptProfile(
        B,
        Box::new(ScriptProfile { status: Behaviour::Hangs, ..ScriptProfile::healthy() }),
    ));
    world.run_for(BEAT * 120);
    for (host, verdict) in [(A, "take over only as a last resort"), (B, "cannot take over")] {
        let reported = problems(&mut world, host);
        assert!(reported.contains(&format!("{verdict}: its script does not work: status")), "{host:?}: {reported}");
    }
    assert_eq!(world.status(B).unwrap().lateness, None);
}

#[test]
fn primary_reports_that_it_waits_for_the_role_hook() {
    let mut world = running(&hosts(3), 0);
    world.apply(Fault::SetScriptProfile(
        B,
        Box::new(ScriptProfile { notifications: Behaviour::Hangs, ..ScriptProfile::healthy() }),
    ));
    apply_in_order(&mut world, [Fault::Switchover(A, Some(B))]);
    let waits = world.status(B).unwrap().waiting_for;
    assert!(waits.as_ref().is_some_and(|waits| waits.contains("the `role` event")), "{waits:?}");
}

#[test]
fn primary_reports_a_node_that_refuses_to_vote_over_a_different_voter_set() {
    let (cluster, all) = (Cluster { spare: vec![3], ..hosts(4) }, [A, B, C, D]);
    let mut world = running(&cluster, 0);
    apply_in_order(&mut world, [Fault::Boot(D), set_voters(&cluster, A, &all), set_voters(&cluster, B, &all)]);
    let status = world.status(A).unwrap();
    assert!(status.node_problems.iter().any(|(node, why)| node == "c" && why.contains("gives no vote")), "{status:?}");
    assert_eq!(status.may_fail, Some(0));
}

/// With two hosts the primary is never steady, so its worker runs `status`.
#[test]
fn slower_status_still_runs_at_each_heartbeat() {
    let mut world = running(&Cluster { fence: Some(" fence /bin/fence\n"), ..hosts(2) }, 0);
    world.apply(Fault::SetScriptProfile(
        A,
        Box::new(ScriptProfile { status_takes: (BEAT / 5, BEAT / 5), ..ScriptProfile::healthy() }),
    ));
    for _ in 0..3 {
        world.run_for(BEAT * 37);
        world.apply(Fault::ResourceDies(A));
        world.until(BEAT * 3 / 2, "it is started again", |world| world.runs_on(A));
    }
}

#[test]
fn killing_the_worker_during_a_membership_change_causes_no_interruption() {
    let (cluster, all) = (Cluster { spare: vec![3], ..hosts(4) }, [A, B, C, D]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        apply_in_order(&mut world, [Fault::Boot(D), set_voters(&cluster, A, &all), Fault::KillWorker(A)]);
        apply_in_order(&mut world, [B, C].map(|host| set_voters(&cluster, host, &all)));
        assert_eq!((starts(&world), world.active_voters(A).unwrap().len()), (vec![A], 4), "seed {seed}");
    }
}

#[test]
fn node_joining_with_a_recorded_vote_for_another_causes_no_interruption() {
    let (cluster, all) = (hosts(3), [A, B, C]);
    for seed in 0..SEEDS {
        let mut world = running(&cluster, seed);
        let leaves = [Fault::StopDaemon(C), set_voters(&cluster, A, &[A, B]), set_voters(&cluster, B, &[A, B])];
        apply_in_order(&mut world, leaves.into_iter().chain([Fault::Switchover(A, Some(B))]));
        world.apply(Fault::StartDaemon(C));
        apply_in_order(&mut world, [B, A].map(|host| set_voters(&cluster, host, &all)));
        assert_eq!(starts(&world), [A, B], "seed {seed}");
    }
}

fn set_stop(world: &mut World, host: HostId, stop: Behaviour) {
    world.apply(Fault::SetScriptProfile(host, Box::new(ScriptProfile { stop, ..ScriptProfile::healthy() })));
}

/// The script that the worker on a host is configured with.
fn script(world: &World, host: HostId) -> String {
    world.workers(host).last().unwrap().core.resource().exec.to_string()
}

#[test]
fn old_script_stays_in_use_if_stop_fails_during_a_script_change() {
    for (seed, retry) in (0..SEEDS).zip([Fault::Hangup(A), Fault::Switchover(A, Some(B))].into_iter().cycle()) {
        let mut world = running(&hosts(3), seed);
        set_stop(&mut world, A, Behaviour::Fails(1));
        apply_in_order(&mut world, [Fault::Reload(A)]);
        world.run_for(BEAT * 20);
        assert_eq!((starts(&world), script(&world, A)), (vec![A], "/bin/web".to_string()), "seed {seed}");
        assert!(problems(&mut world, A).contains("the previous script or parts stay in use"), "seed {seed}");
        set_stop(&mut world, A, Behaviour::Works);
        apply_in_order(&mut world, [retry]);
        assert_eq!((starts(&world).len(), script(&world, A)), (2, "/bin/web.new".to_string()), "seed {seed}");
        assert!(!problems(&mut world, A).contains("stop has failed"), "seed {seed}");
    }
}

#[test]
fn node_in_role_init_reports_a_failed_stop() {
    let mut world = running(&hosts(3), 0);
    set_stop(&mut world, A, Behaviour::Fails(1));
    apply_in_order(&mut world, [Fault::SetRole(A, Role::Init)]);
    for _ in 0..20 {
        world.run_for(BEAT * 7 / 10);
        let problems = problems(&mut world, A);
        assert!(problems.starts_with("stop has failed on a, so it may still run there"), "{problems}");
        assert!(problems.contains("a keeps the lease until a stop succeeds"), "{problems}");
    }
    set_stop(&mut world, A, Behaviour::Works);
    world.run_for(BEAT * 10);
    assert_eq!(problems(&mut world, A), "");
}

#[test]
fn node_reconfigured_as_witness_becomes_one_as_soon_as_allowed() {
    let moved = (A, None, Fault::Switchover(A, Some(B)));
    for (host, before, after) in [moved, (B, Some(Fault::PauseResource(A, None)), Fault::ResumeResource(A))] {
        let mut world = running(&hosts(3), 0);
        apply_in_order(&mut world, before);
        let role = world.role(host);
        world.kernel.host_mut(host).config.resources[0].role_on_start = Role::Witness;
        apply_in_order(&mut world, [Fault::Hangup(host)]);
        assert_eq!(world.role(host), role, "{host:?}");
        apply_in_order(&mut world, [after]);
        assert_eq!((world.role(host), world.kernel.exclusion.running().len()), (Some(Role::Witness), 1), "{host:?}");
    }
}

#[test]
fn switchover_does_not_treat_a_lost_host_as_stopping() {
    let mut world = running(&hosts(3), 0);
    world.apply(Fault::PowerLoss(A));
    apply_in_order(&mut world, [Fault::Switchover(B, Some(B))]);
    let steps = SwitchoverReply::decode(world.daemon(B).unwrap().last_reply.as_ref().unwrap()).unwrap().steps;
    assert_eq!(steps[0], ("asked a".to_string(), Duration::ZERO));
    assert!(steps[1].0.contains("a did not confirm the stop") && steps[1].1 > BEAT * 2, "{steps:?}");
}

#[test]
fn status_reports_missing_primary_when_auto_takeover_is_off() {
    let mut world = Cluster { fence: Some(" auto_takeover off\n"), ..hosts(3) }.build(0, TraceLevel::Normal);
    world.run_for(BEAT);
    apply_in_order(
        &mut world,
        [Fault::SetRole(A, Role::Primary), Fault::Hangup(A), Fault::PowerLoss(A), Fault::Hangup(B)],
    );
    let reported = problems(&mut world, B);
    assert!(reported.contains("no primary: auto_takeover is off"), "{reported}");
}
