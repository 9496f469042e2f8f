//! Measures the startup time of the programs. Uses no network namespaces, so that nothing is added to it.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::{median, ms_since, plan, status_is_answered, with_cheap_script};
use crate::figure::{Figure, ManyOptions, Measurement};
use hastmon_harness::process::signal;
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::{now_ns, pause};

/// The number of starts per run, of which the median counts.
const CALLS: usize = 30;
const STARTS: usize = 9;

/// The polling interval for a starting daemon: a tenth of the resolution needed.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            Figure { name: "size: hastmon", unit: "kB", goal: None },
            Figure { name: "size: hastmonctl", unit: "kB", goal: None },
        ],
        measure: |_| vec![size_kb(&hastmon()), size_kb(&hastmonctl())],
        peer: None,
    },
    Measurement {
        figures: &[
            Figure { name: "startup: hastmonctl --version", unit: "ms", goal: Some(5.0) },
            Figure { name: "startup: hastmon --version", unit: "ms", goal: Some(5.0) },
        ],
        measure: |_| vec![version(Command::new(hastmonctl())), version(Command::new(hastmon()))],
        peer: None,
    },
    Measurement {
        figures: &[Figure { name: "startup: daemon", unit: "ms", goal: Some(5.0) }],
        measure: |_| vec![daemon(1)],
        peer: None,
    },
    Measurement {
        figures: &[Figure { name: "startup: daemon with {N} resources", unit: "ms", goal: None }],
        measure: |options: &ManyOptions| vec![daemon(options.resources)],
        peer: None,
    },
];

fn size_kb(program: &Path) -> f64 {
    f64::from(u32::try_from(fs::metadata(program).unwrap().len()).unwrap()) / 1e3
}

/// The time from starting a program until its exit is seen.
fn version(mut command: Command) -> f64 {
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::null());
    let once = || {
        let start = now_ns();
        assert!(command.status().unwrap().success());
        ms_since(start)
    };
    median(std::iter::repeat_with(once).take(CALLS).collect())
}

/// The time from starting the daemon until it answers `status`. Its resources are in the role init.
fn daemon(resources: usize) -> f64 {
    let plan = plan().resources((0..resources).map(|number| format!("r{number}")));
    let lab = with_cheap_script(plan.loopback());
    let once = || {
        let mut command = lab.daemon_command("a", &["-F"]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let start = now_ns();
        let mut child = command.spawn().unwrap();
        while !status_is_answered(&lab.control_socket("a")) {
            assert!(child.try_wait().unwrap().is_none(), "the daemon has ended at once");
            pause(POLL_INTERVAL);
        }
        let took = ms_since(start);
        signal(i32::try_from(child.id()).unwrap(), Signal::TERM);
        child.wait().unwrap();
        took
    };
    median(std::iter::repeat_with(once).take(STARTS).collect())
}
