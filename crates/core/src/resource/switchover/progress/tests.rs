use super::*;
use crate::hooks::{Exit, Hook};
use crate::node::Input;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::wire::peer::PeerMessage;
use crate::wire::request::Request;

fn primary() -> DaemonBench {
    // `stop` hangs until the test releases it.
    DaemonBench::with_lease("", "stop_timeout 2").in_role(Role::Primary).hanging(Hook::Stop)
}

fn ask(bench: &mut DaemonBench, to: Option<&str>) -> ConnId {
    bench.control(&Request::Switchover { resource: RESOURCE.to_string(), to: to.map(ToString::to_string) })
}

fn reply(bench: &DaemonBench, conn: ConnId) -> Option<SwitchoverReply> {
    Some(SwitchoverReply::decode(&bench.reply_to(conn)?.0).unwrap())
}

fn refused(bench: &DaemonBench, conn: ConnId) -> String {
    reply(bench, conn).unwrap().outcome.unwrap_err()
}

/// Lets the worker stop the resource and release the lease for `b`.
fn handed_over(bench: &mut DaemonBench) {
    bench.wait(s(1));
    bench.release_hooks();
    assert_eq!(bench.successor(), Some("b"));
    bench.worker_ends();
    assert_eq!(bench.role(), Role::Secondary);
}

#[test]
fn switchover_completes_on_the_new_primarys_reply_without_its_heartbeats() {
    let mut bench = primary();
    let conn = ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    bench.on("b c", |other| other.bind_to("b"));
    assert!(reply(&bench, conn).is_none());
    bench.on("b", |b| b.set_status(Role::Primary, State::Run));
    assert_eq!(reply(&bench, conn).unwrap().outcome, Ok(()));
}

#[test]
fn each_step_is_reported_with_its_duration() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    let conn = ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    bench.wait(s(1));
    let b = bench.peer("b", Role::Primary, 100, State::Starting);
    assert_eq!(reply(&bench, conn), None);
    bench.wait(s(1));
    bench.beat(b, 2, State::Run, None);
    let reply = reply(&bench, conn).unwrap();
    assert_eq!(reply.outcome, Ok(()));
    let steps: Vec<(&str, u64)> = reply.steps.iter().map(|(step, took)| (step.as_str(), took.as_secs())).collect();
    assert_eq!(steps, [("stopped here", 1), ("lease given back for b", 0), ("b holds the lease", 1), ("runs on b", 1)]);
}

#[test]
fn switchover_ends_soon_after_the_loss_of_its_target_if_no_node_takes_over() {
    use crate::testing::net::{A, B, C, Net};

    for is_lost in [true, false] {
        let mut net = Net::steady(&[RESOURCE]);
        net.nodes[B].host.slow = Some((Hook::Start, s(50)));
        net.control(A, &Request::Switchover { resource: RESOURCE.into(), to: Some("b".into()) });
        net.wait(s(2));
        [B, C].into_iter().filter(|_| is_lost).for_each(|at| net.cut_off(at));
        net.wait(s(30));
        let replies = net.nodes[A].log.iter().filter_map(|action| match action {
            Action::Reply { message, .. } => Some(SwitchoverReply::decode(message).unwrap().outcome.unwrap_err()),
            _ => None,
        });
        let replies: String = replies.collect();
        assert_eq!((replies.contains("b no longer answers"), replies.is_empty()), (is_lost, !is_lost), "{replies}");
    }
}

#[test]
fn switchover_ends_soon_after_the_loss_of_its_source_if_no_node_takes_over() {
    use crate::testing::net::{A, B, C, Net};

    for is_lost in [true, false] {
        let mut net = Net::steady(&[RESOURCE]);
        net.nodes[A].host.slow = Some((Hook::Stop, s(50)));
        net.control(B, &Request::Switchover { resource: RESOURCE.into(), to: Some("b".into()) });
        net.wait(ms(200));
        [A, C].into_iter().filter(|_| is_lost).for_each(|at| net.cut_off(at));
        net.wait(s(30));
        let is_given_up = |action: &Action| match action {
            Action::Reply { message, .. } => {
                SwitchoverReply::decode(message).unwrap().outcome.is_err_and(|why| why.contains("a no longer answers"))
            }
            _ => false,
        };
        assert_eq!(net.count(B, is_given_up), usize::from(is_lost));
    }
}

#[test]
fn node_without_the_lease_names_the_holder() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", crate::lease::VoteKind::Vote, 1)));
    let conn = ask(&mut bench, None);
    assert_eq!(refused(&bench, conn), "this node is secondary and not primary: ask b, which holds the lease");
}

#[test]
fn impossible_switchover_is_refused_with_the_reason() {
    let mut bench = primary();
    let conn = ask(&mut bench, Some("x"));
    assert_eq!(refused(&bench, conn), "x is not a node of the resource: a b c");
    let conn = ask(&mut bench, Some("a"));
    assert_eq!(refused(&bench, conn), "this node is primary already");
    bench.on("b", |b| b.is_mute = true);
    let first = ask(&mut bench, Some("b"));
    let second = ask(&mut bench, Some("c"));
    assert_eq!(refused(&bench, second), "another switchover is under way");
    bench.lose("b", "no answer");
    bench.wait(s(1));
    assert_eq!(refused(&bench, first), "b is not connected");
    // A new switchover can be requested now.
    bench.on("b", |b| b.is_mute = false);
    bench.regain("b");
    ask(&mut bench, Some("b"));
    handed_over(&mut bench);
}

#[test]
fn refusal_reports_no_steps_if_nothing_was_running() {
    let mut bench = DaemonBench::with_lease("", "").without("b c");
    bench.set_role(Role::Primary);
    let conn = ask(&mut bench, None);
    bench.wait(s(1));
    assert_eq!(reply(&bench, conn).unwrap().steps, []);
    // The same applies to a switchover from a node that does not run the resource.
    let (mut bench, b) = following_b();
    bench.beat(b, 2, State::Stopped, Some(DaemonBench::vote_request_from("b", crate::lease::VoteKind::Renew, 1)));
    let conn = ask(&mut bench, Some("a"));
    bench.on("b", |b| b.reply.handover_refusal = Some("no".to_string()));
    assert_eq!(reply(&bench, conn).unwrap().steps, []);
}

#[test]
fn daemon_shutdown_aborts_a_switchover() {
    let mut bench = primary();
    let conn = ask(&mut bench, Some("b"));
    bench.give(Input::Stop);
    assert_eq!(refused(&bench, conn), "hastmon is shutting down");
}

#[test]
fn resource_returns_if_the_target_gives_up() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    let conn = ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    let b = bench.peer("b", Role::Primary, 100, State::Starting);
    bench.wait(s(1));
    bench.take();
    let release =
        crate::lease::Release { node: "b".to_string(), epoch: 2, successor: None, reserve: s(2), was_held: true };
    bench.peer_sends(b, &PeerMessage::Release(release));
    assert!(bench.is_campaigning());
    bench.worker_ends();
    let reply = reply(&bench, conn).expect("an answer");
    assert_eq!(reply.outcome, Err("b could not start it".to_string()));
    assert_eq!(reply.steps.last().unwrap().0, "runs here again");
}

#[test]
fn resource_can_return_until_it_runs_on_the_target_despite_manual_takeover() {
    let mut bench = DaemonBench::with_lease("", "auto_takeover off");
    bench.set_role(Role::Primary);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    let mut reported_in = |state| {
        let b = bench.peer("b", Role::Primary, 100, state);
        bench.take();
        bench.beat(b, 2, state, None);
        bench.heartbeat_replies(b).pop().unwrap().readiness.takeover
    };
    // Otherwise `b` would retry its start forever.
    assert_eq!(reported_in(State::Starting), None);
    assert_eq!(reported_in(State::Run), Some("auto_takeover is off, so an operator must move the resource".into()));
}

#[test]
fn failed_stop_is_not_blamed_on_the_target() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.release_hooks();
    bench.answers(Hook::Stop, Exit::Code(1), &["target is busy"]);
    let conn = ask(&mut bench, Some("b"));
    bench.wait(s(4));
    let reply = reply(&bench, conn).unwrap();
    let why = reply.outcome.unwrap_err();
    assert!(
        why.starts_with("stop has failed on a (stop: exit code 1: target is busy): it may still run there"),
        "{why}"
    );
    assert_eq!(reply.steps.last().unwrap().0, "stop has failed here");
    bench.wait(s(60));
    assert_eq!((bench.role(), bench.successor()), (Role::Primary, None));
    bench.host.answers.clear();
    bench.wait(s(8));
    handed_over(&mut bench);
}

#[test]
fn node_whose_stop_could_not_be_started_does_not_take_the_resource_back() {
    for (exit, holds_off) in [(Exit::NotStarted("no such file".to_string()), true), (Exit::Code(1), false)] {
        let mut bench = primary();
        bench.release_hooks();
        bench.answers(Hook::Stop, exit, &[]);
        ask(&mut bench, Some("b"));
        // The role ends only with the lease.
        bench.on("b c", |other| other.is_mute = true);
        bench.worker_ends_soon();
        bench.on("b c", |other| other.is_mute = false);
        let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
        for seq in 2..8 {
            bench.beat(b, seq, State::Stopped, None);
            bench.wait(s(1));
        }
        assert_eq!(bench.is_campaigning(), !holds_off);
    }
}

#[test]
fn requesting_node_learns_that_stop_failed_on_the_primary() {
    let (mut bench, b) = following_b();
    let conn = ask(&mut bench, Some("a"));
    bench.beat(b, 3, State::Failed, None);
    let why = refused(&bench, conn);
    assert!(why.starts_with("stop has failed on b: it may still run there"), "{why}");
}

#[test]
fn request_fails_with_the_worker_of_the_requester() {
    let (mut bench, _) = following_b();
    let conn = ask(&mut bench, Some("a"));
    bench.worker_exits(crate::resource::WorkerExit::Signal(9));
    assert!(refused(&bench, conn).starts_with("the worker on a exited during the switchover"));
}

#[test]
fn switchover_times_out() {
    let mut bench = primary();
    let conn = ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    bench.on("b c", |other| other.bind_to("b"));
    // Stop 2 s, start 60 s, two status runs of 5 s, and the margin.
    bench.wait(s(80));
    assert_eq!(reply(&bench, conn), None);
    bench.wait(s(2));
    let why = refused(&bench, conn);
    assert!(why.contains("its state on the target node is unknown"), "{why}");
    assert!(why.contains("after 81s") || why.contains("after 80s") || why.contains("after 82s"), "{why}");
}

/// A secondary whose primary `b` runs the resource under the lease.
fn following_b() -> (DaemonBench, ConnId) {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    bench.on("b", |b| b.set_status(Role::Primary, State::Run));
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", crate::lease::VoteKind::Vote, 1)));
    bench.take();
    (bench, b)
}

fn release_of_b(epoch: u64) -> PeerMessage {
    let (node, successor) = ("b".to_string(), Some("a".to_string()));
    PeerMessage::Release(crate::lease::Release { node, epoch, successor, reserve: s(2), was_held: true })
}

/// Lets `b` release the lease for this node, which then wins it.
fn won_from_b(bench: &mut DaemonBench, b: ConnId) {
    bench.wait(s(1));
    bench.beat(b, 3, State::Stopped, None);
    bench.wait(ms(100));
    bench.on("b", |b| b.set_status(Role::Secondary, State::Stopped));
    bench.on("b c", |other| other.is_mute = true);
    bench.peer_sends(b, &release_of_b(1));
    bench.wait(ms(499));
    bench.on("b c", |other| other.is_mute = false);
    bench.host.hangs = Some(Hook::Start);
    bench.worker_ends();
}

#[test]
fn switchover_to_this_node_reports_each_step() {
    let (mut bench, b) = following_b();
    let conn = ask(&mut bench, Some("a"));
    assert!(bench.has_sent(&PeerMessage::RequestHandover));
    won_from_b(&mut bench, b);
    assert!(bench.is_campaigning());
    assert_eq!((bench.role(), reply(&bench, conn)), (Role::Primary, None));
    bench.wait(s(1));
    bench.release_hooks();
    let reply = reply(&bench, conn).unwrap();
    assert_eq!(reply.outcome, Ok(()));
    let steps: Vec<(&str, u128)> = reply.steps.iter().map(|(step, took)| (step.as_str(), took.as_millis())).collect();
    let expected = [
        ("stopped on b", 1000),
        ("lease given back for this node", 100),
        ("this node holds the lease", 499),
        ("runs here", 1000),
    ];
    assert_eq!(steps, expected);
}

#[test]
fn target_that_cannot_start_reports_where_the_resource_runs_again() {
    let (mut bench, b) = following_b();
    let conn = ask(&mut bench, Some("a"));
    won_from_b(&mut bench, b);
    bench.wait(s(1));
    bench.host.hangs = None;
    bench.gives_up();
    assert_eq!(reply(&bench, conn), None);
    bench.peer("b", Role::Primary, 100, State::Run);
    let reply = reply(&bench, conn).unwrap();
    assert_eq!(reply.outcome, Err("the resource was started on b instead of this node".to_string()));
    assert_eq!(reply.steps.last().unwrap().0, "runs on b again");
}

#[test]
fn node_that_is_not_ready_does_not_request_the_resource() {
    let mut bench = DaemonBench::with_lease("", "");
    let conn = ask(&mut bench, Some("a"));
    assert_eq!(refused(&bench, conn), "this node is init, and not ready to take over");
    bench.set_role(Role::Secondary);
    let conn = ask(&mut bench, Some("a"));
    assert_eq!(refused(&bench, conn), "no primary is connected: hastmonctl explain r");
    let (mut bench, _) = following_b();
    let conn = ask(&mut bench, Some("a"));
    bench.on("b", |b| b.reply.handover_refusal = Some("no".to_string()));
    assert_eq!(refused(&bench, conn), "b refuses the switchover: no");
}

/// The handover refusal in the reply to the next heartbeat, if any.
fn handover_refusal(bench: &mut DaemonBench, conn: ConnId, seq: u64) -> Option<String> {
    bench.take();
    bench.beat(conn, seq, State::Stopped, None);
    bench.actions.iter().find_map(|action| match action {
        Action::Send { message, .. } => crate::wire::peer::HeartbeatReply::decode(message).unwrap().handover_refusal,
        _ => None,
    })
}

#[test]
fn primary_hands_over_on_request_or_says_why_not() {
    let mut bench = primary();
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.on("b", |b| b.is_mute = true);
    bench.peer_sends(b, &PeerMessage::RequestHandover);
    let conn = ask(&mut bench, Some("c"));
    assert_eq!(refused(&bench, conn), "another switchover is under way");
    bench.on("b", |b| (b.is_mute, b.reply.state) = (false, State::Failed));
    assert_eq!(handover_refusal(&mut bench, b, 2).as_deref(), Some("the resource is failed on b"));
    assert_eq!(handover_refusal(&mut bench, b, 3), None, "the refusal is sent once");
    bench.on("b", |b| b.reply.state = State::Stopped);
    bench.peer_sends(b, &PeerMessage::RequestHandover);
    handed_over(&mut bench);
    bench.peer_sends(b, &PeerMessage::RequestHandover);
    let why = "this node is secondary and not primary, and knows of no primary: hastmonctl explain r";
    assert_eq!(handover_refusal(&mut bench, b, 4).as_deref(), Some(why));
}

fn pause(bench: &mut DaemonBench) {
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    bench.take();
}

/// Whether the message says who paused the resource and how to resume it.
fn names_the_pause(why: &str) -> bool {
    why.starts_with("r is paused by root on a since ") && why.ends_with("; hastmonctl resume r first")
}

#[test]
fn paused_resource_is_not_handed_over() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    pause(&mut bench);
    for to in [None, Some("b"), Some("a")] {
        let conn = ask(&mut bench, to);
        let why = refused(&bench, conn);
        assert!(names_the_pause(&why), "{to:?}: {why}");
    }
    assert_eq!(bench.calls(Hook::Stop), 0);
}

#[test]
fn paused_resource_is_not_requested() {
    let (mut bench, _) = following_b();
    pause(&mut bench);
    let conn = ask(&mut bench, Some("a"));
    let why = refused(&bench, conn);
    assert!(names_the_pause(&why), "{why}");
    assert!(!bench.has_sent(&PeerMessage::RequestHandover));
}

#[test]
fn request_from_a_node_unaware_of_the_pause_is_refused() {
    let mut bench = primary();
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    pause(&mut bench);
    bench.peer_sends(b, &PeerMessage::RequestHandover);
    assert_eq!(bench.calls(Hook::Stop), 0);
    let why = handover_refusal(&mut bench, b, 2).unwrap();
    assert!(names_the_pause(&why), "{why}");
}
