//! A delay that doubles with each attempt.

use std::time::Duration;

/// The first and the longest value of a delay.
#[derive(Clone, Copy)]
pub struct Backoff {
    /// The delay after the first failure.
    pub first: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// The delay that follows `previous`, which is zero before the first one.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }

    /// The delay once it has doubled so many times.
    pub fn doubled(self, times: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(times)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_its_limit() {
        let backoff = Backoff { first: Duration::from_secs(3), max: Duration::from_secs(20) };
        let expected = [3, 6, 12, 20, 20].map(Duration::from_secs);
        assert_eq!([0, 3, 6, 12, u64::MAX].map(|last| backoff.after(Duration::from_secs(last))), expected);
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|times| backoff.doubled(times)), expected);
    }
}
