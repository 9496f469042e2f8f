//! Tests of the handshake of a hastmon 0.3 primary.

use super::*;

#[test]
fn a_secondary_gives_a_token_and_hands_both_connections_to_its_worker() {
    let mut bench = daemon(Role::Secondary);
    let first = bench.handshake(B, 100);
    let (_, keep) = bench.reply_to(first).unwrap();
    assert!(keep);
    let Some(Answer::Token(token)) = bench.answer_to(first) else { panic!("{:?}", bench.actions) };
    let second = bench.token(B, token);
    let Some(Action::Serve { worker, from, asks, answers, resuid, .. }) =
        bench.actions.iter().find(|action| matches!(action, Action::Serve { .. }))
    else {
        panic!("{:?}", bench.actions)
    };
    assert_eq!((*worker, from, *asks, *answers, *resuid), (bench.worker(), &address(B), first, second, 7));
}

#[test]
fn init_and_watchdog_refuse_both_steps_in_the_words_of_the_original() {
    for (role, text) in [(Role::Init, IS_INIT), (Role::Watchdog, IS_WATCHDOG)] {
        let mut bench = daemon(role);
        for conn in [bench.handshake(B, 0), bench.token(B, [0; 16])] {
            assert_eq!(bench.refusal(conn), Some((text.to_string(), None)));
            assert!(!bench.reply_to(conn).unwrap().1);
        }
    }
}

#[test]
fn a_primary_refuses_one_with_a_higher_number_and_says_its_own() {
    let mut bench = daemon(Role::Primary);
    let conn = bench.handshake(B, 101);
    assert_eq!(bench.refusal(conn), Some((IS_BETTER.to_string(), Some(100))));
    assert_eq!(bench.role(), Role::Primary);
    let conn = bench.token(B, [0; 16]);
    let text = "Remote node acts as primary for the resource and not as secondary.";
    assert_eq!(bench.refusal(conn), Some((text.to_string(), None)));
}

#[test]
fn a_primary_yields_to_one_with_an_equal_or_lower_number_when_its_resource_is_stopped() {
    for (previous, priority) in [(Role::Secondary, 100), (Role::Secondary, 5), (Role::Secondary, 0)] {
        let mut bench = daemon_after(previous, Role::Primary);
        let conn = bench.handshake(B, priority);
        assert_eq!(bench.role(), previous);
        assert!(bench.has_left() && !bench.runs());
        assert_eq!(bench.answer_to(conn), None, "not before the worker has stopped it");
        bench.wait(s(1));
        bench.worker_ends();
        assert!(matches!(bench.answer_to(conn), Some(Answer::Token(_))));
        assert_eq!(bench.started()[0].1.changed_from(), Some(Role::Primary));
    }
}

#[test]
fn a_primary_that_yields_answers_as_what_it_was_before() {
    for (previous, text) in [(Role::Init, IS_INIT), (Role::Watchdog, IS_WATCHDOG)] {
        let mut bench = daemon_after(previous, Role::Primary);
        let conn = bench.handshake(B, 1);
        bench.worker_ends();
        assert_eq!((bench.role(), bench.refusal(conn)), (previous, Some((text.to_string(), None))));
    }
}

#[test]
fn a_caller_that_waits_hears_that_we_are_busy_before_its_patience_ends() {
    let mut bench = daemon_after(Role::Secondary, Role::Primary);
    let conn = bench.handshake(B, 1);
    bench.wait(ms(1_499));
    assert_eq!(bench.answer_to(conn), None);
    bench.wait(ms(1));
    assert_eq!(bench.refusal(conn), Some((Refusal::Busy.to_string(), None)));
    let again = bench.handshake(B, 1);
    bench.worker_ends();
    assert!(matches!(bench.answer_to(again), Some(Answer::Token(_))));
}

#[test]
fn callers_during_a_takeover_are_judged_by_the_new_role() {
    let mut bench = daemon(Role::Secondary);
    complain(&mut bench, 4);
    let (worse, better) = (bench.handshake(B, 101), bench.handshake(C, 1));
    bench.worker_ends();
    assert_eq!(bench.refusal(worse), Some((IS_BETTER.to_string(), Some(100))));
    assert_eq!((bench.role(), bench.answer_to(better)), (Role::Secondary, None), "it yields");
    bench.worker_ends();
    assert!(matches!(bench.answer_to(better), Some(Answer::Token(_))));
}

#[test]
fn a_token_is_good_once_for_its_remote_and_for_the_timeout() {
    let issue = |bench: &mut DaemonBench| {
        let conn = bench.handshake(B, 100);
        match bench.answer_to(conn) {
            Some(Answer::Token(token)) => token,
            other => panic!("{other:?}"),
        }
    };
    let wrong = Some((Refusal::WrongToken.to_string(), None));
    let mut bench = daemon(Role::Secondary);
    let token = issue(&mut bench);
    let conn = bench.token(C, token);
    assert_eq!(bench.refusal(conn), wrong, "another remote");
    let conn = bench.token(B, [9; 16]);
    assert_eq!(bench.refusal(conn), wrong, "another token");
    bench.token(B, token);
    assert_eq!(bench.hand_overs().len(), 1);
    let conn = bench.token(B, token);
    assert_eq!(bench.refusal(conn), wrong, "a second time");
    let token = issue(&mut bench);
    bench.wait(s(2));
    let conn = bench.token(B, token);
    assert_eq!(bench.refusal(conn), wrong, "too late");
    assert_eq!(bench.hand_overs().len(), 1);
}

#[test]
fn the_first_connection_is_closed_when_nobody_comes_with_the_token() {
    let mut bench = daemon(Role::Secondary);
    let conn = bench.handshake(B, 100);
    bench.wait(s(2) - ms(1));
    assert!(!bench.is_closed(conn));
    bench.wait(ms(1));
    assert!(bench.is_closed(conn));
}

#[test]
fn a_token_of_a_secondary_is_worth_nothing_in_another_role() {
    let mut bench = daemon(Role::Secondary);
    let conn = bench.handshake(B, 100);
    let Some(Answer::Token(token)) = bench.answer_to(conn) else { panic!() };
    bench.set_role(Role::Primary);
    assert!(bench.is_closed(conn));
    bench.worker_ends();
    bench.set_role(Role::Secondary);
    bench.worker_ends();
    let conn = bench.token(B, token);
    assert_eq!(bench.refusal(conn), Some((Refusal::WrongToken.to_string(), None)));
}

#[test]
fn half_done_handshakes_are_bounded_and_the_newest_caller_loses() {
    let mut bench = daemon(Role::Secondary);
    let conns: Vec<_> = (0..=MAX_HALF_OPEN).map(|_| bench.handshake(B, 100)).collect();
    assert_eq!(bench.refusal(conns[MAX_HALF_OPEN]), Some((Refusal::Busy.to_string(), None)));
    assert!(conns[..MAX_HALF_OPEN].iter().all(|conn| bench.refusal(*conn).is_none()));
}

#[test]
fn while_the_worker_is_being_started_again_a_caller_is_told_to_come_again() {
    let mut bench = daemon(Role::Secondary);
    bench.worker_exits(WorkerExit::Signal(9));
    let conn = bench.handshake(B, 100);
    let Some(Answer::Token(token)) = bench.answer_to(conn) else { panic!() };
    let second = bench.token(B, token);
    assert_eq!(bench.refusal(second), Some((Refusal::Busy.to_string(), None)));
    assert!(!bench.is_closed(conn), "the caller would see that first");
    bench.wait(s(2));
    assert!(bench.is_closed(conn));
}
