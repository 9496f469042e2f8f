//! One regression test for each known fault of hastmon 0.3. Each test fails on a daemon that has the fault. Faults 2
//! and 3 (hostile input) and 4 (quorum) are not tested here, and fault 12 is tested in `legacy.rs`.

use std::collections::BTreeMap;
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

use crate::support::lab::Lab;
use crate::support::peer::Wire;
use crate::support::plan::Plan;
use crate::support::process::{connecting, processor_time};
use crate::support::time::{now_ns, pause, seconds, wait_for};

#[test]
fn fault_1_a_node_with_one_remote_never_starts_the_resource() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.running("a"), 1);
}

#[test]
fn fault_5_a_killed_daemon_leaves_the_resource_running_while_the_other_takes_over() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab.kill("a");
    lab.wait_stopped("a");
    lab.wait_runs("b");
    lab.assert_never_two();
}

#[test]
fn fault_6_a_hundred_resources_end_the_secondarys_daemon() {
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
fn fault_7_an_idle_daemon_burns_a_fifth_of_a_core() {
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
fn fault_8_a_slow_start_is_run_again_and_uses_up_the_attempts() {
    let lab = Plan::new(&["a", "b", "w"]).set("attempts", "2").loopback();
    lab.before("a", "start", "sleep 5");
    lab.start_all();
    lab.standard_roles();
    lab.wait_status("a", "primary", "starting");
    assert!(lab.res("a").attempts <= Some(1), "{:?}", lab.res("a"));
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.running("a")), (1, 0, 1));
    assert_eq!(lab.res("b").role, "secondary");
}

#[test]
fn fault_9_at_shutdown_nobody_runs_the_stop_hook() {
    let lab = Plan::new(&["a", "b"]).in_resource("stop_timeout 3").loopback();
    lab.before("a", "stop", "sleep 1");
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
    bind(&hole, &lab.listens(node)).unwrap();
    listen(&hole, 0).unwrap();
    let mut held = vec![TcpStream::from(hole)];
    for _ in 0..4 {
        let knock = socket();
        bind(&knock, &SocketAddrV4::new(lab.ip("x"), 0)).unwrap();
        rustix::io::ioctl_fionbio(&knock, true).unwrap();
        let _ = rustix::net::connect(&knock, &lab.listens(node));
        held.push(TcpStream::from(knock));
    }
    held
}

#[test]
fn fault_10_a_connect_waits_five_seconds_whatever_the_timeout() {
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
        let open = connecting().into_iter().filter(|(_, remote)| *remote == lab.listens("b"));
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
fn fault_11_a_frozen_primary_is_never_noticed() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab.freeze("a");
    // The frozen node's kernel still accepts connections, so only a timeout can detect the fault.
    assert!(Wire::connect(lab.ip("w"), lab.listens("a")).is_ok());
    lab.wait_status("b", "primary", "run");
    assert_eq!(lab.running("b"), 1);
}
