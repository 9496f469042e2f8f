//! Keeps a resource from moving back and forth for a failure that the nodes share, such as a bad job in a queue.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString as _};

use crate::eligibility::is_eligible_peer;
use crate::role::quorum::Quorum;
use crate::time::{Duration, Instant};

/// After the resource has stayed up here for this time, a failure is a new one. A crash loop has a shorter run.
const PROVEN_AFTER: Duration = Duration::from_secs(150);
/// A resource of which nothing serves tries a peer again this long after the peer's hold-off. A move interrupts nobody
/// then, and the cause may have been removed there.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The same time if some of it still runs. That part may be useless alone, and the nodes may have different faults.
const INTERRUPT_AFTER: Duration = Duration::from_secs(10 * 60);

/// The peers on which the resource failed before it came to this node.
#[derive(Debug, Default)]
pub(super) struct FailedPeers {
    nodes: BTreeSet<String>,
    /// When a peer last reported that it had given up.
    reported_at: Instant,
    up_since: Option<Instant>,
}

impl FailedPeers {
    /// Reads the peers' reports. `is_up`: the resource runs here.
    pub(super) fn observe(&mut self, now: Instant, is_up: bool, quorum: &Quorum) {
        for (node, _) in quorum.replies().filter(|(_, reply)| reply.readiness.has_given_up) {
            self.nodes.insert(node.to_string());
            self.reported_at = now;
        }
        // A peer that was away, or has found a fault of its own, may be repaired when it is ready again.
        self.nodes.retain(|node| quorum.reply_of(node).is_some_and(|reply| reply.readiness.parts.is_none()));
        if self.up_since.is_some_and(|since| now.since(since) >= PROVEN_AFTER) {
            self.nodes.clear();
        }
        self.up_since = is_up.then(|| self.up_since.unwrap_or(now));
    }

    /// Whether a move may help. `has_service`: a move would interrupt something that still serves here.
    /// `is_machine`: all its programs and settings move with it, so a second try on a peer would end like the first.
    pub(super) fn allows_move(&self, now: Instant, has_service: bool, is_machine: bool, quorum: &Quorum) -> bool {
        let has_untried = quorum.replies().any(|(node, reply)| is_eligible_peer(reply) && !self.nodes.contains(node));
        let pause = if has_service { INTERRUPT_AFTER } else { RETRY_AFTER };
        self.nodes.is_empty() || (!has_service && has_untried) || (!is_machine && now.since(self.reported_at) >= pause)
    }

    pub(super) fn first(&self) -> Option<&str> {
        self.nodes.first().map(String::as_str)
    }
}
