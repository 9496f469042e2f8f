//! Tests in which the daemon or a worker is killed or frozen, and no lease limits how long the resource runs.

use std::fs;

use rustix::process::Signal;

use crate::processes::{kill_both, wait_logged, worker};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

/// Three nodes, with a takeover after four complaints. The heartbeat is one second, so that a busy machine is not
/// mistaken for a dead one.
fn slow_trio() -> Plan {
    Plan::new(&["a", "b", "w"]).set("timeout", "1")
}

#[test]
fn worker_of_a_killed_daemon_exits_after_three_attempts_if_stop_hangs() {
    let lab = Plan::new(&["a", "b"])
        .set("heartbeat_interval", "200ms")
        .set("complaint_count", "300")
        .in_resource("stop_timeout 300ms\nstatus_timeout 300ms")
        .legacy()
        .loopback();
    lab.run_standard();
    lab.before_hook("a", "stop", "sleep 1000");
    let worker = worker(&lab);
    lab.kill("a");
    wait_for("its worker has ended", || !process::alive(worker));
    wait_logged(&lab, "a", "[WARNING] [res] stop: terminated because it ran longer than its limit of 300ms");
    wait_logged(&lab, "a", "[ERROR] [res] stop failed: the resource MAY STILL RUN on this node");
    assert_eq!(lab.count("a", "stop res"), 3);

    // The next daemon finds the leftover resource and stops it.
    lab.clear_before("a", "stop");
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.running("a"), 0);
}

#[test]
fn daemon_in_role_init_reports_what_a_killed_worker_may_have_left_running() {
    let lab = Plan::new(&["a"])
        .resources(["res", "calm"].map(str::to_owned))
        .set("heartbeat_interval", "200ms")
        .legacy()
        .loopback();
    lab.start("a");
    lab.ctl("a", &["role", "primary", "res"]);
    lab.wait_status("a", "primary", "run");
    let old = worker(&lab);
    kill_both(&lab, old);
    lab.start("a");
    let message = format!(
        "[ERROR] [res] the last worker (pid {old}) was killed: the resource MAY STILL RUN on this node, and is not monitored"
    );
    wait_logged(&lab, "a", &message);
    assert!(!lab.log_text("a").contains("[calm] the last worker"));
    assert_eq!((lab.res("a").role.as_str(), lab.running("a")), ("init", 1));
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.running("a"), 0);
    // After a clean shutdown, the next daemon logs no warning.
    assert_eq!(lab.stop("a"), 0);
    let before = lab.log_text("a").len();
    lab.start("a");
    assert!(!lab.log_text("a")[before..].contains("MAY STILL RUN"));
    assert!(
        fs::read_dir(lab.node_dir("a")).unwrap().all(|file| !file
            .unwrap()
            .file_name()
            .to_string_lossy()
            .starts_with("pid."))
    );
}

#[test]
fn service_under_a_frozen_daemon_stops_before_another_node_starts_it() {
    let lab = slow_trio().legacy().loopback();
    lab.run_standard();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    lab.assert_no_overlap();
    lab.signal("a", Signal::CONT);
    wait_logged(&lab, "a", "giving up the primary role: no remote was connected and no node polled this one");
    lab.wait_status("a", "secondary", "stopped");
}

#[test]
fn worker_frozen_for_too_long_is_replaced_and_its_service_keeps_running() {
    let lab = slow_trio().legacy().loopback();
    lab.run_standard();
    let (service, old) = (lab.services("a"), worker(&lab));
    process::freeze(old);
    wait_for("another worker", || lab.res("a").worker.is_some_and(|new| new != old));
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.services("a"), service);
    lab.assert_no_overlap();
}
