//! Decides whether the next heartbeats would only repeat the last one ([`SteadyPlan`]), and how the role machine
//! resumes after the steady path.

use super::{RoleMachine, RoleState, SessionEvent};
use crate::hooks::Hook;
use crate::hooks::{Exit, HookOutcome};
use crate::io::session::SessionId;
use crate::role::steady_plan::{REST_BEATS, SteadyPlan};
use crate::time::{Duration, Instant};
use crate::types::State;

/// A resource becomes steady after this many heartbeats without an event worth logging.
const QUIET_BEATS: u32 = 3;

/// The shorter wait on a node with many resources. Events about peers do not count there: they affect all resources at
/// once, and the workers should stay asleep.
const QUIET_BEATS_UNDER_LOAD: u32 = 1;

/// The steady path is not used with a shorter heartbeat, because the normal delays of a busy host would end it all the
/// time.
const MIN_STEADY_HEARTBEAT: Duration = Duration::from_millis(100);

/// A `status` run of the steady path that is being terminated is awaited for the heartbeat interval divided by this
/// number.
const STATUS_WAIT_DIVISOR: u32 = 4;

impl RoleMachine {
    /// The plan for each heartbeat while nothing changes. `None` if something is in progress.
    pub(crate) fn steady_plan(&self, now: Instant) -> Option<SteadyPlan> {
        let (base, heartbeat) = (&self.base, self.base.heartbeat());
        let is_busy = self.is_in_step
            || base.shutdown.is_some()
            || base.is_paused()
            || base.must_stop
            || self.optional.is_some()
            || base.is_handing_over
            || !base.worker.is_idle();
        let is_too_frequent = heartbeat < MIN_STEADY_HEARTBEAT || base.status_took > heartbeat;
        let quiet_beats = if base.backoff.sheds_load() { QUIET_BEATS_UNDER_LOAD } else { QUIET_BEATS };
        if is_busy || base.awaits_monitor || is_too_frequent || now.since(self.steady_since) < heartbeat * quiet_beats {
            return None;
        }
        let quorum = self.quorum.as_deref()?;
        let (status, beats) = match (&self.role_state, base.state) {
            // A resource in a crash loop is not steady: it is reported until it stays up.
            (RoleState::Primary(primary), State::Run)
                if primary.is_steady() && primary.crash_loop_exits(now).is_none() =>
            {
                (Some(0), 1)
            }
            // If the primary replies but sends no heartbeats to this node, those replies are the only sign that it is
            // alive.
            (RoleState::Secondary(secondary), _)
                if !secondary.hears_primary() && quorum.last_primary_reply().is_some() =>
            {
                return None;
            }
            (RoleState::Secondary(secondary), State::Stopped) if secondary.is_steady() => {
                (Some(1), if secondary.hears_primary() { REST_BEATS } else { 1 })
            }
            (RoleState::Witness { hears_primary: true }, State::Run) => (None, REST_BEATS),
            _ => return None,
        };
        // A deferred `status` will be run by the worker, so the steady path must not run one.
        let status = if base.has_hook(Hook::Status) { None } else { status };
        let (sessions, lease, due) = quorum.steady_plan(now, base)?;
        let ends = quorum.next_reconnect(now, heartbeat).into_iter().chain(base.monitor.retry_at(now, heartbeat)).min();
        Some(SteadyPlan {
            sessions,
            beats,
            lease,
            status,
            status_beats: base.monitor.status_beats(heartbeat),
            due,
            ends,
        })
    }

    /// Discards an event that only shows that an unreachable peer is still unreachable. Returns whether it did.
    pub(crate) fn absorb_failed_connect(&mut self, session: SessionId, event: &SessionEvent) -> bool {
        (event.is_loss() || matches!(event, SessionEvent::Refused { .. } | SessionEvent::TooOld(_)))
            && self.quorum.as_mut().is_some_and(|quorum| quorum.forget_attempt(session))
    }

    /// Counts a vote for a repeated renewal: that of the peer on `session`, or else this node's own. Returns the new end
    /// of the lease if it has moved. The caller must pass that to the worker.
    pub(crate) fn on_steady_vote(&mut self, now: Instant, session: Option<SessionId>, round: u64) -> Option<Instant> {
        let quorum = self.quorum.as_mut()?;
        let until = match session {
            Some(session) => quorum.on_steady_vote(now, session, round)?,
            None => quorum.lease.claim.on_repeated_vote(now, &self.base.node, round)?,
        };
        self.base.worker.record_deadline(until);
        Some(until)
    }

    /// Leaves the steady path, and sends this node's state to the peers at once. `status_exit` is a changed result of
    /// `status` that has already been logged. `is_status_running` means that a `status` is still running.
    pub(crate) fn wake(
        &mut self,
        now: Instant,
        status_at: Instant,
        status_exit: Option<Exit>,
        is_status_running: bool,
    ) {
        match &mut self.role_state {
            RoleState::Primary(primary) => primary.wake(status_at),
            RoleState::Secondary(secondary) => secondary.wake(status_at),
            RoleState::Witness { .. } | RoleState::LegacyWitness(_) | RoleState::Init => {}
        }
        self.quorum.iter_mut().for_each(|quorum| quorum.wake(now));
        let is_in_doubt = status_exit.is_some() || (is_status_running && status_at <= now);
        if is_in_doubt {
            self.base.monitor.end();
            self.base.worker.deferred_until = None;
        }
        if is_in_doubt || !self.base.backoff.sheds_load() {
            self.steady_since = now;
        }

        self.base.worker.excuse_silence(now);
        self.base.last_status = status_exit.map(HookOutcome::Ended).or(self.base.last_status.take());
        self.base.worker.hold_commands(is_status_running.then(|| now + self.base.heartbeat() / STATUS_WAIT_DIVISOR));
        self.begin_step(now);
    }
}
