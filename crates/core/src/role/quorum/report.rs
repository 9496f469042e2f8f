//! Reports on the peers, and on what keeps this node from getting the lease.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Quorum;
use super::peer::{OTHER_NODES, PeerSession, QuorumPeer};
use crate::eligibility::{awaits_moment, is_eligible_peer};
use crate::io::session::RemoteReport;
use crate::lease::Refusal;
use crate::readiness::{NoFailover, Readiness};
use crate::replication::CopyState;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::peer::{HeartbeatReply, PeerMessage};

impl Quorum {
    /// One line for each voter that refuses, with its reason. If `now` is given, the remaining times are included.
    pub(super) fn refusal_lines(&self, now: Option<Instant>) -> Vec<String> {
        let aged = |why: &Refusal, received: Instant| why.after(now.map_or(Duration::MAX, |now| now.since(received)));
        self.refusals.iter().map(|(node, (why, received))| format!("{node}: {}", aged(why, *received))).collect()
    }

    /// Explains why this node does not have the lease. If `now` is given, the remaining times are included; omit it for
    /// a message that is logged only once.
    pub(crate) fn why_no_lease(&self, now: Option<Instant>) -> String {
        let (of, needed) = (self.lease.claim.voters().len(), self.lease.claim.voters().quorum());
        let in_reach = self.reachable();
        if !self.can_win() {
            return format!("waiting for votes: {in_reach} of {of} nodes in reach, needs {needed}");
        }
        if let Some(node) = self.unstopped_peer() {
            return format!("{node} has not stopped it yet");
        }
        let refusals = self.refusal_lines(now);
        let bound = self.peers.iter().find_map(|peer| {
            let reply = peer.reply.as_ref()?;
            let holder = reply.bound.as_ref().filter(|holder| *holder != self.lease.claim.me())?;
            let holder = holder.clone();
            let left = if now.is_some() { reply.bound_for } else { Duration::ZERO };
            let why = if reply.is_pinned { Refusal::Pinned { holder } } else { Refusal::Bound { holder, left } };
            Some(format!("{}: {why}", peer.name()))
        });
        let why = if refusals.is_empty() { bound.into_iter().collect() } else { refusals };
        let why = if why.is_empty() { String::new() } else { format!(" ({})", why.join("; ")) };
        format!("waiting for votes: needs {needed} of {of}{why}")
    }

    /// A reachable peer that runs the resource, or may be running it.
    pub(crate) fn running_peer(&self) -> Option<(String, Role, State)> {
        let may_run = self.peers.iter().filter_map(|peer| {
            let reply = peer.reply.as_ref()?;
            let may_run = matches!(reply.state, State::Run | State::Starting | State::Stopping);
            (may_run && reply.role != Role::Witness).then(|| (peer.name(), reply.role, reply.state))
        });
        // Prefer a primary that certainly runs the resource: that is the one to wait for.
        may_run.max_by_key(|(_, role, state)| (*role, *state) == (Role::Primary, State::Run))
    }

    /// A reachable former primary that has not stopped the resource.
    pub(crate) fn heard_unstopped_peer(&self) -> Option<&str> {
        self.replies().find(|(_, reply)| reply.readiness.is_unstopped).map(|(node, _)| node)
    }

    /// A former primary that has not stopped the resource, by its own reply or that of a node that reaches it.
    pub(crate) fn unstopped_peer(&self) -> Option<&str> {
        self.heard_unstopped_peer().or_else(|| self.replies().find_map(|(_, reply)| self.unheard_unstopped_peer(reply)))
    }

    /// The unstopped node that `reply` names, unless this node knows its state at first hand.
    pub(super) fn unheard_unstopped_peer<'a>(&self, reply: &'a HeartbeatReply) -> Option<&'a str> {
        let node = reply.readiness.unstopped_peer.as_deref()?;
        (node != self.lease.claim.me() && self.reply_of(node).is_none()).then_some(node)
    }

    fn peer_named(&self, node: &str) -> Option<&QuorumPeer> {
        self.peers.iter().find(|peer| peer.node.as_deref() == Some(node))
    }

    /// Whether a peer has replied on its current session.
    pub(crate) fn is_connected(&self, node: &str) -> bool {
        self.reply_of(node).is_some()
    }

    /// Whether a peer is still being connected, or has just become secondary and is checking whether the resource runs
    /// there, or its replica is starting or catching up.
    pub(crate) fn may_be_ready_soon(&self, node: &str) -> bool {
        let Some(reply) = self.reply_of(node) else {
            let may_be_it = |peer: &&QuorumPeer| peer.node.as_deref().is_none_or(|named| named == node);
            let is_connecting =
                |peer: &QuorumPeer| !matches!(peer.session, PeerSession::Down) && peer.unreachable.why().is_none();
            return self.lease.claim.voters().contains(node) && self.peers.iter().filter(may_be_it).any(is_connecting);
        };
        let is_checking = matches!(reply.state, State::Unknown | State::Stopping) && reply.readiness.script.is_none();
        let is_catching_up = reply.readiness.replica.as_ref().is_some_and(|replica| match replica.state() {
            Some(CopyState::Streaming) => reply.readiness.has(NoFailover::Data),
            Some(CopyState::Standby) if replica.has_only_files() => reply.readiness.has(NoFailover::Data),
            Some(CopyState::Empty | CopyState::Diverged | CopyState::Failed) => false,
            _ => true,
        });
        reply.role == Role::Secondary && (is_checking || is_catching_up)
    }

    /// The connected nodes that may run the resource next.
    pub(crate) fn standbys(&self) -> impl Iterator<Item = &str> {
        self.replies().filter(|(_, reply)| matches!(reply.role, Role::Primary | Role::Secondary)).map(|(node, _)| node)
    }

    /// Why `node` cannot take over the resource now. `None` if it can.
    pub(crate) fn why_not_ready(&self, node: &str) -> Option<String> {
        match self.reply_of(node) {
            None => Some(format!("{node} is not connected")),
            Some(reply) if reply.role != Role::Secondary => {
                Some(format!("{node} is {} and not secondary", reply.role.in_words()))
            }
            Some(reply) if reply.has_other_voters(self.lease.claim.voters().digest()) => {
                Some(format!("{node} would not get the votes: {OTHER_NODES}"))
            }
            Some(HeartbeatReply { readiness: Readiness { parts: Some(why), .. }, .. }) => {
                Some(format!("{node} cannot run it: {why}"))
            }
            Some(HeartbeatReply { readiness: readiness @ Readiness { takeover: Some(why), .. }, .. })
                if readiness.has(NoFailover::NotReady) =>
            {
                Some(format!("{node} is not to have it: {why}"))
            }
            Some(reply) if reply.state == State::Unknown && reply.readiness.script.is_none() => {
                Some(format!("{node} does not know yet whether the resource runs there: try again in a moment"))
            }
            Some(reply) if reply.state != State::Stopped => {
                let why = reply.readiness.script.as_ref().map_or(String::new(), |why| format!(" ({why})"));
                Some(format!("the resource is {} on {node}{why}", reply.state))
            }
            Some(HeartbeatReply { readiness: Readiness { takeover: Some(why), .. }, .. })
                if why.kind.fails_eligibility() =>
            {
                Some(format!("{node} cannot run it: {why}"))
            }
            Some(reply) => {
                // The preparation of a handover judges directories, because a primary may have lost its own.
                let replica = reply.readiness.replica.as_ref().filter(|replica| !replica.has_only_files())?;
                let state = replica.state().filter(|state| *state != CopyState::Streaming)?;
                Some(format!("the replica on {node} is not receiving data from this node ({state})"))
            }
        }
    }

    /// Asks `node` to test its routes. Its later replies have the result.
    pub(crate) fn test_routes(&self, node: &str, base: &mut RoleShared) {
        let has_routes =
            |peer: &&QuorumPeer| peer.reply.as_ref().is_some_and(|reply| !reply.readiness.routes.is_empty());
        if let Some(peer) = self.peer_named(node).filter(has_routes) {
            peer.send(base, PeerMessage::TestRoutes);
        }
    }

    /// Whether `node` waits for the result of such a test.
    pub(crate) fn tests_routes(&self, node: &str) -> bool {
        self.reply_of(node).is_some_and(|reply| reply.readiness.routes.iter().any(|route| route.is_testing))
    }

    /// Why `node` could not move the routes to itself.
    pub(crate) fn why_no_routes(&self, node: &str) -> Option<String> {
        let routes = self.reply_of(node)?.readiness.routes.iter();
        let why = routes.filter(|route| !route.primary_lacks_it).find_map(|route| route.why_unusable())?;
        Some(format!("clients could not follow to {node}, so nothing was stopped: {why}"))
    }

    /// Whether a peer has replied to the last heartbeat.
    pub(crate) fn has_replied(&self, node: &str) -> bool {
        self.peer_named(node).is_some_and(|peer| match (&peer.session, &peer.reply) {
            (PeerSession::Up { seq, .. }, Some(reply)) => reply.seq == *seq,
            _ => false,
        })
    }

    /// A peer on which the service ran before it became a resource, and still runs without the lease.
    pub(crate) fn found_running_peer(&self) -> Option<&str> {
        self.replies().find(|(_, reply)| reply.readiness.was_found_running).map(|(node, _)| node)
    }

    /// Whether a reachable peer would take over the resource if this node gave it up.
    pub(crate) fn has_standby(&self) -> bool {
        self.peers.iter().filter_map(|peer| peer.reply.as_ref()).any(is_eligible_peer)
    }

    /// Whether a reachable peer would take over after a planned stop, which sends the last changes of files.
    pub(crate) fn has_successor(&self) -> bool {
        self.has_standby() || self.replies().any(|(_, reply)| awaits_moment(reply))
    }

    /// Whether another node runs the resource, or would take it over.
    pub(crate) fn has_alternative(&self) -> bool {
        self.has_standby() || self.last_primary_reply().is_some()
    }

    /// The secondary to hand the resource over to if the operator names none: the best of those that are ready, or else
    /// the best of the others.
    pub(crate) fn best_successor(&self) -> Option<String> {
        let secondaries = self.peers.iter().filter(|peer| peer.role() == Some(Role::Secondary));
        let rated = secondaries.filter_map(|peer| {
            let (node, reply) = (peer.node.clone()?, peer.reply.as_ref()?);
            let is_ready = self.why_not_ready(&node).is_none() && self.why_no_routes(&node).is_none();
            let fails_clients = reply.readiness.replica.as_ref().is_some_and(|copy| copy.fails_clients());
            Some((!is_ready, reply.readiness.takeover.is_some(), fails_clients, reply.priority, node))
        });
        rated.min().map(|(.., node)| node)
    }

    pub(crate) fn remotes(&self, now: Instant, base: &RoleShared) -> Vec<RemoteReport> {
        // A reply takes milliseconds. A peer whose reply is a whole heartbeat overdue is shown as disconnected,
        // although its session is closed only after `timeout`.
        let is_overdue = |peer: &QuorumPeer| peer.is_overdue(now, base.heartbeat());
        let report = |peer: &QuorumPeer| match (self.role, &peer.reply) {
            (Role::Witness, Some(reply)) if !is_overdue(peer) => RemoteReport::Polled(Some(reply.role), reply.state),
            (Role::Witness, _) => RemoteReport::Polled(None, State::Unknown),
            (_, reply) => RemoteReport::Connected(reply.is_some() && !is_overdue(peer)),
        };
        self.peers.iter().filter(|peer| !peer.is_friend).map(report).collect()
    }
}
