//! Tests of a secondary's takeover outlook. Heartbeat 1 s, lease 3 s, stop 1 s; nodes a (this one), b (the running
//! primary) and c (a witness).

use super::*;
use crate::hooks::{Exit, Hook};
use crate::lease::VoteKind;
use crate::node::LinkError;
use crate::node::{Action, ConnId, Input};
use crate::reason::sanitize::MAX_REASON_CHARS;
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, s};
use crate::wire::peer::HeartbeatReply;
use crate::wire::request::Request;

/// A secondary in a healthy cluster, and the connection from its primary.
fn healthy() -> (DaemonBench, ConnId) {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Vote, 1)));
    bench.peer("c", Role::Witness, 100, State::Run);
    (bench, b)
}

fn outlook(bench: &DaemonBench) -> String {
    bench.line("standby").unwrap()
}

/// The readiness that this node sends in its next reply.
fn sent_readiness(bench: &mut DaemonBench, conn: ConnId) -> Readiness {
    bench.take();
    bench.beat(conn, 9, State::Run, None);
    let mut answers = bench.actions.iter().filter_map(|action| match action {
        Action::Send { message, .. } => Some(HeartbeatReply::decode(message).unwrap().readiness),
        _ => None,
    });
    answers.next_back().unwrap()
}

#[test]
fn healthy_standby_shows_its_takeover_time_and_reports_no_problem() {
    let (mut bench, b) = healthy();
    assert_eq!(outlook(&bench), "would take over in about 4.0 s");
    assert_eq!(sent_readiness(&mut bench, b), Readiness { recorded_restrictions: Some(0), ..Readiness::default() });
}

/// For example, a database replica may lag behind.
#[test]
fn standby_does_not_take_over_while_its_script_reports_not_ready() {
    let (mut bench, b) = healthy();
    let lags = |bench: &mut DaemonBench, behind: u32| {
        bench.answers(Hook::Status, Exit::Code(1), &[&format!("not ready: {behind} s behind")]);
        bench.wait(s(1));
    };
    lags(&mut bench, 20);
    assert_eq!(outlook(&bench), "cannot take over: its script says that it is not ready: 20 s behind");
    let before = sent_readiness(&mut bench, b);
    lags(&mut bench, 21);
    assert_eq!((sent_readiness(&mut bench, b), before.has(NoFailover::NotReady)), (before.clone(), true));
    bench.give(Input::PeerClosed { conn: b, why: None });
    bench.lose("b", "no answer");
    bench.wait(s(60));
    assert!(!bench.is_campaigning());
    bench.host.answers.clear();
    bench.wait(s(1));
    assert!(bench.is_campaigning());
}

#[test]
fn vote_of_the_primary_does_not_count_for_its_replacement() {
    let (mut bench, b) = healthy();
    bench.lose("c", "no answer");
    let why = "1 of 3 votes in reach without b, needs 2";
    assert_eq!(outlook(&bench), format!("cannot take over: {why}"));
    assert_eq!(sent_readiness(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
}

#[test]
fn standby_with_a_different_secret_reports_it_to_its_peers() {
    let (mut bench, _) = healthy();
    // The connections that use the previous key stay open.
    bench.others.connect_error = Some(LinkError::HandshakeFailed("the keys differ".to_string()));
    bench.reload(lease_config(&["b", "c"], "", "secret \"another one\""));
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    let shown = sent_readiness(&mut bench, b).takeover.map(|why| why.to_string());
    assert_eq!(shown.as_deref(), Some("1 of 3 votes in reach without b, needs 2 (c: the keys differ)"));
    // The reason for an unreachable node is omitted, because the other nodes see it themselves.
    let (mut bench, _) = healthy();
    bench.lose("c", "connection refused");
    bench.wait(s(1));
    assert!(outlook(&bench).ends_with("without b, needs 2 (c is not in reach)"), "{}", outlook(&bench));
}

#[test]
fn full_disk_on_any_node_counts_as_a_missing_vote() {
    let (mut bench, b) = healthy();
    bench.give(Input::StateDirWritable(Err("no space left".to_string())));
    let why = "1 of 3 votes in reach without b, needs 2 (a: it cannot write its vote to disk)";
    assert_eq!(outlook(&bench), format!("cannot take over: {why}"));
    assert_eq!(bench.line("votes").as_deref(), Some("none are given: no space left"));
    assert_eq!(sent_readiness(&mut bench, b).vote, Some("it cannot write its vote to disk".into()));
    bench.take();
    bench.give(Input::StateDirWritable(Ok(())));
    assert!(bench.events().contains(&crate::event::Event::VotesAgain));
    assert_eq!(outlook(&bench), "would take over in about 4.0 s");

    let full = Readiness { vote: Some("it cannot write its vote to disk".into()), ..Readiness::default() };
    bench.on("c", |c| c.reply.readiness = full.clone());
    assert!(outlook(&bench).ends_with("needs 2 (c: it cannot write its vote to disk)"), "{}", outlook(&bench));
}

#[test]
fn two_nodes_no_takeover_is_predicted_if_the_peer_cannot_be_fenced() {
    let mut bench =
        DaemonBench::bound_to_b("fence /off fence_timeout 20", s(0), false).without("b").in_role(Role::Secondary);
    let shown = outlook(&bench);
    assert!(
        shown.contains("there has been no contact with b since hastmon started here")
            && shown.contains("hastmonctl takeover"),
        "{shown}"
    );
    bench.regain("b");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 3)));
    bench.on("b", |b| b.set_status(Role::Primary, State::Run));
    assert_eq!(outlook(&bench), "would take over in about 10.0 s");
    // The status is queried while the peer is about to be fenced.
    bench.now = bench.now + s(4);
    assert_eq!(outlook(&bench), "would take over in about 6.0 s");
}

#[test]
fn votes_pinned_until_fencing_count_as_available() {
    let kept = || Readiness { vote: Some(Reason::kept_for("b")), ..Readiness::default() };
    for (inside, promise) in [("fence /off fence_required on", "would take over"), ("fence /off", "cannot take over")] {
        let mut bench = DaemonBench::with_lease("", inside);
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Vote, 1)));
        bench.on("c", |c| c.reply.readiness = kept());
        assert!(outlook(&bench).starts_with(promise), "{inside}: {}", outlook(&bench));
    }
}

#[test]
fn vote_pinned_by_a_pause_counts_as_missing() {
    let (mut bench, b) = healthy();
    bench.beat(
        b,
        3,
        State::Run,
        Some(crate::lease::VoteRequest { pinned: true, ..DaemonBench::vote_request_from("b", VoteKind::Renew, 1) }),
    );
    bench.give(Input::PeerClosed { conn: b, why: None });
    bench.lose("b", "no answer");
    let shown = outlook(&bench);
    assert!(
        shown.contains(
            "1 of 3 votes in reach, needs 2 (a: its vote is kept for b, until that gives it back or is fenced)"
        ),
        "{shown}"
    );
}

#[test]
fn node_with_failed_starts_shows_how_long_it_holds_off_and_why() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Primary);
    bench.gives_up();
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.peer("c", Role::Witness, 100, State::Run);
    let why = "its starts have failed (start: exit code 1)";
    assert_eq!(outlook(&bench), format!("takes nothing over for another 60 s: {why}{STILL_TRIES}"));
    assert_eq!(sent_readiness(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
    for seq in 10..71 {
        bench.wait(s(1));
        bench.beat(b, seq, State::Run, None);
    }
    bench.peer("c", Role::Witness, 100, State::Run);
    assert!(outlook(&bench).starts_with("cannot take over: its last start has failed: start: exit code 1"));
    assert!(sent_readiness(&mut bench, b).would_follow());
    bench.set_role(Role::Secondary);
    assert_eq!(outlook(&bench), "would take over in about 4.0 s");
}

#[test]
fn hold_off_ends_when_the_missing_part_is_back() {
    let mut bench = DaemonBench::with_lease("", "");
    let look = |bench: &mut DaemonBench, result: Result<(), &str>| {
        bench.give(Input::PartsChecked { resource: RESOURCE.to_string(), result: result.map_err(ToString::to_string) });
    };
    bench.set_role(Role::Primary);
    look(&mut bench, Err("process /srv/run: no such file"));
    bench.gives_up();
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.peer("c", Role::Witness, 100, State::Run);
    look(&mut bench, Ok(()));
    assert_eq!(outlook(&bench), "would take over in about 4.0 s");
}

#[test]
fn standby_whose_script_cannot_be_started_cannot_take_over() {
    let (mut bench, b) = healthy();
    bench.answers(Hook::Status, Exit::NotStarted("/r: gone".to_string()), &[]);
    bench.wait(s(1));
    let why = "its script does not work: status: could not be started: /r: gone";
    assert_eq!(outlook(&bench), format!("cannot take over: {why}{STILL_TRIES}"));
    assert_eq!(sent_readiness(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
}

#[test]
fn restored_script_is_not_reported_as_broken() {
    let mut bench = DaemonBench::with_lease("", "on_stop_failure reboot").in_role(Role::Primary);
    bench.answers(Hook::Status, Exit::NotStarted("/r: gone".to_string()), &[]);
    bench.worker_ends_soon();
    bench.host.answers.clear();
    bench.wait(s(1));
    let shown = outlook(&bench);
    assert!(shown.contains(" s: its script could not be started on a a moment ago"), "{shown}");
}

#[test]
fn faulty_part_is_shown_reported_to_peers_and_logged_once() {
    let (mut bench, b) = healthy();
    bench.take();
    let why = "filesystem /dev/x /srv: the device /dev/x cannot be used";
    let look = |bench: &mut DaemonBench, result: Result<(), String>| {
        bench.take();
        bench.give(Input::PartsChecked { resource: RESOURCE.to_string(), result });
        bench.events().iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(look(&mut bench, Err(why.to_string())), [format!("the resource cannot run on this node: {why}")]);
    assert_eq!(look(&mut bench, Err(why.to_string())), [""; 0], "it is known");
    assert_eq!(outlook(&bench), format!("cannot take over: {why}{STILL_TRIES}"));
    assert_eq!(sent_readiness(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
    assert_eq!(look(&mut bench, Ok(())).len(), 1);
    assert_eq!(outlook(&bench), "would take over in about 4.0 s");
}

#[test]
fn misleading_status_exit_code_is_reported_to_peers() {
    let (mut bench, b) = healthy();
    bench.answers(Hook::Status, Exit::Code(3), &[]);
    bench.wait(s(1));
    let script = sent_readiness(&mut bench, b).script.unwrap();
    assert!(script.starts_with("status: exit code 3, which means") && script.contains("must exit with 1"), "{script}");
}

#[test]
fn pause_is_shown_but_not_reported_as_a_problem() {
    let (mut bench, b) = healthy();
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    assert_eq!(outlook(&bench), "takes nothing over: paused");
    assert_eq!(sent_readiness(&mut bench, b).takeover, None);
}

#[test]
fn peer_text_is_stripped_of_control_characters_and_truncated() {
    let long = "x".repeat(2 * MAX_REASON_CHARS);
    let (mut bench, _) = healthy();
    let said = Readiness { vote: Some("a\u{1b}[2J\nb".into()), script: Some(long.into()), ..Readiness::default() };
    bench.on("c", |c| c.reply.readiness = said.clone());
    let shown = bench.daemon.resources()[0].quorum().unwrap().reply_of("c").unwrap().readiness.clone();
    assert_eq!((shown.vote, shown.takeover), (Some("a[2Jb".into()), None));
    assert_eq!(shown.script.unwrap().len(), MAX_REASON_CHARS);
}

#[test]
fn vote_pinned_beyond_a_pause_is_reported_with_a_remedy() {
    let (mut bench, b) = healthy();
    let ask = crate::lease::VoteRequest {
        pinned: true,
        pinned_for: Some(s(3600)),
        is_only_copy: false,
        ..DaemonBench::vote_request_from("b", VoteKind::Renew, 1)
    };
    bench.beat(b, 3, State::Run, Some(ask));
    assert!(outlook(&bench).starts_with("would take over"), "it hears of the end in a moment");
    bench.give(Input::PeerClosed { conn: b, why: None });
    bench.lose("b", "no answer");
    let shown = outlook(&bench);
    assert!(
        shown.starts_with("cannot take over")
            && shown.contains("a: its vote is kept for b until the planned end of a pause"),
        "{shown}"
    );
    let why = crate::report::explain::explain((bench.now, 0), &bench.daemon.resources()[0], None, false).why.join(" ");
    assert!(why.contains("a keeps its vote for b for another 3640 s") && why.contains("takeover"), "{why}");
}
