//! The status of copies and of the in-sync set that nodes exchange with every heartbeat.

use alloc::vec::Vec;

use hastmon_replica::Refusal;

use super::{Facts, Replicas};
use crate::lease::in_sync::InSyncSet;
use crate::lease::in_sync::voter::Forcing;
use crate::replication::{CopyState, ReplicaStatus, Report};
use crate::role::steady_plan::REST_BEATS;
use crate::time::Duration;
use crate::types::Role;

/// A status counts for decisions for this many heartbeats. The primary, and any node that hears no primary, gets one
/// from each peer at every heartbeat.
const RECENT_BEATS: u32 = 2;

/// Removes the values that change all the time.
fn clear_counters(status: &mut ReplicaStatus) {
    (status.lag, status.lag_time, status.removed) = (None, None, Vec::new());
    status.set.iter_mut().for_each(|set| (set.floor, set.files_floor, set.own_floor) = Default::default());
    if let Some(report) = &mut status.report {
        report.needs_checkpoint = false;
        (report.detail, report.backlog, report.kept, report.ancestry.checksum) = Default::default();
        (report.ancestry.serial, report.warnings, report.unproven, report.client_writes) = Default::default();
        report.position.take_if(|_| !matches!(report.state, CopyState::Standby | CopyState::Down));
    }
    if let Some(files) = &mut status.files {
        clear_counters(files);
    }
}

impl Replicas {
    /// This node's status.
    pub(in crate::resource) fn status(&self, facts: &Facts<'_>) -> ReplicaStatus {
        let is_holder = facts.role == Role::Primary && facts.holds_lease;
        let lead = self.lead.as_ref().filter(|_| is_holder);
        let is_writable = self.report().is_some_and(|report| report.state == CopyState::Writable);
        let is_settled = lead.is_some_and(|lead| lead.holder.settled().is_some());
        let is_disputed = self.is_disputed(facts);
        let removed =
            self.removed.iter().map(|(node, (at, age))| (node.clone(), age.saturating_add(facts.now.since(*at))));
        ReplicaStatus {
            report: self.report().map(|report| Report {
                detail: self.detail_with_loss(report),
                leader: None,
                approved: None,
                refused: None,
                ..report.clone()
            }),
            lag: self.lag(facts),
            lag_time: self.files_lag(facts).filter(|_| facts.has_only_files()),
            files: self.status_beside(facts),
            set: facts.in_sync.published().cloned(),
            removed: removed.collect(),
            votes_for: facts.votes_for.map(Into::into),
            leads: facts.epoch.filter(|_| lead.is_some() && is_writable),
            promoted: lead.and_then(|lead| lead.began),
            has_read_record: facts.has_read_record,
            // No voter has compared a forced primary's set with its own.
            is_holder: is_holder && (is_settled || !facts.runs_by_force),
            is_settled,
            is_forced: facts.is_forced(),
            hears_forced: self.hears_forced(facts),
            is_disputed,
            is_chosen: self.forced.is_chosen(),
            is_fuller: self.is_fuller(facts, false),
            is_first_start: self.member_facts(facts).may_start_first(),
            is_alone: facts.peer.may_go_alone(facts.peer_vote, facts.has_fenced_peer),
            needs_operator: is_disputed
                || self.report().and_then(|own| own.refused).is_some_and(Refusal::needs_operator),
            has_restarted: self.has_restarted && self.lead.is_none() && facts.settings.is_synchronous(),
            wants_rebuild: self.rebuild.is_some(),
            is_departing: self.announces_departure(facts.now),
            cleared: self.cleared(facts),
        }
    }

    /// Whether the status has changed since the last call, in a way that other nodes act on.
    pub(in crate::resource) fn take_announcement(&mut self, facts: &Facts<'_>) -> bool {
        let mut status = self.status(facts);
        clear_counters(&mut status);
        core::mem::replace(&mut self.announced, status) != self.announced
    }

    /// Handles the status of another node, before this node's voter learns the set in it.
    pub(in crate::resource) fn on_status(&mut self, facts: &Facts<'_>, node: &str, status: &ReplicaStatus) -> Forcing {
        if let Some(set) = status.set.as_ref().filter(|_| self.outvoted_set(facts, status).is_none()) {
            let before = facts.in_sync.newest().map(InSyncSet::id);
            let is_ended = set.is_provisional() && !status.is_forced;
            if (before < Some(set.id()) && !is_ended) || (before == Some(set.id()) && self.removed.is_empty()) {
                self.removed = status.removed.iter().map(|(node, age)| (node.clone(), (facts.now, *age))).collect();
            }
            if let Some(lead) = self.lead.as_mut().filter(|_| status.votes_for.as_deref() == Some(facts.me)) {
                lead.holder.on_recorded(node, set);
            }
        }
        self.peers.retain(|known, _| facts.settings.nodes.contains(known));
        self.peers.insert(node.into(), (facts.now, status.clone()));
        self.forcing(facts, status)
    }

    /// A peer's status, if it is no older than `limit`.
    pub(super) fn status_within(&self, facts: &Facts<'_>, node: &str, limit: Duration) -> Option<&ReplicaStatus> {
        let (at, status) = self.peers.get(node)?;
        (facts.now.since(*at) <= limit).then_some(status)
    }

    /// A peer's status, if it is recent enough for a decision.
    pub(super) fn recent_status(&self, facts: &Facts<'_>, node: &str) -> Option<&ReplicaStatus> {
        self.status_within(facts, node, facts.settings.heartbeat_interval * RECENT_BEATS)
    }

    /// A peer's status, if it is recent enough to be shown. Idle nodes skip heartbeats among themselves.
    pub(in crate::resource) fn shown_status(&self, facts: &Facts<'_>, node: &str) -> Option<&ReplicaStatus> {
        let is_idle = self.leader(facts).is_some();
        self.status_within(
            facts,
            node,
            facts.settings.heartbeat_interval * if is_idle { REST_BEATS + 1 } else { RECENT_BEATS },
        )
    }

    /// The other data nodes that were heard recently.
    pub(super) fn recent_copies<'a>(
        &'a self,
        facts: &'a Facts<'_>,
    ) -> impl Iterator<Item = (&'a str, &'a ReplicaStatus)> {
        facts.settings.data_nodes().filter_map(move |node| Some((node, self.recent_status(facts, node)?)))
    }

    /// The other node whose copy is writable under the lease.
    pub(super) fn leader<'a>(&'a self, facts: &'a Facts<'_>) -> Option<(&'a str, &'a ReplicaStatus)> {
        let newest = facts.in_sync.newest().map_or(0, |set| set.epoch);
        let peers =
            facts.settings.nodes.iter().filter_map(|node| Some((node.as_str(), self.recent_status(facts, node)?)));
        let leaders = peers.filter(|(_, status)| status.leads.is_some_and(|epoch| epoch >= newest));
        leaders.max_by_key(|(_, status)| status.leads).filter(|_| !facts.holds_lease)
    }

    fn lag(&self, facts: &Facts<'_>) -> Option<u64> {
        // A store without a log knows its lag only while it has none.
        let (own, primary) = (self.report().filter(|own| own.files.is_none())?, self.leader(facts)?.1.position()?);
        if !own.ancestry.generations.is_empty() {
            return (own.state == CopyState::Streaming).then_some(0);
        }
        Some(primary.offset.saturating_sub(own.position?.offset))
    }

    /// How many bytes this node's copy is behind the primary's last heartbeat. `None` unless it is streaming.
    pub(in crate::resource) fn replica_lag(&self, facts: &Facts<'_>) -> Option<u64> {
        self.report().filter(|report| report.state == CopyState::Streaming).and(self.lag(facts))
    }
}
