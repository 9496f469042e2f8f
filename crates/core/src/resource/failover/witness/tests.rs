//! Tests of when a witness complains in lease mode: heartbeat 1 s, complaint_count 3.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::*;
use crate::event::Level;
use crate::lease::Release;
use crate::node::Input;
use crate::testing::{DaemonBench, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::PeerMessage;

/// A witness whose worker has just started.
fn witness(inside: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", inside);
    bench.set_role(Role::Witness);
    bench.take();
    bench
}

fn count(bench: &DaemonBench) -> u32 {
    bench.daemon.resources()[0].complaints(bench.now)
}

/// The times, relative to `since`, of the complaints sent to `c` since the last `take`.
fn complaints(bench: &DaemonBench, since: Instant) -> Vec<Duration> {
    let all = bench
        .others
        .sent
        .iter()
        .filter(|sent| sent.to == "c" && sent.message == PeerMessage::Complaint { released: false });
    all.map(|sent| sent.at.since(since)).collect()
}

#[test]
fn witness_complains_each_heartbeat_and_sends_the_deciding_complaint_early() {
    let mut bench = witness("");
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
    assert!(bench.events().contains(&Event::Complaining { count: 5, is_expected: false }) && count(&bench) == 5);
    bench.take();
    bench.beat(b, 20, State::Run, None);
    assert_eq!(bench.detail().nodes[0].state, Some(State::Run));
}

#[test]
fn witness_complains_about_an_idle_primary_and_reports_a_release_at_once() {
    let mut bench = witness("");
    let (b, since) = (bench.peer("b", Role::Primary, 100, State::Starting), bench.now);
    bench.wait(s(2));
    assert_eq!(complaints(&bench, since), [ms(1_500)]);
    bench.beat(b, 2, State::Run, None);
    bench.take();
    let release = Release { node: "b".to_string(), epoch: 1, successor: None, reserve: s(2), was_held: true };
    bench.peer_sends(b, &PeerMessage::Release(release));
    assert_eq!((bench.has_sent(&PeerMessage::Complaint { released: true }), count(&bench)), (true, 2));
    bench.take();
    bench.peer("c", Role::Primary, 100, State::Run);
    assert_eq!(bench.detail().nodes[0].state, Some(State::Run));
}

/// The log levels of the complaints that were sent or received since the last `take`.
fn complaint_levels(bench: &DaemonBench) -> Vec<Level> {
    let is_complaint = |event: &&Event| matches!(event, Event::Complaining { .. } | Event::ComplaintHeard { .. });
    bench.events().iter().filter(is_complaint).map(Event::level).collect()
}

#[test]
fn witness_warns_about_a_silent_primary_but_not_about_a_released_lease() {
    let mut bench = witness("");
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.wait(s(2));
    assert_eq!(complaint_levels(&bench), [Level::Warning]);

    let mut bench = witness("");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    let release = Release { node: "b".to_string(), epoch: 1, successor: None, reserve: s(2), was_held: true };
    bench.peer_sends(b, &PeerMessage::Release(release));
    assert_eq!(complaint_levels(&bench), [Level::Info]);
}

#[test]
fn secondary_does_not_warn_about_a_complaint_before_or_during_a_start() {
    for (before, state, level) in [
        (State::Run, State::Starting, Level::Info),
        (State::Run, State::Stopped, Level::Warning),
        (State::Stopped, State::Stopped, Level::Info),
    ] {
        let mut bench = DaemonBench::with_lease("", "");
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, before);
        bench.beat(b, 2, state, None);
        let c = bench.peer("c", Role::Witness, 100, State::Unknown);
        bench.take();
        bench.peer_sends(c, &PeerMessage::Complaint { released: false });
        assert_eq!(complaint_levels(&bench), [level], "{before}, {state}");
    }
}

#[test]
fn secondary_does_not_warn_about_a_complaint_that_crosses_the_end_of_a_start() {
    for (later, level) in [(ms(5), Level::Info), (ms(1_100), Level::Warning)] {
        let mut bench = DaemonBench::with_lease("", "");
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Starting);
        let c = bench.peer("c", Role::Witness, 100, State::Unknown);
        bench.beat(b, 2, State::Run, None);
        bench.wait(later);
        bench.take();
        bench.peer_sends(c, &PeerMessage::Complaint { released: false });
        assert_eq!(complaint_levels(&bench), [level], "{later:?}");
    }
}

#[test]
fn witness_does_not_complain_before_its_worker_has_reported() {
    let mut bench = DaemonBench::with_lease("", "").late();
    bench.set_role(Role::Witness);
    bench.take();
    bench.wait(s(3));
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!(count(&bench), 0);
    bench.begins();
    (2..5).for_each(|number| bench.beat(b, number, State::Run, None));
    assert_eq!(bench.detail().nodes[0].state, Some(State::Run));
}

#[test]
fn no_complaint_while_the_primary_still_replies() {
    let mut bench = witness("");
    bench.on("b", |b| b.set_status(Role::Primary, State::Run));
    bench.wait(s(10));
    assert_eq!(count(&bench), 0, "the worker goes on asking");
    let last = bench.now;
    bench.on("b", |b| b.is_mute = true);
    bench.wait(s(3));
    assert_eq!(complaints(&bench, last), [ms(1_500), ms(2_500)]);
}

#[test]
fn stalled_daemon_restarts_the_silence_instead_of_complaining() {
    let mut bench = witness("");
    bench.now = bench.now + ms(2_100);
    let since = bench.now;
    bench.give(Input::Timer);
    assert!(bench.events().contains(&Event::WokeLate { by: ms(600) }));
    bench.wait(s(2));
    assert_eq!(complaints(&bench, since), [ms(1_500)]);
}

#[test]
fn queued_resource_suppresses_complaints_for_complaint_interval() {
    let mut bench = witness("complaint_interval 20");
    let wait = |bench: &mut DaemonBench, seconds, is_awaited: bool| {
        bench.on("b", |b| b.queued = Vec::from_iter(is_awaited.then_some("r")));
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
fn complaints_expire_after_the_interval() {
    let mut bench = DaemonBench::new("role_on_start watchdog complaint_interval 60");
    for (state, span) in [(State::Run, 48), (State::Stopped, 1), (State::Run, 1)] {
        bench.on("b", |b| b.set_status(Role::Primary, state));
        bench.wait(s(span));
    }
    let count = |after| bench.daemon.resources()[0].complaints(bench.now + after);
    assert_eq!([s(0), s(10), s(11), s(60)].map(count), [2, 2, 1, 0]);
}
