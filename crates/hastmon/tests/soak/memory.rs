//! Watches the memory of hastmon's processes in a cluster without clients, and fails if one of them keeps growing.
//! `HASTMON_MEMORY_MINUTES` sets the duration (60).

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use hastmon_harness::cluster::settings::{Settings, variable};
use hastmon_harness::cluster::{Cluster, describe};
use hastmon_harness::process;
use hastmon_harness::time::pause;

/// The run is divided into periods. Only a period's lowest sample counts, because a leak raises it and a buffer that is
/// in use for a moment does not.
const PERIODS: usize = 12;
const SAMPLES_PER_PERIOD: usize = 10;
/// Growth is accepted in the first quarter, while caches fill.
const WARM_UP_PERIODS: usize = PERIODS / 4;
/// An allocator touches a few new pages now and then. In a run of an hour, a leak of 55 bytes per second exceeds this.
const TOLERANCE_KB: u64 = 128;

/// The anonymous memory of each process in kB, by host and process ID. The program's code cannot grow.
type Sample = BTreeMap<(&'static str, i32), u64>;

fn sample(cluster: &Cluster) -> Sample {
    let mut sample = Sample::new();
    for member in cluster.site.members() {
        for pid in member.processes() {
            if fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|program| program.ends_with("hastmon")) {
                sample.insert((member.name, pid), anonymous_kb(pid));
            }
        }
    }
    sample
}

fn anonymous_kb(pid: i32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let lines = text.lines().filter(|line| line.starts_with("Anonymous:") || line.starts_with("Swap:"));
    lines.map(|line| line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()).sum()
}

/// The lowest memory of each process that lives throughout one period.
fn watch_period(cluster: &Cluster, interval: Duration) -> Sample {
    let mut lowest = sample(cluster);
    for _ in 0..SAMPLES_PER_PERIOD {
        pause(interval);
        let next = sample(cluster);
        for (key, kb) in &mut lowest {
            *kb = next.get(key).copied().unwrap_or(0).min(*kb);
        }
    }
    lowest.retain(|_, kb| *kb > 0);
    lowest
}

/// Judges the periods of one process, in which 0 means that it did not exist. A restart could hide a leak.
fn is_steady(periods: &[u64; PERIODS]) -> bool {
    let (warm, last) = (periods[WARM_UP_PERIODS], periods[PERIODS - 1]);
    let has_ended = warm > 0 && last == 0;
    !has_ended && last <= warm + TOLERANCE_KB
}

#[test]
fn only_growth_after_the_warm_up_counts() {
    assert!(is_steady(&[300, 500, 700, 900, 900, 904, 904, 904, 904, 904, 908, 908]));
    assert!(!is_steady(&[300, 320, 340, 360, 380, 400, 420, 440, 460, 480, 500, 520]));
    assert!(!is_steady(&[300, 300, 300, 300, 300, 300, 0, 0, 0, 0, 0, 0]));
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes an hour"]
    fn idle_processes_do_not_grow() {
        let minutes: u64 = variable("HASTMON_MEMORY_MINUTES").unwrap_or(60);
        assert!(minutes > 0, "HASTMON_MEMORY_MINUTES must be at least 1");
        let interval = Duration::from_secs(minutes * 60) / u32::try_from(PERIODS * SAMPLES_PER_PERIOD).unwrap();
        let Some(mut cluster) = Cluster::start(&Settings::from_environment()) else { return };
        cluster.stop_clients();
        let (mut table, mut problems) = (BTreeMap::new(), Vec::new());
        let periods = std::iter::repeat_with(|| watch_period(&cluster, interval)).take(PERIODS);
        for (period, lowest) in periods.enumerate() {
            assert!(!lowest.is_empty(), "no process of hastmon was found");
            let view = cluster.view("a");
            println!("period {} of {PERIODS}: {} kB; {}", period + 1, lowest.values().sum::<u64>(), describe(&view));
            if view["level"] != "ok" {
                problems.push(describe(&view));
            }
            for ((host, pid), kb) in lowest {
                let title = process::title(pid).unwrap_or_default();
                let (_, row) = table.entry((host, pid)).or_insert((title, [0_u64; PERIODS]));
                row[period] = kb;
            }
        }
        println!("Anonymous memory in kB, over {minutes} minutes:");
        for ((host, _), (title, row)) in &table {
            println!("{host} {title:<40.40} {row:5?}");
            if !is_steady(row) {
                problems.push(format!("{title} on {host} has grown, or was replaced"));
            }
        }
        assert!(problems.is_empty(), "{problems:#?}");
    }
}
