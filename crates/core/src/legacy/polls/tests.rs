//! Tests for the legacy witness on a virtual clock: heartbeat 1 s, timeout 2 s.

use super::*;
use crate::config::Address;
use crate::legacy::action::LegacyAction;
use crate::legacy::input::LegacyInput;
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input};
use crate::testing::{B, Bench, C, address, ms, resource, s};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec;

type Answer = Result<(Role, State), &'static str>;
const RUNS: Answer = Ok((Role::Primary, State::Run));
const STANDS_BY: Answer = Ok((Role::Secondary, State::Stopped));
const SILENT: Answer = Err("no answer");

fn witness() -> Bench {
    Bench::with_script(Role::Witness, "")
}

/// Returns the time and the recipient of each complaint since the last check.
fn complaints(bench: &mut Bench) -> Vec<(core::time::Duration, Address)> {
    let complaint = |(at, action)| match action {
        Action::Legacy(LegacyAction::Complain(to)) => Some((at, to)),
        _ => None,
    };
    bench.actions.drain(..).filter_map(complaint).collect()
}

/// Counts the complaint events since the last check.
fn count(bench: &Bench) -> usize {
    bench.actions.iter().filter(|(_, action)| matches!(action, Action::Event(Event::Complaining { .. }))).count()
}

#[test]
fn witness_polls_every_node_at_every_heartbeat() {
    let mut bench = witness();
    for at in 0..3 {
        let polls: Vec<_> = bench
            .actions
            .iter()
            .filter(|(_, action)| matches!(action, Action::Legacy(LegacyAction::Poll(..))))
            .collect();
        assert!(polls.len() == 2 && polls.iter().all(|(when, _)| *when == s(at)), "{polls:?}");
        bench.polled(B, RUNS);
        bench.polled(C, STANDS_BY);
        bench.take();
        bench.wait(s(1));
    }
}

#[test]
fn no_complaint_while_a_primary_runs_the_resource() {
    let mut bench = witness();
    for _ in 0..10 {
        bench.polled(B, RUNS);
        bench.polled(C, STANDS_BY);
        bench.wait(s(1));
    }
    assert_eq!((count(&bench), complaints(&mut bench), bench.state()), (0, Vec::new(), State::Run));
}

#[test]
fn witness_complains_once_all_have_replied_and_only_to_secondaries() {
    for other in [Ok((Role::Primary, State::Starting)), Ok((Role::Init, State::Unknown)), SILENT] {
        let mut bench = witness();
        bench.polled(B, other);
        assert_eq!(complaints(&mut bench), []);
        let mut bench = witness();
        bench.polled(B, other);
        bench.polled(C, STANDS_BY);
        assert_eq!(count(&bench), 1);
        assert_eq!(bench.machine().remotes(bench.now)[1], RemoteReport::Polled(Some(Role::Secondary), State::Stopped));
        let actions = bench.actions.clone();
        assert_eq!(complaints(&mut bench), [(s(0), address(C))]);
        assert!(
            actions.iter().any(|(_, action)| matches!(action, Action::RunHook(call) if call.hook == Hook::Complain))
        );
    }
}

#[test]
fn node_without_a_reply_by_the_next_heartbeat_counts_as_silent() {
    let mut bench = witness();
    bench.polled(C, STANDS_BY);
    bench.wait(s(1) - ms(1));
    assert_eq!(complaints(&mut bench), []);
    bench.wait(ms(1));
    assert_eq!(complaints(&mut bench), [(s(1), address(C))]);
}

#[test]
fn silent_primary_causes_one_complaint_per_heartbeat() {
    for timeout in [s(1) + ms(1), ms(1_500), s(2), s(3)] {
        let mut bench = Bench::with_script(Role::Witness, "");
        let mut asked = vec![(bench.link(B), bench.now)];
        let mut times = Vec::new();
        let (step, until) = (ms(1), bench.now + s(9));
        bench.polled(C, STANDS_BY);
        while bench.now < until {
            bench.wait(step);
            // Simulate the process, which reports each poll of B that has timed out.
            let (link, since) = asked[asked.len() - 1];
            if bench.now.since(since) == timeout {
                bench.give(Input::Legacy(LegacyInput::Polled { link, answer: Err("no answer".to_string()) }));
            }
            for (_, action) in bench.actions.clone() {
                match action {
                    Action::Legacy(LegacyAction::Poll(link, to)) if to == address(B) => asked.push((link, bench.now)),
                    Action::Legacy(LegacyAction::Poll(link, _)) => {
                        let answer = Ok((Role::Secondary, State::Stopped));
                        bench.give(Input::Legacy(LegacyInput::Polled { link, answer }));
                    }
                    _ => {}
                }
            }
            times.extend(complaints(&mut bench).into_iter().map(|(at, _)| at));
        }
        assert_eq!(times, (1..=9).map(s).collect::<Vec<_>>(), "{timeout:?}");
    }
}

#[test]
fn late_reply_counts_for_the_round_in_which_it_arrives() {
    let mut bench = witness();
    bench.polled(C, STANDS_BY);
    let slow = bench.link(B);
    bench.wait(s(1));
    assert_eq!(complaints(&mut bench).len(), 1);
    bench.give(Input::Legacy(LegacyInput::Polled { link: slow, answer: Ok((Role::Primary, State::Run)) }));
    assert_eq!(bench.state(), State::Unknown);
    bench.wait(s(1));
    assert_eq!((complaints(&mut bench), bench.state()), (Vec::new(), State::Run));
}

#[test]
fn witness_that_wakes_late_starts_a_new_round_instead_of_complaining() {
    let mut bench = witness();
    bench.polled(C, STANDS_BY);
    bench.freeze(s(5));
    bench.give(Input::Timer);
    assert_eq!(count(&bench), 0);
    assert!(bench.events().contains(&Event::WokeLate { by: s(4) }));
    assert_eq!(bench.worker.next_deadline(), Some(bench.now + s(1)));
}

#[test]
fn witness_that_wakes_late_ignores_polls_that_failed_meanwhile() {
    let mut bench = witness();
    bench.polled(C, STANDS_BY);
    bench.freeze(s(5));
    bench.polled(B, SILENT);
    assert_eq!(count(&bench), 0);
    bench.polled(B, RUNS);
    bench.polled(C, STANDS_BY);
    assert_eq!((complaints(&mut bench), bench.state()), (Vec::new(), State::Run));
}

#[test]
fn slightly_late_timer_does_not_suppress_a_complaint() {
    let mut bench = witness();
    bench.polled(C, STANDS_BY);
    bench.freeze(ms(1_500));
    bench.give(Input::Timer);
    assert_eq!(count(&bench), 1);
}

#[test]
fn each_complaint_produces_an_event() {
    let mut bench = witness();
    for _ in 0..20 {
        bench.polled(B, SILENT);
        bench.polled(C, STANDS_BY);
        bench.wait(s(1));
    }
    assert_eq!(count(&bench), 20);
}

#[test]
fn reason_for_an_unreachable_remote_is_logged_once_until_it_changes() {
    let mut bench = witness();
    for answer in [SILENT, SILENT, RUNS, SILENT, Err("another reason")] {
        bench.polled(B, answer);
        bench.polled(C, STANDS_BY);
        bench.wait(s(1));
    }
    let unreachable = |event: &Event| matches!(event, Event::Unreachable { .. });
    assert_eq!(bench.events().iter().filter(|event| unreachable(event)).count(), 3);
}

#[test]
fn an_answer_to_an_unknown_poll_changes_nothing() {
    let mut bench = witness();
    bench.take();
    bench.give(Input::Legacy(LegacyInput::Polled { link: SessionId(4711), answer: Ok((Role::Primary, State::Run)) }));
    assert_eq!(bench.take(), []);
}

#[test]
fn new_settings_take_effect_at_once_and_answers_of_removed_remotes_are_ignored() {
    let mut bench = Bench::with_script(Role::Witness, "heartbeat_interval 1h complaint_interval 10h");
    let b = bench.link(B);
    bench.polled(C, STANDS_BY);
    bench.take();
    bench.order(RoleCall::Reconfigure(Box::new(resource("remote tcp4://10.0.0.3"))));
    bench.give(Input::Legacy(LegacyInput::Polled { link: b, answer: Ok((Role::Primary, State::Run)) }));
    bench.wait(s(1));
    assert_eq!(complaints(&mut bench), [(s(1), address(C))]);
    assert_eq!(bench.machine().remotes(bench.now).len(), 1);
}
