//! Tests of the primary in legacy mode, on a virtual clock: heartbeat 1 s, `complaint_count` 3, `timeout` 2 s.

use super::*;
use crate::hooks::Exit;
use crate::legacy::action::LegacyAction;
use crate::role::{ExitReason, RoleSetup};
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input};
use crate::testing::{B, Bench, C, Script, WITNESS, address, ms, resource, role_setup, s};
use crate::types::Role;
use crate::wire::v0_session::HandshakeRefusal;
use alloc::boxed::Box;

const TWO_NODES: &str = "remote tcp4://10.0.0.2";
const ALONE: &str = "remote none friendless";

fn two_nodes() -> Bench {
    Bench::with_script(Role::Primary, TWO_NODES)
}

/// A primary that runs the resource, with its only secondary connected.
fn running() -> (Bench, SessionId) {
    let mut bench = two_nodes();
    let link = bench.connect(B, State::Stopped);
    assert_eq!(bench.state(), State::Run);
    bench.take();
    (bench, link)
}

fn replacing(remote: &str) -> Bench {
    let (changed_from, replaces) = (Some(Role::Secondary), Some(address(remote)));
    let assignment = RoleSetup { changed_from, replaces, ..role_setup(Role::Primary, "") };
    Bench::of(assignment, Some(Script::GOOD))
}

#[test]
fn primary_starts_as_soon_as_its_only_remote_reports_stopped() {
    let mut bench = two_nodes();
    assert_eq!(bench.state(), State::Stopped);
    bench.connect(B, State::Stopped);
    assert_eq!(bench.hooks().iter().filter(|(at, hook)| (*at, *hook) == (s(0), Hook::Start)).count(), 1);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn primary_starts_if_its_only_remote_is_in_another_role() {
    let mut bench = two_nodes();
    bench.refuse(B, "Remote node acts as init for the resource and not as secondary.", None);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn primary_starts_as_soon_as_its_only_remote_is_found_unreachable() {
    let mut bench = two_nodes();
    bench.fail(B);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn primary_without_remotes_starts_at_once_and_ignores_silence() {
    let mut bench = Bench::with_script(Role::Primary, ALONE);
    assert_eq!(bench.state(), State::Run);
    bench.wait(s(3600));
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn start_waits_for_the_first_reply_of_every_remote() {
    let mut bench = Bench::with_script(Role::Primary, "");
    let c = bench.link(C);
    let b = bench.connect(B, State::Stopped);
    let waits = |event: &Event| matches!(event, Event::StartWaits { why } if why.contains(C));
    assert!(!bench.events().iter().any(waits), "that may be over at once");
    bench.wait_connected(s(1), &[(b, State::Stopped)]);
    assert!(bench.events().iter().any(waits));
    assert_eq!(bench.state(), State::Stopped);
    bench.session_event(c, SessionEvent::Up);
    assert_eq!(bench.state(), State::Stopped);
    bench.answer(c, 1, State::Stopped);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn start_waits_at_most_twice_the_timeout_for_a_connection_attempt() {
    let mut bench = Bench::with_script(Role::Primary, "");
    let link = bench.connect(B, State::Stopped);
    bench.wait_connected(s(4) - ms(1), &[(link, State::Stopped)]);
    assert_eq!(bench.state(), State::Stopped);
    bench.wait_connected(ms(1), &[(link, State::Stopped)]);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn start_does_not_wait_for_the_replaced_remote() {
    let mut bench = replacing(C);
    assert_eq!(bench.state(), State::Stopped);
    bench.connect(B, State::Stopped);
    assert_eq!((bench.state(), bench.since_start()), (State::Run, s(0)));
}

#[test]
fn secondary_with_unknown_state_gets_one_more_heartbeat() {
    let mut bench = two_nodes();
    let link = bench.connect(B, State::Unknown);
    assert_eq!(bench.state(), State::Stopped);
    bench.wait(s(1));
    bench.answer(link, 2, State::Unknown);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn start_waits_while_a_remote_is_running_starting_or_stopping() {
    for state in [State::Run, State::Starting, State::Stopping] {
        let mut bench = two_nodes();
        let link = bench.connect(B, state);
        bench.wait_connected(s(60), &[(link, state)]);
        assert_eq!((bench.calls(Hook::Start), bench.state()), (0, State::Stopped), "{state}");
        bench.wait_connected(s(1), &[(link, State::Stopped)]);
        assert_eq!(bench.state(), State::Run, "{state}");
    }
}

#[test]
fn busy_remote_is_awaited_for_as_long_as_a_stop_may_take() {
    let busy = HandshakeRefusal::Busy.to_string();
    let mut bench = two_nodes();
    bench.refuse(B, &busy, None);
    for _ in 0..15 {
        assert_eq!(bench.state(), State::Stopped);
        // A poll arrives, so the primary is not isolated.
        bench.order(RoleCall::Polled);
        bench.wait(s(1));
        bench.refuse(B, &busy, None);
    }
    // The wait is 10 s for `stop_timeout`, 4 s for TERM and KILL, and 2 s for `timeout`.
    bench.wait(s(1));
    assert_eq!((bench.state(), bench.since_start()), (State::Run, s(16)));
}

#[test]
fn busy_remote_is_no_longer_awaited_once_it_has_stopped() {
    let mut bench = two_nodes();
    bench.refuse(B, &HandshakeRefusal::Busy.to_string(), None);
    bench.wait(s(1));
    assert_eq!(bench.state(), State::Stopped);
    bench.connect(B, State::Stopped);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn slow_start_counts_as_one_attempt() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.ends(Hook::Status, 1);
    bench.wait(s(59));
    assert_eq!(bench.hooks(), [(s(0), Hook::Status), (s(0), Hook::Start)]);
    let report = bench.machine();
    assert_eq!((report.state(), report.attempts()), (State::Starting, 1));
    bench.ends(Hook::Start, 0);
    bench.ends(Hook::Status, 0);
    let report = bench.machine();
    assert_eq!((report.state(), report.attempts()), (State::Run, 0));
}

#[test]
fn status_right_after_a_start_counts_no_attempt() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.ends(Hook::Status, 1);
    bench.ends(Hook::Start, 0);
    bench.ends(Hook::Status, 1);
    assert_eq!(bench.runs(), None);
    assert_eq!(bench.state(), State::Starting);
    bench.wait(s(1));
    bench.ends(Hook::Status, 1);
    assert_eq!(bench.runs(), Some(Hook::Start));
    assert_eq!(bench.machine().attempts(), 2);
}

#[test]
fn inconclusive_status_counts_as_not_running() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.ends(Hook::Status, 3);
    assert_eq!(bench.runs(), Some(Hook::Start));
}

#[test]
fn status_decides_after_a_start_times_out() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.ends(Hook::Status, 1);
    bench.wait(s(60));
    assert!(bench.take().iter().any(|action| matches!(action, Action::TerminateHook(_))));
    bench.is_signalled(15);
    bench.ends(Hook::Status, 0);
    assert_eq!((bench.state(), bench.machine().attempts()), (State::Run, 0));
}

#[test]
fn primary_stops_the_resource_before_giving_up_after_failed_starts() {
    let mut bench = Bench::new(Role::Primary, "attempts 2 remote none friendless");
    for attempt in 1..=2 {
        bench.ends(Hook::Status, 1);
        assert_eq!(bench.machine().attempts(), attempt);
        bench.ends(Hook::Start, 1);
        bench.ends(Hook::Status, 1);
        bench.wait(s(1));
    }
    bench.ends(Hook::Status, 1);
    assert_eq!((bench.runs(), bench.state()), (Some(Hook::Stop), State::Stopping));
    assert_eq!(bench.exit_reason, None);
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::StartsFailed(2))));
}

#[test]
fn running_resource_resets_the_attempt_count() {
    let mut bench = Bench::with_script(Role::Primary, "attempts 2 remote none friendless");
    for _ in 0..10 {
        bench.script.as_mut().unwrap().runs = false;
        bench.wait(s(2));
        assert_eq!((bench.state(), bench.machine().attempts()), (State::Run, 0));
    }
    assert_eq!(bench.calls(Hook::Start), 11);
}

#[test]
fn dead_resource_is_restarted_at_the_next_heartbeat() {
    let (mut bench, link) = running();
    bench.wait_connected(ms(500), &[(link, State::Stopped)]);
    bench.script.as_mut().unwrap().runs = false;
    bench.take();
    bench.wait_connected(ms(500), &[(link, State::Stopped)]);
    assert_eq!(bench.hooks(), [(s(1), Hook::Status), (s(1), Hook::Start), (s(1), Hook::Status)]);
}

#[test]
fn slow_status_is_not_run_twice() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.wait(s(4));
    assert_eq!(bench.hooks(), [(s(0), Hook::Status)]);
}

#[test]
fn primary_stops_while_a_remote_runs_the_resource_too() {
    let (mut bench, link) = running();
    bench.wait_connected(s(2), &[(link, State::Run)]);
    let actions = bench.actions.clone();
    assert!(actions.iter().any(|(_, a)| matches!(a, Action::Event(Event::RemoteRunsToo { state: State::Run, .. }))));
    assert_eq!(bench.state(), State::Stopped);
    bench.wait_connected(s(10), &[(link, State::Run)]);
    assert_eq!((bench.calls(Hook::Start), bench.state()), (0, State::Stopped));
    bench.wait_connected(s(1), &[(link, State::Stopped)]);
    assert_eq!(bench.state(), State::Run);
}

#[test]
fn running_start_is_terminated_if_a_remote_runs_the_resource() {
    let mut bench = Bench::new(Role::Primary, TWO_NODES);
    bench.ends(Hook::Status, 1);
    let link = bench.connect(B, State::Stopped);
    bench.ends(Hook::Connect, 0);
    assert_eq!(bench.runs(), Some(Hook::Start));
    bench.wait(s(1));
    bench.answer(link, 2, State::Run);
    assert!(bench.take().iter().any(|action| matches!(action, Action::TerminateHook(_))));
    bench.is_signalled(15);
    assert_eq!(bench.runs(), Some(Hook::Stop));
}

#[test]
fn stopping_secondary_does_not_stop_a_healthy_primary() {
    let (mut bench, link) = running();
    bench.wait_connected(s(5), &[(link, State::Stopping)]);
    assert_eq!((bench.calls(Hook::Stop), bench.state()), (0, State::Run));
}

#[test]
fn failed_stop_is_logged_and_stays_failed_until_known_stopped() {
    let (mut bench, link) = running();
    bench.script.as_mut().unwrap().stop_works = false;
    bench.wait_connected(s(1), &[(link, State::Run)]);
    let has_logged = |bench: &mut Bench| bench.events().contains(&Event::MayStillRun);
    assert!(has_logged(&mut bench));
    bench.script.as_mut().unwrap().runs = false;
    bench.wait_connected(s(2), &[(link, State::Run)]);
    assert_eq!(bench.state(), State::Stopped);
}

#[test]
fn primary_without_any_contact_gives_up_after_three_heartbeats() {
    let mut bench = two_nodes();
    bench.fail(B);
    bench.wait(s(3) - ms(1));
    assert_eq!(bench.exit_reason, None);
    bench.wait(ms(1));
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(3)))));
}

#[test]
fn silence_counts_from_the_last_heartbeat_at_which_a_remote_could_reply() {
    // The connection attempt times out at 2 s, so the last such heartbeat was at 1 s.
    let mut bench = two_nodes();
    bench.wait(s(4) - ms(1));
    assert_eq!(bench.exit_reason, None);
    bench.wait(ms(1));
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(3)))));
}

#[test]
fn primary_stops_and_gives_up_three_heartbeats_after_the_last_reply() {
    let (mut bench, link) = running();
    bench.wait_connected(s(10), &[(link, State::Stopped)]);
    bench.take();
    bench.wait(s(3) - ms(1));
    assert_eq!((bench.calls(Hook::Stop), bench.exit_reason.clone()), (0, None));
    bench.wait(ms(1));
    assert_eq!(bench.calls(Hook::Stop), 1);
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(3)))));
}

#[test]
fn open_connection_without_replies_is_not_contact() {
    let mut bench = Bench::with_script(Role::Primary, "remote tcp4://10.0.0.2 timeout 60");
    let link = bench.link(B);
    bench.session_event(link, SessionEvent::Up);
    bench.wait(s(3));
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(3)))));
}

#[test]
fn poll_from_the_network_counts_as_contact() {
    let mut bench = two_nodes();
    bench.fail(B);
    for _ in 0..10 {
        bench.wait(s(2));
        bench.order(RoleCall::Polled);
    }
    assert_eq!((bench.state(), bench.exit_reason.clone()), (State::Run, None));
    bench.wait(s(3));
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(3)))));
}

#[test]
fn complaint_count_of_one_tolerates_a_reply_one_heartbeat_late() {
    let mut bench = Bench::with_script(Role::Primary, &format!("{TWO_NODES} complaint_count 1"));
    bench.fail(B);
    bench.wait(s(2) - ms(1));
    assert_eq!(bench.exit_reason, None);
    bench.wait(ms(1));
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(2)))));
}

#[test]
fn primary_stops_at_once_after_a_freeze_whatever_input_comes_first() {
    let stale = |link| {
        [
            Input::Timer,
            Input::Link(link, SessionEvent::LegacyReply { seq: 1, state: Ok(State::Stopped) }),
            Input::Call(RoleCall::Polled),
            Input::Link(link, SessionEvent::Failed("closed".to_string())),
        ]
    };
    for at in 0..4 {
        let (mut bench, link) = running();
        bench.freeze(s(5));
        bench.give(stale(link)[at].clone());
        assert_eq!(bench.calls(Hook::Stop), 1, "{at}");
        assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(5)))));
    }
}

#[test]
fn only_a_refusal_from_a_better_primary_makes_the_primary_give_up() {
    let text = "Remote node acts as primary with higher priority (prioty number 5).";
    for (priority, gives_up) in [(Some(5), true), (Some(0), true), (Some(7), false), (Some(9), false), (None, false)] {
        let mut bench = Bench::with_script(Role::Primary, "remote tcp4://10.0.0.2 priority 7");
        bench.refuse(B, text, priority);
        let why = GiveUpReason::Outranked { remote: B.to_string(), theirs: priority.unwrap_or_default(), ours: 7 };
        assert_eq!(bench.exit_reason == Some(ExitReason::GaveUp(why)), gives_up, "{priority:?}");
    }
}

#[test]
fn error_reply_or_reply_to_an_unsent_heartbeat_closes_the_connection() {
    for (seq, state) in [(1, Err(22)), (2, Ok(State::Stopped)), (u64::MAX, Ok(State::Run))] {
        let mut bench = two_nodes();
        let link = bench.link(B);
        bench.session_event(link, SessionEvent::Up);
        bench.session_event(link, SessionEvent::LegacyReply { seq, state });
        assert!(bench.take().contains(&Action::Disconnect(link)));
        bench.wait(s(1));
        assert_ne!(bench.link(B), link, "it connects again at the next heartbeat");
    }
}

#[test]
fn connection_without_a_reply_within_the_timeout_is_reopened() {
    let (mut bench, link) = running();
    bench.wait_connected(s(1), &[(link, State::Stopped)]);
    bench.take();
    bench.order(RoleCall::Polled);
    bench.wait(s(3) - ms(1));
    assert!(!bench.actions.iter().any(|(_, action)| *action == Action::Disconnect(link)));
    bench.order(RoleCall::Polled);
    bench.wait(ms(1));
    // The heartbeat sent at 2 s times out at 4 s.
    assert!(bench.actions.contains(&(s(4), Action::Disconnect(link))));
    assert_ne!(bench.link(B), link);
    assert_eq!(bench.calls(Hook::Disconnect), 1);
}

#[test]
fn script_is_notified_of_each_connect_and_disconnect() {
    let (mut bench, link) = running();
    bench.session_event(link, SessionEvent::Failed("closed".to_string()));
    assert_eq!(bench.calls(Hook::Disconnect), 1);
    bench.wait(s(1));
    bench.connect(B, State::Stopped);
    assert_eq!(bench.calls(Hook::Connect), 1);
}

#[test]
fn unreachable_reason_is_logged_once_until_it_changes() {
    let mut bench = two_nodes();
    let unreachable = |event: &Event| matches!(event, Event::Unreachable { .. });
    for _ in 0..5 {
        bench.fail(B);
        bench.order(RoleCall::Polled);
        bench.wait(s(1));
    }
    bench.refuse(B, "No access to the resource.", None);
    assert_eq!(bench.events().iter().filter(|event| unreachable(event)).count(), 2);
}

#[test]
fn events_of_a_closed_connection_are_ignored() {
    let (mut bench, link) = running();
    bench.session_event(link, SessionEvent::Failed("closed".to_string()));
    bench.take();
    let unknown = SessionId(4711);
    for old in [link, unknown] {
        bench.session_event(old, SessionEvent::Up);
        bench.answer(old, 1, State::Run);
        bench.session_event(old, SessionEvent::Refused { message: String::new(), priority: Some(0) });
        bench.session_event(old, SessionEvent::Failed(String::new()));
    }
    assert_eq!(bench.take(), []);
}

#[test]
fn heartbeat_with_the_local_state_is_sent_at_once_and_at_every_interval() {
    let (mut bench, link) = running();
    bench.wait_connected(s(3), &[(link, State::Stopped)]);
    let sent: Vec<_> = bench
        .actions
        .iter()
        .filter(|(_, a)| matches!(a, Action::Legacy(LegacyAction::SendHeartbeat { .. })))
        .cloned()
        .collect();
    let heartbeat = |at, seq| (s(at), Action::Legacy(LegacyAction::SendHeartbeat { link, state: State::Run, seq }));
    assert_eq!(sent, [heartbeat(1, 2), heartbeat(2, 3), heartbeat(3, 4)]);
}

#[test]
fn reload_keeps_connections_to_remaining_remotes_and_closes_the_others() {
    let mut bench = Bench::with_script(Role::Primary, "");
    let c = bench.link(C);
    let b = bench.connect(B, State::Stopped);
    bench.session_event(c, SessionEvent::Up);
    bench.answer(c, 1, State::Stopped);
    bench.take();
    let new = resource("remote tcp4://10.0.0.4 tcp4://10.0.0.3 heartbeat_interval 2");
    bench.order(RoleCall::Reconfigure(Box::new(new)));
    let done = bench.take();
    assert!(done.contains(&Action::Disconnect(b)) && !done.contains(&Action::Disconnect(c)));
    assert_eq!(bench.state(), State::Run);
    bench.wait(s(2));
    bench.link("tcp4://10.0.0.4");
    assert!(bench.last_heartbeat(c).is_some());
}

#[test]
fn shorter_heartbeat_interval_applies_at_once() {
    let mut bench = Bench::with_script(Role::Primary, "remote none friendless heartbeat_interval 1h");
    bench.take();
    bench.order(RoleCall::Reconfigure(Box::new(resource(ALONE))));
    bench.wait(s(3));
    assert_eq!(bench.hooks(), [(s(1), Hook::Status), (s(2), Hook::Status), (s(3), Hook::Status)]);
}

#[test]
fn adding_the_first_remote_does_not_make_the_primary_isolated_at_once() {
    let mut bench = Bench::with_script(Role::Primary, ALONE);
    bench.wait(s(3600));
    bench.order(RoleCall::Reconfigure(Box::new(resource(TWO_NODES))));
    bench.wait(s(2));
    assert_eq!((bench.state(), bench.exit_reason.clone()), (State::Run, None));
    bench.wait(s(1));
    assert!(bench.exit_reason.is_some());
}

#[test]
fn silence_counts_if_a_friend_may_poll() {
    let mut bench = Bench::with_script(Role::Primary, &format!("remote none friends {WITNESS}"));
    bench.wait(s(3));
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::Isolated(s(3)))));
}

#[test]
fn final_stop_keeps_sending_heartbeats_and_opens_no_connections() {
    let mut bench = Bench::new(Role::Primary, "");
    bench.ends(Hook::Status, 1);
    let (b, c) = (bench.link(B), bench.link(C));
    bench.session_event(b, SessionEvent::Up);
    bench.answer(b, 1, State::Stopped);
    bench.end();
    assert!(bench.take().contains(&Action::Disconnect(c)), "an attempt to connect is given up");
    bench.ends(Hook::Connect, 0);
    // The secondary keeps replying, because it would otherwise be dropped after `timeout`.
    bench.wait_connected(s(5), &[(b, State::Stopped)]);
    let sent =
        |action: &Action| matches!(action, Action::Legacy(LegacyAction::SendHeartbeat { state: State::Stopping, .. }));
    assert_eq!(bench.actions.iter().filter(|(_, action)| sent(action)).count(), 5);
    assert!(!bench.take().iter().any(|action| matches!(action, Action::Connect(..))));
    bench.ends(Hook::Stop, 0);
    assert!(bench.take().contains(&Action::Disconnect(b)));
    bench.ends(Hook::Disconnect, 0);
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
}

#[test]
fn hook_that_cannot_be_started_counts_as_failed() {
    let mut bench = Bench::new(Role::Primary, "attempts 1 remote none friendless");
    let fail = |bench: &mut Bench, hook| {
        assert_eq!(bench.runs(), Some(hook));
        let id = bench.running.pop().unwrap().id;
        bench.give(Input::HookExited { id, exit: Exit::NotStarted("no such file".to_string()), output: Vec::new() });
    };
    for hook in [Hook::Status, Hook::Start, Hook::Status] {
        fail(&mut bench, hook);
    }
    bench.wait(s(1));
    fail(&mut bench, Hook::Status);
    for _ in 0..3 {
        fail(&mut bench, Hook::Stop);
        fail(&mut bench, Hook::Status);
        bench.wait(s(1));
    }
    assert!(bench.events().contains(&Event::MayStillRun));
    assert_eq!(bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::StartsFailed(1))));
}
