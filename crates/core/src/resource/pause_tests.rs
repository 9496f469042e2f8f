//! Tests of the daemon on node `a` while a resource is paused.

use crate::config::Config;
use crate::event::Event;
use crate::hooks::Hook;
use crate::lease::record::VoteRecord;
use crate::lease::{FOREVER, Voters};
use crate::node::{Action, ConnId, Input};
use crate::pause::{Pause, PauseDetails, PauseRecord};
use crate::resource::WorkerExit;
use crate::resource::recovery::RecoveredState;
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::{Role, State};
use crate::wire::peer::PeerMessage;
use crate::wire::reply::{Entry, PauseReply, Reply, RoleReply, SwitchoverReply};
use crate::wire::request::Request;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

fn primary() -> DaemonBench {
    DaemonBench::with_lease("", "").in_role(Role::Primary)
}

fn pause(bench: &mut DaemonBench, span: Option<Duration>) -> ConnId {
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span })
}

fn resume(bench: &mut DaemonBench) -> ConnId {
    bench.control(&Request::Resume { resources: Vec::from([RESOURCE.to_string()]) })
}

#[test]
fn removed_resource_returns_without_its_pause() {
    let mut bench = primary();
    pause(&mut bench, None);
    bench.take();
    let mut config = lease_config(&["b", "c"], "", "");
    config.resources[0].name = "other".to_string();
    let id = bench.worker();
    bench.reload(config);
    bench.ends(id);
    let (_, last) = written(&bench).pop().unwrap();
    assert_eq!((last.pause, last.role, last.pinned), (Pause::default(), Role::Init, false));
}

#[test]
fn resume_waits_until_the_peers_know_that_the_pause_has_ended() {
    let mut bench = primary();
    pause(&mut bench, None);
    bench.wait(s(1));
    let conn = resume(&mut bench);
    on_disk(&mut bench);
    assert_eq!(answer(&bench, conn), None);
    bench.wait(s(1));
    assert_eq!(answer(&bench, conn), Some(Ok("r is no longer paused on a b c".to_string())));
}

fn written(bench: &DaemonBench) -> Vec<(u64, PauseRecord)> {
    let record = |action: &Action| match action {
        Action::RecordPause { id, record } => Some((*id, record.clone())),
        _ => None,
    };
    bench.actions.iter().filter_map(record).collect()
}

fn on_disk(bench: &mut DaemonBench) -> PauseRecord {
    let (id, record) = written(bench).pop().unwrap();
    bench.give(Input::PauseRecorded { resource: RESOURCE.to_string(), id, result: Ok(()) });
    record
}

fn answer(bench: &DaemonBench, conn: ConnId) -> Option<Result<String, String>> {
    Some(PauseReply::decode(&bench.reply_to(conn)?.0).unwrap().entries.remove(0))
}

fn pause_of(version: u64, node: &str, is_paused: bool, left: Option<Duration>) -> Pause {
    let paused = is_paused.then(|| PauseDetails { by: "root".to_string(), since_unix_s: 0, left });
    Pause { version, node: node.to_string(), paused, ..Default::default() }
}

fn started(config: Config, found: PauseRecord) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "").running();
    bench.restart(config, RecoveredState { pauses: Vec::from([found]), ..RecoveredState::default() });
    bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(None) });
    bench
}

fn found(pause: Pause, role: Role, pinned: bool) -> PauseRecord {
    PauseRecord { resource: RESOURCE.to_string(), pause, role, pinned, started_by: None }
}

#[test]
fn pause_is_confirmed_once_it_is_on_disk_and_all_votes_are_pinned() {
    let mut bench = primary();
    let conn = pause(&mut bench, None);
    let PauseRecord { pause, role, .. } = on_disk(&mut bench);
    assert_eq!((pause.version, &*pause.node, pause.paused.is_some(), role), (1, "a", true, Role::Primary));
    assert_eq!(answer(&bench, conn), None);
    bench.wait(s(1));
    assert_eq!(answer(&bench, conn), None, "after a restart it must be known that the votes are kept");
    assert!(on_disk(&mut bench).pinned);
    let text = answer(&bench, conn).unwrap().unwrap();
    assert!(text.starts_with("r is paused by root on a since "), "{text}");
    assert!(text.ends_with("; on a b c; hastmon on its primary a may be stopped: 3 of 3 votes are kept"), "{text}");
}

#[test]
fn operator_is_warned_if_only_a_minority_of_votes_is_pinned() {
    let mut bench = DaemonBench::with_lease("", "lease 30").in_role(Role::Primary).without("b c");
    let conn = pause(&mut bench, None);
    on_disk(&mut bench);
    bench.wait(s(10));
    let text = answer(&bench, conn).unwrap().unwrap_err();
    for part in [
        "do NOT stop hastmon on its primary a",
        "only 1 of 3 votes",
        "not reached, will be updated on reconnecting: b c",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn resume_gives_advice_if_no_node_can_take_over() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    bench.lose("b", "no answer");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    pause(&mut bench, None);
    on_disk(&mut bench);
    let ask = crate::lease::VoteRequest {
        pinned: true,
        ..DaemonBench::vote_request_from("b", crate::lease::VoteKind::Vote, 4)
    };
    bench.beat(b, 2, State::Run, Some(ask));
    bench.give(Input::PeerClosed { conn: b, why: None });
    let conn = resume(&mut bench);
    on_disk(&mut bench);
    bench.wait(s(10));
    let text = answer(&bench, conn).unwrap().unwrap();
    assert!(
        text.starts_with("r is no longer paused on a c; not reached, will be updated on reconnecting: b. a keeps"),
        "{text}"
    );
    assert!(text.contains("if it no longer runs on b, it stays down"), "{text}");
    assert!(text.ends_with("run this on the node that should run r: hastmonctl takeover r"), "{text}");
}

#[test]
fn a_pause_that_cannot_be_recorded_is_an_error() {
    let mut bench = primary();
    let conn = pause(&mut bench, None);
    let (id, _) = written(&bench).pop().unwrap();
    bench.give(Input::PauseRecorded { resource: RESOURCE.to_string(), id, result: Err("no room".to_string()) });
    assert!(answer(&bench, conn).unwrap().unwrap_err().contains("no room"));
    assert!(bench.events().iter().any(|event| matches!(event, Event::PauseNotRecorded { .. })));
}

#[test]
fn failed_pause_record_is_written_when_the_disk_has_room_again() {
    let mut bench = primary();
    pause(&mut bench, None);
    bench.wait(s(1));
    let (id, record) = written(&bench).pop().unwrap();
    bench.give(Input::PauseRecorded { resource: RESOURCE.to_string(), id, result: Err("no room".to_string()) });
    bench.give(Input::StateDirWritable(Err("no room".to_string())));
    bench.take();
    bench.give(Input::StateDirWritable(Ok(())));
    assert_eq!(on_disk(&mut bench), record);
}

#[test]
fn role_changes_and_switchovers_are_refused_during_a_pause() {
    let mut bench = primary();
    pause(&mut bench, None);
    let role = bench.set_role(Role::Secondary);
    let outcome = RoleReply::decode(&bench.reply_to(role).unwrap().0).unwrap();
    assert!(matches!(outcome, Reply::Entries(entries) if matches!(entries[0], Entry { outcome: Err(6), .. })));
    let forced = Request::SetRole { role: Role::Primary, resources: Vec::from([RESOURCE.to_string()]), force: true };
    bench.control(&forced);
    assert!(!bench.events().contains(&Event::Forced));
    let conn = bench.control(&Request::Switchover { resource: RESOURCE.to_string(), to: None });
    let why = SwitchoverReply::decode(&bench.reply_to(conn).unwrap().0).unwrap().outcome.unwrap_err();
    assert!(why.contains("paused by root on a since") && why.contains("hastmonctl resume r first"), "{why}");
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn stop_begun_before_a_pause_is_completed_after_the_worker_is_killed() {
    for stops_for_a_role in [true, false] {
        let mut bench = primary().hanging(Hook::Stop);
        if stops_for_a_role {
            bench.set_role(Role::Secondary);
        }
        pause(&mut bench, None);
        bench.worker_exits(WorkerExit::Signal(9));
        bench.release_hooks();
        bench.wait(s(2));
        let (_, next) = bench.started().pop().unwrap();
        assert_eq!(next.role, if stops_for_a_role { Role::Secondary } else { Role::Primary });
        assert_eq!(!bench.runs(), stops_for_a_role);
    }
}

/// Starts a daemon that finds it was a secondary during a pause.
fn paused_secondary_starts() -> DaemonBench {
    let config = lease_config(&["b", "c"], "", "");
    let mut bench = DaemonBench::with_lease("", "").running();
    let pauses = Vec::from([found(pause_of(3, "b", true, None), Role::Secondary, false)]);
    bench.restart(config, RecoveredState { pauses, ..RecoveredState::default() });
    bench
}

#[test]
fn paused_secondary_with_an_unreadable_vote_record_stops_the_resource_once() {
    use crate::lease::record::RecordLoadError;

    for why in [RecordLoadError::Unreadable, RecordLoadError::Damaged] {
        let mut bench = paused_secondary_starts();
        bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Err(why("bad disk".to_string())) });
        bench.wait(s(1));
        assert!(!bench.runs());
    }
    let mut bench = paused_secondary_starts();
    for _ in 0..2 {
        bench = bench.running();
        let found = Err(RecordLoadError::Unreadable("bad disk".to_string()));
        bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found });
        bench.wait(s(1));
    }
    assert!(bench.runs());
}

#[test]
fn secondary_stops_the_resource_if_it_finds_its_own_unpinned_vote() {
    // The cases: its own vote without a pin, a released vote, a pinned vote, and a vote for another node.
    for (holder, hold, kept, stops) in
        [("a", s(6), false, true), ("a", s(0), false, false), ("a", s(6), true, false), ("b", s(6), false, false)]
    {
        // If the worker dies, its replacement must stop the resource too.
        for dies in [false, true] {
            let mut bench = paused_secondary_starts();
            bench.load_vote(holder, 2, hold, kept);
            if dies {
                bench.worker_exits(WorkerExit::Signal(9));
            }
            bench.wait(s(2));
            assert_eq!(!bench.runs(), stops, "{holder} {hold:?} {kept} {dies}");
        }
    }
}

#[test]
fn pause_is_refused_during_a_switchover() {
    let mut bench = primary();
    bench.control(&Request::Switchover { resource: RESOURCE.to_string(), to: None });
    let conn = pause(&mut bench, None);
    let why = answer(&bench, conn).unwrap().unwrap_err();
    assert!(why.contains("is being switched over"), "{why}");
    assert!(written(&bench).is_empty() && !bench.daemon.resources()[0].is_paused());
}

#[test]
fn takeover_is_suppressed_during_a_pause_and_happens_after_it() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    let c = bench.peer("c", Role::Witness, 100, State::Unknown);
    pause(&mut bench, None);
    bench.peer_sends(c, &PeerMessage::Complaint { released: true });
    bench.wait(s(100));
    assert!(!bench.is_campaigning());
    resume(&mut bench);
    assert!(bench.is_campaigning());
}

#[test]
fn highest_pause_version_wins_whichever_node_sends_it() {
    let mut bench = primary();
    pause(&mut bench, None);
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.take();
    let voters = crate::lease::Voters::new(["a", "b", "c"].map(String::from)).digest();
    let beat = |seq, pause| PeerMessage::Heartbeat {
        seq,
        state: State::Stopped,
        voters,
        vote_request: None,
        shared: None,
        pause: Some(pause),
        pinned_votes: 0,
        replica: None,
    };
    bench.peer_sends(b, &beat(2, pause_of(1, "A", false, None)));
    assert!(bench.line("paused").is_some(), "of one version that of the higher name holds");
    assert_eq!(bench.heartbeat_replies(b)[0].pause.as_ref().unwrap().node, "a");
    bench.peer_sends(b, &beat(3, pause_of(2, "b", false, None)));
    bench.wait(s(1));
    assert!(passes_on(&bench, &pause_of(2, "b", false, None)));
    assert!(bench.events().contains(&Event::Resumed { node: "b".to_string() }));
    bench.on("c", |c| c.reply.pause = Some(pause_of(3, "c", true, None)));
    assert!(bench.events().iter().any(|event| matches!(event, Event::Paused(pause) if pause.node == "c")));
    assert_eq!(written(&bench).pop().unwrap().1.pause.version, 3);
}

fn passes_on(bench: &DaemonBench, known: &Pause) -> bool {
    bench
        .others
        .sent
        .iter()
        .any(|sent| matches!(&sent.message, PeerMessage::Heartbeat { pause: Some(pause), .. } if pause == known))
}

#[test]
fn timed_pause_ends_by_itself_and_a_long_pause_is_logged_daily() {
    let mut bench = primary();
    pause(&mut bench, Some(s(60)));
    bench.take();
    bench.wait(ms(59_999));
    assert!(bench.line("paused").is_some());
    bench.wait(ms(1));
    assert!(bench.events().contains(&Event::PauseEnded));
    bench.wait(s(1));
    assert!(passes_on(&bench, &pause_of(2, "a", false, None)));
    let mut bench = DaemonBench::with_lease("", "");
    pause(&mut bench, None);
    bench.take();
    bench.wait(s(2 * 24 * 3600));
    let logged = bench.events();
    let long: Vec<_> = logged.iter().filter(|event| matches!(event, Event::PausedTooLong(_))).collect();
    assert!(long.len() == 2 && long.iter().all(|event| event.triggers_notify()), "{long:?}");
}

#[test]
fn daemon_shutdown_during_a_pause_leaves_the_resource_running() {
    let mut bench = primary();
    pause(&mut bench, None);
    bench.wait(s(1));
    on_disk(&mut bench);
    bench.take();
    bench.give(Input::Stop);
    assert!(bench.runs());
    bench.worker_ends();
    assert!(bench.exits());
    let mut bench = primary();
    pause(&mut bench, None);
    bench.wait(s(1));
    resume(&mut bench);
    bench.take();
    bench.give(Input::Stop);
    assert!(!bench.runs());
}

#[test]
fn starting_daemon_restores_the_role_of_a_paused_resource() {
    let config = || lease_config(&["b", "c"], "role_on_start secondary", "");
    for (kept, keep_until) in [(true, Some(FOREVER)), (false, None)] {
        let bench = started(config(), found(pause_of(5, "c", true, None), Role::Primary, kept));
        assert_eq!(bench.role(), Role::Primary);
        assert_eq!(bench.started()[0].1.first_request.permit.map(|permit| permit.until), keep_until);
        assert!(passes_on(&bench, &pause_of(5, "c", true, None)));
        assert!(bench.line("paused").unwrap().starts_with("by root on c since 1970-01-01 00:00:00 UTC; kept by "));
        assert_eq!(bench.lines()[0].0, "paused");
    }
    let bench = started(config(), found(pause_of(5, "c", false, None), Role::Primary, true));
    assert_eq!(bench.role(), Role::Secondary);
    assert_eq!(bench.line("paused"), None);
}

#[test]
fn pause_that_expired_before_startup_ends_with_the_saved_role() {
    let config = lease_config(&["b", "c"], "role_on_start secondary", "");
    let bench = started(config, found(pause_of(5, "c", true, Some(Duration::ZERO)), Role::Primary, true));
    assert_eq!(bench.role(), Role::Primary);
    assert!(bench.events().contains(&Event::PauseEnded));
    assert_eq!(written(&bench).pop().unwrap().1.pause, pause_of(6, "a", false, None));
}

#[test]
fn pinned_quorum_and_its_end_are_recorded_on_disk() {
    let mut bench = primary();
    pause(&mut bench, None);
    assert!(!on_disk(&mut bench).pinned);
    bench.wait(s(1));
    assert!(on_disk(&mut bench).pinned);
    bench.take();
    bench.wait(s(1));
    assert!(written(&bench).is_empty());
    resume(&mut bench);
    bench.wait(s(1));
    pause(&mut bench, None);
    assert!(!on_disk(&mut bench).pinned);
}

#[test]
fn replacement_worker_knows_that_the_votes_are_pinned() {
    let mut bench = primary();
    pause(&mut bench, None);
    bench.wait(s(1));
    bench.take();
    bench.worker_exits(crate::resource::WorkerExit::Signal(9));
    bench.wait(s(1));
    assert_eq!(bench.started()[0].1.first_request.permit.unwrap().until, FOREVER);
    assert!(bench.detail().is_lease_pinned && bench.calls(Hook::Stop) == 0);
}

#[test]
fn pause_is_refused_in_legacy_mode() {
    let mut bench = DaemonBench::new("");
    let conn = pause(&mut bench, None);
    assert!(answer(&bench, conn).unwrap().unwrap_err().contains("--legacy-peers"));
}

#[test]
fn pause_request_from_the_network_is_refused() {
    let mut bench = DaemonBench::new("");
    let request = Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "b".to_string(), span: None };
    bench.network(crate::testing::B, &request);
    assert!(
        bench.events().iter().any(|event| matches!(event, Event::CallerRefused { why, .. } if why.contains("pause")))
    );
}

#[test]
fn next_worker_knows_the_absent_peer_and_its_voter_set() {
    for nodes in [&["a", "b"][..], &["a", "b", "c"]] {
        let mut bench = DaemonBench::without_record(lease_config(&["b"], "", ""));
        bench.load_vote("", 0, s(0), false);
        let theirs = Voters::new(nodes.iter().copied().map(String::from)).digest();
        bench.on("b", |b| (b.reply.voters, b.reply.active_voters) = (theirs, theirs));
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        bench.worker_exits(WorkerExit::Signal(9));
        bench.lose("b", "no answer");
        bench.peer_sends(b, &crate::wire::peer::PeerMessage::Fenced { node: "b".to_string(), epoch: 1 });
        bench.give(Input::PeerClosed { conn: b, why: None });
        bench.wait(s(10));
        assert_eq!(bench.role() == Role::Primary, nodes.len() == 2, "{nodes:?}");
    }
}

#[test]
fn one_of_two_announces_its_shutdown_unless_a_third_voter_is_active() {
    for (nodes, says_so) in [(&["a", "b"][..], true), (&["a", "b", "c"], false)] {
        let mut bench = DaemonBench::without_record(lease_config(&["b"], "", ""));
        let voters = Voters::new(nodes.iter().copied().map(String::from));
        bench.on("b", |b| (b.reply.voters, b.reply.active_voters) = (voters.digest(), voters.digest()));
        let vote = VoteRecord {
            holder: "c".to_string(),
            epoch: 2,
            hold: s(0),
            voters,
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_casting_vote: false,
            in_sync: None,
        };
        bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(Some(vote)) });
        bench.set_role(Role::Secondary);
        bench.take();
        bench.give(Input::Stop);
        assert_eq!(bench.has_sent(&PeerMessage::Fenced { node: "a".to_string(), epoch: 2 }), says_so, "{nodes:?}");
    }
}

#[test]
fn forced_primary_keeps_running_under_the_next_daemon() {
    for force in [false, true] {
        let mut bench = DaemonBench::with_lease("", "").without(if force { "b c" } else { "" });
        bench.control(&Request::SetRole { role: Role::Primary, resources: Vec::from([RESOURCE.to_string()]), force });
        bench.wait(s(2));
        bench.restart(lease_config(&["b", "c"], "", ""), RecoveredState::default());
        bench.load_vote("a", 1, s(4), false);
        bench.wait(s(20));
        assert_eq!((bench.runs(), bench.calls(Hook::Stop), bench.detail().is_forced), (true, 0, force));
    }
}

/// No daemon was running to notice the change when it was made.
#[test]
fn script_changed_without_a_daemon_is_logged_as_the_restart_reason() {
    for (program, is_logged) in [("/r", false), ("/old", true)] {
        let mut bench = DaemonBench::with_lease("", &alloc::format!("exec {program}")).in_role(Role::Primary);
        bench.restart(with_script("/r"), RecoveredState::default());
        assert_eq!(bench.role(), Role::Primary);
        let changed = Event::Reconfigured { restart: true, after_pause: false };
        assert_eq!(bench.events().contains(&changed), is_logged, "{program}");
    }
}

fn with_script(exec: &str) -> Config {
    lease_config(&["b", "c"], "", &alloc::format!("exec {exec}"))
}

/// The script that the current worker uses.
fn program(bench: &DaemonBench) -> String {
    bench.worker_machine().resource().exec.to_string()
}

#[test]
fn paused_resource_keeps_its_script_until_the_pause_ends() {
    let mut bench = DaemonBench::with_lease("", "exec /old");
    bench.set_role(Role::Primary);
    pause(&mut bench, None);
    bench.wait(s(1));
    assert_eq!(on_disk(&mut bench).started_by.unwrap().exec, "/old".into());
    bench.take();
    bench.reload(with_script("/new"));
    assert!(bench.events().contains(&Event::Reconfigured { restart: false, after_pause: true }));
    assert_eq!(program(&bench), "/old");
    // If the worker dies during the pause, its replacement uses the old script and finds the resource.
    bench.take();
    bench.worker_exits(WorkerExit::Signal(9));
    bench.wait(s(1));
    assert_eq!(program(&bench), "/old");
    bench.wait(s(1));
    bench.take();
    resume(&mut bench);
    assert!(!bench.runs() && bench.released().is_none_or(|_| bench.successor() == Some("a")), "the votes stay here");
    bench.worker_ends();
    assert_eq!(program(&bench), "/new");
}

#[test]
fn script_changed_and_restored_during_a_pause_causes_no_restart() {
    let mut bench = DaemonBench::with_lease("", "exec /old");
    bench.set_role(Role::Primary);
    pause(&mut bench, None);
    bench.reload(with_script("/new"));
    bench.reload(with_script("/old"));
    bench.take();
    resume(&mut bench);
    bench.wait(s(5));
    assert!(bench.runs() && bench.calls(Hook::Stop) == 0);
}

#[test]
fn script_changed_without_a_daemon_also_waits_for_the_end_of_the_pause() {
    let record =
        PauseRecord { started_by: Some("/old".into()), ..found(pause_of(5, "a", true, None), Role::Primary, true) };
    let mut bench = started(with_script("/new"), record);
    assert_eq!(program(&bench), "/old");
    bench.take();
    resume(&mut bench);
    bench.worker_ends();
    assert_eq!(program(&bench), "/new");
}

#[test]
fn paused_resource_removed_without_a_daemon_is_stopped_by_its_script() {
    let old = |started_by| PauseRecord {
        resource: "old".to_string(),
        started_by,
        ..found(pause_of(5, "a", true, None), Role::Primary, true)
    };
    let mut bench = started(with_script("/new"), old(Some("/old".into())));
    let (id, setup) = bench.started().into_iter().find(|(_, it)| it.resource.name == "old").unwrap();
    assert_eq!(setup.resource.exec.to_string(), "/old");
    assert!(bench.calls(Hook::Stop) > 0);
    bench.take();
    bench.ends(id);
    assert_eq!(written(&bench).pop().unwrap().1.pause, Pause::default(), "it is not found again");
    assert_eq!(bench.daemon.resources().len(), 1);
    // An earlier version did not record which script runs.
    let bench = started(with_script("/new"), old(None));
    assert!(bench.events().contains(&Event::MayStillRun));
}

/// Stopping a database can take a long time.
#[test]
fn former_primary_may_take_longer_than_its_lease_to_stop() {
    let mut bench =
        DaemonBench::with_lease("", "stop_timeout 20 kill_timeout 1").in_role(Role::Primary).hanging(Hook::Stop);
    bench.set_role(Role::Secondary);
    bench.wait(ms(8_700));
    assert_eq!(bench.host.hooks, [Hook::Stop]);
    let kills = bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    assert!(!kills, "{:?}", bench.events());
}

#[test]
fn idle_secondary_releases_the_vote_pinned_to_itself() {
    // Each case: the state, whether the node is campaigning, and whether the vote is released.
    let cases = [(State::Stopped, false, true), (State::Stopped, true, false), (State::Stopping, false, false)];
    for (state, is_asking, releases) in cases {
        let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
        if state == State::Stopping {
            bench = bench.running().hanging(Hook::Stop);
        }
        bench.set_role(Role::Secondary);
        bench.on("b c", |other| other.is_mute = true);
        bench.others.connect_error = Some(crate::node::LinkError::Failed("no answer".to_string()));
        if is_asking {
            let c = bench.peer("c", Role::Witness, 100, State::Unknown);
            bench.peer_sends(c, &PeerMessage::Complaint { released: true });
            assert!(bench.is_campaigning());
        }
        bench.load_vote("a", 7, s(3), true);
        bench.wait(s(1));
        let is_freed = |action: &Action| matches!(action, Action::RecordVote { record, .. } if record.hold.is_zero());
        assert_eq!(bench.actions.iter().any(is_freed), releases, "{state} {is_asking}");
    }
}

#[test]
fn old_script_keeps_its_own_timeouts_after_a_restart() {
    let mut config = with_script("/old");
    (config.resources[0].stop_timeout, config.resources[0].kill_timeout) = (s(600), Some(s(1)));
    let mut bench = DaemonBench::without_record(config);
    bench.load_vote("", 0, s(0), false);
    bench.set_role(Role::Primary);
    pause(&mut bench, None);
    bench.wait(s(1));
    let record = PauseRecord::from_text(&on_disk(&mut bench).to_text(0), 0).unwrap();
    let mut bench = started(with_script("/new"), record);
    let [(_, next)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
    let next = &next.resource;
    assert_eq!((&next.exec, next.stop_timeout, next.kill_timeout), (&"/old".into(), s(600), Some(s(1))));
    // The worker must not be killed in the middle of that `stop`.
    bench.wait(s(10));
    bench.host.hangs = Some(Hook::Stop);
    resume(&mut bench);
    bench.wait(s(599));
    assert!(bench.runs() && bench.calls(Hook::Stop) == 1);
    assert!(!bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_))));
}
