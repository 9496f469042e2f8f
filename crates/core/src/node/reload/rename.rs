//! Handles renamed resources. If a reload adds a resource and removes another with the same script or a common part, they
//! may be the same service. Votes are counted by name, so the new resource could start while the old one is still running.
//! This module decides when such a reload is refused, and when this node begins to vote for the new name: once the old
//! resource has ended here and its vote is free.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use crate::config::{Part, Program, Resource};
use crate::node::Daemon;
use crate::node::step::DaemonStep;
use crate::pause::renamed_too_early;
use crate::reload_plan::Definitions;
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::Role;

/// The kind and identity of each part that must not run twice. A script is left out, because it may serve many resources.
fn identities(program: &Program) -> impl Iterator<Item = (&'static str, String)> {
    let parts: &[Part] = if let Program::Parts(parts) = program { parts } else { &[] };
    parts.iter().map(Part::plain).filter_map(|part| match part {
        Part::Process(_) | Part::Ocf { .. } => Some(("this part", part.to_string())),
        _ => part.exclusive_key(),
    })
}

/// Values by the script or parts of their resource.
#[derive(Debug)]
struct ByProgram<'a, T> {
    whole: BTreeMap<&'a Program, T>,
    parts: BTreeMap<(&'static str, String), T>,
}

impl<'a, T: Copy> ByProgram<'a, T> {
    fn new(all: impl Iterator<Item = (&'a Program, T)>) -> Self {
        let whole: BTreeMap<_, _> = all.collect();
        let parts = whole.iter().flat_map(|(program, value)| identities(program).map(|part| (part, *value))).collect();
        Self { whole, parts }
    }

    /// The value of a resource that may be the same service as `program`.
    fn similar_to(&self, program: &Program) -> Option<T> {
        self.whole.get(program).or_else(|| identities(program).find_map(|part| self.parts.get(&part))).copied()
    }
}

fn may_be_same_service(one: &Program, other: &Program) -> bool {
    one == other || identities(one).any(|part| identities(other).any(|theirs| theirs == part))
}

/// The resources that are being removed.
#[derive(Debug)]
pub(super) struct RemovedResources<'a>(ByProgram<'a, &'a Supervisor>);

impl<'a> RemovedResources<'a> {
    pub(crate) fn new(leaving: impl Iterator<Item = &'a Supervisor>) -> Self {
        Self(ByProgram::new(leaving.map(|old| (old.program(), old))))
    }

    /// Whether `new` renames a service that ran on this node last. It then starts here, and not on the preferred node.
    pub(super) fn ran_here(&self, new: &Resource) -> bool {
        let may_start = new.role_on_start == Role::Secondary && new.auto_takeover && new.replication.is_none();
        may_start && self.0.whole.get(&new.exec).is_some_and(|old| old.was_stopped_as_primary())
    }

    /// Returns the name of a removed resource that `new` may be a rename of.
    pub(super) fn old_name(&self, new: &Resource) -> Option<&'a str> {
        Some(&self.0.similar_to(&new.exec)?.settings().name)
    }
}

impl Daemon {
    /// The resources that `wanted` seems to rename, each with its new name.
    pub(super) fn renames<'a>(&'a self, wanted: &'a Definitions) -> impl Iterator<Item = (&'a Supervisor, &'a String)> {
        let added = wanted.iter().rev().filter(|(name, _)| self.find(name).is_none());
        let added = ByProgram::new(added.map(|(name, new)| (&new.exec, name)));
        let removed =
            self.resources.iter().filter(|old| !old.is_leaving() && !wanted.contains_key(&old.settings().name));
        removed.filter_map(move |old| Some((old, added.similar_to(old.program())?)))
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
            let like = gone.iter().filter(|old| may_be_same_service(old.program(), &new.settings().exec));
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
