//! Tests of `hardware_watchdog`, with a regular file as the device. tests/booted/watchdog tests the behaviour of a real
//! device.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{wait_for, wait_some};

const PRIMARY: &str = "hastmon: res (primary)";
const FEEDER: &str = "hastmon hardware watchdog";

/// A lab in which the resource runs on `a`, which has a watchdog device.
fn guarded() -> (Lab, PathBuf) {
    let (lab, device) = with_device();
    lab.run_standard();
    (lab, device)
}

/// A lab whose configuration gives `a` a watchdog device.
fn with_device() -> (Lab, PathBuf) {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    let device = lab.dir().join("device");
    fs::write(&device, "").unwrap();
    let text = fs::read_to_string(lab.config()).unwrap();
    let with = text.replacen("on a {", &format!("on a {{ hardware_watchdog {}", device.display()), 1);
    assert_ne!(text, with);
    lab.write_config(&with);
    (lab, device)
}

fn device_contents(device: &PathBuf) -> String {
    fs::read_to_string(device).unwrap()
}

fn wait_fed(device: &PathBuf) {
    let before = device_contents(device).len();
    wait_for("it is fed", || device_contents(device).len() > before + 4);
}

#[test]
fn device_is_fed_while_healthy_and_disarmed_at_shutdown() {
    let (lab, device) = guarded();
    let armed = "watchdog armed: it resets this host if the host hangs for 3s";
    wait_for("it is armed", || lab.res("a").field("hardware") == armed);
    assert_eq!(lab.res("b").field("hardware"), "");
    wait_fed(&device);
    // A replacement feeder continues feeding, and so does the feeder of the next daemon.
    let feeder = wait_some("it has a process", || lab.worker("a", FEEDER));
    process::signal(feeder, Signal::KILL);
    wait_some("there is another one", || lab.worker("a", FEEDER).filter(|pid| *pid != feeder));
    wait_fed(&device);
    lab.kill("a");
    lab.start("a");
    lab.wait_status("a", "primary", "run");
    wait_fed(&device);
    assert_eq!(lab.count("a", "start res"), 1);
    assert!(!device_contents(&device).contains('V'));
    lab.stop("a");
    wait_for("no host is to be reset", || device_contents(&device).ends_with('V'));
    let socket = format!("{}~watchdog", lab.pidfile("a").display());
    assert!(!PathBuf::from(socket).exists(), "nothing is left behind");
}

#[test]
fn device_is_not_fed_if_the_resource_is_not_stopped_in_time() {
    let (lab, device) = guarded();
    // The overlap is expected, because the fake device does not really reset the host.
    lab.allow_overlap();
    // Freeze the daemon and the worker, but not the feeder.
    let frozen = [lab.pid("a"), wait_some("there is a worker", || lab.worker("a", PRIMARY))];
    frozen.iter().for_each(|pid| process::signal(*pid, Signal::STOP));
    wait_for("it says so", || lab.log_text("a").contains("the hardware watchdog resets this host in "));
    let before = device_contents(&device);
    lab.wait_status("b", "primary", "run");
    assert_eq!(device_contents(&device), before, "the hardware would have reset the host by now");
    lab.kill_service("a", "res");
    frozen.iter().for_each(|pid| process::signal(*pid, Signal::CONT));
    wait_for("it is fed again", || device_contents(&device).len() > before.len());
}

#[test]
fn reload_arms_and_disarms_the_device() {
    let (lab, device) = with_device();
    let with = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&lab.standard_config());
    lab.run_standard();
    assert_eq!(device_contents(&device), "");
    lab.write_config(&with);
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("it is armed", || lab.res("a").field("hardware").starts_with("watchdog armed"));
    wait_fed(&device);
    lab.write_config(&lab.standard_config());
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("it is let go", || device_contents(&device).ends_with('V') && lab.res("a").field("hardware").is_empty());
    assert_eq!(lab.count("a", "start res"), 1);
}

/// A wrapper that runs `prepare` in a mount namespace with an empty /sys/class/watchdog. `None` without the right to
/// mount.
fn with_sysfs(prepare: &str) -> Option<Vec<String>> {
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|status| status.success()) {
        hastmon_testing::skip("the settings of a hardware watchdog: this needs `unshare --mount`");
        return None;
    }
    let script = format!("set -e; mount -t tmpfs none /sys/class; mkdir /sys/class/watchdog; {prepare}; exec \"$@\"");
    Some(["unshare", "--mount", "--propagation", "private", "sh", "-c", &script, "sh"].map(str::to_owned).into())
}

fn start_under(lab: &Lab, wrapper: &[String]) {
    lab.start_under("a", &wrapper.iter().map(String::as_str).collect::<Vec<_>>());
    lab.role("a", "secondary");
}

#[test]
fn device_is_reported_as_armed_only_if_its_timeout_was_read_back() {
    for (wdctl, expected) in [
        ("echo unsupported >&2; exit 1", "watchdog NOT ARMED: the timeout of "),
        ("echo Timeout: 8 seconds", "watchdog armed: it resets this host if the host hangs for 8s"),
    ] {
        let (lab, device) = with_device();
        // Use a private null device and a fake wdctl that only prints.
        let Some(wrapper) = with_sysfs(&format!(
            "mknod /sys/class/node c 1 3; mount --bind /sys/class/node {}; printf '#!/bin/sh\\n{wdctl}\\n' > /sys/class/wdctl; \
             chmod +x /sys/class/wdctl; PATH=/sys/class:$PATH",
            device.display()
        )) else {
            return;
        };
        start_under(&lab, &wrapper);
        wait_for("there is a report", || !lab.res("a").field("hardware").is_empty());
        let report = lab.res("a").field("hardware").to_string();
        assert!(report.starts_with(expected), "{report}");
    }
}

#[test]
fn nowayout_device_is_still_fed_after_hastmon_has_stopped() {
    let (lab, device) = with_device();
    let sysfs = "/sys/class/watchdog/device";
    let Some(wrapper) = with_sysfs(&format!("mkdir {sysfs}; echo 1 > {sysfs}/nowayout; echo 1 > {sysfs}/timeout"))
    else {
        return;
    };
    let mut check = Command::new(&wrapper[0]);
    check.args(&wrapper[1..]).args(["unshare", "--uts", "sh", "-c", "hostname a; exec \"$@\"", "sh"]);
    let output = check.arg(hastmonctl()).arg("-c").arg(lab.config()).arg("check").output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains("(nowayout)"), "{text}");
    start_under(&lab, &wrapper);
    wait_for("it is armed", || lab.res("a").field("hardware").starts_with("watchdog armed"));
    let first = wait_some("it has a process", || lab.worker("a", FEEDER));
    lab.stop("a");
    wait_fed(&device);
    assert!(!device_contents(&device).contains('V') && lab.log_text("a").contains("stays to feed it"));
    // The next daemon's feeder replaces the old one.
    start_under(&lab, &wrapper);
    wait_for("the first feeder has gone", || !lab.all_processes("a").contains(&first));
    wait_fed(&device);
}
