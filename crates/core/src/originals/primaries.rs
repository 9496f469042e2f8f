//! The supervisor's side of one resource among originals: the handshakes of primaries, the one that is served, and the polls of watchdogs.
//! Decides what a primary that calls is answered; never the role of this node.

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

/// Handshakes of one remote for one resource that may be half done: it needs one, and may have left some behind. Counted for each remote by
/// itself, so that none can keep another out.
pub const MAX_HALF_OPEN: usize = 8;
/// Two nodes that have yielded to each other choose among so many heartbeats when to stand again.
const YIELD_BEATS: u32 = 8;

/// All that a supervisor knows among originals alone. A resource that has this has no lease.
#[derive(Debug, Default)]
pub(crate) struct Originals {
    /// The connection from a primary that the tenure serves.
    pub(crate) served: Option<(SessionId, Address)>,
    /// The primary whose connection was lost last.
    pub(crate) lost: Option<Address>,
    half_open: Vec<HalfOpen>,
}

/// A primary that makes a step of its handshake.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) conn: ConnId,
    pub(crate) remote: Address,
    /// At the first step the one that it is given, at the second the one that it shows.
    pub(crate) token: [u8; 16],
}

/// A handshake whose first step has been made.
#[derive(Debug)]
struct HalfOpen {
    call: Call,
    until: Instant,
    /// The priority of a caller that is answered when the role has changed. `None`: it has its token, and will come with it.
    waits: Option<i32>,
}

impl Call {
    /// How long a primary holds off that yields to one of its own priority. Two that take over at the same complaint yield to each other, and would
    /// do so again at every following takeover: chance makes one of them the first.
    pub(crate) fn hold_off(&self, settings: &Resource) -> Duration {
        let [dice, ..] = self.token;
        let beats = settings.complaint_count.saturating_add(1).saturating_add(u32::from(dice) % YIELD_BEATS);
        settings.heartbeat_interval * beats
    }
}

impl Originals {
    /// The first step. `role`: that of this node, which has yielded by now if it has to; `None` while it changes.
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
            // A caller that waits must hear something before its own patience (its `timeout`) ends: silence would look like death.
            None => {
                self.half_open.push(HalfOpen { call, until: cx.now + settings.timeout * 3 / 4, waits: Some(priority) })
            }
            Some(Role::Secondary) => {
                cx.out.push(Action::Reply { conn: call.conn, message: Answer::Token(call.token).encode(), keep: true });
                self.half_open.push(HalfOpen { call, until: cx.now + settings.timeout, waits: None });
            }
        }
    }

    /// The second step, on a second connection: a secondary's tenure is given both.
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
        // The first connection stays until its time is over: its end, seen first, would hide this answer.
        let worker = worker.ok_or(Refusal::Busy)?;
        let Call { conn: asks, remote: from, .. } = self.half_open.swap_remove(at).call;
        let link = SessionId(cx.new_id());
        self.served = Some((link, from.clone()));
        cx.out.push(Action::Serve { worker, link, from, asks, answers: call.conn, resuid });
        Ok(())
    }

    /// The role changes. Tokens of a secondary are worth nothing in another one, and a lost primary matters only to the node that replaces it.
    pub(crate) fn on_role(&mut self, cx: &mut Context<'_>, reason: &RoleReason) {
        self.lost.take_if(|_| !reason.is_takeover());
        let given = self.half_open.extract_if(.., |half| half.waits.is_none());
        cx.out.extend(given.map(|half| Action::Close(half.call.conn)));
    }

    /// The callers that have waited for the change of the role, with their priorities.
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

    /// Ends the handshakes whose time is over.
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
