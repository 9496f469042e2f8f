//! Tests of how the exec script is run: its arguments, environment, timeouts and output.

use std::fs;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{seconds, wait_for, wait_some};

/// Entries that the lab's script and the tests add to the event log, besides the hook runs.
const TEST_ENTRIES: [&str; 6] = ["up", "down", "died", "end", "terminated", "hung"];

/// A plan in which no lease expires.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "3600").set("stop_timeout", "5")
}

fn read(lab: &Lab, node: &str, name: &str) -> Option<String> {
    fs::read_to_string(lab.node_dir(node).join(name)).ok().filter(|text| !text.is_empty())
}

/// Waits for a number that a script writes to a file.
fn number(lab: &Lab, node: &str, name: &str) -> i32 {
    wait_some(&format!("{name} is written"), || read(lab, node, name)?.trim().parse().ok())
}

#[test]
fn all_seven_hooks_run_with_their_arguments() {
    // A takeover would end the role secondary before the first complaint.
    let lab = plan(&["a", "b", "w"]).set("auto_takeover", "off").loopback();
    lab.run_standard();
    lab.role("a", "init");
    for call in ["role res init primary", "connect res", "status res", "start res", "stop res", "role res primary init"]
    {
        lab.wait_call("a", call, 1);
    }
    lab.wait_call("w", "complain res", 1);
    for call in ["role res init secondary", "connect res", "status res", "disconnect res", "complain res"] {
        lab.wait_call("b", call, 1);
    }
    lab.role("b", "primary");
    lab.wait_call("b", "role res secondary primary", 1);
    lab.wait_runs("b");
    let other = |call: &String| matches!(call.split(' ').next(), Some("start" | "stop" | "status" | "connect"));
    assert!(!lab.calls("w").iter().any(other), "{:?}", lab.calls("w"));
}

#[test]
fn hook_environment_describes_the_event() {
    let lab = plan(&["a", "b"]).loopback();
    for event in ["start", "role", "status"] {
        lab.before_hook("a", event, "env >$dir/env.$event.new; mv $dir/env.$event.new $dir/env.$event");
    }
    lab.run_standard();
    for event in ["start", "role", "status"] {
        let environment = wait_some("the environment is written", || read(&lab, "a", &format!("env.{event}")));
        let has = |line: &str| environment.lines().any(|have| have == line);
        assert!(has("HASTMON_RESOURCE=res") && has("HASTMON_ROLE=primary") && has("HASTMON_NODE=a"), "{environment}");
        assert!(has(&format!("HASTMON_EVENT={event}")), "{environment}");
        assert!(environment.lines().any(|line| line.starts_with("HASTMON_REASON=")), "{environment}");
        assert!(environment.contains(process::MARK) && environment.contains("PATH="), "{environment}");
    }
}

#[test]
fn every_status_call_gets_the_same_node_name_on_a_host_with_a_domain() {
    let lab = plan(&["a", "b", "w"]).set("heartbeat_interval", "250ms").loopback();
    lab.before_hook("a", "status", "echo $HASTMON_NODE >>$dir/names");
    lab.start_under("a", &["sh", "-c", "shift 2; exec \"$0\" -n a.example \"$@\""]);
    ["b", "w"].into_iter().for_each(|node| lab.start(node));
    [("w", "watchdog"), ("b", "secondary"), ("a", "primary")].into_iter().for_each(|(node, role)| lab.role(node, role));
    // Later calls come from the status runner instead of the worker.
    let names = wait_some("status has run often", || read(&lab, "a", "names").filter(|all| all.lines().count() > 30));
    assert!(names.lines().all(|name| name == "a"), "{names}");
}

#[test]
fn hook_has_no_extra_descriptors_no_blocked_signals_and_its_own_group() {
    let lab = plan(&["a", "b"]).loopback();
    // Write the file first, because a shell keeps its own output open under another number during a redirection.
    let write_pid = "echo $$ >$dir/hook.new; mv $dir/hook.new $dir/hook";
    lab.before_hook("a", "start", &format!("{write_pid}; while [ ! -e $dir/seen ]; do sleep 0.1; done"));
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    let hook = number(&lab, "a", "hook");
    // The shell itself has its script and the files that it sources open.
    let here = lab.node_dir("a").display().to_string();
    let descriptors = process::descriptors(hook);
    // Daemons and hooks also have the descriptors that the test process inherited.
    let inherited = process::descriptors(i32::try_from(std::process::id()).unwrap());
    for (number, target) in &descriptors {
        let is_known = match *number {
            0 => target == "/dev/null",
            1 | 2 => true,
            _ => target.starts_with(&here) || inherited.contains(&(*number, target.clone())),
        };
        assert!(is_known, "descriptor {number} of a hook is {target}: {descriptors:?}");
    }
    let mask = |name: &str| {
        let status = fs::read_to_string(format!("/proc/{hook}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        u64::from_str_radix(line.trim(), 16).unwrap()
    };
    // The shell itself blocks signals for a moment when it starts a process.
    wait_for("a hook has no signal blocked", || mask("SigBlk:") == 0);
    let pipe = 1 << (rustix::process::Signal::PIPE.as_raw() - 1);
    assert_eq!(mask("SigIgn:") & pipe, 0, "a hook does not ignore SIGPIPE");
    assert_eq!(process::stat(hook).unwrap().group, hook, "a hook leads a process group of its own");
    fs::write(lab.node_dir("a").join("seen"), "").unwrap();
    lab.wait_status("a", "primary", "run");
}

#[test]
fn hooks_of_a_resource_run_one_at_a_time() {
    let lab = plan(&["a", "b", "w"]).loopback();
    for event in ["role", "connect", "status", "start"] {
        lab.before_hook("a", event, "trap 'log end $event' EXIT; sleep 0.3");
    }
    lab.run_standard();
    lab.wait_call("a", "end status", 5);
    let calls: Vec<String> = lab.calls("a").into_iter().filter(|call| call != "up res").collect();
    for pair in calls.as_chunks::<2>().0 {
        let event = pair[0].split(' ').next().unwrap();
        assert_eq!(pair[1], format!("end {event}"), "{calls:?}");
    }
}

#[test]
fn hanging_start_is_killed_with_its_process_group_and_retried() {
    let lab = plan(&["a", "b"]).in_resource("start_timeout 1").loopback();
    // The hook ignores SIGTERM and has a child that must be killed with it.
    let hang = "trap 'log terminated' TERM; (trap '' TERM; sleep 1000) & echo $! >$dir/child; echo $$ >$dir/parent; \
                while :; do sleep 0.2; done";
    lab.before_hook("a", "start", hang);
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    let (parent, child) = (number(&lab, "a", "parent"), number(&lab, "a", "child"));
    lab.clear_before("a", "start");
    lab.wait_call("a", "terminated", 1);
    wait_for("the hook is killed", || !process::alive(parent));
    wait_for("its child is killed with it", || !process::alive(child));
    lab.wait_status("a", "primary", "run");
    let events: Vec<_> = lab.events().into_iter().filter(|event| event.node == "a").collect();
    let at = |call: &str| events.iter().position(|event| event.call() == call).unwrap();
    // Count from the previous hook, because `start` may log its call long after its limit has begun.
    let took = events[at("terminated")].at_ns - events[at("start res") - 1].at_ns;
    assert!(took >= 900_000_000, "ended after {:.2} s, with a limit of 1 s", seconds(took));
}

#[test]
fn hook_that_times_out_gets_sigterm_before_sigkill() {
    let lab = plan(&["a", "b"]).in_resource("start_timeout 1").loopback();
    lab.before_hook("a", "start", "trap 'log terminated; exit 1' TERM; sleep 1000 & wait");
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_call("a", "terminated", 1);
    lab.clear_before("a", "start");
    lab.wait_status("a", "primary", "run");
}

#[test]
fn hook_output_is_logged_line_by_line() {
    let lab = plan(&["a", "b"]).loopback();
    lab.before_hook(
        "a",
        "start",
        "echo one to standard output; echo one to standard error >&2; printf 'no end of line'",
    );
    lab.run_standard();
    for line in ["one to standard output", "one to standard error", "no end of line"] {
        wait_for(&format!("'{line}' is logged"), || lab.log_text("a").contains(line));
    }
    let text = lab.log_text("a");
    let line = text.lines().find(|line| line.contains("one to standard output")).unwrap();
    assert!(line.contains("[res]") && !line.contains("standard error"), "{line}");
}

#[test]
fn nonzero_exit_code_is_logged() {
    let lab = plan(&["a", "b"]).loopback();
    lab.before_hook("a", "connect", "exit 37");
    lab.run_standard();
    wait_for("the exit is logged", || lab.log_text("a").contains("connect: exit code 37"));
}

#[test]
fn stop_does_not_wait_for_a_hanging_status() {
    let lab = plan(&["a", "b"]).in_resource("status_timeout 600").loopback();
    lab.run_standard();
    lab.before_hook("a", "status", "echo $$ >$dir/hanging; log hung; sleep 1000");
    lab.wait_call("a", "hung", 1);
    let hanging = number(&lab, "a", "hanging");
    lab.role("a", "secondary");
    lab.wait_stopped("a");
    wait_for("the status that hung is gone", || !process::alive(hanging));
}

#[test]
fn status_timeout_makes_the_state_unknown() {
    let lab = plan(&["a", "b"]).in_resource("status_timeout 1").loopback();
    lab.before_hook("b", "status", "sleep 1000");
    lab.start("b");
    lab.role("b", "secondary");
    lab.wait_call("b", "status res", 2);
    wait_for("its state is unknown", || lab.res("b").state.as_deref() == Some("unknown"));
    lab.wait_call("b", "stop res", 1);
}

#[test]
fn unexpected_status_exit_code_makes_the_state_unknown() {
    let lab = plan(&["a", "b"]).loopback();
    lab.before_hook("b", "status", "exit 3");
    lab.start("b");
    lab.role("b", "secondary");
    wait_for("its state is unknown", || lab.res("b").state.as_deref() == Some("unknown"));
    lab.wait_call("b", "stop res", 2);
}

#[test]
fn hanging_stop_marks_the_resource_failed_and_is_retried() {
    let lab = plan(&["a", "b"]).in_resource("stop_timeout 1").loopback();
    lab.before_hook("b", "status", "exit 0");
    lab.before_hook("b", "stop", "sleep 1000");
    lab.start("b");
    lab.role("b", "secondary");
    wait_for("its state is failed", || lab.res("b").state.as_deref() == Some("failed"));
    lab.wait_call("b", "stop res", 2);
    lab.clear_before("b", "status");
    lab.clear_before("b", "stop");
    lab.wait_status("b", "secondary", "stopped");
}

#[test]
fn primary_whose_starts_fail_gives_up_and_holds_off() {
    let lab = plan(&["a", "b", "w"]).set("attempts", "2").loopback();
    lab.run_standard();
    // A primary keeps trying until it knows of a standby that is ready.
    let checks = lab.count("b", "status res");
    lab.wait_call("b", "status res", checks + 2);
    wait_for("a knows that b can take over", || {
        let status = lab.ctl("a", &["status"]).stdout;
        status.contains("3 of 3 votes") && !status.contains("lacks:")
    });
    lab.before_hook("a", "start", "exit 1");
    lab.kill_service("a", "res");
    lab.wait_runs("b");
    assert_eq!(lab.count("a", "start res"), 1 + 2);
    lab.wait_status("a", "secondary", "stopped");
    lab.wait_call("a", "role res primary secondary", 1);
    // a is the preferred node, but must not take over again just after its starts have failed.
    let calls = lab.count("a", "status res");
    lab.wait_call("a", "status res", calls + 5);
    assert_eq!((lab.res("a").role.as_str(), lab.res("b").role.as_str()), ("secondary", "primary"));
    assert_eq!(lab.count("a", "start res"), 1 + 2);
}

#[test]
fn successful_start_resets_the_attempt_count() {
    let lab = plan(&["a", "b"]).set("attempts", "3").loopback();
    lab.before_hook("a", "start", "[ -e $dir/tried ] || { : >$dir/tried; exit 1; }");
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.count("a", "start res"), 2);
    wait_for("the count is 0 again", || lab.res("a").attempts == Some(0));
}

#[test]
fn event_log_contains_only_known_entries() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    let events = ["start", "stop", "status", "connect", "disconnect", "complain", "role"];
    for event in lab.events() {
        assert!(events.contains(&event.what.as_str()) || TEST_ENTRIES.contains(&event.what.as_str()), "{event:?}");
        assert_eq!(event.args.first().map(String::as_str), Some("res"), "{event:?}");
        assert_eq!(event.args.len(), if event.what == "role" { 3 } else { 1 }, "{event:?}");
    }
}
