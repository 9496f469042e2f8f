//! Decides when a periodic check runs, and which of its findings are reported. Does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_replica::finding::Finding;

/// After a change, each pause is this many times the last one. The further runs see a reload by a signal, and files
/// that are opened late.
const GROWTH: u32 = 4;
/// The pauses are averaged over this time, so that an administrator's edits are checked at once.
const AVERAGE_OVER: Duration = Duration::from_secs(2 * 3600);
/// A pause is at least this multiple of the work that a run has caused, which matters with hundreds of resources.
const REST_FACTOR: u32 = 200;
/// The longest such rest. A run may have been slow only because its disk was.
const MAX_REST: Duration = Duration::from_secs(60);

/// How often a check runs.
#[derive(Clone, Copy)]
pub(in crate::daemon) struct Pace {
    /// The time from a start or a change until the check.
    pub(in crate::daemon) settle: Duration,
    /// The pause after that, and before a confirmation.
    pub(in crate::daemon) first_pause: Duration,
    /// A finding is reported only if the next run has it too, because files and hosts are edited in steps.
    pub(in crate::daemon) needs_confirmation: bool,
    /// The longest pause.
    pub(in crate::daemon) interval: Duration,
    /// The longest pause while a finding is reported, or the last run was incomplete.
    pub(in crate::daemon) open_interval: Duration,
    /// The shortest average pause, which bounds the cost if there are changes all the time.
    pub(in crate::daemon) average_pause: Duration,
}

pub(in crate::daemon) struct Schedule {
    pace: Pace,
    due: Instant,
    /// The pause after the next run.
    pause: Duration,
    /// The time until which the runs so far would have lasted at the average pause.
    spent_until: Instant,
    /// An operator may be waiting for a warning to end.
    is_urgent: bool,
    was_complete: bool,
    /// The subjects of the last run.
    seen: BTreeSet<String>,
    reported: Vec<Finding>,
}

impl Schedule {
    pub(in crate::daemon) fn new(now: Instant, pace: Pace) -> Self {
        let (due, pause, seen, reported) = (now + pace.settle, pace.first_pause, BTreeSet::new(), Vec::new());
        Self { pace, due, pause, spent_until: now, is_urgent: false, was_complete: true, seen, reported }
    }

    /// The time of the next run. `None` means at once.
    pub(in crate::daemon) fn due(&self) -> Option<Instant> {
        (!self.is_urgent).then_some(self.due)
    }

    pub(in crate::daemon) fn reported(&self) -> &[Finding] {
        &self.reported
    }

    fn after(&self, now: Instant, pause: Duration) -> Instant {
        now + pause.max(self.spent_until.since(now).saturating_sub(AVERAGE_OVER))
    }

    /// Something has changed that the check examines.
    pub(in crate::daemon) fn on_change(&mut self, now: Instant) {
        // A run that confirms a finding is not brought forward.
        if self.seen.len() == self.reported.len() {
            self.due = self.due.min(self.after(now, self.pace.settle));
        }
        self.pause = self.pace.first_pause;
    }

    /// An operator has run `check`, or has changed hastmon's configuration.
    pub(in crate::daemon) fn on_request(&mut self, now: Instant) {
        (self.is_urgent, self.spent_until) = (!self.reported.is_empty(), now);
        self.on_change(now);
    }

    pub(in crate::daemon) const fn on_begin(&mut self) {
        self.is_urgent = false;
    }

    /// Takes the result of a run that has caused this much `work`, and returns the findings that are newly reported.
    /// Without `is_complete`, something was not examined.
    pub(in crate::daemon) fn on_checked(
        &mut self,
        now: Instant,
        work: Duration,
        mut found: Vec<Finding>,
        is_complete: bool,
    ) -> Vec<Finding> {
        let Pace { first_pause, needs_confirmation, interval, open_interval, average_pause, .. } = self.pace;
        self.spent_until = self.spent_until.clamp(now, now + AVERAGE_OVER) + average_pause;
        // One failed call must not end a warning.
        if std::mem::replace(&mut self.was_complete, is_complete) && !is_complete && !self.reported.is_empty() {
            self.due = self.after(now, first_pause);
            return Vec::new();
        }
        let mut subjects = BTreeSet::new();
        found.retain(|finding| subjects.insert(finding.subject.clone()));
        found.retain(|finding| !needs_confirmation || self.seen.contains(&finding.subject));
        let is_new = |finding: &&Finding| self.reported.iter().all(|old| old.subject != finding.subject);
        let new = found.iter().filter(is_new).cloned().collect();
        (self.seen, self.reported) = (subjects, found);
        let longest = match self.seen.len() {
            seen if seen > self.reported.len() => first_pause,
            0 if is_complete => interval,
            _ => open_interval,
        };
        self.due = self.after(now, self.pause.min(longest).max((work * REST_FACTOR).min(MAX_REST)));
        self.pause = (self.pause * GROWTH).min(interval);
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACE: Pace = Pace {
        settle: Duration::from_secs(15),
        first_pause: Duration::from_secs(30),
        needs_confirmation: true,
        interval: Duration::from_secs(3600),
        open_interval: Duration::from_secs(600),
        average_pause: Duration::from_secs(300),
    };
    const START: Instant = Instant::from_nanos(0);

    /// Runs the comparison that is due next, and returns its time in seconds.
    fn compare(schedule: &mut Schedule, subjects: &[&str], is_complete: bool) -> u64 {
        let found =
            subjects.iter().map(|subject| Finding { subject: (*subject).into(), ..Finding::default() }).collect();
        let now = schedule.due;
        schedule.on_begin();
        schedule.on_checked(now, Duration::ZERO, found, is_complete);
        now.since(START).as_secs()
    }

    #[test]
    fn sound_hosts_are_compared_ever_more_rarely_and_then_hourly() {
        let mut schedule = Schedule::new(START, PACE);
        let times = [(); 7].map(|()| compare(&mut schedule, &[], true));
        assert_eq!(times, [15, 45, 165, 645, 2565, 6165, 9765]);
    }

    #[test]
    fn difference_is_reported_when_seen_twice_and_outlasts_one_failed_call() {
        let mut schedule = Schedule::new(START, PACE);
        let mut reported = |subjects, is_complete| {
            compare(&mut schedule, subjects, is_complete);
            schedule.reported().iter().map(|entry| entry.subject.clone()).collect::<String>()
        };
        assert_eq!([reported(&["x", "y"], true), reported(&["x", "z"], true), reported(&[], false)], ["", "x", "x"]);
        assert_eq!(reported(&[], true), "");
    }

    #[test]
    fn service_that_keeps_changing_is_compared_at_the_average_pause() {
        let (mut schedule, mut times) = (Schedule::new(START, PACE), Vec::new());
        for _ in 0..100 {
            times.push(compare(&mut schedule, &[], true));
            schedule.on_change(START + Duration::from_secs(*times.last().unwrap()));
        }
        assert_eq!((times[10] - times[9], times[99] - times[98]), (15, 300));
    }

    #[test]
    fn check_without_a_confirmation_reports_at_once_and_a_costly_one_rests() {
        let mut schedule = Schedule::new(START, Pace { needs_confirmation: false, ..PACE });
        compare(&mut schedule, &["x"], true);
        assert_eq!(schedule.reported().len(), 1);
        let mut schedule = Schedule::new(START, PACE);
        schedule.on_checked(START, Duration::from_secs(1), Vec::new(), true);
        assert_eq!(schedule.due(), Some(START + MAX_REST));
    }
}
