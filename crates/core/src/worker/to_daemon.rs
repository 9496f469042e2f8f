//! What a worker tells its main daemon, on whose word something follows there. The other way speaks [`Order`](super::Order).

use alloc::boxed::Box;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::ids::LinkId;
use super::report::Report;
use crate::lease::{Ask, Grant, Release};
use crate::pause::Pause;
use crate::rest::Duties;
use crate::time::Instant;

/// What a worker tells its main daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToDaemon {
    /// What it knows now, for `status` above all.
    Report(Box<Report>),
    /// It has not begun: the primary of an earlier daemon ends a `start` or a `stop` first, and has renewed the lease until then. `None`: that one runs by
    /// the word of an operator.
    Awaits(Option<Instant>),
    /// It asks for the vote of this node.
    Ask(Ask),
    /// It gives the vote of this node back.
    Release(Release),
    /// Secondary: the lease is won; the main daemon shall make this node primary.
    Won(Grant),
    /// Why the resource is not handed over: by this primary, or by another one to this secondary.
    HandOverRefused(String),
    /// Another node knows better whether the resource is paused.
    PauseHeard(Pause),
    /// Secondary: the connection from the primary is gone.
    PrimaryGone(LinkId),
    /// Watchdog among originals: its polls have found no primary, and it has complained.
    Complained,
    /// Nothing has happened for a while: the main daemon may do this for the worker, and tell it to rest.
    MayRest(Duties),
    /// It rests, and is alive.
    Alive,
    /// It does not rest any more; whatever was begun for it shall end.
    Woke,
}
