//! The commands that a supervisor gives to its role machine. A command that does not apply to the current role has no
//! effect.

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

/// The minimum time, in heartbeats, for which a secondary campaigns after it is ordered to.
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

    /// Makes a secondary campaign for the lease for a while, or a waiting primary request votes again. `highest` is the
    /// highest epoch that the local voter has seen. `released` means that the lease was just released, so votes are
    /// free whatever was last reported about them.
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
        // Do not defer `status`: the script must report whether this node is ready.
        self.base.ward.chores_at = None;
        let until = self.now + members.terms().hold().max(self.base.heartbeat() * STAND_BEATS);
        members.stand(self.now, &self.base, until);
        if released {
            members.note_released(self.now, &self.base);
        }
    }

    /// Makes a secondary stop campaigning and release the votes it has received.
    pub fn stand_down(&mut self) {
        if self.role() == Role::Secondary {
            self.with_members(|members, _, base| members.stand_down(base));
        }
    }

    /// Handles the reply of this node's own voter.
    pub fn on_own_verdict(&mut self, verdict: &Verdict) {
        self.with_members(|members, now, base| members.on_verdict(now, base, &base.node.clone(), verdict));
    }

    /// Lets a primary continue without a quorum, on an operator's responsibility.
    pub fn force(&mut self) {
        if self.role() == Role::Primary {
            self.with_members(|members, _, _| members.force());
        }
    }

    /// Extends the lease so that it lasts until the next daemon has replaced this one.
    pub fn bridge(&mut self) {
        self.with_members(Members::bridge);
    }

    /// Handles the report that a node is off, which held at most this epoch. If `is_one_of_two` is set, that node's
    /// vote is assumed from now on.
    pub fn on_fenced(&mut self, node: String, epoch: u64, is_one_of_two: bool) {
        self.with_members(|members, now, base| members.on_fenced(now, base, node, epoch, is_one_of_two));
    }

    /// Records that the daemon is shutting down, and with it this node's voter. With two nodes, the peer's next lease
    /// must have an epoch above `highest`.
    pub fn have_last_word(&mut self, highest: u64) {
        self.base.has_last_word = true;
        self.with_members(|members, _, _| members.note_epoch(highest));
    }

    /// Handles a change of the pause flag.
    pub fn on_pause(&mut self, pause: Pause) {
        self.base.flag = Flag::new(self.now, pause);
        self.with_members(|members, _, _| members.listen_closely());
        if self.base.is_paused() {
            self.stand_down();
        }
    }

    /// Orders a resource that is found running to be stopped even if it is paused, because it is a leftover that no
    /// lease covers.
    pub fn must_stop(&mut self) {
        self.base.must_stop = matches!(self.role(), Role::Primary | Role::Secondary);
    }

    /// Records which primary is connected to this secondary, if any. A connected primary ends the secondary's campaign.
    pub fn served_by(&mut self, primary: Option<String>) {
        if primary.is_some() {
            self.stand_down();
        }
        if let Duty::Secondary(secondary) = &mut self.duty {
            secondary.primary = primary;
        }
    }

    /// Makes a secondary notify its script of a complaint.
    pub fn on_complaint(&mut self) {
        if self.role() == Role::Secondary {
            self.base.call(Hook::Complain, "a watchdog has complained");
        }
    }

    /// Informs a witness that a primary runs the resource, so that the witness need not ask.
    pub fn hear_primary(&mut self) {
        if let Duty::Watchdog { hears_primary } = &mut self.duty {
            *hears_primary = true;
            self.base.set_state(State::Run);
        }
    }

    /// Makes a witness report to the secondaries and to its script that no primary runs the resource. `released` means
    /// that nobody needs to wait for the lease to expire.
    pub fn complain(&mut self, released: bool) {
        let Duty::Watchdog { hears_primary } = &mut self.duty else { return };
        *hears_primary = false;
        self.base.set_state(State::Unknown);
        self.with_members(|members, _, base| members.complain(base, released));
        self.base.call(Hook::Complain, "no primary runs the resource");
    }

    /// Records that a legacy witness has polled this primary.
    pub fn on_polled(&mut self) {
        if let Duty::Primary(primary) = &mut self.duty {
            primary.originals().into_iter().for_each(|originals| originals.on_polled(self.now));
        }
    }

    /// Sets whether this node has so many resources that their scripts could overload it. A reload can change this.
    pub fn set_one_of_many(&mut self, is: bool) {
        self.base.spacing = Spacing::new(is);
    }

    pub(crate) fn tell_settings(&mut self) {
        self.base.ward.tell(Command::Reconfigure(for_guardian(&self.base.resource)));
    }

    /// Applies a new configuration with the same `exec`.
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
