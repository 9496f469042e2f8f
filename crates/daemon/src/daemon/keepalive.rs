//! Computes when the daemon's next keepalive to the fork server is due. The fork server kills a daemon whose keepalive
//! is [`KEEPALIVE_GRACE`] late. The deadline is therefore the last moment at which a new daemon could still renew the
//! leases, or reply before this host is fenced.

use std::time::Duration;

use hastmon_core::time::Instant;

use crate::helper::fork_server::KEEPALIVE_GRACE;

/// The time that a new daemon gets to start and renew a lease.
const RENEW_TIME: Duration = Duration::from_millis(500);
/// The least time that a new daemon needs to renew a lease. A lease with less left does not shorten the deadline.
const MIN_RENEW_TIME: Duration = Duration::from_millis(100);
/// The minimum interval between keepalives, however many leases are renewed.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// With no lease at risk, a daemon is killed after one to two times this silence. Peers still need its votes, and
/// standbys their takeovers.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The fork server learns of a renewal within the lease time divided by this value. Each keepalive scans all leases.
const RENEWAL_DIVISOR: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Keepalive {
    last: Instant,
    /// When the next keepalive is sent.
    pub(super) due: Instant,
}

impl Keepalive {
    /// Sends the next keepalive soon, because a permit has changed or the last keepalive was missed.
    pub(super) fn send_soon(&mut self) {
        self.due = self.last + MIN_INTERVAL;
    }

    /// Records that a permit was extended to `until`.
    pub(super) fn note_renewal(&mut self, until: Instant) {
        self.due = self.due.min(self.last + MIN_INTERVAL.max(until.since(self.last) / RENEWAL_DIVISOR));
    }

    /// Records a keepalive at `now`, and returns the deadline for the next one. `ends` are the times at which something
    /// is lost without a daemon.
    pub(super) fn beat(&mut self, now: Instant, ends: impl Iterator<Item = Instant>) -> Instant {
        let soonest = now + MIN_INTERVAL;
        let saved = ends.filter(|end| *end >= soonest + KEEPALIVE_GRACE + MIN_RENEW_TIME);
        let deadline = saved
            .map(|end| end - (RENEW_TIME + KEEPALIVE_GRACE))
            .fold(now + IDLE_INTERVAL * 2, Instant::min)
            .max(soonest);
        (self.last, self.due) = (now, deadline.min(now + IDLE_INTERVAL));
        deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_is_killed_early_only_if_that_saves_a_lease() {
        let at = |ms: u64| Instant::default() + Duration::from_millis(100_000 + ms);
        let killed = |ends: &[u64]| Keepalive::default().beat(at(0), ends.iter().copied().map(at)) + KEEPALIVE_GRACE;
        assert_eq!(killed(&[60_000, 3000, 300]), at(2500));
        assert_eq!(killed(&[1400]), at(1100));
        assert_eq!([killed(&[300]), killed(&[])], [at(21_000); 2]);
    }
}
