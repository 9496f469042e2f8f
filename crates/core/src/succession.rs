//! From one main daemon to the next: a primary outlives its daemon for a while, and the worker that the next daemon starts takes its place. What
//! runs goes on meanwhile.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use crate::config::Program;
use crate::lease::{Budget, Grant, Unasked, Voters};
use crate::names::Names;
use crate::pause::PauseRecord;
use crate::roles::{Kept, Roles};
use crate::started::Started;
use crate::time::{Duration, Instant};
use crate::timing::terms;
use crate::types::Role;
use crate::worker::assignment::Assignment;
use crate::worker::report::Farewell;

/// A primary waits for the next daemon for the length of its lease, but no less than this: a daemon needs some time to start on a busy machine, however
/// short the heartbeats are.
const LEAST_PATIENCE: Duration = Duration::from_secs(2);

/// A primary that waits for the next daemon, as that finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// Until when the lease runs.
    pub until: Instant,
    /// It runs by the word of an operator.
    pub is_forced: bool,
    /// Its end when the lease is over, as the voters were promised.
    pub budget: Budget,
    /// What runs the resource, in the words of the configuration. Later versions compare it with theirs, so the words stay as they are.
    pub program: String,
    /// Whose votes carry its lease.
    pub counts: Counted,
}

/// Whose votes a primary counts: the next one goes on with the same, whatever its file says by now. Nothing is known of one of an earlier version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// The voters.
    pub voters: Vec<String>,
    /// Of two nodes the other one, where its vote need not be asked for.
    pub unasked: Option<Unasked>,
}

/// The lease that a primary leaves to the next worker, which renews it: no new votes are needed, and no disk. It is left at the very end, by a worker
/// that has not given it back and never will: an epoch that was released is never taken up again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bequest {
    /// The lease.
    pub grant: Grant,
    /// The digest of the voters that carry it.
    pub voters: u64,
}

/// What a worker has noted as running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// What has started it.
    pub runs: Started,
    /// That worker is still there, and stops it. If that works, nothing is left to do.
    pub is_in_hand: bool,
}

/// What a daemon finds when it starts.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// What is on disk of pauses.
    pub pauses: Vec<PauseRecord>,
    /// The primaries that wait for it, by resource.
    pub waiting: BTreeMap<String, Waiting>,
    /// What may run with no worker that waits, by resource.
    pub left: BTreeMap<String, Left>,
    /// The roles that the daemon before had when it left.
    pub roles: Roles,
    /// What names stood for, as the daemon before has found it.
    pub names: Names,
}

/// The same of one resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct Earlier {
    pub(crate) pause: Option<PauseRecord>,
    pub(crate) waiting: Option<Waiting>,
    pub(crate) left: Option<Left>,
    pub(crate) role: Option<Kept>,
}

impl Found {
    /// By resource.
    pub(crate) fn sorted(self) -> BTreeMap<String, Earlier> {
        let mut all: BTreeMap<String, Earlier> = BTreeMap::new();
        for record in self.pauses {
            let earlier = all.entry(record.resource.clone()).or_default();
            earlier.pause = Some(record);
        }
        self.waiting.into_iter().for_each(|(name, waiting)| all.entry(name).or_default().waiting = Some(waiting));
        self.left.into_iter().for_each(|(name, left)| all.entry(name).or_default().left = Some(left));
        self.roles.0.into_iter().for_each(|(name, role)| all.entry(name).or_default().role = Some(role));
        all
    }
}

/// What becomes of what runs when the next worker is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession {
    /// It runs on.
    GoesOn,
    /// The same, and the next worker is to end or to hand over: a `start` is not waited for.
    GoesOnNow,
    /// It is stopped, by the script that has started it.
    IsStopped,
}

impl Waiting {
    /// Whether this is what runs. Another script would not find what the old one has started.
    pub(crate) fn runs(&self, exec: &Program) -> bool {
        exec.to_string() == self.program
    }

    /// Until when votes carry what runs.
    pub fn lease(&self) -> Option<Instant> {
        Some(self.until).filter(|_| !self.is_forced)
    }
}

/// How long a primary waits for the next daemon.
pub(crate) fn patience(lease: Duration) -> Duration {
    lease.max(LEAST_PATIENCE)
}

impl Assignment {
    /// What becomes of what an earlier worker runs, which waits for this one.
    #[must_use]
    pub fn succeed(&mut self, waiting: &Waiting) -> Succession {
        let is_same = waiting.runs(&self.resource.exec);
        let Some(part) = self.lease.as_mut().filter(|_| self.role == Role::Primary) else {
            return Succession::IsStopped;
        };
        part.unasked = waiting.counts.unasked.clone().or(part.unasked.take());
        if !is_same || part.must_stop {
            return Succession::IsStopped;
        }
        // Newer than what the daemon has seen, and than what was recorded of a pause.
        part.keep_until = waiting.lease();
        (part.promised, part.has_met) = (Some(waiting.budget), true);
        if part.is_to_end || part.hand_over.is_some() { Succession::GoesOnNow } else { Succession::GoesOn }
    }

    /// A worker of the daemon before was to stop what it ran, and has ended; `noted`: what it says may still run. This one does not begin where it was to
    /// stop what has stopped, or would not find what has not.
    pub fn why_not_begin(&self, noted: Option<Started>) -> Option<Farewell> {
        match noted {
            None => self.only_stops().then_some(Farewell::AsOrdered),
            Some(runs) => (runs.exec != self.resource.exec).then_some(Farewell::Found(runs)),
        }
    }

    /// The worker before this one is gone. `was_killed`: it has not ended in order, and no daemon has seen that.
    pub fn follow(&mut self, now: Instant, was_killed: bool, bequest: Option<Bequest>) {
        let Some(part) = &mut self.lease else { return };
        // Its lease may be over at any moment. The record of the vote tells the same, unless that is lost.
        part.must_stop |= was_killed && part.keep_until.is_none() && part.pause.paused.is_none();
        // Only from the worker that was seen to wait: what an older one has left may be of another boot, with another clock.
        let has_met = part.has_met && !part.force;
        let is_current = |Grant { until, terms, .. }| part.keep_until <= Some(until) && until <= now + terms.lease;
        // Other voters or times take new votes, and a candidate gets those sooner than a holder.
        let is_same = |left: &Bequest| {
            (left.voters, left.grant.terms) == (Voters::of(&self.resource).digest(), terms(&self.resource))
        };
        if let Some(left) = bequest.filter(|left| has_met && is_current(left.grant) && is_same(left)) {
            (part.grant, part.keep_until, part.promised) =
                (Some(left.grant), Some(left.grant.until), Some(left.grant.terms.budget));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::Terms;
    use crate::testing::{START, assignment, s};
    use crate::worker::assignment::LeasePart;

    #[test]
    fn a_lease_is_inherited_only_if_it_is_the_one_that_runs_and_the_file_says_the_same() {
        let part = LeasePart { keep_until: Some(START + s(1)), has_met: true, ..LeasePart::default() };
        let met = Assignment { lease: Some(part), ..assignment(Role::Primary, "") };
        let (terms, voters) = (terms(&met.resource), Voters::of(&met.resource).digest());
        let inherits = |until, terms, voters| {
            let mut next = met.clone();
            next.follow(START, false, Some(Bequest { grant: Grant { epoch: 7, until, terms }, voters }));
            next != met
        };
        assert!(inherits(START + s(2), terms, voters));
        assert!(!inherits(START, terms, voters), "of an older worker");
        assert!(!inherits(START + terms.lease * 2, terms, voters), "of another boot");
        assert!(!inherits(START + s(2), Terms::with_stop(terms.lease, s(77)), voters));
        assert!(!inherits(START + s(2), terms, !voters));
    }
}
