//! The steps of a promoted server: carries out the decisions of `leader`, serves clones and comparisons, and reports
//! commits that do not reach the replica.

use std::collections::BTreeSet;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::channel::Stream;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{
    Check, CopyId, CopyState, DiskFault, Evidence, FailedCheck, Finding, Goal, LeaderReport, Member, Report, Topic,
};
use hastmon_sys::program::now;

use super::prover::Prover;
use crate::client::{Error, Session};
use crate::instance::{Instance, Mark, TIMEOUT};
use crate::leader::{Facts, Leader};
use crate::link::Downlinks;
use crate::observe::Observation;
use crate::proof::STALL_LIMIT;
use crate::record::{Record, random};
use crate::{accounts, clone, compare, logs};

/// The time between two attempts to set the same accounts.
const ADMIT_AGAIN_AFTER: Duration = Duration::from_secs(3);
/// A commit that was released without a replica is reported for this long, so that monitoring sees it.
const EXCEPTION_TIME: Duration = Duration::from_secs(300);
const UNLOGGED: &str = "MariaDB has closed its binary log, as after a full disk, so no replica gets its commits";

pub(super) struct Primary {
    instance: Instance,
    password: String,
    leader: Leader,
    links: Downlinks,
    clone_requests: Receiver<Stream>,
    clones: Vec<Job<()>>,
    comparison_requests: Receiver<Stream>,
    prover: Prover,
    /// Waiting commits keep a replica from returning, and when they were last ended for that.
    is_blocked: bool,
    unblocked_at: Duration,
    /// The server has to be restarted to get a binary log again, and that is safe now.
    must_restart: bool,
    admission: Option<Job<BTreeSet<String>>>,
    /// The result of the last admission, unless another is running.
    admitted: Option<Result<BTreeSet<String>, String>>,
    admitted_at: Duration,
    acknowledgements: Unchanged<(bool, u64)>,
    stalled_for: Duration,
    surplus: Unchanged<bool>,
    /// A replica outside hastmon acknowledges commits.
    has_outsider: bool,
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
            clones: Vec::new(),
            comparison_requests: setup.channel.listen(compare::SERVICE),
            prover: Prover::new(instance.clone(), setup.peers.is_empty()),
            is_blocked: false,
            unblocked_at: Duration::ZERO,
            must_restart: false,
            admission: None,
            admitted: None,
            admitted_at: Duration::ZERO,
            acknowledgements: Unchanged::default(),
            stalled_for: Duration::ZERO,
            surplus: Unchanged::default(),
            has_outsider: false,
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
        self.admission.is_none() && self.stalled_for.is_zero() && !self.leader.order.is_moving
    }

    /// Whether the waiting commits must be ended now.
    pub(super) fn take_blockage(&mut self) -> bool {
        let is_due = std::mem::take(&mut self.is_blocked) && now() >= self.unblocked_at + ADMIT_AGAIN_AFTER;
        if is_due {
            self.unblocked_at = now();
        }
        is_due
    }

    pub(super) fn finding(&self) -> Option<FailedCheck> {
        let text = if self.stalled_for >= STALL_LIMIT {
            "commits wait, because no replica acknowledges them".to_owned()
        } else {
            self.prover.proofs.fault(now())?
        };
        Some(FailedCheck::new(Check::Write, "commit", text))
    }

    /// Why the daemon must move or restart the resource. A restart that would fail is left until the disk has room.
    pub(super) fn why_failed(
        &mut self,
        goal: &Goal,
        evidence: &Evidence,
        disk: Option<DiskFault>,
    ) -> Option<&'static str> {
        if !self.instance.has(Mark::LogClosed) {
            // A slow disk is only busy. For a failed one, the daemon checks that the replica's is better.
            let is_stuck = self.prover.proofs.is_stuck(now()) && evidence.has_spare && disk < Some(DiskFault::Slow);
            return is_stuck.then_some("its commits hang or fail, although they wait for no lock and no replica");
        }
        if let Goal::Lead { wait_for: Some(copies), .. } = goal
            && copies.iter().all(|member| member.copy == CopyId(0))
            && !self.must_restart
        {
            // With `replication strict`, the list names a copy that does not exist, and no write may be acknowledged alone.
            self.must_restart =
                !copies.is_empty() || (disk.is_none() && self.instance.line.act(logs::check_writable).is_ok());
        }
        self.must_restart.then_some(UNLOGGED)
    }

    pub(super) fn step(
        &mut self,
        goal: &Goal,
        evidence: &Evidence,
        record: Option<&Record>,
        seen: &Observation,
    ) -> Report {
        self.serve_streams();
        // `FLUSH GLOBAL STATUS` during a wait makes this number wrap around.
        let progress =
            (i32::try_from(seen.counter("wait_sessions")).is_ok_and(|count| count > 0), seen.counter("yes_tx"));
        let age = self.acknowledgements.age(progress);
        self.stalled_for = if progress.0 && age > crate::instance::POLL_INTERVAL { age } else { Duration::ZERO };
        let mut report = Report {
            state: CopyState::Writable,
            database: seen.applied.database(),
            position: Some(seen.applied.position()),
            ancestry: seen.applied.ancestry(Some(seen.server)),
            port: seen.port,
            ..Report::default()
        };
        let wait_for = if let Goal::Lead { wait_for, .. } = goal { wait_for.as_deref() } else { None };
        let is_moving = evidence.wants_checkpoint;
        self.prover.collect();
        if let Some(wait_for) = wait_for {
            self.prover.step((seen, progress.0), (&self.links, self.leader.order.chosen.as_ref()), is_moving);
            self.prover.confirm(&self.links.statuses(), wait_for, record);
            (self.leader.order.proof, self.leader.order.is_moving) = (self.prover.proofs.latest(), is_moving);
            // Behind a commit that hangs here, the replica would appear stalled, and leave the set when it is needed most.
            let hangs_here = self.prover.proofs.is_overdue(now()) && !progress.0;
            let leader = self.lead(wait_for, seen);
            report.leader = (!hangs_here).then_some(leader);
        }
        report.needs_checkpoint = !self.prover.proofs.allows_move();
        report.unproven = self.prover.proofs.doubt(now()).map(str::to_owned);
        if self.instance.has(Mark::LogClosed) {
            (report.has_unlogged_writes, report.unproven) = (true, Some(UNLOGGED.to_owned()));
            report.detail =
                Some(format!("{UNLOGGED}. hastmon restarts it as soon as it can write to its data directory").into());
        }
        self.warn(seen, &mut report);
        report
    }

    fn serve_streams(&mut self) {
        self.clones.retain(|clone| clone.result(Duration::ZERO).is_none());
        for stream in self.clone_requests.try_iter() {
            let instance = self.instance.clone();
            self.clones.push(Job::start(move || clone::serve(&instance, &stream.socket)));
        }
        for stream in self.comparison_requests.try_iter() {
            let instance = self.instance.clone();
            Job::start(move || compare::serve(&instance, &stream.socket));
        }
    }

    fn lead(&mut self, wait_for: &[Member], seen: &Observation) -> LeaderReport {
        // A transaction has its number before it is on disk. It is there once all statements of that time have ended.
        if let Some((end, _)) = self.syncing.take_if(|(_, at)| seen.oldest_statement.is_some_and(|began| began > *at)) {
            self.synced = end;
        }
        self.syncing.get_or_insert((seen.applied.end(), now()));
        let statuses = self.links.statuses();
        // With `replication strict`, commits wait for a replica whose backup waits for them, or for which they leave no
        // connection.
        let is_kept_out = seen.is_full && statuses.values().any(|(at, _)| now() < *at + TIMEOUT);
        self.is_blocked =
            self.stalled_for >= STALL_LIMIT && seen.counter("clients") == 0 && (is_kept_out || !self.clones.is_empty());
        // After a timeout, the server stops waiting without changing the setting.
        let has_given_up = seen.waits && !seen.status.is_on("Rpl_semi_sync_master_status");
        // Another replica's acknowledgement can complete a commit that the member lacks, so it must leave the set.
        let has_surplus = seen.counter("clients") > 1;
        self.has_outsider = self.surplus.age(has_surplus) > TIMEOUT && has_surplus;
        let report = self.leader.step(&Facts {
            now: now(),
            wait_for,
            statuses: &statuses,
            admitted: self.admitted.as_ref().and_then(|result| result.as_ref().ok()),
            end: seen.applied.end(),
            synced: self.synced,
            waits: seen.waits,
            acknowledgers: if has_given_up || self.has_outsider { 0 } else { seen.counter("clients") },
            stalled_for: self.stalled_for,
        });
        self.links.publish(&self.leader.order);
        let (wanted, may_repeat) = (self.leader.wanted(), now() >= self.admitted_at + ADMIT_AGAIN_AFTER);
        // A restored dump replaces the accounts.
        let is_denied = statuses.values().any(|(at, status)| status.is_denied && *at > self.admitted_at);
        let is_due = match &self.admitted {
            None => self.admission.is_none(),
            Some(Ok(admitted)) => *admitted != wanted || (may_repeat && (is_denied || seen.counter("clients") > 1)),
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
        // hastmon itself ends commits only after their clients have lost the connection.
        let count = (seen.waits && !self.instance.has(Mark::AwaitsClone)).then(|| seen.counter("no_tx"));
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
        let warning = |subject, summary| Finding::of_copy(Topic::CommitWait, summary).about(subject);
        if now() < self.exception_until {
            report.warn([warning("kill", "a commit has not waited for the standby").because(text)]);
        }
        if self.has_outsider {
            let fix = "STOP SLAVE; SET GLOBAL rpl_semi_sync_slave_enabled=0; START SLAVE";
            report.warn([warning("replica", "a foreign replica acknowledges commits made")
                .because("a replica outside hastmon acknowledges commits, so no standby is in sync")
                .advise("Run on that replica:", Some(fix.into()))]);
        }
        if seen.applied.has_other_domain() {
            report.warn([warning("domain", "a failover could lose commits made").because(
                "a session has set gtid_domain_id; a replica can count as in sync before it has such transactions",
            )]);
        }
        if let Some(Err(why)) = &self.admitted {
            let text = format!("cannot set the accounts of the replicas: {why}");
            report.warn([warning("accounts", "the replicas' accounts cannot be set").because(text)]);
        }
    }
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
