//! Measures whether the host's CPUs are saturated.

use std::cell::Cell;
use std::time::Duration;

use hastmon_core::time::Instant;

use crate::os::clock;

/// The minimum measuring period. The system counts in hundredths of a second, which is too coarse for a shorter one.
const SPAN: Duration = Duration::from_millis(100);
/// The host is busy if its CPUs were idle for less than the period divided by this value.
const IDLE_DIVISOR: u64 = 10;

/// Samples the host's CPU usage, at most once in a tenth of a second.
#[derive(Debug)]
pub struct Load {
    sample: Cell<(Instant, Ticks)>,
    is_busy: Cell<bool>,
}

/// The CPU ticks of all processors since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Ticks {
    all: u64,
    idle: u64,
}

impl Default for Load {
    fn default() -> Self {
        Self { sample: Cell::new((clock::now(), ticks().unwrap_or_default())), is_busy: Cell::new(false) }
    }
}

impl Load {
    /// Whether all CPUs were recently in use; `false` if the system does not report it.
    pub fn is_busy(&self) -> bool {
        let (at, before) = self.sample.get();
        let span = clock::now().since(at);
        if span >= SPAN
            && let Some(now) = ticks()
        {
            self.sample.set((clock::now(), now));
            // An old sample says nothing about the current load.
            self.is_busy.set(span < 10 * SPAN && now.is_busy_since(before));
        }
        self.is_busy.get()
    }
}

impl Ticks {
    const fn is_busy_since(self, before: Self) -> bool {
        let (all, idle) = (self.all.saturating_sub(before.all), self.idle.saturating_sub(before.idle));
        idle * IDLE_DIVISOR < all
    }
}

#[cfg(target_os = "linux")]
fn ticks() -> Option<Ticks> {
    parse(&std::fs::read_to_string("/proc/stat").ok()?)
}

/// FreeBSD reports this only through an interface that needs unsafe code.
#[cfg(not(target_os = "linux"))]
fn ticks() -> Option<Ticks> {
    None
}

/// Parses the first line, `cpu USER NICE SYSTEM IDLE IOWAIT ...` (proc(5)). I/O wait counts as idle.
#[cfg(any(target_os = "linux", test))]
fn parse(stat: &str) -> Option<Ticks> {
    let numbers = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8).map(str::parse::<u64>);
    let all = numbers.collect::<Result<Vec<_>, _>>().ok()?;
    Some(Ticks { all: all.iter().sum(), idle: all.get(3)? + all.get(4)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_busy_when_its_cpus_are_almost_never_idle() {
        let at = |line: &str| parse(&format!("{line}\ncpu0 1 2 3 4\n")).unwrap();
        let before = at("cpu  100 5 50 1000 20 0 5 0 0 0");
        assert_eq!(before, Ticks { all: 1180, idle: 1020 });
        assert!(at("cpu  190 5 50 1009 20 0 5 0 0 0").is_busy_since(before), "9 of 99");
        assert!(
            !at("cpu  190 5 50 1009 21 0 5 0 0 0").is_busy_since(before),
            "10 of 100, one of them waiting for a disk"
        );
        assert!(!before.is_busy_since(before), "no time has passed");
        assert!(parse("intr 1 2 3").is_none() && parse("cpu  1 2 x").is_none());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn ticks_are_read_from_the_system() {
        assert!(ticks().is_some_and(|ticks| ticks.all > ticks.idle));
        assert!(!Load::default().is_busy(), "nothing is known of a span that has just begun");
    }
}
