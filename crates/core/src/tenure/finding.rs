//! What a tenure tells its supervisor, on whose word something follows there. The other way speaks [`Order`](super::Order).

use alloc::boxed::Box;
use alloc::string::String;

use super::report::Report;
use super::session::SessionId;
use crate::lease::{Ask, Grant, Release};
use crate::pause::Pause;

/// What a tenure tells its supervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// What it knows now, for `status` above all.
    Report(Box<Report>),
    /// It asks for the vote of this node.
    Ask(Ask),
    /// It gives the vote of this node back.
    Release(Release),
    /// Secondary: the lease is won; the supervisor shall make this node primary.
    Won(Grant),
    /// Why the resource is not handed over: by this primary, or by another one to this secondary.
    HandOverRefused(String),
    /// Another node knows better whether the resource is paused.
    PauseHeard(Pause),
    /// Secondary: the connection from the primary is gone.
    PrimaryGone(SessionId),
    /// Watchdog among originals: its polls have found no primary, and it has complained.
    Complained,
}
