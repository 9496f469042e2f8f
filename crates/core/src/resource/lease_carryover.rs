//! State other than the lease that survives a change of role: pending commands, and facts
//! about this host and its peers. Makes no decisions.

use super::failover::client_network::ClientNetwork;
use super::failover::failed_start::FailedStart;
use super::failover::images::LastImages;

use crate::config::Resource;
use crate::lease::two_node::is_pair;
use crate::lease::{VoteRequest, Voters};
use crate::role::Quorum;
use crate::role::peer_voter_sets::PeerVoterSets;
use crate::time::Instant;
use crate::types::State;
use crate::worker::protocol::WorkerActivity;

#[derive(Debug, Default)]
pub(super) struct LeaseCarryover {
    /// Set if the worker already exists: its activity and the state of the resource.
    pub(super) adopted: Option<(WorkerActivity, State)>,
    /// A worker has reported to this daemon, so the lease of the previous daemon may have been released.
    pub(super) has_had_worker: bool,
    /// This node has held the lease since it became primary.
    pub(super) has_held: bool,
    /// The service ran here before it became a resource, and may run without the lease until this time.
    pub(super) found_running_until: Option<Instant>,
    /// The parts have been checked at least once.
    pub(super) has_checked_parts: bool,
    /// Whether this node reaches the network of its clients.
    pub(super) network: ClientNetwork,
    pub(super) last_images: LastImages,
    pub(super) failed_start: FailedStart,
    /// This node was eligible when it won the lease.
    pub(super) has_passed_test: bool,
    /// An operator has forced the start.
    pub(super) force: bool,
    /// The voter set on which the primary's lease rests while the configured set may not be activated
    /// (`lease_resume.rs`).
    pub(super) voters: Option<Voters>,
    /// The voter sets that the peers use.
    pub(super) peer_voters: PeerVoterSets,
}

impl LeaseCarryover {
    /// Handles a peer's request for this node's vote. `configured` is the digest of the peer's configured voter set.
    pub(super) fn on_vote_request(&mut self, settings: &Resource, request: &VoteRequest, configured: u64) {
        if is_pair(settings.nodes.len()) && request.has_quorum == Some(true) {
            self.peer_voters.on_renewal(&request.node, request.voters, configured);
        }
    }

    /// Updates the state after a step of the role machine. `is_active` is `false` if that machine is shutting down.
    pub(super) fn update(&mut self, settings: &Resource, quorum: &Quorum, is_active: bool) {
        self.has_held |= is_active && quorum.permit().is_some() && !quorum.is_forced();
        self.peer_voters.update(&quorum.peer_voter_sets, &settings.nodes);
    }

    /// Whether the service ran here before it became a resource, and the first election is not over.
    pub(super) fn was_found_running(&self, now: Instant) -> bool {
        !self.has_held && self.found_running_until.is_some_and(|until| now < until)
    }
}
