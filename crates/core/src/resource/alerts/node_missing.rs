//! Alerts about nodes that a primary has not reached for a long time. The resource keeps running without them, so their
//! loss could go unnoticed until the next node fails.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::event::Event;
use crate::lease::Voters;
use crate::resource::context::Context;
use crate::resource::facts::Facts;
use crate::time::{Duration, Instant};
use crate::types::Role;

/// How long a node must be missing before the alert. A host that reboots or is updated returns sooner.
const ALERT_DELAY: Duration = Duration::from_secs(10 * 60);

/// For each missing node, since when it has been missing; `None` once the alert has been logged.
#[derive(Debug, Default)]
pub(in crate::resource) struct NodeMissingAlert(BTreeMap<String, Option<Instant>>);

/// The nodes that this primary does not reach.
pub(in crate::resource) fn missing_nodes(facts: &Facts<'_>) -> Vec<String> {
    // During a pause, nodes are stopped on purpose.
    let is_watching = facts.role == Role::Primary && !facts.is_paused && !facts.is_leaving;
    match facts.quorum() {
        Some(quorum) if is_watching => quorum.unreachable(facts.settings).map(|(node, _)| node).collect(),
        _ => Vec::new(),
    }
}

impl NodeMissingAlert {
    pub(in crate::resource) fn deadline(&self) -> Option<Instant> {
        self.0.values().flatten().min().map(|since| *since + ALERT_DELAY)
    }

    /// Records the result of [`missing_nodes`].
    pub(in crate::resource) fn update(&mut self, now: Instant, missing: Vec<String>) {
        self.0.retain(|node, _| missing.contains(node));
        for node in missing {
            self.0.entry(node).or_insert(Some(now));
        }
    }

    /// Logs the alert once for each node, until that node returns.
    pub(in crate::resource) fn log_due(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        for (node, since) in &mut self.0 {
            if since.take_if(|since| cx.now >= *since + ALERT_DELAY).is_none() {
                continue;
            }
            let in_reach = facts.quorum().map_or(0, |quorum| quorum.reachable_voters());
            let is_last = usize::try_from(in_reach).unwrap_or(usize::MAX) <= Voters::of(facts.settings).quorum();
            cx.event(facts.settings, Event::NodeMissed { node: node.clone(), span: ALERT_DELAY, is_last });
        }
    }
}
