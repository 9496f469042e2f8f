//! Tracks which writes of this node's copy were acknowledged (R10). The gate needs that record, because the primary's
//! in-sync set proves nothing after its hosts were restored from images, or after a takeover. The voter raises the record
//! when it learns of a takeover, in `InSyncSet::own_floor_under`.

use hastmon_replica::{CopyId, Position, Refusal, Relation};

use super::{Facts, Replicas};
use crate::lease::FORCED_EPOCH_JUMP;
use crate::lease::in_sync::{InSyncSet, OwnFloor};
use crate::replication::{CopyState, Goal, ReplicaStatus, Report};

impl Replicas {
    /// The new own floor, if there is news about the copy.
    pub(in crate::resource) fn next_own_floor(&mut self, facts: &Facts<'_>) -> Option<OwnFloor> {
        let set = facts.in_sync.newest()?;
        let Some(reached) = self.reached_as_primary(facts, set).or_else(|| self.reached_as_replica(facts, set)) else {
            return self.floor_of_outsider(facts, set);
        };
        let (copy, position) = self.report().and_then(|own| own.copy.zip(own.position))?;
        let epoch = if self.is_forcing_unknown_to_peer(facts, set) {
            OwnFloor::ABOVE_ALL_FORCINGS
        } else if self.lead.is_some() && !self.do_members_keep_up(facts, set) {
            set.epoch | OwnFloor::ALONE
        } else {
            set.epoch
        };
        if self.lead.is_some() && set.is_provisional() {
            return Some(OwnFloor { copy, epoch, until: Position::END });
        }
        let earlier = set.own_floor.filter(|floor| floor.copy == copy && !floor.covers_all_writes());
        let offset = earlier.map_or(0, |floor| floor.until.offset).max(reached).min(position.offset);
        Some(OwnFloor { copy, epoch, until: Position { offset, ..position } })
    }

    /// Whether the other members lack no more than a failover may lose. Asynchronous data and files stay in the set
    /// while their node is away, however long the primary writes on.
    fn do_members_keep_up(&self, facts: &Facts<'_>, set: &InSyncSet) -> bool {
        let follows = |copy: Option<&ReplicaStatus>, floor: u64| {
            copy.is_some_and(|copy| {
                copy.state() == Some(CopyState::Streaming) && copy.position().is_some_and(|at| at.offset >= floor)
            })
        };
        set.members.iter().filter(|member| member.node != facts.me).all(|member| {
            let status = self.status_within(facts, &member.node, facts.settings.lease);
            let has_files = follows(status.and_then(ReplicaStatus::of_files), set.files_floor.offset);
            (set.is_synchronous || follows(status, set.floor)) && (has_files || !facts.has_files_beside())
        })
    }

    /// Whether this primary is one of two hosts, was forced, and has not passed its set on since. The other host may
    /// be forced too, and their epochs then show no sign of that.
    fn is_forcing_unknown_to_peer(&self, facts: &Facts<'_>, set: &InSyncSet) -> bool {
        if facts.settings.nodes.len() != 2 || self.lead.is_none() {
            return false;
        }
        let last_epoch = set.own_floor.map_or(0, OwnFloor::plain_epoch);
        let was_unknown = last_epoch < set.forced_epoch || last_epoch == OwnFloor::ABOVE_ALL_FORCINGS;
        let has_set = |node: &str| {
            let theirs = self.recent_status(facts, node).and_then(|status| status.set.as_ref());
            theirs.is_some_and(|theirs| theirs.id() == set.id() && theirs.members == set.members)
        };
        was_unknown && !facts.settings.nodes.iter().any(|node| node != facts.me && has_set(node))
    }

    /// The offset that every copy has reached that could follow this one as primary.
    fn reached_as_primary(&mut self, facts: &Facts<'_>, set: &InSyncSet) -> Option<u64> {
        let holder = &self.lead.as_ref()?.holder;
        // The first version of a forced primary is written together with its own floor.
        let own = if set.is_provisional() { holder.latest() } else { holder.settled() };
        own.filter(|own| own.id() == set.id())?;
        let report = self.report().filter(|report| report.state == CopyState::Writable)?;
        let written = report.position?.offset;
        let record_end = report.leader.as_ref().map_or(Some(written), |leader| leader.floor);
        if set.is_synchronous {
            return Some(set.floor);
        }
        let successors =
            facts.settings.data_nodes().filter(|node| *node != facts.me && !facts.settings.is_replica_only(node));
        let offset_on = |node| match set.member_on(node) {
            Some(member) => self.reported_offset(facts, member).unwrap_or(0),
            None if self.member_facts(facts).is_set_apart(node) => written,
            // A copy joins once it has reached the floor.
            None => set.floor,
        };
        let least = successors.map(offset_on).min().unwrap_or(written);
        let awaited = &mut self.lead.as_mut()?.awaited_floor;
        let passed = awaited.take_if(|end| *end <= least);
        *awaited = awaited.or(record_end);
        Some(passed.unwrap_or(0))
    }

    /// The primary's own floor, if this copy is a part of that primary's history.
    fn reached_as_replica(&self, facts: &Facts<'_>, set: &InSyncSet) -> Option<u64> {
        let own = self.current_report().filter(|own| own.state == CopyState::Streaming)?;
        let Some(Goal::Follow { primary: followed, .. }) = self.goal() else { return None };
        let (_, primary) = self.leader(facts).filter(|(_, primary)| primary.leads == Some(followed.epoch))?;
        let theirs = primary.set.as_ref().filter(|theirs| primary.is_settled && theirs.id() == set.id())?;
        if matches!(own.relation_to(primary.report.as_ref()?), Relation::Diverged(_) | Relation::Unrelated) {
            return None;
        }
        Some(match theirs.own_floor {
            _ if theirs.is_synchronous => theirs.floor,
            Some(floor) if floor.until != Position::END => floor.until.offset,
            _ => 0,
        })
    }

    /// The new floor of a copy that neither leads nor follows.
    fn floor_of_outsider(&self, facts: &Facts<'_>, set: &InSyncSet) -> Option<OwnFloor> {
        let blank = OwnFloor { copy: CopyId(0), epoch: set.epoch, until: Position::default() };
        // The order must outlast the copy's ID, because the directories beside a database are replaced after it.
        if self.rebuild.is_some() && self.leader(facts).is_some() {
            return Some(blank);
        }
        let Some(floor) = set.own_floor else {
            // Nothing shows on which side of a takeover this copy has been, for example after a lost state directory.
            let floor = self.report()?.copy.map_or(blank, |copy| OwnFloor { copy, ..blank }.disputed());
            return (set.epoch >= FORCED_EPOCH_JUMP && self.leader(facts).is_some()).then_some(floor);
        };
        let other_leads = self.recent_copies(facts).any(|(_, status)| status.leads.is_some());
        let is_missed = self.is_missed_by_primary(facts, floor) == Some(true);
        // The offsets may no longer show a missing write after a restart, so the whole copy is kept.
        (is_missed || (other_leads && set.has_unshared_takeover())).then_some(floor.disputed())
    }

    /// Whether the primary lacks writes below the floor.
    fn is_missed_by_primary(&self, facts: &Facts<'_>, floor: OwnFloor) -> Option<bool> {
        let (_, primary) = self.leader(facts).filter(|(_, primary)| primary.is_settled)?;
        self.acknowledged(facts)?;
        // Without branches, the gate cannot find the fork. The primary must have had the writes when it was promoted.
        let offset = match primary.promoted {
            Some((epoch, offset)) if epoch > floor.plain_epoch() => offset,
            _ => primary.position()?.offset,
        };
        let is_behind = primary.report.as_ref()?.ancestry.branches.is_empty() && offset < floor.until.offset;
        Some(is_behind || self.report()?.refused == Some(Refusal::Acknowledged))
    }

    /// The end of the writes that the gate must keep.
    pub(super) fn acknowledged(&self, facts: &Facts<'_>) -> Option<Position> {
        let floor = facts.own_floor()?;
        // A store in memory is a new copy after a restart, and may or may not have loaded the writes again.
        let lacks_them = |own: &Report| match own.copy.zip(own.position) {
            Some((copy, end)) if copy != floor.copy => end.generation != floor.until.generation || end < floor.until,
            _ => false,
        };
        (floor.until == Position::END || !self.report().is_some_and(lacks_them)).then_some(floor.until)
    }

    /// Whether this copy, or the directories beside it, are kept because they have writes that the primary lacks.
    pub(super) fn is_disputed(&self, facts: &Facts<'_>) -> bool {
        match self.report().and_then(|own| own.refused) {
            Some(Refusal::Acknowledged) => true,
            Some(Refusal::OwnWrites(_)) => facts.keeps_whole_copy(),
            _ => self.are_files_disputed(facts) == Some(true),
        }
    }
}
