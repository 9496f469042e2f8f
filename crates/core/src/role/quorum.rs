//! A role machine's view of the other nodes of a resource, and its claim to the lease. It keeps a protocol 1 session
//! open to each peer and sends a heartbeat at every interval (at every third while idle). Legacy mode has no lease and
//! does not use this module.
//!
//! This file decides when to send heartbeats to which peer, and which lease request they carry.
//! `role/quorum/election.rs` decides when to request votes, and [`Claim`] counts them. The role reads the result
//! through `role/quorum/lease_view.rs`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Address, Resource};
use crate::eligibility::Members;
use crate::hooks::Hook;
use crate::lease::claim::Claim;
use crate::lease::holder::LeaseHolder;
use crate::lease::rules::{Rule, is_disabled};
use crate::lease::timing::terms;
use crate::lease::two_node::{is_pair, outgrows_pair};
use crate::lease::{AssumedVote, Refusal, Release, ReleasedLease, Voters};
use crate::role::action::Action;
use crate::role::peer_voter_sets::PeerVoterSets;
use crate::role::setup::LeaseSetup;
use crate::role::shared::RoleShared;
use crate::role::steady_plan::REST_BEATS;
use crate::time::{Duration, Instant, next_beat};
use crate::types::{Role, State};
use crate::wire::peer::{HeartbeatReply, PeerMessage};

mod alone;
mod election;
mod lease_view;
mod outage;
mod peer;
mod pinning;
mod prevote;
mod receive;
mod release;
mod replies;
mod report;
mod slow_voter;
mod steady;
mod terms;
pub(crate) mod unreachable;

use peer::{PeerSession, QuorumPeer};

/// Candidates campaign one after another, the best first. The gap between them is the heartbeat interval divided by
/// this number: long enough for a round of votes, and too short to matter as a delay.
const STAGGER_DIVISOR: u32 = 16;

/// After requesting a handover, this node does not skip heartbeats for this many intervals, because the replies bring
/// the result.
const AWAKE_BEATS: u32 = 8;

/// An event that the role must react to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QuorumEvent {
    /// A peer has replied that it is primary and runs the resource.
    PrimaryRuns,
    /// Another node is primary and has a better priority.
    Outranked { remote: String, theirs: i32 },
    /// The holder ignores this node's requests for the lease, or this node may not send any.
    Declined { holder: String },
    /// Another node runs the resource because an operator forced it.
    Forced { remote: String },
    /// Another node holds a later lease.
    LeaseTaken { holder: String, epoch: u64 },
}

/// The lease and the outbound sessions to the peers, with their latest replies.
#[derive(Debug)]
pub struct Quorum {
    began: Instant,
    /// The time of the last step. The state at that time remains valid while the resource is steady.
    last_step: Instant,
    role: Role,
    /// The lease, borrowed from the resource.
    pub(crate) lease: LeaseHolder,
    /// An earlier role machine held the lease, and no other node is known to have held it since.
    has_held: bool,
    /// The lease comes from the previous role machine, and this one has not renewed it yet.
    is_inherited: bool,
    /// A resource left running by an earlier role machine is not known to have stopped, so its votes must stay bound.
    may_run: bool,
    /// A release that is withheld until the resource has stopped, or while a restart may still win the lease.
    withheld: Option<Release>,
    peers: Vec<QuorumPeer>,
    next_beat: Instant,
    /// When the last heartbeat was sent to all peers.
    sent_at: Instant,
    outage: outage::Outage,
    /// With `allow_address_on_both`: the peer may have announced the addresses after this node.
    must_announce: bool,
    /// The number of intervals that have passed since the last heartbeat was sent.
    idle_beats: u32,
    /// The number of remaining intervals in which no heartbeat may be skipped.
    awake_beats: u32,
    candidacy: Option<Candidacy>,
    random: u64,
    events: Vec<QuorumEvent>,
    /// The state that was last sent to the peers.
    sent_state: State,
    /// The digest of the voter set that was in use at the last heartbeat.
    sent_voters: u64,
    /// The voters that refused the last request, each with the reason and the time.
    refusals: BTreeMap<String, (Refusal, Instant)>,
    /// The refusals that were last logged, without their times, so that repeated requests do not log them again.
    logged_refusals: Option<BTreeMap<String, Refusal>>,
    /// The last released lease that this node knows of.
    last_release: Option<RelayedRelease>,
    /// The configured voter set, while the current lease still uses a different one.
    new_voters: Option<Voters>,
    pub(crate) peer_voter_sets: PeerVoterSets,
    /// This role machine is about to leave the resource running, so it requests pins without a time limit, even in a
    /// timed pause.
    leaves_running: bool,
    /// The daemon is being replaced, and the lease is too short to last through that. Votes are pinned until this time.
    restart_pin_until: Option<Instant>,
    /// This node's own voter cannot write its vote.
    own_vote_fails: bool,
    /// The lease is renewed with its old terms, because no majority could vote for the reloaded ones.
    are_terms_postponed: bool,
    /// This is the daemon's first role, so no peer has accepted this host yet.
    pub(super) awaits_first_contact: bool,
    /// No election begins before this time.
    pub(super) deferred_until: Instant,
}

/// A released lease, remembered so that the release can be forwarded. A voter that was not connected to the holder
/// missed it, and would stay bound until its vote expires.
#[derive(Debug)]
struct RelayedRelease {
    lease: ReleasedLease,
    /// The voters to which this node has forwarded the release.
    sent_to: BTreeSet<String>,
}

/// This node's campaign for the lease.
#[derive(Debug, Default)]
struct Candidacy {
    /// When the campaign ends, unless it is ordered again.
    until: Instant,
    /// When to request votes (again), if a quorum has free votes by then.
    request_at: Instant,
    /// When votes last became free for certain, whatever was reported about them before.
    freed_at: Option<Instant>,
    /// When the last round was lost, and the least wait after it. News of free votes does not shorten that wait.
    lost: Option<(Instant, Duration)>,
    /// When to check again: the time at which enough votes may be free, according to the latest replies.
    next_check: Option<Instant>,
    /// The first and the last of this node's consecutive requests that the holder give up the lease.
    claims: Option<(Instant, Instant)>,
    /// When an undecided round is abandoned.
    round_ends: Instant,
    round_began: Instant,
    /// When the request of an undecided round is repeated.
    repeat_at: Instant,
}

impl Quorum {
    pub(crate) fn new(now: Instant, base: &RoleShared, role: Role, setup: LeaseSetup) -> Self {
        let resource = &base.resource;
        let (voters, new_voters) = match setup.previous_voters {
            Some(before) => (before, Some(Voters::of(resource))),
            None => (Voters::of(resource), None),
        };
        let mut lease = setup.holder;
        lease.begin_role(now, Claim::new(&base.node, voters, terms(resource)), role == Role::Primary);
        // A peer entry is large, and `collect` would reserve space for four.
        let mut peers = Vec::with_capacity(QuorumPeer::all(resource).count());
        peers.extend(QuorumPeer::all(resource));
        let is_inherited = lease.claim.epoch().is_some() && base.worker.has_begun();
        if is_inherited {
            lease.clear_earlier();
        }
        let may_continue = lease.may_continue_until().is_some();
        let mut quorum = Self {
            began: now,
            last_step: now,
            role,
            lease,
            has_held: role == Role::Primary && (setup.has_held || may_continue),
            is_inherited,
            may_run: may_continue && !is_disabled(Rule::KeepVotes),
            withheld: None,
            peers,
            next_beat: now,
            sent_at: now,
            outage: outage::Outage::default(),
            must_announce: false,
            idle_beats: 0,
            awake_beats: 0,
            candidacy: None,
            // The random generator would never leave a state of zero.
            random: setup.seed | 1,
            events: Vec::new(),
            sent_state: State::Unknown,
            sent_voters: 0,
            refusals: BTreeMap::new(),
            logged_refusals: None,
            last_release: None,
            new_voters,
            peer_voter_sets: setup.peer_voter_sets,
            leaves_running: false,
            restart_pin_until: None,
            own_vote_fails: false,
            are_terms_postponed: false,
            awaits_first_contact: false,
            deferred_until: now,
        };
        quorum.peer_voter_sets.announce(quorum.configured().0);
        setup.assumed_vote.iter().for_each(|other| quorum.assume_vote(other.clone()));
        if role == Role::Primary {
            quorum.campaign(now, base, Instant::from_nanos(u64::MAX));
        }
        if setup.force {
            quorum.force();
        }
        quorum
    }

    /// Records that the worker has started. Connections to the peers begin now.
    pub(crate) const fn begin(&mut self, now: Instant) {
        self.began = now;
    }

    /// When connections to the peers began.
    pub(crate) const fn began(&self) -> Instant {
        self.began
    }

    pub(crate) fn take_events(&mut self) -> Vec<QuorumEvent> {
        core::mem::take(&mut self.events)
    }

    pub(crate) fn next_deadline(&self, base: &RoleShared, hears_primary: bool) -> Instant {
        let answer = self.peers.iter().filter_map(|peer| match peer.session {
            PeerSession::Up { waits_since, .. } => waits_since,
            PeerSession::Down | PeerSession::Connecting(_) => None,
        });
        let silence = answer.min().map(|since| since + base.reply_timeout());
        let candidacy = self.candidacy.as_ref().map(|candidacy| {
            let due = if self.lease.claim.is_campaigning() {
                Some(candidacy.round_ends.min(candidacy.repeat_at))
            } else {
                candidacy.next_check
            };
            due.map_or(candidacy.until, |due| due.min(candidacy.until))
        });
        let next_beat = if hears_primary && self.may_rest(base) && self.missing().next().is_none() {
            // An idle node that hears the primary and misses no peer sends one heartbeat in `REST_BEATS`.
            self.next_beat + base.heartbeat() * REST_BEATS.saturating_sub(self.idle_beats + 1)
        } else {
            self.next_beat
        };
        [Some(next_beat), silence, candidacy, self.outage_deadline(base)]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(next_beat)
    }

    /// Whether this node campaigns for the lease, or would if enough peers were reachable.
    pub(crate) const fn wants_lease(&self) -> bool {
        self.candidacy.is_some()
    }

    /// Records an epoch that some node has voted for.
    pub(crate) fn observe_epoch(&mut self, epoch: u64) {
        self.lease.claim.observe_epoch(epoch);
    }

    /// The peers whose votes count now. A node added by a reload may be connected before it counts.
    fn voting(&self) -> impl Iterator<Item = &QuorumPeer> {
        let counts =
            |peer: &&QuorumPeer| peer.node.as_ref().is_none_or(|node| self.lease.claim.voters().contains(node));
        self.peers.iter().filter(counts)
    }

    /// The number of reachable voters, including this node.
    pub(crate) fn reachable(&self) -> usize {
        1 + self.voting().filter(|peer| peer.reply.is_some()).count()
    }

    /// Whether a connection attempt worth waiting for is in progress: the first one to a peer, or any one while no
    /// reachable peer could run the resource.
    pub(crate) fn has_useful_connect(&self) -> bool {
        let is_first = |peer: &QuorumPeer| peer.contact.is_none() && peer.unreachable.why().is_none();
        let matters = |peer: &QuorumPeer| is_first(peer) || !self.reaches_runnable_peer();
        self.peers.iter().any(|peer| matches!(peer.session, PeerSession::Connecting(_)) && matters(peer))
    }

    /// Whether the first reply of any peer may still be on its way.
    pub(crate) fn awaits_first_reply(&self) -> bool {
        self.peers.iter().any(|peer| !matches!(peer.session, PeerSession::Down) && peer.reply.is_none())
    }

    /// Whether a primary or a secondary is reachable: a peer that runs the resource, or could.
    pub(crate) fn reaches_runnable_peer(&self) -> bool {
        self.peers.iter().any(|peer| matches!(peer.role(), Some(Role::Primary | Role::Secondary)))
    }

    /// Whether all voters are reachable.
    pub(crate) fn reaches_all(&self) -> bool {
        self.reachable() >= self.lease.claim.voters().len()
    }

    /// Does the work that depends only on the time. `hears_primary` means that the primary is sending heartbeats to
    /// this node.
    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut RoleShared, hears_primary: bool) {
        self.last_step = now;
        self.drop_silent(now, base);

        self.assume_pinned_vote();
        self.check_alone(now, base);
        if base.host.copy.members == Members::OtherCopies {
            self.lease.claim.end_only_copy_pins(now);
        }
        if self.role == Role::Secondary && matches!(base.state, State::Run | State::Stopping | State::Failed) {
            // Votes may be protecting a resource that a secondary finds running, even if this node has lost all record
            // of them. They must stay bound until it is stopped.
            self.may_run = !is_disabled(Rule::KeepVotes);
        }
        if base.state == State::Stopped {
            self.may_run = false;
            let is_withheld = self.withheld.is_some() && !self.lease.claim.is_campaigning();
            if is_withheld && !self.keeps_votes_for_restart(now, base) {
                self.release(base, None);
            }
        }
        if self.role == Role::Secondary && self.lease.claim.until().is_some_and(|until| now >= until) {
            // The lease was won, but not taken up in time.
            self.release(base, None);
        }
        if now >= self.next_beat {
            // Also count the intervals that passed without a wake-up.
            let slept = now.since(self.next_beat).as_nanos() / base.heartbeat().as_nanos().max(1);
            let slept = u32::try_from(slept).unwrap_or(REST_BEATS).min(REST_BEATS);
            self.next_beat = next_beat(self.next_beat + base.heartbeat() * slept, now, base.heartbeat());
            self.idle_beats += 1 + slept;
            self.awake_beats = self.awake_beats.saturating_sub(1);
            if self.idle_beats >= REST_BEATS || !(hears_primary && self.may_rest(base)) {
                self.beat_all(now, base);
            }
            self.connect_missing(base);
        }
        self.is_inherited &= self.lease.claim.grant().is_some()
            && self.lease.claim.votes(now) < self.lease.claim.voters().quorum()
            && !self.is_pinned();
        if self.is_inherited
            && self.peers.iter().any(|peer| matches!(peer.session, PeerSession::Down) || !base.backoff.sheds_load())
        {
            // Retry soon: peers that restart at the same time as this node will be back in a moment.
            self.next_beat = self.next_beat.min(now + base.heartbeat() / election::URGENT_RETRY_DIVISOR);
        }
        self.check_outage(now, base);
        if self.waits_for_peer_stop(now, base) {
            self.beat_soon(now, base);
        }
        self.check_campaign(now, base);
    }

    /// Skips no heartbeat for the next few intervals, because the peers' status is about to change and an operator is
    /// watching.
    pub(crate) fn stay_awake(&mut self) {
        self.awake_beats = self.awake_beats.max(REST_BEATS);
    }

    /// Sends the next heartbeat early, because its reply carries information that this node is waiting for.
    pub(crate) fn beat_soon(&mut self, now: Instant, base: &RoleShared) {
        self.next_beat = self.next_beat.min(now + base.heartbeat() / STAGGER_DIVISOR);
    }

    /// Sends a changed state to the peers at once, so that a witness or an operator need not wait for the next
    /// heartbeat.
    pub(crate) fn send_state_change(&mut self, now: Instant, base: &mut RoleShared) {
        if self.sent_state != base.state {
            self.beat_all(now, base);
        }
    }

    /// The indexes of the peers that are not connected. Once all nodes are connected, this omits entries of `friends`
    /// that may not be nodes.
    fn missing(&self) -> impl Iterator<Item = usize> {
        let nodes = self.lease.claim.voters().len().max(self.new_voters.as_ref().map_or(0, Voters::len));
        let is_complete = self.peers.iter().filter(|peer| peer.is_up()).count() + 1 >= nodes;
        let down = self.peers.iter().enumerate().filter(|(_, peer)| !peer.is_up());
        down.filter(move |(_, peer)| !(is_complete && peer.may_not_be_node())).map(|(at, _)| at)
    }

    /// Connects to the peers that are not connected, or whose session uses outdated settings.
    pub(crate) fn connect_missing(&mut self, base: &mut RoleShared) {
        for peer in self.peers.iter_mut().filter(|peer| peer.is_outdated && peer.replacement.is_none()) {
            peer.open_replacement(base);
        }
        for at in self.missing().collect::<Vec<_>>() {
            let Some(peer) = self.peers.get_mut(at).filter(|peer| matches!(peer.session, PeerSession::Down)) else {
                continue;
            };
            let session = base.new_session();
            peer.session = PeerSession::Connecting(session);
            base.act(Action::Connect(session, peer.address.clone()));
        }
    }

    /// The digest of the configured voter set, and the number of votes pinned to this node.
    fn configured(&self) -> (u64, u32) {
        let voters = self.new_voters.as_ref().unwrap_or_else(|| self.lease.claim.voters()).digest();
        (voters, self.pinned_votes())
    }

    /// Sends a heartbeat with this node's state to all connected peers. A holder renews its lease with it.
    pub(crate) fn beat_all(&mut self, now: Instant, base: &mut RoleShared) {
        (self.sent_state, self.sent_voters) = (base.state, self.lease.claim.voters().digest());
        (self.idle_beats, self.sent_at) = (0, now);
        self.update_pinning(now, base);
        self.check_new_terms(now, base);
        let request = self.lease.claim.renew(now);
        let voters = self.configured();
        for peer in &mut self.peers {
            peer.beat(now, base, voters, request.clone());
        }
        if let Some(request) = request {
            base.act(Action::RequestVote(request));
        }
    }

    fn drop_silent(&mut self, now: Instant, base: &mut RoleShared) {
        let timeout = base.reply_timeout();
        let mut has_dropped = false;
        for peer in &mut self.peers {
            if let PeerSession::Up { id, waits_since: Some(since), .. } = peer.session
                && now.since(since) >= timeout
            {
                peer.on_lost(base, format!("no answer for {timeout:?}"));
                base.act(Action::Disconnect(id));
                has_dropped = true;
            }
        }
        if has_dropped {
            self.note_silent_loss(now, base);
        }
    }

    /// Assumes the vote of a disconnected peer that has pinned it to this holder. The pin lasts until this node is off,
    /// so it needs no renewal. The loss of the standby therefore does not end the lease, even if the fence script
    /// cannot confirm that it is off.
    fn assume_pinned_vote(&mut self) {
        let Some(node) = self.lease.claim.peer.pinned_by() else { return };
        let is_up = self.peers.iter().any(|peer| peer.is_up() && peer.node.as_deref() == Some(node));
        if self.lease.claim.epoch().is_some() && !is_up {
            self.lease.claim.assume_vote_of(node.into());
        }
    }

    fn broadcast(&self, base: &mut RoleShared, message: &PeerMessage) {
        self.peers.iter().for_each(|peer| peer.send(base, message.clone()));
    }

    /// Sends a complaint to the secondaries.
    pub(crate) fn complain(&self, base: &mut RoleShared, released: bool) {
        for peer in self.peers.iter().filter(|peer| peer.role() == Some(Role::Secondary)) {
            peer.send(base, PeerMessage::Complaint { released });
        }
    }

    /// Asks the primary to hand the resource over to this node, or returns the reason why that cannot succeed.
    pub(crate) fn request_handover(&mut self, now: Instant, base: &mut RoleShared) -> Result<(), String> {
        let (of, needed, reachable_count) =
            (self.lease.claim.voters().len(), self.lease.claim.voters().quorum(), self.reachable());
        if base.state != State::Stopped {
            let why = base.why_unknown().map_or(String::new(), |why| format!(" ({why})"));
            return Err(format!("the state of the resource on this node is {}{why}", base.state));
        }
        if reachable_count < needed {
            return Err(format!("{reachable_count} of {of} nodes are in reach of this node, which needs {needed}"));
        }
        // Prefer the holder: another node may be primary too, and be waiting for the lease.
        let is_primary = |peer: &&QuorumPeer| peer.role() == Some(Role::Primary);
        let primary = self.holder(now, base).or_else(|| self.peers.iter().find(is_primary));
        let address = primary.ok_or("no primary is connected")?.address.clone();
        self.peers.iter_mut().filter(|peer| peer.address == address).for_each(|primary| primary.request_handover(base));
        self.awake_beats = AWAKE_BEATS;
        Ok(())
    }

    pub(crate) fn close_all(&mut self, base: &mut RoleShared) {
        for peer in &mut self.peers {
            if let PeerSession::Connecting(id) | PeerSession::Up { id, .. } = peer.session {
                base.act(Action::Disconnect(id));
                if core::mem::take(&mut peer.is_script_notified) {
                    base.run_hook(Hook::Disconnect, "connection to a secondary closed");
                }
            }
            peer.session = PeerSession::Down;
            peer.reply = None;
            peer.drop_replacement(base);
        }
    }

    /// Applies a new configuration. Sessions to the nodes that remain are kept.
    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut RoleShared, before: &Resource) {
        if base.resource.priority != before.priority || base.resource.key != before.key {
            self.peers.iter_mut().for_each(|peer| peer.mark_outdated(base));
            self.next_beat = now;
        }
        let mut old = core::mem::take(&mut self.peers);
        let all: Vec<QuorumPeer> = QuorumPeer::all(&base.resource).collect();
        let addresses: Vec<Address> = all.iter().map(|peer| peer.address.clone()).collect();
        for new in all {
            let existing = old.iter().position(|peer| peer.address == new.address).map(|at| old.swap_remove(at));
            let existing = existing.or_else(|| {
                // If a node's address has changed, its old session stays in use until it answers at the new address.
                let node = base.resource.node_at(&new.address)?;
                let is_it = |peer: &QuorumPeer| peer.is_up() && peer.node.as_deref() == Some(node);
                let mut peer =
                    old.swap_remove(old.iter().position(|peer| is_it(peer) && !addresses.contains(&peer.address))?);
                peer.mark_outdated(base);
                Some(QuorumPeer { address: new.address.clone(), ..peer })
            });
            let is_shared_unchanged = base.resource.shared == before.shared;
            let existing = existing.map(|existing| QuorumPeer {
                is_friend: new.is_friend,
                has_shared_config: existing.has_shared_config && is_shared_unchanged,
                ..existing
            });
            self.peers.push(existing.unwrap_or(new));
        }
        if !old.is_empty() {
            // A removed peer may be the same node at a new address, so connect at once.
            self.next_beat = now;
        }
        for mut peer in old {
            if let PeerSession::Connecting(id) | PeerSession::Up { id, .. } = peer.session {
                peer.on_lost(base, "it is no longer a remote".to_string());
                base.act(Action::Disconnect(id));
            }
        }
        self.new_voters = Some(Voters::of(&base.resource));
        self.peer_voter_sets.announce(self.configured().0);
        if self.announces_third_node() {
            self.lease.claim.peer.clear();
        }
        self.lease.claim.reconfigure(self.lease.claim.voters().clone(), terms(&base.resource));
        self.adopt_voters(now);
        self.next_beat = self.next_beat.min(now + base.heartbeat());
    }

    /// Switches to the configured voter set when that is possible. A held lease keeps the previous set until a quorum
    /// of the new one has it configured, because those voters would refuse. A lease that rests only on pinned votes
    /// also waits for the end of the pause, unless a quorum of the new set has pinned its votes.
    fn adopt_voters(&mut self, now: Instant) {
        let Some(new) = &self.new_voters else { return };
        // A returning node may still have its vote bound to an earlier holder.
        let would_vote = |reply: &HeartbeatReply| {
            reply.voters == new.digest() && reply.bound.as_deref().is_none_or(|to| to == self.lease.claim.me())
        };
        let is_ready = |peer: &&QuorumPeer| {
            peer.node.as_ref().is_some_and(|node| new.contains(node)) && peer.reply.as_ref().is_some_and(would_vote)
        };
        let ready = self.peers.iter().filter(is_ready).count() + usize::from(new.contains(self.lease.claim.me()));
        let may_run = self.lease.claim.epoch().is_some()
            || (self.role == Role::Primary && self.lease.may_continue_until().is_some());
        if may_run && ready < new.quorum() {
            return;
        }
        let mut next = self.lease.claim.clone();
        next.reconfigure(new.clone(), self.lease.claim.configured_terms());
        if next.until() >= self.lease.claim.until() || !self.lease.claim.holds(now) {
            if may_run && next.voters() != self.lease.claim.voters() {
                // Renew at once: the renewal makes the voters activate the new set, which the next daemon on this node
                // also needs.
                self.next_beat = now;
            }
            if next.voters() != self.lease.claim.voters() {
                next.peer.on_new_voters();
            }
            (self.lease.claim, self.new_voters) = (next, None);
        }
    }

    /// Handles the report that a node is certainly off: informs the voters, and requests votes at once. If
    /// `is_one_of_two` is set, that node's vote is assumed.
    pub(crate) fn on_fenced(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        node: String,
        epoch: u64,
        is_one_of_two: bool,
    ) {
        self.broadcast(base, &PeerMessage::Fenced { node: node.clone(), epoch });
        self.lease.claim.observe_epoch(epoch);
        if is_one_of_two {
            self.assume_vote(AssumedVote::Off(node));
        }
        self.request_votes_now(now);
    }

    /// Assumes the vote of the peer of a two-node cluster, unless the peer had a different active voter set. With a
    /// third node, it could win when it returns.
    fn assume_vote(&mut self, other: AssumedVote) {
        let is_same = self.peer_voter_sets.agrees(other.node(), self.lease.claim.voters().digest()) != Some(false);
        if is_pair(self.lease.claim.voters().len()) && is_same && !self.announces_third_node() {
            self.lease.claim.assume_vote_of(other.node().to_string());
            self.lease.claim.peer.add_ground(other);
        }
    }

    /// Whether this node counts two voters but announces a configuration with more. The peer may switch to the larger
    /// set from then on.
    fn announces_third_node(&self) -> bool {
        self.new_voters.as_ref().is_some_and(|new| outgrows_pair(self.lease.claim.voters().len(), new.len()))
    }

    /// Announces that this node's daemon is shutting down and runs nothing. With two nodes, the peer relies on this: it
    /// continues without this node's vote and need not fence it.
    pub(crate) fn announce_shutdown(&self, base: &mut RoleShared) {
        if is_pair(self.lease.claim.voters().len()) {
            let (node, epoch) = (self.lease.claim.me().to_string(), self.lease.claim.highest_epoch());
            self.broadcast(base, &PeerMessage::Fenced { node, epoch });
        }
    }
}

#[cfg(test)]
mod tests;
