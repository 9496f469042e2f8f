//! One peer of the quorum: the session to it, and its latest reply.

use alloc::format;
use alloc::string::{String, ToString};

use crate::config::{Address, Resource};
use crate::event::Event;
use crate::fence::PeerObservation;
use crate::hooks::Hook;
use crate::io::session::SessionId;
use crate::lease::{Refusal, VoteRequest};
use crate::readiness::Readiness;
use crate::reason::{NoContact, Reason};
use crate::role::action::Action;
use crate::role::quorum::unreachable::Unreachable;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::peer::{HeartbeatReply, PeerMessage};

/// The maximum number of `friends` entries to connect to. They may be nodes (mostly witnesses) or hosts that only query
/// the status. The latter are tried only while a node is missing, and failures to reach them are not logged.
const MAX_FRIEND_CONNECTIONS: usize = 64;

/// The reason shown when this node and a peer do not vote for each other because their voter sets differ.
pub(super) const OTHER_NODES: &str = "its configuration has other nodes for the resource: put the same configuration on all nodes, and stop hastmon \
     on any node that is no longer listed";

#[derive(Debug)]
pub(super) struct QuorumPeer {
    pub(super) address: Address,
    pub(super) session: PeerSession,
    pub(super) node: Option<String>,
    pub(super) reply: Option<HeartbeatReply>,
    /// When the latest reply arrived.
    pub(super) replied_at: Instant,
    /// A lease was released after its last reply. It may be shutting down or have failed, so it does not count until it
    /// replies again.
    pub(super) may_leave: bool,
    pub(super) unreachable: Unreachable,
    /// The script has been notified of the connection.
    pub(super) is_script_notified: bool,
    /// The peer is listed only in `friends`, not as a `remote`.
    pub(super) is_friend: bool,
    /// This peer has been sent the current cluster-wide settings.
    pub(super) has_shared_config: bool,
    /// The digest of the voter set last announced on this session, and the number of the first heartbeat that announced
    /// it.
    pub(super) announced_voters: Option<(u64, u64)>,
    /// The same for this node's `lease`.
    pub(super) announced_lease: Option<(Duration, u64)>,
    /// The session was opened with settings that are no longer in effect. It stays in use until its replacement is
    /// established.
    pub(super) is_outdated: bool,
    /// The replacement session that is being opened.
    pub(super) replacement: Option<SessionId>,
    /// The session of a handover request that has not been refused.
    pub(super) handover_request: Option<SessionId>,
    /// When the peer connected, and when it last replied. After a disconnect, these are the times of the last session.
    pub(super) contact: Option<(Instant, Instant)>,
}

#[derive(Debug)]
pub(super) enum PeerSession {
    Down,
    Connecting(SessionId),
    Up { id: SessionId, seq: u64, waits_since: Option<Instant> },
}

/// Records that heartbeat number `seq` carries `value`, unless an earlier heartbeat of the session has carried it.
fn announce<T: PartialEq>(announced: &mut Option<(T, u64)>, value: T, seq: u64) {
    if seq == 1 || announced.as_ref().is_none_or(|(earlier, _)| *earlier != value) {
        *announced = Some((value, seq));
    }
}

impl QuorumPeer {
    pub(super) fn new(address: Address, is_friend: bool) -> Self {
        Self {
            address,
            session: PeerSession::Down,
            node: None,
            reply: None,
            replied_at: Instant::from_nanos(0),
            may_leave: false,
            unreachable: Unreachable::default(),
            is_script_notified: false,
            is_friend,
            has_shared_config: false,
            announced_voters: None,
            announced_lease: None,
            is_outdated: false,
            replacement: None,
            handover_request: None,
            contact: None,
        }
    }

    /// All possible peers of the resource: its remotes, then its friends.
    pub(super) fn all(resource: &Resource) -> impl Iterator<Item = Self> {
        let remotes = resource.remotes.iter().map(|address| Self::new(address.clone(), false));
        let is_remote = |friend: &Address| resource.remotes.iter().any(|remote| remote.shares_endpoint(friend));
        let friends = resource.friends.iter().filter(move |friend| !is_remote(friend));
        remotes.chain(friends.take(MAX_FRIEND_CONNECTIONS).map(|address| Self::new(address.clone(), true)))
    }

    /// Whether this is a `friends` entry that has never identified itself as a node.
    pub(super) const fn may_not_be_node(&self) -> bool {
        self.is_friend && self.node.is_none()
    }

    pub(super) const fn is_up(&self) -> bool {
        matches!(self.session, PeerSession::Up { .. })
    }

    pub(super) fn has_session(&self, session: SessionId) -> bool {
        match self.session {
            PeerSession::Down => false,
            PeerSession::Connecting(id) | PeerSession::Up { id, .. } => id == session,
        }
    }

    pub(super) fn beat(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        (voters, pinned_votes): (u64, u32),
        request: Option<VoteRequest>,
    ) {
        if let PeerSession::Up { id, seq, waits_since } = &mut self.session {
            *seq += 1;
            waits_since.get_or_insert(now);
            announce(&mut self.announced_voters, voters, *seq);
            announce(&mut self.announced_lease, base.resource.lease, *seq);
            let shared = (!core::mem::replace(&mut self.has_shared_config, true)).then(|| base.resource.shared.clone());
            let (state, pause) = (base.state, base.pause.message(now));
            let message = PeerMessage::Heartbeat {
                seq: *seq,
                state,
                voters,
                vote_request: request,
                shared,
                pause,
                pinned_votes,
                replica: None,
            };
            base.act(Action::Send(*id, message));
        }
    }

    pub(super) fn send(&self, base: &mut RoleShared, message: PeerMessage) {
        if let PeerSession::Up { id, .. } = self.session {
            base.act(Action::Send(id, message));
        }
    }

    /// Asks the peer to hand the resource over.
    pub(super) fn request_handover(&mut self, base: &mut RoleShared) {
        if let PeerSession::Up { id, .. } = self.session {
            self.handover_request = Some(id);
            self.send(base, PeerMessage::RequestHandover);
        }
    }

    /// Why the peer does not hand the resource over, according to its reply. A request ends with its session, which
    /// is reported too: no refusal would arrive, and the operator would wait for as long as all scripts may take.
    pub(super) fn why_no_handover(&mut self, session: SessionId, reply: &HeartbeatReply) -> Option<String> {
        let is_lost =
            self.handover_request.take_if(|over| *over != session || reply.handover_refusal.is_some()).is_some();
        let node = self.node.as_deref().unwrap_or_default();
        match &reply.handover_refusal {
            Some(why) => Some(format!("{node} refuses the switchover: {why}")),
            None => (is_lost && reply.is_running_primary()).then(|| {
                format!("the connection to {node} was lost and is back: the resource still runs there. Try again")
            }),
        }
    }

    /// Marks the session for replacement, because a peer knows this node only by the priority and key that it presented
    /// when it connected.
    pub(super) fn mark_outdated(&mut self, base: &mut RoleShared) {
        self.drop_replacement(base);
        match self.session {
            PeerSession::Down => {}
            PeerSession::Connecting(id) => {
                base.act(Action::Disconnect(id));
                self.session = PeerSession::Down;
            }
            PeerSession::Up { .. } => self.is_outdated = true,
        }
    }

    /// Opens the session that will replace the current one.
    pub(super) fn open_replacement(&mut self, base: &mut RoleShared) {
        let session = base.new_session();
        self.replacement = Some(session);
        base.act(Action::Connect(session, self.address.clone()));
    }

    pub(super) fn drop_replacement(&mut self, base: &mut RoleShared) {
        self.is_outdated = false;
        self.replacement.take().into_iter().for_each(|next| base.act(Action::Disconnect(next)));
    }

    /// Handles the failure to open the replacement session. The current session stays in use.
    pub(super) fn on_replacement_failed(&mut self, base: &mut RoleShared, why: impl Into<Reason<NoContact>>) {
        self.replacement = None;
        if self.is_outdated {
            let remote = self.name();
            self.unreachable.record_and_log(base, remote, why.into());
        }
    }

    /// Handles the loss of the session, or the failure to open it.
    pub(super) fn on_lost(&mut self, base: &mut RoleShared, why: impl Into<Reason<NoContact>>) {
        let why = why.into();
        let was_up = self.is_up();
        self.session = PeerSession::Down;
        self.drop_replacement(base);
        self.reply = None;
        let remote = self.name();
        if self.may_not_be_node() {
            self.unreachable.record(why);
            return;
        }
        if was_up {
            base.event(Event::Disconnected { remote, why: why.to_string() });
            if core::mem::take(&mut self.is_script_notified) {
                base.run_hook(Hook::Disconnect, "connection to a secondary lost");
            }
        } else {
            self.unreachable.record_and_log(base, remote, why);
        }
    }

    pub(super) fn name(&self) -> String {
        match &self.node {
            Some(node) => format!("{node} ({})", self.address),
            None => self.address.to_string(),
        }
    }
}

impl QuorumPeer {
    pub(super) fn role(&self) -> Option<Role> {
        self.reply.as_ref().map(|reply| reply.role)
    }

    /// Whether the peer is reachable and known not to be shutting down.
    pub(super) fn is_staying(&self) -> bool {
        !self.may_leave && self.reply.as_ref().is_some_and(|reply| !reply.readiness.is_leaving())
    }

    pub(super) fn observer(&self) -> Option<PeerObservation<'_>> {
        let (connected_at, answered) = self.contact?;
        let reply = self.reply.as_ref();
        let is_answered = |(_, seq): &(Duration, u64)| reply.is_some_and(|reply| reply.seq >= *seq);
        let confirmed_lease = self.announced_lease.filter(is_answered).map(|(lease, _)| lease);
        Some(PeerObservation { node: self.node.as_deref()?, connected_at, answered, reply, confirmed_lease })
    }

    /// The peer's name and the logged reason why it is unreachable.
    pub(super) fn why_missing(&self, resource: &Resource) -> Option<(String, &Reason<NoContact>)> {
        if self.is_up() && !self.is_outdated {
            return None;
        }
        let why = self.unreachable.why()?;
        let node = self.node.as_deref().or_else(|| resource.node_at(&self.address));
        // A `friends` entry that is not a node is not reported as missing.
        node.map(str::to_string).or_else(|| (!self.is_friend).then(|| self.address.to_string())).zip(Some(why))
    }

    /// The peer's reported obstacles to voting or taking over if the primary failed. `needs` is the
    /// digest of the voter set with which this node would request its vote.
    pub(super) fn readiness(&self, me: &str, needs: Option<u64>) -> Option<(&str, Readiness)> {
        let reply = self.reply.as_ref()?;
        let mut readiness = reply.readiness.clone();
        let holder = reply.bound.as_ref().filter(|holder| reply.is_pinned && *holder != me);
        // A vote pinned to this node is no obstacle: it becomes free when this node's lease ends.
        readiness.vote.take_if(|why| reply.bound.as_deref() == Some(me) && *why == Reason::kept_for(me));
        readiness.vote = readiness.vote.or_else(|| Some(Reason::kept_for(holder?)));
        let refused = reply.vote_reply.as_ref().and_then(|vote_reply| vote_reply.refused.as_ref());
        if needs.is_some_and(|ours| reply.has_other_voters(ours))
            || matches!(refused, Some(Refusal::OtherVoters { .. }))
        {
            readiness.vote = Some(OTHER_NODES.into());
        }
        Some((self.node.as_deref()?, readiness))
    }
}
