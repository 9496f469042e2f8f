//! The supervisor's side of a resource in legacy mode: the handshakes of connecting primaries, and the primary being
//! served. This module decides how to reply to a connecting primary, but not the role of this node.

use alloc::vec::Vec;

use subtle::ConstantTimeEq;

use crate::config::{Address, Resource};
use crate::daemon::action::Action;
use crate::daemon::ids::{ConnId, WorkerId};
use crate::event::RoleReason;
use crate::supervisor::context::Context;
use crate::tenure::session::SessionId;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::session::{Answer, Refusal};

/// Maximum number of pending handshakes per remote node and resource. A node needs one and may have abandoned a few.
/// The limit is per node so that one cannot lock out another.
pub const MAX_HALF_OPEN: usize = 8;
/// The range, in heartbeats, of the random delay after which two nodes that yielded to each other may take over again.
const YIELD_BEATS: u32 = 8;

/// The supervisor's state in legacy mode. A resource that has this state has no lease.
#[derive(Debug, Default)]
pub(crate) struct Originals {
    /// The connection from a primary that the role machine serves.
    pub(crate) served: Option<(SessionId, Address)>,
    /// The primary whose connection was lost last.
    pub(crate) lost: Option<Address>,
    half_open: Vec<HalfOpen>,
}

/// One handshake step of a connecting primary.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) conn: ConnId,
    pub(crate) remote: Address,
    /// The token to issue in the first step, or the token presented in the second.
    pub(crate) token: [u8; 16],
}

/// A handshake whose first step has been received.
#[derive(Debug)]
struct HalfOpen {
    call: Call,
    until: Instant,
    /// The priority of a primary that gets its reply after the role change. `None` if it already has its token and the
    /// second step is awaited.
    waits: Option<i32>,
}

impl Call {
    /// Returns the hold-off of a primary that yields to one with the same priority. Two nodes that take over on the
    /// same complaint yield to each other, and would do so again at every takeover. A random part breaks the tie.
    pub(crate) fn hold_off(&self, settings: &Resource) -> Duration {
        let [dice, ..] = self.token;
        let beats = settings.complaint_count.saturating_add(1).saturating_add(u32::from(dice) % YIELD_BEATS);
        settings.heartbeat_interval * beats
    }
}

impl Originals {
    /// Handles the first handshake step. `role` is this node's role after any yielding, or `None` during a role change.
    pub(crate) fn on_call(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        role: Option<Role>,
        call: Call,
        priority: i32,
    ) {
        let is_full = self.half_open.iter().filter(|half| half.call.remote == call.remote).count() >= MAX_HALF_OPEN;
        match role {
            Some(Role::Primary) => cx.refuse(call.conn, Refusal::HigherPriority(settings.priority)),
            Some(role @ (Role::Init | Role::Watchdog)) => cx.refuse(call.conn, Refusal::ActsAs(role)),
            _ if is_full => cx.refuse(call.conn, Refusal::Busy),
            // Reply before the peer's `timeout` expires, or it would take this node for dead.
            None => {
                self.half_open.push(HalfOpen { call, until: cx.now + settings.timeout * 3 / 4, waits: Some(priority) })
            }
            Some(Role::Secondary) => {
                cx.out.push(Action::Reply { conn: call.conn, message: Answer::Token(call.token).encode(), keep: true });
                self.half_open.push(HalfOpen { call, until: cx.now + settings.timeout, waits: None });
            }
        }
    }

    /// Handles the second handshake step, on a second connection. Both connections go to the role machine of the
    /// secondary.
    pub(crate) fn on_token(
        &mut self,
        cx: &mut Context<'_>,
        worker: Option<WorkerId>,
        call: &Call,
        resuid: u64,
    ) -> Result<(), Refusal> {
        let fits = |HalfOpen { call: first, waits, .. }: &HalfOpen| {
            waits.is_none() && first.remote == call.remote && bool::from(first.token.ct_eq(&call.token))
        };
        let at = self.half_open.iter().position(fits).ok_or(Refusal::WrongToken)?;
        // Keep the first connection until it times out. If the peer saw it close first, it would miss this refusal.
        let worker = worker.ok_or(Refusal::Busy)?;
        let Call { conn: asks, remote: from, .. } = self.half_open.swap_remove(at).call;
        let link = SessionId(cx.new_id());
        self.served = Some((link, from.clone()));
        cx.out.push(Action::Serve { worker, link, from, asks, answers: call.conn, resuid });
        Ok(())
    }

    /// Handles a role change. Tokens issued as secondary are invalid in any other role, and a lost primary matters only
    /// to the node that takes over from it.
    pub(crate) fn on_role(&mut self, cx: &mut Context<'_>, reason: &RoleReason) {
        self.lost.take_if(|_| !reason.is_takeover());
        let given = self.half_open.extract_if(.., |half| half.waits.is_none());
        cx.out.extend(given.map(|half| Action::Close(half.call.conn)));
    }

    /// Takes the primaries that were waiting for the role change, with their priorities.
    pub(crate) fn take_waiting(&mut self) -> Vec<(Call, i32)> {
        let waiting = self.half_open.extract_if(.., |half| half.waits.is_some());
        waiting.filter_map(|half| Some((half.call, half.waits?))).collect()
    }

    pub(crate) fn close_all(&mut self, cx: &mut Context<'_>) {
        cx.out.extend(self.half_open.drain(..).map(|half| Action::Close(half.call.conn)));
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.half_open.iter().map(|half| half.until).min()
    }

    /// Ends the handshakes that have timed out.
    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        for half in self.half_open.extract_if(.., |half| now >= half.until) {
            match half.waits {
                None => cx.out.push(Action::Close(half.call.conn)),
                Some(_) => cx.refuse(half.call.conn, Refusal::Busy),
            }
        }
    }
}
