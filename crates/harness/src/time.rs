//! The clock for all tests, and helpers that wait for a condition instead of sleeping for a fixed time.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// How long a test waits for an expected condition. It is generous, so that a broken daemon fails a test but a busy
/// machine does not.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a waiting test checks a cheap condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest pause between two checks. Optimised builds are benchmarks, whose figures must not include long pauses.
const MAX_POLL_INTERVAL: Duration = if cfg!(debug_assertions) { Duration::from_millis(200) } else { POLL_INTERVAL };
/// A pause is this many times as long as the check before it. Many checks run hastmonctl, and would otherwise take more
/// processor time than the daemons.
const PAUSE_PER_CHECK: u32 = 10;

thread_local! {
    static LAST_SEEN: Cell<String> = const { Cell::new(String::new()) };
    static EXTRA_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Gives the waits and commands of the current test more time, because it has much data.
pub fn extend_timeout(extra: Duration) {
    EXTRA_TIME.set(extra);
}

/// [`WAIT_TIMEOUT`], plus the time from [`extend_timeout`].
pub fn timeout() -> Duration {
    WAIT_TIMEOUT + EXTRA_TIME.get()
}

/// Keeps the output of a command, which is shown if the current wait times out.
pub(crate) fn remember(output: &str) {
    LAST_SEEN.set(format!("\nThe last command printed:\n{output}"));
}

/// Nanoseconds since boot, on the clock that `/proc/uptime` shows as well.
pub fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}

/// Converts nanoseconds to seconds.
#[expect(clippy::cast_precision_loss, reason = "nobody reads nanoseconds of a test's age")]
pub fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Sleeps. Use it only in the polling loops here, and where a test must let time pass.
#[expect(clippy::disallowed_methods, reason = "a test has no event loop to block")]
pub fn pause(span: Duration) {
    std::thread::sleep(span);
}

/// Pauses after a check that began at `began_ns`.
fn pause_after_check(began_ns: u64) {
    pause((Duration::from_nanos(now_ns() - began_ns) * PAUSE_PER_CHECK).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
}

/// Waits until `found` returns a value. Panics with `what` after [`timeout`].
#[track_caller]
pub fn wait_some<T>(what: &str, found: impl FnMut() -> Option<T>) -> T {
    wait_some_within(timeout(), what, found)
}

/// Like `wait_some`, with a custom timeout.
#[track_caller]
pub fn wait_some_within<T>(span: Duration, what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let start = now_ns();
    LAST_SEEN.take();
    loop {
        let began = now_ns();
        // Check once more after the deadline, so that a test does not fail only because it slept too long.
        let late = u128::from(began - start) > span.as_nanos();
        if let Some(found) = found() {
            return found;
        }
        assert!(!late, "timed out after {span:?} waiting until {what}{}", LAST_SEEN.take());
        pause_after_check(began);
    }
}

/// Waits until the condition holds. Panics with `what` after [`timeout`].
#[track_caller]
pub fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    wait_some(what, || condition().then_some(()));
}

/// Checks that the condition keeps holding for `span`. Panics with `what` if it does not.
#[track_caller]
pub fn assert_stays(span: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let start = now_ns();
    while u128::from(now_ns() - start) < span.as_nanos() {
        let began = now_ns();
        assert!(condition(), "after {:.1} s it is no longer so that {what}", seconds(now_ns() - start));
        pause_after_check(began);
    }
}
