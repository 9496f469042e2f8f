//! Drives a user's script that replicates, through its events `position`, `follow` and `stop`. The worker sends
//! `promote` and `demote` (see [`Script`](crate::exec::Script)). `docs/replicating-scripts.md` has the contract.

mod migrate;
mod position;
mod record;

use std::process::{Child, Command};
use std::time::Duration;

use hastmon_replica::{
    Act, Approval, CopyState, Diagnosis, Evidence, Finding, Goal, Ground, Rebuild, Refusal, Replica, Report,
};
use hastmon_sys::program::{self, now, sleep};
use rustix::process::kill_process_group;

pub use self::position::parse_position;
use self::position::{Answer, parse_answer};
use self::record::Record;
use crate::process::{Owner, Server};
use crate::store::replica::ReplicaSetup;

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
    evidence: Evidence,
    record: Record,
    /// The record as it is on disk.
    saved: Option<Record>,
    /// The running `follow` or `stop`. It has its own session, so a server that it starts outlives the helper.
    job: Server,
    child: Option<Child>,
    /// The goal of the latest `follow` or `stop`.
    applied: Option<Goal>,
    /// The approval under which that event runs.
    approval: Option<Approval>,
    /// Why that event failed.
    failure: Option<String>,
    refused: Option<Refusal>,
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
        let (mut answer, mut is_rebuilt) = self.observe(goal);
        let (state, verdict) = (answer.report.state, self.record.judge(goal, &answer, &self.evidence));
        let (approval, refusal) = (verdict.and_then(Result::ok), verdict.and_then(Result::err));
        if approval.is_some() && self.approval.is_none() {
            self.retry_at = Duration::ZERO;
        }
        let is_stop_refused = *goal == Goal::Stop && refusal.is_some();
        let mut approved = self.approval.filter(|_| is_rebuilt);
        if self.child.is_none() && !self.has_stopped && !is_stop_refused && self.is_due(goal, state) {
            self.begin(goal, &answer.report, approval);
            self.reap(QUICK_CALL);
            (answer, is_rebuilt) = self.observe(goal);
            approved = approved.or(approval.filter(|_| is_rebuilt || *goal == Goal::Stop));
        }
        let mut report = answer.report;
        report.warn(self.save_record().err().map(Finding::unsaved_record));
        report.approved = approved.filter(|it| it.ground != Ground::Empty).map(|it| (it.act, it.ground));
        // A copy that can follow needs no rebuild. The refusal stays while `follow` is repeated.
        let is_stuck = is_stop_refused || state == CopyState::Diverged || self.failure.is_some();
        let still_waits = self.refused.is_some() && report.state != CopyState::Streaming;
        self.refused = refusal.filter(|refusal| refusal.needs_operator() && (is_stuck || still_waits));
        self.has_stopped |= *goal == Goal::Stop && matches!(report.state, CopyState::Down | CopyState::Empty);
        if self.child.is_some() && report.state != CopyState::Writable {
            report.state = CopyState::Preparing;
            report.detail.get_or_insert_with(|| format!("the script's {} event is running", self.event()).into());
        }
        let refusal = self.refused.map(|refusal| refusal.explain(&self.setup.resource, &self.setup.node));
        let details = refusal.into_iter().chain(self.failure.clone().map(Diagnosis::from).or(report.detail));
        Report {
            detail: details.reduce(|first, second| Diagnosis { text: format!("{} ({second})", first.text), ..first }),
            refused: self.refused,
            ..report
        }
    }

    fn set_evidence(&mut self, evidence: &Evidence) {
        self.evidence.clone_from(evidence);
    }
}

impl ScriptReplica {
    /// Creates the replica without running the script.
    #[must_use]
    pub fn new(path: String, setup: ReplicaSetup) -> Self {
        let job = Server::new(Owner { resource: &setup.resource, node: &setup.node, number: 1 }, setup.launcher);
        Self {
            path,
            evidence: Evidence::default(),
            record: Record::read(&setup.state_dir).unwrap_or_else(|| migrate::first_record(&setup.state_dir)),
            saved: None,
            approval: None,
            refused: None,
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

    /// Runs `position`. Also returns whether the script has begun a rebuild.
    fn observe(&mut self, goal: &Goal) -> (Answer, bool) {
        let mut answer = self.position();
        let has_followed = self.applied.is_some() && matches!(goal, Goal::Standby | Goal::Follow { .. });
        let is_rebuilt = self.child.is_none() && self.record.observe(goal, &answer.report, has_followed);
        answer.report.ancestry.origin = self.record.origin(&answer.report);
        (answer, is_rebuilt)
    }

    fn save_record(&mut self) -> Result<(), String> {
        if self.saved != Some(self.record) {
            self.record.write(&self.setup.state_dir)?;
            self.saved = Some(self.record);
        }
        Ok(())
    }

    fn position(&self) -> Answer {
        let mut command = Command::new(&self.path);
        command.args(["position", &self.setup.resource]).envs(self.variables("position"));
        let report = match program::run(&mut command, Some(POSITION_TIMEOUT)) {
            Ok(ran) if ran.succeeded() => parse_answer(&ran.output),
            Ok(ran) if ran.status.is_none() => Err(format!("timed out after {} s", POSITION_TIMEOUT.as_secs())),
            Ok(ran) => Err(ran.reason()),
            Err(error) => Err(error.to_string()),
        };
        let detail = |why| Some(format!("{} position: {why}", self.path));
        let failed =
            |why| Report { state: CopyState::Failed, detail: detail(why).map(Into::into), ..Report::default() };
        report.unwrap_or_else(|why| Answer { report: failed(why), ..Answer::default() })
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

    fn begin(&mut self, goal: &Goal, report: &Report, approval: Option<Approval>) {
        (self.applied, self.approval) = (Some(goal.clone()), approval);
        if approval.is_some_and(|approval| approval.act == Act::Clone) {
            self.record.allow_rebuild();
            // Without the record, only an interrupted rebuild needs an operator. The step reports the error.
            let _ = self.save_record();
        }
        let mut variables = self.variables(self.event());
        let mut argv = vec![self.path.clone(), self.event().to_owned(), self.setup.resource.clone()];
        if let Goal::Follow { primary, rebuild } = goal {
            argv.push(primary.member.node.clone());
            argv.extend(primary.hosts.iter().cloned());
            let rebuild = match rebuild {
                _ if approval.is_none() => "forbidden",
                Rebuild::Replace(copy) if report.copy == Some(*copy) => "requested",
                _ => "allowed",
            };
            variables.push(("HASTMON_REBUILD", rebuild.to_owned()));
            variables.extend(approval.filter(|approval| approval.keeps).map(|_| ("HASTMON_KEEP", "yes".to_owned())));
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
