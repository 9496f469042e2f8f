//! The guardian that was started last, with its tenure: made anew with each, so that nothing of the one before is left over.

use alloc::boxed::Box;

use super::calm::Calm;
use super::watchdog::Watch;
use crate::started::Started;
use crate::tenure::{Members, Tenure};
use crate::time::Instant;
use crate::types::State;

#[derive(Debug, Default)]
pub(super) struct Latest {
    pub(super) began: Instant,
    pub(super) runs: Started,
    /// It was started to be primary.
    pub(super) acts_as_primary: bool,
    /// It has a process. Until then it waits for others of this node to begin.
    pub(super) is_started: bool,
    /// It is being heard out: it is killed unless a word of it is on its way.
    pub(super) is_doubted: bool,
    /// It is being killed: it takes a while to be gone.
    pub(super) is_killed: bool,
    /// Its silence does not count before then.
    pub(super) excused_until: Instant,
    /// It is not replaced before then.
    pub(super) spared_until: Instant,
    /// The hardware resets the host unless it passes on each renewal.
    pub(super) must_promise: bool,
    pub(super) told_stuck: bool,
    /// Watchdog: the silence of primaries, and the complaints of it.
    pub(super) watch: Watch,
    pub(super) tenure: Option<Box<Tenure>>,
    /// Counts its calm heartbeats, from another number for each resource: those that have begun together are not looked at together.
    pub(super) calm_beat: Option<u32>,
    pub(super) calm: Option<Box<Calm>>,
}

impl Latest {
    pub(super) fn new(now: Instant, runs: Started, acts_as_primary: bool) -> Self {
        Self { began: now, runs, acts_as_primary, ..Self::default() }
    }

    /// Once it has begun.
    pub(super) fn tenure(&self) -> Option<&Tenure> {
        self.tenure.as_deref().filter(|tenure| tenure.has_begun)
    }

    pub(super) fn state(&self) -> Option<State> {
        self.tenure().map(Tenure::state)
    }

    pub(super) fn members(&self) -> Option<&Members> {
        self.tenure()?.members()
    }

    /// The node has so many resources that it may be late for their sake.
    pub(super) fn is_one_of_many(&self) -> bool {
        self.tenure.as_ref().is_some_and(|tenure| tenure.base.spacing.is_one_of_many())
    }
}
