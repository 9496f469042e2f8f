//! The state of the most recently started worker and its role machine. It is recreated for each worker, so nothing of
//! the previous one remains.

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
    /// The worker was started for the primary role.
    pub(super) acts_as_primary: bool,
    /// The worker has a process. Until then it waits for other workers of this node to start.
    pub(super) is_started: bool,
    /// The worker is suspected of hanging. It is killed unless its pending messages show otherwise.
    pub(super) is_doubted: bool,
    /// The worker has been killed, but may take a while to exit.
    pub(super) is_killed: bool,
    /// The worker's silence does not count before this time.
    pub(super) excused_until: Instant,
    /// The worker is not replaced before this time.
    pub(super) spared_until: Instant,
    /// The hardware watchdog resets the host unless the worker passes on each renewal.
    pub(super) must_promise: bool,
    pub(super) told_stuck: bool,
    /// Witness only: the primary's silence and the complaints about it.
    pub(super) watch: Watch,
    pub(super) tenure: Option<Box<Tenure>>,
    /// Counts steady heartbeats. Each resource starts at a different number, so that resources started together are not
    /// checked together.
    pub(super) calm_beat: Option<u32>,
    pub(super) calm: Option<Box<Calm>>,
}

impl Latest {
    pub(super) fn new(now: Instant, runs: Started, acts_as_primary: bool) -> Self {
        Self { began: now, runs, acts_as_primary, ..Self::default() }
    }

    /// The role machine, once it has started.
    pub(super) fn tenure(&self) -> Option<&Tenure> {
        self.tenure.as_deref().filter(|tenure| tenure.has_begun)
    }

    pub(super) fn state(&self) -> Option<State> {
        self.tenure().map(Tenure::state)
    }

    pub(super) fn members(&self) -> Option<&Members> {
        self.tenure()?.members()
    }

    /// Whether the node has so many resources that this worker may be late because of them.
    pub(super) fn is_one_of_many(&self) -> bool {
        self.tenure.as_ref().is_some_and(|tenure| tenure.base.spacing.is_one_of_many())
    }
}
