//! Tests of protocol 0 on whole hosts (network namespaces) that lose power, lose links or freeze. They need root, and
//! fail without it unless HASTMON_SKIP_NETNS=1 skips them.

use std::time::Duration;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, now_ns, wait_for};

/// More than the 3 s after which silence or three complaints would have had an effect.
const LONG_ENOUGH: Duration = Duration::from_secs(6);

fn cluster() -> Option<Lab> {
    let lab = Plan::new(&["a", "b", "w"]).hosts()?;
    lab.run_standard();
    Some(lab)
}

#[test]
fn node_name_is_the_first_label_of_the_host_name() {
    let Some(lab) = cluster() else { return };
    for (node, role) in [("a", "primary"), ("b", "secondary"), ("w", "watchdog")] {
        let environment = std::fs::read(format!("/proc/{}/environ", lab.pid(node))).unwrap();
        assert!(String::from_utf8_lossy(&environment).contains(process::MARK));
        assert_eq!(lab.res(node).role, role);
        assert!(!process::title(lab.pid(node)).unwrap().contains(" -n "), "the daemon was started without -n");
    }
}

#[test]
fn secondary_takes_over_when_the_primarys_host_loses_power() {
    let Some(lab) = cluster() else { return };
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    lab.wait_runs("b");
}

#[test]
fn isolated_primary_stops_before_takeover_and_returns_as_secondary() {
    let Some(lab) = cluster() else { return };
    lab.hosts().isolate("a");
    lab.wait_stopped("a");
    lab.wait_status("b", "primary", "run");
    lab.wait_status("a", "secondary", "stopped");
    lab.hosts().heal();
    wait_for("b is connected to a", || lab.res("b").remotes[0].1.as_deref() == Some("connected"));
    assert_stays(LONG_ENOUGH, "it runs on b", || lab.running("b") == 1 && lab.running("a") == 0);
}

#[test]
fn frozen_host_is_detected_by_timeout() {
    let Some(lab) = cluster() else { return };
    lab.freeze("a");
    lab.wait_status("b", "primary", "run");
}

#[test]
fn cut_between_primary_and_secondary_has_no_effect_while_witness_sees_primary() {
    let Some(lab) = cluster() else { return };
    lab.hosts().cut("a", "b");
    wait_for("a has noticed", || lab.res("a").remotes[0].1.as_deref() == Some("disconnected"));
    wait_for("b has noticed", || lab.res("b").remotes[0].1.as_deref() == Some("disconnected"));
    assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1 && lab.running("b") == 0);
    assert_eq!(lab.count("b", "complain res"), 0);
    lab.hosts().heal();
    wait_for("connected again", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    assert_eq!(lab.count("a", "start res"), 1);
}

#[test]
fn witness_complaints_have_no_effect_while_the_primary_is_connected() {
    let Some(lab) = cluster() else { return };
    lab.hosts().cut("a", "w");
    lab.wait_call("b", "complain res", 6);
    assert_eq!((lab.res("a").role.as_str(), lab.res("b").role.as_str()), ("primary", "secondary"));
    assert_eq!((lab.running("a"), lab.running("b"), lab.count("a", "stop res")), (1, 0, 0));
}

#[test]
fn primary_that_can_send_but_not_receive_stops() {
    let Some(lab) = cluster() else { return };
    let start = now_ns();
    lab.hosts().cut_one_way("b", "a");
    lab.hosts().cut_one_way("w", "a");
    lab.wait_after(start, "a", "down res");
    lab.wait_status("b", "primary", "run");
}

#[test]
fn primary_that_can_receive_but_not_send_stops_and_is_replaced() {
    let Some(lab) = cluster() else { return };
    let start = now_ns();
    lab.hosts().cut_one_way("a", "b");
    lab.hosts().cut_one_way("a", "w");
    lab.wait_after(start, "a", "down res");
    lab.wait_status("b", "primary", "run");
}
