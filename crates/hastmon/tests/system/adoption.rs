//! Tests that a new daemon adopts the workers of its predecessor, and that a hung daemon is replaced in time for that.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use socket2::{Domain, SockAddr, Socket, Type};

use hastmon_harness::command::run;
use hastmon_harness::lab::{FORK_SERVER_TITLE, Lab};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{WAIT_TIMEOUT, assert_stays, pause, wait_for, wait_some};

/// Longer than the lease of the plan.
const BEYOND_LEASE: Duration = Duration::from_secs(4);

fn plan() -> Plan {
    Plan::new(&["a", "b", "w"])
}

/// The process on `a` whose title contains this text.
fn find_by_title(lab: &Lab, text: &str) -> i32 {
    let is_it = |pid: &i32| process::title(*pid).is_some_and(|title| title.contains(text));
    wait_some(text, || lab.all_processes("a").into_iter().find(is_it))
}

fn worker(lab: &Lab) -> i32 {
    find_by_title(lab, "(primary)")
}

/// The adoption socket of a worker that waits for a daemon.
fn adoption_socket(directory: &Path) -> Option<PathBuf> {
    let is_it = |file: &fs::DirEntry| {
        file.file_type().unwrap().is_socket() && !file.file_name().to_string_lossy().starts_with("control")
    };
    fs::read_dir(directory).unwrap().flatten().find(is_it).map(|file| file.path())
}

/// Asserts that this worker keeps running the resource beyond one lease, and that it was started only once.
fn assert_keeps_running(lab: &Lab, worker: i32) {
    lab.wait_status("a", "primary", "run");
    assert_stays(BEYOND_LEASE, "the same worker runs it", || process::alive(worker) && lab.running("a") == 1);
    assert_eq!(lab.events().iter().filter(|event| event.call().starts_with("start ")).count(), 1);
}

/// A lab in which the resource runs on `a`, whose daemon runs in the background.
fn in_background(plan: Plan) -> Lab {
    let lab = plan.loopback();
    ["b", "w"].iter().for_each(|node| lab.start(node));
    assert_eq!(run(&mut lab.daemon_command("a", &[])).code, 0);
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    lab
}

fn daemon_after(lab: &Lab, before: Option<i32>) -> i32 {
    let pid = || fs::read_to_string(lab.pidfile("a")).ok()?.parse().ok();
    wait_some("another daemon is there", || pid().filter(|pid| Some(*pid) != before))
}

#[test]
fn worker_is_adopted_after_a_silent_client_and_exits_cleanly() {
    let lab = plan().loopback();
    lab.run_standard();
    let worker = worker(&lab);
    lab.kill("a");
    let address = SockAddr::unix(wait_some("it waits", || adoption_socket(&lab.node_dir("a")))).unwrap();
    let client = Socket::new(Domain::UNIX, Type::SEQPACKET, None).unwrap();
    wait_for("it listens", || client.connect(&address).is_ok());
    client.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    assert!(rustix::io::read(&client, &mut [0; 16]).unwrap() > 0);
    drop(client);
    lab.start("a");
    assert_keeps_running(&lab, worker);
    assert!(!lab.ctl("a", &["explain", "res"]).stdout.contains("became primary"));
    assert_eq!((adoption_socket(&lab.node_dir("a")), lab.stop("a"), lab.running("a")), (None, 0, 0));
    wait_for("all of it has ended", || lab.all_processes("a").is_empty());
}

#[test]
fn worker_is_found_under_a_path_too_long_for_a_socket_address() {
    let lab = plan().resources(["r".repeat(66)]).loopback();
    let directory = lab.node_dir("a").join("d".repeat(150));
    fs::create_dir(&directory).unwrap();
    let start = || {
        lab.spawn_with("a", &["-P", directory.join("pid").to_str().unwrap()]);
        wait_for("it answers", || lab.ctl("a", &["status"]).code == 0);
    };
    ["b", "w"].iter().for_each(|node| lab.start(node));
    start();
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    let worker = worker(&lab);
    lab.kill("a");
    wait_some("it waits", || adoption_socket(&directory));
    start();
    assert_keeps_running(&lab, worker);
    assert_eq!(adoption_socket(&directory), None);
}

#[test]
fn worker_without_a_daemon_stops_its_resource_on_sigterm() {
    let lab = plan().loopback();
    lab.run_standard();
    let waits = worker(&lab);
    lab.ctl("a", &["leave"]);
    wait_for("it waits", || adoption_socket(lab.pidfile("a").parent().unwrap()).is_some());
    process::signal(waits, Signal::TERM);
    lab.wait_status("b", "primary", "run");
    assert_eq!(lab.running("a"), 0);
}

#[test]
fn worker_holds_no_tcp_socket() {
    let lab = plan().loopback();
    lab.run_standard();
    let has_tcp = |pid: i32| {
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        let tcp: Vec<PathBuf> = table
            .lines()
            .filter_map(|line| Some(format!("socket:[{}]", line.split_whitespace().nth(9)?).into()))
            .collect();
        fs::read_dir(format!("/proc/{pid}/fd"))
            .unwrap()
            .flatten()
            .flat_map(|fd| fs::read_link(fd.path()))
            .any(|to| tcp.contains(&to))
    };
    assert!(has_tcp(lab.pid("a")) && !has_tcp(worker(&lab)));
}

#[test]
fn worker_that_replies_late_is_adopted() {
    let lab = plan().set("lease", "600s").loopback();
    lab.run_standard();
    let old = worker(&lab);
    lab.kill("a");
    wait_some("it waits", || adoption_socket(&lab.node_dir("a")));
    // The exit of its parent would wake the frozen worker.
    wait_for("the fork server is gone", || {
        lab.all_processes("a").into_iter().filter_map(process::title).all(|title| title != FORK_SERVER_TITLE)
    });
    process::freeze(old);
    lab.start("a");
    process::signal(old, Signal::CONT);
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.res("a").worker, lab.count("a", "stop res")), (Some(old), 0));
    assert_eq!((lab.stop("a"), lab.running("a")), (0, 0));
    wait_for("all of it has ended", || lab.all_processes("a").is_empty());
}

#[test]
fn worker_that_takes_its_lock_after_the_search_is_adopted() {
    let lab = plan().set("lease", "600s").loopback();
    lab.run_standard();
    let old = worker(&lab);
    lab.kill("a");
    // The search finds neither a pid in the lock nor a socket, as if the worker were still starting.
    let socket = wait_some("it waits", || adoption_socket(&lab.node_dir("a")));
    let (lock, hidden) = (format!("{}.res", lab.pidfile("a").display()), lab.dir().join("hidden"));
    let pid = fs::read_to_string(&lock).unwrap();
    fs::write(&lock, "").unwrap();
    fs::rename(&socket, &hidden).unwrap();
    lab.start("a");
    lab.role("a", "primary");
    wait_for("the new worker waits", || lab.log_text("a").contains("an earlier worker (pid ?) has not ended"));
    fs::rename(hidden, socket).unwrap();
    fs::write(lock, pid).unwrap();
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.res("a").worker, lab.count("a", "stop res")), (Some(old), 0));
}

#[test]
fn hung_daemon_is_replaced_before_its_lease_expires() {
    let lab = in_background(plan());
    let (first, worker) = (daemon_after(&lab, None), worker(&lab));
    assert_keeps_running(&lab, worker);
    process::freeze(first);
    daemon_after(&lab, Some(first));
    assert_keeps_running(&lab, worker);
    assert_eq!(lab.ctl_history("a", &[]).matches("hastmon hung").count(), 1);
}

#[test]
fn two_nodes_peer_stopped_without_a_worker_is_not_fenced() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.set_fence_script("exit 1", "");
    ["a", "b"].iter().for_each(|node| lab.start(node));
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    pause(BEYOND_LEASE);
    lab.stop("b");
    assert_stays(BEYOND_LEASE * 2, "it runs on", || lab.running("a") == 1);
    assert_eq!(lab.count("a", "fence res b"), 0);
}

#[test]
fn daemon_is_not_killed_for_a_hang_that_the_lease_survives() {
    let lab = in_background(plan().set("lease", "20"));
    let daemon = daemon_after(&lab, None);
    process::freeze(daemon);
    assert_stays(BEYOND_LEASE, "it lives", || process::alive(daemon));
    process::signal(daemon, Signal::CONT);
}

#[test]
fn daemon_is_not_killed_if_the_fork_server_was_frozen_too() {
    let lab = in_background(plan());
    assert_keeps_running(&lab, worker(&lab));
    let both = [find_by_title(&lab, FORK_SERVER_TITLE), daemon_after(&lab, None)];
    both.into_iter().for_each(process::freeze);
    pause(BEYOND_LEASE);
    for pid in both {
        process::signal(pid, Signal::CONT);
        pause(Duration::from_millis(100));
    }
    assert_stays(Duration::from_secs(2), "both live", || both.into_iter().all(process::alive));
}

#[test]
fn daemon_that_loses_its_quorum_is_not_treated_as_hung() {
    let lab = in_background(plan());
    let daemon = daemon_after(&lab, None);
    ["b", "w"].iter().for_each(|node| lab.power_off(node));
    lab.wait_stopped("a");
    assert_stays(Duration::from_secs(2), "it lives", || process::alive(daemon));
}

#[test]
fn hung_foreground_daemon_is_killed_only_under_systemd() {
    for is_service in [false, true] {
        let lab = Plan::new(&["a"]).loopback();
        let path = lab.dir().join("notify");
        let _manager = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
        let socket = format!("NOTIFY_SOCKET={}", if is_service { path.to_str().unwrap() } else { "" });
        lab.start_under("a", &["env", "INVOCATION_ID=1", &socket]);
        lab.role("a", "primary");
        assert_keeps_running(&lab, worker(&lab));
        process::freeze(lab.pid("a"));
        lab.wait_stopped("a");
        assert_eq!((!lab.is_up("a"), lab.log_text("a").contains("hastmon hung")), (is_service, is_service));
    }
}

#[test]
fn resource_keeps_running_through_repeated_deaths_of_the_daemon() {
    let lab = in_background(plan().set("lease", "20"));
    let (mut daemon, worker) = (daemon_after(&lab, None), worker(&lab));
    for _ in 1..=6 {
        let is_fork_server = |pid: &i32| process::title(*pid).as_deref() == Some(FORK_SERVER_TITLE);
        wait_some("the daemon has a fork server", || process::children(daemon).into_iter().find(is_fork_server));
        process::signal(daemon, Signal::KILL);
        daemon = daemon_after(&lab, Some(daemon));
    }
    assert_keeps_running(&lab, worker);
}

#[test]
fn daemons_with_different_pidfiles_still_find_the_workers() {
    let lab = plan().loopback();
    lab.run_standard();
    let worker = worker(&lab);
    for name in ["second", "third"] {
        lab.kill("a");
        lab.spawn_with("a", &["-P", lab.node_dir("a").join(name).to_str().unwrap()]);
        wait_for("it answers", || lab.ctl("a", &["status"]).code == 0);
        assert_keeps_running(&lab, worker);
    }
    assert_eq!((lab.stop("a"), lab.running("a"), lab.pidfile("a").exists()), (0, 0, false));
}

#[test]
fn daemon_with_a_copied_state_directory_does_not_adopt_foreign_workers() {
    let lab = plan().set("lease", "600").loopback();
    lab.run_standard();
    let worker = worker(&lab);
    lab.kill("a");
    lab.stop("w");
    fs::copy(lab.state_dir("a").join("workers"), lab.state_dir("w").join("workers")).unwrap();
    lab.start("w");
    assert!(lab.res("w").worker != Some(worker) && adoption_socket(&lab.node_dir("a")).is_some());
}

#[test]
fn hint_to_start_the_daemon_includes_the_previous_options() {
    let lab = plan().loopback();
    lab.start("a");
    lab.kill("a");
    let stderr = lab.ctl("a", &["status"]).stderr;
    let options = format!(" -P {} -s {}\n", lab.pidfile("a").display(), lab.state_dir("a").display());
    assert!(stderr.ends_with(&options), "{stderr}");
}

#[test]
fn worker_events_under_a_frozen_daemon_keep_their_own_timestamps() {
    let lab = plan().loopback();
    lab.run_standard();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    let woken = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    lab.signal("a", Signal::CONT);
    lab.wait_status("a", "secondary", "stopped");
    let history = lab.ctl_history("a", &["--json"]);
    for text in ["\"hook\":\"stop\"", "from stopping to stopped"] {
        let event: serde_json::Value = history.lines().find(|line| line.contains(text)).unwrap().parse().unwrap();
        assert!(u128::from(event["unix_ms"].as_u64().unwrap()) < woken, "{woken}: {history}");
    }
}

#[test]
fn worker_events_under_a_frozen_daemon_reach_the_next_daemons_history() {
    let lab = plan().loopback();
    lab.run_standard();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    lab.kill("a");
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    for text in ["the lease is lost", "from stopping to stopped"] {
        wait_for(text, || lab.ctl_history("a", &[]).matches(text).count() == 1);
    }
}

#[test]
fn worker_without_daemon_retries_a_failing_stop_until_a_daemon_starts() {
    let lab = plan().loopback();
    lab.allow_overlap();
    lab.run_standard();
    let worker = worker(&lab);
    lab.before_hook("a", "stop", "exit 1");
    lab.kill("a");
    lab.wait_call("a", "stop res", 4);
    lab.start("a");
    wait_for("it makes way", || !process::alive(worker));
    lab.clear_before("a", "stop");
    lab.wait_stopped("a");
}

/// While there is no fork server, nothing would replace a daemon that dies.
#[test]
fn a_dead_fork_server_is_replaced_without_waiting_for_the_periodic_check() {
    let lab = in_background(plan());
    let mut dead = find_by_title(&lab, FORK_SERVER_TITLE);
    // The periodic check recreates a missing pidfile before it replaces the fork server. A round in which that check
    // happens to run proves nothing, so another round follows.
    wait_for("a fork server is replaced before the next periodic check", || {
        fs::remove_file(lab.pidfile("a")).unwrap();
        process::signal(dead, Signal::KILL);
        wait_for("it is dead", || !process::alive(dead));
        dead = find_by_title(&lab, FORK_SERVER_TITLE);
        !lab.pidfile("a").exists()
    });
    assert_eq!(lab.count("a", "stop res"), 0);
}

mod slow {
    use super::*;

    #[test]
    fn adopted_worker_that_dies_or_freezes_is_replaced() {
        for signal in [Signal::KILL, Signal::STOP] {
            let lab = plan().loopback();
            lab.run_standard();
            let old = worker(&lab);
            lab.kill("a");
            lab.start("a");
            assert_keeps_running(&lab, old);
            process::signal(old, signal);
            wait_for("it is gone", || !process::alive(old));
            assert_keeps_running(&lab, worker(&lab));
            assert!(!lab.log_text("a").contains("temporary failure"));
        }
    }

    #[test]
    fn hung_standby_daemon_is_replaced_and_can_take_over() {
        let lab = in_background(plan());
        assert_eq!(lab.ctl("a", &["switchover", "res", "b"]).code, 0);
        let first = daemon_after(&lab, None);
        pause(BEYOND_LEASE);
        process::freeze(first);
        assert_stays(Duration::from_secs(6), "nothing is saved by haste", || process::alive(first));
        daemon_after(&lab, Some(first));
        lab.wait_status("a", "secondary", "stopped");
        lab.power_off("b");
        lab.wait_status("a", "primary", "run");
    }

    #[test]
    fn two_nodes_hung_daemon_is_replaced_before_its_host_is_fenced() {
        for (role, other, primary) in [("primary", "secondary", "a"), ("secondary", "primary", "b")] {
            let lab = Plan::new(&["a", "b"]).loopback();
            lab.set_fence_script("exit 1", "");
            lab.start("b");
            assert_eq!(run(&mut lab.daemon_command("a", &[])).code, 0);
            lab.role("a", role);
            lab.role("b", other);
            lab.wait_status(primary, "primary", "run");
            pause(BEYOND_LEASE);
            let first = daemon_after(&lab, None);
            process::freeze(first);
            daemon_after(&lab, Some(first));
            assert_stays(BEYOND_LEASE, "it runs on", || lab.running(primary) == 1);
            assert_eq!(lab.count("b", "fence res a"), 0, "as {role}");
        }
    }
}
