//! The heartbeat of a calm resource: one that runs, or stands by, as it should does the same as at the one before. Nothing is decided then; the daemon
//! repeats it for all of them in one message to each node (`supervisor/calm.rs`).

use alloc::vec::Vec;

use crate::lease::Ask;
use crate::tenure::session::SessionId;
use crate::time::{Duration, Instant};

/// A node that hears the primary has nothing to say but that it is still there: it beats once in this many heartbeats.
pub(crate) const REST_BEATS: u32 = 3;

/// A node that is missed is called again after so many heartbeats at most, though it would call by itself.
pub(crate) const CALL_BEATS: u32 = 64;

/// Sooner while that is new, so that the reason which is told is that of today: when half as much time has passed as since the node was lost, but not
/// before so many heartbeats.
pub(crate) const FIRST_CALL_BEATS: u32 = 8;

/// What is done at each heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Routine {
    /// The last beat is said again over these,
    pub(crate) sessions: Vec<SessionId>,
    /// once in this many heartbeats.
    pub(crate) beats: u32,
    pub(crate) lease: Option<Held>,
    /// What `status` says as long as nothing changes; `None`: it is not called.
    pub(crate) status: Option<i32>,
    /// It is called once in this many heartbeats: at each, unless the guardian watches what it would look at.
    pub(crate) status_beats: u32,
    /// The next heartbeat.
    pub(crate) due: Instant,
    /// Something else is to be done then.
    pub(crate) ends: Option<Instant>,
}

/// A lease that is renewed as a matter of course.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    /// What the voters are asked.
    pub(crate) ask: Ask,
    /// How long the lease runs from before that was asked, if a majority agrees.
    pub(crate) lease: Duration,
    pub(crate) majority: usize,
}
