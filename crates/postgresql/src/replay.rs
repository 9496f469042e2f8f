//! Estimates whether replay would delay a promotion, and ends the queries that hold it up.

use std::time::Duration;

/// Ends the sessions of clients if replay is waiting for one of them.
pub(super) const END_READERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND application_name <> 'hastmon' AND EXISTS (
        SELECT FROM pg_stat_activity WHERE backend_type = 'startup'
        AND (wait_event_type IN ('Lock', 'BufferPin') OR wait_event LIKE 'RecoveryConflict%'))";

/// Replay that needs less than this does not delay a switchover. Under load, a standby never has replayed everything.
const SHORT_REPLAY: Duration = Duration::from_millis(250);
/// Even a slow disk replays this much in that time.
const SMALL_BYTES: u64 = 256 << 10;

/// The time and the replayed offset of the last observation.
#[derive(Default)]
pub(super) struct ReplayRate(Option<(Duration, u64)>);

impl ReplayRate {
    /// The bytes still to replay, unless that takes only a moment.
    pub(super) fn backlog(&mut self, now: Duration, replayed: u64, received: u64) -> Option<u64> {
        let (then, before) = self.0.replace((now, replayed)).unwrap_or((now, replayed));
        let elapsed = now.saturating_sub(then).as_millis().max(1);
        let soon = u128::from(replayed.saturating_sub(before)) * SHORT_REPLAY.as_millis() / elapsed;
        received.checked_sub(replayed).filter(|bytes| *bytes > SMALL_BYTES && u128::from(*bytes) > soon)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_judged_by_the_speed_of_replay() {
        let mut rate = ReplayRate::default();
        let samples = [(0, 0, 5000), (100, 4000, 9000), (200, 4300, 9300), (300, 4300, 4400)];
        let found = samples.map(|(ms, done, all)| rate.backlog(Duration::from_millis(ms), done << 10, all << 10));
        assert_eq!(found, [Some(5000 << 10), None, Some(5000 << 10), None]);
    }
}
