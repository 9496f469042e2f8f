//! The lease state that is passed to the next role machine: what was won or ordered for it, and what earlier role
//! machines learned. Makes no decisions.

use super::parts::network::ClientNetwork;
use alloc::string::String;

use crate::config::Resource;
use crate::guardian::words::Is;
use crate::lease::counts::Counts;
use crate::lease::{Ask, Budget, Grant, Voters};
use crate::pair::is_pair;
use crate::tenure::Members;
use crate::types::State;

#[derive(Debug, Default)]
pub(super) struct Next {
    /// A lease that was won for the next role machine.
    pub(super) grant: Option<Grant>,
    /// Set if the worker already exists: its activity and the state of the resource.
    pub(super) adopted: Option<(Is, State)>,
    /// The stop budget of the most recently held lease, as promised to the voters.
    pub(super) promised: Option<Budget>,
    /// This node has held the lease since it became primary.
    pub(super) has_held: bool,
    /// The parts have been checked at least once.
    pub(super) has_checked_parts: bool,
    /// Whether this node reaches the network of its clients.
    pub(super) network: ClientNetwork,
    /// This node was eligible when it won that lease.
    pub(super) has_passed_test: bool,
    /// An operator has forced the start.
    pub(super) force: bool,
    /// An absent node whose vote the primary has assumed.
    pub(super) stood_for: Option<String>,
    /// The voter set on which the primary's lease rests while the configured set may not be activated
    /// (`lease_resume.rs`).
    pub(super) voters: Option<Voters>,
    /// The highest epoch that any role machine has heard of.
    pub(super) highest: u64,
    /// The voter sets that the peers use.
    pub(super) counts: Counts,
}

impl Next {
    /// Handles a peer's request for this node's vote. `told` is the digest of the peer's configured voter set.
    pub(super) fn on_ask(&mut self, settings: &Resource, ask: &Ask, told: u64) {
        if is_pair(settings.nodes.len()) && ask.carried == Some(true) {
            self.counts.on_renewal(&ask.node, ask.voters, told);
        }
    }

    /// Updates the state after a step of the role machine. `goes_on` is `false` if that machine is shutting down.
    pub(super) fn note(&mut self, settings: &Resource, members: &Members, goes_on: bool) {
        let permit = members.permit();
        self.highest = self.highest.max(members.highest());
        self.promised = permit.map(|permit| permit.budget).or(self.promised);
        self.has_held |= goes_on && permit.is_some() && !members.is_forced();
        self.stood_for = members.stands_for().map(String::from);
        self.counts.update(&members.counts, &settings.nodes);
    }
}
