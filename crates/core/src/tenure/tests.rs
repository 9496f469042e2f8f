//! Tests of the behaviour that all roles share: how they start and how they shut down.

extern crate std;

use alloc::string::ToString;

use super::*;
use crate::config::Resource;
use crate::config::{Part, Program};
use crate::event::Level;
use crate::hooks::Exit;
use crate::testing::orders::Order;
use crate::testing::worker::{Action, Input};
use crate::testing::{B, Bench, Script, assignment, ms, resource, s};

const ALONE: &str = "remote none friendless";

fn worker(role: Role, changed_from: Option<Role>, settings: &str) -> Bench {
    Bench::of(Assignment { changed_from, ..assignment(role, settings) }, None)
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
fn the_trouble_of_a_part_that_works_is_told_once_and_again_when_it_is_over() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    let exec = Program::Parts([Part::Process(Vec::from(["/bin/webd".to_string()]))].into());
    bench.order(Order::Reconfigure(Box::new(Resource { exec, ..resource(ALONE) })));
    let mut looks = |said: &str| {
        while bench.runs() != Some(Hook::Status) {
            match bench.runs() {
                Some(hook) => bench.ends(hook, 0),
                None => bench.wait(ms(100)),
            }
        }
        bench.take();
        let (id, output) = (bench.running.last().unwrap().id, Vec::from([said.to_string()]));
        bench.running.clear();
        bench.give(Input::HookExited { id, exit: Exit::Code(0), output });
        let told = bench.take().into_iter().filter_map(|action| match action {
            Action::Event(event @ Event::HookEnded { .. }) => Some(event.level()),
            _ => None,
        });
        told.collect::<Vec<_>>()
    };
    looks("process /bin/webd: runs");
    assert_eq!(looks("process /bin/webd: runs"), []);
    assert_eq!(looks("process /bin/webd: another host has it, too"), [Level::Warning]);
    assert_eq!(looks("process /bin/webd: another host has it, too"), []);
    assert_eq!(looks("process /bin/webd: runs"), [Level::Debug]);
}

#[test]
fn the_script_hears_of_the_role_before_anything_else() {
    for role in Role::ALL {
        let old = if role == Role::Secondary { Role::Primary } else { Role::Secondary };
        let mut bench = worker(role, Some(old), ALONE);
        assert_eq!(bench.hooks(), [(s(0), Hook::Role { old, new: role })]);
        assert_eq!(bench.running.len(), 1);
    }
}

#[test]
fn a_worker_for_init_only_tells_the_script_and_ends() {
    let mut bench = worker(Role::Init, Some(Role::Primary), "");
    assert_eq!(bench.farewell, None);
    bench.ends(Hook::Role { old: Role::Primary, new: Role::Init }, 1);
    assert_eq!(bench.farewell, Some(Farewell::AsOrdered));
    assert_eq!(worker(Role::Init, None, "").farewell, Some(Farewell::AsOrdered));
}

#[test]
fn a_primary_that_is_told_to_end_stops_the_resource_first() {
    let mut bench = running();
    bench.end();
    assert_eq!((bench.runs(), bench.state()), (Some(Hook::Stop), State::Stopping));
    bench.wait(s(9));
    assert_eq!(bench.calls(Hook::Stop), 1);
    bench.ends(Hook::Stop, 0);
    assert_eq!((bench.state(), bench.farewell.clone()), (State::Stopped, Some(Farewell::AsOrdered)));
    assert!(!bench.told().contains(&Event::MayStillRun));
}

#[test]
fn a_last_stop_that_fails_is_checked_at_once_whatever_else_the_script_should_hear() {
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
    assert!(bench.worker.guardian.has_stopped() && bench.farewell.is_some());
}

#[test]
fn what_the_script_should_hear_comes_after_the_last_stop() {
    let mut bench = running();
    bench.order(Order::Reconfigure(Box::new(resource(""))));
    bench.wait(s(1));
    bench.connect(B, State::Stopped);
    bench.ends(Hook::Status, 0);
    assert_eq!(bench.runs(), Some(Hook::Connect));
    bench.end();
    bench.is_signalled(15);
    bench.ends(Hook::Stop, 0);
    assert_eq!((bench.runs(), bench.farewell.clone()), (Some(Hook::Disconnect), None));
    bench.ends(Hook::Disconnect, 0);
    assert_eq!(bench.farewell, Some(Farewell::AsOrdered));
}

#[test]
fn a_last_stop_that_fails_is_tried_three_times_and_then_it_is_said_loudly() {
    let mut bench = running();
    bench.end();
    for _ in 0..3 {
        assert_eq!(bench.farewell, None);
        bench.wait(s(1));
        bench.ends(Hook::Stop, 1);
        bench.ends(Hook::Status, 0);
    }
    assert_eq!((bench.state(), bench.farewell.clone()), (State::Failed, Some(Farewell::AsOrdered)));
    let stops: Vec<_> = bench.hooks().into_iter().filter(|(_, hook)| *hook == Hook::Stop).map(|(at, _)| at).collect();
    assert_eq!(stops, [s(0), s(2), s(3)], "a second after each that failed");
    let mut bench = running();
    bench.end();
    for _ in 0..3 {
        bench.wait(s(1));
        bench.ends(Hook::Stop, 1);
        bench.ends(Hook::Status, 3);
    }
    assert!(bench.told().contains(&Event::MayStillRun), "what is not known to be stopped may run");
}

#[test]
fn a_last_stop_that_failed_but_did_its_work_is_enough() {
    let mut bench = running();
    bench.end();
    bench.ends(Hook::Stop, 1);
    bench.ends(Hook::Status, 1);
    assert_eq!((bench.state(), bench.farewell.clone()), (State::Stopped, Some(Farewell::AsOrdered)));
    assert!(!bench.told().contains(&Event::MayStillRun));
}

#[test]
fn a_last_stop_that_hangs_ends_within_its_limits() {
    let mut bench = running();
    bench.end();
    let since = bench.now;
    // Each `stop` takes 10 s, and each `status` 5 s, plus 2 s after TERM and 2 s after KILL. The last `status` is not
    // started, because too many hooks hang.
    bench.wait(s(14 + 9 + 1 + 14 + 9 + 1 + 14) - ms(1));
    assert_eq!(bench.farewell, None);
    bench.wait(ms(1));
    assert_eq!((bench.farewell.clone(), bench.now.since(since)), (Some(Farewell::AsOrdered), s(62)));
    assert!(bench.told().contains(&Event::MayStillRun));
}

#[test]
fn a_start_that_runs_is_ended_by_the_end() {
    let mut bench = Bench::new(Role::Primary, ALONE);
    bench.ends(Hook::Status, 1);
    assert_eq!(bench.runs(), Some(Hook::Start));
    bench.end();
    assert!(bench.take().iter().any(|action| matches!(action, Action::TerminateHook(_))));
    bench.is_signalled(15);
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.farewell, Some(Farewell::AsOrdered));
}

#[test]
fn a_stop_that_runs_already_is_the_last_one() {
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
fn connections_are_closed_and_the_script_told_when_the_resource_is_stopped() {
    let mut bench = Bench::with_script(Role::Primary, "remote tcp4://10.0.0.2");
    let link = bench.connect(B, State::Stopped);
    bench.take();
    bench.script = None;
    bench.end();
    assert!(!bench.take().contains(&Action::Disconnect(link)));
    bench.ends(Hook::Stop, 0);
    assert!(bench.take().contains(&Action::Disconnect(link)));
    bench.ends(Hook::Disconnect, 0);
    assert_eq!(bench.farewell, Some(Farewell::AsOrdered));
}

#[test]
fn a_hurried_end_waits_one_heartbeat_for_hooks_that_only_take_note() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.ends(Hook::Status, 1);
    bench.order(Order::Complaint);
    bench.take();
    bench.order(Order::End { reason: "takeover".to_string(), successor: Some("a".into()) });
    bench.wait(s(1) - ms(1));
    assert_eq!(bench.farewell, None);
    bench.wait(ms(1));
    assert_eq!(bench.farewell, Some(Farewell::AsOrdered));
    let actions = bench.take();
    assert!(matches!(actions[..], [Action::KillHook(_), Action::Exit(_)]));
}

#[test]
fn an_end_without_hurry_waits_for_hooks_that_take_note() {
    let mut bench = Bench::new(Role::Watchdog, "");
    bench.polled("tcp4://10.0.0.2", Err("silent"));
    bench.polled("tcp4://10.0.0.3", Err("silent"));
    assert_eq!(bench.runs(), Some(Hook::Complain));
    bench.end();
    bench.wait(s(19));
    assert_eq!(bench.farewell, None);
    bench.ends(Hook::Complain, 0);
    assert_eq!(bench.farewell, Some(Farewell::AsOrdered));
}

/// If a node with a thousand resources is lost, each such event would start a thousand processes.
#[test]
fn no_process_is_started_for_an_event_that_nothing_of_the_resource_wants_to_know() {
    let role = Hook::Role { old: Role::Init, new: Role::Watchdog };
    let part = |line: &str| Program::from_lines(line).unwrap();
    for (exec, hears) in [
        (Program::from("/r"), [Some(role), Some(Hook::Complain)]),
        (part("process /bin/webd\nexec /r"), [Some(role), Some(Hook::Complain)]),
        // A unit part needs the `role` event, to take control of its unit.
        (part("unit nginx"), [Some(role), None]),
        (part("process /bin/webd\naddress 192.0.2.10/24"), [None, None]),
    ] {
        let resource = Resource { exec: exec.clone(), ..resource("") };
        let changed_from = Some(Role::Init);
        let mut bench =
            Bench::of(Assignment { changed_from, resource: resource.into(), ..assignment(Role::Watchdog, "") }, None);
        let told = bench.runs();
        if told.is_some() {
            bench.ends(role, 0);
        }
        bench.polled("tcp4://10.0.0.2", Err("silent"));
        bench.polled("tcp4://10.0.0.3", Err("silent"));
        assert_eq!([told, bench.runs()], hears, "{exec:?}");
    }
}

#[test]
fn an_end_that_becomes_urgent_does_not_begin_again() {
    let mut bench = running();
    bench.end();
    bench.order(Order::End { reason: "again".to_string(), successor: Some("a".into()) });
    bench.give(Input::DaemonGone);
    bench.give(Input::DaemonGone);
    bench.ends(Hook::Stop, 0);
    assert_eq!(bench.calls(Hook::Stop), 1);
    assert_eq!(bench.farewell, Some(Farewell::AsOrdered));
}

#[test]
fn without_the_main_daemon_a_primary_stops_the_resource_and_ends_without_goodbye() {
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
    assert!(bench.farewell.is_some());
}

#[test]
fn without_the_main_daemon_a_secondary_stops_what_is_not_known_to_be_stopped() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.give(Input::DaemonGone);
    assert_eq!(bench.runs(), Some(Hook::Stop));
    bench.running.clear();
    let mut bench = Bench::with_script(Role::Secondary, "");
    assert_eq!(bench.state(), State::Stopped);
    bench.give(Input::DaemonGone);
    assert!(bench.farewell.is_some());
}

#[test]
fn a_secondary_that_loses_its_daemon_while_it_ends_stops_what_runs() {
    let mut bench = Bench::new(Role::Secondary, "");
    bench.order(Order::Complaint);
    bench.end();
    assert_eq!(bench.farewell, None);
    bench.give(Input::DaemonGone);
    assert_eq!(bench.farewell, None);
    assert_eq!(bench.runs(), Some(Hook::Stop));
    bench.wait(s(5));
    bench.ends(Hook::Stop, 0);
    assert!(bench.farewell.is_some());
}

#[test]
fn without_the_main_daemon_a_watchdog_and_a_worker_for_init_end_at_once() {
    for role in [Role::Watchdog, Role::Init] {
        let mut bench = worker(role, Some(Role::Secondary), "");
        bench.give(Input::DaemonGone);
        assert!(bench.farewell.is_some(), "{role}");
        assert!(matches!(bench.take()[..], [.., Action::KillHook(_), Action::Exit(_)]));
    }
}

#[test]
fn a_primary_that_connects_to_a_worker_that_is_no_secondary_is_sent_away() {
    for role in [Role::Primary, Role::Watchdog] {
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
fn the_same_trouble_with_status_is_told_once() {
    let mut bench = Bench::with_script(Role::Primary, ALONE);
    bench.script = Some(Script { runs: false, start_works: false, stopped: 3, ..Script::GOOD });
    bench.wait(s(3));
    let status_failed = |event: &Event| matches!(event, Event::HookEnded { hook: Hook::Status, outcome, .. } if !outcome.is_success() && event.level() > Level::Debug);
    assert_eq!(bench.told().iter().filter(|event| status_failed(event)).count(), 1);
}

#[test]
fn new_limits_of_a_reload_hold_for_the_next_hook() {
    let mut bench = running();
    bench.order(Order::Reconfigure(Box::new(resource(&std::format!("{ALONE} status_timeout 1")))));
    bench.wait(s(2));
    assert!(bench.take().iter().any(|action| matches!(action, Action::TerminateHook(_))));
}

#[test]
fn who_is_to_run_the_resource_or_must_stop_it_waits_behind_nobody_that_stands_by() {
    let is_urgent = |role, keep_until, must_stop| {
        let part = LeasePart { keep_until, must_stop, ..LeasePart::default() };
        Assignment { lease: Some(part), ..assignment(role, ALONE) }.is_urgent()
    };
    assert!(is_urgent(Role::Primary, None, false));
    assert!(!is_urgent(Role::Secondary, None, false) && !is_urgent(Role::Watchdog, None, false));
    assert!(is_urgent(Role::Secondary, None, true), "a stop has failed");
    assert!(is_urgent(Role::Secondary, Some(Instant::from_nanos(1)), false), "a worker that held the lease has died");
    // A role machine that only stops what another one left running.
    assert!(Assignment { in_haste: true, ..assignment(Role::Secondary, ALONE) }.is_urgent());
}

mod fuzz;
