//! Observes the copy, takes the steps that `decide` chooses, and reports. All that can wait for the server runs in threads.

mod action;
mod primary;
mod prover;
mod verify;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::server::audit::Auditor;
use hastmon_part::server::role_signal::RoleSignal;
use hastmon_part::server::tunnel::{PATIENCE, Tunnels};
use hastmon_part::server::write_counter::{WriteCounter, fork_from_primary};
use hastmon_part::store::disk::{DiskWatch, Layout};
use hastmon_part::store::kept::{KeptData, size_of};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{ClientWrites, CopyState, Evidence, Goal, Replica, Report, Veto};
use hastmon_sys::account::Account;
use hastmon_sys::program::now;
use hastmon_sys::sync::lock;

use self::action::Actions;
use self::primary::Primary;
use self::verify::Verifier;
use super::audit::{self, Extras};
use super::client::{DENIED, Error, Session};
use super::clone::kept_data;
use super::compare::doubt;
use super::decide::{Answer, Decision, Facts, RESTART_AFTER, SILENCE, Server, Step, decide};
use super::gtid::{History, server_of};
use super::instance::{
    Instance, Mark, OWN_DIRECTORY, TIMEOUT, data_entries, has_closed_log, has_no_data, process_in, read_record,
};
use super::link::{Order, Status, Uplink};
use super::observe::Observation;
use super::record::Record;
use super::settings::{Line, SYNC_RELAY_LOG};
use super::tables::TableWatch;
use super::{accounts, client_writes, log_end, read_only, standby, waiting};

const LAYOUT: Layout = Layout { places: |data| vec![data.to_owned()], test_file: ".hastmon-disk-test" };
/// How long a step waits for the server's answer.
const ANSWER_WAIT: Duration = Duration::from_millis(500);
/// The time between two steps while all is well, and between two failed logins.
const IDLE_INTERVAL: Duration = Duration::from_millis(450);
/// A standby lags if it has not applied what it had received this long ago.
const MAX_LAG: Duration = Duration::from_secs(2);
/// A standby that receives nothing, or does not apply it, is reported after this time.
const STALL_TIME: Duration = Duration::from_secs(30);

/// The result of one query of the server.
struct Reading {
    session: Session,
    seen: Observation,
    /// The marks from before the query.
    is_primary: bool,
    is_prepared: bool,
    is_replayed: bool,
    /// A user could write on this standby.
    has_writing_user: bool,
}

/// The work that needs the session of the queries, because the server may refuse a new one.
#[derive(Clone, Copy)]
struct Errands {
    restores_account: bool,
    ends_waiting_commits: bool,
}

/// The state that ends with a server process.
#[derive(Default)]
struct Running {
    process: Option<rustix::process::Pid>,
    /// The user of the running server. A look-up costs more than the rest of a step, and may ask a directory server.
    account: Option<Account>,
    session: Option<Session>,
    query: Option<Job<Result<Reading, Error>>>,
    error: Option<(Duration, Error)>,
    /// Since when a query has been unanswered.
    asked_at: Option<Duration>,
    ending_since: Option<Duration>,
    /// While no server runs after an unclean end: whether the last one had closed its binary log before.
    is_log_finished: Option<bool>,
    last: Option<Report>,
    primary: Option<Primary>,
    tables: TableWatch,
    writes: WriteCounter,
    /// An account or role could write on this standby.
    has_writer: bool,
    /// The exchange with the primary, and the checks against it.
    uplink: Option<(Uplink, Verifier)>,
    order: Option<Order>,
    traffic: Unchanged<[u64; 2]>,
    /// While the primary's helper is heard: the last received transaction, and the count of heartbeats.
    arrivals: Unchanged<Option<[u64; 2]>>,
    /// Transactions that are not applied yet, and when they were received.
    unapplied: Option<(History, Duration)>,
}

impl Running {
    fn describe_lag(&self) -> Option<String> {
        let (_, received_at) = self.unapplied.as_ref()?;
        (now() >= *received_at + STALL_TIME).then(|| format!(
            "it has not applied changes from over {STALL_TIME:?} ago, which delays a failover; SHOW PROCESSLIST there shows a long change, or a reader that blocks it"
        ))
    }

    /// The messages of the helpers are small, so they pass where data does not.
    fn describe_silence(&mut self, seen: &Observation) -> Option<String> {
        let arrived =
            self.order.as_ref().map(|_| [seen.history().end(), seen.status.number("Slave_received_heartbeats")]);
        (self.arrivals.age(arrived) >= STALL_TIME && arrived.is_some())
            .then(|| "no transaction arrives; unless a very large one is under way, check the network's MTU".to_owned())
    }
}

/// This node's copy of a MariaDB database.
pub(super) struct MariadbReplica {
    instance: Instance,
    setup: ReplicaSetup,
    evidence: Evidence,
    running: Running,
    actions: Actions,
    auditor: Auditor,
    extras: Arc<Mutex<Extras>>,
    disk: DiskWatch,
    kept: KeptData,
    role: RoleSignal,
    tunnels: Tunnels,
    began: Duration,
    /// When a server last started or ended.
    changed_at: Duration,
    idle_until: Duration,
}

impl Replica for MariadbReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        let found = self.tunnels.route(goal).and_then(|goal| self.try_step(&goal));
        let mut report = found.unwrap_or_else(|why| Report {
            state: CopyState::Failed,
            detail: Some(why.into()),
            ..Report::default()
        });
        self.tunnels.explain(goal, &mut report);
        let is_primary = report.state == CopyState::Writable;
        let is_prepared = !is_primary || self.running.last.as_ref().is_none_or(|last| last.leader.is_some());
        // The auditor's test of the other nodes' ports does not log in. MariaDB would log each, and then block this host.
        let mut report = self.auditor.complete((report, is_prepared), &Evidence::default(), |memory| {
            let (instance, setup, extras) = (self.instance.clone(), self.setup.clone(), Arc::clone(&self.extras));
            let ports = self.evidence.ports.clone();
            lock(&extras).set_goal(goal);
            move || audit::sample(&instance, (&setup, &ports), &extras, memory)
        });
        lock(&self.extras).complete(&mut report, &self.evidence.ports);
        if let Some(primary) = &self.running.primary {
            report.audit.findings.extend(primary.finding());
            self.running.tables.complete(&self.instance, &mut report);
        }
        if report.state == CopyState::Streaming {
            report.audit.replay = self.running.describe_lag();
        }
        let mut report = self.disk.complete(report);
        if let Some(primary) = &mut self.running.primary
            && let Some(why) = primary.why_failed(goal, &self.evidence, report.disk)
        {
            (report.state, report.detail) = (CopyState::Failed, Some(why.into()));
        }
        self.role.update(&report, self.has_marks_of(report.state));
        let is_settled = match &self.running.primary {
            Some(primary) => is_primary && primary.is_settled(),
            None => {
                matches!(report.state, CopyState::Streaming | CopyState::Standby | CopyState::Diverged)
                    && !self.actions.is_busy()
                    && !self.running.order.as_ref().is_some_and(|order| order.is_moving)
            }
        };
        self.idle_until = if is_settled && !report.audit.is_pending { now() + IDLE_INTERVAL } else { Duration::ZERO };
        report
    }

    fn set_evidence(&mut self, evidence: &Evidence) {
        self.evidence.clone_from(evidence);
    }

    fn is_idle(&mut self) -> bool {
        let is_heard =
            self.running.uplink.as_ref().is_none_or(|(uplink, _)| uplink.order(SILENCE / 2) == self.running.order);
        now() < self.idle_until && is_heard && self.disk.is_sound()
    }
}

impl MariadbReplica {
    pub(super) fn new(line: Line, setup: ReplicaSetup, disk: DiskWatch) -> Self {
        super::launch::allow_open_files();
        let instance = Instance::new(line, &setup.resource, &setup.node, setup.launcher);
        let line = instance.line.clone();
        Self {
            tunnels: Tunnels::new(&setup, Arc::new(move || Ok((line.account()?.uid, PATIENCE)))),
            evidence: Evidence::default(),
            running: Running::default(),
            actions: Actions::default(),
            auditor: Auditor::new(&setup),
            extras: Arc::default(),
            kept: kept_data(&instance.line.data),
            role: RoleSignal::new(&instance.directory),
            began: now(),
            changed_at: now(),
            idle_until: Duration::ZERO,
            instance,
            setup,
            disk,
        }
    }

    /// Whether the marks that `status` reads agree with a reported state.
    fn has_marks_of(&self, state: CopyState) -> bool {
        let has = |mark| self.instance.has(mark);
        if state == CopyState::Writable {
            has(Mark::Promoted) && has(Mark::Writable) && !has(Mark::Ending)
        } else {
            !has(Mark::Promoted)
        }
    }

    fn try_step(&mut self, goal: &Goal) -> Result<Report, String> {
        // A decision must rest on facts from after the last action.
        if self.running.query.is_none() {
            self.actions.collect();
            self.running.primary.iter_mut().for_each(Primary::collect);
        }
        let process = self.instance.server().main()?;
        if self.running.process != process {
            (self.running, self.changed_at) = (Running { process, ..Running::default() }, now());
            lock(&self.extras).end_clients();
        }
        let is_ending = self.instance.has(Mark::Ending);
        let reading =
            if process.is_some() && !is_ending && !self.actions.is_launching() { self.read(goal) } else { None };
        let (disk, kept, line) = (&self.disk, &mut self.kept, &self.instance.line);
        let account = match &mut self.running.account {
            Some(account) if process.is_some() => account,
            outdated => outdated.insert(line.account()?),
        };
        let (record, kept) = account.act(|| {
            disk.set_running(LAYOUT, &line.data, process.is_some());
            let record = read_record(&line.data).map_err(|error| format!("{}: {error}", line.data.display()))?;
            Ok((record, kept.maintain()))
        })?;
        let record = record.as_ref();
        self.evidence = self.running.writes.add_count(goal, record.map(Record::copy), &self.evidence);
        let report = match reading {
            Some(reading) => self.step_answering(goal, record, reading)?,
            None if process.is_none() => {
                let server = self.examine_directory(record)?;
                self.act(goal, record, server)
            }
            None if is_ending => {
                (self.running.query, self.running.primary) = (None, None);
                let since = *self.running.ending_since.get_or_insert_with(now);
                self.act(goal, record, Server::Ending(now() - since))
            }
            None => self.step_silent(goal, record),
        };
        Ok(Report { kept, ..report })
    }

    fn examine_directory(&mut self, record: Option<&Record>) -> Result<Server<'static>, String> {
        let line = &self.instance.line;
        let (entries, process, is_clean) =
            line.act(|data| Ok((data_entries(data)?, process_in(data), has_closed_log(data))))?;
        if has_no_data(&entries) || record.is_some_and(Record::is_rebuilding) {
            hastmon_part::store::data_disk::check_listed(
                &line.data.canonicalize().unwrap_or_else(|_| line.data.clone()),
            )?;
            return Ok(Server::Empty);
        }
        if process.is_some() {
            return Ok(Server::Foreign);
        }
        if !is_clean && self.running.is_log_finished.is_none() {
            self.running.is_log_finished = Some(line.act(log_end::read)?.is_finished);
        }
        // A server that has gone on without its log has no commits to drop from it.
        let has_crashed = !is_clean && self.running.is_log_finished == Some(false);
        Ok(Server::Down { has_crashed, lasted: now() - self.changed_at, helper_age: now() - self.began })
    }

    fn read(&mut self, goal: &Goal) -> Option<Reading> {
        let running = &mut self.running;
        if running.query.is_none() && running.error.as_ref().is_none_or(|(at, _)| now() >= *at + IDLE_INTERVAL) {
            let (instance, session, goal) = (self.instance.clone(), running.session.take(), goal.clone());
            let errands = Errands {
                restores_account: std::mem::take(&mut lock(&self.extras).is_locked_out),
                ends_waiting_commits: running.primary.as_mut().is_some_and(Primary::take_blockage),
            };
            running.query = Some(Job::start(move || Ok(query(&instance, session, &goal, errands))));
            running.asked_at.get_or_insert_with(now);
        }
        let result = Job::finish(&mut running.query, ANSWER_WAIT)?.unwrap_or_else(|why| Err(why.into()));
        running.error = result.as_ref().err().map(|error| (now(), error.clone()));
        result.ok().inspect(|_| running.asked_at = None)
    }

    fn step_silent(&mut self, goal: &Goal, record: Option<&Record>) -> Report {
        let error = self.running.error.clone().map(|(_, error)| error);
        let is_refused = error.as_ref().is_some_and(Error::is_answer);
        let error = error.map_or_else(|| "the server does not answer".to_owned(), String::from);
        if !self.instance.has(Mark::Prepared) && !is_refused {
            return self.act(goal, record, Server::Starting(now() - self.changed_at));
        }
        let lasted = self.running.asked_at.map_or(Duration::ZERO, |at| now() - at);
        // A new helper must not take a primary for failed because its first answer is late.
        let state = if self.instance.has(Mark::Writable) { CopyState::Writable } else { CopyState::Preparing };
        let last = self.running.last.clone().unwrap_or_else(|| Report {
            state,
            copy: record.map(Record::copy),
            ..Report::default()
        });
        if self.instance.has(Mark::Promoted) {
            // A server that refuses hastmon still serves its clients. Without a spare, a restart is the last resort.
            let hangs = !is_refused && lasted >= if self.evidence.has_spare { TIMEOUT } else { RESTART_AFTER };
            let state = if hangs { CopyState::Failed } else { last.state };
            // With old offsets, the replica would appear stalled, and leave the set when it is needed most.
            return Report { state, leader: None, detail: (lasted >= TIMEOUT / 2).then_some(error.into()), ..last };
        }
        if lasted < TIMEOUT {
            return last;
        }
        self.act(
            goal,
            record,
            Server::Silent { error: &error, hung_for: if is_refused { Duration::ZERO } else { lasted } },
        )
    }

    fn step_answering(&mut self, goal: &Goal, record: Option<&Record>, reading: Reading) -> Result<Report, String> {
        self.instance.server().maintain_log();
        let mut report = if reading.is_primary {
            self.running.uplink = None;
            let primary = match &mut self.running.primary {
                Some(primary) => primary,
                none => {
                    self.tunnels.set_exit(self.instance.read(Mark::Socket).into(), self.instance.line.account()?, None);
                    none.insert(Primary::new(&self.instance, &self.setup, reading.seen.server)?)
                }
            };
            let copy = record.map(Record::copy).or(self.running.last.as_ref().and_then(|last| last.copy));
            Report { copy, ..primary.step(goal, &self.evidence, record, &reading.seen) }
        } else if let Some(last) =
            self.running.last.as_ref().filter(|_| matches!(goal, Goal::Lead { .. }) && self.instance.is_locked())
        {
            // The worker is promoting the server, whose state is inconsistent meanwhile.
            last.clone()
        } else {
            self.step_standby(goal, record, &reading)
        };
        // A copy with a fault or a closed log can have rows that its log lacks.
        let is_logged = record.is_some_and(|record| record.fault().is_none()) && !reading.seen.is_log_closed;
        let fork = fork_from_primary(&report, &self.evidence);
        self.running.writes.complete(&mut report, fork, &self.evidence, || {
            let line = self.instance.line.clone();
            move |range| {
                let found = line.act(|data| client_writes::count(data, range))?;
                Ok(ClientWrites { is_complete: found.is_complete && is_logged, ..found })
            }
        });
        (self.running.session, self.running.last) = (Some(reading.session), Some(report.clone()));
        Ok(report)
    }

    fn step_standby(&mut self, goal: &Goal, record: Option<&Record>, reading: &Reading) -> Report {
        let (running, seen) = (&mut self.running, &reading.seen);
        running.has_writer = reading.has_writing_user;
        match (goal, server_of(&self.evidence.primary)) {
            (Goal::Follow { primary, .. }, Some(server)) => {
                let (channel, node) = (&self.setup.channel, &primary.member.node);
                running.uplink.take_if(|(uplink, _)| uplink.server != server);
                running.uplink.get_or_insert_with(|| {
                    (Uplink::new(channel.clone(), node.clone(), server), Verifier::new(channel.clone(), node.clone()))
                });
            }
            (Goal::Observe, _) => {}
            _ => running.uplink = None,
        }
        let order = running.uplink.as_ref().and_then(|(uplink, _)| uplink.order(SILENCE));
        let is_following = matches!(goal, Goal::Follow { .. }) && seen.is_receiving() && seen.is_applying;
        if let Some((_, verifier)) = running.uplink.as_mut().filter(|_| is_following) {
            verifier.step(&self.instance, order.as_ref(), seen);
        }
        let damage = running.uplink.as_ref().and_then(|(_, verifier)| verifier.damage.clone());
        running.unapplied.take_if(|(received, _)| seen.applied.has_all(received) || !seen.has_backlog());
        let received_at = running.unapplied.get_or_insert_with(|| (seen.received.clone(), now())).1;
        let was_busy = self.actions.is_busy();
        if was_busy {
            running.traffic = Unchanged::default();
        }
        let answer = Answer {
            seen,
            is_prepared: reading.is_prepared,
            is_replayed: reading.is_replayed && self.instance.has(Mark::Replayed),
            upstream: self.instance.read(Mark::Upstream).parse().ok(),
            order: order.as_ref(),
            silent_for: running
                .traffic
                .age(["Slave_received_heartbeats", "Read_Master_Log_Pos"].map(|name| seen.status.number(name))),
            is_lagging: now() >= received_at + MAX_LAG,
            damage: damage.as_ref(),
            awaits_comparison: record.is_some_and(|record| record.has_crashed)
                && !running.uplink.as_ref().is_some_and(|(_, verifier)| verifier.is_failing()),
        };
        let mut report = self.act(goal, record, Server::Answering(answer));
        let is_busy = was_busy || self.actions.is_busy();
        if is_busy {
            self.running.traffic = Unchanged::default();
        }
        if let Some((uplink, verifier)) = &self.running.uplink {
            let is_acknowledging = seen.acknowledges && seen.is_receiving();
            let is_passive = !is_busy && !is_acknowledging;
            uplink.set_status(Status {
                streams: report
                    .copy
                    .zip(report.position.map(|end| end.offset))
                    .filter(|_| report.state == CopyState::Streaming),
                passive_under: order.as_ref().filter(|_| is_passive).map(|order| order.id),
                is_denied: DENIED.map(u64::from).contains(&seen.status.number("Last_IO_Errno")),
                confirmed: verifier.confirmed,
            });
            if report.state == CopyState::Streaming {
                report.warn(verifier.warning());
            }
        }
        // A planned move that has begun waits for the comparison.
        if !matches!(goal, Goal::Follow { .. }) || !order.as_ref().is_some_and(|order| order.is_moving) {
            let doubt = record.filter(|record| record.fault().is_none()).and_then(|record| record.doubt.as_ref());
            report.veto = doubt.map(|why| {
                Veto::wrong_results(why, "Keep the primary running, or bring it back, until the comparison ends")
            });
        }
        self.running.order = order;
        let silence = self.running.describe_silence(seen).filter(|_| report.state == CopyState::Streaming);
        Report { detail: report.detail.or(silence.map(Into::into)), ..report }
    }

    fn act(&mut self, goal: &Goal, record: Option<&Record>, server: Server<'_>) -> Report {
        let facts = Facts { resource: &self.setup.resource, node: &self.setup.node, record, server, has_room: true };
        let mut decision = decide(goal, &facts, &self.evidence);
        // Finding the room reads the whole directory, and matters only for data that may be unique.
        if !self.actions.is_busy()
            && matches!(decision.step, Some(Step::Clone(approval, _)) if !approval.ground.is_lossless())
        {
            let measure = |data: &std::path::Path| {
                Ok(kept_data(data).has_room(size_of(data).saturating_sub(size_of(&data.join(OWN_DIRECTORY)))))
            };
            decision =
                decide(goal, &Facts { has_room: self.instance.line.act(measure) == Ok(true), ..facts }, &self.evidence);
        }
        let Decision { mut step, report } = decision;
        if step.is_none() && !self.actions.is_busy() && matches!(goal, Goal::Standby | Goal::Follow { .. }) {
            let has_writer = self.running.has_writer | std::mem::take(&mut lock(&self.extras).has_writing_role);
            step = (has_writer && matches!(server, Server::Answering(_))).then_some(Step::EnforceReadOnly);
        }
        self.actions.take((&self.instance, &self.setup), goal, step, report)
    }
}

fn is_full(session: &mut Session) -> Result<bool, Error> {
    let full = "SHOW GLOBAL STATUS WHERE Variable_name = 'Threads_connected' AND Value >= @@max_connections";
    Ok(!session.rows(full)?.is_empty())
}

fn run_errands(instance: &Instance, session: &mut Session, errands: Errands) -> Result<(), Error> {
    if errands.restores_account {
        eprintln!("the server refuses hastmon's account, as after a restored dump, so that account is created again");
        session.run(&accounts::restore_own(instance.line.user()))?;
    }
    if errands.ends_waiting_commits {
        match waiting::end_waiting_commits(instance, session) {
            Ok(()) => eprintln!(
                "waiting commits blocked the replica that they need, so all clients were disconnected; MariaDB is read-only until it has a replica"
            ),
            Err(error) => eprintln!("cannot end the commits that block the replica: {}", error.text),
        }
    }
    Ok(())
}

/// Reads the server's state, after it has corrected the settings that the role and the goal demand.
fn query(instance: &Instance, session: Option<Session>, goal: &Goal, errands: Errands) -> Result<Reading, Error> {
    let [is_primary, is_prepared, is_replayed] =
        [Mark::Writable, Mark::Prepared, Mark::Replayed].map(|mark| instance.has(mark));
    let mut session = session.map_or_else(|| instance.connect(RESTART_AFTER), Ok)?;
    let mut seen = Observation::read(&mut session, is_primary)?;
    let mut changes = Vec::new();
    if *goal != Goal::Observe {
        let is_guarded = |name: &str| name != SYNC_RELAY_LOG || !instance.has(Mark::UnsyncedRelayLog);
        let guarded = seen.corrections.iter().filter(|(name, _)| is_guarded(name));
        changes.extend(guarded.map(|(name, value)| format!("SET GLOBAL {name} = {value}")));
        run_errands(instance, &mut session, errands)?;
    }
    if !seen.is_read_only
        && !is_primary
        && !instance.has(Mark::Promoted)
        && matches!(goal, Goal::Standby | Goal::Follow { .. })
    {
        changes.push("SET GLOBAL read_only = 1".to_owned());
    }
    changes
        .iter()
        .for_each(|change| eprintln!("a setting that replication needs was changed, and is restored: {change}"));
    match goal {
        Goal::Lead { wait_for: Some(copies), .. } if is_primary && seen.waits == copies.is_empty() => {
            changes.push(format!("SET GLOBAL rpl_semi_sync_master_enabled = {}", !seen.waits));
        }
        Goal::Lead { .. } | Goal::Standby if !is_primary && is_full(&mut session)? => {
            standby::end_readers(instance, &mut session)?;
        }
        _ => {}
    }
    if !changes.is_empty() {
        session.run(&changes.join("; "))?;
        seen = Observation::read(&mut session, is_primary)?;
    }
    if seen.is_log_closed {
        // The launch also finds that in the log's files, so a full /run does no harm.
        let _ = instance.write(Mark::LogClosed, "");
    }
    let can_commit = !seen.waits || seen.counter("clients") > 0;
    if is_primary && can_commit && matches!(goal, Goal::Lead { .. }) && instance.has(Mark::AwaitsClone) {
        session.run("SET GLOBAL read_only = 0")?;
        instance.remove(Mark::AwaitsClone)?;
    }
    seen.is_full = is_primary && !can_commit && is_full(&mut session)?;
    if is_primary && !seen.waits {
        seen.oldest_statement = Some(primary::oldest_statement(&mut session)?);
    }
    let has_writing_user = !is_primary && read_only::has_writing_user(&mut session)?;
    if !is_primary
        && matches!(goal, Goal::Lead { .. })
        && !instance.is_locked()
        && let Err(why) = doubt::survey(instance, &mut session)
    {
        eprintln!("cannot look for tables that were not compared: {why}");
        session = instance.connect(RESTART_AFTER)?;
    }
    Ok(Reading { session, seen, is_primary, is_prepared, is_replayed, has_writing_user })
}
