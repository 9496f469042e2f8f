//! Drives the [`Replicas`] of a replicated resource: collects its facts, and acts on its results.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

use super::replication::{Facts, LeadStep, Replicas};
use super::{Context, Supervisor};
use crate::config::PairMode;
use crate::eligibility::CopyFacts;
use crate::event::{Event, GiveUpReason, RoleReason};
use crate::io::ids::ConnId;
use crate::lease::in_sync::voter::{Forcing, needs_set};
use crate::lease::in_sync::{CopyRefusal, InSyncSet};
use crate::lease::pair_peer::PeerVote;
use crate::lease::{Refusal, VoteKind, VoteRequest};
use crate::readiness::NoVote;
use crate::reason::Reason;
use crate::replication::{ReplicaCommand, ReplicaStatus, Report};
use crate::restriction::Maintenance;
use crate::role::{RoleMachine, SessionId};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::peer::{HeartbeatReply, PeerMessage};

impl Supervisor {
    fn replication_facts(&self, now: Instant) -> Facts<'_> {
        Facts {
            now,
            settings: &self.settings,
            program: self.program(),
            me: self.inbound.me(),
            role: self.role,
            since: self.since.as_ref(),
            machine: self.role_machine(),
            any_machine: self.current.machine(),
            has_active_worker: self.active_worker().is_some(),
            is_starting_or_stopping: self.current.machine().is_some_and(RoleMachine::is_starting_or_stopping),
            is_paused: self.is_paused(),
            is_restricted: self.why_barred().is_some(),
            is_stopped: self.is_stopped(),
            is_restoring: self
                .restrictions()
                .maintenance()
                .is_some_and(|(task, of)| task == Maintenance::Restore && of.node == self.inbound.me()),
            may_fail_to_start: self.parts_fault.is_some() || self.carryover.failed_start.why.is_some(),
            last_takeover_on: self.restrictions().last_takeover().map(|takeover| takeover.node.as_str()),
            is_leaving: self.leaving,
            is_removed: self.leaving && !self.daemon_stopping,
            holds_lease: self.holds_lease(now),
            runs_by_force: self.runs_by_force(),
            may_be_cut_off: self.carryover.network.is_in_doubt || self.health.doubts_requirements(),
            epoch: self.epoch(),
            voters: self.lease().claim.voters(),
            has_read_record: self.inbound.voter().is_some(),
            in_sync: self.inbound.in_sync(),
            votes_for: self.inbound.bound(now).map(|bound| bound.holder),
            supported_primary: match self.inbound.bound(now) {
                _ if self.holds_lease(now) => Some(self.inbound.me()),
                Some(vote) if vote.is_renewed || vote.pinned => Some(vote.holder),
                _ => None,
            },
            reserved_for: self.inbound.voter().and_then(|voter| voter.reserved_for(now)),
            peer: &self.inbound.pair,
            peer_vote: self
                .current
                .quorum()
                .map_or(PeerVote::Asked, |quorum| self.inbound.pair.vote(&quorum.lease.claim.peer)),
            has_fenced_peer: self.inbound.fence.fenced_node().is_some() && self.assumed_peer().is_some(),
            silent_at: self.detector.silent_at(&self.settings),
        }
    }

    /// Runs one step with fresh facts. Returns `None` if the resource is not replicated.
    fn step_replicas<T>(&mut self, now: Instant, step: impl FnOnce(&mut Replicas, &Facts<'_>) -> T) -> Option<T> {
        let mut replicas = self.replicas.take()?;
        let result = step(&mut replicas, &self.replication_facts(now));
        self.replicas = Some(replicas);
        Some(result)
    }

    /// Makes all decisions about replication that follow from the latest input and from the time.
    pub(super) fn check_replication(&mut self, cx: &mut Context<'_>) {
        self.step_replicas(cx.now, |replicas, facts| replicas.end_outdated_copy(cx, facts));
        if self.settings.replication.is_some() {
            self.replicas.get_or_insert_with(|| Box::new(Replicas::new(cx.now)));
            self.drive_replicas(cx);
        } else if let Some(replicas) = self.replicas.take() {
            replicas.end(cx);
            self.inbound.pair.forget_set();
        }
        if self.leaving && !self.daemon_stopping {
            self.inbound.retire_set(cx, &self.settings);
        }
        self.inbound.record_set(cx, &self.settings);
    }

    /// Each step sees the effects of the steps before it, such as a new role or a new set.
    fn drive_replicas(&mut self, cx: &mut Context<'_>) -> Option<()> {
        self.step_replicas(cx.now, Replicas::track_kept_copies);
        self.step_replicas(cx.now, Replicas::track_restore);
        if let Some(reason) = self.step_replicas(cx.now, Replicas::check_forcing)? {
            self.force_now(cx, reason);
        }
        self.step_replicas(cx.now, Replicas::sample_files);
        self.step_replicas(cx.now, Replicas::check_paused_primary);
        let missed_member = self.replicas.as_ref()?.misses_member();
        let step = self.step_replicas(cx.now, |replicas, facts| replicas.check_lead(cx, facts))?;
        if !missed_member && self.replicas.as_ref()?.misses_member() {
            // The fault may be this node's own, and then the member must stay.
            self.step_health(|health, facts| health.retest_requirements(cx, facts));
        }
        match step {
            Some(LeadStep::Began) => self.inbound.pair.on_promotion(),
            Some(LeadStep::Learn(set)) => self.learn_own_set(cx, &set),
            Some(LeadStep::CopyFailed(report)) => self.on_copy_failed(cx, &report),
            Some(LeadStep::GiveUp(why)) => self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why)),
            Some(LeadStep::ForceAgain) => self.update_active_role(cx, RoleMachine::force),
            None => {}
        }
        if let Some(set) = self.step_replicas(cx.now, |replicas, facts| replicas.check_command(cx, facts))? {
            self.learn_own_set(cx, &set);
        }
        if let Some(floor) = self.step_replicas(cx.now, Replicas::next_own_floor)? {
            self.inbound.set_own_floor(floor);
        }
        self.drive_last_round(cx);
        self.step_replicas(cx.now, |replicas, facts| replicas.update_goal(cx, facts));
        self.step_replicas(cx.now, |replicas, facts| replicas.update_goal_beside(cx, facts));
        if self.step_replicas(cx.now, |replicas, facts| replicas.check_departure(cx, facts))? {
            self.update_role(cx, RoleMachine::poll_peers);
        }
        self.inbound.set_leaving(self.leaving && !self.votes_for_successor());
        if self.step_replicas(cx.now, Replicas::take_announcement)? {
            self.update_active_role(cx, RoleMachine::poll_peers);
        }
        let change = self.step_replicas(cx.now, Replicas::check_fitness)?;
        if change.has_new_facts {
            self.update_active_role(cx, |_| {});
        }
        if change.is_unblocked {
            self.retry_free_lease(cx);
        }
        Some(())
    }

    /// The heartbeat with the final floor leaves before the release of the lease.
    fn drive_last_round(&mut self, cx: &mut Context<'_>) -> Option<()> {
        if let Some(set) = self.step_replicas(cx.now, Replicas::set_with_last_member)? {
            self.learn_own_set(cx, &set);
        }
        if let Some(set) = self.step_replicas(cx.now, |replicas, facts| replicas.set_with_final_floor(facts))? {
            self.learn_own_set(cx, &set);
        }
        if self.step_replicas(cx.now, |replicas, facts| replicas.check_last_round(cx, facts))? {
            self.postpone_exit(cx.now);
            self.update_role(cx, RoleMachine::poll_peers);
        }
        Some(())
    }

    /// Begins the steps that replication needs when the daemon shuts down.
    pub(crate) fn begin_departure(&mut self, now: Instant) {
        if !self.leaving {
            self.step_replicas(now, Replicas::begin_departure);
        }
    }

    /// Whether a shutdown may end the present role now.
    pub(crate) fn may_leave(&self) -> bool {
        !self.leaving && !self.replicas.as_deref().is_some_and(Replicas::delays_shutdown)
    }

    /// Whether this departing primary stays as a voter until the next one can do without it.
    pub(super) fn votes_for_successor(&self) -> bool {
        self.replicas.as_deref().is_some_and(Replicas::votes_for_successor)
    }

    /// Adopts a version of this holder. If it ends the pins of the only copy, the worker gets its shorter permit before
    /// the version is written.
    fn learn_own_set(&mut self, cx: &mut Context<'_>, set: &InSyncSet) {
        let forcing = if set.is_provisional() { Forcing::BySender } else { Forcing::None };
        self.inbound.learn_set(cx.now, set, true, forcing);
        if set.has_member_besides(self.inbound.me()) && self.lease().claim.has_only_copy_pins() {
            self.update_role(cx, |_| {});
            self.drive_role(cx);
        }
    }

    /// Whether this node runs the resource as the only in-sync copy, and needs no further votes for that.
    pub(crate) fn is_pinned_as_only_copy(&self) -> bool {
        self.is_lease_pinned() && self.lease().claim.has_only_copy_pins()
    }

    /// Reacts to a writable server that has died or hangs. A ready replica is quicker than a crash recovery.
    fn on_copy_failed(&mut self, cx: &mut Context<'_>, report: &Report) {
        if self.is_paused() {
            return;
        }
        let detail = report.detail.as_ref().map_or_else(|| report.state.to_string(), ToString::to_string);
        let why = format!("the writable copy of the data has failed ({detail})");
        self.health.kill_after_grace(cx.now);
        if self.quorum().is_some_and(|quorum| quorum.has_standby()) && !self.runs_by_force() {
            self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUpReason::CopyFailed(why)));
        } else {
            self.event(cx, Event::CopyRestart { why: why.clone() });
            self.restart_resource(cx, &why);
        }
    }

    /// Handles a takeover while another primary runs. Returns whether that primary is asked to stop.
    pub(super) fn choose_own_copy(&mut self, now: Instant, reason: &RoleReason) -> bool {
        self.step_replicas(now, |replicas, facts| replicas.choose_own_copy(facts, reason)) == Some(true)
    }

    pub(crate) fn on_copy_report(&mut self, cx: &mut Context<'_>, id: u64, report: Report) {
        self.step_replicas(cx.now, |replicas, facts| replicas.on_copy_report(cx, facts, id, report));
    }

    pub(crate) fn on_replica_command(&mut self, cx: &mut Context<'_>, conn: ConnId, command: ReplicaCommand) {
        // Without replication, the command is refused, and the next check drops this state again.
        self.replicas.get_or_insert_with(|| Box::new(Replicas::new(cx.now)));
        self.step_replicas(cx.now, |replicas, facts| replicas.on_replica_command(cx, facts, conn, command));
    }

    fn on_replica_status(&mut self, now: Instant, node: &str, status: &ReplicaStatus) {
        if self.inbound.voter().is_none() {
            return;
        }
        let Some(forcing) = self.step_replicas(now, |replicas, facts| replicas.on_status(facts, node, status)) else {
            return;
        };
        let may_be_outvoted = self.settings.pair_mode() == Some(PairMode::PrimaryContinues) && !self.holds_lease(now);
        self.inbound.pair.on_status(status.set.is_some(), status.is_alone, may_be_outvoted);
        let is_outvoted = self.step_replicas(now, |replicas, facts| replicas.outvoted_set(facts, status).is_some());
        if let Some(set) = status.set.as_ref().filter(|_| is_outvoted != Some(true)) {
            self.inbound.learn_set(now, set, status.is_holder && !self.leaving, forcing);
        }
    }

    /// Reads the status in a heartbeat, and judges the vote request that it may carry.
    pub(super) fn screen_heartbeat(
        &mut self,
        now: Instant,
        conn: ConnId,
        message: &PeerMessage,
    ) -> Option<CopyRefusal> {
        let PeerMessage::Heartbeat { replica, vote_request, .. } = message else { return None };
        if let Some(status) = replica {
            let node = String::from(self.inbound.node(conn)?);
            self.on_replica_status(now, &node, status);
        }
        self.copy_refusal(vote_request.as_ref()?, replica.as_deref())
    }

    /// Reads the status in a reply. A voter that sends none has not checked the set, so it cannot elect this node.
    pub(super) fn screen_reply(&mut self, now: Instant, session: SessionId, reply: &mut HeartbeatReply) {
        if self.settings.replication.is_none() {
            return;
        }
        let Some(node) = self.current.quorum().and_then(|quorum| quorum.node_of(session)).map(String::from) else {
            return;
        };
        match (&reply.readiness.replica, &mut reply.vote_reply) {
            (Some(status), _) => self.on_replica_status(now, &node, status),
            (None, Some(vote)) if !self.holds_lease(now) => {
                vote.refused = Some(Refusal::Data(CopyRefusal::Unsupported))
            }
            (None, _) => {}
        }
    }

    /// The refusal for a candidate whose copy may lack acknowledged writes. Renewals are never refused for that reason.
    pub(super) fn copy_refusal(&self, request: &VoteRequest, status: Option<&ReplicaStatus>) -> Option<CopyRefusal> {
        self.settings.replication.as_ref().filter(|_| request.kind != VoteKind::Renew)?;
        let Some(status) = status else { return Some(CopyRefusal::Unsupported) };
        self.inbound.in_sync().judge(&status.as_candidate(&request.node), needs_set(&self.settings)).err()
    }

    /// Why no candidate could get this node's vote.
    pub(crate) fn why_no_vote(&self, now: Instant) -> Option<Reason<NoVote>> {
        self.inbound
            .why_no_vote(now, true)
            .or_else(|| self.abstains(now).then(|| CopyRefusal::NoSet.to_string().into()))
    }

    /// Whether this node lacks the set that others have, and no primary or first start is about to change that.
    fn abstains(&self, now: Instant) -> bool {
        if self.inbound.in_sync().newest().is_some() || !needs_set(&self.settings) || self.holds_lease(now) {
            return false;
        }
        let peers = || self.settings.nodes.iter().filter_map(|node| self.shown_status(now, node));
        peers().any(|peer| peer.set.is_some()) && !peers().any(|peer| peer.is_holder || peer.is_first_start)
    }

    /// The latest report about this node's copy.
    pub fn copy_report(&self) -> Option<&Report> {
        self.replicas.as_ref()?.report()
    }

    /// The latest report about this node's directories.
    pub(crate) fn files_report(&self) -> Option<&Report> {
        self.replicas.as_ref()?.files_report()
    }

    /// The node whose files wait for a decision, and the refusal of a command that would leave them behind.
    pub(super) fn undecided_files(&self, now: Instant) -> Option<(String, String)> {
        let (replicas, facts) = (self.replicas.as_ref()?, self.replication_facts(now));
        replicas.undecided_files(&facts).map(|(node, why)| (node.into(), why))
    }

    /// Checks that a start or a move would not return to earlier files without an operator's decision.
    pub(super) fn check_newest_files(&self, now: Instant) -> Result<(), String> {
        self.undecided_files(now).map_or(Ok(()), |(_, why)| Err(why))
    }

    /// This node's status. `None` if the resource is not replicated.
    pub(crate) fn replica_status(&self, now: Instant) -> Option<Box<ReplicaStatus>> {
        Some(Box::new(self.replicas.as_ref()?.status(&self.replication_facts(now))))
    }

    /// Whether a node's copy is outside the in-sync set only because its database allows one synchronous replica.
    pub(crate) fn is_reserve(&self, now: Instant, node: &str) -> bool {
        let set = self.inbound().in_sync().newest().filter(|_| self.program().has_one_synchronous_replica());
        if !set.is_some_and(|set| set.members.len() > 1 && set.member_on(node).is_none()) {
            return false;
        }
        let report = if node == self.inbound().me() {
            self.copy_report()
        } else {
            self.shown_status(now, node).and_then(|status| status.report.as_ref())
        };
        report.is_some_and(|report| report.state == hastmon_replica::CopyState::Streaming)
    }

    /// A peer's status, if it is recent enough to be shown.
    pub(crate) fn shown_status(&self, now: Instant, node: &str) -> Option<&ReplicaStatus> {
        self.replicas.as_ref()?.shown_status(&self.replication_facts(now), node)
    }

    /// How many bytes this node's copy is behind the primary's last heartbeat. `None` unless it is streaming.
    pub fn replica_lag(&self, now: Instant) -> Option<u64> {
        self.replicas.as_ref()?.replica_lag(&self.replication_facts(now))
    }

    pub(super) fn has_better_copy_elsewhere(&self, now: Instant) -> bool {
        self.replicas.as_ref().is_some_and(|replicas| replicas.has_better_copy_elsewhere(&self.replication_facts(now)))
    }

    pub(crate) fn copy_facts(&self, now: Instant) -> CopyFacts {
        if self.settings.replication.is_none() {
            return CopyFacts::default();
        }
        let facts = self.replication_facts(now);
        let Some(replicas) = &self.replicas else { return Replicas::default().copy_facts(&facts) };
        let hands_over_writes = replicas.hands_over_writes(&facts) || replicas.hands_over_files(&facts);
        let mut copy = CopyFacts { hands_over_writes, ..replicas.copy_facts(&facts) };
        if replicas.is_departing() && self.role == Role::Secondary {
            (copy.bar, copy.lacks_only_moment) = (Some("its hastmon is shutting down".into()), false);
        }
        copy
    }
}
