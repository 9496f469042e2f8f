//! The commands that a supervisor gives to its role machine. A command that does not apply to the current role has no
//! effect.

use alloc::boxed::Box;
use alloc::string::String;

use super::quorum::Quorum;
use super::setup::for_worker;
use super::shared::RoleShared;
use super::{RoleMachine, RoleState};
use crate::config::Resource;
use crate::hooks::Hook;
use crate::lease::pair_peer::MayBeAlone;
use crate::lease::{ReleasedLease, VoteReply, VoteRequest};
use crate::pause::{Pause, PauseFlag};
use crate::scheduler::status_backoff::StatusBackoff;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::worker::protocol::WorkerCommand;

/// The minimum time, in heartbeats, for which a secondary campaigns after it is ordered to.
const MIN_CAMPAIGN_BEATS: u32 = 4;

impl RoleMachine {
    /// Handles a new session from a peer while this holder has no voter to spare, and so is not steady.
    pub(crate) fn on_peer_returned(&mut self) {
        if let Some(quorum) = self.quorum.as_mut().filter(|quorum| quorum.has_bare_quorum(&self.base)) {
            quorum.hurry_missing(&mut self.base);
        }
    }

    fn with_quorum(&mut self, act: impl FnOnce(&mut Quorum, Instant, &mut RoleShared)) {
        if let Some(quorum) = &mut self.quorum {
            act(quorum, self.now, &mut self.base);
        }
    }

    /// Records whether this node's own voter is unable to write its vote.
    pub(crate) fn set_own_vote_fails(&mut self, fails: bool) {
        self.quorum.iter_mut().for_each(|quorum| quorum.set_own_vote_fails(fails));
    }

    /// Makes a secondary campaign for the lease for a while, or a waiting primary request votes again. `highest` is the
    /// highest epoch that the local voter has seen. `released` means that the lease was just released, so votes are
    /// free whatever was last reported about them.
    pub fn campaign(&mut self, highest: u64, released: bool, released_lease: Option<ReleasedLease>) {
        let role = self.role();
        if role == Role::Witness || self.base.shutdown.is_some() {
            return;
        }
        let Some(quorum) = &mut self.quorum else { return };
        quorum.observe_epoch(highest);
        quorum.record_release(self.now, released_lease);
        if role == Role::Primary {
            return quorum.request_votes_now(self.now);
        }
        // Do not defer `status`: the script must report whether this node is ready.
        self.base.worker.deferred_until = None;
        let until = self.now + quorum.terms().hold().max(self.base.heartbeat() * MIN_CAMPAIGN_BEATS);
        quorum.campaign(self.now, &self.base, until);
        if released {
            quorum.on_released(self.now, &self.base);
        }
    }

    /// Makes a secondary stop campaigning and release the votes it has received.
    pub fn stop_campaign(&mut self) {
        if self.role() == Role::Secondary {
            self.with_quorum(|quorum, _, base| quorum.stop_campaign(base));
        }
    }

    /// Handles the reply of this node's own voter.
    pub fn on_own_vote_reply(&mut self, reply: &VoteReply) {
        self.with_quorum(|quorum, now, base| quorum.on_vote_reply(now, base, &base.node.clone(), reply));
    }

    /// Lets a primary continue without a quorum, on an operator's responsibility.
    pub fn force(&mut self) {
        if self.role() == Role::Primary {
            self.with_quorum(|quorum, _, _| quorum.force());
        }
    }

    /// Sends a heartbeat now, to get a fresh reply from each peer.
    pub(crate) fn poll_peers(&mut self) {
        self.with_quorum(Quorum::beat_all);
    }

    /// Asks `node` to test its routes.
    pub(crate) fn request_route_test(&mut self, node: &str) {
        self.with_quorum(|quorum, _, base| quorum.test_routes(node, base));
    }

    /// Replaces a `stop` that is still running with `kill`, if the resource supports that.
    pub(crate) fn kill_if_stopping(&mut self) {
        if self.base.worker.is_stopping() && self.base.resource.kill_limit().is_some() {
            self.base.worker.send(WorkerCommand::SetUrgent);
            self.base.stop_now("the service has failed its check and does not stop");
        }
    }

    /// Extends the lease so that it lasts until the next daemon has replaced this one.
    pub fn extend_for_restart(&mut self) {
        self.with_quorum(Quorum::extend_for_restart);
    }

    /// Handles the report that a node is off, which held at most this epoch. If `is_one_of_two` is set, that node's
    /// vote is assumed from now on.
    pub fn on_fenced(&mut self, node: String, epoch: u64, is_one_of_two: bool) {
        self.with_quorum(|quorum, now, base| quorum.on_fenced(now, base, node, epoch, is_one_of_two));
    }

    /// With two nodes and no fencing: allows or forbids assuming the peer's vote.
    pub(crate) fn allow_alone(&mut self, right: MayBeAlone, is_peer_off: bool) {
        self.with_quorum(|quorum, _, _| quorum.allow_alone(right, is_peer_off));
    }

    /// Handles this node's vote for the other of two nodes, which is therefore not off.
    pub(crate) fn on_voted_for_peer(&mut self) {
        self.with_quorum(|quorum, _, _| quorum.lease.claim.peer.clear());
    }

    /// Handles a renewal from the other of two nodes, while this one holds a lease too.
    pub(crate) fn on_rival_renewal(&mut self, rival: &VoteRequest) {
        self.with_quorum(|quorum, now, _| quorum.on_rival_renewal(now, rival));
    }

    /// Records that the daemon is shutting down, and with it this node's voter. With two nodes, the peer's next lease
    /// must have an epoch above `highest`.
    pub fn on_daemon_exit(&mut self, highest: u64) {
        self.base.is_daemon_exiting = true;
        self.with_quorum(|quorum, _, _| quorum.observe_epoch(highest));
    }

    /// Handles a change of the pause flag.
    pub fn on_pause(&mut self, pause: Pause) {
        self.base.pause = PauseFlag::new(self.now, pause);
        self.with_quorum(|quorum, _, _| quorum.stay_awake());
        if self.base.is_paused() {
            self.stop_campaign();
        }
    }

    /// Makes the first election wait for the answer of each peer, which may be a notice that this host was replaced.
    pub(crate) fn await_first_contact(&mut self) {
        self.with_quorum(|quorum, _, _| quorum.awaits_first_contact = true);
    }

    /// Requests no votes before `until`, while a notice that this host was replaced is being checked.
    pub(crate) fn defer_election(&mut self, until: Instant) {
        self.with_quorum(|quorum, _, _| quorum.deferred_until = until);
    }

    /// Orders a resource that is found running to be stopped even if it is paused, because it is a leftover that no
    /// lease covers.
    pub fn require_stop(&mut self) {
        self.base.must_stop = matches!(self.role(), Role::Primary | Role::Secondary);
    }

    /// Records which primary is connected to this secondary, if any. A connected primary ends the secondary's campaign.
    pub fn set_primary(&mut self, primary: Option<String>) {
        if primary.is_some() {
            self.stop_campaign();
        }
        if let RoleState::Secondary(secondary) = &mut self.role_state {
            secondary.primary = primary;
        }
    }

    /// Makes a secondary notify its script of a complaint.
    pub fn on_complaint(&mut self) {
        if self.role() == Role::Secondary {
            self.base.run_hook(Hook::Complain, "a watchdog has complained");
        }
    }

    /// Informs a witness that a primary runs the resource, so that the witness need not ask.
    pub fn on_primary_running(&mut self) {
        if let RoleState::Witness { hears_primary } = &mut self.role_state {
            *hears_primary = true;
            self.base.set_state(State::Run);
        }
    }

    /// Makes a witness report to the secondaries and to its script that no primary runs the resource. `released` means
    /// that nobody needs to wait for the lease to expire.
    pub fn complain(&mut self, released: bool) {
        let RoleState::Witness { hears_primary } = &mut self.role_state else { return };
        *hears_primary = false;
        self.base.set_state(State::Unknown);
        self.with_quorum(|quorum, _, base| quorum.complain(base, released));
        self.base.run_hook(Hook::Complain, "no primary runs the resource");
    }

    /// Records that a legacy witness has polled this primary.
    pub fn on_polled(&mut self) {
        if let RoleState::Primary(primary) = &mut self.role_state {
            primary.legacy().into_iter().for_each(|legacy| legacy.on_polled(self.now));
        }
    }

    /// Sets whether this node has so many resources that their scripts could overload it. A reload can change this.
    pub fn set_sheds_load(&mut self, sheds_load: bool) {
        self.base.backoff = StatusBackoff::new(sheds_load);
    }

    pub(crate) fn send_config(&mut self) {
        self.base.worker.send(WorkerCommand::Reconfigure(for_worker(&self.base.resource)));
    }

    /// Passes a configuration to the worker, the quorum and the role. Nothing is started or stopped.
    pub(super) fn set_resource(&mut self, resource: Box<Resource>) {
        let old = core::mem::replace(&mut self.base.resource, resource);
        self.send_config();
        self.with_quorum(|quorum, now, base| quorum.reconfigure(now, base, &old));
        match &mut self.role_state {
            RoleState::Primary(primary) => primary.reconfigure(self.now, &mut self.base, &old),
            RoleState::Secondary(secondary) => secondary.reconfigure(self.now, &mut self.base),
            RoleState::LegacyWitness(polls) => polls.reconfigure(self.now, &mut self.base, &old),
            RoleState::Witness { .. } | RoleState::Init => {}
        }
    }
}
