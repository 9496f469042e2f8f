//! Tells one long wait from many short ones, which a busy server shows in every round.

use std::collections::BTreeMap;
use std::time::Duration;

/// Rounds are not evenly spaced. Without this allowance, a wait could be reported a whole round late.
const JITTER: Duration = Duration::from_millis(250);

/// The time at which each present wait was first seen.
#[derive(Clone, Default)]
pub struct Waits(BTreeMap<String, Duration>);

impl Waits {
    /// Notes the waits of one round, and returns those that all rounds have seen for `limit`.
    pub fn overdue(&mut self, mut present: Vec<String>, now: Duration, limit: Duration) -> Vec<String> {
        self.0 = present.iter().map(|wait| (wait.clone(), self.0.get(wait).copied().unwrap_or(now))).collect();
        present.retain(|wait| self.0.get(wait).is_some_and(|since| *since < now && now - *since + JITTER >= limit));
        present
    }

    /// Like [`overdue`](Self::overdue), for a position that should advance. `None` says that it need not.
    pub fn stands_still(&mut self, position: Option<u64>, now: Duration, limit: Duration) -> bool {
        !self.overdue(position.iter().map(u64::to_string).collect(), now, limit).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_wait_in_all_rounds_becomes_overdue() {
        let mut waits = Waits::default();
        let found = [(0, "a"), (5, "b"), (10, "a"), (15, "a"), (20, "a"), (25, "c")].map(|(second, wait)| {
            waits.overdue(vec![wait.to_owned()], Duration::from_secs(second), Duration::from_secs(10)).len()
        });
        assert_eq!(found, [0, 0, 0, 0, 1, 0]);
    }
}
