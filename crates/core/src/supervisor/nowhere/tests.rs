use alloc::format;
use alloc::string::{String, ToString as _};

use crate::event::{Event, Level};
use crate::tenure::LeaseReport;
use crate::testing::{DaemonBench, s};
use crate::types::{Role, State};

fn alone() -> LeaseReport {
    let missing = ["b", "c"].map(|node| (node.to_string(), "no answer".to_string())).into();
    LeaseReport { in_reach: 1, voters: 3, missing, ..LeaseReport::default() }
}

/// What is told within so many seconds in which the worker reports this.
fn told_in(bench: &mut DaemonBench, seconds: u64, state: State, lease: &LeaseReport) -> Option<String> {
    let mut told = None;
    for _ in 0..seconds {
        bench.reports(state, Some(lease.clone()));
        bench.wait(s(1));
        let events = bench.told();
        bench.take();
        for event in events {
            if matches!(event, Event::RunsNowhere { .. }) {
                assert!(told.is_none() && event.is_for_notify() && event.level() == Level::Error);
                told = Some(event.to_string());
            }
        }
    }
    told
}

fn of(role: Role, inside: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", inside);
    bench.set_role(role);
    bench.worker_begins();
    bench.take();
    bench
}

#[test]
fn a_host_that_is_back_alone_after_a_power_cut_says_once_that_nobody_runs_it() {
    let cases = [
        (
            Role::Secondary,
            "this node cannot take over: 1 of 3 votes in reach, needs 2 (b is not in reach; c is not in reach)",
        ),
        (Role::Primary, "this node is primary, and waiting for votes"),
        (Role::Watchdog, "not in reach: b and c"),
    ];
    for (role, why) in cases {
        let mut bench = of(role, "");
        let waits = (role == Role::Primary).then(|| "waiting for votes".to_string());
        let lease = LeaseReport { waits, ..alone() };
        let state = if role == Role::Watchdog { State::Unknown } else { State::Stopped };
        assert_eq!(told_in(&mut bench, 119, state, &lease), None);
        let told = told_in(&mut bench, 600, state, &lease).unwrap();
        assert_eq!(
            told,
            format!("nobody has run it for 120.0s, as far as this node knows: {why}. Next: hastmonctl explain")
        );
    }
}

#[test]
fn where_an_operator_has_to_take_over_that_is_said_and_again_after_the_next_primary() {
    let mut bench = of(Role::Secondary, "auto_takeover off");
    let lease = LeaseReport { in_reach: 3, voters: 3, ..LeaseReport::default() };
    let told = told_in(&mut bench, 600, State::Stopped, &lease).unwrap();
    assert!(told.contains("this node cannot take over: auto_takeover is off, an operator has to. Next: "), "{told}");
    bench.set_role(Role::Primary);
    bench.worker_exits(crate::supervisor::WorkerExit::Farewell(crate::tenure::Farewell::AsOrdered));
    bench.worker_begins();
    assert_eq!(told_in(&mut bench, 600, State::Run, &lease), None);
    assert!(told_in(&mut bench, 600, State::Stopped, &lease).is_some());
}

#[test]
fn the_time_that_is_told_is_true_of_a_node_that_was_about_to_take_over() {
    let mut bench = of(Role::Secondary, "");
    let lease = LeaseReport { in_reach: 3, voters: 3, ..LeaseReport::default() };
    assert_eq!(told_in(&mut bench, 30, State::Stopped, &lease), None);
    let lease = LeaseReport { not_ready: Some("20 s behind".to_string()), ..lease };
    let told = told_in(&mut bench, 5, State::Stopped, &lease).unwrap();
    assert!(told.starts_with("nobody has run it for 30.0s"), "{told}");
}

#[test]
fn nobody_is_alarmed_in_the_moment_of_a_late_takeover() {
    let mut bench = of(Role::Secondary, "");
    let lease = LeaseReport { in_reach: 3, voters: 3, ..LeaseReport::default() };
    assert_eq!(told_in(&mut bench, 30, State::Stopped, &lease), None);
    bench.set_role(Role::Primary);
    assert_eq!(told_in(&mut bench, 2, State::Stopped, &lease), None);
}

#[test]
fn a_watchdog_raises_no_alarm_while_a_primary_waits_for_its_turn() {
    let mut bench = of(Role::Watchdog, "");
    let lease = LeaseReport { turn_awaited: true, in_reach: 3, voters: 3, ..LeaseReport::default() };
    assert_eq!(told_in(&mut bench, 600, State::Unknown, &lease), None);
    let lease = LeaseReport { turn_awaited: false, ..lease };
    assert!(told_in(&mut bench, 600, State::Unknown, &lease).is_some());
}

#[test]
fn a_watchdog_that_begins_late_counts_from_then() {
    let mut bench = of(Role::Watchdog, "");
    bench.wait(s(30));
    let lease = LeaseReport { in_reach: 3, voters: 3, ..LeaseReport::default() };
    assert_eq!(told_in(&mut bench, 2, State::Unknown, &lease), None);
}
