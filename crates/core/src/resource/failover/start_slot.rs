//! The start slot of one resource (see `scheduler/start_queue.rs`): when it needs a slot, what it does with it, and
//! when the slot is freed.
//!
//! A slot is needed for actions that lead to `start` and can wait: a takeover, and newly taking the primary role. A
//! waiting resource is a secondary whose role machine checks and stops it. It holds no lease, and a copy on another
//! node keeps running. A resource does not wait if it is or may be running, is forced by an operator, or was handed
//! over. Leases, stops and votes do not depend on slots.

use alloc::string::String;
use core::cmp::Reverse;

use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::config::Resource;
use crate::eligibility::Eligibility;
use crate::event::{Event, GiveUpReason, RoleReason, StaysSecondary};
use crate::lease::timing;
use crate::lease::voter::Voter;
use crate::resource::{Context, Supervisor};
use crate::role::Quorum;
use crate::scheduler::start_queue::{QueueRank, QueueState};
use crate::time::Instant;
use crate::types::{Role, State};

/// After giving up the role as ineligible, a node stays secondary for this many heartbeats at least. A script that
/// answers differently in the two roles must not make them alternate at full speed.
const DEFER_BEATS: u32 = 5;

#[derive(Debug, Default)]
pub(crate) struct StartSlot {
    state: SlotState,
    /// Set if the node becomes primary once it has a slot.
    primary: Option<PendingPrimary>,
    /// When to check again whether it may take up that role.
    check_at: Option<Instant>,
    /// The number of slots that ended without the lease, since the role last changed or a primary was heard.
    failed_slots: u32,
    /// The wait has been logged.
    is_logged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SlotState {
    #[default]
    Idle,
    /// Queued. `released` means that the lease was released, so no complaints or silence are needed.
    Queued { released: bool },
    /// The slot ends at `until` whatever the outcome, so that a hanging `start` does not block all others.
    Held { until: Instant },
}

#[derive(Debug)]
struct PendingPrimary {
    reason: RoleReason,
    /// The role before the wait began.
    before: Role,
    /// Set if it had the role and gave it up as ineligible, or because the holder declined.
    not_before: Option<Instant>,
}

impl StartSlot {
    pub(in crate::resource) const fn deadline(&self) -> Option<Instant> {
        match self.state {
            SlotState::Held { until } => Some(until),
            SlotState::Idle => self.check_at,
            SlotState::Queued { .. } => None,
        }
    }

    /// Makes a deferred primary wait longer.
    pub(in crate::resource) fn defer_until(&mut self, at: Instant) {
        self.primary.iter_mut().for_each(|next| next.not_before = next.not_before.max(Some(at)));
    }

    /// Frees the slot, or leaves the queue.
    pub(in crate::resource) const fn end(&mut self) {
        self.state = SlotState::Idle;
        self.is_logged = false;
    }

    /// The resource's state in the start queue.
    pub(crate) const fn queue_state(&self, settings: &Resource) -> QueueState {
        match self.state {
            SlotState::Idle => QueueState::Idle,
            SlotState::Queued { .. } => {
                QueueState::Queued(QueueRank { failed_attempts: self.failed_slots, weight: Reverse(settings.weight) })
            }
            SlotState::Held { .. } => QueueState::Taken,
        }
    }

    pub(crate) const fn is_queued(&self) -> bool {
        matches!(self.state, SlotState::Queued { .. })
    }

    /// Whether this node was given the primary role, as opposed to taking over, and is waiting for a slot.
    pub(crate) const fn is_pending_primary(&self) -> bool {
        self.primary.is_some()
    }
}

impl Supervisor {
    /// Assigns a role from the operator or the configuration. The primary role takes effect only once a start slot is
    /// available.
    pub(crate) fn assign_role(&mut self, cx: &mut Context<'_>, role: Role, reason: RoleReason) {
        self.start_slot.primary = None;
        // With this command on a standby, an operator says that the node is repaired.
        if (self.role, role) == (Role::Secondary, Role::Secondary) && matches!(reason, RoleReason::Operator(_)) {
            self.hold_off_until = None;
            self.set_failed_start(cx, None);
        }
        if role != Role::Primary
            && let Some(replicas) = &mut self.replicas
        {
            replicas.withdraw_choice();
        }
        let is_new = role == Role::Primary && self.role != Role::Primary;
        if is_new
            && !self.is_paused()
            && let Some(why) = self.why_barred()
        {
            self.set_role(cx, Role::Secondary, RoleReason::Restricted(why));
            return self.defer_primary(cx.now, reason);
        }
        if !is_new || self.leaving || self.is_paused() || matches!(self.start_slot.state, SlotState::Held { .. }) {
            self.set_role(cx, role, reason);
            self.check_start_slot(cx.now);
            return;
        }
        self.start_slot.primary = Some(PendingPrimary { reason, before: self.role, not_before: None });
        self.why_primary_deferred(cx.now)
            .into_iter()
            .for_each(|why| self.event(cx, Event::StartWaits { why: why.as_str().into() }));
        self.check_start_slot(cx.now);
    }

    /// Makes a node that was given the role primary a standby until it is eligible.
    pub(in crate::resource) fn defer_primary(&mut self, now: Instant, reason: RoleReason) {
        let not_before = Some(now + self.settings.heartbeat_interval * DEFER_BEATS);
        self.start_slot.primary = Some(PendingPrimary { reason, before: Role::Secondary, not_before });
        self.check_start_slot(now);
    }

    /// Whether an operator has given this node the role primary, which it has or waits for.
    pub(super) fn is_primary_by_operator(&self) -> bool {
        let reason = match (&self.since, &self.start_slot.primary) {
            (Some((_, reason)), _) if self.role == Role::Primary => reason,
            (_, Some(next)) => &next.reason,
            (_, None) => return false,
        };
        matches!(reason, RoleReason::Operator(_))
    }

    /// Why a standby that was given the role primary does not take it up yet.
    pub(crate) fn why_primary_deferred(&self, now: Instant) -> Option<Message> {
        if self.role != Role::Secondary {
            return None;
        }
        let next = self.start_slot.primary.as_ref()?;
        let eligibility = self.eligibility(now);
        let is_early = next.not_before.is_some_and(|at| now < at || eligibility == Eligibility::Pending);
        let has_alternative = || {
            let is_held =
                self.inbound.bound(now).is_some_and(|bound| bound.holder != self.inbound.me() && !bound.pinned);
            // After a failed stop, the standbys are ineligible only because they wait for this node.
            is_held || self.keeps_lease() || self.quorum().is_some_and(Quorum::has_alternative)
        };
        match eligibility.objection(has_alternative) {
            Some(why) => Some(public!("this node cannot take over: ") + why.message()),
            None => is_early.then(|| match &self.since {
                Some((_, RoleReason::GaveUp(why @ GiveUpReason::Declined { .. }))) => {
                    public!("{why}; to move it: hastmonctl switchover {} {}", self.settings.name, self.inbound.me())
                }
                _ => "this node could not take over a moment ago".into(),
            }),
        }
    }

    /// Whether this node was given the role primary, and only waits for a start slot.
    fn is_primary_due(&self, now: Instant) -> bool {
        self.start_slot.primary.is_some() && self.why_primary_deferred(now).is_none()
    }

    /// Resets the start slot and the failure detector after a role change.
    pub(in crate::resource) fn on_role_changed(&mut self, now: Instant) {
        self.start_slot = StartSlot::default();
        self.detector.begin(now);
        if self.role == Role::Primary && !self.is_paused() {
            self.start_slot.state = SlotState::Held { until: now + timing::start_slot_timeout(&self.settings) };
        }
    }

    /// Requests a takeover. A secondary first waits for a start slot. A primary that waits for votes has already had
    /// one.
    pub(super) fn take_over(&mut self, cx: &mut Context<'_>, released: bool) {
        match self.start_slot.state {
            SlotState::Idle | SlotState::Queued { .. } if self.role == Role::Secondary => {
                let released = released || self.start_slot.state == SlotState::Queued { released: true };
                self.start_slot.state = SlotState::Queued { released };
                self.check_start_slot(cx.now);
            }
            SlotState::Idle | SlotState::Queued { .. } | SlotState::Held { .. } => self.campaign(cx),
        }
    }

    /// Starts a takeover without queueing for a start slot.
    pub(super) fn take_over_now(&mut self, cx: &mut Context<'_>) {
        if self.role == Role::Secondary {
            self.start_slot.state = SlotState::Held { until: cx.now + timing::election_slot_timeout(&self.settings) };
        }
        self.campaign(cx);
    }

    /// Campaigns. In lease mode only a quorum makes a primary, and the role machine requests the votes once they are
    /// free. In legacy mode the complaints are enough.
    fn campaign(&mut self, cx: &mut Context<'_>) {
        if self.is_legacy() {
            let complaints = self.complaints(cx.now);
            self.set_role(cx, Role::Primary, RoleReason::Takeover { complaints });
        } else {
            let highest = self.inbound.voter().map_or(0, Voter::highest_epoch);
            let released = self.detector.is_lease_free(cx.now, &self.settings);
            let released_lease = self.inbound.released_lease(cx.now);
            self.update_active_role(cx, |machine| machine.campaign(highest, released, released_lease));
        }
    }

    /// Handles the grant of a start slot.
    pub(crate) fn on_slot_granted(&mut self, cx: &mut Context<'_>) {
        self.check_start_slot(cx.now);
        if !self.start_slot.is_queued() {
            return;
        }
        self.start_slot.end();
        if self.is_primary_due(cx.now)
            && let Some(PendingPrimary { reason, before, .. }) = self.start_slot.primary.take()
        {
            self.set_role(cx, Role::Primary, reason);
            self.previous = before;
        } else {
            self.take_over_now(cx);
        }
    }

    /// Handles the resource being queued; `why` is the reason to log.
    pub(crate) fn on_slot_queued(&mut self, cx: &mut Context<'_>, why: String) {
        // A reload re-evaluates all resources, so this may be called again.
        if !self.start_slot.is_queued() || core::mem::replace(&mut self.start_slot.is_logged, true) {
            return;
        }
        self.event(cx, Event::StartWaits { why });
        if self.role != Role::Secondary {
            // A resource that runs here without a lease must be detected and stopped, however long the wait lasts.
            let slot = core::mem::take(&mut self.start_slot);
            self.set_role(cx, Role::Secondary, RoleReason::WaitsForTurn);
            self.start_slot = slot;
        }
    }

    /// Checks whether the resource still needs the slot that it waits for, and whether a slot that it holds has ended.
    pub(in crate::resource) fn check_start_slot(&mut self, now: Instant) {
        if self.start_slot.failed_slots > 0 && self.why_stay_secondary(now) == Some(StaysSecondary::Connected) {
            self.start_slot.failed_slots = 0;
        }
        let is_pending = self.start_slot.primary.is_some();
        self.start_slot.check_at = if is_pending { Some(now + self.settings.heartbeat_interval) } else { None };
        match self.start_slot.state {
            SlotState::Idle if self.is_primary_due(now) && self.may_wait(now, false) => {
                self.start_slot.state = SlotState::Queued { released: false };
            }
            SlotState::Queued { released } if !self.may_wait(now, released) => self.start_slot.end(),
            SlotState::Held { until } if now >= until || self.is_slot_finished(now) => {
                let has_failed = self.role == Role::Secondary && now >= until;
                self.start_slot.failed_slots = self.start_slot.failed_slots.saturating_add(u32::from(has_failed));
                self.start_slot.end();
            }
            SlotState::Idle | SlotState::Queued { .. } | SlotState::Held { .. } => {}
        }
    }

    fn may_wait(&self, now: Instant, released: bool) -> bool {
        if self.is_primary_due(now) {
            return !self.is_paused() && !self.leaving;
        }
        let can_campaign = self.is_legacy() || self.active_worker().is_some();
        let wants = (released || self.missing_for_takeover(now).is_none())
            && (self.start_slot.primary.is_none() || self.takes_over_automatically());
        self.role == Role::Secondary && can_campaign && wants && self.why_stay_secondary(now).is_none()
    }

    /// Whether a primary has had time to win but a peer refuses its session, usually because the resource is not
    /// configured there. A primary that only waits for the other nodes to come up keeps its slot, or all resources
    /// would then start at once.
    fn is_campaign_refused(&self, now: Instant) -> bool {
        let is_late =
            self.since.as_ref().is_some_and(|(at, _)| now.since(*at) >= timing::election_slot_timeout(&self.settings));
        let is_refused = |node: &String| self.quorum().is_some_and(|lease| lease.is_refused_by(&self.settings, node));
        is_late && self.lease().end().is_none() && self.settings.nodes.iter().any(is_refused)
    }

    /// Whether the slot can be freed: the resource runs, its `start` has failed, or the takeover is off. A failed
    /// `start` is retried one heartbeat later without a slot.
    fn is_slot_finished(&self, now: Instant) -> bool {
        let machine = if self.current.acts_as_primary { self.role_machine() } else { None };
        match self.role {
            _ if self.leaving || self.is_paused() => true,
            Role::Primary => machine.is_some_and(|machine| match machine.state() {
                State::Run => true,
                State::Starting => machine.attempts() > 1,
                _ => machine.attempts() > 0 || self.is_campaign_refused(now),
            }),
            Role::Secondary => self.why_stay_secondary(now).is_some(),
            Role::Init | Role::Witness => true,
        }
    }
}
