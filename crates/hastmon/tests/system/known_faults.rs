//! One regression test for each known fault of hastmon 0.3. Each test fails on a daemon that has the fault. Faults 2
//! and 3 (hostile input) and 4 (quorum) are not tested here, and fault 12 is tested in `legacy.rs`.

use std::collections::BTreeMap;
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

use hastmon_harness::lab::Lab;
use hastmon_harness::peer::Wire;
use hastmon_harness::plan::Plan;
use hastmon_harness::process::{connecting, processor_time};
use hastmon_harness::time::{now_ns, pause, seconds, wait_for};

#[test]
fn fault_1_node_with_one_remote_starts_the_resource() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.running("a"), 1);
}

#[test]
fn fault_5_resource_of_a_killed_daemon_stops_before_takeover() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab.kill("a");
    lab.wait_stopped("a");
    lab.wait_runs("b");
    lab.assert_no_overlap();
}

#[test]
fn fault_6_secondary_survives_over_a_hundred_resources() {
    const COUNT: usize = 120;
    let lab = Plan::new(&["a", "b"])
        .resources((0..COUNT).map(|number| format!("r{number}")))
        .set("heartbeat_interval", "3")
        .set("complaint_count", "20")
        .set("timeout", "20")
        .files()
        .loopback();
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_for("all run on a", || lab.running("a") == COUNT);
    let connected = |node: &str| {
        let is = |state: &Option<String>| state.as_deref() == Some("connected");
        lab.status(node).iter().filter(|block| is(&block.remotes[0].1)).count()
    };
    wait_for("all are connected", || connected("a") == COUNT && connected("b") == COUNT);
    assert!(lab.is_up("a") && lab.is_up("b"));
    assert_eq!((lab.workers("a").len(), lab.workers("b").len(), lab.running("b")), (COUNT, COUNT, 0));
}

#[test]
fn fault_7_idle_daemon_uses_little_cpu() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    let used = |node: &str| -> Duration { lab.tree(node).into_iter().map(processor_time).sum() };
    for node in ["a", "b", "w"] {
        let (start, before) = (now_ns(), used(node));
        pause(Duration::from_secs(5));
        let share = used(node).saturating_sub(before).as_secs_f64() / seconds(now_ns() - start);
        // Version 0.3 uses 20 %, and this version under 0.1 %. The bound leaves room for an unoptimized build.
        assert!(share < 0.02, "{node} uses {:.1} % of a core", share * 100.0);
    }
}

#[test]
fn fault_8_slow_start_runs_once_and_does_not_use_up_attempts() {
    let lab = Plan::new(&["a", "b", "w"]).set("attempts", "2").loopback();
    lab.before_hook("a", "start", "sleep 5");
    lab.start_all();
    lab.standard_roles();
    lab.wait_status("a", "primary", "starting");
    assert!(lab.res("a").attempts <= Some(1), "{:?}", lab.res("a"));
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.running("a")), (1, 0, 1));
    assert_eq!(lab.res("b").role, "secondary");
}

#[test]
fn fault_9_shutdown_runs_the_stop_hook() {
    let lab = Plan::new(&["a", "b"]).in_resource("stop_timeout 3").loopback();
    lab.before_hook("a", "stop", "sleep 1");
    lab.run_standard();
    assert_eq!(lab.stop("a"), 0);
    assert_eq!((lab.count("a", "stop res"), lab.count("a", "down res"), lab.running("a")), (1, 1, 0));
}

/// Makes a node's address neither accept nor refuse connections: the listen queue is full, so the kernel drops new
/// attempts.
fn black_hole(lab: &Lab, node: &str) -> Vec<TcpStream> {
    let socket = || socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
    let hole = socket();
    sockopt::set_socket_reuseaddr(&hole, true).unwrap();
    bind(&hole, &lab.listen_address(node)).unwrap();
    listen(&hole, 0).unwrap();
    let mut held = vec![TcpStream::from(hole)];
    for _ in 0..4 {
        let client = socket();
        bind(&client, &SocketAddrV4::new(lab.ip("x"), 0)).unwrap();
        rustix::io::ioctl_fionbio(&client, true).unwrap();
        let _ = rustix::net::connect(&client, &lab.listen_address(node));
        held.push(TcpStream::from(client));
    }
    held
}

#[test]
fn fault_10_connect_respects_the_configured_timeout() {
    let lab = Plan::new(&["a", "b", "w"]).set("timeout", "1").set("complaint_count", "100").loopback();
    let _hole = black_hole(&lab, "b");
    for node in ["a", "w"] {
        lab.start(node);
    }
    lab.role("w", "watchdog");
    lab.role("a", "primary");
    // When each attempt to connect to b was first and last seen.
    let mut seen: BTreeMap<SocketAddrV4, (u64, u64)> = BTreeMap::new();
    wait_for("a and w have tried three times each", || {
        let now = now_ns();
        let open = connecting().into_iter().filter(|(_, remote)| *remote == lab.listen_address("b"));
        let open: Vec<SocketAddrV4> = open.map(|(local, _)| local).collect();
        for local in open.iter().filter(|local| *local.ip() != lab.ip("x")) {
            seen.entry(*local).or_insert((now, now)).1 = now;
        }
        let ended =
            |node: &str| seen.keys().filter(|local| *local.ip() == lab.ip(node) && !open.contains(local)).count();
        ended("a") >= 3 && ended("w") >= 3
    });
    for (local, (first, last)) in seen {
        let waited = seconds(last - first);
        assert!(waited < 3.5, "{local} has waited {waited:.1} s for a connection, with a timeout of 1 s");
    }
}

#[test]
fn fault_11_frozen_primary_is_detected() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab.freeze("a");
    // The frozen node's kernel still accepts connections, so only a timeout can detect the fault.
    assert!(Wire::connect(lab.ip("w"), lab.listen_address("a")).is_ok());
    lab.wait_status("b", "primary", "run");
    assert_eq!(lab.running("b"), 1);
}
