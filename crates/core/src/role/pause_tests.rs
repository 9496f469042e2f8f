//! Tests of a paused resource, with peers that reply at once. The lease time is 3 s, the stop budget 1 s and the
//! heartbeat 1 s.

use super::*;
use crate::lease::{FOREVER, VoteKind};
use crate::pause::{Pause, PauseDetails};
use crate::testing::lease::{Cluster, lease_config};
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input};
use crate::testing::{Bench, START, Script, ms, s};
use crate::wire::peer::PeerMessage;
use alloc::string::String;
use alloc::string::ToString;

fn pause(version: u64) -> Pause {
    let paused = PauseDetails { by: "root".into(), since_unix_s: 0, left: None };
    Pause { version, node: "b".into(), paused: Some(paused), ..Default::default() }
}

fn resume(version: u64) -> Pause {
    Pause { version, node: "b".into(), paused: None, ..Default::default() }
}

/// A cluster in which the resource runs on this node and has been paused for more than a heartbeat.
fn paused() -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(ms(500));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.order(RoleCall::Pause(pause(1)));
    cluster.wait(ms(1500));
    assert_eq!(cluster.quorum().pinned_votes(), 3);
    cluster.take();
    cluster
}

fn hook_count(cluster: &Cluster, hook: Hook) -> usize {
    cluster.hooks().iter().filter(|(_, called)| *called == hook).count()
}

fn make_unreachable(cluster: &mut Cluster, node: &str) {
    let peer = cluster.peer(node);
    peer.is_up = false;
    peer.is_mute = true;
}

fn crash_resource(cluster: &mut Cluster) {
    cluster.bench.script.as_mut().unwrap().runs = false;
}

fn releases(cluster: &Cluster) -> usize {
    cluster.count(|action| matches!(action, Action::Release(_) | Action::Send(_, PeerMessage::Release(_))))
}

fn role_setup(role: Role, part: LeaseSetup) -> RoleSetup {
    let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
    RoleSetup { resource: resource.into(), lease: Some(part), uses_lease: true, ..crate::testing::role_setup(role, "") }
}

fn lease_setup(pause: Pause) -> LeaseSetup {
    LeaseSetup { pause, ..Cluster::part(None) }
}

/// A worker that finds the resource running, left by an earlier worker.
fn found_running(role: Role, part: LeaseSetup) -> Bench {
    Bench::of(role_setup(role, part), Some(Script { runs: true, ..Script::GOOD }))
}

#[test]
fn resource_that_dies_during_a_pause_is_neither_restarted_nor_given_up() {
    let mut cluster = paused();
    crash_resource(&mut cluster);
    cluster.wait(s(100));
    assert_eq!((hook_count(&cluster, Hook::Start), hook_count(&cluster, Hook::Stop)), (0, 0));
    assert_eq!((cluster.bench.state(), cluster.bench.exit_reason.clone()), (State::Stopped, None));
    assert!(
        cluster.events().iter().any(|event| matches!(event, Event::StartWaits { why } if why.contains("root on b")))
    );
    cluster.order(RoleCall::Pause(resume(2)));
    cluster.wait(s(2));
    assert_eq!(cluster.bench.state(), State::Run);
    assert_eq!(cluster.bench.machine().attempts(), 0);
}

#[test]
fn isolated_primary_keeps_running_with_a_pinned_quorum() {
    let mut cluster = paused();
    make_unreachable(&mut cluster, "b");
    make_unreachable(&mut cluster, "c");
    cluster.wait(s(100));
    assert_eq!(hook_count(&cluster, Hook::Stop), 0);
    assert_eq!(cluster.quorum().lease_end(), Some(FOREVER));
    // The resource also keeps running after the pause: this node could not renew an unpinned lease, and no other node
    // can start it.
    cluster.order(RoleCall::Pause(resume(2)));
    cluster.wait(s(100));
    assert_eq!(hook_count(&cluster, Hook::Stop), 0);
    for node in ["b", "c"] {
        let peer = cluster.peer(node);
        (peer.is_up, peer.is_mute) = (true, false);
    }
    cluster.wait(s(5));
    assert_eq!((cluster.quorum().pinned_votes(), hook_count(&cluster, Hook::Stop)), (0, 0));
    assert!(cluster.quorum().lease_end().unwrap() <= cluster.bench.now + s(3));
}

#[test]
fn paused_primary_without_a_pinned_quorum_stops_at_lease_expiry() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(ms(1200));
    make_unreachable(&mut cluster, "b");
    make_unreachable(&mut cluster, "c");
    cluster.order(RoleCall::Pause(pause(1)));
    cluster.wait(s(6));
    assert_eq!(hook_count(&cluster, Hook::Stop), 1);
    assert!(matches!(cluster.bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::LeaseLost { .. }))));
}

#[test]
fn exiting_worker_leaves_the_resource_running_with_a_pinned_quorum() {
    for input in [Input::Call(RoleCall::Leave { reason: String::new(), goes_on: true }), Input::DaemonGone] {
        let mut cluster = paused();
        cluster.give(input);
        cluster.wait(s(5));
        assert_eq!(cluster.bench.exit_reason, Some(ExitReason::Requested));
        assert_eq!((hook_count(&cluster, Hook::Stop), releases(&cluster)), (0, 0));
        assert!(cluster.events().contains(&Event::LeftRunning { kept: 3, of: 3 }));
    }
}

#[test]
fn exiting_worker_stops_the_resource_without_a_pinned_quorum_and_logs_why() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(ms(1200));
    cluster.order(RoleCall::Pause(pause(1)));
    cluster.take();
    cluster.order(RoleCall::Leave { reason: String::new(), goes_on: true });
    cluster.wait(s(5));
    assert_eq!(hook_count(&cluster, Hook::Stop), 1);
    assert!(releases(&cluster) > 0);
    assert!(
        cluster.events().iter().any(|event| matches!(event, Event::NotLeftRunning { kept: 0, is_busy: false, .. }))
    );
}

#[test]
fn resumed_resource_is_stopped_at_shutdown() {
    let mut cluster = paused();
    cluster.order(RoleCall::Pause(resume(2)));
    cluster.order(RoleCall::Leave { reason: String::new(), goes_on: true });
    cluster.wait(s(5));
    assert_eq!(hook_count(&cluster, Hook::Stop), 1);
}

#[test]
fn paused_resource_is_stopped_if_no_daemon_will_return() {
    let mut cluster = paused();
    cluster.order(RoleCall::Leave { reason: String::new(), goes_on: false });
    cluster.wait(s(5));
    assert_eq!(hook_count(&cluster, Hook::Stop), 1);
}

#[test]
fn worker_adopts_a_paused_resource_and_leaves_it_running() {
    let mut bench = found_running(
        Role::Primary,
        LeaseSetup { holder: LeaseHolder::recovered(Some(FOREVER), None), ..lease_setup(pause(1)) },
    );
    bench.wait(s(20));
    assert_eq!((bench.calls(Hook::Stop), bench.state()), (0, State::Run));
    bench.order(RoleCall::Leave { reason: String::new(), goes_on: true });
    bench.wait(s(5));
    assert_eq!((bench.calls(Hook::Stop), bench.exit_reason.clone()), (0, Some(ExitReason::Requested)));
}

#[test]
fn after_a_pause_the_resource_runs_one_lease_from_the_first_unpinned_request() {
    // The second case is a timed pause that an operator ends early.
    for pinned_until in [FOREVER, START + s(500)] {
        let mut cluster = Cluster::paused_since(pause(1), pinned_until, &[]);
        cluster.peer("b").is_up = true;
        cluster.refuses = Some(crate::lease::Refusal::NotRecorded);
        cluster.peer("b").refuses = Some(crate::lease::Refusal::NotRecorded);
        cluster.wait(s(20));
        assert!(
            !cluster.vote_requests(VoteKind::Vote).is_empty()
                && cluster.vote_requests(VoteKind::Vote).iter().all(|(_, request)| request.pinned)
        );
        assert_eq!(
            (hook_count(&cluster, Hook::Stop), releases(&cluster)),
            (0, 0),
            "a round that is lost gives nothing back"
        );
        cluster.order(RoleCall::Pause(resume(2)));
        cluster.take();
        let asked = loop {
            assert!(cluster.bench.since_start() < s(60), "nobody asks");
            cluster.wait(ms(10));
            if let Some((at, _)) =
                cluster.vote_requests(VoteKind::Vote).into_iter().find(|(_, request)| !request.pinned)
            {
                break at;
            }
        };
        cluster.wait(s(8));
        let stop = cluster.hooks().into_iter().find(|(_, hook)| *hook == Hook::Stop).unwrap().0;
        assert_eq!(stop, asked + s(3));
        assert!(cluster.log.iter().all(|(at, action)| *at >= stop || !matches!(action, Action::Release(_))));
    }
}

#[test]
fn paused_resource_without_any_votes_is_stopped() {
    let mut bench = found_running(Role::Primary, lease_setup(pause(1)));
    bench.wait(s(2));
    assert_eq!(bench.calls(Hook::Stop), 1);
}

#[test]
fn secondary_leaves_a_running_resource_alone_during_a_pause() {
    let mut bench = found_running(Role::Secondary, lease_setup(pause(1)));
    bench.wait(s(10));
    assert_eq!(bench.state(), State::Run);
    assert_eq!(bench.events().iter().filter(|event| **event == Event::RunsWhilePaused).count(), 1);
    bench.order(RoleCall::Leave { reason: String::new(), goes_on: true });
    bench.wait(s(5));
    assert_eq!(bench.calls(Hook::Stop), 0);
    let mut bench = found_running(Role::Secondary, lease_setup(pause(1)));
    bench.order(RoleCall::Pause(resume(2)));
    bench.wait(s(2));
    assert_eq!((bench.calls(Hook::Stop), bench.state()), (1, State::Stopped));
}

#[test]
fn secondary_taking_over_right_after_a_pause_stops_the_resource_first() {
    let mut bench = found_running(Role::Secondary, lease_setup(pause(1)));
    bench.order(RoleCall::Pause(resume(2)));
    bench.order(RoleCall::End { reason: String::new(), successor: Some("a".into()) });
    bench.wait(s(1));
    assert_eq!((bench.calls(Hook::Stop), bench.state()), (1, State::Stopped));
}

#[test]
fn failed_stop_is_retried_even_during_a_pause() {
    let mut bench = found_running(Role::Secondary, LeaseSetup { must_stop: true, ..lease_setup(pause(1)) });
    bench.wait(s(2));
    assert_eq!(bench.calls(Hook::Stop), 1);
}

#[test]
fn required_stop_overrides_a_pause_only_once() {
    let mut bench = found_running(Role::Secondary, lease_setup(pause(1)));
    bench.order(RoleCall::MustStop);
    bench.wait(s(2));
    assert_eq!((bench.calls(Hook::Stop), bench.state()), (1, State::Stopped));
    // A resource that an operator starts afterwards is left alone.
    bench.script.as_mut().unwrap().runs = true;
    bench.wait(s(30));
    assert_eq!((bench.calls(Hook::Stop), bench.state()), (0, State::Run));
}

#[test]
fn start_after_a_pause_waits_for_an_instance_started_elsewhere() {
    let mut cluster = paused();
    crash_resource(&mut cluster);
    cluster.peer("b").state = State::Run;
    cluster.wait(s(60));
    cluster.order(RoleCall::Pause(resume(2)));
    cluster.wait(s(4));
    assert_eq!(
        (hook_count(&cluster, Hook::Start), cluster.bench.state()),
        (0, State::Stopped),
        "it is being stopped on b"
    );
    cluster.peer("b").state = State::Stopped;
    cluster.wait(s(2));
    assert_eq!(cluster.bench.state(), State::Run);
}

#[test]
fn pause_ends_a_campaign() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    for node in ["b", "c"] {
        cluster.peer(node).refuses = Some(crate::lease::Refusal::NotRecorded);
    }
    cluster.wait(s(1));
    cluster.order(RoleCall::Campaign { highest: 0, released: false, given_back: None });
    cluster.order(RoleCall::Pause(pause(1)));
    cluster.take();
    cluster.wait(s(10));
    assert_eq!(cluster.vote_requests(VoteKind::Vote), []);
}

#[test]
fn pause_is_sent_to_the_peers() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    cluster.wait(ms(500));
    cluster.peer("b").pause = Some(pause(4));
    cluster.take();
    cluster.wait(s(1));
    cluster.order(RoleCall::Pause(pause(4)));
    cluster.take();
    cluster.wait(s(1));
    let sent = cluster
        .sent_to("c")
        .into_iter()
        .filter(|(_, message)| matches!(message, PeerMessage::Heartbeat { pause: Some(_), .. }));
    assert_eq!(sent.count(), 1);
    assert_eq!(["b", "c"].map(|node| cluster.quorum().has_seen_pause(node, &pause(4))), [true, false]);
}

#[test]
fn idle_secondary_releases_votes_pinned_to_it_after_the_pause() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    cluster.order(RoleCall::Pause(pause(1)));
    let peer = cluster.peer("b");
    (peer.is_pinned, peer.epoch) = (true, 7);
    cluster.wait(s(3));
    assert_eq!(releases(&cluster), 0, "it is paused");
    cluster.order(RoleCall::Pause(resume(2)));
    cluster.wait(s(1));
    let release = cluster.sent_to("b").into_iter().find_map(|(_, message)| match message {
        PeerMessage::Release(release) => Some((release.node, release.epoch)),
        _ => None,
    });
    assert_eq!(release, Some(("a".to_string(), 7)));
    assert!(!cluster.sent_to("c").iter().any(|(_, message)| matches!(message, PeerMessage::Release(_))));
}

#[test]
fn added_node_does_not_end_a_lease_that_rests_on_pinned_votes() {
    let mut cluster = Cluster::new(Role::Primary, &["b"], "", "");
    cluster.wait(ms(500));
    cluster.order(RoleCall::Pause(pause(1)));
    cluster.wait(s(10));
    // Two of three nodes have pinned their votes. Of four nodes, that would be too few.
    assert_eq!((cluster.quorum().pinned_votes(), cluster.bench.state()), (2, State::Run));
    let new = lease_config(&["b", "c", "d"], "", "").resources.remove(0);
    let digest = crate::lease::Voters::of(&new).digest();
    cluster.order(RoleCall::Reconfigure(Box::new(new)));
    let c = cluster.peer("c");
    (c.is_up, c.is_mute, c.refuses) = (true, false, Some(crate::lease::Refusal::NotRecorded));
    cluster.peers.iter_mut().for_each(|peer| peer.voters = digest);
    cluster.wait(s(100));
    assert_eq!((hook_count(&cluster, Hook::Stop), cluster.bench.exit_reason.clone()), (0, None));
    cluster.peer("c").refuses = None;
    cluster.order(RoleCall::Pause(resume(2)));
    cluster.wait(s(100));
    assert_eq!((hook_count(&cluster, Hook::Stop), cluster.quorum().voters()), (0, 4));
}

#[test]
fn wait_reason_omits_the_remaining_time_of_a_pause() {
    let paused = crate::pause::PauseDetails { by: "op".into(), since_unix_s: 0, left: Some(s(60)) };
    let pause = crate::pause::Pause { version: 1, node: "b".into(), paused: Some(paused), ..Default::default() };
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(s(2));
    cluster.order(RoleCall::Pause(pause));
    cluster.bench.script = Some(crate::testing::Script::GOOD);
    cluster.wait(s(3));
    assert_eq!(
        cluster.bench.machine().why_waiting(cluster.bench.now).as_deref(),
        Some("paused by op on b since 1970-01-01 00:00:00 UTC")
    );
}
