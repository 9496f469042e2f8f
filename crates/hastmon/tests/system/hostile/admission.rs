//! Tests of admission: unknown addresses are refused, and known ones are limited.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use super::{
    AT_ONCE, MAX_CONNECTIONS, MAX_PER_ADDRESS, REQUEST_TIMEOUT, address, assert_undisturbed, closes_within,
    connect_from, history, log_lines, pss_kib, wait_line,
};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{self, RUN, STOPPED, Session, Value, Wire, decode, encode, fields, get, poll_of};
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{WAIT_TIMEOUT, assert_stays, now_ns, pause, seconds, wait_for, wait_some_within};

/// A lab in which a and b are connected. w and v are configured but not running.
fn connected_pair() -> Lab {
    let lab = Plan::new(&["a", "b", "w", "v"]).loopback();
    for node in ["a", "b"] {
        lab.start(node);
    }
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    wait_for("a and b are connected", || {
        ["a", "b"].iter().all(|node| lab.res(node).remotes[0].1.as_deref() == Some("connected"))
    });
    lab
}

/// Opens `count` silent connections to a, cycling through the addresses with these last octets.
fn open_silent_connections(lab: &Lab, octets: impl IntoIterator<Item = u8>, count: usize) -> Vec<(usize, TcpStream)> {
    let to = lab.listen_address("a");
    let addresses: Vec<_> = octets.into_iter().map(|last| address(lab, last)).collect();
    (0..count).zip(addresses.iter().cycle()).map(|(number, from)| (number, connect_from(*from, to))).collect()
}

/// The numbers of the connections that the daemon closes at once.
fn rejected(connections: &[(usize, TcpStream)]) -> Vec<usize> {
    if let Some((_, newest)) = connections.last() {
        closes_within(newest, AT_ONCE);
    }
    let gone = connections.iter().filter(|(_, stream)| closes_within(stream, Duration::from_millis(1)));
    gone.map(|(number, _)| *number).collect()
}

fn last_octet(lab: &Lab, node: &str) -> u8 {
    lab.ip(node).octets()[3]
}

#[test]
fn unknown_address_is_disconnected_before_any_read() {
    let lab = connected_pair();
    let before = history(&lab);
    for _ in 0..3 {
        // A daemon that waited for data would not have closed the connection yet.
        assert!(closes_within(&connect_from(lab.ip("x"), lab.listen_address("a")), AT_ONCE), "a silent unknown client");
    }
    let answers = peer::ask(lab.ip("x"), lab.listen_address("a"), &encode(&poll_of("res")));
    assert_eq!(answers, Vec::<Vec<u8>>::new(), "a valid request from an unknown client");
    let logged = format!("refused {}: not listed in `friends` or `remote`", lab.ip("x"));
    wait_line(&lab, "a", &logged);
    assert_undisturbed(&lab, &before);
    assert_eq!(log_lines(&lab, "a", &logged).len(), 1, "four identical refusals are logged once, and counted");
}

#[test]
fn message_over_64_kib_is_refused_based_on_its_header() {
    let lab = connected_pair();
    let before = history(&lab);
    let (w, a) = (lab.ip("w"), lab.listen_address("a"));
    let poll = encode(&poll_of("res"));
    let (head, body) = poll.split_at(5);
    let announced = |size: u32, body: &[u8]| [&head[..1], size.to_le_bytes().as_slice(), body].concat();

    let mut whole = body.to_vec();
    whole.resize(64 << 10, 0);
    let answer = peer::ask(w, a, &announced(64 << 10, &whole));
    assert!(answer.first().is_some_and(|answer| get(&decode(answer), "role0").is_some()), "64 KiB are allowed");

    let memory = pss_kib(lab.pid("a"));
    for size in [(64 << 10) + 1, 1 << 31, u32::MAX - 1, u32::MAX] {
        let clients: Vec<TcpStream> = (0..4).map(|_| connect_from(w, a)).collect();
        for mut client in &clients {
            client.write_all(&announced(size, &[])).unwrap();
        }
        assert!(clients.iter().all(|client| closes_within(client, AT_ONCE)), "{size} bytes announced");
        wait_line(&lab, "a", &format!("refused {w}: a message of {size} bytes"));
    }
    let grown = pss_kib(lab.pid("a")).saturating_sub(memory);
    assert!(grown < 2048, "its memory has grown by {grown} KiB");
    assert_undisturbed(&lab, &before);
}

#[test]
fn per_address_limit_rejects_only_the_newest_connections() {
    let lab = connected_pair();
    let before = history(&lab);
    let connections = open_silent_connections(&lab, [last_octet(&lab, "w")], MAX_PER_ADDRESS + 14);
    assert_eq!(rejected(&connections), Vec::from_iter(MAX_PER_ADDRESS..MAX_PER_ADDRESS + 14), "those who came last");
    let why = format!("refused {}: more than {MAX_PER_ADDRESS} connections from this address", lab.ip("w"));
    wait_line(&lab, "a", &why);
    assert!(peer::poll(lab.ip("v"), lab.listen_address("a"), "res", None).is_some(), "another address");
    // The remaining connections are closed when their timeout expires.
    assert!(connections.iter().all(|(_, stream)| closes_within(stream, REQUEST_TIMEOUT * 3)));
    assert!(peer::poll(lab.ip("w"), lab.listen_address("a"), "res", None).is_some(), "there is room again");
    assert_eq!((lab.res("a").role.as_str(), lab.res("b").role.as_str()), ("primary", "secondary"));
    assert_undisturbed(&lab, &before);
}

#[test]
fn total_limit_rejects_the_newest_connections_but_not_the_administrator() {
    let lab = Plan::new(&["a", "b"]).loopback();
    let strangers: Vec<String> = (100..110).map(|last| address(&lab, last).to_string()).collect();
    lab.write_config(&format!("friends {}\n{}", strangers.join(" "), lab.standard_config()));
    lab.run_standard();
    let before = history(&lab);
    let connections = open_silent_connections(&lab, 100..110, MAX_CONNECTIONS + 20);
    assert_eq!(rejected(&connections), Vec::from_iter(MAX_CONNECTIONS..MAX_CONNECTIONS + 20), "those who came last");
    wait_line(&lab, "a", &format!("or {MAX_CONNECTIONS} in total"));
    assert_eq!(lab.res("a").role, "primary");
    assert_stays(Duration::from_secs(2), "the session goes on", || {
        lab.res("b").remotes[0].1.as_deref() == Some("connected")
    });
    assert_undisturbed(&lab, &before);
}

#[test]
fn first_message_must_arrive_within_five_seconds() {
    let lab = connected_pair();
    let before = history(&lab);
    let (w, a) = (lab.ip("w"), lab.listen_address("a"));
    let start = now_ns();
    let silent = connect_from(w, a);
    let mut slow = connect_from(w, a);
    let message = encode(&poll_of("res"));
    let mut slow_ended = None;
    for byte in message.iter().take(20) {
        let _ = slow.write_all(&[*byte]);
        if closes_within(&slow, Duration::from_secs(1)) {
            slow_ended = Some(now_ns() - start);
            break;
        }
    }
    assert!(closes_within(&silent, AT_ONCE), "the silent one");
    let lasted = seconds(slow_ended.expect("the slow one is sent away"));
    // Check only the lower bound, because a busy machine may close the connection later.
    assert!(lasted >= 4.0, "a byte a second was heard for {lasted:.1} s");
    wait_line(&lab, "a", &format!("refused {w}: no complete message for {REQUEST_TIMEOUT:?}"));
    assert_undisturbed(&lab, &before);
}

#[test]
fn unfinished_handshakes_harm_neither_the_session_nor_other_remotes() {
    let lab = Plan::new(&["a", "b", "c"]).loopback();
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    let (b, c, a) = (lab.ip("b"), lab.ip("c"), lab.listen_address("a"));
    let mut session = Session::open(b, a, "res", 0, None).unwrap();
    assert!(session.heartbeat(RUN).is_some());
    let greeting = encode(&fields([("resource", Value::Text("res".into())), ("priority", Value::I32(0))]));
    let mut unfinished: Vec<Wire> = (0..9).map(|_| Wire::connect(b, a).unwrap()).collect();
    let answers: Vec<Vec<u8>> = unfinished
        .iter_mut()
        .map(|wire| {
            wire.send(&greeting);
            wire.receive().expect("an answer")
        })
        .collect();
    let (newest, others) = answers.split_last().unwrap();
    assert!(others.iter().all(|answer| get(&decode(answer), "token").is_some()));
    assert!(get(&decode(newest), "errmsg").is_some(), "the ninth is sent away");
    assert!(session.heartbeat(RUN).is_some(), "the session of the same address goes on");
    // An unfinished handshake is closed after `timeout`.
    let start = now_ns();
    for wire in unfinished.iter_mut().take(8) {
        assert_eq!(wire.receive(), None);
        assert!(session.heartbeat(RUN).is_some());
    }
    assert!(now_ns() - start < 10_000_000_000);
    assert_eq!(log_lines(&lab, "a", "connection to").len(), 0, "the session was never lost");
    assert!(Session::open(c, a, "res", 0, None).unwrap().heartbeat(STOPPED).is_some());
}

#[test]
fn repeated_refusals_are_logged_once_a_minute_with_a_count() {
    const COUNT: usize = 400;
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.start("a");
    let (w, a) = (lab.ip("w"), lab.listen_address("a"));
    for _ in 0..COUNT {
        let mut wire = Wire::connect(w, a).unwrap();
        wire.send(b"GET / HTTP/1.0\r\n\r\n");
        assert_eq!(wire.receive(), None);
    }
    // The final count must be logged even though nothing else happens, not even a heartbeat.
    let logged = || -> (usize, usize) {
        let lines = log_lines(&lab, "a", &format!("refused {w}: "));
        let more = |line: &String| line.split_once("(and ")?.1.split(' ').next()?.parse::<usize>().ok();
        (lines.len(), lines.iter().map(|line| 1 + more(line).unwrap_or(0)).sum())
    };
    wait_some_within(WAIT_TIMEOUT * 2, "every one is counted", || (logged().1 == COUNT).then_some(()));
    assert!((2..10).contains(&logged().0), "{} lines", logged().0);
    assert_eq!(lab.res("a").role, "init");
}

#[test]
fn stuck_worker_receives_its_stop_request_despite_a_flood_of_complaints() {
    let lab = connected_pair();
    let worker = lab.worker("b", "hastmon: res (secondary)").unwrap();
    hastmon_harness::process::signal(worker, rustix::process::Signal::STOP);
    for _ in 0..300 {
        peer::complain(lab.ip("w"), lab.listen_address("b"), "res", None);
    }
    assert_eq!(lab.res("b").role, "secondary", "the primary is connected, as far as b knows");
    lab.role("b", "init");
    pause(Duration::from_millis(500));
    hastmon_harness::process::signal(worker, rustix::process::Signal::CONT);
    wait_for("the worker has ended", || !hastmon_harness::process::alive(worker));
    lab.wait_call("b", "role res secondary init", 1);
    assert_eq!(log_lines(&lab, "b", "would miss messages").len(), 0, "there was a place for it");
    assert!(log_lines(&lab, "b", "complaint").len() < 60, "and the log is no longer for it");
}
