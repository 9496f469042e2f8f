//! A voter's part of the in-sync rules: which version it keeps, and which candidates it refuses.

use hastmon_replica::CopyId;

use super::{InSyncSet, Veto};
use crate::lease::rules::{Rule, is_disabled};

/// The in-sync set as this node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InSyncVoter {
    /// The newest known version. `None` in a new cluster, and after the vote record was lost.
    newest: Option<InSyncSet>,
    /// The version on disk.
    recorded: Option<InSyncSet>,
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
}

/// Whether the sets of **all** voters show that no node other than `candidate` has ever been a member.
pub fn is_first_start<'a>(candidate: &str, sets: impl IntoIterator<Item = Option<&'a InSyncSet>>) -> bool {
    sets.into_iter().flatten().all(|set| set.version == 0 && set.member_on(candidate).is_some())
}

impl InSyncVoter {
    /// Starts from the version found in the vote record.
    pub fn new(found: Option<InSyncSet>) -> Self {
        Self { newest: found.clone(), recorded: found }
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
        let version = |set: &InSyncSet| (set.id(), set.is_retired);
        self.newest.as_ref().map(version) == self.recorded.as_ref().map(version)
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
        let set = self.newest.as_mut().filter(|_| !is_disabled(Rule::Retired));
        set.is_some_and(|set| !core::mem::replace(&mut set.is_retired, true))
    }

    /// Adopts a newer version from any node. A voter without a set accepts only the lease holder's, because another
    /// node's version may be older than one that this voter helped to commit before it lost its record.
    pub fn learn(&mut self, set: &InSyncSet, is_from_holder: bool) {
        // Only a lease holder's valid set shows that the resource is in use again.
        let was_retired = self.newest.as_ref().unwrap_or(set).is_retired;
        let is_retired = was_retired && (set.is_retired || !is_from_holder);
        match &mut self.newest {
            None if !is_from_holder && !is_disabled(Rule::LostSet) => {}
            Some(known) if known.id() > set.id() => {}
            Some(known) if known.id() == set.id() => {
                (known.floor, known.is_retired) = (known.floor.max(set.floor), is_retired)
            }
            _ => self.newest = Some(InSyncSet { is_retired, ..set.clone() }),
        }
    }

    /// Judges a request for a new lease. `needs_set` means that, by this node's configuration, writes may rest on the
    /// set or votes may be pinned because of it.
    ///
    /// # Errors
    /// Returns why the candidate must not get the vote.
    pub fn judge(&self, candidate: &Candidate<'_>, needs_set: bool) -> Result<(), Veto> {
        let Some(known) = &self.newest else {
            let promises_nothing = !needs_set && candidate.set.is_some_and(|set| !set.is_synchronous);
            return if candidate.is_first_start || promises_nothing { Ok(()) } else { Err(Veto::NoSet) };
        };
        if known.is_retired {
            return if candidate.is_first_start { Ok(()) } else { Err(Veto::NoSet) };
        }
        // The winner derives its first version from the one that it knows.
        if candidate.set.is_none_or(|set| set.id() < known.id()) {
            return Err(Veto::NewerSet);
        }
        let (copy, offset) = candidate.copy.ok_or(Veto::NoCopy)?;
        if known.is_synchronous { known.admits(candidate.node, copy, offset) } else { Ok(()) }
    }
}
