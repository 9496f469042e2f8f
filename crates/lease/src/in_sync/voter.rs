//! A voter's part of the in-sync rules: which version it keeps, and which candidates it refuses.

use hastmon_config::Resource;
use hastmon_replica::{CopyId, Position};

use super::{CopyRefusal, InSyncSet, OwnFloor};
use crate::rules::{Rule, is_disabled};
use crate::two_node::is_pair;

/// The in-sync set as this node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InSyncVoter {
    /// The newest known version. `None` in a new cluster, and after the vote record was lost.
    newest: Option<InSyncSet>,
    /// The version on disk.
    recorded: Option<InSyncSet>,
    /// The own floor is from this daemon, and not from the disk, where it may be seconds old.
    has_current_floor: bool,
}

/// The facts that a candidate sends with its vote request.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// The candidate's name.
    pub node: &'a str,
    /// Its copy, and the offset at which that copy's log ends.
    pub copy: Option<(CopyId, u64)>,
    /// The version on its disk.
    pub set: Option<&'a InSyncSet>,
    /// The candidate has heard every voter, and [`is_first_start`] holds for their sets. If one of them is retired:
    /// it has compared all copies.
    pub is_first_start: bool,
    /// The candidate's copy has all that clients wrote on the members, and more (R16).
    pub is_fuller: bool,
}

/// Whether the sets of **all** voters show that no node other than `candidate` has ever been a member.
pub fn is_first_start<'a>(candidate: &str, sets: impl IntoIterator<Item = Option<&'a InSyncSet>>) -> bool {
    sets.into_iter().flatten().all(|set| set.version == 0 && set.member_on(candidate).is_some())
}

/// Whether a voter without a set must abstain (R5).
pub fn needs_set(settings: &Resource) -> bool {
    // One of two nodes may have served alone for any time, and its lost record was the only one of that.
    let may_have_served_alone = settings.replication.is_some() && is_pair(settings.nodes.len());
    let may_have_had_pin = settings.pins_only_copy() && !is_disabled(Rule::LostPin);
    settings.is_synchronous() || may_have_served_alone || may_have_had_pin
}

/// The state of any forcing, as a voter knows it when it receives a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forcing {
    /// The version comes from a forced primary.
    BySender,
    /// This node is forced.
    Here,
    /// Another node is forced.
    Elsewhere,
    /// No node is known to be forced, and this vote supports a primary that is not a member of the version.
    Contradicted,
    /// No node is known to be forced.
    None,
}

/// Whether a version replaces a different one.
fn replaces(set: &InSyncSet, known: &InSyncSet, is_from_holder: bool, forcing: Forcing) -> bool {
    if set.id() == known.id() {
        // Hosts that were restored from images use the same numbers again.
        return is_from_holder;
    }
    let is_newer = set.id() > known.id();
    let is_other_forcing = set.is_provisional() && known.is_provisional() && set.epoch != known.epoch;
    match forcing {
        Forcing::BySender => is_newer || is_other_forcing,
        Forcing::Here => is_newer && !set.is_provisional(),
        Forcing::Elsewhere => is_newer && !is_other_forcing,
        Forcing::Contradicted if set.is_provisional() => false,
        _ if is_from_holder && known.is_provisional() && !set.is_provisional() => true,
        Forcing::Contradicted | Forcing::None => set.outranks(known),
    }
}

impl InSyncVoter {
    /// Starts from the version found in the vote record.
    pub fn new(found: Option<InSyncSet>) -> Self {
        Self { newest: found.clone(), recorded: found, has_current_floor: false }
    }

    /// The newest known version, which belongs in the next vote record.
    pub const fn newest(&self) -> Option<&InSyncSet> {
        self.newest.as_ref()
    }

    /// The version to send to other nodes. It is on disk, so the holder can count it towards a commit, and the holder's
    /// own daemon cannot restart and use the same number for other members.
    pub fn published(&self) -> Option<&InSyncSet> {
        if self.is_version_recorded() { self.newest.as_ref() } else { self.recorded.as_ref() }
    }

    /// Whether the newest version is on disk, possibly with a lower floor.
    pub fn is_version_recorded(&self) -> bool {
        let [newest, recorded] =
            [&self.newest, &self.recorded].map(|set| set.as_ref().map(|set| (set.id(), set.is_retired, &set.members)));
        newest == recorded
    }

    /// Whether the next write may wait, because only a floor has moved.
    pub fn may_defer_write(&self) -> bool {
        let marks = |set: &Option<InSyncSet>| {
            let Some(floor) = set.as_ref().and_then(|set| set.own_floor) else { return (false, None) };
            let is_marked = floor.epoch >= OwnFloor::ALONE || floor.until == Position::END;
            (floor.until == Position::END, is_marked.then_some((floor.copy, floor.epoch)))
        };
        self.is_version_recorded() && marks(&self.newest) == marks(&self.recorded)
    }

    /// Whether there is nothing to write.
    pub fn is_recorded(&self) -> bool {
        self.newest == self.recorded
    }

    /// Confirms that a vote record with this version is on disk.
    pub fn on_recorded(&mut self, set: Option<InSyncSet>) {
        self.recorded = set;
    }

    /// Drops the set of a resource that is no longer replicated. Its members will not get further writes.
    pub fn forget(&mut self) {
        self.newest = None;
    }

    /// Marks the set of a resource that has left the configuration. Returns whether that changes it.
    pub fn retire(&mut self) -> bool {
        if is_disabled(Rule::Retired) {
            return false;
        }
        let Some(set) = &mut self.newest else { return false };
        !core::mem::replace(&mut set.is_retired, true)
    }

    /// Records the acknowledged writes of this node's copy.
    pub fn set_own_floor(&mut self, floor: OwnFloor) {
        if let Some(set) = &mut self.newest {
            (set.own_floor, self.has_current_floor) = (Some(floor), true);
        }
    }

    /// Adopts a newer version from any node. A voter without a set accepts only the lease holder's, because another
    /// node's version may be older than one that this voter helped to commit before it lost its record.
    pub fn learn(&mut self, set: &InSyncSet, is_from_holder: bool, forcing: Forcing) {
        // Only a lease holder's valid set shows that the resource is in use again.
        let was_retired = self.newest.as_ref().unwrap_or(set).is_retired;
        let is_retired = was_retired && (set.is_retired || !is_from_holder);
        let Some(known) = &mut self.newest else {
            if is_from_holder || is_disabled(Rule::LostSet) {
                self.newest = Some(InSyncSet { is_retired, own_floor: None, ..set.clone() });
            }
            return;
        };
        if known.id() == set.id() && known.members == set.members {
            (known.floor, known.is_retired) = (known.floor.max(set.floor), is_retired);
            known.files_floor = known.files_floor.max(set.files_floor);
            // A stored version may lack these.
            known.breaks = known.breaks.max(set.breaks);
            known.forced_epoch = known.forced_epoch.max(set.forced_epoch);
            known.overrides = known.overrides.max(set.overrides);
            // The version before this one is published until a write succeeds, and must not hide the lag meanwhile.
            let is_earlier = |old: &&mut InSyncSet| old.epoch == set.epoch && old.version < set.version;
            if let Some(old) = self.recorded.as_mut().filter(is_earlier).filter(|old| !old.is_synchronous) {
                (old.floor, old.files_floor) = (old.floor.max(set.floor), old.files_floor.max(set.files_floor));
            }
        } else if replaces(set, known, is_from_holder, forcing) {
            let overrides = set.overrides.map(|id| id.max(known.regular_id()));
            let own_floor = known.own_floor_after(set, !self.has_current_floor);
            *known = InSyncSet { is_retired, overrides, own_floor, ..set.clone() };
        }
    }

    /// Judges a request for a new lease. `needs_set` means that, by this node's configuration, writes may rest on the
    /// set or votes may be pinned because of it.
    ///
    /// # Errors
    /// Returns why the candidate must not get the vote.
    pub fn judge(&self, candidate: &Candidate<'_>, needs_set: bool) -> Result<(), CopyRefusal> {
        let Some(known) = &self.newest else {
            let promises_nothing = !needs_set && candidate.set.is_some_and(|set| !set.is_synchronous);
            return if candidate.is_first_start || promises_nothing { Ok(()) } else { Err(CopyRefusal::NoSet) };
        };
        if known.is_retired {
            return if candidate.is_first_start { Ok(()) } else { Err(CopyRefusal::NoSet) };
        }
        // The winner derives its first version from the one that it knows.
        if candidate.set.is_none_or(|set| known.outranks(set)) {
            return Err(CopyRefusal::NewerSet);
        }
        let (copy, offset) = candidate.copy.ok_or(CopyRefusal::NoCopy)?;
        if known.is_synchronous && !candidate.is_fuller { known.admits(candidate.node, copy, offset) } else { Ok(()) }
    }
}
