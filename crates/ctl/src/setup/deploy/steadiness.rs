//! Decides from a series of looks whether the services of a new cluster stay up. Does no I/O.

use std::time::Duration;

/// A service that lacks its database or a file usually exits within this time.
const STAY_TIME: Duration = Duration::from_secs(15);
/// A service that has not stayed up this long after its first failure does not work. It has had all its attempts.
const GIVE_UP_TIME: Duration = Duration::from_secs(60);

/// The services of all resources at one moment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Look {
    /// All run, and have been running since before this command.
    Established,
    Running,
    /// One does not run yet.
    Waiting,
    /// A start or a check of one has failed, or it has just exited.
    Failing,
}

/// All times count from the first look.
#[derive(Default)]
pub(super) struct Steadiness {
    steady_at: Option<Duration>,
    failed_at: Option<Duration>,
}

impl Steadiness {
    pub(super) fn note(&mut self, now: Duration, look: Look) {
        match look {
            Look::Established if self.failed_at.is_none() => self.steady_at = Some(now),
            Look::Established | Look::Running => _ = self.steady_at.get_or_insert(now + STAY_TIME),
            Look::Waiting => self.steady_at = None,
            Look::Failing => (self.steady_at, self.failed_at) = (None, self.failed_at.or(Some(now))),
        }
    }

    pub(super) fn is_steady(&self, now: Duration) -> bool {
        self.steady_at.is_some_and(|at| now >= at)
    }

    /// Whether the services run, but not for long enough to tell.
    pub(super) fn is_pending(&self, now: Duration) -> bool {
        self.steady_at.is_some_and(|at| now < at)
    }

    /// Whether a service has failed, and does not run steadily again.
    pub(super) const fn is_broken(&self) -> bool {
        self.failed_at.is_some() && self.steady_at.is_none()
    }

    pub(super) fn is_hopeless(&self, now: Duration) -> bool {
        self.is_broken() && self.failed_at.is_some_and(|at| now >= at + GIVE_UP_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::Look::{Established, Failing, Running, Waiting};
    use super::*;

    /// Whether the services are steady, broken and hopeless after these looks, each with its second.
    fn after(looks: &[(u64, Look)]) -> [bool; 3] {
        let (mut seen, mut now) = (Steadiness::default(), Duration::ZERO);
        for (second, look) in looks {
            now = Duration::from_secs(*second);
            seen.note(now, *look);
        }
        [seen.is_steady(now), seen.is_broken(), seen.is_hopeless(now)]
    }

    #[test]
    fn service_must_stay_up_and_only_a_failure_makes_it_broken() {
        assert_eq!(after(&[(0, Running), (14, Running)]), [false; 3]);
        assert_eq!(after(&[(0, Running), (15, Running)]), [true, false, false]);
        assert_eq!(after(&[(0, Established)]), [true, false, false]);
        assert_eq!(after(&[(0, Waiting), (500, Waiting)]), [false; 3]);
        assert_eq!(after(&[(0, Running), (9, Failing), (20, Established)]), [false; 3]);
        assert_eq!(after(&[(2, Failing), (30, Running), (45, Running)]), [true, false, false]);
        assert_eq!(after(&[(2, Failing), (30, Running), (40, Failing)]), [false, true, false]);
        assert_eq!(after(&[(2, Failing), (62, Waiting)]), [false, true, true]);
    }
}
