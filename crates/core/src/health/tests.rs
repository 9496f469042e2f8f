//! Tests of how outcomes become the state of a probe.

use super::*;
use crate::testing::{START, ms, s};
use ProbeState::{Failing, Passing, Pending};

fn tracker(target: ProbeTarget, starts_by: Option<Instant>) -> ProbeTracker {
    let probe = Probe { target, interval: s(1), timeout: s(1), fall: 2, rise: 2, is_paced: false };
    ProbeTracker::new(START, ProbeKind::Check, probe, starts_by)
}

fn tcp() -> ProbeTarget {
    ProbeTarget::Tcp { host: "127.0.0.1".to_string(), port: 80 }
}

/// The state after each outcome, one per second: `+` passes, `-` fails and `?` is skipped.
fn states(tracker: &mut ProbeTracker, outcomes: &str) -> Vec<ProbeState> {
    let record = |(second, sign)| {
        let outcome = match sign {
            '+' => ProbeOutcome::Passed,
            '-' => ProbeOutcome::Failed(format!("error {second}")),
            _ => ProbeOutcome::Skipped,
        };
        tracker.record(START + s(second), outcome);
        tracker.state()
    };
    (0..).zip(outcomes.chars()).map(record).collect()
}

#[test]
fn state_changes_only_after_fall_or_rise_consecutive_results() {
    let expected = [Passing, Passing, Passing, Passing, Failing, Failing, Failing, Failing, Passing];
    assert_eq!(states(&mut tracker(tcp(), None), "+-+--+-++"), expected);
}

#[test]
fn skipped_attempt_neither_fails_nor_resets_the_count() {
    assert_eq!(states(&mut tracker(tcp(), None), "+???-?-").split_last(), Some((&Failing, &[Passing; 6][..])));
}

#[test]
fn failures_of_a_starting_service_count_only_after_start_timeout() {
    let starting = || tracker(tcp(), Some(START + s(3)));
    assert_eq!(states(&mut starting(), "----"), [Pending, Pending, Pending, Failing]);
    let mut slow = starting();
    assert_eq!(slow.retry(), ms(200));
    assert_eq!(states(&mut slow, "--+"), [Pending, Pending, Passing]);
    assert_eq!((slow.report().error.as_ref(), slow.retry()), (None, s(1)));
}

#[test]
fn other_nodes_get_an_error_that_does_not_change_with_each_attempt() {
    let mut tracker = tracker(tcp(), None);
    states(&mut tracker, "+---");
    assert_eq!(tracker.report().error.as_deref(), Some("error 3"));
    assert_eq!(tracker.shared_report().error.as_deref(), Some("error 1"));
}

#[test]
fn lost_link_is_confirmed_quickly_unless_the_line_sets_a_pace() {
    let mut link = tracker(ProbeTarget::Link("eth1".to_string()), None);
    assert_eq!(link.retry(), ms(50));
    link.probe.is_paced = true;
    assert_eq!(link.retry(), s(1));
    link.probe.is_paced = false;
    states(&mut link, "--");
    assert_eq!(link.retry(), s(1), "a link that stays down is not polled at the short delay");
}

#[test]
fn probes_with_the_same_target_get_different_names() {
    let mut trackers = [tracker(tcp(), None), tracker(tcp(), None)];
    name_uniquely(&mut trackers);
    assert_eq!(trackers[1].report().name, format!("{} (2)", trackers[0].report().name));
}

#[test]
fn password_that_a_command_prints_is_masked() {
    let words = ["/bin/client", "db://me:hunter2@host", "--token", "hunter3"].map(String::from);
    let mut tracker = tracker(ProbeTarget::Command(words.into()), None);
    tracker.record(START, ProbeOutcome::Failed("db://me:hunter2@host refuses hunter3".into()));
    for report in [tracker.report().clone(), tracker.shared_report()] {
        assert_eq!(report.error.unwrap(), "db://me:********@host refuses ********");
    }
}
