//! The daemon's side of one resource with the lease.

use super::liveness::LONGEST_START;
use super::process::end_budget;
use super::*;
use crate::daemon::{Daemon, PeerProtocol};
use crate::event::GiveUp;
use crate::lease::Grant;
use crate::lease::{Ask, GivenBack, Kind, Release, Terms};
use crate::succession::{Found, Waiting};
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::Said;
use crate::worker::Farewell;
use crate::worker::LeaseReport;
use crate::worker::ToDaemon;
use alloc::string::ToString;
use alloc::vec::Vec;

const TERMS: Terms = Terms { lease: Duration::from_secs(3), stop: Duration::from_secs(1), kills: false };

fn held(bench: &DaemonBench) -> LeaseReport {
    LeaseReport {
        epoch: Some(1),
        until: Some(bench.now + s(3)),
        in_reach: 3,
        votes: 3,
        voters: 3,
        runs_until: Some(bench.now + s(3)),
        others: crate::fence::Testimony::default(),
        ..LeaseReport::default()
    }
}

fn of(role: Role, here: &str, inside: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease(here, inside);
    bench.set_role(role);
    let state = match role {
        Role::Primary => State::Run,
        _ => State::Stopped,
    };
    let lease = (role == Role::Primary).then(|| held(&bench));
    bench.reports(state, lease);
    bench.take();
    bench
}

/// Time passes, and the worker reports at every heartbeat.
fn wait(bench: &mut DaemonBench, heartbeats: u32, state: State) {
    for _ in 0..heartbeats {
        bench.wait(s(1));
        let lease = (bench.role() == Role::Primary).then(|| held(bench));
        bench.reports(state, lease);
    }
}

fn released_by(node: &str, successor: Option<&str>) -> Release {
    let successor = successor.map(ToString::to_string);
    Release { node: node.to_string(), epoch: 1, successor, reserve: s(2), was_held: true }
}

fn release(node: &str, successor: Option<&str>) -> Said {
    Said::Release(released_by(node, successor))
}

fn complain(bench: &mut DaemonBench, conn: ConnId, released: bool) {
    bench.said(conn, &Said::Complaint { released });
}

fn noted(script: &str) -> crate::succession::Left {
    crate::succession::Left { runs: script.into(), is_in_hand: false }
}

#[test]
fn who_only_stops_what_was_left_running_knows_that_a_lease_is_running_out() {
    let mut bench = of(Role::Primary, "", "");
    bench.worker_exits(WorkerExit::Signal(9));
    bench.take();
    bench.set_role(Role::Init);
    let [(_, cleaner)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
    assert!(
        cleaner.lease.is_none() && cleaner.in_haste,
        "an orphaned call that ignores TERM must not outlast the votes"
    );
}

#[test]
fn a_secondary_is_served_by_a_primary_that_beats_until_that_is_silent() {
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!(bench.orders(), [Order::ServedBy(Some("tcp4://10.0.0.2".to_string()))]);
    bench.take();
    bench.beat(b, 2, State::Run, None);
    assert!(bench.orders().is_empty());
    bench.wait(ms(1_999));
    assert!(bench.orders().is_empty());
    bench.wait(ms(1));
    assert_eq!(bench.orders(), [Order::ServedBy(None)]);
}

#[test]
fn the_end_of_a_primarys_connection_is_told_at_once() {
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.take();
    bench.give(crate::daemon::Input::Gone { conn: b, why: None });
    assert_eq!(bench.orders(), [Order::ServedBy(None)]);
}

#[test]
fn complaints_alone_make_nobody_stand_and_are_told() {
    let mut bench = of(Role::Secondary, "", "");
    let c = bench.peer("c", Role::Watchdog, 100, State::Unknown);
    bench.take();
    (0..9).for_each(|_| complain(&mut bench, c, false));
    assert!(!bench.is_told_to_stand());
    assert!(bench.told().iter().any(|event| matches!(event, Event::ComplaintHeard { count: 9, .. })));
}

/// The word of the watchdog is quicker than that of the primary, which may not arrive.
#[test]
fn a_watchdog_that_tells_of_a_release_before_the_primary_is_gone_is_not_forgotten() {
    for (later, stands) in [(ms(1), true), (ms(1_100), false)] {
        let mut bench = of(Role::Secondary, "", "");
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        let c = bench.peer("c", Role::Watchdog, 100, State::Unknown);
        bench.take();
        complain(&mut bench, c, true);
        assert!(bench.orders().is_empty(), "a primary is connected");
        bench.wait(later);
        bench.give(crate::daemon::Input::Gone { conn: b, why: None });
        assert!(bench.orders().contains(&Order::ServedBy(None)));
        assert_eq!(bench.is_told_to_stand(), stands);
    }
}

/// By `b`, a moment ago.
fn given_back(bench: &DaemonBench, epoch: u64) -> Option<GivenBack> {
    let hold = crate::timing::terms(bench.daemon.resources()[0].settings()).hold();
    Some(GivenBack { node: "b".to_string(), epoch, until: bench.now + hold })
}

#[test]
fn a_lease_that_was_given_back_need_not_be_waited_for() {
    let mut bench = of(Role::Secondary, "", "");
    let c = bench.peer("c", Role::Watchdog, 100, State::Unknown);
    bench.take();
    complain(&mut bench, c, true);
    assert_eq!(bench.orders(), [Order::Stand { highest: 0, released: true, given_back: None }]);
    // Its last holder says so itself.
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.take();
    bench.said(b, &release("b", Some("a")));
    assert_eq!(
        bench.orders(),
        [Order::ServedBy(None), Order::Stand { highest: 1, released: true, given_back: given_back(&bench, 1) }]
    );
    // For another one.
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.take();
    bench.said(b, &release("b", Some("c")));
    assert_eq!(bench.orders(), [Order::ServedBy(None)]);
}

/// The worker that stands has rested, and heard nothing of the epoch since.
#[test]
fn who_stands_is_told_what_this_node_has_voted_for() {
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Vote, 7)));
    let (id, _) = bench.records().pop().expect("a record is to be written");
    bench.recorded(id, Ok(()));
    bench.take();
    bench.said(b, &Said::Release(Release { epoch: 7, ..released_by("b", Some("a")) }));
    assert_eq!(
        bench.orders(),
        [Order::ServedBy(None), Order::Stand { highest: 7, released: true, given_back: given_back(&bench, 7) }]
    );
}

#[test]
fn who_is_named_as_successor_does_not_hold_off_after_failed_starts() {
    for (successor, stands) in [("a", true), ("c", false)] {
        let mut bench = of(Role::Primary, "", "");
        bench.worker_exits(WorkerExit::Farewell(Farewell::GaveUp(GiveUp::StartsFailed(2))));
        bench.reports(State::Stopped, None);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        bench.take();
        bench.said(b, &release("b", Some(successor)));
        assert_eq!(bench.is_told_to_stand(), stands, "{successor}: {:?}", bench.orders());
    }
}

#[test]
fn a_secondary_whose_worker_has_won_is_primary_with_that_lease() {
    let mut bench = of(Role::Secondary, "", "");
    let grant = Grant { epoch: 5, until: bench.now + s(3), terms: TERMS };
    let id = bench.worker();
    bench.give(crate::daemon::Input::Worker(id, ToDaemon::Won(grant)));
    assert_eq!(bench.role(), Role::Primary);
    assert!(matches!(&bench.orders()[..], [Order::End { hurry: true, .. }]));
    bench.worker_ends();
    let (_, assignment) = bench.started().pop().unwrap();
    assert_eq!((assignment.role, assignment.lease.unwrap().grant), (Role::Primary, Some(grant)));
}

#[test]
fn a_secondary_that_hears_a_primary_again_gives_back_what_it_has_won() {
    let mut bench = of(Role::Secondary, "", "");
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.take();
    let grant = Grant { epoch: 5, until: bench.now + s(3), terms: TERMS };
    let id = bench.worker();
    bench.give(crate::daemon::Input::Worker(id, ToDaemon::Won(grant)));
    assert_eq!(bench.role(), Role::Secondary);
    assert_eq!(bench.orders(), [Order::StandDown]);
}

/// The worker had heard of a primary before the daemon heard that it has won, and then the daemon lost that primary.
#[test]
fn a_lease_that_was_won_and_given_back_is_not_handed_to_the_next_worker() {
    let mut bench = of(Role::Secondary, "", "");
    let grant = Grant { epoch: 5, until: bench.now + s(3), terms: TERMS };
    let id = bench.worker();
    bench.give(crate::daemon::Input::Worker(id, ToDaemon::Won(grant)));
    let release = Release { node: "a".to_string(), epoch: 5, successor: None, reserve: s(2), was_held: true };
    bench.give(crate::daemon::Input::Worker(id, ToDaemon::Release(release)));
    bench.worker_ends();
    let (_, assignment) = bench.started().pop().unwrap();
    assert_eq!((assignment.role, assignment.lease.unwrap().grant), (Role::Primary, None));
}

#[test]
fn force_is_told_and_reaches_the_worker_in_every_role() {
    let force = |bench: &mut DaemonBench| {
        let resources = Vec::from([RESOURCE.to_string()]);
        bench.control(&crate::wire::request::Request::SetRole { role: Role::Primary, resources, force: true });
    };
    let mut bench = of(Role::Primary, "", "");
    force(&mut bench);
    assert_eq!(bench.orders(), [Order::Force]);
    for role in [Role::Init, Role::Secondary, Role::Watchdog] {
        let mut bench = DaemonBench::with_lease("", "");
        bench.set_role(role);
        bench.take();
        force(&mut bench);
        assert!(bench.told().contains(&Event::Forced), "{role}");
        if role != Role::Init {
            bench.worker_ends();
        }
        let (_, assignment) = bench.started().pop().unwrap();
        assert!(assignment.role == Role::Primary && assignment.lease.unwrap().force, "{role}");
        // The word of the operator was for that one.
        bench.take();
        bench.wait(s(2));
        bench.worker_exits(WorkerExit::Signal(11));
        bench.wait(s(2));
        let (_, assignment) = bench.started().pop().unwrap();
        assert!(!assignment.lease.unwrap().force, "{role}");
    }
}

#[test]
fn the_word_of_an_operator_holds_when_a_reload_brings_another_script() {
    let mut bench = of(Role::Primary, "", "");
    bench.worker_begins();
    bench.reports(State::Run, Some(crate::worker::LeaseReport { is_forced: true, ..Default::default() }));
    let mut config = lease_config(&["b", "c"], "", "");
    config.resources[0].exec = crate::testing::assignment(Role::Primary, "exec /other").resource.exec;
    bench.reload(config);
    bench.worker_ends();
    let (_, assignment) = bench.started().pop().unwrap();
    assert!(assignment.role == Role::Primary && assignment.lease.unwrap().force);
}

#[test]
fn a_primarys_worker_that_is_frozen_is_killed_before_its_lease_ends() {
    let mut bench = of(Role::Primary, "", "");
    let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    bench.worker_begins();
    wait(&mut bench, 5, State::Run);
    assert!(!killed(&bench));
    bench.wait(ms(2_499));
    assert!(!killed(&bench));
    bench.wait(ms(1));
    assert!(killed(&bench));
    assert!(bench.told().contains(&Event::WorkerKilled(WorkerFault::Silent)));
    bench.take();
    bench.wait(s(20));
    assert!(!killed(&bench), "once is enough, however long it takes to be gone");
    bench.worker_exits(WorkerExit::Signal(9));
    bench.wait(ms(1));
    assert_eq!(bench.started().len(), 1, "another one takes its place at once");
    bench.worker_begins();
    wait(&mut bench, 1, State::Run);
    bench.take();
    bench.wait(ms(2_500));
    assert!(killed(&bench), "the next one, too");
}

#[test]
fn a_silent_worker_that_is_one_of_many_has_until_a_while_after_the_end_of_its_lease() {
    for (others, is_killed_early) in [(0, true), (40, false)] {
        let mut config = lease_config(&["b", "c"], "", "");
        let first = config.resources[0].clone();
        let other = |at| crate::config::Resource { name: alloc::format!("other{at}"), ..first.clone() };
        config.resources.extend((0..others).map(other));
        let mut bench = DaemonBench::without_record(config);
        bench.set_role(Role::Primary);
        bench.worker_begins();
        let lease = LeaseReport { runs_until: Some(bench.now + s(2)), ..held(&bench) };
        bench.reports(State::Run, Some(lease));
        let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
        bench.wait(ms(1_999));
        assert_eq!(killed(&bench), is_killed_early, "beside {others}");
        // When all have lost their leases at once they are late, and those in their places would stop too late.
        let budget = first.last_budget();
        bench.wait(budget / 4);
        assert_eq!(killed(&bench), is_killed_early, "beside {others}");
        bench.wait(ms(2));
        assert!(killed(&bench), "beside {others}");
    }
}

#[test]
fn a_worker_that_runs_hears_that_a_reload_makes_it_one_of_many_and_of_few_again() {
    let few = lease_config(&["b", "c"], "", "");
    let mut many = few.clone();
    let other = |at| crate::config::Resource { name: alloc::format!("other{at}"), ..few.resources[0].clone() };
    many.resources.extend((0..40).map(other));
    let mut bench = DaemonBench::without_record(few.clone());
    bench.set_role(Role::Primary);
    for (config, told) in [(few.clone(), None), (many.clone(), Some(true)), (many, None), (few, Some(false))] {
        bench.take();
        bench.reload(config);
        assert_eq!(bench.orders(), Vec::from_iter(told.map(Order::OneOfMany)));
    }
}

/// A daemon starts with the script `/new`, and finds that `left` may run.
fn finds(left: &str, role_on_start: &str) -> DaemonBench {
    let config = lease_config(&["b", "c"], "", &alloc::format!("exec /new role_on_start {role_on_start}"));
    let mut bench = DaemonBench::without_record(config.clone());
    let found = Found { left: [(RESOURCE.to_string(), noted(left))].into(), ..Found::default() };
    (bench.daemon, bench.actions) = Daemon::with_found(bench.now, config, PeerProtocol::Lease, 1, found);
    bench
}

/// Role and script of the workers that were started since this was asked last.
fn workers(bench: &mut DaemonBench) -> Vec<(Role, String)> {
    let started = bench.started().into_iter().map(|(_, of)| (of.role, of.resource.exec.to_string())).collect();
    bench.take();
    started
}

#[test]
fn what_another_script_has_left_is_stopped_by_that_one_before_anything_else() {
    for role in [Role::Primary, Role::Secondary, Role::Watchdog, Role::Init] {
        let mut bench = finds("/old", role.as_str());
        assert!(bench.told().contains(&Event::LeftOver { runs: "/old".into() }));
        assert!(matches!(bench.orders()[..], [Order::Leave { goes_on: false, .. }]), "{role}");
        assert_eq!(workers(&mut bench), [(Role::Secondary, "/old".into())], "{role}");
        bench.reports(State::Stopped, None);
        bench.worker_ends();
        assert_eq!(workers(&mut bench), [(role, "/new".into())]);
    }
}

#[test]
fn a_script_of_before_is_called_with_kill_only_if_its_own_file_has_said_that_it_knows_that() {
    let config = |lines: &str| lease_config(&["b", "c"], "", &alloc::format!("role_on_start secondary {lines}"));
    let knows_kill = |bench: &DaemonBench| bench.started().last().unwrap().1.resource.kill_timeout.is_some();
    let mut bench = DaemonBench::without_record(config("exec /new"));
    for name in [RESOURCE, "removed"] {
        let found = Found { left: [(name.to_string(), noted("/old"))].into(), ..Found::default() };
        (bench.daemon, bench.actions) =
            Daemon::with_found(bench.now, config("exec /new kill_timeout 1"), PeerProtocol::Lease, 1, found);
        let old = bench.started().into_iter().find(|(_, of)| of.resource.exec == "/old".into()).unwrap();
        assert_eq!(old.1.resource.kill_timeout, None, "{name}");
    }
    for (before, after, knows) in [("kill_timeout 1", "", true), ("", "kill_timeout 1", false)] {
        let mut bench = DaemonBench::without_record(config(&alloc::format!("exec /old {before}")));
        bench.reports(State::Run, None);
        bench.reload(config(&alloc::format!("exec /new {after}")));
        bench.worker_exits(WorkerExit::Signal(9));
        bench.wait(s(2));
        assert_eq!(knows_kill(&bench), knows);
    }
}

#[test]
fn what_has_left_the_file_is_not_stopped_beside_what_has_run_on_and_may_be_the_same() {
    let config = lease_config(&["b", "c"], "", "exec /r");
    let mut bench = DaemonBench::without_record(config.clone());
    let waiting = Waiting {
        until: bench.now + s(3),
        is_forced: false,
        budget: crate::lease::Budget { span: s(1), kills: false },
        program: "/r".into(),
        counts: Default::default(),
    };
    let (left, waiting) = ([("renamed".to_string(), noted("/r"))].into(), [(RESOURCE.to_string(), waiting)].into());
    (bench.daemon, bench.actions) =
        Daemon::with_found(bench.now, config, PeerProtocol::Lease, 1, Found { left, waiting, ..Found::default() });
    assert!(bench.told().iter().any(|event| matches!(event, Event::LeftBehind { .. })));
    assert_eq!(workers(&mut bench), [(Role::Primary, "/r".into())]);
}

#[test]
fn a_standby_takes_the_new_script_as_soon_as_the_old_one_has_stopped_what_it_could_not() {
    let mut bench = finds("/old", "secondary");
    bench.reports(State::Failed, None);
    bench.worker_ends();
    bench.wait(s(2));
    bench.take();
    bench.reports(State::Stopped, None);
    assert!(matches!(bench.orders()[..], [Order::Leave { .. }]));
    bench.worker_ends();
    assert_eq!(workers(&mut bench), [(Role::Secondary, "/new".into())]);
}

#[test]
fn what_the_same_script_has_left_is_left_to_the_worker_that_finds_it() {
    assert_eq!(workers(&mut finds("/new", "primary")), [(Role::Primary, "/new".into())]);
    assert_eq!(workers(&mut finds("/new", "init")), [(Role::Secondary, "/new".into())], "there is none");
}

#[test]
fn what_another_script_has_left_and_cannot_stop_stays_in_its_care() {
    for role in [Role::Secondary, Role::Init] {
        let mut bench = finds("/old", role.as_str());
        bench.take();
        bench.reports(State::Failed, None);
        bench.worker_ends();
        bench.wait(s(2));
        assert_eq!(workers(&mut bench), [(Role::Secondary, "/old".into())], "{role}");
    }
}

#[test]
fn a_node_that_the_file_makes_a_witness_is_one_and_so_the_other_way_round() {
    let of = |role: &str| lease_config(&["b", "c"], &alloc::format!("role_on_start {role}"), "");
    let roles = |given: Option<Role>, before: &str, after: &str| {
        let mut bench = DaemonBench::without_record(of(before));
        given.into_iter().for_each(|role| _ = bench.set_role(role));
        bench.reload(of(after));
        bench.role()
    };
    assert_eq!(roles(None, "secondary", "watchdog"), Role::Watchdog);
    assert_eq!(roles(None, "watchdog", "secondary"), Role::Secondary);
    // What an operator has said since stands, and so does what runs.
    assert_eq!(roles(Some(Role::Init), "secondary", "watchdog"), Role::Init);
    assert_eq!(roles(Some(Role::Primary), "secondary", "watchdog"), Role::Primary);
    assert_eq!(roles(None, "secondary", "primary"), Role::Secondary);
}

#[test]
fn a_reload_is_no_sign_of_life_of_a_worker_that_is_frozen() {
    let mut bench = of(Role::Primary, "", "heartbeat_interval 0.1");
    bench.worker_begins();
    let lease = LeaseReport { runs_until: Some(bench.now + ms(300)), ..held(&bench) };
    bench.reports(State::Run, Some(lease));
    bench.wait(ms(301));
    bench.reload(lease_config(&["b", "c"], "", "heartbeat_interval 0.1 start_timeout 7"));
    bench.wait(ms(10));
    assert!(bench.told().contains(&Event::WorkerKilled(WorkerFault::Silent)), "at the end of its lease");
}

#[test]
fn a_primarys_worker_that_waits_for_its_process_is_not_killed_and_not_called_silent() {
    let mut bench = of(Role::Primary, "", "");
    let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    bench.wait(LONGEST_START - ms(1));
    assert_eq!(bench.told(), []);
    bench.wait(ms(1));
    assert_eq!(
        bench.told(),
        [Event::WorkerStuck { silent_for: LONGEST_START }],
        "something keeps it from being started"
    );
    bench.wait(s(60));
    assert!(!killed(&bench), "another one would wait again");
    bench.worker_begins();
    wait(&mut bench, 1, State::Run);
    bench.take();
    bench.wait(ms(2_500));
    assert!(killed(&bench), "it has its process, and stands still");
}

#[test]
fn a_worker_that_is_told_to_end_before_it_has_its_process_gets_all_its_time_from_then_on() {
    let mut bench = of(Role::Secondary, "", "");
    let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    let budget = end_budget(bench.daemon.resources()[0].settings());
    bench.set_role(Role::Watchdog);
    bench.wait(budget - ms(1));
    bench.worker_begins();
    bench.wait(budget - ms(1));
    assert!(!killed(&bench));
    bench.wait(ms(1));
    assert!(killed(&bench));
}

#[test]
fn a_secondarys_worker_that_is_silent_is_told_of_long_before_it_is_replaced() {
    let is_killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    let mut bench = of(Role::Secondary, "", "");
    bench.worker_begins();
    bench.wait(s(9));
    assert!(!is_killed(&bench));
    assert!(bench.told().iter().any(|event| matches!(event, Event::WorkerStuck { .. })));
    bench.wait(s(1));
    assert!(is_killed(&bench));
}

#[test]
fn the_worker_gets_the_verdict_of_the_voter_here_when_it_is_on_disk() {
    let mut bench = of(Role::Primary, "", "");
    let id = bench.worker();
    bench.give(crate::daemon::Input::Worker(id, ToDaemon::Ask(DaemonBench::ask_of("a", Kind::Vote, 3))));
    assert!(bench.orders().is_empty());
    let (record, _) = bench.records().pop().unwrap();
    bench.recorded(record, Ok(()));
    assert!(
        matches!(&bench.orders()[..], [Order::Verdict(verdict)] if verdict.refused.is_none() && verdict.round == 3)
    );
    bench.take();
    let free = Release { node: "a".to_string(), epoch: 3, successor: None, reserve: s(2), was_held: true };
    bench.give(crate::daemon::Input::Worker(id, ToDaemon::Release(free)));
    assert_eq!(bench.records().last().unwrap().1.hold, Duration::ZERO);
}

#[test]
fn a_resource_that_leaves_takes_no_new_node_and_closes_its_connections() {
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.give(crate::daemon::Input::Stop);
    let c = bench.hello("c", DaemonBench::hello_of("c", Role::Secondary, 1));
    assert!(!bench.is_welcome(c));
    bench.worker_ends();
    assert!(bench.is_closed(b) && bench.exits());
}

#[test]
fn every_word_in_every_role_and_stage_has_a_defined_result() {
    let longest = Duration::from_micros(u64::MAX);
    let voters = crate::lease::Voters::new(["a", "b", "c"].map(String::from)).digest();
    let beat = |kind| {
        let hold = longest;
        let ask = Ask {
            node: "b".to_string(),
            kind,
            epoch: u64::MAX,
            hold,
            round: u64::MAX,
            voters,
            kept: false,
            kept_for: None,
            carried: None,
        };
        let (seq, state, ask) = (u64::MAX, State::Run, Some(ask));
        Said::Beat { seq, state, voters: 0, ask, shared: None, pause: None, votes_kept: u32::MAX }
    };
    let words = [
        beat(Kind::Vote),
        beat(Kind::Renew),
        Said::Beat { seq: 0, state: State::Failed, voters, ask: None, shared: None, pause: None, votes_kept: 0 },
        Said::Complaint { released: false },
        Said::Complaint { released: true },
        Said::Release(Release {
            node: "b".to_string(),
            epoch: u64::MAX,
            successor: Some("a".to_string()),
            reserve: longest,
            was_held: true,
        }),
        Said::Release(Release { node: "b".to_string(), epoch: 0, successor: None, reserve: longest, was_held: false }),
        Said::Fenced { node: "b".to_string(), epoch: u64::MAX },
        Said::Fenced { node: "c".to_string(), epoch: 0 },
    ];
    for role in Role::ALL {
        for theirs in Role::ALL {
            for stage in 0..4 {
                for word in &words {
                    let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
                    if stage > 0 {
                        bench.give(crate::daemon::Input::RecordFound {
                            resource: RESOURCE.to_string(),
                            found: Ok(None),
                        });
                    }
                    bench.set_role(role);
                    if stage > 1 && role != Role::Init {
                        bench.reports(State::Run, Some(held(&bench)));
                    }
                    if stage > 2 && role != Role::Init {
                        bench.set_role(Role::Init);
                    }
                    let b = bench.peer("b", theirs, i32::MIN, State::Run);
                    bench.said(b, word);
                    for (id, _) in bench.records() {
                        bench.recorded(id, Ok(()));
                    }
                    bench.wait(s(20));
                    assert!(!bench.lines().is_empty());
                }
            }
        }
    }
}

#[test]
fn the_worker_after_one_that_has_died_is_told_what_end_the_voters_were_promised() {
    let mut bench = of(Role::Primary, "", "");
    wait(&mut bench, 2, State::Run);
    let promised = Some(crate::lease::Budget { span: ms(300), kills: true });
    bench.reports(State::Run, Some(LeaseReport { promised, ..held(&bench) }));
    bench.take();
    bench.worker_exits(WorkerExit::Signal(9));
    let [(_, next)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
    assert_eq!(next.lease.as_ref().map(|part| (part.promised, part.has_met)), Some((promised, false)));
}

#[test]
fn the_pause_after_a_worker_that_has_died_at_once_ends_with_the_lease() {
    let mut bench = of(Role::Primary, "", "");
    bench.reports(State::Run, Some(LeaseReport { runs_until: Some(bench.now + ms(100)), ..held(&bench) }));
    // The lease runs; it is over; workers keep dying.
    for pause in [100, 0, 500].map(ms) {
        bench.take();
        let died = bench.now;
        bench.worker_exits(WorkerExit::Signal(9));
        while bench.started().is_empty() && bench.now < died + s(1) {
            bench.wait(ms(10));
        }
        assert_eq!(bench.now.since(died), pause);
    }
}

#[test]
fn a_worker_whose_word_waits_to_be_read_is_not_killed_for_its_silence() {
    for has_spoken in [true, false] {
        let mut bench = of(Role::Primary, "", "");
        bench.worker_begins();
        let id = bench.worker();
        let is_doubted = (0..20).any(|_| {
            bench.now = bench.daemon.next_deadline().unwrap();
            let actions = bench.daemon.handle(bench.now, crate::daemon::Input::Timer);
            assert!(!actions.iter().any(|action| matches!(action, Action::KillWorker(_))));
            actions.iter().any(|action| matches!(action, Action::HearOut(_)))
        });
        assert!(is_doubted);
        if has_spoken {
            bench.reports(State::Stopping, None);
        }
        bench.give(crate::daemon::Input::HeardOut(id));
        assert_eq!(bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_))), !has_spoken);
    }
}

#[test]
fn a_new_name_for_the_same_script_gets_no_vote_before_the_old_one_has_ended() {
    let begins = |bench: &mut DaemonBench| bench.take().iter().any(|action| matches!(action, Action::FindRecord(_)));
    for role in [Role::Primary, Role::Secondary] {
        for (script, waits) in [("/r", true), ("/other", false)] {
            let mut bench = of(role, "", "");
            let old = bench.worker();
            let mut config = lease_config(&["b", "c"], "", "");
            (config.resources[0].name, config.resources[0].exec) = ("new".to_string(), script.into());
            bench.reload(config);
            assert_eq!(begins(&mut bench), !waits);
            let why = bench.daemon.resources()[0].peers().why_no_vote(bench.now, true).unwrap();
            assert_eq!(why.ends_with("has ended there, which is made of the same"), waits, "{why}");
            bench.give(crate::daemon::Input::WorkerExited(old, WorkerExit::Farewell(Farewell::AsOrdered)));
            assert_eq!(begins(&mut bench), waits);
        }
    }
}

#[test]
fn a_primary_that_the_file_makes_a_witness_asks_to_be_moved_also_after_a_restart() {
    let config = || lease_config(&["b", "c"], "role_on_start watchdog", "");
    let mut reloaded = of(Role::Primary, "", "");
    reloaded.reload(config());
    assert!(reloaded.told().iter().any(|event| event.to_string().contains("Stays here until hastmonctl switchover")));
    let mut restarted = of(Role::Primary, "", "");
    let (until, budget, program) = (restarted.now + s(3), TERMS.budget(), "/r".to_string());
    let waiting = Waiting { until, is_forced: false, budget, program, counts: Default::default() };
    let found = Found { waiting: [(RESOURCE.to_string(), waiting)].into(), ..Found::default() };
    (restarted.daemon, restarted.actions) = Daemon::with_found(restarted.now, config(), PeerProtocol::Lease, 1, found);
    for mut bench in [reloaded, restarted] {
        let troubles = crate::told::status::detail(bench.now, &bench.daemon.resources()[0], None).troubles;
        assert!(troubles.iter().any(|trouble| trouble.text.contains("keeps it until it is moved")), "{troubles:?}");
        bench.worker_exits(WorkerExit::Farewell(Farewell::HandedOver("b".to_string())));
        assert_eq!(bench.role(), Role::Watchdog);
    }
}

#[test]
fn a_new_name_is_refused_while_votes_are_kept_for_a_holder_that_is_not_heard() {
    let mut bench = of(Role::Secondary, "", "fence /off fence_required on");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Renew, 1)));
    bench.give(crate::daemon::Input::Gone { conn: b, why: None });
    let mut config = lease_config(&["b", "c"], "", "fence /off fence_required on");
    config.resources[0].name = "new".to_string();
    bench.reload(config);
    assert!(bench.told().iter().any(|event| event.to_string().contains("may still run on b")), "{:?}", bench.told());
}

#[test]
fn a_new_name_waits_for_as_long_as_the_vote_for_the_old_one_binds_whatever_record_it_finds() {
    use crate::daemon::Input;
    use crate::lease::{Voters, record::Record, with_drift};

    for (others, hold, waits) in [(&["b", "c"][..], s(30), true), (&["b", "c"], s(0), false), (&["b"], s(30), false)] {
        let mut config = lease_config(others, "", "");
        let voters = Voters::of(&config.resources[0]);
        let found = |resource: &str, hold| {
            let record =
                Record { holder: "b".into(), epoch: 3, hold, voters: voters.clone(), kept: false, kept_for: None };
            Input::RecordFound { resource: resource.to_string(), found: Ok(Some(record)) }
        };
        let mut bench = DaemonBench::without_record(config.clone());
        bench.give(found(RESOURCE, hold));
        config.resources[0].name = "new".to_string();
        bench.reload(config);
        bench.give(found("new", s(0)));
        let left = bench.daemon.resources()[0].peers().voter().unwrap().why_waits(bench.now).and_then(|why| why.left());
        assert_eq!(left, waits.then(|| with_drift(hold)), "{others:?} {hold:?}");
    }
}
