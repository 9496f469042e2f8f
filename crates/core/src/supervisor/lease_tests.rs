//! The daemon's side of one resource with the lease.

use super::*;
use crate::daemon::{Daemon, PeerProtocol};
use crate::event::GiveUp;
use crate::lease::Grant;
use crate::lease::{Ask, GivenBack, Kind, Release, Terms};
use crate::succession::Found;
use crate::tenure::Farewell;
use crate::tenure::Finding;
use crate::tenure::Order;
use crate::testing::lease::lease_config;
use crate::testing::lease::waiting;
use crate::testing::supervised::{held, of};
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::Said;
use alloc::string::ToString;
use alloc::vec::Vec;

const TERMS: Terms = Terms::with_stop(Duration::from_secs(3), Duration::from_secs(1));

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
    bench.give(crate::daemon::Input::Worker(id, Finding::Won(grant)));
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
    bench.give(crate::daemon::Input::Worker(id, Finding::Won(grant)));
    assert_eq!(bench.role(), Role::Secondary);
    assert_eq!(bench.orders(), [Order::StandDown]);
}

/// The worker had heard of a primary before the daemon heard that it has won, and then the daemon lost that primary.
#[test]
fn a_lease_that_was_won_and_given_back_is_not_handed_to_the_next_worker() {
    let mut bench = of(Role::Secondary, "", "");
    let grant = Grant { epoch: 5, until: bench.now + s(3), terms: TERMS };
    let id = bench.worker();
    bench.give(crate::daemon::Input::Worker(id, Finding::Won(grant)));
    let release = Release { node: "a".to_string(), epoch: 5, successor: None, reserve: s(2), was_held: true };
    bench.give(crate::daemon::Input::Worker(id, Finding::Release(release)));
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
    bench.reports(State::Run, Some(crate::tenure::LeaseReport { is_forced: true, ..Default::default() }));
    let mut config = lease_config(&["b", "c"], "", "");
    config.resources[0].exec = crate::testing::assignment(Role::Primary, "exec /other").resource.exec;
    bench.reload(config);
    bench.worker_ends();
    let (_, assignment) = bench.started().pop().unwrap();
    assert!(assignment.role == Role::Primary && assignment.lease.unwrap().force);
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
fn the_worker_gets_the_verdict_of_the_voter_here_when_it_is_on_disk() {
    let mut bench = of(Role::Primary, "", "");
    let id = bench.worker();
    bench.give(crate::daemon::Input::Worker(id, Finding::Ask(DaemonBench::ask_of("a", Kind::Vote, 3))));
    assert!(bench.orders().is_empty());
    let (record, _) = bench.records().pop().unwrap();
    bench.recorded(record, Ok(()));
    assert!(
        matches!(&bench.orders()[..], [Order::Verdict(verdict)] if verdict.refused.is_none() && verdict.round == 3)
    );
    bench.take();
    let free = Release { node: "a".to_string(), epoch: 3, successor: None, reserve: s(2), was_held: true };
    bench.give(crate::daemon::Input::Worker(id, Finding::Release(free)));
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
fn a_primary_that_the_file_makes_a_witness_asks_to_be_moved_also_after_a_restart() {
    let config = || lease_config(&["b", "c"], "role_on_start watchdog", "");
    let mut reloaded = of(Role::Primary, "", "");
    reloaded.reload(config());
    assert!(reloaded.told().iter().any(|event| event.to_string().contains("Stays here until hastmonctl switchover")));
    let mut restarted = of(Role::Primary, "", "");
    let waiting = waiting(restarted.now + s(3), "/r", false);
    let found = Found { waiting: [(RESOURCE.to_string(), waiting)].into(), ..Found::default() };
    (restarted.daemon, restarted.actions) = Daemon::with_found(restarted.now, config(), PeerProtocol::Lease, 1, found);
    for mut bench in [reloaded, restarted] {
        let troubles = crate::told::status::detail(bench.now, &bench.daemon.resources()[0], None).troubles;
        assert!(troubles.iter().any(|trouble| trouble.text.contains("keeps it until it is moved")), "{troubles:?}");
        bench.worker_exits(WorkerExit::Farewell(Farewell::HandedOver("b".to_string())));
        assert_eq!(bench.role(), Role::Watchdog);
    }
}
