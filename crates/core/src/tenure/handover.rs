//! Switchover: a primary hands the resource over, or a secondary requests it. The primary shuts down only for a node
//! that has just confirmed that it is ready.

use alloc::format;
use alloc::string::{String, ToString};

use super::action::Action;
use super::base::EndMode;
use super::farewell::Farewell;
use super::{Duty, Tenure};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The target of a handover has this long to reply, or one heartbeat if that is longer, because a busy host can be
/// slow.
const LEAST_ANSWER_TIME: Duration = Duration::from_secs(1);
const IS_ENDING: &str = "the change of another role is under way";

/// A handover that is waiting for the target node to confirm that it is ready.
#[derive(Debug)]
pub(super) struct Handover {
    to: String,
    /// The deadline for the target's reply.
    answers_by: Instant,
    /// A target that has only just got its role must know by this time whether the resource runs there.
    knows_by: Instant,
}

impl Tenure {
    /// Requests a switchover. A primary hands the resource over to the node `to` if that is ready, or without `to` to
    /// the best ready node. A secondary requests the resource for itself.
    pub fn switch_over(&mut self, to: Option<String>) {
        self.early_handover = Some((self.now, to));
        // A missing node may have returned since the last connection attempt.
        self.members.iter_mut().for_each(|members| members.call_missing(&mut self.base));
    }

    /// Begins a handover from this primary, or reports why it is not possible.
    fn hand_over(&mut self, now: Instant, to: Option<String>) {
        let answers_by = self.answers_by(now);
        let Some(members) = &mut self.members else { return };
        let Some(to) = to.or_else(|| members.best_successor()) else {
            return self.base.act(Action::NoHandOver("no secondary is connected".to_string()));
        };
        let why_not = if self.base.ending.is_some() {
            Some(IS_ENDING.to_string())
        } else if !members.holds(now) {
            Some("this node does not hold the lease".to_string())
        } else {
            members.why_not_ready(&to).filter(|_| !members.may_be_ready_soon(&to))
        };
        if let Some(why) = why_not {
            return self.base.act(Action::NoHandOver(why));
        }
        members.beat_all(now, &mut self.base);
        self.handover = Some(Handover { to, answers_by, knows_by: now + self.base.resource.status_timeout });
    }

    /// When a pending switchover may begin. It waits for the first replies to a new role machine, and for a connection
    /// to the node that it needs.
    fn hand_over_begins_at(&self) -> Option<Instant> {
        let ((asked, to), members) = self.early_handover.as_ref().zip(self.members.as_deref())?;
        let fetches = matches!(self.duty, Duty::Secondary(_));
        let has_partner = members.answers().any(|(node, heard)| match to {
            _ if fetches => heard.role == Role::Primary,
            Some(to) => node == to,
            None => heard.role == Role::Secondary,
        });
        Some(if !has_partner && members.is_calling() {
            *asked + LEAST_ANSWER_TIME
        } else if fetches || (members.holds(self.now) && members.hears_all()) {
            *asked
        } else {
            members.began() + LEAST_ANSWER_TIME
        })
    }

    /// Begins the switchover that an operator has requested, from this node or to it.
    fn obey_hand_over(&mut self, now: Instant, to: Option<String>) {
        match self.duty {
            Duty::Primary(_) => self.hand_over(now, to),
            Duty::Secondary(_) => self.fetch(now),
            Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => {}
        }
    }

    fn answers_by(&self, asked: Instant) -> Instant {
        asked + self.base.heartbeat().max(LEAST_ANSWER_TIME)
    }

    /// The next deadline of a switchover: for the target's reply, for this node to become ready, or for a pending one
    /// to begin.
    pub(super) fn hands_over_until(&self) -> Option<Instant> {
        self.handover
            .as_ref()
            .map(|handover| handover.answers_by)
            .or_else(|| self.ready_by())
            .or_else(|| self.hand_over_begins_at())
    }

    /// Makes this secondary request a handover from the primary, as soon as it is ready.
    fn fetch(&mut self, now: Instant) {
        self.fetches_until = Some(now + self.base.resource.status_timeout);
    }

    /// The time by which this secondary must be ready to request a handover. A new role machine must first run `status`
    /// and connect to the peers, as happens when switching back right after a switchover.
    fn ready_by(&self) -> Option<Instant> {
        let (until, began) = (self.fetches_until?, self.members.as_deref()?.began());
        Some(if self.base.has_status() { until.min(began + LEAST_ANSWER_TIME) } else { until })
    }

    pub(super) fn mind_fetch(&mut self, now: Instant) {
        let (Some(ready_by), Some(members)) = (self.ready_by(), &mut self.members) else { return };
        let why_not = match self.base.ending {
            Some(_) => Some(IS_ENDING.to_string()),
            None => match members.fetch(now, &mut self.base) {
                Err(_) if now < ready_by => return,
                asked => asked.err(),
            },
        };
        self.fetches_until = None;
        why_not.into_iter().for_each(|why| self.base.act(Action::NoHandOver(why)));
    }

    /// Advances a handover. Nothing is stopped until the target has replied again, because its earlier reply may be
    /// some heartbeats old and the node may be off by now.
    pub(super) fn mind_hand_over(&mut self, now: Instant) {
        let is_due = self.hand_over_begins_at().is_some_and(|at| now >= at);
        if let Some((_, to)) = self.early_handover.take_if(|_| is_due) {
            self.obey_hand_over(now, to);
        }
        let answers_by = self.answers_by(now);
        let (Some(handover), Some(members)) = (&mut self.handover, &mut self.members) else { return };
        let to = &handover.to;
        let why_not = match members.has_answered(to) {
            _ if self.base.ending.is_some() => Some(IS_ENDING.to_string()),
            // Wait for the target to become ready. This happens when switching back right after a switchover, and saves
            // the operator from repeating the command.
            true if members.may_be_ready_soon(to) && now < handover.knows_by => {
                handover.answers_by = answers_by;
                return members.beat_soon(now, &self.base);
            }
            true => members.why_not_ready(to),
            false if now < handover.answers_by => return,
            false if members.is_connected(to) => Some(format!(
                "{to} does not answer: nothing was stopped for it. If it is up, try again in a few seconds"
            )),
            false => members.why_not_ready(to),
        };
        let Some(Handover { to, .. }) = self.handover.take() else { return };
        match why_not {
            Some(why) => self.base.act(Action::NoHandOver(why)),
            None => {
                let reason = format!("handing over to {to}");
                self.base.successor = Some(to.clone());
                self.end(Farewell::HandedOver(to), reason, EndMode::Hurried);
            }
        }
    }
}
