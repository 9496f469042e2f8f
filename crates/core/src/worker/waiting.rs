//! A primary whose main daemon is gone: it renews its lease, looks after its resource, and waits for the worker of the next daemon.

use alloc::string::ToString as _;

use super::{Action, EndMode, Farewell, Members, Worker};
use crate::event::Event;
use crate::guardian::Permit;
use crate::hooks::Hook;
use crate::succession::{Succession, Waiting, patience};
use crate::time::Instant;
use crate::worker::Duty;
use crate::worker::to_daemon::ToDaemon;

#[derive(Debug)]
pub(super) struct Waits {
    /// It gives up then.
    until: Instant,
    /// The next worker is there.
    next: Option<Succession>,
    told: Option<Waiting>,
    /// It has heard of a pause that its daemon has not.
    knows_more: bool,
}

impl Worker {
    pub(super) fn on_daemon_gone(&mut self, now: Instant) {
        let is_orphaned = self.base.ending.as_ref().is_some_and(|ending| ending.mode == EndMode::Orphaned);
        if is_orphaned || self.waits.is_some() {
            return;
        }
        if let Some(lease) = self.lease_to_wait_with(now) {
            let span = patience(lease);
            self.base.event(Event::AwaitsDaemon { span });
            self.waits = Some(Waits { until: now + span, next: None, told: None, knows_more: false });
        } else {
            self.end_without_daemon(now);
        }
    }

    /// The length of the lease, where what runs can go on without a daemon.
    fn lease_to_wait_with(&self, now: Instant) -> Option<crate::time::Duration> {
        let members = self.members.as_deref().filter(|_| self.base.ending.is_none())?;
        // What a majority keeps its votes for runs on with no worker at all. That it does without the other one of two nodes is not on disk.
        let is_left = self.base.is_paused() && members.is_kept() && !members.is_left_alone();
        // Its own lease, or that of the worker whose place it has just taken.
        let has_lease = members.lease_ends().is_some_and(|end| now < end);
        let runs_on = matches!(self.duty, Duty::Primary(_)) && has_lease && !is_left;
        runs_on.then(|| members.terms().lease)
    }

    /// Nobody can find this worker, or nobody came.
    pub(super) fn end_without_daemon(&mut self, now: Instant) {
        self.base.event(Event::DaemonGone);
        self.leave_running(now);
        self.end(now, Farewell::AsOrdered, "the main daemon is gone", EndMode::Orphaned);
    }

    /// The next worker is there, and says so again and again until this one has ended.
    pub(super) fn on_successor(&mut self, now: Instant, next: Succession) {
        if let Some(waits) = &mut self.waits {
            (waits.next, waits.until) = (Some(next), waits.until.max(now + patience(self.base.heartbeat())));
        }
    }

    /// When it gives up.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        self.waits.as_ref().filter(|_| self.base.ending.is_none()).map(|waits| waits.until)
    }

    pub(super) fn await_daemon(&mut self, now: Instant) {
        self.decide(now);
        if self.base.ending.is_some() && self.waits.take().is_some() {
            // Whoever comes shall not take the resource for running.
            self.base.act(Action::Await(None));
        }
    }

    fn decide(&mut self, now: Instant) {
        let Some(waits) = self.waits.as_ref().filter(|_| self.base.ending.is_none()) else { return };
        if waits.next == Some(Succession::GoesOnNow)
            && self.base.is_calling(Hook::Start)
            && !self.base.is_calling(Hook::Stop)
        {
            self.base.stop_now(now, "the next daemon is told to end it, or to hand it over");
        }
        // Cut short, it would have to begin again.
        let is_busy = [Hook::Start, Hook::Stop].into_iter().any(|hook| self.base.is_calling(hook));
        let is_kept = self
            .members
            .as_deref()
            .is_some_and(|members| members.is_kept() || (waits.knows_more && members.kept_until(now).is_some()));
        match waits.next {
            Some(Succession::GoesOn | Succession::GoesOnNow) if !is_busy => {
                self.base.leaves_running = true;
                self.end(now, Farewell::AsOrdered, "the next worker goes on", EndMode::Orphaned);
            }
            Some(Succession::IsStopped) => {
                self.base.comes_again = true;
                self.end(
                    now,
                    Farewell::AsOrdered,
                    "the file of the next daemon has it with another script, or no more",
                    EndMode::Orphaned,
                );
            }
            // The daemon has died before it could record that: the next one would take what runs for a leftover, and stop it.
            _ if now >= waits.until && self.base.is_paused() && is_kept => {
                let until = now + patience(self.base.heartbeat());
                self.waits.iter_mut().for_each(|waits| waits.until = until);
                self.tell_waiting();
            }
            _ if now >= waits.until => self.end_without_daemon(now),
            _ => self.tell_waiting(),
        }
    }

    /// Whoever comes must know until when what runs may go on.
    fn tell_waiting(&mut self) {
        let Some(members) = &self.members else { return };
        let Some(Permit { until, budget, .. }) = members.permit() else { return };
        let program = self.base.resource.exec.to_string();
        let waiting = Waiting { until, is_forced: members.is_forced(), budget, program, counts: members.counted() };
        if let Some(waits) = self.waits.as_mut().filter(|waits| waits.told.as_ref() != Some(&waiting)) {
            waits.told = Some(waiting.clone());
            self.base.act(Action::Await(Some(waiting)));
        }
    }

    /// At the very end: what goes on keeps its lease.
    pub(super) fn bequeath(&mut self) {
        let goes_on = self.base.leaves_running && self.base.guardian.is_open() && matches!(self.duty, Duty::Primary(_));
        let bequest = self.members.as_deref().filter(|_| goes_on).and_then(Members::bequest);
        self.base.out.extend(bequest.map(Action::Bequeath));
    }

    /// Nobody else could tell this worker of a pause.
    pub(super) fn mind_pauses_alone(&mut self, now: Instant) {
        let mut heard = self.base.out.iter().filter_map(|action| match action {
            Action::Tell(ToDaemon::PauseHeard(pause)) => Some(pause.clone()),
            _ => None,
        });
        if let Some(pause) = heard.next_back().filter(|_| self.waits.is_some()) {
            self.waits.iter_mut().for_each(|waits| waits.knows_more = true);
            self.on_pause(now, pause);
        }
    }
}

#[cfg(test)]
mod tests;
