//! The heartbeat timers of all steady resources, ordered by due time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::status_backlog::StatusBacklog;
use crate::io::ids::WorkerId;
use crate::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct SteadyTimers {
    /// The workers due at each time. An entry stays until it is due, even if its resource is no longer steady.
    schedule: BTreeMap<Instant, Vec<WorkerId>>,
    pub(crate) status_backlog: StatusBacklog,
    shift: u32,
}

impl SteadyTimers {
    pub(crate) fn add(&mut self, due: Instant, id: WorkerId) {
        self.schedule.entry(due).or_default().push(id);
    }

    /// Returns a counter that increases with each call.
    pub(crate) const fn next_shift(&mut self) -> u32 {
        self.shift = self.shift.wrapping_add(1);
        self.shift
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.schedule.keys().next().copied()
    }

    pub(crate) fn take_due(&mut self, now: Instant) -> Option<(Instant, Vec<WorkerId>)> {
        Some(self.schedule.first_entry().filter(|first| *first.key() <= now)?.remove_entry())
    }
}
