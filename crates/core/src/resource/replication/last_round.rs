//! The last round of a primary with directories, whatever made it stop.
//!
//! After the stop, the primary keeps the lease, makes a full pass, and raises the floor for files to its final position.
//! A standby that lacks any change is therefore not promoted, even if the wait for it ends early.

use alloc::format;

use super::{Facts, Replicas};
use crate::event::Event;
use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyState, DiskFault, LAST_ROUND_TIME, Position, ReplicaStatus};
use crate::resource::Context;
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::State;

/// The wait for a standby that is not connected, and the whole round if this node's disk has failed.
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

    fn has_failed_disk_anywhere(&self) -> bool {
        self.has_failed_disk() || self.files_report().and_then(|own| own.disk).is_some_and(DiskFault::is_failure)
    }

    /// The present set with a higher floor for files. A node whose disk has failed can neither be relied on to send them
    /// nor take the resource back, so its move counts as a failover.
    pub(in crate::resource) fn set_with_final_floor(&self, facts: &Facts<'_>) -> Option<InSyncSet> {
        let can_send = facts.holds_lease && !self.has_failed_disk_anywhere();
        let files_floor = self.final_files_position().filter(|position| can_send && position.generation > 0)?;
        let set = facts.in_sync.newest().filter(|set| set.member_on(facts.me).is_some())?;
        (set.files_floor < files_floor).then(|| InSyncSet { files_floor, ..set.clone() })
    }

    /// Advances the round. Returns whether the status must be exchanged with the peers now.
    pub(in crate::resource) fn check_last_round(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> bool {
        let has_files = facts.managed_part().is_some() && facts.program.has_files();
        let Some(machine) = facts.any_machine.filter(|_| has_files && facts.holds_lease) else {
            return self.files.last_round.take().is_some();
        };
        if machine.is_active_primary() {
            let is_writable = self.files_report().is_some_and(|own| own.state == CopyState::Writable);
            if is_writable || machine.state() == State::Run {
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
        let (waited, end) = (facts.now.since(began), self.final_files_position());
        let limit = if self.has_failed_disk_anywhere() { SHORT_TIME } else { LAST_ROUND_TIME };
        if waited < limit && end.is_none_or(|end| self.awaits_files(facts, machine.successor(), end, waited)) {
            return is_due;
        }
        self.log_unsent_files(cx, facts, end);
        self.files.last_round = None;
        true
    }

    /// Whether the next primary lacks files, and can still get them. A slower standby catches up from that primary.
    fn awaits_files(&self, facts: &Facts<'_>, successor: Option<&str>, end: Position, waited: Duration) -> bool {
        let mut is_under_way = false;
        for node in facts.settings.data_nodes().filter(|node| successor.is_none_or(|chosen| chosen == *node)) {
            let status = self.status_within(facts, node, facts.settings.lease);
            let Some(files) = status.and_then(ReplicaStatus::of_files) else { continue };
            if files.position() >= Some(end) {
                if facts.is_eligible_node(node) {
                    return false;
                }
            } else if !facts.settings.is_replica_only(node) {
                is_under_way |= match files.state() {
                    Some(CopyState::Streaming) => true,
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
