//! Tests for reloading the configuration.

use super::*;
use crate::hooks::Hook;

fn two(first: &str, second: &str) -> Config {
    config_of(&format!(
        "resource {first} {{ exec /x role_on_start secondary on a {{ remote 10.0.0.2 }} }}\n\
         resource {second} {{ exec /x on a {{ remote 10.0.0.2 }} }}"
    ))
}

fn resources(bench: &DaemonBench) -> Vec<&str> {
    bench.daemon.resources().iter().map(|supervisor| &*supervisor.settings().name).collect()
}

#[test]
fn added_resource_gets_its_role_and_configuration_order_is_used() {
    let mut bench = DaemonBench::new("role_on_start primary");
    bench.take();
    bench.reload(two("new", RESOURCE));
    assert_eq!(resources(&bench), ["new", RESOURCE]);
    let started = bench.started();
    assert_eq!((started.len(), &*started[0].1.resource.name, started[0].1.role), (1, "new", Role::Secondary));
}

#[test]
fn removed_resource_is_stopped_before_it_is_dropped() {
    let mut bench = DaemonBench::new("role_on_start primary");
    bench.take();
    let worker = bench.worker();
    bench.reload(two("p", "q"));
    assert_eq!(bench.calls(Hook::Stop), 1);
    assert_eq!(resources(&bench), ["p", "q", RESOURCE]);
    bench.ends(worker);
    assert_eq!(resources(&bench), ["p", "q"]);
    let conn = bench.control(&Request::Status { resources: names(&[RESOURCE]) });
    let expected = Entry { resource: RESOURCE.to_string(), outcome: Err(1) };
    assert_eq!(status_of(&bench, conn), Reply::Entries(vec![expected]));
}

#[test]
fn resource_added_back_during_removal_restarts_after_its_worker_exits() {
    let mut bench = DaemonBench::new("role_on_start primary");
    bench.reload(two("p", "q"));
    bench.reload(config("role_on_start secondary"));
    bench.take();
    let leaving = bench.daemon.resources().iter().find(|supervisor| supervisor.settings().name == RESOURCE).unwrap();
    assert_eq!(leaving.role(), Role::Secondary);
    let worker = leaving.worker().unwrap();
    bench.ends(worker);
    let started = bench.started();
    assert_eq!((started.len(), &*started[0].1.resource.name, started[0].1.role), (1, RESOURCE, Role::Secondary));
}

#[test]
fn removed_resource_in_role_init_is_dropped_at_once() {
    let mut bench = DaemonBench::new("");
    bench.reload(two("p", "q"));
    assert_eq!(resources(&bench), ["p", "q"]);
}

fn request_reload(bench: &mut DaemonBench) -> ConnId {
    bench.control(&Request::Reload)
}

fn loads(bench: &DaemonBench) -> usize {
    bench.actions.iter().filter(|action| matches!(action, Action::LoadConfig)).count()
}

fn answer_to_reload(bench: &DaemonBench, conn: ConnId) -> Option<ReloadReply> {
    Some(ReloadReply::decode(&bench.reply_to(conn)?.0).unwrap())
}

#[test]
fn reload_and_switchover_are_refused_over_the_network() {
    for request in [Request::Reload, Request::Switchover { resource: RESOURCE.to_string(), to: None }] {
        let mut bench = DaemonBench::new(KEYED);
        let conn = bench.network(WITNESS, &request);
        assert_eq!(status_of(&bench, conn), StatusReply::Failed(ErrorCode::NotImplemented.to_wire()));
        assert!(is_refused(&bench));
        assert_eq!(loads(&bench), 0);
    }
}

#[test]
fn new_state_directory_is_reported_but_not_used_until_a_restart() {
    let mut bench = DaemonBench::new("");
    let used = bench.daemon.config().statedir.clone();
    for _ in 0..2 {
        let conn = request_reload(&mut bench);
        bench.reload(Config { statedir: "/other".to_string(), ..config("") });
        let Some(ReloadReply::Done(changes)) = answer_to_reload(&bench, conn) else { panic!("refused") };
        assert!(changes.starts_with(&alloc::format!("1 as before. The statedir is still {used}: ")), "{changes}");
        assert!(changes.contains("/other"));
        assert_eq!(bench.daemon.config().statedir, used);
        bench.take();
    }
}

#[test]
fn reloads_run_one_at_a_time_and_later_requests_share_the_next() {
    let mut bench = DaemonBench::new("");
    let first = request_reload(&mut bench);
    let later = [request_reload(&mut bench), request_reload(&mut bench)];
    bench.give(Input::Hangup);
    assert_eq!(loads(&bench), 1);
    bench.take();
    bench.reload(config("timeout 3"));
    let changed = ReloadReply::Done("1 changed (r), 0 as before".to_string());
    assert_eq!(answer_to_reload(&bench, first), Some(changed));
    assert!(later.iter().all(|conn| answer_to_reload(&bench, *conn).is_none()));
    assert_eq!(loads(&bench), 1, "the file may have changed since it was read");
    bench.take();
    bench.give(Input::ReloadFailed {
        why: "line 1".to_string(),
        report: "line 1\nline 2".to_string(),
        is_faulty: false,
    });
    for conn in later {
        assert_eq!(answer_to_reload(&bench, conn), Some(ReloadReply::Refused("line 1\nline 2".to_string())));
    }
    assert_eq!(bench.events(), [Event::ReloadFailed { why: "line 1".to_string() }]);
    assert_eq!(loads(&bench), 0);
    bench.give(Input::Hangup);
    assert_eq!(loads(&bench), 1);
}

#[test]
fn number_of_clients_waiting_for_a_reload_is_limited() {
    let mut bench = DaemonBench::new("");
    let conns: Vec<_> = (0..=MAX_RELOAD_CLIENTS).map(|_| request_reload(&mut bench)).collect();
    let refused = |conn: &ConnId| matches!(answer_to_reload(&bench, *conn), Some(ReloadReply::Refused(_)));
    assert_eq!(conns.iter().filter(|conn| refused(conn)).count(), 1);
    assert!(refused(&conns[MAX_RELOAD_CLIENTS]));
}

#[test]
fn clients_waiting_for_a_reload_are_refused_at_shutdown() {
    let mut bench = DaemonBench::new("role_on_start primary");
    let conns = [request_reload(&mut bench), request_reload(&mut bench)];
    bench.give(Input::Stop);
    let stopping = || Some(ReloadReply::Refused(STOPPING.to_string()));
    assert!(conns.iter().all(|conn| answer_to_reload(&bench, *conn) == stopping()));
    let conn = request_reload(&mut bench);
    assert_eq!((answer_to_reload(&bench, conn), loads(&bench)), (stopping(), 1));
}

#[test]
fn a_file_without_any_resource_changes_nothing() {
    let mut bench = DaemonBench::new("role_on_start primary");
    bench.take();
    bench.reload(config_of(""));
    assert!(matches!(bench.events()[..], [Event::ReloadFailed { .. }]));
    assert_eq!((bench.role(), bench.runs()), (Role::Primary, true));
}

#[test]
fn new_friends_are_known_and_old_ones_are_not() {
    let mut bench = DaemonBench::new("");
    bench.reload(config("friends 10.0.0.8"));
    assert!(bench.daemon.is_known_address("10.0.0.8".parse().unwrap()));
    assert!(!bench.daemon.is_known_address(WITNESS.parse().unwrap()));
}
