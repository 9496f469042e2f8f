//! What the next tenure is told of the lease: what was won or ordered for it, and what the tenures before it have heard. Decides nothing.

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
    /// A lease that was won for it.
    pub(super) grant: Option<Grant>,
    /// Its guardian is there already, and is doing this.
    pub(super) adopted: Option<(Is, State)>,
    /// The end of the lease that was held last, as the voters were promised.
    pub(super) promised: Option<Budget>,
    /// This node has had the lease since it is primary.
    pub(super) has_held: bool,
    /// The parts have been checked at least once.
    pub(super) has_checked_parts: bool,
    /// Whether this node reaches the network of its clients.
    pub(super) network: ClientNetwork,
    /// This node was eligible when it won that lease.
    pub(super) has_passed_test: bool,
    /// An operator answers for it.
    pub(super) force: bool,
    /// A node whose vote the primary has had though it is away.
    pub(super) stood_for: Option<String>,
    /// The voters by which the primary holds its lease, while those of the file may not come into force (`inherited.rs`).
    pub(super) voters: Option<Voters>,
    /// The highest epoch that the tenures have heard of.
    pub(super) highest: u64,
    /// Which voters the other nodes count.
    pub(super) counts: Counts,
}

impl Next {
    /// Another node asks for the vote of this one. `told`: the voters of its file.
    pub(super) fn on_ask(&mut self, settings: &Resource, ask: &Ask, told: u64) {
        if is_pair(settings.nodes.len()) && ask.carried == Some(true) {
            self.counts.on_renewal(&ask.node, ask.voters, told);
        }
    }

    /// After a turn of the tenure. `goes_on`: that is not being ended.
    pub(super) fn note(&mut self, settings: &Resource, members: &Members, goes_on: bool) {
        let permit = members.permit();
        self.highest = self.highest.max(members.highest());
        self.promised = permit.map(|permit| permit.budget).or(self.promised);
        self.has_held |= goes_on && permit.is_some() && !members.is_forced();
        self.stood_for = members.stands_for().map(String::from);
        self.counts.update(&members.counts, &settings.nodes);
    }
}
