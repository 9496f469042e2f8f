use super::*;
use crate::event::VoteFreedReason;
use crate::hooks::Hook;
use crate::lease::record::RecordLoadError;
use crate::lease::{Release, VoteKind, VoteRequest};
use crate::node::Input;
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, config_of, ms, s};
use crate::wire::v0_session::LegacyReply;
use alloc::boxed::Box;
use alloc::string::ToString;

fn bench() -> DaemonBench {
    DaemonBench::with_lease("", "auto_takeover off").without("b c d e")
}

fn ask(bench: &mut DaemonBench, conn: ConnId, seq: u64, node: &str, kind: VoteKind, epoch: u64) {
    bench.beat(conn, seq, State::Unknown, Some(DaemonBench::vote_request_from(node, kind, epoch)));
}

/// The refusal, if any, in the first vote reply sent on `conn` since the last `take`.
fn vote_reply(bench: &DaemonBench, conn: ConnId) -> Option<Option<Refusal>> {
    bench.heartbeat_replies(conn).into_iter().find_map(|reply| reply.vote_reply).map(|verdict| verdict.refused)
}

fn record(bench: &mut DaemonBench) -> u64 {
    let (id, _) = bench.records().pop().expect("a record is to be written");
    id
}

/// A node whose vote is bound to `b` for epoch 1.
fn bound() -> (DaemonBench, ConnId) {
    let mut bench = bench();
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    ask(&mut bench, b, 2, "b", VoteKind::Vote, 1);
    let id = record(&mut bench);
    bench.recorded(id, Ok(()));
    assert_eq!(vote_reply(&bench, b), Some(None));
    bench.take();
    (bench, b)
}

fn refusal(bench: &DaemonBench, conn: ConnId) -> String {
    let all: Vec<String> = bench
        .actions
        .iter()
        .filter_map(|action| match action {
            Action::Reply { conn: to, message, .. } if *to == conn => match LegacyReply::decode(message) {
                Ok(LegacyReply::Refused { errmsg, .. }) => Some(errmsg),
                _ => None,
            },
            Action::Welcome { conn: to, answer, .. } if *to == conn => answer.str("errmsg").map(ToString::to_string),
            _ => None,
        })
        .collect();
    assert_eq!(all.len(), 1, "{:?}", bench.actions);
    all.into_iter().next().unwrap()
}

#[test]
fn heartbeat_is_answered_with_the_local_status() {
    let mut bench = bench();
    let b = bench.hello("b", DaemonBench::hello_of("b", Role::Secondary, 7));
    assert!(bench.is_welcome(b));
    bench.beat(b, 41, State::Stopped, None);
    let reply = bench.heartbeat_replies(b);
    assert_eq!((reply.len(), reply[0].seq, reply[0].role, reply[0].priority), (1, 41, Role::Init, 100));
    assert_eq!((&reply[0].vote_reply, &reply[0].bound, reply[0].epoch), (&None, &None, 0));
}

#[test]
fn hello_with_another_protocol_is_refused_with_both_ranges() {
    let mut bench = bench();
    let mut hello = DaemonBench::hello_of("b", Role::Primary, 1);
    hello.protocols = (2, 9);
    let conn = bench.hello("b", hello);
    let why = refusal(&bench, conn);
    assert!(why.contains("protocol 2 to 9") && why.contains("speaks 1 to 1"), "{why}");
}

#[test]
fn hello_from_an_unknown_or_own_name_is_refused_with_the_node_list() {
    for (name, hint) in [("x", "a b c"), ("a", "this node's own name")] {
        let mut bench = bench();
        let conn = bench.hello("b", DaemonBench::hello_of(name, Role::Primary, 1));
        let why = refusal(&bench, conn);
        assert!(why.contains("a b c") && why.contains(hint), "{why}");
        assert!(!bench.is_welcome(conn) || bench.heartbeat_replies(conn).is_empty());
    }
}

#[test]
fn sessions_per_node_are_limited_and_a_closed_one_frees_a_slot() {
    let mut bench = bench();
    let hello = |bench: &mut DaemonBench| bench.hello("b", DaemonBench::hello_of("b", Role::Secondary, 1));
    let all: Vec<ConnId> = (0..MAX_SESSIONS_PER_NODE).map(|_| hello(&mut bench)).collect();
    let more = hello(&mut bench);
    assert!(refusal(&bench, more).contains("4 connections already"));
    bench.peer("c", Role::Secondary, 1, State::Stopped);
    bench.give(Input::PeerClosed { conn: all[0], why: None });
    let next = hello(&mut bench);
    assert!(bench.is_welcome(next));
}

#[test]
fn first_message_of_a_session_closes_the_older_sessions() {
    let mut bench = bench();
    let old = bench.peer("b", Role::Secondary, 1, State::Stopped);
    let new = bench.peer("b", Role::Secondary, 1, State::Stopped);
    assert!(bench.is_closed(old) && !bench.is_closed(new));
}

#[test]
fn voter_mismatch_is_logged_once_per_node() {
    let mut bench = bench();
    let mut hello = DaemonBench::hello_of("b", Role::Secondary, 1);
    hello.voters = Voters::new(["a", "b"].map(String::from));
    let logged =
        |bench: &DaemonBench| bench.events().iter().filter(|event| matches!(event, Event::VotersDiffer { .. })).count();
    bench.hello("b", hello.clone());
    bench.hello("b", hello.clone());
    assert_eq!(logged(&bench), 1);
    bench.hello("b", DaemonBench::hello_of("b", Role::Secondary, 1));
    bench.hello("b", hello);
    assert_eq!(logged(&bench), 2, "the fault was fixed in between");
}

#[test]
fn vote_is_sent_only_after_its_record_is_on_disk() {
    let mut bench = bench();
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    bench.take();
    ask(&mut bench, b, 2, "b", VoteKind::Vote, 1);
    assert_eq!(vote_reply(&bench, b), None);
    // A second request before the write completes waits for the same write.
    ask(&mut bench, b, 3, "b", VoteKind::Renew, 1);
    assert_eq!((vote_reply(&bench, b), bench.records().len()), (None, 1));
    assert_eq!(
        bench.records()[0].1,
        VoteRecord {
            holder: "b".to_string(),
            epoch: 1,
            hold: s(4),
            voters: abc(),
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_casting_vote: false,
            in_sync: None
        }
    );
    for (id, _) in bench.records() {
        bench.recorded(id, Ok(()));
    }
    let answers: Vec<u64> =
        bench.heartbeat_replies(b).iter().filter(|reply| reply.vote_reply.is_some()).map(|reply| reply.seq).collect();
    assert_eq!(answers, [2, 3]);
    bench.take();
    ask(&mut bench, b, 4, "b", VoteKind::Renew, 1);
    assert_eq!((vote_reply(&bench, b), bench.records().len()), (Some(None), 0), "a renewal writes nothing");
}

#[test]
fn failed_write_is_repeated_without_a_request() {
    let mut bench = bench();
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    ask(&mut bench, b, 2, "b", VoteKind::Vote, 1);
    let id = record(&mut bench);
    bench.recorded(id, Err("disk full"));
    bench.take();
    bench.wait(s(3));
    let [(id, _)] = bench.records()[..] else { panic!("{:?}", bench.records()) };
    bench.recorded(id, Ok(()));
    assert!(bench.daemon.resources()[0].can_vote());
}

#[test]
fn vote_that_cannot_be_recorded_is_refused_and_logged_once() {
    let mut bench = bench();
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    let logged =
        |bench: &DaemonBench| bench.events().iter().filter(|event| matches!(event, Event::NotRecorded { .. })).count();
    for epoch in 1..4 {
        ask(&mut bench, b, epoch + 1, "b", VoteKind::Vote, epoch);
        let id = record(&mut bench);
        bench.recorded(id, Err("disk full"));
        assert_eq!(
            bench.heartbeat_replies(b).last().unwrap().vote_reply.clone().unwrap().refused,
            Some(Refusal::NotRecorded)
        );
    }
    assert_eq!(logged(&bench), 1);
    assert!(!bench.events().contains(&Event::VotesAgain));
    ask(&mut bench, b, 9, "b", VoteKind::Vote, 9);
    let id = record(&mut bench);
    bench.recorded(id, Ok(()));
    assert_eq!(bench.heartbeat_replies(b).last().unwrap().vote_reply.clone().unwrap().refused, None);
    assert!(bench.events().contains(&Event::VotesAgain));
    ask(&mut bench, b, 10, "b", VoteKind::Vote, 10);
    let id = record(&mut bench);
    bench.recorded(id, Err("disk full"));
    assert_eq!(logged(&bench), 2, "the fault was fixed in between");
}

/// Begins a shutdown while a worker runs that is slow to exit.
fn leave(bench: &mut DaemonBench) {
    bench.set_role(Role::Secondary);
    bench.give(Input::Stop);
    bench.take();
}

#[test]
fn stopping_node_does_not_grant_a_free_vote() {
    let mut bench = bench();
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    leave(&mut bench);
    ask(&mut bench, b, 2, "b", VoteKind::Vote, 1);
    assert_eq!((vote_reply(&bench, b), bench.records().len()), (Some(Some(Refusal::ShuttingDown)), 0));
    bench.take();
    // The node also does not join a lease that was won without it.
    ask(&mut bench, b, 3, "b", VoteKind::Renew, 1);
    assert_eq!((vote_reply(&bench, b), bench.records().len()), (Some(Some(Refusal::ShuttingDown)), 0));
}

#[test]
fn stopping_node_keeps_its_bound_vote() {
    let (mut bench, b) = bound();
    let c = bench.peer("c", Role::Primary, 100, State::Stopped);
    leave(&mut bench);
    ask(&mut bench, b, 3, "b", VoteKind::Renew, 1);
    assert_eq!(vote_reply(&bench, b), Some(None));
    ask(&mut bench, c, 2, "c", VoteKind::Vote, 2);
    assert!(matches!(vote_reply(&bench, c), Some(Some(Refusal::Bound { .. }))));
}

#[test]
fn no_vote_is_given_before_the_record_is_read() {
    let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    ask(&mut bench, b, 2, "b", VoteKind::Vote, 1);
    assert!(matches!(vote_reply(&bench, b), Some(Some(Refusal::UnsureOfRecord { .. }))));
    bench.give(Input::VoteRecordLoaded {
        resource: RESOURCE.to_string(),
        found: Err(RecordLoadError::Damaged("damaged".to_string())),
    });
    assert!(bench.events().iter().any(|event| matches!(event, Event::RecordLost { wait, .. } if *wait == ms(4_040))));
    bench.take();
    bench.wait(ms(4_000));
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    ask(&mut bench, b, 3, "b", VoteKind::Vote, 1);
    assert!(matches!(vote_reply(&bench, b), Some(Some(Refusal::UnsureOfRecord { .. }))));
    bench.wait(ms(50));
    bench.take();
    ask(&mut bench, b, 4, "b", VoteKind::Vote, 1);
    assert_eq!(bench.records().len(), 1);
}

#[test]
fn unreadable_record_is_retried_until_it_can_be_read() {
    let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
    let reads =
        |bench: &DaemonBench| bench.actions.iter().filter(|action| matches!(action, Action::LoadVoteRecord(_))).count();
    let unreadable = || Input::VoteRecordLoaded {
        resource: RESOURCE.to_string(),
        found: Err(RecordLoadError::Unreadable("input/output error".to_string())),
    };
    for _ in 0..9 {
        bench.take();
        bench.give(unreadable());
        bench.wait(s(1));
        assert_eq!(reads(&bench), 1);
        let b = bench.peer("b", Role::Primary, 100, State::Stopped);
        ask(&mut bench, b, 2, "b", VoteKind::Vote, 1);
        assert!(matches!(vote_reply(&bench, b), Some(Some(Refusal::UnsureOfRecord { .. }))));
        assert_eq!(bench.records().len(), 0);
    }
    bench.give(vote_for_c_on_disk());
    bench.take();
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    ask(&mut bench, b, 3, "b", VoteKind::Vote, 10);
    assert_eq!(vote_reply(&bench, b), Some(Some(Refusal::Bound { holder: "c".to_string(), left: ms(4_040) })));
    bench.wait(s(2));
    assert_eq!(reads(&bench), 0);
}

#[test]
fn expired_vote_is_logged_as_free_before_the_next_one_is_given() {
    let (mut bench, _) = bound();
    let c = bench.peer("c", Role::Secondary, 100, State::Stopped);
    bench.take();
    // No timer fires in between.
    bench.now = bench.now + s(5);
    ask(&mut bench, c, 2, "c", VoteKind::Vote, 2);
    let freed = |event: &&Event| matches!(event, Event::VoteFreed { holder, why: VoteFreedReason::Expired, .. } if holder == "b");
    assert_eq!(bench.events().iter().filter(freed).count(), 1);
}

fn vote_for_c_on_disk() -> Input {
    let (holder, voters) = ("c".to_string(), abc());
    let found = VoteRecord {
        holder,
        epoch: 9,
        hold: s(4),
        voters,
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    };
    Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(Some(found)) }
}

#[test]
fn a_vote_found_on_disk_binds_for_its_whole_hold() {
    let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
    bench.give(vote_for_c_on_disk());
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    ask(&mut bench, b, 2, "b", VoteKind::Vote, 10);
    assert_eq!(vote_reply(&bench, b), Some(Some(Refusal::Bound { holder: "c".to_string(), left: ms(4_040) })));
}

/// Connects `node` with `voters` as its configured voter set.
fn connect_with_voters(bench: &mut DaemonBench, node: &str, voters: &Voters) {
    let hello = Hello { voters: voters.clone(), ..DaemonBench::hello_of(node, Role::Secondary, 100) };
    let conn = bench.hello(node, hello);
    let (state, voters) = (State::Stopped, voters.digest());
    let beat = PeerMessage::Heartbeat {
        seq: 1,
        state,
        voters,
        vote_request: None,
        shared: None,
        pause: None,
        pinned_votes: 0,
        replica: None,
    };
    bench.peer_sends(conn, &beat);
}

/// Starts a daemon configured with `a` and `others`, whose recorded voters are `a`, `b` and `c`. All peers have the
/// same configuration, and then report the active sets in `active`.
fn after_a_change(others: &[&str], active: &[(&str, &Voters)]) -> DaemonBench {
    let mut bench = DaemonBench::without_record(lease_config(others, "", "auto_takeover off"));
    let found = VoteRecord {
        holder: "c".to_string(),
        epoch: 9,
        hold: Duration::ZERO,
        voters: abc(),
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    };
    bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(Some(found)) });
    bench.on("b c d e", |other| other.is_mute = true);
    bench.set_role(Role::Secondary);
    let goal = Voters::new(["a"].iter().chain(others).map(ToString::to_string));
    others.iter().for_each(|node| connect_with_voters(&mut bench, node, &goal));
    bench.wait(s(1));
    assert_eq!(active_here(&bench), abc(), "nobody has been heard of yet");
    assert!(bench.events().iter().any(|event| matches!(event, Event::VotersUnproven { .. })));
    bench.take();
    for (node, voters) in active {
        bench.on(node, |other| {
            (other.is_mute, other.reply.active_voters, other.reply.epoch) = (false, voters.digest(), 12)
        });
    }
    bench
}

fn active_here(bench: &DaemonBench) -> Voters {
    bench.daemon.resources()[0].active_voters().unwrap().clone()
}

#[test]
fn voters_changed_while_down_wait_for_a_quorum_of_the_previous_set() {
    let new = Voters::new(["a", "b", "c", "d"].map(String::from));
    let of = |others: &[&str], active: &[(&str, &Voters)]| active_here(&after_a_change(others, active));
    let bcd = ["b", "c", "d"];
    assert_eq!(of(&bcd, &[("b", &abc())]), new);
    assert_eq!(of(&bcd, &[("c", &new)]), new, "it has taken the step already");
    assert_eq!(of(&bcd, &[("d", &new)]), abc(), "it is none of those before");
    let other = Voters::new(["a", "b"].map(String::from));
    assert_eq!(of(&bcd, &[("b", &other), ("c", &other)]), abc());
}

#[test]
fn node_alone_with_its_configured_voters_keeps_the_previous_set() {
    let mut bench = DaemonBench::without_record(lease_config(&["b", "d"], "", "")).without("b c d");
    let before = VoteRecord {
        holder: "c".to_string(),
        epoch: 9,
        hold: Duration::ZERO,
        voters: abc(),
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    };
    bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(Some(before)) });
    bench.set_role(Role::Secondary);
    set_active_voters(&mut bench, &["b", "c"], &["a", "b", "c"]);
    assert_eq!(active_here(&bench), abc(), "`d` is a typing error: nobody else has it");
    let abd = Voters::new(["a", "b", "d"].map(String::from));
    // It was no typo after all: `b` has loaded the same configuration.
    connect_with_voters(&mut bench, "b", &abd);
    assert_eq!(active_here(&bench), Voters::new(["a", "b", "c", "d"].map(String::from)));
}

#[test]
fn membership_step_adopts_the_highest_epoch_of_the_previous_set() {
    let abcd = Voters::new(["a", "b", "c", "d"].map(String::from));
    let mut bench = after_a_change(&["b", "c", "d"], &[("b", &abc())]);
    let records = bench.records();
    assert_eq!(records.iter().map(|(_, record)| (record.epoch, &record.voters)).collect::<Vec<_>>(), [(12, &abcd)]);
    bench.wait(s(60));
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    for (seq, epoch, refused) in [(2, 12, Some(Refusal::Stale)), (3, 13, None)] {
        bench.beat(
            b,
            seq,
            State::Stopped,
            Some(VoteRequest { voters: abcd.digest(), ..DaemonBench::vote_request_from("b", VoteKind::Vote, epoch) }),
        );
        bench.records().into_iter().for_each(|(id, _)| bench.recorded(id, Ok(())));
        assert_eq!(vote_reply(&bench, b), Some(refused));
        bench.take();
    }
}

#[test]
fn voter_set_two_steps_away_is_activated_step_by_step() {
    let new = Voters::new(["a", "b", "c", "d", "e"].map(String::from));
    let bcde = ["b", "c", "d", "e"];
    let abcd = Voters::new(["a", "b", "c", "d"].map(String::from));
    let of = |active: &[(&str, &Voters)]| active_here(&after_a_change(&bcde, active));
    assert_eq!(of(&[("b", &abc())]), abcd);
    assert_eq!(of(&[("c", &abcd)]), abcd);
    assert_eq!(of(&[("b", &new), ("d", &new), ("e", &new)]), new, "a majority of the new ones is there already");
    let mut bench = after_a_change(&bcde, &[("b", &new), ("d", &new)]);
    assert_eq!(
        active_here(&bench),
        abc(),
        "of those before and of the next ones one alone is known, which is this node"
    );
    bench.wait(s(60));
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    let ask = VoteRequest { voters: new.digest(), ..DaemonBench::vote_request_from("b", VoteKind::Vote, 10) };
    bench.beat(b, 2, State::Stopped, Some(ask));
    assert!(matches!(vote_reply(&bench, b), Some(Some(Refusal::OtherVoters { .. }))));
    bench.give(Input::Reload(Box::new(lease_config(&["b", "c", "d", "e"], "", "attempts 9"))));
    assert_eq!(active_here(&bench), abc(), "not by a reload of the same nodes, either");
}

#[test]
fn voter_set_is_recorded_even_if_the_node_has_never_voted() {
    let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
    bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(None) });
    assert_eq!(bench.records(), [], "it may have voted, and waits until that is over");
    bench.wait(ms(4_040));
    bench.give(Input::Timer);
    let first = VoteRecord {
        holder: String::new(),
        epoch: 0,
        hold: Duration::ZERO,
        voters: abc(),
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    };
    assert_eq!(bench.records().into_iter().map(|(_, record)| record).collect::<Vec<_>>(), [first]);
}

#[test]
fn a_silent_node_is_dropped() {
    let mut bench = bench();
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.wait(ms(5_999));
    assert!(!bench.is_closed(b));
    bench.wait(ms(1));
    assert!(bench.is_closed(b));
    // The session is closed, so further messages get no reply.
    bench.take();
    bench.beat(b, 2, State::Run, None);
    assert!(bench.heartbeat_replies(b).is_empty());
}

#[test]
fn release_frees_the_vote_and_reserves_it_for_the_successor() {
    let (mut bench, b) = bound();
    let c = bench.peer("c", Role::Secondary, 100, State::Stopped);
    let release = |successor: Option<&str>| {
        let successor = successor.map(ToString::to_string);
        PeerMessage::Release(Release { node: "b".to_string(), epoch: 1, successor, reserve: s(2), was_held: true })
    };
    ask(&mut bench, c, 2, "c", VoteKind::Vote, 2);
    assert!(matches!(vote_reply(&bench, c), Some(Some(Refusal::Bound { .. }))));
    bench.peer_sends(b, &release(Some("c")));
    assert_eq!(bench.records().last().unwrap().1.hold, Duration::ZERO);
    bench.take();
    ask(&mut bench, b, 9, "b", VoteKind::Vote, 3);
    assert!(matches!(vote_reply(&bench, b), Some(Some(Refusal::Reserved { .. }))));
    ask(&mut bench, c, 3, "c", VoteKind::Vote, 2);
    assert_eq!(bench.records().len(), 1, "the successor may have it");
}

#[test]
fn late_renewal_of_a_released_lease_is_refused() {
    let (mut bench, b) = bound();
    bench.peer_sends(
        b,
        &PeerMessage::Release(Release {
            node: "b".to_string(),
            epoch: 1,
            successor: None,
            reserve: s(2),
            was_held: true,
        }),
    );
    bench.take();
    ask(&mut bench, b, 9, "b", VoteKind::Renew, 1);
    assert_eq!(vote_reply(&bench, b), Some(Some(Refusal::Stale)));
}

#[test]
fn node_cannot_release_the_vote_of_another_node() {
    let (mut bench, _) = bound();
    let c = bench.peer("c", Role::Secondary, 100, State::Stopped);
    bench.peer_sends(
        c,
        &PeerMessage::Release(Release {
            node: "b".to_string(),
            epoch: u64::MAX,
            successor: None,
            reserve: s(2),
            was_held: true,
        }),
    );
    bench.take();
    ask(&mut bench, c, 3, "c", VoteKind::Vote, 2);
    assert!(matches!(vote_reply(&bench, c), Some(Some(Refusal::Bound { .. }))));
}

#[test]
fn fence_report_frees_the_vote_unless_it_names_this_node() {
    let (mut bench, _) = bound();
    let c = bench.peer("c", Role::Secondary, 100, State::Stopped);
    bench.peer_sends(c, &PeerMessage::Fenced { node: "b".to_string(), epoch: 1 });
    assert!(bench.events().contains(&Event::Fenced { node: "b".to_string() }));
    bench.take();
    ask(&mut bench, c, 3, "c", VoteKind::Vote, 2);
    assert_eq!(bench.records().len(), 1);
    bench.take();
    bench.peer_sends(c, &PeerMessage::Fenced { node: "a".to_string(), epoch: 1 });
    assert!(bench.events().is_empty());
}

fn reload(bench: &mut DaemonBench, nodes: &[&str]) -> Vec<String> {
    bench.take();
    bench.reload(lease_config(nodes, "", ""));
    let why = |event| match event {
        Event::ReloadFailed { why } => Some(why),
        _ => None,
    };
    let logged = bench.events().into_iter().filter_map(why).collect();
    for (id, _) in bench.records() {
        bench.recorded(id, Ok(()));
    }
    logged
}

/// Makes the nodes in `those` report `nodes` as their active voter set.
fn set_active_voters(bench: &mut DaemonBench, those: &[&str], nodes: &[&str]) {
    let voters = Voters::new(nodes.iter().map(ToString::to_string));
    bench.lose("b c d e", "no answer");
    bench.on(&those.join(" "), |other| {
        (other.reply.voters, other.reply.active_voters) = (voters.digest(), voters.digest())
    });
    bench.regain(&those.join(" "));
}

#[test]
fn voters_change_one_at_a_time_once_a_quorum_has_the_current_set() {
    let mut bench = bench();
    bench.set_role(Role::Secondary);
    let why = reload(&mut bench, &["b", "c", "d", "e"]);
    assert!(why[0].contains("one reload may add or remove one node (here d, e change)"), "{why:?}");
    let why = reload(&mut bench, &["b", "c", "d"]);
    assert!(why[0].contains("only 1 of 3 are known to use the current node list, and 2 are needed first"), "{why:?}");
    set_active_voters(&mut bench, &["b", "c"], &["a", "b", "c"]);
    set_active_voters(&mut bench, &["b"], &["a", "b", "c"]);
    let why = reload(&mut bench, &["b", "c", "d"]);
    let logged = "3 votes would be needed, and 2 nodes are available. Next: start hastmon on c, or remove c from the configuration before you add another node";
    assert!(why[0].ends_with(logged), "{why:?}");
    set_active_voters(&mut bench, &["b", "c"], &["a", "b", "c"]);
    assert!(reload(&mut bench, &["b", "c", "d"]).is_empty());
    // Of the four current voters, `b` still uses the previous three.
    let why = reload(&mut bench, &["b", "d"]);
    assert!(why[0].contains("only 1 of 4"), "{why:?}");
    // An unchanged voter set needs no agreement.
    assert!(reload(&mut bench, &["b", "c", "d"]).is_empty());
}

#[test]
fn premature_membership_change_is_refused_with_advice() {
    let next = |bench: &mut DaemonBench| {
        let why = reload(bench, &["b", "c", "d"]).remove(0);
        why.split_once("Next: ").unwrap().1.to_string()
    };
    let mut bench = bench();
    bench.set_role(Role::Secondary);
    // No peer is reachable. Advice to reload would not help if they are gone for good.
    let logged = next(&mut bench);
    assert!(logged.starts_with("start hastmon on b and c, and try again."), "{logged}");
    assert!(logged.ends_with("gone for good, see hastmon(8), the end of \"Changing the nodes\""), "{logged}");
    // `b` replies, but still has another configuration.
    set_active_voters(&mut bench, &["b"], &["a", "b"]);
    let logged = next(&mut bench);
    assert!(
        logged.contains("hastmonctl reload on b, while the configuration there still has the current node list"),
        "{logged}"
    );
    // `b` has now loaded the configuration.
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    assert_eq!(next(&mut bench), "wait a few heartbeats, and try again");
}

#[test]
fn resource_added_again_while_leaving_gets_its_new_voters() {
    let mut bench = bench().running().hanging(Hook::Stop);
    bench.set_role(Role::Secondary);
    set_active_voters(&mut bench, &["b", "c"], &["a", "b", "c"]);
    let mut other = lease_config(&["b", "c"], "", "");
    other.resources[0].name = "other".to_string();
    bench.reload(other);
    assert!(reload(&mut bench, &["b", "c", "d"]).is_empty());
    bench.release_hooks();
    bench.worker_ends_soon();
    let all = Voters::new(["a", "b", "c", "d"].map(String::from));
    let back = bench.daemon.resources().iter().find(|resource| resource.settings().name == RESOURCE);
    assert_eq!(back.and_then(|resource| resource.active_voters()), Some(&all));
}

#[test]
fn bound_vote_uses_the_voter_set_of_the_holder() {
    let (mut bench, b) = bound();
    bench.set_role(Role::Secondary);
    set_active_voters(&mut bench, &["b", "c"], &["a", "b", "c"]);
    assert!(reload(&mut bench, &["b", "c", "d"]).is_empty());
    bench.take();
    ask(&mut bench, b, 4, "b", VoteKind::Renew, 1);
    assert_eq!(vote_reply(&bench, b), Some(None), "with the previous voters");
    bench.take();
    let new = Voters::new(["a", "b", "c", "d"].map(String::from)).digest();
    let ask = VoteRequest { voters: new, ..DaemonBench::vote_request_from("b", VoteKind::Renew, 1) };
    bench.beat(b, 5, State::Run, Some(ask));
    assert_eq!(vote_reply(&bench, b), Some(None), "by the new ones");
    bench.take();
    self::ask(&mut bench, b, 6, "b", VoteKind::Renew, 1);
    assert!(
        matches!(vote_reply(&bench, b), Some(Some(Refusal::OtherVoters { .. }))),
        "the previous voters no longer count"
    );
}

#[test]
fn maximum_values_in_messages_do_not_overflow() {
    let (mut bench, b) = bound();
    let longest = Duration::from_micros(u64::MAX);
    for kind in [VoteKind::Vote, VoteKind::Renew] {
        let ask = VoteRequest {
            epoch: u64::MAX,
            hold: longest,
            round: u64::MAX,
            ..DaemonBench::vote_request_from("b", kind, 1)
        };
        bench.beat(b, u64::MAX, State::Run, Some(ask));
        if let Some((id, _)) = bench.records().pop() {
            bench.recorded(id, Ok(()));
        }
        bench.wait(s(1));
    }
    bench.peer_sends(
        b,
        &PeerMessage::Release(Release {
            node: "b".to_string(),
            epoch: u64::MAX,
            successor: Some("c".into()),
            reserve: longest,
            was_held: true,
        }),
    );
    bench.wait(s(2));
    assert!(!bench.lines().is_empty());
}

fn abc() -> Voters {
    Voters::new(["a", "b", "c"].map(String::from))
}

#[test]
fn global_friends_apply_even_if_the_resource_has_its_own() {
    for (friends, is_heard) in [("", false), ("friends tcp4://10.0.0.3", true)] {
        let text = alloc::format!(
            "{friends}\nresource {RESOURCE} {{ exec /r\n\
             on a {{ remote tcp4://10.0.0.2 friends tcp4://10.9.9.9 }}\n\
             on b {{ remote tcp4://10.0.0.1 }}\non c {{ remote tcp4://10.0.0.1 }} }}"
        );
        let mut bench = DaemonBench::without_record(config_of(&text));
        let conn = bench.hello("c", DaemonBench::hello_of("c", Role::Witness, 100));
        assert_eq!(bench.is_welcome(conn), is_heard, "{friends}");
    }
}

#[test]
fn relayed_release_frees_the_vote() {
    let (mut bench, _) = bound();
    let c = bench.peer("c", Role::Secondary, 100, State::Stopped);
    // Neither release applies: one is for an earlier lease, and one for another node.
    for (node, epoch) in [("b", 0), ("a", 9)] {
        bench.peer_sends(c, &PeerMessage::RelayedRelease { node: node.to_string(), epoch });
    }
    bench.take();
    ask(&mut bench, c, 2, "c", VoteKind::Vote, 9);
    assert!(matches!(vote_reply(&bench, c), Some(Some(Refusal::Bound { .. }))));
    bench.peer_sends(c, &PeerMessage::RelayedRelease { node: "b".to_string(), epoch: 1 });
    bench.take();
    ask(&mut bench, c, 3, "c", VoteKind::Vote, 10);
    let id = record(&mut bench);
    bench.recorded(id, Ok(()));
    assert_eq!(vote_reply(&bench, c), Some(None));
}
