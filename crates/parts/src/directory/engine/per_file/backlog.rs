//! Decides what a standby fetches and removes next, and which position it has reached. No I/O.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use crate::directory::engine::key::Key;
use crate::directory::engine::notify::SETTLE_TIME;
use crate::directory::engine::trouble::{PATIENCE, Trouble};
use crate::directory::engine::wire::Lane;

/// The highest offset that the standby may report while a fetch or a removal is unfinished. With `None`, it may report none.
type Since = Option<u64>;

/// The end of one attempt to fetch a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Absent,
    Deferred(Lane),
    Failed(Trouble),
}

struct Want {
    since: Since,
    /// The standby has no file of this name, so this may be the new name of a file that is to be removed.
    is_new: bool,
    lane: Lane,
    not_before: Duration,
    has_waited: bool,
    began: Option<Duration>,
    /// The file has changed again since the running attempt began.
    again: Option<Since>,
    /// The last trouble, and the time of the first one.
    trouble: Option<(Trouble, Duration)>,
}

impl Want {
    const fn new(since: Since, is_new: bool, not_before: Duration) -> Self {
        Self {
            since,
            is_new,
            lane: Lane::Quick,
            not_before,
            has_waited: false,
            began: None,
            again: None,
            trouble: None,
        }
    }

    fn reported(&self, now: Duration) -> Option<&Trouble> {
        let (trouble, first) = self.trouble.as_ref()?;
        (*trouble == Trouble::Full || now >= *first + PATIENCE).then_some(trouble)
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    wants: BTreeMap<Key, Want>,
    removals: BTreeMap<Key, Since>,
    /// The offset that the primary has given with its last list of changes.
    heard: Since,
    /// While all names are being compared with the primary's: the value of `heard` when that began.
    listing: Option<Since>,
    is_serving: bool,
    /// The last name that was fetched in the quick lane. The next batch begins after it, so that no name waits for
    /// ever.
    cursor: Key,
}

impl Backlog {
    fn since(&self) -> Since {
        self.listing.unwrap_or(self.heard)
    }

    pub(super) fn set_listing(&mut self, is_listing: bool) {
        self.listing = is_listing.then(|| self.since());
    }

    pub(super) const fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Call this after the changes up to `offset` have been entered.
    pub(super) fn hear(&mut self, offset: u64, is_serving: bool) {
        // The service has stopped and its clients are waiting, so all files are due at once.
        if !is_serving && (self.is_serving || self.heard != Some(offset)) {
            self.wants.values_mut().for_each(|want| want.not_before = Duration::ZERO);
        }
        (self.heard, self.is_serving) = (Some(offset), is_serving);
    }

    pub(super) fn has(&self, key: &Key) -> bool {
        self.wants.contains_key(key) || self.removals.contains_key(key)
    }

    pub(super) fn want(&mut self, key: Key, is_new: bool) {
        let since = self.removals.remove(&key).unwrap_or(self.since());
        let want = self.wants.entry(key).or_insert(Want::new(since, is_new, Duration::ZERO));
        if want.began.is_some() {
            want.again.get_or_insert(since);
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        let since = self.wants.remove(&key).map_or(self.since(), |want| want.since);
        self.removals.entry(key).or_insert(since);
    }

    /// Begins attempts for up to `most` files.
    pub(super) fn take(&mut self, lane: Lane, most: usize, now: Duration) -> Vec<Key> {
        let later = self.wants.range::<Key, _>((Excluded(&self.cursor), Unbounded));
        let all = later.chain(self.wants.range::<Key, _>(..=&self.cursor));
        let due = all.filter(|(_, want)| want.lane == lane && want.began.is_none() && want.not_before <= now);
        let mut due: Vec<_> = due.take(if lane == Lane::Quick { most } else { usize::MAX }).collect();
        if lane != Lane::Quick {
            due.sort_by_key(|(_, want)| want.not_before);
        } else if let Some((last, _)) = due.last() {
            self.cursor = (*last).clone();
        }
        let keys: Vec<Key> = due.into_iter().take(most).map(|(key, _)| key.clone()).collect();
        for key in &keys {
            self.wants.get_mut(key).into_iter().for_each(|want| want.began = Some(now));
        }
        keys
    }

    /// Whether the result of an attempt is still wanted.
    pub(super) fn is_running(&self, key: &Key) -> bool {
        self.wants.get(key).is_some_and(|want| want.began.is_some())
    }

    pub(super) fn finish(&mut self, key: &Key, outcome: Outcome, now: Duration) {
        let Some(want) = self.wants.get_mut(key) else { return };
        let Some(began) = want.began.take() else { return };
        // A file that changes all the time is copied during half of the time at most.
        let rest = if self.is_serving && want.lane != Lane::Quick { now.saturating_sub(began) } else { Duration::ZERO };
        match (outcome, want.again.take()) {
            (Outcome::Done, None) => _ = self.wants.remove(key),
            (Outcome::Done, Some(since)) => *want = Want { has_waited: true, ..Want::new(since, false, now + rest) },
            (Outcome::Absent, None) => self.remove(key.clone()),
            (Outcome::Absent, Some(_)) => {}
            // A file that was being written is usually finished a moment later. It is therefore tried once more in the
            // quick lane, which fetches many files at once.
            (Outcome::Deferred(Lane::Busy), _) if !want.has_waited => {
                (want.has_waited, want.not_before) = (true, now + SETTLE_TIME);
            }
            (Outcome::Deferred(lane), _) => (want.lane, want.not_before) = (lane, now),
            (Outcome::Failed(trouble), _) => {
                let first = want.trouble.as_ref().map_or(began, |(_, first)| *first);
                let longest = if trouble.is_busy() && !self.is_serving { SETTLE_TIME } else { PATIENCE };
                want.not_before = now + (now.saturating_sub(first) / 4).clamp(SETTLE_TIME, longest).max(rest);
                (want.trouble, want.lane) = (Some((trouble, first)), Lane::Quick);
            }
        }
    }

    /// Up to `most` names to remove, the content of a directory first. A renamed file must always exist under one
    /// of its names, so removals wait for new files, unless those need the space.
    pub(super) fn due_removals(&self, most: usize, now: Duration) -> Vec<Key> {
        if self.removals.is_empty() || (self.is_listing() && !self.is_full()) {
            return Vec::new();
        }
        let awaited = self.wants.values().filter(|want| want.is_new && want.reported(now).is_none());
        let oldest = awaited.map(|want| want.since).min();
        let due = self.removals.iter().rev().filter(|(_, since)| oldest.is_none_or(|oldest| **since < oldest));
        due.take(most).map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn finish_removal(&mut self, key: &Key) {
        self.removals.remove(key);
    }

    fn least(&self, counts: impl Fn(&Want) -> bool) -> Since {
        let wants = self.wants.values().filter(|want| counts(want)).map(|want| want.since);
        wants.chain(self.removals.values().copied()).fold(self.since(), Since::min)
    }

    /// The offset up to which every change is on disk.
    pub(super) fn whole(&self) -> Since {
        self.least(|_| true)
    }

    /// The offset that the standby reports as its position. A file that never holds still delays it only once the
    /// service has stopped. Otherwise that file would prevent the switchover which can copy it.
    pub(super) fn reached(&self, now: Duration) -> Since {
        self.least(|want| !(self.is_serving && want.reported(now).is_some_and(Trouble::is_busy)))
    }

    pub(super) fn troubles(&self, now: Duration) -> impl Iterator<Item = (&Key, &Trouble)> {
        self.wants.iter().filter_map(move |(key, want)| Some((key, want.reported(now)?)))
    }

    pub(super) fn is_full(&self) -> bool {
        self.wants.values().any(|want| matches!(want.trouble, Some((Trouble::Full, _))))
    }

    pub(super) fn wanted(&self) -> usize {
        self.wants.len()
    }

    /// When the next quick file is due.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.wants.values().filter(|want| want.lane == Lane::Quick).map(|want| want.not_before).min()
    }
}
