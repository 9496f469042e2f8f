//! The status of copies and of the in-sync set that nodes exchange with every heartbeat, and its use in votes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use crate::io::ids::ConnId;
use crate::lease::in_sync::{InSyncSet, Veto};
use crate::lease::{AssumedVote, Refusal, VoteKind, VoteRequest};
use crate::replication::{CopyState, ReplicaStatus, Report};
use crate::resource::{Context, Supervisor};
use crate::role::steady_plan::REST_BEATS;
use crate::role::{RoleMachine, SessionId};
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::peer::{HeartbeatReply, PeerMessage};

/// A status counts for decisions for this many heartbeats. The primary, and any node that hears no primary, gets one
/// from each peer at every heartbeat.
const RECENT_BEATS: u32 = 2;

impl Supervisor {
    /// This node's status. `None` if the resource is not replicated.
    pub(crate) fn replica_status(&self, now: Instant) -> Option<Box<ReplicaStatus>> {
        let replicas = self.replicas.as_ref()?;
        let is_holder = self.role == Role::Primary && self.holds_lease(now);
        let lead = replicas.lead.as_ref().filter(|_| is_holder);
        let is_writable = replicas.report().is_some_and(|report| report.state == CopyState::Writable);
        let is_settled = lead.is_some_and(|lead| lead.holder.settled().is_some());
        let removed =
            replicas.removed.iter().map(|(node, (at, age))| (node.clone(), age.saturating_add(now.since(*at))));
        Some(Box::new(ReplicaStatus {
            report: replicas.report().map(|report| Report {
                leader: None,
                approved: None,
                refused: None,
                ..report.clone()
            }),
            lag: self.lag(now),
            set: self.inbound.in_sync().published().cloned(),
            removed: removed.collect(),
            votes_for: self.inbound.bound(now).map(|bound| bound.holder.into()),
            leads: self.epoch().filter(|_| lead.is_some() && is_writable),
            has_read_record: self.inbound.voter().is_some(),
            // No voter has compared a forced primary's set with its own.
            is_holder: is_holder && (is_settled || !self.runs_by_force()),
            is_settled,
            is_first_start: self.may_start_first(now),
            is_alone: self.peer_known_off().is_some(),
            needs_operator: replicas.report().and_then(|report| report.refused).is_some_and(|why| why.needs_operator()),
            wants_rebuild: replicas.rebuild.is_some(),
        }))
    }

    /// With two voters: the peer, if it was fenced or has shut down. A peer that has only pinned its vote may be alive,
    /// and may fence this node and take over with the set that it has.
    pub(super) fn peer_known_off(&self) -> Option<String> {
        let assumed = self.current.quorum().filter(|quorum| quorum.assumed_peer().is_some())?.snapshot().assumed_vote?;
        if let AssumedVote::Off(node) = assumed { Some(node) } else { None }
    }

    /// Sends a heartbeat at once if the status has changed in a way that other nodes act on.
    pub(super) fn announce_replica(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let mut status = *self.replica_status(cx.now)?;
        (status.lag, status.removed) = (None, Vec::new());
        status.set.iter_mut().for_each(|set| set.floor = 0);
        if let Some(report) = &mut status.report {
            (report.detail, report.kept, report.ancestry.checksum) = Default::default();
            report.position.take_if(|_| !matches!(report.state, CopyState::Standby | CopyState::Down));
        }
        let replicas = self.replicas.as_mut().filter(|replicas| replicas.announced != status)?;
        replicas.announced = status;
        self.update_active_role(cx, RoleMachine::poll_peers);
        Some(())
    }

    /// Handles the status of another node.
    fn on_replica_status(&mut self, now: Instant, node: &str, status: &ReplicaStatus) {
        let Some(replicas) = self.replicas.as_mut().filter(|_| self.inbound.voter().is_some()) else { return };
        if let Some(set) = &status.set {
            let before = self.inbound.in_sync().newest().map(InSyncSet::id);
            self.inbound.learn_set(set, status.is_holder && !self.leaving);
            if before < Some(set.id()) || (before == Some(set.id()) && replicas.removed.is_empty()) {
                replicas.removed = status.removed.iter().map(|(node, age)| (node.clone(), (now, *age))).collect();
            }
            if let Some(lead) =
                replicas.lead.as_mut().filter(|_| status.votes_for.as_deref() == Some(self.inbound.me()))
            {
                lead.holder.on_recorded(node, set);
            }
        }
        if status.set.is_some() || status.is_alone {
            replicas.knows_peers_set = !status.is_alone;
        }
        replicas.peers.retain(|known, _| self.settings.nodes.contains(known));
        replicas.peers.insert(node.into(), (now, status.clone()));
    }

    /// Reads the status in a heartbeat, and judges the vote request that it may carry.
    pub(in crate::resource) fn screen_heartbeat(
        &mut self,
        now: Instant,
        conn: ConnId,
        message: &PeerMessage,
    ) -> Option<Veto> {
        let PeerMessage::Heartbeat { replica, vote_request, .. } = message else { return None };
        if let Some(status) = replica {
            let node = String::from(self.inbound.node(conn)?);
            self.on_replica_status(now, &node, status);
        }
        self.veto(vote_request.as_ref()?, replica.as_deref())
    }

    /// Reads the status in a reply. A voter that sends none has not checked the set, so it cannot elect this node.
    pub(in crate::resource) fn screen_reply(&mut self, now: Instant, session: SessionId, reply: &mut HeartbeatReply) {
        if self.settings.replication.is_none() {
            return;
        }
        let Some(node) = self.current.quorum().and_then(|quorum| quorum.node_of(session)).map(String::from) else {
            return;
        };
        match (&reply.readiness.replica, &mut reply.vote_reply) {
            (Some(status), _) => self.on_replica_status(now, &node, status),
            (None, Some(vote)) if !self.holds_lease(now) => vote.refused = Some(Refusal::Data(Veto::Unsupported)),
            (None, _) => {}
        }
    }

    /// The refusal for a candidate whose copy may lack acknowledged writes. Renewals are never refused for that reason.
    pub(in crate::resource) fn veto(&self, request: &VoteRequest, status: Option<&ReplicaStatus>) -> Option<Veto> {
        self.settings.replication.as_ref().filter(|_| request.kind != VoteKind::Renew)?;
        let Some(status) = status else { return Some(Veto::Unsupported) };
        self.inbound.in_sync().judge(&status.as_candidate(&request.node), self.is_synchronous()).err()
    }

    /// A peer's status, if it is no older than `limit`.
    pub(super) fn status_within(&self, now: Instant, node: &str, limit: Duration) -> Option<&ReplicaStatus> {
        let (at, status) = self.replicas.as_ref()?.peers.get(node)?;
        (now.since(*at) <= limit).then_some(status)
    }

    /// A peer's status, if it is recent enough for a decision.
    pub(super) fn recent_status(&self, now: Instant, node: &str) -> Option<&ReplicaStatus> {
        self.status_within(now, node, self.settings.heartbeat_interval * RECENT_BEATS)
    }

    /// A peer's status, if it is recent enough to be shown. Idle nodes skip heartbeats among themselves.
    pub(crate) fn shown_status(&self, now: Instant, node: &str) -> Option<&ReplicaStatus> {
        let is_idle = self.leader(now).is_some();
        self.status_within(
            now,
            node,
            self.settings.heartbeat_interval * if is_idle { REST_BEATS + 1 } else { RECENT_BEATS },
        )
    }

    /// The other data nodes that were heard recently.
    pub(super) fn recent_copies(&self, now: Instant) -> impl Iterator<Item = (&str, &ReplicaStatus)> {
        self.data_nodes().filter_map(move |node| Some((node, self.recent_status(now, node)?)))
    }

    /// The other node whose copy is writable under the lease.
    pub(super) fn leader(&self, now: Instant) -> Option<(&str, &ReplicaStatus)> {
        let newest = self.inbound.in_sync().newest().map_or(0, |set| set.epoch);
        let peers = self.settings.nodes.iter().filter_map(|node| Some((node.as_str(), self.recent_status(now, node)?)));
        let leaders = peers.filter(|(_, status)| status.leads.is_some_and(|epoch| epoch >= newest));
        leaders.max_by_key(|(_, status)| status.leads).filter(|_| !self.holds_lease(now))
    }

    fn lag(&self, now: Instant) -> Option<u64> {
        let own = self.copy_report()?.position?;
        Some(self.leader(now)?.1.position()?.offset.saturating_sub(own.offset))
    }

    /// How many bytes this node's copy is behind the primary's last heartbeat. `None` unless it is streaming.
    pub fn replica_lag(&self, now: Instant) -> Option<u64> {
        self.copy_report().filter(|report| report.state == CopyState::Streaming).and(self.lag(now))
    }
}
