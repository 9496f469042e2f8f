//! Upgrades from the latest release that adopt its workers, and clusters that mix it with the current build.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use super::{plan, wait_field};
use hastmon_harness::hosts;
use hastmon_harness::lab::Lab;
use hastmon_harness::process;
use hastmon_harness::released::{latest, program_of};
use hastmon_harness::time::{assert_stays, wait_for, wait_some};

/// Longer than the lease of the plan: a service that still runs after this time has had its lease renewed.
const BEYOND_LEASE: std::time::Duration = std::time::Duration::from_secs(7);

/// Starts a node's daemon, from a release or else from the current build. `wrapper` is as for `Lab::start_under`.
fn start(lab: &Lab, node: &str, release: Option<&str>, wrapper: &[&str]) {
    let Some(release) = release else { return lab.start_under(node, wrapper) };
    let program = program_of(release, "hastmon");
    let old = ["sh", "-c", "shift; exec \"$0\" \"$@\"", program.to_str().unwrap()];
    lab.start_under(node, &[wrapper, &old].concat());
}

/// Replaces the daemons of a cluster of the release one by one, and checks that the primary's worker and service are
/// not disturbed. `service` finds the process of the service on a node. `replace` ends a daemon.
fn upgrade(lab: &Lab, release: &str, wrapper: &[&str], service: impl Fn(&str) -> Option<i32>, replace: impl Fn(&str)) {
    lab.nodes().for_each(|node| start(lab, node, Some(release), wrapper));
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    wait_field(lab, "a", "lease", "3 of 3 votes");
    let (worker, first) = (lab.res("a").worker.unwrap(), wait_some("the service runs", || service("a")));
    let program = program_of(release, "hastmon").canonicalize().unwrap();
    assert_eq!(fs::read_link(format!("/proc/{worker}/exe")).unwrap(), program);
    for (node, role) in [("a", "primary"), ("w", "watchdog"), ("b", "secondary")] {
        replace(node);
        start(lab, node, None, wrapper);
        wait_for(&format!("{node} has its role again"), || lab.res(node).role == role);
        wait_field(lab, "a", "lease", "3 of 3 votes");
    }
    assert_stays(BEYOND_LEASE, "the same worker runs the same service", || {
        process::alive(worker) && process::alive(first)
    });
    assert_eq!((lab.res("a").worker, lab.count("a", "start res"), lab.count("a", "stop res")), (Some(worker), 1, 0));
    // The old worker still restarts its service, and stops it on request.
    process::signal(first, Signal::KILL);
    let second = wait_some("the service is restarted", || service("a").filter(|pid| *pid != first));
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.res("a").worker, Some(worker));
    wait_for("b takes over", || lab.ctl("a", &["switchover", "res", "b"]).code == 0);
    wait_some("the service runs on b", || service("b"));
    assert!(!process::alive(second));
}

fn leave(lab: &Lab, node: &str) {
    let output = lab.ctl(node, &["leave"]);
    assert_eq!((output.code, lab.wait_exit(node)), (0, 0), "{output:?}");
}

fn script_service(lab: &Lab, node: &str) -> Option<i32> {
    lab.services(node).first().map(|(_, pid)| *pid)
}

#[test]
fn the_worker_of_a_script_is_adopted() {
    let Some(release) = latest() else { return };
    let lab = plan(&["a", "b", "w"]).loopback();
    upgrade(&lab, release, &[], |node| script_service(&lab, node), |node| leave(&lab, node));
}

#[test]
fn the_worker_of_a_killed_daemon_is_adopted() {
    let Some(release) = latest() else { return };
    let lab = plan(&["a", "b", "w"]).loopback();
    upgrade(
        &lab,
        release,
        &[],
        |node| script_service(&lab, node),
        |node| if node == "a" { lab.kill(node) } else { leave(&lab, node) },
    );
}

#[test]
fn the_worker_of_parts_is_adopted() {
    let Some(release) = latest() else { return };
    if hosts::are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).loopback();
    let directory = lab.dir().display();
    let part = format!("process /bin/sh -c \"echo $$ >{directory}/service.$HASTMON_NODE; exec sleep 1000\"");
    // A script among parts is the same on all nodes.
    let script = lab.dir().join("res.sh");
    fs::write(&script, format!("#!/bin/sh\nexec {directory}/$HASTMON_NODE/res.sh \"$@\"\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let config = lab.standard_config();
    let config = config.lines().filter(|line| !line.contains("exec ")).collect::<Vec<_>>().join("\n");
    let parts = format!("resource res {{\n{part}\nexec {}", script.display());
    lab.write_config(&config.replacen("resource res {", &parts, 1));
    // The records and the output of programs go to the laboratory, where they outlive each daemon's mounts.
    let mounts = format!(
        "for place in /run /var/log; do mkdir -p {directory}$place && mount --bind {directory}$place $place || exit; done; exec \"$@\""
    );
    let service = |node: &str| fs::read_to_string(lab.dir().join(format!("service.{node}"))).ok()?.trim().parse().ok();
    upgrade(&lab, release, &["unshare", "--mount", "sh", "-c", &mounts, "sh"], service, |node| leave(&lab, node));
    // The current build has read the records that the release wrote: it finds nothing left of the program.
    lab.wait_status("a", "secondary", "stopped");
    assert!(lab.dir().join("run/hastmon/resource-res/process@a").exists());
}

/// A power loss of `a`, then one of `b`, then a switchover in each direction. The nodes in `old` run the release.
fn fail_over_both_ways(release: &str, old: &[&str]) {
    let lab = plan(&["a", "b", "w"]).set("secret", "\"of the laboratory alone\"").loopback();
    let boot = |node: &str| start(&lab, node, old.contains(&node).then_some(release), &[]);
    let runs_on = |node: &str, standby: &str| {
        lab.wait_status(node, "primary", "run");
        lab.wait_status(standby, "secondary", "stopped");
        wait_field(&lab, node, "lease", "3 of 3 votes");
        assert_eq!((lab.running(node), lab.running(standby)), (1, 0));
    };
    lab.nodes().for_each(boot);
    lab.standard_roles();
    runs_on("a", "b");
    for (from, to) in [("a", "b"), ("b", "a")] {
        lab.power_off(from);
        lab.wait_status(to, "primary", "run");
        boot(from);
        lab.role(from, "secondary");
        runs_on(to, from);
    }
    for (from, to) in [("a", "b"), ("b", "a")] {
        wait_for(&format!("{to} takes over"), || lab.ctl(from, &["switchover", "res", to]).code == 0);
        runs_on(to, from);
    }
    // Both builds read the same file, so neither may report a difference.
    for node in lab.nodes() {
        let status: serde_json::Value = serde_json::from_str(&lab.ctl(node, &["status", "--json"]).stdout).unwrap();
        assert_eq!(status["resources"][0]["differences"], serde_json::json!([]), "on {node}");
    }
}

#[test]
fn a_mixed_cluster_with_an_old_witness_fails_over_both_ways() {
    let Some(release) = latest() else { return };
    fail_over_both_ways(release, &["a", "w"]);
}

#[test]
fn a_mixed_cluster_with_a_new_witness_fails_over_both_ways() {
    let Some(release) = latest() else { return };
    fail_over_both_ways(release, &["a"]);
}

/// A cluster of the release whose file has `node` lines.
fn cluster_of(release: &str, nodes: &[&str]) -> Lab {
    let lab = plan(nodes).loopback();
    let own = |node| format!("on {node} {{ exec {} }}\n", lab.script(node).display());
    let scripts: String = lab.nodes().map(own).collect();
    crate::one_resource::configure(&lab, &format!("lease 5\nstop_timeout 5\nfailback on\n{scripts}"));
    let listen = |node| format!("on {node} {{ listen {} control", lab.listen_address(node));
    let text = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(
        &lab.nodes().fold(text, |text, node| text.replace(&format!("on {node} {{ control"), &listen(node))),
    );
    lab.nodes().for_each(|node| start(&lab, node, Some(release), &[]));
    lab.wait_status("a", "primary", "run");
    wait_field(&lab, "b", "lease", "a");
    lab
}

mod slow {
    use super::*;

    #[test]
    fn primary_of_two_hosts_continues_alone_while_releases_are_mixed() {
        let Some(release) = latest() else { return };
        for upgraded in ["a", "b"] {
            let lab = cluster_of(release, &["a", "b"]);
            leave(&lab, upgraded);
            start(&lab, upgraded, None, &[]);
            wait_field(&lab, "a", "lease", "2 of 2 votes");
            assert_stays(BEYOND_LEASE, "the service runs", || lab.running("a") == 1 && lab.count("a", "stop res") == 0);
            assert!(lab.nodes().all(|node| !lab.ctl(node, &["check"]).stdout.contains("different configuration")));
            lab.freeze("b");
            assert_stays(BEYOND_LEASE, "a continues", || lab.running("a") == 1);
            lab.thaw("b");
            wait_for("the service runs once", || lab.running("a") + lab.running("b") == 1);
        }
    }
}
