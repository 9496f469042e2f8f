//! The state of the most recently started worker and its role machine. It is recreated for each worker, so nothing of
//! the previous one remains.

use alloc::boxed::Box;

use super::calm::SteadyState;
use super::watchdog::WitnessState;
use crate::started::StartedBy;
use crate::tenure::{Quorum, RoleMachine};
use crate::time::Instant;
use crate::types::State;

#[derive(Debug, Default)]
pub(super) struct CurrentWorker {
    pub(super) began: Instant,
    pub(super) runs: StartedBy,
    /// The worker was started for the primary role.
    pub(super) acts_as_primary: bool,
    /// The worker has a process. Until then it waits for other workers of this node to start.
    pub(super) is_started: bool,
    /// The worker is suspected of hanging. It is killed unless its pending messages show otherwise.
    pub(super) is_suspected: bool,
    /// The worker has been killed, but may take a while to exit.
    pub(super) is_killed: bool,
    /// The worker's silence does not count before this time.
    pub(super) excused_until: Instant,
    /// The worker is not replaced before this time.
    pub(super) spared_until: Instant,
    /// The hardware watchdog resets the host unless the worker passes on each renewal.
    pub(super) feeds_hardware_watchdog: bool,
    pub(super) logged_stuck: bool,
    /// Witness only: the primary's silence and the complaints about it.
    pub(super) witness: WitnessState,
    pub(super) machine: Option<Box<RoleMachine>>,
    /// Counts steady heartbeats. Each resource starts at a different number, so that resources started together are not
    /// checked together.
    pub(super) steady_beat: Option<u32>,
    pub(super) steady: Option<Box<SteadyState>>,
}

impl CurrentWorker {
    pub(super) fn new(now: Instant, runs: StartedBy, acts_as_primary: bool) -> Self {
        Self { began: now, runs, acts_as_primary, ..Self::default() }
    }

    /// The role machine, once it has started.
    pub(super) fn machine(&self) -> Option<&RoleMachine> {
        self.machine.as_deref().filter(|machine| machine.has_begun)
    }

    pub(super) fn state(&self) -> Option<State> {
        self.machine().map(RoleMachine::state)
    }

    pub(super) fn quorum(&self) -> Option<&Quorum> {
        self.machine()?.quorum()
    }

    /// Whether the node has so many resources that this worker may be late because of them.
    pub(super) fn sheds_load(&self) -> bool {
        self.machine.as_ref().is_some_and(|machine| machine.base.backoff.sheds_load())
    }
}
