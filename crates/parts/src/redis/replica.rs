//! Keeps the server running as a replica of the present primary, and reports its state.

use std::process::Child;
use std::time::Duration;

use hastmon_replica::{CopyId, CopyState, Goal, Rebuild, Replica, Report, Upstream};
use rustix::process::{Pid, Signal};

use super::client::{Client, Error, Info};
use super::history::History;
use super::hooks::HUNG_AFTER;
use super::instance::{BLOCKED, HUNG, Instance, PROMOTED};
use super::settings::{REPLICATION_USER, RedisLine, Settings};
use crate::process::Account;
use crate::program::now;
use crate::replica::ReplicaSetup;

/// The time limit for the commands of one step.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between two launches of a server that does not come up.
const RELAUNCH_PAUSE: Duration = Duration::from_secs(3);
/// The interval for repeating SIGTERM. The server ignores the signal if it cannot save.
const TERMINATE_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// A link that has been silent for more seconds than this is not streaming. The primary sends a ping each second.
const MAX_SILENT_SECONDS: u64 = 3;
/// The time after which the primary's next address is tried. By default it delays a full synchronization by 5 s.
const NEXT_HOST_AFTER: Duration = Duration::from_secs(10);
/// The interval for saving the position and limiting the log. An append-only file is synced as often by default.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The first version that can pause writes alone.
const MIN_VERSION: [u32; 2] = [6, 2];

/// This node's copy of a Redis or Valkey data set.
pub struct RedisReplica {
    instance: Instance,
    setup: ReplicaSetup,
    history: History,
    child: Option<Child>,
    client: Option<Client>,
    /// The last report on the server that is running now.
    last: Report,
    /// When the server was last asked to exit.
    terminated: Option<Duration>,
    /// Why the last launch failed.
    launch_error: Option<String>,
    next_launch: Duration,
    next_upkeep: Duration,
    answered_at: Duration,
    /// When the link to the primary last worked, or was given a new address.
    linked_at: Duration,
}

impl Replica for RedisReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        let report = self.instance.server.main().and_then(|main| match main {
            Some(main) => self.step_running(goal, main),
            None => self.step_down(goal),
        });
        report.unwrap_or_else(|why| self.last_with(CopyState::Failed, why))
    }
}

impl RedisReplica {
    /// Creates the replica without touching the server.
    #[must_use]
    pub fn new(line: RedisLine, setup: ReplicaSetup) -> Self {
        Self {
            instance: Instance::new(line, &setup.resource, &setup.node, setup.launcher),
            history: History::open(&setup.state_dir),
            setup,
            child: None,
            client: None,
            last: Report::default(),
            terminated: None,
            launch_error: None,
            next_launch: Duration::ZERO,
            next_upkeep: Duration::ZERO,
            answered_at: now(),
            linked_at: now(),
        }
    }

    fn last_with(&self, state: CopyState, detail: impl Into<String>) -> Report {
        Report { state, detail: Some(detail.into()), ..self.last.clone() }
    }

    fn step_down(&mut self, goal: &Goal) -> Result<Report, String> {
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

    fn step_running(&mut self, goal: &Goal, main: Pid) -> Result<Report, String> {
        let answer = self.query();
        let is_writable = answer.as_ref().map_or_else(|_| self.instance.has(PROMOTED), |(_, info)| info.is_writable());
        if *goal == Goal::Stop && !is_writable {
            if self.terminated.is_none_or(|at| now() - at >= TERMINATE_AGAIN_AFTER) {
                self.terminated = Some(now());
                self.last.position.into_iter().for_each(|position| self.history.save_position(position));
                self.instance.server.signal(Signal::TERM);
            }
            return Ok(self.last_with(CopyState::Preparing, format!("waiting for process {main} to save and exit")));
        }
        let (mut client, info) = match answer {
            Ok(answer) => answer,
            Err(error) => return self.unanswered(&error, main),
        };
        if now() - self.answered_at >= HUNG_AFTER {
            self.instance.remove(HUNG);
        }
        self.answered_at = now();
        self.last = self.describe(goal, &info)?;
        if self.last.position.is_some() {
            self.launch_error = None;
            self.upkeep(&info);
            if let Goal::Follow { primary, rebuild } = goal {
                self.join(&info, primary, *rebuild)?;
            }
            // A full disk must not prevent a failover.
            let saved = self.history.save();
            client.deadline = now() + TIMEOUT;
            let acted = self.act(goal, &mut client, &info);
            self.last.detail = acted.clone().and(saved).err().or(self.last.detail.take());
            if acted.is_err() {
                return Ok(self.last.clone());
            }
        }
        self.client = Some(client);
        Ok(self.last.clone())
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
            && Settings::read(&self.instance.line.config).is_ok_and(|settings| settings.takes_users())
        {
            client.call_if_allowed(&["ACL", "SETUSER", REPLICATION_USER, "resetpass", &format!(">{password}")])?;
            client.call_if_allowed(&["CONFIG", "SET", "masterauth", password])?;
        }
        client.info().map(|info| (client, info))
    }

    fn unanswered(&self, error: &Error, main: Pid) -> Result<Report, String> {
        if now() - self.answered_at >= HUNG_AFTER && !error.is_full() {
            if self.instance.has(PROMOTED) {
                let _ = self.instance.write(HUNG, "");
            }
            return Err(format!("{error} (process {main})"));
        }
        match (&self.launch_error, self.instance.has(PROMOTED)) {
            (Some(why), _) => Err(why.clone()),
            (None, true) if self.last.copy.is_some() => Ok(self.last_with(self.last.state, error.to_string())),
            (None, _) if matches!(error, Error::Io(_)) => {
                Ok(self.last_with(CopyState::Preparing, "waiting for the server"))
            }
            (None, _) => Ok(self.last_with(CopyState::Preparing, error.to_string())),
        }
    }

    fn describe(&mut self, goal: &Goal, info: &Info) -> Result<Report, String> {
        let version = info.text("redis_version");
        if version.split('.').map(|number| number.parse::<u32>().unwrap_or_default()).lt(MIN_VERSION) {
            return Err(format!("Redis {version} is too old: install version 6.2 or later"));
        }
        // The run ID is random, and new at each start.
        let copy = info.text("run_id").get(..16).and_then(|id| u64::from_str_radix(id, 16).ok()).map(CopyId);
        let report = Report { copy, port: self.instance.port(), ..Report::default() };
        if info.number("loading") == 1 {
            let detail = Some(format!("loading data: {} MB", info.number("loading_loaded_bytes") >> 20));
            return Ok(Report { state: CopyState::Preparing, detail, ..report });
        }
        let state = match goal {
            Goal::Lead { epoch, .. } if info.is_writable() => {
                self.history.record_primary(info, *epoch);
                CopyState::Writable
            }
            _ if info.is_writable() => CopyState::Writable,
            Goal::Follow { primary, .. } if is_receiving(info) && host_index(info, primary).is_some() => {
                self.history.record_replica(info, primary.generation);
                CopyState::Streaming
            }
            Goal::Observe if is_receiving(info) => CopyState::Streaming,
            _ => CopyState::Standby,
        };
        let advice = "the server cannot save, and by default refuses writes; see its log, and check its disk";
        let detail = info.cannot_save().then(|| advice.to_owned());
        Ok(Report { state, detail, position: Some(self.history.position(info)), ..report })
    }

    fn upkeep(&mut self, info: &Info) {
        if now() >= self.next_upkeep {
            self.next_upkeep = now() + UPKEEP_INTERVAL;
            self.instance.server.maintain_log();
            if let Some(position) = self.last.position.filter(|_| info.number("aof_enabled") == 1) {
                self.history.save_position(position);
            }
        }
    }

    /// Refuses to overwrite data that was on this node before it became a replica for the first time.
    fn join(&mut self, info: &Info, primary: &Upstream, rebuild: Rebuild) -> Result<(), String> {
        if !self.history.has_joined() && info.keys() > 0 && self.last.copy.map(Rebuild::Replace) != Some(rebuild) {
            return Err(format!(
                "the server has data of its own (keys: {}); to replace it with that of {}, run on {}: hastmonctl replica rebuild {}",
                info.keys(),
                primary.member.node,
                self.setup.node,
                self.setup.resource
            ));
        }
        self.history.join();
        Ok(())
    }

    fn act(&mut self, goal: &Goal, client: &mut Client, info: &Info) -> Result<(), String> {
        match goal {
            Goal::Lead { wait_for: Some(_), .. } if info.is_writable() && self.instance.has(BLOCKED) => {
                client.resume_writes()?;
                self.instance.remove(BLOCKED);
            }
            _ if info.is_writable() => {}
            // A link that is up stays, because a primary that is stopping may still send its last writes.
            Goal::Standby if !info.is_linked() && info.number("master_port") != 0 => {
                self.unless_promoted(|| client.detach())?;
            }
            Goal::Follow { rebuild: Rebuild::Replace(copy), .. } if Some(*copy) == self.last.copy => self.discard()?,
            Goal::Follow { primary, .. } => self.follow(primary, client, info)?,
            _ => {}
        }
        Ok(())
    }

    fn unless_promoted<E: Into<String>>(&self, change: impl FnOnce() -> Result<(), E>) -> Result<(), String> {
        let _lock = self.instance.lock()?;
        if self.instance.has(PROMOTED) { Ok(()) } else { change().map_err(Into::into) }
    }

    /// Kills the server and sets its snapshot aside. The next one has no replication ID, so it copies everything.
    fn discard(&mut self) -> Result<(), String> {
        let settings = Settings::read(&self.instance.line.config)?;
        let (snapshot, account) = (settings.snapshot(), self.instance.line.account(&settings)?);
        self.unless_promoted(|| {
            self.instance.server.kill(TIMEOUT)?;
            // The server's user chooses this path, so only a file of that user may be renamed.
            if Account::owner_of(&snapshot) != Ok(account) {
                return Ok(());
            }
            std::fs::rename(&snapshot, snapshot.with_extension("replaced"))
                .map_err(|error| format!("cannot rename {}: {error}", snapshot.display()))
        })?;
        self.last.state = CopyState::Preparing;
        Ok(())
    }

    fn follow(&mut self, primary: &Upstream, client: &mut Client, info: &Info) -> Result<(), String> {
        let (node, index) = (&primary.member.node, host_index(info, primary));
        if index.is_some() && (is_receiving(info) || info.number("master_sync_in_progress") == 1) {
            self.linked_at = now();
            let copied = info.number("master_sync_read_bytes") >> 20;
            if !info.is_linked() {
                self.last.detail = Some(format!("copying all data from {node}: {copied} MB"));
            }
            return Ok(());
        }
        self.last.detail = Some(format!("connecting to {node}; if this lasts, see the server's log"));
        if index.is_some() && now() - self.linked_at < NEXT_HOST_AFTER {
            return Ok(());
        }
        let host = index.and_then(|index| primary.hosts.get(index + 1)).or(primary.hosts.first());
        let (host, port) = host.zip(primary.port).ok_or_else(|| format!("the address of {node} is unknown"))?;
        self.linked_at = now();
        self.unless_promoted(|| client.call(&["REPLICAOF", host, &port.to_string()]).map(drop))
    }
}

fn is_receiving(info: &Info) -> bool {
    info.is_linked() && info.number("master_last_io_seconds_ago") <= MAX_SILENT_SECONDS
}

/// Which of the primary's addresses the server uses, if any.
fn host_index(info: &Info, primary: &Upstream) -> Option<usize> {
    let index = primary.hosts.iter().position(|host| host == info.text("master_host"));
    index.filter(|_| primary.port.map(u64::from) == Some(info.number("master_port")))
}
