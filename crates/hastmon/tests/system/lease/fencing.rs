//! Tests of fencing, which avoids waiting for a node that is known to be off, and of `on_stop_failure`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{plan, wait_field, wait_line};
use hastmon_harness::lab::Lab;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, now_ns, seconds, wait_for};
use rustix::process::Signal;

/// Tolerance in seconds for the event log's truncated times and for clock drift.
const TOLERANCE_S: f64 = 0.05;

/// The index in the event log of the `time`th occurrence of an event, counted from 1.
fn event_index(lab: &Lab, node: &str, call: &str, time: usize) -> Option<usize> {
    let events = lab.events();
    let mut found = events.iter().enumerate().filter(|(_, event)| event.node == node && event.call() == call);
    found.nth(time - 1).map(|(at, _)| at)
}

/// The votes for the dead primary are bound for 20 s, but it is fenced after 10 s of silence.
#[test]
fn fenced_holder_is_replaced_at_once() {
    let Some(lab) = plan(&["a", "b", "w"]).set("lease", "10").set("stop_timeout", "10").hosts() else { return };
    lab.set_fence_script("exit 0", "");
    lab.run_standard();
    wait_field(&lab, "b", "protection", "lease+fencing");
    lab.power_off("a");
    lab.wait_after(now_ns(), "b", "up res");
    // The script is run as `PATH fence RESOURCE NODE`.
    let fenced = event_index(&lab, "b", "fence res a", 1).expect("the script is called");
    assert!(Some(fenced) < event_index(&lab, "b", "up res", 1));
    wait_line(&lab, "b", &["the fence script reports that a is off: its lease has ended"]);
    wait_line(&lab, "b", &["from secondary to primary", "taking over: a is off"]);
    lab.wait_status("b", "primary", "run");
    wait_field(&lab, "b", "lease", "2 of 3 votes");
    assert_eq!(
        (lab.count("b", "fence res a"), lab.count("a", "fence res a"), lab.count("w", "fence res a")),
        (1, 0, 0)
    );
}

/// Powers off the primary's host while the fence script fails, and checks that its votes stay bound for 10.1 s.
fn check_failed_fencing(shell: &str, lines: &str, expected: &str) {
    let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
    lab.set_fence_script(shell, lines);
    lab.run_standard();
    // Take the time first, because the renewals end before all processes are dead.
    let dead = now_ns();
    lab.power_off("a");
    wait_line(&lab, "b", &["[ERROR]", "the fence script did not turn a off", expected]);
    let up = lab.wait_after(dead, "b", "up res");
    // The last renewal was at most one heartbeat before the power loss.
    let waited = seconds(up - dead);
    assert!(waited >= 10.1 - 1.0 - TOLERANCE_S, "started after {waited:.2} s");
    assert!(lab.count("b", "fence res a") >= 1);
}

#[test]
fn failing_fence_script_frees_no_votes() {
    check_failed_fencing("echo no route to the switch >&2; exit 1", "", "exit code 1: no route to the switch");
}

#[test]
fn hanging_fence_script_is_killed_and_frees_no_votes() {
    check_failed_fencing(
        "sleep 1000",
        "\tfence_timeout 2\n",
        "did not turn a off: it took longer than 2s and was killed",
    );
}

#[test]
fn fencing_stops_a_resource_left_by_a_killed_daemon_and_worker() {
    let Some(lab) = plan(&["a", "b", "w"]).set("lease", "10").set("stop_timeout", "10").hosts() else { return };
    // The script acts as the power switch of a.
    lab.set_fence_script("kill -9 $(cat $lab/$3/run/$2) && log $3 died", "");
    lab.run_standard();
    let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
    // Neither process may notice the other's death.
    process::freeze(lab.pid("a"));
    process::signal(worker, Signal::KILL);
    lab.kill("a");
    assert_eq!(lab.running("a"), 1, "nobody has stopped it");
    lab.wait_status("b", "primary", "run");
    assert_eq!((lab.running("a"), lab.count("a", "stop res"), lab.count("b", "fence res a")), (0, 0, 1));
}

#[test]
fn changing_the_primary_fences_no_healthy_node() {
    // With a worse priority, b would give up if it heard a between the two commands.
    let lab = plan(&["a", "b", "w"]).priority("a", 2).loopback();
    lab.set_fence_script("exit 0", "");
    lab.run_standard();
    lab.role("b", "primary");
    lab.role("a", "secondary");
    lab.wait_status("b", "primary", "run");
    lab.wait_status("a", "secondary", "stopped");
    let calls = ["a", "b", "w"].map(|node| lab.log_text(node).matches("fencing").count());
    assert_eq!(calls, [0; 3]);
}

/// The survivor assumes its peer's vote, which the fenced peer cannot give to any other node.
#[test]
fn two_nodes_survivor_fences_its_peer_and_takes_over() {
    let Some(lab) = plan(&["a", "b"]).hosts() else { return };
    lab.set_fence_script("exit 0", "");
    lab.run_standard();
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_field(&lab, "b", "lease", "2 of 2 votes");
    assert!(lab.ctl("b", &["explain", "res"]).stdout.contains("a was turned off by the fence script"));
    assert_eq!((lab.count("b", "fence res a"), lab.count("a", "fence res b")), (1, 0));
}

/// Resumes the resource while the peer is off, as it may be when it is still booting after maintenance.
fn resume_without_peer(script: &str, expected: &str) {
    let Some(lab) = plan(&["a", "b"]).hosts() else { return };
    lab.set_fence_script(script, "");
    lab.run_standard();
    let pause = || wait_for("it is paused", || lab.ctl("a", &["pause", "res"]).code == 0);
    pause();
    let output = lab.ctl("a", &["resume", "res"]);
    assert!(output.code == 0 && !output.stdout.contains("OFF"), "{output:?}");
    pause();
    lab.power_off("b");
    let output = lab.ctl("a", &["resume", "res"]);
    assert!(output.stdout.contains(expected), "{output:?}");
    lab.wait_call("a", "fence res b", 1);
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn two_nodes_resume_reports_that_the_missing_peer_is_being_fenced() {
    resume_without_peer("sleep 20", "turns b OFF now");
}

/// The script may or may not finish before the reply, so both wordings are accepted.
#[test]
fn two_nodes_resume_reports_fencing_by_a_fast_script() {
    resume_without_peer("exit 0", " b OFF");
}

/// The new daemon has never received a message from the peer.
#[test]
fn two_nodes_survivor_keeps_both_votes_after_a_daemon_restart() {
    let Some(lab) = plan(&["a", "b"]).hosts() else { return };
    lab.set_fence_script("exit 0", "");
    lab.run_standard();
    lab.power_off("b");
    lab.wait_call("a", "fence res b", 1);
    assert_eq!(lab.ctl("a", &["leave"]).code, 0);
    assert_eq!(lab.wait_exit("a"), 0);
    lab.start("a");
    wait_field(&lab, "a", "lease", "2 of 2 votes");
    assert_eq!(lab.count("a", "stop res"), 0);
}

/// The host with the unplugged cable must not fence. Its healthy peer fences it.
#[test]
fn two_nodes_host_without_a_link_does_not_fence() {
    let Some(lab) = plan(&["a", "b"]).hosts() else { return };
    lab.set_fence_script("exit 1", "");
    lab.run_standard();
    lab.hosts().unplug("a");
    wait_line(&lab, "a", &["[WARNING]", "not fencing b", "this host is the one that is cut off: eth0 has no link"]);
    lab.wait_call("b", "fence res a", 1);
    assert_eq!(lab.count("a", "fence res b"), 0);
}

#[test]
fn two_nodes_host_without_an_address_does_not_fence() {
    let Some(lab) = plan(&["a", "b"]).hosts() else { return };
    lab.set_fence_script("exit 1", "");
    lab.run_standard();
    assert_eq!(
        hastmon_harness::command::run(lab.hosts().command("a", "ip").args(["addr", "flush", "dev", "eth0"])).code,
        0
    );
    wait_line(&lab, "a", &["[WARNING]", "not fencing b", "no interface has an address"]);
    lab.wait_call("b", "fence res a", 1);
    assert_eq!(lab.count("a", "fence res b"), 0);
}

/// The dead host will not return, and a new host replaces it.
#[test]
fn two_nodes_dead_host_can_be_replaced_under_the_same_name() {
    let Some(lab) = plan(&["a", "b"]).hosts() else { return };
    lab.set_fence_script("exit 0", "");
    lab.run_standard();
    let before = lab.services("a");
    lab.power_off("b");
    wait_line(&lab, "a", &["the fence script reports that b is off"]);
    let config = std::fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&config.replace("on b {", "on c {"));
    let refused = lab.ctl("a", &["reload"]);
    assert!(refused.stderr.contains("start hastmon on b, or on a new host by that name"), "{}", refused.stderr);
    lab.write_config(&config);
    fs::remove_dir_all(lab.state_dir("b")).unwrap();
    lab.hosts().heal();
    lab.start("b");
    lab.role("b", "secondary");
    lab.wait_status("b", "secondary", "stopped");
    wait_for("a has b", || lab.res("a").remotes.iter().all(|(_, state)| state.as_deref() == Some("connected")));
    assert_eq!(lab.services("a"), before);
}

/// This happens in maintenance of both hosts. The hold is longer than the test's wait timeout.
#[test]
fn two_nodes_stopped_in_turn_start_the_resource_when_both_return() {
    let lab = plan(&["a", "b"]).set("lease", "300").loopback();
    lab.set_fence_script("exit 0", "");
    lab.run_standard();
    lab.stop("a");
    lab.wait_status("b", "primary", "run");
    lab.stop("b");
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    wait_field(&lab, "a", "lease", "2 of 2 votes");
}

/// Makes the primary lose its quorum while its `stop` hangs.
fn make_stop_fail(lab: &Lab) {
    // The overlap is expected, because the test does not really power the host off.
    lab.allow_overlap();
    // Each hanging call would get twice the time of the one before, so the retries fail at once.
    lab.before_hook("a", "stop", "mkdir $dir/has-hung 2>/dev/null && exec sleep 1000; exit 1");
    lab.hosts().isolate("a");
    wait_line(lab, "a", &["[ERROR]", "stop failed: the resource MAY STILL RUN on this node"]);
    wait_for("a says that it failed", || lab.res("a").state.as_deref() == Some("failed"));
}

#[test]
fn worker_whose_stop_fails_at_once_waits_for_self_fencing() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.set_fence_script("[ $3 = $node ] || exit 1; sleep 3; echo switching >&2", "\ton_stop_failure fence\n");
    lab.run_standard();
    lab.allow_overlap();
    lab.before_hook("a", "stop", "exit 1");
    ["b", "w"].iter().for_each(|node| _ = lab.stop(node));
    wait_line(&lab, "a", &["the fence script reports that a is off"]);
}

mod slow {
    use super::*;

    #[test]
    fn fence_script_keeps_running_across_a_role_change() {
        let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
        lab.set_fence_script("sleep 12", "");
        lab.run_standard();
        lab.power_off("a");
        lab.wait_status("b", "primary", "run");
        assert!(!lab.log_text("b").contains("a is off"), "it has taken over with the votes that are free");
        wait_line(&lab, "b", &["the fence script reports that a is off"]);
        assert_eq!((lab.count("b", "fence res a"), lab.running("b")), (1, 1));
    }

    #[test]
    fn node_that_cannot_stop_in_time_fences_itself_before_retrying() {
        let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
        lab.set_fence_script("[ $3 = $node ]", "\ton_stop_failure fence\n");
        lab.run_standard();
        make_stop_fail(&lab);
        lab.wait_call("a", "fence res a", 1);
        lab.wait_call("a", "stop res", 2);
        assert!(event_index(&lab, "a", "fence res a", 1) < event_index(&lab, "a", "stop res", 2));
        wait_line(&lab, "a", &["the fence script reports that a is off"]);
        lab.wait_call("a", "stop res", 4);
        assert_eq!(lab.count("a", "fence res a"), 1, "it is called once");
    }

    /// The daemon and its children run without the capability to reboot, and a test file replaces the sysrq trigger if
    /// there is one.
    #[test]
    fn node_that_cannot_stop_in_time_reboots_before_retrying() {
        let Some(lab) = plan(&["a", "b", "w"]).in_resource("\ton_stop_failure reboot").hosts() else { return };
        let trigger = lab.dir().join("trigger");
        fs::write(&trigger, "").unwrap();
        let has_trigger = Path::new("/proc/sysrq-trigger").exists();
        let hide = if has_trigger { "mount --bind \"$1\" /proc/sysrq-trigger && " } else { "" };
        let hide = format!("{hide}shift && exec setpriv --bounding-set=-sys_boot --inh-caps=-sys_boot \"$@\"");
        let wrapper =
            ["unshare", "--mount", "--propagation", "private", "sh", "-c", &hide, "sh", trigger.to_str().unwrap()];
        lab.start_under("a", &wrapper);
        for node in ["b", "w"] {
            lab.start(node);
        }
        lab.role("b", "secondary");
        lab.role("a", "primary");
        lab.role("w", "watchdog");
        lab.wait_status("a", "primary", "run");
        wait_field(&lab, "a", "lease", "3 of 3 votes");
        make_stop_fail(&lab);
        wait_line(&lab, "a", &["[ERROR]", "rebooting this host", "on_stop_failure reboot"]);
        wait_line(&lab, "a", &["[ERROR]", "cannot reboot this host", "reboot: Operation not permitted"]);
        assert_eq!(fs::read_to_string(&trigger).unwrap(), if has_trigger { "b" } else { "" });
        lab.wait_call("a", "stop res", 4);
        let logged = lab.log_text("a").matches("rebooting this host").count();
        assert_eq!(logged, 1, "it is done once");
    }

    #[test]
    fn on_stop_failure_log_only_logs_and_does_not_self_fence() {
        let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
        lab.set_fence_script("exit 1", "\ton_stop_failure log\n");
        lab.run_standard();
        make_stop_fail(&lab);
        lab.wait_status("b", "primary", "run");
        lab.wait_call("a", "stop res", 4);
        assert_eq!(lab.count("a", "fence res a"), 0);
    }

    #[test]
    fn two_nodes_removing_a_resource_on_one_host_causes_no_fencing() {
        for first in ["a", "b"] {
            let Some(lab) = plan(&["a", "b"]).resources(["res", "other"].map(String::from)).hosts() else { return };
            lab.set_fence_script("exit 0", "\tfence_delay 1\n");
            lab.start_all();
            lab.role("a", "primary");
            lab.role("b", "secondary");
            wait_field(&lab, "b", "standby", "would take over");
            let config = fs::read_to_string(lab.config()).unwrap();
            let (from, to) = (config.find("resource res {").unwrap(), config.find("resource other {").unwrap());
            lab.write_config(&[&config[..from], &config[to..]].concat());
            assert_eq!(lab.ctl(first, &["reload"]).code, 0);
            let is_fenced = || lab.events().iter().any(|event| event.what == "fence");
            assert_stays(Duration::from_secs(10), "both hosts are left on", || !is_fenced());
            lab.assert_no_overlap();
        }
    }
}
