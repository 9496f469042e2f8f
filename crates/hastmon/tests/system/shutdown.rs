//! Tests of daemon shutdown: what is stopped, what it waits for, what the peers see, and that nothing is left behind.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::lab::{FORK_SERVER_TITLE, Lab};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, wait_for, wait_some};

/// A hook with a child that runs until it gets SIGTERM, and logs that.
const HANGS: &str = "trap 'log terminated; exit 1' TERM; log hung; sleep 1000 & wait";

/// A time limit that no test reaches. A daemon that waits for it fails the test.
const HOUR: &str = "3600";

/// A plan in which no lease expires and no `stop` times out.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", HOUR).set("stop_timeout", HOUR)
}

/// Asserts that a stopped daemon has left only the lab's own files in its directory.
#[track_caller]
fn assert_clean(lab: &Lab, node: &str) {
    let theirs = ["run", "before", "res.sh", "log"];
    let entries = fs::read_dir(lab.node_dir(node)).unwrap().map(|entry| entry.unwrap().file_name());
    let names: Vec<String> = entries.map(|name| name.to_string_lossy().into_owned()).collect();
    // Events that workers recorded without a daemon are kept for the next daemon's history.
    let is_kept = |name: &str| theirs.contains(&name) || name.ends_with("~alone");
    let left: Vec<&String> = names.iter().filter(|name| !is_kept(name)).collect();
    assert!(left.is_empty(), "left on {node}: {left:?}");
}

/// Asserts that no worker, script or service has outlived the daemon, and that the fork server follows it. The daemon
/// dismisses the fork server as it exits, and does not wait for it.
#[track_caller]
fn assert_no_process_is_left(lab: &Lab, node: &str) {
    let mut left: Vec<String> = lab.all_processes(node).into_iter().filter_map(process::title).collect();
    left.retain(|title| title != FORK_SERVER_TITLE);
    assert!(left.is_empty(), "left on {node}: {left:?}");
    wait_for("the fork server has ended", || lab.all_processes(node).is_empty());
}

/// Sends SIGTERM to a daemon and waits until it has begun to shut down.
fn begin_shutdown(lab: &Lab, node: &str) {
    lab.signal(node, Signal::TERM);
    wait_for("the shutdown has begun", || lab.log_text(node).contains("told to stop"));
}

/// Kills a worker that is frozen while `order` makes its daemon dismiss it. A worker that died before the order would
/// be replaced at once.
fn kill_dismissed_worker(worker: i32, order: impl FnOnce()) {
    process::freeze(worker);
    order();
    process::signal(worker, Signal::KILL);
}

#[test]
fn shutdown_stops_resources_and_leaves_no_file_or_process() {
    let lab = plan(&["a", "b", "w"]).resources(["one", "two"].map(str::to_owned)).loopback();
    lab.run_standard();
    for (node, signal, primary) in [("a", Signal::TERM, "a"), ("w", Signal::INT, "b"), ("b", Signal::TERM, "b")] {
        wait_for("both run", || {
            lab.status(primary).iter().filter(|of| of.state.as_deref() == Some("run")).count() == 2
        });
        assert!(lab.pidfile(node).exists() && lab.control_socket(node).exists());
        lab.signal(node, signal);
        assert_eq!(lab.wait_exit(node), 0);
        assert_no_process_is_left(&lab, node);
        assert_clean(&lab, node);
    }
    for node in ["a", "b"] {
        assert_eq!((lab.count(node, "down one"), lab.count(node, "down two")), (1, 1), "{node}");
    }
}

/// Two connected nodes that would notice silence only after 20 minutes.
fn rare_heartbeats() -> Lab {
    let lab = plan(&["a", "b"])
        .set("heartbeat_interval", "600")
        .set("complaint_interval", HOUR)
        .set("timeout", HOUR)
        .set("hook_timeout", HOUR)
        .loopback();
    lab.run_standard();
    ["a", "b"].iter().for_each(|node| lab.wait_call(node, "connect res", 1));
    lab
}

#[test]
fn primary_sees_the_closed_connection_at_once_and_not_by_timeout() {
    let lab = rare_heartbeats();
    assert_eq!(lab.count("a", "disconnect res"), 0);
    // A secondary's daemon keeps the connection until it exits, because it still votes.
    assert_eq!(lab.stop("b"), 0);
    lab.wait_call("a", "disconnect res", 1);
}

#[test]
fn secondary_sees_the_closed_connection_after_the_stop_and_before_the_exit() {
    let lab = rare_heartbeats();
    // This hook delays the daemon's exit, which would close the connection too.
    lab.block_hook("a", "disconnect");
    lab.signal("a", Signal::TERM);
    ["a", "b"].iter().for_each(|node| lab.wait_call(node, "disconnect res", 1));
    assert!(lab.is_up("a"));
    let events = lab.events();
    let at = |node, call| events.iter().position(|event| event.node == node && event.call() == call).unwrap();
    assert!(at("a", "down res") < at("b", "disconnect res"), "the connection stays until the resource is stopped");
    lab.clear_before("a", "disconnect");
    assert_eq!(lab.wait_exit("a"), 0);
}

/// A cluster in which `stop` hangs on a. Votes that are not renewed are free after 7.1 s.
fn slow_to_stop() -> Lab {
    let lab = plan(&["a", "b", "w"]).set("lease", "5").set("kill_timeout", "2").loopback();
    lab.run_standard();
    lab.block_hook("a", "stop");
    lab
}

/// Lets `stop` on a take longer than the hold. Asserts that the resource is started again, and only after that `stop`.
fn assert_orderly_takeover(lab: &Lab) {
    lab.wait_call("a", "stop res", 1);
    assert_stays(Duration::from_secs(9), "it runs on a alone", || lab.running("a") == 1 && lab.running("b") == 0);
    lab.clear_before("a", "stop");
    wait_for("it is started a second time", || lab.events().iter().filter(|event| event.what == "up").count() == 2);
    let calls: Vec<String> = lab.events().iter().map(|event| event.what.clone()).collect();
    let changes: Vec<&String> = calls.iter().filter(|call| ["up", "down"].contains(&call.as_str())).collect();
    assert_eq!(changes, ["up", "down", "up"]);
    lab.assert_no_overlap();
}

#[test]
fn no_node_takes_over_from_a_daemon_that_is_slow_to_stop() {
    let lab = slow_to_stop();
    lab.signal("a", Signal::TERM);
    assert_orderly_takeover(&lab);
    assert_eq!(lab.wait_exit("a"), 0);
}

#[test]
fn no_node_takes_over_from_a_node_that_is_slow_to_give_up_its_role() {
    let lab = slow_to_stop();
    lab.role("a", "secondary");
    assert_orderly_takeover(&lab);
}

#[test]
fn second_signal_exits_the_daemon_at_once_and_the_workers_finish() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.before_hook("a", "stop", "log stopping; while [ ! -e $dir/go-on ]; do sleep 0.05; done");
    lab.run_standard();
    lab.signal("a", Signal::TERM);
    lab.wait_call("a", "stopping", 1);
    assert!(lab.is_up("a"));
    // The daemon exits while `stop` still hangs.
    assert_eq!(lab.stop("a"), 0);
    assert_eq!(lab.running("a"), 1, "its worker is not done yet");
    assert!(!lab.pidfile("a").exists() && !lab.control_socket("a").exists());
    // The next daemon can start at once. Its worker waits for the old one and logs why.
    lab.start("a");
    lab.role("a", "primary");
    wait_for("it is said", || lab.log_text("a").contains("MAY STILL RUN"));
    assert_stays(Duration::from_secs(1), "the resource is still being stopped", || lab.count("a", "up res") == 1);
    fs::write(lab.node_dir("a").join("go-on"), "").unwrap();
    lab.wait_call("a", "down res", 1);
    // Wait until `start` has finished, because an aborted `start` may leave processes that `stop` does not find.
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.count("a", "up res"), 2);
    fs::remove_file(lab.node_dir("a").join("go-on")).unwrap();
    // Repeat, to check that nothing is left after the workers have exited by themselves.
    let stops = lab.count("a", "stopping");
    lab.signal("a", Signal::INT);
    lab.wait_call("a", "stopping", stops + 1);
    lab.signal("a", Signal::TERM);
    assert_eq!(lab.wait_exit("a"), 0);
    fs::write(lab.node_dir("a").join("go-on"), "").unwrap();
    wait_for("nothing is left", || lab.all_processes("a").is_empty());
    fs::remove_file(lab.node_dir("a").join("go-on")).unwrap();
    assert_clean(&lab, "a");
}

#[test]
fn hanging_start_does_not_block_shutdown() {
    let lab = plan(&["a", "b"]).set("start_timeout", HOUR).loopback();
    lab.before_hook("a", "start", &format!("{HANGS}; exit 1"));
    lab.start_all();
    lab.standard_roles();
    lab.wait_call("a", "hung", 1);
    let code = lab.stop("a");
    assert_eq!((code, lab.count("a", "terminated"), lab.count("a", "stop res")), (0, 1, 1));
    wait_for("nothing is left", || lab.all_processes("a").is_empty());
    assert_clean(&lab, "a");
}

/// With peers, the daemon keeps the lease and does not exit; `lease::forecasts` tests that.
#[test]
fn single_node_with_a_hanging_stop_exits_with_an_error_after_three_attempts() {
    let lab = plan(&["a"]).set("stop_timeout", "1").loopback();
    lab.before_hook("a", "stop", HANGS);
    lab.run_standard();
    assert_eq!(lab.stop("a"), 1, "it is a failure for systemd, too");
    assert_eq!(lab.count("a", "terminated"), 3);
    assert!(lab.log_text("a").contains("MAY STILL RUN"), "{}", lab.log_text("a"));
    // These files let the next daemon find what may still run.
    for name in ["pid.res~call", "pid.res~runs"] {
        fs::remove_file(lab.node_dir("a").join(name)).unwrap();
    }
    assert_clean(&lab, "a");
}

#[test]
fn shutdown_during_a_role_change_waits_for_no_notification_hook() {
    let lab = plan(&["a", "b"]).set("hook_timeout", HOUR).set("auto_takeover", "off").loopback();
    lab.before_hook("a", "disconnect", HANGS);
    lab.run_standard();
    lab.role("a", "secondary");
    lab.wait_call("a", "hung", 1);
    assert_eq!((lab.stop("a"), lab.running("a")), (0, 0));
    assert_clean(&lab, "a");
    lab.before_hook("b", "role", HANGS);
    lab.role("b", "primary");
    lab.wait_call("b", "hung", 1);
    assert_eq!(lab.stop("b"), 0);
    assert_no_process_is_left(&lab, "b");
    assert_clean(&lab, "b");
}

#[test]
fn worker_killed_while_stopping_is_replaced_by_one_that_finishes_the_stop() {
    // The next worker waits this long for the orphaned `stop`.
    let lab = plan(&["a", "b", "w"]).set("stop_timeout", "5").loopback();
    lab.run_standard();
    lab.before_hook("a", "stop", "[ -e $dir/tried ] || { : >$dir/tried; log hung; exec sleep 1000; }");
    let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
    lab.signal("a", Signal::TERM);
    lab.wait_call("a", "hung", 1);
    process::signal(worker, Signal::KILL);
    assert_eq!(lab.wait_exit("a"), 0);
    assert_eq!((lab.running("a"), lab.count("a", "down res")), (0, 1));
    fs::remove_file(lab.node_dir("a").join("tried")).unwrap();
    assert_clean(&lab, "a");
}

#[test]
fn failed_stop_is_retried_in_the_role_init_until_it_works() {
    let lab = plan(&["a", "b"]).loopback();
    lab.run_standard();
    lab.before_hook("a", "stop", "exit 1");
    lab.role("a", "init");
    wait_for("the failed stop is retried", || lab.count("a", "stop res") > 6);
    assert_eq!(lab.log_text("a").matches("MAY STILL RUN").count(), 1, "`notify` hears of it, too");
    assert_eq!((lab.running("a"), lab.res("a").role.as_str()), (1, "init"));
    lab.clear_before("a", "stop");
    lab.wait_call("a", "down res", 1);
    lab.wait_call("a", "role res primary init", 1);
    wait_for("no worker is left", || lab.workers("a").is_empty());
    assert_eq!(lab.stop("a"), 0);
    assert_clean(&lab, "a");
}

#[test]
fn resource_left_by_a_killed_worker_is_stopped_in_init_and_witness_roles() {
    let lab = plan(&["a", "b"]).set("auto_takeover", "off").loopback();
    lab.run_standard();
    let worker = || lab.worker("a", "hastmon: res (primary)").unwrap();
    for (times, role) in ["init", "watchdog"].into_iter().enumerate() {
        lab.role("a", "primary");
        lab.wait_status("a", "primary", "run");
        kill_dismissed_worker(worker(), || lab.role("a", role));
        lab.wait_call("a", "down res", times + 1);
        let expected: &[&str] = if role == "init" { &[] } else { &["hastmon: res (watchdog)"] };
        wait_for("the role is taken up", || lab.workers("a") == expected);
    }
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    kill_dismissed_worker(worker(), || begin_shutdown(&lab, "a"));
    assert_eq!(lab.wait_exit("a"), 0);
    assert_eq!((lab.running("a"), lab.count("a", "down res")), (0, 3));
    assert_clean(&lab, "a");
}

#[test]
fn killed_worker_without_a_successor_leaves_nothing_behind() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("w");
    lab.role("w", "watchdog");
    let worker = wait_some("it works", || lab.res("w").state.and_then(|_| lab.worker("w", "hastmon: res (watchdog)")));
    kill_dismissed_worker(worker, || begin_shutdown(&lab, "w"));
    assert_eq!(lab.wait_exit("w"), 0);
    assert_clean(&lab, "w");
}

#[test]
fn shutdown_waits_for_a_secondary_that_is_stopping_a_stray_resource() {
    let lab = plan(&["a", "b"]).loopback();
    lab.start("b");
    lab.block_hook("b", "stop");
    let mut start = std::process::Command::new(lab.script("b"));
    start.args(["start", "res"]).env(process::MARK, lab.node_dir("b"));
    assert_eq!(hastmon_harness::command::run(&mut start).code, 0);
    lab.role("b", "secondary");
    lab.wait_call("b", "stop res", 1);
    begin_shutdown(&lab, "b");
    assert_stays(Duration::from_secs(3), "the daemon waits for `stop`", || lab.is_up("b"));
    lab.clear_before("b", "stop");
    assert_eq!(lab.wait_exit("b"), 0);
    assert_eq!((lab.running("b"), lab.count("b", "down res")), (0, 1));
    assert_clean(&lab, "b");
}

#[test]
fn stopping_daemon_refuses_role_changes_but_still_answers() {
    let lab = plan(&["a", "b"]).loopback();
    lab.run_standard();
    lab.before_hook("a", "stop", "log stopping; while [ ! -e $dir/go-on ]; do sleep 0.05; done");
    lab.signal("a", Signal::TERM);
    lab.wait_call("a", "stopping", 1);
    lab.wait_status("a", "primary", "stopping");
    let output = lab.ctl("a", &["role", "secondary", "res"]);
    assert_eq!((output.code, output.stderr.as_str()), (1, "[WARNING] [res] Received error 2 from hastmon.\n"));
    fs::write(lab.node_dir("a").join("go-on"), "").unwrap();
    assert_eq!(lab.wait_exit("a"), 0);
}

mod heavy {
    use super::*;

    const COUNT: usize = 50;

    /// Fifty resources with the role primary on a. Node b only votes.
    fn fifty() -> Lab {
        let names = (0..COUNT).map(|number| format!("r{number}"));
        let lab =
            plan(&["a", "b"]).resources(names).set("heartbeat_interval", "3").set("timeout", "20").files().loopback();
        lab.start_all();
        lab.role("a", "primary");
        lab
    }

    #[test]
    fn fifty_resources_are_stopped_in_parallel() {
        let lab = fifty();
        wait_for("all run", || lab.running("a") == COUNT);
        // `block_hook` polls too often for fifty hooks.
        lab.before_hook("a", "stop", "log stopping; while [ -e $dir/before/stop ]; do sleep 1; done");
        lab.signal("a", Signal::TERM);
        lab.wait_call("a", "stopping", COUNT);
        assert_eq!(lab.running("a"), COUNT, "every `stop` has begun before the first has ended");
        lab.clear_before("a", "stop");
        assert_eq!((lab.wait_exit("a"), lab.running("a")), (0, 0));
        assert_clean(&lab, "a");
    }

    #[test]
    fn fifty_workers_that_have_just_started_also_exit() {
        let lab = fifty();
        assert_eq!((lab.stop("a"), lab.running("a")), (0, 0));
        assert_no_process_is_left(&lab, "a");
        assert_clean(&lab, "a");
    }
}
