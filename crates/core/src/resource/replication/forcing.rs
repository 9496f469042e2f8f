//! Forced promotions of a replicated resource: whether one is in effect, and the choice of a disputed copy while another
//! primary runs. That primary stops first, so the resource does not run twice.

use alloc::string::String;

use super::{Facts, Replicas};
use crate::event::RoleReason;
use crate::lease::in_sync::InSyncSet;
use crate::lease::in_sync::voter::Forcing;
use crate::replication::{CopyState, ReplicaStatus};
use crate::time::{Duration, Instant};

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

    /// The circumstances in which this node's voter receives the set in `status`.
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

    /// Handles `role --force primary` while another primary runs. Returns whether this copy is to replace that primary's.
    pub(in crate::resource) fn choose_own_copy(&mut self, facts: &Facts<'_>, reason: &RoleReason) -> bool {
        let is_readable = self.report().is_some_and(|own| own.position.is_some());
        let Some((primary, _)) = self.leader(facts).filter(|_| self.is_disputed() && is_readable) else { return false };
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
            self.forced.at = Some(facts.now);
        } else if self.forced.at.is_some() && self.leader(facts).is_some() {
            self.forced.at = None;
        }
        self.forced.was_in_effect = facts.runs_by_force;
        let is_done = self.lead.as_ref().is_some_and(|lead| lead.holder.committed().is_some());
        let is_withdrawn = facts.is_paused || facts.is_leaving || self.rebuild.is_some();
        self.forced.choice.take_if(|choice| is_done || is_withdrawn || facts.now >= choice.until);
        let (primary, _) = self.forced.choice.as_ref()?.awaited.as_ref()?;
        // A primary keeps its own vote until all its parts have stopped.
        let has_released = self.recent_status(facts, primary)?.votes_for.as_ref() != Some(primary);
        let serves = |status: &ReplicaStatus| status.is_holder || status.state() == Some(CopyState::Writable);
        if !has_released || self.recent_copies(facts).any(|(_, status)| serves(status)) {
            return None;
        }
        self.forced.choice.as_mut()?.awaited.take().map(|(_, reason)| reason)
    }
}
