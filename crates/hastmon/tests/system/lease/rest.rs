//! Tests of steady resources with real processes: what wakes an idle worker, and what happens when something dies in
//! the meantime.

use std::time::Duration;

use rustix::process::Signal;

use super::{epoch, plan, wait_line, wait_says};
use crate::support::lab::Lab;
use crate::support::process;
use crate::support::time::{now_ns, pause, wait_for, wait_some};

/// The process title of the status runner, which runs `status` for steady resources.
const CHECKER: &str = "hastmon status";

fn checker(lab: &Lab, node: &str) -> Option<i32> {
    lab.worker(node, CHECKER)
}

/// A lab in which the resource is steady on both nodes that run the script.
fn resting() -> Lab {
    let lab = plan(&["a", "b", "w"]).set("heartbeat_interval", "500ms").loopback();
    lab.run_standard();
    for node in ["a", "b"] {
        wait_for(&format!("the worker of {node} rests"), || checker(&lab, node).is_some());
    }
    lab
}

/// Asserts that nothing was stopped, restarted or taken over.
fn assert_untouched(lab: &Lab) {
    let calls = |call: &str| (lab.count("a", call), lab.count("b", call));
    assert_eq!((calls("start res"), calls("stop res").0), ((1, 0), 0));
}

#[test]
fn while_nothing_happens_status_is_called_at_each_heartbeat_and_the_lease_goes_on() {
    let lab = resting();
    let (epoch_before, calls) = (epoch(&lab, "a"), lab.count("a", "status res"));
    let old = [("a", "hastmon: res (primary)"), ("b", "hastmon: res (secondary)"), ("w", "hastmon: res (watchdog)")]
        .map(|(node, title)| (node, title, lab.worker(node, title)));
    lab.wait_call("a", "status res", calls + 20);
    wait_says(&lab, "a", "lease", "3 of 3 votes");
    assert_eq!(epoch(&lab, "a"), epoch_before);
    assert!(old.iter().all(|(node, title, worker)| worker.is_some() && lab.worker(node, title) == *worker));
    assert_eq!(lab.res("w").complaints, 0);
    assert_untouched(&lab);
}

#[test]
fn a_resource_that_dies_while_its_worker_rests_is_started_again_and_the_history_says_why() {
    let lab = resting();
    let start = now_ns();
    lab.kill_service("a", "res");
    lab.wait_after(start, "a", "up res");
    lab.wait_status("a", "primary", "run");
    let told = || lab.ctl_history("a", &[]).lines().filter(|line| line.contains("status: exit code 1")).count();
    // One entry from before the first start and one from now. The status runner and the worker must not both record it.
    wait_for("the history has it", || told() == 2);
    assert_eq!((lab.count("a", "start res"), lab.count("b", "start res")), (2, 0));
}

#[test]
fn a_host_that_dies_while_all_rest_is_replaced() {
    // These host names have a domain, unlike the names in the configuration.
    let Some(lab) = plan(&["a", "b", "w"]).set("heartbeat_interval", "500ms").hosts() else { return };
    lab.run_standard();
    wait_for("the workers rest", || ["a", "b"].iter().all(|node| checker(&lab, node).is_some()));
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_says(&lab, "b", "lease", "2 of 3 votes");
}

#[test]
fn a_worker_that_rests_wakes_at_the_end_of_the_lease_when_its_daemon_is_frozen() {
    let lab = resting();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    lab.assert_never_two();
    lab.signal("a", Signal::CONT);
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!((lab.count("a", "stop res"), lab.running("b")), (1, 1));
}

#[test]
fn a_killed_daemon_leaves_nothing_of_what_rested() {
    let lab = resting();
    lab.kill("a");
    lab.wait_status("b", "primary", "run");
    wait_for("nothing is left on a", || lab.everything("a").is_empty());
}

#[test]
fn a_worker_that_is_frozen_while_it_rests_is_replaced_and_the_resource_not_touched() {
    let lab = resting();
    let old = lab.worker("a", "hastmon: res (primary)").unwrap();
    let service = lab.services("a");
    process::freeze(old);
    wait_for("another worker", || lab.worker("a", "hastmon: res (primary)").is_some_and(|new| new != old));
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.services("a"), service);
    assert_untouched(&lab);
}

#[test]
fn when_what_calls_status_for_them_dies_or_hangs_the_workers_call_it_themselves() {
    for signal in [Signal::KILL, Signal::STOP] {
        let lab = resting();
        let old = checker(&lab, "a").unwrap();
        process::signal(old, signal);
        let calls = lab.count("a", "status res");
        lab.wait_call("a", "status res", calls + 4);
        let new = wait_some("there is another one", || checker(&lab, "a").filter(|new| *new != old));
        assert!(process::alive(new));
        wait_line(&lab, "a", &["the calls of status for calm resources", "the workers call the script themselves"]);
        assert_untouched(&lab);
    }
}

#[test]
fn what_status_prints_is_in_the_log_whoever_has_called_it() {
    let lab = resting();
    lab.before("a", "status", "echo all is well; echo 'or nearly' >&2; (sleep 2; echo later) &");
    wait_line(&lab, "a", &["[res] status: all is well"]);
    wait_line(&lab, "a", &["[res] status: or nearly"]);
    wait_line(&lab, "a", &["[res] status: later"]);
    assert_untouched(&lab);
}

#[test]
fn a_status_that_has_become_slow_is_its_workers_to_mind_again() {
    let lab = resting();
    lab.before("a", "status", "sleep 3");
    let parent_is_worker = || {
        let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
        !process::children(worker).is_empty()
    };
    // The first slow run still belongs to the status runner.
    wait_for("the worker calls it", parent_is_worker);
    pause(Duration::from_secs(4));
    assert_untouched(&lab);
}
