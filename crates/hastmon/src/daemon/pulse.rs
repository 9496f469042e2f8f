//! When this daemon owes the forker its next sign of life. The forker kills a daemon that is [`LONGEST_SILENCE`] late with it, so the moment is the
//! last one at which another daemon could still renew the leases, or answer before this host is turned off. Sends nothing itself.

use std::time::Duration;

use hastmon_core::time::Instant;

use crate::forker::LONGEST_SILENCE;

/// The next daemon gets this time to start and to renew a lease,
const TO_RENEW: Duration = Duration::from_millis(500);
/// and at least this. For a lease with less, no daemon is killed sooner.
const LEAST_TO_RENEW: Duration = Duration::from_millis(100);
/// Signs are no closer than this, however many leases are renewed.
const SPACING: Duration = Duration::from_millis(100);

/// Where nothing is saved by haste a daemon is killed after one to two times this silence: others need its votes, and standbys their takeovers.
const UNHURRIED: Duration = Duration::from_secs(10);
/// The forker hears of a renewal within this part of the lease: each sign takes a look at all of them.
const RENEWAL_PARTS: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Pulse {
    last: Instant,
    /// When the next sign is given.
    pub(super) due: Instant,
}

impl Pulse {
    /// A permit has changed, or the forker has missed the last sign.
    pub(super) fn hasten(&mut self) {
        self.due = self.last + SPACING;
    }

    /// A permit lasts until then now.
    pub(super) fn note_renewal(&mut self, until: Instant) {
        self.due = self.due.min(self.last + SPACING.max(until.since(self.last) / RENEWAL_PARTS));
    }

    /// A sign is given now: when the next one is owed. `ends`: when something is lost without a daemon.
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
