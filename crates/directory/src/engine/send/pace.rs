//! Decides how often the primary searches for a moment, when it gives up, and when it pauses a writer. No I/O.

use std::time::Duration;

/// A search is charged this multiple of the time that it has spent reading. The primary so reads for at most a fifth of
/// the time, or a tenth while it finds no moment.
const COST_FACTOR: u32 = 5;
const FAILED_COST_FACTOR: u32 = 10;
/// Searches may run this far ahead of their budget. After a quiet time, the checkpoint of a large database is then sent
/// at once.
const CREDIT: Duration = Duration::from_secs(5);
/// A moment that changes an existing file is charged at least this much, because it costs the standby several syncs. A
/// file that changes all the time is so sent four times a second.
const REWRITE_COST: Duration = Duration::from_millis(250);
/// A search gives up when it has read for this long, plus this multiple of its longest round. The second part leaves
/// time to read a large file again.
const SEARCH_TIME: Duration = Duration::from_millis(250);
const SEARCH_FACTOR: u32 = 4;
/// The middle of large logs is compared again after this multiple of the time that the last comparison took.
const CONFIRM_FACTOR: u32 = 200;

/// The time that one search has spent reading. Waiting for the network or a sync does not count.
#[derive(Clone, Copy, Default)]
pub(super) struct Effort {
    total: Duration,
    pub(super) longest_round: Duration,
    /// A file that the standby already had was changed.
    pub(super) has_rewritten: bool,
}

impl Effort {
    pub(super) fn add_round(&mut self, took: Duration) {
        self.total += took;
        self.longest_round = self.longest_round.max(took);
    }

    pub(super) fn is_spent(&self) -> bool {
        self.total > SEARCH_TIME + self.longest_round * SEARCH_FACTOR
    }
}

pub(super) struct Pace {
    max_lag: Duration,
    /// Each search moves this time forward by its charge. The next search may begin [`CREDIT`] before it.
    spent_until: Duration,
    /// When a writer may be paused. `None` while moments are found.
    pause_at: Option<Duration>,
    confirm_at: Duration,
}

impl Pace {
    pub(super) const fn new(max_lag: Duration) -> Self {
        Self { max_lag, spent_until: Duration::ZERO, pause_at: None, confirm_at: Duration::ZERO }
    }

    /// Call this when the standby asks for a moment.
    pub(super) fn begin(&mut self, now: Duration) {
        self.pause_at.get_or_insert(now + self.max_lag / 2);
    }

    pub(super) fn is_pause_due(&self, now: Duration) -> bool {
        self.pause_at.is_some_and(|at| now >= at)
    }

    /// When the next search may begin.
    pub(super) fn next_search(&self) -> Duration {
        self.spent_until.saturating_sub(CREDIT).min(self.pause_at.unwrap_or(Duration::MAX))
    }

    pub(super) fn may_confirm(&self, now: Duration) -> bool {
        now >= self.confirm_at
    }

    pub(super) fn finish_confirming(&mut self, now: Duration, took: Duration) {
        self.confirm_at = now + took * CONFIRM_FACTOR;
    }

    /// Whether the writers may be suspended now. If so, the next suspension is put off for a while, because this one
    /// may not help.
    pub(super) fn take_pause(&mut self, now: Duration) -> bool {
        let is_due = self.is_pause_due(now);
        if is_due {
            self.pause_at = Some(now + self.max_lag / 8);
        }
        is_due
    }

    /// Charges a search to the budget, which delays the next one.
    pub(super) fn finish(&mut self, now: Duration, effort: &Effort, has_found: bool) {
        let cost = match has_found {
            true if effort.has_rewritten => (effort.total * COST_FACTOR).max(REWRITE_COST),
            true => effort.total * COST_FACTOR,
            false => effort.total * FAILED_COST_FACTOR,
        };
        // The wait before the next search is limited to a quarter of `max_lag`, because waiting adds to the standby's
        // lag too.
        let latest = now + CREDIT + self.max_lag / 4;
        self.spent_until = (self.spent_until.max(now.saturating_sub(effort.total)) + cost).min(latest);
        self.pause_at = self.pause_at.filter(|_| !has_found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Searches without end for ten minutes. Returns the number of searches, and the times of the pauses.
    fn run(reading: Duration, has_found: bool) -> (u32, Vec<Duration>) {
        let (mut pace, mut now, mut searches, mut pauses) = (Pace::new(MINUTE), Duration::ZERO, 0, Vec::new());
        while now < 10 * MINUTE {
            pace.begin(now);
            now = now.max(pace.next_search()) + reading;
            let is_paused = !has_found && pace.take_pause(now);
            pauses.extend(is_paused.then_some(now));
            let effort = Effort { total: reading, longest_round: reading, has_rewritten: true };
            pace.finish(now, &effort, has_found || is_paused);
            searches += 1;
        }
        (searches, pauses)
    }

    #[test]
    fn reading_stays_within_its_budget() {
        let half_second = Duration::from_millis(500);
        assert!((235..=245).contains(&run(half_second, true).0));
        assert!((120..=135).contains(&run(half_second, false).0));
        assert!((2400..=2425).contains(&run(Duration::from_millis(1), true).0));
    }

    #[test]
    fn writer_is_paused_after_half_of_max_lag_and_before_its_end() {
        for reading in [10, 500, 5000].map(Duration::from_millis) {
            let (_, pauses) = run(reading, false);
            assert!(pauses.len() > 10);
            for gap in pauses.windows(2).map(|two| two[1] - two[0]) {
                assert!(gap >= MINUTE / 2 && gap < MINUTE * 3 / 4, "{gap:?}");
            }
        }
    }
}
