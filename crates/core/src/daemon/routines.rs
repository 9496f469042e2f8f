//! The heartbeat timers of all steady resources, ordered by due time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::backlog::Backlog;
use super::ids::WorkerId;
use crate::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Routines {
    /// The workers due at each time. An entry stays until it is due, even if its resource is no longer steady.
    agenda: BTreeMap<Instant, Vec<WorkerId>>,
    pub(crate) checks: Backlog,
    shift: u32,
}

impl Routines {
    pub(crate) fn plan(&mut self, due: Instant, id: WorkerId) {
        self.agenda.entry(due).or_default().push(id);
    }

    /// Returns a counter that increases with each call.
    pub(crate) const fn next_shift(&mut self) -> u32 {
        self.shift = self.shift.wrapping_add(1);
        self.shift
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.agenda.keys().next().copied()
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Option<(Instant, Vec<WorkerId>)> {
        Some(self.agenda.first_entry().filter(|first| *first.key() <= now)?.remove_entry())
    }
}
