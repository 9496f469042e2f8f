//! Tests of where the resource runs when nodes start, return or run it unasked. `lease::failover` tests the deaths of
//! processes and hosts.

use std::time::Duration;

use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, wait_for};

/// Longer than the lease of the plan.
const BEYOND_LEASE: Duration = Duration::from_secs(6);

fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "5").set("stop_timeout", "5")
}

#[test]
fn two_nodes_form_a_cluster() {
    let lab = plan(&["a", "b"]).loopback();
    lab.run_standard();
    assert_stays(BEYOND_LEASE, "it runs on a", || lab.running("a") == 1);
    assert_eq!(lab.count("a", "start res"), 1);
}

#[test]
fn returning_node_becomes_secondary() {
    let lab = plan(&["a", "b", "w"]).set("role_on_start", "secondary").loopback();
    lab.start_all();
    lab.role("w", "watchdog");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    lab.start("a");
    lab.wait_status("a", "secondary", "stopped");
    wait_for("b is connected to it", || lab.res("b").remotes[0].1.as_deref() == Some("connected"));
    assert_eq!((lab.running("a"), lab.running("b")), (0, 1));
}

#[test]
fn resource_running_on_a_secondary_is_stopped() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab.allow_overlap();
    let mut start = std::process::Command::new(lab.script("b"));
    start.args(["start", "res"]).env(process::MARK, lab.node_dir("b"));
    assert_eq!(hastmon_harness::command::run(&mut start).code, 0);
    lab.wait_call("b", "down res", 1);
    lab.wait_status("b", "secondary", "stopped");
    lab.wait_status("a", "primary", "run");
}
