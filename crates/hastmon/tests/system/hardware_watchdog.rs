//! `hardware_watchdog`: a file stands for the device. What the hardware does is tried by packaging/watchdog.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;

use crate::support::lab::Lab;
use crate::support::plan::Plan;
use crate::support::process;
use crate::support::time::{wait_for, wait_some};

const PRIMARY: &str = "hastmon: res (primary)";
const FEEDER: &str = "hastmon hardware watchdog";

/// The resource runs on `a`, which has such a device.
fn guarded() -> (Lab, PathBuf) {
    let (lab, device) = with_device();
    lab.run_standard();
    (lab, device)
}

/// The file of `a` names it.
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
    // The next feeder goes on with it, and that of the next daemon.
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
    // What it is there for: nothing else ends what runs on such a host.
    lab.may_overlap();
    // All of it stands still but what feeds the device.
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
