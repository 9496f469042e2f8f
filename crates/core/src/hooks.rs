//! The hook queue of one resource: which hook runs, which ones wait, how long each may take, and what its exit means.
//!
//! Hooks run one at a time and in order. Only a `stop` jumps the queue, because everything else can wait for it. The
//! caller starts the processes and sends the signals: this module only returns [`HookAction`]s.

pub mod failures;
mod migrate;
pub mod orphan;
pub mod started_by;

use alloc::borrow::Cow;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantNames};

use crate::config::{LONGEST_ADVISED_STOP, Resource, StopDefaults};
use crate::lease::rules::{Rule, is_disabled};
use crate::time::{Duration, Instant, as_ms};
use crate::types::Role;

/// After TERM a hook's processes get this long to clean up before KILL.
pub const TERM_GRACE: Duration = Duration::from_secs(2);
/// A process that survives KILL for this long is hanging in the kernel. The queue continues without it.
pub const KILL_GRACE: Duration = Duration::from_secs(2);
/// A hook that runs longer than this is reported, as hastmon 0.3 did.
pub const SLOW_HOOK_THRESHOLD: Duration = Duration::from_secs(30);
/// A `kill`, or a `stop` at the end of the lease, is terminated only this long after its limit. On a host that is short
/// of processor time or memory, a new attempt would take as long again, and the resource would run meanwhile.
pub const OVERTIME: Duration = Duration::from_secs(5);
/// A failed `stop` or `kill` is repeated with twice the time that it took, but at most this limit. One that needs longer
/// probably hangs, and a new attempt is then more useful than more time.
pub const MAX_RETRY_LIMIT: Duration = Duration::from_secs(60);
/// The queue length at which notifications are dropped. A longer queue means that hooks take longer than the events
/// that cause them, and outdated notifications are useless.
pub const MAX_WAITING: usize = 64;
/// The maximum number of queued `complain` hooks. `status` and `stop` may have to wait behind them, and a host listed
/// in `friends` can send any number of complaints.
pub const MAX_WAITING_COMPLAINTS: usize = 8;
/// The maximum number of killed hook processes that have not exited. At this limit, new hooks fail at once until one
/// exits, because each one holds memory.
pub const MAX_UNREAPED: usize = 4;
/// The higher limit of killed but unexited processes that applies to `stop`, which keeps the resource from running on
/// two nodes.
pub const MAX_UNREAPED_FOR_STOP: usize = 8;
/// The minimum timeout for stopping. With a timeout of zero, a hook's deadline would be due before the hook has
/// started.
const MIN_STOP_TIMEOUT: Duration = Duration::from_millis(1);

/// An event that the exec script is called for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, IntoStaticStr, VariantNames)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Hook {
    /// Start the resource.
    Start,
    /// Stop the resource.
    Stop,
    /// Stop the resource at once, even if that harms it, because the lease has expired. Used for scripts that support
    /// it, and for parts.
    Kill,
    /// Check whether the resource runs. Exit code 0 means yes, 1 means no, and anything else means unknown.
    Status,
    /// A connection to a remote was made.
    Connect,
    /// A connection to a remote was lost.
    Disconnect,
    /// A witness has complained. Runs on the witness and on the secondary that received the complaint.
    Complain,
    /// The role on this node has changed.
    Role {
        /// The previous role.
        old: Role,
        /// The new role.
        new: Role,
    },
}

impl Hook {
    /// The names of all hooks.
    pub const NAMES: &[&str] = Self::VARIANTS;

    /// The first argument of the script.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// The whole command line after the script's path.
    pub fn arguments(self, resource: &str) -> Vec<String> {
        let mut arguments = alloc::vec![self.name().to_string(), resource.to_string()];
        if let Self::Role { old, new } = self {
            arguments.extend([old.to_string(), new.to_string()]);
        }
        arguments
    }

    /// Whether this hook stops the resource, cleanly or by force.
    pub const fn is_stop(self) -> bool {
        matches!(self, Self::Stop | Self::Kill)
    }

    /// Whether this hook is of the given kind. A `kill` also counts as a `stop`.
    pub(crate) fn counts_as(self, kind: Self) -> bool {
        self == kind || (self, kind) == (Self::Kill, Self::Stop)
    }

    /// Whether this hook only informs the script, so that its result changes no state.
    pub(crate) const fn is_notification(self) -> bool {
        matches!(self, Self::Connect | Self::Disconnect | Self::Complain)
    }
}

/// The timeout of each kind of hook.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookTimeouts {
    pub(crate) start: Duration,
    pub(crate) stop: Duration,
    /// `None` if the script does not support `kill`.
    pub(crate) kill: Option<Duration>,
    pub(crate) status: Duration,
    pub(crate) other: Duration,
    #[serde(default, skip_serializing_if = "StopDefaults::is_unused")]
    pub(crate) defaults: StopDefaults,
}

impl HookTimeouts {
    /// The timeouts configured for `resource`.
    pub fn of(resource: &Resource) -> Self {
        Self {
            start: resource.start_timeout,
            stop: resource.stop_timeout,
            kill: resource.kill_timeout,
            status: resource.status_timeout,
            other: resource.hook_timeout,
            defaults: resource.stop_defaults,
        }
    }

    pub(crate) const fn supports_kill(&self) -> bool {
        self.kill.is_some() || self.defaults.kill.is_some()
    }

    /// These timeouts, with the one for `kill` (or for `stop`, if there is no `kill`) capped to the stop budget of a
    /// lease.
    pub(crate) fn capped_to(mut self, budget: Duration) -> Self {
        if !self.supports_kill() {
            self.defaults = StopDefaults::default();
        }
        let last = self.kill.as_mut().or(self.defaults.kill.as_mut()).unwrap_or(&mut self.stop);
        *last = budget.max(MIN_STOP_TIMEOUT).min(*last);
        self
    }

    /// The timeout of `hook`.
    pub fn for_hook(&self, hook: Hook) -> Duration {
        match hook {
            Hook::Start => self.start,
            Hook::Stop => self.stop,
            Hook::Kill => self.kill.or(self.defaults.kill).unwrap_or(self.stop),
            Hook::Status => self.status,
            Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => self.other,
        }
    }
}

/// Why a hook is called, for its environment and the log.
pub type Reason = Cow<'static, str>;

/// One run of the script. An `id` is never used twice within a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookRun {
    /// Identifies the run when it is signalled and when it exits.
    pub id: u64,
    /// The hook to run.
    pub hook: Hook,
    /// Why the hook is run.
    pub reason: Reason,
}

/// How the process of a hook ended, as reported by the operating system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// The process exited with this code.
    #[error("exit code {0}")]
    Code(i32),
    /// The process was terminated by this signal.
    #[error("ended by {}", SignalName(*.0))]
    Signal(i32),
    /// The process could not be started, for this reason.
    #[error("could not be started: {0}")]
    NotStarted(String),
}

/// The result of a hook run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum HookOutcome {
    /// The hook ended by itself, or by a signal that hastmon did not send.
    #[error("{0}")]
    Ended(Exit),
    /// The hook was terminated because it exceeded this timeout.
    #[serde(rename = "timed_out_after_ms", with = "as_ms")]
    #[error("terminated because it ran longer than its limit of {0:?}")]
    TimedOut(Duration),
    /// The hook was terminated because a `stop` could not wait for it.
    #[error("interrupted to stop the resource")]
    #[serde(rename = "cut_short")]
    Interrupted,
    /// The hook survived KILL: it is hanging in the kernel.
    #[error("hangs in the kernel: KILL did not end it")]
    Unkillable,
}

impl HookOutcome {
    /// Whether the hook exited with code 0.
    pub const fn is_success(&self) -> bool {
        matches!(self, Self::Ended(Exit::Code(0)))
    }

    /// Whether the hook succeeded, or is a `status` which reports that the resource does not run.
    pub const fn is_expected(&self, hook: Hook) -> bool {
        self.is_success() || matches!((hook, self), (Hook::Status, Self::Ended(Exit::Code(1))))
    }

    /// Whether the hook failed to finish within its timeout.
    pub const fn is_timeout(&self) -> bool {
        matches!(self, Self::TimedOut(_) | Self::Unkillable)
    }

    /// Whether the script could not be started. Such an outcome says nothing about the resource.
    pub const fn failed_to_spawn(&self) -> bool {
        matches!(self, Self::Ended(Exit::NotStarted(_)))
    }

    /// Whether the script is unusable on this node, whatever the state of the resource. A standby with such a script
    /// could not check a resource that it has started.
    pub const fn shows_broken_script(&self, hook: Hook) -> bool {
        self.failed_to_spawn() || (matches!(hook, Hook::Status) && self.is_timeout())
    }
}

/// The number of a signal, shown with the name that administrators know it by.
#[derive(Clone, Copy, Debug)]
pub struct SignalName(pub i32);

impl fmt::Display for SignalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "signal {}", self.0)?;
        // Only the signals that have the same number on all platforms.
        let name = match self.0 {
            1 => "HUP",
            2 => "INT",
            3 => "QUIT",
            4 => "ILL",
            6 => "ABRT",
            8 => "FPE",
            9 => "KILL",
            11 => "SEGV",
            13 => "PIPE",
            14 => "ALRM",
            15 => "TERM",
            _ => return Ok(()),
        };
        write!(f, " ({name})")
    }
}

/// A finished hook run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedHook {
    /// The hook that was run.
    pub hook: Hook,
    /// The result of the run.
    pub outcome: HookOutcome,
    /// How long the hook ran.
    pub took: Duration,
}

/// An output of the hook queue, for the caller to carry out or report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookAction {
    /// Start the script.
    Run(HookRun),
    /// Send TERM to the process group of this hook run.
    Terminate(u64),
    /// Send KILL to the process group of this hook run.
    Kill(u64),
    /// This hook has finished.
    Finished(FinishedHook),
    /// This hook has been running for this long, and may continue: [`SLOW_HOOK_THRESHOLD`], or its limit if it gets
    /// [`OVERTIME`].
    Slow(Hook, Duration),
    /// This hook will not run, because the queue is full.
    Dropped(Hook),
}

#[derive(Debug)]
struct RunningHook {
    run: HookRun,
    since: Instant,
    /// The time that the hook was given.
    limit: Duration,
    /// When the hook is terminated, counted from its start.
    timeout: Duration,
    stage: SignalStage,
    /// When to report the hook as slow, counted from its start. `None` once that is done.
    slow_after: Option<Duration>,
}

impl RunningHook {
    fn grant_overtime(&mut self) {
        if self.timeout == self.limit && self.stage == SignalStage::NotSignalled && !is_disabled(Rule::FinishKill) {
            self.timeout = self.limit + OVERTIME;
            self.slow_after = self.slow_after.map(|after| after.min(self.limit));
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum SignalStage {
    /// No signal has been sent yet.
    NotSignalled,
    /// TERM was sent, and KILL follows at `until`. The exit will be reported as `outcome`.
    Terminated { until: Instant, outcome: HookOutcome },
    /// KILL was sent. The queue stops waiting for the process at `until`.
    Killed { until: Instant, outcome: HookOutcome },
}

/// The hook queue of one resource.
#[derive(Debug, Default)]
pub struct HookQueue {
    timeouts: HookTimeouts,
    next_id: u64,
    running: Option<RunningHook>,
    waiting: VecDeque<HookRun>,
    /// Notifications are held back in the queue, so that all other hooks pass them.
    holds_notifications: bool,
    unreaped: Vec<u64>,
    /// The least limit of the next `stop`, because the last one has failed.
    stop_retry_limit: Duration,
    /// The same for `kill`.
    kill_retry_limit: Duration,
}

impl HookQueue {
    /// An empty queue.
    pub fn new(timeouts: HookTimeouts) -> Self {
        Self { timeouts, next_id: 1, ..Self::default() }
    }

    /// Sets the timeouts for hooks that start from now on.
    pub const fn set_timeouts(&mut self, timeouts: HookTimeouts) {
        self.timeouts = timeouts;
    }

    /// The timeouts for hooks that start now.
    pub(crate) const fn timeouts(&self) -> HookTimeouts {
        self.timeouts
    }

    /// The time limit of a hook that starts now. A retry gets more time than the attempt that has failed.
    pub(crate) fn limit(&self, hook: Hook) -> Duration {
        let configured = self.timeouts.for_hook(hook);
        match hook {
            Hook::Stop => configured.max(self.stop_retry_limit),
            Hook::Kill => configured.max(self.kill_retry_limit),
            _ => configured,
        }
    }

    /// Gives the next `stop` and `kill` their configured limits again.
    pub(crate) const fn reset_limits(&mut self) {
        (self.stop_retry_limit, self.kill_retry_limit) = (Duration::ZERO, Duration::ZERO);
    }

    /// Lets a running `stop` exceed its limit by [`OVERTIME`], because the lease is over.
    pub(crate) fn grant_overtime(&mut self) {
        if let Some(running) = self.running.as_mut().filter(|running| running.run.hook == Hook::Stop) {
            running.grant_overtime();
        }
    }

    /// Whether no hook is running or queued.
    pub fn is_idle(&self) -> bool {
        self.running.is_none() && self.waiting.is_empty()
    }

    /// The running hook, followed by the queued ones.
    pub fn pending(&self) -> impl Iterator<Item = Hook> {
        self.running.iter().map(|running| &running.run).chain(&self.waiting).map(|run| run.hook)
    }

    /// The id of the running hook.
    pub fn running(&self) -> Option<u64> {
        self.running.as_ref().map(|running| running.run.id)
    }

    /// Whether some killed hook processes have not exited yet.
    pub const fn has_unreaped(&self) -> bool {
        !self.unreaped.is_empty()
    }

    /// Whether a hook of this kind is running or queued. A `kill` also counts as a `stop`.
    pub fn has(&self, hook: Hook) -> bool {
        self.pending().any(|run| run.counts_as(hook))
    }

    /// Queues a hook behind the others. A `stop` or `kill` instead goes to the front, removes any queued `status`,
    /// `start`, `stop` and `kill`, and kills a running `status` at once.
    pub fn push(&mut self, now: Instant, hook: Hook, reason: impl Into<Reason>, out: &mut Vec<HookAction>) {
        // One more complaint would add nothing to those already queued.
        let complaints = self.waiting.iter().filter(|run| run.hook == Hook::Complain).count();
        if hook == Hook::Complain && complaints >= MAX_WAITING_COMPLAINTS {
            return;
        }
        if hook.is_notification() && self.waiting.len() >= MAX_WAITING {
            out.push(HookAction::Dropped(hook));
            return;
        }
        let run = HookRun { id: self.next_id, hook, reason: reason.into() };
        self.next_id += 1;
        if hook.is_stop() {
            self.waiting.retain(|run| !run.hook.is_stop() && !matches!(run.hook, Hook::Start | Hook::Status));
            self.waiting.push_front(run);
            if self.running.as_ref().is_some_and(|running| running.run.hook == Hook::Status) {
                self.abandon_running(out);
            }
        } else {
            self.waiting.push_back(run);
        }
        self.run_next(now, out);
    }

    /// Queues a `stop` or `kill` that must not wait, and terminates any other running hook. The hook is not queued
    /// twice. A `kill` replaces a `stop`, even a running one.
    pub fn push_urgent_stop(&mut self, now: Instant, hook: Hook, reason: impl Into<Reason>, out: &mut Vec<HookAction>) {
        if hook == Hook::Kill && self.running.as_ref().is_some_and(|running| running.run.hook == Hook::Stop) {
            self.abandon_running(out);
        }
        if let Some(running) = &mut self.running
            && !running.run.hook.is_stop()
            && running.run.hook != Hook::Status
            && running.stage == SignalStage::NotSignalled
        {
            running.stage = SignalStage::Terminated { until: now + TERM_GRACE, outcome: HookOutcome::Interrupted };
            out.push(HookAction::Terminate(running.run.id));
        }
        // Remove a queued `start` even if a `stop` is already running.
        self.waiting.retain(|run| run.hook != Hook::Start);
        if !self.has(hook) {
            self.push(now, hook, reason, out);
        }
    }

    /// Sends KILL to the running hook because a queued `stop` can wait no longer. The queue then waits only for a
    /// killed `start`, which could undo the work of `stop`. That process exits within moments, unless it hangs in the
    /// kernel.
    pub fn preempt_for_stop(&mut self, now: Instant, out: &mut Vec<HookAction>) {
        if self.is_preemption_done() || is_disabled(Rule::MakeWay) {
            return;
        }
        let Some(running) = &mut self.running else { return };
        if running.run.hook == Hook::Start {
            running.stage = SignalStage::Killed { until: now + KILL_GRACE, outcome: HookOutcome::Interrupted };
            out.push(HookAction::Kill(running.run.id));
        } else {
            self.abandon_running(out);
            self.run_next(now, out);
        }
    }

    /// Whether [`preempt_for_stop`](Self::preempt_for_stop) has nothing (more) to do.
    pub fn is_preemption_done(&self) -> bool {
        let is_waiting = self.waiting.iter().any(|run| run.hook.is_stop());
        !is_waiting
            || is_disabled(Rule::MakeWay)
            || !self.running.as_ref().is_some_and(|running| !matches!(running.stage, SignalStage::Killed { .. }))
    }

    /// Holds back notifications from now on, so that a `stop` and the `status` that verifies it do not wait behind
    /// them.
    pub const fn hold_notifications(&mut self) {
        self.holds_notifications = true;
    }

    /// Ends [`hold_notifications`](Self::hold_notifications).
    pub fn release_notifications(&mut self, now: Instant, out: &mut Vec<HookAction>) {
        self.holds_notifications = false;
        self.run_next(now, out);
    }

    /// Handles the exit of a hook's process.
    pub fn on_exit(&mut self, now: Instant, id: u64, exit: Exit, out: &mut Vec<HookAction>) {
        self.unreaped.retain(|left| *left != id);
        if let Some(running) = self.running.take_if(|running| running.run.id == id) {
            let outcome = match running.stage {
                SignalStage::NotSignalled => HookOutcome::Ended(exit),
                SignalStage::Terminated { outcome, .. } | SignalStage::Killed { outcome, .. } => outcome,
            };
            let took = now.since(running.since);
            self.adjust_limits(running.run.hook, &outcome, took.min(running.timeout));
            out.push(finished(&running.run, outcome, took));
        }
        self.run_next(now, out);
    }

    /// Makes sure that a `stop` or `kill` which has run out of time is not repeated with the same limit. Scripts and parts
    /// also give up by themselves near their limit, so the duration counts, and not the kind of failure.
    fn adjust_limits(&mut self, hook: Hook, outcome: &HookOutcome, took: Duration) {
        let next = took.saturating_mul(2).min(MAX_RETRY_LIMIT);
        match hook {
            Hook::Stop | Hook::Kill if outcome.is_success() => self.reset_limits(),
            Hook::Stop => self.stop_retry_limit = self.stop_retry_limit.max(next),
            Hook::Kill => self.kill_retry_limit = self.kill_retry_limit.max(next),
            _ => {}
        }
    }

    /// When [`on_timer`](Self::on_timer) must be called next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let running = self.running.as_ref()?;
        Some(match &running.stage {
            SignalStage::NotSignalled => {
                running.since + running.slow_after.map_or(running.timeout, |after| after.min(running.timeout))
            }
            SignalStage::Terminated { until, .. } | SignalStage::Killed { until, .. } => *until,
        })
    }

    /// Acts on timeouts that have passed.
    pub fn on_timer(&mut self, now: Instant, out: &mut Vec<HookAction>) {
        let Some(running) = &mut self.running else { return };
        match &running.stage {
            SignalStage::NotSignalled if now >= running.since + running.timeout => {
                let outcome = HookOutcome::TimedOut(running.timeout);
                running.stage = SignalStage::Terminated { until: now + TERM_GRACE, outcome };
                out.push(HookAction::Terminate(running.run.id));
            }
            SignalStage::NotSignalled => {
                let slow_after = running.slow_after.take_if(|after| now >= running.since + *after);
                out.extend(slow_after.map(|after| HookAction::Slow(running.run.hook, after)));
            }
            SignalStage::Terminated { until, outcome } if now >= *until => {
                running.stage = SignalStage::Killed { until: now + KILL_GRACE, outcome: outcome.clone() };
                out.push(HookAction::Kill(running.run.id));
            }
            SignalStage::Killed { until, .. } if now >= *until => {
                out.push(finished(&running.run, HookOutcome::Unkillable, now.since(running.since)));
                self.unreaped.push(running.run.id);
                self.running = None;
                self.run_next(now, out);
            }
            SignalStage::Terminated { .. } | SignalStage::Killed { .. } => {}
        }
    }

    /// Kills the running hook without waiting for its exit. Used when a `stop` makes its result irrelevant.
    fn abandon_running(&mut self, out: &mut Vec<HookAction>) {
        if let Some(running) = self.running.take() {
            out.push(HookAction::Kill(running.run.id));
            self.unreaped.push(running.run.id);
        }
    }

    fn next_waiting(&mut self) -> Option<HookRun> {
        let may_run = |run: &HookRun| !(self.holds_notifications && run.hook.is_notification());
        self.waiting.iter().position(may_run).and_then(|at| self.waiting.remove(at))
    }

    fn run_next(&mut self, now: Instant, out: &mut Vec<HookAction>) {
        while self.running.is_none()
            && let Some(run) = self.next_waiting()
        {
            let timeout = if run.hook.is_stop() { MAX_UNREAPED_FOR_STOP } else { MAX_UNREAPED };
            let left_over = self.unreaped.len();
            if left_over >= timeout {
                let why = format!("{left_over} earlier calls hang in the kernel");
                out.push(finished(&run, HookOutcome::Ended(Exit::NotStarted(why)), Duration::ZERO));
                continue;
            }
            out.push(HookAction::Run(run.clone()));
            let (hook, limit) = (run.hook, self.limit(run.hook));
            // Where agents advise their own limits, the parts process enforces those.
            let is_advised = hook == Hook::Stop && self.timeouts.defaults.least_for_agent.is_some();
            let mut running = RunningHook {
                run,
                since: now,
                limit,
                timeout: if is_advised { LONGEST_ADVISED_STOP } else { limit },
                stage: SignalStage::NotSignalled,
                slow_after: Some(SLOW_HOOK_THRESHOLD),
            };
            if hook == Hook::Kill {
                running.grant_overtime();
            }
            self.running = Some(running);
        }
    }
}

fn finished(run: &HookRun, outcome: HookOutcome, took: Duration) -> HookAction {
    HookAction::Finished(FinishedHook { hook: run.hook, outcome, took })
}

#[cfg(test)]
mod stop_time_tests;
#[cfg(test)]
mod tests;
