//! Measures how late this process wakes up. To its peers, an overloaded or frozen host looks dead, so the administrator
//! should learn of delays early. This module only measures; other modules decide what to do.

use crate::time::{Duration, Instant};

/// Number of time buckets. Each bucket stores its worst delay, so the last minute is covered with an accuracy of one
/// bucket.
const BUCKET_COUNT: usize = 6;
/// The length of one bucket.
const BUCKET_LENGTH: Duration = Duration::from_secs(10);
/// A delay is reported only if it exceeds the heartbeat interval divided by this number.
const NOTABLE_DIVISOR: u32 = 10;

/// Whether the delay is long enough to report.
pub(crate) fn is_notable(late: Duration, heartbeat: Duration) -> bool {
    late > heartbeat / NOTABLE_DIVISOR
}

/// The wake-up delays of the last minute.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lateness {
    /// The start time and the worst delay of each bucket.
    buckets: [Option<(Instant, Duration)>; BUCKET_COUNT],
    next: usize,
}

impl Lateness {
    /// Records a wake-up that was due at `deadline`, if any, and returns the delay.
    pub(crate) fn record(&mut self, now: Instant, deadline: Option<Instant>) -> Duration {
        let late = deadline.map_or(Duration::ZERO, |deadline| now.since(deadline));
        if late.is_zero() {
            return late;
        }
        let newest = (self.next + BUCKET_COUNT - 1) % BUCKET_COUNT;
        match self.buckets.get_mut(newest) {
            Some(Some((began, worst))) if now.since(*began) < BUCKET_LENGTH => *worst = late.max(*worst),
            _ => {
                self.buckets.iter_mut().skip(self.next).take(1).for_each(|span| *span = Some((now, late)));
                self.next = (self.next + 1) % BUCKET_COUNT;
            }
        }
        late
    }

    /// Returns the worst delay of the last minute if it exceeds a tenth of a heartbeat.
    pub(crate) fn worst(&self, now: Instant, heartbeat: Duration) -> Option<Duration> {
        let limit = BUCKET_LENGTH * u32::try_from(BUCKET_COUNT).unwrap_or(u32::MAX);
        let recent = self.buckets.iter().flatten().filter(|(began, _)| now.since(*began) < limit);
        recent.map(|(_, worst)| *worst).max().filter(|worst| is_notable(*worst, heartbeat))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ms, s};

    const START: Instant = Instant::from_nanos(1_000_000_000_000);

    #[test]
    fn worst_delay_is_reported_for_one_minute() {
        let mut lateness = Lateness::default();
        assert_eq!(lateness.worst(START, s(1)), None);
        assert_eq!(lateness.record(START + ms(300), Some(START)), ms(300));
        lateness.record(START + s(1), Some(START + ms(999)));
        assert_eq!(lateness.worst(START + s(59), s(1)), Some(ms(300)));
        assert_eq!(lateness.worst(START + s(61), s(1)), None);
    }

    #[test]
    fn delay_of_a_tenth_of_a_heartbeat_is_not_reported() {
        let mut lateness = Lateness::default();
        lateness.record(START + ms(100), Some(START));
        assert_eq!(lateness.worst(START + ms(100), s(1)), None);
        assert_eq!(lateness.worst(START + ms(100), ms(500)), Some(ms(100)));
    }

    #[test]
    fn wakeup_on_time_or_without_deadline_is_not_late() {
        let mut lateness = Lateness::default();
        assert_eq!(lateness.record(START, Some(START + s(1))), Duration::ZERO);
        assert_eq!(lateness.record(START, None), Duration::ZERO);
        assert_eq!(lateness.worst(START, ms(1)), None);
    }

    #[test]
    fn only_the_oldest_buckets_are_overwritten() {
        let mut lateness = Lateness::default();
        for span in 0..8 {
            let now = START + s(10) * span;
            lateness.record(now, Some(now - ms(500) - ms(10) * (8 - span)));
        }
        // The first two buckets are more than a minute old.
        assert_eq!(lateness.worst(START + s(70), s(1)), Some(ms(560)));
    }
}
