//! Decides whether this node's copy may be promoted, and whether another copy should go first.
//!
//! `member.rs` has the rules of the in-sync set, and `files.rs` those for directories.

use alloc::string::String;

use hastmon_replica::Origin;

use super::member::{MemberFacts, Obstacle, check_member};
use super::{Facts, Replicas};
use crate::eligibility::CopyFacts;
use crate::event::RoleReason;
use crate::replication::{CopyState, DiskFault, ReplicaStatus, Report};
use crate::time::Duration;
use crate::types::{Role, State};

/// After the primary is lost, replicas get this long to report their final positions.
pub(super) const FINAL_POSITION_WAIT: Duration = Duration::from_millis(500);
/// A more advanced replica gets this many heartbeats to win, beyond the time in which votes can still be bound.
const HEAD_START_BEATS: u32 = 3;

impl Replicas {
    /// Checks whether this node's copy may be promoted now (R1), and its files too (R14).
    pub(super) fn check_copy(&self, facts: &Facts<'_>) -> Result<(), Obstacle> {
        if self.is_fuller(facts, true) {
            return Ok(());
        }
        check_member(&self.member_facts(facts))?;
        self.check_files(facts)?;
        self.check_kept_copies(facts)
    }

    /// The inputs of the rules for the copy that the in-sync set lists.
    pub(super) fn member_facts<'a>(&'a self, facts: &'a Facts<'_>) -> MemberFacts<'a> {
        let set = facts.in_sync.newest();
        let heard = self.peers.keys().filter_map(|node| Some((node.as_str(), self.recent_status(facts, node)?)));
        MemberFacts {
            settings: facts.settings,
            me: facts.me,
            report: self.report(),
            before_restart: if self.is_restarting { self.before_restart.as_deref() } else { None },
            wants_rebuild: self.rebuild.is_some(),
            has_only_files: facts.has_only_files(),
            has_read_record: facts.has_read_record,
            set,
            heard: heard.collect(),
            hears_leader: self.leader(facts).is_some(),
            chosen: self.chosen_node(facts),
            holds_lease: facts.holds_lease,
            runs_by_force: facts.runs_by_force,
            is_service_running: facts.state() == Some(State::Run),
            is_adopted: matches!(facts.since, Some((_, RoleReason::RunsOn))),
            peer: facts.peer,
            peer_vote: facts.peer_vote,
            last_writes: match set {
                Some(set) if !set.is_synchronous => self.check_final_position(facts, set),
                _ => Ok(()),
            },
        }
    }

    /// Whether this secondary leaves the takeover to a better replica. The wait is bounded, because that replica may be
    /// unable to win. The target of a switchover does not wait.
    pub(in crate::resource) fn has_better_copy_elsewhere(&self, facts: &Facts<'_>) -> bool {
        let (me, heartbeat) = (Some(facts.me), facts.settings.heartbeat_interval);
        let head_start = facts.settings.lease + facts.settings.stop_budget() + heartbeat * HEAD_START_BEATS;
        let is_new = facts.now < self.barred_at + head_start;
        if facts.reserved_for == me {
            return false;
        }
        // A standby that boots first may vote for itself before it hears the old primary. It must still wait.
        if facts.votes_for == me {
            return is_new && !self.outage.has_led() && self.may_lack_last_writes(facts);
        }
        if is_new && (self.was_primary_elsewhere(facts) || self.may_lack_last_writes(facts)) {
            return true;
        }
        if self.awaits_last_writer(facts, head_start) {
            return true;
        }
        if facts.now >= facts.silent_at + head_start {
            return false;
        }
        if self.has_failed_disk() && self.has_standby_with_sound_disk(facts) {
            return true;
        }
        let is_early = self.last_leader.as_ref().is_some_and(|(at, _)| facts.now.since(*at) < FINAL_POSITION_WAIT);
        for node in facts.settings.data_nodes().filter(|node| facts.is_eligible_node(node)) {
            let last_state = self.status_within(facts, node, Duration::MAX).and_then(ReplicaStatus::state);
            let may_still_receive = is_early && last_state == Some(CopyState::Streaming);
            if may_still_receive || self.is_better(facts, node) {
                return true;
            }
        }
        false
    }

    /// Whether the copy on another node should be promoted before this one. Their files decide between equal copies.
    pub(super) fn is_better(&self, facts: &Facts<'_>, node: &str) -> bool {
        let Some(status) = self.recent_status(facts, node) else { return false };
        if status.position().is_none() {
            return false;
        }
        // Synchronous members all have every acknowledged write, so serving all clients comes first. Otherwise the data does.
        let rank = |report: Option<&Report>| {
            let serves = report.is_some_and(|report| !report.audit.fails_clients());
            // A primary that was suspended in a slow command has all writes of its generation.
            let data = report.and_then(|report| report.position.map(|at| (at.generation, report.is_busy, at.offset)));
            (serves && facts.settings.is_synchronous(), data, serves)
        };
        let their_files = status.of_files().and_then(ReplicaStatus::position);
        let own_files = self.files_report().and_then(|own| own.position);
        (rank(status.report.as_ref()), their_files) > (rank(self.report()), own_files)
    }

    /// Whether this is the first start of existing servers, and their primary is on another node. Its clients still
    /// connect there, so it goes first among equal copies.
    fn was_primary_elsewhere(&self, facts: &Facts<'_>) -> bool {
        let Some(own) = self.report() else { return false };
        if facts.in_sync.newest().is_some() || own.ancestry.origin == Origin::OutsidePrimary {
            return false;
        }
        let mut others = self.recent_copies(facts).filter_map(|(_, status)| status.report.as_ref());
        others.any(|other| other.ancestry.origin == Origin::OutsidePrimary && other.contains(own))
    }

    pub(super) fn has_failed_disk(&self) -> bool {
        self.report().and_then(|report| report.disk).is_some_and(DiskFault::is_failure)
    }

    pub(super) fn has_unlogged_writes(&self) -> bool {
        self.report().is_some_and(|report| report.has_unlogged_writes)
    }

    /// Whether a node would take over whose disk has no fault at all. A mild one may be an earlier stage of this node's.
    pub(super) fn has_standby_with_sound_disk(&self, facts: &Facts<'_>) -> bool {
        self.recent_copies(facts).any(|(node, status)| status.disk().is_none() && facts.is_eligible_node(node))
    }

    /// The inputs of the eligibility test and of `start` that concern the data.
    pub(in crate::resource) fn copy_facts(&self, facts: &Facts<'_>) -> CopyFacts {
        CopyFacts {
            members: self.members(facts),
            is_busy: self.is_busy(),
            unproven: self.report().and_then(|report| report.unproven.clone()),
            files_delays: self.files_delays(facts),
            lacks_only_moment: self.lacks_only_moment(facts),
            undecided_files: if facts.holds_lease { self.undecided_files(facts).map(|(_, why)| why) } else { None },
            ..self.fitness(facts)
        }
    }

    /// Whether `start` must wait for the copy, and whether the copy bars this node from the lease.
    fn fitness(&self, facts: &Facts<'_>) -> CopyFacts {
        if facts.role == Role::Witness {
            return CopyFacts::default();
        }
        let needs_checkpoint = self.report().is_some_and(|report| report.needs_checkpoint);
        let waiting = |why: String| CopyFacts { wait: Some(why), needs_checkpoint, ..CopyFacts::default() };
        let checking = || waiting("its copy of the data is being checked".into());
        if let Some(lead) = &self.lead {
            // When `status` finds a part down, the last report may be from before the server died.
            let is_confirmed = !lead.was_running
                && !self.files.beside.may_still_receive()
                && facts.state() != Some(State::Run)
                && self.current_report().is_some_and(|report| lead.is_intact(report));
            return if is_confirmed { CopyFacts::default() } else { checking() };
        }
        let is_primary = facts.role == Role::Primary;
        let (why, is_barred) = match self.check_copy(facts) {
            Ok(()) => return checking(),
            // Before its first step, a new role machine does not show its lease, which may be forced.
            Err(_) if is_primary && facts.machine.is_none() => return checking(),
            Err(Obstacle::Pending(why)) => (why, !is_primary),
            Err(Obstacle::Unready(why)) => {
                let waited = facts.quorum().map_or(Duration::ZERO, |quorum| facts.now.since(quorum.began()));
                let is_expected = self.is_restarting && waited < facts.settings.start_timeout;
                // A server that ran through a restart of the daemon may just have been slow to answer.
                let may_leave = (facts.state() != Some(State::Run) && !is_expected)
                    || self.report().is_some_and(|report| report.state == CopyState::Failed);
                let has_alternative = facts.quorum().is_some_and(|quorum| quorum.has_alternative());
                (why, !is_primary || (may_leave && has_alternative && !facts.runs_by_force))
            }
            Err(Obstacle::Unfit(why)) => (why, true),
        };
        if is_barred { CopyFacts { bar: Some(why.clone()), ..waiting(why) } } else { waiting(why) }
    }
}
