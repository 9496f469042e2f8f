use alloc::boxed::Box;

use super::*;
use crate::daemon::Input;
use crate::event::Event;
use crate::hooks::{Exit, Hook, Outcome};
use crate::supervisor::WorkerExit;
use crate::tenure::finding::Finding;
use crate::tenure::{Farewell, LeaseReport, Order, Report};
use crate::testing::lease::lease_reaching;
use crate::testing::lease::report_of;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::wire::peer::Said;
use crate::wire::request::Request;

fn held(bench: &DaemonBench) -> Option<LeaseReport> {
    let until = Some(bench.now + s(3));
    Some(LeaseReport {
        epoch: Some(1),
        until,
        in_reach: 3,
        votes: 3,
        voters: 3,
        runs_until: until,
        others: crate::fence::Testimony::default(),
        ..LeaseReport::default()
    })
}

fn primary() -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Primary);
    bench.reports(State::Run, held(&bench));
    bench.take();
    bench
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

/// The worker has stopped the resource and released the lease for `b`.
fn handed_over(bench: &mut DaemonBench) {
    bench.wait(s(1));
    bench.reports(State::Stopped, held(bench));
    bench.worker_exits(WorkerExit::Farewell(Farewell::HandedOver("b".to_string())));
    assert_eq!(bench.role(), Role::Secondary);
    bench.reports(State::Stopped, None);
}

#[test]
fn it_is_over_when_the_new_primary_answers_that_it_runs_though_its_calls_do_not_arrive() {
    use crate::fence::Testimony;

    let mut bench = primary();
    let conn = ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    bench.reports(State::Stopped, Some(LeaseReport { others: Testimony::of_holder("b"), ..LeaseReport::default() }));
    assert!(reply(&bench, conn).is_none());
    let others = Testimony::of_primary(bench.now);
    bench.reports(State::Stopped, Some(LeaseReport { others, ..LeaseReport::default() }));
    assert_eq!(reply(&bench, conn).unwrap().outcome, Ok(()));
}

#[test]
fn each_step_is_told_with_its_time() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    let conn = ask(&mut bench, Some("b"));
    assert_eq!(bench.orders(), [Order::HandOver(Some("b".to_string()))]);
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
fn a_node_that_does_not_hold_the_lease_says_who_does() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", crate::lease::Kind::Vote, 1)));
    let conn = ask(&mut bench, None);
    assert_eq!(refused(&bench, conn), "this node is secondary and not primary: ask b, which holds the lease");
}

#[test]
fn what_cannot_be_is_refused_with_the_reason() {
    let mut bench = primary();
    let conn = ask(&mut bench, Some("x"));
    assert_eq!(refused(&bench, conn), "x is no node of the resource: a b c");
    let conn = ask(&mut bench, Some("a"));
    assert_eq!(refused(&bench, conn), "this node is primary already");
    let first = ask(&mut bench, Some("b"));
    let second = ask(&mut bench, Some("c"));
    assert_eq!(refused(&bench, second), "another switchover is under way");
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::HandOverRefused("b is not connected".to_string())));
    assert_eq!(refused(&bench, first), "b is not connected");
    // The next one may be asked for.
    ask(&mut bench, Some("b"));
    assert!(bench.orders().contains(&Order::HandOver(Some("b".to_string()))));
}

#[test]
fn a_refusal_where_nothing_ran_tells_of_no_step() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Primary);
    bench.reports(State::Stopped, Some(lease_reaching(&["b", "c"])));
    let conn = ask(&mut bench, None);
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::HandOverRefused("no secondary is connected".to_string())));
    assert_eq!(reply(&bench, conn).unwrap().steps, []);
    // The same where it is to come from a node that does not run it.
    let (mut bench, b) = served_by_b();
    bench.beat(b, 2, State::Stopped, Some(DaemonBench::ask_of("b", crate::lease::Kind::Renew, 1)));
    let conn = ask(&mut bench, Some("a"));
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::HandOverRefused("b does not hand it over: no".to_string())));
    assert_eq!(reply(&bench, conn).unwrap().steps, []);
}

#[test]
fn the_end_of_the_daemon_ends_a_switchover() {
    let mut bench = primary();
    let conn = ask(&mut bench, Some("b"));
    bench.give(Input::Stop);
    assert_eq!(refused(&bench, conn), "hastmon is told to stop");
}

#[test]
fn a_target_that_gives_up_gives_the_resource_back() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    let conn = ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    let b = bench.peer("b", Role::Primary, 100, State::Starting);
    bench.wait(s(1));
    bench.take();
    let release =
        crate::lease::Release { node: "b".to_string(), epoch: 2, successor: None, reserve: s(2), was_held: true };
    bench.said(b, &Said::Release(release));
    assert!(bench.is_told_to_stand(), "{:?}", bench.orders());
    let terms = crate::lease::Terms::with_stop(s(3), s(1));
    let grant = crate::lease::Grant { epoch: 3, until: bench.now + s(3), terms };
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::Won(grant)));
    bench.worker_ends();
    bench.reports(State::Run, held(&bench));
    bench.wait(s(1));
    if reply(&bench, conn).is_none() {
        bench.reports(State::Run, held(&bench));
    }
    let reply = reply(&bench, conn).expect("an answer");
    assert_eq!(reply.outcome, Err("b could not start it".to_string()));
    assert_eq!(reply.steps.last().unwrap().0, "runs here again");
}

#[test]
fn the_way_back_is_open_until_it_runs_there_though_an_operator_has_to_take_over() {
    let mut bench = DaemonBench::with_lease("", "auto_takeover off");
    bench.set_role(Role::Primary);
    bench.reports(State::Run, held(&bench));
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    let mut told_by = |state| {
        let b = bench.peer("b", Role::Primary, 100, state);
        bench.reports(State::Stopped, Some(lease_reaching(&["b", "c"])));
        bench.take();
        bench.beat(b, 2, state, None);
        bench.heard(b).pop().unwrap().unfit.takeover
    };
    // Else `b` would try on for ever.
    assert_eq!(told_by(State::Starting), None);
    assert_eq!(told_by(State::Run).as_deref(), Some("auto_takeover is off, an operator has to"));
}

#[test]
fn a_stop_that_fails_is_not_the_fault_of_the_other_node() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    let conn = ask(&mut bench, Some("b"));
    let outcome = Outcome::Ended(Exit::Code(1));
    let failure = Failure {
        hook: Hook::Stop,
        outcome,
        output: Vec::from(["target is busy".to_string()]),
        parts: Vec::new(),
        is_end: false,
    };
    let report = Report { failures: Vec::from([failure]), ..report_of(State::Failed, held(&bench)) };
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::Report(Box::new(report))));
    bench.worker_exits(WorkerExit::Farewell(Farewell::HandedOver("b".to_string())));
    let reply = reply(&bench, conn).unwrap();
    let why = reply.outcome.unwrap_err();
    assert!(
        why.starts_with("stop has failed on a (stop: exit code 1: target is busy): it may still run there"),
        "{why}"
    );
    assert_eq!(reply.steps.last().unwrap().0, "stop has failed here");
    let told = bench.told();
    let changed = told.iter().find(|event| matches!(event, Event::RoleChanged { new: Role::Secondary, .. })).unwrap();
    assert!(changed.to_string().contains("but stop has failed") && !changed.to_string().contains(" handed over to b:"));
}

#[test]
fn a_node_whose_stop_could_not_even_be_started_does_not_take_it_back() {
    for (exit, holds_off) in [(Exit::NotStarted("no such file".to_string()), true), (Exit::Code(1), false)] {
        let mut bench = primary();
        ask(&mut bench, Some("b"));
        let (hook, outcome) = (Hook::Stop, Outcome::Ended(exit));
        let failure = Failure { hook, outcome, output: Vec::new(), parts: Vec::new(), is_end: false };
        let report = Report { failures: Vec::from([failure]), ..report_of(State::Failed, held(&bench)) };
        bench.give(Input::Worker(bench.worker(), Finding::Report(Box::new(report))));
        bench.worker_exits(WorkerExit::Farewell(Farewell::HandedOver("b".to_string())));
        bench.worker_begins();
        let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
        for seq in 2..8 {
            bench.reports(State::Failed, None);
            bench.beat(b, seq, State::Stopped, None);
            bench.wait(s(1));
        }
        assert_eq!(bench.is_told_to_stand(), !holds_off);
    }
}

#[test]
fn a_node_that_asks_for_it_hears_that_stop_has_failed_where_it_runs() {
    let (mut bench, b) = served_by_b();
    let conn = ask(&mut bench, Some("a"));
    bench.beat(b, 3, State::Failed, None);
    let why = refused(&bench, conn);
    assert!(why.starts_with("stop has failed on b: it may still run there"), "{why}");
}

#[test]
fn nobody_waits_for_ever() {
    let mut bench = primary();
    let conn = ask(&mut bench, Some("b"));
    handed_over(&mut bench);
    // stop 1 s, start 60 s, two status of 5 s, and some patience.
    bench.wait(s(79));
    assert_eq!(reply(&bench, conn), None);
    bench.wait(s(2));
    let why = refused(&bench, conn);
    assert!(why.contains("nothing is known of it there"), "{why}");
    assert!(why.contains("after 81s") || why.contains("after 80s") || why.contains("after 82s"), "{why}");
}

/// A secondary, and `b` runs the resource under the lease.
fn served_by_b() -> (DaemonBench, ConnId) {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    bench.reports(State::Stopped, None);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", crate::lease::Kind::Vote, 1)));
    bench.take();
    (bench, b)
}

fn release_of_b(epoch: u64) -> Said {
    let (node, successor) = ("b".to_string(), Some("a".to_string()));
    Said::Release(crate::lease::Release { node, epoch, successor, reserve: s(2), was_held: true })
}

/// `b` has given it to this node, which has won.
fn won_from_b(bench: &mut DaemonBench, b: ConnId) {
    bench.wait(s(1));
    bench.beat(b, 3, State::Stopped, None);
    bench.wait(ms(500));
    bench.said(b, &release_of_b(1));
    bench.wait(ms(500));
    let terms = crate::lease::Terms::with_stop(s(3), s(1));
    let grant = crate::lease::Grant { epoch: 2, until: bench.now + s(3), terms };
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::Won(grant)));
    bench.worker_ends();
}

#[test]
fn a_node_that_wants_it_for_itself_tells_each_step() {
    let (mut bench, b) = served_by_b();
    let conn = ask(&mut bench, Some("a"));
    assert_eq!(bench.orders(), [Order::HandOver(Some("a".to_string()))]);
    won_from_b(&mut bench, b);
    assert!(bench.is_told_to_stand(), "{:?}", bench.orders());
    assert_eq!((bench.role(), reply(&bench, conn)), (Role::Primary, None));
    bench.wait(s(1));
    bench.reports(State::Run, held(&bench));
    let reply = reply(&bench, conn).unwrap();
    assert_eq!(reply.outcome, Ok(()));
    let steps: Vec<(&str, u128)> = reply.steps.iter().map(|(step, took)| (step.as_str(), took.as_millis())).collect();
    let expected = [
        ("stopped on b", 1000),
        ("lease given back for this node", 500),
        ("this node holds the lease", 500),
        ("runs here", 1000),
    ];
    assert_eq!(steps, expected);
}

#[test]
fn a_node_that_cannot_start_what_it_wanted_says_where_it_runs_again() {
    let (mut bench, b) = served_by_b();
    let conn = ask(&mut bench, Some("a"));
    won_from_b(&mut bench, b);
    bench.wait(s(1));
    bench.worker_exits(WorkerExit::Farewell(Farewell::GaveUp(crate::event::GiveUp::StartsFailed(2))));
    assert_eq!(reply(&bench, conn), None);
    bench.peer("b", Role::Primary, 100, State::Run);
    let reply = reply(&bench, conn).unwrap();
    assert_eq!(reply.outcome, Err("this node has not started it, b has".to_string()));
    assert_eq!(reply.steps.last().unwrap().0, "runs on b again");
}

#[test]
fn a_node_that_is_not_ready_does_not_ask_for_itself() {
    let mut bench = DaemonBench::with_lease("", "");
    let conn = ask(&mut bench, Some("a"));
    assert_eq!(refused(&bench, conn), "this node is init, and not ready to take it");
    bench.set_role(Role::Secondary);
    let conn = ask(&mut bench, Some("a"));
    assert_eq!(refused(&bench, conn), "no primary is connected: hastmonctl explain r");
    let (mut bench, _) = served_by_b();
    let conn = ask(&mut bench, Some("a"));
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::HandOverRefused("b does not hand it over: no".to_string())));
    assert_eq!(refused(&bench, conn), "b does not hand it over: no");
}

/// Why the last answer to a beat says that the resource is not handed over.
fn no_fetch(bench: &mut DaemonBench, conn: ConnId, seq: u64) -> Option<String> {
    bench.take();
    bench.beat(conn, seq, State::Stopped, None);
    bench.actions.iter().find_map(|action| match action {
        Action::Tell { message, .. } => crate::wire::peer::Heard::decode(message).unwrap().no_fetch,
        _ => None,
    })
}

#[test]
fn a_primary_hands_over_to_a_node_that_asks_or_says_why_not() {
    let mut bench = primary();
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.take();
    bench.said(b, &Said::Fetch);
    assert_eq!(bench.orders(), [Order::HandOver(Some("b".to_string()))]);
    let conn = ask(&mut bench, Some("c"));
    assert_eq!(refused(&bench, conn), "another switchover is under way");
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::HandOverRefused("the resource is unknown on b".to_string())));
    assert_eq!(no_fetch(&mut bench, b, 2).as_deref(), Some("the resource is unknown on b"));
    assert_eq!(no_fetch(&mut bench, b, 3), None, "it is told once");
    bench.said(b, &Said::Fetch);
    handed_over(&mut bench);
    bench.said(b, &Said::Fetch);
    let why = "this node is secondary and not primary, and knows of none: hastmonctl explain r";
    assert_eq!(no_fetch(&mut bench, b, 4).as_deref(), Some(why));
}

fn pause(bench: &mut DaemonBench) {
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    bench.take();
}

/// It says who has paused it and what ends that.
fn names_the_pause(why: &str) -> bool {
    why.starts_with("r is paused by root on a since ") && why.ends_with("; hastmonctl resume r first")
}

#[test]
fn what_is_paused_is_not_handed_over() {
    let mut bench = primary();
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    pause(&mut bench);
    for to in [None, Some("b"), Some("a")] {
        let conn = ask(&mut bench, to);
        let why = refused(&bench, conn);
        assert!(names_the_pause(&why), "{to:?}: {why}");
    }
    assert_eq!(bench.orders(), []);
}

#[test]
fn what_is_paused_is_not_asked_for() {
    let (mut bench, _) = served_by_b();
    pause(&mut bench);
    let conn = ask(&mut bench, Some("a"));
    let why = refused(&bench, conn);
    assert!(names_the_pause(&why), "{why}");
    assert_eq!(bench.orders(), []);
}

#[test]
fn a_node_that_has_not_heard_of_the_pause_does_not_get_what_it_asks_for() {
    let mut bench = primary();
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    pause(&mut bench);
    bench.said(b, &Said::Fetch);
    assert_eq!(bench.orders(), []);
    let why = no_fetch(&mut bench, b, 2).unwrap();
    assert!(names_the_pause(&why), "{why}");
}
