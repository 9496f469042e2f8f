//! Finds the highest rate of changes at which the primary still finds moments. The changes are evenly spaced, which leaves
//! the shortest gaps. A rate passes if no change takes longer than `MAX_DELAY` to appear on the standby.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use super::{LINE, hosts};
use crate::booted::{COPY_TIMEOUT, await_ok, resource, setting, standby, start_hastmon};
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::time::pause;
use hastmon_harness::waiting::now;

/// Changes per second.
const RATES: [u32; 12] = [20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000, 20_000, 50_000, 100_000];
const SECONDS_PER_RATE: u32 = 15;
/// Far less than the time of one rate, and than the half of `max_lag` after which hastmon pauses a writer.
const MAX_DELAY: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const FILE_SIZE: usize = 4000;
const LINE_SIZE: usize = 100;

#[derive(Clone, Copy)]
pub(super) enum Load {
    /// Each change creates a file. A directory takes 100 of them.
    SmallFiles,
    /// Each change appends a line to one file.
    Log,
}

impl Load {
    /// The file that takes a change. Each rate has its own files.
    fn path(self, node: &Machine, rate: u32, number: usize) -> PathBuf {
        match self {
            Self::SmallFiles => node.path(&format!("/srv/tree/{rate}/{}/{number}", number / 100)),
            Self::Log => node.path(&format!("/srv/tree/{rate}/log")),
        }
    }

    /// The size of that file after the change.
    fn size(self, number: usize) -> u64 {
        let bytes = match self {
            Self::SmallFiles => FILE_SIZE,
            Self::Log => (number + 1) * LINE_SIZE,
        };
        u64::try_from(bytes).unwrap()
    }

    /// Makes the changes of one rate, and adds the time of each to `times`.
    fn write(self, primary: &Machine, rate: u32, times: &Mutex<Vec<Duration>>) {
        let create = |number| {
            let path = self.path(primary, rate, number);
            if number % 100 == 0 {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
            }
            File::create(path).unwrap()
        };
        let (began, mut file) = (now(), create(0));
        for (number, tick) in (0..rate * SECONDS_PER_RATE).enumerate() {
            pause((began + Duration::from_secs(tick.into()) / rate).saturating_sub(now()));
            let size = match self {
                Self::SmallFiles => {
                    file = create(number);
                    FILE_SIZE
                }
                Self::Log => LINE_SIZE,
            };
            file.write_all(format!("{number:>0$}\n", size - 1).as_bytes()).unwrap();
            times.lock().unwrap().push(now());
        }
    }

    /// The rate that the writer has reached, and the longest time that a change has taken to the standby meanwhile.
    fn try_rate(self, primary: &Machine, standby: &Machine, rate: u32) -> (f64, Duration) {
        let (began, times, mut arrived, mut longest) = (now(), Mutex::new(Vec::new()), 0, Duration::ZERO);
        let has_arrived =
            |number| fs::metadata(self.path(standby, rate, number)).is_ok_and(|found| found.len() >= self.size(number));
        thread::scope(|scope| {
            let writer = scope.spawn(|| self.write(primary, rate, &times));
            while !writer.is_finished() {
                pause(SAMPLE_INTERVAL);
                // Strides keep this cheap at high rates.
                for stride in [1000, 30, 1] {
                    while has_arrived(arrived + stride - 1) {
                        arrived += stride;
                    }
                }
                let oldest_missing = times.lock().unwrap().get(arrived).copied();
                longest = longest.max(oldest_missing.map_or(Duration::ZERO, |made| now() - made));
            }
        });
        (f64::from(rate * SECONDS_PER_RATE) / (now() - began).as_secs_f64(), longest)
    }
}

/// The highest rate that passes, and the longest delay at that rate. It also ends where the writer is too slow.
pub(super) fn highest(load: Load) -> Vec<f64> {
    let site = hosts(0);
    start_hastmon(&site, &resource("wiki", LINE));
    await_ok(&site, COPY_TIMEOUT);
    let primary = site.holder("wiki").unwrap();
    let mut best = vec![0.0, f64::NAN];
    for rate in RATES.into_iter().filter(|rate| *rate >= setting("HASTMON_BENCH_LOWEST_RATE", 0)) {
        let (reached, longest) = load.try_rate(primary, standby(&site, "wiki"), rate);
        eprintln!("  {reached:.0} changes a second: the longest delay is {longest:.2?}");
        if longest > MAX_DELAY {
            break;
        }
        best = vec![reached, longest.as_secs_f64()];
        if reached < f64::from(rate) * 0.9 {
            break;
        }
        pause(MAX_DELAY);
    }
    best
}
