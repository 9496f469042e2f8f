//! A watchdog: it complains at each heartbeat at which no primary runs the resource. Decides when, and counts the complaints.
//!
//! A secondary waits for a node that holds the lease (`notice.rs`); a watchdog also complains of one that holds it and runs nothing. Among originals
//! the tenure polls.

use super::{Context, Supervisor};
use crate::event::Event;
use crate::tenure::Tenure;
use crate::time::Instant;
use crate::timing::complaint_after;
use crate::types::Role;

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The beginning of the silence. `None` until the tenure has begun.
    since: Option<Instant>,
    /// Heartbeats of the silence that were complained of.
    complained: u32,
    /// A primary that runs the resource beats to this node. Nobody need ask then.
    pub(super) is_heard: bool,
    /// The last time that a primary has answered the tenure that it runs the resource.
    answered: Option<Instant>,
    /// Since when another node waits for its turn to start the resource.
    turn_awaited: Option<Instant>,
}

impl Watch {
    const fn begin_anew(&mut self, now: Instant) {
        (self.since, self.complained) = (Some(now), 0);
    }

    /// A primary runs the resource; true: that is no news for the tenure.
    pub(super) const fn goes_on(&mut self, now: Instant) -> bool {
        if self.is_heard {
            self.begin_anew(now);
        }
        self.is_heard
    }
}

impl Supervisor {
    /// The beginning of the silence, while this node is a watchdog with the lease.
    fn watches_since(&self) -> Option<Instant> {
        self.latest.watch.since.filter(|_| self.role == Role::Watchdog && self.running().is_some())
    }

    /// When the next complaint is due.
    pub(super) fn complains_at(&self) -> Option<Instant> {
        Some(self.watches_since()? + complaint_after(&self.settings, self.latest.watch.complained.saturating_add(1)))
    }

    /// A primary says in a beat that it runs the resource.
    pub(super) fn watch_primary(&mut self, cx: &mut Context<'_>) {
        if self.watches_since().is_some() && !self.latest.watch.goes_on(cx.now) {
            self.latest.watch.is_heard = true;
            self.latest.watch.begin_anew(cx.now);
            self.in_turn(cx, Tenure::hear_primary);
        }
    }

    /// The answers of the other nodes to the tenure. A primary may be heard in no other way. A node that waits for its turn minds the resource, but
    /// is believed no longer than a complaint counts.
    pub(super) fn watch_answers(&mut self, now: Instant, answered: Option<Instant>, turn_awaited: bool) {
        let watch = &mut self.latest.watch;

        let has_answered = answered > watch.answered;
        watch.answered = watch.answered.max(answered);
        watch.turn_awaited = turn_awaited.then(|| watch.turn_awaited.unwrap_or(now));
        let is_awaited = watch.turn_awaited.is_some_and(|since| now.since(since) < self.settings.complaint_interval);
        if watch.since.is_none() || (!watch.is_heard && (has_answered || is_awaited)) {
            watch.begin_anew(now);
        }
    }

    /// The lease was given back: nobody need wait for its end.
    pub(super) fn watch_release(&mut self, cx: &mut Context<'_>) {
        if self.watches_since().is_some() {
            self.latest.watch.goes_on(cx.now);
            self.complain(cx, true);
        }
    }

    /// Complains of silence that has lasted for another heartbeat.
    pub(super) fn mind_watch(&mut self, cx: &mut Context<'_>) {
        let Some(late) = self.complains_at().filter(|due| cx.now >= *due).map(|due| cx.now.since(due)) else { return };
        if late > self.settings.heartbeat_interval / 2 {
            // The silence may be this daemon's own.
            self.latest.watch.begin_anew(cx.now);
            self.event(cx, Event::WokeLate { by: late });
        } else {
            self.latest.watch.complained = self.latest.watch.complained.saturating_add(1);
            self.complain(cx, false);
        }
    }

    fn complain(&mut self, cx: &mut Context<'_>, released: bool) {
        self.latest.watch.is_heard = false;
        let complains = self.latest.tenure.as_mut().map(|tenure| tenure.base.count_complaint(cx.now));
        complains.into_iter().for_each(|complains| self.event(cx, complains));
        if released || cx.may_complain() {
            self.in_role(cx, |tenure| tenure.complain(released));
        }
    }
}

#[cfg(test)]
mod tests;
