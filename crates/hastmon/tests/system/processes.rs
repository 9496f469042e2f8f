//! Tests in which the daemon, a worker, both, or a hook is killed or frozen at any moment. The resource must never run
//! twice, two hooks must never run concurrently, and a resource that may still run must be reported. `workers` tests a
//! worker's normal life cycle.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for, wait_some};

const PRIMARY: &str = "hastmon: res (primary)";

/// A plan with five heartbeats per second, in which no lease expires and roles change only on command.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes)
        .set("heartbeat_interval", "200ms")
        .set("lease", "3600")
        .set("stop_timeout", "5")
        .set("auto_takeover", "off")
}

fn pair() -> Plan {
    plan(&["a", "b"])
}

fn alone() -> Plan {
    plan(&["a"])
}

pub(crate) fn wait_logged(lab: &Lab, node: &str, text: &str) {
    wait_for(&format!("'{text}' is logged"), || lab.log_text(node).contains(text));
}

pub(crate) fn worker(lab: &Lab) -> i32 {
    wait_some("there is a worker", || lab.worker("a", PRIMARY))
}

/// Waits for a number that a script writes to a file.
fn number(lab: &Lab, name: &str) -> i32 {
    let path = lab.node_dir("a").join(name);
    wait_some(&format!("{name} is written"), || fs::read_to_string(&path).ok()?.trim().parse().ok())
}

/// Kills the daemon and a worker so that neither can react to the other's death.
pub(crate) fn kill_both(lab: &Lab, worker: i32) {
    process::freeze(lab.pid("a"));
    process::signal(worker, Signal::KILL);
    lab.kill("a");
    wait_for("the worker is dead", || !process::alive(worker));
}

/// Kills the daemon of a while its worker runs a `stop` that hangs until `clear_before`. The next daemon cannot adopt
/// such a worker.
fn kill_daemon_during_stop(lab: &Lab) {
    lab.block_hook("a", "stop");
    lab.signal("a", Signal::TERM);
    lab.wait_call("a", "stop res", 1);
    lab.kill("a");
}

// The main daemon dies

#[test]
fn daemon_killed_during_start_leaves_nothing_that_starts_later() {
    // The worker aborts `start` when the lease ends.
    let lab = alone().set("lease", "5").set("start_timeout", "3600").loopback();
    // The child ignores SIGTERM, and continues as soon as `stop` has begun.
    let child = "trap '' TERM; log hung; while [ ! -e $dir/stopping ]; do sleep 0.05; done; log late";
    lab.before_hook("a", "start", &format!("({child}) & wait; sleep 1000"));
    lab.before_hook("a", "stop", ": >$dir/stopping");
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_call("a", "hung", 1);
    lab.kill("a");
    wait_for("all has ended", || lab.all_processes("a").is_empty());
    assert_eq!((lab.count("a", "stop res"), lab.count("a", "late"), lab.running("a")), (1, 0, 0));
}

#[test]
fn new_daemon_reports_and_waits_for_an_old_worker_that_is_stopping() {
    let lab = pair().set("stop_timeout", "3600").loopback();
    lab.run_standard();
    let old = worker(&lab);
    kill_daemon_during_stop(&lab);
    lab.start("a");
    lab.role("a", "primary");
    let waits = format!(
        "[WARNING] [res] an earlier worker (pid {old}) has not ended and the resource MAY STILL RUN on this node"
    );
    wait_logged(&lab, "a", &waits);
    assert_eq!((lab.res("a").role.as_str(), lab.count("a", "start res")), ("primary", 1));
    // The daemon still accepts role changes while it waits.
    lab.role("a", "secondary");
    lab.role("a", "primary");
    lab.clear_before("a", "stop");
    lab.wait_status("a", "primary", "run");
    let calls = lab.calls("a");
    let second = calls.iter().rposition(|call| call == "up res");
    assert!(calls.iter().position(|call| call == "down res") < second, "{calls:?}");
    assert_eq!(lab.count("a", "start res"), 2);
}

#[test]
fn daemon_shuts_down_cleanly_even_if_an_old_worker_does_not_exit() {
    let lab = alone().set("stop_timeout", "3600").loopback();
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let old = worker(&lab);
    kill_daemon_during_stop(&lab);
    process::freeze(old);
    lab.clear_before("a", "stop");
    lab.wait_stopped("a");
    lab.start("a");
    lab.role("a", "primary");
    wait_logged(&lab, "a", &format!("an earlier worker (pid {old}) has not ended"));
    assert_eq!(lab.stop("a"), 0);
    assert_eq!(lab.count("a", "start res"), 1);
    process::signal(old, Signal::CONT);
    wait_for("it has ended", || lab.all_processes("a").is_empty());
}

#[test]
fn worker_frozen_when_its_daemon_dies_stops_its_resource_before_exiting() {
    // The worker waits for a new daemon until the lease ends.
    let lab = alone().set("lease", "5").loopback();
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let worker = worker(&lab);
    process::freeze(worker);
    lab.kill("a");
    // The kernel normally wakes the worker with these signals, but not if PID 1 is in the same session, as in some
    // containers.
    process::signal(worker, Signal::HUP);
    process::signal(worker, Signal::CONT);
    wait_for("it has stopped its resource and ended", || lab.all_processes("a").is_empty());
    assert_eq!(lab.count("a", "down res"), 1);
}

// A worker dies

#[test]
fn start_left_by_a_killed_worker_is_killed_before_the_next_worker_begins() {
    let lab = alone().loopback();
    // The orphaned hook and its child both ignore SIGTERM and never exit by themselves.
    let start = "trap '' TERM; (while :; do sleep 0.05; done) & echo $! >$dir/child; echo $$ >$dir/orphan; while :; do sleep 0.05; done";
    lab.before_hook("a", "start", start);
    lab.start("a");
    lab.role("a", "primary");
    let (orphan, child) = (number(&lab, "orphan"), number(&lab, "child"));
    let (old, calls) = (worker(&lab), lab.count("a", "status res"));
    lab.clear_before("a", "start");
    process::signal(old, Signal::KILL);
    wait_for("its successor calls the script", || {
        let alive = process::alive(orphan) || process::alive(child);
        let called = lab.count("a", "status res") > calls;
        assert!(!(called && alive), "the script is called beside what the killed worker has left");
        called
    });
    lab.wait_status("a", "primary", "run");
    wait_logged(
        &lab,
        "a",
        "[WARNING] [res] the previous worker was killed while it called start, which still runs: killing it first",
    );
    assert_eq!(lab.count("a", "up res"), 1);
}

#[test]
fn service_started_in_its_own_session_by_a_killed_worker_is_left_alone() {
    let lab = alone().loopback();
    lab.before_hook(
        "a",
        "start",
        "setsid sleep 100000 >/dev/null 2>&1 </dev/null & echo $! >$dir/service; echo $$ >$dir/orphan; sleep 1000",
    );
    lab.start("a");
    lab.role("a", "primary");
    let (orphan, service) = (number(&lab, "orphan"), number(&lab, "service"));
    lab.before_hook("a", "status", "exit 0");
    process::signal(worker(&lab), Signal::KILL);
    wait_for("the orphan is ended", || !process::alive(orphan));
    lab.wait_status("a", "primary", "run");
    assert!(process::alive(service));
    assert_eq!(lab.count("a", "start res"), 1);
}

/// A `start` that leaves a service running without recording it. The next `start` logs if that service still runs.
const UNKNOWN_SERVICE: &str = "if read -r old 2>/dev/null <$dir/service; then [ -e /proc/$old/exe ] && log beside; else \
                               setsid sleep 100000 >/dev/null 2>&1 </dev/null & echo $! >$dir/service; log hung; sleep 1000; fi";

fn assert_started_after_the_unknown_service(lab: &Lab) {
    lab.wait_status("a", "primary", "run");
    let service = number(lab, "service");
    assert!(!process::alive(service));
    assert_eq!((lab.count("a", "up res"), lab.count("a", "beside")), (1, 0));
    let message = "status says stopped, but an aborted start left process";
    wait_logged(lab, "a", &format!("[WARNING] [res] {message} {service} running: killing it"));
}

#[test]
fn unrecorded_service_of_a_killed_worker_is_killed_before_the_next_start() {
    let lab = alone().loopback();
    lab.before_hook("a", "start", UNKNOWN_SERVICE);
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_call("a", "hung", 1);
    process::signal(worker(&lab), Signal::KILL);
    assert_started_after_the_unknown_service(&lab);
}

#[test]
fn next_worker_knows_of_a_start_that_its_killed_predecessor_aborted() {
    let lab = alone().in_resource("start_timeout 500ms").loopback();
    lab.before_hook("a", "start", UNKNOWN_SERVICE);
    lab.before_hook("a", "status", "[ -e $dir/service ] && log asked && sleep 1000");
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_call("a", "asked", 1);
    let old = worker(&lab);
    lab.clear_before("a", "status");
    process::signal(old, Signal::KILL);
    assert_started_after_the_unknown_service(&lab);
    assert_eq!(lab.stop("a"), 0);
    assert!(!lab.node_dir("a").join("pid.res~call").exists(), "nothing is left to know");
}

#[test]
fn start_left_by_a_killed_worker_and_daemon_is_killed_by_the_next_daemon() {
    // The votes stay bound to a until they expire, and b takes over then.
    let lab = pair().set("lease", "5").on("a", "role_on_start secondary").on("b", "auto_takeover on").loopback();
    let late = "trap '' TERM; log hung; while [ ! -e $dir/go ]; do sleep 0.02; done";
    lab.before_hook("a", "start", late);
    lab.start_all();
    lab.role("a", "primary");
    lab.wait_call("a", "hung", 1);
    let old = worker(&lab);
    kill_both(&lab, old);
    assert!(
        lab.all_processes("a").iter().any(|pid| process::title(*pid).is_some_and(|title| title.contains("start res")))
    );
    // The node is now secondary and another node may be primary, so the old `start` must not complete.
    lab.start("a");
    wait_logged(&lab, "a", "was killed while it called start, which still runs: killing it first");
    lab.wait_status("a", "secondary", "stopped");
    fs::write(lab.node_dir("a").join("go"), "").unwrap();
    lab.role("b", "secondary");
    lab.wait_status("b", "primary", "run");
    assert_eq!(lab.count("a", "up res"), 0);
}

#[test]
fn repeatedly_killing_the_worker_does_not_restart_the_resource() {
    let lab = pair().loopback();
    lab.run_standard();
    let service = lab.services("a");
    for _ in 0..2 {
        let old = worker(&lab);
        process::signal(old, Signal::KILL);
        wait_for("there is a new worker", || lab.worker("a", PRIMARY).is_some_and(|new| new != old));
    }
    lab.wait_status("a", "primary", "run");
    wait_logged(&lab, "a", "[WARNING] [res] worker was killed by signal 9 (KILL); starting a new one");
    assert_eq!((lab.services("a"), lab.count("a", "start res"), lab.count("a", "stop res")), (service, 1, 0));
}

// Stopped and continued

#[test]
fn briefly_frozen_worker_is_reported_and_continues() {
    let lab = pair().loopback();
    lab.run_standard();
    let (service, worker) = (lab.services("a"), worker(&lab));
    process::freeze(worker);
    wait_logged(&lab, "a", "[WARNING] [res] the worker has not responded for ");
    // `status` still works while the worker is frozen.
    assert_eq!((lab.res("a").role.as_str(), lab.res("a").worker), ("primary", Some(worker)));
    process::signal(worker, Signal::CONT);
    wait_logged(&lab, "a", "[INFO] [res] the worker is responding again");
    wait_for("it is connected again", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.services("a"), lab.count("a", "start res"), lab.count("a", "stop res")), (service, 1, 0));
}

#[test]
fn frozen_workers_of_secondary_and_witness_continue_unchanged() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    let find = |(node, title)| (node, lab.worker(node, title).unwrap());
    let workers = [("b", "hastmon: res (secondary)"), ("w", "hastmon: res (watchdog)")].map(find);
    for (_, worker) in workers {
        process::freeze(worker);
    }
    for (node, worker) in workers {
        wait_logged(&lab, node, "the worker has not responded for");
        process::signal(worker, Signal::CONT);
        wait_logged(&lab, node, "the worker is responding again");
        assert_eq!(lab.res(node).worker, Some(worker));
    }
    wait_for("they are connected again", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    lab.wait_status("w", "watchdog", "run");
    assert_eq!(
        (lab.count("a", "start res"), lab.count("b", "start res"), lab.res("b").role.as_str()),
        (1, 0, "secondary")
    );
}

// At any moment

mod heavy {
    use super::*;

    /// Makes a node's hooks slow, and has each log any other hook that runs at the same time. A killed hook takes a moment
    /// to disappear, so the check is made twice.
    fn detect_concurrent_hooks(lab: &Lab, node: &str) {
        fs::create_dir_all(lab.node_dir(node).join("calls")).unwrap();
        // An exited process has no `exe` link, even before it is reaped.
        let watch = "for other in $dir/calls/*; do pid=${other##*/}; pid=${pid%.*}; [ -e \"/proc/$pid/exe\" ] || continue; sleep 0.1; \
                     [ -e \"/proc/$pid/exe\" ] && log beside \"${other##*/}\"; done; \
                     : >$dir/calls/$$.$event; trap 'rm -f $dir/calls/$$.$event' EXIT; ";
        for event in ["start", "stop", "status", "role", "connect", "disconnect"] {
            let takes = if matches!(event, "start" | "stop") { "sleep 0.3" } else { "sleep 0.02" };
            lab.before_hook(node, event, &format!("{watch}{takes}"));
        }
    }

    fn assert_no_concurrent_hooks(lab: &Lab, node: &str) {
        let beside: Vec<_> =
            lab.events().into_iter().filter(|event| event.node == node && event.what == "beside").collect();
        assert!(beside.is_empty(), "calls of the script ran side by side: {beside:?}");
    }

    /// The default number of kills. To change it or the seed: HASTMON_TEST_ROUNDS=500 HASTMON_TEST_SEED=7.
    const ROUNDS: u64 = 6;

    fn env_number(name: &str) -> Option<u64> {
        std::env::var(name).ok()?.parse().ok()
    }

    /// A deterministic random number generator.
    struct Dice(u64);

    impl Dice {
        fn roll(&mut self, sides: u64) -> u64 {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            self.0 % sides
        }
    }

    /// The number of service processes on a node, including those that its script does not know.
    fn service_processes(lab: &Lab, node: &str) -> usize {
        let run = lab.node_dir(node).join("run");
        let is_service = |pid: &i32| {
            let program = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            program == "sleep\n" && fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == run)
        };
        process::pids().iter().filter(|pid| is_service(pid)).count()
    }

    #[test]
    fn kills_at_any_moment_cause_no_duplicate_service_or_concurrent_hooks() {
        let lab = pair()
            .set("heartbeat_interval", "100ms")
            .set("attempts", "1000")
            .on("a", "role_on_start primary")
            .on("b", "role_on_start secondary")
            .loopback();
        detect_concurrent_hooks(&lab, "a");
        lab.start_all();
        let mut dice = Dice(0x9e37_79b9_7f4a_7c15 ^ env_number("HASTMON_TEST_SEED").unwrap_or(0));
        for round in 0..env_number("HASTMON_TEST_ROUNDS").unwrap_or(ROUNDS) {
            let what = dice.roll(4);
            // In every second round the resource is down, so that the kill may hit its start.
            if round % 2 == 0 && lab.running("a") == 1 {
                lab.kill_service("a", "res");
            }
            pause(Duration::from_millis(dice.roll(500)));
            let worker = lab.worker("a", PRIMARY);
            eprintln!("round {round}: kills {what} at {:.2}", seconds(now_ns()));
            match (what, worker) {
                (0, Some(worker)) => process::signal(worker, Signal::KILL),
                (1, Some(worker)) => kill_both(&lab, worker),
                (2, Some(worker)) => {
                    process::children(worker).into_iter().for_each(|hook| process::signal(hook, Signal::KILL))
                }
                _ => lab.kill("a"),
            }
            if !lab.is_up("a") {
                lab.start("a");
            }
            wait_for("it runs again", || {
                assert!(service_processes(&lab, "a") <= 1, "it runs twice: {:?}", lab.calls("a"));
                lab.running("a") == 1 && lab.res("a").state.as_deref() == Some("run")
            });
        }
        assert_no_concurrent_hooks(&lab, "a");
        assert_eq!(lab.running("b"), 0);
        // Check that the resource never started while it was already running.
        let mut runs = false;
        for event in lab.events().iter().filter(|event| event.node == "a") {
            match event.what.as_str() {
                "up" => assert!(!std::mem::replace(&mut runs, true), "started twice: {:?}", lab.calls("a")),
                // A killed `stop` may have succeeded without logging it.
                "down" | "died" | "stop" => runs = false,
                _ => {}
            }
        }
    }
}
