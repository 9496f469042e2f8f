//! When this daemon owes the forker its next sign of life. The forker kills a daemon that is [`LONGEST_SILENCE`] late with it, so the moment is the
//! last one at which another daemon could still renew the leases. Sends nothing itself.

use std::time::Duration;

use hastmon_core::time::Instant;

use crate::forker::LONGEST_SILENCE;

/// The next daemon gets this time to start and to renew a lease,
const TO_RENEW: Duration = Duration::from_millis(500);
/// and at least this. For a lease with less, no daemon is killed.
const LEAST_TO_RENEW: Duration = Duration::from_millis(100);
/// Signs are no closer than this, however many leases are renewed.
const SPACING: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Pulse {
    last: Instant,
    /// When the next sign is given.
    pub(super) due: Option<Instant>,
}

impl Pulse {
    /// A permit has changed, or the forker has missed the last sign.
    pub(super) fn hasten(&mut self) {
        self.due = Some(self.last + SPACING);
    }

    /// A sign is given now: when the next one is owed. `permits`: their ends.
    pub(super) fn beat(&mut self, now: Instant, permits: impl Iterator<Item = Instant>) -> Option<Instant> {
        let soonest = now + SPACING;
        let earliest = permits.filter(|until| *until >= soonest + LONGEST_SILENCE + LEAST_TO_RENEW).min();
        (self.last, self.due) = (now, earliest.map(|until| soonest.max(until - TO_RENEW - LONGEST_SILENCE)));
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_is_killed_as_late_as_possible_and_only_for_a_lease_that_this_saves() {
        let at = |ms: u64| Instant::default() + Duration::from_millis(100_000 + ms);
        let killed =
            |ends: &[u64]| Pulse::default().beat(at(0), ends.iter().copied().map(at)).map(|due| due + LONGEST_SILENCE);
        assert_eq!(killed(&[60_000, 3000, 300]), Some(at(2500)));
        assert_eq!(killed(&[1400]), Some(at(1100)));
        assert_eq!([killed(&[300]), killed(&[])], [None, None]);
    }
}
