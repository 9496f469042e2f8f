//! Tests of which processes get realtime scheduling with `realtime on`.

use std::fs;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{wait_for, wait_some};

/// The values of SCHED_OTHER (the default policy) and SCHED_RR.
const OTHER: u32 = 0;
const ROUND_ROBIN: u32 = 2;

/// The scheduling policy of a process: field 41 of its `stat`, where field 3 is the first after the name.
fn policy(pid: i32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(41 - 3)?.parse().ok()
}

/// A single-node lab, and the pid of a `status` hook that is still running.
fn running(realtime: &str) -> (Lab, i32) {
    let lab = Plan::new(&["a"]).set("realtime", realtime).in_resource("status_timeout 60").loopback();
    // The node asks for the lease only after its first `status`, so the hook hangs only once the resource runs.
    let hang = "echo $$ >$dir/hook.new; mv $dir/hook.new $dir/hook; while [ ! -e $dir/seen ]; do sleep 0.1; done";
    lab.before_hook("a", "status", &format!("if alive; then {hang}; fi"));
    lab.start_all();
    lab.role("a", "primary");
    let hook =
        wait_some("a hook runs", || fs::read_to_string(lab.node_dir("a").join("hook")).ok()?.trim().parse().ok());
    (lab, hook)
}

#[test]
fn daemon_and_worker_are_realtime_but_hooks_are_not() {
    let (lab, hook) = running("on");
    let worker = wait_some("the worker is there", || lab.worker("a", "hastmon: res (primary)"));
    let log = lab.log_text("a");
    if log.contains("no realtime scheduling") {
        // The warning is logged once, by the daemon only.
        assert_eq!(log.matches("no realtime scheduling").count(), 1, "{log}");
        hastmon_testing::skip("realtime scheduling is not permitted here");
    } else {
        wait_for("the worker is realtime", || policy(worker) == Some(ROUND_ROBIN));
        assert_eq!(policy(lab.pid("a")), Some(ROUND_ROBIN));
    }
    assert_eq!(policy(hook), Some(OTHER));
    // Hooks otherwise work as they do without realtime scheduling.
    fs::write(lab.node_dir("a").join("seen"), "").unwrap();
    lab.wait_status("a", "primary", "run");
    lab.clear_before("a", "status");
    let config = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&config.replace("realtime on", "realtime off"));
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("the pending change is logged", || {
        lab.log_text("a").contains("realtime off takes effect at the next start")
    });
    lab.role("a", "init");
    lab.wait_stopped("a");
}

#[test]
fn no_process_is_realtime_with_realtime_off() {
    let (lab, hook) = running("off");
    let worker = wait_some("the worker is there", || lab.worker("a", "hastmon: res (primary)"));
    for pid in [lab.pid("a"), worker, hook] {
        assert_eq!(policy(pid), Some(OTHER), "{pid}");
    }
    fs::write(lab.node_dir("a").join("seen"), "").unwrap();
    lab.wait_status("a", "primary", "run");
}
