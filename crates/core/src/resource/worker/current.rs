//! The state of the most recently started worker and its role machine. It is recreated for each worker, so nothing of
//! the previous one remains.

use alloc::boxed::Box;

use crate::hooks::started_by::StartedBy;
use crate::resource::failover::witness::WitnessState;
use crate::resource::steady::SteadyState;
use crate::role::{Quorum, RoleMachine};
use crate::time::Instant;
use crate::types::State;

#[derive(Debug, Default)]
pub(in crate::resource) struct CurrentWorker {
    pub(in crate::resource) began: Instant,
    pub(in crate::resource) runs: StartedBy,
    /// The worker was started for the primary role.
    pub(in crate::resource) acts_as_primary: bool,
    /// The worker has a process. Until then it waits for other workers of this node to start.
    pub(in crate::resource) is_started: bool,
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
    pub(in crate::resource) witness: WitnessState,
    pub(in crate::resource) machine: Option<Box<RoleMachine>>,
    /// Counts steady heartbeats. Each resource starts at a different number, so that resources started together are not
    /// checked together.
    pub(in crate::resource) steady_beat: Option<u32>,
    pub(in crate::resource) steady: Option<Box<SteadyState>>,
}

impl CurrentWorker {
    pub(in crate::resource) fn new(now: Instant, runs: StartedBy, acts_as_primary: bool) -> Self {
        Self { began: now, runs, acts_as_primary, ..Self::default() }
    }

    /// The role machine, once it has started.
    pub(in crate::resource) fn machine(&self) -> Option<&RoleMachine> {
        self.machine.as_deref().filter(|machine| machine.has_begun)
    }

    pub(in crate::resource) fn state(&self) -> Option<State> {
        self.machine().map(RoleMachine::state)
    }

    pub(in crate::resource) fn quorum(&self) -> Option<&Quorum> {
        self.machine()?.quorum()
    }

    /// Whether the node has so many resources that this worker may be late because of them.
    pub(in crate::resource) fn sheds_load(&self) -> bool {
        self.machine.as_ref().is_some_and(|machine| machine.base.backoff.sheds_load())
    }
}
