//! Decides which replicas the primary adds to the in-sync set and which it removes, and raises the floor.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use hastmon_replica::LeaderReport;

use crate::config::ReplicationMode;
use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyId, CopyState, Member, Report};
use crate::resource::Supervisor;
use crate::time::{Duration, Instant};

/// A member has this long to connect to a new primary.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// A member whose connection is lost or silent has this long to return. Writes wait meanwhile.
const RECONNECT_TIME: Duration = Duration::from_millis(300);
/// A connected member that is behind and stores nothing for this long counts as lost. Its disk may hang.
const STALL_TIME: Duration = Duration::from_secs(10);

/// The primary's observations of its replicas over time.
#[derive(Debug, Default)]
pub(super) struct Followers {
    /// For each connected copy: its offset, and when it last advanced or had everything.
    progress: BTreeMap<CopyId, (u64, Instant)>,
    /// The members that do not keep up, and when each is to be removed.
    missing: BTreeMap<CopyId, Instant>,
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

impl Supervisor {
    /// Proposes the next change of the set, if one is due. `report` answers the present goal.
    pub(super) fn maintain_set(&mut self, now: Instant, report: &Report) -> Option<()> {
        let (own, heartbeat) = (report.position?.offset, self.settings.heartbeat_interval);
        let lead = self.lead_mut()?;
        lead.followers.take_sample(now, heartbeat, own);
        let (id, me) = (lead.holder.settled()?.id(), lead.holder.me().clone());
        let set = self.inbound.in_sync().newest().filter(|set| set.id() == id)?.clone();
        if set.is_synchronous != self.is_synchronous() {
            self.lead_mut()?.holder.set_joining(BTreeSet::new());
            return self.propose_set(now, Vec::new());
        }
        let members: Vec<Member> = set.members.iter().filter(|member| **member != me).cloned().collect();
        let set = InSyncSet { floor: self.next_floor(now, &members, report).unwrap_or(0).max(set.floor), ..set };
        self.inbound.learn_set(&set, true);
        let mut wanted: Vec<Member> =
            members.iter().filter(|member| !self.must_leave(now, &set, member)).cloned().collect();
        if !set.is_synchronous {
            self.choose_asynchronous(now, &set, &mut wanted);
        } else if !self.is_set_managed_by_script() {
            self.choose_synchronous(now, &set, (own, report.leader.as_ref()?), &mut wanted);
        }
        (wanted != members && self.hears_quorum(now)).then(|| self.propose_set(now, wanted))?
    }

    fn choose_synchronous(
        &mut self,
        now: Instant,
        set: &InSyncSet,
        (own, report): (u64, &LeaderReport),
        wanted: &mut Vec<Member>,
    ) -> Option<()> {
        let is_strict = self.replication_mode() == Some(ReplicationMode::Strict);
        let outsiders = self.streaming_outsiders(now, set);
        let lead = self.lead_mut()?;
        let (holder, followers) = (&mut lead.holder, &mut lead.followers);
        followers.observe(now, own, report, wanted);
        wanted.extend(outsiders.iter().filter(|member| holder.has_caught_up(member, report)).cloned());
        // With `replication strict`, writes wait anyway. The last replica stays, so that it can still take over.
        if !is_strict || !wanted.iter().all(|member| followers.is_lost(now, member)) {
            wanted.retain(|member| !followers.is_lost(now, member));
        }
        // Writes stall until a joining copy has caught up, so it must be close first.
        let is_close = |member: &Member| {
            let offset = followers.offset_of(now, member.copy);
            offset.is_some_and(|offset| offset >= followers.earlier_offset || holder.joining().contains(member))
        };
        let joining = outsiders.into_iter().filter(is_close).collect();
        holder.set_joining(joining);
        Some(())
    }

    fn choose_asynchronous(&mut self, now: Instant, set: &InSyncSet, wanted: &mut Vec<Member>) -> Option<()> {
        let is_behind = |member: &&Member| self.reported_offset(now, member).is_none_or(|offset| offset < set.floor);
        let behind: Vec<CopyId> = wanted.iter().filter(is_behind).map(|member| member.copy).collect();
        wanted.extend(self.streaming_outsiders(now, set));
        let followers = &mut self.lead_mut()?.followers;
        followers.set_missing(&behind, |_| now + CONNECT_TIME);
        wanted.retain(|member| !followers.is_lost(now, member));
        Some(())
    }

    /// The copies that follow this primary, and whose nodes have no member.
    fn streaming_outsiders(&self, now: Instant, set: &InSyncSet) -> Vec<Member> {
        // A synchronous copy is compared with the primary's own report later. A busy primary's floor is always ahead of
        // the last heartbeat reply.
        let floor = if set.is_synchronous { 0 } else { set.floor };
        let outsiders = self.data_nodes().filter(|node| set.member_on(node).is_none());
        outsiders.filter_map(|node| self.streaming_copy(now, node, floor)).collect()
    }

    /// A node's copy, if its daemon reports that it is streaming and has reached `floor`.
    pub(super) fn streaming_copy(&self, now: Instant, node: &str, floor: u64) -> Option<Member> {
        let status = self.recent_status(now, node)?;
        let follows = status.state() == Some(CopyState::Streaming) && status.position()?.offset >= floor;
        Some(Member { node: node.into(), copy: status.copy()? }).filter(|_| follows && !status.wants_rebuild)
    }

    /// Whether a member is gone, or has to be rebuilt.
    fn must_leave(&self, now: Instant, set: &InSyncSet, member: &Member) -> bool {
        let has_changed = self.recent_status(now, &member.node).is_some_and(|status| {
            let is_restored = set.is_synchronous
                && status.state() == Some(CopyState::Standby)
                && status.position().is_some_and(|at| at.offset < set.floor);
            status.wants_rebuild
                || is_restored
                || status.copy().is_some_and(|copy| copy != member.copy)
                || matches!(status.state(), Some(CopyState::Diverged | CopyState::Empty))
        });
        has_changed || self.data_nodes().all(|node| node != member.node)
    }

    /// The last offset that a member's daemon has reported, however long ago.
    fn reported_offset(&self, now: Instant, member: &Member) -> Option<u64> {
        let status = self.status_within(now, &member.node, Duration::MAX)?;
        Some(status.position().filter(|_| status.copy() == Some(member.copy))?.offset)
    }

    /// A synchronous floor never exceeds what the members have reported, so that a healthy one never appears to be behind.
    fn next_floor(&self, now: Instant, members: &[Member], report: &Report) -> Option<u64> {
        let earlier = self.lead()?.followers.earlier_offset;
        if !self.is_synchronous() {
            return Some(earlier.saturating_sub(self.settings.replication.as_ref()?.max_lag));
        }
        let durable = if self.is_set_managed_by_script() {
            earlier
        } else {
            report.leader.as_ref()?.floor?.min(report.position?.offset)
        };
        members.iter().try_fold(durable, |floor, member| Some(floor.min(self.reported_offset(now, member)?)))
    }

    /// Whether a change could be committed. An isolated primary sees its replicas disappear, but should not propose
    /// their removal: if that version spread later, it would keep them from taking over.
    fn hears_quorum(&self, now: Instant) -> bool {
        let (limit, off) = (self.settings.heartbeat_interval * 3 / 2, self.peer_known_off());
        let counts = |node: &&str| {
            *node == self.inbound.me() || off.as_deref() == Some(node) || self.status_within(now, node, limit).is_some()
        };
        let voters = self.set_voters();
        voters.iter().filter(counts).count() >= voters.quorum()
    }
}
