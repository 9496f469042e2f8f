//! Drives a user's script that replicates, through its events `position`, `follow` and `stop`. The worker sends
//! `promote` and `demote` (see [`Script`](crate::exec::Script)). `docs/replicating-scripts.md` has the contract.

mod position;

use std::process::{Child, Command};
use std::time::Duration;

use hastmon_replica::{CopyState, Goal, Rebuild, Replica, Report};
use rustix::process::kill_process_group;

pub use self::position::parse_position;
use crate::process::{Owner, Server};
use crate::program::{self, now, sleep};
use crate::replica::ReplicaSetup;

/// The time limit of `position`. It is below the time after which the daemon replaces a silent replica helper.
pub const POSITION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before an event is repeated that has not had its effect.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// How long a step waits for an event that it has started. The copy cannot be promoted during a longer one.
const QUICK_CALL: Duration = Duration::from_millis(700);
/// The interval for polling a running event.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// This node's copy of the data that a script replicates.
pub struct ScriptReplica {
    path: String,
    setup: ReplicaSetup,
    /// The running `follow` or `stop`. It has its own session, so a server that it starts outlives the helper.
    job: Server,
    child: Option<Child>,
    /// The goal of the latest `follow` or `stop`.
    applied: Option<Goal>,
    /// Why that event failed.
    failure: Option<String>,
    retry_at: Duration,
    /// The goal `Stop` was reached. Whatever starts the copy after that, such as `test-exec`, is left alone.
    has_stopped: bool,
}

impl Replica for ScriptReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        let is_obsolete = *goal != Goal::Observe && !self.applied.as_ref().is_some_and(|old| is_same_work(old, goal));
        if is_obsolete {
            self.abort();
        }
        self.reap(Duration::ZERO);
        self.job.maintain_log();
        let mut report = self.position();
        if self.child.is_none() && !self.has_stopped && self.is_due(goal, report.state) {
            self.begin(goal, &report);
            self.reap(QUICK_CALL);
            report = self.position();
        }
        self.has_stopped |= *goal == Goal::Stop && matches!(report.state, CopyState::Down | CopyState::Empty);
        if self.child.is_some() && report.state != CopyState::Writable {
            report.state = CopyState::Preparing;
            report.detail.get_or_insert_with(|| format!("the script's {} event is running", self.event()));
        }
        Report { detail: self.failure.clone().or(report.detail), ..report }
    }
}

impl ScriptReplica {
    /// Creates the replica without running the script.
    #[must_use]
    pub fn new(path: String, setup: ReplicaSetup) -> Self {
        let job = Server::new(Owner { resource: &setup.resource, node: &setup.node, number: 1 }, setup.launcher);
        Self {
            path,
            setup,
            job,
            child: None,
            applied: None,
            failure: None,
            retry_at: Duration::ZERO,
            has_stopped: false,
        }
    }

    fn event(&self) -> &'static str {
        if self.applied == Some(Goal::Stop) { "stop" } else { "follow" }
    }

    fn variables(&self, event: &str) -> Vec<(&'static str, String)> {
        let ReplicaSetup { resource, node, password, .. } = self.setup.clone();
        let mut all = vec![("HASTMON_EVENT", event.to_owned()), ("HASTMON_RESOURCE", resource), ("HASTMON_NODE", node)];
        all.push(("HASTMON_PASSWORD", password.unwrap_or_default()));
        all.extend(std::env::var("LC_ALL").map(|locale| ("LC_ALL", locale)));
        all
    }

    fn position(&self) -> Report {
        let mut command = Command::new(&self.path);
        command.args(["position", &self.setup.resource]).envs(self.variables("position"));
        let report = match program::run(&mut command, Some(POSITION_TIMEOUT)) {
            Ok(ran) if ran.succeeded() => parse_position(&ran.output),
            Ok(ran) if ran.status.is_none() => Err(format!("timed out after {} s", POSITION_TIMEOUT.as_secs())),
            Ok(ran) => Err(ran.reason()),
            Err(error) => Err(error.to_string()),
        };
        let detail = |why| Some(format!("{} position: {why}", self.path));
        report.unwrap_or_else(|why| Report { state: CopyState::Failed, detail: detail(why), ..Report::default() })
    }

    fn is_due(&self, goal: &Goal, state: CopyState) -> bool {
        let is_reached = match (goal, state) {
            (Goal::Observe | Goal::Lead { .. }, _) | (_, CopyState::Writable) => return false,
            (Goal::Stop, _) => matches!(state, CopyState::Down | CopyState::Empty),
            (Goal::Standby, _) => !matches!(state, CopyState::Down | CopyState::Failed),
            (Goal::Follow { .. }, _) => matches!(state, CopyState::Streaming | CopyState::Preparing),
        };
        self.applied.as_ref() != Some(goal) || ((!is_reached || self.failure.is_some()) && now() >= self.retry_at)
    }

    fn begin(&mut self, goal: &Goal, report: &Report) {
        self.applied = Some(goal.clone());
        let mut variables = self.variables(self.event());
        let mut argv = vec![self.path.clone(), self.event().to_owned(), self.setup.resource.clone()];
        if let Goal::Follow { primary, rebuild } = goal {
            argv.push(primary.member.node.clone());
            argv.extend(primary.hosts.iter().cloned());
            let rebuild = match rebuild {
                Rebuild::Forbidden => "forbidden",
                Rebuild::Replace(copy) if report.copy == Some(*copy) => "requested",
                Rebuild::Replace(_) | Rebuild::IfNeeded => "allowed",
            };
            variables.push(("HASTMON_REBUILD", rebuild.to_owned()));
            variables.push(("HASTMON_PRIMARY_EPOCH", primary.epoch.to_string()));
            variables.extend(primary.port.map(|port| ("HASTMON_PRIMARY_PORT", port.to_string())));
        }
        self.retry_at = now() + RETRY_PAUSE;
        match self.job.launch(&argv, None, |command| _ = command.envs(variables)) {
            Ok(child) => self.child = Some(child),
            Err(why) => self.failure = Some(why),
        }
    }

    /// Records the result of the running event, if it ends `within` this time.
    fn reap(&mut self, within: Duration) {
        let until = now() + within;
        while let Some(child) = &mut self.child {
            if let Ok(Some(exit)) = child.try_wait() {
                let failure = || format!("{} {} failed ({exit}): {}", self.path, self.event(), self.job.last_output());
                self.failure = (!exit.success()).then(failure);
                (self.child, self.retry_at) = (None, now() + RETRY_PAUSE);
            } else if now() >= until {
                return;
            } else {
                sleep(POLL_INTERVAL);
            }
        }
    }

    /// Kills the running event, even that of an earlier helper. What finished events have started keeps running.
    fn abort(&mut self) {
        if let Ok(Some(main)) = self.job.main() {
            let _ = kill_process_group(main, rustix::process::Signal::KILL);
        }
        self.reap(QUICK_CALL);
        (self.applied, self.failure, self.has_stopped) = (None, None, false);
    }
}

/// Whether an event that was started for `old` may continue under `new`.
fn is_same_work(old: &Goal, new: &Goal) -> bool {
    match (old, new) {
        (Goal::Follow { primary: old, .. }, Goal::Follow { primary: new, .. }) => old.member == new.member,
        (Goal::Standby, Goal::Follow { .. }) => true,
        _ => old == new,
    }
}
