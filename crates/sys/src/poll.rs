//! Repeats an attempt until it succeeds or a deadline has passed. Deadlines are on the clock of [`now`].
//!
//! There is always a first attempt, and the last one ends after the deadline. So a host that was too busy to look in
//! time does not report a timeout for something that has happened.

use std::time::Duration;

use crate::program::{now, sleep};

/// The deadline of a wait that only the caller's own time limit ends.
pub const NEVER: Duration = Duration::MAX;

/// Returns the first result that `is_final`, or else the last one. Sleeps for `interval` between two attempts.
pub fn repeat<T>(
    deadline: Duration,
    interval: Duration,
    mut attempt: impl FnMut() -> T,
    is_final: impl Fn(&T) -> bool,
) -> T {
    loop {
        let result = attempt();
        if is_final(&result) || now() >= deadline {
            return result;
        }
        sleep(interval);
    }
}

/// Returns whether `is_done` has become true in time.
pub fn until(deadline: Duration, interval: Duration, is_done: impl FnMut() -> bool) -> bool {
    repeat(deadline, interval, is_done, |is_done| *is_done)
}

/// Like [`until`], for a test that can fail.
///
/// # Errors
/// The first error of `is_done`.
pub fn try_until<E>(
    deadline: Duration,
    interval: Duration,
    is_done: impl FnMut() -> Result<bool, E>,
) -> Result<bool, E> {
    repeat(deadline, interval, is_done, |result| !matches!(result, Ok(false)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_deadline_allows_one_attempt() {
        let mut results = [1, 2].into_iter();
        assert_eq!(repeat(Duration::ZERO, NEVER, || results.next(), |_| false), Some(1));
    }

    #[test]
    fn success_or_an_error_ends_the_wait() {
        for last in [Ok(true), Err("gone")] {
            let mut results = [Ok(false), Ok(false), last].into_iter();
            assert_eq!(try_until(NEVER, Duration::ZERO, || results.next().unwrap()), last);
        }
    }
}
