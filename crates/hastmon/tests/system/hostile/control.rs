//! Tests of who may send commands: nobody over the network, and on the control socket only its owner. Commands also
//! work while a worker is stuck.

use std::fs;
use std::mem::MaybeUninit;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::inotify::{self, ReadFlags, WatchFlags};
use rustix::io::Errno;
use rustix::process::Signal;

use super::client::inquire;
use super::{assert_undisturbed, history, wait_line, wait_steady};
use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{self, Key, SECONDARY, decode, get};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

/// Exit codes from sysexits: another daemon holds the socket; a file is unavailable.
const TEMPORARY: i32 = 75;
const UNAVAILABLE: i32 = 69;

#[test]
fn role_cannot_be_set_over_the_network_even_with_the_key() {
    const SECRET: &str = "correct horse battery";
    let lab =
        Plan::new(&["a", "b", "w"]).in_resource(&format!("key {{ algorithm SHA256 secret \"{SECRET}\" }}")).loopback();
    lab.run_standard();
    wait_steady(&lab);
    let before = history(&lab);
    let answer = peer::set_role(lab.ip("w"), lab.listen_address("a"), SECONDARY, Some(&Key::new("SHA256", SECRET)));
    assert_eq!(get(&decode(&answer.expect("an answer")), "role0"), None);
    wait_line(&lab, "a", &format!("refused {}: the peer uses protocol 0", lab.ip("w")));
    assert_eq!(lab.res("a").role, "primary");
    assert_undisturbed(&lab, &before);
}

/// The inotify events for a file since the watch began.
fn file_events(watch: &impl std::os::fd::AsFd, name: &str) -> Vec<ReadFlags> {
    let mut space = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(watch, &mut space);
    let mut seen = Vec::new();
    loop {
        match events.next() {
            Ok(event) if event.file_name().is_some_and(|have| have.to_bytes() == name.as_bytes()) => {
                seen.push(event.events());
            }
            Ok(_) => {}
            Err(Errno::AGAIN) => return seen,
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn control_socket_is_owner_only_from_its_creation() {
    let lab = Plan::new(&["a", "b"]).loopback();
    let watch = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&watch, lab.node_dir("a"), WatchFlags::CREATE | WatchFlags::ATTRIB | WatchFlags::MOVED_TO)
        .unwrap();
    // Start the daemon with the most permissive umask.
    let daemon = lab.daemon_command("a", &["-F"]);
    let mut command = Command::new("sh");
    command.args(["-c", "umask 0; exec \"$@\"", "sh"]).arg(daemon.get_program()).args(daemon.get_args());
    command.env(process::MARK, lab.node_dir("a")).stdin(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    wait_for("it answers", || lab.res("a").role == "init");
    let socket = fs::metadata(lab.control_socket("a")).unwrap();
    assert_eq!(socket.permissions().mode() & 0o7777, 0o600);
    assert_eq!(file_events(&watch, "control"), [ReadFlags::CREATE], "created as it is, and never changed");
    process::signal(child.id().cast_signed(), Signal::TERM);
    child.wait().unwrap();
    assert!(!lab.control_socket("a").exists());
}

/// Runs a daemon for node a that is expected to exit by itself.
fn run_failing_daemon(lab: &Lab) -> Output {
    let own = |name: &str| lab.dir().join(name).display().to_string();
    let arguments = ["-F", "-P", &own("pid-2"), "-s", &own("state-2")];
    run(&mut lab.daemon_command("a", &arguments))
}

#[test]
fn symlink_at_the_control_socket_path_is_not_followed() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start("b");
    let dir = lab.dir();
    fs::write(dir.join("file"), "precious").unwrap();
    drop(std::os::unix::net::UnixListener::bind(dir.join("dead")).unwrap());
    let inode = |path: &Path| fs::symlink_metadata(path).map(|file| file.ino()).ok();
    for target in [dir.join("file"), dir.join("nowhere"), dir.join("dead"), lab.control_socket("b")] {
        let _ = fs::remove_file(lab.control_socket("a"));
        symlink(&target, lab.control_socket("a")).unwrap();
        let before = (inode(&target), inode(&lab.control_socket("a")));
        let output = run_failing_daemon(&lab);
        assert_eq!(output.code, UNAVAILABLE, "{output:?}");
        assert!(output.stderr.contains("exists and is not a socket"), "{output:?}");
        assert_eq!((inode(&target), inode(&lab.control_socket("a"))), before, "{}", target.display());
    }
    assert_eq!(fs::read_to_string(dir.join("file")).unwrap(), "precious");
    assert_eq!(lab.res("b").role, "init");
}

#[test]
fn control_socket_is_taken_over_only_from_a_dead_daemon() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start("a");
    let in_use = |what: &str| {
        let output = run_failing_daemon(&lab);
        assert_eq!(output.code, TEMPORARY, "{what}: {output:?}");
        assert!(output.stderr.contains("Another daemon answers on the control socket"), "{what}: {output:?}");
    };
    in_use("it runs");
    lab.signal("a", Signal::STOP);
    in_use("it is frozen");
    lab.signal("a", Signal::CONT);
    assert_eq!(lab.res("a").role, "init", "it is still the one that answers");
    lab.kill("a");
    assert!(lab.control_socket("a").exists(), "nobody has removed it");
    lab.start("a");
    assert_eq!(lab.res("a").role, "init");
    assert_eq!(fs::metadata(lab.control_socket("a")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn status_reports_a_stuck_worker_and_its_last_known_state() {
    // A worker is reported after two silent heartbeats, and replaced after six or before its lease ends.
    let lab = Plan::new(&["a", "b", "w"]).set("heartbeat_interval", "4").set("lease", "1h").loopback();
    lab.run_standard();
    let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
    process::signal(worker, Signal::STOP);
    let mut status = String::new();
    wait_for("status says that it is stuck", || {
        let output = lab.ctl("a", &["status"]);
        assert_eq!(output.code, 0);
        status = output.stdout;
        status.contains("\n  stuck: the worker has been silent for ")
    });
    for line in ["  role: primary", &format!("  workerpid: {worker}"), "  state: run"] {
        assert!(status.lines().any(|have| have == line), "{line:?} in {status}");
    }
    wait_line(&lab, "a", "[res] the worker has not responded for");
    let answer = inquire(lab.ip("b"), lab.listen_address("a")).expect("peers are answered, too");
    assert!(answer.fields().get("stuck_ms0").is_some(), "{answer:?}");
    let reloaded = lab.ctl("a", &["reload"]);
    assert_eq!(reloaded.code, 0, "{}", reloaded.stderr);

    process::signal(worker, Signal::CONT);
    wait_line(&lab, "a", "[res] the worker is responding again");
    wait_for("it is as before", || {
        !lab.ctl("a", &["status"]).stdout.contains("stuck") && lab.res("a").remotes[0].1.as_deref() == Some("connected")
    });
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.running("a")), (1, 0, 1));
    assert_eq!(lab.res("b").role, "secondary");
}

#[test]
fn silent_control_clients_do_not_block_others_for_long() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start("a");
    let silent: Vec<_> =
        (0..80).map(|_| std::os::unix::net::UnixStream::connect(lab.control_socket("a")).unwrap()).collect();
    wait_for("there is room again", || lab.res("a").role == "init");
    assert_eq!(lab.res("a").role, "init", "the room lasts while the clients keep their sockets");
    drop(silent);
}
