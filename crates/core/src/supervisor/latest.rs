//! The worker that was started last: made anew with each, so that nothing of the one before is left over.

use super::watchdog::Watch;
use crate::started::Started;
use crate::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Latest {
    pub(super) began: Instant,
    pub(super) runs: Started,
    /// It was started to be primary.
    pub(super) acts_as_primary: bool,
    /// It has a process. Until then it waits for others of this node to begin.
    pub(super) is_started: bool,
    /// It has said that it waits for the worker of the daemon before.
    pub(super) awaits: bool,
    /// The node has so many resources that it may be late for their sake.
    pub(super) is_one_of_many: bool,
    /// It is being heard out: it is killed unless a word of it is on its way.
    pub(super) is_doubted: bool,
    /// It is being killed: it takes a while to be gone.
    pub(super) is_killed: bool,
    /// When it was heard of last, or began to be expected to speak.
    pub(super) heard: Instant,
    /// When it has given a sign of life, last: being asked for one is none.
    pub(super) spoke: Instant,
    /// When a primary's worker is replaced unless it reports before, by the settings that were in force when it reported last: those are the ones of its
    /// lease.
    pub(super) replace_at: Instant,
    pub(super) told_stuck: bool,
    /// Watchdog: the silence of primaries, and the complaints of it.
    pub(super) watch: Watch,
    pub(super) rests: Rests,
}

/// What is expected of a worker that may rest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Rests {
    /// It does not: it speaks by itself.
    #[default]
    No,
    /// Nothing.
    Sleeps,
    /// That it says that it is alive.
    Asked,
}

impl Latest {
    pub(super) fn new(now: Instant, runs: Started, acts_as_primary: bool) -> Self {
        Self { began: now, runs, acts_as_primary, heard: now, spoke: now, replace_at: now, ..Self::default() }
    }
}
