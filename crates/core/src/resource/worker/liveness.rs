//! Handles an unresponsive worker: decides when its silence is logged, and when it is killed so that another worker can
//! stop the resource in time.

use alloc::boxed::Box;

use super::current::CurrentWorker;
use crate::config::{Program, Resource};
use crate::event::{Event, WorkerFault};
use crate::hooks::{Hook, orphan};
use crate::io::action::Action;
use crate::io::ids::WorkerId;
use crate::lease::FOREVER;
use crate::lease::rules::{Rule, is_disabled};
use crate::resource::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::State;
use crate::worker::CutOff;

/// A primary's worker is not replaced for a shorter silence than this. On a busy host, every process is sometimes late.
const MIN_REPLACE_SILENCE: Duration = Duration::from_millis(500);
/// A worker is replaced after this multiple of the silence at which it is logged as stuck.
const LONG_SILENCE_FACTOR: u32 = 3;
/// The minimum silence before a worker is replaced, unless its permit is about to expire.
const MIN_LONG_SILENCE: Duration = Duration::from_secs(10);
/// A worker is logged as stuck after this many heartbeats without a reply. Normally it replies at once.
const SILENT_HEARTBEATS: u32 = 2;
/// The minimum silence before a worker is logged as stuck. Short heartbeats do not make hosts faster.
const MIN_SILENCE: Duration = Duration::from_secs(2);
/// How long a worker may wait for its process before it is logged as stuck. Starting a thousand workers on two busy
/// CPUs takes about this long.
pub(super) const MAX_SPAWN_WAIT: Duration = Duration::from_secs(60);
/// A worker's report that it is stopping at the end of its lease may take a heartbeat divided by this value to arrive.
const END_GRACE_DIVISOR: u32 = 16;
/// On a node with many resources, the report of a stop at the end of the lease may take the stop budget divided by this
/// value.
const LOAD_GRACE_DIVISOR: u32 = 4;
/// A silent worker is replaced before its permit expires, by a heartbeat divided by this value.
const EARLY_DIVISOR: u32 = 4;

impl CurrentWorker {
    /// Records a sign of life from the worker.
    pub(in crate::resource) fn on_alive(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        if core::mem::take(&mut self.logged_stuck) {
            cx.event(settings, Event::WorkerBack);
        }
    }

    fn silent_since(&self) -> Option<Instant> {
        let since = self.machine.as_ref()?.base.worker.silent_since()?;
        Some(since.max(self.excused_until))
    }

    fn silence_limit(&self, settings: &Resource) -> Duration {
        if !self.is_started {
            return MAX_SPAWN_WAIT;
        }
        (settings.heartbeat_interval * SILENT_HEARTBEATS).max(MIN_SILENCE)
    }
}

impl Supervisor {
    /// How long the worker's reply has been outstanding; `None` while the delay is still normal.
    pub fn stuck_for(&self, now: Instant) -> Option<Duration> {
        let silent_for = now.since(self.current.silent_since()?);
        (self.active_worker().is_some() && silent_for >= self.current.silence_limit(&self.settings))
            .then_some(silent_for)
    }

    /// When the worker will be logged as stuck.
    pub(in crate::resource) fn stuck_at(&self) -> Option<Instant> {
        let since =
            self.current.silent_since().filter(|_| self.active_worker().is_some() && !self.current.logged_stuck)?;
        Some(since + self.current.silence_limit(&self.settings))
    }

    /// When to replace a worker that hangs while the daemon does not. On a primary the resource would outlive its
    /// lease, and a standby would never take over.
    pub(in crate::resource) fn replace_at(&self) -> Option<Instant> {
        let current = &self.current;
        // A worker that has no process yet runs nothing, and its replacement would have to wait again.
        let since = self
            .current
            .silent_since()
            .filter(|_| current.is_started && !current.is_suspected && !current.is_killed)?;
        let handle = &current.machine.as_ref()?.base.worker;
        let has_begun = handle.has_begun();
        let long = (self.current.silence_limit(&self.settings) * LONG_SILENCE_FACTOR).max(MIN_LONG_SILENCE);
        // A replacement would abort a `kill` that is under way, and need as long for its own.
        let script = self.script_settings();
        let last_hook = if script.kill_limit().is_some() { Hook::Kill } else { Hook::Stop };
        let is_ending = self.lease().end().is_some_and(|until| handle.runs_since(last_hook, until));
        if !current.acts_as_primary || self.is_legacy() || is_ending {
            return has_begun.then(|| (since + long).max(current.spared_until));
        }
        let heartbeat = self.settings.heartbeat_interval;
        // While the lease is being renewed, the silence does no harm. Replacing a worker that is only waiting for the
        // CPU could cost the lease.
        let mut limit = if current.feeds_hardware_watchdog {
            self.settings.lease.saturating_sub(heartbeat * 2).max(MIN_REPLACE_SILENCE)
        } else {
            long
        };
        let (mut grace, mut early) = (heartbeat / END_GRACE_DIVISOR, since + MIN_REPLACE_SILENCE / 2);
        if current.sheds_load() {
            // The worker is more likely late than hung, and a replacement would be later still. All resources may have
            // lost their leases at once.
            (grace, early) = (grace.max(script.stop_budget() / LOAD_GRACE_DIVISOR), FOREVER);
        }
        if !has_begun {
            // The worker may be terminating what its predecessor left behind. A replacement would have to do the same.
            (limit, early) = (limit.max(orphan::max_orphan_wait(&script) + MIN_REPLACE_SILENCE), FOREVER);
        }
        let may_run = current.state() != Some(State::Stopped);
        let end = self.lease().end().filter(|until| may_run && current.excused_until < *until).and_then(|until| {
            if since <= until + grace {
                return Some((until - heartbeat / EARLY_DIVISOR).max(early).min(until.max(since) + grace));
            }
            // This daemon sent its request late. A live worker would have reported the expiry of its permit without
            // being asked.
            (has_begun && !handle.has_reported_since(until)).then(|| since + grace.max(MIN_REPLACE_SILENCE / 2))
        });
        (!is_disabled(Rule::ReplaceFrozen)).then(|| end.unwrap_or(FOREVER).min(since + limit).max(current.spared_until))
    }

    /// Notes that the worker has died or is killed, and so no longer guards what it runs as primary.
    pub(super) fn note_lost_worker(&mut self) {
        let current = &self.current;
        if current.acts_as_primary
            && current.state() != Some(State::Stopped)
            && matches!(current.runs.exec, Program::Parts(_))
        {
            self.exits.unguarded = Some(current.runs.clone());
        }
    }

    /// When to cut the resource off because no worker guards it. On a starved host, both the exit of a killed worker and
    /// the start of the next one can outlast the lease.
    pub(in crate::resource) fn cut_off_at(&self) -> Option<Instant> {
        self.exits.unguarded.as_ref().and(self.lease().end())
    }

    fn check_cut_off(&mut self, cx: &mut Context<'_>) {
        if !self.current.is_killed && self.current.machine().is_some() {
            self.exits.unguarded = None;
        }
        if self.cut_off_at().is_some_and(|at| cx.now >= at)
            && let Some(runs) = self.exits.unguarded.take()
        {
            let has_kill = runs.settings(&self.settings).kill_limit().is_some();
            let how = if has_kill { CutOff::Everything } else { CutOff::Addresses };
            let (resource, node) = (self.settings.name.clone(), self.inbound.me().into());
            cx.out.push(Action::CutOff { resource, node, exec: Box::new(runs.exec), how });
        }
    }

    /// Logs a silent worker, and replaces it when that is due.
    pub(in crate::resource) fn check_liveness(&mut self, cx: &mut Context<'_>) {
        self.current.feeds_hardware_watchdog = cx.common.has_hardware_watchdog;
        self.check_cut_off(cx);
        if self.stuck_at().is_some_and(|at| cx.now >= at) {
            self.current.logged_stuck = true;
            self.event(cx, Event::WorkerStuck { silent_for: self.stuck_for(cx.now).unwrap_or_default() });
        }
        let Some(at) = self.replace_at().filter(|at| cx.now >= *at) else { return };
        let Some(id) = self.worker() else { return };
        let grace = (self.settings.heartbeat_interval / 2).max(MIN_REPLACE_SILENCE / 2);
        if cx.now.since(at) > grace {
            // This process itself was stalled. The worker woke up with it, and may be stopping the resource right now.
            self.current.spared_until = cx.now + grace;
            return;
        }
        match (!self.current.acts_as_primary).then(|| cx.common.throttles.replacements.try_acquire(cx.now)) {
            Some(allowed_at) if allowed_at > cx.now => self.current.spared_until = allowed_at,
            // Read the worker's pending messages first. An overloaded daemon would otherwise kill workers that replied
            // in time, in the middle of their `stop`.
            _ => {
                self.current.is_suspected = true;
                cx.out.push(Action::DrainWorker(id));
            }
        }
    }

    /// All messages that the worker had sent when it was suspected have been read. Kills the worker if it is still
    /// overdue.
    pub(crate) fn on_worker_drained(&mut self, cx: &mut Context<'_>, id: WorkerId) {
        if core::mem::take(&mut self.current.is_suspected) && self.replace_at().is_some_and(|at| cx.now >= at) {
            self.kill_worker(cx, id, WorkerFault::Silent);
        }
    }

    pub(in crate::resource) fn kill_worker(&mut self, cx: &mut Context<'_>, id: WorkerId, fault: WorkerFault) {
        self.current.is_killed = true;
        self.note_lost_worker();
        self.event(cx, Event::WorkerKilled(fault));
        cx.out.push(Action::KillWorker(id));
        self.check_cut_off(cx);
    }
}

#[cfg(test)]
mod tests;
