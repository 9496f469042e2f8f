//! The sessions that peers opened to this node for one resource (protocol 1), and this node's vote, which they request.
//!
//! This module decides the replies. The [`Supervisor`](crate::resource) decides the consequences for this node's
//! role.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::finding::{Finding, Source};

use crate::config::{Address, Resource};
use crate::event::Event;
use crate::fence::Fence;
use crate::io::action::Action;
use crate::io::ids::{ConnId, WorkerId};
use crate::lease::in_sync::CopyRefusal;
use crate::lease::in_sync::voter::InSyncVoter;
use crate::lease::pair_peer::PairPeer;
use crate::lease::record::VoteRecord;
use crate::lease::rules::{Rule, is_disabled};
use crate::lease::timing::terms;
use crate::lease::two_node::{is_pair, outgrows_pair};
use crate::lease::voter::{BoundVote, Voter};
use crate::lease::{Refusal, Release, ReleasedLease, VoteKind, VoteReply, Voters};
use crate::pause::PauseFlag;
use crate::readiness::Readiness;
use crate::resource::context::Context;
use crate::restriction::Restrictions;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::bundle::RepeatOutcome;
use crate::wire::peer::{HeartbeatReply, Hello, PeerMessage, Welcome};

mod in_sync;
mod membership;
mod peer;
mod query;
mod vote;
mod vote_record;

use peer::{InboundPeer, PRIMARY_SILENT_BEATS};
pub(crate) use peer::{PeerStatus, SILENT_BEATS, silence_limit};

/// The maximum number of sessions per node and resource. A node needs one, but may have left dead ones that are not yet
/// detected.
pub(crate) const MAX_SESSIONS_PER_NODE: usize = 4;

/// The status that this node includes in every reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalStatus {
    pub(crate) role: Role,
    pub(crate) state: State,
    /// This node is waiting for a start slot.
    pub(crate) waits_for_slot: bool,
    /// The resource runs here because an operator forced it.
    pub(crate) is_forced: bool,
    /// Why the vote that is being requested must be refused because of the in-sync set.
    pub(crate) veto: Option<CopyRefusal>,
}

/// The sender of a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    Peer { conn: ConnId, seq: u64 },
    Worker(WorkerId),
}

/// A vote reply that may be sent only once its record is on disk.
#[derive(Debug)]
struct PendingVoteReply {
    id: u64,
    to: Requester,
    reply: VoteReply,
}

/// The part of a peer's message that the supervisor must act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerEvent {
    /// A heartbeat from a primary, whether or not this node already follows it.
    Primary { node: String, state: State },
    /// A complaint from a witness.
    Complaint { node: String, released: bool },
    /// A holder has released the lease. `to_us`: this node is the successor. `reserve`: how long the lease is reserved
    /// for the successor.
    Released { to_us: bool, reserve: Option<Duration> },
    /// An operator wants the resource to move to `node`.
    HandoverRequested { node: String },
    /// The primary is about to hand the resource over to this node.
    RouteTestRequested,
    /// `node` should be primary, and lacks only the lease that this node holds.
    Outranked { node: String, priority: i32 },
    /// `node` is shutting down and has stopped the resource.
    Left { node: String, epoch: u64 },
    /// Nothing that affects this node's role.
    Nothing,
}

#[derive(Debug, Default)]
pub(crate) struct Inbound {
    me: String,
    /// `None` until the vote record has been looked up.
    voter: Option<Voter>,
    in_sync: InSyncVoter,
    /// With two voters: the knowledge about the other one.
    pub(super) pair: PairPeer,
    /// A floor that has risen is not written before this time.
    write_floor_at: Instant,
    /// The daemon is shutting down, or the resource was removed from the configuration.
    is_leaving: bool,
    /// The values are boxed because there are few of them, and a `BTreeMap` node reserves space for eleven entries.
    sessions: BTreeMap<ConnId, Box<InboundPeer>>,
    pending_replies: Vec<PendingVoteReply>,
    /// Vote replies for this node's own role machines.
    pub(super) own_replies: Vec<(WorkerId, VoteReply)>,
    /// The vote records that are being written, with their write IDs.
    writing: Vec<(u64, VoteRecord)>,
    /// When the first of these writes began.
    writing_since: Instant,
    /// A resource that this one may be under a new name. The vote record is not read until that resource has ended
    /// here.
    predecessor: Option<String>,
    /// Until when the vote given for the resource's possible old name stays bound.
    old_vote_ends: Option<Instant>,
    /// When to retry reading the vote record.
    retry_read_at: Option<Instant>,
    /// After a failed write, the voter set is not written again before this time.
    retry_write_at: Instant,
    /// The latest error in reading or writing the vote record. It has been logged.
    record_error: Option<String>,
    logged_voters: BTreeMap<String, Voters>,
    /// The nodes that connected but could not prove that they have the key, with the reason.
    rejected: BTreeMap<String, String>,
    /// The logged reason why the configured voter set is not active.
    logged_unproven: Option<String>,
    /// The holder and epoch of the vote that was last logged as given.
    logged_vote: Option<(String, u64)>,
    /// The last logged refusal for each node. Requests repeat, so each reason is logged once.
    logged_refusals: BTreeMap<String, Refusal>,
    /// The pause state of the resource.
    pause: PauseFlag,
    /// The nodes that this node misses or has fenced.
    pub(crate) fence: Fence,
    /// Why this node could not vote or take over, as reported to its peers.
    readiness: Readiness,
    /// Why the state directory is not writable, according to the latest check. A vote could not be recorded either.
    state_dir_error: Option<String>,
    pub(super) has_slow_disk: bool,
    pub(crate) images: Vec<String>,
    /// The latest findings of the periodic checks.
    pub(crate) findings: BTreeMap<Source, Vec<Finding>>,
    /// The most recent lease whose release was received directly from its holder.
    released_lease: Option<ReleasedLease>,
    /// The node and epoch to which this node's vote was bound before the daemon started.
    startup_vote: Option<(String, u64)>,
}

impl Inbound {
    pub(crate) fn new(me: &str) -> Self {
        Self { me: me.to_string(), ..Self::default() }
    }

    /// The name of this node.
    pub(crate) fn me(&self) -> &str {
        &self.me
    }

    /// Answers a heartbeat with a vote reply that does not come from the voter.
    pub(crate) fn refuse(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        seq: u64,
        vote_reply: VoteReply,
        local: LocalStatus,
    ) {
        if let Some(peer) = self.sessions.get_mut(&conn) {
            (peer.last_heard, peer.is_proven) = (cx.now, true);
            self.send_reply(cx, conn, settings, seq, Some(vote_reply), local);
        }
    }

    pub(crate) const fn voter(&self) -> Option<&Voter> {
        self.voter.as_ref()
    }

    /// This node's name, the active voter set and the fencing state; `None` until the vote record has been looked up.
    pub(crate) fn fence_and_voters(&mut self) -> Option<(&str, &Voters, &mut Fence)> {
        Some((&self.me, self.voter.as_ref()?.voters(), &mut self.fence))
    }

    /// The most recently released lease, as long as other nodes may still need to learn of it.
    pub(crate) fn released_lease(&self, now: Instant) -> Option<ReleasedLease> {
        self.released_lease.clone().filter(|over| now < over.until)
    }

    /// The readiness that is reported to the peers.
    pub(crate) const fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Sets the readiness to report to the peers.
    pub(crate) fn set_readiness(&mut self, readiness: Readiness) {
        self.readiness = readiness;
    }

    /// Whether this node takes over a second to write a vote. It still votes, but delays a failover.
    pub(crate) fn findings_of(&self, source: &Source) -> &[Finding] {
        self.findings.get(source).map_or(&[], Vec::as_slice)
    }

    pub(crate) const fn has_slow_disk(&self) -> bool {
        self.has_slow_disk
    }

    /// Records whether the state directory is writable.
    pub(crate) fn set_state_dir_writable(&mut self, writable: &Result<(), String>) {
        self.state_dir_error = writable.as_ref().err().cloned();
    }

    /// The pause state of the resource.
    pub(crate) const fn pause(&self) -> &PauseFlag {
        &self.pause
    }

    /// This node's vote, if it is bound.
    pub(crate) fn bound(&self, now: Instant) -> Option<BoundVote<'_>> {
        self.voter.as_ref()?.bound(now)
    }

    /// Whether the bound vote is known only from the record read at startup: its holder has not renewed it since.
    pub(crate) fn is_from_startup(&self, bound: &BoundVote<'_>) -> bool {
        let is_match = |(holder, epoch): &(String, u64)| (holder.as_str(), *epoch) == (bound.holder, bound.epoch);
        !bound.is_renewed && self.startup_vote.as_ref().is_some_and(is_match)
    }

    /// The epoch of the vote that this node gave itself before its start, if another node has since renewed a later
    /// lease.
    pub(crate) fn outdated_own_vote(&self, now: Instant) -> Option<u64> {
        let bound = self.bound(now).filter(|bound| bound.holder == self.me && self.is_from_startup(bound))?;
        (self.voter.as_ref()?.highest_epoch() > bound.epoch).then_some(bound.epoch)
    }

    /// Sets the pause state.
    pub(crate) fn set_pause(&mut self, now: Instant, settings: &Resource, pause: PauseFlag) {
        if self.pause.is_paused() && !pause.is_paused() {
            self.fence.reset_silence(now);
        }
        self.pause = pause;
        self.check_lost_vote(now, settings);
    }

    pub(crate) fn set_restrictions(&mut self, restrictions: Restrictions) {
        self.pause.set_restrictions(restrictions);
    }

    /// Sets whether this node is leaving. A leaving node does not grant a free vote: no node could rely on it for long,
    /// and it would be bound after the next start.
    pub(crate) const fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
    }

    /// Applies new settings. `highest` is the highest epoch that the role machine has heard of.
    pub(crate) fn reconfigure(&mut self, now: Instant, before: &Resource, settings: &Resource, highest: u64) {
        if let Some(voter) = &mut self.voter {
            voter.observe_epoch(highest);
            let voters = Voters::of(settings);
            if is_pair(before.nodes.len()) && outgrows_pair(voter.voters().len(), voters.len()) {
                voter.propose(voters);
            } else {
                voter.reconfigure(now, voters);
            }
        }
        self.listen_for(now, settings);
    }

    /// Tracks the silence of the configured nodes, and forgets the others.
    pub(super) fn listen_for(&mut self, now: Instant, settings: &Resource) {
        self.fence.listen_for(now, &self.me, settings);
        if let Some(node) = self.pair.left().map(String::from)
            && !self.fence.listens_for(&node)
        {
            self.pair.forget_shutdown(&node);
        }
    }

    /// Records that a node has announced its shutdown, if that node is tracked.
    pub(super) fn note_shutdown(&mut self, node: &str) {
        if self.fence.listens_for(node) {
            self.pair.on_shutdown(node);
        }
    }

    /// Accepts a session from a peer. The status in its `Hello` counts only from its first heartbeat.
    pub(crate) fn on_hello(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        address: Address,
        hello: Hello,
        version: &str,
    ) -> Result<(), String> {
        let Some(protocol) = hello.common_protocol() else {
            let ((theirs_least, theirs_most), (least, most)) = (hello.protocols, crate::wire::peer::PROTOCOLS);
            return Err(alloc::format!(
                "{} (hastmon {}) speaks protocol {theirs_least} to {theirs_most}, {} (hastmon {version}) speaks {least} to {most}",
                hello.node,
                hello.version,
                self.me
            ));
        };
        crate::wire::last_release::check_peer(&hello.node, &hello.version)?;
        self.may_connect(settings, &hello.node)
            .map_err(|why| alloc::format!("{} connects from {address}, but {why}", hello.node))?;
        let voters = Voters::of(settings);
        if self.connected().filter(|peer| peer.node == hello.node).count() >= MAX_SESSIONS_PER_NODE {
            return Err(alloc::format!("{} has {MAX_SESSIONS_PER_NODE} connections already", hello.node));
        }
        self.log_voter_mismatch(cx, settings, &hello, &voters);
        let welcome = Welcome { protocol, version: version.to_string(), node: self.me.clone(), voters };
        cx.out.push(Action::Welcome { conn, answer: welcome.encode(), key: settings.key.clone() });
        let peer = InboundPeer {
            node: hello.node,
            address,
            role: hello.role,
            priority: hello.priority,
            instance: hello.instance_id,
            since: cx.now,
            number: self.connected().map(|peer| peer.number + 1).max().unwrap_or_default(),
            last_heard: cx.now,
            is_proven: false,
            state: State::Unknown,
            voters: hello.voters.digest(),
            shared: None,
            has_released: false,
            is_holder: false,
            handover_refusal: None,
            pause: None,
            pinned_votes: 0,
            last_heartbeat: None,
            last_reply: None,
            repeat_outcome: None,
        };
        self.sessions.insert(conn, Box::new(peer));
        Ok(())
    }

    /// Checks that `node` is one of the other nodes of the resource. No other node may open a session.
    pub(crate) fn may_connect(&self, settings: &Resource, node: &str) -> Result<(), String> {
        if node != self.me && settings.nodes.iter().any(|known| known == node) {
            return Ok(());
        }
        let voters = Voters::of(settings);
        let own = if node == self.me { ", and that is this node's own name" } else { "" };
        Err(alloc::format!("on {} the resource has the nodes {voters}{own}", self.me))
    }

    /// Whether the peer has sent a message on this connection, which proves that it has the key.
    pub(crate) fn is_proven(&self, conn: ConnId) -> bool {
        self.sessions.get(&conn).is_some_and(|peer| peer.is_proven)
    }

    /// The peer of a connection; `None` if the connection does not belong to this resource.
    pub(crate) fn node(&self, conn: ConnId) -> Option<&str> {
        self.sessions.get(&conn).map(|peer| peer.node.as_str())
    }

    /// Handles a message from a peer. `local` is this node's status.
    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        message: PeerMessage,
        local: LocalStatus,
    ) -> PeerEvent {
        let Some(peer) = self.sessions.get_mut(&conn) else { return PeerEvent::Nothing };
        peer.last_heard = cx.now;
        let is_new = !core::mem::replace(&mut peer.is_proven, true);
        let node = peer.node.clone();
        if is_new {
            let (address, role) = (peer.address.to_string(), peer.role);
            cx.event(settings, Event::PeerConnected { node: node.clone(), address, role });
            self.rejected.remove(&node);
            self.close_older(cx, conn, &node);
        }
        let is_pinned = vote::is_pinned_to(cx.now, settings, self.voter.as_ref(), &node);
        let Some(peer) = self.sessions.get_mut(&conn) else { return PeerEvent::Nothing };
        let is_idle = matches!(&message, PeerMessage::Heartbeat { state, vote_request, .. } if peer.is_idle(*state, vote_request.as_ref()));
        self.fence.on_heard(cx.now, &node, is_idle && !is_pinned);
        match message {
            PeerMessage::Heartbeat { seq, state, voters, vote_request, shared, pause, pinned_votes, .. } => {
                self.pair.forget_shutdown(&node);
                peer.last_heartbeat = Some(PeerMessage::Heartbeat {
                    seq,
                    state,
                    voters,
                    vote_request: vote_request.clone(),
                    shared: None,
                    pause: pause.clone(),
                    pinned_votes,
                    replica: None,
                });
                self.fence.on_settings(&node, shared.as_ref());
                peer.update_shared(shared, settings);
                (peer.state, peer.voters) = (state, voters);
                (peer.pause, peer.pinned_votes) = (pause, pinned_votes);
                peer.is_holder = vote_request.as_ref().is_some_and(|vote_request| vote_request.kind == VoteKind::Renew)
                    || matches!(state, State::Run | State::Starting | State::Stopping | State::Failed);
                peer.has_released &= vote_request.is_none();
                let (role, released) = (peer.role, peer.has_released);
                // A node campaigns until it learns that it is barred.
                match vote_request.filter(|_| peer.is_holder || !self.pause.pause().restrictions.bars(&node)) {
                    Some(vote_request) => {
                        self.on_vote_request(cx, settings, Requester::Peer { conn, seq }, &vote_request, local)
                    }
                    None => self.send_reply(cx, conn, settings, seq, None, local),
                }
                if role == Role::Primary && !released {
                    return PeerEvent::Primary { node, state };
                }
                PeerEvent::Nothing
            }
            PeerMessage::Complaint { released } => PeerEvent::Complaint { node, released },
            PeerMessage::Release(release) => {
                // The last heartbeat is obsolete now, so a late repeat of it must not count.
                peer.last_heartbeat = None;
                peer.has_released = release.was_held;
                self.on_peer_release(cx, settings, &release)
            }
            PeerMessage::RelayedRelease { node, epoch } => {
                // This node knows its own lease better than a relayed release does.
                if node != self.me {
                    self.on_relayed_release(cx, settings, &node, epoch);
                }
                PeerEvent::Nothing
            }
            PeerMessage::Fenced { node: off, epoch } if off == node => self.on_peer_shutdown(cx, settings, node, epoch),
            PeerMessage::Fenced { node, epoch } => {
                self.on_fenced(cx, settings, &node, epoch);
                PeerEvent::Nothing
            }
            PeerMessage::TestRoutes => PeerEvent::RouteTestRequested,
            PeerMessage::RequestHandover => PeerEvent::HandoverRequested { node },
            // With two nodes, a peer with another voter set gets no lease, whoever else has that set.
            PeerMessage::Outranks if is_pair(settings.nodes.len()) && peer.voters != Voters::of(settings).digest() => {
                PeerEvent::Nothing
            }
            PeerMessage::Outranks => PeerEvent::Outranked { node, priority: peer.priority },
        }
    }

    /// Handles the shutdown announcement of the peer in a two-node cluster.
    fn on_peer_shutdown(&mut self, cx: &mut Context<'_>, settings: &Resource, node: String, epoch: u64) -> PeerEvent {
        // The peer may have learned that more than two voters are active here, and use that set when it returns.
        if self.voter.as_ref().is_some_and(|voter| voter.voters().len() > 2) {
            return PeerEvent::Nothing;
        }
        // The peer runs nothing, and may not know of a lease from before its start. It will not be fenced from now on,
        // so nothing else would free the vote.
        if vote::is_pinned_to(cx.now, settings, self.voter.as_ref(), &node) {
            self.on_release(cx, settings, &Release::all_votes(&node, epoch));
        }
        self.note_shutdown(&node);
        PeerEvent::Left { node, epoch }
    }

    /// Handles a peer's release of a lease, or of the votes that it had collected.
    fn on_peer_release(&mut self, cx: &mut Context<'_>, settings: &Resource, release: &Release) -> PeerEvent {
        if release.was_held {
            let (node, epoch, until) = (release.node.clone(), release.epoch, cx.now + terms(settings).hold());
            self.released_lease = Some(ReleasedLease { node, epoch, until });
        }
        self.on_release(cx, settings, release);
        let to_us = release.successor.as_deref() == Some(&self.me);
        let reserve = release.successor.as_ref().map(|_| release.reserve);
        if release.was_held { PeerEvent::Released { to_us, reserve } } else { PeerEvent::Nothing }
    }

    /// Returns the peer's last heartbeat, which it is repeating. [`take_repeat_outcome`](Self::take_repeat_outcome)
    /// then returns the outcome.
    pub(crate) fn begin_repeat(&mut self, conn: ConnId) -> Option<PeerMessage> {
        let peer = self.sessions.get_mut(&conn).filter(|peer| peer.is_proven && peer.handover_refusal.is_none())?;
        let message = peer.last_heartbeat.clone()?;
        peer.repeat_outcome = Some(RepeatOutcome::Changed);
        Some(message)
    }

    /// The fast path for a repeated heartbeat: renews what the heartbeat renews. Returns `true` if the reply is the
    /// same as last time and nothing has to be written.
    pub(crate) fn try_fast_repeat(
        &mut self,
        now: Instant,
        settings: &Resource,
        conn: ConnId,
        local: LocalStatus,
    ) -> bool {
        let Some(peer) = self.sessions.get_mut(&conn).filter(|peer| peer.is_proven && peer.handover_refusal.is_none())
        else {
            return false;
        };
        let Some(PeerMessage::Heartbeat { seq, state, vote_request, pause, .. }) = &peer.last_heartbeat else {
            return false;
        };
        if pause.as_ref().is_some_and(|pause| pause.is_newer_than(self.pause.pause())) {
            return false;
        }
        peer.last_heard = now;
        let is_pinned = vote::is_pinned_to(now, settings, self.voter.as_ref(), &peer.node);
        self.fence.on_heard(now, &peer.node, peer.is_idle(*state, vote_request.as_ref()) && !is_pinned);
        let vote_reply = match (vote_request, &mut self.voter) {
            (None, _) => None,
            (Some(_), None) => return false,
            (Some(vote_request), Some(voter)) => {
                let Some(vote_reply) = vote::regrant(now, settings, voter, vote_request, &self.me) else {
                    return false;
                };
                self.fence.on_voted(&vote_request.node, vote_request.epoch, vote_request.hold);
                Some(vote_reply)
            }
        };
        let seq = *seq;
        let reply = self.build_reply(now, settings, seq, vote_reply, local);
        let last_reply = self.sessions.get(&conn).and_then(|peer| peer.last_reply.as_ref());
        last_reply.is_some_and(|last_reply| last_reply.is_repeated_by(&reply))
    }

    /// The outcome of the repeated heartbeat. A vote that is still waiting for the disk does not count as given.
    pub(crate) fn take_repeat_outcome(&mut self, conn: ConnId) -> RepeatOutcome {
        self.sessions.get_mut(&conn).and_then(|peer| peer.repeat_outcome.take()).unwrap_or(RepeatOutcome::Changed)
    }

    /// Stores why a peer's handover request is refused. The next reply carries the reason.
    pub(crate) fn refuse_handover(&mut self, conn: ConnId, why: String) {
        if let Some(peer) = self.sessions.get_mut(&conn) {
            peer.handover_refusal = Some(why);
        }
    }

    /// Closes the older sessions of `node`. A delayed message from its earlier role machine must not be taken as
    /// current: the release of an old lease would free the vote for the running one.
    fn close_older(&mut self, cx: &mut Context<'_>, conn: ConnId, node: &str) {
        let number = self.sessions.get(&conn).map_or(0, |peer| peer.number);
        let older = self.sessions.iter().filter(|(_, peer)| peer.node == node && peer.number < number);
        let older: Vec<ConnId> = older.filter(|_| !is_disabled(Rule::CloseOlder)).map(|(older, _)| *older).collect();
        for older in older {
            self.sessions.remove(&older);
            cx.out.push(Action::Close(older));
        }
    }

    fn connected(&self) -> impl Iterator<Item = &InboundPeer> {
        self.sessions.values().map(Box::as_ref)
    }

    /// Builds the reply to a peer's heartbeat.
    fn build_reply(
        &self,
        now: Instant,
        settings: &Resource,
        seq: u64,
        vote_reply: Option<VoteReply>,
        local: LocalStatus,
    ) -> HeartbeatReply {
        let LocalStatus { role, state, waits_for_slot, is_forced, .. } = local;
        let bound = self.bound(now);
        HeartbeatReply {
            seq,
            role,
            priority: settings.priority,
            state,
            vote_reply,
            bound: bound.map(|bound| bound.holder.to_string()),
            is_pinned: bound.is_some_and(|bound| bound.pinned),
            is_renewed: bound.is_some_and(|bound| bound.is_renewed),
            waits_for_slot,
            is_forced,
            pause: self.pause.message(now),
            bound_for: bound.map_or(Duration::ZERO, |bound| bound.left),
            epoch: self.voter.as_ref().map_or(0, Voter::highest_epoch),
            voters: self.voter.as_ref().map_or(0, |voter| voter.accepted().digest()),
            active_voters: self.voter.as_ref().map_or(0, Voter::active_digest),
            handover_refusal: None,
            missing_peers: self.fence.missed(now, settings),
            readiness: self.readiness.clone(),
        }
    }

    fn send_reply(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        seq: u64,
        vote_reply: Option<VoteReply>,
        local: LocalStatus,
    ) {
        let handover_refusal = self.sessions.get_mut(&conn).and_then(|peer| peer.handover_refusal.take());
        let reply = HeartbeatReply { handover_refusal, ..self.build_reply(cx.now, settings, seq, vote_reply, local) };
        let Some(peer) = self.sessions.get_mut(&conn) else { return };
        if peer.repeat_outcome.is_none() {
            let message = reply.encode();
            peer.last_reply = Some(reply);
            cx.out.push(Action::Send { conn, message });
        } else if peer.last_reply.as_ref().is_some_and(|last_reply| last_reply.is_repeated_by(&reply)) {
            peer.repeat_outcome = Some(RepeatOutcome::Unchanged);
        } else if reply.vote_reply.is_some_and(|vote_reply| vote_reply.refused.is_none()) {
            peer.repeat_outcome = Some(RepeatOutcome::ChangedWithVote);
        }
    }

    /// Handles a closed connection.
    pub(crate) fn on_gone(&mut self, cx: &mut Context<'_>, settings: &Resource, conn: ConnId, why: Option<String>) {
        let Some(peer) = self.sessions.remove(&conn) else { return };
        if peer.is_proven {
            cx.event(settings, Event::PeerGone { node: peer.node, why });
        } else if let Some(why) = why {
            self.rejected.insert(peer.node, why);
        }
    }

    pub(crate) fn next_deadline(&self, settings: &Resource) -> Option<Instant> {
        let voter = self.voter.as_ref().and_then(Voter::next_deadline);
        self.connected()
            .map(|peer| peer.last_heard + silence_limit(settings))
            .chain(self.retry_read_at)
            .chain(self.rewrite_at())
            .chain(self.write_hangs_at(settings))
            .chain(voter)
            .min()
    }

    /// Closes the sessions of peers that have fallen silent.
    pub(crate) fn drop_silent(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        let limit = silence_limit(settings);
        let silent = self.sessions.iter().filter(|(_, peer)| cx.now.since(peer.last_heard) >= limit);
        for conn in silent.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.on_gone(cx, settings, conn, Some(alloc::format!("no message received for {limit:?}")));
            cx.out.push(Action::Close(conn));
        }
    }

    /// The name and state of the peer on `conn`, if it is primary and has not released the lease.
    pub(crate) fn primary(&self, conn: ConnId) -> Option<(&str, State)> {
        let peer = self.sessions.get(&conn).filter(|peer| peer.role == Role::Primary && !peer.has_released)?;
        Some((&peer.node, peer.state))
    }

    /// Whether the peer on `conn` is a primary that holds the lease, has not released it, and was heard within the last
    /// heartbeats.
    pub(crate) fn is_live_holder(&self, now: Instant, settings: &Resource, conn: ConnId) -> bool {
        let limit = settings.heartbeat_interval * PRIMARY_SILENT_BEATS;
        self.sessions.get(&conn).is_some_and(|peer| {
            peer.is_proven
                && peer.role == Role::Primary
                && peer.is_holder
                && !peer.has_released
                && now.since(peer.last_heard) < limit
        })
    }

    /// The connection of any primary for which `is_live_holder` is true.
    pub(crate) fn live_holder(&self, now: Instant, settings: &Resource) -> Option<ConnId> {
        self.sessions.keys().copied().find(|conn| self.is_live_holder(now, settings, *conn))
    }

    /// When a primary on this connection will count as silent.
    pub(crate) fn silent_at(&self, settings: &Resource, conn: ConnId) -> Option<Instant> {
        let peer = self.sessions.get(&conn)?;
        Some(peer.last_heard + settings.heartbeat_interval * PRIMARY_SILENT_BEATS)
    }

    pub(crate) fn address(&self, conn: ConnId) -> Option<&Address> {
        self.sessions.get(&conn).map(|peer| &peer.address)
    }

    pub(crate) fn close_all(&mut self, cx: &mut Context<'_>) {
        for (conn, _) in core::mem::take(&mut self.sessions) {
            cx.out.push(Action::Close(conn));
        }
    }
}

#[cfg(test)]
mod tests;
