//! Upgrades from the latest release that adopt no worker, and mixed clusters.

use std::process::Command;

use super::{plan, wait_field};
use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::released::{latest, program_of};
use hastmon_harness::time::{assert_stays, wait_for};

const LONG_ENOUGH: std::time::Duration = std::time::Duration::from_secs(12);

/// Starts a node's daemon from a release, or else from the current build.
fn start(lab: &Lab, node: &str, release: Option<&str>) {
    if let Some(release) = release {
        lab.start_program(node, &program_of(release, "hastmon"));
    } else {
        lab.start(node);
    }
}

/// Waits until the node runs the resource with all three votes.
fn wait_runs_on(lab: &Lab, node: &str) {
    lab.wait_status(node, "primary", "run");
    wait_field(lab, node, "lease", "3 of 3 votes");
}

/// Tests a power loss of the primary, its return and a switchover, with the release on the nodes in `old`.
fn check_mixed_cluster(release: &str, old: &[&str]) {
    let lab = plan(&["a", "b", "w"]).loopback();
    let release_of = |node: &str| old.contains(&node).then_some(release);
    lab.nodes().for_each(|node| start(&lab, node, release_of(node)));
    lab.standard_roles();
    wait_runs_on(&lab, "a");
    lab.wait_status("w", "watchdog", "run");
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    start(&lab, "a", release_of("a"));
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
        fn $name() {
            let Some(release) = latest() else { return };
            check_mixed_cluster(release, &$old);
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
fn paused_upgrade_keeps_the_resource_running() {
    let Some(release) = latest() else { return };
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.nodes().for_each(|node| start(&lab, node, Some(release)));
    lab.standard_roles();
    wait_runs_on(&lab, "a");
    let (service, before) = (lab.services("a"), starts_and_stops(&lab));
    let mut pause = Command::new(program_of(release, "hastmonctl"));
    let output = run(pause.args(["pause", "-c"]).arg(lab.config()).args(["-n", "a", "all"]));
    assert!(output.code == 0 && output.stdout.contains("may be stopped"), "{output:?}");
    for node in ["w", "b", "a"] {
        assert_eq!(lab.stop(node), 0);
        if node == "a" {
            assert_stays(LONG_ENOUGH, "it runs on", || lab.services("a") == service);
        }
        start(&lab, node, None);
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

/// Without a pause, the upgrade causes the same interruption as one switchover.
#[test]
fn replacing_daemons_one_by_one_hands_the_resource_over_once() {
    let Some(release) = latest() else { return };
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.nodes().for_each(|node| start(&lab, node, Some(release)));
    lab.standard_roles();
    wait_runs_on(&lab, "a");
    for (node, role) in [("w", "watchdog"), ("b", "secondary"), ("a", "secondary")] {
        assert_eq!(lab.stop(node), 0);
        start(&lab, node, None);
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
