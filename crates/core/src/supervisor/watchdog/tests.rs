//! Tests of when a witness complains in lease mode: heartbeat 1 s, complaint_count 3.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::*;
use crate::daemon::Input;
use crate::lease::Release;
use crate::testing::{DaemonBench, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::Said;

/// A witness whose worker has just started.
fn watchdog(inside: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", inside);
    bench.set_role(Role::Watchdog);
    bench.take();
    bench
}

fn count(bench: &DaemonBench) -> u32 {
    bench.daemon.resources()[0].complaints(bench.now)
}

/// The times, relative to `since`, of the complaints sent to `c` since the last `take`.
fn complaints(bench: &DaemonBench, since: Instant) -> Vec<Duration> {
    let all =
        bench.others.sent.iter().filter(|sent| sent.to == "c" && sent.said == Said::Complaint { released: false });
    all.map(|sent| sent.at.since(since)).collect()
}

#[test]
fn silence_is_complained_of_at_each_heartbeat_and_the_complaint_that_is_enough_comes_early() {
    let mut bench = watchdog("");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!(bench.detail().nodes[0].state, Some(State::Run));
    bench.take();
    for number in 2..20 {
        bench.wait(ms(1_499));
        bench.beat(b, number, State::Run, None);
    }
    assert_eq!(count(&bench), 0, "late, and not yet silent");
    let since = bench.now;
    bench.wait(ms(5_100));
    let early = Duration::from_micros(62_500);
    assert_eq!(complaints(&bench, since), [ms(1_500), ms(2_500), ms(3_500), s(4) + early, s(5) + early]);
    assert!(bench.told().contains(&Event::Complaining { count: 5 }) && count(&bench) == 5);
    bench.take();
    bench.beat(b, 20, State::Run, None);
    assert_eq!(bench.detail().nodes[0].state, Some(State::Run));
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
    assert_eq!((bench.has_said(&Said::Complaint { released: true }), count(&bench)), (true, 2));
    bench.take();
    bench.peer("c", Role::Primary, 100, State::Run);
    assert_eq!(bench.detail().nodes[0].state, Some(State::Run));
}

#[test]
fn a_worker_is_told_nothing_before_it_has_reported() {
    let mut bench = DaemonBench::with_lease("", "").late();
    bench.set_role(Role::Watchdog);
    bench.take();
    bench.wait(s(3));
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!(count(&bench), 0);
    bench.begins();
    (2..5).for_each(|number| bench.beat(b, number, State::Run, None));
    assert_eq!(bench.detail().nodes[0].state, Some(State::Run));
}

#[test]
fn a_primary_that_only_answers_is_not_complained_of_until_it_answers_no_more() {
    let mut bench = watchdog("");
    bench.on("b", |b| b.is(Role::Primary, State::Run));
    bench.wait(s(10));
    assert_eq!(count(&bench), 0, "the worker goes on asking");
    let last = bench.now;
    bench.on("b", |b| b.is_mute = true);
    bench.wait(s(3));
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
    let wait = |bench: &mut DaemonBench, seconds, is_awaited: bool| {
        bench.on("b", |b| b.awaits = Vec::from_iter(is_awaited.then_some("r")));
        bench.wait(s(seconds));
    };
    wait(&mut bench, 20, true);
    assert_eq!(count(&bench), 0);
    wait(&mut bench, 4, true);
    assert!(count(&bench) >= 3, "{}", count(&bench));
    // A new wait begins, and suppresses the complaints again.
    wait(&mut bench, 1, false);
    bench.take();
    let since = bench.now;
    wait(&mut bench, 10, true);
    assert_eq!(complaints(&bench, since), []);
    wait(&mut bench, 4, false);
    assert!(complaints(&bench, since).len() >= 3, "nobody minds it any more");
}

#[test]
fn complaints_are_forgotten_after_the_interval_whatever_the_worker_says() {
    let mut bench = DaemonBench::new("role_on_start watchdog complaint_interval 60");
    for (state, span) in [(State::Run, 48), (State::Stopped, 1), (State::Run, 1)] {
        bench.on("b", |b| b.is(Role::Primary, state));
        bench.wait(s(span));
    }
    let count = |after| bench.daemon.resources()[0].complaints(bench.now + after);
    assert_eq!([s(0), s(10), s(11), s(60)].map(count), [2, 2, 1, 0]);
}
