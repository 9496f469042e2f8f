//! Throttles non-urgent work that a thousand resources would otherwise do at the same moment. Doing it all at once
//! would starve the running resources of CPU time, and they would look dead to the peers. This module decides when the
//! next resource may proceed; its supervisor decides whether it needs to.

use crate::time::{Duration, Instant};

/// The throttles shared by all resources of a node.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Worker starts. A hundred per second take about a third of a CPU.
    pub(crate) starts: Line<32, 10>,
    /// Reactions of resources to a peer's state change, which cost about as much as a worker start.
    pub(crate) news: Line<0, 10>,
    /// Reactions to a restart or a lost link. They begin later, and have their own throttle so that other reactions do
    /// not wait for them.
    pub(crate) losses: Line<0, 10>,
    /// Hook runs for complaints.
    pub(crate) complaints: Line<32, 50>,
    /// Replacements of silent workers on standbys. If hundreds are silent, the host is overloaded, and new workers
    /// would add to its load.
    pub(crate) replacements: Line<0, 1000>,
}

/// A rate limiter. After a quiet period, `FREE` + 1 requests pass at once; after that, one passes every `STEP_MS`.
#[derive(Debug, Default)]
pub(crate) struct Line<const FREE: u32, const STEP_MS: u64> {
    next: Instant,
}

impl<const FREE: u32, const STEP_MS: u64> Line<FREE, STEP_MS> {
    const STEP: Duration = Duration::from_millis(STEP_MS);

    /// Reserves the next slot and returns its time.
    pub(crate) fn join(&mut self, earliest: Instant) -> Instant {
        let at = self.next.max(earliest - Self::STEP * FREE);
        self.next = at + Self::STEP;
        at.max(earliest)
    }

    /// Takes a slot only if one is available now, and then returns `now`. Otherwise returns when to try again.
    pub(crate) fn pass(&mut self, now: Instant) -> Instant {
        if self.next > now { self.next } else { self.join(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, ms, s};

    #[test]
    fn a_few_begin_at_once_and_many_one_after_the_other() {
        let mut line = Line::<2, 10>::default();
        for now in [START, START + s(100)] {
            assert_eq!(
                [0, 0, 0, 0, 0, 5].map(|after| line.join(now + ms(after)).since(now)),
                [0, 0, 0, 10, 20, 30].map(ms)
            );
        }
    }

    #[test]
    fn one_that_does_not_wait_takes_no_place() {
        let mut line = Line::<0, 10>::default();
        assert_eq!([0, 0, 0, 10].map(|after| line.pass(START + ms(after)).since(START)), [0, 10, 10, 10].map(ms));
    }
}
