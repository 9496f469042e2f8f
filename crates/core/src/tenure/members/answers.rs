//! Read-only queries of the peers' latest replies.

use alloc::string::String;

use super::Members;
use super::member::Member;
use crate::config::{Address, Resource};
use crate::fence::{Testimony, Witness};
use crate::fitness::{NoTakeover, Unfit};
use crate::pause::Pause;
use crate::reason::{NoContact, Reason};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::peer::Heard;

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl Members {
    /// The reachable peers, each with its latest reply.
    pub(crate) fn answers(&self) -> impl Iterator<Item = (&str, &Heard)> {
        self.list.iter().filter_map(|member| member.node.as_deref().zip(member.heard.as_ref()))
    }

    /// The configured addresses of the nodes in reach.
    pub(crate) fn connected_addresses(&self) -> impl Iterator<Item = &Address> {
        self.list.iter().filter(|member| member.heard.is_some()).map(|member| &member.address)
    }

    pub(crate) fn heard_of(&self, node: &str) -> Option<&Heard> {
        Some(self.answers().find(|(of, _)| *of == node)?.1)
    }

    /// The number of voters.
    #[must_use]
    pub fn voters(&self) -> u32 {
        count(self.claim.voters().len())
    }

    /// The number of reachable voters, including this node.
    #[must_use]
    pub fn in_reach(&self) -> u32 {
        count(self.reachable())
    }

    /// The number of voters that a new role machine would reach. This omits peers that are connected only with outdated
    /// settings and could not be reached with the current ones.
    pub(crate) fn in_reach_anew(&self) -> u32 {
        let outdated = self
            .list
            .iter()
            .filter(|member| member.is_outdated && member.heard.is_some() && member.unreached.why().is_some());
        self.in_reach().saturating_sub(count(outdated.count()))
    }

    /// The number of votes that this node has.
    #[must_use]
    pub fn votes(&self) -> u32 {
        count(self.claim.votes(self.looked))
    }

    /// The number of votes pinned to this node.
    #[must_use]
    pub fn kept(&self) -> u32 {
        count(self.claim.kept())
    }

    /// The unreachable peers for which a reason is known, each with that reason.
    pub(crate) fn unreached(&self, settings: &Resource) -> impl Iterator<Item = (String, &Reason<NoContact>)> {
        self.list.iter().filter_map(|member| member.why_missing(settings))
    }

    /// Whether a node's daemon refuses the session, usually because its configuration does not have the resource.
    pub(crate) fn is_refused_by(&self, settings: &Resource, node: &str) -> bool {
        self.unreached(settings).any(|(missing, why)| missing == node && why.kind == NoContact::Refused)
    }

    /// For each reachable peer, what would keep it from voting or taking over if the primary failed.
    pub(crate) fn unfit(&self) -> impl Iterator<Item = (&str, Unfit)> {
        let needs = (self.role == Role::Secondary).then(|| self.claim.voters().digest());
        self.list.iter().filter_map(move |member| member.unfit(self.claim.me(), needs))
    }

    /// The reason that a peer reports for not being able to take over.
    pub(crate) fn why_no_takeover(&self, node: &str) -> Option<&Reason<NoTakeover>> {
        self.heard_of(node)?.unfit.takeover.as_ref()
    }

    /// Whether a peer is waiting for a start slot for the resource.
    pub(crate) fn turn_awaited(&self) -> bool {
        self.answers().any(|(_, heard)| heard.waits_for_turn)
    }

    /// Whether a peer knows this version of the pause flag.
    pub(crate) fn knows_of(&self, node: &str, pause: &Pause) -> bool {
        self.heard_of(node).and_then(|heard| heard.pause.as_ref()).is_some_and(|known| known.is(pause))
    }

    /// The holder of the lease, as far as the peers know.
    pub(crate) fn renewed_by(&self) -> Option<&str> {
        self.answers().find(|(_, heard)| heard.bound_holds)?.1.bound.as_deref()
    }

    /// The peer that most recently replied that it is primary and runs the resource, with the time of that reply.
    pub(crate) fn primary_answered(&self) -> Option<(Instant, &str)> {
        let runs = self.witnesses().filter(|other| other.heard.is_some_and(Heard::says_it_runs));
        runs.map(|other| (other.answered, other.node)).max()
    }

    /// All peers that have ever replied, with their evidence for fencing decisions.
    pub(crate) fn witnesses(&self) -> impl Iterator<Item = Witness<'_>> {
        self.list.iter().filter_map(Member::witness)
    }

    /// The peers' reports about which nodes they cannot reach.
    pub(crate) fn testimony(&self, now: Instant, settings: &Resource) -> Testimony {
        Testimony::of(now, settings, self.claim.voters().digest(), self.witnesses())
    }
}
