//! Handles the peers' messages about one resource, and this node's vote (protocol 1).

use alloc::string::{String, ToString};

use hastmon_replica::finding::{Finding, Source};

use super::failover::detect::FreedBy;
use super::failover::outlook;
use super::steady::RESTART_GRACE;
use super::{Context, Supervisor};
use crate::config::Address;
use crate::event::RoleReason;
use crate::io::ids::{ConnId, WorkerId};
use crate::lease::record::{RecordLoadError, VoteRecord};
use crate::lease::voter::Voter;
use crate::lease::{Refusal as NoVote, Release, VoteReply, VoteRequest, Voters};
use crate::resource::inbound::{Inbound, LocalStatus, PeerEvent, Requester};
use crate::role::RoleMachine;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::peer::{Hello, PeerMessage};

impl Supervisor {
    /// Checks whether `node` may open a session for this resource.
    pub(crate) fn may_open_session(&self, node: &str) -> Result<(), String> {
        if self.refuses_sessions() {
            return Err(self.why_leaving().to_string());
        }
        self.inbound.may_connect(&self.settings, node)
    }

    /// A resource that is leaving takes no new sessions, unless the peers need its vote or must learn that it could not
    /// be stopped.
    fn refuses_sessions(&self) -> bool {
        self.leaving && !self.votes_for_successor() && !(self.owes_stop() && self.may_still_run())
    }

    /// The status that this node reports to its peers.
    pub(super) fn local_status(&self) -> LocalStatus {
        let known = self.state();
        // A primary that waits for this node must not start until it is known whether the resource runs here.
        let unknown = if self.role == Role::Secondary { State::Stopping } else { State::Unknown };
        LocalStatus {
            role: if self.has_ended() { Role::Init } else { self.role },
            state: known.unwrap_or(unknown),
            waits_for_slot: self.start_slot.is_queued(),
            is_forced: self.runs_by_force(),
            veto: None,
        }
    }

    /// Records whether a vote could be written to disk.
    pub(crate) fn set_state_dir_writable(&mut self, writable: &Result<(), String>) {
        self.inbound.set_state_dir_writable(writable);
    }

    pub(crate) const fn set_slow_disk(&mut self, is_slow: bool) {
        self.inbound.has_slow_disk = is_slow;
    }

    pub(crate) fn set_findings(&mut self, source: &Source, findings: &[Finding]) {
        self.inbound.findings.insert(source.clone(), findings.to_vec());
    }

    /// Whether this node can vote, which requires that it can keep the promise.
    pub fn can_vote(&self) -> bool {
        self.is_legacy() || self.inbound.storage_error().is_none()
    }

    /// The sessions that peers opened, and this node's vote.
    pub(crate) const fn inbound(&self) -> &Inbound {
        &self.inbound
    }

    /// Why the voter set of this resource cannot change now; `None` if it can.
    pub(crate) fn why_not_change_nodes(&self, new: &Voters) -> Option<String> {
        self.inbound.why_not_change(&self.settings, new, self.quorum())
    }

    /// The epoch of the lease held here, or else the highest epoch that this node's voter knows.
    pub fn epoch(&self) -> Option<u64> {
        let held = self.quorum().and_then(|lease| lease.epoch());
        let known = self.inbound.voter().map(Voter::highest_epoch).filter(|epoch| *epoch > 0);
        held.or(known).filter(|_| !self.is_legacy())
    }

    /// The active voter set, once the vote record has been looked up. The configured set may become active later.
    pub fn active_voters(&self) -> Option<&Voters> {
        self.inbound.voter().map(Voter::voters)
    }

    /// Allows voting once the resource `old` has ended on this node. With `None`, voting starts as soon as the vote
    /// record has been read.
    pub(crate) fn vote_after(&mut self, cx: &mut Context<'_>, old: Option<String>) {
        self.inbound.vote_after(cx, &self.settings, old);
    }

    /// Carries over the promise made for another resource, because this one may be the same resource under a new name.
    pub(crate) fn inherit_vote(&mut self, until: Option<Instant>) {
        self.inbound.inherit_vote(until);
    }

    pub(crate) fn on_record_found(&mut self, cx: &mut Context<'_>, found: Result<Option<VoteRecord>, RecordLoadError>) {
        // This node voted for itself without a pin. Its daemon and its worker may both have been killed while the
        // resource ran.
        let may_run =
            |record: &VoteRecord| record.holder == self.inbound.me() && !record.pinned && !record.hold.is_zero();
        // A primary worker that waited for this daemon has reported the end of its lease, or that it was forced.
        let has_waited = matches!(self.since, Some((_, RoleReason::RunsOn)));
        let is_unknown = match self.role {
            Role::Secondary => true,
            Role::Primary => self.lease().end().is_none() && !has_waited,
            Role::Init | Role::Witness => false,
        };
        // An unreadable record may contain such a vote too. Only the first read counts: reads are retried, and anything
        // started after the first one was started on purpose.
        let may_run =
            found.as_ref().map_or(!self.inbound.has_read_failed(), |record| record.as_ref().is_some_and(may_run));
        if is_unknown && may_run {
            self.exits.must_stop = true;
            self.update_active_role(cx, RoleMachine::require_stop);
        }
        self.inbound.on_record_found(cx, &self.settings, found);
    }

    pub(crate) fn on_recorded(&mut self, cx: &mut Context<'_>, id: u64, result: Result<(), String>) {
        let local = self.local_status();
        self.inbound.on_recorded(cx, &self.settings, id, result, local);
        self.deliver_own_replies(cx);
    }

    pub(crate) fn on_hello(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        address: Address,
        hello: Hello,
        version: &str,
    ) -> Result<(), String> {
        if self.refuses_sessions() {
            return Err(self.why_leaving().to_string());
        }
        self.inbound.on_hello(cx, conn, &self.settings, address, hello, version)
    }

    pub(crate) fn close_peers(&mut self, cx: &mut Context<'_>) {
        self.inbound.close_all(cx);
    }

    /// Handles a message from a connected peer.
    pub(crate) fn on_peer_message(&mut self, cx: &mut Context<'_>, conn: ConnId, message: PeerMessage) {
        if self.is_legacy()
            && self.role == Role::Primary
            && let PeerMessage::Heartbeat { seq, vote_request: Some(ask), .. } = &message
        {
            // A primary in legacy mode has, in effect, voted for itself.
            let refused = NoVote::Bound { holder: self.inbound.me().to_string(), left: self.settings.lease };
            let reply = VoteReply { round: ask.round, highest_epoch: 0, refused: Some(refused), pinned: false };
            let local = self.local_status();
            self.inbound.refuse(cx, conn, &self.settings, *seq, reply, local);
            return;
        }
        if !self.inbound.is_proven(conn) {
            // This peer may be considered unreachable here, so connect back to it.
            self.on_peer_changed(cx, false);
            if self.role == Role::Primary && self.current.steady.is_none() {
                self.update_active_role(cx, RoleMachine::on_peer_returned);
            }
        }
        let veto = self.screen_heartbeat(cx.now, conn, &message);
        let readiness = outlook::readiness(cx.now, self);
        self.inbound.set_readiness(readiness);
        // Apply the pause first, because the reply reports this node's pause state.
        if let PeerMessage::Heartbeat { pause: Some(pause), .. } = &message {
            self.on_pause_heard(cx, pause.clone());
        }
        if !self.restrictions().is_empty() {
            // This message may have changed them.
            self.inbound.set_readiness(outlook::readiness(cx.now, self));
        }
        if let PeerMessage::Heartbeat { vote_request: Some(ask), voters, .. } = &message {
            self.carryover.on_vote_request(&self.settings, ask, *voters);
            self.check_rival(cx, ask);
        }
        let local = LocalStatus { veto, ..self.local_status() };
        let asks_for_vote = matches!(message, PeerMessage::Heartbeat { vote_request: Some(_), .. });
        let event = self.inbound.on_message(cx, conn, &self.settings, message, local);
        if asks_for_vote && self.votes_for_assumed_peer(cx.now) {
            self.update_role(cx, RoleMachine::on_voted_for_peer);
        }
        // The peer may now have the same configuration as this node.
        if let Some(lease) = self.current.quorum() {
            self.inbound.check_voters(cx, &self.settings, lease);
        }
        self.on_peer_event(cx, conn, event);
        self.on_polled(cx);
        self.check_switchover(cx);
    }

    fn on_peer_event(&mut self, cx: &mut Context<'_>, conn: ConnId, event: PeerEvent) {
        match event {
            PeerEvent::Primary { node, state } => self.on_primary(cx, conn, &node, state),
            PeerEvent::Complaint { node, released: false } => self.on_complaint(cx, node),
            PeerEvent::Complaint { released: true, .. } => {
                self.release_reported_at = self.primary.map(|_| cx.now);
                self.on_freed(cx, FreedBy::Release, false);
            }
            PeerEvent::Released { to_us, reserve } => {
                self.witness_on_release(cx);
                if to_us {
                    // Ignore earlier failed starts: the operator's switchover asks for the resource to run here.
                    self.hold_off_until = None;
                }
                self.check_primary(cx);
                if to_us {
                    self.switchover.on_released_to_us(cx.now);
                }
                if to_us || self.switchover.has_operator() {
                    self.on_freed(cx, FreedBy::Release, true);
                } else if self.role == Role::Primary {
                    self.on_freed(cx, FreedBy::Release, false);
                } else {
                    self.on_lease_free(cx, reserve);
                }
            }
            PeerEvent::Left { node, epoch } => {
                self.update_active_role(cx, |machine| machine.on_fenced(node, epoch, true))
            }
            PeerEvent::HandoverRequested { node } => self.on_handover_request(cx, conn, node),
            PeerEvent::RouteTestRequested => self.test_routes(cx),
            PeerEvent::Outranked { node, priority } => self.yield_to(cx, node, priority),
            PeerEvent::Nothing => {}
        }
    }

    /// Handles a heartbeat from a primary.
    pub(super) fn on_primary(&mut self, cx: &mut Context<'_>, conn: ConnId, node: &str, state: State) {
        // A primary that is still waiting for votes, and may never get them, must not keep this node from campaigning.
        let holds = self.inbound.is_live_holder(cx.now, &self.settings, conn);
        if holds {
            self.detector.on_primary_heard(cx.now);
            self.failback.on_holder_heard(node);
        }
        if state == State::Run {
            self.switchover.forget_handover();
        }
        self.poll_for_images(cx, state);
        match self.role {
            _ if self.active_worker().is_none() => {}
            Role::Secondary if self.primary != Some(conn) && holds => self.follow_primary(cx, conn),
            Role::Witness if state == State::Run => self.witness_on_primary(cx),
            Role::Init | Role::Primary | Role::Secondary | Role::Witness => {}
        }
    }

    /// Makes the peer on `conn` the primary that this node follows.
    fn follow_primary(&mut self, cx: &mut Context<'_>, conn: ConnId) {
        self.primary = Some(conn);
        self.complaints.clear();
        let primary = self.inbound.address(conn).map(ToString::to_string);
        self.update_throttled(cx, |machine| machine.set_primary(primary));
    }

    /// Handles the role machine's request for this node's own vote.
    pub(crate) fn on_own_vote_request(&mut self, cx: &mut Context<'_>, id: WorkerId, ask: &VoteRequest) {
        let local =
            LocalStatus { veto: self.copy_refusal(ask, self.replica_status(cx.now).as_deref()), ..self.local_status() };
        self.inbound.on_vote_request(cx, &self.settings, Requester::Worker(id), ask, local);
        self.deliver_own_replies(cx);
    }

    /// Passes the local voter's replies to the role machine. A reply may have waited for the disk, and its role machine
    /// may be gone by now.
    fn deliver_own_replies(&mut self, cx: &mut Context<'_>) {
        for (id, reply) in core::mem::take(&mut self.inbound.own_replies) {
            if self.worker() == Some(id) {
                self.update_role(cx, |machine| machine.on_own_vote_reply(&reply));
            }
        }
    }

    /// Handles the role machine's release of this node's own vote.
    pub(crate) fn on_own_release(&mut self, cx: &mut Context<'_>, release: &Release) {
        self.lease_mut().on_own_release(release);
        self.inbound.on_release(cx, &self.settings, release);
    }

    /// Handles the loss of a protocol 1 connection.
    pub(crate) fn on_peer_gone(&mut self, cx: &mut Context<'_>, conn: ConnId, why: Option<String>) {
        self.inbound.on_gone(cx, &self.settings, conn, why);
        self.check_primary(cx);
    }

    pub(super) fn check_inbound(&mut self, cx: &mut Context<'_>) {
        self.inbound.check_record(cx, &self.settings);
        self.inbound.drop_silent(cx, &self.settings);
        self.inbound.log_expired_vote(cx, &self.settings);
        self.check_primary(cx);
        self.check_switchover(cx);
    }

    /// Checks whether the current primary is still heard.
    pub(super) fn check_primary(&mut self, cx: &mut Context<'_>) {
        let Some(conn) = self.primary else { return };
        if self.inbound.is_live_holder(cx.now, &self.settings, conn) {
            return;
        }
        // Another holder may be connected, for example if this primary returned only to give up.
        if let Some(other) = self.inbound.live_holder(cx.now, &self.settings) {
            return self.follow_primary(cx, other);
        }
        self.primary = None;
        self.complaints.forget_early(cx.now, self.settings.heartbeat_interval);
        if self.settings.fence.is_some() {
            self.leave_steady(cx, None);
        }
        self.defer(cx, RESTART_GRACE);
        self.update_throttled(cx, |machine| machine.set_primary(None));
        let reported_at = self.release_reported_at.take();
        if reported_at.is_some_and(|at| cx.now.since(at) < self.settings.heartbeat_interval) {
            self.on_freed(cx, FreedBy::Release, false);
        }
    }
}
