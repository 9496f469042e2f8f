//! Why a role machine ended, and how its worker process exited.

use alloc::string::String;

use crate::event::GiveUpReason;
use crate::hooks::started_by::StartedBy;
use crate::worker::setup::OrderlyExit;

/// Why a role machine ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    /// The supervisor requested the end.
    Requested,
    /// The role machine gave up its role.
    GaveUp(GiveUpReason),
    /// The role machine stopped the resource so that the named node can start it.
    HandedOver(String),
    /// The role machine did not start, because the previous one could not stop what this different script had started.
    FoundLeftover(StartedBy),
}

impl From<OrderlyExit> for ExitReason {
    fn from(exit: OrderlyExit) -> Self {
        match exit {
            OrderlyExit::Done => Self::Requested,
            OrderlyExit::FoundLeftover(runs) => Self::FoundLeftover(runs),
        }
    }
}

/// How a worker process exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerExit {
    /// The worker exited in an orderly way, for this reason.
    Orderly(ExitReason),
    /// The worker exited with this code, without reporting a reason.
    Code(i32),
    /// The worker was terminated by this signal.
    Signal(i32),
    /// The worker has died, and its exit status is unknown because its parent is gone.
    Unknown,
    /// The worker could not be started.
    NotStarted(String),
}
