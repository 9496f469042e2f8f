//! The door to [`originals`](crate::originals): what follows for the role of this node from what they say. With the lease nothing here does anything.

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

    /// A primary makes the first step of its handshake. A primary here yields to it, unless it has the better priority.
    pub(crate) fn on_handshake(&mut self, cx: &mut Context<'_>, call: Call, theirs: i32) {
        // What runs here is still being stopped, and nobody will answer later.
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

    /// A primary makes the second step of its handshake.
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

    /// The role has changed: callers that waited for that get their answer.
    pub(super) fn answer_waiting(&mut self, cx: &mut Context<'_>) {
        let waiting = self.originals.as_deref_mut().map(Originals::take_waiting);
        waiting.into_iter().flatten().for_each(|(call, priority)| self.on_handshake(cx, call, priority));
    }

    /// The connection from the primary is gone: this one, or any with the end of the guardian.
    pub(super) fn on_primary_gone(&mut self, now: Instant, link: Option<SessionId>) {
        // A primary may still run whose connection was ended here, with a guardian.
        let is_lost = link.is_some() && self.running().is_some();
        let Some(originals) = &mut self.originals else { return };
        if let Some((_, remote)) = originals.served.take_if(|(served, _)| link.is_none_or(|link| link == *served)) {
            if is_lost {
                originals.lost = Some(remote);
            }
            self.forget_early_complaints(now);
        }
    }

    /// Somebody on the network asks for the state.
    pub(crate) fn on_polled(&mut self, cx: &mut Context<'_>) {
        if self.role == Role::Primary && self.is_legacy() {
            self.in_role(cx, Tenure::on_polled);
        }
    }
}
