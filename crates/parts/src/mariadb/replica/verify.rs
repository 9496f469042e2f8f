//! A standby's side of the test commits. It confirms one when it has read the row, and has compared every table that had
//! changed by then.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use hastmon_sys::program::now;

use crate::mariadb::client::Session;
use crate::mariadb::compare::{self, Comparison, Progress, changed, digest};
use crate::mariadb::instance::Instance;
use crate::mariadb::link::{Order, locked};
use crate::mariadb::observe::Observation;
use crate::mariadb::proof::Proof;
use crate::mariadb::proof::commit::{read_row, time_of_day};
use crate::mariadb::record::{Damage, Repair};
use crate::shared::channel::Channel;
use crate::shared::job::Job;

/// How long a step waits for a check that it has begun. One without a changed table then needs no further step.
const QUICK_CHECK: Duration = Duration::from_millis(20);
/// A check that takes or fails for this long is reported.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// The row must be outdated after this many test commits in a row. A restored dump sets it back once.
const MAX_MISSES: u8 = 3;

enum Checked {
    Confirmed,
    OutdatedRow,
    Different(Damage),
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
    /// The commit that is checked next or now, and the last one for which a check has begun.
    awaited: Option<Proof>,
    last_begun: Option<Proof>,
    unconfirmed_since: Option<Duration>,
    error: Option<String>,
    misses: u8,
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
            awaited: None,
            last_begun: None,
            unconfirmed_since: None,
            error: None,
            misses: 0,
            confirmed: 0,
            damage: None,
        }
    }

    pub(super) fn step(&mut self, instance: &Instance, order: Option<&Order>, seen: &Observation) {
        self.collect(Duration::ZERO);
        locked(&self.progress).is_hurried = order.is_some_and(|order| order.is_moving);
        if self.job.is_some() || self.damage.is_some() {
            return;
        }
        let is_applied = |proof: &Proof| seen.applied.end() >= proof.number;
        let latest = order.and_then(|order| order.proof).filter(|proof| Some(*proof) != self.last_begun);
        // A replica that is always behind never has the latest commit.
        self.awaited = latest.filter(is_applied).or(self.awaited).or(latest);
        let Some(proof) = self.awaited.take_if(|proof| is_applied(proof)) else { return };
        (self.last_begun, self.began) = (Some(proof), now());
        self.unconfirmed_since.get_or_insert_with(now);
        let (instance, session, progress) = (instance.clone(), self.session.take(), Arc::downgrade(&self.progress));
        let (channel, primary) = (self.channel.clone(), self.primary.clone());
        self.job = Some(Job::start(move || {
            let is_new = session.is_none();
            let mut session = session.map_or_else(|| digest::connect(&instance), Ok)?;
            let may_stay = !is_new || !session.is_beyond_limit()?;
            let checked = if read_row(&mut session)? < proof.time {
                Checked::OutdatedRow
            } else {
                compare_changed_tables(&instance, &mut session, (&channel, &primary), &progress)?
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
        // Further tables may have changed during a long check, so its warning lasts until the next has ended.
        if now() < self.began + WARN_AFTER {
            (self.unconfirmed_since, *locked(&self.progress)) = (None, Progress::default());
        }
        match checked {
            Checked::Confirmed => (self.confirmed, self.misses) = (self.last_begun.map_or(0, |proof| proof.time), 0),
            Checked::OutdatedRow if self.misses + 1 < MAX_MISSES => self.misses += 1,
            Checked::OutdatedRow => {
                let why = "the primary's test commits do not change its data".to_owned();
                self.damage = Some(Damage { why, repair: Some(Repair::KeepingData) });
            }
            Checked::Different(damage) => self.damage = Some(damage),
        }
    }

    pub(super) fn warning(&self) -> Option<String> {
        let progress = locked(&self.progress);
        self.unconfirmed_since.filter(|since| progress.is_suspect || now() >= *since + WARN_AFTER)?;
        Some(match (&self.error, &progress.table) {
            (Some(why), _) => format!("its tables cannot be compared with the primary's: {why}"),
            (None, Some(table)) => format!(
                "{table} has changed, and is being compared with the primary's; until then, a failover may serve other values"
            ),
            (None, None) => "its server has not answered a check of the primary's test commit".to_owned(),
        })
    }
}

fn compare_changed_tables(
    instance: &Instance,
    session: &mut Session,
    (channel, primary): (&Channel, &str),
    progress: &Weak<Mutex<Progress>>,
) -> Result<Checked, String> {
    let (record, began) = (instance.record()?, time_of_day());
    let Some(since) = record.compared_until.filter(|since| *since <= began) else {
        // The copy is from 1.0.0-beta.4, or the clock was set back.
        return changed::set_compared(instance, record.id, began).map(|()| Checked::Confirmed);
    };
    let databases = instance.line.act(|data| changed::databases(data, since))?;
    if databases.is_empty() {
        return Ok(Checked::Confirmed);
    }
    let tables = instance.line.act(|data| changed::tables(data, &databases, since))?;
    if !tables.is_empty() {
        let stream = channel.connect(primary, compare::SERVICE).map_err(|error| error.to_string())?;
        let (mut comparison, mut saved_at) = (Comparison::new(session, &stream.socket, progress)?, now());
        for (changed_by, file) in &tables {
            // After an error, a long list continues here.
            if now() >= saved_at + WARN_AFTER {
                changed::set_compared(instance, record.id, began.min(changed_by - 1))?;
                saved_at = now();
            }
            if let Some(table) = comparison.find_difference(file)? {
                let why = format!("{table} differs from the primary's after a change of its structure");
                return Ok(Checked::Different(Damage { why, repair: Some(changed::repair(instance, *changed_by)) }));
            }
        }
    }
    changed::set_compared(instance, record.id, began).map(|()| Checked::Confirmed)
}
