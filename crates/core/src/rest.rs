//! What a worker leaves to its main daemon while it rests. At each heartbeat of a resource that runs, or stands by, as it should, a worker would do
//! the same as at the one before, and be woken for it several times; a main daemon does that for a thousand workers in one go (`keeper.rs`).
//!
//! The vocabulary between the two. A worker offers its duties when nothing has happened for some heartbeats ([`ToDaemon::MayRest`]), and
//! rests when it is told to ([`Order::Rest`]). It wakes when anything happens, and by itself when its main daemon is silent, early enough to renew
//! its lease itself.
//!
//! [`ToDaemon::MayRest`]: crate::worker::ToDaemon::MayRest
//! [`Order::Rest`]: crate::worker::Order::Rest

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::Address;
use crate::lease::Ask;
use crate::time::{Duration, Instant};

/// A node that hears the primary has nothing to say but that it is still there: it beats once in this many heartbeats.
pub(crate) const REST_BEATS: u32 = 3;
/// Nothing must have been worth a word for so many heartbeats.
pub(crate) const CALM_BEATS: u32 = 3;
/// With a shorter heartbeat a worker stays awake: what a busy machine is late by would wake it all the time.
pub(crate) const LEAST_HEARTBEAT: Duration = Duration::from_millis(100);
/// A holder whose main daemon is silent wakes this part of a heartbeat before the end of its lease.
const WAKE_PARTS: u32 = 2;
/// Or this part of a long lease: the other nodes have closed its connections by then, and it has to call them again.
const WAKE_LEASE_PARTS: u32 = 6;
/// A worker that has woken by itself starts no script for this part of a heartbeat: its main daemon may have one running.
pub(crate) const HOLD_PARTS: u32 = 8;
/// Who misses a node calls it again after so many heartbeats at most, though that would call by itself.
pub(crate) const CALL_BEATS: u32 = 64;
/// Sooner while that is new, so that the reason which is told is that of today: when half as much time has passed as since the node was lost, but not
/// before so many heartbeats.
pub(crate) const FIRST_CALL_BEATS: u32 = 8;

/// When a holder wakes whose lease ends then, unless it is renewed.
pub(crate) fn wakes_at(end: Instant, heartbeat: Duration, lease: Duration) -> Instant {
    end - (heartbeat / WAKE_PARTS).max(lease / WAKE_LEASE_PARTS)
}

/// What is done for a worker at each heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duties {
    /// The connections over which it says the same again.
    pub sessions: Vec<Session>,
    /// It does so at every so manyth heartbeat.
    pub beats: u32,
    /// The lease that it holds.
    pub lease: Option<Held>,
    /// What `status` says as long as nothing changes; `None`: it is not called.
    pub status: Option<i32>,
    /// It is called at every so manyth heartbeat: at each, unless the worker watches what it would look at.
    pub status_beats: u32,
}

/// A connection of a worker to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Where that node is reached.
    pub address: Address,
    /// How it calls the connection. No other daemon knows that number: one that is reached there later has a vote of its own.
    pub number: u64,
}

/// Until when a lease runs that was renewed in the place of its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    /// Of which epoch.
    pub epoch: u64,
    /// A majority carries it until then.
    pub until: Instant,
}

/// How long a worker that rests sleeps, if nothing happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sleep {
    /// Its lease, and when that makes it wake. Whoever renews it in its place moves both on ([`Action::Carry`](crate::daemon::Action::Carry)).
    pub lease: Option<(Carried, Instant)>,
    /// It wakes then, whatever is done for it.
    pub at_latest: Option<Instant>,
}

/// A lease that is renewed in the place of its holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// What the voters are asked.
    pub ask: Ask,
    /// How long the lease runs from before that was asked, if a majority agrees.
    pub lease: Duration,
    /// How many votes that takes.
    pub majority: usize,
}

impl Duties {
    /// Whether these are the same, whatever has been asked meanwhile.
    pub(crate) fn are(&self, other: &Self) -> bool {
        let held = |duties: &Self| {
            let held = duties.lease.as_ref()?;
            Some((held.lease, held.majority, held.ask.epoch, held.ask.hold, held.ask.voters))
        };
        (&self.sessions, self.beats, self.status, self.status_beats)
            == (&other.sessions, other.beats, other.status, other.status_beats)
            && held(self) == held(other)
    }
}
