//! The peer of a node that is one of two voters: whether its vote must be requested, and whether it may have newer data.
//!
//! [`PairPeer`] holds this knowledge for as long as the daemon runs. The [`Claim`](super::claim::Claim) of each role
//! machine has a working copy, the [`Assumption`], which follows that machine's own sessions. `docs/internals/lease.md`
//! states the rules T1, T8 and K1 to K5, and `docs/internals/in-sync.md` the rule R7.

use alloc::string::String;

use hastmon_config::PairMode;

use super::AssumedVote;
use super::casting_vote::CastingVote;
use super::rules::{Rule, is_disabled};

/// How this node gets the vote of its peer. All variants but the first name the peer, whose vote is then assumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerVote<'a> {
    /// The vote must be requested. With more than two voters, that is always so.
    Asked,
    /// The peer was fenced or has shut down.
    Off(&'a str),
    /// The peer may be alive. It has pinned its vote to this node, or has just returned and not voted yet.
    Pinned(&'a str),
    /// The peer may be alive, but this node has the casting vote.
    Outvoted(&'a str),
}

impl<'a> PeerVote<'a> {
    /// The peer, if this node may commit a version of the in-sync set without it. A peer that has only pinned its vote
    /// may fence this node, and take over with the set that it has.
    pub const fn excluded(self) -> Option<&'a str> {
        match self {
            Self::Off(node) | Self::Outvoted(node) => Some(node),
            Self::Asked | Self::Pinned(_) => None,
        }
    }

    /// Whether a new holder may write its first version of the in-sync set (R7). A peer that has only pinned its vote may
    /// not know this epoch. If it took over, the versions that it commits could rank below this one.
    pub const fn allows_first_version(self) -> bool {
        !matches!(self, Self::Pinned(_))
    }
}

/// The knowledge of one node about the other one of two.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PairPeer {
    /// The only part that can outlast the daemon.
    pub casting_vote: CastingVote,
    /// This node is one of two, and cannot write its vote record.
    pub cannot_write: bool,
    /// The peer, if it has announced its shutdown and has not returned. It then runs nothing.
    left: Option<String>,
    /// The peer has fallen silent after its announcement, so its next vote comes from a new daemon.
    was_off: bool,
    /// The peer cannot have changed the in-sync set without this node since they were last in contact.
    is_set_known: bool,
    /// The peer, if the last role machine or the previous daemon has assumed its vote.
    last_assumed: Option<String>,
}

impl PairPeer {
    /// How the claim with this assumption gets the peer's vote.
    pub fn vote<'a>(&self, assumption: &'a Assumption) -> PeerVote<'a> {
        match assumption.assumed() {
            None => PeerVote::Asked,
            Some(node) if assumption.departed() == Some(node) => PeerVote::Off(node),
            Some(node) if self.casting_vote.is_held() => PeerVote::Outvoted(node),
            Some(node) => PeerVote::Pinned(node),
        }
    }

    /// Whether this node may change the in-sync set before it next hears the peer, which each of its messages must say
    /// (R7). A new role machine assumes the vote again until the peer is known to be back, whatever the present one does.
    pub fn may_go_alone(&self, vote: PeerVote<'_>, has_fenced: bool) -> bool {
        vote.excluded().is_some() || self.left.is_some() || has_fenced
    }

    /// The vote that a new role machine assumes. `off` is the peer, if it was fenced or has shut down.
    pub fn first_assumption(&self, off: Option<&str>, is_primary: bool) -> Option<AssumedVote> {
        match (off, &self.last_assumed) {
            (Some(node), _) => Some(AssumedVote::Off(node.into())),
            (None, Some(node)) if is_primary => Some(AssumedVote::Pinned(node.clone())),
            (None, _) => None,
        }
    }

    /// Records whose vote is assumed now, for the next role machine.
    pub fn set_last_assumed(&mut self, node: Option<&str>) {
        self.last_assumed = node.map(String::from);
    }

    /// Whether this node supports its peer without a record (T8). A restart then has the effect of an announced
    /// shutdown, and needs the same condition: the disk must not have the casting vote.
    pub fn votes_from_memory(&self) -> bool {
        self.cannot_write && self.casting_vote.may_announce_shutdown()
    }

    /// The peer, if it has announced its shutdown and has not returned.
    pub fn left(&self) -> Option<&str> {
        self.left.as_deref()
    }

    /// Handles the announcement that the peer shuts down.
    pub fn on_shutdown(&mut self, node: &str) {
        self.left = Some(node.into());
    }

    /// Ends the announcement of a node, because it sends heartbeats again or is no longer configured.
    pub fn forget_shutdown(&mut self, node: &str) {
        self.left.take_if(|left| left == node);
    }

    /// Takes the casting vote durably, because the resource runs here without the peer (K3). Unless the peer
    /// `is_known_off`, only an operator has stated that it is off.
    pub const fn become_survivor(&mut self, is_known_off: bool) {
        self.casting_vote.take_durably();
        self.was_off = is_known_off;
    }

    /// Handles a vote or a heartbeat of the peer. A vote alone shows its return only to a survivor, because a daemon
    /// still replies for a moment after its announcement.
    pub fn on_return(&mut self, node: &str) {
        if core::mem::take(&mut self.was_off) {
            self.forget_shutdown(node);
        }
    }

    /// Handles the peer's status. `is_alone` means that the peer may change the set without this node. `may_be_outvoted`
    /// means that it could have done so unnoticed: with `primary_needs_peer off`, unless this node holds the lease.
    pub const fn on_status(&mut self, has_set: bool, is_alone: bool, may_be_outvoted: bool) {
        if is_alone {
            self.is_set_known = false;
        } else if has_set {
            self.is_set_known = true;
        } else if may_be_outvoted {
            // The peer may have gone on alone in a partition, and lost the record of that.
            self.is_set_known = false;
        }
    }

    /// Records that this node's copy is being promoted, so that its own set is the newest.
    pub const fn on_promotion(&mut self) {
        self.is_set_known = true;
    }

    /// Records that the resource is no longer replicated.
    pub const fn forget_set(&mut self) {
        self.is_set_known = false;
    }

    /// Whether the peer may have changed the in-sync set without this node (R7).
    pub fn may_have_newer_set(&self) -> bool {
        !self.is_set_known && !self.casting_vote.is_held() && !is_disabled(Rule::HeardPeer)
    }
}

/// The right to assume the vote of a peer that is merely missing. The supervisor grants and withdraws it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MayBeAlone {
    /// The peer must reply.
    #[default]
    No,
    /// This node has the casting vote.
    ByCastingVote,
    /// `allow_address_on_both` is on.
    WithAddress,
}

impl From<PairMode> for MayBeAlone {
    fn from(mode: PairMode) -> Self {
        match mode {
            PairMode::PrimaryContinues => Self::ByCastingVote,
            PairMode::AddressOnBoth => Self::WithAddress,
        }
    }
}

/// Whether one claim counts the peer's vote without a reply, and the grounds on which it may do so.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Assumption {
    /// The peer, while its vote counts in each round.
    assumed: Option<String>,
    /// The peer, if it is off or has announced its shutdown. Its daemon may still reply for a moment.
    departed: Option<String>,
    /// With a fence script: the peer, if it has pinned its vote to the lease held here.
    pinned_by: Option<String>,
    /// Whether a missing peer counts too.
    pub may_be_alone: MayBeAlone,
}

impl Assumption {
    /// The peer whose vote is assumed.
    pub fn assumed(&self) -> Option<&str> {
        self.assumed.as_deref()
    }

    /// The peer, if it is off or has announced its shutdown, and no new session to it has been opened.
    pub fn departed(&self) -> Option<&str> {
        self.departed.as_deref()
    }

    /// The peer, if its pinned vote may be assumed once it is disconnected.
    pub fn pinned_by(&self) -> Option<&str> {
        self.pinned_by.as_deref()
    }

    /// Sets the peer whose vote is assumed. The grounds remain.
    pub fn set_assumed(&mut self, node: Option<String>) {
        self.assumed = node;
    }

    /// Records the ground on which the peer's vote is assumed.
    pub fn add_ground(&mut self, ground: AssumedVote) {
        match ground {
            AssumedVote::Off(node) => self.departed = Some(node),
            AssumedVote::Pinned(node) => self.pinned_by = Some(node),
        }
    }

    /// Records the peer whose latest reply shows a pinned vote. `None` also follows a release.
    pub fn set_pinned_by(&mut self, node: Option<String>) {
        self.pinned_by = node;
    }

    /// Handles a new session to a node, which is thus no longer off. Its vote stays assumed until it votes.
    pub fn on_connected(&mut self, node: &str) {
        self.departed.take_if(|departed| departed == node);
    }

    /// Handles a vote of a node, which must be asked from now on.
    pub fn on_vote(&mut self, node: &str) {
        self.assumed.take_if(|assumed| assumed == node);
    }

    /// Handles a reply which shows that the peer runs the resource. A standby requests no votes, so it would not learn
    /// of the peer's return from a vote.
    pub fn on_taken_over(&mut self) {
        if self.departed.is_none() {
            self.assumed = None;
        }
    }

    /// Handles a change of the voter set, to which an earlier departure does not apply.
    pub fn on_new_voters(&mut self) {
        self.departed = None;
    }

    /// Ends the assumption and drops its grounds. A vote for the peer must do that, because it proves the peer's return.
    pub fn clear(&mut self) {
        (self.assumed, self.departed, self.pinned_by) = (None, None, None);
    }

    /// The vote that the next daemon may assume. `peer` is the other voter.
    pub fn for_next_daemon(&self, peer: Option<&str>) -> Option<AssumedVote> {
        match (&self.assumed, &self.pinned_by) {
            (Some(node), _) if self.departed == self.assumed => Some(AssumedVote::Off(node.clone())),
            (Some(node), _) | (None, Some(node)) => Some(AssumedVote::Pinned(node.clone())),
            (None, None) if self.may_be_alone == MayBeAlone::ByCastingVote => Some(AssumedVote::Pinned(peer?.into())),
            (None, None) => None,
        }
    }
}
