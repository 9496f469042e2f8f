//! The processes that a script starts end with the lease, whatever its `stop` does.

use std::fs;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;
use rustix::process::Signal;

use super::{plan, wait_field};

/// Keeps the lab's service among the processes that hastmon knows.
fn in_group(lab: Lab) -> Lab {
    fs::write(lab.dir().join("stay-in-group"), "").unwrap();
    lab
}

fn cluster() -> Lab {
    let lab = in_group(plan(&["a", "b", "w"]).loopback());
    lab.run_standard();
    lab
}

/// Makes a lose its lease. Its `stop` runs this text in place of ending the service.
fn lose_the_lease(lab: &Lab, stop: &str) {
    // The script no longer records the end of its service.
    lab.allow_overlap();
    lab.before_hook("a", "stop", stop);
    ["b", "w"].into_iter().for_each(|node| lab.freeze(node));
    lab.wait_stopped("a");
    lab.clear_before("a", "stop");
    ["b", "w"].into_iter().for_each(|node| lab.thaw(node));
}

const SLOW_STOP: &str = "while alive; do sleep 0.05; done";

#[test]
fn service_with_a_slow_stop_is_killed_also_after_a_restart_of_the_daemon() {
    let lab = cluster();
    let service = lab.services("a");
    assert_eq!((lab.ctl("a", &["leave"]).code, lab.wait_exit("a")), (0, 0));
    lab.start("a");
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    assert_eq!(lab.services("a"), service);
    lose_the_lease(&lab, SLOW_STOP);
}

#[test]
fn service_that_a_new_daemon_finds_without_a_worker_is_killed() {
    let lab = cluster();
    lab.allow_overlap();
    lab.before_hook("a", "stop", SLOW_STOP);
    ["b", "w"].into_iter().for_each(|node| lab.freeze(node));
    let mut others = lab.all_processes("a");
    others.retain(|pid| lab.services("a").iter().all(|(_, service)| service != pid));
    for signal in [Signal::STOP, Signal::KILL] {
        others.iter().for_each(|pid| hastmon_harness::process::signal(*pid, signal));
    }
    lab.wait_exit("a");
    assert_eq!(lab.running("a"), 1);
    lab.start("a");
    lab.wait_stopped("a");
    lab.clear_before("a", "stop");
    ["b", "w"].into_iter().for_each(|node| lab.thaw(node));
}

#[test]
fn service_is_killed_if_its_stop_does_not_wait() {
    lose_the_lease(&cluster(), "exit 0");
}

/// `ip netns exec` hides the control groups.
#[test]
fn script_beside_an_address_is_killed_on_a_host_without_control_groups() {
    let Some(lab) = Plan::new(&["a", "b", "w"]).hosts().map(in_group) else { return };
    let lines =
        format!("lease 5\nstop_timeout 5\nfailback on\naddress 192.0.2.10/24 eth0\nexec {}", lab.script("a").display());
    crate::one_resource::configure(&lab, &format!("nodes a\n{lines}"));
    lab.start_all();
    lab.wait_status("a", "primary", "run");
    lose_the_lease(&lab, SLOW_STOP);
}

#[test]
fn process_that_has_cleared_its_environment_is_found_in_the_control_group() {
    if hastmon_harness::hosts::are_skipped() {
        return;
    }
    let lab = in_group(plan(&["a", "b", "w"]).loopback());
    lab.before_hook("a", "start", "setsid env -i sleep 300 </dev/null >/dev/null 2>&1 & echo $! >\"$dir/other\"");
    lab.run_standard();
    let other = fs::read_to_string(lab.node_dir("a").join("other")).unwrap().trim().parse().unwrap();
    lab.clear_before("a", "start");
    assert!(hastmon_harness::process::alive(other));
    lose_the_lease(&lab, SLOW_STOP);
    wait_for("the other process is gone", || !hastmon_harness::process::alive(other));
}

#[test]
fn planned_stop_kills_nothing() {
    let lab = cluster();
    lab.allow_overlap();
    lab.before_hook("a", "stop", "sleep 4; alive && : >\"$dir/survived\"");
    wait_for("b takes over", || lab.ctl("a", &["switchover", "res", "b"]).code == 0);
    assert!(lab.node_dir("a").join("survived").exists());
}
