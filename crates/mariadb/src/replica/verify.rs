//! A standby's side of the test commits. It confirms one when it has read the row, and has compared every table that had
//! changed by then.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::channel::Channel;
use hastmon_replica::{Finding, Topic};
use hastmon_sys::program::now;
use hastmon_sys::sync::lock;

use crate::client::Session;
use crate::compare::round::{Compared, Peer, Rounds};
use crate::compare::{Progress, digest};
use crate::instance::Instance;
use crate::link::Order;
use crate::observe::Observation;
use crate::proof::Proof;
use crate::proof::row::read_row;
use crate::record::{Damage, Repair};

/// How long a step waits for a check that it has begun. One without a changed table then needs no further step.
const QUICK_CHECK: Duration = Duration::from_millis(20);
/// A check that takes or fails for this long is reported.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// The row must be outdated after this many test commits in a row. A restored dump sets it back once.
const MAX_MISSES: u8 = 3;

/// The time between two checks that fail.
const RETRY_AFTER: Duration = Duration::from_secs(1);

enum Checked {
    OutdatedRow,
    Compared(Compared),
}

/// The checks against one primary. A running comparison ends with this.
pub(super) struct Verifier {
    channel: Channel,
    primary: String,
    session: Option<Session>,
    /// The running check, which returns its session if that may stay open, and when the last one began.
    job: Option<Job<(Option<Session>, Checked)>>,
    began: Duration,
    progress: Arc<Mutex<Progress>>,
    rounds: Rounds,
    is_unfinished: bool,
    /// `Record::has_crashed`, once it is known.
    has_crashed: Option<bool>,
    /// The commit that is checked next or now, and the last one for which a check has begun.
    awaited: Option<Proof>,
    last_begun: Option<Proof>,
    unconfirmed_since: Option<Duration>,
    error: Option<String>,
    /// The test commits in a row whose row was outdated, and the time of the last.
    misses: u8,
    missed: Option<u64>,
    /// The [`Proof::time`] of the last confirmed commit.
    pub(super) confirmed: u64,
    pub(super) damage: Option<Damage>,
}

impl Verifier {
    pub(super) fn new(channel: Channel, primary: String) -> Self {
        Self {
            channel,
            primary,
            session: None,
            job: None,
            began: Duration::ZERO,
            progress: Arc::default(),
            rounds: Rounds::default(),
            is_unfinished: false,
            has_crashed: None,
            awaited: None,
            last_begun: None,
            unconfirmed_since: None,
            error: None,
            misses: 0,
            missed: None,
            confirmed: 0,
            damage: None,
        }
    }

    pub(super) fn step(&mut self, instance: &Instance, order: Option<&Order>, seen: &Observation) {
        let is_moving = order.is_some_and(|order| order.is_moving);
        self.collect(Duration::ZERO);
        if self.has_crashed != Some(false) {
            self.has_crashed = instance.record().ok().map(|record| record.has_crashed);
        }
        // After a crash, the checks do not wait for a test commit.
        let has_crashed = self.has_crashed == Some(true);
        lock(&self.progress).is_hurried = is_moving || has_crashed;
        let Some(order) = order else { return };
        if self.job.is_some() || self.damage.is_some() {
            return;
        }
        let is_applied = |proof: &Proof| seen.applied.end() >= proof.number;
        let latest = order.proof.filter(|proof| Some(*proof) != self.last_begun);
        // A replica that is always behind never has the latest commit.
        self.awaited = latest.filter(is_applied).or(self.awaited).or(latest);
        let proof = self.awaited.take_if(|proof| is_applied(proof));
        let may_repeat = self.error.is_none() || now() >= self.began + RETRY_AFTER;
        if proof.is_none() && !(may_repeat && (self.is_unfinished || has_crashed)) {
            return;
        }
        (self.last_begun, self.began) = (proof.or(self.last_begun), now());
        self.unconfirmed_since.get_or_insert_with(now);
        let (instance, session, progress) = (instance.clone(), self.session.take(), Arc::downgrade(&self.progress));
        let (rounds, row) = (self.rounds.clone(), self.last_begun.map(|proof| proof.time));
        let primary = Peer { channel: self.channel.clone(), node: self.primary.clone() };
        self.job = Some(Job::start(move || {
            let is_new = session.is_none();
            let mut session = session.map_or_else(|| digest::connect(&instance), Ok)?;
            let may_stay = !is_new || !session.is_beyond_limit()?;
            let checked = match row {
                Some(time) if read_row(&mut session)? < time => Checked::OutdatedRow,
                _ => Checked::Compared(rounds.compare(&instance, &mut session, &primary, &progress)?),
            };
            Ok((may_stay.then_some(session), checked))
        }));
        self.collect(QUICK_CHECK);
    }

    fn collect(&mut self, within: Duration) {
        let (session, checked) = match Job::finish(&mut self.job, within) {
            None => return,
            Some(Err(why)) => return self.error = Some(why),
            Some(Ok(result)) => result,
        };
        (self.session, self.error) = (session, None);
        self.is_unfinished = matches!(checked, Checked::Compared(Compared::Unfinished));
        // Further tables may have changed during a long check, so its warning lasts until the next has ended.
        if now() < self.began + WARN_AFTER && !self.is_unfinished {
            (self.unconfirmed_since, *lock(&self.progress)) = (None, Progress::default());
        }
        let time = self.last_begun.map_or(0, |proof| proof.time);
        match checked {
            Checked::Compared(Compared::Equal) => (self.confirmed, self.misses) = (time, 0),
            Checked::Compared(Compared::Unfinished) => self.misses = 0,
            Checked::Compared(Compared::Different(damage)) => self.damage = Some(damage),
            // Only a new test commit counts as a miss.
            Checked::OutdatedRow if self.missed.replace(time) == Some(time) => {}
            Checked::OutdatedRow if self.misses + 1 < MAX_MISSES => self.misses += 1,
            Checked::OutdatedRow => {
                let why = "the primary's test commits do not change its data".to_owned();
                self.damage = Some(Damage { why, repair: Some(Repair::KeepingData) });
            }
        }
    }

    /// Whether the checks have failed for a while. A commit that waits for this very standby can hold a lock that they need.
    pub(super) fn is_failing(&self) -> bool {
        self.error.is_some() && self.unconfirmed_since.is_some_and(|since| now() >= since + WARN_AFTER)
    }

    pub(super) fn warning(&self) -> Option<Finding> {
        let progress = lock(&self.progress);
        self.unconfirmed_since.filter(|since| progress.is_suspect || now() >= *since + WARN_AFTER)?;
        let (summary, text) = match (&self.error, &progress.table) {
            (Some(why), _) => {
                ("tables cannot be compared", format!("its tables cannot be compared with the primary's: {why}"))
            }
            (None, Some((table, why))) => (
                "a changed table is still being compared",
                format!("{table} {why}, and is being compared with the primary's; a move waits for that"),
            ),
            (None, None) => (
                "a test commit is not confirmed",
                "its server has not answered a check of the primary's test commit".to_owned(),
            ),
        };
        Some(Finding::of_copy(Topic::Comparison, summary).because(text))
    }
}
