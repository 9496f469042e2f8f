//! Why a role machine ended, and how its worker process exited.

use alloc::string::String;

use crate::event::GiveUp;
use crate::guardian::charge::Parting;
use crate::started::Started;

/// Why a role machine ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Farewell {
    /// The supervisor requested the end.
    AsOrdered,
    /// The role machine gave up its role.
    GaveUp(GiveUp),
    /// The role machine stopped the resource so that the named node can start it.
    HandedOver(String),
    /// The role machine did not start, because the previous one could not stop what this different script had started.
    Found(Started),
}

impl From<Parting> for Farewell {
    fn from(parting: Parting) -> Self {
        match parting {
            Parting::Done => Self::AsOrdered,
            Parting::Found(runs) => Self::Found(runs),
        }
    }
}

/// How a worker process exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerExit {
    /// The worker exited in an orderly way, for this reason.
    Farewell(Farewell),
    /// The worker exited with this code, without reporting a reason.
    Code(i32),
    /// The worker was terminated by this signal.
    Signal(i32),
    /// The worker has died, and its exit status is unknown because its parent is gone.
    Unseen,
    /// The worker could not be started.
    NotStarted(String),
}
