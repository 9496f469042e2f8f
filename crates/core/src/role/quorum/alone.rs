//! Lets one of two nodes without fencing assume the vote of a missing peer. The supervisor decides whether it may
//! (`resource/failover/pair.rs`), and this file decides when.

use alloc::string::String;

use super::peer::{PeerSession, QuorumPeer};
use super::{Quorum, QuorumEvent};
use crate::hooks::Hook;
use crate::lease::VoteRequest;
use crate::lease::pair_peer::MayBeAlone;
use crate::lease::timing::{HURRY_DIVISOR, renewal_overdue_after};
use crate::lease::two_node::PEER_RETRY_TIME;
use crate::role::action::Action;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// A missing peer is called this many times per heartbeat while the addresses may be on both nodes.
const CALLS_PER_BEAT: u32 = 4;
/// Those calls are no closer than this, because the peer may be off for days.
const MIN_CALL_GAP: Duration = Duration::from_millis(50);

impl QuorumPeer {
    /// Whether the peer is late or lost. A first attempt to connect does not count.
    fn is_missing(&self, now: Instant, base: &RoleShared) -> bool {
        let was_tried = self.contact.is_some() || self.unreachable.why().is_some();
        !self.may_not_be_node() && ((!self.is_up() && was_tried) || self.is_overdue(now, base.heartbeat() / 2))
    }
}

impl Quorum {
    /// Whether this node may assume the vote of a missing peer now.
    pub(crate) const fn may_be_alone(&self) -> MayBeAlone {
        self.lease.claim.peer.may_be_alone
    }

    /// Allows or forbids assuming the peer's vote. The vote of a peer that has shut down stays assumed.
    pub(crate) fn allow_alone(&mut self, right: MayBeAlone, is_peer_off: bool) {
        self.lease.claim.peer.may_be_alone = right;
        if right == MayBeAlone::No && !is_peer_off {
            self.lease.claim.peer.clear();
        }
    }

    /// Whether the peer is out of contact, and may therefore have taken the addresses.
    pub(crate) fn may_have_rival(&self) -> bool {
        let peer = &self.lease.claim.peer;
        let is_silent = peer.assumed().is_some() && peer.departed().is_none() && self.reachable() == 1;
        is_silent && peer.may_be_alone == MayBeAlone::WithAddress
    }

    pub(super) fn other_voter(&self) -> Option<&str> {
        self.lease.claim.voters().iter().find(|node| *node != self.lease.claim.me())
    }

    /// Assumes the peer's vote if that is allowed, and the lease depends on it.
    pub(super) fn check_alone(&mut self, now: Instant, base: &mut RoleShared) {
        if base.resource.may_be_on_both() {
            self.call_missing_peer(now, base);
            self.announce_after_partition(now, base);
        }
        if self.may_be_alone() == MayBeAlone::No || self.assumed_peer().is_some() || self.announces_third_node() {
            return;
        }
        let margin = self.terms().lease.saturating_sub(renewal_overdue_after(&base.resource));
        let is_needed = self.lease.claim.until().is_none_or(|until| until.since(now) <= margin)
            || self.voting().any(|peer| peer.is_missing(now, base))
            || self.lease.claim.is_refused_despite_pins();
        if is_needed && let Some(peer) = self.other_voter().map(String::from) {
            self.lease.claim.assume_vote_of(peer);
            self.next_beat = self.next_beat.min(now.max(self.sent_at + base.heartbeat() / HURRY_DIVISOR));
        }
    }

    /// Keeps opening connections, because TCP's own retries would leave the addresses on both nodes for seconds.
    fn call_missing_peer(&mut self, now: Instant, base: &mut RoleShared) {
        for peer in &self.peers {
            if !peer.is_missing(now, base) || base.backoff.sheds_load() {
                continue;
            }
            if let PeerSession::Connecting(session) | PeerSession::Up { id: session, .. } = peer.session {
                base.act(Action::Hurry(session));
            }
            let gap = (base.heartbeat() / CALLS_PER_BEAT).clamp(MIN_CALL_GAP, PEER_RETRY_TIME);
            self.next_beat = self.next_beat.min(now + gap);
        }
    }

    /// Starts the addresses again, which announces them, once the peer has removed its own. Its vote can come a whole
    /// hold later, if it has lost its worker or its daemon.
    fn announce_after_partition(&mut self, now: Instant, base: &mut RoleShared) {
        let has_removed = self.replies().any(|(_, reply)| {
            reply.bound.as_deref() == Some(self.lease.claim.me())
                || (reply.role == Role::Secondary && reply.state == State::Stopped)
        });
        if !has_removed || self.voting().any(|peer| peer.is_missing(now, base)) {
            self.must_announce |= self.assumed_peer().is_some();
            return;
        }
        let runs = self.role == Role::Primary && base.state == State::Run && base.shutdown.is_none();
        let is_free = !base.is_busy() && !base.is_handing_over && !base.is_paused();
        if runs && is_free && core::mem::take(&mut self.must_announce) {
            base.run_hook(Hook::Start, "the other node is back, so the addresses are announced again");
        }
    }

    /// Ends the lease if the peer renews a later one. Two nodes that were apart can win the same epoch, and then the
    /// first name stays.
    pub(crate) fn on_rival_renewal(&mut self, now: Instant, rival: &VoteRequest) {
        let Some(epoch) = self.epoch() else { return };
        let is_later = rival.epoch > epoch || (rival.epoch == epoch && rival.node.as_str() < self.lease.claim.me());
        if is_later && self.lease.claim.lose(now) {
            self.events.push(QuorumEvent::LeaseTaken { holder: rival.node.clone(), epoch: rival.epoch });
        }
    }
}
