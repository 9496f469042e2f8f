//! Decides whose parts are checked next, when, and with which time limit. It performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::config::{Part, Program};
use hastmon_core::time::Instant;
use hastmon_core::types::Role;

/// The interval for checking the parts on a standby. A disk or a unit rarely disappears suddenly.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The check interval after a fault, so that a fix is seen quickly.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after a check, as a multiple of its duration. Many quick checks then use at most a fiftieth of a CPU.
const IDLE_FACTOR: u32 = 49;
/// The limit of that delay. A slow check mostly waits, and the next one may have to end a verdict that bars this node.
const MAX_IDLE: Duration = Duration::from_secs(1);
/// The usual time limit of a check, which normally takes milliseconds, or longer if an agent queries its program.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// A slow check gets more time, up to this limit. A slower check hangs, and so would a start.
const MAX_CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// A resource whose parts are checked on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::daemon) struct CheckTarget {
    pub(super) resource: String,
    pub(super) exec: Program,
    pub(super) node: String,
    pub(super) role: Role,
    /// The cluster has recorded that the resource is detached.
    pub(super) is_detached: bool,
}

impl CheckTarget {
    fn has_address(&self) -> bool {
        matches!(&self.exec, Program::Parts(parts) if parts.iter().any(|part| matches!(part, Part::Address { .. })))
    }
}

#[derive(Debug)]
struct Entry {
    target: CheckTarget,
    due: Instant,
    /// The latest check of these parts has passed.
    has_passed: bool,
    limit: Duration,
}

impl Entry {
    /// Parts are checked until they work, and from then on only on a standby.
    fn is_wanted(&self) -> bool {
        !self.has_passed || self.target.role == Role::Secondary
    }
}

/// The time limit for the work that follows one that took this long, or was cut off after this time. The same limit
/// would cut it off again and again on a slow host.
pub(in crate::daemon) fn next_limit(took: Duration) -> Duration {
    (took * 2).clamp(CHECK_TIMEOUT, MAX_CHECK_TIMEOUT)
}

/// The checks of all resources, which run one at a time.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    entries: BTreeMap<String, Entry>,
    /// No check begins before this time.
    idle_until: Instant,
    /// The latest check was of parts that had passed before.
    was_routine: bool,
}

impl Schedule {
    /// Replaces the resources. New parts are due at once. Returns the resources that are no longer checked, and have not
    /// passed: no check would ever end their verdict.
    pub(super) fn set_targets(&mut self, now: Instant, targets: Vec<CheckTarget>) -> Vec<String> {
        let mut old = std::mem::take(&mut self.entries);
        for target in targets {
            let name = target.resource.clone();
            let entry = match old.remove(&name) {
                Some(entry) if entry.target.exec == target.exec => Entry { target, ..entry },
                _ => Entry { target, due: now, has_passed: false, limit: CHECK_TIMEOUT },
            };
            self.entries.insert(name, entry);
        }
        old.into_iter().filter(|(_, entry)| !entry.has_passed).map(|(name, _)| name).collect()
    }

    pub(super) fn has_address(&self) -> bool {
        self.entries.values().any(|entry| entry.target.has_address())
    }

    /// Makes all checks due, after a reload or failed starts.
    pub(super) fn on_change(&mut self, now: Instant) {
        self.entries.values_mut().for_each(|entry| entry.due = entry.due.min(now));
    }

    /// Makes the checks of the resources with an address due.
    pub(super) fn on_link_change(&mut self, now: Instant) {
        for entry in self.entries.values_mut().filter(|entry| entry.target.has_address()) {
            entry.due = entry.due.min(now);
        }
    }

    /// When the next check may begin.
    pub(super) fn next_at(&self) -> Option<Instant> {
        let due = self.entries.values().filter(|entry| entry.is_wanted()).map(|entry| entry.due).min()?;
        Some(due.max(self.idle_until))
    }

    /// The check to begin now, with its time limit. Routine checks and the others take turns, so that a repaired
    /// resource does not wait for a thousand sound ones, and faults that last do not hide a new one.
    pub(super) fn due(&self, now: Instant) -> Option<(CheckTarget, Duration)> {
        let due = self.entries.values().filter(|entry| entry.is_wanted() && now >= entry.due.max(self.idle_until));
        let entry = due.min_by_key(|entry| (entry.has_passed == self.was_routine, entry.due))?;
        Some((entry.target.clone(), entry.limit))
    }

    /// Records a check that has ended now.
    pub(super) fn on_checked(&mut self, now: Instant, resource: &str, took: Duration, has_passed: bool) {
        self.idle_until = now + (took * IDLE_FACTOR).min(MAX_IDLE);
        let Some(entry) = self.entries.get_mut(resource) else { return };
        self.was_routine = std::mem::replace(&mut entry.has_passed, has_passed);
        entry.due = now + if has_passed { CHECK_INTERVAL } else { RECHECK_INTERVAL };
        entry.limit = next_limit(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::from_millis(5);
    const SLOW: Duration = Duration::from_millis(1500);

    /// A schedule and its clock.
    struct Bench(Schedule, Instant);

    impl Bench {
        fn new(resources: usize, role: Role) -> Self {
            let address = Part::Address { address: [192, 0, 2, 10].into(), prefix: 24, interface: None, label: None };
            let exec = Program::Parts(vec![address]);
            let target = |at| {
                let (resource, exec) = (format!("r{at}"), exec.clone());
                CheckTarget { resource, exec, node: "a".into(), role, is_detached: false }
            };
            let mut bench = Self(Schedule::default(), Instant::default());
            bench.0.set_targets(bench.1, (0..resources).map(target).collect());
            bench
        }

        /// Waits for the next check, which needs this time. Returns its resource, and whether it has passed.
        fn check(&mut self, needs: Duration, works: impl Fn(&str) -> bool) -> (String, bool) {
            self.1 = self.1.max(self.0.next_at().unwrap());
            let (target, limit) = self.0.due(self.1).unwrap();
            let (took, has_passed) = (needs.min(limit), needs < limit && works(&target.resource));
            self.1 = self.1 + took;
            self.0.on_checked(self.1, &target.resource, took, has_passed);
            (target.resource, has_passed)
        }

        /// The time from now to the beginning of the next check.
        fn wait(&self) -> Duration {
            self.0.next_at().unwrap().since(self.1)
        }
    }

    #[test]
    fn primary_is_not_checked_again() {
        let mut bench = Bench::new(1, Role::Primary);
        bench.check(QUICK, |_| true);
        assert_eq!(bench.0.next_at(), None);
    }

    #[test]
    fn slow_check_delays_neither_the_recheck_nor_the_reaction_to_a_link() {
        let mut bench = Bench::new(1, Role::Secondary);
        for (works, interval) in [(false, RECHECK_INTERVAL), (true, CHECK_INTERVAL)] {
            bench.check(SLOW, |_| works);
            assert_eq!(bench.wait(), interval);
            bench.0.on_link_change(bench.1);
            assert_eq!(bench.wait(), MAX_IDLE);
        }
    }

    #[test]
    fn check_that_was_cut_off_gets_more_time_and_keeps_it() {
        let mut bench = Bench::new(1, Role::Secondary);
        let results = [(); 5].map(|()| bench.check(Duration::from_secs(25), |_| true).1);
        assert_eq!(results, [false, false, true, true, true]);
    }

    #[test]
    fn fault_is_rechecked_ahead_of_many_routine_checks() {
        let mut bench = Bench::new(300, Role::Secondary);
        (0..700).for_each(|_| _ = bench.check(QUICK, |_| true));
        while bench.check(QUICK, |name| name != "r7").1 {}
        let failed_at = bench.1;
        while bench.check(QUICK, |_| true).0 != "r7" {}
        assert!(bench.1.since(failed_at) < RECHECK_INTERVAL + MAX_IDLE);
    }

    #[test]
    fn lasting_faults_do_not_crowd_out_the_routine_checks() {
        let mut bench = Bench::new(100, Role::Secondary);
        let passes = (0..1000).filter(|_| bench.check(QUICK, |name| name == "r7").1).count();
        assert_eq!(passes, 4, "once a minute in 250 s, after its turn in the first round");
    }

    #[test]
    fn fault_ends_when_the_resource_has_no_parts_any_more() {
        let mut bench = Bench::new(2, Role::Secondary);
        (0..2).for_each(|_| _ = bench.check(QUICK, |name| name == "r0"));
        assert_eq!(bench.0.set_targets(bench.1, Vec::new()), ["r1"]);
    }

    #[test]
    fn parts_of_a_primary_are_checked_until_they_work() {
        let mut bench = Bench::new(1, Role::Primary);
        bench.check(QUICK, |_| false);
        bench.check(QUICK, |_| true);
        bench.0.on_change(bench.1);
        assert_eq!(bench.0.next_at(), None);
    }
}
