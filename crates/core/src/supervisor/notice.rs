//! The end of a primary, noticed by this node itself. With the lease nobody has to complain of it: a secondary stands when it has heard no primary
//! for the silence limit and its own vote is free, or when the lease was given back. Whether a majority has free votes is known to its tenure,
//! which asks for none before that (tenure/members/free.rs).

use alloc::string::String;

use super::{Context, Supervisor};
use crate::event::{Event, RoleReason, StaysSecondary};
use crate::pair::is_fenced_pair;
use crate::time::{Duration, Instant};
use crate::timing;
use crate::types::Role;

/// Hosts that are started together, by hand or by their power, are up within this time.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// A better node has this part of a heartbeat to ask for votes.
const FIRST_PARTS: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Notice {
    /// When a primary was heard last that holds the lease, or since when this node has been there to hear one.
    since: Instant,
    /// There was one since then.
    has_heard: bool,
    awaited: Option<Awaited>,
    /// When the lease became free before its end, and why.
    freed: Option<(Instant, Freed)>,
    /// An answer of a node that runs the resource counts from then on: an older one may be outdated by what was heard since.
    answers_count_from: Instant,
    /// When it was to take over, last: it is told so again at each heartbeat.
    told: Option<Instant>,
    /// It was told that this cannot be.
    told_helpless: bool,
    /// When to look again.
    pub(super) look_at: Option<Instant>,
}

/// Another node waits for its turn to start the resource.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    since: Instant,
    /// When it had its turn.
    came: Option<Instant>,
}

/// Why nobody need wait for the end of the lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Freed {
    /// Its holder has given it back.
    Released,
    /// Its holder is off.
    Fenced(String),
}

impl Notice {
    /// From now on this node is there to hear a primary.
    pub(super) fn begin(&mut self, now: Instant) {
        *self = Self { since: now, ..Self::default() };
    }

    /// It has a tenure, who asks the others: until then it could not hear that one of them is about to start the resource.
    pub(super) fn listen(&mut self, now: Instant) {
        if !self.has_heard {
            self.since = self.since.max(now);
        }
    }

    /// A primary that holds the lease is heard.
    pub(super) fn hear(&mut self, now: Instant) {
        *self = Self { since: now, has_heard: true, ..Self::default() };
    }

    /// When a node has answered last that it is primary and runs the resource: among originals (`--legacy-peers`) it is heard in no other way.
    pub(super) fn on_answer(&mut self, at: Option<Instant>) {
        at.filter(|at| *at > self.since && *at >= self.answers_count_from).into_iter().for_each(|at| self.hear(at));
    }

    /// The lease is free from now on.
    fn free(&mut self, now: Instant, heartbeat: Duration, why: Freed) {
        self.freed = Some((now, why));
        self.answers_count_from = now + heartbeat;
    }
}

impl Supervisor {
    /// Whether it takes over by itself.
    pub(super) const fn notices(&self) -> bool {
        matches!(self.role, Role::Secondary) && !self.is_legacy() && self.takes_over()
    }

    /// Whether a takeover needs no operator. Originals know no `auto_takeover`.
    pub(super) const fn takes_over(&self) -> bool {
        self.settings.auto_takeover || self.gave_away || self.is_legacy()
    }

    /// When the silence will have been too long.
    pub(super) fn silent_at(&self) -> Instant {
        self.notice.since + timing::silence_limit(&self.settings)
    }

    /// Takes over when nobody else is primary.
    pub(super) fn mind_silence(&mut self, cx: &mut Context<'_>) {
        self.notice.look_at = None;

        if !self.notices() || !self.latest.is_started || self.running().is_none() {
            return;
        }
        match self.why_stay_secondary(cx.now) {
            Some(StaysSecondary::HoldsOff(left)) => {
                // Before that it may have become the last that could run it.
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

    /// Whoever looks at this node alone must hear that nobody may run the resource.
    fn tell_helpless(&mut self, cx: &mut Context<'_>) {
        let Some(lease) = self.members() else { return };
        let (in_reach, of) = (lease.in_reach(), lease.voters());
        // For a heartbeat at least, so that one that was cut off for a moment says nothing. Of two nodes the other one is fenced first.
        let lasts = self.notice.has_heard && self.notice.told.is_some() && !is_fenced_pair(&self.settings);
        if lasts && in_reach <= of / 2 && !core::mem::replace(&mut self.notice.told_helpless, true) {
            self.event(cx, Event::CannotTakeOver { in_reach, of });
        }
    }

    /// When it stands, if nothing is heard until then.
    fn stands_at(&mut self, cx: &mut Context<'_>) -> Instant {
        let now = cx.now;
        let heartbeat = self.settings.heartbeat_interval;
        let again = self.notice.told.map_or(now, |told| told + heartbeat);
        let free = self.peers.bound(now).filter(|bound| bound.holder != self.peers.me());
        let free = free.map_or(now, |bound| if bound.kept { now + heartbeat } else { now + bound.left });
        self.silent_at().max(self.turn_awaited_until(cx)).max(again).max(free).max(self.better_one_stands_at(now))
    }

    /// Nodes that are started one after the other within some seconds: whoever comes first in the file, or by `priority`, has its time to stand first. After
    /// the loss of a primary nobody waits for that.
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
        // One whose connection breaks again and again has just come each time.
        stands_at.map_or(now, |at| at.min(self.silent_at() + STARTS_WITHIN))
    }

    /// At a start of all nodes one may wait for its turn to start the resource: it minds it, and is left alone, but not for longer than a complaint
    /// counts while it begins with nothing else. When its turn has come it has the time of another turn to be heard as primary. After the loss of a
    /// primary whoever has its turn first takes over.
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

    /// A holder has given the lease back. `reserve`: for so long another node alone may have it.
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

    /// Whoever wants the lease need not wait for its end. `is_asked`: this node is to have it, and does not wait for its turn.
    pub(super) fn on_freed(&mut self, cx: &mut Context<'_>, why: Freed, is_asked: bool) {
        self.notice.free(cx.now, self.settings.heartbeat_interval, why);
        let waits = self.role == Role::Primary && !self.holds_lease(cx.now);
        // A watchdog tells of a release, and not for whom it is. A round in vain would raise the epoch under that one.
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

    /// Whether votes are free whatever was heard of them: the lease has just become free.
    pub(super) fn is_lease_free(&self, now: Instant) -> bool {
        self.notice.freed.as_ref().is_some_and(|(at, _)| now.since(*at) < self.settings.heartbeat_interval)
    }

    /// Why it has won the lease.
    pub(super) fn why_won(&self, now: Instant) -> RoleReason {
        let complaints = self.complaints(now);
        match &self.notice.freed {
            Some((_, Freed::Released)) => RoleReason::LeaseReleased,
            Some((_, Freed::Fenced(node))) => RoleReason::Fenced { node: node.clone(), complaints },
            None => RoleReason::NoPrimary { silent_for: now.since(self.notice.since), complaints },
        }
    }
}
