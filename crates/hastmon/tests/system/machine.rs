//! Tests of a machine that runs out of descriptors, processes, memory or disk space, or whose clock is set. The daemon
//! must stay up, report the problem, leave the service alone and recover afterwards.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};

use hastmon_harness::command::run;
use hastmon_harness::hosts::are_skipped;
use hastmon_harness::lab::{FORK_SERVER_TITLE, Lab};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::programs::hastmon;
use hastmon_harness::time::{wait_for, wait_some};

const PRIMARY: &str = "hastmon: res (primary)";

/// These nodes, with a lease that outlasts every fault of these tests.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "1h").set("stop_timeout", "30")
}

/// Two nodes with five heartbeats per second and no witness. With the usual `complaint_count`, `b` would take the resource
/// if the test needs more than 0.6 s to make `a` the primary.
fn pair() -> Plan {
    plan(&["a", "b"]).set("heartbeat_interval", "200ms").set("complaint_count", "300")
}

/// Three nodes. The heartbeat is one second, so that a busy machine is not mistaken for a dead one.
fn trio() -> Plan {
    Plan::new(&["a", "b", "w"]).set("lease", "5").set("stop_timeout", "5")
}

fn alone() -> Plan {
    plan(&["a"]).set("heartbeat_interval", "200ms")
}

pub(crate) fn wait_logged(lab: &Lab, node: &str, text: &str) {
    wait_for(&format!("'{text}' is logged"), || lab.log_text(node).contains(text));
}

fn times_logged(lab: &Lab, node: &str, text: &str) -> usize {
    lab.log_text(node).matches(text).count()
}

/// Lowers a resource limit of a running process. What the process already has is not affected.
fn limit(pid: i32, resource: Resource, to: u64) {
    let limit = Rlimit { current: Some(to), maximum: getrlimit(resource).maximum };
    prlimit(Pid::from_raw(pid), resource, limit).unwrap();
}

fn no_limit(pid: i32, resource: Resource) {
    prlimit(Pid::from_raw(pid), resource, getrlimit(resource)).unwrap();
}

pub(crate) fn worker(lab: &Lab) -> i32 {
    wait_some("there is a worker", || lab.worker("a", PRIMARY))
}

/// Asserts that the resource was started once and never stopped.
pub(crate) fn assert_undisturbed(lab: &Lab, service: &[(String, i32)]) {
    assert_eq!(lab.services("a"), service);
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res")), (1, 0));
    assert_eq!(lab.res("a").role, "primary");
}

// Descriptors

/// A limit below every descriptor number that a process could newly get.
const NO_DESCRIPTOR: u64 = 3;

#[test]
fn daemon_without_descriptors_keeps_its_service_and_accepts_again_later() {
    let lab = trio().loopback();
    lab.run_standard();
    let service = lab.services("a");
    limit(lab.pid("a"), Resource::Nofile, NO_DESCRIPTOR);
    // Open connections need no descriptor, but a restarted witness must connect again.
    assert_eq!(lab.stop("w"), 0);
    lab.start("w");
    lab.role("w", "watchdog");
    wait_logged(&lab, "a", "[WARNING] cannot accept connections on the network: Too many open files (os error 24)");
    // The witness gets no reply, but the secondary stays connected to the primary.
    wait_for("the watchdog complains", || lab.res("w").complaints > 4);
    wait_logged(&lab, "b", "staying secondary: a primary is connected");
    assert_eq!(lab.res("b").role, "secondary");
    // A reload fails in this state, and the configuration stays unchanged.
    lab.signal("a", Signal::HUP);
    wait_logged(
        &lab,
        "a",
        "[ERROR] reload failed, the previous configuration stays in effect: Cannot read the configuration",
    );
    no_limit(lab.pid("a"), Resource::Nofile);
    lab.wait_status("w", "watchdog", "run");
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);
    let logged = times_logged(&lab, "a", "cannot accept connections on the network");
    assert!(logged < 5, "it is tried five times a second, and logged {logged} times");
}

#[test]
fn daemon_without_descriptors_restarts_its_worker_when_it_can() {
    let lab = pair().loopback();
    lab.run_standard();
    let (service, old) = (lab.services("a"), worker(&lab));
    limit(lab.pid("a"), Resource::Nofile, NO_DESCRIPTOR);
    process::signal(old, Signal::KILL);
    wait_logged(
        &lab,
        "a",
        "[WARNING] [res] cannot start a worker process, trying again: Too many open files (os error 24)",
    );
    lab.wait_call("b", "disconnect res", 1);
    no_limit(lab.pid("a"), Resource::Nofile);
    wait_for("there is a new worker", || lab.worker("a", PRIMARY).is_some_and(|new| new != old));
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);
    assert_eq!(times_logged(&lab, "a", "cannot start a worker process"), 1);
}

#[test]
fn worker_without_descriptors_leaves_its_resource_alone_and_recovers() {
    let lab = trio().set("attempts", "2").loopback();
    lab.run_standard();
    let (service, worker) = (lab.services("a"), worker(&lab));
    limit(worker, Resource::Nofile, NO_DESCRIPTOR);
    wait_logged(&lab, "a", "Too many open files (os error 24); no more files may be opened (ulimit -n)");
    wait_logged(
        &lab,
        "a",
        "[ERROR] [res] cannot run the status script; leaving the resource as it is (last seen running)",
    );
    wait_for("the watchdog complains", || lab.res("w").complaints > 4);
    no_limit(worker, Resource::Nofile);
    lab.wait_status("a", "primary", "run");
    lab.wait_status("w", "watchdog", "run");
    assert_undisturbed(&lab, &service);
    assert_eq!(lab.worker("a", PRIMARY), Some(worker));
}

// Processes

/// An unused user id, so that only this test's processes count against its limit. Root has no such limit.
fn unused_uid() -> u32 {
    1_000_000_000 + std::process::id()
}

/// Starts a node's daemon as the unused user, after giving that user the node's files and a copy of the program. Names
/// are resolved only through /etc/hosts.
fn start_as_unused_user(lab: &Lab, node: &str) {
    let user = unused_uid();
    let program = lab.node_dir(node).join("hastmon");
    fs::copy(hastmon(), &program).unwrap();
    fs::write(lab.dir().join("names"), "hosts: files\n").unwrap();
    fs::set_permissions(lab.dir(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::set_permissions(lab.dir().join("events"), fs::Permissions::from_mode(0o666)).unwrap();
    for path in ["", "run", "before", "res.sh", "hastmon"] {
        chown(lab.node_dir(node).join(path), Some(user), Some(user)).unwrap();
    }
    fs::create_dir(lab.state_dir(node)).unwrap();
    chown(lab.state_dir(node), Some(user), Some(user)).unwrap();
    let prepare = format!(
        "mount --bind {} /etc/nsswitch.conf; shift; exec setpriv --reuid {user} --regid {user} --clear-groups \"$0\" \"$@\"",
        lab.dir().join("names").display()
    );
    lab.start_under(
        node,
        &["unshare", "--mount", "--propagation", "private", "sh", "-c", &prepare, program.to_str().unwrap()],
    );
}

/// Sets the process limit of one of that user's processes. It runs as that user, because some containers do not let
/// root set limits for others.
fn limit_processes(pid: i32, to: &str) {
    let user = unused_uid().to_string();
    let prlimit = ["prlimit", "--pid", &pid.to_string(), &format!("--nproc={to}:")].map(str::to_owned);
    let output =
        run(Command::new("setpriv").args(["--reuid", &user, "--regid", &user, "--clear-groups"]).args(prlimit));
    assert_eq!(output.code, 0, "{}", output.stderr);
}

fn no_limit_to_processes(pid: i32) {
    limit_processes(
        pid,
        &getrlimit(Resource::Nproc).current.map_or("unlimited".to_owned(), |number| number.to_string()),
    );
}

#[test]
fn worker_and_daemon_recover_from_a_process_limit() {
    if are_skipped() {
        return;
    }
    let lab = pair().set("attempts", "2").loopback();
    // The daemon resolves this name at each connection attempt, in a thread that counts against the process limit.
    let text = lab.standard_config();
    lab.write_config(&text.replacen("\t\tremote ", "\t\tremote nowhere.invalid ", 1));
    start_as_unused_user(&lab, "a");
    lab.start("b");
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let (service, old) = (lab.services("a"), worker(&lab));

    limit_processes(old, "1");
    wait_logged(
        &lab,
        "a",
        "Resource temporarily unavailable (os error 11); no more processes may be started (ulimit -u, pids.max)",
    );
    wait_logged(
        &lab,
        "a",
        "[ERROR] [res] cannot run the status script; leaving the resource as it is (last seen running)",
    );

    no_limit_to_processes(old);
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);
    assert_eq!(worker(&lab), old);

    let starters = [lab.pid("a"), lab.worker("a", FORK_SERVER_TITLE).unwrap()];
    starters.iter().for_each(|pid| limit_processes(*pid, "1"));
    wait_logged(
        &lab,
        "a",
        "cannot find the address of nowhere.invalid: Resource temporarily unavailable (os error 11)",
    );
    lab.write_config(&text);
    lab.signal("a", Signal::HUP);
    wait_logged(
        &lab,
        "a",
        "[ERROR] reload failed, the previous configuration stays in effect: Cannot read the configuration",
    );
    process::signal(old, Signal::KILL);
    wait_logged(
        &lab,
        "a",
        "cannot start a worker process, trying again: Resource temporarily unavailable (os error 11)",
    );
    starters.iter().for_each(|pid| no_limit_to_processes(*pid));
    wait_for("there is a new worker", || lab.worker("a", PRIMARY).is_some_and(|new| new != old));
    lab.wait_status("a", "primary", "run");
    lab.signal("a", Signal::HUP);
    wait_logged(&lab, "a", "the configuration is in force");
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);
}

// Memory

/// Makes the daemon and its workers allocate some memory in advance, so that their first request to the system is for a
/// new process. A Rust process aborts if its own allocation fails. Unless this variable is set, the daemon sets it for
/// its workers so that they keep no reserve.
const PREALLOCATE_MEMORY: [&str; 2] = ["env", "GLIBC_TUNABLES=glibc.malloc.top_pad=8388608"];

/// Prevents a process from getting more memory from the system, even after it has freed some.
fn limit_memory(pid: i32) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmSize:")).unwrap();
    let has = line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10;
    limit(pid, Resource::As, has - (1 << 20));
}

#[test]
fn lack_of_memory_for_a_new_process_does_not_affect_the_service() {
    let lab = pair().set("attempts", "2").loopback();
    lab.start_under("a", &PREALLOCATE_MEMORY);
    lab.start("b");
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    let service = lab.services("a");
    let (daemon, old) = (lab.pid("a"), worker(&lab));
    limit_memory(old);
    wait_logged(&lab, "a", "Cannot allocate memory (os error 12); there is not enough memory for another process");
    wait_logged(
        &lab,
        "a",
        "[ERROR] [res] cannot run the status script; leaving the resource as it is (last seen running)",
    );
    no_limit(old, Resource::As);
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);

    limit_memory(daemon);
    // Kill the fork server too, so that the daemon itself must start a process.
    process::signal(lab.worker("a", FORK_SERVER_TITLE).unwrap(), Signal::KILL);
    process::signal(old, Signal::KILL);
    wait_logged(&lab, "a", "cannot start a worker process, trying again: Cannot allocate memory (os error 12)");
    no_limit(daemon, Resource::As);
    wait_for("there is a new worker", || lab.worker("a", PRIMARY).is_some_and(|new| new != old));
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);
}

// Disks

/// A wrapper that mounts a 64 KiB disk visible only to the daemon, and runs `before` on it. The disk holds the pidfile
/// and the files beside it.
fn on_a_small_disk(lab: &Lab, before: &str) -> Vec<String> {
    let disk = lab.node_dir("a").join("disk");
    fs::create_dir_all(&disk).unwrap();
    let prepare = format!(
        "mount -t tmpfs -o size=64k,mode=755 none {disk} && cd {disk} && {before}; exec \"$@\" -P {disk}/pid",
        disk = disk.display()
    );
    ["unshare", "--mount", "--propagation", "private", "sh", "-c", &prepare, "sh"].map(str::to_owned).into()
}

fn start_on(lab: &Lab, wrapper: &[String]) {
    lab.start_under("a", &wrapper.iter().map(String::as_str).collect::<Vec<_>>());
}

/// The path of a running daemon's private disk, as seen from the test.
fn disk(lab: &Lab) -> PathBuf {
    let inside = lab.node_dir("a").join("disk");
    Path::new(&format!("/proc/{}/root", lab.pid("a"))).join(inside.strip_prefix("/").unwrap())
}

/// Fills the disk completely.
fn fill(disk: &Path) {
    let error = fs::write(disk.join("filler"), vec![0; 1 << 20]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
}

#[test]
fn full_log_disk_stops_nothing_and_lost_lines_are_counted() {
    if are_skipped() {
        return;
    }
    let lab = alone().loopback();
    start_on(&lab, &on_a_small_disk(&lab, "exec 2>>log"));
    let log = || fs::read_to_string(disk(&lab).join("log")).unwrap();
    wait_for("it logs there", || log().contains("started on node a"));
    fill(&disk(&lab));
    // Each role change logs a few lines, and some of them still fit into the last block.
    for _ in 0..20 {
        lab.role("a", "secondary");
        lab.role("a", "primary");
    }
    lab.wait_status("a", "primary", "run");
    fs::remove_file(disk(&lab).join("filler")).unwrap();
    wait_for("the loss is reported", || {
        lab.role("a", "secondary");
        lab.role("a", "primary");
        log().contains("log lines were lost: stderr did not take them.")
    });
    assert_eq!(lab.stop("a"), 0);
}

#[test]
fn unwritable_log_stops_nothing() {
    let lab = alone().loopback();
    lab.start_under("a", &["sh", "-c", "exec \"$@\" 2>/dev/full", "sh"]);
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.stop("a"), 0);
    assert_eq!(lab.log_text("a"), "");
}

#[test]
fn closed_log_pipe_stops_nothing() {
    let lab = alone().loopback();
    // `true` exits at once, which closes the reading end of the pipe.
    lab.start_under(
        "a",
        &[
            "sh",
            "-c",
            "mkfifo \"$HASTMON_LAB/pipe\"; true <\"$HASTMON_LAB/pipe\" & exec \"$@\" 2>\"$HASTMON_LAB/pipe\"",
            "sh",
        ],
    );
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.stop("a"), 0);
}

#[test]
fn full_pidfile_disk_is_an_error_only_at_startup() {
    if are_skipped() {
        return;
    }
    let lab = pair().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    let full = on_a_small_disk(&lab, "head -c 1000000 /dev/zero >filler 2>/dev/null");
    lab.spawn_under("a", &full.iter().map(String::as_str).collect::<Vec<_>>(), &[]);
    assert_eq!(lab.wait_exit("a"), 73);
    wait_logged(
        &lab,
        "a",
        "/disk/pid: No space left on device (os error 28); make room there, or name a file elsewhere with -P",
    );

    start_on(&lab, &on_a_small_disk(&lab, "true"));
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let (service, old) = (lab.services("a"), worker(&lab));
    fill(&disk(&lab));
    process::signal(old, Signal::KILL);
    wait_for("there is a new worker", || lab.worker("a", PRIMARY).is_some_and(|new| new != old));
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);
    fs::remove_file(disk(&lab).join("filler")).unwrap();
    let pids = || fs::read_dir(disk(&lab)).unwrap().count();
    assert!(pids() > 0);
    assert_eq!(lab.stop("a"), 0);
    assert_eq!(lab.running("a"), 0);
}

#[test]
fn read_only_file_system_is_an_error_only_at_startup() {
    if are_skipped() {
        return;
    }
    let lab = pair().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    let read_only = on_a_small_disk(&lab, "mount -o remount,ro .");
    lab.spawn_under("a", &read_only.iter().map(String::as_str).collect::<Vec<_>>(), &[]);
    assert_eq!(lab.wait_exit("a"), 73);
    wait_logged(&lab, "a", "/disk/pid: Read-only file system (os error 30)");

    start_on(&lab, &on_a_small_disk(&lab, "true"));
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let (service, old) = (lab.services("a"), worker(&lab));
    // As after a disk error, no file can be opened for writing, but open files stay usable.
    let inside = |command: &str| {
        let text = command.replace("DISK", &lab.node_dir("a").join("disk").display().to_string());
        let pid = lab.pid("a").to_string();
        let output = run(Command::new("nsenter").args(["-t", &pid, "-m", "sh", "-c", &text]));
        assert_eq!(output.code, 0, "{}", output.stderr);
    };
    inside("mount --bind DISK DISK && mount -o remount,bind,ro DISK");
    process::signal(old, Signal::KILL);
    wait_logged(
        &lab,
        "a",
        "[WARNING] [res] continuing without a lock against a second worker: cannot open the pidfile",
    );
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);

    inside("umount DISK");
    let second = worker(&lab);
    process::signal(second, Signal::KILL);
    wait_for("there is a new worker", || lab.worker("a", PRIMARY).is_some_and(|new| new != second));
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, &service);
    assert_eq!(times_logged(&lab, "a", "continuing without a lock"), 1, "it has its lock again");
    inside("mount --bind DISK DISK && mount -o remount,bind,ro DISK");
    assert_eq!(lab.stop("a"), 0);
    assert_eq!(lab.running("a"), 0);
}

// Clocks

pub(crate) const YEAR_S: i64 = 365 * 24 * 3600;

/// Builds the preload library that shifts a process's time of day. It uses the C compiler that also links the tests.
fn build_clock(lab: &Lab) -> String {
    let library = lab.dir().join("clock.so").display().to_string();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/clock.c");
    let output = run(Command::new("cc").args(["-shared", "-fPIC", "-Wall", "-Werror", "-o", &library, source]));
    assert_eq!(output.code, 0, "{}", output.stderr);
    library
}

pub(crate) fn set_clock(lab: &Lab, node: &str, seconds: i64) {
    let path = lab.node_dir(node).join("shift");
    fs::write(path.with_extension("new"), format!("{seconds}\n")).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

/// Starts all daemons with separately adjustable clocks and sets their standard roles.
pub(crate) fn run_with_clocks(lab: &Lab) {
    let library = format!("LD_PRELOAD={}", build_clock(lab));
    for node in lab.nodes() {
        let shift = format!("SHIFT={}", lab.node_dir(node).join("shift").display());
        lab.start_under(node, &["env", &library, &shift]);
    }
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    lab.wait_status("w", "watchdog", "run");
    wait_for("all are connected", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
}

/// Like `assert_undisturbed`, but allows the extra `start` that follows a `status` timeout and finds the resource
/// running.
fn assert_undisturbed_but_started_again(lab: &Lab, service: &[(String, i32)]) {
    assert_eq!(lab.services("a"), service);
    assert_eq!((lab.count("a", "up res"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn daemon_restart_keeps_the_resource_running_despite_a_full_pidfile_disk() {
    check_restart_on_full_disk(|lab| lab.kill("a"));
    check_restart_on_full_disk(|lab| assert_eq!((lab.ctl("a", &["leave"]).code, lab.wait_exit("a")), (0, 0)));
}

#[test]
fn failed_stop_is_recorded_in_the_state_file_on_a_full_disk() {
    if are_skipped() {
        return;
    }
    let lab = runs_on_a_small_disk();
    fill(&disk(&lab));
    // Keep the disk open, because it exists only as long as something refers to it.
    let disk = fs::File::open(disk(&lab)).unwrap();
    lab.allow_overlap();
    lab.before_hook("a", "stop", "exit 1");
    lab.kill("a");
    lab.wait_call("a", "stop res", 3);
    let state_file = rustix::fs::statat(&disk, "pid.res~runs", rustix::fs::AtFlags::empty());
    assert!(state_file.is_ok_and(|state_file| state_file.st_size > 0), "{}", lab.log_text("a"));
}

fn runs_on_a_small_disk() -> Lab {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    ["b", "w"].iter().for_each(|node| lab.start(node));
    start_on(&lab, &on_a_small_disk(&lab, ":"));
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    lab
}

fn check_restart_on_full_disk(end: impl FnOnce(&Lab)) {
    if are_skipped() {
        return;
    }
    let lab = runs_on_a_small_disk();
    let (disk, inside) = (disk(&lab), lab.node_dir("a").join("disk/pid"));
    let worker = lab.worker("a", PRIMARY).unwrap();
    fill(&disk);
    end(&lab);
    let enter = format!("exec nsenter -m -t {worker} \"$@\" -P {}", inside.display());
    lab.start_under("a", &["sh", "-c", &enter, "sh"]);
    wait_for("the worker is adopted", || lab.res("a").worker == Some(worker));
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "stop res"), lab.count("a", "start res")), (0, 1), "{}", lab.log_text("a"));
}

mod slow {
    use super::*;

    #[test]
    fn lease_timeouts_and_connections_with_a_key_ignore_the_time_of_day() {
        let key = "key { algorithm SHA256 secret of-sixteen-bytes-or-more }";
        let lab = trio().in_resource("status_timeout 2").in_resource(key).loopback();
        run_with_clocks(&lab);
        let (service, before, complaints) = (lab.services("a"), lab.log_text("w").len(), lab.res("w").complaints);
        for shift in [YEAR_S, -YEAR_S] {
            for nodes in [["a", "a"], ["b", "w"]] {
                nodes.iter().for_each(|node| set_clock(&lab, node, shift));
                let calls = lab.count("a", "status res");
                lab.wait_call("a", "status res", calls + 3);
            }
        }
        assert_eq!((lab.res("w").state.as_deref(), lab.res("w").complaints), (Some("run"), complaints));
        // Timeouts are not affected either.
        lab.before_hook("a", "status", "log hung; sleep 1000");
        lab.wait_call("a", "hung", 1);
        set_clock(&lab, "a", -YEAR_S);
        wait_logged(&lab, "a", "status: terminated because it ran longer than its limit of 2s (after ");
        lab.clear_before("a", "status");
        lab.wait_status("a", "primary", "run");
        assert_undisturbed_but_started_again(&lab, &service);
        assert!(!lab.log_text("b").contains("lost"), "{}", lab.log_text("b"));
        assert!(!lab.log_text("w")[before..].contains("no connection"), "{}", lab.log_text("w"));
    }
}
