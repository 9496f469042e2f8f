//! The in-sync set: the copies of a replicated resource's data that have every acknowledged write. The voters record it
//! with their votes, and only a member may become primary.
//!
//! [`voter`] has the rules for storing the set and judging a candidate, and [`holder`] those for changing it.
//! `docs/internals/in-sync.md` states them, with the argument for their safety.

pub mod holder;
pub mod voter;

use alloc::vec::Vec;

use hastmon_replica::{CopyId, Coverage, Member, Position};
use serde::{Deserialize, Serialize};

use super::FORCED_EPOCH_JUMP;
use super::rules::{Rule, is_disabled};

/// One version of the in-sync set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InSyncSet {
    /// The epoch of the holder that wrote it.
    pub epoch: u64,
    /// Increases within an epoch. Zero while the node of the first start is the only one that has ever been a member.
    pub version: u64,
    /// The members, sorted. The holder is always one.
    pub members: Vec<Member>,
    /// Whether writes wait for the members. Otherwise the set only lists the copies within `max_lag`.
    pub is_synchronous: bool,
    /// A log offset that every member has reached. It rises without a new version.
    pub floor: u64,
    /// The position that the directories of a new primary must have reached, or zero. It rises like `floor`.
    pub files_floor: Position,
    /// The part of the members' history for which this version and those before it account.
    pub coverage: Coverage,
    /// The resource has been out of this node's configuration, so the data may have taken writes under another name or
    /// without hastmon. The mark is this node's own, and does not spread with the version.
    pub is_retired: bool,
    /// The epoch of the last forced promotion in the members' history, or zero.
    pub forced_epoch: u64,
    /// Set while the version is provisional, because a forced primary has written it without a quorum: the ID of the
    /// newest regular version that it has replaced.
    pub overrides: Option<(u64, u64)>,
    /// The promotions that matter to the copies that have missed them.
    pub breaks: Breaks,
    /// This node's record of its own copy. It outlasts all versions, and no other node adopts it.
    pub own_floor: Option<OwnFloor>,
}

/// The last promotion of each kind that may have left writes behind: the epoch of the version that it replaced, or zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Breaks {
    /// The promoted member had been down since it last followed, so it may have been restored from a snapshot.
    pub restarted: u64,
    /// An operator has chosen the promoted data over that of the other copies.
    pub chosen: u64,
    /// An operator has replaced an in-sync copy with a backup.
    pub restored: u64,
}

/// The acknowledged writes of one copy. Every primary that is promoted by the rules has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OwnFloor {
    /// The copy.
    pub copy: CopyId,
    /// The epoch of the set under which they were made, possibly with the mark [`Self::ALONE`].
    pub epoch: u64,
    /// Where they end; see [`hastmon_replica::Evidence::acknowledged`].
    pub until: Position,
}

impl OwnFloor {
    /// Replaces the epoch of a disputed copy, and of one that has taken over without the knowledge of the other host.
    pub const ABOVE_ALL_FORCINGS: u64 = u64::MAX;
    /// Replaces the epoch of a disputed copy that an operator has decided against.
    pub const OVERRULED: u64 = u64::MAX - 1;
    /// Replaces the epoch of a copy from before a restore. Its node orders the rebuild that the restore could not order.
    pub const BEFORE_RESTORE: u64 = u64::MAX - 2;
    /// Marks the epoch of a primary that has written on while a member did not keep up. A mark needs no new line in the
    /// record, and makes an epoch that no forcing exceeds.
    pub const ALONE: u64 = 1 << 62;

    /// The floor of a copy that is kept until an operator decides about it, unless the primary has all its writes.
    #[must_use]
    pub const fn disputed(self) -> Self {
        let epoch = if self.is_given_up() { self.epoch } else { Self::ABOVE_ALL_FORCINGS };
        Self { epoch, until: Position::END, ..self }
    }

    /// Whether every write of a client to the copy counts as acknowledged: the whole copy is kept, or its node has missed
    /// the promotion of a [restarted](Breaks::restarted) member.
    pub const fn covers_all_writes(self) -> bool {
        self.until.offset == Position::END.offset
    }

    /// Whether an operator has chosen other data.
    pub const fn is_given_up(self) -> bool {
        matches!(self.epoch, Self::OVERRULED | Self::BEFORE_RESTORE)
    }

    /// The epoch without the mark [`Self::ALONE`].
    pub const fn plain_epoch(self) -> u64 {
        if self.epoch >= Self::BEFORE_RESTORE { Self::ABOVE_ALL_FORCINGS } else { self.epoch & !Self::ALONE }
    }
}

impl InSyncSet {
    /// The value by which versions are ordered.
    pub const fn id(&self) -> (u64, u64) {
        (self.epoch, self.version)
    }

    /// Whether a forced primary has written this version without a quorum.
    pub const fn is_provisional(&self) -> bool {
        self.overrides.is_some()
    }

    /// The ID of the newest regular version that this one is, or replaces.
    pub fn regular_id(&self) -> (u64, u64) {
        self.overrides.unwrap_or(self.id())
    }

    /// Whether this version is preferred to another while no forcing is in effect. A provisional version ranks just
    /// above the one that it overrides, so its epoch does not count against what a quorum has committed since.
    pub fn outranks(&self, other: &Self) -> bool {
        self.id() != other.id() && (self.regular_id(), self.id()) > (other.regular_id(), other.id())
    }

    /// Whether the node that has this record keeps its whole copy from being replaced.
    pub fn keeps_whole_copy(&self) -> bool {
        self.own_floor.is_some_and(|floor| floor.until == Position::END)
    }

    /// Whether the node that has this record is one of two, has taken over, and has not passed its set on since.
    pub fn has_unshared_takeover(&self) -> bool {
        self.own_floor.is_some_and(|floor| floor.epoch == OwnFloor::ABOVE_ALL_FORCINGS && floor.until != Position::END)
    }

    /// The own floor once `next` replaces this version (R10). A takeover may have promoted a copy that lacks any number of
    /// writes, and the floor on disk is seconds old. So the whole copy is kept, unless a member of this version has
    /// carried the writes over. A copy keeps its ID only while it keeps its data.
    fn own_floor_under(&self, next: &Self) -> Option<OwnFloor> {
        let floor = self.own_floor?;
        let has_takeover = next.is_provisional()
            || next.forced_epoch != self.forced_epoch
            || next.epoch.abs_diff(self.epoch) > FORCED_EPOCH_JUMP / 2;
        let members_kept_up = floor.epoch & OwnFloor::ALONE == 0;
        let has_writes =
            |member: &Member| member.copy == floor.copy || (members_kept_up && self.members.contains(member));
        // The mark of an unshared takeover protects the copy too, and is needed until one of the two hosts serves.
        let is_safe = !has_takeover || next.members.iter().any(has_writes) || self.has_unshared_takeover();
        Some(if is_safe || is_disabled(Rule::Takeover) { floor } else { floor.disputed() })
    }

    /// The own floor once `next` replaces this version, after the [`Breaks`] that this node has missed (R10). The floor
    /// `is_outdated` if it was read from the disk.
    fn own_floor_after(&self, next: &Self, is_outdated: bool) -> Option<OwnFloor> {
        let (before, floor) = self.own_floor.zip(self.own_floor_under(next))?;
        let is_member = |set: &Self| set.members.iter().any(|member| member.copy == floor.copy);
        let missed = |of: fn(Breaks) -> u64| Some(of(next.breaks)).filter(|at| *at > of(self.breaks));
        // A takeover before the restore may have left writes behind that the restored host never had.
        let precedes_restore = |at| (self.epoch..self.epoch.saturating_add(FORCED_EPOCH_JUMP / 2)).contains(&at);
        let is_kept = |floor: OwnFloor| floor.covers_all_writes() || self.has_unshared_takeover();
        Some(if missed(|it| it.restored).is_some_and(precedes_restore) && !is_kept(before) && !is_member(next) {
            OwnFloor { epoch: OwnFloor::BEFORE_RESTORE, ..floor.disputed() }
        } else if missed(|it| it.chosen) >= Some(self.epoch) && is_kept(floor) && !is_member(next) {
            OwnFloor { epoch: OwnFloor::OVERRULED, ..floor.disputed() }
        } else if missed(|it| it.restarted).is_some_and(|at| at <= self.epoch) && is_outdated && is_member(self) {
            OwnFloor { until: Position { offset: u64::MAX, ..floor.until }, ..floor }
        } else {
            floor
        })
    }

    /// The member on this node, if it has one.
    pub fn member_on(&self, node: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Whether a copy on any node other than this one is a member.
    pub fn has_member_besides(&self, node: &str) -> bool {
        self.members.iter().any(|member| member.node != node)
    }

    /// Checks whether a node's copy, with its log offset, may be promoted according to this version.
    ///
    /// # Errors
    /// Returns why the copy may lack acknowledged writes.
    pub fn admits(&self, node: &str, copy: CopyId, offset: u64) -> Result<(), CopyRefusal> {
        match self.member_on(node) {
            None if !is_disabled(Rule::OnlyMembers) => Err(CopyRefusal::NotMember),
            Some(member) if member.copy != copy && !is_disabled(Rule::CopyIds) => Err(CopyRefusal::OtherCopy),
            _ if offset < self.floor && !is_disabled(Rule::Floor) => Err(CopyRefusal::BehindFloor),
            _ => Ok(()),
        }
    }
}

/// Why a voter refuses a candidate for a replicated resource. The names are sent to other nodes.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    thiserror::Error,
    strum::IntoStaticStr,
    strum::EnumString,
)]
#[strum(serialize_all = "snake_case")]
pub enum CopyRefusal {
    /// The candidate is not a member.
    #[error("the candidate is not in the in-sync set")]
    NotMember,
    /// The member was an earlier copy on the candidate's node.
    #[error("the candidate's data was replaced since it was in sync")]
    OtherCopy,
    /// The copy has less data than it once had.
    #[error("the candidate's data is older than it was before, like a restored backup")]
    BehindFloor,
    /// The candidate reports no copy or no position.
    #[error("the candidate's copy of the data is not ready")]
    NoCopy,
    /// The voter knows a newer version than the candidate.
    #[error("it knows a newer in-sync set")]
    NewerSet,
    /// The voter has no set, so it cannot judge.
    #[error("it has no record of the in-sync set, and waits for a primary to send it")]
    NoSet,
    /// One of the two nodes does not treat the resource as replicated.
    #[error("only one of the two nodes has replication configured, or runs a version that supports it")]
    Unsupported,
}
