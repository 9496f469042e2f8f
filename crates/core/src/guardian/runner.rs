//! The heart of a guardian: it runs the hooks that it is told to run, and ends the resource when its [`Permit`] does.
//!
//! It knows no role, no other node and no vote. Whoever lends the lease speaks to it by permits alone. Safety rests on two promises: the lender is bound
//! beyond `until` + `budget`, and by then the guardian has ended the resource or said that it could not, whatever it is told meanwhile.
//!
//! ```text
//! Open     a new permit: Open.   `until` passes, or `close`: Ending
//! Ending   `stop`; from `until` on `kill`, behind no other hook. Checked and tried again.   Stopped, or no try left: Closed
//! Closed   nothing is started any more.   `close`: Ending
//! ```

use alloc::vec::Vec;

use super::words::{Is, Permit};
use crate::config::Resource;
use crate::hooks::{Exit, Finished, Hook, HookAction, HookQueue, Limits, Outcome, Reason};
use crate::lease::rules::{Rule, is_off};
use crate::time::{Duration, Instant};

/// A `stop` that fails is called at most this often: after that somebody must look.
pub(crate) const LAST_STOP_TRIES: u32 = 3;
/// The pause between these calls: what is short for a moment (processes, memory) may be there again.
pub(crate) const LAST_STOP_PAUSE: Duration = Duration::from_secs(1);
const EXPIRED: &str = "the lease is over";

/// What the guardian wants done or told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Hook(HookAction),
    /// The resource is being stopped.
    Stopping,
    /// It has ended.
    Closed,
    /// It may still run when another node starts it. `is_news`: that was not said before.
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

/// The tries to end the resource.
#[derive(Debug)]
struct Tries {
    since: Instant,
    reason: Reason,
    count: u32,
    again_at: Option<Instant>,
    /// The end of a permit that has been acted on. An answer that comes late may bring another one.
    expired: Option<Instant>,
    /// The last one was a `kill` that the script may know no more.
    was_doubtful: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Runner {
    hooks: HookQueue,
    /// Those of the configuration.
    limits: Limits,
    permit: Option<Permit>,
    /// The last one that a permit has named.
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

    /// The lease was won or renewed; one that is lost ends now. `None`: there is none, and nothing is guarded.
    /// The lender waits no longer than it has promised, whatever the file says by now.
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

    /// What the daemon is told.
    pub(crate) fn is(&self) -> Is {
        Is {
            is_closed: !self.is_open(),
            is_ending: self.is_ending(),
            is_vital: self.is_ending() || (self.in_haste && self.hooks.has(Hook::Stop)),
            calls: self.hooks.calls().collect(),
            has_left_over: self.hooks.has_left_over(),
        }
    }

    /// When the permit has ended, if it has.
    pub(crate) fn expired(&self, now: Instant) -> Option<Instant> {
        self.until().filter(|until| now >= *until)
    }

    fn until(&self) -> Option<Instant> {
        self.permit.filter(|_| !is_off(Rule::StopAtEnd)).map(|permit| permit.until)
    }

    /// Runs a hook after those before it.
    pub(crate) fn run(&mut self, now: Instant, hook: Hook, reason: Reason) {
        self.look_at_the_clock(now);
        let is_in_the_way = self.is_ending() && !hook.is_notice();
        if !is_in_the_way && (self.is_open() || hook != Hook::Start) {
            self.queue(now, |hooks, out| hooks.push(now, hook, reason, out));
        }
    }

    /// Another node may start the resource at any moment: from now on it is killed, where the script knows how.
    pub(crate) const fn hurry(&mut self) {
        self.in_haste = true;
    }

    /// The resource is known not to run.
    pub(crate) const fn note_stopped(&mut self) {
        (self.in_haste, self.has_failed, self.kill_failed) = (false, false, false);
    }

    /// Calls `stop` once, whatever hook runs.
    pub(crate) fn stop(&mut self, now: Instant, reason: Reason) {
        // One more try does not make it look well.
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

    /// The file may have lost its `kill_timeout` while the lender still waits no longer than that was. Then `kill` and `stop` are tried by turns.
    fn may_kill(&self) -> bool {
        let is_promised =
            self.permit.is_some_and(|Permit { budget, .. }| budget.kills && budget.span < self.limits.stop);
        self.limits.knows_kill()
            || (is_promised && matches!(self.stage, Stage::Ending(Tries { was_doubtful: false, .. })))
    }

    /// Ends the resource: [`Step::Closed`] or [`Step::Failed`] follows.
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

    /// The process of a call has ended.
    pub(crate) fn on_exit(&mut self, now: Instant, id: u64, exit: Exit) {
        self.look_at_the_clock(now);
        self.queue(now, |hooks, out| hooks.on_exit(now, id, exit, out));
    }

    /// Acts on the end of the permit. It comes before all news: those may have waited while this process was frozen.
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
                    // This process was frozen. The `stop` may have worked meanwhile: no reason yet to reboot.
                    tries.since = now;
                }
                if !(is_off(Rule::KillAtEnd) && self.hooks.has(Hook::Stop)) {
                    self.stop(now, EXPIRED.into());
                }
            }
            Stage::Ending(_) | Stage::Closed => {}
        }
    }

    /// Acts on all times that have passed.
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

    /// When the permit ends, unless that has been acted on.
    pub(crate) fn permit_ends(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Open => self.until(),
            Stage::Ending(tries) => self.until().filter(|until| tries.expired != Some(*until)),
            Stage::Closed => None,
        }
    }

    /// When [`on_timer`](Self::on_timer) wants to be called next, beside that.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let again_at = if let Stage::Ending(tries) = &self.stage { tries.again_at } else { None };
        [again_at, self.budget_ends(), self.hooks.next_deadline()].into_iter().flatten().min()
    }

    /// When another node may start what this one is still ending.
    fn budget_ends(&self) -> Option<Instant> {
        let Stage::Ending(tries) = &self.stage else { return None };
        // After this process was frozen past the end of its permit it is too late already, but `stop` may well work.
        self.permit.filter(|_| !self.has_failed).map(|permit| permit.until.max(tries.since) + permit.budget.span)
    }

    fn fail(&mut self) {
        let is_news = !core::mem::replace(&mut self.has_failed, true);
        self.steps.push(Step::Failed { is_news });
    }

    /// Turns to the queue of hooks, and looks at those that have ended by that.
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

    /// A `stop` that fails is checked with `status`, and tried again.
    fn on_finished(&mut self, now: Instant, finished: &Finished) {
        let Stage::Ending(tries) = &mut self.stage else { return };
        if finished.hook.ends() {
            tries.was_doubtful = finished.hook == Hook::Kill && !self.limits.knows_kill();
        }
        let is_stopped = match finished.hook {
            Hook::Stop | Hook::Kill if finished.outcome.is_success() && !tries.was_doubtful => true,
            // It has said that it does not know it.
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
