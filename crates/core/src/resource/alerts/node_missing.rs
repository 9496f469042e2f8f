//! Alerts about nodes that a primary has not reached for a long time. The resource keeps running without them, so their
//! loss could go unnoticed until the next node fails.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::event::Event;
use crate::lease::Voters;
use crate::resource::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// How long a node must be missing before the alert. A host that reboots or is updated returns sooner.
const ALERT_DELAY: Duration = Duration::from_secs(10 * 60);

/// For each missing node, since when it has been missing; `None` once the alert has been logged.
#[derive(Debug, Default)]
pub(in crate::resource) struct NodeMissingAlert(BTreeMap<String, Option<Instant>>);

impl NodeMissingAlert {
    pub(in crate::resource) fn deadline(&self) -> Option<Instant> {
        self.0.values().flatten().min().map(|since| *since + ALERT_DELAY)
    }
}

impl Supervisor {
    /// Updates the set of unreachable nodes.
    pub(in crate::resource) fn update_missing_nodes(&mut self, now: Instant) {
        // During a pause, nodes are stopped on purpose.
        let is_watching = self.role == Role::Primary && !self.is_paused() && !self.leaving;
        let quorum = self.current.quorum().filter(|_| is_watching);
        let missing: Vec<_> = quorum.into_iter().flat_map(|quorum| quorum.unreachable(&self.settings)).collect();
        self.missing_alert.0.retain(|node, _| missing.iter().any(|(missing, _)| missing == node));
        missing.iter().for_each(|(node, _)| _ = self.missing_alert.0.entry(node.clone()).or_insert(Some(now)));
    }

    /// Logs the alert once for each node, until that node returns.
    pub(in crate::resource) fn log_missing_nodes(&mut self, cx: &mut Context<'_>) {
        let is_long = |since: &&mut Option<Instant>| since.is_some_and(|since| cx.now >= since + ALERT_DELAY);
        let due = self.missing_alert.0.iter_mut().filter(|(_, since)| is_long(since));
        let due: Vec<String> = due.map(|(node, since)| (node.clone(), since.take()).0).collect();
        if due.is_empty() {
            return;
        }
        let in_reach = self.quorum().map_or(0, |lease| lease.reachable_voters());
        let is_last = usize::try_from(in_reach).unwrap_or(usize::MAX) <= Voters::of(&self.settings).quorum();
        due.into_iter().for_each(|node| self.event(cx, Event::NodeMissed { node, span: ALERT_DELAY, is_last }));
    }
}
