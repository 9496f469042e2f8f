//! Tests with many peers at once that are silent, slow, never read, or reset their connections. They must cause no late
//! heartbeat, no failover and no lost session.
//!
//! A separate fake peer measures how late the heartbeats are, and the result is printed. Only wide bounds are asserted,
//! because the machine may be busy. For measurements: `HASTMON_SIEGE_SECONDS=60 cargo test -p hastmon --test system
//! slow:: -- --nocapture --test-threads=1`

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::net::sockopt;
use rustix::process::Signal;

use super::{AT_ONCE, assert_undisturbed, closes_within, connect_from, history, log_lines, wait_line};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{LegacyNode, Received, SECONDARY, STOPPED, encode, poll_of};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for};

/// The environment variable that overrides the duration of a flood, in seconds.
const SECONDS_VAR: &str = "HASTMON_SIEGE_SECONDS";
const DEFAULT_SECONDS: u64 = 8;

/// The total number of connections to each daemon, from one unknown and two known addresses.
const CONNECTIONS: usize = 200;
/// How often each connection acts.
const STEP: Duration = Duration::from_millis(100);

const HEARTBEAT: Duration = Duration::from_secs(2);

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
        stream.write_all(&encode(&poll_of("res"))).ok()?;
    }
    (step < 80).then_some(stream)
}

fn resetting(mut stream: TcpStream, step: usize) -> Option<TcpStream> {
    if step == 0 {
        let _ = stream.write_all(encode(&poll_of("res")).get(..20)?);
        return Some(stream);
    }
    let _ = sockopt::set_socket_linger(&stream, Some(Duration::ZERO));
    None
}

/// Many connections that are kept open until this value is dropped.
struct Flood {
    over: Arc<AtomicBool>,
    made: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<()>>,
}

impl Flood {
    fn start(lab: &Lab, behaviour: ClientBehaviour) -> Self {
        let (over, made) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let mut threads = Vec::new();
        for (to, known) in [("a", ["b", "w"]), ("b", ["a", "w"]), ("w", ["a", "b"])] {
            // Of these addresses, w knows only its remotes.
            for from in [lab.ip("x"), lab.ip(known[0]), lab.ip(known[1])] {
                let (over, made, to) = (Arc::clone(&over), Arc::clone(&made), lab.listen_address(to));
                threads.push(std::thread::spawn(move || run_flood(from, to, behaviour, &over, &made)));
            }
        }
        Self { over, made, threads }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn run_flood(from: Ipv4Addr, to: SocketAddrV4, behaviour: ClientBehaviour, over: &AtomicBool, made: &AtomicUsize) {
    let mut open: Vec<(Option<TcpStream>, usize)> = Vec::new();
    open.resize_with(CONNECTIONS / 3 + 1, || (None, 0));
    while !over.load(Ordering::Relaxed) {
        for (stream, step) in &mut open {
            let current = stream.take().unwrap_or_else(|| {
                *step = 0;
                made.fetch_add(1, Ordering::Relaxed);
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

/// A cluster with primary a, secondary b and witness w. c is a fake legacy secondary that records when it receives from
/// a.
fn watched_cluster() -> (Lab, LegacyNode) {
    let plan = Plan::new(&["a", "b", "w", "c"]).set("heartbeat_interval", "2").set("timeout", "5");
    let lab = plan.loopback();
    let c = LegacyNode::listen(lab.ip("c"), SECONDARY, STOPPED, 2, None);
    for node in ["a", "b", "w"] {
        lab.start(node);
    }
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    lab.role("w", "watchdog");
    let connected = |node: &str, count: usize| {
        let remotes = lab.res(node).remotes;
        remotes.iter().filter(|(_, state)| state.as_deref() == Some("connected")).count() == count
    };
    wait_for("all are connected", || connected("a", 2) && connected("b", 1));
    lab.wait_status("w", "watchdog", "run");
    (lab, c)
}

/// By how many seconds the longest gap between consecutive times exceeds the heartbeat interval.
fn max_lateness(times: &[u64]) -> f64 {
    let distances = times.windows(2).map(|two| two[1] - two[0]);
    seconds(distances.max().unwrap_or(0)) - HEARTBEAT.as_secs_f64()
}

fn assert_withstands(what: &str, behaviour: ClientBehaviour) {
    let (lab, c) = watched_cluster();
    let before = history(&lab);
    let descriptors = process::descriptors(lab.pid("a")).len();
    let length = std::env::var(SECONDS_VAR).ok().and_then(|text| text.parse().ok()).unwrap_or(DEFAULT_SECONDS);
    let start = now_ns();
    let flood = Flood::start(&lab, behaviour);
    let mut slowest = 0;
    while now_ns() - start < length * 1_000_000_000 {
        for node in ["a", "b"] {
            let asked = now_ns();
            assert_ne!(lab.res(node).role, "", "{node} answers");
            slowest = slowest.max(now_ns() - asked);
        }
        pause(Duration::from_millis(200));
    }
    let made = flood.made.load(Ordering::Relaxed);
    drop(flood);
    let end = now_ns();
    // Wait for one more heartbeat, so that a late one at the end is counted too.
    let received_since = |from: u64| {
        c.received_matching(Received::is_heartbeat).into_iter().map(|m| m.at_ns).filter(move |at| *at >= from)
    };
    wait_for("a heartbeat after the siege", || received_since(end).next().is_some());
    let heartbeats: Vec<u64> = received_since(start - 2_500_000_000).collect();
    let is_status = |event: &hastmon_harness::events::Event| event.node == "a" && event.what == "status";
    let checks: Vec<u64> = lab.events().iter().filter(|event| is_status(event)).map(|event| event.at_ns).collect();
    let checks: Vec<u64> = checks.into_iter().filter(|at| *at >= start).collect();
    println!(
        "{what}: {made} connections in {:.0} s; of {} heartbeats of {HEARTBEAT:?} the latest was {:.3} s late, \
         of {} calls of the script {:.2} s; the slowest status took {:.3} s",
        seconds(end - start),
        heartbeats.len(),
        max_lateness(&heartbeats),
        checks.len(),
        max_lateness(&checks),
        seconds(slowest)
    );
    assert!(max_lateness(&heartbeats) < 1.5, "a heartbeat was {:.3} s late", max_lateness(&heartbeats));
    assert!(slowest < 5_000_000_000, "status took {:.1} s", seconds(slowest));
    let roles: Vec<String> = ["a", "b", "w"].map(|node| lab.res(node).role).into();
    assert_eq!(roles, ["primary", "secondary", "watchdog"]);
    assert_undisturbed(&lab, &before);
    wait_for("nothing is left of it", || process::descriptors(lab.pid("a")).len() <= descriptors + 1);
}

#[test]
fn two_hundred_silent_connections_cause_no_disruption() {
    assert_withstands("silent", silent);
}

#[test]
fn two_hundred_peers_sending_a_byte_a_second_cause_no_disruption() {
    assert_withstands("a byte a second", a_byte_a_second);
}

#[test]
fn two_hundred_peers_that_never_read_cause_no_disruption() {
    assert_withstands("deaf", never_reading);
}

#[test]
fn two_hundred_peers_that_reset_connections_cause_no_disruption() {
    assert_withstands("resetting", resetting);
}

#[test]
fn frozen_secondary_is_detected_by_timeout_although_its_kernel_responds() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    let start = now_ns();
    for pid in lab.tree("b") {
        process::signal(pid, Signal::STOP);
    }
    // The kernel of the frozen node still accepts connections and keeps them open.
    let kept = connect_from(lab.ip("a"), lab.listen_address("b"));
    wait_line(&lab, "a", &format!("connection to {} lost: no answer for 2s", lab.address("b")));
    assert!(seconds(now_ns() - start) < 10.0, "after {:.1} s", seconds(now_ns() - start));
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

#[test]
fn primary_that_stalls_in_the_middle_of_a_heartbeat_times_out() {
    use hastmon_harness::peer::{RUN, Session};
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.start("b");
    lab.role("b", "secondary");
    let mut session = Session::open(lab.ip("a"), lab.listen_address("b"), "res", 0, None).unwrap();
    assert!(session.heartbeat(RUN).is_some());
    session.send_part(RUN, 20);
    assert!(session.wait_closed_by_peer());
    wait_line(&lab, "b", "lost: no heartbeat for 2s");
    assert_eq!(log_lines(&lab, "b", "taking over"), Vec::<String>::new());
    assert!(closes_within(&connect_from(lab.ip("x"), lab.listen_address("b")), AT_ONCE));
}
