//! Compares the reachable copies of a resource that runs nowhere, for `explain` and `hastmonctl takeover`.
//!
//! The data counts before the records. A node may have lost its record, and with it the only proof that it served alone.

use alloc::vec::Vec;
use core::cmp::Reverse;

use hastmon_replica::Relation;

use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyState, Position, ReplicaStatus};
use crate::resource::{Supervisor, check_contains};
use crate::time::Instant;

/// A node's name and its status.
pub(super) type Heard<'a> = (&'a str, &'a ReplicaStatus);

/// The voters that this node hears, and this node itself with the status `own`.
pub(super) fn heard_nodes<'a>(now: Instant, supervisor: &'a Supervisor, own: &'a ReplicaStatus) -> Vec<Heard<'a>> {
    let mut heard = Vec::new();
    for node in &supervisor.settings().nodes {
        if node == supervisor.inbound().me() {
            heard.push((node.as_str(), own));
        } else if let Some(status) = supervisor.shown_status(now, node) {
            heard.push((node.as_str(), status));
        }
    }
    heard
}

fn files_position(status: &ReplicaStatus) -> Option<Position> {
    status.of_files()?.position()
}

/// The copies that could be promoted, and the best set that any of the nodes knows.
pub(super) struct Comparison<'a> {
    copies: Vec<Heard<'a>>,
    set: Option<&'a InSyncSet>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(heard: &[Heard<'a>]) -> Self {
        let sets = heard.iter().filter_map(|(_, status)| status.set.as_ref());
        let set = sets.reduce(|best, set| if set.outranks(best) { set } else { best });
        let mut copies = heard.to_vec();
        copies.retain(|(_, status)| status.state().is_some_and(CopyState::is_promotable) && !status.lacks_data());
        Self { copies, set }
    }

    fn is_member(&self, (node, status): Heard<'_>) -> bool {
        let member = self.set.and_then(|set| set.member_on(node));
        member.is_some_and(|member| Some(member.copy) == status.copy())
    }

    /// Whether the data shows that the first copy has every write of the second.
    pub(super) fn contains((one, of_one): Heard<'_>, (other, of_other): Heard<'_>) -> bool {
        let Some((ours, theirs)) = of_one.report.as_ref().zip(of_other.report.as_ref()) else { return false };
        let has_files = of_one.files.is_none() || files_position(of_one) >= files_position(of_other);
        let is_diverged = matches!(theirs.relation_to(ours), Relation::Diverged(_));
        (has_files && check_contains((one, ours), (other, theirs), false, "").is_ok())
            || (is_diverged && of_other.adds_to(of_one, true) == Some(false) && of_one.has_more_than(of_other))
    }

    /// Whether the first copy is at least as good as the second.
    fn replaces(&self, one: Heard<'_>, other: Heard<'_>) -> bool {
        if Self::contains(one, other) {
            return true;
        }
        let Some((ours, theirs)) = one.1.report.as_ref().zip(other.1.report.as_ref()) else { return false };
        let Some(record) = &other.1.set else { return false };
        if record.has_unshared_takeover() || record.keeps_whole_copy() {
            return false;
        }
        // The records account for the other copy's writes: they were not acknowledged, or their loss was accepted.
        match (self.is_member(one), self.is_member(other)) {
            (true, false) => !matches!(theirs.relation_to(ours), Relation::Ahead(_)),
            (false, true) => false,
            _ => !record.is_synchronous && check_contains((one.0, ours), (other.0, theirs), true, "").is_ok(),
        }
    }

    /// The nodes with the best copy. If there are several, only an operator can choose between them.
    pub(super) fn best(&self) -> Vec<&'a str> {
        let rank = |copy: Heard<'a>| (self.is_member(copy), Reverse(copy.0));
        let beats = |one: Heard<'a>, other: Heard<'a>| {
            self.replaces(one, other) && (!self.replaces(other, one) || rank(one) > rank(other))
        };
        let mut best = self.copies.clone();
        best.retain(|copy| !self.copies.iter().any(|rival| beats(*rival, *copy)));
        // Three copies can beat each other in a circle.
        let best = if best.is_empty() { &self.copies } else { &best };
        best.iter().map(|(node, _)| *node).collect()
    }

    /// A node whose copy is among the best, and is known to be better than that of `node`.
    pub(super) fn better_than(&self, node: &str) -> Option<&'a str> {
        let own = *self.copies.iter().find(|(name, _)| *name == node)?;
        let best = self.best();
        let is_better = |rival: &&Heard<'a>| self.replaces(**rival, own) && !self.replaces(own, **rival);
        let better = self.copies.iter().filter(|(name, _)| best.contains(name)).find(is_better);
        better.map(|(name, _)| *name).filter(|_| !best.contains(&node))
    }
}
