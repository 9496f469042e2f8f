//! The one decision that allows data to be destroyed. A function that destroys data takes an [`Approval`], and only
//! [`authorize`] makes one. Ending writes when the lease expires needs none.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::CopyId;
use crate::ancestry::{Ancestry, Origin, Relation};
use crate::files::FilesEvidence;
use crate::finding::{Diagnosis, Remedy};
use crate::mutations::{GateRule, holds};
use crate::position::Position;
use crate::writes::ClientWrites;

/// An action that can destroy data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Act {
    /// Undoing the writes that the primary lacks.
    Rewind,
    /// Replacing all data with that of the primary.
    Clone,
    /// Attaching a server that decides by itself whether to replace its data.
    Follow,
    /// Erasing an incomplete record at the end of the log.
    TrimLog,
    /// Ending a server that keeps data in memory.
    EndServer,
    /// Emptying data that is not replicated, such as unlogged tables.
    DropUnreplicated,
    /// Writing the store's metadata to a block device, which also allows it to be overwritten later.
    Initialize,
    /// Giving up data that the server cannot load, while no primary runs.
    DropDamaged,
}

/// An operator's order for a block device that holds no copy yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Initialization {
    /// The device becomes an empty copy, which the primary overwrites.
    Replica,
    /// The content of the device becomes the data of the resource.
    Source,
    /// Like `Source`, after a file system of this type has been created.
    Format(String),
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rewind => "rewinding the copy on this node",
            Self::Clone => "replacing the copy on this node with a clone of the primary",
            Self::Follow => "synchronizing the copy on this node with the primary",
            Self::TrimLog => "erasing an incomplete record at the end of the log",
            Self::EndServer => "ending the server on this node",
            Self::DropUnreplicated => "emptying the data that is not replicated",
            Self::Initialize => "initializing the device on this node",
            Self::DropDamaged => "giving up the data that the server cannot load",
        })
    }
}

/// The part of the primary's history for which the in-sync set accounts. The voters record it with the set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Coverage {
    /// Every promotion since this position was allowed by the set, or forced by an operator.
    pub since: Position,
    /// Every promotion since this position was that of a synchronous member.
    pub lossless_since: Option<Position>,
}

/// The daemon's knowledge of the other copies and of the operator's orders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The coverage of the set that the primary to be followed has committed.
    pub coverage: Option<Coverage>,
    /// The ancestry of that primary. Its last branch has no end, so compare with an offset of `u64::MAX`.
    pub primary: Ancestry,
    /// This node's own record shows that its copy's writes up to here were acknowledged, and no forcing has accepted
    /// their loss. With [`Position::END`], any write that the primary lacks may have been acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Position>,
    /// Another node is heard whose copy is in the in-sync set and could be promoted now, or is the primary.
    pub has_spare: bool,
    /// The refused act that an operator has confirmed since.
    pub confirmed: Option<Act>,
    /// The other nodes whose servers run, with their ports, for the [`Audit`](crate::Audit).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<(String, u16)>,
    /// A switchover waits until the writable copy reports that it needs no checkpoint.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub wants_checkpoint: bool,
    /// For a primary without a log, which cannot name its followers: the copies that report that they are streaming.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streaming: Vec<CopyId>,
    /// The [`Report::size`](crate::Report::size) of the primary to be followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_size: Option<u64>,
    /// The [`Report::has_no_slots`](crate::Report::has_no_slots) of the primary to be followed.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub primary_has_no_slots: bool,
    /// The [`Report::eviction_limits`](crate::Report::eviction_limits) of the primary to be followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_eviction_limits: Option<(u64, u64)>,
    /// The [`Report::unarchived_from`](crate::Report::unarchived_from) of the primary to be followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unarchived_from: Option<u64>,
    /// Whether this server and the primary to be followed sort text differently, if both have been examined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sorts_differently: Option<bool>,
    /// For a store without a log: the offset of the primary to be followed, or of the copy that is streaming.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_offset: Option<u64>,
    /// The part has left the configuration, or was changed. Files that were generated for it can go.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_removed: bool,
    /// Set while an operator's `replica init` waits for its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initialization: Option<Initialization>,
    /// The requests to a copy that consists of directories.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub files: FilesEvidence,
    /// The offset of the fork in a dispute. A copy that follows no primary reports what clients have written since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disputed_after: Option<u64>,
    /// What clients have written to this copy since it left the primary's history. The part adds this, not the daemon.
    #[serde(skip)]
    pub own_writes: Option<ClientWrites>,
}

/// The facts about the copy that an act would change. The default of each is the one that refuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The act is known to affect no data: the copy is empty or the rest of an approved rebuild, all that the server
    /// holds is on disk, or there is no unreplicated data. Unreadable is not empty.
    pub is_empty: bool,
    /// How the copy relates to the primary.
    pub relation: Relation,
    /// Where the end of its log comes from.
    pub origin: Origin,
    /// The end of its log.
    pub position: Option<Position>,
    /// Its removal from the in-sync set is committed.
    pub has_left_set: bool,
    /// There is room to keep what the act discards.
    pub has_room: bool,
    /// An operator wants this very copy replaced.
    pub is_ordered: bool,
}

/// Why an act is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ground {
    /// No data is affected.
    Empty,
    /// Another copy has the data.
    Redundant,
    /// The primary lacks only writes that were never acknowledged.
    Unacknowledged,
    /// The primary may lack writes that an asynchronous or forced promotion gave up.
    AcceptedLoss,
    /// An operator has ordered it.
    Ordered,
}

impl fmt::Display for Ground {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "no data is affected",
            Self::Redundant => "another node has all its data",
            Self::Unacknowledged => "the primary has every write that was acknowledged",
            Self::AcceptedLoss => {
                "its last writes may not have reached the primary; hastmonctl status shows what is kept"
            }
            Self::Ordered => "an operator has ordered it",
        })
    }
}

impl Ground {
    /// Whether it is proven that no acknowledged write is discarded.
    pub const fn is_lossless(self) -> bool {
        matches!(self, Self::Empty | Self::Redundant | Self::Unacknowledged)
    }
}

/// The permission for one act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Approval {
    /// The act.
    pub act: Act,
    /// Why it is allowed.
    pub ground: Ground,
    /// The discarded data must be set aside first. If that fails, ask again without `has_room`.
    pub keeps: bool,
}

/// Why an act is not allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The copy is still in the in-sync set. The primary removes a copy that reports itself as diverged.
    Member,
    /// The copy holds another database.
    Unrelated,
    /// The copy may have writes that the cluster does not account for, after this position if it is known.
    OwnWrites(Option<Position>),
    /// The primary lacks writes that this node has recorded as acknowledged.
    Acknowledged,
    /// The copy may have acknowledged writes, and they cannot be kept.
    NoRoom,
    /// No other copy has the data that this act would destroy.
    OnlyCopy(Act),
    /// The device holds no copy yet, and no order allows writing to it.
    Uninitialized,
}

impl Refusal {
    /// Whether only an operator can end the refusal.
    pub const fn needs_operator(self) -> bool {
        !matches!(self, Self::Member)
    }

    /// Says what differs, and names the command that decides. `node` has the copy.
    pub fn explain(self, resource: &str, node: &str) -> Diagnosis {
        let rebuild = Remedy::rebuild("To replace it", resource, node);
        let confirm = Remedy::confirm("To accept the loss", resource, node);
        match self {
            Self::Member => "waiting until the copy has left the in-sync set".into(),
            Self::Unrelated => {
                Diagnosis::new("it is another database than the primary's, and is left as it is", [rebuild])
            }
            Self::OwnWrites(fork) => {
                let after = fork.map(Position::after).unwrap_or_default();
                let text = format!("it may have data of its own{after} that the primary lacks, and is left as it is");
                Diagnosis::new(text, [rebuild])
            }
            Self::Acknowledged => Diagnosis::new(
                "it has acknowledged writes that the primary lacks, and is left as it is",
                [Remedy::on("To compare the two and choose", node, format!("hastmonctl explain {resource}"))],
            ),
            Self::NoRoom => Diagnosis::new(
                "it may have writes that the primary lacks, and there is no room to keep them",
                [Remedy::advice("Free some space"), rebuild],
            ),
            Self::Uninitialized => Diagnosis::new(
                "it is not initialized",
                [Remedy::run(node, format!("hastmonctl replica init {resource}"))],
            ),
            Self::OnlyCopy(Act::EndServer) => Diagnosis::new(
                "the server is left running, because it has unsaved data that no other node has",
                [confirm],
            ),
            Self::OnlyCopy(Act::DropDamaged) => {
                Diagnosis::new("the damaged files may have data that no other node has", [confirm])
            }
            Self::OnlyCopy(_) => Diagnosis::new("data that is not replicated would be emptied", [confirm]),
        }
    }
}

/// Decides whether `act` may be done to the copy that `facts` describes.
///
/// # Errors
/// Returns why the copy must be left as it is.
pub fn authorize(act: Act, facts: &Facts, evidence: &Evidence) -> Result<Approval, Refusal> {
    let ground = match act {
        Act::EndServer | Act::DropUnreplicated if facts.is_empty => Ground::Empty,
        Act::EndServer | Act::DropUnreplicated if facts.is_ordered || evidence.confirmed == Some(act) => {
            Ground::Ordered
        }
        Act::EndServer if holds(GateRule::Spare, evidence.has_spare && facts.origin == Origin::Cluster) => {
            Ground::Redundant
        }
        Act::EndServer | Act::DropUnreplicated => return Err(Refusal::OnlyCopy(act)),
        Act::DropDamaged if evidence.confirmed == Some(act) => Ground::Ordered,
        Act::DropDamaged => return Err(Refusal::OnlyCopy(act)),
        Act::Initialize => match evidence.initialization {
            Some(Initialization::Source) => Ground::Ordered,
            Some(_) if facts.is_empty => Ground::Ordered,
            _ => return Err(Refusal::Uninitialized),
        },
        // These two take nothing from a copy that the primary contains, so it may stay in the set.
        Act::Follow | Act::TrimLog if facts.is_empty => Ground::Empty,
        Act::Follow | Act::TrimLog if facts.relation.is_contained() => Ground::Redundant,
        _ if !holds(GateRule::LeftSet, facts.has_left_set) => return Err(Refusal::Member),
        _ => judge_replacement(facts, evidence)?,
    };
    Ok(Approval { act, ground, keeps: facts.has_room && ground != Ground::Empty })
}

fn judge_replacement(facts: &Facts, evidence: &Evidence) -> Result<Ground, Refusal> {
    match account_for_writes(facts, evidence) {
        Ok(ground) if ground.is_lossless() => Ok(ground),
        _ if facts.is_ordered => Ok(Ground::Ordered),
        Ok(_) if !holds(GateRule::Room, facts.has_room) => Err(Refusal::NoRoom),
        other => other,
    }
}

/// Finds out what became of the writes that the copy may have acknowledged.
fn account_for_writes(facts: &Facts, evidence: &Evidence) -> Result<Ground, Refusal> {
    let coverage = evidence.coverage;
    let fork = match facts.relation {
        _ if facts.is_empty => return Ok(Ground::Empty),
        relation if holds(GateRule::Contained, relation.is_contained()) => return Ok(Ground::Redundant),
        Relation::Unrelated if !holds(GateRule::SameDatabase, false) => return Err(Refusal::Unrelated),
        Relation::Ahead(fork) | Relation::Diverged(fork) => Some(fork),
        _ => None,
    };
    // A store without ancestry is judged by its position. That allows a rebuild, but never proves it lossless.
    let is_covered = coverage.zip(fork.or(facts.position)).is_some_and(|(coverage, at)| at >= coverage.since);
    if !holds(GateRule::Origin, facts.origin == Origin::Cluster) || !holds(GateRule::Covered, is_covered) {
        return Err(Refusal::OwnWrites(fork));
    }
    // The coverage is the primary's claim. A primary that was restored from an image makes it too.
    if !holds(GateRule::OwnFloor, !primary_lacks_acknowledged(facts, fork, evidence)) {
        // The logs may differ only by the server's own records and by those of hastmon.
        return match (evidence.own_writes, fork, facts.position) {
            (Some(writes), Some(fork), Some(end)) if writes.proves_none(fork, end) => Ok(Ground::Unacknowledged),
            _ => Err(Refusal::Acknowledged),
        };
    }
    let lossless_since = coverage.and_then(|coverage| coverage.lossless_since);
    let is_lossless = fork.zip(lossless_since).is_some_and(|(fork, since)| fork >= since);
    Ok(if holds(GateRule::Lossless, is_lossless) { Ground::Unacknowledged } else { Ground::AcceptedLoss })
}

/// Whether the primary's log leaves that of the copy before the end of the copy's acknowledged writes.
fn primary_lacks_acknowledged(facts: &Facts, fork: Option<Position>, evidence: &Evidence) -> bool {
    let Some(acknowledged) = evidence.acknowledged else { return false };
    if acknowledged == Position::END {
        return true;
    }
    match fork {
        Some(fork) if Some(fork) < facts.position => fork.offset < acknowledged.offset,
        // The end of a log that no server can read is known only roughly, so the primary's history decides.
        _ => {
            let branches = &evidence.primary.branches;
            match branches.iter().find(|branch| branch.generation > acknowledged.generation) {
                // The primary no longer knows its history at that time.
                Some(next) if Some(next) == branches.first() => false,
                Some(next) => next.begin < acknowledged.offset,
                None => branches.last().is_some_and(|last| last.generation < acknowledged.generation),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(generation: u64) -> Position {
        Position { generation, offset: 100 }
    }

    /// A cluster that first started in generation 3, and was last forced in generation 5.
    fn decide(act: Act, facts: Facts) -> Result<Ground, Refusal> {
        let coverage = Some(Coverage { since: at(3), lossless_since: Some(at(5)) });
        authorize(act, &facts, &Evidence { coverage, ..Evidence::default() }).map(|approval| approval.ground)
    }

    fn former_primary(generation: u64) -> Facts {
        let (relation, position) = (Relation::Diverged(at(generation)), Some(at(generation)));
        Facts { relation, position, origin: Origin::Cluster, has_left_set: true, ..Facts::default() }
    }

    #[test]
    fn copy_is_not_rewound_below_its_acknowledged_writes_without_an_order() {
        let position = |offset| Position { generation: 5, offset };
        let branches = [(5, 0), (6, 100)].map(|(generation, begin)| crate::Branch { generation, begin, id: None });
        let evidence = |acknowledged| Evidence {
            coverage: Some(Coverage { since: at(3), lossless_since: Some(at(3)) }),
            primary: Ancestry { branches: branches.into(), ..Ancestry::default() },
            acknowledged: Some(acknowledged),
            ..Evidence::default()
        };
        let running = Facts { position: Some(position(900)), has_room: true, ..former_primary(5) };
        let damaged = Facts { relation: Relation::Diverged(position(40)), position: Some(position(40)), ..running };
        for facts in [running, damaged, Facts { relation: Relation::Unknown, ..running }] {
            assert!(authorize(Act::Rewind, &facts, &evidence(position(100))).is_ok(), "{facts:?}");
            for acknowledged in [position(101), Position::END] {
                let evidence = evidence(acknowledged);
                for act in [Act::Rewind, Act::Clone, Act::Follow, Act::TrimLog] {
                    assert_eq!(authorize(act, &facts, &evidence), Err(Refusal::Acknowledged), "{facts:?}");
                }
                let ordered = authorize(Act::Clone, &Facts { is_ordered: true, ..facts }, &evidence).unwrap();
                assert_eq!((ordered.ground, ordered.keeps), (Ground::Ordered, true));
                assert!(authorize(Act::Clone, &Facts { relation: Relation::Behind, ..facts }, &evidence).is_ok());
            }
        }
    }

    #[test]
    fn kept_copy_rejoins_only_on_proof_that_no_client_wrote_after_the_fork() {
        let end = Position { generation: 5, offset: 900 };
        let facts = Facts { position: Some(end), ..former_primary(5) };
        let none = ClientWrites { after: 100, until: end, is_complete: true, ..ClientWrites::default() };
        let decide = |facts, writes| {
            let coverage = Some(Coverage { since: at(3), lossless_since: None });
            let (acknowledged, own_writes) = (Some(Position::END), Some(writes));
            let evidence = Evidence { coverage, acknowledged, own_writes, ..Evidence::default() };
            authorize(Act::Rewind, &facts, &evidence).map(|approval| approval.ground)
        };
        assert_eq!(decide(facts, none), Ok(Ground::Unacknowledged));
        for writes in [
            ClientWrites { count: 1, ..none },
            ClientWrites { is_complete: false, ..none },
            ClientWrites { after: 101, ..none },
            ClientWrites { until: Position { offset: 899, ..end }, ..none },
        ] {
            assert_eq!(decide(facts, writes), Err(Refusal::Acknowledged), "{writes:?}");
        }
        assert!(decide(Facts { relation: Relation::Unknown, ..facts }, none).is_err());
        assert!(decide(Facts { origin: Origin::OutsidePrimary, ..facts }, none).is_err());
    }

    #[test]
    fn unknown_facts_refuse_every_act() {
        for act in [
            Act::Rewind,
            Act::Clone,
            Act::Follow,
            Act::TrimLog,
            Act::EndServer,
            Act::DropUnreplicated,
            Act::Initialize,
            Act::DropDamaged,
        ] {
            assert!(decide(act, Facts { has_left_set: true, has_room: true, ..Facts::default() }).is_err(), "{act:?}");
        }
        assert!(authorize(Act::Rewind, &former_primary(6), &Evidence::default()).is_err());
    }

    #[test]
    fn former_primary_is_judged_by_where_it_forked() {
        let with_room = |generation| Facts { has_room: true, ..former_primary(generation) };
        assert_eq!(decide(Act::Clone, former_primary(5)), Ok(Ground::Unacknowledged));
        assert_eq!(decide(Act::Clone, former_primary(4)), Err(Refusal::NoRoom));
        assert_eq!(decide(Act::Clone, with_room(4)), Ok(Ground::AcceptedLoss));
        assert_eq!(decide(Act::Clone, with_room(2)), Err(Refusal::OwnWrites(Some(at(2)))));
        assert_eq!(decide(Act::Clone, Facts { relation: Relation::Unknown, ..with_room(6) }), Ok(Ground::AcceptedLoss));
    }

    #[test]
    fn foreign_data_is_replaced_only_on_an_order() {
        let own = Facts { has_room: true, ..former_primary(6) };
        for facts in [Facts { origin: Origin::OutsidePrimary, ..own }, Facts { relation: Relation::Unrelated, ..own }] {
            assert!(decide(Act::Clone, facts).is_err_and(Refusal::needs_operator));
            assert_eq!(decide(Act::Clone, Facts { is_ordered: true, ..facts }), Ok(Ground::Ordered));
        }
    }

    #[test]
    fn member_may_follow_but_is_never_rebuilt() {
        let member = Facts { relation: Relation::Behind, is_ordered: true, ..Facts::default() };
        assert_eq!(decide(Act::Follow, member), Ok(Ground::Redundant));
        assert_eq!(decide(Act::Clone, member), Err(Refusal::Member));
        assert_eq!(decide(Act::Follow, Facts { has_left_set: false, ..former_primary(6) }), Err(Refusal::Member));
    }

    #[test]
    fn device_is_initialized_only_on_an_order_that_overwrites_no_known_data() {
        use Initialization::{Format, Replica, Source};
        let allowed = |initialization| {
            let evidence = Evidence { initialization, ..Evidence::default() };
            [true, false]
                .map(|is_empty| authorize(Act::Initialize, &Facts { is_empty, ..Facts::default() }, &evidence).is_ok())
        };
        let found = [None, Some(Replica), Some(Format("ext4".into())), Some(Source)].map(allowed);
        assert_eq!(found, [[false, false], [true, false], [true, false], [true, true]]);
    }

    #[test]
    fn unsaved_data_needs_a_spare_or_a_confirmation_of_that_act() {
        let ends = |origin, has_spare, confirmed| {
            let evidence = Evidence { has_spare, confirmed, ..Evidence::default() };
            authorize(Act::EndServer, &Facts { origin, ..Facts::default() }, &evidence).is_ok()
        };
        assert!(ends(Origin::Cluster, true, None) && ends(Origin::Unknown, false, Some(Act::EndServer)));
        assert!(
            !ends(Origin::OutsidePrimary, true, None) && !ends(Origin::Cluster, false, Some(Act::DropUnreplicated))
        );
    }
}
