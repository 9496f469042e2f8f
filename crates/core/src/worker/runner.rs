//! The part of the worker that enforces the lease deadline: it runs the requested hooks, and stops the resource when
//! the [`Permit`] expires.
//!
//! The runner knows nothing about roles, other nodes or votes. It learns about the lease only through permits. Safety
//! rests on two guarantees. First, the voters stay bound beyond `until` + `budget`. Second, by that time the worker has
//! stopped the resource or reported that it could not, whatever requests arrive in the meantime.
//!
//! ```text
//! Open      A new permit keeps it Open. When `until` passes, or on `close`: Stopping.
//! Stopping  Runs `stop`; from `until` on `kill`, ahead of all other hooks. Checks and retries.
//!           When the resource has stopped, or no attempt is left: Closed.
//! Closed    Starts nothing any more. On `close`: Stopping.
//! ```
//!
//! A hook needs a new process, which a starved host may start too late. Without a lease, the worker therefore also
//! [cuts the resource off](CutOff) itself.

use alloc::vec::Vec;

use super::io::CutOff;
use super::protocol::{Permit, WorkerActivity};
use crate::config::Resource;
use crate::hooks::{Exit, FinishedHook, Hook, HookAction, HookOutcome, HookQueue, HookTimeouts, Reason};
use crate::lease::rules::{Rule, is_disabled};
use crate::time::{Duration, Instant};

/// A failing `stop` is attempted at most this many times. After that, an administrator must check it.
pub(crate) const MAX_STOP_ATTEMPTS: u32 = 3;
/// The delay between `stop` attempts, so that a brief shortage of processes or memory can pass.
pub(crate) const STOP_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The hook gets this percentage of its limit before the worker ends the servers itself. A clean stop of the parts
/// kills them a little earlier. With the default `kill_timeout`, 100 ms remain.
const HOOK_SHARE_PERCENT: u32 = 70;
const EXPIRED: &str = "the lease is over";

/// An output of the runner, for the worker to carry out or report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RunnerStep {
    Hook(HookAction),
    CutOff(CutOff),
    /// The resource is being stopped.
    Stopping,
    /// The resource has stopped.
    Closed,
    /// The resource may still be running when another node starts it. `is_first` is set if this has not been reported
    /// before.
    Failed {
        is_first: bool,
    },
}

#[derive(Debug, Default)]
enum RunnerStage {
    #[default]
    Open,
    Stopping(StopAttempts),
    Closed,
}

/// The state of the attempts to stop the resource.
#[derive(Debug)]
struct StopAttempts {
    since: Instant,
    reason: Reason,
    count: u32,
    retry_at: Option<Instant>,
    /// The permit expiry that has already been acted on. A late vote reply may still bring a permit with another expiry
    /// time.
    expired: Option<Instant>,
    /// The last attempt was a `kill`, which the script may no longer support.
    was_unsure_kill: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Runner {
    hooks: HookQueue,
    /// The configured hook timeouts.
    timeouts: HookTimeouts,
    permit: Option<Permit>,
    /// The last epoch that a permit has named.
    pub(super) epoch: Option<u64>,
    stage: RunnerStage,
    /// There is no time for a clean `stop`.
    is_urgent: bool,
    has_failed: bool,
    /// The last attempt to end the resource was a `kill`, and it failed.
    kill_failed: bool,
    /// When to cut off everything, unless a hook has stopped the resource by then.
    cut_off_at: Option<Instant>,
    steps: Vec<RunnerStep>,
}

impl Runner {
    pub(crate) fn new(resource: &Resource) -> Self {
        let timeouts = HookTimeouts::of(resource);
        Self { hooks: HookQueue::new(timeouts), timeouts, ..Self::default() }
    }

    pub(crate) fn take_steps(&mut self) -> Vec<RunnerStep> {
        core::mem::take(&mut self.steps)
    }

    pub(crate) const fn hooks(&self) -> &HookQueue {
        &self.hooks
    }

    pub(crate) const fn permit(&self) -> Option<Permit> {
        self.permit
    }

    /// Sets the permit after the lease was won or renewed; the permit of a lost lease expires now. With `None` there is
    /// no lease and no deadline. The stop timeout is capped to the permit's stop budget, because the voters wait no
    /// longer than they promised, whatever the configuration says by now.
    pub(crate) fn set_permit(&mut self, permit: Option<Permit>) {
        self.permit = permit;
        self.epoch = permit.and_then(|permit| permit.epoch.or(self.epoch));
        self.hooks.set_timeouts(permit.map_or(self.timeouts, |permit| self.timeouts.capped_to(permit.budget.span)));
    }

    pub(crate) fn reconfigure(&mut self, resource: &Resource) {
        self.timeouts = HookTimeouts::of(resource);
        self.set_permit(self.permit);
    }

    pub(crate) const fn is_open(&self) -> bool {
        matches!(self.stage, RunnerStage::Open)
    }

    pub(crate) const fn is_stopping(&self) -> bool {
        matches!(self.stage, RunnerStage::Stopping(_))
    }

    pub(crate) const fn is_in_haste(&self) -> bool {
        self.is_urgent
    }

    /// The status that is reported to the daemon.
    pub(crate) fn status(&self) -> WorkerActivity {
        WorkerActivity {
            is_closed: !self.is_open(),
            is_stopping: self.is_stopping(),
            is_critical: self.is_stopping() || (self.is_urgent && self.hooks.has(Hook::Stop)),
            hooks: self.hooks.pending().collect(),
            has_unreaped: self.hooks.has_unreaped(),
        }
    }

    /// The expiry time of the permit, if it has passed.
    pub(crate) fn expired(&self, now: Instant) -> Option<Instant> {
        self.until().filter(|until| now >= *until)
    }

    fn until(&self) -> Option<Instant> {
        self.permit.filter(|_| !is_disabled(Rule::StopAtEnd)).map(|permit| permit.until)
    }

    /// Queues a hook behind those already queued. Only notifications are accepted while stopping, and no `start` once
    /// the runner is no longer open.
    pub(crate) fn run(&mut self, now: Instant, hook: Hook, reason: Reason) {
        self.check_expiry(now);
        let would_delay_stop = self.is_stopping() && !hook.is_notification();
        if !would_delay_stop && (self.is_open() || hook != Hook::Start) {
            self.cut_off_at.take_if(|_| hook == Hook::Start);
            self.with_queue(now, |hooks, out| hooks.push(now, hook, reason, out));
        }
    }

    /// From now on, uses `kill` instead of `stop` if the script supports it, because another node may start the
    /// resource at any moment.
    pub(crate) const fn set_urgent(&mut self) {
        self.is_urgent = true;
    }

    /// Records that the resource is known not to run.
    pub(crate) const fn mark_stopped(&mut self) {
        (self.is_urgent, self.has_failed, self.kill_failed) = (false, false, false);
        self.cut_off_at = None;
        self.hooks.reset_limits();
    }

    /// Runs `stop` (or `kill`) once, interrupting any other hook.
    pub(crate) fn stop(&mut self, now: Instant, reason: Reason) {
        // After a failure, another attempt must not change the state from failed back to stopping.
        self.steps.extend((!self.has_failed).then_some(RunnerStep::Stopping));
        let is_late = self.expired(now).is_some();
        self.is_urgent |= is_late;
        // Nobody promised that a disk or an agent ends within the default time for `kill`. If it needs longer, only a
        // `stop` can succeed.
        let needs_time = self.kill_failed && self.timeouts.defaults.kill.is_some();
        let hook = if self.is_urgent && self.may_kill() && !needs_time { Hook::Kill } else { Hook::Stop };
        if is_late || (self.is_urgent && self.permit.is_none()) {
            self.cut_off(now, hook);
        }
        self.with_queue(now, |hooks, out| {
            hooks.push_urgent_stop(now, hook, reason, out);
            if is_late {
                hooks.preempt_for_stop(now, out);
            }
        });
    }

    /// Does the part of `hook` that needs no process, because another node may start the resource soon.
    fn cut_off(&mut self, now: Instant, hook: Hook) {
        let at = self.expired(now).unwrap_or(now) + self.hooks.timeouts().for_hook(hook) * HOOK_SHARE_PERCENT / 100;
        let at = self.cut_off_at.map_or(at, |earlier| earlier.min(at));
        self.cut_off_at = (now < at).then_some(at);
        self.steps.push(RunnerStep::CutOff(match hook {
            _ if now >= at => CutOff::Everything,
            Hook::Kill => CutOff::AsKill,
            _ => CutOff::Addresses,
        }));
    }

    /// Whether `kill` may be used. A reload may have removed `kill_timeout` while the voters still wait only for that
    /// time. In that case `kill` and `stop` are tried alternately.
    fn may_kill(&self) -> bool {
        let is_promised =
            self.permit.is_some_and(|Permit { budget, .. }| budget.uses_kill && budget.span < self.timeouts.stop);
        self.timeouts.supports_kill()
            || (is_promised && matches!(self.stage, RunnerStage::Stopping(StopAttempts { was_unsure_kill: false, .. })))
    }

    /// Stops the resource for good. [`RunnerStep::Closed`] or [`RunnerStep::Failed`] follows.
    pub(crate) fn close(&mut self, now: Instant, reason: Reason) {
        if !self.is_stopping() {
            let expired = self.expired(now);
            self.stage = RunnerStage::Stopping(StopAttempts {
                since: now,
                reason: reason.clone(),
                count: 1,
                retry_at: None,
                expired,
                was_unsure_kill: false,
            });
            self.hooks.hold_notifications();
            self.stop(now, reason);
        }
    }

    /// Handles the exit of a hook's process.
    pub(crate) fn on_exit(&mut self, now: Instant, id: u64, exit: Exit) {
        self.check_expiry(now);
        self.with_queue(now, |hooks, out| hooks.on_exit(now, id, exit, out));
    }

    /// Acts on the expiry of the permit. This runs before any input is handled, because the input may have been queued
    /// while this process was frozen.
    pub(crate) fn check_expiry(&mut self, now: Instant) {
        let Some(until) = self.expired(now) else { return };
        match &mut self.stage {
            RunnerStage::Open => {
                self.kill_failed = false;
                self.hooks.reset_limits();
                self.close(now, EXPIRED.into());
            }
            RunnerStage::Stopping(attempts) if attempts.expired != Some(until) => {
                (attempts.expired, attempts.retry_at, self.kill_failed) = (Some(until), None, false);
                self.hooks.reset_limits();
                if self.permit.is_some_and(|permit| now >= until + permit.budget.span) {
                    // This process was frozen. The `stop` may have succeeded in the meantime, so there is no reason to
                    // reboot yet.
                    attempts.since = now;
                }
                if !(is_disabled(Rule::KillAtEnd) && self.hooks.has(Hook::Stop)) {
                    self.stop(now, EXPIRED.into());
                }
            }
            RunnerStage::Stopping(_) | RunnerStage::Closed => {}
        }
    }

    /// Acts on all deadlines that have passed.
    pub(crate) fn on_timer(&mut self, now: Instant) {
        self.check_expiry(now);
        if self.cut_off_at.take_if(|at| now >= *at).is_some() {
            self.steps.push(RunnerStep::CutOff(CutOff::Everything));
        }
        self.with_queue(now, |hooks, out| hooks.on_timer(now, out));
        if self.budget_end().is_some_and(|end| now >= end) {
            self.fail();
        }
        if let RunnerStage::Stopping(attempts) = &mut self.stage
            && attempts.retry_at.take_if(|at| now >= *at).is_some()
        {
            let reason = attempts.reason.clone();
            self.stop(now, reason);
        }
    }

    /// When the permit expires, unless that expiry has already been acted on.
    pub(crate) fn permit_expiry(&self) -> Option<Instant> {
        match &self.stage {
            RunnerStage::Open => self.until(),
            RunnerStage::Stopping(attempts) => self.until().filter(|until| attempts.expired != Some(*until)),
            RunnerStage::Closed => None,
        }
    }

    /// When [`on_timer`](Self::on_timer) must be called next, apart from the expiry of the permit.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let retry_at = if let RunnerStage::Stopping(attempts) = &self.stage { attempts.retry_at } else { None };
        [retry_at, self.cut_off_at, self.budget_end(), self.hooks.next_deadline()].into_iter().flatten().min()
    }

    /// When the stop budget runs out, so that another node may start the resource that this node is still stopping.
    fn budget_end(&self) -> Option<Instant> {
        let RunnerStage::Stopping(attempts) = &self.stage else { return None };
        // If this process was frozen past the expiry of its permit, it is already too late, but `stop` may well
        // succeed: give it a full budget.
        self.permit.filter(|_| !self.has_failed).map(|permit| permit.until.max(attempts.since) + permit.budget.span)
    }

    fn fail(&mut self) {
        let is_first = !core::mem::replace(&mut self.has_failed, true);
        self.steps.push(RunnerStep::Failed { is_first });
    }

    /// Applies an operation to the hook queue, then handles the hooks that finished as a result.
    fn with_queue(&mut self, now: Instant, operation: impl FnOnce(&mut HookQueue, &mut Vec<HookAction>)) {
        let (mut actions, mut ended) = (Vec::new(), Vec::new());
        operation(&mut self.hooks, &mut actions);
        if self.expired(now).is_some() {
            self.hooks.grant_overtime();
        }
        for action in actions {
            if let HookAction::Finished(finished) = &action {
                if finished.hook.is_stop() {
                    self.kill_failed = finished.hook == Hook::Kill && !finished.outcome.is_success();
                    self.cut_off_at.take_if(|_| finished.outcome.is_success());
                }
                ended.extend(self.is_stopping().then(|| finished.clone()));
            }
            self.steps.push(RunnerStep::Hook(action));
        }
        ended.iter().for_each(|finished| self.on_finished(now, finished));
    }

    /// Handles a finished hook while stopping. A failed `stop` is checked with `status` and then retried.
    fn on_finished(&mut self, now: Instant, finished: &FinishedHook) {
        let RunnerStage::Stopping(attempts) = &mut self.stage else { return };
        if finished.hook.is_stop() {
            attempts.was_unsure_kill = finished.hook == Hook::Kill && !self.timeouts.supports_kill();
        }
        let is_stopped = match finished.hook {
            Hook::Stop | Hook::Kill if finished.outcome.is_success() && !attempts.was_unsure_kill => true,
            // The script has rejected the `kill`, so it does not support it.
            Hook::Kill if attempts.was_unsure_kill && !finished.outcome.is_success() => false,
            Hook::Stop | Hook::Kill => {
                self.is_urgent = true;
                let reason = if attempts.was_unsure_kill { "kill has ended" } else { "stop has failed" };
                return self.with_queue(now, |hooks, out| hooks.push(now, Hook::Status, reason, out));
            }
            Hook::Status if !self.hooks.has(Hook::Stop) => finished.outcome == HookOutcome::Ended(Exit::Code(1)),
            _ => return,
        };
        if !is_stopped && attempts.was_unsure_kill {
            let reason = attempts.reason.clone();
            return self.stop(now, reason);
        }
        if !is_stopped && attempts.count < MAX_STOP_ATTEMPTS {
            (attempts.count, attempts.retry_at) = (attempts.count + 1, Some(now + STOP_RETRY_DELAY));
            return;
        }
        self.stage = RunnerStage::Closed;
        self.cut_off_at.take_if(|_| is_stopped);
        self.with_queue(now, |hooks, out| hooks.release_notifications(now, out));
        if is_stopped { self.steps.push(RunnerStep::Closed) } else { self.fail() }
    }
}

#[cfg(test)]
mod tests;
