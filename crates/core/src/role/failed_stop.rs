//! Keeps the lease of a primary whose final stop has failed. The role machine goes on renewing the lease and repeats
//! the stop. Its shutdown continues only when the resource has stopped or the lease is lost.

use super::RoleMachine;
use super::quorum::Quorum;
use crate::hooks::Hook;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::worker::runner::STOP_RETRY_DELAY;

/// The limit of the growing delay between rounds of a failing `stop`. It is short because a takeover is waiting.
const MAX_STOP_RETRY_DELAY: Duration = Duration::from_secs(8);

/// The delay after this many failed rounds. It grows because each round logs ten lines, and a script may be broken for
/// hours.
pub(crate) fn stop_retry_delay(heartbeat: Duration, rounds: u32) -> Duration {
    let first = heartbeat.max(STOP_RETRY_DELAY);
    first.saturating_mul(2_u32.saturating_pow(rounds.saturating_sub(1))).min(MAX_STOP_RETRY_DELAY.max(first))
}

/// The rounds of a failing final stop.
#[derive(Debug, Default)]
pub(super) struct StopRetry {
    rounds: u32,
    at: Option<Instant>,
}

impl StopRetry {
    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.at
    }
}

impl RoleMachine {
    /// Whether this node has started or run the resource as primary, and no stop has been confirmed since. A standby
    /// with a broken script also has the state failed, but must not block other nodes.
    pub(crate) fn is_unstopped(&self) -> bool {
        self.base.is_unstopped || self.base.has_hook(Hook::Start)
    }

    /// Whether the lease is renewed only because the final stop has failed.
    pub fn keeps_lease(&self) -> bool {
        let base = &self.base;
        let bars_others = |quorum: &Quorum| {
            quorum.lease_end().is_some_and(|end| self.now < end)
                && !quorum.is_forced()
                && quorum.lease.claim.voters().len() > 1
        };
        (self.role(), base.state) == (Role::Primary, State::Failed)
            && base.is_unstopped
            && !base.is_restarting
            && base.shutdown.as_ref().is_some_and(|shutdown| shutdown.hooks_deadline.is_none())
            && self.quorum().is_some_and(bars_others)
    }

    /// Begins the next round of `stop` when that is due. Returns whether the shutdown must wait.
    pub(super) fn retry_stop(&mut self, now: Instant) -> bool {
        if !self.keeps_lease() || self.base.worker.is_stopping() {
            self.stop_retry.at = None;
            return false;
        }
        let retry = &mut self.stop_retry;
        if retry.at.is_none() {
            retry.rounds = retry.rounds.saturating_add(1);
            retry.at = Some(now + stop_retry_delay(self.base.heartbeat(), retry.rounds));
        } else if retry.at.take_if(|at| now >= *at).is_some() {
            self.base.close("stop has failed, and this node keeps the lease until it succeeds".into());
        }
        true
    }
}
