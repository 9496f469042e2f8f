//! The steps of a promoted server: carries out the decisions of `leader`, serves clones, and reports broken waits.

use std::collections::BTreeSet;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use hastmon_replica::{Check, CopyState, Finding, Goal, LeaderReport, Member, Report, Warning, WarningKind};

use crate::channel::Stream;
use crate::job::Job;
use crate::mariadb::client::{Error, Session};
use crate::mariadb::instance::{Instance, Mark, TIMEOUT};
use crate::mariadb::leader::{Facts, Leader};
use crate::mariadb::link::Downlinks;
use crate::mariadb::observe::Observation;
use crate::mariadb::record::random;
use crate::mariadb::{accounts, clone};
use crate::program::now;
use crate::replica::ReplicaSetup;
use crate::unchanged::Unchanged;

/// The time between two attempts to set the same accounts.
const ADMIT_AGAIN_AFTER: Duration = Duration::from_secs(3);
/// A commit that was released without a replica is reported for this long, so that monitoring sees it.
const EXCEPTION_TIME: Duration = Duration::from_secs(300);
/// Commits that wait for this long fail the write check. The daemon removes a stalled replica sooner.
const STALL_LIMIT: Duration = Duration::from_secs(12);

pub(super) struct Primary {
    instance: Instance,
    password: String,
    leader: Leader,
    links: Downlinks,
    clone_requests: Receiver<Stream>,
    admission: Option<Job<BTreeSet<String>>>,
    /// The result of the last admission, unless another is running.
    admitted: Option<Result<BTreeSet<String>, String>>,
    admitted_at: Duration,
    acknowledgements: Unchanged<(bool, u64)>,
    stalled_for: Duration,
    surplus: Unchanged<bool>,
    /// The server's count of commits without an acknowledgement, while commits wait.
    unacknowledged: Option<u64>,
    exception_until: Duration,
    /// The last transaction that is known to be on disk, and a later one with the time at which it was seen.
    synced: u64,
    syncing: Option<(u64, Duration)>,
}

impl Primary {
    pub(super) fn new(instance: &Instance, setup: &ReplicaSetup, server: u32) -> Result<Self, String> {
        Ok(Self {
            instance: instance.clone(),
            password: accounts::password(setup),
            leader: Leader::new(setup.peers.iter().map(|(node, _)| node.clone()).collect(), random()?, now()),
            links: Downlinks::new(&setup.channel, server),
            clone_requests: setup.channel.listen(clone::SERVICE),
            admission: None,
            admitted: None,
            admitted_at: Duration::ZERO,
            acknowledgements: Unchanged::default(),
            stalled_for: Duration::ZERO,
            surplus: Unchanged::default(),
            unacknowledged: None,
            exception_until: Duration::ZERO,
            synced: 0,
            syncing: None,
        })
    }

    /// Call this before the server is queried.
    pub(super) fn collect(&mut self) {
        if let Some(result) = Job::finish(&mut self.admission, Duration::ZERO) {
            (self.admitted, self.admitted_at) = (Some(result), now());
        }
    }

    pub(super) const fn is_settled(&self) -> bool {
        self.admission.is_none() && self.stalled_for.is_zero()
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        (self.stalled_for >= STALL_LIMIT)
            .then(|| Finding::new(Check::Write, "commit", "commits wait, because no replica acknowledges them"))
    }

    pub(super) fn step(&mut self, goal: &Goal, seen: &Observation) -> Report {
        for stream in self.clone_requests.try_iter() {
            if matches!(goal, Goal::Lead { .. }) {
                self.make_way_for_replica(seen);
            }
            let instance = self.instance.clone();
            Job::start(move || clone::serve(&instance, &stream.socket));
        }
        // `FLUSH GLOBAL STATUS` during a wait makes this number wrap around.
        let progress =
            (i32::try_from(counter(seen, "wait_sessions")).is_ok_and(|count| count > 0), counter(seen, "yes_tx"));
        let age = self.acknowledgements.age(progress);
        self.stalled_for =
            if progress.0 && age > crate::mariadb::instance::POLL_INTERVAL { age } else { Duration::ZERO };
        let mut report = Report {
            state: CopyState::Writable,
            database: seen.applied.database(),
            position: Some(seen.applied.position()),
            ancestry: seen.applied.ancestry(Some(seen.server)),
            port: seen.port,
            ..Report::default()
        };
        if let Goal::Lead { wait_for: Some(wait_for), .. } = goal {
            report.leader = Some(self.lead(wait_for, seen));
        }
        self.warn(seen, &mut report);
        report
    }

    /// With `replication strict`, commits wait for a replica whose backup waits for them, or for which they leave no
    /// connection. Only the end of the server ends them without an acknowledgement.
    fn make_way_for_replica(&self, seen: &Observation) {
        let is_stuck = self.stalled_for >= STALL_LIMIT && counter(seen, "clients") == 0;
        if is_stuck && !self.instance.has(Mark::AwaitsClone) && self.instance.write(Mark::AwaitsClone, "").is_ok() {
            eprintln!(
                "waiting commits block the replica that they need, so MariaDB is KILLED, and is read-only until it has a replica"
            );
            self.instance.server().signal(rustix::process::Signal::KILL);
        }
    }

    fn lead(&mut self, wait_for: &[Member], seen: &Observation) -> LeaderReport {
        // A transaction has its number before it is on disk. It is there once all statements of that time have ended.
        if let Some((end, _)) = self.syncing.take_if(|(_, at)| seen.oldest_statement.is_some_and(|began| began > *at)) {
            self.synced = end;
        }
        self.syncing.get_or_insert((seen.applied.end(), now()));
        let statuses = self.links.statuses();
        if seen.is_full && statuses.values().any(|(at, _)| now() < *at + TIMEOUT) {
            self.make_way_for_replica(seen);
        }
        let report = self.leader.step(&Facts {
            now: now(),
            wait_for,
            statuses: &statuses,
            admitted: self.admitted.as_ref().and_then(|result| result.as_ref().ok()),
            end: seen.applied.end(),
            synced: self.synced,
            waits: seen.waits,
            acknowledgers: counter(seen, "clients"),
            stalled_for: self.stalled_for,
        });
        self.links.publish(&self.leader.order);
        let (wanted, may_repeat) = (self.leader.wanted(), now() >= self.admitted_at + ADMIT_AGAIN_AFTER);
        // A restored dump replaces the accounts.
        let is_denied = statuses.values().any(|(at, status)| status.is_denied && *at > self.admitted_at);
        let is_due = match &self.admitted {
            None => self.admission.is_none(),
            Some(Ok(admitted)) => *admitted != wanted || (may_repeat && (is_denied || counter(seen, "clients") > 1)),
            Some(Err(_)) => may_repeat,
        };
        if is_due {
            let (instance, password) = (self.instance.clone(), self.password.clone());
            self.admitted = None;
            self.admission = Some(Job::start(move || {
                accounts::admit(&mut instance.connect(TIMEOUT)?, &wanted, &password)?;
                Ok(wanted)
            }));
        }
        report
    }

    fn warn(&mut self, seen: &Observation, report: &mut Report) {
        let count = seen.waits.then(|| counter(seen, "no_tx"));
        let text = "a commit has ended before a replica had it, usually because of KILL; a failover at that moment could have lost it";
        if self.unacknowledged.zip(count).is_some_and(|(before, count)| count > before) {
            eprintln!("{text}");
            self.exception_until = now() + EXCEPTION_TIME;
        }
        // Commits that were under way when the waiting began are counted too. The replica has them before it joins.
        let has_joined = report
            .leader
            .as_ref()
            .is_some_and(|leader| leader.waits_since.is_some() && leader.floor >= leader.waits_since);
        self.unacknowledged = count.filter(|_| has_joined || self.unacknowledged.is_some());
        let mut warn = |subject: &str, text: &str| {
            report.add_warning(Warning {
                kind: WarningKind::CommitWait,
                subject: subject.to_owned(),
                text: text.to_owned(),
            });
        };
        if now() < self.exception_until {
            warn("kill", text);
        }
        let has_surplus = counter(seen, "clients") > 1;
        if self.surplus.age(has_surplus) > TIMEOUT && has_surplus {
            warn(
                "replica",
                "a replica outside hastmon acknowledges commits, so a failover can lose them. Run there: \
                STOP SLAVE; SET GLOBAL rpl_semi_sync_slave_enabled=0; START SLAVE",
            );
        }
        if seen.applied.has_other_domain() {
            warn(
                "domain",
                "a session has set gtid_domain_id; a replica can count as in sync before it has such transactions",
            );
        }
        if let Some(Err(why)) = &self.admitted {
            warn("accounts", &format!("cannot set the accounts of the replicas: {why}"));
        }
    }
}

fn counter(seen: &Observation, name: &str) -> u64 {
    seen.status.number(&format!("Rpl_semi_sync_master_{name}"))
}

/// A time before the beginning of every running statement.
pub(super) fn oldest_statement(session: &mut Session) -> Result<Duration, Error> {
    let (asked_at, sessions) = (now(), session.rows("SHOW PROCESSLIST")?);
    let running = sessions
        .iter()
        .filter(|row| !["Sleep", "Binlog Dump", "Daemon", "Slave_worker"].contains(&row.text("Command")));
    let seconds = running.map(|row| row.number("Time")).max().unwrap_or_default();
    Ok(asked_at.saturating_sub(Duration::from_secs(seconds.saturating_add(1))))
}
