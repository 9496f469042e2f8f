//! Checks mutual exclusion: records when and where a resource runs, and whether it ever runs on two hosts at once.

use crate::event_queue::Time;
use crate::kernel::ids::HostId;

#[derive(Debug, Default)]
pub(crate) struct ExclusionChecker {
    running: Vec<HostId>,
    since: Time,
    /// The intervals in which the resource ran on more than one host. The end is `None` while an overlap lasts.
    pub(crate) overlaps: Vec<(Time, Option<Time>)>,
    /// The beginnings of the overlaps that slow program starts explain.
    pub(crate) excused: Vec<Time>,
    /// Each start and stop: the time, the host, and whether the resource runs there afterwards.
    pub(crate) changes: Vec<(Time, HostId, bool)>,
    /// The epoch of the last start.
    epoch: u64,
    /// Violations of other guarantees, each with its time and description.
    pub(crate) violations: Vec<(Time, String)>,
    /// Set once a record was lost or an operator forced a start. Epochs may then decrease.
    pub(crate) epochs_may_decrease: bool,
    /// One of the violations concerns the writes of a replicated resource.
    pub(crate) has_lost_writes: bool,
}

impl ExclusionChecker {
    /// Records where the resource runs now. Returns whether an overlap begins.
    pub(crate) fn record(&mut self, now: Time, running: Vec<HostId>) -> bool {
        let started = running.iter().filter(|host| !self.running.contains(host)).map(|host| (now, *host, true));
        let stopped = self.running.iter().filter(|host| !running.contains(host)).map(|host| (now, *host, false));
        self.changes.extend(started.chain(stopped));
        let (two_before, two_now) = (self.running.len() > 1, running.len() > 1);
        if self.running != running {
            self.since = now;
        }
        self.running = running;
        match (two_before, two_now) {
            (false, true) => match self.overlaps.last_mut() {
                // A pause of no length does not end an overlap.
                Some((_, to)) if *to == Some(now) => *to = None,
                _ => self.overlaps.push((now, None)),
            },
            (true, false) => self.overlaps.iter_mut().for_each(|(_, to)| *to = to.or(Some(now))),
            _ => {}
        }
        two_now && !two_before
    }

    pub(crate) fn add_violation(&mut self, now: Time, what: impl Into<String>) {
        self.violations.push((now, what.into()));
    }

    /// Records that a `start` begins, and checks that its epoch has not decreased.
    pub(crate) fn start(&mut self, now: Time, epoch: u64, is_forced: bool) {
        self.epochs_may_decrease |= is_forced;
        if epoch < self.epoch && !self.epochs_may_decrease {
            self.add_violation(now, format!("a start under epoch {epoch} after one under epoch {}", self.epoch));
        }
        self.epoch = epoch;
    }

    /// Describes every violated guarantee.
    pub(crate) fn describe_violations(&self) -> Vec<String> {
        let twice = self.overlaps.iter().filter(|(from, _)| !self.excused.contains(from)).map(|(from, to)| {
            let to = to.map_or("the end".to_string(), |to| format!("{:.6}", to.as_secs_f64()));
            (*from, format!("the resource runs on two hosts until {to}"))
        });
        twice
            .chain(self.violations.iter().cloned())
            .map(|(when, what)| format!("at {:.6}: {what}", when.as_secs_f64()))
            .collect()
    }

    pub(crate) fn running(&self) -> &[HostId] {
        &self.running
    }

    /// When the set of hosts that run the resource last changed.
    pub(crate) const fn since(&self) -> Time {
        self.since
    }

    /// The longest time for which the resource ran on two hosts at once.
    pub(crate) fn longest_overlap(&self, now: Time) -> Time {
        self.overlaps.iter().map(|(from, to)| to.unwrap_or(now) - *from).max().unwrap_or_default()
    }
}
