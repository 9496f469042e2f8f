//! One step for a server that accepts connections.

use std::time::Duration;

use hastmon_replica::{Act, CopyState, Evidence, Facts, Goal, Report, authorize};
use hastmon_sys::poll;
use hastmon_sys::program::now;

use super::closed::Closed;
use super::connection::{Connection, QueryError};
use super::control::{self, Control};
use super::follow::Follower;
use super::instance::Instance;
use super::leader::Leader;
use super::processes::Postmaster;
use super::replay::END_READERS;
use super::session::{HANG_TIMEOUT, Session};
use super::settings::{Replication, Source};
use super::side::Entry;
use super::standby::{Sample, Standby};
use super::upkeep::Upkeep;
use super::{files, launch, limits};

/// How long a step waits for a promotion to finish, and how often it checks. Commits are blocked until it is reported.
const PROMOTION_WAIT: Duration = Duration::from_millis(300);
const PROMOTION_POLL: Duration = Duration::from_millis(5);
/// A standby that has not streamed for this long retries slowly, because each attempt is logged.
const SLOW_RETRY_AFTER: Duration = Duration::from_secs(10);
/// The time between two comparisons of a standby's limits with the primary's.
const LIMITS_CHECK_INTERVAL: Duration = Duration::from_secs(5);

const LOCKED_CATALOG: &str =
    "a system catalog is locked, and clients may wait too: end the VACUUM FULL, REINDEX or LOCK";

/// The state kept about one server process in one role.
pub(super) struct Running {
    pub(super) session: Session,
    pub(super) upkeep: Upkeep,
    /// False for a server that accepts no connections, or that is only observed.
    pub(super) gets_upkeep: bool,
    standby: Standby,
    closed: Closed,
    /// Set once the promotion has finished.
    leader: Option<Leader>,
    next_limits_check: Duration,
}

impl Running {
    pub(super) fn new(postmaster: &Postmaster, is_promoted: bool) -> Self {
        Self {
            session: Session::new(postmaster, is_promoted),
            upkeep: Upkeep::new(is_promoted),
            gets_upkeep: false,
            standby: Standby::default(),
            closed: Closed::default(),
            leader: None,
            next_limits_check: Duration::ZERO,
        }
    }

    /// The processes that replicate, if the step that made `report` found nothing to wait for. A primary waits for any of its
    /// `peers` that is missing, because a new connection causes no event.
    pub(super) fn idle_processes(&self, report: &Report, peers: usize) -> Option<Vec<i32>> {
        match (report.state, &self.leader) {
            _ if report.detail.is_some() || report.backlog.is_some() || self.session.is_moving() => None,
            (CopyState::Writable, Some(leader)) if leader.idle_senders.len() >= peers.max(1) => {
                Some(leader.idle_senders.clone())
            }
            (CopyState::Streaming, _) => Some(vec![self.standby.receiver()?]),
            _ => None,
        }
    }

    /// A step for a server whose promotion has begun. `last` is the previous report.
    pub(super) fn as_primary(
        &mut self,
        server: (&Instance, &Postmaster),
        goal: &Goal,
        last: &Report,
    ) -> Result<Report, String> {
        let wait_for = if let Goal::Lead { wait_for, .. } = goal { wait_for.as_deref() } else { None };
        let result = self.session.run(server, |connection| {
            if self.leader.is_none() && !await_promotion(connection)? {
                return Ok(repeat(last, "being promoted".to_owned()));
            }
            self.leader.get_or_insert_default().step(server, connection, wait_for)
        });
        let result = match result {
            Err(QueryError::Timeout) if self.session.waits_for_lock(server.0) => {
                Err(QueryError::Failed(LOCKED_CATALOG.to_owned()))
            }
            other => other,
        };
        if self.hangs(server.1, &result) {
            return Err(hang_message());
        }
        // The hook that promoted the server may have been killed before it did this.
        if self.leader.is_some() && wait_for.is_some() && server.0.path(Entry::Promoted).exists() {
            let _ = files::create(&server.0.standby_signal());
        }
        // A server that refuses the connection, for example because it has too many, still serves its clients.
        Ok(result.unwrap_or_else(|error| {
            let report = repeat(last, error.into());
            let is_writable = Control::read(server.0).is_some_and(Control::is_in_production);
            Report { state: if is_writable { CopyState::Writable } else { report.state }, ..report }
        }))
    }

    /// A step for a standby. It changes nothing unless `may_act`.
    pub(super) fn as_standby(
        &mut self,
        server: (&Instance, &Postmaster),
        may_act: bool,
        follower: Option<&mut Follower>,
        last: &Report,
    ) -> Result<Report, String> {
        let (instance, postmaster) = server;
        let result = self.session.run(server, |connection| self.standby.sample(connection));
        if self.hangs(postmaster, &result) {
            // A standby has on disk all that it has acknowledged, so this needs no approval.
            if may_act {
                launch::kill_remains(instance)?;
            }
            return Err(hang_message());
        }
        let sample = match result {
            Ok(sample) => sample,
            Err(error) if self.session.is_lost() => return Err(error.into()),
            Err(error) => return Ok(repeat(last, error.into())),
        };
        self.steer(server, may_act, follower, &sample)
    }

    /// Like [`as_standby`](Self::as_standby), for a server that accepts no connections. `None` while it recovers.
    pub(super) fn as_closed_standby(
        &mut self,
        server: (&Instance, &Postmaster),
        may_act: bool,
        follower: Option<&mut Follower>,
        control: Control,
    ) -> Result<Option<Report>, String> {
        let Some(seen) = self.closed.observe(server.0, control) else { return Ok(None) };
        let sample = self.standby.sample_from_outside(seen, Source::read(server.0)?);
        let mut report = self.steer(server, may_act, follower, &sample)?;
        let why = "it accepts no readers yet; an open transaction with many subtransactions can delay that";
        report.detail.get_or_insert_with(|| why.into());
        Ok(Some(report))
    }

    fn steer(
        &mut self,
        server: (&Instance, &Postmaster),
        may_act: bool,
        mut follower: Option<&mut Follower>,
        sample: &Sample,
    ) -> Result<Report, String> {
        let (instance, postmaster) = server;
        let mut report = self.standby.report(instance, sample, follower.is_some());
        if !may_act {
            return Ok(report);
        }
        if (sample.is_paused || sample.interrupted_for.is_none()) && self.needs_other_limits(server, sample.is_paused) {
            postmaster.shut_down();
            report.state = CopyState::Preparing;
        }
        if follower.is_none() && report.state == CopyState::Preparing && sample.interrupted_for.is_some() {
            // The primary is lost, and replay must catch up before a promotion. A failure shows in the next sample.
            let _ = self.session.run(server, |connection| connection.query(END_READERS));
        }
        if let Some(follower) = &mut follower {
            if let Some((torn_record, relation)) = follower.on_sample(instance, sample)
                && let Ok(approval) =
                    authorize(Act::TrimLog, &Facts { relation, ..Facts::default() }, &Evidence::default())
            {
                postmaster.shut_down();
                torn_record.erase(approval)?;
                report.approved = Some((approval.act, approval.ground));
            }
            qualify(&mut report, follower, sample);
        }
        // Without a known primary the standby stays attached: only the daemon may be restarting.
        let source = follower.map_or_else(|| sample.source.clone(), |follower| follower.source(instance));
        let in_effect = source == sample.source && sample.blocks_commits;
        let retries_slowly = in_effect && sample.interrupted_for.is_some_and(|time| time > SLOW_RETRY_AFTER);
        Replication::standby(source, retries_slowly).apply(instance, postmaster, in_effect)?;
        Ok(report)
    }

    fn hangs<T>(&mut self, postmaster: &Postmaster, result: &Result<T, QueryError>) -> bool {
        self.session.postmaster_hangs(postmaster)
            || (matches!(result, Err(QueryError::Timeout)) && self.session.is_lost())
    }

    /// Whether replay has paused because the primary has a higher `max_connections` or a similar limit, or the
    /// primary has lowered one.
    fn needs_other_limits(&mut self, server: (&Instance, &Postmaster), is_paused: bool) -> bool {
        if now() < self.next_limits_check {
            return false;
        }
        self.next_limits_check = now() + LIMITS_CHECK_INTERVAL;
        if !is_paused {
            return limits::are_outdated(server.0);
        }
        let live = |setting: &str| {
            self.session.run(server, |connection| connection.row(&format!("SHOW {setting}"))).ok().map(|[value]| value)
        };
        !control::limits_to_raise(server.0, live).is_empty()
    }
}

/// Corrects the report of a standby by its relation to the present primary.
fn qualify(report: &mut Report, follower: &Follower, sample: &Sample) {
    if !report.state.is_promotable() {
        return;
    }
    report.detail = follower.problem.as_ref().map(Into::into);
    if follower.is_diverged {
        report.state = CopyState::Diverged;
    } else if sample.source.slot != follower.slot() || sample.replayed.generation < follower.primary.generation {
        report.state = CopyState::Standby;
    }
}

fn await_promotion(connection: &mut Connection) -> Result<bool, QueryError> {
    poll::try_until(now() + PROMOTION_WAIT, PROMOTION_POLL, || {
        Ok(connection.row("SELECT pg_is_in_recovery()")? == ["f"])
    })
}

/// The report for a server that gave no new answer. It proves nothing, because the goal may have changed.
pub(super) fn repeat(last: &Report, detail: String) -> Report {
    let state = if last.state.is_promotable() { last.state } else { CopyState::Preparing };
    Report {
        state,
        detail: Some(detail.into()),
        warnings: Vec::new(),
        leader: None,
        approved: None,
        refused: None,
        ..last.clone()
    }
}

fn hang_message() -> String {
    format!("the server hangs: it has not answered for {HANG_TIMEOUT:?}")
}
