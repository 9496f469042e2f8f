//! Decides which replicas the primary adds to the in-sync set and which it removes, and raises the floor.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use hastmon_replica::LeaderReport;

use super::{Facts, Replicas};
use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyId, CopyState, DiskFault, Goal, Member, Report};
use crate::time::{Duration, Instant};

/// A member has this long to connect to a new primary.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// A member whose connection is lost or silent has this long to return. Writes wait meanwhile.
const RECONNECT_TIME: Duration = Duration::from_millis(300);
/// A connected member that is behind and stores nothing for this long counts as lost. Its disk may hang.
const STALL_TIME: Duration = Duration::from_secs(10);
/// A member has this long to reply once the primary's own disk works again.
const RESUME_TIME: Duration = Duration::from_secs(1);
/// The longest time for which writes wait because the primary may have to hand over. It outlasts the check of the
/// clients' network at the default times.
const HANDOVER_TIME: Duration = Duration::from_secs(20);

/// A removal takes less than this, so commits that wait longer for a missing member are reported.
const HANG_TIME: Duration = Duration::from_secs(5);

/// The primary's observations of its replicas over time.
#[derive(Debug, Default)]
pub(super) struct Followers {
    /// For each connected copy: its offset, and when it last advanced or had everything.
    progress: BTreeMap<CopyId, (u64, Instant)>,
    /// The members that do not keep up, and when each is to be removed.
    missing: BTreeMap<CopyId, Instant>,
    /// Since when any member has been missing, or the first version has been waiting for its commit.
    missing_since: Option<Instant>,
    /// The primary's offset one to two heartbeats ago. A replica that has reached it keeps up.
    earlier_offset: u64,
    /// The next value of `earlier_offset`, and when it was taken.
    sample: Option<(Instant, u64)>,
}

impl Followers {
    pub(super) fn has_missing(&self) -> bool {
        !self.missing.is_empty()
    }

    fn take_sample(&mut self, now: Instant, heartbeat: Duration, offset: u64) {
        if self.sample.is_none_or(|(at, _)| now.since(at) >= heartbeat) {
            self.earlier_offset = self.sample.replace((now, offset)).map_or(offset, |(_, earlier)| earlier);
        }
    }

    fn observe(&mut self, now: Instant, own: u64, report: &LeaderReport, members: &[Member]) {
        let before = core::mem::take(&mut self.progress);
        for &(copy, offset) in &report.followers {
            let stalled = before.get(&copy).filter(|(known, _)| *known == offset && offset < own);
            self.progress.insert(copy, stalled.copied().unwrap_or((offset, now)));
        }
        let absent: Vec<CopyId> =
            members.iter().map(|member| member.copy).filter(|copy| self.offset_of(now, *copy).is_none()).collect();
        self.set_missing(&absent, |copy| now + if before.contains_key(copy) { RECONNECT_TIME } else { CONNECT_TIME });
        self.missing_since = self.has_missing().then(|| self.missing_since.unwrap_or(now));
    }

    fn set_missing(&mut self, copies: &[CopyId], deadline: impl Fn(&CopyId) -> Instant) {
        self.missing = copies
            .iter()
            .map(|copy| (*copy, self.missing.get(copy).copied().unwrap_or_else(|| deadline(copy))))
            .collect();
    }

    /// The offset of a copy that is connected and makes progress.
    fn offset_of(&self, now: Instant, copy: CopyId) -> Option<u64> {
        self.progress.get(&copy).filter(|(_, at)| now.since(*at) < STALL_TIME).map(|(offset, _)| *offset)
    }

    fn is_lost(&self, now: Instant, member: &Member) -> bool {
        self.missing.get(&member.copy).is_some_and(|at| now >= *at)
    }
}

impl Replicas {
    /// Whether this primary has acknowledged no write for a while, because it cannot commit a version of the set.
    pub(in crate::resource) fn do_commits_hang(&self, now: Instant) -> bool {
        let Some(Goal::Lead { wait_for, .. }) = self.goal() else { return false };
        let since = self.lead.as_ref().and_then(|lead| lead.followers.missing_since);
        wait_for.as_ref().is_none_or(|copies| !copies.is_empty()) && since.is_some_and(|at| now.since(at) >= HANG_TIME)
    }

    /// Returns the next version of the set if one is due, or else the present one with its new floor.
    /// `report` answers the present goal.
    pub(super) fn maintain_set(&mut self, facts: &Facts<'_>, report: &Report) -> Option<InSyncSet> {
        let (own, heartbeat) = (report.position?.offset, facts.settings.heartbeat_interval);
        let lead = self.lead.as_mut()?;
        lead.followers.take_sample(facts.now, heartbeat, own);
        let (id, me) = (lead.holder.latest()?.id(), lead.holder.me().clone());
        let set = facts.in_sync.newest().filter(|set| set.id() == id)?.clone();
        if lead.holder.settled().is_none() {
            match (lead.holder.wait_for(), &report.leader) {
                _ if !set.is_synchronous || facts.is_set_managed_by_script() => {}
                (None, _) => _ = lead.followers.missing_since.get_or_insert(facts.now),
                (Some(awaited), Some(leader)) => lead.followers.observe(facts.now, own, leader, &awaited),
                (Some(_), None) => {}
            }
            // Asynchronous writes do not wait for a commit, which a full state directory delays for good.
            let is_asynchronous = !set.is_synchronous && !facts.settings.is_synchronous();
            return is_asynchronous.then(|| self.with_raised_floors(facts, set, &[], report));
        }
        if !lead.followers.has_missing() {
            lead.followers.missing_since = None;
        }
        if set.is_synchronous != facts.settings.is_synchronous() {
            self.lead.as_mut()?.holder.set_joining(BTreeSet::new());
            return self.propose_set(facts, Some(&set), Vec::new());
        }
        let members: Vec<Member> = set.members.iter().filter(|member| **member != me).cloned().collect();
        if self.next_files_floor(facts, set.files_floor) < set.files_floor && self.hears_quorum(facts) {
            return self.propose_set(facts, Some(&set), members);
        }
        let set = self.with_raised_floors(facts, set, &members, report);
        let mut wanted: Vec<Member> =
            members.iter().filter(|member| !self.must_leave(facts, &set, member)).cloned().collect();
        if report.has_unlogged_writes {
            // Even with `replication strict`, the last replica must not take over.
            self.lead.as_mut()?.holder.set_joining(BTreeSet::new());
            wanted.clear();
        } else if !set.is_synchronous {
            self.choose_asynchronous(facts, &set, &mut wanted);
        } else if !facts.is_set_managed_by_script() {
            let Some(leader) = &report.leader else { return Some(set) };
            self.choose_synchronous(facts, &set, (own, leader), &mut wanted);
        }
        // A removal that cannot be recorded would free no write, but would keep the peer from taking over.
        let cannot_record = facts.peer.cannot_write && !report.has_unlogged_writes;
        if wanted == members || cannot_record || !self.hears_quorum(facts) {
            return Some(set);
        }
        self.propose_set(facts, Some(&set), wanted).or(Some(set))
    }

    fn with_raised_floors(&self, facts: &Facts<'_>, set: InSyncSet, members: &[Member], report: &Report) -> InSyncSet {
        let files_floor = self.next_files_floor(facts, set.files_floor);
        let floor =
            if facts.has_only_files() { Some(files_floor.offset) } else { self.next_floor(facts, members, report) };
        InSyncSet { floor: floor.unwrap_or(0).max(set.floor), files_floor, ..set }
    }

    fn choose_synchronous(
        &mut self,
        facts: &Facts<'_>,
        set: &InSyncSet,
        (own, report): (u64, &LeaderReport),
        wanted: &mut Vec<Member>,
    ) -> Option<()> {
        let is_strict = facts.is_strict();
        let (outsiders, excused) = (self.streaming_outsiders(facts, set), self.excused_copies(facts));
        let lead = self.lead.as_mut()?;
        let (holder, followers) = (&mut lead.holder, &mut lead.followers);
        followers.observe(facts.now, own, report, wanted);
        for (_, deadline) in followers.missing.iter_mut().filter(|(copy, _)| excused.contains(copy)) {
            *deadline = (*deadline).max(facts.now + RESUME_TIME);
        }
        wanted.extend(outsiders.iter().filter(|member| holder.has_caught_up(member, report)).cloned());
        // With `replication strict`, writes wait anyway. The last replica stays, so that it can still take over.
        if !is_strict || !wanted.iter().all(|member| followers.is_lost(facts.now, member)) {
            wanted.retain(|member| !followers.is_lost(facts.now, member));
        }
        // Writes stall until a joining copy has caught up, so it must be close first.
        let is_close = |member: &Member| {
            let offset = followers.offset_of(facts.now, member.copy);
            offset.is_some_and(|offset| offset >= followers.earlier_offset || holder.joining().contains(member))
        };
        let joining = outsiders.into_iter().filter(is_close).collect();
        holder.set_joining(joining);
        Some(())
    }

    /// The healthy copies, while the primary's own disk or network may be the reason why they fall behind or appear silent.
    fn excused_copies(&self, facts: &Facts<'_>) -> Vec<CopyId> {
        let is_at_fault = self.report().is_some_and(|own| own.disk >= Some(DiskFault::Slow));
        let missing_since = self.lead.as_ref().and_then(|lead| lead.followers.missing_since);
        let may_hand_over = facts.may_be_cut_off
            && !facts.is_paused
            && missing_since.is_none_or(|since| facts.now.since(since) < HANDOVER_TIME);
        let excused = self
            .recent_copies(facts)
            .filter(|(node, _)| is_at_fault || (may_hand_over && facts.is_eligible_node(node)));
        let reports = excused.filter_map(|(_, status)| status.report.as_ref());
        let healthy =
            reports.filter(|copy| copy.state.is_promotable() && !copy.disk.is_some_and(DiskFault::is_failure));
        healthy.filter_map(|report| report.copy).collect()
    }

    fn choose_asynchronous(&mut self, facts: &Facts<'_>, set: &InSyncSet, wanted: &mut Vec<Member>) -> Option<()> {
        let is_behind = |member: &&Member| self.reported_offset(facts, member).is_none_or(|offset| offset < set.floor);
        let behind: Vec<CopyId> = wanted.iter().filter(is_behind).map(|member| member.copy).collect();
        wanted.extend(self.streaming_outsiders(facts, set));
        let followers = &mut self.lead.as_mut()?.followers;
        followers.set_missing(&behind, |_| facts.now + CONNECT_TIME);
        wanted.retain(|member| !followers.is_lost(facts.now, member));
        Some(())
    }

    /// The copies that follow this primary, and whose nodes have no member.
    fn streaming_outsiders(&self, facts: &Facts<'_>, set: &InSyncSet) -> Vec<Member> {
        // A synchronous copy is compared with the primary's own report later. A busy primary's floor is always ahead of
        // the last heartbeat reply.
        let floor = if set.is_synchronous { 0 } else { set.floor };
        let outsiders = facts.settings.data_nodes().filter(|node| set.member_on(node).is_none());
        let outsiders = outsiders.filter(|node| !self.is_excluded_by_departure(facts, set, node));
        outsiders.filter_map(|node| self.streaming_copy(facts, node, floor)).collect()
    }

    /// A node's copy, if its daemon reports that it is streaming and has reached `floor`.
    pub(super) fn streaming_copy(&self, facts: &Facts<'_>, node: &str, floor: u64) -> Option<Member> {
        let status = self.recent_status(facts, node)?;
        let report = status.report.as_ref()?;
        let follows = report.state == CopyState::Streaming && !report.is_partial() && report.position?.offset >= floor;
        (follows && !status.wants_rebuild && !facts.settings.is_replica_only(node))
            .then_some(Member { node: node.into(), copy: status.copy()? })
    }

    /// Whether a member is gone, is departing, or has to be rebuilt.
    fn must_leave(&self, facts: &Facts<'_>, set: &InSyncSet, member: &Member) -> bool {
        let has_changed = self.recent_status(facts, &member.node).is_some_and(|status| {
            let is_restored = set.is_synchronous
                && status.state() == Some(CopyState::Standby)
                && status.position().is_some_and(|at| at.offset < set.floor);
            status.wants_rebuild
                || is_restored
                || status.copy().is_some_and(|copy| copy != member.copy)
                || matches!(status.state(), Some(CopyState::Diverged | CopyState::Empty))
        });
        has_changed
            || (self.is_excluded_by_departure(facts, set, &member.node) && !facts.is_set_managed_by_script())
            || facts.settings.is_replica_only(&member.node)
            || facts.settings.data_nodes().all(|node| node != member.node)
    }

    /// The last offset that a member's daemon has reported, however long ago.
    pub(super) fn reported_offset(&self, facts: &Facts<'_>, member: &Member) -> Option<u64> {
        let status = self.status_within(facts, &member.node, Duration::MAX)?;
        Some(status.position().filter(|_| status.copy() == Some(member.copy))?.offset)
    }

    /// A synchronous floor never exceeds what the members have reported, so that a healthy one never appears to be behind.
    fn next_floor(&self, facts: &Facts<'_>, members: &[Member], report: &Report) -> Option<u64> {
        let earlier = self.lead.as_ref()?.followers.earlier_offset;
        if !facts.settings.is_synchronous() {
            return Some(earlier.saturating_sub(facts.settings.replication.as_ref()?.max_lag));
        }
        let durable = if facts.is_set_managed_by_script() {
            earlier
        } else {
            report.leader.as_ref()?.floor?.min(report.position?.offset)
        };
        members.iter().try_fold(durable, |floor, member| Some(floor.min(self.reported_offset(facts, member)?)))
    }

    /// Whether a change could be committed. An isolated primary sees its replicas disappear, but should not propose
    /// their removal: if that version spread later, it would keep them from taking over.
    fn hears_quorum(&self, facts: &Facts<'_>) -> bool {
        let (limit, off) = (facts.settings.heartbeat_interval * 3 / 2, facts.peer_vote.excluded());
        let counts =
            |node: &&str| *node == facts.me || off == Some(node) || self.status_within(facts, node, limit).is_some();
        let voters = facts.set_voters();
        voters.iter().filter(counts).count() >= voters.quorum()
    }
}
