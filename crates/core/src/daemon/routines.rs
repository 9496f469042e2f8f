//! The heartbeats of all calm resources, by the moments at which they are due. Decides nothing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::backlog::Backlog;
use super::ids::WorkerId;
use crate::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Routines {
    /// A resource stays in it until it is due, also when it is not calm any more.
    agenda: BTreeMap<Instant, Vec<WorkerId>>,
    pub(crate) checks: Backlog,
    shift: u32,
}

impl Routines {
    pub(crate) fn plan(&mut self, due: Instant, id: WorkerId) {
        self.agenda.entry(due).or_default().push(id);
    }

    /// One more each time.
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
