//! Tests of automatic takeover and failback. Heartbeat 1 s, complaint_count 3, lease 3 s, stop 1 s; nodes a (this one),
//! b and c.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::*;
use crate::hooks::Hook;
use crate::lease::Release;
use crate::lease::VoteKind;
use crate::lease::timing;
use crate::node::Input;
use crate::readiness::Readiness;
use crate::testing::net::{A, B, Net, file};
use crate::testing::supervised::daemon_in_role;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::PeerMessage;
use crate::wire::request::Request;

/// Connects a primary `b` that renews its lease with this node.
fn holder(bench: &mut DaemonBench) -> ConnId {
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 1)));
    for (id, _) in bench.records() {
        bench.recorded(id, Ok(()));
    }
    bench.take();
    b
}

#[test]
fn node_that_gave_up_retries_at_once_if_it_is_the_last_candidate() {
    for other_lives in [true, false] {
        let mut bench = daemon_in_role(Role::Primary, "", "");
        bench.gives_up();
        holder(&mut bench);
        let c = other_lives.then(|| bench.peer("c", Role::Secondary, 100, State::Stopped));
        for seq in 2..12 {
            c.into_iter().for_each(|c| bench.beat(c, seq, State::Stopped, None));
            bench.wait(s(1));
        }
        assert_eq!(bench.is_campaigning(), !other_lives, "complaint_interval, 60 s, is not over");
    }
}

#[test]
fn secondary_campaigns_when_no_primary_is_heard_and_its_vote_is_free() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::NotRecorded));
    holder(&mut bench);
    // The vote stays bound for (3 s + 1 s) x 1.01 on this node's clock.
    bench.wait(ms(4_039));
    assert!(!bench.is_campaigning());
    bench.wait(ms(1));
    assert!(bench.is_campaigning());
    for _ in 0..10 {
        bench.take();
        assert!(bench.within(s(2), DaemonBench::is_campaigning), "again and again");
    }
}

#[test]
fn no_campaign_while_a_primary_is_heard_or_auto_takeover_is_off() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = holder(&mut bench);
    for seq in 3..30 {
        bench.wait(s(1));
        bench.beat(b, seq, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 1)));
    }
    assert!(!bench.is_campaigning());
    let mut bench = daemon_in_role(Role::Secondary, "", "auto_takeover off");
    let b = holder(&mut bench);
    bench.wait(s(30));
    let was_held = |successor| Release { node: "b".to_string(), epoch: 1, successor, reserve: s(2), was_held: true };
    bench.peer_sends(b, &PeerMessage::Release(was_held(None)));
    bench.wait(s(30));
    assert!(!bench.is_campaigning());
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.peer_sends(b, &PeerMessage::Release(was_held(Some("a".to_string()))));
    assert!(bench.is_campaigning(), "the operator of a switchover wants it here");
}

#[test]
fn released_lease_is_taken_at_once_or_after_the_reservation_ends() {
    for (successor, campaigns_after) in [(None, Duration::ZERO), (Some("c"), s(2))] {
        let mut bench = daemon_in_role(Role::Secondary, "", "");
        let b = holder(&mut bench);
        let successor = successor.map(ToString::to_string);
        let release = Release { node: "b".to_string(), epoch: 1, successor, reserve: s(2), was_held: true };
        bench.peer_sends(b, &PeerMessage::Release(release));
        if !campaigns_after.is_zero() {
            bench.wait(campaigns_after - ms(1));
            assert!(!bench.is_campaigning());
            bench.wait(ms(1));
        }
        assert!(bench.is_campaigning());
    }
}

/// On a node with a thousand resources, a worker can take a minute to start.
#[test]
fn secondary_with_a_late_worker_listens_before_it_campaigns() {
    let mut bench = DaemonBench::with_lease("", "").late();
    bench.set_role(Role::Secondary);
    bench.wait(s(40));
    bench.begins();
    bench.wait(ms(2_999));
    assert!(!bench.is_campaigning());
    bench.wait(ms(1));
    assert!(bench.is_campaigning());
}

/// This applies when all nodes start, and for at most `complaint_interval`.
#[test]
fn secondary_waits_for_a_peer_that_is_queued_to_start() {
    let mut bench = daemon_in_role(Role::Secondary, "", "complaint_interval 20");
    bench.on("b", |b| b.queued.push(RESOURCE));
    bench.wait(ms(19_999));
    assert!(!bench.is_campaigning());
    bench.wait(ms(1));
    assert!(bench.is_campaigning());
    // The peer has got its start slot and is about to become primary.
    let mut bench = daemon_in_role(Role::Secondary, "", "complaint_interval 20");
    bench.on("b", |b| b.queued.push(RESOURCE));
    bench.wait(s(10));
    bench.on("b", |b| b.queued.clear());
    let longest = timing::election_slot_timeout(bench.daemon.resources()[0].settings());
    bench.wait(longest - ms(1));
    assert!(!bench.is_campaigning());
    bench.wait(ms(1));
    assert!(bench.is_campaigning());
    // After the loss of a primary, the first node to get a start slot takes over.
    let mut bench = daemon_in_role(Role::Secondary, "", "complaint_interval 20");
    holder(&mut bench);
    bench.on("b", |b| b.queued.push(RESOURCE));
    bench.wait(s(5));
    assert!(bench.is_campaigning());
}

#[test]
fn holder_yields_only_to_a_preferred_primary_that_requests_it() {
    let mut bench = daemon_in_role(Role::Primary, "priority 50", "");
    let c = bench.peer("c", Role::Primary, 60, State::Stopped);
    bench.peer_sends(c, &PeerMessage::Outranks);
    let b = bench.peer("b", Role::Primary, 50, State::Stopped);
    assert_eq!((bench.role(), bench.successor()), (Role::Primary, None), "a beat is not enough");
    bench.peer_sends(b, &PeerMessage::Outranks);
    assert_eq!((bench.role(), bench.successor()), (Role::Secondary, Some("b")));
}

/// `b` runs the resource. `a` has asked for it, died before it got the lease, and is back with the role primary.
fn after_failed_failback(settings: &str) -> Net {
    let text = file(&[&alloc::format!("{RESOURCE} {settings}")]);
    let mut net = Net::of([text.as_str(); 3]);
    net.set_role(A, Role::Secondary);
    net.set_role(B, Role::Primary);
    net.until(s(30), |net| net.runs(B, RESOURCE));
    net.set_role(A, Role::Primary);
    net.until(s(10), |net| net.resource(B, RESOURCE).role() == Role::Secondary);
    net.kill(A);
    net.wait(s(10));
    net.set_role(B, Role::Primary);
    net.wait(s(10));
    net.clear_logs();
    net.start(A, &text);
    net.wait(s(30));
    assert!(net.runs(B, RESOURCE));
    assert_eq!((net.calls(A, Hook::Start), net.calls(B, Hook::Stop)), (0, 0));
    net.clear_logs();
    net
}

#[test]
fn switchover_to_a_node_whose_request_was_declined_works_from_both_sides() {
    for (asked, settings) in [(A, ""), (B, ""), (A, "auto_takeover off"), (B, "auto_takeover off")] {
        let mut net = after_failed_failback(settings);
        let waits = net.detail(A, RESOURCE).waiting_for.unwrap();
        assert!(waits.contains("b keeps the resource") && waits.contains("hastmonctl switchover r a"), "{waits}");
        net.control(asked, &Request::Switchover { resource: RESOURCE.to_string(), to: Some("a".to_string()) });
        net.until(s(5), |net| net.runs(A, RESOURCE));
    }
}

/// The old primary's first reply from the target is from before that node has won its election.
#[test]
fn switchover_straight_back_works_after_a_slow_election() {
    for pause in [0, 500, 1_200, 2_000].map(ms) {
        let mut net = Net::steady(&[RESOURCE]);
        net.nodes.iter_mut().for_each(|node| node.write_time = ms(50));
        let switch_to = |node: &str| Request::Switchover { resource: RESOURCE.to_string(), to: Some(node.to_string()) };
        net.nodes[A].host.slow = Some((Hook::Status, ms(20)));
        net.control(A, &switch_to("b"));
        net.until(s(2), |net| net.runs(B, RESOURCE));
        net.wait(ms(10) + pause);
        net.control(A, &switch_to("a"));
        net.until(ms(500), |net| net.runs(A, RESOURCE));
    }
}

#[test]
fn node_whose_request_was_declined_takes_over_at_once_and_asks_again_after_an_hour() {
    let mut net = after_failed_failback("");
    net.kill(B);
    net.until(s(10), |net| net.runs(A, RESOURCE));

    let mut net = after_failed_failback("");
    net.wait(s(3500));
    assert_eq!(net.resource(A, RESOURCE).role(), Role::Secondary);
    net.assert_undisturbed();
    net.until(s(120), |net| net.runs(A, RESOURCE));
}

#[test]
fn primary_without_the_lease_does_not_yield() {
    for is_forced in [false, true] {
        let mut bench = DaemonBench::with_lease("priority 50", "");
        bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::NotRecorded));
        bench.control(&Request::SetRole {
            role: Role::Primary,
            resources: Vec::from([RESOURCE.to_string()]),
            force: is_forced,
        });
        assert_eq!(bench.runs(), is_forced);
        let b = bench.peer("b", Role::Primary, 1, State::Stopped);
        bench.peer_sends(b, &PeerMessage::Outranks);
        assert_eq!(bench.role(), Role::Primary, "forced: {is_forced}");
    }
}

#[test]
fn no_handover_while_no_other_node_could_win_the_lease() {
    let mut bench = daemon_in_role(Role::Primary, "priority 50", "");
    let full = Readiness { vote: Some("it cannot write its vote to disk".into()), ..Readiness::default() };
    bench.on("c", |c| c.reply.readiness = full.clone());
    let hands_over = |bench: &mut DaemonBench| {
        bench.take();
        let conn = bench.control(&Request::Switchover { resource: RESOURCE.to_string(), to: None });
        let is_asked = bench.successor().is_some();
        (is_asked, bench.reply_to(conn).map(|(reply, _)| alloc::format!("{reply:?}")).unwrap_or_default())
    };
    // This node's own vote is one of the two that remain.
    bench.give(Input::StateDirWritable(Err("no space left".to_string())));
    let (is_asked, why) = hands_over(&mut bench);
    assert!(!is_asked && why.contains("no other node would get the lease: 1 of 3 votes in reach, needs 2"), "{why}");
    let b = bench.peer("b", Role::Primary, 1, State::Stopped);
    bench.peer_sends(b, &PeerMessage::Outranks);
    assert_eq!(bench.role(), Role::Primary);
    bench.give(Input::StateDirWritable(Ok(())));
    assert!(hands_over(&mut bench).0);
}

/// The other node may be unable to win, and each attempt interrupts the resource.
#[test]
fn lease_is_yielded_only_once_until_the_other_node_holds_it() {
    let request = |bench: &mut DaemonBench| {
        let b = bench.peer("b", Role::Primary, 1, State::Stopped);
        bench.peer_sends(b, &PeerMessage::Outranks);
    };
    let again = |bench: &mut DaemonBench| {
        bench.worker_ends();
        bench.set_role(Role::Primary);
        bench.worker_ends();
        assert!(bench.within(s(10), DaemonBench::runs));
        bench.take();
    };
    let mut bench = daemon_in_role(Role::Primary, "", "");
    request(&mut bench);
    assert_eq!((bench.role(), bench.successor()), (Role::Secondary, Some("b")));
    again(&mut bench);
    request(&mut bench);
    assert_eq!(bench.role(), Role::Primary);
    bench.set_role(Role::Secondary);
    bench.peer("b", Role::Primary, 1, State::Run);
    again(&mut bench);
    request(&mut bench);
    assert_eq!(bench.role(), Role::Secondary, "it has held it since");
}

#[test]
fn node_without_primary_and_quorum_logs_that_once() {
    let logged = |away, span| {
        let mut bench = daemon_in_role(Role::Secondary, "", "");
        holder(&mut bench);
        bench.lose(away, "no answer");
        bench.wait(span);
        let logged = |event: &&Event| matches!(event, Event::CannotTakeOver { of: 3, .. }) && event.triggers_notify();
        bench.events().iter().filter(logged).count()
    };
    assert_eq!(logged("b c", s(60)), 1);
    assert_eq!(logged("b", s(60)), 0, "it takes over");
    assert_eq!(logged("b c", ms(4_900)), 0, "it may be in reach again in a moment");
    // When a cluster starts, no primary has been lost.
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    bench.lose("b c", "no answer");
    bench.wait(s(60));
    assert!(!bench.events().iter().any(|event| matches!(event, Event::CannotTakeOver { .. })));
}

/// A primary in legacy mode sends no heartbeats to current versions, but it replies to them.
#[test]
fn primary_heard_only_through_its_replies_prevents_a_campaign() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let hear = |bench: &mut DaemonBench| {
        bench.on("b", |b| b.set_status(Role::Primary, State::Run));
        bench.on("b", |b| b.set_status(Role::Secondary, State::Stopped));
    };
    for _ in 0..20 {
        bench.wait(s(1));
        hear(&mut bench);
    }
    assert!(!bench.is_campaigning());
    bench.wait(ms(2_999));
    assert!(!bench.is_campaigning());
    bench.wait(ms(1));
    assert!(bench.is_campaigning());
    // A reply from before the release arrives late.
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    bench.lose("c", "no answer");
    bench.on("b", |b| b.refuses = Some(crate::lease::Refusal::NotRecorded));
    let b = holder(&mut bench);
    let release = Release { node: "b".to_string(), epoch: 1, successor: None, reserve: s(2), was_held: true };
    bench.peer_sends(b, &PeerMessage::Release(release));
    bench.wait(ms(500));
    hear(&mut bench);
    bench.take();
    bench.wait(ms(2_500));
    assert!(
        matches!(bench.daemon.resources()[0].failover_status(bench.now), FailoverStatus::Campaigning),
        "the silence began with the last beat"
    );
}

mod slow {
    use super::*;

    #[test]
    fn node_missing_for_ten_minutes_is_logged_once_until_it_returns() {
        let mut bench = daemon_in_role(Role::Primary, "", "");
        let alerts_within = |bench: &mut DaemonBench, minutes: u64, missing: &str| {
            bench.take();
            bench.on("c", |c| c.away = None);
            bench.lose(missing, "no answer");
            bench.wait(s(minutes * 60));
            let logged = bench.events();
            let missed = logged.iter().filter_map(|event| match event {
                Event::NodeMissed { node, is_last, .. } => Some((node.clone(), *is_last, event.triggers_notify())),
                _ => None,
            });
            missed.collect::<alloc::vec::Vec<_>>()
        };
        assert_eq!(alerts_within(&mut bench, 9, "c"), []);
        assert_eq!(alerts_within(&mut bench, 2, "c"), [("c".to_string(), true, true)]);
        assert_eq!(alerts_within(&mut bench, 60, "c"), []);
        assert_eq!(alerts_within(&mut bench, 1, ""), []);
        assert_eq!(alerts_within(&mut bench, 11, "c").len(), 1);
    }
}

#[test]
fn problem_of_a_running_part_is_noticed_and_cleared_in_steady_mode() {
    let text = file(&[RESOURCE]).replace("exec /r", "").replace(
        "resource r {",
        "resource r { unit web
",
    );
    let mut net = Net::of([text.as_str(); 3]);
    net.wait(s(30));
    let has_problem = |net: &Net| alloc::format!("{:?}", net.detail(A, RESOURCE).findings).contains("is unhealthy");
    net.nodes[A].host.output = ["unit web: container db is unhealthy".into()].into();
    net.wait(s(30));
    assert!(has_problem(&net), "{:?}", net.detail(A, RESOURCE));
    net.nodes[A].host.output.clear();
    net.wait(s(5));
    assert!(!has_problem(&net));
}
