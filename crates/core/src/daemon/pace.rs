//! The pace at which guardians begin that nobody waits for. A thousand at once would take the processor from those that run, which would then
//! look dead to the other nodes. Decides when the next one may begin; whether one is needed, its supervisor decides.

use crate::time::{Duration, Instant};

/// So many may begin when they like.
const FREE: u32 = 32;
/// Beyond that there is one in this time: a hundred in a second take about a third of a processor.
const STEP: Duration = Duration::from_millis(10);

/// One calm resource in this time hears news that can wait. A thousand at once would keep the links from renewing their leases.
const WAKE_STEP: Duration = Duration::from_millis(10);

/// So many scripts are told of a complaint at once,
const FREE_NEWS: u32 = 128;
/// and beyond that one in this time.
const NEWS_STEP: Duration = Duration::from_millis(50);

/// Silent guardians of standbys are replaced one in this time. When hundreds are silent, the machine is to blame, and new ones would add to its work.
const REPLACE_STEP: Duration = Duration::from_secs(1);

/// Of all resources of a node.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// When the next one would begin, if none were free.
    next: Instant,
    /// When all of [`FREE_NEWS`] are free again.
    news_free_at: Instant,
    /// When the next silent guardian of a standby may be replaced.
    replaces_at: Instant,
    /// When the next calm resource would hear its news, if none were free.
    wakes_at: Instant,
}

impl Pace {
    /// When a guardian may begin that is wanted now.
    pub(crate) fn turn(&mut self, now: Instant) -> Instant {
        let at = self.next.max(now - STEP * FREE);
        self.next = at + STEP;
        at.max(now)
    }

    /// Whether a calm resource may hear now of news that can wait.
    pub(crate) fn may_wake(&mut self, now: Instant) -> bool {
        let at = self.wakes_at.max(now - WAKE_STEP * FREE_NEWS);
        if at <= now {
            self.wakes_at = at + WAKE_STEP;
        }
        at <= now
    }

    /// Whether a script may be told of a complaint, on which no takeover waits.
    pub(crate) fn may_tell(&mut self, now: Instant) -> bool {
        let next = self.news_free_at.max(now) + NEWS_STEP;
        let may = next.since(now) <= NEWS_STEP * FREE_NEWS;
        if may {
            self.news_free_at = next;
        }
        may
    }

    /// Now, if a silent guardian of a standby may be replaced; otherwise when to ask again.
    pub(crate) fn turn_to_replace(&mut self, now: Instant) -> Instant {
        if now < self.replaces_at {
            return self.replaces_at;
        }
        self.replaces_at = now + REPLACE_STEP;
        now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ms, s};

    const NOW: Instant = Instant::from_nanos(1_000_000_000_000);

    #[test]
    fn a_few_begin_at_once_and_many_one_after_the_other() {
        let mut pace = Pace::default();
        for _ in 0..=FREE {
            assert_eq!(pace.turn(NOW), NOW);
        }
        assert_eq!((pace.turn(NOW), pace.turn(NOW)), (NOW + ms(10), NOW + ms(20)));
        let mut pace = Pace { next: NOW + ms(30), ..Pace::default() };
        // Whoever comes later waits behind those that wait already.
        assert_eq!(pace.turn(NOW + ms(5)), NOW + ms(30));
        // Long after that some are free again, as many as before.
        let later = NOW + s(100);
        assert!((0..=FREE).all(|_| pace.turn(later) == later));
        assert!(pace.turn(later) > later);
    }
}
