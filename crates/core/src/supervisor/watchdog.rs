//! The witness role: complains at each heartbeat in which no primary runs the resource, and counts the complaints.
//!
//! A secondary waits for any node that holds the lease (`detect.rs`). A witness also complains about a holder that does
//! not run the resource. In legacy mode, the role machine polls instead.

use super::{Context, Supervisor};
use crate::event::Event;
use crate::tenure::Tenure;
use crate::time::Instant;
use crate::timing::complaint_after;
use crate::types::Role;

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The start of the silence; `None` until the role machine has started.
    since: Option<Instant>,
    /// The number of silent heartbeats for which a complaint was sent.
    complained: u32,
    /// A primary that runs the resource sends heartbeats to this node, so no polling is needed.
    pub(super) is_heard: bool,
    /// When a primary last replied to the role machine that it runs the resource.
    answered: Option<Instant>,
    /// Since when another node has been waiting for a start slot.
    turn_awaited: Option<Instant>,
}

impl Watch {
    const fn begin_anew(&mut self, now: Instant) {
        (self.since, self.complained) = (Some(now), 0);
    }

    /// Records that a primary runs the resource. Returns `true` if the role machine already knows this.
    pub(super) const fn goes_on(&mut self, now: Instant) -> bool {
        if self.is_heard {
            self.begin_anew(now);
        }
        self.is_heard
    }
}

impl Supervisor {
    /// The start of the silence, while this node is a witness in lease mode.
    fn watches_since(&self) -> Option<Instant> {
        self.latest.watch.since.filter(|_| self.role == Role::Watchdog && self.running().is_some())
    }

    /// When the next complaint is due.
    pub(super) fn complains_at(&self) -> Option<Instant> {
        Some(self.watches_since()? + complaint_after(&self.settings, self.latest.watch.complained.saturating_add(1)))
    }

    /// Handles a heartbeat in which a primary reports that it runs the resource.
    pub(super) fn watch_primary(&mut self, cx: &mut Context<'_>) {
        if self.watches_since().is_some() && !self.latest.watch.goes_on(cx.now) {
            self.latest.watch.is_heard = true;
            self.latest.watch.begin_anew(cx.now);
            self.in_turn(cx, Tenure::hear_primary);
        }
    }

    /// Handles the peers' replies to the role machine, which may be the only way to hear a primary. A node that waits
    /// for a start slot also suppresses complaints, but for at most `complaint_interval`.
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

    /// Reports a released lease, so that no node has to wait for its expiry.
    pub(super) fn watch_release(&mut self, cx: &mut Context<'_>) {
        if self.watches_since().is_some() {
            self.latest.watch.goes_on(cx.now);
            self.complain(cx, true);
        }
    }

    /// Complains when the silence has lasted for another heartbeat.
    pub(super) fn mind_watch(&mut self, cx: &mut Context<'_>) {
        let Some(late) = self.complains_at().filter(|due| cx.now >= *due).map(|due| cx.now.since(due)) else { return };
        if late > self.settings.heartbeat_interval / 2 {
            // This daemon woke up late, so the silence may be its own fault.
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
