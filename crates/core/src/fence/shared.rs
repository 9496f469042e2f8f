//! Fencing state shared by all resources of a node. The fence script affects a whole host, whichever resource runs it.
//!
//! Two partitioned hosts that each hold some resources would fence each other at the same moment. This module decides
//! which host goes first, with the same result on both, and for which resources one run of the script counts.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use crate::config::Resource;
use crate::lease::two_node::head_start;
use crate::lease::with_drift;
use crate::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct SharedFence {
    /// The two-node resources that currently have a holder.
    held: BTreeMap<String, PairResource>,
    /// For each node: when it was last heard, and whether its latest reply said that its daemon is shutting down.
    heard: BTreeMap<String, (Instant, bool)>,
    /// The latest run of each shared script for each node. A power switch accepts few clients at a time, and a dead
    /// host may have held a thousand resources.
    runs: Vec<FenceRun>,
}

#[derive(Debug)]
struct PairResource {
    peer: String,
    held_by_peer: bool,
    /// The time after a partition within which a holder that goes first has fenced its peer.
    fences_within: Duration,
}

/// A run of a fence script. It counts for all resources that share the script.
#[derive(Debug)]
pub(crate) struct FenceRun {
    script: String,
    node: String,
    pub(crate) resource: String,
    pub(crate) began: Instant,
    pub(crate) stage: FenceRunStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FenceRunStage {
    Running,
    Failed(Instant),
    Off(Instant),
}

fn shared_script(settings: &Resource) -> Option<&str> {
    settings.fence.as_deref().filter(|_| settings.fence_shared)
}

impl SharedFence {
    /// Records the peer and the current holder of a two-node resource. `held` is `None` if there is no holder.
    pub(crate) fn set_holder(&mut self, settings: &Resource, held: Option<(&str, &str)>) {
        let Some((other, holder)) = held else {
            self.held.remove(&settings.name);
            return;
        };
        let (held_by_peer, fences_within) = (other == holder, with_drift(settings.lease) + head_start(settings));
        match self.held.get_mut(&settings.name).filter(|known| known.peer == other) {
            Some(known) => (known.held_by_peer, known.fences_within) = (held_by_peer, fences_within),
            None => {
                _ = self.held.insert(
                    settings.name.clone(),
                    PairResource { peer: other.to_string(), held_by_peer, fences_within },
                )
            }
        }
    }

    /// Records that the peer's lease for a resource is longer than the local one by `extra`. Follows `set_holder`.
    pub(crate) fn add_wait(&mut self, resource: &str, extra: Duration) {
        if let Some(held) = self.held.get_mut(resource) {
            held.fences_within += extra;
        }
    }

    fn held(&self, other: &str, held_by_peer: bool) -> impl Iterator<Item = &PairResource> {
        self.held.values().filter(move |held| held.peer == other && held.held_by_peer == held_by_peer)
    }

    /// The time after a partition within which `peer`, if it goes first, has fenced this host for a resource that it
    /// holds.
    pub(crate) fn fences_within(&self, other: &str) -> Option<Duration> {
        self.held(other, true).map(|held| held.fences_within).min()
    }

    /// Whether this node fences before `peer`: it holds more of their two-node resources, or equally many and its name
    /// sorts first. `None` if neither holds any.
    pub(crate) fn goes_first(&self, me: &str, other: &str) -> Option<bool> {
        let (ours, theirs) = (self.held(other, false).count(), self.held(other, true).count());
        (ours + theirs > 0).then(|| ours > theirs || (ours == theirs && me < other))
    }

    /// Records a message from `node`, for any resource. `is_stopping` is whether its daemon is shutting down, if the
    /// message says so. Nodes that no resource listens for are not stored.
    pub(crate) fn note_heard(&mut self, now: Instant, node: &str, is_stopping: Option<bool>) {
        self.heard.get_mut(node).into_iter().for_each(|heard| *heard = (now, is_stopping.unwrap_or(heard.1)));
    }

    /// Whether the latest reply of `node` said that its daemon is shutting down in order.
    pub(crate) fn has_shut_down(&self, node: &str) -> bool {
        self.heard.get(node).is_some_and(|(_, is_stopping)| *is_stopping)
    }

    /// Returns when `node` was last heard. The first call starts tracking the node.
    pub(crate) fn listen_for(&mut self, node: &str) -> Instant {
        self.heard.get(node).copied().unwrap_or_else(|| *self.heard.entry(node.to_string()).or_default()).0
    }

    /// Records that a resource runs its fence script for `node`.
    pub(crate) fn begin_run(&mut self, now: Instant, settings: &Resource, node: &str) {
        let Some(script) = shared_script(settings) else { return };
        self.runs.retain(|run| run.script != script || run.node != node);
        let (script, node, resource) = (script.to_string(), node.to_string(), settings.name.clone());
        self.runs.push(FenceRun { script, node, resource, began: now, stage: FenceRunStage::Running });
    }

    /// Records that the script has exited or was skipped. Returns whether other resources may now treat the node as
    /// fenced.
    pub(crate) fn end_run(&mut self, now: Instant, resource: &str, node: &str, is_off: bool) -> bool {
        let is_match =
            |run: &&mut FenceRun| run.resource == resource && run.node == node && run.stage == FenceRunStage::Running;
        let Some(run) = self.runs.iter_mut().find(is_match) else { return false };
        run.stage = if is_off { FenceRunStage::Off(now) } else { FenceRunStage::Failed(now) };
        is_off
    }

    /// The latest run for `node` that counts for this resource.
    pub(crate) fn last_run(&self, settings: &Resource, node: &str) -> Option<&FenceRun> {
        self.runs.iter().find(|run| Some(run.script.as_str()) == shared_script(settings) && run.node == node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fence::tests::named;

    #[test]
    fn two_holders_agree_who_fences_first_despite_resources_with_a_third_node() {
        let (mut on_a, mut on_b) = (SharedFence::default(), SharedFence::default());
        on_a.set_holder(&named("dns"), Some(("c", "a")));
        let mut first = |holders: &[(&str, Option<&str>)]| {
            for (resource, holder) in holders {
                on_a.set_holder(&named(resource), Some("b").zip(*holder));
                on_b.set_holder(&named(resource), Some("a").zip(*holder));
            }
            (on_a.goes_first("a", "b"), on_b.goes_first("b", "a"))
        };
        assert_eq!(first(&[("web", None)]), (None, None), "nobody holds anything");
        assert_eq!(first(&[("web", Some("a"))]), (Some(true), Some(false)));
        assert_eq!(first(&[("db", Some("b"))]), (Some(true), Some(false)), "as many: by name");
        assert_eq!(first(&[("mail", Some("b"))]), (Some(false), Some(true)));
        assert_eq!(first(&[("mail", None), ("db", Some("a"))]), (Some(true), Some(false)));
    }
}
