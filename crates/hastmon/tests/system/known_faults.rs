//! One regression test for each known fault of hastmon 0.3. Each test fails on a daemon that has the fault. Faults 2
//! and 3 (hostile input) and 4 (quorum) are not tested here, and faults 5, 11 and 12 are tested in `legacy`.

use std::collections::BTreeSet;
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process::{connecting, processor_time};
use hastmon_harness::time::{assert_stays, now_ns, pause, seconds, wait_for, wait_some};

/// A plan in which no lease expires and no `stop` times out.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "3600").set("stop_timeout", "3600")
}

#[test]
fn fault_1_node_with_one_remote_starts_the_resource() {
    let lab = plan(&["a", "b"]).loopback();
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.running("a"), 1);
}

/// Version 0.3 uses 20 % of a core. An unoptimised build can use over 2 % on a busy machine, so the exact bound is in
/// the module `slow`, which the release check runs with the package.
#[test]
fn fault_7_idle_daemon_uses_little_cpu() {
    assert_idle_nodes_use_less_than(0.1);
}

fn assert_idle_nodes_use_less_than(limit: f64) {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    let used = |node: &str| -> Duration { lab.tree(node).into_iter().map(processor_time).sum() };
    for node in ["a", "b", "w"] {
        let (start, before) = (now_ns(), used(node));
        pause(Duration::from_secs(5));
        let share = used(node).saturating_sub(before).as_secs_f64() / seconds(now_ns() - start);
        assert!(share < limit, "{node} uses {:.1} % of a core", share * 100.0);
    }
}

#[test]
fn fault_8_slow_start_runs_once_and_does_not_use_up_attempts() {
    let lab = plan(&["a", "b", "w"]).set("attempts", "2").loopback();
    lab.block_hook("a", "start");
    lab.start_all();
    lab.standard_roles();
    lab.wait_status("a", "primary", "starting");
    assert_stays(Duration::from_secs(5), "at most one attempt is counted", || lab.res("a").attempts <= Some(1));
    lab.clear_before("a", "start");
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.running("a")), (1, 0, 1));
    assert_eq!(lab.res("b").role, "secondary");
}

#[test]
fn fault_9_shutdown_runs_the_stop_hook() {
    let lab = plan(&["a", "b"]).loopback();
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
    // Version 0.3 ends every attempt after 5 s, so there the attempt of c would end with the first one of a.
    let lab = plan(&["a", "b", "c", "w"]).set("timeout", "1").on("c", "timeout 3600").loopback();
    let _hole = black_hole(&lab, "b");
    // The open attempts of a node to connect to b.
    let attempts = |node: &str| -> BTreeSet<SocketAddrV4> {
        let open = connecting().into_iter().filter(|(_, remote)| *remote == lab.listen_address("b"));
        open.map(|(local, _)| local).filter(|local| *local.ip() == lab.ip(node)).collect()
    };
    lab.start("c");
    lab.role("c", "secondary");
    let patient = wait_some("c tries to connect", || attempts("c").pop_first());
    for (node, role) in [("w", "watchdog"), ("a", "primary")] {
        lab.start(node);
        lab.role(node, role);
        let mut seen = BTreeSet::new();
        wait_for(&format!("{node} has given up three attempts"), || {
            let open = attempts(node);
            seen.extend(open.iter().copied());
            seen.difference(&open).count() >= 3
        });
    }
    assert!(attempts("c").contains(&patient), "c has given up before its timeout");
}

mod slow {
    #[test]
    fn fault_7_idle_daemon_uses_under_two_percent_of_a_core() {
        super::assert_idle_nodes_use_less_than(0.02);
    }
}

mod heavy {
    use super::*;

    #[test]
    fn fault_6_secondary_survives_over_a_hundred_resources() {
        const COUNT: usize = 120;
        let lab = plan(&["a", "b"])
            .resources((0..COUNT).map(|number| format!("r{number}")))
            .set("heartbeat_interval", "3")
            .set("auto_takeover", "off")
            .set("timeout", "20")
            .files()
            .loopback();
        lab.start_all();
        lab.role("b", "secondary");
        lab.role("a", "primary");
        // Wait for progress, because the time for all starts depends on the machine.
        for count in 1..=COUNT {
            wait_for(&format!("{count} run on a"), || lab.running("a") >= count);
        }
        let connected = |node: &str| {
            let is = |state: &Option<String>| state.as_deref() == Some("connected");
            lab.status(node).iter().filter(|block| is(&block.remotes[0].1)).count()
        };
        wait_for("all are connected", || connected("a") == COUNT && connected("b") == COUNT);
        assert!(lab.is_up("a") && lab.is_up("b"));
        assert_eq!((lab.workers("a").len(), lab.workers("b").len(), lab.running("b")), (COUNT, COUNT, 0));
    }
}
