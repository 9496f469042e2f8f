//! Forced promotions of a replicated resource: whether one is in effect, and the choice of a disputed copy while another
//! primary runs. That primary stops first, so the resource does not run twice. Also the rules by which the later of two
//! takeovers holds, if two hosts have had no contact between them.

use alloc::string::String;

use hastmon_replica::Origin;

use super::member::is_admitted;
use super::{Facts, Replicas};
use crate::event::RoleReason;
use crate::lease::in_sync::voter::Forcing;
use crate::lease::in_sync::{Breaks, InSyncSet, OwnFloor};
use crate::replication::{CopyState, ReplicaStatus, Report};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The choice of a copy lapses this long after the primary's `stop_timeout`, so that the resource can run again.
const CHOICE_TIME: Duration = Duration::from_secs(30);

/// An operator's order to serve this node's disputed copy.
#[derive(Debug)]
struct Choice {
    /// The primary that must stop, and the reason for the new role. `None` once this node is forced.
    awaited: Option<(String, RoleReason)>,
    until: Instant,
}

/// The operator's forcing of this node.
#[derive(Debug, Default)]
pub(super) struct Forced {
    /// When this node was last forced, unless another primary has followed.
    pub(super) at: Option<Instant>,
    was_in_effect: bool,
    choice: Option<Choice>,
    /// This daemon has repeated the last takeover. It does so only once, so that a failing start ends.
    has_repeated: bool,
    /// Until the promotion is recorded: the operator could see the other copies, and has chosen this one.
    pub(super) is_informed: bool,
    /// From the beginning of a restore on this node until its promotion is recorded: whether the old data was in sync.
    restore: Option<bool>,
}

impl Forced {
    pub(super) const fn is_chosen(&self) -> bool {
        self.choice.is_some()
    }
}

impl Facts<'_> {
    /// Whether this node is forced, or has won the lease and not yet replaced the set that it wrote while it was.
    pub(super) fn is_forced(&self) -> bool {
        let is_own = |set: &InSyncSet| set.is_provisional() && set.member_on(self.me).is_some();
        self.runs_by_force || (self.holds_lease && self.in_sync.newest().is_some_and(is_own))
    }
}

impl Replicas {
    pub(super) fn hears_forced(&self, facts: &Facts<'_>) -> bool {
        self.recent_copies(facts).any(|(_, status)| status.is_forced)
    }

    /// The circumstances in which this node's voter receives the set in `status` (R11).
    pub(super) fn forcing(&self, facts: &Facts<'_>, status: &ReplicaStatus) -> Forcing {
        let relays = |node: &String| self.recent_status(facts, node).is_some_and(|status| status.hears_forced);
        let excludes = |node| status.set.as_ref().is_some_and(|set| set.member_on(node).is_none());
        if facts.is_forced() {
            Forcing::Here
        } else if status.is_forced {
            Forcing::BySender
        } else if self.hears_forced(facts) || facts.settings.nodes.iter().any(relays) {
            Forcing::Elsewhere
        } else if facts.supported_primary.is_some_and(excludes) {
            Forcing::Contradicted
        } else {
            Forcing::None
        }
    }

    /// The set in `status`, if it ranks above that of this primary, which nevertheless keeps its own (R12). The sender is
    /// the other one of two hosts, has returned, and runs nothing.
    pub(in crate::resource) fn outvoted_set<'a>(
        &self,
        facts: &Facts<'_>,
        status: &'a ReplicaStatus,
    ) -> Option<&'a InSyncSet> {
        let serves = facts.holds_lease && (self.lead.is_some() || facts.state() == Some(State::Run));
        let has_returned = !status.is_holder && !status.is_forced && status.leads.is_none();
        if !serves || !has_returned || facts.runs_by_force || !facts.peer.casting_vote.is_held() {
            return None;
        }
        let (own, theirs) = (facts.valid_set()?, status.set.as_ref()?);
        let excludes_this_member = own.member_on(facts.me).is_some() && theirs.member_on(facts.me).is_none();
        if excludes_this_member && theirs.outranks(own) { Some(theirs) } else { None }
    }

    /// The version that must be proposed to outrank an [outvoted](Self::outvoted_set) one: the number of that one with
    /// this primary's content. The refusals of the other host raise the epoch until that is possible.
    pub(super) fn above_outvoted_set(&self, facts: &Facts<'_>) -> Option<InSyncSet> {
        let theirs = self.recent_copies(facts).find_map(|(_, status)| self.outvoted_set(facts, status))?;
        if Some(theirs.epoch) > facts.epoch {
            return None;
        }
        Some(InSyncSet { epoch: theirs.epoch, version: theirs.version, ..facts.in_sync.newest()?.clone() })
    }

    /// Whether this node must repeat its takeover, because it is the later of two, and neither host serves.
    fn must_repeat_takeover(&self, facts: &Facts<'_>) -> bool {
        let is_free = !facts.is_paused && !facts.is_restricted && !facts.is_leaving && self.rebuild.is_none();
        let is_idle = matches!(facts.role, Role::Primary | Role::Secondary)
            && facts.has_active_worker
            && facts.state() == Some(State::Stopped)
            && !facts.holds_lease;
        if self.forced.has_repeated || facts.last_takeover_on != Some(facts.me) || !is_free || !is_idle {
            return false;
        }
        let (Some(own), Some(floor)) = (self.report(), facts.own_floor()) else { return false };
        // R10: the copy must still have the writes that it has acknowledged.
        let has_writes = own.position.is_some_and(|end| end.offset >= floor.until.offset);
        if !own.state.is_promotable() || own.copy != Some(floor.copy) || !has_writes {
            return false;
        }
        let member_facts = self.member_facts(facts);
        let Some((node, rival)) = member_facts.rival_takeover() else { return false };
        if self.check_kept_copies(facts).is_err() || self.is_fuller(facts, false) {
            return false;
        }
        let has_votes = facts.votes_for == Some(node) || rival.votes_for.as_deref() == Some(node);
        !rival.is_holder && !rival.is_forced && !has_votes
    }

    /// Handles a takeover while another primary runs. Returns whether this copy is to replace that primary's.
    pub(in crate::resource) fn choose_own_copy(&mut self, facts: &Facts<'_>, reason: &RoleReason) -> bool {
        let is_readable = self.report().is_some_and(|own| own.position.is_some());
        if !self.is_disputed(facts) || !is_readable {
            return false;
        }
        let Some((primary, _)) = self.leader(facts) else { return false };
        let until = facts.now + facts.settings.stop_timeout + CHOICE_TIME;
        self.forced.choice = Some(Choice { awaited: Some((primary.into(), reason.clone())), until });
        self.rebuild = None;
        true
    }

    /// Takes the choice of this copy back, because the node gets another role.
    pub(in crate::resource) fn withdraw_choice(&mut self) {
        self.forced.choice = None;
    }

    /// The other node whose copy an operator has chosen.
    pub(super) fn chosen_node<'a>(&'a self, facts: &'a Facts<'_>) -> Option<&'a str> {
        self.recent_copies(facts).find(|(_, status)| status.is_chosen).map(|(node, _)| node)
    }

    /// Tracks the forcing of this node. Returns the reason for its new role if it must be forced now.
    pub(in crate::resource) fn check_forcing(&mut self, facts: &Facts<'_>) -> Option<RoleReason> {
        if facts.runs_by_force && !self.forced.was_in_effect {
            let hears_all = self.recent_copies(facts).count() + 1 == facts.settings.data_nodes().count();
            self.forced.at = Some(facts.now);
            self.forced.is_informed = self.forced.is_chosen() || (hears_all && !self.forced.has_repeated);
        } else if self.forced.at.is_some() && self.leader(facts).is_some() {
            self.forced.at = None;
        }
        self.forced.is_informed &= facts.role == Role::Primary && !self.has_committed();
        self.forced.was_in_effect = facts.runs_by_force;
        if self.must_repeat_takeover(facts) {
            self.forced.has_repeated = true;
            return Some(RoleReason::Operator("the later of two takeovers".into()));
        }
        self.check_choice(facts)
    }

    fn has_committed(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.holder.committed().is_some())
    }

    /// Tracks a restore on this node, and orders the rebuild of a copy that has missed one on another node.
    pub(in crate::resource) fn track_restore(&mut self, facts: &Facts<'_>) {
        if facts.is_restoring {
            let is_in_sync =
                facts.valid_set().zip(self.report()).is_some_and(|(set, own)| is_admitted(set, facts.me, own));
            self.forced.restore.get_or_insert(is_in_sync);
        } else if self.forced.restore.is_some() && (self.has_committed() || self.leader(facts).is_some()) {
            self.forced.restore = None;
        }
        let Some(floor) = facts.own_floor().filter(|floor| floor.epoch == OwnFloor::BEFORE_RESTORE) else { return };
        if self.is_disputed(facts) && !facts.is_paused && !self.forced.is_chosen() {
            self.rebuild = Some(floor.copy);
        }
    }

    /// The breaks of the set once this copy has been promoted.
    pub(super) fn breaks_after_promotion(&self, facts: &Facts<'_>, own: &Report) -> Breaks {
        let Some(set) = facts.in_sync.newest() else { return Breaks::default() };
        let mut breaks = set.breaks;
        if own.state == CopyState::Writable {
            return breaks;
        }
        // An operator goes back in time on purpose with a backup, or with a delayed replica.
        let is_deliberate = self.forced.restore.is_some()
            || own.ancestry.origin == Origin::OutsidePrimary
            || facts.settings.is_replica_only(facts.me);
        if self.forced.is_informed || (facts.runs_by_force && is_deliberate) {
            breaks.chosen = set.epoch;
        }
        if facts.runs_by_force && self.forced.restore == Some(true) {
            breaks.restored = set.epoch;
        }
        // Asynchronous writes are set aside in any case, and a disk is compared before it is promoted.
        let has_log = set.is_synchronous && !own.ancestry.branches.is_empty();
        let is_contained = |node: &str| {
            let theirs = self.recent_status(facts, node).and_then(|status| status.report.as_ref());
            node == facts.me || theirs.is_some_and(|theirs| theirs.state.is_promotable() && own.contains(theirs))
        };
        if self.has_restarted && has_log && !set.members.iter().all(|member| is_contained(&member.node)) {
            breaks.restarted = set.epoch;
        }
        breaks
    }

    /// Ends a choice that is done or withdrawn. Returns the reason for this node's new role once the primary has stopped.
    fn check_choice(&mut self, facts: &Facts<'_>) -> Option<RoleReason> {
        let is_done = self.has_committed();
        let is_withdrawn = facts.is_paused || facts.is_leaving || self.rebuild.is_some();
        let choice = self.forced.choice.as_ref()?;
        if is_done || is_withdrawn || facts.now >= choice.until {
            self.forced.choice = None;
            return None;
        }
        let (primary, _) = choice.awaited.as_ref()?;
        // A primary keeps its own vote until all its parts have stopped.
        let has_released = self.recent_status(facts, primary)?.votes_for.as_ref() != Some(primary);
        let serves = |status: &ReplicaStatus| status.is_holder || status.state() == Some(CopyState::Writable);
        if !has_released || self.recent_copies(facts).any(|(_, status)| serves(status)) {
            return None;
        }
        self.forced.choice.as_mut()?.awaited.take().map(|(_, reason)| reason)
    }
}
