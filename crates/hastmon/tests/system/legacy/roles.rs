//! Tests of `hastmonctl status` with protocol 0. Its output must match that of a legacy node line by line.

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::recorded;
use hastmon_harness::time::{WAIT_TIMEOUT, now_ns, pause, wait_for};

/// Waits until a command prints exactly this text. On timeout, panics with the actual output.
#[track_caller]
fn wait_prints(lab: &Lab, node: &str, arguments: &[&str], expected: &str) {
    let start = now_ns();
    loop {
        let printed = lab.ctl(node, arguments).stdout;
        if printed == expected {
            return;
        }
        let late = u128::from(now_ns() - start) > WAIT_TIMEOUT.as_nanos();
        assert!(!late, "{arguments:?} on {node} prints\n{printed}and not\n{expected}");
        pause(std::time::Duration::from_millis(50));
    }
}

/// The one line that a legacy node does not print.
const UNPROTECTED: &str = "  protection: none: legacy peers are allowed (--legacy-peers), two primaries are possible\n";

/// The recorded output of a legacy node, adapted to this lab's addresses, paths and pids, with no complaints and with
/// the protection line added.
fn as_recorded(lab: &Lab, node: &str, command: &str, worker: &str) -> String {
    let recording = recorded::load("nokey.json");
    let mut text = recorded::printed(&recording, node, command);
    for name in ["a", "b", "w"] {
        text = text.replace(recording["hosts"][name].as_str().unwrap(), &lab.ip(name).to_string());
    }
    text = text.replace("/lab/res.sh", &lab.script(node).display().to_string());
    text = text.replace("complaints: 3 for", "complaints: 0 for");
    let line = |line: &str| match line.split_once("workerpid: ") {
        Some((indent, _)) => format!("{indent}workerpid: {}", lab.worker(node, worker).expect("a worker")),
        None => line.to_owned(),
    };
    let more = |text: &str| if text.starts_with("  heartbeat: ") { UNPROTECTED } else { "" };
    text.lines().map(|text| line(text) + "\n" + more(text)).collect()
}

/// The cluster of the recording: primary a, secondary b, witness w, and a complaint threshold of 1.
fn recorded_cluster() -> Lab {
    let lab = Plan::new(&["a", "b", "w"]).legacy().set("complaint_count", "1").loopback();
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    wait_for("a is connected to b", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    lab.role("w", "watchdog");
    lab
}

#[test]
fn status_prints_the_same_as_a_legacy_node() {
    let lab = recorded_cluster();
    let command = "hastmonctl status";
    wait_prints(&lab, "a", &["status"], &as_recorded(&lab, "a", command, "hastmon: res (primary)"));
    wait_prints(&lab, "b", &["status"], &as_recorded(&lab, "b", command, "hastmon: res (secondary)"));
    wait_prints(&lab, "w", &["status"], &as_recorded(&lab, "w", command, "hastmon: res (watchdog)"));
    let twice = as_recorded(&lab, "a", "hastmonctl status res res", "hastmon: res (primary)");
    wait_prints(&lab, "a", &["status", "res", "res"], &twice);
    wait_prints(&lab, "a", &["status", "all"], &as_recorded(&lab, "a", command, "hastmon: res (primary)"));
}

#[test]
fn resource_in_init_has_no_worker_and_no_state() {
    let lab = Plan::new(&["a", "b", "w"]).legacy().loopback();
    lab.start("a");
    let expected = format!(
        "res:\n  role: init\n  exec: {}\n  remote:\n    {}\n  complaints: 0 for last 60 sec (threshold 3)\n  heartbeat: 1 sec\n{UNPROTECTED}\n",
        lab.script("a").display(),
        lab.address("b")
    );
    assert_eq!(lab.ctl("a", &["status"]).stdout, expected);
    assert!(lab.workers("a").is_empty());
    assert!(lab.events().is_empty());
}
