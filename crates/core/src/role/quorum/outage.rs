//! Rides out a bad network. TCP repeats a lost packet after ever longer waits, which would use up the lease, so a node
//! that needs its quorum opens new connections instead. After an outage of the whole network, the last holder goes first.

use super::Quorum;
use super::peer::{PeerSession, QuorumPeer};
use crate::lease::pair_peer::MayBeAlone;
use crate::lease::timing::{HURRY_DIVISOR, renewal_overdue_after};
use crate::role::action::Action;
use crate::role::shared::{LastHolder, RoleShared};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// A holder that has lost its last spare voter renews after the heartbeat interval divided by this number. Each lost
/// packet is then followed by others, which lets TCP repeat it at once, and more of the lease is left if that fails.
const BARE_QUORUM_DIVISOR: u32 = 4;

/// A candidate without a quorum hurries its connections for this long. After a longer outage, a second does not matter.
const MAX_HURRY_TIME: Duration = Duration::from_secs(60);

/// The record of this node's contact with a quorum.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// Since when this candidate has heard no quorum.
    began: Option<Instant>,
    /// When a quorum answered again.
    ended: Option<Instant>,
    /// The quorum was lost because peers fell silent. A peer that closes its connection shows that the network works.
    is_silent: bool,
}

/// How long the other nodes wait for the last holder after an outage. Its host repeats a lost ARP request after a second,
/// which is the default heartbeat.
fn head_start(base: &RoleShared) -> Duration {
    base.heartbeat() * 3 / 2
}

impl QuorumPeer {
    /// Whether a connected peer has left a heartbeat unanswered for this time.
    pub(super) fn is_overdue(&self, now: Instant, limit: Duration) -> bool {
        matches!(self.session, PeerSession::Up { waits_since: Some(since), .. } if now.since(since) >= limit)
    }

    fn is_responsive(&self, now: Instant, limit: Duration) -> bool {
        matches!(self.session, PeerSession::Up { .. }) && self.reply.is_some() && !self.is_overdue(now, limit)
    }
}

impl Quorum {
    /// Whether enough voters answer within a heartbeat.
    fn hears_quorum(&self, now: Instant, base: &RoleShared) -> bool {
        let responsive = self.voting().filter(|peer| peer.is_responsive(now, base.heartbeat())).count();
        1 + responsive + usize::from(self.lease.claim.assumed_peer().is_some()) >= self.lease.claim.voters().quorum()
    }

    /// Records whether a quorum is heard, and returns that.
    pub(super) fn note_contact(&mut self, now: Instant, base: &RoleShared) -> bool {
        let is_heard = self.hears_quorum(now, base);
        // Replies that are always late must not delay an election for ever.
        let is_new = self.outage.ended.is_none_or(|ended| now.since(ended) >= head_start(base) * 2);
        if is_heard && self.outage.is_silent && is_new {
            self.outage.ended = Some(now);
        }
        let has_silent_peer = self.voting().any(|peer| peer.is_overdue(now, base.heartbeat()));
        self.outage.is_silent = !is_heard && (self.outage.is_silent || has_silent_peer);
        is_heard
    }

    /// Records that a session has ended for lack of an answer. No earlier step need have seen its heartbeat overdue,
    /// because the link may have waited for a repeated one.
    pub(super) fn note_silent_loss(&mut self, now: Instant, base: &RoleShared) {
        self.outage.is_silent |= !self.hears_quorum(now, base);
    }

    /// Until when this candidate leaves the votes to the last holder, which may be reconnecting too.
    pub(super) fn head_start_end(&self, base: &RoleShared) -> Option<Instant> {
        let waits = self.role == Role::Secondary
            && base.last_holder == LastHolder::GoesFirst
            && self.may_be_alone() == MayBeAlone::No;
        if !waits || base.backoff.sheds_load() {
            return None;
        }
        let ended = self.outage.ended?;
        Some(ended + head_start(base))
    }

    /// The end of the lease, and when its renewal becomes overdue. `None` with many resources, where further attempts
    /// would overload the daemon.
    fn renewal_times(&self, base: &RoleShared) -> Option<(Instant, Instant)> {
        if base.shutdown.is_some() || base.backoff.sheds_load() {
            return None;
        }
        let end = self.lease_end()?;
        Some((end, end - self.terms().lease.saturating_sub(renewal_overdue_after(&base.resource))))
    }

    /// Whether the lease still runs, but no quorum has renewed it in time.
    pub(crate) fn is_renewal_overdue(&self, now: Instant, base: &RoleShared) -> bool {
        self.renewal_times(base).is_some_and(|(end, overdue)| overdue <= now && now < end)
    }

    /// Whether the lease ends unless every voter that is left renews it. Two voters never had one to spare.
    pub(crate) fn has_bare_quorum(&self, base: &RoleShared) -> bool {
        let voters = self.lease.claim.voters();
        let is_bare = self.reachable() == voters.quorum() && voters.len() > voters.quorum();
        is_bare && self.lease.claim.epoch().is_some() && !self.is_pinned() && self.renewal_times(base).is_some()
    }

    pub(super) fn outage_deadline(&self, base: &RoleShared) -> Option<Instant> {
        if self.has_bare_quorum(base) && !self.lease.claim.needs_new_epoch() {
            return Some(self.sent_at + base.heartbeat() / BARE_QUORUM_DIVISOR);
        }
        let (_, overdue) = self.renewal_times(base)?;
        (self.last_step < overdue).then_some(overdue)
    }

    /// Renews or reconnects sooner than at the next heartbeat, if the service depends on that.
    pub(super) fn check_outage(&mut self, now: Instant, base: &mut RoleShared) {
        if self.outage_deadline(base).is_some_and(|at| now >= at) {
            self.beat_all(now, base);
        }
        let is_cut_off = !self.note_contact(now, base) && self.wants_lease() && base.last_holder != LastHolder::Unknown;
        self.outage.began = is_cut_off.then(|| self.outage.began.unwrap_or(now));
        let is_recent = self.outage.began.is_some_and(|began| now.since(began) < MAX_HURRY_TIME);
        if (is_recent && !base.backoff.sheds_load()) || self.is_renewal_overdue(now, base) {
            for peer in &self.peers {
                if let PeerSession::Connecting(session) | PeerSession::Up { id: session, .. } = peer.session {
                    base.act(Action::Hurry(session));
                }
            }
        } else if !self.lacks_sessions(now, base) {
            return;
        }
        self.next_beat = self.next_beat.min(now + base.heartbeat() / HURRY_DIVISOR);
    }

    /// Connects to the missing peers now, because one may just have returned. A pending attempt would wait for TCP.
    pub(crate) fn hurry_missing(&mut self, base: &mut RoleShared) {
        for peer in &self.peers {
            if let PeerSession::Connecting(session) = peer.session {
                base.act(Action::Hurry(session));
            }
        }
        self.connect_missing(base);
    }

    /// Whether too few peers are connected to renew a lease that is running out.
    fn lacks_sessions(&self, now: Instant, base: &RoleShared) -> bool {
        let ends_soon = self.renewal_times(base).is_some_and(|(end, _)| now < end && end <= now + base.resource.lease);
        ends_soon && !self.can_win()
    }
}
