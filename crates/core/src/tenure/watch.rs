//! A resource that is watched: its loss is told when it happens, so `status` is not called at each heartbeat. It is from time to time, because some
//! faults make no event. How long it may stay away is said by what watches.

use crate::time::{Duration, Instant};

/// What has to be looked at all the time for a while need not be later, as an address that has just come: a calm resource asks again after this time.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// Whether `status` can be spared.
#[derive(Debug, Default)]
pub(crate) struct Watch(Option<Held>);

#[derive(Clone, Copy, Debug)]
struct Held {
    since: Instant,
    enough_for: Duration,
}

impl Watch {
    /// What `status` has just said stays so for now, or is told.
    pub(crate) const fn begin(&mut self, now: Instant, enough_for: Duration) {
        self.0 = Some(Held { since: now, enough_for });
    }

    /// Something has happened, or is about to.
    pub(crate) const fn end(&mut self) {
        self.0 = None;
    }

    /// Whether there is no reason to call `status` yet.
    pub(crate) fn spares_status(&self, now: Instant) -> bool {
        self.0.is_some_and(|held| now.since(held.since) < held.enough_for)
    }

    /// When a resource that is calm since then asks what watches again.
    pub(crate) fn asks_again(&self, since: Instant, heartbeat: Duration) -> Option<Instant> {
        let is_for_now = |held: &Held| !held.enough_for.is_zero() && held.enough_for < heartbeat;
        self.0.filter(is_for_now).map(|_| since + ASK_AGAIN)
    }

    /// At every so manyth heartbeat it has to be called.
    pub(crate) fn status_beats(&self, heartbeat: Duration) -> u32 {
        let beats = self.0.map_or(0, |held| held.enough_for.as_nanos() / heartbeat.as_nanos().max(1));
        u32::try_from(beats).unwrap_or(u32::MAX).max(1)
    }
}

#[cfg(test)]
mod tests;
