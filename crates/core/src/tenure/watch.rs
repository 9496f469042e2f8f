//! Tracks whether the worker monitors the resource. A monitored resource reports its failure when it happens, so
//! `status` need not run at each heartbeat. It still runs occasionally, because some faults cause no event. The monitor
//! states how long `status` may be skipped.

use crate::time::{Duration, Instant};

/// A steady resource that cannot be monitored yet tries again after this time. Something that needs constant checks at
/// first, such as a newly added address, may not need them later.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// The state of the monitoring, which decides whether `status` can be skipped.
#[derive(Debug, Default)]
pub(crate) struct Watch(Option<Held>);

#[derive(Clone, Copy, Debug)]
struct Held {
    since: Instant,
    enough_for: Duration,
}

impl Watch {
    /// Records that monitoring has begun: the last result of `status` stays valid for `enough_for`, unless a change is
    /// reported.
    pub(crate) const fn begin(&mut self, now: Instant, enough_for: Duration) {
        self.0 = Some(Held { since: now, enough_for });
    }

    /// Ends the monitoring, because the resource has changed or is about to.
    pub(crate) const fn end(&mut self) {
        self.0 = None;
    }

    /// Whether `status` can still be skipped.
    pub(crate) fn spares_status(&self, now: Instant) -> bool {
        self.0.is_some_and(|held| now.since(held.since) < held.enough_for)
    }

    /// When to retry monitoring that was not possible yet, for a resource that has been steady from `since` on.
    pub(crate) fn asks_again(&self, since: Instant, heartbeat: Duration) -> Option<Instant> {
        let is_for_now = |held: &Held| !held.enough_for.is_zero() && held.enough_for < heartbeat;
        self.0.filter(is_for_now).map(|_| since + ASK_AGAIN)
    }

    /// `status` must run once in this many heartbeats.
    pub(crate) fn status_beats(&self, heartbeat: Duration) -> u32 {
        let beats = self.0.map_or(0, |held| held.enough_for.as_nanos() / heartbeat.as_nanos().max(1));
        u32::try_from(beats).unwrap_or(u32::MAX).max(1)
    }
}

#[cfg(test)]
mod tests;
