//! Tests of the supervisor of one resource in lease mode.

use super::*;
use crate::hooks::Hook;
use crate::lease::{Ask, Kind, Release};
use crate::succession::Found;
use crate::testing::lease::lease_config;
use crate::testing::supervised::of;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::Said;
use alloc::string::ToString;
use alloc::vec::Vec;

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
    assert_eq!(bench.host.hooks, [Hook::Connect]);
    bench.take();
    bench.beat(b, 2, State::Run, None);
    assert!(bench.host.hooks.is_empty());
    bench.wait(ms(1_999));
    assert_eq!(bench.calls(Hook::Disconnect), 0);
    bench.wait(ms(1));
    assert_eq!((bench.calls(Hook::Disconnect), bench.stands()), (1, false));
}

#[test]
fn the_end_of_a_primarys_connection_is_told_at_once() {
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.take();
    bench.give(crate::daemon::Input::Gone { conn: b, why: None });
    assert_eq!((bench.calls(Hook::Disconnect), bench.stands()), (1, false));
}

#[test]
fn complaints_alone_make_nobody_stand_and_are_told() {
    let mut bench = of(Role::Secondary, "", "");
    let c = bench.peer("c", Role::Watchdog, 100, State::Unknown);
    bench.take();
    (0..9).for_each(|_| complain(&mut bench, c, false));
    assert!(!bench.stands());
    assert!(bench.told().iter().any(|event| matches!(event, Event::ComplaintHeard { count: 9, .. })));
}

/// The witness's report may arrive before the primary's own release, which may be lost.
#[test]
fn a_watchdog_that_tells_of_a_release_before_the_primary_is_gone_is_not_forgotten() {
    for (later, stands) in [(ms(1), true), (ms(1_100), false)] {
        let mut bench = of(Role::Secondary, "", "");
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        let c = bench.peer("c", Role::Watchdog, 100, State::Unknown);
        bench.take();
        complain(&mut bench, c, true);
        assert!(!bench.stands(), "a primary is connected");
        bench.wait(later);
        bench.give(crate::daemon::Input::Gone { conn: b, why: None });
        assert_eq!(bench.calls(Hook::Disconnect), 1);
        assert_eq!(bench.stands(), stands);
    }
}

#[test]
fn a_lease_that_was_given_back_need_not_be_waited_for() {
    let mut bench = of(Role::Secondary, "", "");
    let c = bench.peer("c", Role::Watchdog, 100, State::Unknown);
    bench.on("b c", |other| other.is_bound_to("b"));
    bench.take();
    complain(&mut bench, c, true);
    assert_eq!(bench.stands_for(), Some(1));
    // The last holder sends the release itself.
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b c", |other| other.is_bound_to("b"));
    bench.take();
    bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::Bound { holder: "b".to_string(), left: s(4) }));
    bench.said(b, &release("b", Some("a")));
    assert_eq!((bench.calls(Hook::Disconnect), bench.stands_for()), (1, Some(2)));
    assert!(bench.has_said(&Said::GivenBack { node: "b".to_string(), epoch: 1 }), "to those who have not heard of it");
    // The release names another node as successor.
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b c", |other| other.is_bound_to("b"));
    bench.take();
    bench.said(b, &release("b", Some("c")));
    assert_eq!((bench.calls(Hook::Disconnect), bench.stands()), (1, false));
}

/// The campaigning role machine was idle, and has not heard of the current epoch.
#[test]
fn who_stands_is_told_what_this_node_has_voted_for() {
    let mut bench = of(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Vote, 7)));
    let (id, _) = bench.records().pop().expect("a record is to be written");
    bench.recorded(id, Ok(()));
    bench.take();
    bench.said(b, &Said::Release(Release { epoch: 7, ..released_by("b", Some("a")) }));
    assert_eq!(bench.stands_for(), Some(8));
}

#[test]
fn who_is_named_as_successor_does_not_hold_off_after_failed_starts() {
    for (successor, stands) in [("a", true), ("c", false)] {
        let mut bench = of(Role::Primary, "", "");
        bench.gives_up();
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        bench.take();
        bench.said(b, &release("b", Some(successor)));
        assert_eq!(bench.stands(), stands, "{successor}");
    }
}

#[test]
fn a_secondary_whose_worker_has_won_is_primary_with_that_lease() {
    let mut bench = of(Role::Secondary, "", "");
    assert!(bench.within(s(3), DaemonBench::stands));
    let (epoch, until) = (bench.stands_for(), bench.now + s(3));
    assert_eq!(bench.role(), Role::Primary);
    bench.take();
    bench.worker_ends();
    let (_, charge) = bench.started().pop().unwrap();
    assert_eq!(charge.first.permit.map(|permit| (permit.epoch, permit.until)), Some((epoch, until)));
    assert!(bench.runs() && !bench.stands());
}

#[test]
fn a_secondary_that_hears_a_primary_again_gives_back_what_it_has_won() {
    let mut bench = of(Role::Secondary, "", "");
    bench.wait(s(2));
    bench.on("b c", |other| other.is_mute = true);
    assert!(bench.within(s(1), DaemonBench::stands));
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b c", |other| other.is_mute = false);
    assert_eq!(bench.role(), Role::Secondary);
    assert_eq!(bench.released().map(|release| release.epoch), bench.stands_for());
}

/// The resource is paused while its script is still handling a complaint.
#[test]
fn a_lease_that_was_won_and_given_back_is_not_handed_to_the_next_worker() {
    let mut bench = of(Role::Secondary, "", "").hanging(Hook::Complain);
    let c = bench.peer("c", Role::Watchdog, 100, State::Unknown);
    complain(&mut bench, c, false);
    complain(&mut bench, c, true);
    let (resources, by) = (Vec::from([RESOURCE.to_string()]), "root".to_string());
    bench.control(&crate::wire::request::Request::Pause { resources, by, span: None });
    assert_eq!(bench.records().last().unwrap().1.hold, Duration::ZERO);
    bench.worker_ends_soon();
    let (_, charge) = bench.started().pop().unwrap();
    assert_eq!((charge.role, charge.first.permit), (Role::Primary, None));
}

#[test]
fn force_is_told_and_reaches_the_worker_in_every_role() {
    for role in Role::ALL {
        let mut bench = forced(role);
        assert!(bench.told().contains(&Event::Forced) && bench.runs() && bench.detail().is_forced, "{role}");
        // The forced start applied only to the worker that died.
        bench.worker_exits(WorkerExit::Signal(11));
        bench.wait(s(2));
        assert!(!bench.runs() && !bench.detail().is_forced, "{role}");
    }
}

/// A node in `role` that reaches no peer and is then forced to be primary.
fn forced(role: Role) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "").without("b c").in_role(role);
    let resources = Vec::from([RESOURCE.to_string()]);
    bench.control(&crate::wire::request::Request::SetRole { role: Role::Primary, resources, force: true });
    bench.left().into_iter().for_each(|id| bench.ends(id));
    bench.wait(s(2));
    bench
}

#[test]
fn the_word_of_an_operator_holds_when_a_reload_brings_another_script() {
    let mut bench = forced(Role::Primary);
    bench.reload(lease_config(&["b", "c"], "", "exec /other"));
    bench.worker_ends();
    bench.wait(s(2));
    assert!(bench.runs() && bench.detail().is_forced);
}

/// With many resources, the timeout for an unresponsive peer is longer.
#[test]
fn a_worker_that_runs_hears_that_a_reload_makes_it_one_of_many_and_of_few_again() {
    let few = lease_config(&["b", "c"], "", "");
    let mut many = few.clone();
    let other = |at| crate::config::Resource { name: alloc::format!("other{at}"), ..few.resources[0].clone() };
    many.resources.extend((0..40).map(other));
    let mut bench = of(Role::Primary, "", "");
    for (config, in_reach) in [(few.clone(), 2), (many.clone(), 3), (many, 3), (few, 2)] {
        bench.reload(config);
        bench.on("c", |c| c.is_mute = true);
        bench.others.turns_away = Some(crate::daemon::Loss::Failed("no answer".to_string()));
        bench.wait(ms(3_500));
        assert_eq!(bench.detail().in_reach, Some(in_reach));
        bench.on("c", |c| c.is_mute = false);
        bench.others.turns_away = None;
        bench.wait(ms(2_500));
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
    // A role that an operator has set since is kept, and so is a running primary.
    assert_eq!(roles(Some(Role::Init), "secondary", "watchdog"), Role::Init);
    assert_eq!(roles(Some(Role::Primary), "secondary", "watchdog"), Role::Primary);
    assert_eq!(roles(None, "secondary", "primary"), Role::Secondary);
}

#[test]
fn the_worker_gets_the_verdict_of_the_voter_here_when_it_is_on_disk() {
    let mut bench = DaemonBench::with_lease("", "").without("c");
    bench.disk_is_slow = true;
    bench.set_role(Role::Primary);
    assert!(bench.stands() && !bench.runs());
    bench.records().into_iter().for_each(|(id, _)| bench.recorded(id, Ok(())));
    assert!(bench.runs());
    bench.set_role(Role::Secondary);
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
                    bench.host.is_late = stage < 2;
                    bench.set_role(role);
                    if stage > 1 {
                        bench.wait(s(5));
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
    restarted.restart(config(), Found::default());
    restarted.finds_vote("a", 1, s(4), false);
    for mut bench in [reloaded, restarted] {
        let troubles = bench.detail().troubles;
        assert!(troubles.iter().any(|trouble| trouble.text.contains("keeps it until it is moved")), "{troubles:?}");
        bench.control(&crate::wire::request::Request::Switchover { resource: RESOURCE.to_string(), to: None });
        bench.worker_ends();
        bench.peer("b", Role::Primary, 100, State::Run);
        assert_eq!(bench.role(), Role::Watchdog);
    }
}
