//! Tests of automatic takeover and failback. Heartbeat 1 s, complaint_count 3, lease 3 s, stop 1 s; nodes a (this one),
//! b and c.

use super::*;
use crate::daemon::Input;
use crate::fitness::Unfit;
use crate::lease::Kind;
use crate::lease::Release;
use crate::testing::supervised::of;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::timing;
use crate::types::State;
use crate::wire::peer::Hello;
use crate::wire::peer::Said;
use crate::wire::request::Request;
use alloc::string::ToString;
use alloc::vec::Vec;

/// Connects a primary `b` that renews its lease with this node.
fn holder(bench: &mut DaemonBench) -> ConnId {
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Renew, 1)));
    for (id, _) in bench.records() {
        bench.recorded(id, Ok(()));
    }
    bench.take();
    b
}

#[test]
fn a_node_that_a_primary_has_missed_for_ten_minutes_is_told_of_once_until_it_is_back() {
    let mut bench = of(Role::Primary, "", "");
    let told_in = |bench: &mut DaemonBench, minutes: u64, missing: &str| {
        bench.take();
        bench.on("c", |c| c.away = None);
        bench.lose(missing, "no answer");
        bench.wait(s(minutes * 60));
        let told = bench.told();
        let missed = told.iter().filter_map(|event| match event {
            Event::NodeMissed { node, is_last, .. } => Some((node.clone(), *is_last, event.is_for_notify())),
            _ => None,
        });
        missed.collect::<alloc::vec::Vec<_>>()
    };
    assert_eq!(told_in(&mut bench, 9, "c"), []);
    assert_eq!(told_in(&mut bench, 2, "c"), [("c".to_string(), true, true)]);
    assert_eq!(told_in(&mut bench, 60, "c"), []);
    assert_eq!(told_in(&mut bench, 1, ""), []);
    assert_eq!(told_in(&mut bench, 11, "c").len(), 1);
}

#[test]
fn who_has_given_up_tries_again_at_once_when_it_is_the_last_that_could_run_it() {
    for other_lives in [true, false] {
        let mut bench = of(Role::Primary, "", "");
        bench.gives_up();
        holder(&mut bench);
        let c = other_lives.then(|| bench.peer("c", Role::Secondary, 100, State::Stopped));
        for seq in 2..12 {
            c.into_iter().for_each(|c| bench.beat(c, seq, State::Stopped, None));
            bench.wait(s(1));
        }
        assert_eq!(bench.stands(), !other_lives, "complaint_interval, 60 s, is not over");
    }
}

#[test]
fn a_secondary_stands_when_no_primary_is_heard_and_its_own_vote_is_free() {
    let mut bench = of(Role::Secondary, "", "");
    bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::NotRecorded));
    holder(&mut bench);
    // The vote stays bound for (3 s + 1 s) x 1.01 on this node's clock.
    bench.wait(ms(4_039));
    assert!(!bench.stands());
    bench.wait(ms(1));
    assert!(bench.stands());
    for _ in 0..10 {
        bench.take();
        assert!(bench.within(s(2), DaemonBench::stands), "again and again");
    }
}

#[test]
fn who_hears_a_primary_or_has_to_be_told_by_an_operator_does_not_stand() {
    let mut bench = of(Role::Secondary, "", "");
    let b = holder(&mut bench);
    for seq in 3..30 {
        bench.wait(s(1));
        bench.beat(b, seq, State::Run, Some(DaemonBench::ask_of("b", Kind::Renew, 1)));
    }
    assert!(!bench.stands());
    let mut bench = of(Role::Secondary, "", "auto_takeover off");
    let b = holder(&mut bench);
    bench.wait(s(30));
    let was_held = |successor| Release { node: "b".to_string(), epoch: 1, successor, reserve: s(2), was_held: true };
    bench.said(b, &Said::Release(was_held(None)));
    bench.wait(s(30));
    assert!(!bench.stands());
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.said(b, &Said::Release(was_held(Some("a".to_string()))));
    assert!(bench.stands(), "the operator of a switchover wants it here");
}

#[test]
fn a_lease_that_is_given_back_is_taken_at_once_and_one_for_another_node_when_that_has_not_taken_it() {
    for (successor, stands_after) in [(None, Duration::ZERO), (Some("c"), s(2))] {
        let mut bench = of(Role::Secondary, "", "");
        let b = holder(&mut bench);
        let successor = successor.map(ToString::to_string);
        let release = Release { node: "b".to_string(), epoch: 1, successor, reserve: s(2), was_held: true };
        bench.said(b, &Said::Release(release));
        if !stands_after.is_zero() {
            bench.wait(stands_after - ms(1));
            assert!(!bench.stands());
            bench.wait(ms(1));
        }
        assert!(bench.stands());
    }
}

/// On a node with a thousand resources, a worker can take a minute to start.
#[test]
fn a_secondary_whose_worker_is_late_first_hears_what_the_others_say() {
    let mut bench = DaemonBench::with_lease("", "").late();
    bench.set_role(Role::Secondary);
    bench.wait(s(40));
    bench.begins();
    bench.wait(ms(2_999));
    assert!(!bench.stands());
    bench.wait(ms(1));
    assert!(bench.stands());
}

/// This applies when all nodes start, and for at most `complaint_interval`.
#[test]
fn what_another_node_is_about_to_start_is_left_to_it_for_a_while() {
    let mut bench = of(Role::Secondary, "", "complaint_interval 20");
    bench.on("b", |b| b.awaits.push(RESOURCE));
    bench.wait(ms(19_999));
    assert!(!bench.stands());
    bench.wait(ms(1));
    assert!(bench.stands());
    // The peer has got its start slot and is about to become primary.
    let mut bench = of(Role::Secondary, "", "complaint_interval 20");
    bench.on("b", |b| b.awaits.push(RESOURCE));
    bench.wait(s(10));
    bench.on("b", |b| b.awaits.clear());
    let longest = timing::turn_to_win(bench.daemon.resources()[0].settings());
    bench.wait(longest - ms(1));
    assert!(!bench.stands());
    bench.wait(ms(1));
    assert!(bench.stands());
    // After the loss of a primary, the first node to get a start slot takes over.
    let mut bench = of(Role::Secondary, "", "complaint_interval 20");
    holder(&mut bench);
    bench.on("b", |b| b.awaits.push(RESOURCE));
    bench.wait(s(5));
    assert!(bench.stands());
}

#[test]
fn a_holder_hands_over_to_a_better_primary_that_asks_and_to_no_other() {
    let mut bench = of(Role::Primary, "priority 50", "");
    let c = bench.peer("c", Role::Primary, 60, State::Stopped);
    bench.said(c, &Said::Outranks);
    let b = bench.peer("b", Role::Primary, 50, State::Stopped);
    assert_eq!((bench.role(), bench.successor()), (Role::Primary, None), "a beat is not enough");
    bench.said(b, &Said::Outranks);
    assert_eq!((bench.role(), bench.successor()), (Role::Secondary, Some("b")));
}

#[test]
fn a_primary_without_the_lease_has_none_to_hand_over() {
    for is_forced in [false, true] {
        let mut bench = DaemonBench::with_lease("priority 50", "");
        bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::NotRecorded));
        bench.control(&Request::SetRole {
            role: Role::Primary,
            resources: Vec::from([RESOURCE.to_string()]),
            force: is_forced,
        });
        assert_eq!(bench.runs(), is_forced);
        let b = bench.peer("b", Role::Primary, 1, State::Stopped);
        bench.said(b, &Said::Outranks);
        assert_eq!(bench.role(), Role::Primary, "forced: {is_forced}");
    }
}

#[test]
fn nothing_is_handed_over_while_no_other_node_could_win_the_lease() {
    let mut bench = of(Role::Primary, "priority 50", "");
    let full = Unfit { vote: Some("it cannot write its vote to disk".into()), ..Unfit::default() };
    bench.on("c", |c| c.says.unfit = full.clone());
    let hands_over = |bench: &mut DaemonBench| {
        bench.take();
        let conn = bench.control(&Request::Switchover { resource: RESOURCE.to_string(), to: None });
        let is_asked = bench.successor().is_some();
        (is_asked, bench.reply_to(conn).map(|(reply, _)| alloc::format!("{reply:?}")).unwrap_or_default())
    };
    // This node's own vote is one of the two that remain.
    bench.give(Input::Room(Err("no space left".to_string())));
    let (is_asked, why) = hands_over(&mut bench);
    assert!(!is_asked && why.contains("no other node would get the lease: 1 of 3 votes in reach, needs 2"), "{why}");
    let b = bench.peer("b", Role::Primary, 1, State::Stopped);
    bench.said(b, &Said::Outranks);
    assert_eq!(bench.role(), Role::Primary);
    bench.give(Input::Room(Ok(())));
    assert!(hands_over(&mut bench).0);
}

/// An older version expects a heartbeat to be enough. It may be unable to win, so the lease is yielded only once.
#[test]
fn an_older_node_gets_the_lease_by_its_beat_once_until_it_has_held_it() {
    let older = |bench: &mut DaemonBench, state: State| {
        let hello = Hello { asks_holder: false, ..DaemonBench::hello_of("b", Role::Primary, 1) };
        let b = bench.hello("b", hello);
        bench.beat(b, 1, state, None);
        b
    };
    let again = |bench: &mut DaemonBench| {
        bench.worker_ends();
        bench.set_role(Role::Primary);
        bench.worker_ends();
        assert!(bench.within(s(10), DaemonBench::runs));
        bench.take();
    };
    let mut bench = of(Role::Primary, "", "");
    older(&mut bench, State::Run);
    assert_eq!(bench.role(), Role::Primary, "it believes that it holds a lease itself");
    older(&mut bench, State::Stopped);
    assert_eq!((bench.role(), bench.successor()), (Role::Secondary, Some("b")));
    again(&mut bench);
    older(&mut bench, State::Stopped);
    assert_eq!(bench.role(), Role::Primary);
    bench.set_role(Role::Secondary);
    older(&mut bench, State::Run);
    again(&mut bench);
    older(&mut bench, State::Stopped);
    assert_eq!(bench.role(), Role::Secondary, "it has held it since");
}

#[test]
fn an_older_node_whose_file_differs_gets_nothing() {
    let mut bench = of(Role::Primary, "", "");
    let b = bench.hello("b", Hello { asks_holder: false, ..DaemonBench::hello_of("b", Role::Primary, 1) });
    bench.said(
        b,
        &Said::Beat { seq: 1, state: State::Stopped, voters: 7, ask: None, shared: None, pause: None, votes_kept: 0 },
    );
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn a_node_that_has_lost_its_primary_and_cannot_take_over_says_so_once() {
    let told = |away, span| {
        let mut bench = of(Role::Secondary, "", "");
        holder(&mut bench);
        bench.lose(away, "no answer");
        bench.wait(span);
        let told = |event: &&Event| matches!(event, Event::CannotTakeOver { of: 3, .. }) && event.is_for_notify();
        bench.told().iter().filter(told).count()
    };
    assert_eq!(told("b c", s(60)), 1);
    assert_eq!(told("b", s(60)), 0, "it takes over");
    assert_eq!(told("b c", ms(4_900)), 0, "it may be in reach again in a moment");
    // When a cluster starts, no primary has been lost.
    let mut bench = of(Role::Secondary, "", "");
    bench.lose("b c", "no answer");
    bench.wait(s(60));
    assert!(!bench.told().iter().any(|event| matches!(event, Event::CannotTakeOver { .. })));
}

/// A primary in legacy mode sends no heartbeats to current versions, but it replies to them.
#[test]
fn a_primary_that_is_heard_by_its_answers_alone_is_left_alone() {
    let mut bench = of(Role::Secondary, "", "");
    let hear = |bench: &mut DaemonBench| {
        bench.on("b", |b| b.is(Role::Primary, State::Run));
        bench.on("b", |b| b.is(Role::Secondary, State::Stopped));
    };
    for _ in 0..20 {
        bench.wait(s(1));
        hear(&mut bench);
    }
    assert!(!bench.stands());
    bench.wait(ms(2_999));
    assert!(!bench.stands());
    bench.wait(ms(1));
    assert!(bench.stands());
    // A reply from before the release arrives late.
    let mut bench = of(Role::Secondary, "", "");
    bench.lose("c", "no answer");
    bench.on("b", |b| b.refuses = Some(crate::lease::Refusal::NotRecorded));
    let b = holder(&mut bench);
    let release = Release { node: "b".to_string(), epoch: 1, successor: None, reserve: s(2), was_held: true };
    bench.said(b, &Said::Release(release));
    bench.wait(ms(500));
    hear(&mut bench);
    bench.take();
    bench.wait(ms(2_500));
    assert!(
        matches!(bench.daemon.resources()[0].wish(bench.now), Wish::Stands),
        "the silence began with the last beat"
    );
}
