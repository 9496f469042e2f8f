//! Everything about the resource that decisions on replication may read.

use crate::config::{Part, Program, ReplicationMode, Resource};
use crate::eligibility::{awaits_moment, is_eligible_peer};
use crate::event::RoleReason;
use crate::hooks::Hook;
use crate::lease::Voters;
use crate::lease::in_sync::voter::InSyncVoter;
use crate::lease::in_sync::{InSyncSet, OwnFloor};
use crate::lease::pair_peer::{PairPeer, PeerVote};
use crate::role::RoleMachine;
use crate::role::quorum::Quorum;
use crate::time::Instant;
use crate::types::{Role, State};

/// The state of the resource at one moment, without that of its replication.
pub(in crate::resource) struct Facts<'a> {
    pub now: Instant,
    pub settings: &'a Resource,
    /// The program in use, which may be older than `settings`.
    pub program: &'a Program,
    pub me: &'a str,
    pub role: Role,
    /// When and why the role was taken.
    pub since: Option<&'a (Instant, RoleReason)>,
    pub machine: Option<&'a RoleMachine>,
    /// Like `machine`, but also that of the previous role on the way to the role init.
    pub any_machine: Option<&'a RoleMachine>,
    pub has_active_worker: bool,
    pub is_starting_or_stopping: bool,
    pub is_paused: bool,
    /// A stop or a drain keeps the resource from this node.
    pub is_restricted: bool,
    /// An operator has stopped the resource in the whole cluster.
    pub is_stopped: bool,
    /// A restore on this node has not ended.
    pub is_restoring: bool,
    /// The parts have a fault, or the last start has failed.
    pub may_fail_to_start: bool,
    /// The node of the latest takeover, unless a stop has followed.
    pub last_takeover_on: Option<&'a str>,
    /// The daemon is shutting down, or the resource was removed from the configuration.
    pub is_leaving: bool,
    pub is_removed: bool,
    pub holds_lease: bool,
    pub runs_by_force: bool,
    /// A requirement or the clients' network may have failed on this node, which would end in a handover.
    pub may_be_cut_off: bool,
    pub epoch: Option<u64>,
    pub voters: &'a Voters,
    pub has_read_record: bool,
    pub in_sync: &'a InSyncVoter,
    /// The node to which this node's vote is bound.
    pub votes_for: Option<&'a str>,
    /// The node that holds the lease with this node's vote, or may still hold it with its pin.
    pub supported_primary: Option<&'a str>,
    /// The target of a switchover, for which this node's vote is reserved.
    pub reserved_for: Option<&'a str>,
    /// With two voters: the knowledge about the other one, and how its vote counts.
    pub peer: &'a PairPeer,
    pub peer_vote: PeerVote<'a>,
    /// The other one of two nodes was fenced, and has not been heard since.
    pub has_fenced_peer: bool,
    /// When the primary counts as lost unless it is heard again.
    pub silent_at: Instant,
}

impl<'a> Facts<'a> {
    pub(super) fn state(&self) -> Option<State> {
        self.machine.map(RoleMachine::state)
    }

    pub(super) fn runs_hook(&self, hook: Hook) -> bool {
        self.machine.is_some_and(|machine| machine.base.has_hook(hook))
    }

    /// The newest version of the set, unless it is retired.
    pub(super) fn valid_set(&self) -> Option<&'a InSyncSet> {
        self.in_sync.newest().filter(|set| !set.is_retired)
    }

    pub(super) fn own_floor(&self) -> Option<OwnFloor> {
        self.in_sync.newest()?.own_floor
    }

    /// Whether any write of this node's copy may be one that only this copy has (R10).
    pub(super) fn keeps_whole_copy(&self) -> bool {
        self.in_sync.newest().is_some_and(InSyncSet::keeps_whole_copy)
    }

    pub(super) fn quorum(&self) -> Option<&'a Quorum> {
        self.machine?.quorum()
    }

    pub(super) fn is_eligible_node(&self, node: &str) -> bool {
        self.quorum().and_then(|quorum| quorum.reply_of(node)).is_some_and(is_eligible_peer)
    }

    /// Whether a node would take over once it has the final position of the files.
    pub(super) fn awaits_moment_on(&self, node: &str) -> bool {
        self.quorum().and_then(|quorum| quorum.reply_of(node)).is_some_and(awaits_moment)
    }

    pub(super) fn is_strict(&self) -> bool {
        self.settings.replication.as_ref().is_some_and(|replication| replication.mode == ReplicationMode::Strict)
    }

    /// Whether a script makes writes wait, and changes the set with `hastmonctl in-sync`.
    pub(super) fn is_set_managed_by_script(&self) -> bool {
        self.settings.is_synchronous() && matches!(self.program.replicated_part(), Some(Part::ReplicatedExec(_)))
    }

    /// The replicating part that should have a helper process on this node.
    pub(super) fn managed_part(&self) -> Option<&'a Part> {
        let has_copy = crate::reload_plan::has_copy(self.role, self.settings.role_on_start);
        self.program.replicated_part().filter(|_| has_copy && !self.is_removed && self.settings.replication.is_some())
    }

    /// Whether this node has directories and no database.
    pub(super) fn has_only_files(&self) -> bool {
        self.managed_part().is_some_and(Part::has_files)
    }

    /// Whether this node has directories beside a database.
    pub(super) fn has_files_beside(&self) -> bool {
        self.managed_part().is_some_and(Part::is_database) && self.program.has_files()
    }

    /// The voters that commit a change of the set. A forced primary has only itself.
    pub(super) fn set_voters(&self) -> Voters {
        if self.runs_by_force { Voters::new([self.me.into()]) } else { self.voters.clone() }
    }
}
