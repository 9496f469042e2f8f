//! Tests for set role requests.

use super::*;

fn request(role: Role, resources: &[&str]) -> Request {
    Request::SetRole { role, resources: names(resources), force: false }
}

#[test]
fn the_control_socket_may_and_hears_the_role_before() {
    let mut bench = DaemonBench::new("");
    let conn = bench.set_role(Role::Primary);
    assert_eq!((bench.role(), roles_of(&bench, conn)), (Role::Primary, entry(Ok(Role::Init))));
    let conn = bench.control(&request(Role::Secondary, &["all"]));
    assert_eq!((bench.role(), roles_of(&bench, conn)), (Role::Secondary, entry(Ok(Role::Primary))));
}

#[test]
fn an_unknown_resource_is_error_1_beside_those_that_are_known() {
    let mut bench = DaemonBench::new("");
    let conn = bench.control(&request(Role::Secondary, &["nosuch", RESOURCE]));
    let Reply::Entries(entries) = roles_of(&bench, conn) else { panic!() };
    assert_eq!(entries.iter().map(|entry| entry.outcome).collect::<Vec<_>>(), [Err(1), Ok(Role::Init)]);
}

#[test]
fn the_network_may_not_whoever_asks() {
    for from in [B, WATCHDOG, STRANGER] {
        let mut bench = DaemonBench::new("");
        let conn = bench.network(from, &request(Role::Primary, &[RESOURCE]));
        assert_eq!((bench.role(), roles_of(&bench, conn)), (Role::Init, entry(Err(5))), "{from}");
        assert!(is_refused(&bench));
    }
}

#[test]
fn the_network_may_with_a_signature_of_a_friend_made_with_the_key_about_now() {
    let now = DaemonBench::new("").unix_now_s;
    let secret = "a long secret of a test";
    let cases = [
        (WATCHDOG, secret, now, true),
        (B, secret, now - 10, true),
        (B, secret, now - 11, false),
        (B, "another secret", now, false),
        (STRANGER, secret, now, false),
    ];
    for (from, secret, now_s, may) in cases {
        let mut bench = DaemonBench::new(KEYED);
        let conn = signed(&mut bench, from, &request(Role::Secondary, &[RESOURCE]), secret, now_s);
        let expected = if may { (Role::Secondary, Ok(Role::Init)) } else { (Role::Init, Err(5)) };
        assert_eq!((bench.role(), roles_of(&bench, conn)), (expected.0, entry(expected.1)), "{from} {secret} {now_s}");
    }
    let mut bench = DaemonBench::new("");
    let conn = signed(&mut bench, B, &request(Role::Secondary, &[RESOURCE]), secret, now);
    assert_eq!(roles_of(&bench, conn), entry(Err(5)), "no key here, so nothing can be proven");
}
