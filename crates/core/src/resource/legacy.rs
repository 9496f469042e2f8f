//! The adapter for [`legacy`](crate::legacy): applies the messages of legacy nodes to this node's role. Does
//! nothing in lease mode.

use alloc::string::ToString;

use super::{Context, Supervisor};
use crate::event::RoleReason;
use crate::io::session::SessionId;
use crate::legacy::primaries::{HandshakeStep, LegacyState};
use crate::role::RoleMachine;
use crate::time::Instant;
use crate::types::Role;
use crate::wire::v0_session::HandshakeRefusal;

impl Supervisor {
    /// Whether this resource runs without the lease.
    pub(crate) const fn is_legacy(&self) -> bool {
        self.legacy.is_some()
    }

    /// Handles the first handshake step of a remote primary. If this node is primary too, it yields unless it has the
    /// better priority.
    pub(crate) fn on_handshake(&mut self, cx: &mut Context<'_>, step: HandshakeStep, theirs: i32) {
        // The resource is still being stopped here, and nothing would answer the request later.
        if self.leaving {
            return cx.refuse(step.conn, HandshakeRefusal::Busy);
        }
        let ours = self.settings.priority;
        if self.role == Role::Primary && self.is_settled() && theirs <= ours {
            self.set_role(cx, self.previous, RoleReason::Yields { to: step.remote.to_string(), theirs, ours });
            if theirs == ours {
                self.hold_off_until = Some(cx.now + step.hold_off(&self.settings));
            }
        }
        let role = self.is_settled().then_some(self.role);
        if let Some(legacy) = &mut self.legacy {
            legacy.on_first_step(cx, &self.settings, role, step, theirs);
        }
    }

    /// Handles the second handshake step of a remote primary.
    pub(crate) fn on_token(&mut self, cx: &mut Context<'_>, step: &HandshakeStep, resuid: u64) {
        let worker = self.active_worker();
        let secondary = self.legacy.as_mut().filter(|_| self.role == Role::Secondary);
        match secondary
            .map_or(Err(HandshakeRefusal::ActsAs(self.role)), |legacy| legacy.on_token(cx, worker, step, resuid))
        {
            Ok(()) => self.complaints.clear(),
            Err(refusal) => cx.refuse(step.conn, refusal),
        }
    }

    /// Answers the handshakes that were waiting for a role change to finish.
    pub(super) fn answer_waiting(&mut self, cx: &mut Context<'_>) {
        let waiting = self.legacy.as_deref_mut().map(LegacyState::take_waiting);
        waiting.into_iter().flatten().for_each(|(step, priority)| self.on_handshake(cx, step, priority));
    }

    /// Handles the loss of the connection from the primary. `link` names the connection; `None` means any, because the
    /// worker has exited.
    pub(super) fn on_primary_gone(&mut self, now: Instant, link: Option<SessionId>) {
        // If this node closed the connection together with a worker, the primary may still be running.
        let is_lost = link.is_some() && self.active_worker().is_some();
        let Some(legacy) = &mut self.legacy else { return };
        if let Some((_, remote)) = legacy.served.take_if(|(served, _)| link.is_none_or(|link| link == *served)) {
            if is_lost {
                legacy.lost = Some(remote);
            }
            self.complaints.forget_early(now, self.settings.heartbeat_interval);
        }
    }

    /// Handles a state query from the network.
    pub(crate) fn on_polled(&mut self, cx: &mut Context<'_>) {
        if self.role == Role::Primary && self.is_legacy() {
            self.update_active_role(cx, RoleMachine::on_polled);
        }
    }
}
