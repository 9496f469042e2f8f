//! Tests of hastmon as PID 1 of a container, where it inherits orphaned processes and is the only process that receives
//! signals.

use rustix::process::Signal;

use hastmon_harness::hosts::are_skipped;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{wait_for, wait_some};

/// A wrapper that creates a PID namespace, as a container engine does.
const CONTAINER: [&str; 5] = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
const KILLED: i32 = 128 + 9;

fn in_container() -> Lab {
    let lab =
        Plan::new(&["a"]).set("heartbeat_interval", "200ms").set("lease", "5").set("stop_timeout", "5").loopback();
    // Leave a process that outlives its parent.
    lab.before_hook("a", "status", "(setsid sleep 0.1 &) >/dev/null 2>&1");
    lab.start_under("a", &CONTAINER);
    lab.role("a", "primary");
    lab.wait_call("a", "start res", 1);
    lab
}

/// PID 1 of the container, as seen from outside.
fn init_process(lab: &Lab) -> i32 {
    wait_some("the container has a first process", || process::children(lab.pid("a")).first().copied())
}

fn daemon(lab: &Lab) -> i32 {
    let is_daemon = |pid: &i32| process::title(*pid).is_some_and(|title| title.ends_with(" -F"));
    wait_some("there is a daemon", || process::children(init_process(lab)).into_iter().find(is_daemon))
}

#[test]
fn init_process_reaps_orphans_and_forwards_signals() {
    if are_skipped() {
        return;
    }
    let lab = in_container();
    lab.wait_call("a", "status res", 5);
    wait_for("no process that has ended is left", || process::zombies(init_process(&lab)).is_empty());

    lab.before_hook("a", "stop", "log asked");
    process::signal(init_process(&lab), Signal::TERM);
    assert_eq!(lab.wait_exit("a"), 0);
    assert!(lab.count("a", "asked") > 0, "the resource was stopped");
}

#[test]
fn container_lives_until_the_workers_of_a_killed_daemon_have_stopped() {
    if are_skipped() {
        return;
    }
    let lab = in_container();
    lab.before_hook("a", "stop", "sleep 1; log asked");
    process::signal(daemon(&lab), Signal::KILL);
    assert_eq!(lab.wait_exit("a"), KILLED);
    assert!(lab.count("a", "asked") > 0, "the resource was stopped");
}
