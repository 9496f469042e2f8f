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

use alloc::vec::Vec;

use super::words::{Is, Permit};
use crate::config::Resource;
use crate::hooks::{Exit, Finished, Hook, HookAction, HookQueue, Limits, Outcome, Reason};
use crate::lease::rules::{Rule, is_off};
use crate::time::{Duration, Instant};

/// A failing `stop` is attempted at most this many times. After that, an administrator must check it.
pub(crate) const LAST_STOP_TRIES: u32 = 3;
/// The delay between `stop` attempts, so that a brief shortage of processes or memory can pass.
pub(crate) const LAST_STOP_PAUSE: Duration = Duration::from_secs(1);
const EXPIRED: &str = "the lease is over";

/// An output of the runner, for the worker to carry out or report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Hook(HookAction),
    /// The resource is being stopped.
    Stopping,
    /// The resource has stopped.
    Closed,
    /// The resource may still be running when another node starts it. `is_news` is set if this has not been reported
    /// before.
    Failed {
        is_news: bool,
    },
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Open,
    Ending(Tries),
    Closed,
}

/// The state of the attempts to stop the resource.
#[derive(Debug)]
struct Tries {
    since: Instant,
    reason: Reason,
    count: u32,
    again_at: Option<Instant>,
    /// The permit expiry that has already been acted on. A late vote reply may still bring a permit with another expiry
    /// time.
    expired: Option<Instant>,
    /// The last attempt was a `kill`, which the script may no longer support.
    was_doubtful: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Runner {
    hooks: HookQueue,
    /// The configured hook timeouts.
    limits: Limits,
    permit: Option<Permit>,
    /// The last epoch that a permit has named.
    pub(super) epoch: Option<u64>,
    stage: Stage,
    /// There is no time for a clean `stop`.
    in_haste: bool,
    has_failed: bool,
    /// The last attempt to end the resource was a `kill`, and it failed.
    kill_failed: bool,
    steps: Vec<Step>,
}

impl Runner {
    pub(crate) fn new(resource: &Resource) -> Self {
        let limits = Limits::of(resource);
        Self { hooks: HookQueue::new(limits), limits, ..Self::default() }
    }

    pub(crate) fn take_steps(&mut self) -> Vec<Step> {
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
        self.hooks.set_limits(permit.map_or(self.limits, |permit| self.limits.ending_within(permit.budget.span)));
    }

    pub(crate) fn reconfigure(&mut self, resource: &Resource) {
        self.limits = Limits::of(resource);
        self.set_permit(self.permit);
    }

    pub(crate) const fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Open)
    }

    pub(crate) const fn is_ending(&self) -> bool {
        matches!(self.stage, Stage::Ending(_))
    }

    pub(crate) const fn is_in_haste(&self) -> bool {
        self.in_haste
    }

    /// The status that is reported to the daemon.
    pub(crate) fn is(&self) -> Is {
        Is {
            is_closed: !self.is_open(),
            is_ending: self.is_ending(),
            is_vital: self.is_ending() || (self.in_haste && self.hooks.has(Hook::Stop)),
            calls: self.hooks.calls().collect(),
            has_left_over: self.hooks.has_left_over(),
        }
    }

    /// The expiry time of the permit, if it has passed.
    pub(crate) fn expired(&self, now: Instant) -> Option<Instant> {
        self.until().filter(|until| now >= *until)
    }

    fn until(&self) -> Option<Instant> {
        self.permit.filter(|_| !is_off(Rule::StopAtEnd)).map(|permit| permit.until)
    }

    /// Queues a hook behind those already queued. Only notifications are accepted while stopping, and no `start` once
    /// the runner is no longer open.
    pub(crate) fn run(&mut self, now: Instant, hook: Hook, reason: Reason) {
        self.look_at_the_clock(now);
        let is_in_the_way = self.is_ending() && !hook.is_notice();
        if !is_in_the_way && (self.is_open() || hook != Hook::Start) {
            self.queue(now, |hooks, out| hooks.push(now, hook, reason, out));
        }
    }

    /// From now on, uses `kill` instead of `stop` if the script supports it, because another node may start the
    /// resource at any moment.
    pub(crate) const fn hurry(&mut self) {
        self.in_haste = true;
    }

    /// Records that the resource is known not to run.
    pub(crate) const fn note_stopped(&mut self) {
        (self.in_haste, self.has_failed, self.kill_failed) = (false, false, false);
    }

    /// Runs `stop` (or `kill`) once, interrupting any other hook.
    pub(crate) fn stop(&mut self, now: Instant, reason: Reason) {
        // After a failure, another attempt must not change the state from failed back to stopping.
        self.steps.extend((!self.has_failed).then_some(Step::Stopping));
        let is_late = self.expired(now).is_some();
        self.in_haste |= is_late;
        // Nobody promised that a disk or an agent ends within the default time for `kill`. If it needs longer, only a `stop` can succeed.
        let needs_time = self.kill_failed && self.limits.defaults.kill.is_some();
        let hook = if self.in_haste && self.may_kill() && !needs_time { Hook::Kill } else { Hook::Stop };
        self.queue(now, |hooks, out| {
            hooks.push_urgent_stop(now, hook, reason, out);
            if is_late {
                hooks.make_way_for_stop(now, out);
            }
        });
    }

    /// Whether `kill` may be used. A reload may have removed `kill_timeout` while the voters still wait only for that
    /// time. In that case `kill` and `stop` are tried alternately.
    fn may_kill(&self) -> bool {
        let is_promised =
            self.permit.is_some_and(|Permit { budget, .. }| budget.kills && budget.span < self.limits.stop);
        self.limits.knows_kill()
            || (is_promised && matches!(self.stage, Stage::Ending(Tries { was_doubtful: false, .. })))
    }

    /// Stops the resource for good. [`Step::Closed`] or [`Step::Failed`] follows.
    pub(crate) fn close(&mut self, now: Instant, reason: Reason) {
        if !self.is_ending() {
            let expired = self.expired(now);
            self.stage = Stage::Ending(Tries {
                since: now,
                reason: reason.clone(),
                count: 1,
                again_at: None,
                expired,
                was_doubtful: false,
            });
            self.hooks.hold_notices();
            self.stop(now, reason);
        }
    }

    /// Handles the exit of a hook's process.
    pub(crate) fn on_exit(&mut self, now: Instant, id: u64, exit: Exit) {
        self.look_at_the_clock(now);
        self.queue(now, |hooks, out| hooks.on_exit(now, id, exit, out));
    }

    /// Acts on the expiry of the permit. This runs before any input is handled, because the input may have been queued
    /// while this process was frozen.
    pub(crate) fn look_at_the_clock(&mut self, now: Instant) {
        let Some(until) = self.expired(now) else { return };
        match &mut self.stage {
            Stage::Open => {
                self.kill_failed = false;
                self.close(now, EXPIRED.into());
            }
            Stage::Ending(tries) if tries.expired != Some(until) => {
                (tries.expired, tries.again_at, self.kill_failed) = (Some(until), None, false);
                if self.permit.is_some_and(|permit| now >= until + permit.budget.span) {
                    // This process was frozen. The `stop` may have succeeded in the meantime, so there is no reason to
                    // reboot yet.
                    tries.since = now;
                }
                if !(is_off(Rule::KillAtEnd) && self.hooks.has(Hook::Stop)) {
                    self.stop(now, EXPIRED.into());
                }
            }
            Stage::Ending(_) | Stage::Closed => {}
        }
    }

    /// Acts on all deadlines that have passed.
    pub(crate) fn on_timer(&mut self, now: Instant) {
        self.look_at_the_clock(now);
        self.queue(now, |hooks, out| hooks.on_timer(now, out));
        if self.budget_ends().is_some_and(|end| now >= end) {
            self.fail();
        }
        if let Stage::Ending(tries) = &mut self.stage
            && tries.again_at.take_if(|at| now >= *at).is_some()
        {
            let reason = tries.reason.clone();
            self.stop(now, reason);
        }
    }

    /// When the permit expires, unless that expiry has already been acted on.
    pub(crate) fn permit_ends(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Open => self.until(),
            Stage::Ending(tries) => self.until().filter(|until| tries.expired != Some(*until)),
            Stage::Closed => None,
        }
    }

    /// When [`on_timer`](Self::on_timer) must be called next, apart from the expiry of the permit.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let again_at = if let Stage::Ending(tries) = &self.stage { tries.again_at } else { None };
        [again_at, self.budget_ends(), self.hooks.next_deadline()].into_iter().flatten().min()
    }

    /// When the stop budget runs out, so that another node may start the resource that this node is still stopping.
    fn budget_ends(&self) -> Option<Instant> {
        let Stage::Ending(tries) = &self.stage else { return None };
        // If this process was frozen past the expiry of its permit, it is already too late, but `stop` may well
        // succeed: give it a full budget.
        self.permit.filter(|_| !self.has_failed).map(|permit| permit.until.max(tries.since) + permit.budget.span)
    }

    fn fail(&mut self) {
        let is_news = !core::mem::replace(&mut self.has_failed, true);
        self.steps.push(Step::Failed { is_news });
    }

    /// Applies an operation to the hook queue, then handles the hooks that finished as a result.
    fn queue(&mut self, now: Instant, turn: impl FnOnce(&mut HookQueue, &mut Vec<HookAction>)) {
        let (mut actions, mut ended) = (Vec::new(), Vec::new());
        turn(&mut self.hooks, &mut actions);
        for action in actions {
            if let HookAction::Finished(finished) = &action {
                if finished.hook.ends() {
                    self.kill_failed = finished.hook == Hook::Kill && !finished.outcome.is_success();
                }
                ended.extend(self.is_ending().then(|| finished.clone()));
            }
            self.steps.push(Step::Hook(action));
        }
        ended.iter().for_each(|finished| self.on_finished(now, finished));
    }

    /// Handles a finished hook while stopping. A failed `stop` is checked with `status` and then retried.
    fn on_finished(&mut self, now: Instant, finished: &Finished) {
        let Stage::Ending(tries) = &mut self.stage else { return };
        if finished.hook.ends() {
            tries.was_doubtful = finished.hook == Hook::Kill && !self.limits.knows_kill();
        }
        let is_stopped = match finished.hook {
            Hook::Stop | Hook::Kill if finished.outcome.is_success() && !tries.was_doubtful => true,
            // The script has rejected the `kill`, so it does not support it.
            Hook::Kill if tries.was_doubtful && !finished.outcome.is_success() => false,
            Hook::Stop | Hook::Kill => {
                self.in_haste = true;
                let reason = if tries.was_doubtful { "kill has ended" } else { "stop has failed" };
                return self.queue(now, |hooks, out| hooks.push(now, Hook::Status, reason, out));
            }
            Hook::Status if !self.hooks.has(Hook::Stop) => finished.outcome == Outcome::Ended(Exit::Code(1)),
            _ => return,
        };
        if !is_stopped && tries.was_doubtful {
            let reason = tries.reason.clone();
            return self.stop(now, reason);
        }
        if !is_stopped && tries.count < LAST_STOP_TRIES {
            (tries.count, tries.again_at) = (tries.count + 1, Some(now + LAST_STOP_PAUSE));
            return;
        }
        self.stage = Stage::Closed;
        self.queue(now, |hooks, out| hooks.release_notices(now, out));
        if is_stopped { self.steps.push(Step::Closed) } else { self.fail() }
    }
}

#[cfg(test)]
mod tests;
