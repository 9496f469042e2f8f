//! Decides whether the next heartbeats would only repeat the last one ([`Routine`]), and how the role machine resumes
//! after the steady path.

use super::session::SessionId;
use super::{Duty, SessionEvent, Tenure};
use crate::hooks::Hook;
use crate::hooks::{Exit, Outcome};
use crate::routine::{REST_BEATS, Routine};
use crate::time::{Duration, Instant};
use crate::types::State;

/// A resource becomes steady after this many heartbeats without an event worth logging.
const CALM_BEATS: u32 = 3;

/// The shorter wait on a node with many resources. Events about peers do not count there: they affect all resources at
/// once, and the workers should stay asleep.
const MANY_CALM_BEATS: u32 = 1;

/// The steady path is not used with a shorter heartbeat, because the normal delays of a busy host would end it all the
/// time.
const LEAST_HEARTBEAT: Duration = Duration::from_millis(100);

/// A `status` run of the steady path that is being terminated is awaited for the heartbeat interval divided by this
/// number.
const HOLD_PARTS: u32 = 4;

impl Tenure {
    /// The plan for each heartbeat while nothing changes. `None` if something is in progress.
    pub(crate) fn routine(&self, now: Instant) -> Option<Routine> {
        let (base, heartbeat) = (&self.base, self.base.heartbeat());
        let is_busy = self.is_attended
            || base.ending.is_some()
            || base.is_paused()
            || base.must_stop
            || base.hands_over
            || !base.ward.is_clear();
        let is_hasty = heartbeat < LEAST_HEARTBEAT || base.status_took > heartbeat;
        let calm_beats = if base.spacing.is_one_of_many() { MANY_CALM_BEATS } else { CALM_BEATS };
        if is_busy || base.awaits_watch || is_hasty || now.since(self.calm_since) < heartbeat * calm_beats {
            return None;
        }
        let members = self.members.as_deref()?;
        let (status, beats) = match (&self.duty, base.state) {
            // A resource in a crash loop is not steady: it is reported until it stays up.
            (Duty::Primary(primary), State::Run) if primary.is_calm() && primary.ended_often(now).is_none() => {
                (Some(0), 1)
            }
            // If the primary replies but sends no heartbeats to this node, those replies are the only sign that it is
            // alive.
            (Duty::Secondary(secondary), _) if !secondary.hears_primary() && members.primary_answered().is_some() => {
                return None;
            }
            (Duty::Secondary(secondary), State::Stopped) if secondary.is_calm() => {
                (Some(1), if secondary.hears_primary() { REST_BEATS } else { 1 })
            }
            (Duty::Watchdog { hears_primary: true }, State::Run) => (None, REST_BEATS),
            _ => return None,
        };
        // A deferred `status` will be run by the worker, so the steady path must not run one.
        let status = status.filter(|_| !base.is_calling(Hook::Status));
        let (sessions, lease, due) = members.routine(now, base)?;
        let ends = members.calls_again(now, heartbeat).into_iter().chain(base.watch.asks_again(now, heartbeat)).min();
        Some(Routine { sessions, beats, lease, status, status_beats: base.watch.status_beats(heartbeat), due, ends })
    }

    /// Discards an event that only shows that an unreachable peer is still unreachable. Returns whether it did.
    pub(crate) fn shrugs_off(&mut self, session: SessionId, event: &SessionEvent) -> bool {
        matches!(event, SessionEvent::Failed(_) | SessionEvent::NotListening(_) | SessionEvent::Refused { .. })
            && self.members.as_mut().is_some_and(|members| members.forget_attempt(session))
    }

    /// Records that the steady path has renewed the lease until `until`.
    pub(crate) fn carried_on(&mut self, now: Instant, until: Instant) {
        self.members.iter_mut().for_each(|members| members.carried_on(now, until));
        self.base.ward.note_deadline(until);
    }

    /// Leaves the steady path, and sends this node's state to the peers at once. `said` is a changed result of `status`
    /// that has already been logged. `is_called` means that a `status` is still running.
    pub(crate) fn wake(&mut self, now: Instant, status_at: Instant, said: Option<Exit>, is_called: bool) {
        match &mut self.duty {
            Duty::Primary(primary) => primary.wake(status_at),
            Duty::Secondary(secondary) => secondary.wake(status_at),
            Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => {}
        }
        self.members.iter_mut().for_each(|members| members.wake(now));
        let doubts = said.is_some() || (is_called && status_at <= now);
        if doubts {
            self.base.watch.end();
            self.base.ward.chores_at = None;
        }
        if doubts || !self.base.spacing.is_one_of_many() {
            self.calm_since = now;
        }

        self.base.ward.spare(now);
        self.base.last_status = said.map(Outcome::Ended).or(self.base.last_status.take());
        self.base.ward.hold(is_called.then(|| now + self.base.heartbeat() / HOLD_PARTS));
        self.attend(now);
    }
}
