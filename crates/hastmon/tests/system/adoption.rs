//! Tests that a new daemon adopts the workers of its predecessor, and that a hung daemon is replaced in time for that.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::support::command::run;
use crate::support::lab::{FORKER, Lab};
use crate::support::plan::Plan;
use crate::support::process;
use crate::support::time::{PATIENCE, now_ns, pause, stays, wait_for, wait_some};

/// Longer than the lease of the plan.
const BEYOND_LEASE: Duration = Duration::from_secs(4);

fn plan() -> Plan {
    Plan::new(&["a", "b", "w"]).lease()
}

/// The process on `a` whose title contains this text.
fn titled(lab: &Lab, words: &str) -> i32 {
    let is_it = |pid: &i32| process::title(*pid).is_some_and(|title| title.contains(words));
    wait_some(words, || lab.everything("a").into_iter().find(is_it))
}

fn worker(lab: &Lab) -> i32 {
    titled(lab, "(primary)")
}

/// The adoption socket of a worker that waits for a daemon.
fn door(directory: &Path) -> Option<PathBuf> {
    let is_it = |file: &fs::DirEntry| file.file_type().unwrap().is_socket() && file.file_name() != "control";
    fs::read_dir(directory).unwrap().flatten().find(is_it).map(|file| file.path())
}

/// Asserts that this worker keeps running the resource beyond one lease, and that it was started only once.
fn assert_goes_on(lab: &Lab, worker: i32) {
    lab.wait_status("a", "primary", "run");
    stays(BEYOND_LEASE, "the same worker runs it", || process::alive(worker) && lab.running("a") == 1);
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
fn the_same_worker_goes_on_after_a_caller_that_said_nothing_and_ends_in_order() {
    let lab = plan().loopback();
    lab.run_standard();
    let worker = worker(&lab);
    lab.kill("a");
    let address = SockAddr::unix(wait_some("it waits", || door(&lab.node_dir("a")))).unwrap();
    let caller = Socket::new(Domain::UNIX, Type::SEQPACKET, None).unwrap();
    wait_for("it listens", || caller.connect(&address).is_ok());
    caller.set_read_timeout(Some(PATIENCE)).unwrap();
    assert!(rustix::io::read(&caller, &mut [0; 16]).unwrap() > 0);
    drop(caller);
    lab.start("a");
    assert_goes_on(&lab, worker);
    assert!(!lab.ctl("a", &["explain", "res"]).stdout.contains("became primary"));
    assert_eq!((door(&lab.node_dir("a")), lab.stop("a"), lab.running("a")), (None, 0, 0));
    wait_for("all of it has ended", || lab.everything("a").is_empty());
}

#[test]
fn a_worker_is_found_under_a_path_that_no_socket_address_holds() {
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
    wait_some("it waits", || door(&directory));
    start();
    assert_goes_on(&lab, worker);
    assert_eq!(door(&directory), None);
}

#[test]
fn a_worker_without_a_daemon_that_gets_sigterm_stops_its_resource() {
    let lab = plan().loopback();
    lab.run_standard();
    let waits = worker(&lab);
    lab.ctl("a", &["leave"]);
    wait_for("it waits", || door(lab.pidfile("a").parent().unwrap()).is_some());
    process::signal(waits, Signal::TERM);
    lab.wait_status("b", "primary", "run");
    assert_eq!(lab.running("a"), 0);
}

#[test]
fn a_worker_holds_no_tcp_socket() {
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
fn an_adopted_worker_that_dies_or_freezes_is_replaced() {
    for signal in [Signal::KILL, Signal::STOP] {
        let lab = plan().loopback();
        lab.run_standard();
        let old = worker(&lab);
        lab.kill("a");
        lab.start("a");
        assert_goes_on(&lab, old);
        process::signal(old, signal);
        wait_for("it is gone", || !process::alive(old));
        assert_goes_on(&lab, worker(&lab));
        assert!(!lab.log_text("a").contains("temporary failure"));
    }
}

#[test]
fn a_worker_that_answers_too_late_is_dismissed() {
    let lab = plan().set("lease", "600s").loopback();
    lab.run_standard();
    let old = worker(&lab);
    lab.kill("a");
    wait_some("it waits", || door(&lab.node_dir("a")));
    // The exit of its parent would wake the frozen worker.
    wait_for("the forker is gone", || {
        lab.everything("a").into_iter().filter_map(process::title).all(|title| title != FORKER)
    });
    process::freeze(old);
    lab.start("a");
    process::signal(old, Signal::CONT);
    wait_for("it has ended", || !process::alive(old));
    assert!(lab.count("a", "stop res") > 0);
}

#[test]
fn a_daemon_that_hangs_is_replaced_before_its_lease_ends() {
    let lab = in_background(plan());
    let (first, worker) = (daemon_after(&lab, None), worker(&lab));
    assert_goes_on(&lab, worker);
    process::freeze(first);
    daemon_after(&lab, Some(first));
    assert_goes_on(&lab, worker);
    assert_eq!(lab.ctl_history("a", &[]).matches("hastmon has hung").count(), 1);
}

#[test]
fn a_standby_that_hangs_is_replaced_and_takes_over_again() {
    let lab = in_background(plan());
    assert_eq!(lab.ctl("a", &["switchover", "res", "b"]).code, 0);
    let first = daemon_after(&lab, None);
    pause(BEYOND_LEASE);
    process::freeze(first);
    stays(Duration::from_secs(6), "nothing is saved by haste", || process::alive(first));
    daemon_after(&lab, Some(first));
    lab.wait_status("a", "secondary", "stopped");
    lab.power_off("b");
    lab.wait_status("a", "primary", "run");
}

#[test]
fn of_two_hosts_a_daemon_that_hangs_is_replaced_before_its_host_is_turned_off() {
    for (role, other, primary) in [("primary", "secondary", "a"), ("secondary", "primary", "b")] {
        let lab = Plan::new(&["a", "b"]).lease().loopback();
        lab.fence_by("exit 1", "");
        lab.start("b");
        assert_eq!(run(&mut lab.daemon_command("a", &[])).code, 0);
        lab.role("a", role);
        lab.role("b", other);
        lab.wait_status(primary, "primary", "run");
        pause(BEYOND_LEASE);
        let first = daemon_after(&lab, None);
        process::freeze(first);
        daemon_after(&lab, Some(first));
        stays(BEYOND_LEASE, "it runs on", || lab.running(primary) == 1);
        assert_eq!(lab.count("b", "fence res a"), 0, "as {role}");
    }
}

#[test]
fn of_two_hosts_one_that_is_stopped_without_a_worker_is_not_turned_off() {
    let lab = Plan::new(&["a", "b"]).lease().loopback();
    lab.fence_by("exit 1", "");
    ["a", "b"].iter().for_each(|node| lab.start(node));
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    pause(BEYOND_LEASE);
    lab.stop("b");
    stays(BEYOND_LEASE * 2, "it runs on", || lab.running("a") == 1);
    assert_eq!(lab.count("a", "fence res b"), 0);
}

#[test]
fn a_silence_that_the_lease_survives_kills_no_daemon() {
    let lab = in_background(plan().set("lease", "20"));
    let daemon = daemon_after(&lab, None);
    process::freeze(daemon);
    stays(BEYOND_LEASE, "it lives", || process::alive(daemon));
    process::signal(daemon, Signal::CONT);
}

#[test]
fn a_daemon_is_not_killed_when_the_forker_has_stood_still_too() {
    let lab = in_background(plan());
    assert_goes_on(&lab, worker(&lab));
    let both = [titled(&lab, FORKER), daemon_after(&lab, None)];
    both.into_iter().for_each(process::freeze);
    pause(BEYOND_LEASE);
    for pid in both {
        process::signal(pid, Signal::CONT);
        pause(Duration::from_millis(100));
    }
    stays(Duration::from_secs(2), "both live", || both.into_iter().all(process::alive));
}

#[test]
fn a_daemon_that_loses_its_majority_is_not_taken_for_one_that_hangs() {
    let lab = in_background(plan());
    let daemon = daemon_after(&lab, None);
    ["b", "w"].iter().for_each(|node| lab.power_off(node));
    lab.wait_stopped("a");
    stays(Duration::from_secs(2), "it lives", || process::alive(daemon));
}

#[test]
fn in_the_foreground_a_daemon_that_hangs_is_killed_only_under_systemd() {
    for is_service in [false, true] {
        let lab = Plan::new(&["a"]).lease().loopback();
        let path = lab.dir().join("notify");
        let _manager = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
        let socket = format!("NOTIFY_SOCKET={}", if is_service { path.to_str().unwrap() } else { "" });
        lab.start_under("a", &["env", "INVOCATION_ID=1", &socket]);
        lab.role("a", "primary");
        assert_goes_on(&lab, worker(&lab));
        process::freeze(lab.pid("a"));
        lab.wait_stopped("a");
        assert_eq!((!lab.is_up("a"), lab.log_text("a").contains("hastmon has hung")), (is_service, is_service));
    }
}

#[test]
fn only_a_daemon_that_dies_again_and_again_is_followed_after_a_pause() {
    let lab = in_background(plan().set("lease", "20"));
    let (mut daemon, worker) = (daemon_after(&lab, None), worker(&lab));
    for death in 1..=6 {
        let is_forker = |pid: &i32| process::title(*pid).as_deref() == Some(FORKER);
        wait_some("it has a forker", || process::children(daemon).into_iter().find(is_forker));
        let killed_at = now_ns();
        process::signal(daemon, Signal::KILL);
        daemon = daemon_after(&lab, Some(daemon));
        let took = Duration::from_nanos(now_ns() - killed_at);
        assert_eq!(took >= Duration::from_secs(1), death == 6, "{death}: {took:?}");
    }
    assert_goes_on(&lab, worker);
}

#[test]
fn among_originals_nobody_takes_over_while_a_worker_without_a_daemon_stops() {
    for signal in [Signal::KILL, Signal::TERM] {
        let lab = Plan::new(&["a", "b", "w"]).set("stop_timeout", "60").loopback();
        lab.run_standard();
        lab.before("a", "stop", "log begun; sleep 10");
        lab.signal("a", signal);
        lab.wait_call("a", "begun", 1);
        if signal == Signal::TERM {
            // A second SIGTERM terminates the daemon at once.
            lab.stop("a");
        }
        lab.wait_status("b", "primary", "run");
        lab.assert_never_two();
    }
}

#[test]
fn among_originals_nobody_takes_over_while_the_worker_of_a_frozen_daemon_stops() {
    let lab = Plan::new(&["a", "b", "w"]).set("stop_timeout", "60").loopback();
    lab.run_standard();
    lab.before("a", "stop", "sleep 10");
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    lab.assert_never_two();
}

#[test]
fn a_daemon_with_another_pidfile_finds_the_workers_and_so_does_the_one_after_it() {
    let lab = plan().loopback();
    lab.run_standard();
    let worker = worker(&lab);
    for name in ["second", "third"] {
        lab.kill("a");
        lab.spawn_with("a", &["-P", lab.node_dir("a").join(name).to_str().unwrap()]);
        wait_for("it answers", || lab.ctl("a", &["status"]).code == 0);
        assert_goes_on(&lab, worker);
    }
    assert_eq!((lab.stop("a"), lab.running("a"), lab.pidfile("a").exists()), (0, 0, false));
}

#[test]
fn a_daemon_with_a_copy_of_the_state_directory_leaves_the_workers_of_the_original_alone() {
    let lab = plan().set("lease", "600").loopback();
    lab.run_standard();
    let worker = worker(&lab);
    lab.kill("a");
    lab.stop("w");
    fs::copy(lab.state_dir("a").join("workers"), lab.state_dir("w").join("workers")).unwrap();
    lab.start("w");
    assert!(lab.res("w").worker != Some(worker) && door(&lab.node_dir("a")).is_some());
}

#[test]
fn who_has_to_start_the_daemon_is_told_the_options_of_the_last_one() {
    let lab = plan().loopback();
    lab.start("a");
    lab.kill("a");
    let told = lab.ctl("a", &["status"]).stderr;
    let options = format!(" -P {} -s {}\n", lab.pidfile("a").display(), lab.state_dir("a").display());
    assert!(told.ends_with(&options), "{told}");
}

#[test]
fn what_a_worker_does_under_a_frozen_daemon_has_its_own_time_in_the_history() {
    let lab = plan().loopback();
    lab.run_standard();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    let woken = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    lab.signal("a", Signal::CONT);
    lab.wait_status("a", "secondary", "stopped");
    let history = lab.ctl_history("a", &["--json"]);
    for words in ["\"hook\":\"stop\"", "from stopping to stopped"] {
        let event: serde_json::Value = history.lines().find(|line| line.contains(words)).unwrap().parse().unwrap();
        assert!(u128::from(event["unix_ms"].as_u64().unwrap()) < woken, "{woken}: {history}");
    }
}

#[test]
fn what_a_worker_does_under_a_frozen_daemon_is_in_the_history_of_the_next_one() {
    let lab = plan().loopback();
    lab.run_standard();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    lab.kill("a");
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    for words in ["the lease is lost", "from stopping to stopped"] {
        wait_for(words, || lab.ctl_history("a", &[]).matches(words).count() == 1);
    }
}

#[test]
fn without_a_daemon_a_stop_that_fails_is_tried_on_until_the_next_daemon_does_that() {
    let lab = plan().loopback();
    lab.may_overlap();
    lab.run_standard();
    let worker = worker(&lab);
    lab.before("a", "stop", "exit 1");
    lab.kill("a");
    lab.wait_call("a", "stop res", 4);
    lab.start("a");
    wait_for("it makes way", || !process::alive(worker));
    lab.as_usual("a", "stop");
    lab.wait_stopped("a");
}

/// While there is no fork server, nothing would replace a daemon that dies.
#[test]
fn a_dead_fork_server_is_replaced_without_waiting_for_the_periodic_check() {
    let lab = in_background(plan());
    let mut dead = titled(&lab, FORKER);
    let mut delays = Vec::new();
    // The first kill aligns the others with the periodic check, which comes every 5 s. One quick replacement is enough on a busy machine.
    for _ in 0..4 {
        // A fork server that dies young is replaced after a pause.
        pause(Duration::from_secs(1));
        let killed = now_ns();
        process::signal(dead, Signal::KILL);
        wait_for("it is dead", || !process::alive(dead));
        dead = titled(&lab, FORKER);
        delays.push(Duration::from_nanos(now_ns() - killed));
    }
    assert!(delays.iter().skip(1).any(|delay| *delay < Duration::from_secs(2)), "{delays:?}");
    assert_eq!(lab.count("a", "stop res"), 0);
}
