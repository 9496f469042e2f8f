//! Measures many resources that overload the host, through a daemon restart or through their scripts. With /bin/true as
//! the script, a standby always finds its resource running, and runs `stop` and `status` endlessly.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::cluster::{hosts, plan, resources, with_cheap_script};
use crate::figure::{Figure, ManyOptions, Measurement};
use crate::idle::{SETTLE_TIME, START_TIMEOUT};
use hastmon_harness::lab::Lab;
use hastmon_harness::time::{now_ns, pause, seconds, wait_some_within};

/// The duration of the overload: twenty lease times.
const OVERLOAD_TIME: Duration = Duration::from_secs(60);

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            Figure { name: "{N} overloaded: primaries that stepped down", unit: "", goal: Some(0.0) },
            Figure { name: "{N} overloaded: late standbys", unit: "", goal: None },
            Figure { name: "{N} overloaded: time to recover", unit: "s", goal: None },
        ],
        measure: |options: &ManyOptions| overload(options.resources),
        peer: None,
    },
    Measurement {
        figures: &[
            Figure { name: "{N} restarted: services stopped, one daemon", unit: "", goal: Some(0.0) },
            Figure { name: "{N} restarted: services stopped, all daemons", unit: "", goal: Some(0.0) },
        ],
        measure: |options: &ManyOptions| restarts(options.resources),
        peer: None,
    },
];

fn number(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap())
}

fn all_running(count: usize) -> Lab {
    let lab = with_cheap_script(hosts(plan().resources((0..count).map(|number| format!("r{number}")))));
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_some_within(START_TIMEOUT, "all run", || (lab.running("a") == count).then_some(()));
    lab.role("w", "watchdog");
    wait_some_within(START_TIMEOUT, "all are watched", || (lab.workers("w").len() == count).then_some(()));
    pause(SETTLE_TIME);
    lab
}

/// Counts the resources that are stopped when daemons are killed and restarted after 0.1 s.
fn restarts(count: usize) -> Vec<f64> {
    let lab = all_running(count);
    let stopped = || lab.log_text("a").matches("to stopping").count();
    let restart = |nodes: &[&str]| {
        let before = stopped();
        nodes.iter().for_each(|node| lab.kill(node));
        pause(Duration::from_millis(100));
        nodes.iter().for_each(|node| lab.start(node));
        pause(OVERLOAD_TIME / 3);
        number(stopped() - before)
    };
    vec![restart(&["a"]), restart(&["b", "w", "a"])]
}

fn overload(count: usize) -> Vec<f64> {
    let lab = all_running(count);
    // /bin/true stops nothing.
    lab.allow_overlap();
    let usual = fs::read_link(lab.script("a")).unwrap();
    set_script(&lab, Path::new("/bin/true"));
    pause(OVERLOAD_TIME);
    let late = resources(&lab, "b", |resource| resource["lateness_seconds"].is_number());
    let start = now_ns();
    set_script(&lab, &usual);
    let are = |state: &str| -> usize {
        ["a", "b"].iter().map(|node| resources(&lab, node, |resource| resource["state"] == state)).sum()
    };
    wait_some_within(START_TIMEOUT, "all is as before", || {
        (are("stopped") == count && are("run") == count).then_some(())
    });
    let gave_up = lab.log_text("a").matches("role changed from primary").count();

    vec![number(gave_up), number(late), seconds(now_ns() - start)]
}

/// Replaces the script atomically, so that no run finds it missing.
fn set_script(lab: &Lab, program: &Path) {
    for node in lab.nodes() {
        let next = lab.script(node).with_extension("next");
        std::os::unix::fs::symlink(program, &next).unwrap();
        fs::rename(next, lab.script(node)).unwrap();
    }
}
