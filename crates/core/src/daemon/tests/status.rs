//! What is answered to `status`.

use super::*;
use crate::testing::lease::report_of;

fn report(bench: &mut DaemonBench, report: Report) {
    let id = bench.worker();
    bench.give(Input::Worker(id, Finding::Report(Box::new(report))));
}

#[test]
fn it_tells_what_is_configured_and_what_the_worker_says() {
    let mut bench = DaemonBench::new("role_on_start primary");
    let id = bench.worker();
    bench.give(Input::WorkerStarted(id, 4711));
    let remotes = vec![RemoteReport::Connected(true), RemoteReport::Connected(false)];
    report(&mut bench, Report { attempts: 2, remotes, ..report_of(State::Run, None) });
    let conn = bench.control(&Request::Status { resources: names(&["all"]) });
    let Reply::Entries(entries) = status_of(&bench, conn) else { panic!() };
    let status = entries[0].outcome.clone().unwrap();
    let words: Vec<_> =
        status.remotes.iter().map(|remote| (&*remote.addr, remote.state.as_deref(), remote.role.as_deref())).collect();
    assert_eq!(words, [(B, Some("connected"), None), (C, Some("disconnected"), None)]);
    assert_eq!((&*status.exec, status.attempts_max, status.workerpid), ("/r", 5, 4711));
    assert_eq!((status.role, status.complaints, status.complaints_critical), (Role::Primary, 0, 3));
    assert_eq!((status.complaints_interval, status.heartbeat), (s(60), s(1)));
    assert_eq!(status.worker, Some(WorkerStatus { state: State::Run, attempts: 2 }));
}

#[test]
fn a_watchdog_tells_roles_states_and_its_own_complaints() {
    let mut bench = DaemonBench::new("role_on_start watchdog");
    let remotes =
        vec![RemoteReport::Polled(Some(Role::Primary), State::Run), RemoteReport::Polled(None, State::Unknown)];
    report(&mut bench, Report { remotes, ..report_of(State::Run, None) });
    (0..7).for_each(|_| bench.give(Input::Worker(bench.worker(), Finding::Complained)));
    let conn = bench.control(&Request::Status { resources: names(&[RESOURCE]) });
    let Reply::Entries(entries) = status_of(&bench, conn) else { panic!() };
    let status = entries[0].outcome.clone().unwrap();
    let words: Vec<_> = status.remotes.iter().map(|remote| (remote.state.as_deref(), remote.role.as_deref())).collect();
    assert_eq!(words, [(Some("run"), Some("primary")), (Some("unknown"), Some("unknown"))]);
    assert_eq!(status.complaints, 7);
}

#[test]
fn in_the_role_init_there_is_no_worker_to_tell_anything() {
    let mut bench = DaemonBench::new("");
    let conn = bench.control(&Request::Status { resources: names(&[RESOURCE]) });
    let Reply::Entries(entries) = status_of(&bench, conn) else { panic!() };
    let status = entries[0].outcome.clone().unwrap();
    assert_eq!((status.role, status.workerpid, status.worker), (Role::Init, 0, None));
}

#[test]
fn an_unknown_resource_is_error_1_on_the_control_socket_and_no_reply_over_the_network() {
    let mut bench = DaemonBench::new("");
    let conn = bench.control(&Request::Status { resources: names(&["nosuch"]) });
    assert_eq!(
        status_of(&bench, conn),
        Reply::Entries(vec![Entry { resource: "nosuch".to_string(), outcome: Err(1) }])
    );
    let conn = bench.poll(WATCHDOG, "nosuch");
    assert!(bench.is_closed(conn) && bench.reply_to(conn).is_none());
}

#[test]
fn a_friend_of_one_resource_hears_nothing_of_another() {
    let text = "listen 10.0.0.1 timeout 2\n\
        resource r { exec /r friends 10.0.0.7 on a { remote 10.0.0.2 } }\n\
        resource q { exec /q on a { remote 10.0.0.3 } }";
    let mut bench = DaemonBench::of(config_of(text));
    let conn = bench.poll("10.0.0.7", "q");
    assert!(bench.is_closed(conn) && is_refused(&bench));
    let conn = bench.network("10.0.0.7", &Request::Status { resources: names(&["all"]) });
    let Reply::Entries(entries) = status_of(&bench, conn) else { panic!() };
    assert_eq!(entries.iter().map(|entry| &*entry.resource).collect::<Vec<_>>(), [RESOURCE]);
}

#[test]
fn a_primary_hears_that_it_was_polled_from_the_network_but_not_of_hastmonctl() {
    let mut bench = DaemonBench::new("role_on_start primary");
    bench.take();
    bench.control(&Request::Status { resources: names(&["all"]) });
    assert_eq!(bench.orders(), []);
    for from in [B, WATCHDOG] {
        bench.poll(from, RESOURCE);
        bench.wait(ms(250));
    }
    assert_eq!(bench.orders(), [Order::Polled, Order::Polled]);
    bench.take();
    bench.poll(STRANGER, RESOURCE);
    assert_eq!(bench.orders(), []);
    for role in [Role::Secondary, Role::Watchdog] {
        let mut bench = DaemonBench::new(&format!("role_on_start {role}"));
        bench.take();
        bench.poll(WATCHDOG, RESOURCE);
        assert_eq!(bench.orders(), [], "{role}");
    }
}

#[test]
fn with_a_key_an_unsigned_poll_is_error_5_and_no_contact() {
    let mut bench = DaemonBench::new(&format!("role_on_start primary {KEYED}"));
    bench.take();
    let conn = bench.poll(WATCHDOG, RESOURCE);
    assert_eq!(status_of(&bench, conn), Reply::Failed(5));
    assert_eq!(bench.orders(), []);
    let now = bench.unix_now_s;
    let request = Request::Status { resources: names(&[RESOURCE]) };
    let conn = signed(&mut bench, WATCHDOG, &request, "a long secret of a test", now);
    assert!(matches!(status_of(&bench, conn), Reply::Entries(_)));
    assert_eq!(bench.orders(), [Order::Polled]);
}
