//! Decides in advance what the worker does if its daemon is lost: wait for the next daemon, stop the resource, or leave
//! it as it is.

use super::quorum::Quorum;
use super::{RoleMachine, RoleState};
use crate::hooks::Hook;
use crate::types::State;
use crate::worker::protocol::{LeaseSnapshot, OrphanPolicy};

impl RoleMachine {
    pub(super) fn orphan_policy(&self) -> OrphanPolicy {
        let (base, quorum) = (&self.base, self.quorum.as_deref());
        let (state, is_shutting_down) = (base.state, base.shutdown.is_some());
        let is_busy = base.has_hook(Hook::Start) || base.has_hook(Hook::Stop);
        let is_paused = base.is_paused() && !is_shutting_down && !is_busy;
        let leaves_running = base.leaves_running && base.await_pins_until.is_none();
        let policy = OrphanPolicy { state, is_shutting_down, ..OrphanPolicy::default() };
        match self.role_state {
            RoleState::Primary(_) => {
                let pinned = quorum.filter(|quorum| quorum.is_pinned());
                // A paused resource with a pinned quorum keeps running even without a worker, if the next daemon can
                // read that from the disk. The assumed vote of the other of two nodes is never on disk.
                let is_on_disk = !base.lacks_pin_record && pinned.is_some_and(|quorum| quorum.assumed_peer().is_none());
                let leaves_running = leaves_running || (is_paused && is_on_disk);
                let snapshot = if leaves_running { None } else { quorum.map(Quorum::snapshot) };
                let await_daemon = snapshot.map(|lease| LeaseSnapshot { checks: base.check_history.clone(), ..lease });
                OrphanPolicy {
                    await_daemon,
                    should_stop: !leaves_running,
                    pinned: pinned.map(Quorum::pinned_and_total),
                    ..policy
                }
            }
            RoleState::Secondary(_) => OrphanPolicy {
                should_stop: state != State::Stopped && !leaves_running && (!is_paused || base.must_stop),
                ..policy
            },
            RoleState::Witness { .. } | RoleState::LegacyWitness(_) | RoleState::Init => policy,
        }
    }
}
