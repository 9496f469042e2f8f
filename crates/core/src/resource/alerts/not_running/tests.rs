use alloc::format;
use alloc::string::{String, ToString as _};

use crate::event::{Event, Level};
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::testing::net::{A, B, Net, file};
use crate::testing::{DaemonBench, RESOURCE, s};
use crate::types::{Role, State};

/// The not-running alert logged within the given number of seconds, if any.
fn alert_within(bench: &mut DaemonBench, seconds: u64) -> Option<String> {
    let mut alert = None;
    for _ in 0..seconds {
        bench.wait(s(1));
        let events = bench.events();
        bench.take();
        for event in events {
            if matches!(event, Event::RunsNowhere { .. }) {
                assert!(alert.is_none() && event.triggers_notify() && event.level() == Level::Error);
                alert = Some(event.to_string());
            }
        }
    }
    alert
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
fn primary_that_waits_for_votes_does_not_alert_while_another_node_runs_the_resource() {
    // A different node list keeps `a` from getting the lease, and from asking for it.
    let text = file(&[RESOURCE]);
    let mut net = Net::of([text.as_str(); 3]);
    net.set_role(A, Role::Secondary);
    net.set_role(B, Role::Primary);
    net.until(s(30), |net| net.runs(B, RESOURCE));
    net.kill(A);
    net.start(A, &file(&["r on d { remote 10.0.0.1 }"]));
    net.wait(s(300));
    assert_eq!((net.resource(A, RESOURCE).role(), net.runs(B, RESOURCE)), (Role::Primary, true));
    assert!(!net.resource(A, RESOURCE).down_alert.is_logged(), "{:?}", net.events(A));
}

#[test]
fn host_back_alone_after_a_power_cut_alerts_once() {
    let cases = [
        (
            Role::Secondary,
            "this node cannot take over: 1 of 3 votes in reach, needs 2 (b is not in reach; c is not in reach)",
        ),
        (Role::Primary, "this node is primary, and waiting for votes: 1 of 3 nodes in reach, needs 2"),
        (Role::Witness, "not in reach: b and c"),
    ];
    for (role, why) in cases {
        let mut bench = DaemonBench::with_lease("", "").without("b c").in_role(role);
        assert_eq!(alert_within(&mut bench, 119), None);
        let alert = alert_within(&mut bench, 600).unwrap();
        assert_eq!(
            alert,
            format!(
                "no node has run the resource for 120.0s, as far as this node knows: {why}. Next: hastmonctl explain"
            )
        );
    }
}

#[test]
fn alert_names_manual_takeover_and_repeats_after_the_next_primary() {
    let mut bench = of(Role::Secondary, "auto_takeover off");
    let alert = alert_within(&mut bench, 600).unwrap();
    assert!(
        alert.contains(
            "this node cannot take over: auto_takeover is off, so an operator must move the resource. Next: "
        ),
        "{alert}"
    );
    bench.set_role(Role::Primary);
    bench.worker_ends();
    assert_eq!(alert_within(&mut bench, 600), None);
    bench.set_role(Role::Secondary);
    bench.worker_ends();
    assert!(alert_within(&mut bench, 600).is_some());
}

#[test]
fn alert_reports_the_full_downtime_after_an_expected_takeover() {
    let mut bench = refused();
    assert_eq!(alert_within(&mut bench, 29), None);
    bench.answers(Hook::Status, Exit::Code(1), &["not ready: 20 s behind"]);
    let alert = alert_within(&mut bench, 5).unwrap();
    assert!(alert.starts_with("no node has run the resource for 30.0s"), "{alert}");
}

#[test]
fn no_alert_during_a_late_takeover() {
    let mut bench = refused();
    assert_eq!(alert_within(&mut bench, 30), None);
    bench.set_role(Role::Primary);
    assert_eq!(alert_within(&mut bench, 2), None);
}

#[test]
fn witness_does_not_alert_while_a_primary_waits_for_a_start_slot() {
    let mut bench = of(Role::Witness, "");
    bench.on("b", |b| b.queued.push("r"));
    assert_eq!(alert_within(&mut bench, 600), None);
    bench.on("b", |b| b.queued.clear());
    assert!(alert_within(&mut bench, 600).is_some());
}

#[test]
fn witness_that_starts_late_counts_from_its_start() {
    let mut bench = DaemonBench::with_lease("", "").late().in_role(Role::Witness);
    bench.wait(s(30));
    bench.begins();
    assert_eq!(alert_within(&mut bench, 2), None);
}

#[test]
fn witness_alert_names_the_node_whose_start_is_slow() {
    let mut bench = of(Role::Witness, "");
    bench.on("b", |other| (other.reply.role, other.reply.state) = (Role::Primary, State::Starting));
    assert!(alert_within(&mut bench, 130).unwrap().contains("reports starting"));
}
