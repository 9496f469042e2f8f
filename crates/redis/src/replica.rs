//! Keeps the server running as a replica of the present primary, and reports its state.

mod startup;

use std::io::{self, Write as _};
use std::process::Child;
use std::time::Duration;

use hastmon_part::server::audit::Auditor;
use hastmon_part::server::idle::Idle;
use hastmon_part::server::marks;
use hastmon_part::server::role_signal::RoleSignal;
use hastmon_part::server::write_counter::fork_from_primary;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{Approval, CopyState, Diagnosis, DiskFault, Evidence, Finding, Goal, Origin, Replica, Report};
use hastmon_sys::program::now;
use rustix::process::{Pid, Signal};

use self::startup::Startup;
use super::access::Access;
use super::activity::{Activity, Usage};
use super::changes::Changes;
use super::client::{Client, Error, Info};
use super::decide::{
    Answer, Decision, Facts, Server, Silence, Step, decide, has_spare, host_index, is_ordered, wants_server,
};
use super::history::{Duty, History};
use super::instance::{BLOCKED, BY_HAND, DEMOTING, Instance, OBSERVED, Observation, PROMOTED, SUSPENDED, TRIAL};
use super::keep::Keeper;
use super::session::Session;
use super::settings::RedisLine;
use super::storage::Storage;
use super::{audit, eviction, migrate, tls};

/// The time limit for the commands of one step.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The most seconds between the last write to a snapshot and the server's record of it. The file is synced in between.
const MAX_SAVE_DELAY: u64 = 10;
/// The interval for recording the data files and limiting the log. An append-only file is synced as often by default.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two steps while nothing happens. A first write and a promotion by hand show only in a step.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The most that the offset of an idle server grows between two steps: two pings of the primary.
const IDLE_OFFSET_GROWTH: u64 = 28;
/// The server checks have a new result this long after a slow command has ended.
const AUDIT_RECOVERY: Duration = Duration::from_secs(15);
/// The first version that can pause writes alone.
const MIN_VERSION: [u32; 2] = [6, 2];

/// This node's copy of a Redis or Valkey data set.
pub struct RedisReplica {
    instance: Instance,
    setup: ReplicaSetup,
    access: Access,
    history: History,
    changes: Changes,
    auditor: Auditor,
    has_audit_error: bool,
    evidence: Evidence,
    keeper: Option<Keeper>,
    child: Option<Child>,
    session: Session,
    activity: Activity,
    /// The error of this step's query, if the server is busy or frozen.
    stall: Option<String>,
    /// The server was busy within its limit when it last failed to answer, and has not answered since.
    is_excused: bool,
    idle: Idle,
    /// The last report awaited a server check.
    awaits_check: bool,
    role_signal: RoleSignal,
    /// The state of the server that is running now, as of its last answer.
    last: Report,
    /// Whether the server was a primary without a streaming replica then.
    was_alone: bool,
    /// The eviction limits of the last primary, unless this server has been the primary since.
    primary_limits: Option<(u64, u64)>,
    /// Whether the server writes an append-only file, once that is known.
    has_log: Option<bool>,
    was_refused: bool,
    /// How often in a row an address of the primary has been given up.
    retries: usize,
    /// When the server was last asked to exit.
    terminated: Option<Duration>,
    startup: Startup,
    next_upkeep: Duration,
    next_login: Duration,
    observation: Observation,
    answered_at: Duration,
    /// When the link to the primary last worked, or was given a new address.
    linked_at: Duration,
}

impl Replica for RedisReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        let goal = &match self.access.tunnels.route(&tls::with_usable_port(goal, &self.instance)) {
            Ok(goal) => goal,
            Err(why) => return self.last_with(CopyState::Failed, why),
        };
        self.idle.begin_step(&[]);
        if self.stall.take().is_none() {
            self.activity = Activity::default();
        }
        let mut keeper = self.instance.storage().map(|storage| {
            self.keeper.take().filter(|keeper| keeper.storage == storage).unwrap_or_else(|| Keeper::new(storage))
        });
        let present = keeper.as_mut().map_err(|why| why.clone());
        let report = self.instance.server.main().and_then(|main| match main {
            Some(_) if self.instance.has(SUSPENDED) => self.step_suspended(goal),
            Some(_) if self.instance.has(TRIAL) => self.step_trial(goal, present?),
            Some(main) => self.step_running(goal, main, present?),
            None => self.step_down(goal, present),
        });
        let mut report = report.unwrap_or_else(|why| self.last_with(CopyState::Failed, why));
        self.access.tunnels.explain(goal, &mut report);
        self.share_observation(goal);
        (self.keeper, self.was_refused) = (keeper.ok(), report.refused.is_some());
        let works = matches!(report.state, CopyState::Streaming | CopyState::Writable);
        let kept = self.keeper.as_mut().map(|keeper| keeper.maintain(works)).unwrap_or_default();
        let is_prepared = report.state != CopyState::Writable || !self.instance.has(BLOCKED);
        let report = self.auditor.complete((report, is_prepared), &self.evidence, |memory| {
            let (line, setup) = (self.instance.line.clone(), self.setup.clone());
            move || audit::sample(&Instance::new(line, &setup.resource, &setup.node, setup.launcher), &setup, memory)
        });
        self.has_audit_error = report.audit.error.is_some();
        // `status` makes a new login. So does each round of the audit, provided that the server's port is known.
        self.role_signal.update(&report, report.port.is_some() && self.auditor.is_current());
        self.awaits_check = report.audit.is_pending;
        let is_silent = match report.state {
            CopyState::Writable => self.stall.is_some(),
            CopyState::Standby => self.instance.has(SUSPENDED),
            _ => false,
        };
        Report { kept, is_busy: is_silent && self.is_excused, ..report }
    }

    fn is_idle(&mut self) -> bool {
        now() < self.answered_at + IDLE_INTERVAL
            && !self.awaits_check
            && self.idle.lasts()
            && self.instance.has(PROMOTED) == (self.last.state == CopyState::Writable)
            && !self.instance.has(DEMOTING)
            && !self.instance.has(BLOCKED)
    }

    fn set_evidence(&mut self, evidence: &Evidence) {
        self.evidence.clone_from(evidence);
    }
}

/// A primary may be configured to take writes although it cannot save. Otherwise it refuses PING too.
fn disk_fault(client: &mut Client, info: &Info) -> Result<Option<DiskFault>, String> {
    if !info.cannot_save() || !info.is_writable() {
        return Ok(info.cannot_save().then_some(DiskFault::Unwritable));
    }
    match client.call(&["PING"]) {
        Err(error @ Error::Io(_)) => Err(error.into()),
        reply => Ok(reply.is_err_and(|error| error.is_unsaved()).then_some(DiskFault::Unwritable)),
    }
}

impl RedisReplica {
    /// Creates the replica without touching the server.
    #[must_use]
    pub fn new(line: RedisLine, setup: ReplicaSetup) -> Self {
        let instance = Instance::new(line, &setup.resource, &setup.node, setup.launcher);
        let Observation { report: last, has_spare, primary_limits, .. } =
            instance.read_json(OBSERVED).unwrap_or_default();
        Self {
            role_signal: instance.role_signal(),
            access: Access::new(&instance, &setup),
            instance,
            auditor: Auditor::new(&setup),
            has_audit_error: false,
            history: History::open(&setup.state_dir),
            changes: Changes::open(&setup.state_dir),
            setup,
            child: None,
            session: Session::default(),
            activity: Activity::default(),
            stall: None,
            is_excused: false,
            idle: Idle::default(),
            awaits_check: false,
            evidence: Evidence::default(),
            keeper: None,
            was_alone: last.state == CopyState::Writable && !has_spare,
            last,
            primary_limits,
            has_log: None,
            was_refused: false,
            retries: 0,
            observation: Observation::default(),
            terminated: None,
            startup: Startup::default(),
            next_upkeep: Duration::ZERO,
            next_login: Duration::ZERO,
            answered_at: now(),
            linked_at: now(),
        }
    }

    fn last_with(&self, state: CopyState, detail: impl Into<Diagnosis>) -> Report {
        Report { state, detail: Some(detail.into()), ..self.last.clone() }
    }

    fn share_observation(&mut self, goal: &Goal) {
        let (before, has_spare) = (&self.observation, has_spare(goal, self.was_alone, &self.evidence));
        let stalled_at = if self.stall.is_some() { now() } else { before.stalled_at };
        // `status` may meet a slow command before this process does. A server that answers only old connections is not busy.
        let may_be_busy = if self.stall.is_some() {
            self.is_excused
        } else {
            !self.has_audit_error || now() < stalled_at + AUDIT_RECOVERY
        };
        if now() >= before.at + UPKEEP_INTERVAL
            || (before.report.state, before.has_spare, before.may_be_busy) != (self.last.state, has_spare, may_be_busy)
            || before.stall != self.stall
        {
            let (report, stall) = (self.last.clone(), self.stall.clone());
            let primary_limits = self.primary_limits;
            self.observation =
                Observation { at: now(), report, has_spare, stall, stalled_at, may_be_busy, primary_limits };
            // Without the file, no other process ends the server.
            let _ = self.instance.write_json(OBSERVED, &self.observation);
        }
    }

    fn decide(&self, goal: &Goal, server: Server<'_>) -> Decision {
        let facts = Facts {
            resource: &self.setup.resource,
            node: &self.setup.node,
            server,
            last: &self.last,
            idle_copy: self.history.idle_copy(),
            was_alone: self.was_alone,
            was_refused: self.was_refused,
            terminated_for: self.terminated.map(|at| now() - at),
            launch_error: self.startup.error.as_deref(),
        };
        decide(goal, &facts, &Evidence { own_writes: self.last.client_writes, ..self.evidence.clone() })
    }

    fn step_suspended(&mut self, goal: &Goal) -> Result<Report, String> {
        let _lock = marks::lock(&self.instance.directory)?;
        if !self.instance.has(SUSPENDED) {
            return Ok(self.last.clone());
        }
        // Somebody may have sent SIGCONT.
        self.instance.server.suspend();
        (self.session.client, self.answered_at) = (None, now());
        let Decision { step, report } = self.decide(goal, Server::Suspended);
        step.iter().for_each(|step| self.signal(step));
        Ok(report)
    }

    fn step_silent(&mut self, goal: &Goal, error: &Error, main: Pid, keeper: &mut Keeper) -> Result<Report, String> {
        self.stall = error.is_stall().then(|| error.to_string());
        let has_run = error.is_stall() && self.activity.observe(now(), Usage::of(main));
        let silence = Silence {
            error: &error.to_string(),
            process: main.as_raw_pid(),
            is_unreachable: matches!(error, Error::Io(_)),
            is_locked_out: error.is_locked_out(),
            is_promoted: self.instance.has(PROMOTED),
            is_own_child: self.child.is_some(),
            lasted: now() - self.answered_at.max(self.session.late_reply_at),
            is_working: has_run || error.is_busy(),
            busy_timeout: self.instance.line.busy_timeout,
        };
        self.is_excused = silence.is_excused();
        // A stop may have suspended the server during the query. Its successor acts on the next report.
        if self.instance.has(SUSPENDED) {
            return self.step_suspended(goal);
        }
        let Decision { step, report } = self.decide(goal, Server::Silent(silence));
        match step {
            Some(Step::Discard(approval)) => self.discard(approval, keeper)?,
            Some(step) => self.signal(&step),
            None => {}
        }
        Ok(report)
    }

    fn step_running(&mut self, goal: &Goal, main: Pid, keeper: &mut Keeper) -> Result<Report, String> {
        if now() >= self.next_login && self.observation.stall.is_none() {
            // The old login stays in use after a failure.
            let _ = self.instance.update_login(TIMEOUT);
            self.next_login = now() + UPKEEP_INTERVAL;
        }
        let was_demoted = self.instance.has(BY_HAND) && !self.instance.has(PROMOTED);
        let answer = self.query();
        let is_unloaded =
            answer.as_ref().map_or_else(|error| matches!(error, Error::Io(_)), |(_, info)| info.is_loading());
        if is_unloaded && wants_server(goal) && self.check_diagnosis(keeper) {
            return self.step_unloaded(goal, keeper, false);
        }
        let (mut client, info) = match answer {
            Ok(answer) => answer,
            Err(error) => return self.step_silent(goal, &error, main, keeper),
        };
        (self.answered_at, self.is_excused) = (now(), false);
        self.terminated.take_if(|_| *goal != Goal::Stop);
        if !info.is_at_least(MIN_VERSION) && *goal != Goal::Stop {
            return Err(format!("Redis {} is too old: install version 6.2 or later", info.text("redis_version")));
        }
        let before = self.last.position;
        self.last = self.describe(goal, &info, &keeper.storage)?;
        if before != self.last.position || info.is_linked() || info.is_writable() {
            keeper.forget_save();
        }
        // A full disk must not prevent a failover. The error is reported below.
        let _ = self.history.save_before_writes();
        client.deadline = now() + TIMEOUT;
        let acted = disk_fault(&mut client, &info).and_then(|disk| {
            self.access.update((&self.instance, &self.setup), (main, &mut client))?;
            self.last.disk = disk;
            self.act(goal, keeper, &mut client, &info)
        });
        self.session.client = acted.is_ok().then_some(client);
        let mut report = acted.unwrap_or_else(|why| self.last_with(self.last.state, why));
        if !info.is_writable() || !self.instance.has(BLOCKED) {
            report.warn(self.history.save().err().map(Finding::unsaved_record));
        }
        if was_demoted {
            self.instance.remove(BY_HAND);
        }
        self.upkeep(goal, &info, &keeper.storage);
        let works = matches!(report.state, CopyState::Streaming | CopyState::Writable) && report.detail.is_none();
        let is_unwritten =
            before.zip(report.position).is_some_and(|(old, new)| old.offset.abs_diff(new.offset) <= IDLE_OFFSET_GROWTH);
        if works && is_unwritten && !info.is_saving() {
            self.idle.enter(&[main.as_raw_pid()]);
        }
        Ok(report)
    }

    fn query(&mut self) -> Result<(Client, Info), Error> {
        let (instance, deadline) = (&self.instance, now() + TIMEOUT);
        let open = || instance.open(deadline.saturating_sub(now())).map(|(client, _)| client);
        self.session.query(deadline, open, &|client| instance.log_in(client))
    }

    fn describe(&mut self, goal: &Goal, info: &Info, storage: &Storage) -> Result<Report, String> {
        let report = Report { copy: Some(self.history.copy(info)), port: self.instance.port(), ..Report::default() };
        if info.is_loading() {
            let detail = Some(format!("loading data: {} MB", info.number("loading_loaded_bytes") >> 20));
            // A primary loads only for DEBUG RELOAD.
            let report =
                if info.is_writable() { self.last.clone() } else { Report { state: CopyState::Preparing, ..report } };
            return Ok(Report { detail: detail.map(Into::into), ..report });
        }
        let is_by_hand = self.instance.has(BY_HAND) || (info.is_writable() && !self.instance.has(PROMOTED));
        let other = if is_by_hand { Duty::PromotedByHand } else { Duty::Other };
        let (state, duty) = match goal {
            Goal::Lead { epoch, .. } if info.is_writable() => (CopyState::Writable, Duty::Primary(*epoch)),
            _ if info.is_writable() => (CopyState::Writable, other),
            Goal::Follow { primary, .. } if info.is_receiving() && host_index(info.upstream(), primary).is_some() => {
                (CopyState::Streaming, Duty::Replica(primary.generation, &self.evidence.primary))
            }
            Goal::Observe if info.is_receiving() => (CopyState::Streaming, other),
            _ => (CopyState::Standby, other),
        };
        if !self.history.knows(info) {
            let files = storage.fingerprint(info.has_log())?;
            migrate::mark_files(&self.setup.state_dir, &mut self.history, info, files);
            self.history.identify(info, files, storage.place_of_logs(info));
        }
        self.history.observe(info, duty);
        let state = if self.history.has_gaps() && !info.is_writable() { CopyState::Diverged } else { state };
        (self.startup, self.has_log) = (Startup::default(), Some(info.has_log()));
        self.was_alone = info.is_writable() && info.replica_offsets().next().is_none();
        let advice = "the server cannot save, and by default refuses writes; see its log, and check its disk";
        let is_outside =
            self.history.lineage().origin != Origin::Cluster && state == CopyState::Standby && info.keys() > 0;
        let outside = is_outside.then(|| format!("{} keys from outside the cluster", info.keys()));
        let detail = info.cannot_save().then(|| advice.to_owned()).or(outside).map(Diagnosis::from);
        self.primary_limits =
            if info.is_writable() { None } else { self.evidence.primary_eviction_limits.or(self.primary_limits) };
        let veto = self.primary_limits.and_then(|primary| eviction::veto(info, primary));
        let eviction_limits = Some(eviction::limits(info));
        let report = Report { state, detail, veto, eviction_limits, port: report.port, ..self.history.report(info) };
        self.changes.observe(info);
        let fork = match goal {
            Goal::Follow { .. } if state == CopyState::Streaming => None,
            Goal::Follow { .. } => fork_from_primary(&report, &self.evidence),
            _ => self.evidence.disputed_after,
        };
        Ok(Report { client_writes: fork.and_then(|after| self.changes.since(after, &report)), ..report })
    }

    fn upkeep(&mut self, goal: &Goal, info: &Info, storage: &Storage) {
        // The writes of a new primary must not wait for the disk.
        if now() < self.next_upkeep || info.is_loading() || (info.is_writable() && self.instance.has(BLOCKED)) {
            return;
        }
        self.next_upkeep = now() + UPKEEP_INTERVAL;
        self.instance.server.maintain_log();
        if *goal != Goal::Observe {
            self.keep_read_only(info);
        }
        let Ok(files) = storage.fingerprint(info.has_log()) else { return };
        if info.has_log() {
            // With `appendfsync always`, a second answer proves that the log is on disk as far as it was read. Files that
            // were read while a rewrite began or ended may be a mixture.
            let Ok((client, later)) = self.query() else { return };
            self.session.client = Some(client);
            if ["aof_rewrite_in_progress", "aof_rewrites"].iter().all(|name| info.text(name) == later.text(name)) {
                self.history.note_logs(files, info.is_writable());
            }
            return;
        }
        // An operator may have put a backup in place.
        let delay = info.number("rdb_last_save_time").checked_sub(files.modified);
        if info.text("rdb_saves") != "0" && delay.is_some_and(|delay| delay <= MAX_SAVE_DELAY) {
            self.history.note_snapshot(files);
        }
    }

    /// Without `replica-read-only`, a replica acknowledges writes that no other copy gets, and a demotion ends no writes.
    /// The server does not count those writes, so the replica is assumed to have some.
    fn keep_read_only(&mut self, info: &Info) {
        // After an error, the next query receives the late reply, or replaces the connection.
        if let Some(Ok(true)) = self.session.client.as_mut().map(Client::restore_read_only) {
            let _ = writeln!(io::stderr(), "restored replica-read-only yes, which had been turned off");
            self.history.note_gap(info);
        }
    }

    /// Decides on a server that has answered, and takes the step.
    fn act(&mut self, goal: &Goal, keeper: &mut Keeper, client: &mut Client, info: &Info) -> Result<Report, String> {
        let is_streaming = self.last.state == CopyState::Streaming;
        if is_streaming {
            self.retries = 0;
        }
        if is_streaming || info.is_copying() || info.is_loading() {
            self.linked_at = now();
        }
        // Finding the room reads the disk.
        let may_need_room = matches!(goal, Goal::Follow { .. }) && (!is_streaming || is_ordered(goal, self.last.copy));
        let save = keeper.check_save(info);
        let has_room = may_need_room && keeper.has_room(info);
        let answer = Answer {
            is_writable: info.is_writable(),
            is_blocked: self.instance.has(BLOCKED),
            is_loading: info.is_loading(),
            upstream: info.upstream(),
            is_linked: info.is_linked(),
            copied: info.is_copying().then(|| info.number("master_sync_read_bytes")),
            has_backlog: info.has_backlog(),
            has_gaps: self.history.has_gaps(),
            keys: info.keys(),
            unlinked_for: now() - self.linked_at,
            retries: self.retries,
            save,
            save_error: keeper.error.as_deref(),
            saves_at_exit: keeper.storage.saves_at_exit,
            is_set_aside: keeper.is_set_aside,
            has_room,
        };
        let Decision { step, report } = self.decide(goal, Server::Answering(answer));
        match step {
            None => {}
            Some(Step::Unblock) => {
                client.resume_writes()?;
                client.set_ping_period("1")?;
                self.instance.remove(BLOCKED);
            }
            Some(Step::Detach) => self.unless_promoted(|| client.detach())?,
            Some(Step::Save) => keeper.begin_save(client, info)?,
            Some(Step::SetAside(ground)) => keeper.set_aside(ground, info)?,
            Some(Step::Attach { host, port, is_retry, .. }) => {
                (self.linked_at, self.retries) = (now(), if is_retry { self.retries.saturating_add(1) } else { 0 });
                self.unless_promoted(|| client.call(&["REPLICAOF", &host, &port.to_string()]).map(drop))?;
            }
            Some(Step::Discard(approval)) => self.discard(approval, keeper)?,
            Some(step) => self.signal(&step),
        }
        Ok(report)
    }

    /// Takes a step that ends the server.
    fn signal(&mut self, step: &Step) {
        match *step {
            Step::Terminate(approval) => {
                self.terminated = Some(now());
                self.instance.end(Signal::TERM, approval);
            }
            Step::Kill(approval) => self.instance.end(Signal::KILL, approval),
            _ => {}
        }
    }

    fn discard(&mut self, approval: Approval, keeper: &mut Keeper) -> Result<(), String> {
        self.unless_promoted(|| {
            self.instance.server.main()?;
            // A large server needs longer to exit, but does nothing more after SIGKILL. The next launch waits for it.
            let _ = self.instance.server.kill(TIMEOUT);
            keeper.clear(approval)
        })?;
        self.history.note_discard();
        // The server's exit must not count as a failed launch.
        (self.startup, self.terminated, self.has_log) = (Startup::default(), Some(now()), None);
        Ok(())
    }

    fn unless_promoted<E: Into<String>>(&self, change: impl FnOnce() -> Result<(), E>) -> Result<(), String> {
        let _lock = marks::lock(&self.instance.directory)?;
        if self.instance.has(PROMOTED) { Ok(()) } else { change().map_err(Into::into) }
    }
}
