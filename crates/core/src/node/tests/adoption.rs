//! Tests in which the primary's daemon exits and the next daemon adopts its workers.

use alloc::{format, vec};

use crate::hooks::Hook;
use crate::node::{Action, Input};
use crate::resource::WorkerExit;
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{ms, s};
use crate::time::Duration;
use crate::types::Role;
use crate::wire::reply::PauseReply;
use crate::wire::request::Request;
use crate::worker::WorkerCommand;

fn restart(net: &mut Net, resources: &[&str]) {
    net.kill(A);
    net.wait(ms(100));
    net.start(A, &file(resources));
}

fn new_workers(net: &Net) -> usize {
    net.count(A, |action| matches!(action, Action::StartWorker { .. }))
}

#[test]
fn next_daemon_adopts_the_workers_and_keeps_their_epochs() {
    let mut net = Net::steady(&["q", "r"]);
    let epochs = |net: &Net| ["q", "r"].map(|name| epoch(net, name).unwrap());
    let before = epochs(&net);
    for lives in [s(0), ms(10), s(1), s(20)] {
        restart(&mut net, &["q", "r"]);
        net.wait(lives);
    }
    net.assert_undisturbed();
    assert_eq!((epochs(&net), new_workers(&net)), (before, 0));
    assert!(!net.nodes[A].host.hooks.iter().any(|hook| matches!(hook, Hook::Role { .. })));
}

#[test]
fn all_daemons_may_restart_at_once() {
    let mut net = Net::steady(&["r"]);
    (0..3).for_each(|at| net.kill(at));
    for at in 0..3 {
        net.wait(ms(200));
        net.start(at, &file(&["r"]));
    }
    net.wait(s(20));
    net.assert_undisturbed();
}

#[test]
fn start_in_progress_continues_and_is_not_repeated() {
    // `start` finishes either under the next daemon or while there is no daemon.
    for takes in [s(10), ms(50)] {
        let mut net = Net::steady(&["r"]);
        net.nodes[A].host.slow = Some((Hook::Start, takes));
        net.nodes[A].host.running.clear();
        net.until(s(1), |net| net.calls(A, Hook::Start) == 1);
        net.clear_logs();
        restart(&mut net, &["r"]);
        net.wait(s(20));
        net.assert_undisturbed();
        assert!(net.resource(A, "r").runs_here());
    }
}

#[test]
fn without_a_daemon_the_resource_stops_with_its_permit_and_fails_over() {
    let mut net = Net::steady(&["r"]);
    let until = net.permit_ends("r");
    net.kill(A);
    net.until(s(3), |net| !net.runs(A, "r"));
    assert_eq!(net.now, until);
    assert!(net.until(ms(1_500), |net| net.runs(B, "r")) >= s(1));
}

#[test]
fn adoption_alone_does_not_extend_a_permit() {
    let mut net = Net::steady(&["r"]);
    let until = net.permit_ends("r");
    net.cut_off(A);
    restart(&mut net, &["r lease 20"]);
    net.until(s(3), |net| !net.runs(A, "r"));
    assert_eq!(net.now, until);
}

#[test]
fn changed_timing_needs_a_new_epoch_but_does_not_interrupt_the_resource() {
    for resource in ["r lease 20", "r heartbeat_interval 0.2", "r stop_timeout 2"] {
        let mut net = Net::steady(&["r"]);
        let before = epoch(&net, "r");
        restart(&mut net, &[resource]);
        net.wait(s(30));
        assert!(epoch(&net, "r") > before, "{resource}");
        net.assert_undisturbed();
    }
}

#[test]
fn resource_with_a_changed_script_is_stopped_by_its_old_worker() {
    let mut net = Net::steady(&["r"]);
    restart(&mut net, &["r exec /new"]);
    net.until(s(1), |net| !net.runs(A, "r"));
    assert_eq!(new_workers(&net), 0);
    net.until(s(2), |net| net.runs(A, "r"));
    assert_eq!(new_workers(&net), 1);
}

#[test]
fn removed_resource_is_stopped_and_its_votes_are_released() {
    let mut net = Net::steady(&["q", "r"]);
    restart(&mut net, &["q"]);
    net.until(ms(500), |net| net.runs(B, "r"));
    assert_eq!((net.runs(A, "q"), net.calls(A, Hook::Stop)), (true, 1));
}

#[test]
fn an_adopted_resource_is_handed_over_at_once() {
    let mut net = Net::steady(&["r"]);
    restart(&mut net, &["r"]);
    net.give(A, Input::Stop);
    net.until(ms(500), |net| net.runs(B, "r") && !net.is_up(A));
}

#[test]
fn replacement_worker_waits_for_a_daemon_under_the_previous_lease() {
    let mut net = Net::steady(&["r"]);
    let until = net.permit_ends("r");
    net.exits(A, "r", WorkerExit::Signal(9));
    net.until(s(1), |net| new_workers(net) == 1);
    net.kill(A);
    let permit = net.nodes[A].host.waiting()["r"].permit;
    assert_eq!((permit.epoch, permit.until), (None, until));
    net.start(A, &file(&["r"]));
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn lease_of_an_earlier_worker_does_not_allow_a_start() {
    let mut net = Net::steady(&["r"]);
    net.cut_off(A);
    net.nodes[A].host.running.clear();
    net.exits(A, "r", WorkerExit::Signal(9));
    net.wait(s(10));
    assert_eq!(net.calls(A, Hook::Start), 0);
}

#[test]
fn leave_extends_a_short_lease_until_the_next_daemon_starts() {
    let resources = ["r heartbeat_interval 0.1"];
    let mut net = Net::steady(&resources);
    net.control(A, &Request::Leave);
    net.until(ms(100), |net| !net.is_up(A));
    net.wait(ms(1_500));
    net.start(A, &file(&resources));
    net.wait(s(5));
    net.assert_undisturbed();
    assert!(net.permit_ends("r") <= net.now + ms(300));
}

#[test]
fn forced_resource_keeps_running_under_the_next_daemon() {
    let file = file(&["r"]);
    let mut net = Net::of([&file, &file, &file]);
    (1..3).for_each(|at| net.kill(at));
    net.control(A, &Request::SetRole { role: Role::Primary, resources: vec!["r".into()], force: true });
    net.until(s(10), |net| net.resource(A, "r").runs_here());
    net.clear_logs();
    restart(&mut net, &["r"]);
    net.wait(s(20));
    net.assert_undisturbed();
}

#[test]
fn worker_of_a_removed_resource_does_not_get_borrowed_settings() {
    let mut net = Net::steady(&["q", "r"]);
    restart(&mut net, &["q on_stop_failure reboot"]);
    let reconfigure_count = |name: &str| {
        let is_it = |command: &WorkerCommand| matches!(command, WorkerCommand::Reconfigure(new) if new.name == name);
        net.count(A, |action| matches!(action, Action::SendToWorker(_, request) if request.commands.iter().any(is_it)))
    };
    assert_eq!((reconfigure_count("q"), reconfigure_count("r")), (1, 0));
}

#[test]
fn removed_leftover_does_not_inherit_on_stop_failure_reboot() {
    let config = crate::testing::lease::lease_config(&["b", "c"], "", "on_stop_failure reboot");
    let left = crate::resource::recovery::LeftoverResource {
        started_by: crate::hooks::started_by::StartedBy::of(&config.resources[0]),
        is_being_stopped: false,
    };
    let found =
        crate::resource::recovery::RecoveredState { leftovers: [("old".into(), left)].into(), ..Default::default() };
    let (daemon, _) =
        crate::testing::DaemonBench::bare(Default::default(), config, crate::node::PeerProtocol::Lease, found);
    let old = daemon.resources().iter().find(|other| other.settings().name == "old").unwrap();
    assert_eq!(old.settings().on_stop_failure.as_str(), "log");
}

#[test]
fn late_worker_is_adopted_while_it_has_lease_left() {
    // With the longer lease, the worker that was started in its place is replaced meanwhile.
    for (resource, late) in [("r", ms(1_500)), ("r lease 30", s(25))] {
        for role in ["primary", "secondary", "init"] {
            let mut net = Net::steady(&["q", resource]);
            let before = epoch(&net, "r");
            net.freeze(A, "r");
            net.kill(A);
            net.start(A, &file(&["q", resource]).replace("role_on_start primary", &format!("role_on_start {role}")));
            net.wait(late);
            net.thaw_late(A, "r");
            net.wait(s(60));
            net.assert_undisturbed();
            assert_eq!((net.resource(A, "r").runs_here(), epoch(&net, "r")), (true, before), "{resource} as {role}");
        }
    }
}

#[test]
fn late_worker_is_adopted_during_a_timed_pause() {
    let mut net = Net::steady(&["r"]);
    net.control(C, &pause(Some(s(60))));
    net.wait(s(5));
    net.freeze(A, "r");
    restart(&mut net, &["r"]);
    net.wait(s(15));
    net.thaw_late(A, "r");
    net.wait(s(90));
    net.assert_undisturbed();
    assert!(net.resource(A, "r").runs_here());
}

#[test]
fn late_worker_is_dismissed_if_an_operator_has_taken_its_role() {
    let mut net = Net::steady(&["r"]);
    net.freeze(A, "r");
    restart(&mut net, &["r"]);
    net.set_role(A, Role::Init);
    net.thaw_late(A, "r");
    net.wait(ms(1));
    assert_eq!((net.resource(A, "r").role(), net.runs(A, "r")), (Role::Init, false));
}

fn pause(span: Option<Duration>) -> Request {
    Request::Pause { resources: vec!["r".into()], by: "root".into(), span }
}

#[test]
fn crash_at_any_step_of_pause_or_resume_interrupts_nothing() {
    let resume = Request::Resume { resources: vec!["r".into()] };
    for requests in [vec![pause(None)], vec![pause(Some(s(600)))], vec![pause(None), resume]] {
        for after in (100..1_700).step_by(200) {
            let mut net = Net::steady(&["r"]);
            net.nodes[A].write_time = ms(200);
            for request in &requests {
                net.wait(s(2));
                net.control(A, request);
            }
            net.wait(ms(after));
            restart(&mut net, &["r"]);
            net.wait(s(5));
            net.assert_undisturbed();
            assert!(net.resource(A, "r").runs_here(), "{requests:?}, {after} ms");
        }
    }
}

#[test]
fn daemon_that_is_stopped_just_after_a_pause_first_records_the_pinned_votes() {
    let mut net = Net::steady(&["r"]);
    net.nodes[A].write_time = ms(200);
    net.control(C, &pause(None));
    net.until(s(5), |net| net.resource(A, "r").is_lease_pinned());
    net.give(A, Input::Stop);
    net.until(s(1), |net| !net.is_up(A));
    net.start(A, &file(&["r"]));
    net.wait(s(15));
    net.assert_undisturbed();
}

#[test]
fn pause_does_not_report_a_free_lease_while_the_daemon_of_the_holder_is_replaced() {
    let mut net = Net::steady(&["r"]);
    net.nodes[A].write_time = ms(200);
    net.control(C, &pause(None));
    net.until(s(5), |net| net.resource(A, "r").is_lease_pinned());
    restart(&mut net, &["r"]);
    net.wait(s(10));
    let reply = net.nodes[C].log.iter().find_map(|action| match action {
        Action::Reply { message, .. } => PauseReply::decode(message).ok(),
        _ => None,
    });
    let text = reply.unwrap().entries.remove(0).unwrap();
    assert!(text.ends_with("3 of 3 votes are kept"), "{text}");
}

/// Returns the epoch of the lease that `a` holds.
fn epoch(net: &Net, name: &str) -> Option<u64> {
    let detail = net.detail(A, name);
    detail.lease_left.map(|_| detail.epoch)
}
