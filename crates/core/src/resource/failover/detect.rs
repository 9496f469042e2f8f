//! Detects the loss of the primary. In lease mode no complaint is needed: a secondary campaigns when it has heard no
//! primary for the silence limit and its own vote is free, or when the lease was released. The role machine requests
//! votes only once a quorum appears to have free votes (`role/quorum/prevote.rs`).

use alloc::string::{String, ToString as _};

use crate::config::Resource;
use crate::event::{Event, RoleReason, StaysSecondary};
use crate::lease::timing;
use crate::lease::two_node::is_fenced_pair;
use crate::resource::{Context, Supervisor};
use crate::role::shared::LastHolder;
use crate::time::{Duration, Instant};
use crate::types::Role;

/// Hosts that are started together, by hand or when power returns, are all up within this time.
const CLUSTER_START_TIME: Duration = Duration::from_secs(10);
/// The preferred node campaigns first. The others wait for the heartbeat interval divided by this number.
const HEAD_START_DIVISOR: u32 = 8;

#[derive(Debug, Default)]
pub(in crate::resource) struct FailureDetector {
    /// When a primary that holds the lease was last heard, or when this node began to listen for one.
    since: Instant,
    /// A primary has been heard since this node began to listen.
    has_heard: bool,
    /// The last primary was this node, whose lease has expired.
    has_lost_lease: bool,
    queued_peer: Option<QueuedPeer>,
    /// When and why the lease became free before it expired.
    freed: Option<(Instant, FreedBy)>,
    /// Replies from a node that runs the resource count only from this time on. An older reply may be outdated by later
    /// messages.
    replies_valid_from: Instant,
    /// When a takeover was last requested. The request is repeated at each heartbeat.
    last_attempt: Option<Instant>,
    /// The event that this node cannot take over has been logged.
    logged_no_quorum: bool,
    /// The time of the next check.
    pub(in crate::resource) next_check: Option<Instant>,
}

/// Another node is waiting for a start slot to start the resource.
#[derive(Clone, Copy, Debug)]
struct QueuedPeer {
    since: Instant,
    /// When that node got its start slot.
    got_slot_at: Option<Instant>,
}

/// Why there is no need to wait for the lease to expire.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::resource) enum FreedBy {
    /// The holder has released the lease.
    Release,
    /// The holder has been fenced.
    Fencing(String),
}

impl FailureDetector {
    /// Resets the detector and starts listening for a primary.
    pub(super) fn begin(&mut self, now: Instant) {
        *self = Self { since: now, ..Self::default() };
    }

    /// Records that this node's own lease has expired. The primary has then been silent for `silence` already.
    pub(in crate::resource) fn on_lease_lost(&mut self, now: Instant, silence: Duration) {
        *self = Self { since: now - silence, has_heard: true, has_lost_lease: true, ..Self::default() };
    }

    /// Records that the primary counts as lost, even if it has been silent for less than `silence`.
    pub(super) fn on_primary_lost(&mut self, now: Instant, silence: Duration) {
        if self.has_heard {
            self.since = self.since.min(now - silence);
        }
    }

    /// Restarts the silence once a role machine polls the peers, unless a primary was heard. Before that, this node
    /// could not learn that a peer is about to start the resource.
    pub(in crate::resource) fn listen(&mut self, now: Instant) {
        if !self.has_heard {
            self.since = self.since.max(now);
        }
    }

    /// Records that a primary that holds the lease was heard.
    pub(in crate::resource) fn on_primary_heard(&mut self, now: Instant) {
        *self = Self { since: now, has_heard: true, ..Self::default() };
    }

    /// Records when a peer last replied that it is primary and runs the resource. With `--legacy-peers`, a primary is
    /// heard in no other way.
    pub(in crate::resource) fn on_primary_reply(&mut self, at: Option<Instant>) {
        at.filter(|at| *at > self.since && *at >= self.replies_valid_from)
            .into_iter()
            .for_each(|at| self.on_primary_heard(at));
    }

    /// Records that the lease is free from `now` on.
    fn free(&mut self, now: Instant, heartbeat: Duration, why: FreedBy) {
        self.freed = Some((now, why));
        self.replies_valid_from = now + heartbeat;
    }

    /// Whether the lease has just become free. The votes then count as free, whatever was last heard about them.
    pub(super) fn is_lease_free(&self, now: Instant, settings: &Resource) -> bool {
        self.freed.as_ref().is_some_and(|(at, _)| now.since(*at) < settings.heartbeat_interval)
    }

    /// When the primary's silence reaches the limit.
    pub(in crate::resource) fn silent_at(&self, settings: &Resource) -> Instant {
        self.since + timing::silence_limit(settings)
    }
}

impl Supervisor {
    /// Whether this node is a secondary in lease mode that takes over automatically.
    pub(in crate::resource) const fn detects_failure(&self) -> bool {
        matches!(self.role, Role::Secondary) && !self.is_legacy() && self.takes_over_automatically()
    }

    /// Whether a takeover needs no operator. Legacy nodes have no `auto_takeover`.
    pub(super) const fn takes_over_automatically(&self) -> bool {
        self.settings.auto_takeover || self.switchover.may_take_back() || self.is_legacy()
    }

    /// The last holder gets the resource back after an outage of the network, because its caches are warm and its clients
    /// know it. A database that was killed must first replay its log, so a running replica is quicker.
    pub(in crate::resource) fn last_holder(&self, now: Instant) -> LastHolder {
        let is_successor = self.inbound.voter().and_then(|voter| voter.reserved_for(now)) == Some(self.inbound.me());
        if !self.detector.has_heard {
            LastHolder::Unknown
        } else if self.detector.has_lost_lease || is_successor || self.settings.replication.is_some() {
            LastHolder::NotAwaited
        } else {
            LastHolder::GoesFirst
        }
    }

    /// Takes over if no other node is primary.
    pub(in crate::resource) fn check_primary_silence(&mut self, cx: &mut Context<'_>) {
        self.detector.next_check = None;

        if !self.detects_failure() || !self.current.is_started || self.active_worker().is_none() {
            return;
        }
        match self.why_stay_secondary(cx.now) {
            Some(StaysSecondary::HoldsOff(left)) => {
                // Check earlier too: this node may become the last one that can run the resource before the hold-off
                // ends.
                let heartbeat = self.settings.heartbeat_interval;
                self.detector.next_check =
                    Some((cx.now + left).min(self.detector.silent_at(&self.settings).max(cx.now + heartbeat)));
            }
            Some(_) => {}
            None => {
                let due = self.campaign_at(cx);
                let is_due = cx.now >= due;
                self.detector.next_check = Some(if is_due { cx.now + self.settings.heartbeat_interval } else { due });
                if is_due {
                    self.log_no_quorum(cx);
                    self.detector.last_attempt = Some(cx.now);
                    self.take_over(cx, false);
                }
            }
        }
    }

    /// Logs that no quorum is reachable. An operator who sees only this node must learn that the resource may be
    /// running nowhere.
    fn log_no_quorum(&mut self, cx: &mut Context<'_>) {
        // Wait at least one heartbeat, so that a brief partition logs nothing. With two nodes and fencing, the peer is
        // fenced first.
        if self.detector.last_attempt.is_some() && !is_fenced_pair(&self.settings) && !self.needs_no_peer() {
            self.log_cannot_take_over(cx);
        }
    }

    /// Logs the lack of a quorum once for each loss of a primary.
    pub(super) fn log_cannot_take_over(&mut self, cx: &mut Context<'_>) {
        let Some(lease) = self.quorum() else { return };
        let (in_reach, of) = (lease.reachable_voters(), lease.voters());
        if self.detector.has_heard
            && in_reach <= of / 2
            && !core::mem::replace(&mut self.detector.logged_no_quorum, true)
        {
            let advice = self.takeover_advice(cx.now).map(|advice| advice.to_string());
            self.event(cx, Event::CannotTakeOver { in_reach, of, advice });
        }
    }

    /// When this node campaigns if it hears nothing until then.
    fn campaign_at(&mut self, cx: &mut Context<'_>) -> Instant {
        let now = cx.now;
        let heartbeat = self.settings.heartbeat_interval;
        let again = self.detector.last_attempt.map_or(now, |last| last + heartbeat);
        let free = self.inbound.bound(now).filter(|bound| bound.holder != self.inbound.me());
        let free = free.map_or(now, |bound| if bound.pinned { now + heartbeat } else { now + bound.left });
        let head_start =
            if self.lets_ready_peer_go_first() { timing::failover_time(&self.settings) } else { Duration::ZERO };
        (self.detector.silent_at(&self.settings) + head_start)
            .max(self.queued_peer_deadline(cx))
            .max(again)
            .max(free)
            .max(self.preferred_peer_deadline(now))
    }

    /// When nodes start within a few seconds of each other, the preferred one (by `priority` or configuration order)
    /// may campaign first. Returns the end of that wait. There is no such wait after the loss of a primary.
    fn preferred_peer_deadline(&self, now: Instant) -> Instant {
        if self.detector.has_heard {
            return now;
        }
        let ours = (self.settings.priority, self.inbound.me());
        let statuses = self.inbound.peer_statuses(now, &self.settings);
        let better = statuses.iter().filter(|(node, status)| {
            status.role == Role::Secondary && status.silent_for.is_none() && (status.priority, **node) < ours
        });
        let limit = timing::silence_limit(&self.settings) + self.settings.heartbeat_interval / HEAD_START_DIVISOR;
        let deadline = better.map(|(_, status)| now - status.connected_for + limit).max();
        // Cap the wait: a node whose connection keeps breaking always looks newly started.
        deadline.map_or(now, |at| at.min(self.detector.silent_at(&self.settings) + CLUSTER_START_TIME))
    }

    /// How long to wait for a peer that is queued for a start slot when all nodes start. The wait lasts at most
    /// `complaint_interval` while the peer's queue does not move. Once the peer has its slot, it gets the time of one
    /// more slot to be heard as primary. After the loss of a primary there is no wait: the first node to get a slot
    /// takes over.
    fn queued_peer_deadline(&mut self, cx: &mut Context<'_>) -> Instant {
        let is_awaited = self.quorum().is_some_and(|lease| lease.peer_awaits_start_slot());
        let before =
            self.detector.queued_peer.or(is_awaited.then_some(QueuedPeer { since: cx.now, got_slot_at: None }));
        let Some(awaited) = before else { return cx.now };
        if self.detector.has_heard
            || self.start_slot.queue_state(&self.settings) != crate::scheduler::start_queue::QueueState::Idle
        {
            return cx.now;
        }
        let got_slot_at = (!is_awaited).then(|| awaited.got_slot_at.unwrap_or(cx.now));
        self.detector.queued_peer = Some(QueuedPeer { got_slot_at, ..awaited });
        if let Some(got_slot_at) = got_slot_at {
            cx.common.peer_queue_moved_at = cx.common.peer_queue_moved_at.max(Some(got_slot_at));
            return got_slot_at + timing::election_slot_timeout(&self.settings);
        }
        let moved = cx.common.peer_queue_moved_at.map_or(awaited.since, |got_slot_at| got_slot_at.max(awaited.since));
        moved + self.settings.complaint_interval
    }

    /// Handles a release by the holder. `reserve` is how long the lease is reserved for another node.
    pub(in crate::resource) fn on_lease_free(&mut self, cx: &mut Context<'_>, reserve: Option<Duration>) {
        match reserve {
            _ if !self.detects_failure() => {}
            None => self.on_freed(cx, FreedBy::Release, false),
            Some(reserve) => {
                self.detector.since = cx.now + reserve - timing::silence_limit(&self.settings);
                self.detector.replies_valid_from = cx.now + self.settings.heartbeat_interval;
            }
        }
    }

    /// Handles a lease that became free before it expired. `is_successor` means that this node is meant to get it, and
    /// does not wait for a start slot.
    pub(in crate::resource) fn on_freed(&mut self, cx: &mut Context<'_>, why: FreedBy, is_successor: bool) {
        self.detector.free(cx.now, self.settings.heartbeat_interval, why);
        if is_successor {
            self.carryover.last_images.waived_until = cx.now + self.settings.start_timeout;
        }
        let waits = self.role == Role::Primary && !self.holds_lease(cx.now);
        // A witness reports a release without naming the successor. A failed round would raise the epoch and disturb
        // the successor's election.
        let reserved = self.inbound.voter().and_then(|voter| voter.reserved_for(cx.now));
        let is_for_another = reserved.is_some_and(|successor| successor != self.inbound.me());
        let is_first = self.takes_over_automatically() && !is_for_another && !self.lets_ready_peer_go_first();
        let takes_over = self.role == Role::Secondary && (is_successor || is_first);
        if waits || (takes_over && self.why_stay_secondary(cx.now).is_none()) {
            if is_successor {
                self.take_over_now(cx);
            } else {
                self.take_over(cx, true);
            }
        }
    }

    /// Campaigns for a lease that became free while this node could not take over.
    pub(in crate::resource) fn retry_free_lease(&mut self, cx: &mut Context<'_>) {
        let reserved = self.inbound.voter().and_then(|voter| voter.reserved_for(cx.now));
        let is_successor = reserved == Some(self.inbound.me());
        self.detector.freed.take().into_iter().for_each(|(_, why)| self.on_freed(cx, why, is_successor));
    }

    /// Why this node won the lease.
    pub(super) fn why_won(&self, now: Instant) -> RoleReason {
        let complaints = self.complaints(now);
        match &self.detector.freed {
            Some((_, FreedBy::Release)) => RoleReason::LeaseReleased,
            Some((_, FreedBy::Fencing(node))) => RoleReason::Fenced { node: node.clone(), complaints },
            None => RoleReason::NoPrimary { silent_for: now.since(self.detector.since), complaints },
        }
    }
}
