//! Whole daemons: every way to become primary goes by the one test. In `file`, `a` has `role_on_start primary`.

use alloc::string::ToString as _;
use alloc::vec::Vec;

use crate::hooks::{Exit, Hook};
use crate::lease::VoteKind;
use crate::node::{Action, Input, LinkError};
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::types::{Role, State};
use crate::wire::peer::PeerMessage;
use crate::wire::request::Request;

const STALE: &str = "not ready: an old copy";

fn cold_start() -> Net {
    let text = file(&[RESOURCE]);
    Net::of([text.as_str(); 3])
}

fn parts(fault: Option<&str>) -> Input {
    Input::PartsChecked { resource: RESOURCE.to_string(), result: fault.map_or(Ok(()), |why| Err(why.to_string())) }
}

#[test]
fn a_configured_primary_that_is_not_ready_stands_by_and_fails_back_when_it_is() {
    let mut net = cold_start();
    net.nodes[A].host.output = [STALE.into()].into();
    net.until(s(10), |net| net.runs(B, RESOURCE));
    net.wait(s(60));
    assert_eq!((net.calls(A, Hook::Start), net.calls(B, Hook::Start)), (0, 1));
    let detail = net.detail(A, RESOURCE);
    assert!(detail.takeover_time.is_none() && detail.waiting_for.unwrap().contains("an old copy"));
    net.nodes[A].host.output.clear();
    net.until(s(10), |net| net.runs(A, RESOURCE));
}

#[test]
fn a_stale_copy_that_waits_for_failback_does_not_start_when_the_primary_dies() {
    let mut net = cold_start();
    net.nodes[A].host.output = [STALE.into()].into();
    net.until(s(10), |net| net.runs(B, RESOURCE));
    net.kill(B);
    net.wait(s(120));
    assert_eq!(net.calls(A, Hook::Start), 0);
    // This is the last node now, and an operator may decide to use it.
    net.set_role(A, Role::Primary);
    net.until(s(10), |net| net.runs(A, RESOURCE));
}

#[test]
fn a_slow_first_status_does_not_let_a_stale_copy_slip_through_an_election() {
    let text = file(&[RESOURCE]);
    let mut net = Net::of([text.as_str()]);
    net.kill(A);
    (net.nodes[B].host.output, net.nodes[B].host.slow) = ([STALE.into()].into(), Some((Hook::Status, ms(4500))));
    [B, C].into_iter().for_each(|at| net.start(at, &text));
    net.wait(s(60));
    assert_eq!(net.calls(B, Hook::Start), 0);
}

#[test]
fn a_primary_restarts_its_own_resource_whatever_its_script_says_of_readiness() {
    let mut net = Net::steady(&[RESOURCE]);
    net.nodes[A].host.output = [STALE.into()].into();
    net.nodes[A].host.running.clear();
    net.until(s(3), |net| net.runs(A, RESOURCE));
}

#[test]
fn role_primary_stops_no_healthy_service_for_an_ineligible_node() {
    for is_stale in [true, false] {
        let mut net = Net::steady(&[RESOURCE]);
        if is_stale {
            net.nodes[B].host.output = [STALE.into()].into();
        } else {
            net.give(B, parts(Some("no disk")));
        }
        net.wait(s(3));
        net.set_role(B, Role::Primary);
        net.wait(s(60));
        net.assert_undisturbed();
        net.nodes[B].host.output.clear();
        net.give(B, parts(None));
        net.until(s(10), |net| net.runs(B, RESOURCE));
    }
}

#[test]
fn force_skips_the_test() {
    let mut net = Net::steady(&[RESOURCE]);
    net.nodes[B].host.output = [STALE.into()].into();
    net.kill(A);
    net.wait(s(60));
    net.control(B, &Request::SetRole { role: Role::Primary, resources: [RESOURCE.to_string()].into(), force: true });
    net.until(s(10), |net| net.runs(B, RESOURCE));
}

#[test]
fn a_node_with_a_faulty_part_lets_an_eligible_one_go_first_and_tries_only_as_the_last() {
    let mut bench = DaemonBench::with_lease("", "").in_role(Role::Secondary);
    bench.give(parts(Some("no disk")));
    bench.wait(s(30));
    assert!(!bench.is_campaigning());
    bench.on("b c", |other| other.reply.readiness.parts = Some("no disk".into()));
    bench.wait(s(3));
    assert!(bench.is_campaigning());
}

#[test]
fn a_failback_waits_for_the_first_check_of_the_parts() {
    let mut bench = DaemonBench::made_of("address 192.0.2.9/24");
    bench.on("b c", |other| other.bind_to("b"));
    bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::Bound { holder: "b".into(), left: s(4) }));
    bench.on("b", |b| b.set_status(Role::Primary, State::Run));
    bench.set_role(Role::Primary);
    bench.wait(s(5));
    assert!(!bench.has_sent(&PeerMessage::Outranks));
    bench.give(parts(None));
    bench.wait(s(2));
    assert!(bench.has_sent(&PeerMessage::Outranks));
}

#[test]
fn a_failing_primary_hands_over_to_a_standby_whose_state_is_unknown_and_both_warn() {
    let warns = |bench: &DaemonBench| bench.detail().findings.iter().any(|of| of.text().contains("state unknown on"));
    let mut standby = DaemonBench::with_lease("", "").in_role(Role::Secondary);
    let b = standby.peer("b", Role::Primary, 100, State::Run);
    standby.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Vote, 1)));
    standby.answers(Hook::Status, Exit::Code(3), &[]);
    standby.wait(s(2));
    assert!(standby.detail().takeover_time.is_some() && warns(&standby));
    standby.beat(b, 3, State::Run, None);
    let says = standby.heartbeat_replies(b).pop().unwrap();
    assert_eq!(says.state, State::Unknown);

    let mut primary = DaemonBench::with_lease("", "");
    primary.on("c", |c| c.set_status(Role::Witness, State::Run));
    primary.on("b", |b| (b.reply.state, b.reply.readiness) = (says.state, says.readiness.clone()));
    primary.set_role(Role::Primary);
    assert!(warns(&primary));
    primary.gives_up();
    assert_eq!(primary.role(), Role::Secondary);
}

#[test]
fn a_standby_whose_status_calls_a_missing_program_promises_nothing() {
    let mut bench = DaemonBench::with_lease("", "").in_role(Role::Secondary);
    bench.answers(Hook::Status, Exit::Code(127), &[]);
    bench.wait(s(2));
    assert_eq!(bench.detail().takeover_time, None);
}

fn fences_within(bench: &mut DaemonBench, seconds: u64) -> bool {
    bench.take();
    bench.on("b", |b| b.away = Some(LinkError::Failed("no answer".to_string())));
    bench.within(s(seconds), |bench| bench.actions.iter().any(|action| matches!(action, Action::Fence { .. })))
}

#[test]
fn of_two_hosts_a_standby_that_cannot_run_the_resource_fences_only_when_it_can() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 3)));
    bench.give(parts(Some("eth0 has no link")));
    bench.give(Input::PeerClosed { conn: b, why: None });
    assert!(!fences_within(&mut bench, 100));
    bench.give(parts(None));
    assert!(fences_within(&mut bench, 100));
}

/// `a` is primary of both resources of a fenced pair. Says after how long it fences `b`, and for which resources.
fn first_fence_call(faulty: &[&str]) -> Option<(crate::time::Duration, Vec<alloc::string::String>)> {
    let text = "heartbeat_interval 1 timeout 2 exec /r fence /off\nnode a 10.0.0.1\nnode b 10.0.0.2\nresource r { }\nresource q { }";
    let mut net = Net::of([text; 2]);
    net.wait(s(20));
    assert!(net.runs(A, "r") && net.runs(A, "q"));
    net.nodes[A].host.cannot_start = faulty.iter().map(|name| name.to_string()).collect();
    net.nodes[A].host.running.retain(|name| !faulty.contains(&name.as_str()));
    net.cut_off(B);
    let called = |net: &Net| -> Vec<_> {
        let log = net.nodes[A].log.iter();
        log.filter_map(|action| if let Action::Fence { resource, .. } = action { Some(resource.clone()) } else { None })
            .collect()
    };
    (1..100).find_map(|second| {
        net.wait(s(1));
        Some((s(second), called(&net))).filter(|(_, called)| !called.is_empty())
    })
}

#[test]
fn of_two_hosts_a_failing_primary_lets_the_other_one_fence_first() {
    // The standby's call is due after the lease and the head start: about 10 s.
    assert!(first_fence_call(&[]).unwrap().0 < s(6));
    assert_eq!(first_fence_call(&["r", "q"]), None);
    let (after, called) = first_fence_call(&["r"]).unwrap();
    assert!(after > s(14) && called == ["q"], "{after:?} {called:?}");
}
