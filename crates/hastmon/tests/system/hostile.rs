//! Tests of a daemon under attack: unknown clients, peers that are silent, slow or flooding, and attempts to read
//! secrets.

mod admission;
pub(crate) mod client;
mod control;
mod gateway;
pub(crate) mod names;
pub(crate) mod secrets;
mod slow_peers;
mod unknown_addresses;

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};

use hastmon_harness::lab::Lab;
use hastmon_harness::time::{WAIT_TIMEOUT, now_ns, wait_for};

/// The connection limit per address, with one resource.
const MAX_PER_ADDRESS: usize = 32 + 4;
/// The total connection limit, with one resource.
const MAX_CONNECTIONS: usize = 256 + 16;
/// The time that a client has to send its first message.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects from the given local address.
pub(crate) fn connect_from(from: Ipv4Addr, to: SocketAddrV4) -> TcpStream {
    try_connect_from(from, to).unwrap()
}

fn try_connect_from(from: Ipv4Addr, to: SocketAddrV4) -> std::io::Result<TcpStream> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    bind(&socket, &SocketAddrV4::new(from, 0))?;
    connect(&socket, &to)?;
    Ok(TcpStream::from(socket))
}

/// Whether the other side closes the connection within `span`. Any data that it sends is ignored.
pub(crate) fn closes_within(mut stream: &TcpStream, span: Duration) -> bool {
    let end = now_ns() + u64::try_from(span.as_nanos()).unwrap();
    loop {
        let left = Duration::from_nanos(end.saturating_sub(now_ns())).max(Duration::from_millis(1));
        stream.set_read_timeout(Some(left)).unwrap();
        match stream.read(&mut [0; 4096]) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return false,
            // A read with a timeout is not restarted automatically after this process was suspended.
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => return true,
        }
    }
}

/// Waits for the other side to close the connection, and returns whether it did.
fn closes(stream: &TcpStream) -> bool {
    closes_within(stream, WAIT_TIMEOUT)
}

/// Waits until the resource is steady on a and b. From then on, a cluster without faults opens no connection and runs
/// only `status`.
pub(crate) fn wait_steady(lab: &Lab) {
    wait_for("the workers rest", || ["a", "b"].iter().all(|node| lab.worker(node, "hastmon status").is_some()));
}

/// An address in the lab's network with this last octet.
fn address(lab: &Lab, last: u8) -> Ipv4Addr {
    let [first, second, third, _] = lab.ip("a").octets();
    Ipv4Addr::new(first, second, third, last)
}

/// The lab's event log without the periodic `status` and `complain` hooks. It stays the same as long as no connection
/// is lost, no role changes, and nothing starts or stops.
pub(crate) fn history(lab: &Lab) -> Vec<String> {
    // `status` shows a role before the script has been notified of it.
    for node in lab.nodes() {
        for role in ["primary", "secondary", "watchdog"] {
            if lab.log_text(node).contains(&format!("[res] role changed from init to {role}")) {
                lab.wait_call(node, &format!("role res init {role}"), 1);
            }
        }
    }
    let events = lab.events().into_iter();
    events
        .filter(|event| !matches!(event.what.as_str(), "status" | "complain"))
        .map(|event| event.node.clone() + " " + &event.call())
        .collect()
}

/// Panics if anything has happened to the cluster since `before`.
#[track_caller]
pub(crate) fn assert_undisturbed(lab: &Lab, before: &[String]) {
    let now = history(lab);
    assert_eq!(now.get(before.len()..), Some(&[][..]), "something has happened");
}

/// The lines of a node's log that contain a text.
pub(crate) fn log_lines(lab: &Lab, node: &str, text: &str) -> Vec<String> {
    lab.log_text(node).lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

/// Waits for a line of a node's log.
#[track_caller]
pub(crate) fn wait_line(lab: &Lab, node: &str, text: &str) {
    wait_for(&format!("{node} logs {text:?}"), || !log_lines(lab, node, text).is_empty());
}

/// The proportional set size (PSS) of a process, in KiB.
fn pss_kib(pid: i32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:")).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}
