//! The state of one inbound peer session: what the peer has reported, and when it counts as silent.

use alloc::string::String;

use crate::config::{Address, Resource, SharedSettings};
use crate::lease::VoteRequest;
use crate::pause::Pause;
use crate::role::steady_plan::REST_BEATS;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::bundle::RepeatOutcome;
use crate::wire::peer::{HeartbeatReply, PeerMessage};

/// A connected peer that is silent for this many heartbeats, and at least for `timeout`, is considered gone. This is
/// twice the interval of an idle node that hears the primary.
pub(crate) const SILENT_BEATS: u32 = 6;
/// For a takeover, a primary that is silent for this many heartbeats no longer counts as connected.
pub(super) const PRIMARY_SILENT_BEATS: u32 = 2;
/// Any other peer is reported as silent after this many heartbeats. It sends only once in [`REST_BEATS`].
const OTHERS_SILENT_BEATS: u32 = REST_BEATS + 1;

/// A peer that has opened a session to this node.
#[derive(Debug)]
pub(super) struct InboundPeer {
    pub(super) node: String,
    pub(super) address: Address,
    pub(super) role: Role,
    pub(super) priority: i32,
    /// Identifies the peer's daemon instance.
    pub(super) instance: Option<u64>,
    /// When the peer connected.
    pub(super) since: Instant,
    /// The session's sequence number, higher than that of all earlier open sessions.
    pub(super) number: u64,
    /// When the peer was last heard. Its `Hello` counts only once a heartbeat has proved that it has the key.
    pub(super) last_heard: Instant,
    /// The peer has sent a message since its `Hello`, which proves that it has the key.
    pub(super) is_proven: bool,
    pub(super) state: State,
    /// The digest of the peer's configured voter set.
    pub(super) voters: u64,
    /// The cluster-wide settings in the peer's configuration, as it reported them.
    pub(super) shared: Option<SharedSettings>,
    /// The peer has released the lease and requested no vote since, so it is no longer primary.
    pub(super) has_released: bool,
    /// The peer renews a lease or runs the resource.
    pub(super) is_holder: bool,
    /// Why the peer's handover request was refused, to be sent with the next reply.
    pub(super) handover_refusal: Option<String>,
    /// The pause state that the peer reported.
    pub(super) pause: Option<Pause>,
    /// The number of votes pinned to the peer.
    pub(super) pinned_votes: u32,
    /// The peer's last heartbeat, which a repeat stands for. `last_reply` is the reply to it.
    pub(super) last_heartbeat: Option<PeerMessage>,
    pub(super) last_reply: Option<HeartbeatReply>,
    /// Set while a repeated heartbeat is processed. This outcome replaces the normal reply.
    pub(super) repeat_outcome: Option<RepeatOutcome>,
}

impl InboundPeer {
    /// Records the cluster-wide settings of the peer, if its heartbeat contains them.
    pub(super) fn update_shared(&mut self, shared: Option<SharedSettings>, settings: &Resource) {
        // The settings are usually equal to ours, so share the allocation.
        let shared = shared.map(|theirs| if theirs == settings.shared { settings.shared.clone() } else { theirs });
        self.shared = shared.or(self.shared.take());
    }

    /// Whether the peer runs nothing and requests no vote.
    pub(super) fn is_idle(&self, state: State, request: Option<&VoteRequest>) -> bool {
        request.is_none() && (self.role == Role::Witness || state == State::Stopped)
    }

    /// Whether the peer last reported that it is primary and runs the resource.
    pub(super) fn runs(&self) -> bool {
        self.is_proven && !self.has_released && (self.role, self.state) == (Role::Primary, State::Run)
    }

    /// Whether the peer's last report is still current: its next message is not yet overdue.
    pub(super) fn is_current(&self, now: Instant, settings: &Resource) -> bool {
        let beats = if self.role == Role::Primary { PRIMARY_SILENT_BEATS } else { OTHERS_SILENT_BEATS };
        now.since(self.last_heard) < settings.heartbeat_interval * beats
    }
}

/// The status that a peer last reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerStatus {
    pub(crate) role: Role,
    pub(crate) state: State,
    pub(crate) priority: i32,
    pub(crate) connected_for: Duration,
    /// How long the peer has been silent, if its next message is overdue.
    pub(crate) silent_for: Option<Duration>,
}

/// The silence after which a connected peer is considered gone.
pub(crate) fn silence_limit(settings: &Resource) -> Duration {
    settings.timeout.max(settings.heartbeat_interval * SILENT_BEATS)
}
