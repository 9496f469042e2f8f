//! Tests of the worker process of each resource: its title, its life cycle, and that it leaves nothing behind.

use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::lab::{FORK_SERVER_TITLE, Lab};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{pause, wait_for, wait_some};

/// A plan in which no lease expires, and roles change only on command.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "3600").set("stop_timeout", "5").set("auto_takeover", "off")
}

/// Three nodes with a short lease, because the worker of a killed primary waits for its end. Any one node may fail
/// before that primary.
fn short_lease(resources: &[&str]) -> Lab {
    let lab = plan(&["a", "b", "w"]).set("lease", "8").resources(resources.iter().map(ToString::to_string)).loopback();
    lab.run_standard();
    wait_for("all run", || lab.running("a") == resources.len());
    lab
}

#[test]
fn worker_title_is_exactly_its_resource_and_role() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    for (node, title) in
        [("a", "hastmon: res (primary)"), ("b", "hastmon: res (secondary)"), ("w", "hastmon: res (watchdog)")]
    {
        assert_eq!(lab.workers(node), [title]);
        let pid = lab.worker(node, title).unwrap();
        assert_eq!(process::argument_count(pid), 1, "a title is one argument");
        assert_eq!(lab.res(node).worker, Some(pid));
    }
}

#[test]
fn every_resource_has_its_own_worker() {
    let names = ["one", "two", "three"].map(str::to_owned);
    let lab = plan(&["a", "b"]).resources(names).loopback();
    lab.start_all();
    lab.role("a", "secondary");
    lab.ctl("a", &["role", "primary", "two"]);
    let expected = ["hastmon: one (secondary)", "hastmon: three (secondary)", "hastmon: two (primary)"];
    wait_for("three workers have their titles", || lab.workers("a") == expected);
}

#[test]
fn secondary_stops_a_running_resource_as_soon_as_its_role_is_set() {
    let lab = plan(&["a", "b"]).loopback();
    lab.start("b");
    let mut start = std::process::Command::new(lab.script("b"));
    start.args(["start", "res"]).env(process::MARK, lab.node_dir("b"));
    assert_eq!(hastmon_harness::command::run(&mut start).code, 0);
    lab.role("b", "secondary");
    wait_for("it has a worker", || lab.workers("b") == ["hastmon: res (secondary)"]);
    lab.wait_call("b", "down res", 1);
    lab.wait_status("b", "secondary", "stopped");
}

#[test]
fn killed_worker_of_a_secondary_is_replaced_and_the_resource_keeps_running() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    let (service, title) = (lab.services("a"), "hastmon: res (secondary)");
    let old = lab.worker("b", title).unwrap();
    process::signal(old, Signal::KILL);
    let new = wait_some("there is a new worker", || lab.worker("b", title).filter(|new| *new != old));
    wait_for("status knows the new one", || lab.res("b").worker == Some(new));
    lab.wait_status("b", "secondary", "stopped");
    wait_for("a is connected", || lab.res("a").is_connected());
    assert_eq!((lab.services("a"), lab.count("a", "start res"), lab.count("a", "stop res")), (service, 1, 0));
}

/// Cycles through the four roles, ending in `init`.
fn cycle_roles(lab: &Lab) {
    for role in ["primary", "secondary", "watchdog", "init"] {
        lab.role("a", role);
        let state = if role == "primary" { "run" } else { "stopped" };
        match role {
            "init" => wait_for("no worker", || lab.workers("a").is_empty()),
            "watchdog" => wait_for("a state", || lab.res("a").state.is_some()),
            _ => lab.wait_status("a", role, state),
        }
    }
}

/// The descriptors of a's daemon once they have stopped changing, so that no client is being served.
fn settled_descriptors(lab: &Lab) -> Vec<(i32, String)> {
    wait_some("the descriptors are settled", || {
        let first = process::descriptors(lab.pid("a"));
        pause(Duration::from_millis(300));
        (process::descriptors(lab.pid("a")) == first).then_some(first)
    })
}

/// The sorted kinds of the descriptors, such as `socket`, with one entry per descriptor.
fn kinds(descriptors: &[(i32, String)]) -> Vec<&str> {
    let mut kinds: Vec<&str> = descriptors.iter().filter_map(|(_, target)| target.split(':').next()).collect();
    kinds.sort_unstable();
    kinds
}

#[test]
fn twenty_role_changes_leak_no_descriptor_or_zombie() {
    let lab = plan(&["a", "b"]).loopback();
    lab.start_all();
    lab.role("b", "secondary");
    cycle_roles(&lab);
    let before = settled_descriptors(&lab);
    (0..5).for_each(|_| cycle_roles(&lab));
    let after = settled_descriptors(&lab);
    assert_eq!(kinds(&after), kinds(&before), "before: {before:?}\nafter: {after:?}");
    wait_for("it has waited for its children", || process::zombies(lab.pid("a")).is_empty());
    // The last cycle may have looked between the end of one worker and the start of the short one for `init`.
    wait_for("no worker is left", || lab.workers("a").is_empty());
}

#[test]
fn killed_workers_leave_no_zombie_and_no_descriptor() {
    let lab = plan(&["a", "b"]).loopback();
    lab.run_standard();
    let title = "hastmon: res (primary)";
    let before = settled_descriptors(&lab);
    for _ in 0..3 {
        let old = lab.worker("a", title).unwrap();
        process::signal(old, Signal::KILL);
        wait_some("there is a new worker", || lab.worker("a", title).filter(|new| *new != old));
    }
    lab.wait_status("a", "primary", "run");
    let connected = || lab.res("a").remotes[0].1.as_deref() == Some("connected");
    wait_for("connected again", connected);
    let after = settled_descriptors(&lab);
    assert_eq!(kinds(&after), kinds(&before), "before: {before:?}\nafter: {after:?}");
    wait_for("it has waited for its children", || process::zombies(lab.pid("a")).is_empty());
}

#[test]
fn dead_or_hung_fork_server_is_replaced_and_workers_continue() {
    for signal in [Signal::KILL, Signal::STOP] {
        let lab = plan(&["a", "b"]).loopback();
        lab.run_standard();
        let fork_server = lab.worker("a", FORK_SERVER_TITLE).unwrap();
        let primary = lab.worker("a", "hastmon: res (primary)").unwrap();
        process::signal(fork_server, signal);
        let calls = lab.count("a", "status res");
        lab.wait_call("a", "status res", calls + 4);
        assert!(process::alive(primary) && lab.count("a", "stop res") == 0);

        lab.role("a", "secondary");
        lab.wait_status("a", "secondary", "stopped");
        lab.role("a", "primary");
        lab.wait_status("a", "primary", "run");
        let new = lab.worker("a", FORK_SERVER_TITLE).unwrap();
        assert!(new != fork_server && !process::alive(fork_server) && !process::alive(primary));
        // The old worker reported its exit reason itself, although its exit status was lost with the fork server.
        let log = lab.log_text("a");
        assert!(log.contains("the process that starts workers"), "{log}");
        assert!(!log.contains("starting a new one"), "{log}");
    }
}

#[test]
fn worker_reaps_its_hooks() {
    let lab = plan(&["a", "b"]).loopback();
    lab.run_standard();
    let calls = lab.count("a", "status res");
    lab.wait_call("a", "status res", calls + 4);
    // Later calls come from the status runner instead of the worker.
    wait_for("no zombie", || lab.tree("a").into_iter().all(|pid| process::zombies(pid).is_empty()));
}

#[test]
fn nothing_is_left_after_a_daemon_shuts_down() {
    let names = ["one", "two", "three"].map(str::to_owned);
    let lab = plan(&["a", "b", "w"]).resources(names).loopback();
    lab.run_standard();
    wait_for("all run", || lab.running("a") == 3);
    for node in ["w", "b", "a"] {
        let workers: Vec<i32> = lab.workers(node).iter().filter_map(|title| lab.worker(node, title)).collect();
        assert_eq!((lab.stop(node), lab.running(node)), (0, 0));
        assert!(!workers.into_iter().any(process::alive), "{node}");
        // Helpers end when the daemon's exit closes their input.
        wait_for("its helpers have gone", || lab.all_processes(node).is_empty());
    }
}

#[test]
fn nothing_is_left_after_a_daemon_is_killed() {
    let lab = short_lease(&["one", "two"]);
    for node in ["b", "a", "w"] {
        lab.kill(node);
        wait_for("its workers have gone, and what they ran", || lab.all_processes(node).is_empty());
    }
}

/// Kills a node's daemon while its workers are suspended, so that they find both pending work and their daemon's death
/// when they continue. The kernel sends SIGHUP and SIGCONT to suspended processes whose parent dies.
fn kill_while_workers_suspended(lab: &Lab, node: &str, meanwhile: impl FnOnce()) {
    let workers = lab.started(node);
    workers.iter().for_each(|worker| process::freeze(*worker));
    meanwhile();
    pause(Duration::from_millis(1200));
    lab.kill(node);
    workers.iter().for_each(|worker| process::signal(*worker, Signal::CONT));
}

const SIX: [&str; 6] = ["one", "two", "three", "four", "five", "six"];

#[test]
fn workers_suspended_when_their_daemon_died_still_stop_their_resources() {
    let lab = short_lease(&SIX);
    for node in ["b", "a"] {
        kill_while_workers_suspended(&lab, node, || {});
        wait_for("the workers have gone, and what they ran", || lab.all_processes(node).is_empty());
    }
}

#[test]
fn workers_with_reports_for_a_dead_daemon_still_exit() {
    let lab = short_lease(&SIX);
    // When the workers continue, they find both a `status` result that changes the state and a dead daemon. The order
    // in which they handle the two must not matter.
    lab.block_hook("a", "status");
    // The status runner hands a slow `status` back to the worker.
    for name in SIX {
        let worker = lab.worker("a", &format!("hastmon: {name} (primary)")).unwrap();
        wait_for("the worker calls `status`", || !process::children(worker).is_empty());
    }
    kill_while_workers_suspended(&lab, "a", || {
        SIX.iter().for_each(|name| lab.kill_service("a", name));
        lab.clear_before("a", "status");
    });
    wait_for("the workers have gone", || lab.all_processes("a").is_empty());
}
