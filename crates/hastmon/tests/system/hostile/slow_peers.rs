//! Tests with many peers at once that are silent, slow, never read, or reset their connections. They must cause no lost
//! lease, no failover and no lost session.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::net::sockopt;
use rustix::process::Signal;

use super::client::inquiry;
use super::{assert_undisturbed, closes_within, connect_from, history, log_lines, wait_line, wait_steady};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, pause, wait_for};

/// The duration of a flood. It is longer than the lease, which must therefore be renewed meanwhile.
const FLOOD_TIME: Duration = Duration::from_secs(8);

/// The total number of connections to each daemon, from one unknown and two known addresses.
const CONNECTIONS: usize = 200;
/// How often each connection acts.
const STEP: Duration = Duration::from_millis(100);

/// The action of one connection at each step. If it returns `None`, the connection is replaced by a new one.
type ClientBehaviour = fn(TcpStream, usize) -> Option<TcpStream>;

fn is_open(stream: &mut TcpStream) -> bool {
    !matches!(stream.read(&mut [0; 1]), Ok(0)) && stream.take_error().is_ok_and(|error| error.is_none())
}

fn silent(mut stream: TcpStream, _: usize) -> Option<TcpStream> {
    is_open(&mut stream).then_some(stream)
}

fn a_byte_a_second(mut stream: TcpStream, step: usize) -> Option<TcpStream> {
    // The bytes form the header of a 64 KiB message, followed by its body.
    let sent = !step.is_multiple_of(10) || stream.write_all(&[u8::from(step == 30)]).is_ok();
    (sent && is_open(&mut stream)).then_some(stream)
}

fn never_reading(mut stream: TcpStream, step: usize) -> Option<TcpStream> {
    if step == 0 {
        let _ = sockopt::set_socket_recv_buffer_size(&stream, 1);
        stream.write_all(&inquiry()).ok()?;
    }
    (step < 80).then_some(stream)
}

fn resetting(mut stream: TcpStream, step: usize) -> Option<TcpStream> {
    if step == 0 {
        let _ = stream.write_all(inquiry().get(..20)?);
        return Some(stream);
    }
    let _ = sockopt::set_socket_linger(&stream, Some(Duration::ZERO));
    None
}

/// Many connections that are kept open until this value is dropped.
struct Flood {
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Flood {
    fn start(lab: &Lab, behaviour: ClientBehaviour) -> Self {
        let over = Arc::<AtomicBool>::default();
        let mut threads = Vec::new();
        for (to, known) in [("a", ["b", "w"]), ("b", ["a", "w"]), ("w", ["a", "b"])] {
            // Of these addresses, w knows only its remotes.
            for from in [lab.ip("x"), lab.ip(known[0]), lab.ip(known[1])] {
                let (over, to) = (Arc::clone(&over), lab.listen_address(to));
                threads.push(std::thread::spawn(move || run_flood(from, to, behaviour, &over)));
            }
        }
        Self { over, threads }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn run_flood(from: Ipv4Addr, to: SocketAddrV4, behaviour: ClientBehaviour, over: &AtomicBool) {
    let mut open: Vec<(Option<TcpStream>, usize)> = Vec::new();
    open.resize_with(CONNECTIONS / 3 + 1, || (None, 0));
    while !over.load(Ordering::Relaxed) {
        for (stream, step) in &mut open {
            let current = stream.take().unwrap_or_else(|| {
                *step = 0;
                let stream = connect_from(from, to);
                stream.set_nonblocking(true).unwrap();
                stream
            });
            *stream = behaviour(current, *step);
            *step += 1;
        }
        pause(STEP);
    }
}

fn assert_withstands(behaviour: ClientBehaviour) {
    const NODES: [&str; 3] = ["a", "b", "w"];
    let lab = Plan::new(&NODES).set("lease", "6").set("timeout", "5").loopback();
    lab.run_standard();
    wait_steady(&lab);
    let (before, epoch) = (history(&lab), lab.res("a").field("epoch").to_owned());
    let descriptors = process::descriptors(lab.pid("a")).len();
    let flood = Flood::start(&lab, behaviour);
    assert_stays(FLOOD_TIME, "all nodes answer and keep their roles", || {
        NODES.map(|node| lab.res(node).role) == ["primary", "secondary", "watchdog"]
    });
    drop(flood);
    wait_for("all nodes vote", || lab.res("a").field("lease").contains("3 of 3 votes"));
    assert_eq!(lab.res("a").field("epoch"), epoch);
    for node in NODES {
        assert_eq!(log_lines(&lab, node, " lost: "), [""; 0], "{node} has lost a session");
    }
    assert_undisturbed(&lab, &before);
    wait_for("nothing is left of it", || process::descriptors(lab.pid("a")).len() <= descriptors + 1);
}

#[test]
fn frozen_secondary_is_detected_by_timeout_although_its_kernel_responds() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    for pid in lab.tree("b") {
        process::signal(pid, Signal::STOP);
    }
    // The kernel of the frozen node still accepts connections and keeps them open.
    let kept = connect_from(lab.ip("a"), lab.listen_address("b"));
    wait_line(&lab, "a", &format!("connection to b ({}) lost: no answer for 2s", lab.address("b")));
    wait_for("w sees it, too", || {
        lab.res("w").remotes.iter().any(|(address, state)| {
            *address == lab.address("b") && state.as_deref().is_some_and(|state| state.ends_with("/unknown"))
        })
    });
    assert!(!closes_within(&kept, Duration::from_millis(1)), "the connection is still open");
    for pid in lab.tree("b") {
        process::signal(pid, Signal::CONT);
    }
    wait_for("they are connected again", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res")), (1, 0));
}

mod heavy {
    use super::*;

    #[test]
    fn two_hundred_silent_connections_cause_no_disruption() {
        assert_withstands(silent);
    }

    #[test]
    fn two_hundred_peers_sending_a_byte_a_second_cause_no_disruption() {
        assert_withstands(a_byte_a_second);
    }

    #[test]
    fn two_hundred_peers_that_never_read_cause_no_disruption() {
        assert_withstands(never_reading);
    }

    #[test]
    fn two_hundred_peers_that_reset_connections_cause_no_disruption() {
        assert_withstands(resetting);
    }
}
