//! Estimates which votes are free, from each voter's latest reply. No node requests votes before a quorum appears free:
//! an early request splits votes, raises epochs, and could take a vote from a healthy holder.
//!
//! A node that was given the role `primary` may find the votes bound to a holder whose priority is not better. It then
//! asks that holder for the lease, provided that nothing else is in the way: a reachable quorum has the same voter set,
//! and none of its votes is bound to a third node. If the holder does not react, the node becomes secondary, because a
//! waiting primary does not count as a standby and cannot be the target of a switchover.

use alloc::vec::Vec;

use super::{Candidacy, Quorum, QuorumEvent, QuorumPeer};
use crate::eligibility::Eligibility;
use crate::lease::two_node::is_pair;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::peer::{HeartbeatReply, PeerMessage};

/// A peer's report about its vote stays valid for this many heartbeats. While votes matter, the peer is asked at every
/// heartbeat.
const FRESH_BEATS: u32 = 2;

/// How long a failback waits for the first check of the parts and of the clients' network. A check that gives no
/// result must not prevent it for ever.
const CHECK_PATIENCE: Duration = Duration::from_secs(30);

/// A holder has declined to hand over if it ignores the requests for this many heartbeats.
const DECLINED_BEATS: u32 = 3;
/// The minimum for that time. The holder may be busy with a switchover, or be replacing its worker.
const MIN_DECLINED_TIME: Duration = Duration::from_secs(15);

impl QuorumPeer {
    /// The peer's latest reply, if it is no older than `span`.
    fn fresh(&self, now: Instant, span: Duration) -> Option<&HeartbeatReply> {
        if now.since(self.replied_at) <= span { self.reply.as_ref() } else { None }
    }

    /// When the peer's vote will be free for `me`, unless a newer reply says otherwise. `None` if that is unknown or
    /// not soon.
    fn free_at(&self, now: Instant, span: Duration, me: &str) -> Option<Instant> {
        let reply = self.fresh(now, span)?;
        match &reply.bound {
            Some(holder) if holder != me => {
                let is_near = !reply.is_pinned && reply.bound_for <= span;
                is_near.then(|| self.replied_at + reply.bound_for)
            }
            _ => Some(self.replied_at),
        }
    }

    /// Whether the peer is primary and has its own vote. A vote that was pinned during a pause does not count as a
    /// lease if the peer runs nothing: two such nodes would wait for each other.
    fn is_holder(&self, reply: &HeartbeatReply) -> bool {
        let is_pin_only = reply.is_pinned && reply.state == State::Stopped;
        reply.role == Role::Primary && reply.bound.is_some() && reply.bound == self.node && !is_pin_only
    }
}

impl Quorum {
    /// When a quorum will have free votes, as far as is known.
    pub(super) fn votes_free_at(&self, now: Instant, base: &RoleShared) -> Option<Instant> {
        // This node's own vote counts as free. A secondary campaigns only when its supervisor has found it free. The
        // vote of a primary without the lease is bound to the holder, if one is reachable.
        if self.role == Role::Primary && self.holder(now, base).is_some() {
            return None;
        }
        let Some(others) = self.lease.claim.voters().quorum().checked_sub(2) else { return Some(now) };
        let span = base.heartbeat() * FRESH_BEATS;
        let is_unstopped = |peer: &QuorumPeer| {
            let reply = peer.fresh(now, span);
            reply.is_some_and(|reply| reply.readiness.is_unstopped || self.unheard_unstopped_peer(reply).is_some())
        };
        if !self.may_run && self.peers.iter().any(is_unstopped) {
            // The lease would be of no use: the start has to wait for that peer.
            return None;
        }
        let mut free: Vec<Instant> =
            self.voting().filter_map(|peer| peer.free_at(now, span, self.lease.claim.me())).collect();
        // With two nodes, the assumed vote of a peer that is certainly off counts as free.
        if self.lease.claim.assumed_peer().is_some() {
            free.push(now);
        }
        free.sort_unstable();
        free.get(others).copied()
    }

    /// Whether this node holds the lease but a peer is still stopping the resource. The peer reports the stop in its
    /// replies, so heartbeats are sent early to avoid delaying the start.
    pub(super) fn waits_for_peer_stop(&self, now: Instant, base: &RoleShared) -> bool {
        let is_stopping = |reply: &HeartbeatReply| reply.role != Role::Witness && reply.state == State::Stopping;
        let is_ready = self.role == Role::Primary && base.state == State::Stopped && self.lease.claim.holds(now);
        is_ready && self.peers.iter().any(|peer| peer.reply.as_ref().is_some_and(is_stopping))
    }

    /// The peer that reports that it holds the lease.
    pub(super) fn holder(&self, now: Instant, base: &RoleShared) -> Option<&QuorumPeer> {
        let span = base.heartbeat() * FRESH_BEATS;
        self.peers.iter().find(|peer| peer.fresh(now, span).is_some_and(|reply| peer.is_holder(reply)))
    }

    /// Makes a node that was given the role `primary` ask the holder for the lease, if nothing else is in the way.
    pub(super) fn claim_from_holder(&mut self, now: Instant, base: &mut RoleShared) {
        // Accept `Unknown` too: some scripts never report that the resource is stopped.
        let may_start = base.has_status() && matches!(base.state, State::Stopped | State::Unknown) && !base.is_paused();
        // A healthy service is not stopped for a node that fails the eligibility test, or may be about to.
        let is_checking = base.host.is_checking && now.since(self.began) < CHECK_PATIENCE;
        let may_start = may_start && !is_checking && base.eligibility() == Eligibility::Eligible;
        let min_gap = base.heartbeat() * 3 / 4;
        let is_early = |candidacy: &Candidacy| candidacy.claims.is_some_and(|(_, last)| now.since(last) < min_gap);
        if self.role != Role::Primary || self.has_held || !may_start || self.candidacy.as_ref().is_none_or(is_early) {
            return;
        }
        let Some(holder) = self.holder(now, base) else { return };
        if !self.is_blocked_only_by_holder(now, base) {
            return;
        }
        let claims = self.candidacy.as_ref().and_then(|candidacy| candidacy.claims);
        let patience = (base.heartbeat() * DECLINED_BEATS).max(MIN_DECLINED_TIME);
        let first = claims.filter(|(_, last)| now.since(*last) < patience).map_or(now, |(first, _)| first);
        // Only an operator may stop a healthy service for a node whose last start has failed.
        let may_ask = base.host.by_operator || !base.host.has_failed_start;
        if may_ask && now.since(first) < patience {
            holder.send(base, PeerMessage::Outranks);
            base.has_passed_test = true;
        } else {
            let declined = holder.node.clone().map(|holder| QuorumEvent::Declined { holder });
            self.events.extend(declined);
        }
        self.candidacy.iter_mut().for_each(|candidacy| candidacy.claims = Some((first, now)));
    }

    fn is_blocked_only_by_holder(&self, now: Instant, base: &RoleShared) -> bool {
        let span = base.heartbeat() * FRESH_BEATS;
        let Some((holder, reply)) = self.holder(now, base).and_then(|holder| Some((holder, holder.reply.as_ref()?)))
        else {
            return false;
        };
        let (me, voters) = (self.lease.claim.me(), self.lease.claim.voters());
        // With two nodes, this node's own vote is needed too. A node that was absent grants it again only after it has
        // received a renewal from the holder.
        let is_back = holder.contact.is_some_and(|(since, _)| now.since(since) >= span);
        if is_pair(voters.len()) && !is_back {
            return false;
        }
        let would_vote = |reply: &&HeartbeatReply| {
            let is_theirs =
                reply.bound.as_deref().is_none_or(|bound| bound == me || Some(bound) == holder.node.as_deref());
            is_theirs && reply.voters == voters.digest()
        };
        let others = self.peers.iter().filter_map(|peer| peer.fresh(now, span)).filter(would_vote).count();
        reply.priority >= base.resource.priority && others + 1 >= voters.quorum()
    }
}
