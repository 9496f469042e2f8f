//! Alerts when, as far as this node knows, no node runs the resource and none will start it automatically. For example,
//! a host may return alone after a power cut, or a takeover may need an operator. The loss of a primary that leaves no
//! quorum is logged at once instead (`resource/failover/detect.rs`).

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use crate::event::Event;
use crate::resource::failover::outlook::{TakeoverOutlook, takeover_outlook};
use crate::resource::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The alert delay without a quorum. Hosts that boot together are up by then.
const NO_QUORUM_ALERT_DELAY: Duration = Duration::from_secs(2 * 60);
/// The alert delay when a quorum is reachable. Any automatic takeover would have happened by then.
const ALERT_DELAY: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(in crate::resource) struct NotRunningAlert {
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
}

impl Supervisor {
    /// Whether the alert that no node runs the resource has been logged.
    pub(crate) fn runs_nowhere(&self) -> bool {
        self.down_alert.since.is_some() && self.down_alert.next_check.is_none()
    }

    /// Whether the resource has not been seen running yet. Complaints are then normal, and the alert follows if that
    /// lasts.
    pub(in crate::resource) const fn awaits_first_start(&self) -> bool {
        self.down_alert.began_at.is_none()
    }

    /// Whether the resource began to run so recently that a witness may have complained before it heard of that.
    pub(in crate::resource) fn has_just_begun(&self, now: Instant) -> bool {
        let alert = &self.down_alert;
        alert.runs && alert.began_at.is_some_and(|at| now.since(at) < self.settings.heartbeat_interval)
    }

    /// Whether no alert is needed: a node runs the resource or is about to, or it is not meant to run.
    fn is_accounted_for(&self, now: Instant) -> bool {
        if self.is_legacy() || self.leaving || self.is_paused() || self.is_stopped() {
            return true;
        }
        let state = self.state();
        let runs_elsewhere = || self.inbound.runs_on_now(now, &self.settings).is_some();
        match self.role {
            Role::Init => true,
            Role::Primary => state.is_some_and(|state| state != State::Stopped) || runs_elsewhere(),
            // With a thousand resources, the last ones start late and have heard no node until then.
            Role::Witness => {
                state.is_none_or(|state| state == State::Run)
                    || self.quorum().is_some_and(|lease| lease.peer_awaits_start_slot())
            }
            Role::Secondary => {
                let holder = self.quorum().and_then(|lease| lease.renewed_by());
                self.primary.is_some() || holder.is_some() || runs_elsewhere()
            }
        }
    }

    fn is_down_alert_due(&self, now: Instant, since: Instant) -> bool {
        let has_quorum = self.quorum().is_some_and(|lease| lease.reachable_voters() > lease.voters() / 2);
        now >= since + if has_quorum { ALERT_DELAY } else { NO_QUORUM_ALERT_DELAY }
    }

    /// Why no node runs the resource; `None` if this node is about to.
    fn why_not_running(&self, now: Instant) -> Option<String> {
        let lease = self.quorum();
        match (self.role, takeover_outlook(now, self)) {
            (Role::Secondary, Some(TakeoverOutlook::TakesOver(_)) | None) => None,
            // When a thousand resources start together, the last ones get their start slot after the alert delay.
            (Role::Primary, _) if self.waits_for_slot() => None,
            // This node has just taken over.
            (Role::Primary, _) if self.worker().is_some() && (!self.is_settled() || lease.is_none()) => None,
            (_, Some(standby)) => Some(format!("this node {}", standby.describe())),
            (Role::Primary, None) => {
                let waits = self
                    .role_machine()
                    .and_then(|machine| machine.why_waiting(now))
                    .or_else(|| self.describe_worker(now));
                Some(format!("this node is primary, and {}", waits.unwrap_or_else(|| "does not start it".to_string())))
            }
            (_, None) => {
                if let Some((node, _, state)) = lease.and_then(|lease| lease.running_peer()) {
                    return Some(format!("{node} reports {state}"));
                }
                let missing = lease.into_iter().flat_map(|lease| lease.unreachable(&self.settings));
                let missing: Vec<String> = missing.map(|(node, _)| node).collect();
                Some(match missing.is_empty() {
                    true => "no reachable node takes over".to_string(),
                    false => format!("not in reach: {}", missing.join(" and ")),
                })
            }
        }
    }

    /// Logs the alert once, until some node runs the resource again.
    pub(in crate::resource) fn check_not_running(&mut self, cx: &mut Context<'_>) {
        let runs = self.state() == Some(State::Run) || self.inbound.runs_on().is_some();
        let began_at = if runs && !self.down_alert.runs { Some(cx.now) } else { self.down_alert.began_at };
        (self.down_alert.began_at, self.down_alert.runs) = (began_at, runs);
        if self.is_accounted_for(cx.now) {
            self.down_alert = NotRunningAlert { began_at, runs, ..NotRunningAlert::default() };
            return;
        }
        if self.runs_nowhere() {
            return;
        }
        let since = *self.down_alert.since.get_or_insert(cx.now);
        self.down_alert.next_check = if !self.is_down_alert_due(cx.now, since) {
            Some(since + NO_QUORUM_ALERT_DELAY)
        } else if let Some(why) = self.why_not_running(cx.now) {
            self.event(cx, Event::RunsNowhere { span: cx.now.since(since), why });
            None
        } else {
            Some(cx.now + self.settings.heartbeat_interval)
        };
    }
}

#[cfg(test)]
mod tests;
