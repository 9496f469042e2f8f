//! Tests of what `status`, `explain` and the log report before and after a failure. Forecasts must be correct, and
//! reports must name the cause and the affected node.

use std::process::Command;

use rustix::process::Signal;

use super::{cluster, plan, wait_field, wait_line};
use hastmon_harness::command::run;
use hastmon_harness::hosts::are_skipped;
use hastmon_harness::lab::Lab;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{assert_stays, wait_for};

fn explain_text(lab: &Lab, node: &str) -> String {
    // Undo the line wrapping.
    let text = lab.ctl(node, &["explain", "res"]).stdout;
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The nodes that a node shows as primary, each with its last known state.
fn primaries(lab: &Lab, node: &str) -> Vec<(String, String)> {
    let status: serde_json::Value = serde_json::from_str(&lab.ctl(node, &["status", "--json"]).stdout).unwrap();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_string();
    let nodes = status["resources"][0]["nodes"].as_array().unwrap();
    nodes
        .iter()
        .filter(|node| node["role"] == "primary")
        .map(|node| (text(&node["node"]), text(&node["state"])))
        .collect()
}

#[test]
fn standby_counts_the_votes_that_remain_without_the_primary() {
    let lab = cluster();
    wait_field(&lab, "b", "standby", "would take over in about");
    lab.stop("w");
    wait_field(&lab, "b", "standby", "cannot take over: 1 of 3 votes in reach without a, needs 2");
    wait_for("the primary knows that, too", || explain_text(&lab, "a").contains("If a fails now, nobody takes over."));
    lab.start("w");
    lab.role("w", "watchdog");
    wait_field(&lab, "b", "standby", "would take over in about");
}

#[test]
fn dead_primary_is_never_shown_beside_its_successor() {
    // Use separate hosts, where a power loss does not close connections.
    let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
    lab.run_standard();
    wait_field(&lab, "b", "standby", "would take over in about");
    lab.power_off("a");
    let mut was_silent = false;
    wait_for("b runs it", || {
        let shown = primaries(&lab, "b");
        let runs = shown.iter().filter(|(_, state)| state == "run").count();
        assert!(runs <= 1 && shown.len() <= 1, "{shown:?}");
        was_silent |= lab.res("b").field("silent").starts_with("a for ");
        shown.contains(&("b".to_string(), "run".to_string()))
    });
    assert!(was_silent, "what was heard of a before is shown as such");
}

#[test]
fn switchover_explains_a_status_exit_code_that_other_conventions_use() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.before_hook("b", "status", "exit 3");
    lab.run_standard();
    wait_for("b cannot tell", || lab.res("b").state.as_deref() == Some("unknown"));
    let has_hint = |output: &str| output.contains("exit code 3") && output.contains("must exit with 1");
    wait_for("a refuses, and says what to write", || has_hint(&lab.ctl("a", &["switchover", "res", "b"]).stderr));
    assert!(has_hint(&explain_text(&lab, "b")), "{}", explain_text(&lab, "b"));
    wait_line(&lab, "b", &["[WARNING] [res] status: exit code 3", "must exit with 1"]);
    let checked = lab.ctl("b", &["check", "--run"]).stdout;
    assert!(checked.lines().any(|line| line.contains("exit 3") && line.contains("must exit with 1")), "{checked}");
    assert_eq!(lab.count("a", "stop res"), 0);
}

#[test]
fn failed_local_stop_is_not_blamed_on_the_target() {
    let lab = plan(&["a", "b", "w"]).set("stop_timeout", "1").loopback();
    lab.run_standard();
    lab.wait_status("b", "secondary", "stopped");
    lab.before_hook("a", "stop", "echo target is busy; exit 1");
    let output = lab.ctl("a", &["switchover", "res", "b"]);
    let has_hint = output.stderr.contains("stop has failed on a (stop: exit code 1: target is busy)");
    assert!(output.code == 1 && has_hint && !output.stderr.contains("could not start"), "{output:?}");
    wait_for("explain ends with what the script said", || {
        explain_text(&lab, "a").ends_with("It printed: - | target is busy")
    });
    assert!(explain_text(&lab, "a").contains("a keeps the lease, so that no other node starts res"));
    lab.clear_before("a", "stop");
    lab.wait_status("b", "primary", "run");
}

#[test]
fn restarting_node_does_not_report_its_peers_as_unknown() {
    let lab = plan(&["a", "b", "w"]).set("stop_timeout", "5").loopback();
    lab.run_standard();
    // The shutdown takes a while, and the other nodes keep reconnecting in the meantime.
    lab.before_hook("a", "stop", "sleep 3");
    lab.signal("a", Signal::TERM);
    lab.wait_exit("a");
    lab.start("a");
    for node in ["a", "b", "w"] {
        let log = lab.log_text(node);
        assert!(
            !log.contains("not listed in `friends` or `remote`") && !log.contains("being removed"),
            "{node}: {log}"
        );
    }
}

#[test]
fn hastmonctl_gets_the_state_directory_from_the_daemon() {
    let lab = cluster();
    // The daemon was started with -s, and the configuration does not name the state directory.
    let ask = |args: &[&str]| run(Command::new(hastmonctl()).arg("history").args(args).args(["--node", "a"]));
    let output = ask(&["--json", "-c", &lab.config().display().to_string()]);
    assert!(output.code == 0 && output.stdout.contains("\"daemon_started\""), "{output:?}");
    let checked = lab.ctl("a", &["check"]).stdout;
    assert!(!checked.contains("statedir"), "{checked}");
    // The configuration file does not even have to exist.
    let output = ask(&["--control", &lab.control_socket("a").display().to_string(), "-c", "/nonexistent"]);
    assert!(output.code == 0 && output.stdout.contains("holds the lease"), "{output:?}");
}

#[test]
fn failure_to_kill_a_hook_names_the_missing_capability() {
    // Switching to another user needs root.
    if are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).set("start_timeout", "1").set("attempts", "2").loopback();
    lab.before_hook("a", "start", "setpriv --reuid 65534 --clear-groups sleep 30; exit 1");
    lab.start_under("a", &["setpriv", "--inh-caps=-kill", "--bounding-set=-kill"]);
    ["b", "w"].iter().for_each(|node| lab.start(node));
    lab.role("w", "watchdog");
    lab.role("a", "primary");
    wait_line(&lab, "a", &["[WARNING] [res] start: ", "Operation not permitted", "CAP_KILL"]);
    let is_reported = || explain_text(&lab, "a").contains("CAP_KILL");
    wait_for("explain says so, too", is_reported);
}

#[test]
fn permission_error_in_a_script_names_the_missing_capability() {
    if are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.before_hook("a", "start", "echo RTNETLINK answers: Operation not permitted; exit 2");
    lab.start_under("a", &["setpriv", "--inh-caps=-net_admin", "--bounding-set=-net_admin"]);
    ["b", "w"].iter().for_each(|node| lab.start(node));
    lab.role("a", "primary");
    wait_line(&lab, "a", &["[WARNING] [res] start: the script was denied a permission", "lack", "CAP_NET_ADMIN"]);
    wait_field(&lab, "a", "script", "start: exit code 2");
}

#[test]
fn full_disk_is_reported_before_the_vote_is_needed() {
    if are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    lab.start("b");
    super::votes::start_with_own_disk(&lab, "w");
    lab.role("w", "watchdog");
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_field(&lab, "b", "standby", "would take over in about");
    super::votes::run_in_mount_namespace(&lab, "w", "! cat /dev/zero 2>/dev/null >$dir/large");
    wait_field(&lab, "w", "votes", "make room");
    wait_field(&lab, "b", "standby", "(w: it cannot write its vote to disk)");
    super::votes::run_in_mount_namespace(&lab, "w", "rm $dir/large");
    wait_field(&lab, "b", "standby", "would take over in about");
    assert_stays(std::time::Duration::from_secs(1), "it runs on a", || lab.running("a") == 1);
}

mod slow {
    use super::*;

    #[test]
    fn shutdown_and_removal_wait_for_a_failed_stop() {
        for is_removal in [false, true] {
            let lab = plan(&["a", "b", "w"]).resources(["res", "other"].map(str::to_owned)).loopback();
            lab.run_standard();
            lab.before_hook("a", "stop", "log refused; exit 1");
            if is_removal {
                let config = lab.standard_config();
                let (head, tail) = (config.find("resource res").unwrap(), config.find("resource other").unwrap());
                lab.write_config(&(config[..head].to_owned() + &config[tail..]));
            }
            lab.signal("a", if is_removal { Signal::HUP } else { Signal::TERM });
            wait_for("the lease is kept", || explain_text(&lab, "a").contains("a keeps the lease"));
            lab.wait_call("a", "refused", 7);
            assert_eq!(lab.count("b", "start res"), 0);
            lab.clear_before("a", "stop");
            lab.wait_call("b", "start res", 1);
        }
    }
}
