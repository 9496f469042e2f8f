//! What the other nodes have answered last. Changes nothing.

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
    /// The nodes in reach, each with its last answer.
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

    /// How many nodes vote.
    #[must_use]
    pub fn voters(&self) -> u32 {
        count(self.claim.voters().len())
    }

    /// How many of them are in reach, this one included.
    #[must_use]
    pub fn in_reach(&self) -> u32 {
        count(self.reachable())
    }

    /// How many a new tenure would reach: none that is connected by settings which this node does not share any more.
    pub(crate) fn in_reach_anew(&self) -> u32 {
        let outdated = self
            .list
            .iter()
            .filter(|member| member.is_outdated && member.heard.is_some() && member.unreached.why().is_some());
        self.in_reach().saturating_sub(count(outdated.count()))
    }

    /// How many votes this node has.
    #[must_use]
    pub fn votes(&self) -> u32 {
        count(self.claim.votes(self.looked))
    }

    /// How many are kept for it.
    #[must_use]
    pub fn kept(&self) -> u32 {
        count(self.claim.kept())
    }

    /// The nodes that are not in reach, and why, as far as that was told.
    pub(crate) fn unreached(&self, settings: &Resource) -> impl Iterator<Item = (String, &Reason<NoContact>)> {
        self.list.iter().filter_map(|member| member.why_missing(settings))
    }

    /// Whether the daemon of a node turns this one away: as a rule its file does not have the resource.
    pub(crate) fn is_refused_by(&self, settings: &Resource, node: &str) -> bool {
        self.unreached(settings).any(|(missing, why)| missing == node && why.kind == NoContact::Refused)
    }

    /// What keeps each node in reach from its part when a primary fails.
    pub(crate) fn unfit(&self) -> impl Iterator<Item = (&str, Unfit)> {
        let needs = (self.role == Role::Secondary).then(|| self.claim.voters().digest());
        self.list.iter().filter_map(move |member| member.unfit(self.claim.me(), needs))
    }

    /// Why a node would not take over, as it says.
    pub(crate) fn why_no_takeover(&self, node: &str) -> Option<&Reason<NoTakeover>> {
        self.heard_of(node)?.unfit.takeover.as_ref()
    }

    /// A node waits for its turn to start the resource.
    pub(crate) fn turn_awaited(&self) -> bool {
        self.answers().any(|(_, heard)| heard.waits_for_turn)
    }

    /// Whether a node knows of this pause, or of this end of one.
    pub(crate) fn knows_of(&self, node: &str, pause: &Pause) -> bool {
        self.heard_of(node).and_then(|heard| heard.pause.as_ref()).is_some_and(|known| known.is(pause))
    }

    /// Who has the lease, as far as other nodes know.
    pub(crate) fn renewed_by(&self) -> Option<&str> {
        self.answers().find(|(_, heard)| heard.bound_holds)?.1.bound.as_deref()
    }

    /// When a node has last answered that it is primary and runs the resource, and which.
    pub(crate) fn primary_answered(&self) -> Option<(Instant, &str)> {
        let runs = self.witnesses().filter(|other| other.heard.is_some_and(Heard::says_it_runs));
        runs.map(|other| (other.answered, other.node)).max()
    }

    /// All that have ever answered.
    pub(crate) fn witnesses(&self) -> impl Iterator<Item = Witness<'_>> {
        self.list.iter().filter_map(Member::witness)
    }

    /// Whom they miss.
    pub(crate) fn testimony(&self, now: Instant, settings: &Resource) -> Testimony {
        Testimony::of(now, settings, self.claim.voters().digest(), self.witnesses())
    }
}
