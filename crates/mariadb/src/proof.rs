//! Judges a primary by its test commits. Does no I/O.
//!
//! The primary regularly commits the time of day to a replicated row. A commit that does not end shows that clients cannot
//! commit either. One that ends becomes a *proof* of replication when a replica has read it in its own copy.

pub(super) mod commit;
pub(super) mod row;

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::client::{Error, LOCK_TIMEOUT};

/// The time between two test commits. Each adds about 200 bytes to the binary log.
pub(super) const INTERVAL: Duration = Duration::from_secs(3);
/// A planned move needs a proof that is no older than this. That allows for the interval, and for all messages.
const MAX_AGE: Duration = Duration::from_secs(8);
/// The number of commits that a replica may be behind, and still confirm one.
const MAX_AWAITED: usize = 64;
/// Commits that fail or wait for this long fail the write check. A backup locks all tables for a while, and the daemon
/// removes a stalled replica sooner.
pub(super) const STALL_LIMIT: Duration = Duration::from_secs(12);
/// A commit that lasts longer does not wait for a lock, because that wait would have ended with an error.
const LOCK_WAIT: Duration = Duration::from_secs(3);
/// The errors of the server's storage: a failed write, a full disk, an error of the engine, a full table, a failed commit.
const STORAGE_ERRORS: [u16; 6] = [3, 1021, 1026, 1030, 1114, 1180];
/// A restored dump drops hastmon's tables and creates them again. That would fail if hastmon were faster.
pub(super) const RECREATE_AFTER: Duration = Duration::from_secs(3);

/// A test commit that is in the binary log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Proof {
    /// The number of its transaction.
    pub(super) number: u64,
    /// The value of the row: a time just before the commit, in microseconds since 1970.
    pub(super) time: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Logged(Proof),
    /// No replica could receive a commit, so it was made without the log.
    Local,
    /// The server has committed the row without logging it.
    Unlogged,
    /// The row or its table is missing.
    Missing,
    /// The server has refused the session. The server checks report that.
    NoSession,
    Failed(Error),
}

/// The state of the server while a test commit may be under way.
#[derive(Clone, Copy)]
pub(super) struct Facts {
    pub(super) now: Duration,
    /// A planned move is being prepared.
    pub(super) is_moving: bool,
    /// Commits wait for a replica, or the binary log grows. A large transaction holds up all other commits meanwhile.
    pub(super) is_excused: bool,
}

/// The order for one test commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    /// The row gets a higher value than this, even if the clock was set back.
    pub(super) after: u64,
    pub(super) creates_row: bool,
    /// A planned move is being prepared.
    pub(super) is_moving: bool,
}

#[derive(Debug, Default)]
pub(super) struct Proofs {
    /// When the last attempt began, and whether it is still running.
    began: Option<Duration>,
    is_running: bool,
    /// The beginning of the first attempt since the last one that committed.
    uncommitted_since: Option<Duration>,
    error: Option<Error>,
    is_refused: bool,
    /// Since when only this host can be the reason why nothing is committed.
    stuck_since: Option<Duration>,
    missing_since: Option<Duration>,
    moving_since: Option<Duration>,
    /// The latest commits, each with the beginning of its attempt.
    logged: VecDeque<(Proof, Duration)>,
    /// The latest of them that the in-sync replica has confirmed.
    confirmed: Option<(Proof, Duration)>,
}

impl Proofs {
    /// Returns the next test commit, if one is due.
    pub(super) fn step(&mut self, Facts { now, is_moving, is_excused }: Facts) -> Option<Attempt> {
        self.moving_since = is_moving.then(|| self.moving_since.unwrap_or(now));
        let has_storage_error = self.error.as_ref().is_some_and(|error| STORAGE_ERRORS.contains(&error.code));
        let is_stuck = (self.is_overdue(now) || has_storage_error) && !is_excused;
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        let is_due = self.began.is_none_or(|began| now >= began + INTERVAL || Some(began) < self.moving_since);
        // A new primary has no reason to expect a restore, and its first move should not have to wait.
        let is_first_miss = self.logged.is_empty() && self.missing_since.is_some() && self.missing_since == self.began;
        if self.is_running || !(is_due || is_first_miss) {
            return None;
        }
        (self.began, self.is_running) = (Some(now), true);
        self.uncommitted_since.get_or_insert(now);
        let creates_row = is_first_miss || self.missing_since.is_some_and(|since| now >= since + RECREATE_AFTER);
        Some(Attempt { after: self.latest().map_or(0, |proof| proof.time), creates_row, is_moving })
    }

    pub(super) fn finish(&mut self, outcome: Outcome) {
        let began = self.began.unwrap_or_default();
        (self.is_running, self.error, self.is_refused) = (false, None, matches!(outcome, Outcome::NoSession));
        match outcome {
            Outcome::Failed(error) => return self.error = Some(error),
            Outcome::Missing => _ = self.missing_since.get_or_insert(began),
            Outcome::Logged(proof) => {
                self.missing_since = None;
                self.logged.drain(..self.logged.len().saturating_sub(MAX_AWAITED));
                self.logged.push_back((proof, began));
            }
            Outcome::Local | Outcome::Unlogged | Outcome::NoSession => {}
        }
        self.uncommitted_since = None;
    }

    /// Records the latest commit that the replica has. Returns it if that is news.
    pub(super) fn confirm(&mut self, has_arrived: impl Fn(&Proof) -> bool) -> Option<Proof> {
        let arrived = *self.logged.iter().rev().find(|(proof, _)| has_arrived(proof))?;
        (self.confirmed.replace(arrived) != Some(arrived)).then_some(arrived.0)
    }

    pub(super) fn latest(&self) -> Option<Proof> {
        self.logged.back().map(|(proof, _)| *proof)
    }

    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        self.is_running && self.began.is_some_and(|began| now >= began + LOCK_WAIT)
    }

    /// Whether the replica has confirmed a commit from after the request for a planned move.
    pub(super) fn allows_move(&self) -> bool {
        self.moving_since.zip(self.confirmed).is_some_and(|(since, (_, began))| began >= since)
    }

    /// Why no recent commit is confirmed.
    pub(super) fn doubt(&self, now: Duration) -> Option<&'static str> {
        if self.confirmed.is_some_and(|(_, began)| now < began + MAX_AGE) {
            None
        } else if self.error.is_some() || self.is_overdue(now) {
            Some("the primary cannot commit")
        } else if self.is_refused {
            Some("the primary's server refuses the session for a test commit")
        } else {
            Some("the replica has not applied the latest changes yet, or is still comparing a changed table")
        }
    }

    /// The finding of the write check.
    pub(super) fn fault(&self, now: Duration) -> Option<String> {
        self.uncommitted_since.filter(|since| now >= *since + STALL_LIMIT)?;
        Some(match &self.error {
            _ if self.is_overdue(now) => "commits hang: see the server's log, and SHOW PROCESSLIST".to_owned(),
            Some(error) if error.code == LOCK_TIMEOUT => {
                "commits wait for a lock, as of a backup that hangs: find its session with SHOW PROCESSLIST, and end its program"
                    .to_owned()
            }
            Some(error) => format!("commits fail: {}", error.text),
            None => return None,
        })
    }

    /// Whether this host has kept the server from committing for so long that a replica should take over.
    pub(super) fn is_stuck(&self, now: Duration) -> bool {
        self.stuck_since.is_some_and(|since| now >= since + STALL_LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Facts {
        Facts { now: Duration::from_secs(seconds), is_moving: false, is_excused: false }
    }

    fn failure(code: u16) -> Outcome {
        Outcome::Failed(Error { code, text: "why".to_owned() })
    }

    /// Whether the commits are reported, and whether the primary gives up, after a minute with this outcome.
    fn judge(outcome: Option<&Outcome>, is_excused: bool) -> (bool, bool) {
        let mut proofs = Proofs::default();
        for second in 0..=60 {
            if let (Some(_), Some(outcome)) = (proofs.step(Facts { is_excused, ..at(second) }), outcome) {
                proofs.finish(outcome.clone());
            }
        }
        (proofs.fault(at(60).now).is_some(), proofs.is_stuck(at(60).now))
    }

    #[test]
    fn every_lasting_failure_is_reported_and_only_one_of_the_host_moves_the_service() {
        assert_eq!(judge(Some(&Outcome::Local), false), (false, false));
        assert_eq!(judge(Some(&failure(LOCK_TIMEOUT)), false), (true, false));
        assert_eq!(judge(Some(&failure(1026)), false), (true, true));
        assert_eq!(judge(None, false), (true, true));
        assert_eq!(judge(None, true), (true, false));
    }

    #[test]
    fn move_needs_a_confirmed_commit_from_after_its_request() {
        let (mut proofs, moving) = (Proofs::default(), |seconds| Facts { is_moving: true, ..at(seconds) });
        proofs.step(at(0)).unwrap();
        proofs.finish(Outcome::Logged(Proof { number: 1, time: 10 }));
        assert!(proofs.doubt(at(0).now).is_some());
        proofs.confirm(|_| true).unwrap();
        assert_eq!((proofs.step(at(1)), proofs.doubt(at(1).now)), (None, None));

        assert_eq!(proofs.step(moving(1)), Some(Attempt { after: 10, creates_row: false, is_moving: true }));
        proofs.finish(Outcome::Logged(Proof { number: 2, time: 11 }));
        assert_eq!((proofs.confirm(|proof| proof.time == 10), proofs.allows_move()), (None, false));
        proofs.confirm(|proof| proof.time == 11).unwrap();
        assert!(proofs.allows_move() && proofs.doubt(at(20).now).is_some());
        proofs.step(at(2));
        assert!(!proofs.allows_move());
    }

    #[test]
    fn missing_row_is_created_at_once_only_by_a_new_primary() {
        let mut proofs = Proofs::default();
        let mut creates = |milliseconds, outcome| {
            let attempt = proofs.step(Facts { now: Duration::from_millis(milliseconds), ..at(0) })?;
            proofs.finish(outcome);
            Some(attempt.creates_row)
        };
        assert_eq!(creates(0, Outcome::Missing), Some(false));
        assert_eq!(creates(100, Outcome::Logged(Proof { number: 1, time: 1 })), Some(true));
        assert_eq!(creates(3100, Outcome::Missing), Some(false));
        assert_eq!(creates(3200, Outcome::Missing), None);
        assert_eq!(creates(6100, Outcome::Missing), Some(true));
    }
}
