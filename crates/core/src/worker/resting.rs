//! A worker that rests: when it offers that, what is done for it meanwhile (`rest.rs`), and what wakes it.

use alloc::vec::Vec;

use super::{Action, Duty, Input, LinkEvent, Order, Rest, Worker};
use crate::event::Event;
use crate::rest;
use crate::rest::REST_BEATS;
use crate::rest::{Carried, Duties, Sleep};
use crate::time::Instant;
use crate::types::State;
use crate::worker::to_daemon::ToDaemon;

impl Worker {
    /// While it rests: whether that goes on, and what is said to that.
    pub(super) fn rest_on(&mut self, now: Instant, input: &Input) -> Option<Vec<Action>> {
        let Rest::Since(since) = self.rest else { return None };
        if self.rest_ends(since).is_some_and(|end| now >= end) {
            return None;
        }
        match (input, &mut self.members) {
            (Input::Timer | Input::Carried(_), _) => Some(Vec::new()),
            (Input::Order(Order::Rest { .. }), _) => Some(alloc::vec![Action::Tell(ToDaemon::Alive)]),
            // A node that was not there before still is not.
            (Input::Link(link, LinkEvent::Failed(_) | LinkEvent::Refused { .. }), Some(members))
                if members.is_attempt(*link) =>
            {
                members.forget_attempt(*link);
                Some(Vec::new())
            }
            // A node that goes away does so for all resources at once. The main daemon wakes their workers one after the other.
            (Input::Link(link, LinkEvent::Failed(why)), Some(_)) => {
                self.unheard.push((now, *link, why.clone()));
                Some(Vec::new())
            }
            _ => None,
        }
    }

    /// When a worker that rests wakes by itself.
    pub(super) fn rest_ends(&self, since: Instant) -> Option<Instant> {
        self.lease_wakes().into_iter().chain(self.wakes_anyway(since)).min()
    }

    /// When its lease makes it wake, unless that is renewed in its place.
    fn lease_wakes(&self) -> Option<Instant> {
        let members = self.members.as_deref()?;
        Some(rest::wakes_at(members.lease_ends()?, self.base.heartbeat(), members.terms().lease))
    }

    /// When it wakes, whatever is done for it.
    fn wakes_anyway(&self, since: Instant) -> Option<Instant> {
        let heartbeat = self.base.heartbeat();
        let misses = self.members.as_deref().and_then(|members| members.calls_again(since, heartbeat));
        // Its main daemon wakes it before that.
        let unheard = self.unheard.first().map(|(at, ..)| *at + heartbeat * rest::CALL_BEATS);
        misses.into_iter().chain(unheard).chain(self.base.watch.asks_again(since, heartbeat)).min()
    }

    /// How long it sleeps, while it rests.
    pub fn sleep(&self) -> Option<Sleep> {
        let Rest::Since(since) = self.rest else { return None };
        let lease = self
            .members
            .as_ref()
            .and_then(|members| Some(Carried { epoch: members.epoch()?, until: members.lease_ends()? }));
        Some(Sleep { lease: lease.zip(self.lease_wakes()), at_latest: self.wakes_anyway(since) })
    }

    /// The end of a rest: it goes on as if a heartbeat were due. `is_told`: by the main daemon, which does nothing for it any more.
    pub(super) fn wake(&mut self, now: Instant, is_told: bool) {
        let Rest::Since(_) = self.rest else { return };
        self.rest = Rest::No { calm_since: now, offered: None };
        match &mut self.duty {
            Duty::Primary(primary) => primary.wake(now),
            Duty::Secondary(secondary) => secondary.wake(now),
            Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => {}
        }
        self.members.iter_mut().for_each(|members| members.wake(now));
        self.base.report_due = now;
        if !is_told {
            self.base.guardian.hold(now + self.base.heartbeat() / rest::HOLD_PARTS);
            self.base.tell(ToDaemon::Woke);
        }
        for (_, link, why) in core::mem::take(&mut self.unheard) {
            self.members.iter_mut().for_each(|members| {
                members.on_link(now, &mut self.base, link, LinkEvent::Failed(why.clone()));
            });
        }
    }

    /// Offers to rest when there was nothing to tell for some heartbeats.
    pub(super) fn offer_rest(&mut self, now: Instant) {
        let heartbeat = self.base.heartbeat();
        // A machine that is late has the more reason to let its workers rest.
        let is_news =
            |action: &Action| matches!(action, Action::Event(event) if !matches!(event, Event::WokeLate { .. }));
        let is_eventful = self.base.out.iter().any(is_news);
        let Rest::No { calm_since, offered } = &mut self.rest else { return };
        if is_eventful {
            *calm_since = now;
        }
        let is_early = offered.as_ref().is_some_and(|(at, _)| now.since(*at) < heartbeat);
        if is_early || now.since(*calm_since) < heartbeat * rest::CALM_BEATS {
            return;
        }
        let duties = self.duties(now);
        if let (Some(duties), Rest::No { offered, .. }) = (duties, &mut self.rest) {
            *offered = Some((now, duties.clone()));
            self.base.tell(ToDaemon::MayRest(duties));
        }
    }

    /// What this worker does at each heartbeat as long as nothing changes; `None`: something is under way.
    pub(super) fn duties(&self, now: Instant) -> Option<Duties> {
        let is_calm = self.base.ending.is_none() && !self.base.is_paused() && !self.base.must_stop;
        let is_calm = is_calm && self.waits.is_none() && self.handover.is_none();
        if !is_calm || !self.base.guardian.hooks().is_clear() || !self.base.finished.is_empty() {
            return None;
        }
        let heartbeat = self.base.heartbeat();
        if heartbeat < rest::LEAST_HEARTBEAT || self.base.status_took > heartbeat {
            return None;
        }
        let members = self.members.as_deref()?;
        let (status, beats) = match (&self.duty, self.base.state) {
            // One that has ended often is told of until it stays up.
            (Duty::Primary(primary), State::Run) if primary.is_calm() && primary.ended_often(now).is_none() => {
                (Some(0), 1)
            }
            // The main daemon hears by this worker alone of a primary that only answers.
            (Duty::Secondary(secondary), _) if !secondary.hears_primary() && members.sees_a_primary() => return None,
            (Duty::Secondary(secondary), State::Stopped) if secondary.is_calm() => {
                (Some(1), if secondary.hears_primary() { REST_BEATS } else { 1 })
            }
            (Duty::Watchdog { hears_primary: true }, State::Run) => (None, REST_BEATS),
            _ => return None,
        };
        let (sessions, lease) = members.duties(now, &self.base)?;
        let status_beats = self.base.watch.status_beats(heartbeat);
        Some(Duties { sessions, beats, lease, status, status_beats })
    }
}
