//! Tests for the authorization of clients.

use super::*;

#[test]
fn only_remotes_and_friends_are_known() {
    let bench = DaemonBench::new("");
    let known = |ip: &str| bench.daemon.is_known_address(ip.parse().unwrap());
    assert!(["10.0.0.2", "10.0.0.3", "10.0.0.9", "::ffff:10.0.0.9"].into_iter().all(known));
    assert!(![UNKNOWN_ADDRESS, "10.0.0.1", "::1"].into_iter().any(known));
}

#[test]
fn refusal_gives_advice_without_revealing_whether_the_resource_exists() {
    let bench = DaemonBench::new("");
    let logged = |name: &str| bench.daemon.unknown_client_text(name, UNKNOWN_ADDRESS.parse().unwrap());
    assert!(
        logged(RESOURCE)
            .ends_with("the same configuration on both nodes, and run on the changed node: hastmonctl reload")
    );
    assert_eq!(logged("nosuch"), logged(RESOURCE).replace("resource r;", "resource nosuch;"));
}

#[test]
fn host_is_known_from_its_lookup_until_its_name_resolves_elsewhere() {
    let mut bench = DaemonBench::new("remote tcp4://b.example friendless");
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    assert_eq!(bench.daemon.names_to_resolve().into_iter().collect::<Vec<_>>(), ["b.example"]);
    assert!(!bench.daemon.is_known_address(ip("10.0.0.2")));
    bench.give(Input::Resolved("b.example".to_string(), Ok(vec![ip("10.0.0.2")])));
    assert!(bench.daemon.is_known_address(ip("10.0.0.2")));
    bench.set_role(Role::Secondary);
    let conn = bench.handshake("10.0.0.2", 0);
    assert!(matches!(bench.answer_to(conn), Some(LegacyReply::Token(_))));
    bench.give(Input::Resolved("b.example".to_string(), Err("no such host".to_string())));
    assert!(bench.daemon.is_known_address(ip("10.0.0.2")), "a server of names that fails takes nobody's access");
    bench.give(Input::Resolved("b.example".to_string(), Ok(vec![ip("10.0.0.3")])));
    assert!(!bench.daemon.is_known_address(ip("10.0.0.2")));
}

#[test]
fn failed_lookup_is_logged_once_with_its_resources_until_it_succeeds() {
    let mut bench = DaemonBench::new("remote b.example friendless");
    bench.take();
    let lost = || Input::Resolved("b.example".to_string(), Err("no such host".to_string()));
    for _ in 0..3 {
        bench.give(lost());
    }
    let logged =
        |was_known| Event::NameUnknown { why: "no such host".to_string(), resources: names(&[RESOURCE]), was_known };
    assert_eq!(bench.events(), vec![logged(false)]);
    bench.give(Input::Resolved("b.example".to_string(), Ok(Vec::new())));
    bench.give(lost());
    assert_eq!(bench.events().last(), Some(&logged(true)));
}

#[test]
fn a_handshake_needs_a_remote_and_a_resource_that_is_known() {
    let mut bench = DaemonBench::new("role_on_start secondary");
    let denied = |bench: &DaemonBench, conn| bench.refusal(conn).map(|(text, _)| text);
    for from in [WITNESS, UNKNOWN_ADDRESS] {
        let conn = bench.handshake(from, 0);
        assert_eq!(denied(&bench, conn), Some("No access to the resource.".to_string()));
        let conn = bench.token(from, [0; 16]);
        assert_eq!(denied(&bench, conn), Some("No access to the resource.".to_string()));
    }
    let conn = bench.network(B, &Request::Handshake { resource: "nosuch".to_string(), priority: 0 });
    assert_eq!(denied(&bench, conn), Some("Resource not configured.".to_string()));
    let conn = bench.control(&Request::Handshake { resource: RESOURCE.to_string(), priority: 0 });
    assert_eq!(denied(&bench, conn), Some("No access to the resource.".to_string()));
}

#[test]
fn with_a_key_both_steps_of_a_handshake_and_every_complaint_must_be_signed() {
    let mut bench = DaemonBench::new(&format!("role_on_start secondary {KEYED}"));
    let now = bench.unix_now_s;
    let unsigned = bench.handshake(B, 0);
    assert!(bench.refusal(unsigned).unwrap().0.contains("not signed"));
    let handshake = Request::Handshake { resource: RESOURCE.to_string(), priority: 0 };
    let conn = signed(&mut bench, B, &handshake, "a long secret of a test", now);
    let Some(LegacyReply::Token(token)) = bench.answer_to(conn) else { panic!() };
    let conn = bench.token(B, token);
    assert!(bench.refusal(conn).unwrap().0.contains("not signed"));
    let joins = Request::HandshakeToken { resource: RESOURCE.to_string(), token, resuid: 0 };
    signed(&mut bench, B, &joins, "a long secret of a test", now);
    assert_eq!(bench.hand_overs().len(), 1);
    let mut bench = DaemonBench::new(&format!("role_on_start secondary {KEYED}"));
    for _ in 0..9 {
        bench.complain(WITNESS);
    }
    assert_eq!((bench.role(), is_refused(&bench)), (Role::Secondary, true));
    let complaint = Request::Complaint { resource: RESOURCE.to_string() };
    for _ in 0..4 {
        signed(&mut bench, WITNESS, &complaint, "a long secret of a test", now);
    }
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn complaint_from_a_remote_or_friend_counts_and_gets_no_reply() {
    for from in [B, WITNESS] {
        let mut bench = DaemonBench::new("role_on_start secondary");
        let conn = bench.complain(from);
        assert!(bench.is_closed(conn) && bench.reply_to(conn).is_none());
        assert!(bench.events().iter().any(|event| matches!(event, Event::ComplaintHeard { count: 1, .. })));
    }
    let mut bench = DaemonBench::new("role_on_start secondary");
    for _ in 0..9 {
        bench.complain(UNKNOWN_ADDRESS);
        bench.control(&Request::Complaint { resource: RESOURCE.to_string() });
        bench.network(WITNESS, &Request::Complaint { resource: "nosuch".to_string() });
    }
    assert_eq!(bench.role(), Role::Secondary);
}

#[test]
fn malformed_request_gets_its_error_code_or_no_reply() {
    let mut bench = DaemonBench::new("");
    let unknown_command = List::new().with_u8("type", 1).with_u8("cmd", 9);
    let no_command = List::new().with_u8("type", 1);
    let unknown_type = List::new().with_u8("type", 9);
    for (message, error) in
        [(unknown_command, Some(4)), (no_command, Some(2)), (unknown_type, None), (List::new(), None)]
    {
        let conn = bench.network_list(B, message);
        let reply = bench.reply_to(conn).map(|(list, _)| RoleReply::decode(&list).unwrap());
        assert_eq!(reply, error.map(Reply::Failed));
        assert_eq!(bench.is_closed(conn), error.is_none());
    }
    assert!(is_refused(&bench));
}

#[test]
fn flood_of_refusals_is_logged_as_a_count() {
    let mut bench = DaemonBench::new("");
    for _ in 0..1000 {
        bench.give(Input::Refused(UNKNOWN_ADDRESS.parse().unwrap(), "not listed in `friends` or `remote`".to_string()));
    }
    let logged = bench.events().len();
    assert!((1..100).contains(&logged), "{logged}");
    bench.take();
    bench.wait(s(60));
    bench.give(Input::Timer);
    assert!(matches!(&bench.events()[..], [Event::Repeated { others, .. }] if *others > 900), "{:?}", bench.events());
}
