//! The holder's part of the in-sync rules: how a change is committed, and which copies writes must wait for meanwhile.
//!
//! Which change is wanted is decided in `resource/replication/membership.rs`. No choice made there can break safety.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::{LeaderReport, Member};

use super::InSyncSet;
use crate::Voters;
use crate::rules::{Rule, is_disabled};

/// The holder's state, from the promotion of its copy until that copy stops being writable or the daemon exits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InSyncHolder {
    me: Member,
    /// The latest version of this holder that a quorum has on disk.
    committed: Option<InSyncSet>,
    /// The change in progress, and the voters that have it on disk. There is only one at a time.
    proposed: Option<(InSyncSet, BTreeSet<String>)>,
    /// The copies that writes already wait for, so that they can be added.
    joining: BTreeSet<Member>,
}

impl InSyncHolder {
    /// Creates the state for this node's copy.
    pub const fn new(me: Member) -> Self {
        Self { me, committed: None, proposed: None, joining: BTreeSet::new() }
    }

    /// This node's copy.
    pub const fn me(&self) -> &Member {
        &self.me
    }

    /// The latest committed version.
    pub const fn committed(&self) -> Option<&InSyncSet> {
        self.committed.as_ref()
    }

    /// The committed version, unless a change is in progress.
    pub fn settled(&self) -> Option<&InSyncSet> {
        if self.proposed.is_some() { None } else { self.committed.as_ref() }
    }

    /// The last version that this holder has written.
    pub fn latest(&self) -> Option<&InSyncSet> {
        self.proposed.as_ref().map(|(set, _)| set).or(self.committed.as_ref())
    }

    /// Whether this holder has not proposed anything yet.
    pub const fn is_new(&self) -> bool {
        self.committed.is_none() && self.proposed.is_none()
    }

    /// The copies that writes wait for although they are not members yet.
    pub const fn joining(&self) -> &BTreeSet<Member> {
        &self.joining
    }

    /// Sets the copies that are about to be added.
    pub fn set_joining(&mut self, joining: BTreeSet<Member>) {
        self.joining = joining;
    }

    /// The copies that every write must wait for: the members of each version that a later election may use. `None`
    /// until the first commit, because versions of earlier holders may be used until then.
    pub fn wait_for(&self) -> Option<Vec<Member>> {
        let proposed = self.proposed.as_ref().map(|(set, _)| set);
        let committed = match (&self.committed, proposed) {
            (None, Some(proposed)) if is_disabled(Rule::FirstCommit) => proposed,
            (None, _) => return None,
            (Some(_), Some(proposed)) if is_disabled(Rule::CommitRemoval) => proposed,
            (Some(committed), _) => committed,
        };
        let sets = proposed.into_iter().chain([committed]).filter(|set| set.is_synchronous);
        let all: BTreeSet<&Member> = sets.flat_map(|set| &set.members).chain(&self.joining).collect();
        Some(all.into_iter().filter(|member| **member != self.me).cloned().collect())
    }

    /// Whether a joining copy has every acknowledged write. `report` must answer the present [`Self::wait_for`].
    pub fn has_caught_up(&self, member: &Member, report: &LeaderReport) -> bool {
        let has = |since| report.followers.iter().any(|(copy, offset)| *copy == member.copy && *offset >= since);
        self.joining.contains(member) && (report.waits_since.is_some_and(has) || is_disabled(Rule::CatchUp))
    }

    /// Begins a change, and returns the version to store and send. `known` is the newest version on this node. In a
    /// synchronous set, each of `replicas` must be a member of `known` or have [caught up](Self::has_caught_up).
    ///
    /// Returns `None` while another change is in progress, or if a later holder has written `known`.
    pub fn propose(&mut self, known: &InSyncSet, epoch: u64, replicas: Vec<Member>) -> Option<InSyncSet> {
        if self.proposed.is_some() || known.epoch > epoch {
            return None;
        }
        let members: BTreeSet<Member> = replicas.into_iter().chain([self.me.clone()]).collect();
        let members: Vec<Member> = members.into_iter().collect();
        let version = if known.epoch == epoch {
            known.version.saturating_add(1)
        } else {
            u64::from(known.version > 0 || known.members != members)
        };
        let set = InSyncSet { epoch, version, members, is_retired: false, ..*known };
        self.proposed = Some((set.clone(), BTreeSet::new()));
        Some(set)
    }

    /// Records that a voter has `set` on disk, and that its vote was bound to this holder when it said so.
    pub fn on_recorded(&mut self, voter: &str, set: &InSyncSet) {
        if let Some((proposed, voters)) = &mut self.proposed
            && (proposed.id(), &proposed.members) == (set.id(), &set.members)
        {
            voters.insert(voter.into());
        }
    }

    /// Commits the change if this node and a quorum have it on disk. `off` is the other one of two voters, if it is
    /// certainly off. Returns the version if it was committed now.
    pub fn try_commit(&mut self, voters: &Voters, off: Option<&str>) -> Option<&InSyncSet> {
        let (set, _) = self.proposed.take_if(|(_, recorded)| {
            let count = voters.iter().filter(|voter| recorded.contains(*voter) || off == Some(voter)).count();
            recorded.contains(&self.me.node) && count >= voters.quorum()
        })?;
        self.joining.retain(|member| !set.members.contains(member));
        Some(self.committed.insert(set))
    }
}
