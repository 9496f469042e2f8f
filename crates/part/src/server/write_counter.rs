//! Counts what clients have written to a copy since a fork, for the gate and for the text of a dispute. A thread reads
//! the log, and only during a dispute.

use std::time::Duration;

use hastmon_replica::{ClientWrites, CopyId, Evidence, Goal, Member, Position, Refusal, Report};
use hastmon_sys::program::now;

use crate::job::Job;

/// The most bytes of a log that one count reads. It is incomplete then.
pub const MAX_COUNTED_BYTES: u64 = 1 << 30;
/// A log that grows is counted again after this pause, or after `PAUSE_FACTOR` times the duration of the last count.
const MIN_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 50;
/// A refusal is reported once the first count has ended, because that may lift it, or else after this time.
const PATIENCE: Duration = Duration::from_secs(30);

/// The offset at which a copy leaves the history of the primary to be followed.
pub fn fork_from_primary(own: &Report, evidence: &Evidence) -> Option<u64> {
    Some(own.ancestry.compare(own.position?.offset, &evidence.primary, u64::MAX).fork()?.offset)
}

/// The last count, and the one in progress.
#[derive(Default)]
pub struct WriteCounter {
    /// The primary that the copy is to follow.
    primary: Option<Member>,
    /// The copy that is counted, and the offset after which it is.
    subject: Option<(Option<CopyId>, u64)>,
    job: Option<Job<ClientWrites>>,
    began: Duration,
    due: Duration,
    result: Option<ClientWrites>,
}

impl WriteCounter {
    /// Begins a step: returns the evidence with the latest count of `copy`.
    pub fn add_count(&mut self, goal: &Goal, copy: Option<CopyId>, evidence: &Evidence) -> Evidence {
        let primary = if let Goal::Follow { primary, .. } = goal { Some(&primary.member) } else { None };
        if primary != self.primary.as_ref() || self.subject.is_some_and(|(counted, _)| counted != copy) {
            *self = Self { primary: primary.cloned(), ..Self::default() };
        }
        if let Some(found) = Job::finish(&mut self.job, Duration::ZERO) {
            let after = self.subject.map_or(0, |(_, after)| after);
            let found = found.unwrap_or(ClientWrites { after, ..ClientWrites::default() });
            self.due = now() + MIN_PAUSE.max((now() - self.began).saturating_mul(PAUSE_FACTOR));
            self.result = Some(match self.result {
                // The server has removed a part of the log since.
                Some(earlier) if earlier.count > found.count => ClientWrites { is_complete: false, ..earlier },
                _ => found,
            });
        }
        Evidence { own_writes: self.result, ..evidence.clone() }
    }

    /// Ends a step: adds the count to the report of a copy in a dispute, and renews it. `fork` is where the copy leaves
    /// the primary's history. The function that `counter` returns gets an empty count with the range, and may block.
    pub fn complete<F>(
        &mut self,
        report: &mut Report,
        fork: Option<u64>,
        evidence: &Evidence,
        counter: impl FnOnce() -> F,
    ) where
        F: FnOnce(ClientWrites) -> Result<ClientWrites, String> + Send + 'static,
    {
        let after = match report.refused {
            _ if self.primary.is_none() => evidence.disputed_after,
            Some(Refusal::Acknowledged | Refusal::OwnWrites(Some(_))) => fork,
            _ => None,
        };
        let Some((after, until)) = after.zip(report.position) else { return };
        if self.subject != Some((report.copy, after)) {
            *self = Self { primary: self.primary.take(), subject: Some((report.copy, after)), ..Self::default() };
        }
        if self.job.is_none() && now() >= self.due && !self.is_current(until) {
            let (count, range) = (counter(), ClientWrites { after, until, ..ClientWrites::default() });
            (self.job, self.began) = (Some(Job::start(move || count(range))), now());
        }
        report.client_writes = self.result;
        if report.refused == Some(Refusal::Acknowledged) && self.result.is_none() && now() < self.began + PATIENCE {
            (report.refused, report.detail) = (None, Some("looking for writes that the primary lacks".into()));
        }
    }

    fn is_current(&self, end: Position) -> bool {
        self.result.is_some_and(|writes| writes.is_complete && writes.until == end)
    }
}
