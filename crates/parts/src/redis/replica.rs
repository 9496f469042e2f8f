//! Keeps the server running as a replica of the present primary, and reports its state.

mod ending;
mod follow;

use std::process::Child;
use std::time::Duration;

use hastmon_replica::{
    Approval, CopyState, DiskFault, Evidence, Goal, Ground, Origin, Rebuild, Refusal, Replica, Report,
};
use rustix::process::Pid;

use self::follow::host_index;
use super::audit;
use super::client::{Client, Error, Info};
use super::history::{Duty, History};
use super::instance::{BLOCKED, BY_HAND, Instance, OBSERVED, Observation, PROMOTED, SUSPENDED};
use super::keep::Keeper;
use super::settings::{REPLICATION_USER, RedisLine};
use super::storage::Storage;
use crate::audit::Auditor;
use crate::program::now;
use crate::replica::ReplicaSetup;

/// The time limit for the commands of one step.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between two launches of a server that does not come up.
const RELAUNCH_PAUSE: Duration = Duration::from_secs(3);
/// The most seconds between the last write to a snapshot and the server's record of it. The file is synced in between.
const MAX_SAVE_DELAY: u64 = 10;
/// The interval for recording the data files and limiting the log. An append-only file is synced as often by default.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The first version that can pause writes alone.
const MIN_VERSION: [u32; 2] = [6, 2];

/// This node's copy of a Redis or Valkey data set.
pub struct RedisReplica {
    instance: Instance,
    setup: ReplicaSetup,
    history: History,
    auditor: Auditor,
    evidence: Evidence,
    keeper: Option<Keeper>,
    child: Option<Child>,
    client: Option<Client>,
    /// The state of the server that is running now, as of its last answer.
    last: Report,
    /// Whether the server was a primary without a streaming replica then.
    was_alone: bool,
    /// Whether the server writes an append-only file, once that is known.
    has_log: Option<bool>,
    /// The act that this step has begun.
    approved: Option<Approval>,
    was_refused: bool,
    /// Whether the server has failed to connect to one of the primary's addresses.
    is_retrying: bool,
    /// When the server was last asked to exit.
    terminated: Option<Duration>,
    /// Why the last launch failed.
    launch_error: Option<String>,
    next_launch: Duration,
    next_upkeep: Duration,
    next_login: Duration,
    observation: Observation,
    answered_at: Duration,
    /// When the link to the primary last worked, or was given a new address.
    linked_at: Duration,
}

impl Replica for RedisReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        let mut keeper = self.instance.storage().map(|storage| {
            self.keeper.take().filter(|keeper| keeper.storage == storage).unwrap_or_else(|| Keeper::new(storage))
        });
        let report = self.instance.server.main().and_then(|main| match main {
            Some(_) if self.instance.has(SUSPENDED) => self.step_suspended(goal),
            Some(main) => self.step_running(goal, main, keeper.as_mut().map_err(|why| why.clone())?),
            None => self.step_down(goal, keeper.as_mut().ok()),
        });
        let report = report.unwrap_or_else(|why| self.last_with(CopyState::Failed, why));
        self.share_observation(goal);
        (self.keeper, self.was_refused) = (keeper.ok(), report.refused.is_some());
        let works = matches!(report.state, CopyState::Streaming | CopyState::Writable);
        let kept = self.keeper.as_mut().map(|keeper| keeper.maintain(works)).unwrap_or_default();
        let report = self.auditor.complete(report, &self.evidence, |_| {
            let (line, setup) = (self.instance.line.clone(), self.setup.clone());
            move || audit::sample(&Instance::new(line, &setup.resource, &setup.node, setup.launcher))
        });
        let approved = self.approved.take().filter(|approval| approval.ground != Ground::Empty);
        Report { kept, approved: approved.map(|approval| (approval.act, approval.ground)), ..report }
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
        let Observation { report: last, has_spare, .. } = instance.read_json(OBSERVED).unwrap_or_default();
        Self {
            instance,
            auditor: Auditor::new(&setup),
            history: History::open(&setup.state_dir),
            setup,
            child: None,
            client: None,
            evidence: Evidence::default(),
            keeper: None,
            was_alone: last.state == CopyState::Writable && !has_spare,
            last,
            has_log: None,
            approved: None,
            was_refused: false,
            is_retrying: false,
            observation: Observation::default(),
            terminated: None,
            launch_error: None,
            next_launch: Duration::ZERO,
            next_upkeep: Duration::ZERO,
            next_login: Duration::ZERO,
            answered_at: now(),
            linked_at: now(),
        }
    }

    fn last_with(&self, state: CopyState, detail: impl Into<String>) -> Report {
        Report { state, detail: Some(detail.into()), ..self.last.clone() }
    }

    fn share_observation(&mut self, goal: &Goal) {
        let (before, has_spare) = (&self.observation, self.has_spare(goal));
        if now() >= before.at + UPKEEP_INTERVAL
            || (before.report.state, before.has_spare) != (self.last.state, has_spare)
        {
            self.observation = Observation { at: now(), report: self.last.clone(), has_spare };
            // Without the file, no other process ends the server.
            let _ = self.instance.write_json(OBSERVED, &self.observation);
        }
    }

    fn refuse(&self, state: CopyState, what: &str, refusal: Refusal) -> Report {
        let detail = format!("{what}; {}", refusal.explain(&self.setup.resource, &self.setup.node));
        Report { refused: Some(refusal), ..self.last_with(state, detail) }
    }

    /// Whether an operator wants this very copy replaced.
    fn is_ordered(&self, goal: &Goal) -> bool {
        matches!(goal, Goal::Follow { rebuild: Rebuild::Replace(copy), .. } if Some(*copy) == self.last.copy)
    }

    fn step_down(&mut self, goal: &Goal, keeper: Option<&mut Keeper>) -> Result<Report, String> {
        if let Some((keeper, has_log)) = keeper.zip(self.has_log.take()) {
            keeper.forget_save();
            if self.terminated.is_some() {
                self.history.note_exit(keeper.storage.fingerprint(has_log)?);
                // A full disk must not keep the server from starting again. The next step with a server reports it.
                let _ = self.history.save();
            }
        }
        let was_up = std::mem::take(&mut self.last).position.is_some() | self.terminated.take().is_some();
        self.client = None;
        let exit = self.child.take().and_then(|mut child| child.wait().ok());
        if was_up {
            self.next_launch = Duration::ZERO;
        } else if let Some(exit) = exit {
            self.launch_error = Some(format!("the server does not start ({exit}): {}", self.instance.last_messages()));
        }
        if !matches!(goal, Goal::Standby | Goal::Follow { .. }) {
            return Ok(Report::default());
        }
        if now() >= self.next_launch {
            match self.instance.launch(&self.setup) {
                Ok(child) => self.child = Some(child),
                Err(why) => self.launch_error = Some(why),
            }
            (self.next_launch, self.answered_at) = (now() + RELAUNCH_PAUSE, now());
        }
        self.launch_error.clone().map_or_else(|| Ok(self.last_with(CopyState::Preparing, "starting the server")), Err)
    }

    fn step_running(&mut self, goal: &Goal, main: Pid, keeper: &mut Keeper) -> Result<Report, String> {
        if now() >= self.next_login {
            // The old login stays in use after a failure.
            let _ = self.instance.update_login(TIMEOUT);
            self.next_login = now() + UPKEEP_INTERVAL;
        }
        let was_demoted = self.instance.has(BY_HAND) && !self.instance.has(PROMOTED);
        let (mut client, info) = match self.query() {
            Ok(answer) => answer,
            Err(error) => return self.unanswered(goal, &error, main),
        };
        self.answered_at = now();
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
        let _ = self.history.save_generations();
        client.deadline = now() + TIMEOUT;
        let acted = disk_fault(&mut client, &info).and_then(|disk| {
            self.last.disk = disk;
            self.act(goal, keeper, &mut client, &info)
        });
        self.client = acted.is_ok().then_some(client);
        let mut report = acted.unwrap_or_else(|why| self.last_with(self.last.state, why));
        if !info.is_writable() || !self.instance.has(BLOCKED) {
            report.detail = self.history.save().err().or(report.detail);
        }
        if was_demoted {
            self.instance.remove(BY_HAND);
        }
        self.upkeep(&info, &keeper.storage);
        Ok(report)
    }

    /// Asks for the server's state. The connection is kept, so that it also works when all others are in use.
    fn query(&mut self) -> Result<(Client, Info), Error> {
        let deadline = now() + TIMEOUT;
        if let Some(mut client) = self.client.take() {
            client.deadline = deadline;
            if let Ok(info) = client.info() {
                return Ok((client, info));
            }
        }
        let mut client = self.instance.connect(deadline.saturating_sub(now()))?;
        // The secret may have changed since the server was launched.
        if let Some(password) = &self.setup.password
            && self.instance.line.load().is_ok_and(|(settings, _)| settings.takes_users())
        {
            client.call_if_allowed(&["ACL", "SETUSER", REPLICATION_USER, "resetpass", &format!(">{password}")])?;
            client.call_if_allowed(&["CONFIG", "SET", "masterauth", password])?;
        }
        client.info().map(|info| (client, info))
    }

    fn describe(&mut self, goal: &Goal, info: &Info, storage: &Storage) -> Result<Report, String> {
        let report = Report { copy: Some(self.history.copy(info)), port: self.instance.port(), ..Report::default() };
        if info.is_loading() {
            let detail = Some(format!("loading data: {} MB", info.number("loading_loaded_bytes") >> 20));
            // A primary loads only for DEBUG RELOAD.
            let report =
                if info.is_writable() { self.last.clone() } else { Report { state: CopyState::Preparing, ..report } };
            return Ok(Report { detail, ..report });
        }
        let is_by_hand = self.instance.has(BY_HAND) || (info.is_writable() && !self.instance.has(PROMOTED));
        let other = if is_by_hand { Duty::PromotedByHand } else { Duty::Other };
        let (state, duty) = match goal {
            Goal::Lead { epoch, .. } if info.is_writable() => (CopyState::Writable, Duty::Primary(*epoch)),
            _ if info.is_writable() => (CopyState::Writable, other),
            Goal::Follow { primary, .. } if info.is_receiving() && host_index(info, primary).is_some() => {
                (CopyState::Streaming, Duty::Replica(primary.generation, &self.evidence.primary.branches))
            }
            Goal::Observe if info.is_receiving() => (CopyState::Streaming, other),
            _ => (CopyState::Standby, other),
        };
        if !self.history.knows(info) {
            self.history.identify(info, storage.fingerprint(info.has_log())?, storage.place_of_logs(info));
        }
        self.history.observe(info, duty);
        (self.launch_error, self.has_log) = (None, Some(info.has_log()));
        self.was_alone = info.is_writable() && info.replica_offsets().next().is_none();
        let advice = "the server cannot save, and by default refuses writes; see its log, and check its disk";
        let (lineage, copy) = (self.history.lineage(), Some(self.history.copy(info)));
        let is_outside = lineage.origin != Origin::Cluster && state == CopyState::Standby && info.keys() > 0;
        let outside = is_outside.then(|| format!("{} keys from outside the cluster", info.keys()));
        let detail = info.cannot_save().then(|| advice.to_owned()).or(outside);
        Ok(Report { state, detail, copy, position: Some(lineage.position()), ancestry: lineage.ancestry(), ..report })
    }

    fn upkeep(&mut self, info: &Info, storage: &Storage) {
        if now() < self.next_upkeep || info.is_loading() {
            return;
        }
        self.next_upkeep = now() + UPKEEP_INTERVAL;
        self.instance.server.maintain_log();
        let Ok(files) = storage.fingerprint(info.has_log()) else { return };
        let are_current = if info.has_log() {
            // After a full synchronization, the log has the old data until it is rewritten.
            info.number("aof_rewrite_in_progress") == 0 && info.number("aof_rewrite_scheduled") == 0
        } else {
            // An operator may have put a backup in place.
            let delay = info.number("rdb_last_save_time").checked_sub(files.modified);
            info.text("rdb_saves") != "0" && delay.is_some_and(|delay| delay <= MAX_SAVE_DELAY)
        };
        if are_current {
            self.history.note_files(files);
        }
    }

    fn act(&mut self, goal: &Goal, keeper: &mut Keeper, client: &mut Client, info: &Info) -> Result<Report, String> {
        match goal {
            Goal::Lead { wait_for: Some(_), .. } if info.is_writable() && self.instance.has(BLOCKED) => {
                client.resume_writes()?;
                client.set_ping_period("1")?;
                self.instance.remove(BLOCKED);
            }
            _ if info.is_writable() => {}
            Goal::Stop => return self.stop(keeper, client, info),
            _ if info.is_loading() => {}
            // A link that is up stays, because a primary that is stopping may still send its last writes.
            Goal::Standby if !info.is_linked() => _ = self.detach(client, info)?,
            Goal::Follow { primary, .. } => return self.follow((goal, primary), keeper, client, info),
            _ => {}
        }
        Ok(self.last.clone())
    }

    /// Keeps the server's data from changing. Returns whether it may have changed since `info`.
    fn detach(&self, client: &mut Client, info: &Info) -> Result<bool, String> {
        if info.is_attached() { self.unless_promoted(|| client.detach()).map(|()| true) } else { Ok(false) }
    }

    fn unless_promoted<E: Into<String>>(&self, change: impl FnOnce() -> Result<(), E>) -> Result<(), String> {
        let _lock = self.instance.lock()?;
        if self.instance.has(PROMOTED) { Ok(()) } else { change().map_err(Into::into) }
    }
}
