//! Tests for start slots: which resource gets one, when it is freed, and which resources do not wait. The local node is
//! `a`, with the peers `b` and `c`; heartbeat 1 s, `start_timeout` 60 s. A `start` finishes only when the test says so,
//! and no node campaigns before 100 s of silence.

use super::*;
use crate::hooks::Hook;
use crate::lease::Release;
use crate::resource::recovery::RecoveredState;
use crate::types::State;
use crate::wire::peer::{HeartbeatReply, PeerMessage};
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
    bench.restart(config_of(text), RecoveredState::default());
    bench.load_vote("", 0, s(0), false);
    bench
}

/// Creates a node with `count` secondary resources.
fn secondaries(max_hooks: u32, count: usize) -> DaemonBench {
    let mut bench = node(max_hooks, &vec!["role_on_start secondary"; count]);
    bench.take();
    bench
}

fn supervisor_of<'a>(bench: &'a DaemonBench, name: &str) -> &'a Supervisor {
    bench.daemon.find(name).unwrap().1
}

fn worker(bench: &DaemonBench, name: &str) -> WorkerId {
    supervisor_of(bench, name).worker().expect("a worker runs")
}

/// Returns the resources that have requested votes since the last check, in order.
fn campaigning(bench: &mut DaemonBench) -> String {
    let asked = bench.others.sent.iter().filter(|sent| sent.to == "b" && sent.vote_request().is_some());
    let mut names: Vec<String> = asked.map(|sent| sent.resource.clone()).collect();
    bench.take();
    names.dedup();
    names.join(" ")
}

/// Connects the witness for a resource.
fn connect(bench: &mut DaemonBench, name: &str) -> ConnId {
    let mut hello = DaemonBench::hello_of("c", Role::Witness, 100);
    hello.resource = name.to_string();
    bench.hello("c", hello)
}

/// Makes the witness report that the lease was released.
fn released(bench: &mut DaemonBench, name: &str) {
    let conn = connect(bench, name);
    bench.peer_sends(conn, &PeerMessage::Complaint { released: true });
    bench.give(Input::PeerClosed { conn, why: None });
}

/// Checks that the lease was won, and lets the primary's worker begin to start the resource.
fn wins(bench: &mut DaemonBench, name: &str) {
    assert_eq!(supervisor_of(bench, name).role(), Role::Primary);
    bench.ends(worker(bench, name));
}

fn role(bench: &mut DaemonBench, role: Role, resource: &str, force: bool) {
    bench.control(&Request::SetRole { role, resources: names(&[resource]), force });
}

fn roles(bench: &DaemonBench) -> Vec<&'static str> {
    bench.daemon.resources().iter().map(|supervisor| supervisor.role().as_str()).collect()
}

#[test]
fn queued_resource_reports_its_wait_in_heartbeat_replies() {
    let mut bench = node(1, &["role_on_start primary"; 2]);
    let mut says = |name: &str| {
        let conn = connect(&mut bench, name);
        bench.take();
        bench.beat(conn, 1, State::Unknown, None);
        let answer = |action: &Action| match action {
            Action::Send { message, .. } => Some(HeartbeatReply::decode(message).unwrap().waits_for_slot),
            _ => None,
        };
        bench.actions.iter().find_map(answer).unwrap()
    };
    assert_eq!((says("r0"), says("r1")), (false, true));
}

#[test]
fn no_resource_waits_within_max_hooks() {
    let mut bench = secondaries(3, 3);
    for name in ["r0", "r1", "r2"] {
        released(&mut bench, name);
        assert_eq!(campaigning(&mut bench), name, "in the input in which it is wished");
    }
    let mut bench = node(2, &["role_on_start primary"; 2]);
    assert_eq!((roles(&bench), bench.started().len()), (vec!["primary", "primary"], 2));
    assert!(!bench.events().iter().any(|event| matches!(event, Event::StartWaits { .. })));
    bench.take();
}

#[test]
fn queued_resources_campaign_by_weight_then_file_order_as_slots_free_up() {
    let weights = ["0", "0", "0", "5", "-5", "5", "0"];
    let settings = weights.map(|weight| format!("role_on_start secondary weight {weight}"));
    let mut bench = node(2, &settings.each_ref().map(String::as_str));
    bench.take();
    for at in 0..weights.len() {
        released(&mut bench, &format!("r{at}"));
    }
    assert_eq!(campaigning(&mut bench), "r0 r1");
    for (runs, next) in [("r1", "r3"), ("r0", "r5"), ("r3", "r2"), ("r2", "r6"), ("r6", "r4"), ("r4", ""), ("r5", "")] {
        wins(&mut bench, runs);
        assert_eq!(campaigning(&mut bench), "", "{runs} is on its way");
        bench.hook_ends(runs);
        assert_eq!(campaigning(&mut bench), next, "{runs} runs");
    }
}

#[test]
fn hanging_start_blocks_the_queue_only_for_a_bounded_time() {
    let mut bench = secondaries(1, 2);
    released(&mut bench, "r0");
    released(&mut bench, "r1");
    assert_eq!(campaigning(&mut bench), "r0");
    wins(&mut bench, "r0");
    bench.host.ignores_signals = true;
    bench.wait(ms(63_900));
    assert_eq!(campaigning(&mut bench), "");
    bench.wait(ms(100));
    assert_eq!(campaigning(&mut bench), "r1", "start_timeout and four heartbeats are over");
}

#[test]
fn failed_start_or_giving_up_frees_the_slot() {
    for (attempts, role) in [(5, "primary"), (1, "secondary")] {
        let mut bench = node(1, &[&*format!("role_on_start secondary attempts {attempts}"); 2]);
        released(&mut bench, "r0");
        released(&mut bench, "r1");
        wins(&mut bench, "r0");
        assert_eq!(campaigning(&mut bench), "r0");
        bench.fails(Hook::Start);
        bench.hook_ends("r0");
        bench.wait(s(1));
        assert_eq!(campaigning(&mut bench), "r1", "{attempts}");
        bench.exited_workers().into_iter().for_each(|id| bench.ends(id));
        assert_eq!(roles(&bench)[0], role);
    }
}

#[test]
fn worker_of_a_running_resource_is_restarted_without_waiting() {
    let mut bench = secondaries(1, 3);
    released(&mut bench, "r0");
    assert_eq!(campaigning(&mut bench), "r0");
    wins(&mut bench, "r0");
    bench.hook_ends("r0");
    released(&mut bench, "r1");
    released(&mut bench, "r2");
    assert_eq!(campaigning(&mut bench), "r1");
    let id = worker(&bench, "r0");
    bench.wait(s(2));
    bench.exit_of(id, WorkerExit::Signal(9));
    bench.wait(ms(1));
    let started = bench.started();
    assert_eq!(started.len(), 1);
    assert_eq!((started[0].1.role, &*started[0].1.resource.name), (Role::Primary, "r0"));
    assert_eq!(campaigning(&mut bench), "r0", "and takes no turn from those that wait");
}

#[test]
fn handed_over_or_forced_lease_does_not_wait_or_displace_others() {
    let mut bench = secondaries(1, 4);
    released(&mut bench, "r0");
    released(&mut bench, "r1");
    assert_eq!(campaigning(&mut bench), "r0");
    let mut hello = DaemonBench::hello_of("b", Role::Primary, 100);
    hello.resource = "r2".to_string();
    let conn = bench.hello("b", hello);
    let (node, successor) = ("b".to_string(), Some("a".to_string()));
    let release = Release { node, epoch: 1, successor, reserve: s(2), was_held: true };
    bench.peer_sends(conn, &PeerMessage::Release(release));
    assert_eq!(campaigning(&mut bench), "r2");
    role(&mut bench, Role::Primary, "r3", true);
    assert_eq!(supervisor_of(&bench, "r3").role(), Role::Primary);
    wins(&mut bench, "r0");
    bench.hook_ends("r0");
    assert_eq!(campaigning(&mut bench), "", "two are on their way");
    for name in ["r2", "r3"] {
        wins(&mut bench, name);
        bench.take();
        bench.hook_ends(name);
    }
    assert_eq!(campaigning(&mut bench), "r1");
}

#[test]
fn queued_primary_is_a_secondary_until_it_gets_a_slot() {
    let weights = ["0", "0", "1"];
    let settings = weights.map(|weight| format!("role_on_start primary weight {weight}"));
    let mut bench = node(1, &settings.each_ref().map(String::as_str));
    assert_eq!(roles(&bench), ["secondary", "secondary", "primary"], "all have a worker");
    assert_eq!(bench.started().len(), 3);
    let why = "queued to start: 1 resource is being started (max_hooks 1)";
    assert!(bench.events().contains(&Event::StartWaits { why: why.to_string() }));
    let explained = crate::report::explain::explain(
        (bench.now, 0),
        supervisor_of(&bench, "r0"),
        bench.daemon.queue_reason(supervisor_of(&bench, "r0")),
        true,
    );
    assert!(
        explained.why.iter().any(|sentence| *sentence == format!("a is waiting to become primary: {why}.")),
        "{explained:?}"
    );
    bench.hook_ends("r2");
    assert_eq!(roles(&bench), ["primary", "secondary", "primary"]);
    assert_eq!(supervisor_of(&bench, "r0").settings().role_on_start, Role::Primary);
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
fn resource_that_cannot_get_the_lease_goes_after_those_that_can() {
    let settings = ["role_on_start secondary weight 9", "role_on_start secondary", "role_on_start secondary"];
    // The first resource cannot reach any peer.
    let file = text(1, &settings).replacen("10.0.0.2 10.0.0.3", "10.0.0.2:1 10.0.0.3:1", 1);
    let mut bench = of_file(&file.replace("complaint_count 100", ""));
    ["r0", "r1", "r2"].iter().for_each(|name| released(&mut bench, name));
    assert_eq!((supervisor_of(&bench, "r0").start_slot.is_queued(), &*campaigning(&mut bench)), (false, ""));
    // The slot is held as long as votes may be bound, (3 s + 1 s) x 1.01, plus four heartbeats.
    bench.wait(ms(8_000));
    assert_eq!((supervisor_of(&bench, "r0").start_slot.is_queued(), &*campaigning(&mut bench)), (false, ""));
    bench.wait(ms(100));
    assert_eq!(campaigning(&mut bench), "r1");
    released(&mut bench, "r0");
    wins(&mut bench, "r1");
    bench.hook_ends("r1");
    assert_eq!(campaigning(&mut bench), "r2", "r0 has had its chance");
    assert!(supervisor_of(&bench, "r0").start_slot.is_queued());
    wins(&mut bench, "r2");
    bench.hook_ends("r2");
    assert_eq!((supervisor_of(&bench, "r0").start_slot.is_queued(), &*campaigning(&mut bench)), (false, ""));
}

#[test]
fn reload_changes_slot_count_and_order_without_restarting_workers() {
    let before = ["role_on_start secondary"; 4];
    let mut bench = node(1, &before);
    ["r0", "r1", "r2", "r3"].iter().for_each(|name| released(&mut bench, name));
    assert_eq!(campaigning(&mut bench), "r0");
    let after = [before[0], before[1], "role_on_start secondary weight 1", before[3]];
    bench.reload(config_of(&text(2, &after)));
    assert_eq!(bench.started().len(), 0);
    assert!(
        !bench.events().iter().any(|event| matches!(event, Event::StartWaits { .. })),
        "the waits were already logged"
    );
    assert_eq!(campaigning(&mut bench), "r2");
    bench.reload(config_of(&text(4, &after)));
    assert_eq!(campaigning(&mut bench), "r1 r3");
}

#[test]
fn cancelled_takeover_takes_no_slot() {
    let mut bench = secondaries(1, 3);
    ["r0", "r1", "r2"].iter().for_each(|name| released(&mut bench, name));
    let pause = Request::Pause { resources: names(&["r1"]), by: "root".to_string(), span: None };
    bench.control(&pause);
    assert_eq!(campaigning(&mut bench), "r0");
    role(&mut bench, Role::Init, "r0", false);
    assert_eq!(campaigning(&mut bench), "r2");
}

#[test]
fn pause_keeps_and_records_a_queued_promotion() {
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
fn legacy_takeovers_also_wait_for_a_slot() {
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
fn resource_queued_on_a_peer_is_left_to_it_while_its_queue_advances() {
    let mut bench = secondaries(16, 3);
    // The lease is free, but another node has all three resources in its start queue.
    bench.on("b", |b| b.queued = vec!["r0", "r1", "r2"]);
    let counts = supervisor_of(&bench, "r2").settings().complaint_interval;
    for name in ["r0", "r1"] {
        bench.wait(counts - s(1));
        assert!(!campaigning(&mut bench).contains("r2"));
        bench.on("b", |b| b.queued.retain(|waits| *waits != name));
    }
    bench.wait(counts - ms(1));
    assert!(!campaigning(&mut bench).contains("r2"));
    // The other node's queue has made no progress for too long.
    bench.wait(ms(1));
    assert!(campaigning(&mut bench).contains("r2"));
}
