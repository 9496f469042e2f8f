//! Tests of the command line: options, exit codes, messages, and the files that the daemon creates and removes.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rustix::process::Signal;

use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::programs;
use hastmon_harness::time::{wait_for, wait_some};

const USAGE: i32 = 64;
const NO_INPUT: i32 = 66;
const OS_ERROR: i32 = 71;
const TEMPORARY: i32 = 75;
const CONFIG: i32 = 78;

fn hastmon(arguments: &[&str]) -> Output {
    run(Command::new(programs::hastmon()).args(arguments))
}

fn hastmonctl(arguments: &[&str]) -> Output {
    run(Command::new(programs::hastmonctl()).args(arguments))
}

/// Runs the daemon in the foreground, expecting it to exit at once.
fn run_failing_daemon(lab: &Lab) -> Output {
    run(&mut lab.daemon_command("a", &["-F"]))
}

fn pid_in_file(lab: &Lab) -> i32 {
    fs::read_to_string(lab.pidfile("a")).unwrap().trim().parse().unwrap()
}

#[track_caller]
fn assert_usage_error(output: &Output) {
    assert_eq!(output.code, USAGE, "{output:?}");
    let text = output.stderr.to_lowercase();
    assert!(text.contains("usage") || text.contains("--help"), "says how to go on: {output:?}");
    assert_eq!(output.stdout, "");
}

#[test]
fn unknown_option_or_argument_is_a_usage_error() {
    assert_usage_error(&hastmon(&["-x"]));
    assert_usage_error(&hastmon(&["-c"]));
    assert_usage_error(&hastmon(&["more"]));
    assert_usage_error(&hastmonctl(&[]));
    assert_usage_error(&hastmonctl(&["frobnicate"]));
    assert_usage_error(&hastmonctl(&["role"]));
    assert_usage_error(&hastmonctl(&["role", "primary"]));
    assert_usage_error(&hastmonctl(&["role", "master", "all"]));
    assert_usage_error(&hastmonctl(&["status", "-x"]));
}

#[test]
fn help_goes_to_stdout_and_exits_successfully() {
    for output in [hastmon(&["-h"]), hastmonctl(&["-h"])] {
        assert_eq!(output.code, 0, "{output:?}");
        assert!(output.stdout.contains("-c") && output.stderr.is_empty(), "{output:?}");
    }
    for option in ["-d", "-F", "-P", "-n"] {
        assert!(hastmon(&["-h"]).stdout.contains(option), "{option}");
    }
    for word in ["role", "status", "dump"] {
        assert!(hastmonctl(&["-h"]).stdout.contains(word), "{word}");
    }
    for word in ["init", "primary", "secondary", "watchdog"] {
        assert!(hastmonctl(&["role", "-h"]).stdout.contains(word), "{word}");
    }
}

#[test]
fn all_configuration_errors_are_shown_at_once_with_their_locations() {
    let lab = Plan::new(&["a"]).loopback();
    lab.write_config(
        "heartbeet_interval 1\n\
         key { algorithm MD4 secret x }\n\
         resource res {\n\
         exec /bin/true\n\
         on a {\n\
         remote none\n\
         priority -5\n\
         }\n\
         }\n\
         resource res {\n\
         exec /bin/true\n\
         on a { remote none }\n\
         }\n",
    );
    let config = lab.config().display().to_string();
    for output in [run_failing_daemon(&lab), run(&mut lab.daemon_command("a", &[])), lab.ctl("a", &["status"])] {
        assert_eq!(output.code, CONFIG, "{output:?}");
        for location in ["1:1", "2:17", "7:10", "10:10"] {
            assert!(output.stderr.contains(&format!("{config}:{location}")), "{location} in {}", output.stderr);
        }
        assert!(output.stderr.contains("heartbeet_interval 1") && output.stderr.contains('^'), "{}", output.stderr);
        assert!(output.stderr.contains("did you mean"), "{}", output.stderr);
        assert_eq!(output.stdout, "");
    }
    assert!(!lab.pidfile("a").exists() && !lab.control_socket("a").exists());
}

#[test]
fn resource_without_a_section_for_this_node_is_a_configuration_error() {
    let lab = Plan::new(&["a", "b"]).loopback();
    let output = lab.ctl("zz", &["dump"]);
    assert_eq!(output.code, CONFIG, "{output:?}");
    assert!(output.stderr.contains("zz") && output.stderr.contains("res"), "{}", output.stderr);
}

#[test]
fn missing_configuration_file_is_named_in_the_error() {
    let lab = Plan::new(&["a"]).loopback();
    fs::remove_file(lab.config()).unwrap();
    for output in [run_failing_daemon(&lab), run(&mut lab.daemon_command("a", &[])), lab.ctl("a", &["status"])] {
        assert_eq!(output.code, NO_INPUT, "{output:?}");
        assert!(output.stderr.contains(&lab.config().display().to_string()), "{output:?}");
    }
}

#[test]
fn second_daemon_reports_the_first_and_leaves_it_running() {
    let lab = Plan::new(&["a"]).loopback();
    lab.start("a");
    for arguments in [["-F"].as_slice(), &[]] {
        let output = run(&mut lab.daemon_command("a", arguments));
        assert_eq!(output.code, TEMPORARY, "{output:?}");
        let expected = format!("Another hastmon is already running, pid: {}", lab.pid("a"));
        assert!(output.stderr.contains(&expected), "{output:?}");
    }
    assert_eq!(pid_in_file(&lab), lab.pid("a"));
    assert_eq!(lab.ctl("a", &["status"]).code, 0);
}

#[test]
fn pidfile_is_private_and_is_removed_with_the_control_socket_at_exit() {
    for signal in [Signal::TERM, Signal::INT] {
        let lab = Plan::new(&["a"]).loopback();
        lab.start("a");
        let mode = fs::metadata(lab.pidfile("a")).unwrap().permissions().mode();
        assert_eq!((mode & 0o7777, pid_in_file(&lab)), (0o600, lab.pid("a")));
        lab.signal("a", signal);
        assert_eq!(lab.wait_exit("a"), 0);
        assert!(!lab.pidfile("a").exists() && !lab.control_socket("a").exists());
    }
}

#[test]
fn files_left_by_a_killed_daemon_do_not_block_the_next_one() {
    let lab = Plan::new(&["a"]).loopback();
    lab.start("a");
    lab.kill("a");
    assert!(lab.pidfile("a").exists() && lab.control_socket("a").exists());
    lab.start("a");
    assert_eq!(pid_in_file(&lab), lab.pid("a"));
}

#[test]
fn daemon_detaches_from_the_terminal_when_it_is_ready() {
    let lab = Plan::new(&["a"]).loopback();
    let output = run(&mut lab.daemon_command("a", &[]));
    assert_eq!((output.code, output.stdout.as_str()), (0, ""), "{output:?}");
    // The only allowed output is a warning on machines without syslogd, such as containers.
    assert!(output.stderr.lines().all(|line| line.contains("system log")), "{output:?}");
    let status = lab.ctl("a", &["status"]);
    assert_eq!(status.code, 0, "not ready when its start had returned: {status:?}");
    let pid = pid_in_file(&lab);
    for (number, target) in process::descriptors(pid).into_iter().filter(|(number, _)| *number < 3) {
        assert_eq!(target, "/dev/null", "descriptor {number}");
    }
    process::signal(pid, Signal::TERM);
    wait_for("it has ended", || !process::alive(pid));
    assert!(!lab.pidfile("a").exists() && !lab.control_socket("a").exists());
}

/// This is the situation when a dead daemon is restarted automatically.
#[test]
fn startup_errors_without_a_terminal_go_to_syslog() {
    if hastmon_harness::hosts::are_skipped() {
        return;
    }
    let lab = Plan::new(&["a"]).loopback();
    lab.write_config("resource res { exce /x }");
    let path = lab.dir().join("dev");
    fs::create_dir(&path).unwrap();
    let syslog = std::os::unix::net::UnixDatagram::bind(path.join("log")).unwrap();
    let own_log = "touch $0/null && mount --bind /dev/null $0/null && mount --rbind $0 /dev && exec \"$@\" 2>/dev/null";
    let daemon = lab.daemon_command("a", &[]);
    let mut command = std::process::Command::new("unshare");
    command.args(["--mount", "sh", "-c", own_log]).arg(&path).arg(daemon.get_program()).args(daemon.get_args());
    assert_eq!(run(&mut command).code, 78);
    syslog.set_nonblocking(true).unwrap();
    let mut line = [0; 4096];
    let length = syslog.recv(&mut line).unwrap();
    assert!(String::from_utf8_lossy(&line[..length]).contains("exce"));
}

#[test]
fn startup_errors_reach_the_terminal_in_background_mode_too() {
    let lab = Plan::new(&["a"]).loopback();
    for arguments in [["-F"].as_slice(), &[]] {
        // Another test's child may hold a copy of the previous listener between its fork and its exec.
        let taken = wait_some("the address is free", || TcpListener::bind(lab.listen_address("a")).ok());
        let output = run(&mut lab.daemon_command("a", arguments));
        assert!(output.code != 0 && output.stderr.contains(&lab.ip("a").to_string()), "{output:?}");
        drop(taken);
        fs::create_dir(lab.control_socket("a")).unwrap();
        let output = run(&mut lab.daemon_command("a", arguments));
        let socket = lab.control_socket("a").display().to_string();
        assert!(output.code != 0 && output.stderr.contains(&socket), "{output:?}");
        fs::remove_dir(lab.control_socket("a")).unwrap();
        fs::create_dir(lab.pidfile("a")).unwrap();
        let output = run(&mut lab.daemon_command("a", arguments));
        let pidfile = lab.pidfile("a").display().to_string();
        assert!(output.code != 0 && output.stderr.contains(&pidfile), "{output:?}");
        fs::remove_dir(lab.pidfile("a")).unwrap();
    }
    assert!(lab.all_processes("a").is_empty());
}

#[test]
fn forcing_a_primary_without_a_terminal_requires_yes() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start("a");
    let output = lab.ctl("a", &["role", "--force", "primary", "res"]);
    assert_eq!(output.code, USAGE, "{output:?}");
    for part in ["only when the other nodes are certainly off", "Nothing was done", "--yes"] {
        assert!(output.stderr.contains(part), "{part} is missing: {}", output.stderr);
    }
    assert_eq!(lab.res("a").role, "init");
    assert_eq!(lab.ctl("a", &["role", "--force", "--yes", "primary", "res"]).code, 0);
    lab.wait_status("a", "primary", "run");
}

#[test]
fn hastmonctl_names_the_control_socket_that_it_tried() {
    let lab = Plan::new(&["a"]).loopback();
    for arguments in [["status"].as_slice(), &["role", "primary", "all"]] {
        let output = lab.ctl("a", arguments);
        assert_eq!(output.code, OS_ERROR, "{output:?}");
        assert!(output.stderr.contains(&lab.control_socket("a").display().to_string()), "{output:?}");
    }
}

/// Runs `hastmonctl history`. The node is given first, because after this subcommand -n means a count.
fn history(lab: &Lab, node: &str, arguments: &[&str]) -> Output {
    run(Command::new(programs::hastmonctl()).args(["-n", node, "history", "-c"]).arg(lab.config()).args(arguments))
}

#[test]
fn unknown_resource_name_is_reported_with_the_known_ones() {
    let lab = Plan::new(&["a"]).resources(["web".to_owned(), "db".to_owned()]).loopback();
    lab.start("a");
    let expected = "there is no resource wep on this node; there are: web, db";
    let output = lab.ctl("a", &["status", "wep"]);
    // Standard output must stay unchanged for scripts.
    assert_eq!((output.code, output.stdout.as_str()), (1, "wep:\n  error: 1\n"));
    assert!(output.stderr.contains(expected), "{output:?}");
    let output = lab.ctl("a", &["role", "secondary", "wep"]);
    assert!(output.code == 1 && output.stderr.contains(expected), "{output:?}");
    let output = history(&lab, "a", &["--resource", "wep"]);
    assert!(output.code == 0 && output.stdout.is_empty() && output.stderr.contains(expected), "{output:?}");
    let output = lab.ctl("a", &["test-exec", "wep"]);
    assert!(output.code == 1 && output.stderr.contains(expected), "{output:?}");
    assert_eq!(lab.ctl("a", &["status", "web"]).stderr, "");
}

#[test]
fn invalid_configuration_does_not_block_access_to_the_running_daemon() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start_all();
    let config = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&config.replace("timeout 2", "timeuot 2"));
    for arguments in [["status"].as_slice(), &["role", "secondary", "all"], &["explain", "res"]] {
        let output = lab.ctl("b", arguments);
        assert_eq!(output.code, 0, "{output:?}");
    }
    let output = history(&lab, "b", &[]);
    assert!(output.code == 0 && output.stdout.contains("started on node b"), "{output:?}");
    assert!(lab.ctl("b", &["status"]).stderr.contains("The daemon keeps its previous configuration"));
    assert_eq!((lab.res("a").role.as_str(), lab.res("b").role.as_str()), ("init", "secondary"), "each has its own");
    lab.write_config(&config.replace("control", "contorl"));
    let output = lab.ctl("b", &["status"]);
    assert!(output.code == CONFIG && output.stderr.contains("--control PATH"), "{output:?}");
    let control = lab.control_socket("b").display().to_string();
    assert_eq!(lab.ctl("b", &["status", "--control", &control]).code, 0);
    lab.write_config(&config);
}

#[test]
fn history_works_with_invalid_configuration_and_status_reports_no_daemon() {
    let lab = Plan::new(&["a"]).loopback();
    lab.start("a");
    assert_eq!(lab.stop("a"), 0);
    lab.write_config(&format!("statedir {}\nheartbeet 1\n{}", lab.state_dir("a").display(), lab.standard_config()));
    let output = history(&lab, "a", &[]);
    assert!(output.code == 0 && output.stdout.contains("started on node a"), "{output:?}");
    let expected =
        format!("the state directory is taken to be {}; to name another one: -s DIR", lab.state_dir("a").display());
    assert!(output.stderr.contains("heartbeet") && output.stderr.contains(&expected), "{output:?}");
    let output = lab.ctl("a", &["status"]);
    assert!(output.code == CONFIG && output.stderr.contains("No hastmon answers on"), "{output:?}");
    assert!(!output.stderr.contains("A hastmon that runs here goes on"), "{output:?}");
}

#[test]
fn dump_is_an_equivalent_configuration() {
    let lab = Plan::new(&["a", "b", "w"])
        .set("heartbeat_interval", "1500ms")
        .set("key", "{ algorithm SHA256 secret \"not for the eyes of others\" }")
        .in_resource("attempts 7")
        .resources(["one".to_owned(), "two".to_owned()])
        .loopback();
    for node in ["a", "b", "w"] {
        let dump = lab.ctl(node, &["dump"]);
        assert_eq!((dump.code, dump.stderr.as_str()), (0, ""));
        assert!(dump.stdout.contains(&lab.ip(node).to_string()), "{}", dump.stdout);
        assert!(!dump.stdout.contains("for the eyes"), "{}", dump.stdout);
        let standard = fs::read_to_string(lab.config()).unwrap();
        lab.write_config(&dump.stdout);
        let again = lab.ctl(node, &["dump"]);
        assert_eq!((again.code, &again.stdout), (0, &dump.stdout));
        lab.write_config(&standard);
    }
}

#[test]
fn one_configuration_file_serves_every_node() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.start_all();
    for node in ["a", "b"] {
        assert_eq!(lab.res(node).name, "res");
        assert!(lab.control_socket(node).exists());
    }
}

#[test]
fn debug_option_is_accepted_by_every_command() {
    let lab = Plan::new(&["a"]).loopback();
    lab.start("a");
    assert_eq!(lab.ctl("a", &["status", "-d"]).code, 0);
    assert_eq!(lab.ctl("a", &["role", "-dd", "secondary", "all"]).code, 0);
    lab.stop("a");
    let output = run(&mut lab.daemon_command("a", &["-dd"]));
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn reloading_an_invalid_configuration_changes_nothing() {
    let lab = Plan::new(&["a", "b"]).set("lease", "1h").loopback();
    lab.run_standard();
    // The other lines about the lease contain times.
    let status = || {
        let mut block = lab.res("a");
        block.lease.retain(|name, _| name == "epoch");
        block
    };
    let before = status();
    let config = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&(config.clone() + "\nnonsense here\n"));
    lab.signal("a", Signal::HUP);
    wait_for("the log says where the error is", || lab.log_text("a").contains(&lab.config().display().to_string()));
    lab.write_config(&config);
    assert!(lab.is_up("a"));
    assert_eq!(status(), before);
    assert_eq!((lab.count("a", "stop res"), lab.count("a", "start res")), (0, 1));
}

#[test]
fn deploy_names_the_host_that_it_waits_for() {
    use std::io::{BufRead as _, BufReader};

    // This ssh logs in, and then delays each step until its file is removed.
    let directory = tempfile::tempdir().unwrap();
    let ssh = directory.path().join("ssh");
    let delay = "for _ in $(seq 300); do [ -e \"$0\" ] && sleep 0.1; done";
    fs::write(&ssh, format!("#!/bin/sh\ncase $* in *deploy-step*) {delay} ;; *) echo root ;; esac\n")).unwrap();
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    let mut child = Command::new(programs::hastmonctl())
        .args("setup --deploy --yes x=192.0.2.1 y=192.0.2.2 --witness z=192.0.2.3 --unit nginx".split(' '))
        .env("PATH", format!("{}:/usr/bin:/bin", directory.path().display()))
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let reason = lines.find(|line| line.contains("waiting:"));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(reason.as_ref().is_some_and(|line| line.ends_with("has not sent its configuration yet")), "{reason:?}");
}
