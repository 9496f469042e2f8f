//! The adapter for [`originals`](crate::originals): applies the messages of legacy nodes to this node's role. Does
//! nothing in lease mode.

use alloc::string::ToString;

use super::{Context, Supervisor};
use crate::event::RoleReason;
use crate::originals::primaries::{Call, Originals};
use crate::tenure::Tenure;
use crate::tenure::session::SessionId;
use crate::time::Instant;
use crate::types::Role;
use crate::wire::session::Refusal;

impl Supervisor {
    /// Whether this resource runs without the lease.
    pub(crate) const fn is_legacy(&self) -> bool {
        self.originals.is_some()
    }

    /// Handles the first handshake step of a remote primary. If this node is primary too, it yields unless it has the
    /// better priority.
    pub(crate) fn on_handshake(&mut self, cx: &mut Context<'_>, call: Call, theirs: i32) {
        // The resource is still being stopped here, and nothing would answer the request later.
        if self.leaving {
            return cx.refuse(call.conn, Refusal::Busy);
        }
        let ours = self.settings.priority;
        if self.role == Role::Primary && self.is_settled() && theirs <= ours {
            self.set_role(cx, self.previous, RoleReason::Yields { to: call.remote.to_string(), theirs, ours });
            if theirs == ours {
                self.hold_off_until = Some(cx.now + call.hold_off(&self.settings));
            }
        }
        let role = self.is_settled().then_some(self.role);
        if let Some(originals) = &mut self.originals {
            originals.on_call(cx, &self.settings, role, call, theirs);
        }
    }

    /// Handles the second handshake step of a remote primary.
    pub(crate) fn on_token(&mut self, cx: &mut Context<'_>, call: &Call, resuid: u64) {
        let worker = self.running();
        let secondary = self.originals.as_mut().filter(|_| self.role == Role::Secondary);
        match secondary
            .map_or(Err(Refusal::ActsAs(self.role)), |originals| originals.on_token(cx, worker, call, resuid))
        {
            Ok(()) => self.complaints.clear(),
            Err(refusal) => cx.refuse(call.conn, refusal),
        }
    }

    /// Answers the handshakes that were waiting for a role change to finish.
    pub(super) fn answer_waiting(&mut self, cx: &mut Context<'_>) {
        let waiting = self.originals.as_deref_mut().map(Originals::take_waiting);
        waiting.into_iter().flatten().for_each(|(call, priority)| self.on_handshake(cx, call, priority));
    }

    /// Handles the loss of the connection from the primary. `link` names the connection; `None` means any, because the
    /// worker has exited.
    pub(super) fn on_primary_gone(&mut self, now: Instant, link: Option<SessionId>) {
        // If this node closed the connection together with a worker, the primary may still be running.
        let is_lost = link.is_some() && self.running().is_some();
        let Some(originals) = &mut self.originals else { return };
        if let Some((_, remote)) = originals.served.take_if(|(served, _)| link.is_none_or(|link| link == *served)) {
            if is_lost {
                originals.lost = Some(remote);
            }
            self.forget_early_complaints(now);
        }
    }

    /// Handles a state query from the network.
    pub(crate) fn on_polled(&mut self, cx: &mut Context<'_>) {
        if self.role == Role::Primary && self.is_legacy() {
            self.in_role(cx, Tenure::on_polled);
        }
    }
}
