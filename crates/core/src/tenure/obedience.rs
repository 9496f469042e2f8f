//! What follows from an order of the supervisor, in each role.

use alloc::boxed::Box;
use alloc::string::String;

use super::assignment::for_guardian;
use super::base::EndMode;
use super::order::Order;
use super::report::Farewell;
use super::{Duty, Tenure};
use crate::config::Resource;
use crate::guardian::words::Command;
use crate::hooks::Hook;
use crate::lease::{GivenBack, Verdict};
use crate::pause::{Flag, Pause};
use crate::tenure::spacing::Spacing;
use crate::time::Instant;
use crate::types::State;

/// A secondary stands for the lease for at least so many heartbeats after it was told to.
const STAND_BEATS: u32 = 4;

impl Tenure {
    pub(super) fn obey(&mut self, now: Instant, order: Order) {
        match (order, &mut self.duty) {
            (Order::End { reason, hurry, successor }, _) => {
                self.base.successor = successor;
                let mode = if hurry { EndMode::Hurried } else { EndMode::Orderly };
                self.end(Farewell::AsOrdered, reason, mode);
            }
            (Order::Leave { reason, goes_on }, _) => {
                if goes_on {
                    self.leave_running(now);
                }
                self.end(Farewell::AsOrdered, reason, EndMode::Leaving);
            }
            (Order::LastWord { highest }, _) => {
                self.base.has_last_word = true;
                self.members.iter_mut().for_each(|members| members.note_epoch(highest));
            }
            (Order::Pause(pause), _) => self.on_pause(now, pause),
            (Order::MustStop, Duty::Secondary(_) | Duty::Primary(_)) => self.base.must_stop = true,
            (Order::Polled, Duty::Primary(primary)) => {
                primary.originals().into_iter().for_each(|originals| originals.on_polled(now));
            }
            (Order::Complaint, Duty::Secondary(_)) => {
                self.base.call(Hook::Complain, "a watchdog has complained");
            }
            (Order::Reconfigure(resource), _) => self.reconfigure(now, resource),
            (Order::OneOfMany(is), _) => self.base.spacing = Spacing::new(is),
            (Order::Bridge, _) => self.members.iter_mut().for_each(|members| members.bridge(now, &mut self.base)),
            (Order::Verdict(verdict), _) => self.on_own_verdict(now, &verdict),
            (Order::Stand { highest, released, given_back }, Duty::Secondary(_)) => {
                self.stand(now, highest, released, given_back)
            }
            (Order::Stand { highest, given_back, .. }, Duty::Primary(_)) => self.ask_again(now, highest, given_back),
            (Order::StandDown, Duty::Secondary(_)) => self.stand_down(),
            (Order::ServedBy(primary), Duty::Secondary(_)) => self.served_by(primary),
            (Order::PrimaryRuns, Duty::Watchdog { hears_primary }) => {
                *hears_primary = true;
                self.base.set_state(State::Run);
            }
            (Order::Complain { released }, Duty::Watchdog { .. }) => self.complain(released),
            (Order::HandOver(to), _) => self.early_handover = Some(to),
            (Order::Force, Duty::Primary(_)) => self.members.iter_mut().for_each(|members| members.force()),
            (Order::Fenced { node, epoch }, _) => {
                if let Some(members) = &mut self.members {
                    members.on_fenced(now, &mut self.base, node, epoch);
                }
            }
            (
                Order::Polled
                | Order::MustStop
                | Order::Complaint
                | Order::Stand { .. }
                | Order::StandDown
                | Order::ServedBy(_)
                | Order::PrimaryRuns
                | Order::Complain { .. }
                | Order::Force,
                _,
            ) => {}
        }
    }

    /// A watchdog complains.
    fn complain(&mut self, released: bool) {
        self.duty = Duty::Watchdog { hears_primary: false };
        self.base.set_state(State::Unknown);
        self.members.iter().for_each(|members| members.complain(&mut self.base, released));
        self.base.call(Hook::Complain, "no primary runs the resource");
    }

    /// The supervisor has answered for this node.
    fn on_own_verdict(&mut self, now: Instant, verdict: &Verdict) {
        if let Some(members) = &mut self.members {
            let me = self.base.node.clone();
            members.on_verdict(now, &mut self.base, &me, verdict);
        }
    }

    pub(crate) fn tell_settings(&mut self) {
        self.base.ward.tell(Command::Reconfigure(for_guardian(&self.base.resource)));
    }

    /// Settings that are in force from now on.
    fn reconfigure(&mut self, now: Instant, resource: Box<Resource>) {
        let old = core::mem::replace(&mut self.base.resource, resource);
        self.tell_settings();
        // By a shorter heartbeat it may be due already.
        self.base.report_due = now;
        if let Some(members) = &mut self.members {
            members.reconfigure(now, &mut self.base, &old);
        }
        match &mut self.duty {
            Duty::Primary(primary) => primary.reconfigure(now, &mut self.base, &old),
            Duty::Secondary(secondary) => secondary.reconfigure(now, &mut self.base),
            Duty::Polls(polls) => polls.reconfigure(now, &mut self.base, &old),
            Duty::Watchdog { .. } | Duty::Init => {}
        }
    }

    /// A secondary is to ask for the lease for a while.
    fn stand(&mut self, now: Instant, highest: u64, released: bool, given_back: Option<GivenBack>) {
        if let Some(members) = self.members.as_mut().filter(|_| self.base.ending.is_none()) {
            members.note_epoch(highest);
            members.note_given_back(now, given_back);
            let heartbeats = self.base.heartbeat() * STAND_BEATS;
            let until = now + members.terms().hold().max(heartbeats);
            members.stand(now, &self.base, until);
            if released {
                members.note_released(now, &self.base);
            }
        }
    }

    /// A primary that waits for the lease asks at once: votes have become free.
    fn ask_again(&mut self, now: Instant, highest: u64, given_back: Option<GivenBack>) {
        if let Some(members) = &mut self.members {
            members.note_epoch(highest);
            members.note_given_back(now, given_back);
            members.ask_now(now);
        }
    }

    /// The resource is paused, or no longer.
    pub(super) fn on_pause(&mut self, now: Instant, pause: Pause) {
        self.base.flag = Flag::new(now, pause);
        self.members.iter_mut().for_each(|members| members.listen_closely());
        if matches!(self.duty, Duty::Secondary(_)) && self.base.is_paused() {
            self.stand_down();
        }
    }

    fn stand_down(&mut self) {
        self.members.iter_mut().for_each(|members| members.stand_down(&mut self.base));
    }

    /// A primary that is connected is a reason not to stand.
    fn served_by(&mut self, primary: Option<String>) {
        if primary.is_some() {
            self.stand_down();
        }
        if let Duty::Secondary(secondary) = &mut self.duty {
            secondary.served_by(&mut self.base, primary);
        }
    }
}
