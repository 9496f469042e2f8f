//! The primary `a`, among `b` and `c`, whose main daemon is gone.

use alloc::string::ToString;
use alloc::vec::Vec;

use crate::event::Event;
use crate::hooks::Hook;
use crate::pause::{Pause, Paused};
use crate::succession::{Succession, Waiting};
use crate::testing::lease::{Cluster, lease_config};
use crate::testing::{START, Script, ms, s};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::worker::to_daemon::ToDaemon;
use crate::worker::{Action, Farewell, Input, LeasePart};

/// Its lease lasts for 3 s, and the daemon is gone.
fn alone() -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(ms(1200));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.take();
    cluster.give(Input::DaemonGone);
    cluster
}

fn calls(cluster: &Cluster, hook: Hook) -> usize {
    cluster.hooks().iter().filter(|(_, called)| *called == hook).count()
}

fn releases(cluster: &Cluster) -> usize {
    cluster.count(|action| matches!(action, Action::Tell(ToDaemon::Release(_))))
}

fn waits(cluster: &Cluster) -> Vec<Waiting> {
    let waits = cluster.log.iter().filter_map(|(_, action)| match action {
        Action::Await(waiting) => waiting.clone(),
        _ => None,
    });
    waits.collect()
}

#[test]
fn what_runs_goes_on_without_the_daemon_and_its_lease_is_renewed() {
    let mut cluster = alone();
    assert_eq!(waits(&cluster)[0].program, "/r");
    cluster.wait(ms(2990));
    assert!(waits(&cluster).last().unwrap().until > cluster.bench.now + s(2));
    assert_eq!((calls(&cluster, Hook::Stop), cluster.bench.farewell.clone()), (0, None));
    assert!(calls(&cluster, Hook::Status) > 1, "it is looked after");
}

#[test]
fn it_is_stopped_when_no_daemon_has_come_within_the_length_of_its_lease() {
    let mut cluster = alone();
    cluster.wait(ms(2999));
    assert_eq!(calls(&cluster, Hook::Stop), 0);
    cluster.wait(ms(1));
    assert_eq!((calls(&cluster, Hook::Stop), releases(&cluster)), (1, 1));
    assert_eq!(cluster.bench.farewell, Some(Farewell::AsOrdered));
    let last = cluster.log.iter().rfind(|(_, action)| matches!(action, Action::Await(_)));
    assert_eq!(last.map(|(_, action)| action.clone()), Some(Action::Await(None)), "it is not found any more");
}

#[test]
fn short_heartbeats_leave_a_daemon_its_time_to_start() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "heartbeat_interval 0.1");
    cluster.wait(s(1));
    cluster.give(Input::DaemonGone);
    cluster.wait(ms(1999));
    assert_eq!(calls(&cluster, Hook::Stop), 0);
    cluster.wait(ms(1));
    assert_eq!(calls(&cluster, Hook::Stop), 1);
}

#[test]
fn it_ends_with_its_lease_whoever_may_come() {
    let mut cluster = alone();
    for node in ["b", "c"] {
        cluster.peer(node).is_mute = true;
    }
    cluster.give(Input::Successor(Succession::GoesOn));
    let mut cluster = alone();
    cluster.bench.script = None;
    cluster.wait(s(1));
    for node in ["b", "c"] {
        cluster.peer(node).is_mute = true;
    }
    cluster.wait(s(4));
    assert_eq!(calls(&cluster, Hook::Stop), 1);
}

#[test]
fn a_worker_that_is_to_end_before_it_begins_keeps_the_last_word_of_its_daemon() {
    use crate::worker::{Assignment, Order};

    let primary = crate::testing::assignment(Role::Primary, "");
    let mut next = Assignment { lease: Some(LeasePart::default()), ..primary };
    assert!(next.hear(Order::LastWord { highest: 9 }));
    assert!(!next.hear(Order::Leave { reason: "stop".to_string(), goes_on: false }));
    assert_eq!(next.lease.map(|part| (part.has_last_word, part.highest, part.is_to_end)), Some((true, 9, true)));
}

#[test]
fn a_start_that_is_under_way_is_let_end_before_the_next_worker_goes_on() {
    let mut cluster = alone();
    cluster.bench.script = None;
    cluster.wait(s(1));
    cluster.bench.ends(Hook::Status, 1);
    cluster.settle();
    assert_eq!(cluster.bench.runs(), Some(Hook::Start));
    for _ in 0..40 {
        cluster.give(Input::Successor(Succession::GoesOn));
        cluster.wait(ms(100));
    }
    assert_eq!(cluster.bench.farewell, None);
    cluster.bench.ends(Hook::Start, 0);
    cluster.give(Input::Successor(Succession::GoesOn));
    assert!(cluster.bench.farewell.is_some());
    assert_eq!(calls(&cluster, Hook::Stop), 0);
}

#[test]
fn one_that_has_just_taken_the_place_of_another_waits_by_the_lease_of_that_one() {
    let mut cluster = Cluster::left_running(s(3), &[]);
    cluster.give(Input::DaemonGone);
    assert_eq!(waits(&cluster).last().map(|waiting| waiting.until), Some(START + s(3)));
    for node in ["b", "c"] {
        cluster.peer(node).is_up = true;
    }
    cluster.wait(ms(1500));
    assert_eq!((calls(&cluster, Hook::Stop), cluster.bench.farewell.clone()), (0, None));
    assert!(waits(&cluster).last().unwrap().until > START + s(3), "by its own lease now");
}

#[test]
fn it_makes_way_for_the_next_worker_and_keeps_its_votes() {
    let mut cluster = alone();
    cluster.give(Input::Successor(Succession::GoesOn));
    assert_eq!((calls(&cluster, Hook::Stop), releases(&cluster)), (0, 0));
    assert_eq!(cluster.bench.farewell, Some(Farewell::AsOrdered));
    let mut cluster = alone();
    cluster.give(Input::Successor(Succession::IsStopped));
    cluster.wait(s(1));
    assert_eq!((calls(&cluster, Hook::Stop), releases(&cluster)), (1, 1));
}

#[test]
fn one_that_cannot_be_found_stops_at_once_and_so_does_one_without_the_lease() {
    let mut cluster = alone();
    cluster.give(Input::CannotWait);
    assert_eq!((calls(&cluster, Hook::Stop), releases(&cluster)), (1, 1));
    for (role, up) in [(Role::Primary, [].as_slice()), (Role::Secondary, &["b", "c"])] {
        let mut cluster = Cluster::new(role, up, "", "");
        cluster.wait(s(2));
        cluster.give(Input::DaemonGone);
        cluster.wait(s(1));
        assert!(waits(&cluster).is_empty() && cluster.bench.farewell.is_some(), "{role}");
    }
}

#[test]
fn a_pause_that_it_hears_of_alone_counts() {
    let mut cluster = alone();
    let paused = Some(Paused { by: "root".to_string(), since_unix_s: 0, left: None });
    cluster.peer("b").pause = Some(Pause { version: 1, node: "b".to_string(), paused });
    cluster.wait(s(1));
    cluster.bench.script = None;
    cluster.wait(s(1));
    cluster.bench.ends(Hook::Status, 1);
    cluster.settle();
    assert_eq!(calls(&cluster, Hook::Start), 0);
}

#[test]
fn what_is_paused_without_the_daemon_knowing_waits_for_the_next_one_as_long_as_the_pause_lasts() {
    let mut cluster = alone();
    let paused = Some(Paused { by: "root".to_string(), since_unix_s: 0, left: None });
    let pause = Pause { version: 1, node: "b".to_string(), paused };
    cluster.peer("b").pause = Some(pause.clone());
    cluster.wait(s(60));
    assert_eq!((calls(&cluster, Hook::Stop), cluster.bench.farewell.clone()), (0, None));
    cluster.peer("b").pause = Some(pause.next("b", None));
    cluster.wait(s(5));
    assert_eq!((calls(&cluster, Hook::Stop), releases(&cluster)), (1, 1));
}

#[test]
fn the_end_takes_no_longer_than_was_promised_before_the_times_were_changed() {
    let resource = lease_config(&["b", "c"], "", "stop_timeout 3").resources.remove(0);
    let part = LeasePart {
        keep_until: Some(START + s(3)),
        promised: Some(crate::lease::Budget { span: s(1), kills: false }),
        has_met: true,
        ..Cluster::part(None)
    };
    let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script { runs: true, ..Script::GOOD });
    cluster.wait(ms(500));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.bench.script = None;
    cluster.wait(ms(3_499));
    assert_eq!(
        (calls(&cluster, Hook::Stop), cluster.count(|action| matches!(action, Action::TerminateHook(_)))),
        (1, 0)
    );
    assert!(!cluster.told().contains(&Event::MayStillRun));
    cluster.wait(ms(2));
    assert_eq!(cluster.count(|action| matches!(action, Action::TerminateHook(_))), 1);
    assert!(cluster.told().contains(&Event::MayStillRun), "another node may start it now");
}

#[test]
fn the_next_worker_goes_on_with_the_same_script_alone() {
    let until = Instant::from_nanos(0) + Duration::from_secs(7);
    let waiting = |program: &str| Waiting {
        until,
        is_forced: false,
        budget: crate::lease::Budget { span: ms(500), kills: false },
        program: program.to_string(),
        counts: Default::default(),
    };
    let assignment = |role, must_stop| {
        let mut assignment = crate::testing::assignment(role, "exec /r");
        assignment.lease = Some(LeasePart { must_stop, ..Cluster::part(None) });
        assignment
    };
    let mut next = assignment(Role::Primary, false);
    assert_eq!(next.succeed(&waiting("/r")), Succession::GoesOn);
    assert_eq!(next.lease.unwrap().keep_until, Some(until));
    let mut next = assignment(Role::Primary, false);
    assert_eq!(next.succeed(&Waiting { is_forced: true, ..waiting("/r") }), Succession::GoesOn);
    assert_eq!(next.lease.unwrap().keep_until, None, "no votes carry it");
    assert_eq!(assignment(Role::Primary, false).succeed(&waiting("/old")), Succession::IsStopped);
    assert_eq!(assignment(Role::Secondary, false).succeed(&waiting("/r")), Succession::IsStopped);
    assert_eq!(assignment(Role::Primary, true).succeed(&waiting("/r")), Succession::IsStopped);
}
