//! Tests of admission: unknown addresses are refused, and known ones are limited.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use rustix::process::Signal;

use super::client::{ask, gets_status, inquire, inquiry, is_status};
use super::{
    MAX_CONNECTIONS, MAX_PER_ADDRESS, REQUEST_TIMEOUT, address, assert_undisturbed, closes, closes_within,
    connect_from, history, log_lines, pss_kib, wait_line, wait_steady,
};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::PORT;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{WAIT_TIMEOUT, assert_stays, now_ns, seconds};

/// Ten addresses in `friends`. No node uses them, so they have only the test's connections.
fn friends(lab: &Lab) -> [Ipv4Addr; 10] {
    std::array::from_fn(|at| address(lab, 100 + u8::try_from(at).unwrap()))
}

/// A steady cluster whose nodes also admit [`friends`].
fn cluster() -> Lab {
    let lab = Plan::new(&["a", "b", "w"]).set("lease", "10").set("timeout", "10").loopback();
    let friends = friends(&lab).map(|friend| friend.to_string()).join(" ");
    lab.write_config(&format!("friends {friends}\n{}", lab.standard_config()));
    lab.run_standard();
    wait_steady(&lab);
    lab
}

/// Opens `count` connections to a, cycling through these addresses, and sends one byte on each. The daemon is suspended
/// meanwhile, so that the byte is there when it accepts the connection.
fn open_stalled_connections(lab: &Lab, addresses: &[Ipv4Addr], count: usize) -> Vec<TcpStream> {
    let open = |from: &Ipv4Addr| {
        let mut stream = connect_from(*from, lab.listen_address("a"));
        stream.write_all(&inquiry()[..1]).unwrap();
        stream
    };
    process::freeze(lab.pid("a"));
    let connections = addresses.iter().cycle().take(count).map(open).collect();
    lab.signal("a", Signal::CONT);
    connections
}

/// Waits for the end of these connections, and returns the numbers of those that the daemon has closed without reading.
/// The kernel resets a connection that is closed with unread data.
fn rejected(connections: &[TcpStream]) -> Vec<usize> {
    let is_reset = |mut stream: &TcpStream| {
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        match stream.read_exact(&mut [0]).expect_err("there is no reply").kind() {
            ErrorKind::ConnectionReset => true,
            ErrorKind::UnexpectedEof => false,
            other => panic!("the connection has not ended: {other}"),
        }
    };
    (0..connections.len()).filter(|number| is_reset(&connections[*number])).collect()
}

/// The number of established connections that a has accepted.
fn accepted_connections(lab: &Lab) -> usize {
    const ESTABLISHED: &str = "01";
    let local = format!("{:08X}:{PORT:04X}", u32::from_ne_bytes(lab.ip("a").octets()));
    let is_accepted = |line: &&str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        words[1] == local && words[3] == ESTABLISHED
    };
    fs::read_to_string("/proc/net/tcp").unwrap().lines().filter(is_accepted).count()
}

#[test]
fn unknown_address_is_disconnected_before_any_read() {
    let lab = cluster();
    let before = history(&lab);
    let (x, a) = (lab.ip("x"), lab.listen_address("a"));
    assert_eq!(rejected(&open_stalled_connections(&lab, &[x], 2)), [0, 1]);
    assert!(closes(&connect_from(x, a)), "a silent unknown client");
    assert!(inquire(x, a).is_none(), "a valid request from an unknown client");
    wait_line(&lab, "a", &format!("refused {x}: not listed in `friends` or `remote`"));
    assert_undisturbed(&lab, &before);
    let logged = log_lines(&lab, "a", &format!("refused {x}: "));
    assert_eq!(logged.len(), 1, "four identical refusals are logged once, and counted");
}

#[test]
fn message_over_64_kib_is_refused_based_on_its_header() {
    let lab = cluster();
    let before = history(&lab);
    let (friend, a) = (friends(&lab)[0], lab.listen_address("a"));
    let request = inquiry();
    let (head, body) = request.split_at(5);
    let announced = |size: u32, body: &[u8]| [&head[..1], size.to_le_bytes().as_slice(), body].concat();

    let mut whole = body.to_vec();
    whole.resize(64 << 10, 0);
    let answer = ask(friend, a, &announced(64 << 10, &whole));
    assert!(answer.is_some_and(|(_, reply)| is_status(&reply)), "64 KiB are allowed");

    let memory = pss_kib(lab.pid("a"));
    for size in [(64 << 10) + 1, 1 << 31, u32::MAX - 1, u32::MAX] {
        let clients: Vec<TcpStream> = (0..4).map(|_| connect_from(friend, a)).collect();
        for mut client in &clients {
            client.write_all(&announced(size, &[])).unwrap();
        }
        assert!(clients.iter().all(closes), "{size} bytes announced");
        wait_line(&lab, "a", &format!("refused {friend}: a message of {size} bytes"));
    }
    assert_eq!(log_lines(&lab, "a", "no complete message"), [""; 0], "the daemon has waited for no body");
    let grown = pss_kib(lab.pid("a")).saturating_sub(memory);
    assert!(grown < 2048, "its memory has grown by {grown} KiB");
    assert_undisturbed(&lab, &before);
}

#[test]
fn per_address_limit_rejects_only_the_newest_connections() {
    let lab = cluster();
    let before = history(&lab);
    let ([friend, other, ..], a) = (friends(&lab), lab.listen_address("a"));
    let connections = open_stalled_connections(&lab, &[friend], MAX_PER_ADDRESS + 14);
    wait_line(&lab, "a", &format!("refused {friend}: more than {MAX_PER_ADDRESS} connections from this address"));
    assert!(gets_status(other, a), "another address");
    // The remaining connections are closed when their timeout expires.
    assert_eq!(rejected(&connections), Vec::from_iter(MAX_PER_ADDRESS..MAX_PER_ADDRESS + 14), "those who came last");
    assert!(gets_status(friend, a), "there is room again");
    assert_eq!((lab.res("a").role.as_str(), lab.res("b").role.as_str()), ("primary", "secondary"));
    assert_undisturbed(&lab, &before);
}

#[test]
fn total_limit_rejects_the_newest_connections_but_not_the_administrator() {
    let lab = cluster();
    let before = history(&lab);
    // The connections of b and w count too.
    let room = MAX_CONNECTIONS - accepted_connections(&lab);
    let connections = open_stalled_connections(&lab, &friends(&lab), room + 20);
    wait_line(&lab, "a", &format!("or {MAX_CONNECTIONS} in total"));
    assert_eq!(lab.res("a").role, "primary");
    assert_stays(Duration::from_secs(2), "the sessions go on", || {
        ["b", "w"].iter().all(|node| log_lines(&lab, node, " lost: ").is_empty())
    });
    assert_eq!(rejected(&connections), Vec::from_iter(room..room + 20), "those who came last");
    assert_undisturbed(&lab, &before);
}

#[test]
fn first_message_must_arrive_within_five_seconds() {
    let lab = cluster();
    let before = history(&lab);
    let (friend, a) = (friends(&lab)[0], lab.listen_address("a"));
    let start = now_ns();
    let silent = connect_from(friend, a);
    let mut slow = connect_from(friend, a);
    let message = inquiry();
    let mut slow_ended = None;
    for byte in &message[..message.len() - 1] {
        let _ = slow.write_all(&[*byte]);
        if closes_within(&slow, Duration::from_secs(1)) {
            slow_ended = Some(now_ns() - start);
            break;
        }
    }
    assert!(closes(&silent), "the silent one");
    let lasted = seconds(slow_ended.expect("the slow one is sent away"));
    // Check only the lower bound, because a busy machine may close the connection later.
    assert!(lasted >= 4.0, "a byte a second was heard for {lasted:.1} s");
    wait_line(&lab, "a", &format!("refused {friend}: no complete message for {REQUEST_TIMEOUT:?}"));
    assert_undisturbed(&lab, &before);
}

mod slow {
    use super::*;
    use hastmon_harness::peer::Wire;
    use hastmon_harness::time::wait_some_within;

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
}
