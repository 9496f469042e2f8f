//! Times for the tests.

use hastmon_config::time::{Duration, Instant};

pub(crate) const START: Instant = Instant::from_nanos(1_000_000_000_000);

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) const fn s(s: u64) -> Duration {
    Duration::from_secs(s)
}
