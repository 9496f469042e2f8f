//! The supervisor's side of a resource in legacy mode: the handshakes of connecting primaries, and the primary being
//! served. This module decides how to reply to a connecting primary, but not the role of this node.

use alloc::vec::Vec;

use subtle::ConstantTimeEq;

use crate::config::{Address, Resource};
use crate::event::RoleReason;
use crate::io::action::Action;
use crate::io::ids::{ConnId, WorkerId};
use crate::io::session::SessionId;
use crate::resource::context::Context;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::v0_session::{HandshakeRefusal, LegacyReply};

/// Maximum number of pending handshakes per remote node and resource. A node needs one and may have abandoned a few.
/// The limit is per node so that one cannot lock out another.
pub const MAX_HALF_OPEN: usize = 8;
/// The range, in heartbeats, of the random delay after which two nodes that yielded to each other may take over again.
const YIELD_BEATS: u32 = 8;

/// The supervisor's state in legacy mode. A resource that has this state has no lease.
#[derive(Debug, Default)]
pub(crate) struct LegacyState {
    /// The connection from a primary that the role machine serves.
    pub(crate) served: Option<(SessionId, Address)>,
    /// The primary whose connection was lost last.
    pub(crate) lost: Option<Address>,
    half_open: Vec<HalfOpen>,
}

/// One handshake step of a connecting primary.
#[derive(Debug)]
pub(crate) struct HandshakeStep {
    pub(crate) conn: ConnId,
    pub(crate) remote: Address,
    /// The token to issue in the first step, or the token presented in the second.
    pub(crate) token: [u8; 16],
}

/// A handshake whose first step has been received.
#[derive(Debug)]
struct HalfOpen {
    step: HandshakeStep,
    until: Instant,
    /// The priority of a primary that gets its reply after the role change. `None` if it already has its token and the
    /// second step is awaited.
    waiting_priority: Option<i32>,
}

impl HandshakeStep {
    /// Returns the hold-off of a primary that yields to one with the same priority. Two nodes that take over on the
    /// same complaint yield to each other, and would do so again at every takeover. A random part breaks the tie.
    pub(crate) fn hold_off(&self, settings: &Resource) -> Duration {
        let [random, ..] = self.token;
        let beats = settings.complaint_count.saturating_add(1).saturating_add(u32::from(random) % YIELD_BEATS);
        settings.heartbeat_interval * beats
    }
}

impl LegacyState {
    /// Handles the first handshake step. `role` is this node's role after any yielding, or `None` during a role change.
    pub(crate) fn on_first_step(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        role: Option<Role>,
        step: HandshakeStep,
        priority: i32,
    ) {
        let is_full = self.half_open.iter().filter(|half| half.step.remote == step.remote).count() >= MAX_HALF_OPEN;
        match role {
            Some(Role::Primary) => cx.refuse(step.conn, HandshakeRefusal::HigherPriority(settings.priority)),
            Some(role @ (Role::Init | Role::Witness)) => cx.refuse(step.conn, HandshakeRefusal::ActsAs(role)),
            _ if is_full => cx.refuse(step.conn, HandshakeRefusal::Busy),
            // Reply before the peer's `timeout` expires, or it would take this node for dead.
            None => self.half_open.push(HalfOpen {
                step,
                until: cx.now + settings.timeout * 3 / 4,
                waiting_priority: Some(priority),
            }),
            Some(Role::Secondary) => {
                cx.out.push(Action::Reply {
                    conn: step.conn,
                    message: LegacyReply::Token(step.token).encode(),
                    keep: true,
                });
                self.half_open.push(HalfOpen { step, until: cx.now + settings.timeout, waiting_priority: None });
            }
        }
    }

    /// Handles the second handshake step, on a second connection. Both connections go to the role machine of the
    /// secondary.
    pub(crate) fn on_token(
        &mut self,
        cx: &mut Context<'_>,
        worker: Option<WorkerId>,
        step: &HandshakeStep,
        resuid: u64,
    ) -> Result<(), HandshakeRefusal> {
        let fits = |HalfOpen { step: first, waiting_priority, .. }: &HalfOpen| {
            waiting_priority.is_none() && first.remote == step.remote && bool::from(first.token.ct_eq(&step.token))
        };
        let at = self.half_open.iter().position(fits).ok_or(HandshakeRefusal::WrongToken)?;
        // Keep the first connection until it times out. If the peer saw it close first, it would miss this refusal.
        let worker = worker.ok_or(HandshakeRefusal::Busy)?;
        let HandshakeStep { conn: request_conn, remote: from, .. } = self.half_open.swap_remove(at).step;
        let link = SessionId(cx.new_id());
        self.served = Some((link, from.clone()));
        cx.out.push(Action::ServeLegacyPrimary { worker, link, from, request_conn, reply_conn: step.conn, resuid });
        Ok(())
    }

    /// Handles a role change. Tokens issued as secondary are invalid in any other role, and a lost primary matters only
    /// to the node that takes over from it.
    pub(crate) fn on_role(&mut self, cx: &mut Context<'_>, reason: &RoleReason) {
        self.lost.take_if(|_| !reason.is_takeover());
        let given = self.half_open.extract_if(.., |half| half.waiting_priority.is_none());
        cx.out.extend(given.map(|half| Action::Close(half.step.conn)));
    }

    /// Takes the primaries that were waiting for the role change, with their priorities.
    pub(crate) fn take_waiting(&mut self) -> Vec<(HandshakeStep, i32)> {
        let waiting = self.half_open.extract_if(.., |half| half.waiting_priority.is_some());
        waiting.filter_map(|half| Some((half.step, half.waiting_priority?))).collect()
    }

    pub(crate) fn close_all(&mut self, cx: &mut Context<'_>) {
        cx.out.extend(self.half_open.drain(..).map(|half| Action::Close(half.step.conn)));
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.half_open.iter().map(|half| half.until).min()
    }

    /// Ends the handshakes that have timed out.
    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        for half in self.half_open.extract_if(.., |half| now >= half.until) {
            match half.waiting_priority {
                None => cx.out.push(Action::Close(half.step.conn)),
                Some(_) => cx.refuse(half.step.conn, HandshakeRefusal::Busy),
            }
        }
    }
}
