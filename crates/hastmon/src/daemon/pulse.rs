//! Computes when the daemon's next keepalive to the fork server is due. The fork server kills a daemon whose keepalive
//! is [`LONGEST_SILENCE`] late. The deadline is therefore the last moment at which a new daemon could still renew the
//! leases, or reply before this host is fenced.

use std::time::Duration;

use hastmon_core::time::Instant;

use crate::forker::LONGEST_SILENCE;

/// The time that a new daemon gets to start and renew a lease.
const TO_RENEW: Duration = Duration::from_millis(500);
/// The least time that a new daemon needs to renew a lease. A lease with less left does not shorten the deadline.
const LEAST_TO_RENEW: Duration = Duration::from_millis(100);
/// The minimum interval between keepalives, however many leases are renewed.
const SPACING: Duration = Duration::from_millis(100);

/// With no lease at risk, a daemon is killed after one to two times this silence. Peers still need its votes, and
/// standbys their takeovers.
const UNHURRIED: Duration = Duration::from_secs(10);
/// The fork server learns of a renewal within the lease time divided by this value. Each keepalive scans all leases.
const RENEWAL_PARTS: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Pulse {
    last: Instant,
    /// When the next keepalive is sent.
    pub(super) due: Instant,
}

impl Pulse {
    /// Sends the next keepalive soon, because a permit has changed or the last keepalive was missed.
    pub(super) fn hasten(&mut self) {
        self.due = self.last + SPACING;
    }

    /// Records that a permit was extended to `until`.
    pub(super) fn note_renewal(&mut self, until: Instant) {
        self.due = self.due.min(self.last + SPACING.max(until.since(self.last) / RENEWAL_PARTS));
    }

    /// Records a keepalive at `now`, and returns the deadline for the next one. `ends` are the times at which something
    /// is lost without a daemon.
    pub(super) fn beat(&mut self, now: Instant, ends: impl Iterator<Item = Instant>) -> Instant {
        let soonest = now + SPACING;
        let saved = ends.filter(|end| *end >= soonest + LONGEST_SILENCE + LEAST_TO_RENEW);
        let owed =
            saved.map(|end| end - (TO_RENEW + LONGEST_SILENCE)).fold(now + UNHURRIED * 2, Instant::min).max(soonest);
        (self.last, self.due) = (now, owed.min(now + UNHURRIED));
        owed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_is_killed_as_late_as_possible_and_in_haste_only_for_a_lease_that_this_saves() {
        let at = |ms: u64| Instant::default() + Duration::from_millis(100_000 + ms);
        let killed = |ends: &[u64]| Pulse::default().beat(at(0), ends.iter().copied().map(at)) + LONGEST_SILENCE;
        assert_eq!(killed(&[60_000, 3000, 300]), at(2500));
        assert_eq!(killed(&[1400]), at(1100));
        assert_eq!([killed(&[300]), killed(&[])], [at(21_000); 2]);
    }
}
