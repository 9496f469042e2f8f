//! Tests for the replies to `status`.

use super::*;
use crate::hooks::Hook;

#[test]
fn status_reports_the_configuration_and_the_worker_state() {
    let mut bench = DaemonBench::new("").without("c");
    bench.fails(Hook::Start);
    bench.set_role(Role::Primary);
    assert!(bench.within(s(30), |bench| bench.calls(Hook::Start) == 2));
    let conn = bench.control(&Request::Status { resources: names(&["all"]) });
    let Reply::Entries(entries) = status_of(&bench, conn) else { panic!() };
    let status = entries[0].outcome.clone().unwrap();
    let remotes: Vec<_> =
        status.remotes.iter().map(|remote| (&*remote.addr, remote.state.as_deref(), remote.role.as_deref())).collect();
    assert_eq!(remotes, [(B, Some("connected"), None), (C, Some("disconnected"), None)]);
    assert_eq!((&*status.exec, status.attempts_max, status.workerpid), ("/r", 5, 4711));
    assert_eq!((status.role, status.complaints, status.complaints_critical), (Role::Primary, 0, 3));
    assert_eq!((status.complaints_interval, status.heartbeat), (s(60), s(1)));
    assert_eq!(status.worker, Some(WorkerStatus { state: State::Starting, attempts: 2 }));
}

#[test]
fn witness_reports_roles_states_and_its_own_complaints() {
    let mut bench = DaemonBench::new("").without("c");
    bench.set_role(Role::Witness);
    assert!(bench.within(s(30), |bench| bench.calls(Hook::Complain) == 7));
    bench.on("b", |b| b.set_status(Role::Primary, State::Run));
    bench.wait(s(3));
    let conn = bench.control(&Request::Status { resources: names(&[RESOURCE]) });
    let Reply::Entries(entries) = status_of(&bench, conn) else { panic!() };
    let status = entries[0].outcome.clone().unwrap();
    let remotes: Vec<_> =
        status.remotes.iter().map(|remote| (remote.state.as_deref(), remote.role.as_deref())).collect();
    assert_eq!(remotes, [(Some("run"), Some("primary")), (Some("unknown"), Some("unknown"))]);
    assert_eq!(status.complaints, 7);
}

#[test]
fn status_in_role_init_has_no_worker() {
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
    let conn = bench.poll(WITNESS, "nosuch");
    assert!(bench.is_closed(conn) && bench.reply_to(conn).is_none());
}

#[test]
fn friend_of_one_resource_cannot_query_another() {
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
fn network_poll_counts_as_contact_for_a_primary_but_hastmonctl_does_not() {
    let mut bench = isolated_primary("");
    assert!(!is_contact(&mut bench, |bench| bench.control(&Request::Status { resources: names(&["all"]) })).0);
    for (from, counts) in [(B, true), (WITNESS, true), (UNKNOWN_ADDRESS, false)] {
        assert_eq!(is_contact(&mut bench, |bench| bench.poll(from, RESOURCE)).0, counts, "{from}");
    }
    for role in [Role::Secondary, Role::Witness] {
        assert!(
            !is_contact(&mut DaemonBench::new("").in_role(role), |bench| bench.poll(WITNESS, RESOURCE)).0,
            "{role}"
        );
    }
}

/// A primary that reaches no secondary.
fn isolated_primary(settings: &str) -> DaemonBench {
    DaemonBench::new(settings).without("b c").in_role(Role::Primary)
}

/// Returns whether a request extends the permit of the resource, and the request's connection.
fn is_contact(bench: &mut DaemonBench, send: impl FnOnce(&mut DaemonBench) -> ConnId) -> (bool, ConnId) {
    bench.wait(ms(250));
    let (before, conn) = (bench.permit(), send(bench));
    (bench.permit() != before, conn)
}

#[test]
fn with_a_key_an_unsigned_poll_is_error_5_and_no_contact() {
    let mut bench = isolated_primary(KEYED);
    let (counts, conn) = is_contact(&mut bench, |bench| bench.poll(WITNESS, RESOURCE));
    assert_eq!(status_of(&bench, conn), Reply::Failed(5));
    assert!(!counts);
    let now = bench.unix_now_s;
    let request = Request::Status { resources: names(&[RESOURCE]) };
    let (counts, conn) =
        is_contact(&mut bench, |bench| signed(bench, WITNESS, &request, "a long secret of a test", now));
    assert!(matches!(status_of(&bench, conn), Reply::Entries(_)));
    assert!(counts);
}
