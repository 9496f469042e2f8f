//! Throttles non-urgent work that a thousand resources would otherwise do at the same moment. Doing it all at once
//! would starve the running resources of CPU time, and they would look dead to the peers. This module decides when the
//! next resource may proceed; its supervisor decides whether it needs to.

use crate::time::{Duration, Instant};

/// The throttles shared by all resources of a node.
#[derive(Debug, Default)]
pub(crate) struct Throttles {
    /// Worker starts. A hundred per second take about a third of a CPU.
    pub(crate) worker_starts: Throttle<32, 10>,
    /// Reactions of resources to a peer's state change, which cost about as much as a worker start.
    pub(crate) peer_changes: Throttle<0, 10>,
    /// Reactions to a restart or a lost link. They begin later, and have their own throttle so that other reactions do
    /// not wait for them.
    pub(crate) losses: Throttle<0, 10>,
    /// Hook runs for complaints.
    pub(crate) complaints: Throttle<32, 50>,
    /// Replacements of silent workers on standbys. If hundreds are silent, the host is overloaded, and new workers
    /// would add to its load.
    pub(crate) replacements: Throttle<0, 1000>,
}

/// A rate limiter. After a quiet period, `FREE` + 1 requests pass at once; after that, one passes every `STEP_MS`.
#[derive(Debug, Default)]
pub(crate) struct Throttle<const FREE: u32, const STEP_MS: u64> {
    next: Instant,
}

impl<const FREE: u32, const STEP_MS: u64> Throttle<FREE, STEP_MS> {
    const STEP: Duration = Duration::from_millis(STEP_MS);

    /// Reserves the next slot and returns its time.
    pub(crate) fn reserve(&mut self, earliest: Instant) -> Instant {
        let at = self.next.max(earliest - Self::STEP * FREE);
        self.next = at + Self::STEP;
        at.max(earliest)
    }

    /// Takes a slot only if one is available now, and then returns `now`. Otherwise returns when to try again.
    pub(crate) fn try_acquire(&mut self, now: Instant) -> Instant {
        if self.next > now { self.next } else { self.reserve(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, ms, s};

    #[test]
    fn short_burst_passes_at_once_and_the_rest_is_spaced_out() {
        let mut throttle = Throttle::<2, 10>::default();
        for now in [START, START + s(100)] {
            assert_eq!(
                [0, 0, 0, 0, 0, 5].map(|after| throttle.reserve(now + ms(after)).since(now)),
                [0, 0, 0, 10, 20, 30].map(ms)
            );
        }
    }

    #[test]
    fn failed_try_acquire_reserves_no_slot() {
        let mut throttle = Throttle::<0, 10>::default();
        assert_eq!(
            [0, 0, 0, 10].map(|after| throttle.try_acquire(START + ms(after)).since(START)),
            [0, 10, 10, 10].map(ms)
        );
    }
}
