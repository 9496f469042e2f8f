//! Tests of the secondary on a virtual clock, with a heartbeat of 1 s.

use super::*;
use crate::legacy::action::LegacyAction;
use crate::legacy::input::LegacyInput;
use crate::role::RoleSetup;
use crate::role::SessionId;
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input};
use crate::testing::{B, Bench, Script, ms, resource, role_setup, s};
use crate::time::Duration;
use crate::types::Role;
use alloc::boxed::Box;
use alloc::string::ToString;

fn secondary(script: &Script) -> Bench {
    Bench::of(role_setup(Role::Secondary, ""), Some(script.clone()))
}

/// Takes the heartbeat replies that were sent since the last check.
fn replies(bench: &mut Bench) -> Vec<(u64, State)> {
    let answer = |action| match action {
        Action::Legacy(LegacyAction::AnswerHeartbeat { seq, state, .. }) => Some((seq, state)),
        _ => None,
    };
    bench.take().into_iter().filter_map(answer).collect()
}

fn without_monitor(bench: &Bench) -> Vec<(Duration, Action)> {
    bench.actions.iter().filter(|(_, action)| !matches!(action, Action::Watch { .. })).cloned().collect()
}

#[test]
fn resource_running_when_the_role_begins_is_stopped_at_once() {
    let mut bench = secondary(&Script { runs: true, ..Script::GOOD });
    assert_eq!(bench.hooks(), [(s(0), Hook::Status), (s(0), Hook::Stop), (s(0), Hook::Status)]);
    assert_eq!(bench.state(), State::Stopped);
}

#[test]
fn resource_left_by_a_killed_primary_causes_a_warning() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.order(RoleCall::MustStop);
    bench.ends(Hook::Status, 0);
    assert!(bench.events().contains(&Event::RunsWithoutLease));
}

#[test]
fn resource_started_later_is_stopped_at_the_next_heartbeat() {
    let mut bench = secondary(&Script::GOOD);
    bench.wait(ms(2_500));
    bench.script.as_mut().unwrap().runs = true;
    bench.take();
    bench.wait(ms(500));
    assert_eq!(bench.hooks(), [(s(3), Hook::Status), (s(3), Hook::Stop), (s(3), Hook::Status)]);
}

#[test]
fn stopped_resource_is_checked_every_heartbeat_without_logging() {
    let mut bench = secondary(&Script::GOOD);
    bench.take();
    bench.wait(s(10));
    assert_eq!(without_monitor(&bench).len(), 10);
    assert_eq!(bench.calls(Hook::Status), 10);
}

#[test]
fn role_hook_runs_before_the_first_status() {
    let assignment = RoleSetup { changed_from: Some(Role::Primary), ..role_setup(Role::Secondary, "") };
    let mut bench = Bench::of(assignment, None);
    bench.primary_connects(1);
    bench.ends(Hook::Role { old: Role::Primary, new: Role::Secondary }, 0);
    assert_eq!(bench.runs(), Some(Hook::Status));
    bench.heartbeat(1, 1);
    assert_eq!(replies(&mut bench), [(1, State::Stopping)], "until it has looked");
}

#[test]
fn failed_stop_is_logged_once_and_retried_at_every_heartbeat() {
    let mut bench = secondary(&Script { runs: true, stop_works: false, ..Script::GOOD });
    assert_eq!(bench.state(), State::Failed);
    assert_eq!(bench.events().iter().filter(|event| **event == Event::MayStillRun).count(), 1);
    bench.wait(s(5));
    let hooks: Vec<_> =
        (1..=5).flat_map(|at| [Hook::Status, Hook::Stop, Hook::Status].map(|hook| (s(at), hook))).collect();
    let actions = bench.actions.clone();
    assert_eq!(bench.hooks(), hooks, "no busy loop");
    assert!(!actions.contains(&(s(1), Action::Event(Event::MayStillRun))));
    assert_eq!(bench.state(), State::Failed);
    bench.script.as_mut().unwrap().stop_works = true;
    bench.wait(s(1));
    assert_eq!(bench.state(), State::Stopped);
}

#[test]
fn stop_that_wrongly_reports_success_leaves_the_state_failed() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.ends(Hook::Status, 0);
    bench.ends(Hook::Stop, 0);
    bench.ends(Hook::Status, 0);
    assert_eq!((bench.runs(), bench.state()), (None, State::Failed));
}

#[test]
fn timed_out_stop_is_retried_at_the_next_heartbeat() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.ends(Hook::Status, 0);
    bench.wait(s(10));
    assert_eq!(bench.state(), State::Stopping);
    bench.is_signalled(15);
    bench.ends(Hook::Status, 0);
    assert_eq!((bench.runs(), bench.state()), (None, State::Failed));
    bench.wait(s(1));
    bench.ends(Hook::Status, 0);
    assert_eq!(bench.runs(), Some(Hook::Stop));
}

#[test]
fn script_that_never_reports_stopped_causes_no_flapping_or_alarm() {
    let mut bench = secondary(&Script { stopped: 3, ..Script::GOOD });
    assert_eq!(bench.state(), State::Unknown);
    bench.take();
    bench.wait(s(10));
    let mut actions = without_monitor(&bench);
    actions.retain(|(_, action)| !matches!(action, Action::Event(Event::HookEnded { hook: Hook::Stop, .. })));
    assert_eq!(actions.len(), 30, "only status, stop, status at each heartbeat: {actions:?}");
    assert_eq!(bench.calls(Hook::Stop), 10);
    assert_eq!(bench.state(), State::Unknown);
}

#[test]
fn hung_status_is_not_run_twice_and_counts_as_unknown() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.wait(s(5));
    assert_eq!(bench.calls(Hook::Status), 1);
    bench.is_signalled(15);
    assert_eq!((bench.runs(), bench.state()), (Some(Hook::Stop), State::Stopping));
}

#[test]
fn secondary_replies_stopping_until_its_first_status() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.primary_connects(1);
    bench.heartbeat(1, 1);
    assert_eq!(replies(&mut bench), [(1, State::Stopping)]);
    assert_eq!(bench.state(), State::Unknown, "status says what is known");
    bench.ends(Hook::Status, 1);
    bench.heartbeat(1, 2);
    assert_eq!(replies(&mut bench), [(2, State::Stopped)]);
}

#[test]
fn inconclusive_status_is_reported_to_the_primary_as_unknown() {
    let mut bench = secondary(&Script { stopped: 3, ..Script::GOOD });
    bench.primary_connects(1);
    bench.heartbeat(1, 1);
    assert_eq!(replies(&mut bench), [(1, State::Unknown)]);
}

#[test]
fn script_is_notified_when_a_primary_connects_and_disconnects() {
    let mut bench = secondary(&Script::GOOD);
    bench.take();
    bench.primary_connects(1);
    assert_eq!(bench.machine().remotes(bench.now)[0], RemoteReport::Connected(true));
    assert_eq!(bench.calls(Hook::Connect), 1);
    bench.give(Input::Legacy(LegacyInput::PrimaryLost { link: SessionId(1), why: "closed".to_string() }));
    assert_eq!(bench.machine().remotes(bench.now)[0], RemoteReport::Connected(false));
    assert!(bench.actions.iter().any(|(_, action)| *action == Action::Disconnect(SessionId(1))));
    assert_eq!(bench.calls(Hook::Disconnect), 1);
}

#[test]
fn two_heartbeats_of_silence_close_the_connection() {
    let mut bench = secondary(&Script::GOOD);
    bench.primary_connects(1);
    bench.wait(ms(1_500));
    bench.heartbeat(1, 1);
    bench.take();
    bench.wait(s(2) - ms(1));
    assert!(!bench.actions.iter().any(|(_, action)| *action == Action::Disconnect(SessionId(1))));
    bench.wait(ms(1));
    assert!(bench.actions.contains(&(ms(3_500), Action::Disconnect(SessionId(1)))));
    assert!(bench.actions.contains(&(ms(3_500), Action::Disconnect(SessionId(1)))));
    bench.take();
    bench.heartbeat(1, 2);
    assert_eq!(bench.take(), [], "a heartbeat that comes too late is not answered");
}

#[test]
fn newer_connection_replaces_the_older_one() {
    let mut bench = secondary(&Script::GOOD);
    bench.primary_connects(1);
    bench.take();
    bench.primary_connects(2);
    let actions = bench.take();
    assert!(actions.contains(&Action::Disconnect(SessionId(1))) && actions.contains(&Action::Disconnect(SessionId(1))));
    bench.heartbeat(1, 1);
    bench.give(Input::Legacy(LegacyInput::PrimaryLost { link: SessionId(1), why: "closed".to_string() }));
    assert_eq!(bench.take(), []);
    bench.heartbeat(2, 1);
    assert_eq!(replies(&mut bench), [(1, State::Stopped)]);
    assert_eq!(bench.machine().remotes(bench.now)[0], RemoteReport::Connected(true));
}

#[test]
fn complaint_is_passed_to_the_script() {
    let mut bench = secondary(&Script::GOOD);
    bench.order(RoleCall::Complaint);
    assert_eq!(bench.calls(Hook::Complain), 1);
}

#[test]
fn heartbeats_are_answered_while_hooks_are_running() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.primary_connects(1);
    for seq in 1..1000 {
        bench.heartbeat(1, seq);
    }
    assert_eq!(replies(&mut bench).len(), 999);
}

#[test]
fn only_the_connected_remote_is_reported_as_connected() {
    let mut bench = secondary(&Script::GOOD);
    bench.give(Input::Legacy(LegacyInput::PrimaryConnected { link: SessionId(1), from: B.to_string() }));
    let report = bench.machine();
    assert_eq!(report.remotes(bench.now), [RemoteReport::Connected(true), RemoteReport::Connected(false)]);
}

#[test]
fn shorter_heartbeat_interval_applies_at_once() {
    let mut bench = Bench::with_script(Role::Secondary, "heartbeat_interval 1h complaint_interval 10h");
    bench.take();
    bench.order(RoleCall::Reconfigure(Box::new(resource(""))));
    bench.wait(s(2));
    assert_eq!(bench.hooks(), [(s(1), Hook::Status), (s(2), Hook::Status)]);
}
