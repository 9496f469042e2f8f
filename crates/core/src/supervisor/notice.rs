//! Detects the loss of the primary. In lease mode no complaint is needed: a secondary campaigns when it has heard no
//! primary for the silence limit and its own vote is free, or when the lease was released. The role machine requests
//! votes only once a quorum appears to have free votes (`role/quorum/prevote.rs`).

use alloc::string::String;

use super::{Context, Supervisor};
use crate::event::{Event, RoleReason, StaysSecondary};
use crate::pair::is_fenced_pair;
use crate::time::{Duration, Instant};
use crate::timing;
use crate::types::Role;

/// Hosts that are started together, by hand or when power returns, are all up within this time.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// A preferred node gets a head start of a heartbeat divided by this value to request votes.
const FIRST_PARTS: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Notice {
    /// When a primary that holds the lease was last heard, or when this node began to listen for one.
    since: Instant,
    /// A primary has been heard since this node began to listen.
    has_heard: bool,
    awaited: Option<Awaited>,
    /// When and why the lease became free before it expired.
    freed: Option<(Instant, Freed)>,
    /// Replies from a node that runs the resource count only from this time on. An older reply may be outdated by later
    /// messages.
    answers_count_from: Instant,
    /// When a takeover was last requested. The request is repeated at each heartbeat.
    told: Option<Instant>,
    /// The event that this node cannot take over has been logged.
    told_helpless: bool,
    /// The time of the next check.
    pub(super) look_at: Option<Instant>,
}

/// Another node is waiting for a start slot to start the resource.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    since: Instant,
    /// When that node got its start slot.
    came: Option<Instant>,
}

/// Why there is no need to wait for the lease to expire.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Freed {
    /// The holder has released the lease.
    Released,
    /// The holder has been fenced.
    Fenced(String),
}

impl Notice {
    /// Resets the detector and starts listening for a primary.
    pub(super) fn begin(&mut self, now: Instant) {
        *self = Self { since: now, ..Self::default() };
    }

    /// Restarts the silence once a role machine polls the peers, unless a primary was heard. Before that, this node
    /// could not learn that a peer is about to start the resource.
    pub(super) fn listen(&mut self, now: Instant) {
        if !self.has_heard {
            self.since = self.since.max(now);
        }
    }

    /// Records that a primary that holds the lease was heard.
    pub(super) fn hear(&mut self, now: Instant) {
        *self = Self { since: now, has_heard: true, ..Self::default() };
    }

    /// Records when a peer last replied that it is primary and runs the resource. With `--legacy-peers`, a primary is
    /// heard in no other way.
    pub(super) fn on_answer(&mut self, at: Option<Instant>) {
        at.filter(|at| *at > self.since && *at >= self.answers_count_from).into_iter().for_each(|at| self.hear(at));
    }

    /// Records that the lease is free from `now` on.
    fn free(&mut self, now: Instant, heartbeat: Duration, why: Freed) {
        self.freed = Some((now, why));
        self.answers_count_from = now + heartbeat;
    }
}

impl Supervisor {
    /// Whether this node is a secondary in lease mode that takes over automatically.
    pub(super) const fn notices(&self) -> bool {
        matches!(self.role, Role::Secondary) && !self.is_legacy() && self.takes_over()
    }

    /// Whether a takeover needs no operator. Legacy nodes have no `auto_takeover`.
    pub(super) const fn takes_over(&self) -> bool {
        self.settings.auto_takeover || self.gave_away || self.is_legacy()
    }

    /// When the primary's silence reaches the limit.
    pub(super) fn silent_at(&self) -> Instant {
        self.notice.since + timing::silence_limit(&self.settings)
    }

    /// Takes over if no other node is primary.
    pub(super) fn mind_silence(&mut self, cx: &mut Context<'_>) {
        self.notice.look_at = None;

        if !self.notices() || !self.latest.is_started || self.running().is_none() {
            return;
        }
        match self.why_stay_secondary(cx.now) {
            Some(StaysSecondary::HoldsOff(left)) => {
                // Check earlier too: this node may become the last one that can run the resource before the hold-off
                // ends.
                let heartbeat = self.settings.heartbeat_interval;
                self.notice.look_at = Some((cx.now + left).min(self.silent_at().max(cx.now + heartbeat)));
            }
            Some(_) => {}
            None => {
                let due = self.stands_at(cx);
                let is_due = cx.now >= due;
                self.notice.look_at = Some(if is_due { cx.now + self.settings.heartbeat_interval } else { due });
                if is_due {
                    self.tell_helpless(cx);
                    self.notice.told = Some(cx.now);
                    self.take_over(cx, false);
                }
            }
        }
    }

    /// Logs that no quorum is reachable. An operator who sees only this node must learn that the resource may be
    /// running nowhere.
    fn tell_helpless(&mut self, cx: &mut Context<'_>) {
        let Some(lease) = self.members() else { return };
        let (in_reach, of) = (lease.in_reach(), lease.voters());
        // Wait at least one heartbeat, so that a brief partition logs nothing. With two nodes and fencing, the peer is
        // fenced first.
        let lasts = self.notice.has_heard && self.notice.told.is_some() && !is_fenced_pair(&self.settings);
        if lasts && in_reach <= of / 2 && !core::mem::replace(&mut self.notice.told_helpless, true) {
            self.event(cx, Event::CannotTakeOver { in_reach, of });
        }
    }

    /// When this node campaigns if it hears nothing until then.
    fn stands_at(&mut self, cx: &mut Context<'_>) -> Instant {
        let now = cx.now;
        let heartbeat = self.settings.heartbeat_interval;
        let again = self.notice.told.map_or(now, |told| told + heartbeat);
        let free = self.peers.bound(now).filter(|bound| bound.holder != self.peers.me());
        let free = free.map_or(now, |bound| if bound.kept { now + heartbeat } else { now + bound.left });
        self.silent_at().max(self.turn_awaited_until(cx)).max(again).max(free).max(self.better_one_stands_at(now))
    }

    /// When nodes start within a few seconds of each other, the preferred one (by `priority` or configuration order)
    /// may campaign first. Returns the end of that wait. There is no such wait after the loss of a primary.
    fn better_one_stands_at(&self, now: Instant) -> Instant {
        if self.notice.has_heard {
            return now;
        }
        let ours = (self.settings.priority, self.peers.me());
        let words = self.peers.words(now, &self.settings);
        let better = words.iter().filter(|(node, word)| {
            word.role == Role::Secondary && word.silent_for.is_none() && (word.priority, **node) < ours
        });
        let limit = timing::silence_limit(&self.settings) + self.settings.heartbeat_interval / FIRST_PARTS;
        let stands_at = better.map(|(_, word)| now - word.connected_for + limit).max();
        // Cap the wait: a node whose connection keeps breaking always looks newly started.
        stands_at.map_or(now, |at| at.min(self.silent_at() + STARTS_WITHIN))
    }

    /// How long to wait for a peer that is queued for a start slot when all nodes start. The wait lasts at most
    /// `complaint_interval` while the peer's queue does not move. Once the peer has its slot, it gets the time of one
    /// more slot to be heard as primary. After the loss of a primary there is no wait: the first node to get a slot
    /// takes over.
    fn turn_awaited_until(&mut self, cx: &mut Context<'_>) -> Instant {
        let is_awaited = self.members().is_some_and(|lease| lease.turn_awaited());
        let before = self.notice.awaited.or(is_awaited.then_some(Awaited { since: cx.now, came: None }));
        let Some(awaited) =
            before.filter(|_| !self.notice.has_heard && self.stage() == crate::daemon::turns::Stage::Idle)
        else {
            return cx.now;
        };
        let came = (!is_awaited).then(|| awaited.came.unwrap_or(cx.now));
        self.notice.awaited = Some(Awaited { came, ..awaited });
        if let Some(came) = came {
            cx.common.turn_came_elsewhere = cx.common.turn_came_elsewhere.max(Some(came));
            return came + timing::turn_to_win(&self.settings);
        }
        let moved = cx.common.turn_came_elsewhere.map_or(awaited.since, |came| came.max(awaited.since));
        moved + self.settings.complaint_interval
    }

    /// Handles a release by the holder. `reserve` is how long the lease is reserved for another node.
    pub(super) fn on_lease_free(&mut self, cx: &mut Context<'_>, reserve: Option<Duration>) {
        match reserve {
            _ if !self.notices() => {}
            None => self.on_freed(cx, Freed::Released, false),
            Some(reserve) => {
                self.notice.since = cx.now + reserve - timing::silence_limit(&self.settings);
                self.notice.answers_count_from = cx.now + self.settings.heartbeat_interval;
            }
        }
    }

    /// Handles a lease that became free before it expired. `is_asked` means that this node is meant to get it, and does
    /// not wait for a start slot.
    pub(super) fn on_freed(&mut self, cx: &mut Context<'_>, why: Freed, is_asked: bool) {
        self.notice.free(cx.now, self.settings.heartbeat_interval, why);
        let waits = self.role == Role::Primary && !self.holds_lease(cx.now);
        // A witness reports a release without naming the successor. A failed round would raise the epoch and disturb
        // the successor's election.
        let reserved = self.peers.voter().and_then(|voter| voter.reserved_for(cx.now));
        let is_for_another = reserved.is_some_and(|successor| successor != self.peers.me());
        let takes_over = self.role == Role::Secondary && (is_asked || (self.takes_over() && !is_for_another));
        if waits || (takes_over && self.why_stay_secondary(cx.now).is_none()) {
            if is_asked {
                self.take_over_now(cx);
            } else {
                self.take_over(cx, true);
            }
        }
    }

    /// Whether the lease has just become free. The votes then count as free, whatever was last heard about them.
    pub(super) fn is_lease_free(&self, now: Instant) -> bool {
        self.notice.freed.as_ref().is_some_and(|(at, _)| now.since(*at) < self.settings.heartbeat_interval)
    }

    /// Why this node won the lease.
    pub(super) fn why_won(&self, now: Instant) -> RoleReason {
        let complaints = self.complaints(now);
        match &self.notice.freed {
            Some((_, Freed::Released)) => RoleReason::LeaseReleased,
            Some((_, Freed::Fenced(node))) => RoleReason::Fenced { node: node.clone(), complaints },
            None => RoleReason::NoPrimary { silent_for: now.since(self.notice.since), complaints },
        }
    }
}
