use alloc::format;
use alloc::string::{String, ToString as _};

use crate::event::{Event, Level};
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::testing::{DaemonBench, s};
use crate::types::{Role, State};

/// The not-running alert logged within the given number of seconds, if any.
fn told_in(bench: &mut DaemonBench, seconds: u64) -> Option<String> {
    let mut told = None;
    for _ in 0..seconds {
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
    DaemonBench::with_lease("", inside).in_role(role)
}

/// A secondary that reaches all peers but gets no vote.
fn refused() -> DaemonBench {
    let mut bench = of(Role::Secondary, "");
    bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::NotRecorded));
    bench
}

#[test]
fn a_host_that_is_back_alone_after_a_power_cut_says_once_that_nobody_runs_it() {
    let cases = [
        (
            Role::Secondary,
            "this node cannot take over: 1 of 3 votes in reach, needs 2 (b is not in reach; c is not in reach)",
        ),
        (Role::Primary, "this node is primary, and waiting for votes: 1 of 3 nodes in reach, needs 2"),
        (Role::Watchdog, "not in reach: b and c"),
    ];
    for (role, why) in cases {
        let mut bench = DaemonBench::with_lease("", "").without("b c").in_role(role);
        assert_eq!(told_in(&mut bench, 119), None);
        let told = told_in(&mut bench, 600).unwrap();
        assert_eq!(
            told,
            format!("nobody has run it for 120.0s, as far as this node knows: {why}. Next: hastmonctl explain")
        );
    }
}

#[test]
fn where_an_operator_has_to_take_over_that_is_said_and_again_after_the_next_primary() {
    let mut bench = of(Role::Secondary, "auto_takeover off");
    let told = told_in(&mut bench, 600).unwrap();
    assert!(told.contains("this node cannot take over: auto_takeover is off, an operator has to. Next: "), "{told}");
    bench.set_role(Role::Primary);
    bench.worker_ends();
    assert_eq!(told_in(&mut bench, 600), None);
    bench.set_role(Role::Secondary);
    bench.worker_ends();
    assert!(told_in(&mut bench, 600).is_some());
}

#[test]
fn the_time_that_is_told_is_true_of_a_node_that_was_about_to_take_over() {
    let mut bench = refused();
    assert_eq!(told_in(&mut bench, 29), None);
    bench.answers(Hook::Status, Exit::Code(1), &["not ready: 20 s behind"]);
    let told = told_in(&mut bench, 5).unwrap();
    assert!(told.starts_with("nobody has run it for 30.0s"), "{told}");
}

#[test]
fn nobody_is_alarmed_in_the_moment_of_a_late_takeover() {
    let mut bench = refused();
    assert_eq!(told_in(&mut bench, 30), None);
    bench.set_role(Role::Primary);
    assert_eq!(told_in(&mut bench, 2), None);
}

#[test]
fn a_watchdog_raises_no_alarm_while_a_primary_waits_for_its_turn() {
    let mut bench = of(Role::Watchdog, "");
    bench.on("b", |b| b.awaits.push("r"));
    assert_eq!(told_in(&mut bench, 600), None);
    bench.on("b", |b| b.awaits.clear());
    assert!(told_in(&mut bench, 600).is_some());
}

#[test]
fn a_watchdog_that_begins_late_counts_from_then() {
    let mut bench = DaemonBench::with_lease("", "").late().in_role(Role::Watchdog);
    bench.wait(s(30));
    bench.begins();
    assert_eq!(told_in(&mut bench, 2), None);
}

#[test]
fn a_witness_names_the_node_whose_start_takes_long() {
    let mut bench = of(Role::Watchdog, "");
    bench.on("b", |other| (other.says.role, other.says.state) = (Role::Primary, State::Starting));
    assert!(told_in(&mut bench, 130).unwrap().contains("reports starting"));
}
