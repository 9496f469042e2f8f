//! The start slot of one resource (see `scheduler/start_queue.rs`): when it needs a slot, what it does with it, and
//! when the slot is freed.
//!
//! A slot is needed for actions that lead to `start` and can wait: a takeover, and newly taking the primary role. A
//! waiting resource is a secondary whose role machine checks and stops it. It holds no lease, and a copy on another
//! node keeps running. A resource does not wait if it is or may be running, is forced by an operator, or was handed
//! over. Leases, stops and votes do not depend on slots.

use alloc::string::String;
use core::cmp::Reverse;

use super::{Context, Supervisor};
use crate::daemon::turns::{Rank, Stage};
use crate::eligibility::Eligibility;
use crate::event::{Event, RoleReason, StaysSecondary};
use crate::lease::voter::Voter;
use crate::tenure::Members;
use crate::time::Instant;
use crate::timing;
use crate::types::{Role, State};

/// After giving up the role as ineligible, a node stays secondary for this many heartbeats at least. A script that
/// answers differently in the two roles must not make them alternate at full speed.
const DEFER_BEATS: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Turn {
    is: Is,
    /// Set if the node becomes primary once it has a slot.
    primary: Option<ToBePrimary>,
    /// When to check again whether it may take up that role.
    check_at: Option<Instant>,
    /// The number of slots that ended without the lease, since the role last changed or a primary was heard.
    in_vain: u32,
    /// The wait has been logged.
    is_told: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Is {
    #[default]
    Idle,
    /// Queued. `released` means that the lease was released, so no complaints or silence are needed.
    Waits { released: bool },
    /// The slot ends at `until` whatever the outcome, so that a hanging `start` does not block all others.
    Taken { until: Instant },
}

#[derive(Debug)]
struct ToBePrimary {
    reason: RoleReason,
    /// The role before the wait began.
    before: Role,
    /// Set if it had the role and gave it up as ineligible.
    not_before: Option<Instant>,
}

impl Turn {
    pub(super) const fn deadline(&self) -> Option<Instant> {
        match self.is {
            Is::Taken { until } => Some(until),
            Is::Idle => self.check_at,
            Is::Waits { .. } => None,
        }
    }

    /// Frees the slot, or leaves the queue.
    pub(super) const fn end(&mut self) {
        self.is = Is::Idle;
        self.is_told = false;
    }
}

impl Supervisor {
    /// The resource's state in the start queue.
    pub(crate) const fn stage(&self) -> Stage {
        match self.turn.is {
            Is::Idle => Stage::Idle,
            Is::Waits { .. } => {
                Stage::Waits(Rank { in_vain: self.turn.in_vain, weight: Reverse(self.settings.weight) })
            }
            Is::Taken { .. } => Stage::Taken,
        }
    }

    pub(crate) const fn waits_for_turn(&self) -> bool {
        matches!(self.turn.is, Is::Waits { .. })
    }

    /// Whether this node was given the primary role, as opposed to taking over, and is waiting for a slot.
    pub(crate) const fn is_to_be_primary(&self) -> bool {
        self.turn.primary.is_some()
    }

    /// Assigns a role from the operator or the configuration. The primary role takes effect only once a start slot is
    /// available.
    pub(crate) fn give_role(&mut self, cx: &mut Context<'_>, role: Role, reason: RoleReason) {
        self.turn.primary = None;
        let is_new = role == Role::Primary && self.role != Role::Primary;
        if !is_new || self.leaving || self.is_paused() || matches!(self.turn.is, Is::Taken { .. }) {
            self.set_role(cx, role, reason);
            self.mind_turn(cx.now);
            return;
        }
        self.turn.primary = Some(ToBePrimary { reason, before: self.role, not_before: None });
        self.why_primary_deferred(cx.now).into_iter().for_each(|why| self.event(cx, Event::StartWaits { why }));
        self.mind_turn(cx.now);
    }

    /// It was given the role primary and is not eligible: it stands by, and takes the role up again when it is.
    pub(super) fn defer_primary(&mut self, now: Instant, reason: RoleReason) {
        let not_before = Some(now + self.settings.heartbeat_interval * DEFER_BEATS);
        self.turn.primary = Some(ToBePrimary { reason, before: Role::Secondary, not_before });
        self.mind_turn(now);
    }

    /// Whether an operator has given this node the role primary, which it has or waits for.
    pub(super) fn is_primary_by_operator(&self) -> bool {
        let current = self.since.as_ref().filter(|_| self.role == Role::Primary).map(|(_, reason)| reason);
        matches!(current.or(self.turn.primary.as_ref().map(|next| &next.reason)), Some(RoleReason::Operator(_)))
    }

    /// Why a standby that was given the role primary does not take it up yet.
    pub(crate) fn why_primary_deferred(&self, now: Instant) -> Option<String> {
        let next = self.turn.primary.as_ref().filter(|_| self.role == Role::Secondary)?;
        let eligibility = self.eligibility(now);
        let is_early = next.not_before.is_some_and(|at| now < at || eligibility == Eligibility::Pending);
        let has_alternative = || {
            let is_held = self.peers.bound(now).is_some_and(|bound| bound.holder != self.peers.me() && !bound.kept);
            is_held || self.members().is_some_and(Members::has_alternative)
        };
        match eligibility.veto(has_alternative) {
            Some(why) => Some(alloc::format!("this node is not eligible: {why}")),
            None => is_early.then(|| "this node was not eligible a moment ago".into()),
        }
    }

    /// It was given the role primary, and needs only its turn.
    fn is_primary_due(&self, now: Instant) -> bool {
        self.turn.primary.is_some() && self.why_primary_deferred(now).is_none()
    }

    /// Resets the start slot and the failure detector after a role change.
    pub(super) fn note_role(&mut self, now: Instant) {
        self.turn = Turn::default();
        self.notice.begin(now);
        if self.role == Role::Primary && !self.is_paused() {
            self.turn.is = Is::Taken { until: now + timing::turn_to_start(&self.settings) };
        }
    }

    /// Requests a takeover. A secondary first waits for a start slot. A primary that waits for votes has already had
    /// one.
    pub(super) fn take_over(&mut self, cx: &mut Context<'_>, released: bool) {
        match self.turn.is {
            Is::Idle | Is::Waits { .. } if self.role == Role::Secondary => {
                let released = released || self.turn.is == Is::Waits { released: true };
                self.turn.is = Is::Waits { released };
                self.mind_turn(cx.now);
            }
            Is::Idle | Is::Waits { .. } | Is::Taken { .. } => self.stand(cx),
        }
    }

    /// Starts a takeover without queueing for a start slot.
    pub(super) fn take_over_now(&mut self, cx: &mut Context<'_>) {
        if self.role == Role::Secondary {
            self.turn.is = Is::Taken { until: cx.now + timing::turn_to_win(&self.settings) };
        }
        self.stand(cx);
    }

    /// Campaigns. In lease mode only a quorum makes a primary, and the role machine requests the votes once they are
    /// free. In legacy mode the complaints are enough.
    fn stand(&mut self, cx: &mut Context<'_>) {
        if self.is_legacy() {
            let complaints = self.complaints(cx.now);
            self.set_role(cx, Role::Primary, RoleReason::Takeover { complaints });
        } else {
            let highest = self.peers.voter().map_or(0, Voter::highest);
            let released = self.is_lease_free(cx.now);
            let given_back = self.peers.given_back(cx.now);
            self.in_role(cx, |tenure| tenure.stand(highest, released, given_back));
        }
    }

    /// Handles the grant of a start slot.
    pub(crate) fn on_turn(&mut self, cx: &mut Context<'_>) {
        self.mind_turn(cx.now);
        if !self.waits_for_turn() {
            return;
        }
        self.turn.end();
        let is_due = self.is_primary_due(cx.now);
        if let Some(ToBePrimary { reason, before, .. }) = self.turn.primary.take_if(|_| is_due) {
            self.set_role(cx, Role::Primary, reason);
            self.previous = before;
        } else {
            self.take_over_now(cx);
        }
    }

    /// Handles the resource being queued; `why` is the reason to log.
    pub(crate) fn on_no_turn(&mut self, cx: &mut Context<'_>, why: String) {
        // A reload re-evaluates all resources, so this may be called again.
        if !self.waits_for_turn() || core::mem::replace(&mut self.turn.is_told, true) {
            return;
        }
        self.event(cx, Event::StartWaits { why });
        if self.role != Role::Secondary {
            // A resource that runs here without a lease must be detected and stopped, however long the wait lasts.
            let turn = core::mem::take(&mut self.turn);
            self.set_role(cx, Role::Secondary, RoleReason::WaitsForTurn);
            self.turn = turn;
        }
    }

    /// Checks whether the resource still needs the slot that it waits for, and whether a slot that it holds has ended.
    pub(super) fn mind_turn(&mut self, now: Instant) {
        if self.turn.in_vain > 0 && self.why_stay_secondary(now) == Some(StaysSecondary::Connected) {
            self.turn.in_vain = 0;
        }
        self.turn.check_at = self.turn.primary.as_ref().map(|_| now + self.settings.heartbeat_interval);
        match self.turn.is {
            Is::Idle if self.is_primary_due(now) && self.may_wait(now, false) => {
                self.turn.is = Is::Waits { released: false };
            }
            Is::Waits { released } if !self.may_wait(now, released) => self.turn.end(),
            Is::Taken { until } if now >= until || self.is_turn_over(now) => {
                let has_nothing = self.role == Role::Secondary && now >= until;
                self.turn.in_vain = self.turn.in_vain.saturating_add(u32::from(has_nothing));
                self.turn.end();
            }
            Is::Idle | Is::Waits { .. } | Is::Taken { .. } => {}
        }
    }

    fn may_wait(&self, now: Instant, released: bool) -> bool {
        if self.is_primary_due(now) {
            return !self.is_paused() && !self.leaving;
        }
        let can_stand = self.is_legacy() || self.running().is_some();
        let wants = (released || self.lacks(now).is_none()) && (self.turn.primary.is_none() || self.takes_over());
        self.role == Role::Secondary && can_stand && wants && self.why_stay_secondary(now).is_none()
    }

    /// Whether a primary has had time to win but a peer refuses its session, usually because the resource is not
    /// configured there. A primary that only waits for the other nodes to come up keeps its slot, or all resources
    /// would then start at once.
    fn asks_in_vain(&self, now: Instant) -> bool {
        let is_late = self.since.as_ref().is_some_and(|(at, _)| now.since(*at) >= timing::turn_to_win(&self.settings));
        let is_refused = |node: &String| self.members().is_some_and(|lease| lease.is_refused_by(&self.settings, node));
        is_late && self.lease_until.is_none() && self.settings.nodes.iter().any(is_refused)
    }

    /// Whether the slot can be freed: the resource runs, its `start` has failed, or the takeover is off. A failed
    /// `start` is retried one heartbeat later without a slot.
    fn is_turn_over(&self, now: Instant) -> bool {
        let tenure = self.tenure().filter(|_| self.latest.acts_as_primary);
        match self.role {
            _ if self.leaving || self.is_paused() => true,
            Role::Primary => tenure.is_some_and(|tenure| match tenure.state() {
                State::Run => true,
                State::Starting => tenure.attempts() > 1,
                _ => tenure.attempts() > 0 || self.asks_in_vain(now),
            }),
            Role::Secondary => self.why_stay_secondary(now).is_some(),
            Role::Init | Role::Watchdog => true,
        }
    }
}
