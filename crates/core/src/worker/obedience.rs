//! What follows from an order of the main daemon, in each role.

use alloc::boxed::Box;
use alloc::string::String;

use super::base::EndMode;
use super::order::Order;
use super::report::Farewell;
use super::{Duty, Rest, Worker};
use crate::config::Resource;
use crate::event::Event;
use crate::hooks::{Hook, Outcome};
use crate::lease::{GivenBack, Verdict};
use crate::pause::{Flag, Pause};
use crate::rest::Duties;
use crate::time::{Duration, Instant};
use crate::types::State;
use crate::worker::spacing::Spacing;
use crate::worker::to_daemon::ToDaemon;

/// A secondary stands for the lease for at least so many heartbeats after it was told to.
const STAND_BEATS: u32 = 4;

impl Worker {
    pub(super) fn obey(&mut self, now: Instant, order: Order) {
        match (order, &mut self.duty) {
            (Order::End { reason, hurry, successor }, _) => {
                self.base.successor = successor;
                let mode = if hurry { EndMode::Hurried } else { EndMode::Orderly };
                self.end(now, Farewell::AsOrdered, reason, mode);
            }
            (Order::Leave { reason, goes_on }, _) => {
                if goes_on {
                    self.leave_running(now);
                }
                self.end(now, Farewell::AsOrdered, reason, EndMode::Leaving);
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
                self.base.call(now, Hook::Complain, "a watchdog has complained");
            }
            (Order::Reconfigure(resource), _) => self.reconfigure(now, resource),
            (Order::OneOfMany(is), _) => self.base.spacing = Spacing::new(is),
            (Order::CallAgain(address), _) => {
                self.members.iter_mut().for_each(|members| members.call_again(&mut self.base, &address));
            }
            (Order::Verdict(verdict), _) => self.on_own_verdict(now, &verdict),
            (Order::Stand { highest, released, given_back }, Duty::Secondary(_)) => {
                self.stand(now, highest, released, given_back)
            }
            (Order::Stand { highest, given_back, .. }, Duty::Primary(_)) => self.ask_again(now, highest, given_back),
            (Order::StandDown, Duty::Secondary(_)) => self.stand_down(),
            (Order::ServedBy(primary), Duty::Secondary(_)) => self.served_by(now, primary),
            (Order::PrimaryRuns, Duty::Watchdog { hears_primary }) => {
                *hears_primary = true;
                self.base.set_state(State::Run);
            }
            (Order::Complain { at, released }, Duty::Watchdog { .. }) => self.complain(now, now.since(at), released),
            (Order::HandOver(to), _) => self.obey_hand_over(now, to),
            (Order::Force, Duty::Primary(_)) => self.members.iter_mut().for_each(|members| members.force()),
            (Order::Fenced { node, epoch }, _) => {
                if let Some(members) = &mut self.members {
                    members.on_fenced(now, &mut self.base, node, epoch);
                }
            }
            (Order::Rest { .. }, _) => self.rest_as_offered(now),
            (Order::Wake { status, .. }, _) => {
                self.base.last_status = status.map(Outcome::Ended).or(self.base.last_status.take());
                self.base.guard(|guardian| guardian.go_on(now));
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

    /// A watchdog complains. Orders pile up while this process is frozen: the silence that they tell of may be over.
    fn complain(&mut self, now: Instant, late: Duration, released: bool) {
        if late > self.base.heartbeat() / 2 && !released {
            return self.base.event(Event::WokeLate { by: late });
        }
        self.duty = Duty::Watchdog { hears_primary: false };
        self.base.set_state(State::Unknown);
        self.members.iter().for_each(|members| members.complain(&mut self.base, released));
        self.base.call(now, Hook::Complain, "no primary runs the resource");
    }

    /// The main daemon has answered for this node.
    fn on_own_verdict(&mut self, now: Instant, verdict: &Verdict) {
        if let Some(members) = &mut self.members {
            let me = self.base.node.clone();
            members.on_verdict(now, &mut self.base, &me, verdict);
        }
    }

    /// Settings that are in force from now on. In a frame of its own: it is large, and other orders would use that stack, too.
    #[inline(never)]
    fn reconfigure(&mut self, now: Instant, resource: Box<Resource>) {
        self.base.guardian.reconfigure(&resource);
        let old = core::mem::replace(&mut self.base.resource, resource);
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

    /// Rests, unless what it does at each heartbeat is another thing by now than what was offered.
    fn rest_as_offered(&mut self, now: Instant) {
        let is_time = self.rest_ends(now).is_none_or(|end| now < end);
        let duties = self.duties(now).filter(|_| is_time);
        let is_as_offered = |duties: &Duties| match &self.rest {
            Rest::No { offered: Some((_, offered)), .. } => offered.are(duties),
            Rest::No { offered: None, .. } | Rest::Since(_) => false,
        };
        if duties.as_ref().is_some_and(is_as_offered) {
            self.rest = Rest::Since(now);
            self.base.tell(ToDaemon::Alive);
        } else {
            self.base.tell(ToDaemon::Woke);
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
    fn served_by(&mut self, now: Instant, primary: Option<String>) {
        if primary.is_some() {
            self.stand_down();
        }
        if let Duty::Secondary(secondary) = &mut self.duty {
            secondary.served_by(now, &mut self.base, primary);
        }
    }
}
