//! Decides whether the next heartbeats would be like the last one ([`Routine`]), and how the tenure goes on after them.

use super::session::SessionId;
use super::{Duty, SessionEvent, Tenure};
use crate::hooks::Hook;
use crate::hooks::{Exit, Outcome};
use crate::routine::{REST_BEATS, Routine};
use crate::time::{Duration, Instant};
use crate::types::State;

/// Nothing must have been worth a word for so many heartbeats.
const CALM_BEATS: u32 = 3;

/// One of many resources is calm sooner, and news of other nodes do not count: those come for all at once, and their guardians shall sleep on.
const MANY_CALM_BEATS: u32 = 1;

/// With a shorter heartbeat there is no routine: what a busy machine is late by would end it all the time.
const LEAST_HEARTBEAT: Duration = Duration::from_millis(100);

/// A call of `status` that is to be ended is waited for this part of a heartbeat.
const HOLD_PARTS: u32 = 4;

impl Tenure {
    /// What is done at each heartbeat as long as nothing changes; `None`: something is under way.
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
            // One that has ended often is told of until it stays up.
            (Duty::Primary(primary), State::Run) if primary.is_calm() && primary.ended_often(now).is_none() => {
                (Some(0), 1)
            }
            // A primary that only answers is heard of by those answers alone.
            (Duty::Secondary(secondary), _) if !secondary.hears_primary() && members.primary_answered().is_some() => {
                return None;
            }
            (Duty::Secondary(secondary), State::Stopped) if secondary.is_calm() => {
                (Some(1), if secondary.hears_primary() { REST_BEATS } else { 1 })
            }
            (Duty::Watchdog { hears_primary: true }, State::Run) => (None, REST_BEATS),
            _ => return None,
        };
        // One that waits among the chores is called there.
        let status = status.filter(|_| !base.is_calling(Hook::Status));
        let (sessions, lease, due) = members.routine(now, base)?;
        let ends = members.calls_again(now, heartbeat).into_iter().chain(base.watch.asks_again(now, heartbeat)).min();
        Some(Routine { sessions, beats, lease, status, status_beats: base.watch.status_beats(heartbeat), due, ends })
    }

    /// Whether this says only that a node which was not there before still is not.
    pub(crate) fn shrugs_off(&mut self, session: SessionId, event: &SessionEvent) -> bool {
        matches!(event, SessionEvent::Failed(_) | SessionEvent::NotListening(_) | SessionEvent::Refused { .. })
            && self.members.as_mut().is_some_and(|members| members.forget_attempt(session))
    }

    /// The routine has renewed the lease until then.
    pub(crate) fn carried_on(&mut self, now: Instant, until: Instant) {
        self.members.iter_mut().for_each(|members| members.carried_on(now, until));
        self.base.ward.note_deadline(until);
    }

    /// The routine is over: the others hear at once how it stands here. `said`: by `status`, which was news and has been told. `is_called`: it still runs.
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
