//! Read-only queries of the peers' latest replies.

use alloc::string::String;

use super::Quorum;
use super::peer::QuorumPeer;
use crate::config::{Address, Resource};
use crate::fence::{MissReports, PeerObservation};
use crate::io::session::{Contact, SessionId};
use crate::pause::Pause;
use crate::readiness::{NoFailover, Readiness};
use crate::reason::{NoContact, Reason};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::peer::HeartbeatReply;

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl Quorum {
    /// The reachable peers, each with its latest reply.
    pub(crate) fn replies(&self) -> impl Iterator<Item = (&str, &HeartbeatReply)> {
        self.peers.iter().filter_map(|peer| peer.node.as_deref().zip(peer.reply.as_ref()))
    }

    /// The number of reachable peers that have replied after this time.
    pub(crate) fn replies_since(&self, since: Instant) -> usize {
        self.peers.iter().filter(|peer| peer.reply.is_some() && peer.replied_at >= since).count()
    }

    /// The configured addresses of the nodes in reach.
    pub(crate) fn connected_addresses(&self) -> impl Iterator<Item = &Address> {
        self.peers.iter().filter(|peer| peer.reply.is_some()).map(|peer| &peer.address)
    }

    /// The peer at the other end of a session.
    pub(crate) fn node_of(&self, session: SessionId) -> Option<&str> {
        self.peers.iter().find(|peer| peer.has_session(session))?.node.as_deref()
    }

    pub(crate) fn reply_of(&self, node: &str) -> Option<&HeartbeatReply> {
        Some(self.replies().find(|(of, _)| *of == node)?.1)
    }

    /// The number of voters.
    #[must_use]
    pub fn voters(&self) -> u32 {
        count(self.lease.claim.voters().len())
    }

    /// The number of reachable voters, including this node.
    #[must_use]
    pub fn reachable_voters(&self) -> u32 {
        count(self.reachable())
    }

    /// The number of voters that a new role machine would reach. This omits peers that are connected only with outdated
    /// settings and could not be reached with the current ones.
    pub(crate) fn reachable_after_restart(&self) -> u32 {
        let outdated = self
            .peers
            .iter()
            .filter(|peer| peer.is_outdated && peer.reply.is_some() && peer.unreachable.why().is_some());
        self.reachable_voters().saturating_sub(count(outdated.count()))
    }

    /// The number of votes that this node has.
    #[must_use]
    pub fn votes(&self) -> u32 {
        count(self.lease.claim.votes(self.last_step))
    }

    /// The number of votes pinned to this node.
    #[must_use]
    pub fn pinned_votes(&self) -> u32 {
        count(self.lease.claim.pinned())
    }

    /// The unreachable peers for which a reason is known, each with that reason.
    pub(crate) fn unreachable(&self, settings: &Resource) -> impl Iterator<Item = (String, &Reason<NoContact>)> {
        self.peers.iter().filter_map(|peer| peer.why_missing(settings))
    }

    /// The result of the attempts to open a session with `node`.
    pub(crate) fn contact_with(&self, settings: &Resource, node: &str) -> Contact {
        let is_it = |peer: &&QuorumPeer| peer.node.as_deref().or_else(|| settings.node_at(&peer.address)) == Some(node);
        let Some(peer) = self.peers.iter().find(is_it) else { return Contact::Silent };
        match peer.unreachable.why() {
            _ if peer.is_up() => Contact::Accepted,
            None => Contact::Pending,
            Some(why) if why.kind == NoContact::Refused => Contact::Refused,
            Some(_) => Contact::Silent,
        }
    }

    /// Whether a node's daemon answers, but has no session with this one. Usually its configuration does not have the
    /// resource.
    pub(crate) fn is_refused_by(&self, settings: &Resource, node: &str) -> bool {
        self.unreachable(settings)
            .any(|(missing, why)| missing == node && matches!(why.kind, NoContact::Refused | NoContact::TooOld))
    }

    /// For each reachable peer, what would keep it from voting or taking over if the primary failed.
    pub(crate) fn readiness(&self) -> impl Iterator<Item = (&str, Readiness)> {
        let needs = (self.role == Role::Secondary).then(|| self.lease.claim.voters().digest());
        self.peers.iter().filter_map(move |peer| peer.readiness(self.lease.claim.me(), needs))
    }

    /// The reason that a peer reports for not being able to take over.
    pub(crate) fn why_no_failover(&self, node: &str) -> Option<&Reason<NoFailover>> {
        self.reply_of(node)?.readiness.takeover.as_ref()
    }

    /// Whether a peer is waiting for a start slot for the resource.
    pub(crate) fn peer_awaits_start_slot(&self) -> bool {
        self.replies().any(|(_, reply)| reply.waits_for_slot)
    }

    /// Whether a peer knows this version of the pause flag.
    pub(crate) fn has_seen_pause(&self, node: &str, pause: &Pause) -> bool {
        self.reply_of(node).and_then(|reply| reply.pause.as_ref()).is_some_and(|known| known.is_same_version(pause))
    }

    /// The holder of the lease, as far as the peers know.
    pub(crate) fn renewed_by(&self) -> Option<&str> {
        self.replies().find(|(_, reply)| reply.is_renewed)?.1.bound.as_deref()
    }

    /// The peer that most recently replied that it is primary and runs the resource, with the time of that reply.
    pub(crate) fn last_primary_reply(&self) -> Option<(Instant, &str)> {
        let runs = self.observers().filter(|other| other.reply.is_some_and(HeartbeatReply::is_running_primary));
        runs.map(|other| (other.answered, other.node)).max()
    }

    /// All peers that have ever replied, with their evidence for fencing decisions.
    pub(crate) fn observers(&self) -> impl Iterator<Item = PeerObservation<'_>> {
        self.peers.iter().filter_map(QuorumPeer::observer)
    }

    /// The peers' reports about which nodes they cannot reach.
    pub(crate) fn testimony(&self, now: Instant, settings: &Resource) -> MissReports {
        MissReports::collect(now, settings, self.lease.claim.voters().digest(), self.observers())
    }
}
