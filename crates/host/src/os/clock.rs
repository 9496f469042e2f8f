//! Reads the clocks: the one that all decisions use, and the time of day, for signatures of protocol 0 and for the
//! history. Never sleeps, and never sets anything.

use std::time::{SystemTime, UNIX_EPOCH};

use hastmon_core::time::Instant;
use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds in a second.
const NS_PER_S: u64 = 1_000_000_000;

/// The current time, on a clock that cannot be set or slewed and is the same for all processes of this host.
pub fn now() -> Instant {
    Instant::from_nanos(system::now(read))
}

/// Nanoseconds since the origin of a clock of the system.
fn read(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    // These clocks start at boot and never go below zero.
    let s = u64::try_from(time.tv_sec).unwrap_or(0);
    let ns = u64::try_from(time.tv_nsec).unwrap_or(0);
    s.saturating_mul(NS_PER_S).saturating_add(ns)
}

/// Linux has no suitable clock. `CLOCK_BOOTTIME` counts during suspend, but like `CLOCK_MONOTONIC` it is slewed by
/// chronyd and others by up to 8.3 %, far more than the lease allows. `CLOCK_MONOTONIC_RAW` is not slewed, but stops
/// during suspend. The time spent suspended is therefore added to it. That time is the difference of the other two
/// clocks, which are slewed equally.
#[cfg(target_os = "linux")]
mod system {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::ClockId;

    /// The last measured time spent suspended; `i64::MIN` before the first measurement.
    static SLEPT: AtomicI64 = AtomicI64::new(i64::MIN);
    /// A smaller change of the suspended time is measurement noise, because the clocks cannot be read at once. Ignoring
    /// it keeps the value constant, so that the clock never goes back.
    const MIN_SLEEP_NS: i64 = 500_000;
    /// Two readings that are closer than this measure the suspended time precisely enough.
    const NEAR_NS: i64 = 2_000;
    /// The number of attempts to get such a pair. If all are interrupted, the closest pair is used.
    const TRIES: usize = 8;

    pub(super) fn now(read: impl Fn(ClockId) -> u64) -> u64 {
        let found = slept(&read);
        let known = SLEPT.load(Ordering::Relaxed);
        let slept = if known != i64::MIN && found.saturating_sub(known).abs() < MIN_SLEEP_NS { known } else { found };
        if slept != known {
            SLEPT.store(slept, Ordering::Relaxed);
        }
        // Read this clock last. A suspend between the two readings is then not counted yet, as if the call had come
        // before it.
        read(ClockId::MonotonicRaw).saturating_add_signed(slept)
    }

    /// How long the host has been suspended since boot. In a time namespace this may be negative, but the sum is
    /// correct.
    fn slept(read: impl Fn(ClockId) -> u64) -> i64 {
        let mut nearest = (i64::MAX, 0);
        for _ in 0..TRIES {
            let before = read(ClockId::Monotonic);
            let with_sleep = read(ClockId::Boottime);
            let between = read(ClockId::Monotonic).saturating_sub(before).cast_signed();
            // Compare with the midpoint of the two monotonic readings.
            let slept = with_sleep.cast_signed().saturating_sub(before.cast_signed()).saturating_sub(between / 2);
            nearest = nearest.min((between, slept));
            if between < NEAR_NS {
                break;
            }
        }
        nearest.1
    }

    #[cfg(test)]
    mod tests {
        use std::cell::Cell;

        use super::*;

        /// Simulated kernel clocks, in nanoseconds. Each reading takes some time.
        struct Kernel {
            awake: Cell<u64>,
            asleep: Cell<u64>,
            /// The host is suspended for an hour after this many readings.
            sleeps_after: Cell<u32>,
        }

        const HOUR: u64 = 3_600_000_000_000;
        const READING: u64 = 40;

        impl Kernel {
            /// `slewed` is the rate of the slewed clocks, in thousandths.
            fn read(&self, clock: ClockId, slewed: u64) -> u64 {
                self.awake.set(self.awake.get() + READING);
                self.sleeps_after.set(self.sleeps_after.get().saturating_sub(1));
                if self.sleeps_after.get() == 1 {
                    self.asleep.set(self.asleep.get() + HOUR);
                }
                let monotonic = self.awake.get() * slewed / 1000;
                match clock {
                    ClockId::MonotonicRaw => self.awake.get(),
                    ClockId::Monotonic => monotonic,
                    ClockId::Boottime => monotonic + self.asleep.get(),
                    other => panic!("{other:?}"),
                }
            }
        }

        /// This must be a single test, because the suspended time is global to the process.
        #[test]
        fn clock_is_unslewed_counts_suspend_and_never_goes_back() {
            for slewed in [917, 1000, 1083] {
                for sleeps_after in 2..9 {
                    SLEPT.store(i64::MIN, Ordering::Relaxed);
                    let kernel = Kernel { awake: Cell::new(HOUR), asleep: Cell::new(0), sleeps_after: Cell::new(0) };
                    let now = || now(|clock| kernel.read(clock, slewed));
                    let start = now();
                    kernel.awake.set(kernel.awake.get() + HOUR);
                    let awake = now() - start;
                    assert!(awake.abs_diff(HOUR) < 1_000, "{slewed}: {awake}");
                    // Suspend the host between any two clock readings.
                    kernel.sleeps_after.set(sleeps_after);
                    let mut last = now();
                    for _ in 0..10 {
                        let next = now();
                        assert!(next >= last, "{slewed} {sleeps_after}");
                        last = next;
                    }
                    assert!((last - start).abs_diff(2 * HOUR) < 10_000, "{slewed} {sleeps_after}: {}", last - start);
                }
            }
            SLEPT.store(i64::MIN, Ordering::Relaxed);
        }
    }
}

/// FreeBSD has no unslewed clock, but ntpd and chronyd slew by at most 0.55 % there (`adjtime`). It also has no clock
/// that is certain to count during suspend. Its developers intend `CLOCK_MONOTONIC` to (`CLOCK_BOOTTIME` is an alias,
/// and `CLOCK_UPTIME` is meant to stop), so no change is needed here once the kernel does.
#[cfg(not(target_os = "linux"))]
mod system {
    use super::ClockId;

    pub(super) fn now(read: impl Fn(ClockId) -> u64) -> u64 {
        read(ClockId::Monotonic)
    }
}

/// Wall-clock seconds since 1970, or 0 before that. Anyone may have set this clock, so it is used for protocol 0
/// signatures and records, not for lease decisions.
pub fn unix_time_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// The wall-clock time of a past instant, in milliseconds since 1970, by the host's current clock. It is only for
/// display.
pub fn unix_time_ms(at: Instant) -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.saturating_sub(now().since(at)).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_moves_on_and_never_back() {
        let start = now();
        let mut last = start;
        while last == start {
            let next = now();
            assert!(next >= last);
            last = next;
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_clock_counts_from_boot_with_sleep_included() {
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
        let uptime_s: f64 = uptime.split_whitespace().next().unwrap().parse().unwrap();
        let ours_s = now().as_nanos() as f64 / 1e9;
        // The uptime is slewed.
        assert!((ours_s - uptime_s).abs() < 5.0 + uptime_s / 10.0, "{ours_s} against {uptime_s}");
    }

    #[test]
    fn the_time_of_day_is_that_of_this_century() {
        assert!(unix_time_s() > 1_700_000_000);
    }
}
