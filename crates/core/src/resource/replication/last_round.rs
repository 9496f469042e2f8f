//! The last round of a primary with directories, whatever made it stop.
//!
//! After the stop, the primary keeps the lease, makes a full pass, and waits for a standby. Only then does it raise the
//! floor for files to its final position. A standby that lacks any change is therefore not promoted after the release,
//! but a primary that dies during the round leaves an ordinary failover. A standby that was too far behind for the
//! in-sync set joins it when it has the final position.

use alloc::format;

use super::{Facts, Replicas};
use crate::event::Event;
use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyState, DiskFault, LAST_ROUND_TIME, Member, Position, ReplicaStatus, Report};
use crate::resource::Context;
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::State;

/// The wait for a standby that is not connected, and the whole round if this node has lost its files.
const SHORT_TIME: Duration = Duration::from_secs(5);
/// The standbys are asked for their positions this often, because clients wait meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) enum LastRound {
    /// The service may have written files under the present lease.
    Owed,
    Running {
        full_pass: u64,
        began: Instant,
        poll_at: Instant,
    },
}

impl LastRound {
    pub(super) const fn full_pass(self) -> Option<u64> {
        if let Self::Running { full_pass, .. } = self { Some(full_pass) } else { None }
    }

    pub(super) const fn deadline(self) -> Option<Instant> {
        if let Self::Running { poll_at, .. } = self { Some(poll_at) } else { None }
    }
}

/// Whether a standby has all files, up to the position `end`.
fn has_reached(files: &ReplicaStatus, end: Position) -> bool {
    files.report.as_ref().is_some_and(|report| report.position >= Some(end) && !report.is_partial())
}

impl Replicas {
    /// Whether the lease must be kept after the stop.
    pub(in crate::resource) fn hands_over_files(&self, facts: &Facts<'_>) -> bool {
        self.files.last_round.is_some()
            && facts.holds_lease
            && !facts.any_machine.is_some_and(RoleMachine::keeps_resource_here)
    }

    /// The position after the full pass of the last round.
    fn final_files_position(&self) -> Option<Position> {
        let (own, full_pass) = (self.files_report()?, self.files.last_round?.full_pass()?);
        own.position.filter(|_| own.files.as_ref().is_some_and(|files| files.full_pass == Some(full_pass)))
    }

    /// A node whose disk has failed, or whose directory is gone, can neither be relied on to send files nor take the
    /// resource back. Its move counts as a failover.
    fn has_lost_files(&self) -> bool {
        let is_lost = |own: &Report| own.refused.is_some() || own.disk.is_some_and(DiskFault::is_failure);
        self.has_failed_disk() || self.files_report().is_some_and(is_lost)
    }

    /// Whether the last files have arrived, or will not.
    fn is_transfer_over(&self, facts: &Facts<'_>) -> bool {
        let Some(LastRound::Running { began, .. }) = self.files.last_round else { return false };
        let (waited, successor) = (facts.now.since(began), facts.any_machine.and_then(RoleMachine::successor));
        let limit = if self.has_lost_files() { SHORT_TIME } else { LAST_ROUND_TIME };
        waited >= limit
            || self.final_files_position().is_some_and(|end| !self.awaits_files(facts, successor, end, waited))
    }

    /// Whether every standby has reached the floor, or else every node that is heard knows it.
    fn has_floor_spread(&self, facts: &Facts<'_>) -> bool {
        let Some(own) = facts.in_sync.newest() else { return true };
        let position = |node: &str| self.recent_status(facts, node)?.of_files()?.position();
        let mut sets = facts.settings.nodes.iter().filter_map(|node| self.recent_status(facts, node)?.set.as_ref());
        let has_new_member = self.files.admitted_at.is_some_and(|at| facts.now.since(at) < SHORT_TIME);
        if has_new_member && sets.clone().any(|set| set.id() < own.id()) {
            return false;
        }
        facts.settings.data_nodes().all(|node| node == facts.me || position(node) >= Some(own.files_floor))
            || sets.all(|set| set.id() != own.id() || set.files_floor >= own.files_floor)
    }

    /// The present set with the final floor for files, once that is due.
    pub(in crate::resource) fn set_with_final_floor(&self, facts: &Facts<'_>) -> Option<InSyncSet> {
        let is_due = facts.holds_lease && self.is_transfer_over(facts) && !self.has_lost_files();
        let files_floor = self.final_files_position().filter(|position| is_due && position.generation > 0)?;
        let set = facts.in_sync.newest().filter(|set| set.member_on(facts.me).is_some())?;
        (set.files_floor < files_floor).then(|| InSyncSet { files_floor, ..set.clone() })
    }

    /// The next version of the set, if a standby outside it has the final position of the files. No commit is needed,
    /// because no write waits for the members.
    pub(in crate::resource) fn set_with_last_member(&mut self, facts: &Facts<'_>) -> Option<InSyncSet> {
        let end = self.final_files_position().filter(|end| end.generation > 0 && facts.has_only_files())?;
        let set = facts.in_sync.newest().filter(|set| Some(set.epoch) == facts.epoch && !set.is_synchronous)?;
        if !facts.holds_lease || self.has_lost_files() || set.is_provisional() || set.member_on(facts.me).is_none() {
            return None;
        }
        let joining = |(node, status): (&str, &ReplicaStatus)| {
            let may_join = set.member_on(node).is_none() && !facts.settings.is_replica_only(node);
            let member = Member { node: node.into(), copy: status.copy()? };
            (may_join && !status.wants_rebuild && has_reached(status, end)).then_some(member)
        };
        let mut next = InSyncSet { version: set.version.saturating_add(1), ..set.clone() };
        next.members.push(self.recent_copies(facts).find_map(joining)?);
        next.members.sort();
        self.files.admitted_at = Some(facts.now);
        Some(next)
    }

    /// Advances the round, and the catching up before it. Returns whether the status must be exchanged with the peers now.
    pub(in crate::resource) fn check_last_round(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> bool {
        self.check_catch_up(cx, facts);
        let has_files = facts.managed_part().is_some() && facts.program.has_files();
        let Some(machine) = facts.any_machine.filter(|_| has_files && facts.holds_lease) else {
            return self.files.last_round.take().is_some();
        };
        if machine.is_active_primary() {
            let standbys = facts.settings.data_nodes().filter(|node| facts.awaits_moment_on(node));
            self.files.without_moment = standbys.map(Into::into).collect();
            let is_writable = self.files_report().is_some_and(|own| own.state == CopyState::Writable);
            if is_writable || machine.state() == State::Run || self.files.last_round.is_some() {
                self.files.last_round = Some(LastRound::Owed);
            }
            return false;
        }
        if !self.hands_over_files(facts) || !machine.has_stopped_for_good() {
            self.files.last_round = self.files.last_round.and(Some(LastRound::Owed));
            return false;
        }
        let (full_pass, began, poll_at) = match self.files.last_round {
            Some(LastRound::Running { full_pass, began, poll_at }) => (full_pass, began, poll_at),
            _ => (cx.new_id(), facts.now, facts.now),
        };
        let is_due = facts.now >= poll_at;
        let poll_at = if is_due { facts.now + POLL_INTERVAL } else { poll_at };
        self.files.last_round = Some(LastRound::Running { full_pass, began, poll_at });
        let is_over = self.is_transfer_over(facts) && self.has_floor_spread(facts);
        if !is_over && facts.now.since(began) < LAST_ROUND_TIME + SHORT_TIME {
            return is_due;
        }
        self.log_unsent_files(cx, facts, self.final_files_position());
        self.files.last_round = None;
        true
    }

    /// Whether the next primary lacks files, and can still get them. A slower standby catches up from that primary.
    fn awaits_files(&self, facts: &Facts<'_>, successor: Option<&str>, end: Position, waited: Duration) -> bool {
        let mut is_under_way = false;
        for node in facts.settings.data_nodes().filter(|node| successor.is_none_or(|chosen| chosen == *node)) {
            let status = self.status_within(facts, node, facts.settings.lease);
            let Some(files) = status.and_then(ReplicaStatus::of_files) else { continue };
            if has_reached(files, end) {
                if facts.is_eligible_node(node) {
                    return false;
                }
            } else if !facts.settings.is_replica_only(node) {
                is_under_way |= match files.state() {
                    Some(CopyState::Streaming) => true,
                    // Its first copy goes on, now that the files hold still.
                    Some(CopyState::Preparing) if self.files.without_moment.iter().any(|known| known == node) => true,
                    Some(CopyState::Standby | CopyState::Preparing) => waited < SHORT_TIME,
                    _ => false,
                };
            }
        }
        is_under_way
    }

    fn log_unsent_files(&self, cx: &mut Context<'_>, facts: &Facts<'_>, end: Option<Position>) {
        let me = facts.me;
        let best = self.recent_copies(facts).filter_map(|(_, status)| status.of_files()?.position()).max();
        let what = match end {
            None => format!("the last pass over the files has not ended in time; some changes may be only on {me}"),
            Some(end) if best.is_some_and(|best| best < end) => {
                format!("the last changes of files have reached no standby, and are only on {me}")
            }
            Some(_) => return,
        };
        cx.event(facts.settings, Event::WritesLost { what });
    }
}
