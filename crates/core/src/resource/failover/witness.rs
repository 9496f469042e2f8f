//! The witness role: complains at each heartbeat in which no primary runs the resource, and counts the complaints.
//!
//! A secondary waits for any node that holds the lease (`detect.rs`). A witness also complains about a holder that does
//! not run the resource. In legacy mode, the role machine polls instead.

use crate::config::Resource;
use crate::event::Event;
use crate::lease::timing::complaint_after;
use crate::resource::{Context, Supervisor};
use crate::role::RoleMachine;
use crate::time::Instant;
use crate::types::{Role, State};

#[derive(Debug, Default)]
pub(in crate::resource) struct WitnessState {
    /// The start of the silence; `None` until the role machine has started.
    since: Option<Instant>,
    /// The number of silent heartbeats for which a complaint was sent.
    complaints_sent: u32,
    /// A primary that runs the resource sends heartbeats to this node, so no polling is needed.
    pub(in crate::resource) is_heard: bool,
    /// When a primary last replied to the role machine that it runs the resource.
    answered: Option<Instant>,
    /// Since when another node has been waiting for a start slot.
    peer_queued_since: Option<Instant>,
}

impl WitnessState {
    const fn reset_silence(&mut self, now: Instant) {
        (self.since, self.complaints_sent) = (Some(now), 0);
    }

    /// Records that a primary runs the resource. Returns `true` if the role machine already knows this.
    pub(in crate::resource) const fn refresh(&mut self, now: Instant) -> bool {
        if self.is_heard {
            self.reset_silence(now);
        }
        self.is_heard
    }

    /// Handles the peers' replies to the role machine, which may be the only way to hear a primary. A node that waits
    /// for a start slot also suppresses complaints, but for at most `complaint_interval`.
    pub(in crate::resource) fn on_replies(
        &mut self,
        now: Instant,
        settings: &Resource,
        answered: Option<Instant>,
        peer_queued: bool,
    ) {
        let has_answered = answered > self.answered;
        self.answered = self.answered.max(answered);
        self.peer_queued_since = if peer_queued { self.peer_queued_since.or(Some(now)) } else { None };
        let is_awaited = self.peer_queued_since.is_some_and(|since| now.since(since) < settings.complaint_interval);
        if self.since.is_none() || (!self.is_heard && (has_answered || is_awaited)) {
            self.reset_silence(now);
        }
    }
}

impl Supervisor {
    /// The start of the silence, while this node is a witness in lease mode.
    fn witness_silent_since(&self) -> Option<Instant> {
        if self.role != Role::Witness || self.active_worker().is_none() {
            return None;
        }
        self.current.witness.since
    }

    /// When the next complaint is due.
    pub(in crate::resource) fn next_complaint_at(&self) -> Option<Instant> {
        Some(
            self.witness_silent_since()?
                + complaint_after(&self.settings, self.current.witness.complaints_sent.saturating_add(1)),
        )
    }

    /// Handles a heartbeat in which a primary reports that it runs the resource.
    pub(in crate::resource) fn witness_on_primary(&mut self, cx: &mut Context<'_>) {
        if self.witness_silent_since().is_some() && !self.current.witness.refresh(cx.now) {
            self.current.witness.is_heard = true;
            self.current.witness.reset_silence(cx.now);
            self.update_throttled(cx, RoleMachine::on_primary_running);
        }
    }

    /// Reports a released lease, so that no node has to wait for its expiry.
    pub(in crate::resource) fn witness_on_release(&mut self, cx: &mut Context<'_>) {
        if self.witness_silent_since().is_some() {
            self.current.witness.refresh(cx.now);
            self.complain(cx, true);
        }
    }

    /// Complains when the silence has lasted for another heartbeat.
    pub(in crate::resource) fn check_witness(&mut self, cx: &mut Context<'_>) {
        let Some(late) = self.next_complaint_at().filter(|due| cx.now >= *due).map(|due| cx.now.since(due)) else {
            return;
        };
        if self.is_stopped() && self.state() != Some(State::Run) {
            self.current.witness.reset_silence(cx.now);
        } else if late > self.settings.heartbeat_interval / 2 {
            // This daemon woke up late, so the silence may be its own fault.
            self.current.witness.reset_silence(cx.now);
            self.event(cx, Event::WokeLate { by: late });
        } else {
            self.current.witness.complaints_sent = self.current.witness.complaints_sent.saturating_add(1);
            self.complain(cx, false);
        }
    }

    fn complain(&mut self, cx: &mut Context<'_>, released: bool) {
        self.current.witness.is_heard = false;
        let is_expected = released || self.down_alert.awaits_first_start();
        let complaint = self.current.machine.as_mut().map(|machine| machine.base.count_complaint(cx.now, is_expected));
        complaint.into_iter().for_each(|complaint| self.event(cx, complaint));
        if released || cx.may_complain() {
            self.update_active_role(cx, |machine| machine.complain(released));
        }
    }
}

#[cfg(test)]
mod tests;
