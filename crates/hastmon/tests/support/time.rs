//! The clock for all tests, and helpers that wait for a condition instead of sleeping for a fixed time.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// How long a test waits for an expected condition. It is generous, so that a broken daemon fails a test but a busy
/// machine does not.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a waiting test checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Nanoseconds since boot, on the clock that `/proc/uptime` shows as well.
pub(crate) fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}

/// Converts nanoseconds to seconds.
#[expect(clippy::cast_precision_loss, reason = "nobody reads nanoseconds of a test's age")]
pub(crate) fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Sleeps. Use it only in the polling loops here, and where a test must let time pass.
#[expect(clippy::disallowed_methods, reason = "a test has no event loop to block")]
pub(crate) fn pause(span: Duration) {
    std::thread::sleep(span);
}

/// Waits until `found` returns a value. Panics with `what` after `WAIT_TIMEOUT`.
#[track_caller]
pub(crate) fn wait_some<T>(what: &str, found: impl FnMut() -> Option<T>) -> T {
    wait_some_within(WAIT_TIMEOUT, what, found)
}

/// Like `wait_some`, with a custom timeout.
#[track_caller]
pub(crate) fn wait_some_within<T>(span: Duration, what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let start = now_ns();
    loop {
        // Check once more after the deadline, so that a test does not fail only because it slept too long.
        let late = u128::from(now_ns() - start) > span.as_nanos();
        if let Some(found) = found() {
            return found;
        }
        assert!(!late, "timed out after {span:?} waiting until {what}");
        pause(POLL_INTERVAL);
    }
}

/// Waits until the condition holds. Panics with `what` after `WAIT_TIMEOUT`.
#[track_caller]
pub(crate) fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    wait_some(what, || condition().then_some(()));
}

/// Checks that the condition keeps holding for `span`. Panics with `what` if it does not.
#[track_caller]
pub(crate) fn assert_stays(span: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let start = now_ns();
    while u128::from(now_ns() - start) < span.as_nanos() {
        assert!(condition(), "after {:.1} s it is no longer so that {what}", seconds(now_ns() - start));
        pause(POLL_INTERVAL);
    }
}
