//! Tests in which hastmon is killed or frozen while the service keeps running.

use rustix::process::Signal;

use super::{cluster, plan, wait_field, wait_line};
use hastmon_harness::events::overlaps;
use hastmon_harness::lab::Lab;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, wait_for};

fn worker(lab: &Lab, node: &str) -> i32 {
    lab.worker(node, "hastmon: res (primary)").unwrap()
}

/// How many `stop` hooks had begun on a node when the resource first went down.
fn stops_before_first_down(lab: &Lab, node: &str) -> usize {
    let calls = lab.calls(node);
    calls.iter().take_while(|call| *call != "down res").filter(|call| *call == "stop res").count()
}

#[test]
fn stop_left_by_a_killed_worker_finishes_without_a_second_stop() {
    let lab = plan(&["a", "b", "w"]).set("lease", "10").set("stop_timeout", "10").loopback();
    lab.run_standard();
    lab.before_hook("a", "stop", "sleep 5");
    let old = worker(&lab, "a");
    lab.role("a", "secondary");
    lab.wait_call("a", "stop res", 1);
    process::signal(old, Signal::KILL);
    wait_line(&lab, "a", &["[WARNING]", "was killed while it called stop, which still runs: waiting for it"]);
    lab.wait_call("a", "down res", 1);
    assert_eq!(stops_before_first_down(&lab, "a"), 1, "{:?}", lab.calls("a"));
    // The release was lost with the worker, so the votes stay bound to a, which may win them again.
    wait_for("somebody runs it", || lab.running("a") + lab.running("b") == 1);
}

#[test]
fn isolated_primary_stops_before_takeover_even_if_its_worker_is_killed() {
    let Some(lab) = plan(&["a", "b", "w"]).set("lease", "10").set("stop_timeout", "10").hosts() else { return };
    lab.run_standard();
    lab.before_hook("a", "stop", "sleep 8");
    let old = worker(&lab, "a");
    let start = now_ns();
    lab.hosts().isolate("a");
    lab.wait_call("a", "stop res", 1);
    process::signal(old, Signal::KILL);
    let down = lab.wait_after(start, "a", "down res");
    let up = lab.wait_after(start, "b", "up res");
    assert!(down <= up);
    assert_eq!(stops_before_first_down(&lab, "a"), 1, "{:?}", lab.calls("a"));
}

/// Checks the case in which no hastmon process on a can act while the resource runs there. Without fencing, another
/// node eventually starts it too. `back` restores hastmon, which must then stop the resource.
fn check_stopped_on_return(lab: &Lab, back: impl FnOnce()) {
    lab.allow_overlap();
    let before = now_ns();
    lab.wait_status("b", "primary", "run");
    lab.wait_after(before, "b", "up res");
    assert_eq!(lab.running("a"), 1);
    // Even so, b starts only after it has won the lease.
    wait_line(lab, "b", &["holds the lease"]);
    let back_at = now_ns();
    back();
    lab.wait_after(back_at, "a", "down res");
    lab.wait_status("a", "secondary", "stopped");
    let found = overlaps(&lab.events());
    assert!(found.len() == 1 && found.iter().all(|overlap| overlap.until_ns.is_some()), "{found:?}");
    let after = lab.events().into_iter().filter(|event| event.node == "a" && event.at_ns >= back_at);
    let calls: Vec<String> = after.map(|event| event.what).collect();
    assert!(!calls.iter().any(|call| call == "start" || call == "up"), "{calls:?}");
    wait_field(lab, "b", "lease", "3 of 3 votes");
    assert_eq!((lab.running("b"), lab.count("b", "stop res")), (1, 0));
}

#[test]
fn service_without_daemon_and_worker_is_stopped_by_the_next_daemon() {
    let lab = cluster();
    let old = worker(&lab, "a");
    // Neither process may notice the other's death.
    process::freeze(lab.pid("a"));
    process::signal(old, Signal::KILL);
    lab.kill("a");
    wait_for("both are gone", || !process::alive(old));
    check_stopped_on_return(&lab, || {
        lab.start("a");
        lab.role("a", "secondary");
    });
}

#[test]
fn frozen_daemon_and_worker_stop_the_resource_when_they_wake() {
    let lab = cluster();
    let (daemon, old) = (lab.pid("a"), worker(&lab, "a"));
    // Freeze the daemon first, because it would replace a frozen worker.
    process::freeze(daemon);
    process::freeze(old);
    check_stopped_on_return(&lab, || {
        process::signal(old, Signal::CONT);
        process::signal(daemon, Signal::CONT);
    });
}

#[test]
fn replaced_frozen_worker_has_no_effect_when_it_wakes() {
    let lab = plan(&["a", "b", "w"]).set("lease", "20").set("stop_timeout", "5").loopback();
    lab.run_standard();
    let (old, services) = (worker(&lab, "a"), lab.services("a"));
    process::freeze(old);
    wait_for("another worker", || {
        lab.worker("a", "hastmon: res (primary)").is_some_and(|new| new != old)
            && lab.res("a").state.as_deref() == Some("run")
    });
    process::signal(old, Signal::CONT);
    wait_for("the old one is gone", || !process::alive(old));
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    assert_eq!((lab.services("a"), lab.count("a", "stop res"), lab.count("b", "start res")), (services, 0, 0));
}

/// Kills the daemon and worker of `a`, changes the configuration with `edit`, and starts a new daemon. The resource
/// must be stopped by the script that started it.
fn check_stopped_by_next_daemon(edit: impl FnOnce(&Lab, String) -> String) {
    // Use a long lease, so that the other node does not start the resource in the meantime.
    let lab = plan(&["a", "b", "w"]).set("lease", "60").loopback();
    lab.run_standard();
    let old = worker(&lab, "a");
    process::freeze(lab.pid("a"));
    process::signal(old, Signal::KILL);
    lab.kill("a");
    wait_for("both are gone", || !process::alive(old));
    lab.write_config(&edit(&lab, std::fs::read_to_string(lab.config()).unwrap()));
    lab.start("a");
    wait_for("it is stopped", || lab.running("a") == 0);
    assert_eq!(lab.count("a", "stop res"), 1);
    let mut state_file = lab.pidfile("a").into_os_string();
    state_file.push(".res~runs");
    wait_for("it is forgotten", || !std::path::Path::new(&state_file).exists());
}

#[test]
fn leftover_resource_is_stopped_even_if_its_script_was_changed() {
    check_stopped_by_next_daemon(|lab, config| {
        format!("role_on_start secondary\n{}", config.replace(lab.script("a").to_str().unwrap(), "/bin/false"))
    });
}

#[test]
fn leftover_resource_is_stopped_even_if_removed_from_the_configuration() {
    check_stopped_by_next_daemon(|_, config| config.replace("resource res {", "resource renamed {"));
}

#[test]
fn leftover_resource_is_stopped_in_the_role_init() {
    check_stopped_by_next_daemon(|_, config| config);
}
