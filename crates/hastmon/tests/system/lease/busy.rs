//! Tests that a busy machine is not mistaken for a dead one. The nodes use short heartbeats while stress-ng loads every
//! core and the disk.
//!
//! `HASTMON_BUSY_SECONDS` sets the duration of the load, and `HASTMON_TEST_PROGRAMS=DIR` selects a release build.

use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::Signal;
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, seconds};

/// The environment variable for the duration of the load, and its default in seconds.
const SECONDS_VAR: &str = "HASTMON_BUSY_SECONDS";
const DEFAULT_SECONDS: u64 = 60;
/// A lease of three heartbeats that is renewed at each one cannot outlast a longer freeze of the machine.
const LONGEST_FREEZE_MS: u64 = 200;
/// A failover that a freeze has caused is over this long after it, also under load.
const FREEZE_EFFECT_NS: u64 = 5_000_000_000;

/// A stress-ng process that loads every core and the disk that holds the vote records.
struct Stress(Child);

impl Stress {
    fn begin(lab: &Lab) -> Self {
        let mut command = Command::new("stress-ng");
        command.args(["--quiet", "--cpu", "0", "--hdd", "1", "--hdd-bytes", "512m", "--temp-path"]).arg(lab.dir());
        let child = command.stdin(Stdio::null()).spawn();
        Self(child.unwrap_or_else(|error| panic!("stress-ng (Debian: apt-get install stress-ng): {error}")))
    }
}

impl Drop for Stress {
    fn drop(&mut self) {
        process::signal(i32::try_from(self.0.id()).unwrap(), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// Starts a thread on each processor that outranks all processes and only sleeps. Each returns its worst delay in ms,
/// which is time that the kernel or the hypervisor has taken from every program, and the periods in which a freeze
/// explains a failover.
fn watch_for_freezes(until_ns: u64) -> Vec<JoinHandle<(u64, Vec<Range<u64>>)>> {
    let allowed = sched_getaffinity(None).unwrap();
    let watch = move |processor| {
        let mut only = CpuSet::new();
        only.set(processor);
        sched_setaffinity(None, &only).unwrap();
        let thread = gettid().as_raw_nonzero().to_string();
        assert_eq!(run(Command::new("chrt").args(["--fifo", "--pid", "90", &thread])).code, 0);
        let (mut last, mut worst, mut periods) = (now_ns(), 0, Vec::new());
        while last < until_ns {
            pause(Duration::from_millis(2));
            let before = std::mem::replace(&mut last, now_ns());
            let delay_ms = (last - before) / 1_000_000;
            worst = worst.max(delay_ms);
            if delay_ms >= LONGEST_FREEZE_MS {
                periods.push(before..last + FREEZE_EFFECT_NS);
            }
        }
        (worst, periods)
    };
    let processors = (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor));
    processors.map(|processor| std::thread::spawn(move || watch(processor))).collect()
}

/// The worst lateness reported by a node's `status`, in ms.
fn lateness_ms(lab: &Lab, node: &str) -> u64 {
    let line = lab.res(node).field("lateness").to_owned();
    line.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0)
}

/// Runs a cluster under load and returns how often the resource was stopped or started, other than by a freeze.
fn false_failovers() -> usize {
    let span = std::env::var(SECONDS_VAR).map_or(DEFAULT_SECONDS, |text| text.parse().expect("a number of seconds"));
    let plan = Plan::new(&["a", "b", "w"]).set("heartbeat_interval", "100ms").set("timeout", "300ms");
    let Some(lab) = plan.set("realtime", "on").hosts() else { return 0 };
    lab.allow_overlap();
    lab.run_standard();
    pause(Duration::from_secs(2));
    assert!(!lab.log_text("a").contains("no realtime scheduling"), "{}", lab.log_text("a"));
    let quiet = lab.events().len();
    let epoch = super::epoch(&lab, "a");
    let stress = Stress::begin(&lab);
    let (start, mut late) = (now_ns(), [0; 3]);
    let watchers = watch_for_freezes(start + span * 1_000_000_000);
    while now_ns() - start < span * 1_000_000_000 {
        pause(Duration::from_secs(10));
        for (worst, node) in late.iter_mut().zip(["a", "b", "w"]) {
            *worst = lateness_ms(&lab, node).max(*worst);
        }
    }
    drop(stress);
    let (delays, periods): (Vec<_>, Vec<_>) = watchers.into_iter().map(|watcher| watcher.join().unwrap()).unzip();
    let (freeze_ms, periods) = (delays.into_iter().max().unwrap(), periods.concat());
    let events = lab.events().split_off(quiet);
    let count = |node: &str, what: &str| events.iter().filter(|event| event.node == node && event.what == what).count();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap();
    let (stops, ups) = (count("a", "stop") + count("b", "stop"), count("a", "up") + count("b", "up"));
    println!(
        "{:.0} s, load average {}: stops {stops}, starts {ups}, role changes {}, new epochs {}, complaints of w {}, \
         calls of status on a {}, late by at most (ms) a {} b {} w {}, the machine {freeze_ms}, ran twice: {}",
        seconds(now_ns() - start),
        load.split(' ').next().unwrap_or(""),
        ["a", "b", "w"].iter().map(|node| count(node, "role")).sum::<usize>(),
        lab.res("b").field("epoch").parse::<u64>().unwrap_or(0).saturating_sub(epoch),
        count("w", "complain"),
        count("a", "status"),
        late[0],
        late[1],
        late[2],
        hastmon_harness::events::overlaps(&lab.events()).len(),
    );
    if stops + ups > 0 {
        for node in ["a", "b", "w"] {
            println!("---- {node} ----\n{}", lab.log_text(node));
        }
    }
    let changes = events.iter().filter(|event| matches!(event.what.as_str(), "stop" | "up"));
    let unexplained = changes.filter(|event| !periods.iter().any(|period| period.contains(&event.at_ns))).count();
    if unexplained < stops + ups {
        hastmon_testing::skip(&format!(
            "realtime scheduling, because the machine itself stood still for {freeze_ms} ms"
        ));
    }
    unexplained
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs stress-ng, and keeps the whole machine busy"]
    fn realtime_prevents_false_failovers_on_a_busy_machine() {
        assert_eq!(false_failovers(), 0);
    }
}
