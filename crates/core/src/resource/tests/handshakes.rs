//! Tests of the handshake of a hastmon 0.3 primary.

use super::*;

#[test]
fn a_secondary_gives_a_token_and_hands_both_connections_to_its_worker() {
    let mut bench = daemon(Role::Secondary);
    let first = bench.handshake(B, 100);
    let (_, keep) = bench.reply_to(first).unwrap();
    assert!(keep);
    let Some(LegacyReply::Token(token)) = bench.answer_to(first) else { panic!("{:?}", bench.actions) };
    let second = bench.token(B, token);
    let Some(Action::ServeLegacyPrimary { worker, from, request_conn, reply_conn, resuid, .. }) =
        bench.actions.iter().find(|action| matches!(action, Action::ServeLegacyPrimary { .. }))
    else {
        panic!("{:?}", bench.actions)
    };
    assert_eq!((*worker, from, *request_conn, *reply_conn, *resuid), (bench.worker(), &address(B), first, second, 7));
}

#[test]
fn init_and_witness_refuse_both_steps_with_the_legacy_text() {
    for (role, text) in [(Role::Init, IS_INIT), (Role::Witness, IS_WATCHDOG)] {
        let mut bench = daemon(role);
        for conn in [bench.handshake(B, 0), bench.token(B, [0; 16])] {
            assert_eq!(bench.refusal(conn), Some((text.to_string(), None)));
            assert!(!bench.reply_to(conn).unwrap().1);
        }
    }
}

#[test]
fn primary_refuses_a_worse_priority_and_states_its_own() {
    let mut bench = daemon(Role::Primary);
    let conn = bench.handshake(B, 101);
    assert_eq!(bench.refusal(conn), Some((IS_BETTER.to_string(), Some(100))));
    assert_eq!(bench.role(), Role::Primary);
    let conn = bench.token(B, [0; 16]);
    let text = "Remote node acts as primary for the resource and not as secondary.";
    assert_eq!(bench.refusal(conn), Some((text.to_string(), None)));
}

#[test]
fn primary_yields_to_an_equal_or_better_priority_after_stopping() {
    for (previous, priority) in [(Role::Secondary, 100), (Role::Secondary, 5), (Role::Secondary, 0)] {
        let mut bench = daemon_after(previous, Role::Primary);
        let conn = bench.handshake(B, priority);
        assert_eq!(bench.role(), previous);
        assert!(bench.has_worker_exited() && !bench.runs());
        assert_eq!(bench.answer_to(conn), None, "not before the worker has stopped it");
        bench.wait(s(1));
        bench.worker_ends();
        assert!(matches!(bench.answer_to(conn), Some(LegacyReply::Token(_))));
        assert_eq!(bench.started()[0].1.changed_from(), Some(Role::Primary));
    }
}

#[test]
fn yielding_primary_answers_in_its_previous_role() {
    for (previous, text) in [(Role::Init, IS_INIT), (Role::Witness, IS_WATCHDOG)] {
        let mut bench = daemon_after(previous, Role::Primary);
        let conn = bench.handshake(B, 1);
        bench.worker_ends();
        assert_eq!((bench.role(), bench.refusal(conn)), (previous, Some((text.to_string(), None))));
    }
}

#[test]
fn waiting_peer_gets_a_busy_reply_before_it_times_out() {
    let mut bench = daemon_after(Role::Secondary, Role::Primary);
    let conn = bench.handshake(B, 1);
    bench.wait(ms(1_499));
    assert_eq!(bench.answer_to(conn), None);
    bench.wait(ms(1));
    assert_eq!(bench.refusal(conn), Some((HandshakeRefusal::Busy.to_string(), None)));
    let again = bench.handshake(B, 1);
    bench.worker_ends();
    assert!(matches!(bench.answer_to(again), Some(LegacyReply::Token(_))));
}

#[test]
fn handshakes_during_a_takeover_are_judged_by_the_new_role() {
    let mut bench = daemon(Role::Secondary);
    complain(&mut bench, 4);
    let (worse, better) = (bench.handshake(B, 101), bench.handshake(C, 1));
    bench.worker_ends();
    assert_eq!(bench.refusal(worse), Some((IS_BETTER.to_string(), Some(100))));
    assert_eq!((bench.role(), bench.answer_to(better)), (Role::Secondary, None), "it yields");
    bench.worker_ends();
    assert!(matches!(bench.answer_to(better), Some(LegacyReply::Token(_))));
}

#[test]
fn token_is_valid_once_for_its_remote_until_the_timeout() {
    let issue = |bench: &mut DaemonBench| {
        let conn = bench.handshake(B, 100);
        match bench.answer_to(conn) {
            Some(LegacyReply::Token(token)) => token,
            other => panic!("{other:?}"),
        }
    };
    let wrong = Some((HandshakeRefusal::WrongToken.to_string(), None));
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
fn first_connection_is_closed_if_the_token_is_not_used() {
    let mut bench = daemon(Role::Secondary);
    let conn = bench.handshake(B, 100);
    bench.wait(s(2) - ms(1));
    assert!(!bench.is_closed(conn));
    bench.wait(ms(1));
    assert!(bench.is_closed(conn));
}

#[test]
fn token_is_invalid_after_a_role_change() {
    let mut bench = daemon(Role::Secondary);
    let conn = bench.handshake(B, 100);
    let Some(LegacyReply::Token(token)) = bench.answer_to(conn) else { panic!() };
    bench.set_role(Role::Primary);
    assert!(bench.is_closed(conn));
    bench.worker_ends();
    bench.set_role(Role::Secondary);
    bench.worker_ends();
    let conn = bench.token(B, token);
    assert_eq!(bench.refusal(conn), Some((HandshakeRefusal::WrongToken.to_string(), None)));
}

#[test]
fn half_open_handshakes_are_limited_and_the_newest_is_refused() {
    let mut bench = daemon(Role::Secondary);
    let conns: Vec<_> = (0..=MAX_HALF_OPEN).map(|_| bench.handshake(B, 100)).collect();
    assert_eq!(bench.refusal(conns[MAX_HALF_OPEN]), Some((HandshakeRefusal::Busy.to_string(), None)));
    assert!(conns[..MAX_HALF_OPEN].iter().all(|conn| bench.refusal(*conn).is_none()));
}

#[test]
fn peer_gets_a_busy_reply_while_the_worker_restarts() {
    let mut bench = daemon(Role::Secondary);
    bench.worker_exits(WorkerExit::Signal(9));
    let conn = bench.handshake(B, 100);
    let Some(LegacyReply::Token(token)) = bench.answer_to(conn) else { panic!() };
    let second = bench.token(B, token);
    assert_eq!(bench.refusal(second), Some((HandshakeRefusal::Busy.to_string(), None)));
    assert!(!bench.is_closed(conn), "the caller would see that first");
    bench.wait(s(2));
    assert!(bench.is_closed(conn));
}
