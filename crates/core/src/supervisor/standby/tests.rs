//! Tests of a secondary's takeover outlook. Heartbeat 1 s, lease 3 s, stop 1 s; nodes a (this one), b (the running
//! primary) and c (a witness).

use super::*;
use crate::daemon::Loss;
use crate::daemon::{Action, ConnId, Input};
use crate::fitness::MAX_TOLD;
use crate::hooks::{Exit, Hook};
use crate::lease::Kind;
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, s};
use crate::wire::peer::Heard;
use crate::wire::request::Request;

/// A secondary in a healthy cluster, and the connection from its primary.
fn healthy() -> (DaemonBench, ConnId) {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Vote, 1)));
    bench.peer("c", Role::Watchdog, 100, State::Run);
    (bench, b)
}

fn says(bench: &DaemonBench) -> String {
    bench.line("standby").unwrap()
}

/// The readiness that this node sends in its next reply.
fn told(bench: &mut DaemonBench, conn: ConnId) -> Unfit {
    bench.take();
    bench.beat(conn, 9, State::Run, None);
    let mut answers = bench.actions.iter().filter_map(|action| match action {
        Action::Tell { message, .. } => Some(Heard::decode(message).unwrap().unfit),
        _ => None,
    });
    answers.next_back().unwrap()
}

#[test]
fn a_healthy_standby_says_how_soon_and_the_others_hear_of_nothing() {
    let (mut bench, b) = healthy();
    assert_eq!(says(&bench), "would take over in about 4.0 s");
    assert_eq!(told(&mut bench, b), Unfit::default());
}

/// For example, a database replica may lag behind.
#[test]
fn a_standby_whose_script_says_that_it_is_not_ready_takes_nothing_over_until_it_is() {
    let (mut bench, b) = healthy();
    let lags = |bench: &mut DaemonBench, behind: u32| {
        bench.answers(Hook::Status, Exit::Code(1), &[&format!("not ready: {behind} s behind")]);
        bench.wait(s(1));
    };
    lags(&mut bench, 20);
    assert_eq!(says(&bench), "cannot take over: its script says that it is not ready: 20 s behind");
    let before = told(&mut bench, b);
    lags(&mut bench, 21);
    assert_eq!((told(&mut bench, b), before.has(NoTakeover::NotReady)), (before.clone(), true));
    bench.give(Input::Gone { conn: b, why: None });
    bench.lose("b", "no answer");
    bench.wait(s(60));
    assert!(!bench.stands());
    bench.host.answers.clear();
    bench.wait(s(1));
    assert!(bench.stands());
}

#[test]
fn the_vote_of_the_primary_does_not_count_for_who_replaces_it() {
    let (mut bench, b) = healthy();
    bench.lose("c", "no answer");
    let why = "1 of 3 votes in reach without b, needs 2";
    assert_eq!(says(&bench), format!("cannot take over: {why}"));
    assert_eq!(told(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
}

#[test]
fn a_standby_with_another_secret_tells_the_others_so() {
    let (mut bench, _) = healthy();
    // The connections that use the previous key stay open.
    bench.others.turns_away = Some(Loss::Unwelcome("the keys differ".to_string()));
    bench.reload(lease_config(&["b", "c"], "", "secret \"another one\""));
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    let told = told(&mut bench, b).takeover.map(|why| why.to_string());
    assert_eq!(told.as_deref(), Some("1 of 3 votes in reach without b, needs 2 (c: the keys differ)"));
    // The reason for an unreachable node is omitted, because the other nodes see it themselves.
    let (mut bench, _) = healthy();
    bench.lose("c", "connection refused");
    bench.wait(s(1));
    assert!(says(&bench).ends_with("without b, needs 2 (c is not in reach)"), "{}", says(&bench));
}

#[test]
fn a_full_disk_is_a_vote_less_here_and_elsewhere() {
    let (mut bench, b) = healthy();
    bench.give(Input::Room(Err("no space left".to_string())));
    let why = "1 of 3 votes in reach without b, needs 2 (a: it cannot write its vote to disk)";
    assert_eq!(says(&bench), format!("cannot take over: {why}"));
    assert_eq!(bench.line("votes").as_deref(), Some("none are given: no space left"));
    assert_eq!(told(&mut bench, b).vote, Some("it cannot write its vote to disk".into()));
    bench.take();
    bench.give(Input::Room(Ok(())));
    assert!(bench.told().contains(&crate::event::Event::VotesAgain));
    assert_eq!(says(&bench), "would take over in about 4.0 s");

    let full = Unfit { vote: Some("it cannot write its vote to disk".into()), ..Unfit::default() };
    bench.on("c", |c| c.says.unfit = full.clone());
    assert!(says(&bench).ends_with("needs 2 (c: it cannot write its vote to disk)"), "{}", says(&bench));
}

#[test]
fn one_of_two_hosts_that_cannot_have_the_other_one_fenced_promises_nothing() {
    let mut bench =
        DaemonBench::bound_to_b("fence /off fence_timeout 20", s(0), false).without("b").in_role(Role::Secondary);
    let told = says(&bench);
    assert!(told.contains("b was not heard since hastmon was started here") && told.contains("--force"), "{told}");
    bench.regain("b");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Renew, 3)));
    bench.on("b", |b| b.is(Role::Primary, State::Run));
    assert_eq!(says(&bench), "would take over in about 10.0 s");
    // The status is queried while the peer is about to be fenced.
    bench.now = bench.now + s(4);
    assert_eq!(says(&bench), "would take over in about 6.0 s");
}

#[test]
fn votes_that_are_kept_until_a_primary_has_been_fenced_count() {
    let kept = || Unfit { vote: Some(Reason::kept_for("b")), ..Unfit::default() };
    for (inside, promise) in [("fence /off fence_required on", "would take over"), ("fence /off", "cannot take over")] {
        let mut bench = DaemonBench::with_lease("", inside);
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Vote, 1)));
        bench.on("c", |c| c.says.unfit = kept());
        assert!(says(&bench).starts_with(promise), "{inside}: {}", says(&bench));
    }
}

#[test]
fn a_vote_that_is_kept_since_a_pause_is_a_vote_less() {
    let (mut bench, b) = healthy();
    bench.beat(b, 3, State::Run, Some(crate::lease::Ask { kept: true, ..DaemonBench::ask_of("b", Kind::Renew, 1) }));
    bench.give(Input::Gone { conn: b, why: None });
    bench.lose("b", "no answer");
    let told = says(&bench);
    assert!(
        told.contains(
            "1 of 3 votes in reach, needs 2 (a: its vote is kept for b, until that gives it back or is fenced)"
        ),
        "{told}"
    );
}

#[test]
fn a_node_whose_starts_have_failed_says_for_how_long_it_holds_off_and_why() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.set_role(Role::Primary);
    bench.gives_up();
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.peer("c", Role::Watchdog, 100, State::Run);
    let why = "its starts have failed (start: exit code 1)";
    assert_eq!(says(&bench), format!("takes nothing over for another 60 s: {why}"));
    assert_eq!(told(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
    for seq in 10..71 {
        bench.wait(s(1));
        bench.beat(b, seq, State::Run, None);
    }
    bench.peer("c", Role::Watchdog, 100, State::Run);
    assert_eq!(says(&bench), "would take over in about 4.0 s");
}

#[test]
fn a_node_whose_starts_have_failed_for_a_part_that_was_missing_is_ready_when_that_is_back() {
    let mut bench = DaemonBench::with_lease("", "");
    let look = |bench: &mut DaemonBench, result: Result<(), &str>| {
        bench.give(Input::Looked { resource: RESOURCE.to_string(), result: result.map_err(ToString::to_string) });
    };
    bench.set_role(Role::Primary);
    look(&mut bench, Err("process /srv/run: no such file"));
    bench.gives_up();
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.peer("c", Role::Watchdog, 100, State::Run);
    look(&mut bench, Ok(()));
    assert_eq!(says(&bench), "would take over in about 4.0 s");
}

#[test]
fn a_script_that_cannot_be_started_takes_nothing_over() {
    let (mut bench, b) = healthy();
    bench.answers(Hook::Status, Exit::NotStarted("/r: gone".to_string()), &[]);
    bench.wait(s(1));
    let why = "its script does not work: status: could not be started: /r: gone";
    assert_eq!(says(&bench), format!("cannot take over: {why}"));
    assert_eq!(told(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
}

#[test]
fn a_script_that_is_back_is_not_said_not_to_work() {
    let mut bench = DaemonBench::with_lease("", "").in_role(Role::Primary);
    bench.answers(Hook::Status, Exit::NotStarted("/r: gone".to_string()), &[]);
    bench.worker_ends_soon();
    bench.host.answers.clear();
    bench.wait(s(1));
    let said = says(&bench);
    assert!(said.ends_with(" s: its script could not be started on a a moment ago"), "{said}");
}

#[test]
fn a_part_that_cannot_work_here_is_told_here_and_elsewhere_and_warned_of_once() {
    let (mut bench, b) = healthy();
    bench.take();
    let why = "filesystem /dev/x /srv: the device /dev/x cannot be used";
    let look = |bench: &mut DaemonBench, result: Result<(), String>| {
        bench.take();
        bench.give(Input::Looked { resource: RESOURCE.to_string(), result });
        bench.told().iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(look(&mut bench, Err(why.to_string())), [format!("the resource cannot run on this node: {why}")]);
    assert_eq!(look(&mut bench, Err(why.to_string())), [""; 0], "it is known");
    assert_eq!(says(&bench), format!("cannot take over: {why}"));
    assert_eq!(told(&mut bench, b).takeover.map(|why| why.to_string()).as_deref(), Some(why));
    assert_eq!(look(&mut bench, Ok(())).len(), 1);
    assert_eq!(says(&bench), "would take over in about 4.0 s");
}

#[test]
fn an_exit_code_that_means_something_else_elsewhere_is_told_to_the_others() {
    let (mut bench, b) = healthy();
    bench.answers(Hook::Status, Exit::Code(3), &[]);
    bench.wait(s(1));
    let script = told(&mut bench, b).script.unwrap();
    assert!(script.starts_with("status: exit code 3, which means") && script.contains("must exit with 1"), "{script}");
}

#[test]
fn a_pause_is_no_secret_and_no_fault() {
    let (mut bench, b) = healthy();
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    assert_eq!(says(&bench), "takes nothing over: paused");
    assert_eq!(told(&mut bench, b).takeover, None);
}

#[test]
fn what_another_node_says_cannot_steer_a_terminal_or_fill_a_log() {
    let long = "x".repeat(2 * MAX_TOLD);
    let (mut bench, _) = healthy();
    let said = Unfit { vote: Some("a\u{1b}[2J\nb".into()), script: Some(long), ..Unfit::default() };
    bench.on("c", |c| c.says.unfit = said.clone());
    let told = bench.daemon.resources()[0].members().unwrap().heard_of("c").unwrap().unfit.clone();
    assert_eq!((told.vote, told.takeover), (Some("a[2Jb".into()), None));
    assert_eq!(told.script.unwrap().len(), MAX_TOLD);
}

#[test]
fn a_vote_that_is_kept_beyond_the_end_of_a_pause_is_told_with_the_way_out() {
    let (mut bench, b) = healthy();
    let ask = crate::lease::Ask { kept: true, kept_for: Some(s(3600)), ..DaemonBench::ask_of("b", Kind::Renew, 1) };
    bench.beat(b, 3, State::Run, Some(ask));
    assert!(says(&bench).starts_with("would take over"), "it hears of the end in a moment");
    bench.give(Input::Gone { conn: b, why: None });
    bench.lose("b", "no answer");
    let said = says(&bench);
    assert!(
        said.starts_with("cannot take over") && said.contains("a: its vote is kept for b for as long as a pause"),
        "{said}"
    );
    let why = crate::told::explain::explain((bench.now, 0), &bench.daemon.resources()[0], None).why.join(" ");
    assert!(why.contains("a keeps its vote for b for another 3640 s") && why.contains("role --force primary"), "{why}");
}
