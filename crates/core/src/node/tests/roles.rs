//! Tests for set role requests.

use super::*;

fn request(role: Role, resources: &[&str]) -> Request {
    Request::SetRole { role, resources: names(resources), force: false }
}

#[test]
fn control_socket_may_set_a_role_and_gets_the_previous_one() {
    let mut bench = DaemonBench::new("");
    let conn = bench.set_role(Role::Primary);
    assert_eq!((bench.role(), roles_of(&bench, conn)), (Role::Primary, entry(Ok(Role::Init))));
    let conn = bench.control(&request(Role::Secondary, &["all"]));
    assert_eq!((bench.role(), roles_of(&bench, conn)), (Role::Secondary, entry(Ok(Role::Primary))));
}

#[test]
fn unknown_resource_gets_error_1_and_known_ones_succeed() {
    let mut bench = DaemonBench::new("");
    let conn = bench.control(&request(Role::Secondary, &["nosuch", RESOURCE]));
    let Reply::Entries(entries) = roles_of(&bench, conn) else { panic!() };
    assert_eq!(entries.iter().map(|entry| entry.outcome).collect::<Vec<_>>(), [Err(1), Ok(Role::Init)]);
}

#[test]
fn unsigned_network_request_cannot_set_a_role() {
    for from in [B, WITNESS, UNKNOWN_ADDRESS] {
        let mut bench = DaemonBench::new("");
        let conn = bench.network(from, &request(Role::Primary, &[RESOURCE]));
        assert_eq!((bench.role(), roles_of(&bench, conn)), (Role::Init, entry(Err(5))), "{from}");
        assert!(is_refused(&bench));
    }
}

#[test]
fn network_request_needs_a_friend_with_a_recent_valid_signature() {
    let now = DaemonBench::new("").unix_now_s;
    let secret = "a long secret of a test";
    let cases = [
        (WITNESS, secret, now, true),
        (B, secret, now - 10, true),
        (B, secret, now - 11, false),
        (B, "another secret", now, false),
        (UNKNOWN_ADDRESS, secret, now, false),
    ];
    for (from, secret, now_s, is_allowed) in cases {
        let mut bench = DaemonBench::new(KEYED);
        let conn = signed(&mut bench, from, &request(Role::Secondary, &[RESOURCE]), secret, now_s);
        let expected = if is_allowed { (Role::Secondary, Ok(Role::Init)) } else { (Role::Init, Err(5)) };
        assert_eq!((bench.role(), roles_of(&bench, conn)), (expected.0, entry(expected.1)), "{from} {secret} {now_s}");
    }
    let mut bench = DaemonBench::new("");
    let conn = signed(&mut bench, B, &request(Role::Secondary, &[RESOURCE]), secret, now);
    assert_eq!(roles_of(&bench, conn), entry(Err(5)), "no key here, so nothing can be proven");
}
