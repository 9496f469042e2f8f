//! A guardian that does not answer: decides when its silence is told, and when it is killed so that another one can stop the resource in time.

use super::{Context, Supervisor};
use crate::daemon::action::Action;
use crate::daemon::ids::WorkerId;
use crate::event::{Event, WorkerFault};
use crate::lease::FOR_EVER;
use crate::lease::rules::{Rule, is_off};
use crate::orphan;
use crate::time::{Duration, Instant};
use crate::types::State;

/// A primary's guardian is not replaced for a shorter silence than this: on a busy machine every process is late at times.
const MIN_REPLACE: Duration = Duration::from_millis(500);
/// A guardian is replaced after so many times the silence that is told,
const LONG_TIMES: u32 = 3;
/// but not before this time, unless its permit is about to end.
const MIN_LONG: Duration = Duration::from_secs(10);
/// A guardian answers at once. After so many heartbeats without an answer that is told,
const SILENT_HEARTBEATS: u32 = 2;
/// but not before this time: short heartbeats do not make machines faster.
const MIN_SILENCE: Duration = Duration::from_secs(2);
/// A guardian may wait so long for its process before its silence is told: a node that begins a thousand on two busy processors takes about as long.
pub(super) const LONGEST_START: Duration = Duration::from_secs(60);
/// The word that a guardian stops at the end of its lease may take this part of a heartbeat to be heard.
const END_GRACE_PARTS: u32 = 16;
/// That of one of many may take this part of the time that its end has.
const MANY_GRACE_PARTS: u32 = 4;
/// A silent guardian is replaced this part of a heartbeat before the end of its permit.
const EARLY_PARTS: u32 = 4;

impl Supervisor {
    /// The guardian is alive.
    pub(super) fn on_word(&mut self, cx: &mut Context<'_>) {
        if core::mem::take(&mut self.latest.told_stuck) {
            self.event(cx, Event::WorkerBack);
        }
    }

    /// How long a guardian has owed an answer; `None` while that is no reason to doubt it.
    pub fn stuck_for(&self, now: Instant) -> Option<Duration> {
        let silent_for = now.since(self.silent_since()?);
        (self.running().is_some() && silent_for >= self.worker_silence_limit()).then_some(silent_for)
    }

    /// When the silence of the guardian is told.
    pub(super) fn stuck_at(&self) -> Option<Instant> {
        let since = self.silent_since().filter(|_| self.running().is_some() && !self.latest.told_stuck)?;
        Some(since + self.worker_silence_limit())
    }

    fn silent_since(&self) -> Option<Instant> {
        Some(self.latest.tenure.as_ref()?.base.ward.silent_since()?.max(self.latest.excused_until))
    }

    fn worker_silence_limit(&self) -> Duration {
        if !self.latest.is_started {
            return LONGEST_START;
        }
        (self.settings.heartbeat_interval * SILENT_HEARTBEATS).max(MIN_SILENCE)
    }

    /// When another guardian takes the place of one that is frozen while the daemon is not. A primary's would outlive its lease, a standby's would take nothing over.
    pub(super) fn replace_at(&self) -> Option<Instant> {
        let latest = &self.latest;
        // One that has no process yet runs nothing, and another one in its place would wait again.
        let since = self.silent_since().filter(|_| latest.is_started && !latest.is_doubted && !latest.is_killed)?;
        let ward = &latest.tenure.as_ref()?.base.ward;
        let has_begun = ward.has_begun();
        let long = (self.worker_silence_limit() * LONG_TIMES).max(MIN_LONG);
        if !latest.acts_as_primary || self.is_legacy() {
            return has_begun.then(|| (since + long).max(latest.spared_until));
        }
        let (heartbeat, script) = (self.settings.heartbeat_interval, self.script_settings());
        // While the lease is renewed its silence harms nobody, and to replace one that only waits for the processor could cost the lease.
        let mut limit =
            if latest.must_promise { self.settings.lease.saturating_sub(heartbeat * 2).max(MIN_REPLACE) } else { long };
        let (mut grace, mut early) = (heartbeat / END_GRACE_PARTS, since + MIN_REPLACE / 2);
        if latest.is_one_of_many() {
            // It is more likely late than frozen, and another in its place would be later still: all may have lost their leases at once.
            (grace, early) = (grace.max(script.last_budget() / MANY_GRACE_PARTS), FOR_EVER);
        }
        if !has_begun {
            // It may be ending what its predecessor has left: the next one would have to do the same.
            (limit, early) = (limit.max(orphan::longest_wait(&script) + MIN_REPLACE), FOR_EVER);
        }
        let may_run = latest.state() != Some(State::Stopped);
        let end = self.lease_until.filter(|until| may_run && latest.excused_until < *until).and_then(|until| {
            if since <= until + grace {
                return Some((until - heartbeat / EARLY_PARTS).max(early).min(until.max(since) + grace));
            }
            // This daemon was late with its question. The guardian would have told of the end of its permit unasked.
            (has_begun && !ward.has_spoken_since(until)).then(|| since + grace.max(MIN_REPLACE / 2))
        });
        (!is_off(Rule::ReplaceFrozen)).then(|| end.unwrap_or(FOR_EVER).min(since + limit).max(latest.spared_until))
    }

    /// Tells of a silent guardian, and replaces it when it is time.
    pub(super) fn mind_liveness(&mut self, cx: &mut Context<'_>) {
        self.latest.must_promise = cx.common.has_hardware_watchdog;
        if self.stuck_at().is_some_and(|at| cx.now >= at) {
            self.latest.told_stuck = true;
            self.event(cx, Event::WorkerStuck { silent_for: self.stuck_for(cx.now).unwrap_or_default() });
        }
        let Some(at) = self.replace_at().filter(|at| cx.now >= *at) else { return };
        let Some(id) = self.worker() else { return };
        let grace = (self.settings.heartbeat_interval / 2).max(MIN_REPLACE / 2);
        if cx.now.since(at) > grace {
            // The silence was this process's own: the guardian, which woke with it, may be stopping what it must not run any more.
            self.latest.spared_until = cx.now + grace;
            return;
        }
        match (!self.latest.acts_as_primary).then(|| cx.common.pace.replacements.pass(cx.now)) {
            Some(turn) if turn > cx.now => self.latest.spared_until = turn,
            // A daemon that is behind with its work would kill those that have spoken in time, in the midst of their `stop`.
            _ => {
                self.latest.is_doubted = true;
                cx.out.push(Action::HearOut(id));
            }
        }
    }

    /// All has been heard that the guardian had said when it was doubted.
    pub(crate) fn on_heard_out(&mut self, cx: &mut Context<'_>, id: WorkerId) {
        if core::mem::take(&mut self.latest.is_doubted) && self.replace_at().is_some_and(|at| cx.now >= at) {
            self.kill_worker(cx, id, WorkerFault::Silent);
        }
    }

    pub(super) fn kill_worker(&mut self, cx: &mut Context<'_>, id: WorkerId, fault: WorkerFault) {
        self.latest.is_killed = true;
        self.event(cx, Event::WorkerKilled(fault));
        cx.out.push(Action::KillWorker(id));
    }
}

#[cfg(test)]
mod tests;
