//! When a watchdog with the lease complains: heartbeat 1 s, complaint_count 3.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::*;
use crate::daemon::Input;
use crate::fence::Testimony;
use crate::lease::Release;
use crate::tenure::Finding;
use crate::testing::lease::lease_reaching;
use crate::testing::{DaemonBench, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::Said;

/// Its worker has just reported for the first time.
fn watchdog(inside: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", inside);
    bench.set_role(Role::Watchdog);
    bench.reports(State::Unknown, Some(lease_reaching(&["b", "c"])));
    bench.take();
    bench
}

fn count(bench: &DaemonBench) -> u32 {
    bench.daemon.resources()[0].complaints(bench.now)
}

/// The complaints that the worker was told to make since the last look, with the time since `since`.
fn complaints(bench: &DaemonBench, since: Instant) -> Vec<Duration> {
    let is_complaint = |(_, order): &&(Instant, Order)| *order == Order::Complain { released: false };
    bench.ordered.iter().filter(is_complaint).map(|(at, _)| at.since(since)).collect()
}

/// Heartbeats pass, and the worker reports at each.
fn wait(bench: &mut DaemonBench, heartbeats: u32, lease: impl Fn(Instant) -> LeaseReport) {
    for _ in 0..heartbeats {
        bench.reports(State::Unknown, Some(lease(bench.now)));
        bench.wait(s(1));
    }
}

#[test]
fn silence_is_complained_of_at_each_heartbeat_and_the_complaint_that_is_enough_comes_early() {
    let mut bench = watchdog("");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!(bench.orders(), [Order::PrimaryRuns]);
    bench.take();
    for number in 2..20 {
        bench.wait(ms(1_499));
        bench.beat(b, number, State::Run, None);
    }
    assert_eq!(bench.orders(), [], "late, and not yet silent");
    let since = bench.now;
    bench.wait(ms(5_100));
    let early = Duration::from_micros(62_500);
    assert_eq!(complaints(&bench, since), [ms(1_500), ms(2_500), ms(3_500), s(4) + early, s(5) + early]);
    assert!(bench.told().contains(&Event::Complaining { count: 5 }) && count(&bench) == 5);
    bench.take();
    bench.beat(b, 20, State::Run, None);
    assert_eq!(bench.orders(), [Order::PrimaryRuns]);
}

#[test]
fn a_primary_that_does_not_run_it_is_complained_of_and_its_release_at_once() {
    let mut bench = watchdog("");
    let (b, since) = (bench.peer("b", Role::Primary, 100, State::Starting), bench.now);
    bench.wait(s(2));
    assert_eq!(complaints(&bench, since), [ms(1_500)]);
    bench.beat(b, 2, State::Run, None);
    bench.take();
    let release = Release { node: "b".to_string(), epoch: 1, successor: None, reserve: s(2), was_held: true };
    bench.said(b, &Said::Release(release));
    assert_eq!((bench.orders(), count(&bench)), (Vec::from([Order::Complain { released: true }]), 2));
    bench.take();
    bench.peer("c", Role::Primary, 100, State::Run);
    assert_eq!(bench.orders(), [Order::PrimaryRuns]);
}

#[test]
fn a_worker_is_told_nothing_before_it_has_reported() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Watchdog);
    bench.take();
    bench.wait(s(3));
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!(bench.orders(), []);
    bench.reports(State::Run, Some(lease_reaching(&["b"])));
    (2..5).for_each(|number| bench.beat(b, number, State::Run, None));
    assert_eq!(bench.orders(), [Order::PrimaryRuns]);
}

#[test]
fn a_primary_that_only_answers_is_not_complained_of_until_it_answers_no_more() {
    let mut bench = watchdog("");
    let answered = |at| LeaseReport { others: Testimony::of_primary(at), ..lease_reaching(&["b"]) };
    wait(&mut bench, 10, answered);
    assert_eq!(bench.orders(), [], "the worker goes on asking");
    let last = bench.now - s(1);
    wait(&mut bench, 2, |_| answered(last));
    assert_eq!(complaints(&bench, last), [ms(1_500), ms(2_500)]);
}

#[test]
fn a_daemon_that_wakes_late_begins_anew_instead_of_complaining() {
    let mut bench = watchdog("");
    bench.now = bench.now + ms(2_100);
    let since = bench.now;
    bench.give(Input::Timer);
    assert!(bench.told().contains(&Event::WokeLate { by: ms(600) }));
    bench.wait(s(2));
    assert_eq!(complaints(&bench, since), [ms(1_500)]);
}

#[test]
fn what_waits_for_its_turn_on_some_node_is_not_complained_of_for_as_long_as_a_complaint_counts() {
    let mut bench = watchdog("complaint_interval 20");
    let awaited = |turn_awaited| move |_| LeaseReport { turn_awaited, ..lease_reaching(&["b", "c"]) };
    wait(&mut bench, 20, awaited(true));
    assert_eq!(count(&bench), 0);
    wait(&mut bench, 4, awaited(true));
    assert!(count(&bench) >= 3, "{}", count(&bench));
    // A new wait, of a resource that is started at last.
    wait(&mut bench, 1, awaited(false));
    bench.take();
    let since = bench.now;
    wait(&mut bench, 10, awaited(true));
    assert_eq!(complaints(&bench, since), []);
    wait(&mut bench, 4, awaited(false));
    assert!(complaints(&bench, since).len() >= 3, "nobody minds it any more");
}

#[test]
fn complaints_are_forgotten_after_the_interval_whatever_the_worker_says() {
    let mut bench = DaemonBench::new("role_on_start watchdog complaint_interval 60");
    for pause in [s(49), s(1)] {
        bench.give(Input::Worker(bench.worker(), Finding::Complained));
        bench.wait(pause);
    }
    let count = |after| bench.daemon.resources()[0].complaints(bench.now + after);
    assert_eq!([s(0), s(10), s(11), s(60)].map(count), [2, 2, 1, 0]);
}
