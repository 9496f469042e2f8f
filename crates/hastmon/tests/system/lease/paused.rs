//! Tests of paused resources: daemons are restarted while the service keeps running, and no other node starts it.

use std::process::Command;
use std::time::Duration;

use super::{cluster, plan, wait_field};
use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{assert_stays, pause, wait_for};

/// Longer than (lease 5 s + stop_timeout 5 s) x 1.01, after which votes that are not pinned have expired.
const VOTES_FREE: Duration = Duration::from_secs(12);

/// A lab in which the resource runs on `a` and is paused.
fn paused() -> Lab {
    pause_resource(cluster())
}

fn pause_resource(lab: Lab) -> Lab {
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    // A pause can be requested on any node.
    let output = lab.ctl("w", &["pause", "res"]);
    assert_eq!(output.code, 0, "{output:?}");
    let text = "hastmon on its primary a may be stopped: 3 of 3 votes are kept";
    assert!(output.stdout.contains(text) && output.stdout.contains("on a b w"), "{output:?}");
    assert!(lab.res("a").field("paused").contains("kept by 3 of 3 votes"), "{:?}", lab.res("a"));
    lab
}

fn starts_and_stops(lab: &Lab) -> usize {
    lab.nodes().map(|node| lab.count(node, "start res") + lab.count(node, "stop res")).sum()
}

fn resume(lab: &Lab, node: &str) {
    let output = lab.ctl(node, &["resume", "res"]);
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn isolated_paused_primary_continues_and_no_other_starts_even_after_resume() {
    let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
    lab.run_standard();
    let lab = pause_resource(lab);
    let before = starts_and_stops(&lab);
    lab.hosts().isolate("a");
    assert_stays(VOTES_FREE, "it runs on a alone", || lab.running("a") == 1 && lab.running("b") == 0);
    resume(&lab, "b");
    assert_stays(VOTES_FREE, "it still does", || lab.running("a") == 1 && lab.running("b") == 0);
    lab.hosts().heal();
    wait_field(&lab, "a", "lease", "held here until");
    assert_eq!((starts_and_stops(&lab), lab.res("a").field("paused")), (before, ""));
}

#[test]
fn node_forced_in_place_of_a_paused_primary_wins_the_lease_on_its_return() {
    let lab = paused();
    lab.power_off("a");
    resume(&lab, "b");
    let output = lab.ctl("b", &["role", "--force", "--yes", "primary", "res"]);
    assert_eq!(output.code, 0, "{output:?}");
    lab.wait_status("b", "primary", "run");
    lab.start("a");
    wait_field(&lab, "b", "lease", "held here until +");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!((lab.running("a"), lab.running("b"), lab.count("b", "stop res")), (0, 1, 0));
}

#[test]
fn commands_on_a_paused_resource_are_refused_with_the_reason() {
    let lab = paused();
    for arguments in [&["role", "secondary", "res"][..], &["role", "--force", "--yes", "primary", "res"]] {
        let output = lab.ctl("a", arguments);
        assert!(output.code == 1 && output.stderr.contains("hastmonctl resume res first"), "{output:?}");
    }
    let output = lab.ctl("a", &["switchover", "res"]);
    assert!(output.code == 1 && output.stderr.contains("paused by"), "{output:?}");
    // The secondary refuses a switchover too, and `drill` refuses before it asks for confirmation.
    let output = lab.ctl("b", &["switchover", "res", "b"]);
    assert!(output.code == 1 && output.stderr.contains("hastmonctl resume res first"), "{output:?}");
    let mut drill = Command::new(hastmonctl());
    let output = run(drill.args(["drill", "--node", "a", "-c"]).arg(lab.config()).arg("res"));
    assert!(output.code == 1 && output.stderr.contains("hastmonctl resume res first"), "{output:?}");
    lab.kill_service("a", "res");
    lab.wait_status("a", "primary", "stopped");
    pause(Duration::from_secs(3));
    assert_eq!((lab.count("a", "start res"), lab.running("b")), (1, 0));
    resume(&lab, "w");
    lab.wait_status("a", "primary", "run");
}

#[test]
fn timed_pause_does_not_shorten_another_operators_longer_pause() {
    let lab = paused();
    let output = lab.ctl("b", &["pause", "--for", "1s", "all"]);
    assert!(output.code == 0 && output.stdout.contains("lasts longer than yours and stays"), "{output:?}");
    assert!(!lab.res("b").field("paused").contains("for another"), "{:?}", lab.res("b"));
    // The operator who began the pause may give it a time limit.
    assert_eq!(lab.ctl("w", &["pause", "--for", "1h", "res"]).code, 0);
    wait_field(&lab, "b", "paused", "for another");
}

#[test]
fn resource_paused_on_another_node_is_not_started_under_a_new_name() {
    let lab = paused();
    assert_eq!(lab.stop("a"), 0);
    lab.write_config(&lab.standard_config().replace("resource res {", "resource new {"));
    let why = "res looks renamed to new, and may still run on a, for which votes are kept";
    let (checked, refused) = (lab.ctl("b", &["check"]), lab.ctl("b", &["reload"]));
    assert!(checked.code != 0 && checked.stdout.contains(why), "{checked:?}");
    assert!(refused.code != 0 && refused.stderr.contains(why), "{refused:?}");
    // Follow the advice in that message.
    lab.start("a");
    lab.wait_call("a", "down res", 1);
    for node in ["b", "w"] {
        wait_for("it is reloaded", || lab.ctl(node, &["reload"]).code == 0);
    }
    assert!(!lab.log_text("a").contains("MAY STILL RUN"), "{}", lab.log_text("a"));
}

mod slow {
    use super::*;

    #[test]
    fn daemons_can_be_restarted_while_a_paused_resource_runs() {
        let lab = paused();
        let before = starts_and_stops(&lab);
        for node in ["b", "w", "a"] {
            assert_eq!(lab.stop(node), 0);
            if node == "a" {
                pause(VOTES_FREE);
                wait_field(&lab, "b", "lease", "held by node a");
                let status = lab.ctl("b", &["status", "--json"]).stdout;
                assert!(
                    status.contains("may still run on a, where hastmon is off") && !status.contains("no primary"),
                    "{status}"
                );
            }
            assert_eq!(lab.running("a"), 1);
            lab.start(node);
        }
        lab.wait_status("a", "primary", "run");
        wait_field(&lab, "a", "paused", "kept by 3 of 3 votes");
        lab.wait_status("b", "secondary", "stopped");
        resume(&lab, "b");
        wait_field(&lab, "a", "lease", "held here until");
        pause(VOTES_FREE);
        lab.wait_status("a", "primary", "run");
        assert_eq!((starts_and_stops(&lab), lab.running("a")), (before, 1));
        // Failover works normally again.
        lab.kill("a");
        lab.wait_status("b", "primary", "run");
    }

    #[test]
    fn killed_daemon_leaves_a_paused_resource_running() {
        let lab = paused();
        let before = starts_and_stops(&lab);
        lab.kill("a");
        wait_for("its worker ends", || lab.workers("a").is_empty());
        pause(VOTES_FREE);
        assert_eq!(lab.running("a"), 1);
        lab.start("a");
        lab.wait_status("a", "primary", "run");
        resume(&lab, "a");
        pause(Duration::from_secs(2));
        assert_eq!((starts_and_stops(&lab), lab.running("a")), (before, 1));
    }

    #[test]
    fn resume_while_the_primary_is_down_starts_nothing_elsewhere() {
        let lab = paused();
        let before = starts_and_stops(&lab);
        assert_eq!(lab.stop("a"), 0);
        resume(&lab, "b");
        pause(VOTES_FREE);
        assert_eq!((starts_and_stops(&lab), lab.running("a"), lab.running("b")), (before, 1, 0));
        assert!(lab.res("b").field("lease").contains("this node's vote is pinned"), "{:?}", lab.res("b"));
        lab.start("a");
        lab.wait_status("a", "primary", "run");
        wait_field(&lab, "a", "lease", "held here until");
        assert_eq!((starts_and_stops(&lab), lab.running("a")), (before, 1));
    }
}
