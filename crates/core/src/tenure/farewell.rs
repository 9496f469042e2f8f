//! Why a tenure has ended, and how its guardian has.

use alloc::string::String;

use crate::event::GiveUp;
use crate::guardian::charge::Parting;
use crate::started::Started;

/// The last word of a tenure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Farewell {
    /// It was told to end.
    AsOrdered,
    /// It gave up its role.
    GaveUp(GiveUp),
    /// It has stopped the resource for this node to start it.
    HandedOver(String),
    /// It has not begun: the tenure before it could not stop what this other script has started.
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

/// How a guardian process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerExit {
    /// It said farewell.
    Farewell(Farewell),
    /// It ended with this code, without a farewell.
    Code(i32),
    /// A signal ended it.
    Signal(i32),
    /// It has died, and nobody can tell how: its parent is gone.
    Unseen,
    /// It could not be started.
    NotStarted(String),
}
