//! Tracks the pending `status` runs of steady resources. They start in order, with at most one per worker, so an
//! overloaded host automatically checks each resource less often. This module decides whether a late run is only queued
//! or may be hanging. Waking a thousand workers merely because the host is busy would cost them their leases.

use hashbrown::HashMap;

use super::ids::WorkerId;
use crate::time::{Duration, Instant};

/// Up to this many pending runs do not count as a backlog. Any host can start that many within a heartbeat and can
/// afford to wake their workers.
const FEW: usize = 32;
/// If no run has finished for this long, all runs count as hanging.
const STALL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The worker of each pending run, by its increasing run ID.
    calls: HashMap<u64, WorkerId>,
    last: u64,
    /// The highest run ID that has finished. All runs with lower IDs have started.
    reached: u64,
    ended_at: Instant,
}

impl Backlog {
    /// Adds a run and returns its ID.
    pub(crate) fn add(&mut self, worker: WorkerId) -> u64 {
        self.last += 1;
        self.calls.insert(self.last, worker);
        self.last
    }

    /// Records that a run has finished and returns its worker.
    pub(crate) fn end(&mut self, now: Instant, call: u64) -> Option<WorkerId> {
        (self.reached, self.ended_at) = (self.reached.max(call), now);
        self.calls.remove(&call)
    }

    /// Whether a run is still queued behind many others that are making progress.
    pub(crate) fn holds_up(&self, now: Instant, call: u64) -> bool {
        self.calls.len() > FEW && call > self.reached && now.since(self.ended_at) < STALL
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, s};

    #[test]
    fn a_call_waits_for_the_machine_while_many_before_it_get_on() {
        let mut backlog = Backlog::default();
        (1..=100).for_each(|call| assert_eq!(backlog.add(WorkerId(call)), call));
        assert_eq!(backlog.end(START, 2), Some(WorkerId(2)));
        assert!(backlog.holds_up(START + s(9), 100));
        assert!(!backlog.holds_up(START, 1), "a later one has ended");
        assert!(!backlog.holds_up(START + s(10), 100), "none gets on");
        (3..80).for_each(|call| _ = backlog.end(START, call));
        assert!(!backlog.holds_up(START, 100), "few are left");
    }
}
