//! Counts the complaints received within a time window.

use alloc::collections::VecDeque;

use crate::config::MAX_COMPLAINT_COUNT;
use crate::time::{Duration, Instant};

/// Maximum number of stored complaints. It exceeds the highest allowed `complaint_count`, and it bounds memory use when
/// a peer floods this node.
pub const MAX_STORED: usize = MAX_COMPLAINT_COUNT as usize + 1;

/// The times of the latest complaints.
#[derive(Clone, Debug, Default)]
pub struct Complaints {
    times: VecDeque<Instant>,
}

impl Complaints {
    /// Records a complaint.
    pub fn add(&mut self, now: Instant) {
        if self.times.len() == MAX_STORED {
            self.times.pop_front();
        }
        self.times.push_back(now);
    }

    /// Returns the number of complaints within `interval` before `now`.
    pub fn count_within(&self, now: Instant, interval: Duration) -> u32 {
        let recent = self.times.iter().rev().take_while(|time| now.since(**time) <= interval).count();
        u32::try_from(recent).unwrap_or(u32::MAX)
    }

    /// Discards the complaints received before `time`.
    pub fn forget_before(&mut self, time: Instant) {
        self.times.retain(|received| *received >= time);
    }

    /// Discards all complaints.
    pub fn clear(&mut self) {
        self.times.clear();
    }

    /// Drops the complaints received while the primary was connected. They meant that it was not yet running the
    /// resource, and a slow start must not count as a failure. Those of the last heartbeat stay: they may concern its
    /// death, which a silent connection reveals late.
    pub(crate) fn forget_early(&mut self, now: Instant, heartbeat: Duration) {
        self.forget_before(now - (heartbeat + heartbeat / 8));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn only_complaints_within_the_interval_count() {
        let mut complaints = Complaints::default();
        for second in [0, 50, 60, 61] {
            complaints.add(at(second));
        }
        assert_eq!(complaints.count_within(at(61), Duration::from_secs(60)), 3);
        assert_eq!(complaints.count_within(at(200), Duration::from_secs(60)), 0);
        complaints.clear();
        assert_eq!(complaints.count_within(at(61), Duration::from_secs(60)), 0);
    }

    #[test]
    fn complaints_before_a_given_time_are_discarded() {
        let mut complaints = Complaints::default();
        for time in [1, 2, 3] {
            complaints.add(at(time));
        }
        complaints.forget_before(at(2));
        assert_eq!(complaints.count_within(at(3), Duration::from_secs(60)), 2);
    }

    #[test]
    fn a_flood_of_complaints_takes_bounded_memory() {
        let mut complaints = Complaints::default();
        for _ in 0..10 * MAX_STORED {
            complaints.add(at(1));
        }
        assert_eq!(complaints.count_within(at(1), Duration::from_secs(60)), u32::try_from(MAX_STORED).unwrap());
    }
}
