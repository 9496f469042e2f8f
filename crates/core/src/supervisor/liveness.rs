//! A worker that stands still: decides when its silence is told, and when it is killed so that another one renews its lease, or can take over.

use super::{Context, Latest, Process, Rests, Supervisor};
use crate::daemon::action::Action;
use crate::daemon::ids::WorkerId;
use crate::event::{Event, WorkerFault};
use crate::lease::FOR_EVER;
use crate::lease::rules::{Rule, is_off};
use crate::orphan;
use crate::rest::REST_BEATS;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// A primary's worker is not replaced for a shorter silence than this: on a busy machine every process is late at times.
const MIN_REPLACE: Duration = Duration::from_millis(500);
/// The worker of a standby or a watchdog is replaced after so many times the silence that is told,
const STANDBY_TIMES: u32 = 3;
/// but not before this time: no lease waits for it, only a takeover.
const MIN_STANDBY_REPLACE: Duration = Duration::from_secs(10);
/// A worker speaks at every heartbeat or second one, as long as it is awake. After so many without a word it is doubted,
const SILENT_HEARTBEATS: u32 = 3;
/// but not before this time: short heartbeats do not make machines faster.
const MIN_SILENCE: Duration = Duration::from_secs(2);
/// A worker may wait so long for its process before its silence is told: a node that begins a thousand on two busy processors takes about as long.
pub(super) const LONGEST_START: Duration = Duration::from_secs(60);
/// The report that a worker stops at the end of its lease may take this part of a heartbeat to be heard.
const END_GRACE_PARTS: u32 = 16;
/// That of one of many may take this part of the time that its end has.
const MANY_GRACE_PARTS: u32 = 4;
/// A worker that rests has said that it is awake this part of a heartbeat before the end of its lease, if nobody has renewed that.
const EARLY_PARTS: u32 = 4;

impl Supervisor {
    /// The worker is alive.
    pub(super) fn on_word(&mut self, cx: &mut Context<'_>) {
        self.note_alive(cx.now);
        if core::mem::take(&mut self.latest.told_stuck) {
            self.event(cx, Event::WorkerBack);
        }
    }

    /// The worker waits for the one before it, which keeps the lease meanwhile. At the end of that lease it has to speak for itself, as any.
    pub(super) fn on_awaits(&mut self, now: Instant, until: Option<Instant>) {
        (self.lease_until, self.latest.awaits) = (until, true);
        self.expect_word(now);
    }

    /// How long a worker has been silent that should speak at every heartbeat; `None` while that is no reason to doubt it.
    pub fn stuck_for(&self, now: Instant) -> Option<Duration> {
        let silent_for = now.since(self.latest.heard);
        (self.expects_reports() && silent_for >= self.worker_silence_limit()).then_some(silent_for)
    }

    /// When the silence of the worker is told.
    pub(super) fn stuck_at(&self) -> Option<Instant> {
        (self.expects_reports() && !self.latest.told_stuck).then(|| self.latest.heard + self.worker_silence_limit())
    }

    const fn expects_reports(&self) -> bool {
        self.running().is_some() && !matches!(self.role, Role::Init) && !matches!(self.latest.rests, Rests::Sleeps)
    }

    fn worker_silence_limit(&self) -> Duration {
        if !self.latest.is_started {
            return LONGEST_START;
        }
        // A watchdog's sleeps while a primary is heard.
        let beats = if self.role == Role::Watchdog { SILENT_HEARTBEATS + REST_BEATS } else { SILENT_HEARTBEATS };
        (self.settings.heartbeat_interval * beats).max(MIN_SILENCE)
    }

    /// Its worker has begun, with the lease, and is not to run the resource.
    fn stands_by(&self) -> bool {
        !self.is_legacy() && self.running().is_some() && !self.latest.acts_as_primary && self.report.is_some()
    }

    /// When another worker takes the place of one that is frozen while the daemon is not. A primary's would outlive its lease, a standby's would take
    /// nothing over.
    pub(super) fn replace_at(&self) -> Option<Instant> {
        if self.latest.is_doubted {
            return None;
        }
        if self.stands_by() {
            return Some(self.latest.replace_at).filter(|_| self.expects_reports() && !self.latest.is_killed);
        }
        let holds = !self.is_legacy()
            && !self.latest.is_killed
            && !is_off(Rule::ReplaceFrozen)
            && match self.worker {
                // One that has no process yet runs nothing, and another one in its place would wait again.
                Process::Running(_) => self.role == Role::Primary && self.latest.is_started,
                // Of a primary that has stopped the resource nothing more is expected.
                Process::Ending { .. } => {
                    self.latest.acts_as_primary
                        && self.report.as_ref().is_some_and(|report| report.state != State::Stopped)
                }
                Process::None | Process::Pausing(_) => false,
            };
        // At the end of its lease a worker that is alive says at once that it stops: one that was alone with the lease nearly over, and stands
        // still since, does not.
        let grace = self.settings.heartbeat_interval / END_GRACE_PARTS;
        let end = self.lease_until.filter(|until| self.latest.spoke < *until && *until != FOR_EVER);
        // One that rests need not say anything before that, and wakes by itself in time. With short heartbeats nobody can tell how late it is.
        let early = self.settings.heartbeat_interval / EARLY_PARTS;
        let (silence, end) = match self.latest.rests {
            // One of many is more likely late than frozen, and another in its place would be later still: all of them may have lost their leases at once.
            rests if self.latest.is_one_of_many => {
                let grace = grace.max(self.script_settings().last_budget() / MANY_GRACE_PARTS);
                (Some(self.latest.replace_at).filter(|_| rests != Rests::Sleeps), end.map(|until| until + grace))
            }
            Rests::Sleeps if early >= MIN_REPLACE / 2 => (None, end.map(|until| until - early)),
            Rests::Sleeps => (None, end.map(|until| until + grace)),
            // Its last word may be much younger than its last renewal.
            Rests::No | Rests::Asked => {
                let in_time = |until: Instant| (until - early).max(self.word_is_overdue_at()).min(until + grace);
                (Some(self.latest.replace_at), end.map(in_time))
            }
        };
        end.into_iter().chain(silence).min().filter(|_| holds)
    }

    /// A primary's worker speaks at each heartbeat, and at once when it is woken or asked.
    fn word_is_overdue_at(&self) -> Instant {
        let Latest { heard, spoke, .. } = self.latest;
        (heard + MIN_REPLACE).max(spoke + self.settings.heartbeat_interval * 3 / 2)
    }

    pub(super) fn note_alive(&mut self, now: Instant) {
        self.latest.spoke = now;
        self.expect_word(now);
    }

    /// From now on the worker is expected to speak.
    pub(super) fn expect_word(&mut self, now: Instant) {
        let lease = self.settings.lease;
        let limit = (lease - self.settings.heartbeat_interval / 2).max(MIN_REPLACE).min(lease.max(MIN_REPLACE));
        let limit = match self.report {
            // It may be ending what its predecessor has left: the next one would have to do the same.
            None => limit.max(orphan::longest_wait(&self.script_settings()) + MIN_REPLACE),
            Some(_) if self.stands_by() => (self.worker_silence_limit() * STANDBY_TIMES).max(MIN_STANDBY_REPLACE),
            Some(_) => limit,
        };
        (self.latest.heard, self.latest.replace_at) = (now, now + limit);
    }

    /// Tells of a silent worker, and replaces it when it is time.
    pub(super) fn mind_liveness(&mut self, cx: &mut Context<'_>) {
        if self.stuck_at().is_some_and(|at| cx.now >= at) {
            self.latest.told_stuck = true;
            self.event(cx, Event::WorkerStuck { silent_for: cx.now.since(self.latest.heard) });
        }
        let Some(at) = self.replace_at().filter(|at| cx.now >= *at) else { return };
        let Some(id) = self.worker() else { return };
        let late = cx.now.since(at);
        let heartbeat = self.settings.heartbeat_interval;
        let sleeps = self.latest.rests == Rests::Sleeps;
        let grace = if sleeps { heartbeat / END_GRACE_PARTS } else { (heartbeat / 2).max(MIN_REPLACE / 2) };
        if late > grace {
            // The silence was this process's own: the worker, which woke with it, may be stopping what it must not run any more; and what one that
            // rested has said in time may wait to be heard.
            if sleeps {
                self.latest.rests = Rests::Asked;
            }
            self.note_alive(cx.now);
            self.latest.replace_at = cx.now + grace;
            return;
        }
        match self.stands_by().then(|| cx.common.pace.turn_to_replace(cx.now)) {
            Some(turn) if turn > cx.now => self.latest.replace_at = turn,
            // A daemon that is behind with its work would kill those that have spoken in time, in the midst of their `stop`.
            _ => {
                self.latest.is_doubted = true;
                cx.out.push(Action::HearOut(id));
            }
        }
    }

    /// All has been heard that the worker had said when it was doubted.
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
