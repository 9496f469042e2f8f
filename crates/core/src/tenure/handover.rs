//! A primary is to hand the resource over, or a secondary is to fetch it. Decides whether the primary ends for that: only for a node that has just said that
//! it is ready.

use alloc::format;
use alloc::string::{String, ToString};

use super::action::Action;
use super::base::EndMode;
use super::farewell::Farewell;
use super::{Duty, Tenure};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// A node that is asked whether it is there has so long to answer, or a heartbeat where that is longer: a busy machine takes its time.
const LEAST_ANSWER_TIME: Duration = Duration::from_secs(1);
const IS_ENDING: &str = "the change of another role is under way";

/// The node that is to get the resource is being asked.
#[derive(Debug)]
pub(super) struct Handover {
    to: String,
    /// It has to answer by then.
    answers_by: Instant,
    /// One that has just got its role has to know by then whether the resource runs there.
    knows_by: Instant,
}

impl Tenure {
    /// A primary hands the resource over to this node if that is ready, or to the best of those that are. A secondary has it handed over to itself.
    pub fn switch_over(&mut self, to: Option<String>) {
        self.early_handover = Some((self.now, to));
        // One may be back since it was called last.
        self.members.iter_mut().for_each(|members| members.call_missing(&mut self.base));
    }

    /// The operator wants the resource elsewhere.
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

    /// A switchover waits for the first answers of a tenure that has just begun, and for a call to the node that it needs.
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

    /// An operator wants a switchover, from this node or to it.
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

    /// Until when the node has to answer that is to get the resource; or this one has to be ready for it.
    pub(super) fn hands_over_until(&self) -> Option<Instant> {
        self.handover
            .as_ref()
            .map(|handover| handover.answers_by)
            .or_else(|| self.ready_by())
            .or_else(|| self.hand_over_begins_at())
    }

    /// A secondary is to get the resource: the primary hands it over.
    fn fetch(&mut self, now: Instant) {
        self.fetches_until = Some(now + self.base.resource.status_timeout);
    }

    /// A tenure that has just begun has to call its script and the other nodes first. A way back right after a switchover meets that.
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

    /// Nothing is stopped for a node that may be off: what it has said before is some heartbeats old.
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
            // A way back right after a switchover meets this: the operator need not type it again.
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
