//! Upgrades from the release 4d2dd63, and clusters that mix it with the current build. `tests/run` builds the programs
//! of the releases first, and names their directory in `HASTMON_TEST_RELEASED`.

use std::path::PathBuf;
use std::process::Command;

use super::{plan, wait_field};
use crate::support::command::run;
use crate::support::lab::Lab;
use crate::support::released::program_of;
use crate::support::time::{assert_stays, wait_for};

const LONG_ENOUGH: std::time::Duration = std::time::Duration::from_secs(12);

fn released(program: &str) -> PathBuf {
    program_of("4d2dd63", program)
}

/// Starts a node's daemon from the last release or from the current build.
fn start(lab: &Lab, node: &str, is_old: bool) {
    if is_old {
        lab.start_program(node, &released("hastmon"));
    } else {
        lab.start(node);
    }
}

/// Waits until the node runs the resource with all three votes.
fn wait_runs_on(lab: &Lab, node: &str) {
    lab.wait_status(node, "primary", "run");
    wait_field(lab, node, "lease", "3 of 3 votes");
}

/// Tests a power loss of the primary, its return and a switchover, with the last release on the nodes in `old`.
fn check_mixed_cluster(old: &[&str]) {
    let lab = plan(&["a", "b", "w"]).loopback();
    let is_old = |node: &str| old.contains(&node);
    lab.nodes().for_each(|node| start(&lab, node, is_old(node)));
    lab.standard_roles();
    wait_runs_on(&lab, "a");
    lab.wait_status("w", "watchdog", "run");
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    start(&lab, "a", is_old("a"));
    lab.role("a", "secondary");
    wait_runs_on(&lab, "b");
    lab.wait_status("a", "secondary", "stopped");
    wait_for("b hands it over to a", || lab.ctl("b", &["switchover", "res", "a"]).code == 0);
    wait_runs_on(&lab, "a");
    lab.wait_status("b", "secondary", "stopped");
    assert_eq!((lab.running("a"), lab.running("b")), (1, 0));
    lab.assert_no_overlap();
}

macro_rules! in_every_place {
    ($($name:ident: $old:expr,)*) => {$(
        #[test]
        #[ignore = "needs the programs of the releases, which tests/run builds"]
        fn $name() {
            check_mixed_cluster(&$old);
        }
    )*};
}

in_every_place! {
    a_primary_of_the_release: ["a"],
    a_secondary_of_the_release: ["b"],
    a_watchdog_of_the_release: ["w"],
    a_primary_of_today: ["b", "w"],
    a_secondary_of_today: ["a", "w"],
    a_watchdog_of_today: ["a", "b"],
}

fn starts_and_stops(lab: &Lab) -> usize {
    lab.nodes().map(|node| lab.count(node, "start res") + lab.count(node, "stop res")).sum()
}

/// The documented procedure: pause with the installed version, replace each daemon, then resume.
#[test]
#[ignore = "needs the programs of the releases, which tests/run builds"]
fn upgrade_from_the_last_release_keeps_the_resource_running() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.nodes().for_each(|node| start(&lab, node, true));
    lab.standard_roles();
    wait_runs_on(&lab, "a");
    let (service, before) = (lab.services("a"), starts_and_stops(&lab));
    let mut pause = Command::new(released("hastmonctl"));
    let output = run(pause.args(["pause", "-c"]).arg(lab.config()).args(["-n", "a", "all"]));
    assert!(output.code == 0 && output.stdout.contains("may be stopped"), "{output:?}");
    for node in ["w", "b", "a"] {
        assert_eq!(lab.stop(node), 0);
        if node == "a" {
            assert_stays(LONG_ENOUGH, "it runs on", || lab.services("a") == service);
        }
        start(&lab, node, false);
        wait_field(&lab, node, "paused", "by 3 of 3 votes");
    }
    assert_eq!(lab.ctl("b", &["resume", "all"]).code, 0);
    wait_runs_on(&lab, "a");
    assert_stays(LONG_ENOUGH, "it runs on", || lab.services("a") == service);
    assert_eq!(starts_and_stops(&lab), before);
    assert!(lab.ctl_history("a", &[]).contains("holds the lease"), "what was recorded before is still there");
    // Failover works normally afterwards.
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs the programs of the releases, which tests/run builds"]
fn upgrade_explains_how_to_replace_a_manually_started_old_daemon() {
    let lab = plan(&["a", "b", "w"]).loopback();
    let (program, new) = (lab.dir().join("hastmon"), lab.dir().join("new"));
    std::fs::copy(released("hastmon"), &program).unwrap();
    lab.start_under("a", &["sh", "-c", "shift; exec \"$0\" \"$@\"", program.to_str().unwrap()]);
    start(&lab, "b", true);
    start(&lab, "w", true);
    lab.standard_roles();
    wait_runs_on(&lab, "a");
    std::fs::copy(crate::support::lab::hastmon(), &new).unwrap();
    std::fs::rename(&new, &program).unwrap();
    let output = lab.ctl("a", &["upgrade"]);
    let steps = format!("kill {}     and wait until it has ended\n  {} ", lab.pid("a"), program.display());
    assert!(output.code != 0 && output.stderr.contains(&steps), "{output:?}");
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, 0));
}

/// Without a pause, the upgrade causes the same interruption as one switchover.
#[test]
#[ignore = "needs the programs of the releases, which tests/run builds"]
fn replacing_daemons_one_by_one_hands_the_resource_over_once() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.nodes().for_each(|node| start(&lab, node, true));
    lab.standard_roles();
    wait_runs_on(&lab, "a");
    for (node, role) in [("w", "watchdog"), ("b", "secondary"), ("a", "secondary")] {
        assert_eq!(lab.stop(node), 0);
        start(&lab, node, false);
        lab.role(node, role);
        wait_runs_on(&lab, if node == "a" { "b" } else { "a" });
        if node == "b" {
            lab.wait_status("b", "secondary", "stopped");
            wait_for("the primary has called both again", || lab.res("a").is_connected());
        }
    }
    let events = lab.events();
    let changes = events.iter().filter(|event| matches!(event.what.as_str(), "up" | "down"));
    let changes: Vec<String> = changes.map(|event| format!("{} {}", event.what, event.node)).collect();
    assert_eq!(changes, ["up a", "down a", "up b"]);
}
