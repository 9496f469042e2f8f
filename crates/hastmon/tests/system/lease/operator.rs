//! Tests of operator commands: switchover, failback and forced start.

use std::process::{Command, Stdio};
use std::time::Duration;

use super::{cluster, epoch, plan, wait_field, wait_line};
use hastmon_harness::command::Output;
use hastmon_harness::lab::Lab;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{assert_stays, now_ns, wait_for};

fn switchover(lab: &Lab, node: &str, arguments: &[&str]) -> Output {
    lab.ctl(node, &[&["switchover"], arguments].concat())
}

#[track_caller]
fn assert_refused(lab: &Lab, node: &str, arguments: &[&str], why: &str) {
    let output = switchover(lab, node, arguments);
    let text = output.stdout.clone() + &output.stderr;
    assert!(output.code == 1 && text.contains(why), "{arguments:?} on {node}: {output:?}");
}

#[test]
fn node_cut_off_from_the_primary_reports_where_the_resource_may_run() {
    let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
    lab.run_standard();
    lab.hosts().cut("a", "b");
    // The vote of w is still being renewed.
    wait_for("the vote of b has expired", || !lab.res("b").field("lease").contains("held by node a"));
    wait_for("b says where it may run", || {
        lab.ctl("b", &["status", "--json"]).stdout.contains("may run on a, which last held the lease and is now silent")
    });
    assert_eq!((lab.running("a"), lab.running("b")), (1, 0));
}

#[test]
fn switchover_moves_the_resource_and_reports_each_step() {
    let lab = cluster();
    let before = epoch(&lab, "a");
    let start = now_ns();
    let output = switchover(&lab, "a", &["res", "b"]);
    assert_eq!(output.code, 0, "{output:?}");
    for step in ["stopped here", "lease given back for b", "b holds the lease", "runs on b"] {
        assert!(output.stdout.contains(step), "{step}: {output:?}");
    }
    assert!(lab.wait_after(start, "a", "down res") <= lab.wait_after(start, "b", "up res"));
    lab.wait_status("b", "primary", "run");
    lab.wait_status("a", "secondary", "stopped");
    assert!(epoch(&lab, "b") > before);
    // Switch back without naming a target, which selects the best node.
    wait_for("a is ready", || switchover(&lab, "b", &["res"]).code == 0);
    lab.wait_status("a", "primary", "run");
}

#[test]
fn switchover_back_to_a_node_waits_for_its_slow_role_hook() {
    let lab = cluster();
    lab.before_hook("a", "role", "sleep 1");
    wait_for("b is ready", || switchover(&lab, "a", &["res", "b"]).code == 0);
    let output = switchover(&lab, "a", &["res", "a"]);
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn switchover_to_an_unready_node_is_refused_and_stops_nothing() {
    let lab = plan(&["a", "b", "c", "w"]).loopback();
    lab.start_all();
    for (node, role) in [("b", "secondary"), ("w", "watchdog"), ("a", "primary")] {
        lab.role(node, role);
    }
    lab.wait_status("a", "primary", "run");
    lab.wait_status("b", "secondary", "stopped");
    wait_field(&lab, "a", "lease", "4 of 4 votes");
    assert_refused(&lab, "b", &["res"], "this node is secondary and not primary: ask a, which holds the lease");
    assert_refused(&lab, "w", &["res"], "this node is a witness and not primary");
    assert_refused(&lab, "a", &["res", "c"], "c is init and not secondary");
    assert_refused(&lab, "a", &["res", "w"], "w is a witness and not secondary");
    assert_refused(&lab, "a", &["res", "nobody"], "nobody");
    assert_refused(&lab, "a", &["res", "a"], "a");
    lab.power_off("b");
    // Until a notices the loss, it would attempt the switchover.
    wait_line(&lab, "a", &["connection to b", "lost"]);
    wait_for("a knows that b is gone", || switchover(&lab, "a", &["res", "b"]).stderr.contains("b is not connected"));
    assert_refused(&lab, "a", &["res"], "no secondary is connected");
    assert_ne!(switchover(&lab, "a", &["nosuch"]).code, 0);
    assert_eq!((lab.count("a", "stop res"), lab.running("a")), (0, 1));
}

#[test]
fn resource_returns_when_its_start_on_the_target_fails() {
    let lab = plan(&["a", "b", "w"]).set("attempts", "2").loopback();
    lab.before_hook("b", "start", "exit 1");
    lab.run_standard();
    let output = switchover(&lab, "a", &["res", "b"]);
    assert_eq!(output.code, 1, "{output:?}");
    let text = output.stdout + &output.stderr;
    assert!(text.contains("b could not start it") && text.contains("runs here again"), "{text}");
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "start res"), lab.running("b")), (2, 0));
}

#[test]
fn second_switchover_is_refused_while_one_is_running() {
    let lab = plan(&["a", "b", "w"]).set("lease", "10").set("stop_timeout", "10").loopback();
    lab.block_hook("a", "stop");
    lab.run_standard();
    wait_for("a knows that b is ready", || lab.ctl("a", &["status", "--probe"]).code == 0);
    let mut first = Command::new(hastmonctl());
    first.args(["switchover", "-n", "a", "-c"]).arg(lab.config()).args(["res", "b"]);
    let mut first = first.stdout(Stdio::null()).spawn().unwrap();
    lab.wait_call("a", "stop res", 1);
    assert_refused(&lab, "a", &["res"], "another switchover is under way");
    lab.clear_before("a", "stop");
    assert!(first.wait().unwrap().success());
    lab.wait_status("b", "primary", "run");
}

#[test]
fn better_node_set_to_primary_gets_the_resource_back() {
    // The hold is longer than the wait timeout, so the test passes only if the votes are released.
    let lab = plan(&["a", "b", "w"]).set("lease", "40").set("stop_timeout", "40").loopback();
    lab.run_standard();
    lab.stop("a");
    lab.wait_status("b", "primary", "run");
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    lab.wait_status("b", "secondary", "stopped");
    wait_line(&lab, "b", &["handing over to a"]);
}

#[test]
fn worse_node_set_to_primary_waits_and_changes_nothing() {
    let lab = cluster();
    let services = lab.services("a");
    lab.role("b", "primary");
    wait_for("b has noticed, or waits", || lab.res("b").role == "secondary" || !lab.res("b").field("waits").is_empty());
    assert_stays(Duration::from_secs(5), "it runs on a", || lab.services("a") == services && lab.running("b") == 0);
    assert_eq!(lab.count("b", "start res"), 0);
}

#[test]
fn primary_reports_what_it_is_waiting_for() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    lab.role("a", "primary");
    wait_field(&lab, "a", "waits", "waiting for votes: 1 of 3 nodes in reach, needs 2");
    wait_line(&lab, "a", &["not started yet: waiting for votes: 1 of 3"]);
    assert_eq!((lab.running("a"), lab.count("a", "start res")), (0, 0));
    // Starting b is enough, because a node votes even in the role `init`.
    lab.start("b");
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.res("b").role, "init");
    assert_eq!(lab.res("a").field("waits"), "");
}

mod slow {
    use super::*;

    #[test]
    fn force_starts_without_a_quorum_but_needs_confirmation() {
        let lab = cluster();
        for node in ["a", "w"] {
            lab.power_off(node);
        }
        lab.wait_status("b", "secondary", "stopped");
        lab.role("b", "primary");
        wait_field(&lab, "b", "waits", "1 of 3 nodes in reach, needs 2");
        // There is no terminal to ask for confirmation.
        let output = lab.ctl("b", &["role", "--force", "primary", "res"]);
        assert!(output.code != 0 && output.stderr.contains("--yes"), "{output:?}");
        assert_eq!(lab.count("b", "start res"), 0);
        let output = lab.ctl("b", &["role", "--force", "--yes", "primary", "res"]);
        assert_eq!(output.code, 0, "{output:?}");
        lab.wait_status("b", "primary", "run");
        wait_line(&lab, "b", &["[WARNING]", "FORCED"]);
        wait_field(&lab, "b", "lease", "FORCED by an operator");
        assert_stays(Duration::from_secs(5), "it runs on b", || lab.running("b") == 1);
        // When the other nodes return, b wins a regular lease.
        lab.start("a");
        lab.start("w");
        wait_field(&lab, "b", "lease", "held here until +");
        assert_eq!((lab.running("a"), lab.running("b"), lab.count("b", "stop res")), (0, 1, 0));
    }
}
