//! What a role does when its supervisor has decided something. What does not concern the present role changes nothing.

use alloc::boxed::Box;
use alloc::string::String;

use super::assignment::for_guardian;
use super::base::Base;
use super::members::Members;
use super::spacing::Spacing;
use super::{Duty, Tenure};
use crate::config::Resource;
use crate::guardian::words::Command;
use crate::hooks::Hook;
use crate::lease::{GivenBack, Verdict};
use crate::pause::{Flag, Pause};
use crate::time::Instant;
use crate::types::{Role, State};

/// A secondary stands for the lease for at least so many heartbeats after it was told to.
const STAND_BEATS: u32 = 4;

impl Tenure {
    fn with_members(&mut self, act: impl FnOnce(&mut Members, Instant, &mut Base)) {
        if let Some(members) = &mut self.members {
            act(members, self.now, &mut self.base);
        }
    }

    /// Records whether this node's own voter is unable to write its vote.
    pub(crate) fn set_own_vote_fails(&mut self, fails: bool) {
        self.members.iter_mut().for_each(|members| members.set_own_vote_fails(fails));
    }

    /// A secondary stands for the lease for a while; a primary that waits for it asks again. `highest`: the epoch that the voter of this node has seen.
    /// `released`: the lease was given back a moment ago, so votes are free whatever was heard of them.
    pub fn stand(&mut self, highest: u64, released: bool, given_back: Option<GivenBack>) {
        let role = self.role();
        let Some(members) = self.members.as_mut().filter(|_| role != Role::Watchdog && self.base.ending.is_none())
        else {
            return;
        };
        members.note_epoch(highest);
        members.note_given_back(self.now, given_back);
        if role == Role::Primary {
            return members.ask_now(self.now);
        }
        // Its script has to say whether this node is ready.
        self.base.ward.chores_at = None;
        let until = self.now + members.terms().hold().max(self.base.heartbeat() * STAND_BEATS);
        members.stand(self.now, &self.base, until);
        if released {
            members.note_released(self.now, &self.base);
        }
    }

    /// A secondary does not take over now, and gives back what it has got.
    pub fn stand_down(&mut self) {
        if self.role() == Role::Secondary {
            self.with_members(|members, _, base| members.stand_down(base));
        }
    }

    /// The voter of this node has answered.
    pub fn on_own_verdict(&mut self, verdict: &Verdict) {
        self.with_members(|members, now, base| members.on_verdict(now, base, &base.node.clone(), verdict));
    }

    /// An operator answers for a primary that goes on without a majority.
    pub fn force(&mut self) {
        if self.role() == Role::Primary {
            self.with_members(|members, _, _| members.force());
        }
    }

    /// The daemon makes way for the next one, and the lease has to last until that is there.
    pub fn bridge(&mut self) {
        self.with_members(Members::bridge);
    }

    /// A node is off, which has held this epoch at most. `is_one_of_two`: its own vote counts as given.
    pub fn on_fenced(&mut self, node: String, epoch: u64, is_one_of_two: bool) {
        self.with_members(|members, now, base| members.on_fenced(now, base, node, epoch, is_one_of_two));
    }

    /// The daemon ends, and with it the vote of this node. The lease of the other one of two must have an epoch above `highest`.
    pub fn have_last_word(&mut self, highest: u64) {
        self.base.has_last_word = true;
        self.with_members(|members, _, _| members.note_epoch(highest));
    }

    /// The resource is paused, or no longer.
    pub fn on_pause(&mut self, pause: Pause) {
        self.base.flag = Flag::new(self.now, pause);
        self.with_members(|members, _, _| members.listen_closely());
        if self.base.is_paused() {
            self.stand_down();
        }
    }

    /// What is found running is from before, under no lease: it is stopped, though the resource is paused.
    pub fn must_stop(&mut self) {
        self.base.must_stop = matches!(self.role(), Role::Primary | Role::Secondary);
    }

    /// A primary has connected to this secondary, which is a reason not to stand; `None`: no longer.
    pub fn served_by(&mut self, primary: Option<String>) {
        if primary.is_some() {
            self.stand_down();
        }
        if let Duty::Secondary(secondary) = &mut self.duty {
            secondary.primary = primary;
        }
    }

    /// A secondary tells its script of a complaint.
    pub fn on_complaint(&mut self) {
        if self.role() == Role::Secondary {
            self.base.call(Hook::Complain, "a watchdog has complained");
        }
    }

    /// A watchdog hears a primary that runs the resource, and need not ask.
    pub fn hear_primary(&mut self) {
        if let Duty::Watchdog { hears_primary } = &mut self.duty {
            *hears_primary = true;
            self.base.set_state(State::Run);
        }
    }

    /// A watchdog tells the secondaries and its script that no primary runs the resource. `released`: nobody need wait for the end of the lease.
    pub fn complain(&mut self, released: bool) {
        let Duty::Watchdog { hears_primary } = &mut self.duty else { return };
        *hears_primary = false;
        self.base.set_state(State::Unknown);
        self.with_members(|members, _, base| members.complain(base, released));
        self.base.call(Hook::Complain, "no primary runs the resource");
    }

    /// A watchdog among originals has polled this primary.
    pub fn on_polled(&mut self) {
        if let Duty::Primary(primary) = &mut self.duty {
            primary.originals().into_iter().for_each(|originals| originals.on_polled(self.now));
        }
    }

    /// A reload has given this node so many resources that their scripts could be what keeps it busy, or has ended that.
    pub fn set_one_of_many(&mut self, is: bool) {
        self.base.spacing = Spacing::new(is);
    }

    pub(crate) fn tell_settings(&mut self) {
        self.base.ward.tell(Command::Reconfigure(for_guardian(&self.base.resource)));
    }

    /// Settings that are in force from now on; `exec` is as before.
    pub fn reconfigure(&mut self, resource: Box<Resource>) {
        let old = core::mem::replace(&mut self.base.resource, resource);
        self.tell_settings();
        self.with_members(|members, now, base| members.reconfigure(now, base, &old));
        match &mut self.duty {
            Duty::Primary(primary) => primary.reconfigure(self.now, &mut self.base, &old),
            Duty::Secondary(secondary) => secondary.reconfigure(self.now, &mut self.base),
            Duty::Polls(polls) => polls.reconfigure(self.now, &mut self.base, &old),
            Duty::Watchdog { .. } | Duty::Init => {}
        }
    }
}
