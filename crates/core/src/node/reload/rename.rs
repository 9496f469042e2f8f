//! Handles renamed resources. If a reload adds a resource and removes another with the same script or parts, they may
//! be the same service. Votes are counted by name, so the new resource could start while the old one is still running.
//! This module decides when such a reload is refused, and when this node begins to vote for the new name: once the old
//! resource has ended here and its vote is free.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::{Program, Resource};
use crate::node::Daemon;
use crate::node::step::DaemonStep;
use crate::pause::renamed_too_early;
use crate::reload_plan::Definitions;
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::Role;

/// The resources that are being removed, by their script or parts.
#[derive(Debug)]
pub(super) struct RemovedResources<'a>(BTreeMap<&'a Program, &'a Supervisor>);

impl<'a> RemovedResources<'a> {
    pub(crate) fn new(leaving: impl Iterator<Item = &'a Supervisor>) -> Self {
        Self(leaving.map(|old| (old.program(), old)).collect())
    }

    /// Whether `new` renames a service that ran on this node last. It then starts here, and not on the preferred node.
    pub(super) fn ran_here(&self, new: &Resource) -> bool {
        let may_start = new.role_on_start == Role::Secondary && new.auto_takeover && new.replication.is_none();
        may_start && self.0.get(&new.exec).is_some_and(|old| old.was_stopped_as_primary())
    }

    /// Returns the name of a removed resource that `new` may be a rename of.
    pub(super) fn old_name(&self, new: &Resource) -> Option<&'a str> {
        Some(&self.0.get(&new.exec)?.settings().name)
    }
}

impl Daemon {
    /// The resources that `wanted` seems to rename, each with its new name.
    pub(super) fn renames<'a>(&'a self, wanted: &'a Definitions) -> impl Iterator<Item = (&'a Supervisor, &'a String)> {
        let added = wanted.iter().rev().filter(|(name, _)| self.find(name).is_none());
        let added: BTreeMap<_, _> = added.map(|(name, new)| (&new.exec, name)).collect();
        let removed =
            self.resources.iter().filter(|old| !old.is_leaving() && !wanted.contains_key(&old.settings().name));
        removed.filter_map(move |old| Some((old, *added.get(old.program())?)))
    }

    /// Returns why a reload is refused if it renames a resource with pinned votes too early.
    pub(super) fn why_not_rename(&self, now: Instant, wanted: &Definitions) -> Option<String> {
        self.renames(wanted)
            .find_map(|(old, new)| Some(renamed_too_early(&old.settings().name, new, old.node_to_rename_first(now)?)))
    }

    /// Updates the resources that wait for their old name to end, after those in `gone` have ended or a reload has
    /// restored some.
    pub(in crate::node) fn check_renames(&mut self, step: &mut DaemonStep<'_>, gone: &[Supervisor]) {
        let mut waiting =
            self.resources.iter().enumerate().filter(|(_, new)| new.inbound().predecessor().is_some()).peekable();
        if waiting.peek().is_none() {
            return;
        }
        let removed = RemovedResources::new(self.resources.iter().filter(|old| old.is_leaving()));
        let next = waiting.map(|(at, new)| {
            let like = gone.iter().filter(|old| *old.program() == new.settings().exec);
            let left = like.filter_map(|old| Some(old.inbound().bound(step.now)?.left)).max();
            let old = Some(removed.old_name(new.settings())).filter(|old| *old != new.inbound().predecessor());
            (at, left, old.map(|old| old.map(String::from)))
        });
        for (at, left, old) in next.collect::<Vec<_>>() {
            self.resources
                .get_untracked(at)
                .into_iter()
                .for_each(|new| new.inherit_vote(left.map(|left| step.now + left)));
            if let Some(old) = old {
                self.with_resource(step, at, |new, cx| new.vote_after(cx, old));
            }
        }
    }
}

#[cfg(test)]
mod tests;
