//! The plan for the heartbeats of a steady resource. A resource that runs or stands by normally does the same at every
//! heartbeat, so nothing needs deciding. The daemon repeats the heartbeat for all such resources in one message per
//! node (`resource/steady.rs`).

use alloc::vec::Vec;

use crate::io::session::SessionId;
use crate::lease::VoteRequest;
use crate::time::Instant;

/// An idle node that hears the primary only needs to show that it is alive. It sends one heartbeat in this many
/// intervals.
pub(crate) const REST_BEATS: u32 = 3;

/// The maximum delay, in heartbeats, before reconnecting to a missing node, even though that node would connect by
/// itself when it returns.
pub(crate) const MAX_RECONNECT_BEATS: u32 = 64;

/// The minimum delay, in heartbeats, before reconnecting to a missing node. Between the two limits, the delay is half
/// the time since the node was lost, so that the reported reason stays current.
pub(crate) const MIN_RECONNECT_BEATS: u32 = 8;

/// What to do at each heartbeat while a resource is steady.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SteadyPlan {
    /// The sessions on which the last heartbeat is repeated.
    pub(crate) sessions: Vec<SessionId>,
    /// Repeat the heartbeat once in this many intervals.
    pub(crate) beats: u32,
    pub(crate) lease: Option<SteadyLease>,
    /// The exit code that `status` returns while nothing changes. `None` if `status` is not run.
    pub(crate) status: Option<i32>,
    /// Run `status` once in this many heartbeats. This is 1 unless the worker monitors what `status` would check.
    pub(crate) status_beats: u32,
    /// When the next heartbeat is due.
    pub(crate) due: Instant,
    /// When the plan ends, because the role machine has other work to do.
    pub(crate) ends: Option<Instant>,
}

/// A lease that the steady path renews.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SteadyLease {
    /// The renewal request for the voters.
    pub(crate) request: VoteRequest,
    pub(crate) quorum: usize,
}
