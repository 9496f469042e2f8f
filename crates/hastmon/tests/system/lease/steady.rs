//! Tests of steady resources with real processes: what wakes an idle worker, and what happens when something dies in
//! the meantime.

use std::time::Duration;

use rustix::process::Signal;

use super::{epoch, plan, wait_field, wait_line};
use hastmon_harness::lab::Lab;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, wait_for, wait_some};

/// The process title of the status runner, which runs `status` for steady resources.
const STATUS_RUNNER_TITLE: &str = "hastmon status";

fn status_runner(lab: &Lab, node: &str) -> Option<i32> {
    lab.worker(node, STATUS_RUNNER_TITLE)
}

/// A lab in which the resource is steady on both nodes that run the script.
fn steady_lab() -> Lab {
    let lab = plan(&["a", "b", "w"]).set("heartbeat_interval", "500ms").loopback();
    lab.run_standard();
    for node in ["a", "b"] {
        wait_for(&format!("the worker of {node} rests"), || status_runner(&lab, node).is_some());
    }
    lab
}

/// Asserts that nothing was stopped, restarted or taken over.
fn assert_untouched(lab: &Lab) {
    let calls = |call: &str| (lab.count("a", call), lab.count("b", call));
    assert_eq!((calls("start res"), calls("stop res").0), ((1, 0), 0));
}

#[test]
fn steady_resource_is_checked_at_each_heartbeat_and_keeps_its_lease() {
    let lab = steady_lab();
    let (epoch_before, calls) = (epoch(&lab, "a"), lab.count("a", "status res"));
    let old = [("a", "hastmon: res (primary)"), ("b", "hastmon: res (secondary)"), ("w", "hastmon: res (watchdog)")]
        .map(|(node, title)| (node, title, lab.worker(node, title)));
    lab.wait_call("a", "status res", calls + 20);
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    assert_eq!(epoch(&lab, "a"), epoch_before);
    assert!(old.iter().all(|(node, title, worker)| worker.is_some() && lab.worker(node, title) == *worker));
    assert_eq!(lab.res("w").complaints, 0);
    assert_untouched(&lab);
}

#[test]
fn steady_resource_that_dies_is_restarted_and_the_history_shows_why() {
    let lab = steady_lab();
    let start = now_ns();
    lab.kill_service("a", "res");
    lab.wait_after(start, "a", "up res");
    lab.wait_status("a", "primary", "run");
    let recorded = || lab.ctl_history("a", &[]).lines().filter(|line| line.contains("status: exit code 1")).count();
    // One entry from before the first start and one from now. The status runner and the worker must not both record it.
    wait_for("the history has it", || recorded() == 2);
    assert_eq!((lab.count("a", "start res"), lab.count("b", "start res")), (2, 0));
}

#[test]
fn host_that_dies_in_a_steady_cluster_is_replaced() {
    // These host names have a domain, unlike the names in the configuration.
    let Some(lab) = plan(&["a", "b", "w"]).set("heartbeat_interval", "500ms").hosts() else { return };
    lab.run_standard();
    wait_for("the workers rest", || ["a", "b"].iter().all(|node| status_runner(&lab, node).is_some()));
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_field(&lab, "b", "lease", "2 of 3 votes");
}

#[test]
fn idle_worker_wakes_at_lease_expiry_when_its_daemon_is_frozen() {
    let lab = steady_lab();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    lab.assert_no_overlap();
    lab.signal("a", Signal::CONT);
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!((lab.count("a", "stop res"), lab.running("b")), (1, 1));
}

#[test]
fn killed_daemon_of_a_steady_resource_leaves_no_process() {
    let lab = steady_lab();
    lab.kill("a");
    lab.wait_status("b", "primary", "run");
    wait_for("nothing is left on a", || lab.all_processes("a").is_empty());
}

#[test]
fn output_of_status_is_logged_when_the_status_runner_runs_it() {
    let lab = steady_lab();
    lab.before_hook("a", "status", "echo all is well; echo 'or nearly' >&2; (sleep 2; echo later) &");
    wait_line(&lab, "a", &["[res] status: all is well"]);
    wait_line(&lab, "a", &["[res] status: or nearly"]);
    wait_line(&lab, "a", &["[res] status: later"]);
    assert_untouched(&lab);
}

#[test]
fn slow_status_is_handed_back_to_the_worker() {
    let lab = steady_lab();
    lab.before_hook("a", "status", "sleep 3");
    let parent_is_worker = || {
        let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
        !process::children(worker).is_empty()
    };
    // The first slow run still belongs to the status runner.
    wait_for("the worker calls it", parent_is_worker);
    pause(Duration::from_secs(4));
    assert_untouched(&lab);
}

mod slow {
    use super::*;

    #[test]
    fn frozen_idle_worker_is_replaced_without_touching_the_resource() {
        let lab = steady_lab();
        let old = lab.worker("a", "hastmon: res (primary)").unwrap();
        let service = lab.services("a");
        process::freeze(old);
        wait_for("another worker", || lab.worker("a", "hastmon: res (primary)").is_some_and(|new| new != old));
        lab.wait_status("a", "primary", "run");
        assert_eq!(lab.services("a"), service);
        assert_untouched(&lab);
    }

    #[test]
    fn workers_run_status_when_the_status_runner_dies_or_hangs() {
        for signal in [Signal::KILL, Signal::STOP] {
            let lab = steady_lab();
            let old = status_runner(&lab, "a").unwrap();
            process::signal(old, signal);
            let calls = lab.count("a", "status res");
            lab.wait_call("a", "status res", calls + 4);
            let new = wait_some("there is another one", || status_runner(&lab, "a").filter(|new| *new != old));
            assert!(process::alive(new));
            wait_line(&lab, "a", &["cannot run status for steady resources", "the workers call the script themselves"]);
            assert_untouched(&lab);
        }
    }
}
