//! Damps the moves for a failed requirement. An overload follows the resource: the requirement fails on whichever node
//! has it, and passes again when it has left. Moving does not help then, and each move cuts all connections.

use crate::time::{Duration, Instant};

/// A node leaves this often without delay. Two failures in a row may be chance, or an operator's test.
const FREE_MOVES: u32 = 2;
/// The first delay. It doubles with each further move.
const FIRST_DELAY: Duration = Duration::from_secs(60);
/// The limit of that doubling. A node that passes for this long as primary has shown that it can bear the load.
const MAX_DELAY: Duration = Duration::from_secs(10 * 60);
/// Moves are forgotten after this time. It exceeds a turn of the resource through several nodes.
const MEMORY: Duration = Duration::from_secs(60 * 60);

/// The recent moves away from this node for a failed requirement.
#[derive(Debug, Default)]
pub(super) struct Damping {
    moves: u32,
    last_move: Instant,
    passing_since: Option<Instant>,
}

impl Damping {
    /// `is_bearing`: this node is primary and meets its requirements.
    pub(super) fn observe(&mut self, now: Instant, is_bearing: bool) {
        if self.passing_since.is_some_and(|since| now.since(since) >= MAX_DELAY) || now.since(self.last_move) >= MEMORY
        {
            self.moves = 0;
        }
        self.passing_since = is_bearing.then(|| self.passing_since.unwrap_or(now));
    }

    pub(super) const fn on_move(&mut self, now: Instant) {
        (self.moves, self.last_move) = (self.moves.saturating_add(1), now);
    }

    /// How long this node keeps the resource after a takeover, and how long it waits before a failback.
    pub(super) fn delay(&self) -> Duration {
        self.moves.checked_sub(FREE_MOVES).map_or(Duration::ZERO, |times| doubled(FIRST_DELAY, times, MAX_DELAY))
    }
}

pub(super) fn doubled(first: Duration, times: u32, limit: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_and_ends_after_a_quiet_time() {
        for (is_bearing, quiet) in [(true, MAX_DELAY), (false, MEMORY)] {
            let (mut damping, start) = (Damping::default(), Instant::from_nanos(0));
            for expected in [0, 60, 120, 240, 480, 600] {
                damping.on_move(start);
                assert_eq!(damping.delay().as_secs(), expected);
            }
            for (passed, expected) in [(Duration::ZERO, MAX_DELAY), (quiet / 2, MAX_DELAY), (quiet, Duration::ZERO)] {
                damping.observe(start + passed, is_bearing);
                assert_eq!(damping.delay(), expected);
            }
        }
    }
}
