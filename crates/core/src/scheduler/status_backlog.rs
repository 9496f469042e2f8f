//! Tracks the pending `status` runs of steady resources. They start in order, with at most one per worker, so an
//! overloaded host automatically checks each resource less often. This module decides whether a late run is only queued
//! or may be hanging. Waking a thousand workers merely because the host is busy would cost them their leases.

use hashbrown::HashMap;

use crate::io::ids::WorkerId;
use crate::time::{Duration, Instant};

/// Up to this many pending runs do not count as a backlog. Any host can start that many within a heartbeat and can
/// afford to wake their workers.
const BACKLOG_THRESHOLD: usize = 32;
/// If no run has finished for this long, all runs count as hanging.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct StatusBacklog {
    /// The worker of each pending run, by its increasing run ID.
    pending: HashMap<u64, WorkerId>,
    last_id: u64,
    /// The highest run ID that has finished. All runs with lower IDs have started.
    highest_finished: u64,
    last_finished_at: Instant,
}

impl StatusBacklog {
    /// Adds a run and returns its ID.
    pub(crate) fn add(&mut self, worker: WorkerId) -> u64 {
        self.last_id += 1;
        self.pending.insert(self.last_id, worker);
        self.last_id
    }

    /// Records that a run has finished and returns its worker.
    pub(crate) fn finish(&mut self, now: Instant, run_id: u64) -> Option<WorkerId> {
        (self.highest_finished, self.last_finished_at) = (self.highest_finished.max(run_id), now);
        self.pending.remove(&run_id)
    }

    /// Whether a run is still queued behind many others that are making progress.
    pub(crate) fn is_queued(&self, now: Instant, run_id: u64) -> bool {
        self.pending.len() > BACKLOG_THRESHOLD
            && run_id > self.highest_finished
            && now.since(self.last_finished_at) < STALL_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, s};

    #[test]
    fn run_counts_as_queued_while_many_earlier_runs_make_progress() {
        let mut backlog = StatusBacklog::default();
        (1..=100).for_each(|run_id| assert_eq!(backlog.add(WorkerId(run_id)), run_id));
        assert_eq!(backlog.finish(START, 2), Some(WorkerId(2)));
        assert!(backlog.is_queued(START + s(9), 100));
        assert!(!backlog.is_queued(START, 1), "a later one has ended");
        assert!(!backlog.is_queued(START + s(10), 100), "none gets on");
        (3..80).for_each(|run_id| _ = backlog.finish(START, run_id));
        assert!(!backlog.is_queued(START, 100), "few are left");
    }
}
