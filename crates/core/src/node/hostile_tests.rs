//! Tests that clients cannot disturb the daemon by flooding it or by sending unauthorized requests.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use super::{Action, ConnId, Input};
use crate::config::{Key, SecretMatch};
use crate::event::Event;
use crate::event::rate_limit::{BURST, INTERVAL};
use crate::resource::MAX_HALF_OPEN;
use crate::resource::recovery::RecoveredState;
use crate::testing::net::{A, Net, file};
use crate::testing::{B, C, DaemonBench, RESOURCE, WITNESS, config, ms, s};
use crate::transport::dns_cache::DnsCache;
use crate::types::{ErrorCode, Role, State};
use crate::wire::bundle;
use crate::wire::nv::List;
use crate::wire::remote_status::Inquiry;
use crate::wire::reply::StatusReply;
use crate::wire::request::Request;
use crate::wire::tag::{self, ReplayCache, TagCheck};
use crate::wire::v0_session::{HandshakeRefusal, LegacyReply};

fn bench(role: Role) -> DaemonBench {
    let mut bench = DaemonBench::new("");
    bench.set_role(role);
    bench.take();
    bench
}

fn lines(bench: &mut DaemonBench) -> Vec<String> {
    let logged = bench.events().iter().map(ToString::to_string).collect();
    bench.take();
    logged
}

#[test]
fn excess_pending_handshakes_are_refused_without_blocking_other_remotes() {
    let mut bench = bench(Role::Secondary);
    let unfinished: Vec<_> = (0..MAX_HALF_OPEN).map(|_| bench.handshake(B, 0)).collect();
    let one_more = bench.handshake(B, 0);
    assert_eq!(bench.refusal(one_more), Some((HandshakeRefusal::Busy.to_string(), None)));
    bench.connect(C, 0);
    let Some(LegacyReply::Token(token)) = bench.answer_to(unfinished[0]) else { panic!("the first has its token") };
    bench.take();
    bench.token(B, token);
    assert_eq!(bench.hand_overs().len(), 1, "the first goes on as if nothing had happened");
    bench.wait(s(2));
    assert!(unfinished[1..].iter().all(|conn| bench.is_closed(*conn)), "they have as long as `timeout`");
    let again = bench.handshake(B, 0);
    assert!(matches!(bench.answer_to(again), Some(LegacyReply::Token(_))));
}

#[test]
fn constant_polling_does_not_keep_the_worker_busy() {
    let mut net = Net::legacy(&file(&[RESOURCE]));
    net.wait(ms(100));
    net.clear_logs();
    for _ in 0..1000 {
        net.ask(A, DaemonBench::client_at(B), &Request::Status { resources: Vec::from([RESOURCE.to_string()]) });
        net.wait(ms(1));
    }
    assert_eq!(net.count(A, |action| matches!(action, Action::Reply { .. })), 1000);
    assert!(net.count(A, |action| matches!(action, Action::SendToWorker(..))) <= 4);
}

#[test]
fn complaint_flood_is_summarized_and_harmless_while_a_primary_is_connected() {
    let mut bench = bench(Role::Secondary);
    bench.connect(B, 0);
    let lines = |bench: &mut DaemonBench| {
        bench.actions.retain(|action| !matches!(action, Action::Event(_, Event::HookEnded { .. })));
        lines(bench)
    };
    bench.take();
    (0..5000).for_each(|_| _ = bench.complain(WITNESS));
    assert_eq!((bench.role(), lines(&mut bench).len()), (Role::Secondary, BURST as usize));
    bench.wait(INTERVAL);
    let mut logged = lines(&mut bench);
    logged.retain(|line| line.contains(WITNESS));
    assert!(logged.len() == 1 && logged[0].ends_with("(and 4979 more like this)"), "{logged:?}");
}

#[test]
fn unsigned_network_set_role_is_refused_and_logged_even_during_a_flood() {
    let mut bench = bench(Role::Secondary);
    for _ in 0..1000 {
        bench.give(Input::UnknownClient([192, 0, 2, 66].into()));
    }
    bench.take();
    bench.network(
        WITNESS,
        &Request::SetRole { role: Role::Primary, resources: Vec::from([RESOURCE.to_string()]), force: false },
    );
    let caller = WITNESS.to_string();
    let why = "set role primary for r: not signed with a configured key".to_string();
    assert_eq!(bench.events(), [Event::CallerRefused { caller, why }]);
    assert_eq!(bench.role(), Role::Secondary);
}

#[test]
fn every_poll_within_a_heartbeat_extends_the_permit() {
    let mut bench = DaemonBench::new("").without("b c").in_role(Role::Primary);
    for _ in 0..8 {
        bench.wait(ms(250));
        let before = bench.permit().unwrap().until;
        bench.poll(WITNESS, RESOURCE);
        assert_eq!(bench.permit().unwrap().until, before + ms(250));
    }
}

#[test]
fn unresolved_name_is_logged_once_and_again_when_it_resolves() {
    let mut bench = DaemonBench::new("remote db.example");
    bench.set_role(Role::Secondary);
    bench.take();
    let mut resolved = |found: Result<&str, &str>| {
        let found = found.map(|address| Vec::from([address.parse().unwrap()])).map_err(ToString::to_string);
        bench.give(Input::Resolved("db.example".to_string(), found));
        let caller = bench.handshake("192.0.2.7", 0);
        let is_known = matches!(bench.answer_to(caller), Some(LegacyReply::Token(_)));
        let logged = lines(&mut bench).into_iter().filter(|line| line.contains("db.example")).collect::<Vec<_>>();
        (is_known, logged)
    };
    let lost = "cannot find the address of db.example";
    let first = format!("{lost} (needed for: r; trying again)");
    assert_eq!(resolved(Err(lost)), (false, Vec::from([first])));
    assert_eq!(resolved(Err(lost)), (false, Vec::new()));
    assert_eq!(resolved(Ok("192.0.2.7")), (true, Vec::from(["db.example now resolves to 192.0.2.7".to_string()])));
    let again = format!("{lost} (needed for: r; trying again, using the previous addresses meanwhile)");
    assert_eq!(resolved(Err(lost)), (true, Vec::from([again])));
    assert!(!resolved(Ok("192.0.2.8")).0, "it has moved");
}

/// Returns the DNS caches saved since the last call.
fn recorded_names(bench: &mut DaemonBench) -> Vec<DnsCache> {
    let names =
        |action| if let Action::SaveDnsCache(text) = action { Some(DnsCache::from_text(&text).unwrap()) } else { None };
    bench.take().into_iter().filter_map(names).collect()
}

#[test]
fn next_daemon_starts_with_the_last_resolved_addresses() {
    const NAME: &str = "db.example";
    let ips = |text: &str| text.split(' ').map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
    let found = |text: &str| Input::Resolved(NAME.to_string(), Ok(ips(text)));
    let known = |text: &str| {
        let mut names = DnsCache::default();
        names.insert(NAME.to_string(), ips(text));
        names
    };
    let mut bench = DaemonBench::new("remote db.example");
    bench.set_role(Role::Secondary);
    assert_eq!(recorded_names(&mut bench), [], "nothing is known");

    bench.give(found("192.0.2.7 192.0.2.8"));
    assert_eq!(recorded_names(&mut bench), [known("192.0.2.7 192.0.2.8")]);
    bench.give(found("192.0.2.8 192.0.2.7"));
    bench.give(Input::Resolved(NAME.to_string(), Err("nobody answers".to_string())));
    assert_eq!(recorded_names(&mut bench), [], "it is the same");
    bench.give(Input::DnsCacheSaved(Err("the disk is full".to_string())));
    bench.give(found("192.0.2.8 192.0.2.7"));
    assert_eq!(recorded_names(&mut bench), [known("192.0.2.7 192.0.2.8")], "it is tried again");
    bench.give(found("192.0.2.9"));
    assert_eq!(recorded_names(&mut bench), [known("192.0.2.9")], "it has moved");
    assert_eq!(*bench.daemon.dns_cache(), known("192.0.2.9"));

    let found = RecoveredState { names: known("192.0.2.9"), ..RecoveredState::default() };
    let config = config("remote db.example role_on_start secondary");
    bench.restart(config, found);
    assert!(bench.daemon.is_known_address("192.0.2.9".parse().unwrap()), "before any name service has answered");
    assert_eq!(recorded_names(&mut bench), []);
}

#[test]
fn one_network_request_cannot_keep_the_daemon_busy() {
    let mut bench = bench(Role::Secondary);
    let mut ask = |names: &[String]| {
        let conn = bench.network(WITNESS, &Request::Status { resources: names.into() });
        StatusReply::decode(&bench.reply_to(conn).expect("an answer").0).unwrap()
    };
    let same = alloc::vec![RESOURCE.to_string(); 2000];
    assert!(matches!(ask(&same), StatusReply::Entries(entries) if entries.len() == 1));
    let others: Vec<String> = (0..2000).map(|number| format!("r{number}")).collect();
    assert_eq!(ask(&others), StatusReply::Failed(ErrorCode::Invalid.to_wire()));
}

/// An address that is in no configuration.
const ELSEWHERE: &str = "192.0.2.66";

/// Creates a node whose resource has this secret, and returns it with its key.
fn keyed(secret: &str) -> (DaemonBench, Key) {
    let mut bench = DaemonBench::with_lease("", &format!("secret \"{secret}\""));
    bench.take();
    let key = bench.daemon.resources()[0].settings().key.clone().unwrap();
    (bench, key)
}

/// Builds the hello of a peer whose own configuration lists it at this address.
fn hello_at(node: &str, address: &str) -> List {
    tag::with_own_addresses(DaemonBench::hello_of(node, Role::Secondary, 1).encode(), &[address.parse().unwrap()])
}

/// Builds the first messages of a session, a link and an inquiry, without a tag.
fn first_messages(node: &str) -> [List; 3] {
    let hello = hello_at(node, if node == "c" { "10.0.0.3" } else { "10.0.0.2" });
    let [version, node, resource] = ["1", node, RESOURCE].map(ToString::to_string);
    let link = bundle::with_first_session(hello.clone(), 1);
    [hello, link, Inquiry { version, node, resource }.encode()].map(|first| first.with_u8s(tag::NOISE, &[7; 48]))
}

fn is_welcome_from(bench: &mut DaemonBench, conn: u64, from: &str, message: List) -> bool {
    bench.give(Input::Hello { conn: ConnId(conn), client: DaemonBench::client_at(from), message });
    bench.is_welcome(ConnId(conn))
}

#[test]
fn client_at_an_unknown_address_needs_a_node_name_and_a_valid_new_tag() {
    let ((mut bench, key), (_, wrong)) = (keyed("one"), keyed("two"));
    let plain = DaemonBench::with_lease("", "").daemon;
    assert!(bench.daemon.has_keys() && !plain.has_keys());
    let mut seen = ReplayCache::default();
    for (conn, first) in (900..).zip(first_messages("b")) {
        let (right, wrong) = (tag::add(first.clone(), &key), tag::add(first.clone(), &wrong));
        assert_eq!(plain.check_tag(&right, &mut seen), TagCheck::Unauthenticated);
        let shown = [&first, &wrong, &right, &right].map(|first| bench.daemon.check_tag(first, &mut seen));
        assert_eq!(
            shown,
            [
                TagCheck::NoTagYet,
                TagCheck::Unauthenticated,
                TagCheck::Authenticated("b".to_string()),
                TagCheck::Unauthenticated
            ]
        );
        let welcome = [first, wrong, right].map(|first| is_welcome_from(&mut bench, conn, ELSEWHERE, first));
        assert_eq!(welcome, [false, false, true]);
    }
    for first in ["a", "x"].into_iter().flat_map(first_messages) {
        let tagged = tag::add(first.clone(), &key);
        assert_eq!(
            [&first, &tagged].map(|first| bench.daemon.check_tag(first, &mut seen)),
            [TagCheck::Unauthenticated, TagCheck::Unauthenticated]
        );
        assert!(!is_welcome_from(&mut bench, 999, ELSEWHERE, tagged));
    }
}

#[test]
fn replaced_host_gets_no_votes_despite_its_name_and_key() {
    let (mut bench, key) = keyed("one");
    let tagged = |hello: List| tag::add(hello.with_u8s(tag::NOISE, &[7; 48]), &key);
    let silent = DaemonBench::hello_of("b", Role::Secondary, 1).encode();
    for (conn, hello) in (900..).zip([hello_at("b", ELSEWHERE), hello_at("b", "10.0.0.2:1"), silent]) {
        assert!(!is_welcome_from(&mut bench, conn, ELSEWHERE, tagged(hello)));
        let (refusal, _) = bench.reply_to(ConnId(conn)).unwrap();
        assert!(refusal.str("errmsg").unwrap().contains("If that host is a former b, stop hastmon there"));
    }
    assert!(is_welcome_from(&mut bench, 910, ELSEWHERE, tagged(hello_at("b", "10.0.0.2"))));
}

#[test]
fn cloned_host_is_refused_while_the_real_node_is_in_contact() {
    let (mut bench, key) = keyed("one");
    let hello = |instance_id| {
        tag::add(hello_at("b", "10.0.0.2").with_u64("life", instance_id).with_u8s(tag::NOISE, &[7; 48]), &key)
    };
    assert!(is_welcome_from(&mut bench, 900, "10.0.0.2", hello(1)));
    bench.beat(ConnId(900), 1, State::Stopped, None);
    assert!(!is_welcome_from(&mut bench, 901, ELSEWHERE, hello(2)));
    let (refusal, _) = bench.reply_to(ConnId(901)).unwrap();
    assert!(refusal.str("errmsg").unwrap().contains("If that host is a copy of b, stop hastmon there"));
    assert!(is_welcome_from(&mut bench, 902, ELSEWHERE, hello(1)), "the same worker, by another route");
    assert!(is_welcome_from(&mut bench, 903, "10.0.0.2", hello(3)), "the next one, at its address");
    bench.wait(crate::testing::s(4));
    assert!(is_welcome_from(&mut bench, 904, ELSEWHERE, hello(2)), "it has rebooted, and calls from elsewhere now");
}

#[test]
fn tag_is_requested_only_if_it_would_admit_the_node() {
    let (mut bench, _) = keyed("one");
    let mut is_asked = |conn, from, node| {
        let [hello, ..] = first_messages(node);
        is_welcome_from(&mut bench, conn, from, hello);
        bench.reply_to(ConnId(conn)).is_some_and(|(refusal, _)| tag::is_requested(&refusal))
    };
    assert!(is_asked(900, ELSEWHERE, "b"));
    assert!(!is_asked(901, ELSEWHERE, "x") && !is_asked(902, "10.0.0.2", "b"));
    assert!(bench.is_welcome(ConnId(902)), "at its address it needs none");
}

#[test]
fn node_accepted_by_its_key_is_logged_once() {
    let (mut bench, key) = keyed("one");
    let [hello, link, _] = first_messages("b").map(|first| tag::add(first, &key));
    let [_, of_c, _] = first_messages("c").map(|first| tag::add(first, &key));
    let calls =
        [(900, ELSEWHERE, hello), (901, ELSEWHERE, link.clone()), (902, "192.0.2.67", link), (903, "192.0.2.68", of_c)];
    assert!(calls.into_iter().all(|(conn, from, first)| is_welcome_from(&mut bench, conn, from, first)));
    assert_eq!(bench.events(), [], "a tag is not the whole proof");
    (900..902).for_each(|conn| bench.give(Input::KeyProved(ConnId(conn), SecretMatch::Same)));
    let known = bench.peer("c", Role::Secondary, 2, State::Stopped);
    bench.give(Input::KeyProved(known, SecretMatch::Same));
    let logged: Vec<Event> = bench.events().into_iter().filter(|event| event.kind() == "accepted_by_key").collect();
    assert_eq!(logged, [Event::AcceptedByKey { node: "b".to_string(), address: ELSEWHERE.to_string() }]);
}
