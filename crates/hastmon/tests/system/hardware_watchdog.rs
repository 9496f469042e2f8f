//! Tests of `hardware_watchdog`, with a regular file as the device. packaging/watchdog tests the behaviour of a real
//! device.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;

use crate::support::lab::{Lab, hastmonctl};
use crate::support::plan::Plan;
use crate::support::process;
use crate::support::time::{wait_for, wait_some};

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
    let lab = Plan::new(&["a", "b", "w"]).lease().loopback();
    let device = lab.dir().join("device");
    fs::write(&device, "").unwrap();
    let text = fs::read_to_string(lab.config()).unwrap();
    let with = text.replacen("on a {", &format!("on a {{ hardware_watchdog {}", device.display()), 1);
    assert_ne!(text, with);
    lab.write_config(&with);
    (lab, device)
}

fn fed(device: &PathBuf) -> String {
    fs::read_to_string(device).unwrap()
}

fn is_fed(device: &PathBuf) {
    let before = fed(device).len();
    wait_for("it is fed", || fed(device).len() > before + 4);
}

#[test]
fn the_hardware_is_fed_while_all_is_well_and_let_go_at_the_end() {
    let (lab, device) = guarded();
    let armed = "watchdog armed: it resets this host when that stands still for 3s";
    wait_for("it is armed", || lab.res("a").says("hardware") == armed);
    assert_eq!(lab.res("b").says("hardware"), "");
    is_fed(&device);
    // A replacement feeder continues feeding, and so does the feeder of the next daemon.
    let feeder = wait_some("it has a process", || lab.worker("a", FEEDER));
    process::signal(feeder, Signal::KILL);
    wait_some("there is another one", || lab.worker("a", FEEDER).filter(|pid| *pid != feeder));
    is_fed(&device);
    lab.kill("a");
    lab.start("a");
    lab.wait_status("a", "primary", "run");
    is_fed(&device);
    assert_eq!(lab.count("a", "start res"), 1);
    assert!(!fed(&device).contains('V'));
    lab.stop("a");
    wait_for("no host is to be reset", || fed(&device).ends_with('V'));
    let socket = format!("{}~watchdog", lab.pidfile("a").display());
    assert!(!PathBuf::from(socket).exists(), "nothing is left behind");
}

#[test]
fn a_host_that_does_not_stop_in_time_what_it_runs_is_not_fed() {
    let (lab, device) = guarded();
    // The overlap is expected, because the fake device does not really reset the host.
    lab.may_overlap();
    // Freeze the daemon and the worker, but not the feeder.
    let frozen = [lab.pid("a"), wait_some("there is a worker", || lab.worker("a", PRIMARY))];
    frozen.iter().for_each(|pid| process::signal(*pid, Signal::STOP));
    wait_for("it says so", || lab.log_text("a").contains("the hardware watchdog resets this host in "));
    let before = fed(&device);
    lab.wait_status("b", "primary", "run");
    assert_eq!(fed(&device), before, "the hardware would have reset the host by now");
    lab.kill_service("a", "res");
    frozen.iter().for_each(|pid| process::signal(*pid, Signal::CONT));
    wait_for("it is fed again", || fed(&device).len() > before.len());
}

#[test]
fn a_reload_arms_it_and_lets_it_go() {
    let (lab, device) = with_device();
    let with = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&lab.standard_config());
    lab.run_standard();
    assert_eq!(fed(&device), "");
    lab.write_config(&with);
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("it is armed", || lab.res("a").says("hardware").starts_with("watchdog armed"));
    is_fed(&device);
    lab.write_config(&lab.standard_config());
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("it is let go", || fed(&device).ends_with('V') && lab.res("a").says("hardware").is_empty());
    assert_eq!(lab.count("a", "start res"), 1);
}

/// A wrapper that runs `prepare` in a mount namespace with an empty /sys/class/watchdog. `None` without the right to mount.
fn with_sysfs(prepare: &str) -> Option<Vec<String>> {
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|status| status.success()) {
        writeln!(std::io::stderr(), "NOT CHECKED: the settings of a hardware watchdog: this needs `unshare --mount`")
            .unwrap();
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
fn only_a_timeout_that_was_read_back_is_called_armed() {
    for (wdctl, expected) in [
        ("echo unsupported >&2; exit 1", "watchdog NOT ARMED: the timeout of "),
        ("echo Timeout: 8 seconds", "watchdog armed: it resets this host when that stands still for 8s"),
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
        wait_for("there is a report", || !lab.res("a").says("hardware").is_empty());
        let report = lab.res("a").says("hardware").to_string();
        assert!(report.starts_with(expected), "{report}");
    }
}

#[test]
fn a_device_that_cannot_be_stopped_is_fed_after_hastmon_has_stopped() {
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
    wait_for("it is armed", || lab.res("a").says("hardware").starts_with("watchdog armed"));
    let first = wait_some("it has a process", || lab.worker("a", FEEDER));
    lab.stop("a");
    is_fed(&device);
    assert!(!fed(&device).contains('V') && lab.log_text("a").contains("stays to feed it"));
    // The next daemon's feeder replaces the old one.
    start_under(&lab, &wrapper);
    wait_for("the first feeder has gone", || !lab.everything("a").contains(&first));
    is_fed(&device);
}
