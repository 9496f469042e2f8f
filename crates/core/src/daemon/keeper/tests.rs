//! The keeper in its daemon, and the daemon at the other end of a trunk.

use super::*;
use crate::config::Address;
use crate::daemon::{ConnId, Input};
use crate::event::Event;
use crate::lease::{Ask, Kind};
use crate::rest::{Held, Session};
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, address, ms, s};
use crate::types::{Role, State as Of};
use crate::wire::nv::List;
use crate::wire::peer::Said;
use crate::wire::trunk::Greeting;
use crate::worker::LeaseReport;
use crate::worker::to_daemon::ToDaemon;
use alloc::string::ToString;

const NONE: [u64; 0] = [];

fn wake(status: Option<Exit>) -> Order {
    Order::Wake { lease: None, status }
}

fn renewal(node: &str) -> Ask {
    DaemonBench::ask_of(node, Kind::Renew, 1)
}

fn duties(role: Role) -> Duties {
    let session = |(node, number): (&str, u64)| Session { address: of(node), number };
    let sessions = [("b", 7), ("c", 8)].map(session).to_vec();
    let lease = (role == Role::Primary).then(|| Held { ask: renewal("a"), lease: s(3), majority: 2 });
    Duties { sessions, beats: 1, lease, status: Some(i32::from(role != Role::Primary)), status_beats: 1 }
}

fn of(node: &str) -> Address {
    address(if node == "b" { "tcp4://10.0.0.2" } else { "tcp4://10.0.0.3" })
}

fn held(until: Instant) -> LeaseReport {
    LeaseReport {
        epoch: Some(1),
        until: Some(until),
        in_reach: 3,
        votes: 3,
        voters: 3,
        highest: 1,
        runs_until: Some(until),
        others: crate::fence::Testimony::default(),
        ..LeaseReport::default()
    }
}

/// A node with a worker that has been told to rest, and says that it does.
fn resting(role: Role) -> DaemonBench {
    resting_with(role, &duties(role))
}

fn resting_with(role: Role, duties: &Duties) -> DaemonBench {
    rest(DaemonBench::with_lease("", ""), role, duties)
}

fn rest(mut bench: DaemonBench, role: Role, duties: &Duties) -> DaemonBench {
    bench.set_role(role);
    bench.worker_begins();
    let id = bench.worker();
    if role == Role::Primary {
        bench.give(Input::Worker(id, ToDaemon::Ask(DaemonBench::ask_of("a", Kind::Vote, 1))));
        for (record, _) in bench.records() {
            bench.recorded(record, Ok(()));
        }
    }
    let until = bench.now + s(3);
    let state = if role == Role::Primary { Of::Run } else { Of::Stopped };
    bench.reports(state, (role == Role::Primary).then(|| held(until)));
    if role == Role::Watchdog {
        bench.reports(Of::Run, Some(LeaseReport::default()));
        bench.peer("b", Role::Primary, 1, Of::Run);
    }
    bench.take();
    bench.give(Input::Worker(id, ToDaemon::MayRest(duties.clone())));
    assert!(bench.orders().is_empty(), "there are no trunks yet");
    for trunk in opened(&bench) {
        bench.give(Input::TrunkUp(trunk));
    }
    bench.give(Input::Worker(id, ToDaemon::MayRest(duties.clone())));
    assert_eq!(bench.orders(), [Order::Rest { lease: None }]);
    bench.give(Input::Worker(id, ToDaemon::Alive));
    bench.take();
    bench
}

fn opened(bench: &DaemonBench) -> Vec<TrunkId> {
    let open = |action: &Action| match action {
        Action::OpenTrunk(id, _) => Some(*id),
        _ => None,
    };
    bench.actions.iter().filter_map(open).collect()
}

/// The leases that were renewed since the last look, and when their holders wake.
fn carried(bench: &DaemonBench) -> Vec<(Carried, Instant)> {
    let carried = |action: &Action| match action {
        Action::Carry { lease, wake_at, .. } => Some((*lease, *wake_at)),
        _ => None,
    };
    bench.actions.iter().filter_map(carried).collect()
}

/// What was said over trunks since the last look.
fn said(bench: &DaemonBench) -> Vec<(TrunkId, Sessions)> {
    let said = |action: &Action| match action {
        Action::SayOnTrunk { id, message } => Some((*id, Sessions::decode(message).unwrap())),
        _ => None,
    };
    bench.actions.iter().filter_map(said).collect()
}

/// The calls of `status` that were asked for since the last look.
fn checks(bench: &DaemonBench) -> Vec<u64> {
    let check = |action: &Action| match action {
        Action::Check(id, _) => Some(*id),
        _ => None,
    };
    bench.actions.iter().filter_map(check).collect()
}

fn answer(bench: &mut DaemonBench, trunk: TrunkId, round: u64, changed: &[u64]) {
    let message = Sessions { round, numbers: changed.to_vec() }.encode();
    bench.give(Input::TrunkSaid(trunk, message));
}

fn ended(bench: &mut DaemonBench, code: i32) {
    let ended = |id| Checked { id, exit: Exit::Code(code), took: ms(2), output: Vec::new() };
    let all = checks(bench).into_iter().map(ended).collect();
    bench.give(Input::Checked(all));
}

/// A heartbeat at which everything is as before.
fn beat(bench: &mut DaemonBench, code: i32) {
    bench.wait(s(1));
    ended(bench, code);
    for (trunk, again) in said(bench) {
        answer(bench, trunk, again.round, &[]);
    }
}

#[test]
fn at_each_heartbeat_the_votes_are_asked_for_and_status_is_called_and_the_worker_hears_of_its_lease() {
    let mut bench = resting(Role::Primary);
    let mut told = Vec::new();
    for beats in 1..=6 {
        let began = bench.now + s(1);
        beat(&mut bench, 0);
        assert_eq!((said(&bench).len(), checks(&bench).len()), (2, 1), "heartbeat {beats}");
        for (lease, wake_at) in carried(&bench) {
            assert_eq!((lease, wake_at), (Carried { epoch: 1, until: began + s(3) }, began + ms(2_500)));
            told.push(beats);
        }
        assert!(bench.orders().is_empty(), "it sleeps");
        bench.take();
    }
    assert_eq!(told, [1, 2, 3, 4, 5, 6]);
    assert!(bench.daemon.resources()[0].holds_lease(bench.now));
}

#[test]
fn a_lease_is_not_renewed_without_a_majority() {
    let mut bench = resting(Role::Primary);
    for _ in 0..3 {
        bench.wait(s(1));
        ended(&mut bench, 0);
        assert!(carried(&bench).is_empty(), "nobody answers");
        bench.take();
    }
}

#[test]
fn an_answer_that_has_changed_wakes_the_worker() {
    let mut bench = resting(Role::Secondary);
    bench.wait(s(1));
    ended(&mut bench, 1);
    let (trunk, again) = said(&bench).remove(0);
    answer(&mut bench, trunk, again.round, &again.numbers);
    assert_eq!(bench.orders(), [wake(None)]);
}

#[test]
fn a_status_that_says_something_new_wakes_the_worker() {
    for (role, code) in [(Role::Primary, 1), (Role::Secondary, 0), (Role::Primary, 2)] {
        let mut bench = resting(role);
        bench.wait(s(1));
        ended(&mut bench, code);
        assert_eq!(bench.orders(), [wake(Some(Exit::Code(code)))], "{role}: {code}");
        let told = bench.told();
        assert!(told.iter().any(|event| matches!(event, Event::HookEnded { hook: Hook::Status, .. })), "{told:?}");
        bench.take();
        bench.wait(s(1));
        assert_eq!((said(&bench).len(), checks(&bench).len()), (0, 0));
    }
}

#[test]
fn a_standby_that_is_not_ready_any_more_wakes() {
    let mut bench = resting(Role::Secondary);
    bench.wait(s(1));
    let id = checks(&bench)[0];
    let output = Vec::from(["not ready: 20 s behind".to_string()]);
    bench.give(Input::Checked(Vec::from([Checked { id, exit: Exit::Code(1), took: ms(5), output }])));
    assert_eq!(bench.orders(), [wake(None)]);
}

#[test]
fn an_order_waits_until_the_script_is_not_run_for_the_worker_any_more() {
    let mut bench = resting(Role::Primary);
    bench.wait(s(1));
    let call = checks(&bench)[0];
    bench.take();
    bench.set_role(Role::Secondary);
    assert!(bench.actions.iter().any(|action| matches!(action, Action::EndCheck(id) if *id == call)));
    assert_eq!(bench.orders(), []);
    bench.give(Input::Checked(Vec::from([Checked {
        id: call,
        exit: Exit::Signal(9),
        took: ms(1),
        output: Vec::new(),
    }])));
    assert!(matches!(bench.orders()[..], [Order::Wake { .. }, Order::End { .. }]), "{:?}", bench.orders());
}

#[test]
fn a_script_that_does_not_end_holds_an_order_up_for_a_moment_alone() {
    let mut bench = resting(Role::Primary);
    bench.wait(s(1));
    bench.take();
    bench.set_role(Role::Secondary);
    bench.wait(ms(250));
    assert!(matches!(bench.orders()[..], [Order::Wake { .. }, Order::End { .. }]), "{:?}", bench.orders());
}

#[test]
fn a_status_that_takes_too_long_is_the_workers_to_mind() {
    let mut bench = resting(Role::Secondary);
    for beats in 1..=3 {
        bench.wait(s(1));
        let said = said(&bench);
        assert_eq!((checks(&bench).len(), said.len()), (1, 2 * beats), "one call at a time; the others hear as ever");
        for (trunk, again) in said {
            answer(&mut bench, trunk, again.round, &[]);
        }
        assert_eq!(bench.orders(), []);
    }
    bench.wait(s(1));
    assert!(bench.actions.iter().any(|action| matches!(action, Action::EndCheck(_))));
}

#[test]
fn who_begins_to_rest_is_heard_at_the_next_heartbeat_and_then_at_every_third() {
    let duties = Duties { beats: 3, status: None, ..duties(Role::Secondary) };
    let mut bench = rest(DaemonBench::with_lease("", "auto_takeover off"), Role::Secondary, &duties);
    let spoke: Vec<bool> = (0..7)
        .map(|_| {
            bench.take();
            beat(&mut bench, 1);
            !said(&bench).is_empty()
        })
        .collect();
    assert_eq!(spoke, [true, false, false, true, false, false, true]);
}

#[test]
fn a_trunk_that_is_lost_wakes_the_worker_at_its_next_heartbeat() {
    let mut bench = resting(Role::Primary);
    bench.wait(s(1));
    ended(&mut bench, 0);
    let (trunk, _) = said(&bench).remove(0);
    bench.take();
    bench.give(Input::TrunkLost(trunk));
    assert_eq!(bench.orders(), []);
    bench.wait(s(1));
    assert_eq!(bench.orders(), [wake(None)]);
}

#[test]
fn among_few_resources_a_trunk_is_given_up_after_the_timeout() {
    let mut bench = rest(
        DaemonBench::with_lease("", "timeout 2"),
        Role::Secondary,
        &Duties { status: None, ..duties(Role::Secondary) },
    );
    let is_closed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::CloseTrunk(_)));
    bench.wait(ms(2_900));
    assert!(!is_closed(&bench));
    bench.wait(ms(200));
    assert!(is_closed(&bench));
}

/// A heartbeat that nobody answers: what was said, and the second trunks.
fn silence(bench: &mut DaemonBench) -> (Vec<(TrunkId, Sessions)>, Vec<TrunkId>) {
    bench.wait(s(1));
    ended(bench, 0);
    let asked = said(bench);
    bench.wait(ms(499));
    assert_eq!(opened(bench), []);
    bench.wait(ms(1));
    let second = opened(bench);
    bench.take();
    (asked, second)
}

fn closed(bench: &DaemonBench) -> Vec<TrunkId> {
    let closed = |action: &Action| if let Action::CloseTrunk(id) = action { Some(*id) } else { None };
    bench.actions.iter().filter_map(closed).collect()
}

#[test]
fn a_second_trunk_that_answers_first_carries_the_leases_and_the_workers_call_again_in_turn() {
    let mut bench = resting(Role::Primary);
    let began = bench.now + s(1);
    let (asked, second) = silence(&mut bench);
    crowd(&mut bench);
    bench.give(Input::TrunkUp(second[0]));
    assert_eq!((closed(&bench), said(&bench)), ([asked[0].0].to_vec(), [(second[0], asked[0].1.clone())].to_vec()));
    answer(&mut bench, second[0], asked[0].1.round, &[]);
    assert_eq!(carried(&bench)[0].0.until, began + s(3), "it counts from the first question");
    assert_eq!(bench.orders(), [], "it is not its turn");
    while bench.orders().is_empty() && bench.now < began + s(5) {
        bench.take();
        beat(&mut bench, 0);
    }
    assert_eq!(bench.orders().get(1), Some(&Order::CallAgain(of("b"))));
}

#[test]
fn a_second_trunk_that_fails_is_tried_again_in_the_name_of_a_resource_that_is_still_there() {
    let mut bench = resting(Role::Primary);
    let (_, second) = silence(&mut bench);
    let mut config = lease_config(&["b", "c"], "", "");
    config.resources[0].name = "other".to_string();
    bench.reload(config);
    bench.give(Input::TrunkLost(second[0]));
    bench.take();
    bench.wait(ms(500));
    let greets = |action: &Action| match action {
        Action::OpenTrunk(_, call) => Some(Greeting::decode(&call.greeting)?.resource),
        _ => None,
    };
    assert_eq!(bench.actions.iter().filter_map(greets).collect::<Vec<_>>(), ["other"]);
}

#[test]
fn a_node_that_is_only_slow_keeps_its_trunk_and_nobody_wakes() {
    let mut bench = resting(Role::Primary);
    let (asked, second) = silence(&mut bench);
    asked.iter().for_each(|(trunk, again)| answer(&mut bench, *trunk, again.round, &[]));
    second.iter().for_each(|trunk| bench.give(Input::TrunkUp(*trunk)));
    assert_eq!((closed(&bench), bench.orders(), second.len()), (second, Vec::new(), 2));
}

#[test]
fn who_is_woken_hears_until_when_its_lease_has_been_renewed() {
    let mut bench = resting(Role::Primary);
    beat(&mut bench, 0);
    assert_eq!(bench.orders(), [], "it knows of enough");
    let until = bench.now + s(3);
    bench.give(Input::Worker(bench.worker(), ToDaemon::Woke));
    assert_eq!(bench.orders(), [Order::Wake { lease: Some(Carried { epoch: 1, until }), status: None }]);
}

#[test]
fn trunks_that_a_new_configuration_does_not_need_are_closed_with_their_keys() {
    let mut bench = resting(Role::Secondary);
    bench.reload(lease_config(
        &["b", "c"],
        "",
        "key {\n algorithm SHA256\n secret \"correct horse battery staple\"\n}",
    ));
    assert_eq!(bench.actions.iter().filter(|action| matches!(action, Action::CloseTrunk(_))).count(), 2);
}

#[test]
fn a_holder_that_does_not_answer_is_replaced_while_its_lease_runs() {
    let mut bench = resting(Role::Primary);
    for _ in 0..40 {
        beat(&mut bench, 0);
        if bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_))) {
            return assert!(bench.daemon.resources()[0].lease_until().unwrap() > bench.now);
        }
        bench.take();
    }
    panic!("it was asked after some heartbeats");
}

#[test]
fn a_holder_that_sleeps_through_the_end_of_its_lease_is_replaced() {
    let mut bench = resting(Role::Primary);
    let until = bench.daemon.resources()[0].lease_until().unwrap();
    while !bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_))) {
        assert!(bench.now < until + ms(200), "nobody has renewed it");
        bench.wait(ms(20));
        ended(&mut bench, 0);
        bench.actions.retain(|action| !matches!(action, Action::Check(..)));
    }
    assert!(bench.now < until, "there is time to stop what runs");
}

#[test]
fn a_main_daemon_that_was_late_itself_hears_a_sleeping_holder_before_it_replaces_it() {
    let is_killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    let mut bench = resting(Role::Primary);
    let until = bench.daemon.resources()[0].lease_until().unwrap();
    bench.now = until;
    bench.give(Input::Timer);
    assert!(!is_killed(&bench), "it has woken by itself, and renewed its lease, but nobody has read that");
    bench.wait(s(1));
    assert!(is_killed(&bench), "it has not");
}

/// As if many other workers had just been woken.
fn crowd(bench: &mut DaemonBench) {
    bench.daemon.crowd(bench.now + s(2));
}

#[test]
fn in_a_crowd_a_standby_hears_of_complaints_once_and_before_the_order_that_cannot_wait() {
    // The second one comes in the moment in which it has its turn.
    for after in [s(0), ms(2_500)] {
        let mut bench = resting(Role::Secondary);
        crowd(&mut bench);
        let watchdog = bench.peer("c", Role::Watchdog, 100, Of::Unknown);
        (0..3).for_each(|_| bench.said(watchdog, &Said::Complaint { released: false }));
        assert_eq!(bench.orders(), []);
        bench.now = bench.now + after;
        bench.set_role(Role::Watchdog);
        let orders = bench.orders();
        assert!(matches!(orders[..], [Order::Wake { .. }, Order::Complaint, Order::Leave { .. }]), "{orders:?}");
    }
}

#[test]
fn in_a_crowd_a_watchdog_hears_of_silence_later_and_does_not_take_itself_for_late() {
    let mut bench = resting_with(Role::Watchdog, &Duties { status: None, ..duties(Role::Watchdog) });
    crowd(&mut bench);
    let heard = bench.now;
    bench.wait(s(2));
    assert_eq!(bench.orders(), []);
    bench.wait(s(1));
    assert_eq!(bench.orders(), [wake(None), Order::Complain { at: heard + ms(2_500), released: false }]);
}

#[test]
fn a_watchdog_that_complains_does_not_begin_to_rest() {
    let duties = Duties { status: None, ..duties(Role::Watchdog) };
    let mut bench = resting_with(Role::Watchdog, &duties);
    bench.wait(s(2));
    bench.take();
    bench.give(Input::Worker(bench.worker(), ToDaemon::MayRest(duties)));
    assert_eq!(bench.orders(), []);
}

#[test]
fn in_a_crowd_the_loss_of_a_primary_wakes_at_once_the_standby_that_has_to_fence() {
    for (inside, orders) in [("", 0), ("fence /off", 2)] {
        let mut bench = rest(DaemonBench::with_lease("", inside), Role::Secondary, &duties(Role::Secondary));
        crowd(&mut bench);
        let mut out = Vec::from([Action::Order { id: bench.worker(), order: Order::ServedBy(None) }]);
        bench.daemon.keeper.deliver(&mut Context { now: bench.now, common: &mut bench.daemon.common, out: &mut out });
        assert_eq!(out.len(), orders, "{inside}: {out:?}");
    }
}

// At the other end

fn greeting(node: &str, resource: &str) -> List {
    let [version, node, resource] = ["1", node, resource].map(ToString::to_string);
    Greeting { version, node, resource }.encode()
}

fn greet(bench: &mut DaemonBench, conn: u64, from: &str, node: &str) -> bool {
    let caller = DaemonBench::caller(from);
    bench.give(Input::Hello { conn: ConnId(conn), caller, message: greeting(node, RESOURCE) });
    bench.is_welcome(ConnId(conn))
}

fn repeat(bench: &mut DaemonBench, trunk: u64, sessions: &[u64]) -> Vec<u64> {
    let again = Sessions { round: 5, numbers: sessions.to_vec() };
    bench.give(Input::Said(ConnId(trunk), again.encode()));
    let answer = bench.actions.iter().rev().find_map(|action| match action {
        Action::Tell { conn, message } if conn.0 == trunk => Some(Sessions::decode(message).unwrap()),
        _ => None,
    });
    let answer = answer.expect("an answer");
    assert_eq!(answer.round, 5);
    answer.numbers
}

/// A node that votes for `b`, whose worker has said so twice.
fn voter() -> (DaemonBench, ConnId, u64) {
    let mut bench = DaemonBench::with_lease("", "");
    let conn = bench.peer("b", Role::Primary, 1, Of::Run);
    bench.beat(conn, 2, Of::Run, Some(DaemonBench::ask_of("b", Kind::Vote, 1)));
    for (record, _) in bench.records() {
        bench.recorded(record, Ok(()));
    }
    bench.beat(conn, 3, Of::Run, Some(renewal("b")));
    let session = bench.heard(conn).iter().find_map(|heard| heard.session).expect("it knows how it is called");
    assert!(greet(&mut bench, 900, "10.0.0.2", "b"));
    (bench, conn, session)
}

#[test]
fn what_a_daemon_repeats_for_its_worker_renews_the_vote_and_counts_as_a_sign_of_life() {
    let (mut bench, _, session) = voter();
    for _ in 0..40 {
        bench.wait(s(1));
        assert_eq!(repeat(&mut bench, 900, &[session]), NONE);
    }
    assert!(!bench.told().iter().any(|event| matches!(event, Event::PeerGone { .. })));
    let vote = bench.daemon.resources()[0].peers().bound(bench.now).map(|bound| (bound.holder.to_string(), bound.left));
    assert_eq!(vote, Some(("b".to_string(), ms(4040))));
}

#[test]
fn who_would_be_answered_otherwise_is_told_that() {
    let (mut bench, conn, session) = voter();
    assert_eq!(repeat(&mut bench, 900, &[session, 4711]), [4711], "nobody is connected by that name");
    bench.set_role(Role::Secondary);
    assert_eq!(repeat(&mut bench, 900, &[session]), [session], "this node has another role");
    bench.beat(conn, 4, Of::Run, Some(renewal("b")));
    assert_eq!(repeat(&mut bench, 900, &[session]), NONE);
    bench.said(
        conn,
        &Said::Release(crate::lease::Release {
            node: "b".to_string(),
            epoch: 1,
            successor: None,
            reserve: Duration::ZERO,
            was_held: true,
        }),
    );
    assert_eq!(repeat(&mut bench, 900, &[session]), [session], "its vote was given back");
}

#[test]
fn a_daemon_speaks_for_the_workers_of_its_own_node_alone() {
    let (mut bench, _, session) = voter();
    assert!(greet(&mut bench, 901, "10.0.0.3", "c"));
    assert_eq!(repeat(&mut bench, 901, &[session]), [session]);
    assert!(!greet(&mut bench, 902, "10.0.0.3", "a"), "this node's own name");
    assert!(!greet(&mut bench, 903, "10.0.0.3", "x"), "a node without a section");
    assert!(!greet(&mut bench, 904, "192.0.2.1", "b"), "a stranger");
    assert!(greet(&mut bench, 905, "10.0.0.3", "b"), "without a key that is anybody's word");
    assert_eq!(repeat(&mut bench, 905, &[session]), NONE, "a node may have several addresses");
    assert_eq!(repeat(&mut bench, 900, &[session]), NONE, "and the first trunk is still heard");
}

#[test]
fn a_trunk_ends_with_the_key_that_it_was_opened_with() {
    let keyed = lease_config(&["b", "c"], "", "key {\n algorithm SHA256\n secret \"correct horse battery staple\"\n}");
    let plain = lease_config(&["b", "c"], "", "");
    let mut bench = DaemonBench::without_record(plain);
    let conn = bench.peer("b", Role::Secondary, 1, Of::Stopped);
    assert!(greet(&mut bench, 900, "10.0.0.2", "b"));
    let session = bench.heard(conn).iter().find_map(|heard| heard.session).unwrap();
    assert_eq!(repeat(&mut bench, 900, &[session]), NONE);
    bench.reload(keyed);
    assert!(bench.is_closed(ConnId(900)));
}

#[test]
fn what_its_worker_watches_is_looked_at_now_and_then() {
    let watched = Duties { status_beats: 2, ..duties(Role::Secondary) };
    let mut bench = resting_with(Role::Secondary, &watched);
    let mut count = 0;
    for _ in 0..2 {
        bench.take();
        bench.wait(s(1));
        count += checks(&bench).len();
        ended(&mut bench, 1);
        let rounds = said(&bench);
        rounds.into_iter().for_each(|(trunk, again)| answer(&mut bench, trunk, again.round, &NONE));
    }
    assert_eq!(count, 1);
}

#[test]
fn of_hundreds_that_rest_each_is_asked_less_often_for_a_sign_of_life() {
    assert_eq!([1, 320, 1_000].map(|resources| sign_beats(s(1), resources)), [20, 20, 62]);
}
