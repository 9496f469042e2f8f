//! Tests of daemon shutdown: what is stopped, how long that takes, what the peers see, and that nothing is left behind.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::lab::{FORK_SERVER_TITLE, Lab};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, now_ns, seconds, wait_for, wait_some};

/// A hook with a child that runs until it gets SIGTERM, and logs that.
const HANGS: &str = "trap 'log terminated; exit 1' TERM; log hung; sleep 1000 & wait";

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

/// Stops a daemon and returns its exit code and the seconds that took.
fn stop(lab: &Lab, node: &str) -> (i32, f64) {
    let start = now_ns();
    let code = lab.stop(node);
    (code, seconds(now_ns() - start))
}

/// The time of the first occurrence of an event on a node.
fn first_time(lab: &Lab, node: &str, call: &str) -> u64 {
    wait_some(&format!("`{call}` on {node}"), || {
        lab.events().into_iter().find(|event| event.node == node && event.call() == call).map(|event| event.at_ns)
    })
}

#[test]
fn shutdown_stops_resources_and_leaves_no_file_or_process() {
    let lab = Plan::new(&["a", "b", "w"]).resources(["one", "two"].map(str::to_owned)).loopback();
    lab.run_standard();
    wait_for("both run", || lab.running("a") == 2);
    for (node, signal) in [("a", Signal::TERM), ("w", Signal::INT), ("b", Signal::TERM)] {
        assert!(lab.pidfile(node).exists() && lab.control_socket(node).exists());
        lab.signal(node, signal);
        assert_eq!(lab.wait_exit(node), 0);
        assert_no_process_is_left(&lab, node);
        assert_clean(&lab, node);
    }
    assert_eq!((lab.count("a", "down one"), lab.count("a", "down two")), (1, 1));
}

#[test]
fn peer_sees_the_closed_connection_at_once_and_not_by_timeout() {
    // Silence would be noticed after 20 s.
    let lab = Plan::new(&["a", "b"]).set("heartbeat_interval", "10").set("timeout", "30").loopback();
    lab.run_standard();
    // The `disconnect` hook runs after the connection is closed.
    ["a", "b"].iter().for_each(|node| lab.before_hook(node, "disconnect", "trap 'log noted' EXIT; sleep 3"));
    assert_eq!(lab.stop("b"), 0);
    assert!(first_time(&lab, "a", "disconnect res") < first_time(&lab, "b", "noted"));
    lab.start("b");
    lab.role("b", "secondary");
    wait_for("connected again", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    let start = now_ns();
    assert_eq!(lab.stop("a"), 0);
    let (down, seen) = (first_time(&lab, "a", "down res"), lab.wait_after(start, "b", "disconnect res"));
    assert!(seen >= down, "the connection stays until the resource is stopped");
    assert!(seen < lab.wait_after(start, "a", "noted"), "{:.2} s after the resource's end", seconds(seen - down));
}

/// A cluster in which a takes longer to stop than b tolerates silence and complaints.
fn slow_to_stop() -> Lab {
    let lab = Plan::new(&["a", "b", "w"]).set("complaint_count", "2").in_resource("stop_timeout 10").loopback();
    lab.before_hook("a", "stop", "sleep 5");
    lab.run_standard();
    lab
}

/// Asserts that the resource is started again, and only after it has stopped on a.
fn assert_orderly_takeover(lab: &Lab) {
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
fn no_node_takes_over_while_the_worker_of_a_killed_daemon_stops() {
    let lab = slow_to_stop();
    lab.kill("a");
    assert_orderly_takeover(&lab);
}

#[test]
fn second_signal_exits_the_daemon_at_once_and_the_workers_finish() {
    let lab = Plan::new(&["a", "b", "w"]).in_resource("stop_timeout 3").loopback();
    lab.before_hook("a", "stop", "log stopping; while [ ! -e $dir/go-on ]; do sleep 0.05; done");
    lab.run_standard();
    lab.signal("a", Signal::TERM);
    lab.wait_call("a", "stopping", 1);
    assert!(lab.is_up("a"));
    let (code, took) = stop(&lab, "a");
    assert_eq!(code, 0);
    // The daemon must not have waited for the hanging `stop`.
    assert!(took < 15.0, "it took {took:.1} s");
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
    lab.signal("a", Signal::INT);
    lab.wait_call("a", "stopping", 2);
    lab.signal("a", Signal::TERM);
    assert_eq!(lab.wait_exit("a"), 0);
    fs::write(lab.node_dir("a").join("go-on"), "").unwrap();
    wait_for("nothing is left", || lab.all_processes("a").is_empty());
    fs::remove_file(lab.node_dir("a").join("go-on")).unwrap();
    assert_clean(&lab, "a");
}

#[test]
fn hanging_start_does_not_block_shutdown() {
    let lab = Plan::new(&["a", "b"]).in_resource("start_timeout 600").loopback();
    lab.before_hook("a", "start", &format!("{HANGS}; exit 1"));
    lab.start_all();
    lab.standard_roles();
    lab.wait_call("a", "hung", 1);
    let (code, took) = stop(&lab, "a");
    assert_eq!((code, lab.count("a", "terminated"), lab.count("a", "stop res")), (0, 1, 1));
    // The hook gets SIGTERM, and SIGKILL at most 2 s later. Shutdown does not wait for `start_timeout`.
    assert!(took < 20.0, "it took {took:.1} s");
    wait_for("nothing is left", || lab.all_processes("a").is_empty());
    assert_clean(&lab, "a");
}

#[test]
fn shutdown_with_a_hanging_stop_ends_in_bounded_time_with_an_error() {
    let lab = Plan::new(&["a", "b"]).in_resource("stop_timeout 500ms").loopback();
    lab.before_hook("a", "stop", HANGS);
    lab.run_standard();
    lab.allow_overlap();
    let (code, took) = stop(&lab, "a");
    assert_eq!(code, 1, "it is a failure for systemd, too");
    // Three attempts, each of the configured `stop_timeout` plus a `status`. Each hook exits on SIGTERM.
    assert!(took < 25.0, "it took {took:.1} s");
    assert_eq!(lab.count("a", "terminated"), 3);
    assert!(lab.log_text("a").contains("MAY STILL RUN"), "{}", lab.log_text("a"));
    // This file lets the next daemon find what may still run.
    fs::remove_file(lab.node_dir("a").join("pid.res~call")).unwrap();
    assert_clean(&lab, "a");
}

#[test]
fn fifty_resources_are_stopped_in_parallel() {
    const COUNT: usize = 50;
    let names = (0..COUNT).map(|number| format!("r{number}"));
    let lab = Plan::new(&["a", "b"])
        .resources(names)
        .set("heartbeat_interval", "3")
        .set("timeout", "20")
        .in_resource("stop_timeout 9")
        .files()
        .loopback();
    lab.start("a");
    lab.before_hook("a", "stop", "sleep 2");
    lab.role("a", "primary");
    wait_for("all run", || lab.running("a") == COUNT);
    let (code, took) = stop(&lab, "a");
    assert_eq!((code, lab.running("a")), (0, 0));
    assert!(took < 25.0, "it took {took:.1} s");
    assert_clean(&lab, "a");
}

#[test]
fn fifty_workers_that_have_just_started_also_exit() {
    let names = (0..50).map(|number| format!("r{number}"));
    let lab = Plan::new(&["a", "b"]).resources(names).files().loopback();
    lab.start("a");
    lab.role("a", "primary");
    let (code, took) = stop(&lab, "a");
    assert_eq!((code, lab.running("a")), (0, 0));
    assert!(took < 25.0, "it took {took:.1} s");
    assert_no_process_is_left(&lab, "a");
    assert_clean(&lab, "a");
}

#[test]
fn shutdown_during_a_role_change_waits_for_no_notification_hook() {
    let lab = Plan::new(&["a", "b"]).in_resource("hook_timeout 600").loopback();
    lab.before_hook("a", "disconnect", HANGS);
    lab.run_standard();
    lab.role("a", "secondary");
    lab.wait_call("a", "hung", 1);
    let (code, took) = stop(&lab, "a");
    assert_eq!((code, lab.running("a")), (0, 0));
    assert!(took < 20.0, "it took {took:.1} s");
    assert_clean(&lab, "a");
    lab.before_hook("b", "role", HANGS);
    lab.role("b", "primary");
    lab.wait_call("b", "hung", 1);
    let (code, took) = stop(&lab, "b");
    assert_eq!(code, 0);
    assert!(took < 20.0, "it took {took:.1} s");
    assert_no_process_is_left(&lab, "b");
    assert_clean(&lab, "b");
}

#[test]
fn worker_killed_while_stopping_is_replaced_by_one_that_finishes_the_stop() {
    // Without a lease, only a high `complaint_count` keeps b from taking over in the meantime.
    let lab = Plan::new(&["a", "b", "w"]).in_resource("stop_timeout 3").set("complaint_count", "300").loopback();
    lab.run_standard();
    lab.before_hook("a", "stop", "[ -e $dir/tried ] || { : >$dir/tried; log hung; exec sleep 1000; }");
    lab.signal("a", Signal::TERM);
    lab.wait_call("a", "hung", 1);
    let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
    process::signal(worker, Signal::KILL);
    assert_eq!(lab.wait_exit("a"), 0);
    assert_eq!((lab.running("a"), lab.count("a", "down res")), (0, 1));
    fs::remove_file(lab.node_dir("a").join("tried")).unwrap();
    assert_clean(&lab, "a");
}

#[test]
fn failed_stop_is_retried_in_the_role_init_until_it_works() {
    let lab = Plan::new(&["a", "b"]).loopback();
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
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.run_standard();
    for (times, role) in ["init", "watchdog"].into_iter().enumerate() {
        lab.role("a", "primary");
        lab.wait_status("a", "primary", "run");
        process::signal(lab.worker("a", "hastmon: res (primary)").unwrap(), Signal::KILL);
        lab.role("a", role);
        lab.wait_call("a", "down res", times + 1);
        let expected: &[&str] = if role == "init" { &[] } else { &["hastmon: res (watchdog)"] };
        wait_for("the role is taken up", || lab.workers("a") == expected);
    }
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    process::signal(lab.worker("a", "hastmon: res (primary)").unwrap(), Signal::KILL);
    wait_for("it is gone", || lab.workers("a").is_empty());
    assert_eq!(lab.stop("a"), 0);
    assert_eq!((lab.running("a"), lab.count("a", "down res")), (0, 3));
    assert_clean(&lab, "a");
}

#[test]
fn killed_worker_without_a_successor_leaves_nothing_behind() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.start("w");
    lab.role("w", "watchdog");
    let worker = wait_some("it works", || lab.res("w").state.and_then(|_| lab.worker("w", "hastmon: res (watchdog)")));
    process::signal(worker, Signal::KILL);
    wait_for("it is gone", || lab.workers("w").is_empty());
    assert_eq!(lab.stop("w"), 0);
    assert_clean(&lab, "w");
}

#[test]
fn shutdown_waits_for_a_secondary_that_is_stopping_a_stray_resource() {
    let lab = Plan::new(&["a", "b"]).in_resource("stop_timeout 10").loopback();
    lab.start("b");
    lab.before_hook("b", "stop", "log stopping; sleep 3");
    let mut start = std::process::Command::new(lab.script("b"));
    start.args(["start", "res"]).env(process::MARK, lab.node_dir("b"));
    assert_eq!(hastmon_harness::command::run(&mut start).code, 0);
    lab.role("b", "secondary");
    lab.wait_call("b", "stopping", 1);
    assert_eq!(lab.stop("b"), 0);
    assert_eq!((lab.running("b"), lab.count("b", "down res")), (0, 1));
    assert_clean(&lab, "b");
}

#[test]
fn stopping_daemon_refuses_role_changes_but_still_answers() {
    let lab = Plan::new(&["a", "b"]).in_resource("stop_timeout 3").loopback();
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
