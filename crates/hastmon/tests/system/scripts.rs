//! Tests of misbehaving exec scripts: the resulting state, the log output, and that they cannot harm the daemon.
//! `hooks` tests what well-behaved scripts can rely on.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use rustix::process::Signal;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::status::StatusBlock;
use hastmon_harness::time::{wait_for, wait_some};

/// A worker's title in these tests.
const PRIMARY: &str = "hastmon: res (primary)";

/// A single node with five heartbeats per second, and a lease that is long enough for a busy machine. Without
/// `auto_takeover off`, the node would take the resource back after it is made secondary.
fn alone() -> Plan {
    Plan::new(&["a"]).set("heartbeat_interval", "200ms").set("lease", "60").set("auto_takeover", "off")
}

/// Two nodes, of which the first runs the resource. The default lease follows `complaint_count`.
fn pair() -> Plan {
    Plan::new(&["a", "b"]).set("heartbeat_interval", "200ms").set("complaint_count", "300")
}

fn wait_logged(lab: &Lab, node: &str, text: &str) {
    wait_for(&format!("'{text}' is logged"), || lab.log_text(node).contains(text));
}

fn start_primary(lab: &Lab) {
    lab.start("a");
    lab.role("a", "primary");
}

/// Waits for a number that a script writes to a file.
fn number(lab: &Lab, name: &str) -> i32 {
    let path = lab.node_dir("a").join(name);
    wait_some(&format!("{name} is written"), || fs::read_to_string(&path).ok()?.trim().parse().ok())
}

fn replace(path: &Path, text: &str, mode: u32) {
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::set_permissions(&new, fs::Permissions::from_mode(mode)).unwrap();
    fs::rename(new, path).unwrap();
}

// Scripts that cannot be started

/// Gives each resource a script of its own, named after it.
fn with_own_scripts(lab: &Lab, names: &[&str]) {
    let mut text = lab.standard_config();
    for name in names {
        let at = text.find(&format!("resource {name} {{")).unwrap();
        let (before, after) = text.split_at(at);
        let own = lab.node_dir("a").join(name).display().to_string();
        text = before.to_owned() + &after.replacen(&lab.script("a").display().to_string(), &own, 1);
    }
    lab.write_config(&text);
}

#[test]
fn script_that_cannot_be_started_is_reported_with_reason_and_hint() {
    // Each case, with the text that the log shows after the script's path.
    let cases = [
        ("missing", "No such file or directory (os error 2); does it exist?"),
        ("dangling", "No such file or directory (os error 2); does it exist?"),
        ("interpreter", "its first line asks for /nonexistent/sh, which does not exist"),
        ("windows", "it has Windows line endings (CR LF): convert them to LF, for example with dos2unix"),
        (
            "mode",
            "Permission denied (os error 13); is it executable (chmod +x), and its file system not mounted noexec?",
        ),
        (
            "directory",
            "Permission denied (os error 13); is it executable (chmod +x), and its file system not mounted noexec?",
        ),
        ("plain", "it has no first line such as #!/bin/sh"),
        ("empty", "it has no first line such as #!/bin/sh"),
    ];
    let names = cases.map(|(name, _)| name);
    let lab = alone().resources(names.map(str::to_owned)).set("attempts", "2").loopback();
    with_own_scripts(&lab, &names);
    let path = |name: &str| lab.node_dir("a").join(name);
    symlink("/nonexistent", path("dangling")).unwrap();
    replace(&path("interpreter"), "#!/nonexistent/sh\nexit 0\n", 0o755);
    replace(&path("windows"), "#!/bin/sh\r\nexit 0\r\n", 0o755);
    replace(&path("mode"), "#!/bin/sh\nexit 0\n", 0o644);
    fs::create_dir(path("directory")).unwrap();
    replace(&path("plain"), "exit 0\n", 0o755);
    replace(&path("empty"), "", 0o755);
    start_primary(&lab);

    for (name, why) in cases {
        let line = format!("[WARNING] [{name}] start: could not be started: {}: {why}", path(name).display());
        wait_logged(&lab, "a", &line);
    }
    assert!(lab.status("a").iter().all(|block| block.role == "primary"), "no other node could take over");

    // The node cannot confirm that the resources are stopped.
    lab.role("a", "secondary");
    let is_failed = |block: &StatusBlock| block.role == "secondary" && block.state.as_deref() == Some("failed");
    // Each resource repeats its stop at its own times, so they need not be failed at the same moment.
    for (at, name) in names.into_iter().enumerate() {
        wait_for(&format!("{name} is failed"), || is_failed(&lab.status("a")[at]));
        wait_logged(&lab, "a", &format!("[ERROR] [{name}] stop failed: the resource MAY STILL RUN on this node"));
    }
    assert!(lab.is_up("a"));

    // The resources recover once their scripts can be started.
    fs::remove_file(path("dangling")).unwrap();
    fs::remove_dir(path("directory")).unwrap();
    let script = fs::read_to_string(lab.script("a")).unwrap();
    names.iter().for_each(|name| replace(&path(name), &script, 0o755));
    let stopped = || lab.status("a").iter().all(|block| block.state.as_deref() == Some("stopped"));
    wait_for("all are stopped", stopped);
}

#[test]
fn primary_that_never_could_start_its_script_gives_up_for_a_standby() {
    let lab = Plan::new(&["a", "b", "w"]).set("lease", "5").set("attempts", "2").loopback();
    fs::remove_file(lab.script("a")).unwrap();
    lab.start_all();
    lab.standard_roles();
    lab.wait_status("b", "primary", "run");
    wait_for("a has given up", || lab.res("a").role == "secondary");
}

#[test]
fn script_that_vanishes_does_not_affect_the_running_service() {
    let lab = Plan::new(&["a", "b", "w"]).set("lease", "5").set("attempts", "2").loopback();
    lab.run_standard();
    let (service, script) = (lab.services("a"), fs::read_to_string(lab.script("a")).unwrap());
    fs::remove_file(lab.script("a")).unwrap();
    wait_logged(&lab, "a", "[WARNING] [res] status: could not be started: ");
    wait_logged(
        &lab,
        "a",
        "[ERROR] [res] cannot run the status script; leaving the resource as it is (last seen running)",
    );
    // Wait long enough for giving up and for a takeover. Neither may happen while the resource runs and cannot be
    // stopped.
    wait_for("the watchdog complains", || lab.res("w").complaints > 4);
    assert_eq!((lab.res("a").role.as_str(), lab.res("b").role.as_str()), ("primary", "secondary"));
    assert_eq!((lab.res("a").state.as_deref(), lab.res("a").attempts), (Some("unknown"), Some(0)));
    let times_logged = lab.log_text("a").matches("could not be started").count();
    assert_eq!(times_logged, 1, "the same problem is logged once");

    replace(&lab.script("a"), &script, 0o755);
    lab.wait_status("a", "primary", "run");
    lab.wait_status("w", "watchdog", "run");
    assert_eq!((lab.services("a"), lab.count("a", "start res"), lab.count("a", "stop res")), (service, 1, 0));
}

#[test]
fn secondary_whose_script_cannot_be_started_raises_no_false_alarm() {
    let lab = pair().loopback();
    lab.run_standard();
    lab.wait_status("b", "secondary", "stopped");
    let script = fs::read_to_string(lab.script("b")).unwrap();
    // Replace the script instead of removing it. A shell started just before may open it only now, and then reports
    // "stopped". With a missing file it would report "unknown".
    replace(&lab.script("b"), "#!/no/such/interpreter\nexit 1\n", 0o755);
    lab.wait_status("b", "secondary", "unknown");
    wait_logged(&lab, "b", "[WARNING] [res] status: could not be started: ");
    replace(&lab.script("b"), &script, 0o755);
    lab.wait_status("b", "secondary", "stopped");
    assert!(!lab.log_text("b").contains("MAY STILL RUN"), "it was seen stopped, and nobody has started it");
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn replacing_a_running_script_affects_only_the_next_hook_run() {
    let lab = alone().loopback();
    lab.before_hook("a", "start", "log old; while [ ! -e $dir/go ]; do sleep 0.02; done; log end start");
    start_primary(&lab);
    lab.wait_call("a", "old", 1);
    let script = fs::read_to_string(lab.script("a")).unwrap();
    replace(&lab.script("a"), &script.replace("log \"$@\"", "log \"$@\"; log new $event"), 0o755);
    fs::write(lab.node_dir("a").join("go"), "").unwrap();
    lab.wait_status("a", "primary", "run");
    lab.wait_call("a", "new status", 1);
    assert_eq!((lab.count("a", "end start"), lab.count("a", "new start"), lab.running("a")), (1, 0, 1));
}

// Scripts that hang or leave processes behind

#[test]
fn every_hook_that_ignores_sigterm_is_killed_at_its_timeout_and_logged() {
    let events = ["role", "start", "connect", "status", "stop"];
    // A node whose `status` hangs would leave that resource to a standby that can take over.
    let plan = pair().set("auto_takeover", "off").set("attempts", "1000");
    // For each resource, the hook with the same name hangs.
    let lab = plan.resources(events.map(str::to_owned)).loopback();
    let mut text = lab.standard_config();
    for event in events {
        // Only that hook gets the short limit, because the others can need a second on a busy machine.
        let (start, limit) =
            (format!("resource {event} {{"), if matches!(event, "role" | "connect") { "hook" } else { event });
        text = text.replace(&start, &format!("{start}\n{limit}_timeout 1"));
        lab.before_hook("a", event, "[ $name = $event ] && { trap '' TERM; log hung; while :; do sleep 1; done; }");
    }
    lab.write_config(&text);
    let state = |name: &str| {
        let blocks = lab.status("a");
        blocks.into_iter().find(|block| block.name == name).and_then(|block| block.state).unwrap_or_default()
    };
    let ended = |event: &str| {
        wait_logged(
            &lab,
            "a",
            &format!("[WARNING] [{event}] {event}: terminated because it ran longer than its limit of 1s"),
        );
    };
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_for("the start that hangs is an attempt under way", || state("start") == "starting");
    ["role", "connect", "start", "status"].into_iter().for_each(ended);
    // A `status` timeout makes the state unknown, so `start` is tried. A notification hook that times out changes
    // nothing.
    wait_logged(&lab, "a", "[INFO] [status] state changed from unknown to starting");
    lab.wait_call("a", "up status", 1);
    for name in ["role", "connect", "stop"] {
        wait_for(&format!("{name} runs"), || state(name) == "run");
    }
    lab.clear_before("a", "start");
    lab.clear_before("a", "status");
    wait_for("it can be started after all", || state("start") == "run" && state("status") == "run");

    assert_eq!(lab.ctl("a", &["role", "secondary", "stop"]).code, 0);
    ended("stop");
    assert_eq!(lab.running("a"), events.len(), "nothing was stopped");
    lab.clear_before("a", "stop");
    wait_for("it is stopped after all", || state("stop") == "stopped");
    assert!(lab.is_up("a"));
}

#[test]
fn child_of_a_terminated_hook_is_killed_before_the_next_hook_begins() {
    let lab = alone().in_resource("start_timeout 500ms").loopback();
    // The script exits on SIGTERM, but its child ignores it and could start the service unnoticed.
    let late = "(trap '' TERM; sleep 1000) & echo $! >$dir/child; sleep 1000";
    lab.before_hook("a", "start", late);
    start_primary(&lab);
    let child = number(&lab, "child");
    let calls = lab.count("a", "status res");
    lab.clear_before("a", "start");
    wait_for("the next hook runs", || {
        let alive = process::alive(child);
        let next = lab.count("a", "status res") > calls;
        assert!(!(next && alive), "the next hook runs beside a child of the one that was ended");
        next
    });
    lab.wait_status("a", "primary", "run");
}

#[test]
fn aborted_start_starts_nothing_after_the_stop() {
    let lab = alone().loopback();
    let late = "(trap '' TERM; sleep 1; log late; cd $dir/run; setsid sleep 100000 >/dev/null 2>&1 & echo $! >$run) & echo $! >$dir/child; log hung; sleep 1000";
    lab.before_hook("a", "start", late);
    start_primary(&lab);
    lab.wait_call("a", "hung", 1);
    lab.clear_before("a", "start");
    // End the primary role. `stop` does not wait for `start` to finish, but must run after all of its processes are
    // gone.
    lab.role("a", "secondary");
    let child = number(&lab, "child");
    wait_for("all of the start has ended", || !process::alive(child));
    lab.wait_status("a", "secondary", "stopped");
    // On a busy machine the child may be killed before it logs anything, which also passes.
    let calls = lab.calls("a");
    let at = |call: &str| calls.iter().position(|have| have == call);
    assert!(at("late") < at("stop res"), "what was left of the start came behind the stop: {calls:?}");
    assert_eq!(lab.running("a"), 0);
}

/// A `start` that hangs once its service has its own session. Before that, the service would die with the script.
const HANGS_AFTER_DETACHING: &str = "setsid sleep 100000 </dev/null >/dev/null 2>&1 & echo $! >$dir/service
    for _ in $(seq 1000); do [ $(ps -o pgid= -p $!) != $! ] || break; sleep 0.01; done; log hung; sleep 1000";

#[test]
fn leftovers_of_an_aborted_start_that_stop_misses_are_killed() {
    // Leave enough time to search for leftover processes during the stop, even on a busy machine.
    let lab = alone().in_resource("stop_timeout 10").loopback();
    lab.before_hook("a", "start", HANGS_AFTER_DETACHING);
    start_primary(&lab);
    lab.wait_call("a", "hung", 1);
    let service = number(&lab, "service");
    lab.clear_before("a", "start");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    assert!(!process::alive(service), "the stop was reported as done while the service ran");
    wait_logged(
        &lab,
        "a",
        &format!("[WARNING] [res] stop has succeeded, but an aborted start left process {service} running: killing it"),
    );
}

/// Checks that the leftovers of an aborted `start` are killed even if `stop` fails. `status` then reports "stopped",
/// which lets another node start the resource.
fn check_leftovers_killed(stop: &str) {
    // Give b the better priority, so that it ends up with the lease even if a wins the free votes first.
    let plan = Plan::new(&["a", "b", "w"]).priority("a", 5).priority("b", 1);
    let lab = plan.set("lease", "5").set("stop_timeout", "2").loopback();
    lab.before_hook("a", "start", HANGS_AFTER_DETACHING);
    lab.before_hook("a", "stop", stop);
    lab.start_all();
    lab.standard_roles();
    lab.wait_call("a", "hung", 1);
    let service = number(&lab, "service");
    // An exited process has no `exe` link, even before it is reaped.
    lab.before_hook("b", "start", &format!("[ -e /proc/{service}/exe ] && log beside"));
    lab.clear_before("a", "start");
    lab.role("a", "secondary");
    lab.role("b", "primary");
    lab.wait_status("b", "primary", "run");
    assert!(!process::alive(service));
    assert_eq!(lab.count("b", "beside"), 0, "it was started beside what the other node had left running");
    wait_logged(
        &lab,
        "a",
        &format!(
            "[WARNING] [res] status says stopped, but an aborted start left process {service} running: killing it"
        ),
    );
}

#[test]
fn leftovers_of_start_are_gone_before_takeover_even_if_stop_fails() {
    check_leftovers_killed("exit 1");
}

#[test]
fn leftovers_of_start_are_gone_before_takeover_even_if_stop_hangs() {
    check_leftovers_killed("sleep 1000");
}

#[test]
fn leftovers_of_a_timed_out_start_are_gone_before_the_next_attempt() {
    let lab = alone().in_resource("start_timeout 500ms").loopback();
    let unknown = "if read -r old 2>/dev/null <$dir/service; then [ -e /proc/$old/exe ] && log beside; else \
                   setsid sleep 100000 </dev/null >/dev/null 2>&1 & echo $! >$dir/service; sleep 1000; fi";
    lab.before_hook("a", "start", unknown);
    start_primary(&lab);
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "start res"), lab.count("a", "beside")), (2, 0));
    assert!(!process::alive(number(&lab, "service")));
}

#[test]
fn frozen_hook_gets_sigkill_at_its_timeout() {
    let lab = alone().in_resource("start_timeout 500ms").loopback();
    lab.before_hook("a", "start", "echo $$ >$dir/hook; sleep 1000");
    start_primary(&lab);
    let hook = number(&lab, "hook");
    // A stopped process handles SIGTERM only when it continues.
    process::freeze(hook);
    lab.clear_before("a", "start");
    wait_for("it is killed", || !process::alive(hook));
    lab.wait_status("a", "primary", "run");
    wait_logged(&lab, "a", "start: terminated because it ran longer than its limit of 500ms");
}

#[test]
fn child_that_holds_its_hooks_output_is_left_alone_and_logged() {
    let lab = alone().loopback();
    let service = "(while [ ! -e $dir/speak ]; do sleep 0.05; done; echo 'the service speaks'; \
                   sleep 1000) & echo $! >$dir/child";
    lab.before_hook("a", "start", service);
    start_primary(&lab);
    // A hook is finished when its process exits, even if a child holds its output open.
    lab.wait_status("a", "primary", "run");
    let child = number(&lab, "child");
    let calls = lab.count("a", "status res");
    lab.wait_call("a", "status res", calls + 3);
    assert!(process::alive(child));
    fs::write(lab.node_dir("a").join("speak"), "").unwrap();
    wait_logged(&lab, "a", "[INFO] [res] start: the service speaks");
}

#[test]
fn children_holding_hook_output_do_not_exhaust_the_descriptors() {
    let lab = alone().set("heartbeat_interval", "50ms").loopback();
    lab.before_hook("a", "status", "sleep 1000 &");
    start_primary(&lab);
    lab.wait_status("a", "primary", "run");
    lab.wait_call("a", "status res", 60);
    let worker = lab.worker("a", PRIMARY).unwrap();
    // A few more descriptors are open briefly while a hook starts.
    wait_for("less than 50 descriptors are open after 60 calls", || process::descriptors(worker).len() < 50);
    wait_logged(
        &lab,
        "a",
        "of the script have left processes behind that hold its output open: script output is not logged",
    );
    assert_eq!(lab.log_text("a").matches("that hold its output open").count(), 1, "said once");
    assert_eq!((lab.count("a", "start res"), lab.running("a")), (1, 1));
}

// Scripts that print output

#[test]
fn binary_output_is_logged_as_escaped_text() {
    let lab = alone().loopback();
    lab.before_hook("a", "start", "printf 'a\\000b\\033[31mred\\r\\377\\376\\nsecond\\n'; printf '\\342\\200\\256evil\\n'; head -c 5000 /dev/urandom");
    start_primary(&lab);
    lab.wait_status("a", "primary", "run");
    wait_logged(&lab, "a", "start: second");
    wait_logged(&lab, "a", "start: a\\u{0}bred\\r\u{fffd}\u{fffd}");
    wait_logged(&lab, "a", "start: \\u{202e}evil");
    let bytes = fs::read(lab.log_path("a")).unwrap();
    let text = String::from_utf8(bytes).expect("the log is text, whatever a script prints");
    assert!(!text.chars().any(|c| c.is_control() && c != '\n'), "no control character gets through");
    assert!(text.lines().all(|line| line.starts_with('[')), "no line is forged");
}

#[test]
fn a_nul_in_the_output_of_a_failed_start_does_not_hide_the_failure() {
    let lab = alone().set("attempts", "1000").loopback();
    lab.before_hook("a", "start", "printf 'bad magic \\000 in header\\n'; exit 1");
    start_primary(&lab);
    wait_for("status shows the output", || lab.ctl("a", &["status", "--json"]).stdout.contains("in header"));
    let probe = lab.ctl("a", &["status", "--probe"]);
    assert!(probe.code != 0 && !probe.stdout.contains('\0'), "{probe:?}");
    assert_eq!(lab.ctl("a", &["explain", "res"]).code, 0);
}

#[test]
fn a_script_has_the_locale_of_the_daemon_unless_inherit_locale_is_off() {
    for (plan, expected) in [(alone(), "POSIX\n"), (alone().set("inherit_locale", "off"), "C\n")] {
        let lab = plan.loopback();
        lab.before_hook("a", "start", "echo $LC_ALL >$dir/locale");
        lab.start_under("a", &["env", "LC_ALL=POSIX"]);
        lab.role("a", "primary");
        lab.wait_status("a", "primary", "run");
        assert_eq!(fs::read_to_string(lab.node_dir("a").join("locale")).unwrap(), expected);
    }
}

// Scripts that die

#[test]
fn hook_killed_by_a_signal_is_logged_and_counts_as_failed() {
    let lab = alone().set("attempts", "5").loopback();
    let die = "[ -e $dir/died.$event ] || { : >$dir/died.$event; kill -$sig $$; }";
    lab.before_hook("a", "start", &die.replace("$sig", "SEGV"));
    start_primary(&lab);
    wait_logged(&lab, "a", "[WARNING] [res] start: ended by signal 11");
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.count("a", "start res"), 2);

    // A killed `status` makes the state unknown. `start` is then tried and finds the resource running.
    lab.before_hook("a", "status", &die.replace("$sig", "KILL"));
    wait_logged(&lab, "a", "[WARNING] [res] status: ended by signal 9");
    wait_logged(&lab, "a", "state changed from run to unknown");
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.count("a", "up res"), 1, "the resource was not started a second time");

    // A killed `stop` counts as failed and is retried.
    lab.before_hook("a", "stop", &die.replace("$sig", "TERM"));
    lab.role("a", "secondary");
    wait_logged(&lab, "a", "[WARNING] [res] stop: ended by signal 15");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.running("a"), 0);
}

#[test]
fn killed_status_hooks_leave_the_service_running() {
    let lab = pair().loopback();
    lab.run_standard();
    let service = lab.services("a");
    lab.before_hook("a", "status", "echo $$ >$dir/hook; sleep 0.3");
    for _ in 0..5 {
        let hook = wait_some("a hook runs", || {
            let pid: i32 = fs::read_to_string(lab.node_dir("a").join("hook")).ok()?.trim().parse().ok()?;
            process::alive(pid).then_some(pid)
        });
        process::signal(hook, Signal::KILL);
        wait_for("it has died", || !process::alive(hook));
    }
    lab.clear_before("a", "status");
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.services("a"), lab.count("a", "stop res")), (service, 0));
    assert_eq!(lab.res("b").role, "secondary");
}

// The environment of a script

/// The environment, umask, limits and signal state inside a hook, for a daemon started through `wrapper`.
fn inside_a_hook(wrapper: &[&str]) -> (Lab, String) {
    let lab = alone().loopback();
    let dump_script = "{ echo umask $(umask); echo soft $(ulimit -Sn) hard $(ulimit -Hn); echo directory $(pwd); \
                grep Sig /proc/self/status; grep -v '^Max open files' /proc/self/limits; tr '\\0' '\\n' </proc/self/environ; } \
                >$dir/inside.new; mv $dir/inside.new $dir/inside";
    lab.before_hook("a", "start", dump_script);
    lab.start_under("a", wrapper);
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let inside = fs::read_to_string(lab.node_dir("a").join("inside")).unwrap();
    (lab, inside)
}

#[test]
fn hook_inherits_the_daemons_limits_umask_and_directory() {
    let (_lab, inside) =
        inside_a_hook(&["sh", "-c", "umask 027; ulimit -Sn 300; ulimit -Sc 0; cd /usr; exec \"$@\"", "sh"]);
    let has = |line: &str| inside.lines().any(|have| have == line);
    assert!(has("umask 0027") && has("directory /usr"), "{inside}");
    assert!(inside.lines().any(|line| line.starts_with("soft 300 hard ")), "{inside}");
    let ours = fs::read_to_string("/proc/self/limits").unwrap();
    for line in ours.lines().filter(|line| !line.starts_with("Max open files") && !line.starts_with("Max core")) {
        assert!(has(line), "the limit '{line}' is another one in a hook: {inside}");
    }
}

#[test]
fn hook_has_the_daemons_environment_plus_its_own_variables() {
    // If the daemon was started by another hook, that hook's variables are replaced.
    let clean = "exec env -i PATH=/usr/bin:/bin $0=\"$HASTMON_LAB\" GREETING=hello HASTMON_RESOURCE=other HASTMON_REASON=no \"$@\"";
    let wrapper = ["sh", "-c", clean, process::MARK];
    let (lab, inside) = inside_a_hook(&wrapper);
    let mut names: Vec<&str> = inside
        .lines()
        .filter(|line| !line.contains(':') || line.contains('='))
        .filter_map(|line| line.split_once('='))
        .map(|(name, _)| name)
        .collect();
    names.sort_unstable();
    names.dedup();
    // Ignore the variables that the shell adds.
    names.retain(|name| !matches!(*name, "PWD" | "OLDPWD" | "SHLVL" | "_"));
    let mark = process::MARK;
    let mut expected = vec![
        "GREETING",
        "HASTMON_CALL",
        "HASTMON_EPOCH",
        "HASTMON_EVENT",
        "HASTMON_GROUP",
        "HASTMON_NODE",
        "HASTMON_REASON",
        "HASTMON_RESOURCE",
        "HASTMON_ROLE",
        "HASTMON_TIMEOUT",
        "PATH",
        mark,
    ];
    expected.sort_unstable();
    assert_eq!(names, expected, "{inside}");
    let has = |line: &str| inside.lines().any(|have| have == line);
    assert!(has("HASTMON_RESOURCE=res") && has("HASTMON_REASON=attempt 1 of 5") && has("GREETING=hello"), "{inside}");
    drop(lab);
}

#[test]
fn hook_has_no_ignored_or_blocked_signals_however_the_daemon_started() {
    // `nohup`, a shell's `&`, and a parent that does not reap its children all leave signals ignored like this.
    let wrapper = ["env", "--ignore-signal=HUP,INT,QUIT,USR1,PIPE,CHLD", "--block-signal=USR2,WINCH"];
    let (lab, inside) = inside_a_hook(&wrapper);
    for name in ["SigBlk:", "SigIgn:"] {
        let line = inside.lines().find(|line| line.starts_with(name)).unwrap();
        let mask = u64::from_str_radix(line.trim_start_matches(name).trim(), 16).unwrap();
        // The C library reserves some signals above 31, and the shell briefly blocks SIGCHLD.
        let ours = mask & 0x7fff_ffff & !(1 << (Signal::CHILD.as_raw() - 1));
        assert_eq!(ours, 0, "{line} in a hook");
    }
    assert!(!lab.log_text("a").contains("cannot be seen"), "{}", lab.log_text("a"));
    assert_eq!(lab.stop("a"), 0);
    assert_eq!(lab.running("a"), 0);
}

/// Waits until a `status` with this shell text has ended under the status runner of a. Returns that runner.
fn await_run_by_the_status_runner(lab: &Lab, shell: &str) -> i32 {
    let runner = wait_some("the resource is steady", || lab.worker("a", "hastmon status"));
    lab.before_hook("a", "status", &format!("{shell}; log \"ended under $PPID\""));
    lab.wait_call("a", &format!("ended under {runner}"), 1);
    runner
}

#[test]
fn steady_status_may_print_more_than_a_pipe_holds() {
    let lab = pair().in_resource("status_timeout 60").loopback();
    lab.run_standard();
    await_run_by_the_status_runner(&lab, "yes | head -c 100000");
}

mod heavy {
    use super::*;

    /// The most memory that a process has used, in KiB.
    fn peak_memory(pid: i32) -> u64 {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    #[test]
    fn huge_output_does_not_delay_heartbeats_or_grow_memory_or_the_log() {
        // A heartbeat counts as missed after two seconds, but the hook itself may take long.
        let lab = pair().set("heartbeat_interval", "1").in_resource("status_timeout 60").loopback();
        lab.run_standard();
        let worker = lab.worker("a", PRIMARY).unwrap();
        let runner = await_run_by_the_status_runner(&lab, ":");
        let before = [worker, runner].map(|pid| (pid, peak_memory(pid)));
        // Half of the output is in short lines and half in one long line. Only one run prints all of it: the status
        // runner kills a slow run, and the worker repeats it.
        let flood = "[ -e $dir/told ] && exit 0; yes 'all work and no play' | head -c 50000000; \
                     head -c 50000000 /dev/zero | tr '\\0' x; : >$dir/told; log end status";
        lab.before_hook("a", "status", flood);
        lab.wait_call("a", "end status", 1);
        wait_logged(&lab, "a", "[WARNING] [res] status: has printed 100 lines; what follows is not logged");
        wait_logged(&lab, "a", "[WARNING] [res] status: 2380853 more lines were not logged");
        for (pid, before) in before {
            let grown = peak_memory(pid).saturating_sub(before);
            assert!(grown < 4096, "the memory of {:?} has grown by {grown} KiB", process::title(pid));
        }
        let log_size = lab.log_text("a").len();
        assert!(log_size < 64 << 10, "the log has grown to {log_size} bytes");
        lab.wait_status("a", "primary", "run");
        assert!(!lab.log_text("b").contains("lost"), "no heartbeat was missed: {}", lab.log_text("b"));
        assert_eq!((lab.count("a", "start res"), lab.worker("a", PRIMARY)), (1, Some(worker)));
    }
}
