//! Alerts when, as far as this node knows, no node runs the resource and none will start it automatically. For example,
//! a host may return alone after a power cut, or a takeover may need an operator. The loss of a primary that leaves no
//! quorum is logged at once instead (`resource/failover/detect.rs`).

use alloc::string::String;

use crate::config::Resource;
use crate::event::Event;
use crate::resource::context::Context;
use crate::resource::facts::Facts;
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The alert delay without a quorum. Hosts that boot together are up by then.
const NO_QUORUM_ALERT_DELAY: Duration = Duration::from_secs(2 * 60);
/// The alert delay when a quorum is reachable. Any automatic takeover would have happened by then.
const ALERT_DELAY: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(crate) struct NotRunningAlert {
    /// Since when no node has been running the resource.
    since: Option<Instant>,
    /// The time of the next check; `None` once the alert has been logged.
    next_check: Option<Instant>,
    /// When this daemon last saw the resource begin to run.
    began_at: Option<Instant>,
    /// Whether the resource ran at the last check.
    runs: bool,
}

impl NotRunningAlert {
    pub(in crate::resource) const fn deadline(&self) -> Option<Instant> {
        self.next_check
    }

    /// Whether the alert that no node runs the resource has been logged.
    pub(crate) const fn is_logged(&self) -> bool {
        self.since.is_some() && self.next_check.is_none()
    }

    /// Whether the resource has not been seen running yet. Complaints are then normal, and the alert follows if that
    /// lasts.
    pub(in crate::resource) const fn awaits_first_start(&self) -> bool {
        self.began_at.is_none()
    }

    /// Whether the resource began to run so recently that a witness may have complained before it heard of that.
    pub(in crate::resource) fn has_just_begun(&self, now: Instant, settings: &Resource) -> bool {
        self.runs && self.began_at.is_some_and(|at| now.since(at) < settings.heartbeat_interval)
    }

    /// Tracks how long no node has run the resource. Returns that time if the alert is due; [`log`](Self::log) must follow.
    pub(in crate::resource) fn check(&mut self, now: Instant, facts: &Facts<'_>) -> Option<Duration> {
        let runs = facts.machine.map(RoleMachine::state) == Some(State::Run) || facts.inbound.runs_on().is_some();
        if runs && !self.runs {
            self.began_at = Some(now);
        }
        self.runs = runs;
        if is_accounted_for(now, facts) {
            (self.since, self.next_check) = (None, None);
            return None;
        }
        if self.is_logged() {
            return None;
        }
        let since = *self.since.get_or_insert(now);
        let has_quorum = facts.quorum().is_some_and(|quorum| quorum.reachable_voters() > quorum.voters() / 2);
        let delay = if has_quorum { ALERT_DELAY } else { NO_QUORUM_ALERT_DELAY };
        if now < since + delay {
            self.next_check = Some(since + NO_QUORUM_ALERT_DELAY);
            return None;
        }
        Some(now.since(since))
    }

    /// Logs the alert once, until some node runs the resource again. Without a `why`, this node is about to run the
    /// resource, and the alert is postponed.
    pub(in crate::resource) fn log(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        span: Duration,
        why: Option<String>,
    ) {
        match why {
            Some(why) => {
                cx.event(settings, Event::RunsNowhere { span, why });
                self.next_check = None;
            }
            None => self.next_check = Some(cx.now + settings.heartbeat_interval),
        }
    }
}

/// Whether no alert is needed: a node runs the resource or is about to, or it is not meant to run.
fn is_accounted_for(now: Instant, facts: &Facts<'_>) -> bool {
    if facts.is_legacy || facts.is_leaving || facts.is_paused || facts.is_stopped {
        return true;
    }
    let state = facts.machine.map(RoleMachine::state);
    let runs_elsewhere = || facts.inbound.runs_on_now(now, facts.settings).is_some();
    match facts.role {
        Role::Init => true,
        Role::Primary => state.is_some_and(|state| state != State::Stopped) || runs_elsewhere(),
        // With a thousand resources, the last ones start late and have heard no node until then.
        Role::Witness => {
            state.is_none_or(|state| state == State::Run)
                || facts.quorum().is_some_and(|quorum| quorum.peer_awaits_start_slot())
        }
        Role::Secondary => {
            let holder = facts.quorum().and_then(|quorum| quorum.renewed_by());
            facts.hears_primary || holder.is_some() || runs_elsewhere()
        }
    }
}

#[cfg(test)]
mod tests;
