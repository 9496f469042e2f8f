//! Times an attempt out without blaming the service for this process's own delays.
//!
//! While an attempt waits, a timer measures how late this process wakes up. Short delays, as on a busy host, extend the
//! deadline, so a hung service still fails. After one long stall a failure is reported as skipped. A host that is slow
//! to start the probe's program extends the deadline too, because every attempt would be cut off at the same point.

use std::pin::Pin;
use std::time::Duration;

use hastmon_config::time::HumanDuration;
use tokio::time::{self, Instant};

use crate::outcome::Outcome;

/// Our own delay is sampled ten times per timeout, within these bounds.
const MIN_TICK: Duration = Duration::from_millis(5);
const MAX_TICK: Duration = Duration::from_millis(100);
/// Timers are this imprecise even on an idle host.
const TIMER_SLACK: Duration = Duration::from_millis(3);
/// A stall is one delay of over a quarter of the timeout, and at least this long. Busy hosts cause shorter ones all the
/// time.
const MIN_STALL: Duration = Duration::from_millis(200);
/// After a freeze, timers can fire before sockets are polled. This last wait picks up an answer that is already there.
const LAST_POLL: Duration = Duration::from_millis(2);
/// The wait for a program's start extends the deadline by this multiple, because a script starts further programs that
/// are just as slow.
const PROGRAM_START_FACTOR: u32 = 4;
/// The limit of that extension. A program on a disk that hangs never starts, and its attempt must fail.
const MAX_PROGRAM_START_TIME: Duration = Duration::from_secs(4);

/// Runs the attempt for `timeout`, plus at most as much again for our own delays, plus the time for slow program
/// starts. `timed_out` words that failure.
pub(crate) async fn run(
    mut attempt: Pin<&mut impl Future<Output = Outcome>>,
    timeout: Duration,
    is_starting_program: impl Fn() -> bool,
    timed_out: impl FnOnce() -> String,
) -> Outcome {
    let start = Instant::now();
    let tick = (timeout / 10).clamp(MIN_TICK, MAX_TICK);
    let (mut lost, mut longest, mut now) = (Duration::ZERO, Duration::ZERO, start);
    let mut for_starts = Duration::ZERO;
    let answer = loop {
        let left = (start + timeout + lost.min(timeout) + for_starts).saturating_duration_since(now);
        let wake = now + if left.is_zero() { LAST_POLL } else { left.min(tick) };
        let answer = time::timeout_at(wake, attempt.as_mut()).await.ok();
        now = Instant::now();
        let delay = now.saturating_duration_since(wake).saturating_sub(TIMER_SLACK);
        lost += delay;
        longest = longest.max(delay);
        if is_starting_program() {
            for_starts = (for_starts + tick * PROGRAM_START_FACTOR).min(MAX_PROGRAM_START_TIME);
        }
        if answer.is_some() || left.is_zero() {
            break answer;
        }
    };
    match answer.unwrap_or_else(|| Outcome::Failed(timed_out())) {
        // This covers more than timeouts: a server also drops a client that stalls in the middle of a request.
        Outcome::Failed(_) if longest > (timeout / 4).max(MIN_STALL) => {
            Outcome::Skipped(format!("hastmon itself was {} late", HumanDuration(longest)))
        }
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    /// Runs an attempt with a timeout of 1 s, while the clock jumps by `delay` whenever this process has run for 50 ms.
    async fn delayed(delay: Duration, answer_after: Duration) -> (Outcome, Duration) {
        let load = tokio::spawn(async move {
            for _ in 0..100 {
                time::sleep(Duration::from_millis(50)).await;
                time::advance(delay).await;
            }
        });
        let start = Instant::now();
        let attempt = pin!(async {
            time::sleep(answer_after).await;
            Outcome::Passed("answer".into())
        });
        let outcome = run(attempt, Duration::from_secs(1), || false, || "timeout".into()).await;
        load.abort();
        (outcome, start.elapsed())
    }

    const NEVER: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn a_hung_service_fails_at_the_timeout() {
        let (outcome, took) = delayed(Duration::ZERO, NEVER).await;
        assert_eq!(outcome, Outcome::Failed("timeout".into()));
        assert!((1000..1010).contains(&took.as_millis()), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_service_fails_on_a_busy_host() {
        let (outcome, took) = delayed(Duration::from_millis(200), NEVER).await;
        assert_eq!(outcome, Outcome::Failed("timeout".into()));
        assert!(took < Duration::from_millis(2500), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn short_delays_extend_the_deadline() {
        let (outcome, _) = delayed(Duration::from_millis(200), Duration::from_millis(1400)).await;
        assert_eq!(outcome, Outcome::Passed("answer".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_program_starts_extend_the_deadline_within_a_limit() {
        let slow = Duration::from_millis(800);
        for (starts_after, ends_after, passes) in [(slow, slow * 4, true), (slow, NEVER, false), (NEVER, NEVER, false)]
        {
            let start = Instant::now();
            let attempt = pin!(async {
                time::sleep(ends_after).await;
                Outcome::Passed("answer".into())
            });
            let outcome = run(attempt, Duration::from_secs(1), || start.elapsed() < starts_after, String::new).await;
            assert_eq!(matches!(outcome, Outcome::Passed(_)), passes);
            assert!(start.elapsed() < Duration::from_millis(5010));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_skips_the_attempt() {
        assert!(matches!(delayed(Duration::from_millis(900), NEVER).await.0, Outcome::Skipped(_)));
    }
}
