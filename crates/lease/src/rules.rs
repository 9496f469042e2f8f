//! Names for the safety rules that prevent two primaries (see `docs/internals/lease.md`). A build with the feature
//! `mutations` can disable a rule, to show that the simulator detects the resulting failure. In any other build all
//! rules are enabled, and the checks compile to nothing.

use hastmon_replica::mutations::{self, GateRule};

/// A safety rule of `voter.rs`, `claim.rs`, or the code that drives them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
#[repr(u8)]
pub enum Rule {
    /// A vote that is bound to one node is refused to all others.
    Bound = 1,
    /// An epoch that is not above the highest seen is refused.
    Epochs,
    /// A voter extends its promise by the allowed clock drift.
    Drift,
    /// A renewal binds the vote again.
    Renewal,
    /// A release of an older epoch does not free the vote for a newer one.
    OldRelease,
    /// A vote is on disk before it is granted.
    RecordFirst,
    /// A vote that cannot be written to disk is not granted.
    NotRecorded,
    /// A recorded vote stays bound after a restart.
    RecordBinds,
    /// A voter that has lost its record waits before it grants a new lease.
    LostRecord,
    /// A vote is granted only to a candidate with the same voter set.
    SameVoters,
    /// A reload does not change the active voter set while the vote is bound.
    PendingVoters,
    /// The active voter set survives a restart, and a set is reported as active only when it is on disk.
    VotersRecorded,
    /// A node that takes a step to another voter set first adopts the highest epoch of the previous set.
    EpochsOfSteps,
    /// A lease needs the votes of more than half of all voters.
    Majority,
    /// The lease time counts from before the request was sent.
    CountFromAsking,
    /// Longer terms need a new epoch.
    NewTerms,
    /// `start` begins only within the lease.
    StartInside,
    /// The resource is stopped when the lease expires.
    StopAtEnd,
    /// When the lease expires, `stop` does not wait for another hook.
    MakeWay,
    /// When the lease expires, a slow `stop` is interrupted by a `kill`.
    KillAtEnd,
    /// A `kill` that passes its limit is allowed to finish.
    FinishKill,
    /// The lease is released after `stop`, not before.
    StopThenRelease,
    /// A resource left running by a role machine that died continues no longer than that lease.
    KeepUntil,
    /// While a resource from an earlier lease may still run, a candidate on the same node does not release its votes,
    /// because they also support that lease.
    KeepVotes,
    /// A primary's hung worker is replaced in time to stop the resource.
    ReplaceFrozen,
    /// Delayed messages from an earlier role machine of a node do not affect its later one.
    CloseOlder,
    /// A pinned vote stays bound until its holder sends a request without the pin, however much time passes.
    KeptBinds,
    /// A role machine that ends leaves the resource running only if a quorum has pinned its votes.
    KeptMajority,
    /// Votes pinned for a timed pause support the lease only for a limited time.
    PauseEnds,
    /// Only a member of the in-sync set is promoted.
    OnlyMembers,
    /// A member is one copy of the data, not whatever data its node has.
    CopyIds,
    /// A copy behind the floor is not promoted.
    Floor,
    /// A voter that has lost the in-sync set accepts it only from the holder.
    LostSet,
    /// A new primary acknowledges nothing until its first version of the set is committed.
    FirstCommit,
    /// Writes wait for a member until its removal is committed.
    CommitRemoval,
    /// A copy is added only after writes wait for it and it has caught up.
    CatchUp,
    /// With two voters, a node takes over alone only if its peer cannot have changed the set without it.
    HeardPeer,
    /// The set of a resource that has left the configuration elects nobody by itself.
    Retired,
    /// Without a set, copies are compared by ancestry, not by position.
    Ancestry,
    /// A voter that ends the pin of the only in-sync copy stays bound for a full hold.
    UnpinnedHold,
    /// If the only in-sync copy pins votes, a voter without a set abstains with asynchronous replication too.
    LostPin,
    /// The set of a forcing that has ended without a quorum does not outrank the quorum's later versions.
    Provisional,
    /// After a takeover, a copy is kept whole unless a member of its last set has carried its writes over.
    Takeover,
    /// A primary whose copy is not a member of a newer set gives up.
    Superseded,
    /// A host that gets the notice that it was replaced or removed no longer votes or serves.
    Dismissed,
    /// A node that shuts down votes until the primary can do without it.
    DepartingVote,
    /// An asynchronous primary that shuts down waits until a standby has its last writes.
    LastWrites,
    /// [`GateRule::OwnFloor`]
    OwnFloor = GateRule::OwnFloor as u8,
    /// [`GateRule::Spare`]
    Spare = GateRule::Spare as u8,
    /// [`GateRule::LeftSet`]
    LeftSet = GateRule::LeftSet as u8,
    /// [`GateRule::Contained`]
    Contained = GateRule::Contained as u8,
    /// [`GateRule::SameDatabase`]
    SameDatabase = GateRule::SameDatabase as u8,
    /// [`GateRule::Origin`]
    Origin = GateRule::Origin as u8,
    /// [`GateRule::Covered`]
    Covered = GateRule::Covered as u8,
    /// [`GateRule::Lossless`]
    Lossless = GateRule::Lossless as u8,
    /// [`GateRule::Room`]
    Room = GateRule::Room as u8,
}

impl Rule {
    /// All rules.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;
}

/// Whether a rule is disabled.
#[inline]
pub fn is_disabled(rule: Rule) -> bool {
    mutations::is_disabled(rule as u8)
}

/// Disables these rules and enables all others, for the whole process.
#[cfg(feature = "mutations")]
pub fn disable(rules: &[Rule]) {
    mutations::disable(rules.iter().map(|rule| *rule as u8));
}
