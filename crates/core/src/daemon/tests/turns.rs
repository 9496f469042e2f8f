//! Tests for start slots: which resource gets one, when it is freed, and which resources do not wait. The local node is
//! `a`, with the peers `b` and `c`; heartbeat 1 s, `start_timeout` 60 s. A `start` finishes only when the test says so,
//! and no node campaigns before 100 s of silence.

use super::*;
use crate::hooks::Hook;
use crate::lease::Release;
use crate::succession::Found;
use crate::types::State;
use crate::wire::peer::{Heard, Said};
use alloc::format;

/// Builds a configuration with the resources `r0`, `r1` and so on, each with its settings.
fn text(max_hooks: u32, settings: &[&str]) -> String {
    let sections = "on a { remote 10.0.0.2 10.0.0.3 } on b { remote none } on c { remote none }";
    let each = |(at, inside): (usize, &&str)| format!("resource r{at} {{ exec /r {inside} {sections} }}\n");
    let all: String = settings.iter().enumerate().map(each).collect();
    format!(
        "max_hooks {max_hooks} heartbeat_interval 1 timeout 2 start_timeout 60 complaint_count 100 complaint_interval 200\n{all}"
    )
}

fn node(max_hooks: u32, settings: &[&str]) -> DaemonBench {
    of_file(&text(max_hooks, settings))
}

fn of_file(text: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "").hanging(Hook::Start);
    bench.restart(config_of(text), Found::default());
    bench.finds_vote("", 0, s(0), false);
    bench
}

/// Creates a node with `count` secondary resources.
fn secondaries(max_hooks: u32, count: usize) -> DaemonBench {
    let mut bench = node(max_hooks, &vec!["role_on_start secondary"; count]);
    bench.take();
    bench
}

fn of<'a>(bench: &'a DaemonBench, name: &str) -> &'a Supervisor {
    bench.daemon.find(name).unwrap().1
}

fn worker(bench: &DaemonBench, name: &str) -> WorkerId {
    of(bench, name).worker().expect("a worker runs")
}

/// Returns the resources that have requested votes since the last check, in order.
fn standing(bench: &mut DaemonBench) -> String {
    let asked = bench.others.sent.iter().filter(|sent| sent.to == "b" && sent.asks_for_vote().is_some());
    let mut names: Vec<String> = asked.map(|sent| sent.resource.clone()).collect();
    bench.take();
    names.dedup();
    names.join(" ")
}

/// Connects the witness for a resource.
fn connect(bench: &mut DaemonBench, name: &str) -> ConnId {
    let mut hello = DaemonBench::hello_of("c", Role::Watchdog, 100);
    hello.resource = name.to_string();
    bench.hello("c", hello)
}

/// Makes the witness report that the lease was released.
fn released(bench: &mut DaemonBench, name: &str) {
    let conn = connect(bench, name);
    bench.said(conn, &Said::Complaint { released: true });
    bench.give(Input::Gone { conn, why: None });
}

/// Checks that the lease was won, and lets the primary's worker begin to start the resource.
fn wins(bench: &mut DaemonBench, name: &str) {
    assert_eq!(of(bench, name).role(), Role::Primary);
    bench.ends(worker(bench, name));
}

fn role(bench: &mut DaemonBench, role: Role, resource: &str, force: bool) {
    bench.control(&Request::SetRole { role, resources: names(&[resource]), force });
}

fn roles(bench: &DaemonBench) -> Vec<&'static str> {
    bench.daemon.resources().iter().map(|supervisor| supervisor.role().as_str()).collect()
}

#[test]
fn who_waits_for_its_turn_says_so_to_whoever_asks() {
    let mut bench = node(1, &["role_on_start primary"; 2]);
    let mut says = |name: &str| {
        let conn = connect(&mut bench, name);
        bench.take();
        bench.beat(conn, 1, State::Unknown, None);
        let answer = |action: &Action| match action {
            Action::Tell { message, .. } => Some(Heard::decode(message).unwrap().waits_for_turn),
            _ => None,
        };
        bench.actions.iter().find_map(answer).unwrap()
    };
    assert_eq!((says("r0"), says("r1")), (false, true));
}

#[test]
fn within_max_hooks_nobody_waits() {
    let mut bench = secondaries(3, 3);
    for name in ["r0", "r1", "r2"] {
        released(&mut bench, name);
        assert_eq!(standing(&mut bench), name, "in the input in which it is wished");
    }
    let mut bench = node(2, &["role_on_start primary"; 2]);
    assert_eq!((roles(&bench), bench.started().len()), (vec!["primary", "primary"], 2));
    assert!(!bench.told().iter().any(|event| matches!(event, Event::StartWaits { .. })));
    bench.take();
}

#[test]
fn those_that_wait_stand_by_weight_then_by_the_file_one_for_each_turn_that_ends() {
    let weights = ["0", "0", "0", "5", "-5", "5", "0"];
    let settings = weights.map(|weight| format!("role_on_start secondary weight {weight}"));
    let mut bench = node(2, &settings.each_ref().map(String::as_str));
    bench.take();
    for at in 0..weights.len() {
        released(&mut bench, &format!("r{at}"));
    }
    assert_eq!(standing(&mut bench), "r0 r1");
    for (runs, next) in [("r1", "r3"), ("r0", "r5"), ("r3", "r2"), ("r2", "r6"), ("r6", "r4"), ("r4", ""), ("r5", "")] {
        wins(&mut bench, runs);
        assert_eq!(standing(&mut bench), "", "{runs} is on its way");
        bench.hook_ends(runs);
        assert_eq!(standing(&mut bench), next, "{runs} runs");
    }
}

#[test]
fn a_start_that_hangs_holds_up_the_others_for_a_bounded_time() {
    let mut bench = secondaries(1, 2);
    released(&mut bench, "r0");
    released(&mut bench, "r1");
    assert_eq!(standing(&mut bench), "r0");
    wins(&mut bench, "r0");
    bench.host.is_deaf = true;
    bench.wait(ms(63_900));
    assert_eq!(standing(&mut bench), "");
    bench.wait(ms(100));
    assert_eq!(standing(&mut bench), "r1", "start_timeout and four heartbeats are over");
}

#[test]
fn a_start_that_fails_ends_the_turn_and_so_does_giving_up() {
    for (attempts, role) in [(5, "primary"), (1, "secondary")] {
        let mut bench = node(1, &[&*format!("role_on_start secondary attempts {attempts}"); 2]);
        released(&mut bench, "r0");
        released(&mut bench, "r1");
        wins(&mut bench, "r0");
        assert_eq!(standing(&mut bench), "r0");
        bench.fails(Hook::Start);
        bench.hook_ends("r0");
        bench.wait(s(1));
        assert_eq!(standing(&mut bench), "r1", "{attempts}");
        bench.left().into_iter().for_each(|id| bench.ends(id));
        assert_eq!(roles(&bench)[0], role);
    }
}

#[test]
fn what_runs_already_is_restarted_without_waiting() {
    let mut bench = secondaries(1, 3);
    released(&mut bench, "r0");
    assert_eq!(standing(&mut bench), "r0");
    wins(&mut bench, "r0");
    bench.hook_ends("r0");
    released(&mut bench, "r1");
    released(&mut bench, "r2");
    assert_eq!(standing(&mut bench), "r1");
    let id = worker(&bench, "r0");
    bench.wait(s(2));
    bench.exit_of(id, WorkerExit::Signal(9));
    bench.wait(ms(1));
    let started = bench.started();
    assert_eq!(started.len(), 1);
    assert_eq!((started[0].1.role, &*started[0].1.resource.name), (Role::Primary, "r0"));
    assert_eq!(standing(&mut bench), "r0", "and takes no turn from those that wait");
}

#[test]
fn a_lease_that_is_handed_over_or_forced_does_not_wait_and_takes_no_turn_from_others() {
    let mut bench = secondaries(1, 4);
    released(&mut bench, "r0");
    released(&mut bench, "r1");
    assert_eq!(standing(&mut bench), "r0");
    let mut hello = DaemonBench::hello_of("b", Role::Primary, 100);
    hello.resource = "r2".to_string();
    let conn = bench.hello("b", hello);
    let (node, successor) = ("b".to_string(), Some("a".to_string()));
    let release = Release { node, epoch: 1, successor, reserve: s(2), was_held: true };
    bench.said(conn, &Said::Release(release));
    assert_eq!(standing(&mut bench), "r2");
    role(&mut bench, Role::Primary, "r3", true);
    assert_eq!(of(&bench, "r3").role(), Role::Primary);
    wins(&mut bench, "r0");
    bench.hook_ends("r0");
    assert_eq!(standing(&mut bench), "", "two are on their way");
    for name in ["r2", "r3"] {
        wins(&mut bench, name);
        bench.take();
        bench.hook_ends(name);
    }
    assert_eq!(standing(&mut bench), "r1");
}

#[test]
fn who_is_to_be_primary_is_a_secondary_that_stops_what_runs_until_its_turn_comes() {
    let weights = ["0", "0", "1"];
    let settings = weights.map(|weight| format!("role_on_start primary weight {weight}"));
    let mut bench = node(1, &settings.each_ref().map(String::as_str));
    assert_eq!(roles(&bench), ["secondary", "secondary", "primary"], "all have a worker");
    assert_eq!(bench.started().len(), 3);
    let why = "waiting for its turn: 1 resource is being started (max_hooks 1)";
    assert!(bench.told().contains(&Event::StartWaits { why: why.to_string() }));
    let explained =
        crate::told::explain::explain((bench.now, 0), of(&bench, "r0"), bench.daemon.why_no_turn(of(&bench, "r0")));
    assert!(explained.why.iter().any(|sentence| *sentence == format!("a is to be primary: {why}.")), "{explained:?}");
    bench.hook_ends("r2");
    assert_eq!(roles(&bench), ["primary", "secondary", "primary"]);
    assert_eq!(of(&bench, "r0").settings().role_on_start, Role::Primary);
    // The operator cancels the pending promotion.
    role(&mut bench, Role::Secondary, "r1", false);
    let id = worker(&bench, "r0");
    bench.ends(id);
    bench.hook_ends("r0");
    assert_eq!(roles(&bench), ["primary", "secondary", "primary"]);
    // The operator promotes the resource again, and now it does not have to wait.
    role(&mut bench, Role::Primary, "r1", false);
    assert_eq!(roles(&bench), ["primary"; 3]);
}

#[test]
fn who_cannot_get_the_lease_comes_after_those_that_can() {
    let settings = ["role_on_start secondary weight 9", "role_on_start secondary", "role_on_start secondary"];
    // The first resource cannot reach any peer.
    let file = text(1, &settings).replacen("10.0.0.2 10.0.0.3", "10.0.0.2:1 10.0.0.3:1", 1);
    let mut bench = of_file(&file.replace("complaint_count 100", ""));
    ["r0", "r1", "r2"].iter().for_each(|name| released(&mut bench, name));
    assert_eq!((of(&bench, "r0").waits_for_turn(), &*standing(&mut bench)), (false, ""));
    // The slot is held as long as votes may be bound, (3 s + 1 s) x 1.01, plus four heartbeats.
    bench.wait(ms(8_000));
    assert_eq!((of(&bench, "r0").waits_for_turn(), &*standing(&mut bench)), (false, ""));
    bench.wait(ms(100));
    assert_eq!(standing(&mut bench), "r1");
    released(&mut bench, "r0");
    wins(&mut bench, "r1");
    bench.hook_ends("r1");
    assert_eq!(standing(&mut bench), "r2", "r0 has had its chance");
    assert!(of(&bench, "r0").waits_for_turn());
    wins(&mut bench, "r2");
    bench.hook_ends("r2");
    assert_eq!((of(&bench, "r0").waits_for_turn(), &*standing(&mut bench)), (false, ""));
}

#[test]
fn a_reload_gives_more_turns_or_another_order_and_restarts_no_worker() {
    let before = ["role_on_start secondary"; 4];
    let mut bench = node(1, &before);
    ["r0", "r1", "r2", "r3"].iter().for_each(|name| released(&mut bench, name));
    assert_eq!(standing(&mut bench), "r0");
    let after = [before[0], before[1], "role_on_start secondary weight 1", before[3]];
    bench.reload(config_of(&text(2, &after)));
    assert_eq!(bench.started().len(), 0);
    assert!(!bench.told().iter().any(|event| matches!(event, Event::StartWaits { .. })), "they have been told");
    assert_eq!(standing(&mut bench), "r2");
    bench.reload(config_of(&text(4, &after)));
    assert_eq!(standing(&mut bench), "r1 r3");
}

#[test]
fn a_wish_that_is_gone_when_its_turn_comes_takes_none() {
    let mut bench = secondaries(1, 3);
    ["r0", "r1", "r2"].iter().for_each(|name| released(&mut bench, name));
    let pause = Request::Pause { resources: names(&["r1"]), by: "root".to_string(), span: None };
    bench.control(&pause);
    assert_eq!(standing(&mut bench), "r0");
    role(&mut bench, Role::Init, "r0", false);
    assert_eq!(standing(&mut bench), "r2");
}

#[test]
fn a_pause_keeps_the_wish_of_an_operator_and_is_recorded_with_it() {
    let mut bench = node(1, &["role_on_start primary"; 2]);
    assert_eq!(roles(&bench), ["primary", "secondary"]);
    bench.take();
    bench.control(&Request::Pause { resources: names(&["r1"]), by: "root".to_string(), span: None });
    let recorded: Vec<Role> = bench
        .actions
        .iter()
        .filter_map(|action| match action {
            Action::RecordPause { record, .. } => Some(record.role),
            _ => None,
        })
        .collect();
    assert_eq!(recorded, [Role::Primary]);
    bench.hook_ends("r0");
    assert_eq!(roles(&bench), ["primary", "secondary"], "what is paused is not started");
    bench.control(&Request::Resume { resources: names(&["r1"]) });
    assert_eq!(roles(&bench), ["primary", "primary"]);
}

#[test]
fn among_originals_takeovers_wait_as_well() {
    let inside = "role_on_start secondary complaint_count 0 friends 10.0.0.9 lease 1h";
    let (mut bench, mut primaries) = (DaemonBench::of(config_of(&text(1, &[inside; 2]))), Vec::new());
    for name in ["r0", "r1"] {
        bench.network("10.0.0.9", &Request::Complaint { resource: name.to_string() });
        primaries.push(roles(&bench));
    }
    assert_eq!(primaries, [["primary", "secondary"], ["primary", "secondary"]]);
    let id = worker(&bench, "r0");
    bench.ends(id);
    assert_eq!(roles(&bench), ["primary", "primary"]);
}

#[test]
fn what_waits_for_its_turn_elsewhere_is_left_there_while_the_turns_go_on() {
    let mut bench = secondaries(16, 3);
    // The lease is free, but another node has all three resources in its start queue.
    bench.on("b", |b| b.awaits = vec!["r0", "r1", "r2"]);
    let counts = of(&bench, "r2").settings().complaint_interval;
    for name in ["r0", "r1"] {
        bench.wait(counts - s(1));
        assert!(!standing(&mut bench).contains("r2"));
        bench.on("b", |b| b.awaits.retain(|waits| *waits != name));
    }
    bench.wait(counts - ms(1));
    assert!(!standing(&mut bench).contains("r2"));
    // The other node's queue has made no progress for too long.
    bench.wait(ms(1));
    assert!(standing(&mut bench).contains("r2"));
}
