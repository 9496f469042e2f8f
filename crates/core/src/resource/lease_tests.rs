//! Tests of the supervisor of one resource in lease mode.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::*;
use crate::hooks::Hook;
use crate::lease::{Release, VoteKind, VoteRequest};
use crate::resource::recovery::RecoveredState;
use crate::testing::lease::lease_config;
use crate::testing::supervised::daemon_in_role;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::peer::PeerMessage;

fn released_by(node: &str, successor: Option<&str>) -> Release {
    let successor = successor.map(ToString::to_string);
    Release { node: node.to_string(), epoch: 1, successor, reserve: s(2), was_held: true }
}

fn release(node: &str, successor: Option<&str>) -> PeerMessage {
    PeerMessage::Release(released_by(node, successor))
}

fn complain(bench: &mut DaemonBench, conn: ConnId, released: bool) {
    bench.peer_sends(conn, &PeerMessage::Complaint { released });
}

#[test]
fn secondary_follows_a_primary_until_its_heartbeats_stop() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!(bench.host.hooks, [Hook::Connect]);
    bench.take();
    bench.beat(b, 2, State::Run, None);
    assert!(bench.host.hooks.is_empty());
    bench.wait(ms(1_999));
    assert_eq!(bench.calls(Hook::Disconnect), 0);
    bench.wait(ms(1));
    assert_eq!((bench.calls(Hook::Disconnect), bench.is_campaigning()), (1, false));
}

#[test]
fn closed_primary_connection_runs_the_disconnect_hook_at_once() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.take();
    bench.give(crate::node::Input::PeerClosed { conn: b, why: None });
    assert_eq!((bench.calls(Hook::Disconnect), bench.is_campaigning()), (1, false));
}

#[test]
fn complaints_are_logged_but_start_no_campaign() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let c = bench.peer("c", Role::Witness, 100, State::Unknown);
    bench.take();
    (0..9).for_each(|_| complain(&mut bench, c, false));
    assert!(!bench.is_campaigning());
    assert!(bench.events().iter().any(|event| matches!(event, Event::ComplaintHeard { count: 9, .. })));
}

/// The witness's report may arrive before the primary's own release, which may be lost.
#[test]
fn release_reported_by_a_witness_before_the_primary_disconnects_is_used() {
    for (later, campaigns) in [(ms(1), true), (ms(1_100), false)] {
        let mut bench = daemon_in_role(Role::Secondary, "", "");
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        let c = bench.peer("c", Role::Witness, 100, State::Unknown);
        bench.take();
        complain(&mut bench, c, true);
        assert!(!bench.is_campaigning(), "a primary is connected");
        bench.wait(later);
        bench.give(crate::node::Input::PeerClosed { conn: b, why: None });
        assert_eq!(bench.calls(Hook::Disconnect), 1);
        assert_eq!(bench.is_campaigning(), campaigns);
    }
}

#[test]
fn released_lease_is_taken_without_waiting_for_expiry() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let c = bench.peer("c", Role::Witness, 100, State::Unknown);
    bench.on("b c", |other| other.bind_to("b"));
    bench.take();
    complain(&mut bench, c, true);
    assert_eq!(bench.campaign_epoch(), Some(1));
    // The last holder sends the release itself.
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b c", |other| other.bind_to("b"));
    bench.take();
    bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::Bound { holder: "b".to_string(), left: s(4) }));
    bench.peer_sends(b, &release("b", Some("a")));
    assert_eq!((bench.calls(Hook::Disconnect), bench.campaign_epoch()), (1, Some(2)));
    assert!(
        bench.has_sent(&PeerMessage::RelayedRelease { node: "b".to_string(), epoch: 1 }),
        "to those who have not heard of it"
    );
    // The release names another node as successor.
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b c", |other| other.bind_to("b"));
    bench.take();
    bench.peer_sends(b, &release("b", Some("c")));
    assert_eq!((bench.calls(Hook::Disconnect), bench.is_campaigning()), (1, false));
}

/// The campaigning role machine was idle, and has not heard of the current epoch.
#[test]
fn candidate_starts_from_the_highest_epoch_this_node_voted_for() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Vote, 7)));
    let (id, _) = bench.records().pop().expect("a record is to be written");
    bench.recorded(id, Ok(()));
    bench.take();
    bench.peer_sends(b, &PeerMessage::Release(Release { epoch: 7, ..released_by("b", Some("a")) }));
    assert_eq!(bench.campaign_epoch(), Some(8));
}

/// A node that has lost its record may have voted in that epoch. Two in-sync sets with the same epoch would have no order.
#[test]
fn candidate_starts_from_the_highest_epoch_in_a_reply() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("c", |peer| peer.reply.epoch = 7);
    bench.take();
    bench.peer_sends(b, &release("b", Some("a")));
    assert_eq!(bench.campaign_epoch(), Some(8));
}

#[test]
fn named_successor_does_not_hold_off_after_failed_starts() {
    for (successor, campaigns) in [("a", true), ("c", false)] {
        let mut bench = daemon_in_role(Role::Primary, "", "");
        bench.gives_up();
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        bench.take();
        bench.peer_sends(b, &release("b", Some(successor)));
        assert_eq!(bench.is_campaigning(), campaigns, "{successor}");
    }
}

#[test]
fn secondary_that_wins_becomes_primary_with_that_lease() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    assert!(bench.within(s(3), DaemonBench::is_campaigning));
    let (epoch, until) = (bench.campaign_epoch(), bench.now + s(3));
    assert_eq!(bench.role(), Role::Primary);
    bench.take();
    bench.worker_ends();
    let (_, setup) = bench.started().pop().unwrap();
    assert_eq!(setup.first_request.permit.map(|permit| (permit.epoch, permit.until)), Some((epoch, until)));
    assert!(bench.runs() && !bench.is_campaigning());
}

#[test]
fn secondary_that_hears_a_primary_again_releases_its_votes() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    bench.wait(s(2));
    bench.on("b c", |other| other.is_mute = true);
    assert!(bench.within(s(1), DaemonBench::is_campaigning));
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b c", |other| other.is_mute = false);
    assert_eq!(bench.role(), Role::Secondary);
    assert_eq!(bench.released().map(|release| release.epoch), bench.campaign_epoch());
}

/// The resource is paused while its script is still handling a complaint.
#[test]
fn lease_that_was_won_and_released_is_not_passed_to_the_next_worker() {
    let mut bench = daemon_in_role(Role::Secondary, "", "").hanging(Hook::Complain);
    let c = bench.peer("c", Role::Witness, 100, State::Unknown);
    complain(&mut bench, c, false);
    complain(&mut bench, c, true);
    let (resources, by) = (Vec::from([RESOURCE.to_string()]), "root".to_string());
    bench.control(&crate::wire::request::Request::Pause { resources, by, span: None });
    assert_eq!(bench.records().last().unwrap().1.hold, Duration::ZERO);
    bench.worker_ends_soon();
    let (_, setup) = bench.started().pop().unwrap();
    assert_eq!((setup.role, setup.first_request.permit), (Role::Primary, None));
}

#[test]
fn force_is_logged_and_reaches_the_worker_in_every_role() {
    for role in Role::ALL {
        let mut bench = forced(role);
        assert!(bench.events().contains(&Event::Forced) && bench.runs() && bench.detail().is_forced, "{role}");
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
    bench.exited_workers().into_iter().for_each(|id| bench.ends(id));
    bench.wait(s(2));
    bench
}

#[test]
fn forced_primary_stays_forced_when_a_reload_changes_the_script() {
    let mut bench = forced(Role::Primary);
    bench.reload(lease_config(&["b", "c"], "", "exec /other"));
    bench.worker_ends();
    bench.wait(s(2));
    assert!(bench.runs() && bench.detail().is_forced);
}

/// With many resources, the timeout for an unresponsive peer is longer.
#[test]
fn reload_switches_load_shedding_on_and_off_for_a_running_worker() {
    let few = lease_config(&["b", "c"], "", "");
    let mut many = few.clone();
    let other = |at| crate::config::Resource { name: alloc::format!("other{at}"), ..few.resources[0].clone() };
    many.resources.extend((0..40).map(other));
    let mut bench = daemon_in_role(Role::Primary, "", "");
    for (config, in_reach) in [(few.clone(), 2), (many.clone(), 3), (many, 3), (few, 2)] {
        bench.reload(config);
        bench.on("c", |c| c.is_mute = true);
        bench.others.connect_error = Some(crate::node::LinkError::Failed("no answer".to_string()));
        bench.wait(ms(3_500));
        assert_eq!(bench.detail().reachable, Some(in_reach));
        bench.on("c", |c| c.is_mute = false);
        bench.others.connect_error = None;
        bench.wait(ms(2_500));
    }
}

#[test]
fn reload_turns_a_secondary_into_a_witness_and_back() {
    let of = |role: &str| lease_config(&["b", "c"], &alloc::format!("role_on_start {role}"), "");
    let roles = |given: Option<Role>, before: &str, after: &str| {
        let mut bench = DaemonBench::without_record(of(before));
        given.into_iter().for_each(|role| _ = bench.set_role(role));
        bench.reload(of(after));
        bench.role()
    };
    assert_eq!(roles(None, "secondary", "watchdog"), Role::Witness);
    assert_eq!(roles(None, "watchdog", "secondary"), Role::Secondary);
    // A role that an operator has set since is kept, and so is a running primary.
    assert_eq!(roles(Some(Role::Init), "secondary", "watchdog"), Role::Init);
    assert_eq!(roles(Some(Role::Primary), "secondary", "watchdog"), Role::Primary);
    assert_eq!(roles(None, "secondary", "primary"), Role::Secondary);
}

#[test]
fn own_vote_counts_only_once_it_is_on_disk() {
    let mut bench = DaemonBench::with_lease("", "").without("c");
    bench.disk_is_slow = true;
    bench.set_role(Role::Primary);
    assert!(bench.is_campaigning() && !bench.runs());
    bench.records().into_iter().for_each(|(id, _)| bench.recorded(id, Ok(())));
    assert!(bench.runs());
    bench.set_role(Role::Secondary);
    assert_eq!(bench.records().last().unwrap().1.hold, Duration::ZERO);
}

#[test]
fn leaving_resource_refuses_new_sessions_and_closes_existing_ones() {
    let mut bench = daemon_in_role(Role::Secondary, "", "");
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.give(crate::node::Input::Stop);
    let c = bench.hello("c", DaemonBench::hello_of("c", Role::Secondary, 1));
    assert!(!bench.is_welcome(c));
    bench.worker_ends();
    assert!(bench.is_closed(b) && bench.exits());
}

/// Messages of node b with extreme values.
fn extreme_messages() -> [PeerMessage; 9] {
    let longest = Duration::from_micros(u64::MAX);
    let voters = crate::lease::Voters::new(["a", "b", "c"].map(String::from)).digest();
    let beat = |kind| {
        let hold = longest;
        let vote_request = VoteRequest {
            node: "b".to_string(),
            kind,
            epoch: u64::MAX,
            hold,
            round: u64::MAX,
            voters,
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_quorum: None,
        };
        let (seq, state, vote_request) = (u64::MAX, State::Run, Some(vote_request));
        PeerMessage::Heartbeat {
            seq,
            state,
            voters: 0,
            vote_request,
            shared: None,
            pause: None,
            pinned_votes: u32::MAX,
            replica: None,
        }
    };
    [
        beat(VoteKind::Vote),
        beat(VoteKind::Renew),
        PeerMessage::Heartbeat {
            seq: 0,
            state: State::Failed,
            voters,
            vote_request: None,
            shared: None,
            pause: None,
            pinned_votes: 0,
            replica: None,
        },
        PeerMessage::Complaint { released: false },
        PeerMessage::Complaint { released: true },
        PeerMessage::Release(Release {
            node: "b".to_string(),
            epoch: u64::MAX,
            successor: Some("a".to_string()),
            reserve: longest,
            was_held: true,
        }),
        PeerMessage::Release(Release {
            node: "b".to_string(),
            epoch: 0,
            successor: None,
            reserve: longest,
            was_held: false,
        }),
        PeerMessage::Fenced { node: "b".to_string(), epoch: u64::MAX },
        PeerMessage::Fenced { node: "c".to_string(), epoch: 0 },
    ]
}

#[test]
fn every_message_is_handled_in_every_role_and_stage() {
    let messages = extreme_messages();
    for role in Role::ALL {
        for theirs in Role::ALL {
            for stage in 0..4 {
                for message in &messages {
                    let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
                    if stage > 0 {
                        bench.give(crate::node::Input::VoteRecordLoaded {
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
                    bench.peer_sends(b, message);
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
fn primary_configured_as_witness_asks_to_be_moved_also_after_a_restart() {
    let config = || lease_config(&["b", "c"], "role_on_start watchdog", "");
    let mut reloaded = daemon_in_role(Role::Primary, "", "");
    reloaded.reload(config());
    assert!(reloaded.events().iter().any(|event| event.to_string().contains("Stays here until hastmonctl switchover")));
    let mut restarted = daemon_in_role(Role::Primary, "", "");
    restarted.restart(config(), RecoveredState::default());
    restarted.load_vote("a", 1, s(4), false);
    for mut bench in [reloaded, restarted] {
        let troubles = bench.detail().findings;
        assert!(troubles.iter().any(|trouble| trouble.text().contains("keeps it until it is moved")), "{troubles:?}");
        bench.control(&crate::wire::request::Request::Switchover { resource: RESOURCE.to_string(), to: None });
        bench.worker_ends();
        bench.peer("b", Role::Primary, 100, State::Run);
        assert_eq!(bench.role(), Role::Witness);
    }
}
