//! Tests of the two ways to stop a resource: `stop`, which may take longer than a lease, and `kill`, which is used when
//! the lease has expired.

use alloc::string::ToString;

use super::*;
use crate::testing::lease::{Cluster, lease_config};
use crate::testing::orders::Order;
use crate::testing::worker::Action;
use crate::testing::{Script, ms, s};

/// A cluster in which the resource runs on this node. From here on, hooks finish only when the test says so.
fn runs(settings: &str) -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", settings);
    cluster.wait(s(2));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.bench.script = None;
    cluster.take();
    cluster
}

const KNOWS: &str = "stop_timeout 60 kill_timeout 300ms";

fn is_cut_off(cluster: &mut Cluster) {
    ["b", "c"].into_iter().for_each(|node| cluster.peer(node).is_mute = true);
}

/// The `stop` and `kill` hooks that were run, with their times.
fn calls(cluster: &Cluster) -> Vec<(Duration, Hook)> {
    let call = |(at, action): &(Duration, Action)| match action {
        Action::RunHook(call) if call.hook.ends() => Some((*at, call.hook)),
        _ => None,
    };
    cluster.log.iter().filter_map(call).collect()
}

#[test]
fn a_lost_lease_ends_with_a_kill_where_that_is_known_and_with_a_stop_elsewhere() {
    for (settings, expected) in [(KNOWS, Hook::Kill), ("", Hook::Stop)] {
        let mut cluster = runs(settings);
        is_cut_off(&mut cluster);
        while calls(&cluster).is_empty() {
            cluster.wait(ms(100));
        }
        let found: Vec<Hook> = calls(&cluster).into_iter().map(|(_, hook)| hook).collect();
        assert_eq!(found, [expected]);
        cluster.bench.ends(expected, 0);
        cluster.settle();
        assert_eq!(cluster.bench.state(), State::Stopped);
    }
}

#[test]
fn what_a_primary_finds_running_is_stopped_in_peace_unless_a_lease_of_before_may_be_over() {
    for (must_stop, expected) in [(false, Hook::Stop), (true, Hook::Kill)] {
        let resource = lease_config(&["b", "c"], "", KNOWS).resources.remove(0);
        let part = crate::tenure::LeasePart { must_stop, ..Cluster::part(None) };
        let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script { runs: true, ..Script::GOOD });
        cluster.wait(s(2));
        assert_eq!(calls(&cluster).first().map(|(_, hook)| *hook), Some(expected));
    }
}

#[test]
fn a_stop_on_purpose_takes_its_time_while_the_lease_is_renewed() {
    let mut cluster = runs(KNOWS);
    cluster.order(Order::End { reason: "a test".to_string(), successor: None });
    cluster.wait(s(50));
    assert_eq!(calls(&cluster).len(), 1, "nothing hurries it");
    assert_eq!(cluster.bench.runs(), Some(Hook::Stop));
    cluster.bench.ends(Hook::Stop, 0);
    cluster.settle();
    assert_eq!(cluster.bench.state(), State::Stopped);
}

#[test]
fn a_stop_that_is_under_way_when_the_lease_ends_makes_way_for_a_kill_at_once() {
    let mut cluster = runs(KNOWS);
    cluster.order(Order::End { reason: "a test".to_string(), successor: None });
    let stop = cluster.bench.running.last().unwrap().id;
    cluster.wait(s(10));
    let since = cluster.bench.since_start();
    is_cut_off(&mut cluster);
    cluster.wait(s(4));
    let (at, hook) = *calls(&cluster).last().unwrap();
    assert_eq!(hook, Hook::Kill);
    assert!(at <= since + s(3), "at {at:?}, when the last renewal was before {since:?}");
    assert!(cluster.log.iter().any(|(_, action)| *action == Action::KillHook(stop)));
    // Another node may start the resource now, so a stop that has not finished counts as failed.
    cluster.wait(ms(400));
    assert_eq!(cluster.bench.state(), State::Failed);
}

#[test]
fn a_stop_that_fails_is_followed_by_a_kill() {
    let mut cluster = runs(KNOWS);
    cluster.order(Order::End { reason: "a test".to_string(), successor: None });
    cluster.bench.ends(Hook::Stop, 1);
    cluster.bench.ends(Hook::Status, 0);
    cluster.wait(s(3));
    assert_eq!(cluster.bench.runs(), Some(Hook::Kill));
}

#[test]
fn votes_are_asked_for_no_longer_than_a_kill_takes() {
    let cluster = runs(KNOWS);
    let held = cluster.bench.worker.tenure.as_ref().unwrap().members.as_ref().unwrap().terms();
    assert_eq!(held.hold(), s(3) + ms(300));
}

#[test]
fn a_stop_that_has_failed_is_not_tried_later_than_the_lease_ends() {
    let short = "heartbeat_interval 100ms timeout 200ms lease 300ms kill_timeout 50ms stop_timeout 60";
    let mut cluster = runs(short);
    cluster.order(Order::End { reason: "a test".to_string(), successor: None });
    is_cut_off(&mut cluster);
    let since = cluster.bench.since_start();
    cluster.bench.ends(Hook::Stop, 1);
    cluster.bench.ends(Hook::Status, 0);
    cluster.settle();
    cluster.wait(ms(400));
    let (at, hook) = *calls(&cluster).last().unwrap();
    assert_eq!(hook, Hook::Kill);
    assert!(at <= since + ms(300), "at {at:?}, when the last renewal was before {since:?}");
}

#[test]
fn a_status_that_hangs_after_a_failed_stop_does_not_outlast_the_lease() {
    for (settings, expected) in [(KNOWS, Hook::Kill), ("", Hook::Stop)] {
        let mut cluster = runs(settings);
        cluster.order(Order::End { reason: "a test".to_string(), successor: None });
        cluster.bench.ends(Hook::Stop, 1);
        let since = cluster.bench.since_start();
        is_cut_off(&mut cluster);
        assert_eq!(cluster.bench.runs(), Some(Hook::Status));
        cluster.wait(s(3));
        let (at, hook) = *calls(&cluster).last().unwrap();
        assert!(hook == expected && at > since && at <= since + s(3), "{hook:?} at {at:?}");
        cluster.bench.ends(expected, 0);
        cluster.settle();
        assert_eq!(cluster.bench.state(), State::Stopped);
    }
}

#[test]
fn what_runs_under_a_lease_that_nobody_renews_is_not_stopped_in_peace() {
    for (settings, must_stop, expected) in
        [(KNOWS, true, Hook::Kill), (KNOWS, false, Hook::Stop), ("", true, Hook::Stop)]
    {
        let resource = lease_config(&["b", "c"], "", settings).resources.remove(0);
        let part = LeasePart { must_stop, ..Cluster::part(None) };
        let script = Script { runs: true, ..Script::GOOD };
        let mut cluster = Cluster::with_part(Role::Secondary, resource, &["b", "c"], part, script);
        cluster.wait(s(1));
        assert_eq!(calls(&cluster).iter().map(|(_, hook)| *hook).collect::<Vec<_>>(), [expected]);
        assert_eq!(cluster.bench.state(), State::Stopped);
    }
}

const KNOWS_NO_MORE: &str = "lease 8 stop_timeout 5";

/// Asserts that these hooks follow the expiry of the lease, finishes them with these exit codes, and checks that the
/// last one stops the resource.
fn is_ended_by(cluster: &mut Cluster, expected: &[(Hook, i32)]) {
    while calls(cluster).is_empty() {
        cluster.wait(ms(100));
    }
    for (hook, code) in expected {
        assert_ne!(cluster.bench.state(), State::Stopped);
        cluster.bench.ends(*hook, *code);
        cluster.settle();
    }
    assert_eq!(cluster.bench.state(), State::Stopped);
}

#[test]
fn a_kill_timeout_that_a_reload_takes_away_counts_until_the_votes_are_given_for_the_longer_stop() {
    let is_known = [(Hook::Kill, 0), (Hook::Status, 1)];
    let is_ignored = [(Hook::Kill, 0), (Hook::Status, 0), (Hook::Stop, 0)];
    let is_refused = [(Hook::Kill, 64), (Hook::Stop, 0)];
    let cases = [(false, &is_known[..]), (false, &is_ignored), (false, &is_refused), (true, &[(Hook::Stop, 0)])];
    for (is_renewed, expected) in cases {
        let mut cluster = runs(KNOWS);
        let next = lease_config(&["b", "c"], "", KNOWS_NO_MORE).resources.remove(0);
        if !is_renewed {
            is_cut_off(&mut cluster);
        }
        cluster.order(Order::Reconfigure(next.into()));
        cluster.wait(s(1));
        is_cut_off(&mut cluster);
        is_ended_by(&mut cluster, expected);
    }
}

#[test]
fn the_next_worker_ends_the_resource_as_the_voters_were_promised_whatever_its_file_says() {
    let before = runs(KNOWS);
    let promised = before.lease().permit().map(|permit| permit.budget);
    let resource = lease_config(&["b", "c"], "", KNOWS_NO_MORE).resources.remove(0);
    let part = LeasePart { keep_until: Some(crate::testing::START + s(2)), promised, ..Cluster::part(None) };
    let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script { runs: true, ..Script::GOOD });
    cluster.wait(ms(1900));
    cluster.bench.script = None;
    is_ended_by(&mut cluster, &[(Hook::Kill, 0), (Hook::Status, 1)]);
}

#[test]
fn the_end_takes_no_longer_than_was_promised_before_the_times_were_changed() {
    let resource = lease_config(&["b", "c"], "", "stop_timeout 3").resources.remove(0);
    let part = LeasePart {
        keep_until: Some(crate::testing::START + s(3)),
        promised: Some(crate::lease::Budget { span: s(1), kills: false }),
        ..Cluster::part(None)
    };
    let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script { runs: true, ..Script::GOOD });
    cluster.wait(ms(500));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.bench.script = None;
    cluster.wait(ms(3_499));
    assert_eq!(
        (
            cluster.hooks().iter().filter(|(_, hook)| *hook == Hook::Stop).count(),
            cluster.count(|action| matches!(action, Action::TerminateHook(_)))
        ),
        (1, 0)
    );
    assert!(!cluster.told().contains(&Event::MayStillRun));
    cluster.wait(ms(2));
    assert_eq!(cluster.count(|action| matches!(action, Action::TerminateHook(_))), 1);
    assert!(cluster.told().contains(&Event::MayStillRun), "another node may start it now");
}
