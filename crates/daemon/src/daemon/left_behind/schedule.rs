//! Decides when the primary of a resource compares the hosts, and which differences it reports. Does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_left_behind::Entry;

/// The time from a start or a change until the comparison. The service opens its files and sockets meanwhile.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// A difference is reported if it still exists after this time, because hosts are edited one after the other.
const CONFIRM_TIME: Duration = Duration::from_secs(30);
/// After a change, each pause is this many times the last one. The further comparisons see a reload by a signal, and
/// files that are opened late.
const GROWTH: u32 = 4;
/// The longest pause.
const INTERVAL: Duration = Duration::from_secs(3600);
/// The longest pause while a difference is reported or a host was not compared. A repair on a standby leaves no sign.
const OPEN_INTERVAL: Duration = Duration::from_secs(600);
/// The shortest average pause, which bounds the cost for a service that keeps changing its configuration.
const AVERAGE_PAUSE: Duration = Duration::from_secs(300);
/// The pauses are averaged over this time, so that an administrator's edits are compared at once.
const AVERAGE_OVER: Duration = Duration::from_secs(2 * 3600);

pub(super) struct Schedule {
    due: Instant,
    /// The pause after the next comparison.
    pause: Duration,
    /// The time until which the comparisons so far would have lasted at the average pause.
    spent_until: Instant,
    /// An operator may be waiting for a warning to end.
    is_urgent: bool,
    was_complete: bool,
    /// The subjects of the last comparison.
    seen: BTreeSet<String>,
    reported: Vec<Entry>,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        let (due, seen, reported) = (now + SETTLE_TIME, BTreeSet::new(), Vec::new());
        Self { due, pause: CONFIRM_TIME, spent_until: now, is_urgent: false, was_complete: true, seen, reported }
    }

    /// The time of the next comparison. `None` means at once.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.is_urgent).then_some(self.due)
    }

    pub(super) fn reported(&self) -> &[Entry] {
        &self.reported
    }

    fn after(&self, now: Instant, pause: Duration) -> Instant {
        now + pause.max(self.spent_until.since(now).saturating_sub(AVERAGE_OVER))
    }

    /// The service has restarted or reloaded, or its configuration has changed.
    pub(super) fn on_change(&mut self, now: Instant) {
        // A comparison that confirms a difference is not brought forward.
        if self.seen.len() == self.reported.len() {
            self.due = self.due.min(self.after(now, SETTLE_TIME));
        }
        self.pause = CONFIRM_TIME;
    }

    /// An operator has run `check`, or has changed hastmon's configuration.
    pub(super) fn on_request(&mut self, now: Instant) {
        (self.is_urgent, self.spent_until) = (!self.reported.is_empty(), now);
        self.on_change(now);
    }

    pub(super) const fn on_begin(&mut self) {
        self.is_urgent = false;
    }

    /// Takes the result of a comparison. Without `is_complete`, a host was not compared.
    pub(super) fn on_compared(&mut self, now: Instant, mut found: Vec<Entry>, is_complete: bool) {
        self.spent_until = self.spent_until.clamp(now, now + AVERAGE_OVER) + AVERAGE_PAUSE;
        // One failed call must not end a warning.
        if std::mem::replace(&mut self.was_complete, is_complete) && !is_complete && !self.reported.is_empty() {
            self.due = self.after(now, CONFIRM_TIME);
            return;
        }
        let mut subjects = BTreeSet::new();
        found.retain(|entry| entry.is_used && subjects.insert(entry.subject.clone()));
        found.retain(|entry| self.seen.contains(&entry.subject));
        (self.seen, self.reported) = (subjects, found);
        let longest = match self.seen.len() {
            seen if seen > self.reported.len() => CONFIRM_TIME,
            0 if is_complete => INTERVAL,
            _ => OPEN_INTERVAL,
        };
        self.due = self.after(now, self.pause.min(longest));
        self.pause = (self.pause * GROWTH).min(INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(0);

    /// Runs the comparison that is due next, and returns its time in seconds.
    fn compare(schedule: &mut Schedule, subjects: &[&str], is_complete: bool) -> u64 {
        let found = subjects.iter().map(|subject| Entry::of_store((*subject).into(), String::new())).collect();
        let now = schedule.due;
        schedule.on_begin();
        schedule.on_compared(now, found, is_complete);
        now.since(START).as_secs()
    }

    #[test]
    fn sound_hosts_are_compared_ever_more_rarely_and_then_hourly() {
        let mut schedule = Schedule::new(START);
        let times = [(); 7].map(|()| compare(&mut schedule, &[], true));
        assert_eq!(times, [15, 45, 165, 645, 2565, 6165, 9765]);
    }

    #[test]
    fn difference_is_reported_when_seen_twice_and_outlasts_one_failed_call() {
        let mut schedule = Schedule::new(START);
        let mut reported = |subjects, is_complete| {
            compare(&mut schedule, subjects, is_complete);
            schedule.reported().iter().map(|entry| entry.subject.clone()).collect::<String>()
        };
        assert_eq!([reported(&["x", "y"], true), reported(&["x", "z"], true), reported(&[], false)], ["", "x", "x"]);
        assert_eq!(reported(&[], true), "");
    }

    #[test]
    fn service_that_keeps_changing_is_compared_at_the_average_pause() {
        let (mut schedule, mut times) = (Schedule::new(START), Vec::new());
        for _ in 0..100 {
            times.push(compare(&mut schedule, &[], true));
            schedule.on_change(START + Duration::from_secs(*times.last().unwrap()));
        }
        assert_eq!((times[10] - times[9], times[99] - times[98]), (15, 300));
    }
}
