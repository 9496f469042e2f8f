//! Tests of the behaviour that all roles share: how they start and how they shut down.

extern crate std;

use alloc::string::ToString;

use super::*;
use crate::config::Resource;
use crate::config::{Part, Program};
use crate::event::Level;
use crate::hooks::Exit;
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input};
use crate::testing::{B, Bench, Script, ms, resource, role_setup, s};

const ALONE: &str = "remote none friendless";

fn worker(role: Role, changed_from: Option<Role>, settings: &str) -> Bench {
    Bench::of(RoleSetup { changed_from, ..role_setup(role, settings) }, None)
}

/// A primary that runs the resource and has no other nodes.
fn running() -> Bench {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.ends(Hook::Status, 0);
    assert_eq!(bench.state(), State::Run);
    bench.take();
    bench
}

#[test]
fn warning_of_a_working_part_is_logged_once_and_again_when_it_clears() {
    let exec = Program::Parts([Part::Process(Vec::from(["/bin/webd".to_string()]))].into());
    let resource = Box::new(Resource { exec, ..resource(ALONE) });
    let mut bench = Bench::of(RoleSetup { resource, ..role_setup(Role::Primary, ALONE) }, None);
    let mut run_status = |line: &str| {
        while bench.runs() != Some(Hook::Status) {
            match bench.runs() {
                Some(hook) => bench.ends(hook, 0),
                None => bench.wait(ms(100)),
            }
        }
        bench.take();
        let (id, output) = (bench.running.last().unwrap().id, Vec::from([line.to_string()]));
        bench.running.clear();
        bench.give(Input::HookExited { id, exit: Exit::Code(0), output });
        let logged = bench.take().into_iter().filter_map(|action| match action {
            Action::Event(event @ Event::HookEnded { .. }) => Some(event.level()),
            _ => None,
        });
        logged.collect::<Vec<_>>()
    };
    run_status("process /bin/webd: runs");
    assert_eq!(run_status("process /bin/webd: runs"), []);
    assert_eq!(run_status("process /bin/webd: another host has it, too"), [Level::Warning]);
    assert_eq!(run_status("process /bin/webd: another host has it, too"), []);
    assert_eq!(run_status("process /bin/webd: runs"), [Level::Debug]);
}

#[test]
fn role_hook_runs_before_any_other() {
    for role in Role::ALL {
        let old = if role == Role::Secondary { Role::Primary } else { Role::Secondary };
        let mut bench = worker(role, Some(old), ALONE);
        assert_eq!(bench.hooks(), [(s(0), Hook::Role { old, new: role })]);
        assert_eq!(bench.running.len(), 1);
    }
}

#[test]
fn init_role_only_notifies_the_script_and_exits() {
    let mut bench = worker(Role::Init, Some(Role::Primary), "");
    assert_eq!(bench.exit_reason, None);
    bench.ends(Hook::Role { old: Role::Primary, new: Role::Init }, 1);
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
    assert_eq!(worker(Role::Init, None, "").exit_reason, Some(ExitReason::Requested));
}

#[test]
fn primary_stops_the_resource_before_it_shuts_down() {
    let mut bench = running();
    bench.end();
    assert_eq!((bench.runs(), bench.state()), (Some(Hook::Stop), State::Stopping));
    bench.wait(s(9));
    assert_eq!(bench.calls(Hook::Stop), 1);
    bench.ends(Hook::Stop, 0);
    assert_eq!((bench.state(), bench.exit_reason.clone()), (State::Stopped, Some(ExitReason::Requested)));
    assert!(!bench.events().contains(&Event::MayStillRun));
}

#[test]
fn failed_final_stop_is_checked_before_any_notification() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.ends(Hook::Status, 0);
    (1..6).for_each(|link| bench.primary_connects(link));
    bench.give(Input::DaemonGone);
    for _ in 0..2 {
        assert_eq!(bench.runs(), Some(Hook::Stop));
        bench.ends(Hook::Stop, 1);
        assert_eq!(bench.runs(), Some(Hook::Status));
        bench.ends(Hook::Status, 0);
        assert_eq!(bench.runs(), None, "nothing that could hang is begun before the next stop");
        bench.wait(s(1));
    }
    bench.ends(Hook::Stop, 0);
    assert!(bench.worker.worker.has_stopped() && bench.exit_reason.is_some());
}

#[test]
fn notifications_run_after_the_final_stop() {
    let mut bench = running();
    bench.order(RoleCall::Reconfigure(Box::new(resource(""))));
    bench.wait(s(1));
    bench.connect(B, State::Stopped);
    bench.ends(Hook::Status, 0);
    assert_eq!(bench.runs(), Some(Hook::Connect));
    bench.end();
    bench.is_signalled(15);
    bench.ends(Hook::Stop, 0);
    assert_eq!((bench.runs(), bench.exit_reason.clone()), (Some(Hook::Disconnect), None));
    bench.ends(Hook::Disconnect, 0);
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
}

#[test]
fn failing_final_stop_is_tried_three_times_and_then_reported() {
    let mut bench = running();
    bench.end();
    for _ in 0..3 {
        assert_eq!(bench.exit_reason, None);
        bench.wait(s(1));
        bench.ends(Hook::Stop, 1);
        bench.ends(Hook::Status, 0);
    }
    assert_eq!((bench.state(), bench.exit_reason.clone()), (State::Failed, Some(ExitReason::Requested)));
    let stops: Vec<_> = bench.hooks().into_iter().filter(|(_, hook)| *hook == Hook::Stop).map(|(at, _)| at).collect();
    assert_eq!(stops, [s(0), s(2), s(3)], "a second after each that failed");
    let mut bench = running();
    bench.end();
    for _ in 0..3 {
        bench.wait(s(1));
        bench.ends(Hook::Stop, 1);
        bench.ends(Hook::Status, 3);
    }
    assert!(bench.events().contains(&Event::MayStillRun), "what is not known to be stopped may run");
}

#[test]
fn failed_final_stop_is_enough_if_status_reports_stopped() {
    let mut bench = running();
    bench.end();
    bench.ends(Hook::Stop, 1);
    bench.ends(Hook::Status, 1);
    assert_eq!((bench.state(), bench.exit_reason.clone()), (State::Stopped, Some(ExitReason::Requested)));
    assert!(!bench.events().contains(&Event::MayStillRun));
}

#[test]
fn hanging_final_stop_ends_within_its_timeouts() {
    let mut bench = running();
    bench.end();
    let since = bench.now;
    // Each `stop` takes 10 s, and each `status` 5 s, plus 2 s after TERM and 2 s after KILL. The last `status` is not
    // started, because too many hooks hang.
    bench.wait(s(14 + 9 + 1 + 14 + 9 + 1 + 14) - ms(1));
    assert_eq!(bench.exit_reason, None);
    bench.wait(ms(1));
    assert_eq!((bench.exit_reason.clone(), bench.now.since(since)), (Some(ExitReason::Requested), s(62)));
    assert!(bench.events().contains(&Event::MayStillRun));
}

#[test]
fn shutdown_terminates_a_running_start() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.ends(Hook::Status, 1);
    assert_eq!(bench.runs(), Some(Hook::Start));
    bench.end();
    assert!(bench.take().iter().any(|action| matches!(action, Action::TerminateHook(_))));
    bench.is_signalled(15);
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
}

#[test]
fn running_stop_serves_as_the_final_stop() {
    let mut bench = Bench::new(Role::Primary, "remote tcp4://10.0.0.2");
    bench.ends(Hook::Status, 0);
    bench.connect(B, State::Run);
    bench.is_signalled(9);
    bench.wait(ms(100));
    bench.end();
    assert_eq!(bench.runs(), Some(Hook::Stop));
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.calls(Hook::Stop), 1);
}

#[test]
fn connections_close_and_the_script_is_notified_after_the_stop() {
    let mut bench = Bench::with_script(Role::Primary, "remote tcp4://10.0.0.2");
    let link = bench.connect(B, State::Stopped);
    bench.take();
    bench.script = None;
    bench.end();
    assert!(!bench.take().contains(&Action::Disconnect(link)));
    bench.ends(Hook::Stop, 0);
    assert!(bench.take().contains(&Action::Disconnect(link)));
    bench.ends(Hook::Disconnect, 0);
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
}

#[test]
fn hurried_shutdown_waits_one_heartbeat_for_notifications() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.ends(Hook::Status, 1);
    bench.order(RoleCall::Complaint);
    bench.take();
    bench.order(RoleCall::End { reason: "takeover".to_string(), successor: Some("a".into()) });
    bench.wait(s(1) - ms(1));
    assert_eq!(bench.exit_reason, None);
    bench.wait(ms(1));
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
    let actions = bench.take();
    assert!(matches!(actions[..], [Action::KillHook(_), Action::Exit(_)]));
}

#[test]
fn orderly_shutdown_waits_for_notifications() {
    let mut bench = Bench::new(Role::Witness, "");
    bench.polled("tcp4://10.0.0.2", Err("silent"));
    bench.polled("tcp4://10.0.0.3", Err("silent"));
    assert_eq!(bench.runs(), Some(Hook::Complain));
    bench.end();
    bench.wait(s(19));
    assert_eq!(bench.exit_reason, None);
    bench.ends(Hook::Complain, 0);
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
}

/// If a node with a thousand resources is lost, each such event would start a thousand processes.
#[test]
fn no_process_is_started_for_an_event_that_the_resource_ignores() {
    let role = Hook::Role { old: Role::Init, new: Role::Witness };
    let part = |line: &str| Program::from_lines(line).unwrap();
    for (exec, expected) in [
        (Program::from("/r"), [Some(role), Some(Hook::Complain)]),
        (part("process /bin/webd\nexec /r"), [Some(role), Some(Hook::Complain)]),
        // A unit part needs the `role` event, to take control of its unit.
        (part("unit nginx"), [Some(role), None]),
        (part("process /bin/webd\naddress 192.0.2.10/24"), [None, None]),
    ] {
        let resource = Resource { exec: exec.clone(), ..resource("") };
        let changed_from = Some(Role::Init);
        let mut bench =
            Bench::of(RoleSetup { changed_from, resource: resource.into(), ..role_setup(Role::Witness, "") }, None);
        let first_hook = bench.runs();
        if first_hook.is_some() {
            bench.ends(role, 0);
        }
        bench.polled("tcp4://10.0.0.2", Err("silent"));
        bench.polled("tcp4://10.0.0.3", Err("silent"));
        assert_eq!([first_hook, bench.runs()], expected, "{exec:?}");
    }
}

#[test]
fn shutdown_that_becomes_urgent_does_not_start_over() {
    let mut bench = running();
    bench.end();
    bench.order(RoleCall::End { reason: "again".to_string(), successor: Some("a".into()) });
    bench.give(Input::DaemonGone);
    bench.give(Input::DaemonGone);
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.calls(Hook::Stop), 1);
    assert_eq!(bench.exit_reason, Some(ExitReason::Requested));
}

#[test]
fn orphaned_primary_stops_the_resource_and_exits_without_notifications() {
    let mut bench = Bench::with_script(Role::Primary, "remote tcp4://10.0.0.2");
    bench.connect(B, State::Stopped);
    bench.take();
    bench.script = None;
    bench.give(Input::DaemonGone);
    assert_eq!(bench.runs(), Some(Hook::Stop));
    bench.wait(s(5));
    bench.take();
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.calls(Hook::Disconnect), 0);
    assert!(bench.exit_reason.is_some());
}

#[test]
fn orphaned_secondary_stops_the_resource_unless_it_is_known_stopped() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.give(Input::DaemonGone);
    assert_eq!(bench.runs(), Some(Hook::Stop));
    bench.running.clear();
    let mut bench = Bench::with_script(Role::Secondary, "");
    assert_eq!(bench.state(), State::Stopped);
    bench.give(Input::DaemonGone);
    assert!(bench.exit_reason.is_some());
}

#[test]
fn secondary_that_loses_its_daemon_during_shutdown_stops_the_resource() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.order(RoleCall::Complaint);
    bench.end();
    assert_eq!(bench.exit_reason, None);
    bench.give(Input::DaemonGone);
    assert_eq!(bench.exit_reason, None);
    assert_eq!(bench.runs(), Some(Hook::Stop));
    bench.wait(s(5));
    bench.ends(Hook::Stop, 0);
    assert!(bench.exit_reason.is_some());
}

#[test]
fn orphaned_witness_and_init_workers_exit_at_once() {
    for role in [Role::Witness, Role::Init] {
        let mut bench = worker(role, Some(Role::Secondary), "");
        bench.give(Input::DaemonGone);
        assert!(bench.exit_reason.is_some(), "{role}");
        assert!(matches!(bench.take()[..], [.., Action::KillHook(_), Action::Exit(_)]));
    }
}

#[test]
fn connecting_primary_is_rejected_unless_this_node_is_a_secondary() {
    for role in [Role::Primary, Role::Witness] {
        let mut bench = worker(role, None, "");
        bench.primary_connects(7);
        assert!(bench.take().contains(&Action::Disconnect(SessionId(7))));
    }
    let mut bench = Bench::new(Role::Secondary, "");
    bench.end();
    bench.primary_connects(7);
    assert!(bench.take().contains(&Action::Disconnect(SessionId(7))));
}

#[test]
fn repeated_status_failure_is_logged_once() {
    let mut bench = Bench::with_script(Role::Primary, ALONE);
    bench.script = Some(Script { runs: false, start_works: false, stopped: 3, ..Script::GOOD });
    bench.wait(s(3));
    let status_failed = |event: &Event| matches!(event, Event::HookEnded { hook: Hook::Status, outcome, .. } if !outcome.is_success() && event.level() > Level::Debug);
    assert_eq!(bench.events().iter().filter(|event| status_failed(event)).count(), 1);
}

#[test]
fn reloaded_timeouts_apply_to_the_next_hook() {
    let mut bench = running();
    bench.order(RoleCall::Reconfigure(Box::new(resource(&std::format!("{ALONE} status_timeout 1")))));
    bench.wait(s(2));
    assert!(bench.take().iter().any(|action| matches!(action, Action::TerminateHook(_))));
}

#[test]
fn worker_that_must_run_or_stop_the_resource_is_urgent() {
    let is_urgent = |role, keep_until, must_stop| {
        let part = LeaseSetup { holder: LeaseHolder::recovered(keep_until, None), must_stop, ..LeaseSetup::default() };
        RoleSetup { lease: Some(part), ..role_setup(role, ALONE) }.is_urgent()
    };
    assert!(is_urgent(Role::Primary, None, false));
    assert!(!is_urgent(Role::Secondary, None, false) && !is_urgent(Role::Witness, None, false));
    assert!(is_urgent(Role::Secondary, None, true), "a stop has failed");
    assert!(is_urgent(Role::Secondary, Some(Instant::from_nanos(1)), false), "a worker that held the lease has died");
    // A role machine that only stops what another one left running.
    assert!(RoleSetup { uses_lease: true, ..role_setup(Role::Secondary, ALONE) }.is_urgent());
}

mod fuzz;
