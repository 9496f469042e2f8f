//! Handles the events and replies that arrive on the sessions to the peers.

use alloc::format;
use alloc::string::{String, ToString};

use super::peer::{PeerSession, QuorumPeer};
use super::{Quorum, QuorumEvent};
use crate::event::Event;
use crate::hooks::Hook;
use crate::io::session::SessionEvent;
use crate::io::session::SessionId;
use crate::lease::claim::{Claim, VoteOutcome};
use crate::lease::two_node::is_fenced_pair;
use crate::lease::{FOREVER, with_drift};
use crate::reason::{NoContact, Reason};
use crate::role::action::Action;
use crate::role::quorum::unreachable::Unreachable;
use crate::role::shared::RoleShared;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::peer::HeartbeatReply;

/// The node that holds a later lease than `claim`, according to a voter's reply: the vote is bound to that node, which
/// has renewed it. (A candidate has not won yet.) Without a renewal, it also counts if the voter is that node itself
/// and runs the resource.
fn later_holder(claim: &Claim, from: Option<&str>, reply: &HeartbeatReply) -> Option<String> {
    let holder = reply.bound.as_deref().filter(|holder| *holder != claim.me())?;
    let is_later = claim.epoch().is_some_and(|epoch| epoch < reply.epoch);
    let runs = || reply.role == Role::Primary && matches!(reply.state, State::Starting | State::Run);
    (is_later && (reply.is_renewed || (from == Some(holder) && runs()))).then(|| holder.to_string())
}

impl Quorum {
    /// Handles an event of a session.
    pub(crate) fn on_session(&mut self, now: Instant, base: &mut RoleShared, session: SessionId, event: SessionEvent) {
        let is_replacement = self.peers.iter().any(|peer| peer.replacement == Some(session));
        match event {
            SessionEvent::Welcome(node) if is_replacement => self.on_replacement_up(now, base, session, &node),
            SessionEvent::Welcome(node) => self.on_up(now, base, session, node),
            SessionEvent::Reply(reply) => self.on_reply(now, base, session, *reply),
            SessionEvent::Failed(why) | SessionEvent::HandshakeTimeout(why) => {
                self.on_lost(now, base, session, why.into())
            }
            SessionEvent::Silent(why) => {
                self.on_lost(now, base, session, why.into());
                self.note_silent_loss(now, base);
            }
            SessionEvent::NotListening(why) => {
                self.on_lost(now, base, session, Reason::new(NoContact::NotListening, why))
            }
            SessionEvent::Refused { message, .. } => {
                self.on_lost(now, base, session, Reason::new(NoContact::Refused, message))
            }
            SessionEvent::TooOld(why) => self.on_lost(now, base, session, Reason::new(NoContact::TooOld, why)),
            SessionEvent::LinkReplaced => {
                let dead = self.peers.iter_mut().find(|peer| peer.has_session(session) && peer.replacement.is_none());
                dead.into_iter().for_each(|peer| peer.open_replacement(base));
            }
            SessionEvent::Up | SessionEvent::LegacyReply { .. } => {}
        }
    }

    /// Switches to the replacement session, which uses the current settings and is now established.
    fn on_replacement_up(&mut self, now: Instant, base: &mut RoleShared, session: SessionId, node: &str) {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.replacement == Some(session)) else { return };
        let PeerSession::Up { id: old, .. } = peer.session else { return };
        if peer.node.as_deref() != Some(node) {
            peer.on_replacement_failed(base, format!("it now identifies itself as {node}"));
            return base.act(Action::Disconnect(session));
        }
        base.act(Action::Disconnect(old));
        peer.session = PeerSession::Up { id: session, seq: 0, waits_since: None };
        (peer.replacement, peer.is_outdated) = (None, false);
        if core::mem::take(&mut peer.unreachable).why().is_some() {
            base.event(Event::Connected { remote: peer.name() });
        }
        peer.has_shared_config = false;
        // A request sent on the old session will not be answered on the new one.
        let gone = self.lease.claim.on_voter_lost(now, node);
        self.send_first_beat(now, base, session);
        if let VoteOutcome::Lost(retry_after) = gone {
            self.lose_round(now, base, retry_after);
        }
    }

    /// Handles a newly established session, on which the peer has identified itself as `node`.
    fn on_up(&mut self, now: Instant, base: &mut RoleShared, session: SessionId, node: String) {
        // Also accept a voter of the new set: it may be needed for a quorum of that set.
        let is_configured = self.new_voters.as_ref().is_some_and(|new| new.contains(&node));
        let is_known = (is_configured || self.lease.claim.voters().contains(&node)) && node != self.lease.claim.me();
        let is_taken = self.peers.iter().any(|peer| peer.is_up() && peer.node.as_deref() == Some(&node));
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.has_session(session)) else { return };
        if !is_known || is_taken {
            let why = if is_taken {
                format!("it identifies itself as {node}, as another remote does")
            } else if node != self.lease.claim.me() && base.resource.node_at(&peer.address) == Some(&node) {
                format!(
                    "{node} does not vote yet: the previous nodes keep voting until enough of them have the new configuration"
                )
            } else {
                format!("it identifies itself as {node}, which has no section in the resource here, or is this node")
            };
            peer.on_lost(base, why);
            base.act(Action::Disconnect(session));
            return;
        }
        self.lease.claim.peer.on_connected(&node);
        peer.node = Some(node);
        peer.unreachable = Unreachable::default();
        peer.session = PeerSession::Up { id: session, seq: 0, waits_since: None };
        (peer.has_shared_config, peer.contact) = (false, Some((now, now)));
        base.event(Event::Connected { remote: peer.name() });
        self.send_first_beat(now, base, session);
    }

    /// Sends the first heartbeat on a session.
    fn send_first_beat(&mut self, now: Instant, base: &mut RoleShared, session: SessionId) {
        // Send to all peers: each request for a higher epoch supersedes the previous one, and one peer alone might not
        // make a quorum.
        if self.lease.claim.needs_new_epoch() {
            return self.beat_all(now, base);
        }
        self.update_pinning(now, base);
        let request = self.lease.claim.renew(now);
        let voters = self.configured();
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.has_session(session)) {
            peer.beat(now, base, voters, request);
        }
    }

    /// Handles a session that could not be established or was lost.
    fn on_lost(&mut self, now: Instant, base: &mut RoleShared, session: SessionId, why: Reason<NoContact>) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.replacement == Some(session)) {
            peer.on_replacement_failed(base, why);
        } else if let Some(peer) = self.peers.iter_mut().find(|peer| peer.has_session(session)) {
            peer.on_lost(base, why);
            if let Some(node) = &peer.node
                && self.lease.claim.peer.departed() == Some(node)
            {
                self.lease.claim.assume_vote_of(node.clone());
            }
            let gone = peer.node.clone().map(|node| self.lease.claim.on_voter_lost(now, &node));
            if let Some(VoteOutcome::Lost(retry_after)) = gone {
                self.lose_round(now, base, retry_after);
            }
        }
    }

    /// Handles a peer's reply to a heartbeat.
    fn on_reply(&mut self, now: Instant, base: &mut RoleShared, session: SessionId, reply: HeartbeatReply) {
        self.note_contact(now, base);
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.has_session(session)) else { return };
        let PeerSession::Up { seq, waits_since, .. } = &mut peer.session else { return };
        if reply.seq > *seq {
            let why = format!("it answered beat {}, but only {seq} were sent", reply.seq);
            peer.on_lost(base, why);
            base.act(Action::Disconnect(session));
            return;
        }
        *waits_since = None;
        peer.contact = peer.contact.map(|(since, _)| (since, now));
        if let Some(why) = peer.why_no_handover(session, &reply) {
            base.act(Action::RefuseHandover(why));
        }
        let is_mistaken = is_force_mistaken(base, &self.lease.claim, &reply);
        self.check_other_holder(now, base, session, &reply);
        let (configured, _) = self.configured();
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.has_session(session)) else { return };
        if self.role == Role::Primary && reply.role == Role::Secondary && !peer.is_script_notified {
            peer.is_script_notified = true;
            base.run_hook(Hook::Connect, "connected to a secondary");
        }
        let (vote_reply, has_vote_reply) = (reply.vote_reply.clone(), reply.vote_reply.is_some());

        let is_pinned = reply.is_pinned || reply.bound_for > with_drift(self.lease.claim.configured_terms().hold());
        let is_pinned_to_us = is_pinned && reply.bound.as_deref() == Some(self.lease.claim.me());
        let may_go_alone = is_fenced_pair(&base.resource) && self.role == Role::Primary;
        let pinned_by = if may_go_alone && reply.is_pinned && is_pinned_to_us { peer.node.clone() } else { None };
        self.lease.claim.peer.set_pinned_by(pinned_by);
        if has_taken_over(peer, &reply) && self.lease.claim.epoch().is_none() {
            self.lease.claim.peer.on_taken_over();
        }
        let is_rival =
            is_pinned && reply.bound == peer.node && reply.role == Role::Primary && reply.state == State::Stopped;
        (peer.replied_at, peer.may_leave) = (now, false);
        let announced = match peer.announced_voters {
            Some((digest, seq)) if digest == configured && reply.seq >= seq => Some(configured),
            _ => None,
        };
        peer.node.iter().for_each(|node| self.peer_voter_sets.on_reply(node, announced, &reply));
        let (node, highest, was_silent) = (peer.node.clone(), reply.epoch, peer.reply.replace(reply).is_none());
        self.note_contact(now, base);
        if is_pinned_to_us {
            self.release_stale_pin(base, session, highest);
        }
        if is_rival {
            self.yield_to_rival(base);
        }
        if let (Some(vote_reply), Some(node)) = (vote_reply, node) {
            self.on_vote_reply(now, base, &node, &vote_reply);
        }
        if is_mistaken {
            // The operator was mistaken: the other node is healthy, so this one campaigns normally.
            self.lease.claim.cancel_force();
            self.campaign(now, base, FOREVER);
        }
        self.adopt_voters(now);
        if !has_vote_reply {
            self.check_free_votes(now);
        }
        // Enough voters may be reachable now.
        if was_silent {
            self.check_new_cluster(now);
            if self.withheld.is_some() && self.keeps_votes_for_restart(now, base) {
                self.request_votes_now(now);
            }
            self.check_campaign(now, base);
        }
    }

    /// Checks a reply for signs that another node holds the lease or runs the resource.
    fn check_other_holder(&mut self, now: Instant, base: &RoleShared, session: SessionId, reply: &HeartbeatReply) {
        let Some(peer) = self.peers.iter().find(|peer| peer.has_session(session)) else { return };
        let yields =
            if self.role == Role::Primary { why_yield(now, base, &self.lease.claim, reply, peer) } else { None };
        let is_forced = matches!(yields, Some(QuorumEvent::Forced { .. }));
        if let Some(holder) = later_holder(&self.lease.claim, peer.node.as_deref(), reply)
            && !is_forced
            && self.lease.claim.lose(now)
        {
            self.events.push(QuorumEvent::LeaseTaken { holder, epoch: reply.epoch });
        }
        if self.has_held && self.lease.claim.epoch().is_none() && has_taken_over(peer, reply) {
            self.has_held = false;
            self.lease.expire_earlier(now);
            self.candidacy = None;
            self.events.extend(peer.node.clone().map(|holder| QuorumEvent::LeaseTaken { holder, epoch: reply.epoch }));
            // Without a running resource, no expiry would end the role, and this node would stay primary without a campaign.
            if !self.may_run
                && let Some(holder) = peer.node.clone()
            {
                self.events.push(QuorumEvent::Declined { holder });
            }
        }
        self.lease.claim.observe_epoch(reply.epoch);
        if reply.role == Role::Primary && reply.state == State::Run {
            self.events.push(QuorumEvent::PrimaryRuns);
        }
        self.events.extend(yields);
    }
}

/// Whether the peer reports that it runs the resource under a lease that it renews.
fn has_taken_over(peer: &QuorumPeer, reply: &HeartbeatReply) -> bool {
    reply.is_running_primary() && reply.is_renewed && reply.bound == peer.node
}

/// Whether the lease was forced here, the resource has not started here, and another node runs it without being forced.
fn is_force_mistaken(base: &RoleShared, claim: &Claim, reply: &HeartbeatReply) -> bool {
    claim.is_forced() && base.state == State::Stopped && reply.is_running_primary() && !reply.is_forced
}

/// The reason, if any, for which a primary must give way after this reply.
fn why_yield(
    now: Instant,
    base: &RoleShared,
    claim: &Claim,
    reply: &HeartbeatReply,
    peer: &QuorumPeer,
) -> Option<QuorumEvent> {
    // If both nodes were forced, the better one stays. Otherwise both would continue forever, or neither.
    let ours = (base.resource.priority, claim.me());
    let is_better = || (reply.priority, peer.node.as_deref().unwrap_or_default()) < ours;
    if reply.is_forced && reply.state == State::Run && (!claim.is_forced() || is_better()) {
        return Some(QuorumEvent::Forced { remote: peer.name() });
    }
    let outranks = reply.role == Role::Primary && reply.priority < base.resource.priority && !claim.holds(now);
    outranks.then(|| QuorumEvent::Outranked { remote: peer.name(), theirs: reply.priority })
}
