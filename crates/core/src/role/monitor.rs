//! Tracks whether the worker monitors the resource. A monitored resource reports its failure when it happens, so
//! `status` need not run at each heartbeat. It still runs occasionally, because some faults cause no event. The monitor
//! states how long `status` may be skipped.

use crate::time::{Duration, Instant};

/// A steady resource that cannot be monitored yet tries again after this time. Something that needs constant checks at
/// first, such as a newly added address, may not need them later.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The state of the monitoring, which decides whether `status` can be skipped.
#[derive(Debug, Default)]
pub(crate) struct Monitor(Option<ActiveMonitor>);

#[derive(Clone, Copy, Debug)]
struct ActiveMonitor {
    since: Instant,
    valid_for: Duration,
}

impl Monitor {
    /// Records that monitoring has begun: the last result of `status` stays valid for `valid_for`, unless a change is
    /// reported.
    pub(crate) const fn begin(&mut self, now: Instant, valid_for: Duration) {
        self.0 = Some(ActiveMonitor { since: now, valid_for });
    }

    /// Ends the monitoring, because the resource has changed or is about to.
    pub(crate) const fn end(&mut self) {
        self.0 = None;
    }

    /// Whether `status` can still be skipped.
    pub(crate) fn skips_status(&self, now: Instant) -> bool {
        self.0.is_some_and(|active| now.since(active.since) < active.valid_for)
    }

    /// When to retry monitoring that was not possible yet, for a resource that has been steady from `since` on.
    pub(crate) fn retry_at(&self, since: Instant, heartbeat: Duration) -> Option<Instant> {
        let active = self.0?;
        let is_not_ready = !active.valid_for.is_zero() && active.valid_for < heartbeat;
        if is_not_ready { Some(since + RETRY_DELAY) } else { None }
    }

    /// `status` must run once in this many heartbeats.
    pub(crate) fn status_beats(&self, heartbeat: Duration) -> u32 {
        let beats = self.0.map_or(0, |active| active.valid_for.as_nanos() / heartbeat.as_nanos().max(1));
        u32::try_from(beats).unwrap_or(u32::MAX).max(1)
    }
}

#[cfg(test)]
mod tests;
