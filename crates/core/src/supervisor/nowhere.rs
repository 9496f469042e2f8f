//! A resource that nobody runs, as far as this node knows, and that nobody will run by itself: after a power cut a host may be back alone, or an operator
//! is to take it over. Decides when that is told; the loss of a primary that leaves no majority is told at once (`notice.rs`).

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::standby::{Standby, standby};
use super::{Context, Supervisor};
use crate::event::Event;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// Hosts that begin together are up by then.
const LONG: Duration = Duration::from_secs(2 * 60);
/// Where enough of them are there, nothing changes by itself any more: another node would have taken it over by then.
const SHORT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Nowhere {
    /// Since when nobody runs it.
    since: Option<Instant>,
    /// When to look again; `None` when that has been told.
    look_at: Option<Instant>,
}

impl Nowhere {
    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.look_at
    }
}

impl Supervisor {
    /// Whether it has been told that nobody runs it.
    pub(crate) fn runs_nowhere(&self) -> bool {
        self.nowhere.since.is_some() && self.nowhere.look_at.is_none()
    }

    /// Somebody runs it, or is at it, or it is to run nowhere.
    fn is_minded(&self, now: Instant) -> bool {
        if self.is_legacy() || self.leaving || self.is_paused() {
            return true;
        }
        let state = self.state();
        match self.role {
            Role::Init => true,
            Role::Primary => state.is_some_and(|state| state != State::Stopped),
            // Of a thousand the last ones begin late, and have heard of nobody until then.
            Role::Watchdog => {
                state.is_none_or(|state| state == State::Run)
                    || self.members().is_some_and(|lease| lease.turn_awaited())
            }
            Role::Secondary => {
                let holder = self.members().and_then(|lease| lease.renewed_by());
                self.primary.is_some() || holder.is_some() || self.peers.runs_on_now(now, &self.settings).is_some()
            }
        }
    }

    fn is_long_nowhere(&self, now: Instant, since: Instant) -> bool {
        let has_majority = self.members().is_some_and(|lease| lease.in_reach() > lease.voters() / 2);
        now >= since + if has_majority { SHORT } else { LONG }
    }

    /// Why nobody runs it; `None`: this node is about to.
    fn why_nowhere(&self, now: Instant) -> Option<String> {
        let lease = self.members();
        match (self.role, standby(now, self)) {
            (Role::Secondary, Some(Standby::Takes(_)) | None) => None,
            // Of a thousand that start together the last ones have theirs later than this.
            (Role::Primary, _) if self.waits_for_turn() => None,
            // It has just taken over.
            (Role::Primary, _) if self.worker().is_some() && (!self.is_settled() || lease.is_none()) => None,
            (_, Some(standby)) => Some(format!("this node {}", standby.in_words())),
            (Role::Primary, None) => {
                let waits = self.tenure().and_then(|tenure| tenure.waits(now)).or_else(|| self.worker_is(now));
                Some(format!("this node is primary, and {}", waits.unwrap_or_else(|| "does not start it".to_string())))
            }
            (_, None) => {
                if let Some((node, _, state)) = lease.and_then(|lease| lease.that_runs()) {
                    return Some(format!("{node} reports {state}"));
                }
                let missing = lease.into_iter().flat_map(|lease| lease.unreached(&self.settings));
                let missing: Vec<String> = missing.map(|(node, _)| node).collect();
                Some(match missing.is_empty() {
                    true => "none of those in reach takes it over".to_string(),
                    false => format!("not in reach: {}", missing.join(" and ")),
                })
            }
        }
    }

    /// Once, until somebody runs it.
    pub(super) fn mind_nowhere(&mut self, cx: &mut Context<'_>) {
        if self.is_minded(cx.now) {
            self.nowhere = Nowhere::default();
            return;
        }
        if self.runs_nowhere() {
            return;
        }
        let since = *self.nowhere.since.get_or_insert(cx.now);
        self.nowhere.look_at = if !self.is_long_nowhere(cx.now, since) {
            Some(since + LONG)
        } else if let Some(why) = self.why_nowhere(cx.now) {
            self.event(cx, Event::RunsNowhere { span: cx.now.since(since), why });
            None
        } else {
            Some(cx.now + self.settings.heartbeat_interval)
        };
    }
}

#[cfg(test)]
mod tests;
