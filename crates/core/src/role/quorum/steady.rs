//! The quorum's part of the steady plan: what is sent to the peers at each heartbeat while nothing changes.

use alloc::vec::Vec;

use super::peer::{PeerSession, QuorumPeer};
use super::{Quorum, REST_BEATS};
use crate::io::session::SessionId;
use crate::role::shared::RoleShared;
use crate::role::steady_plan::{MAX_RECONNECT_BEATS, MIN_RECONNECT_BEATS, SteadyLease};
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::peer::HeartbeatReply;

impl Quorum {
    /// Whether heartbeats may be skipped: the peers already know everything that a heartbeat would carry, and this node
    /// needs nothing from them.
    pub(super) fn may_rest(&self, base: &RoleShared) -> bool {
        let is_idle = self.candidacy.is_none() && self.lease.claim.epoch().is_none() && self.new_voters.is_none();
        let knows = |peer: &QuorumPeer| peer.has_shared_config && self.knows_pause(peer, base);
        self.role != Role::Primary
            && self.awake_beats == 0
            && is_idle
            && self.peers.iter().filter(|peer| peer.is_up()).all(knows)
    }

    /// Whether a peer has confirmed that it knows this node's version of the pause flag.
    fn knows_pause(&self, peer: &QuorumPeer, base: &RoleShared) -> bool {
        let pause = base.pause.pause();
        let knows = |reply: &HeartbeatReply| {
            pause.version == 0 || reply.pause.as_ref().is_some_and(|known| known.is_same_version(pause))
        };
        peer.reply.as_ref().is_some_and(knows)
    }

    /// The sessions and the renewal to repeat at each heartbeat while nothing changes, and when the next heartbeat is
    /// due. `None` if something is in progress. An unreachable peer prevents the steady state only on a holder
    /// that has few resources and no voter to spare.
    pub(crate) fn steady_plan(
        &self,
        now: Instant,
        base: &RoleShared,
    ) -> Option<(Vec<SessionId>, Option<SteadyLease>, Instant)> {
        let is_idle = self.candidacy.is_none() && self.new_voters.is_none() && !self.are_terms_postponed;
        let is_clear = !self.may_run
            && self.withheld.is_none()
            && self.lease.may_continue_until().is_none()
            && self.refusals.is_empty();
        if !is_idle || !is_clear || self.awake_beats > 0 || self.sent_state != base.state {
            return None;
        }
        // The steady path repeats the last request. If that used the previous voter set, the peers would never activate
        // the new one.
        if self.sent_voters != self.lease.claim.voters().digest() {
            return None;
        }
        let mut sessions = Vec::new();
        for peer in &self.peers {
            match peer.session {
                // The last heartbeat must have been answered, because it is the one that would be repeated.
                PeerSession::Up { id, seq, waits_since: None }
                    if peer.has_shared_config
                        && !peer.is_outdated
                        && peer.replacement.is_none()
                        && self.knows_pause(peer, base)
                        && peer.reply.as_ref().is_some_and(|reply| reply.seq == seq) =>
                {
                    sessions.push(id);
                }
                PeerSession::Up { .. } => return None,
                PeerSession::Connecting(_) | PeerSession::Down
                    if peer.may_not_be_node() || peer.unreachable.why().is_some() => {}
                PeerSession::Connecting(_) | PeerSession::Down => return None,
            }
        }
        if sessions.is_empty() || sessions.len() + 1 < self.lease.claim.voters().quorum() || self.has_bare_quorum(base)
        {
            return None;
        }
        let lease = match self.role {
            // The vote of an absent peer has not expired yet. On the steady path, `status` would keep showing it.
            Role::Primary if self.lease.claim.votes(now) != sessions.len() + 1 => return None,
            Role::Primary => Some(SteadyLease {
                request: self.lease.claim.steady_renewal(now)?,
                quorum: self.lease.claim.voters().quorum(),
            }),
            _ if self.lease.claim.epoch().is_some() || self.lease.claim.is_campaigning() => return None,
            _ => None,
        };
        Some((sessions, lease, self.next_beat.max(now)))
    }

    /// Counts a peer's vote for a repeated renewal. Returns the new end of the lease, if it has moved.
    pub(crate) fn on_steady_vote(&mut self, now: Instant, session: SessionId, round: u64) -> Option<Instant> {
        let node = self.peers.iter().find(|peer| peer.has_session(session))?.node.as_deref()?;
        self.lease.claim.on_repeated_vote(now, node, round)
    }

    /// Sends the next heartbeat to all peers at once, as is needed on leaving the steady path.
    pub(crate) const fn wake(&mut self, now: Instant) {
        (self.next_beat, self.idle_beats) = (now, REST_BEATS);
    }

    /// When to reconnect to missing peers, for a resource that has been steady from `since` on.
    pub(crate) fn next_reconnect(&self, since: Instant, heartbeat: Duration) -> Option<Instant> {
        // A peer that was never reached counts as lost since this role machine began, because the previous one may have
        // reached it.
        let lost = |at: usize| self.peers.get(at)?.contact.map(|(_, answered)| answered);
        let newest = self.missing().map(lost).max()?.unwrap_or(self.began);
        let delay = since.since(newest) / 2;
        Some(since + delay.clamp(heartbeat * MIN_RECONNECT_BEATS, heartbeat * MAX_RECONNECT_BEATS))
    }

    /// Forgets a failed attempt to connect to a peer that was already unreachable. Returns false if the session was not
    /// such an attempt.
    pub(crate) fn forget_attempt(&mut self, session: SessionId) -> bool {
        let connecting = self.peers.iter_mut().find(|peer| peer.has_session(session) && !peer.is_up());
        connecting.map(|peer| peer.session = PeerSession::Down).is_some()
    }
}
