//! Decides whether a copy may follow a primary, and which of its files must be kept first. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use hastmon_replica::{
    Act, Ancestry, Approval, Branch, CopyId, Evidence, Facts, MAX_BRANCHES, Origin, Position, Rebuild, Refusal,
    Relation, authorize,
};
use serde::{Deserialize, Serialize};

use super::index::{Count, Entry, Index, Kind, State, Version};
use super::key::Key;

/// A tree counts as emptied by accident only if at least this many files are missing, or if no file is left.
const MANY_FILES: u64 = 10;

/// Tells a tree's directory from another one at the same path. Device numbers change at a boot, so they are not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// A hash of its inode number and time of birth. `None` while the directory does not exist.
    pub(super) directory: Option<u64>,
    /// The number of components in the path of the mount point. After an unmount, the tree's path lies on a file system
    /// that is mounted higher up, so the number falls.
    pub(super) mount_depth: usize,
}

/// The period in which one node was the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Term {
    pub(super) branch: Branch,
    /// The offset up to which the writer had every change of its predecessor when it was promoted.
    pub(super) whole: u64,
}

/// The durable facts about a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) copy: u64,
    /// A random ID that all copies with a common history share. `None` until this copy has been a primary or a standby.
    pub(super) family: Option<u64>,
    /// The checksum of the files that the first primary had at its first start.
    pub(super) first_checksum: Option<u64>,
    pub(super) terms: Vec<Term>,
    pub(super) offset: u64,
    /// The offset up to which the copy has every change of the primary. This is below `offset` while one of the
    /// primary's trees is unmounted or replaced, or while the middle of a large log has not been compared.
    pub(super) whole: u64,
    /// The last offset at which a primary published changes that were made while the service was stopped. Such changes
    /// may come from a restored disk, so a standby keeps the files that they replace.
    pub(super) adopted: u64,
    /// The ID of the last term from whose primary the copy may have received files.
    pub(super) source: Option<u64>,
    pub(super) is_writer: bool,
    /// An operator has ordered the running rebuild, and so does not want the files that it replaces.
    pub(super) is_replacing: bool,
    /// The epoch of the lease under which the copy became the writer.
    pub(super) epoch: u64,
    pub(super) identities: BTreeMap<Key, Identity>,
    /// The trees that have not been copied completely. That includes trees which the primary has and this node lacks.
    pub(super) partial: BTreeSet<Key>,
    /// The trees whose line is new, and whose files here have not been compared with the primary's.
    pub(super) added: BTreeSet<Key>,
    /// The number of redo records that have been carried out.
    pub(super) installed: u64,
    /// The number of steps of [`migrate`](super::migrate) that this copy has passed.
    pub(super) format: u32,
    /// The name of the folder into which files are set aside at present.
    pub(super) incident: Option<String>,
    /// `replica recover` has brought back all that it can of the files that are set aside.
    pub(super) is_recovered: bool,
    /// The primary of which this node remembers every deletion of a set-aside name, up to the last moment from it.
    pub(super) knows_deletions_of: Option<String>,
    /// The checksums of the last moments that this copy has given up for the files of a new primary; see
    /// [`Index::checksum`].
    pub(super) given_up: Vec<u64>,
    /// The [`Entry::inode`]s of the writer's files to which its disk has lost a write. Their content can change when it
    /// leaves the cache, so it never replaces a standby's.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) damaged: BTreeSet<u32>,
    /// The offset at which a tracked file was found to differ from its hashes, or 0. A standby may lack a write until it
    /// has reached this offset. The copy uses no more hints until an operator rebuilds it.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) missed_hint: u64,
    /// The [`Entry::inode`]s of a standby's tracked files. Their slow comparison ends with the connection, so they are
    /// compared on the next one, whatever their versions.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) tracked: BTreeSet<u32>,
    /// A user or group that owns files on the primary, and that this host lacks.
    pub(super) unknown_owner: Option<String>,
}

pub(super) const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The result of comparing the files of a copy that has no common history with the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Likeness {
    /// The primary has the same content.
    Proven,
    /// The primary has files of the same sizes and times.
    Probable,
    Different,
}

/// The conditions under which a copy follows a primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joining {
    pub(super) approval: Approval,
    /// The end of the common history. The primary may never have had this copy's versions after that offset.
    shared: u64,
    likeness: Likeness,
}

impl Record {
    pub(super) fn position(&self) -> Position {
        Position { generation: self.terms.last().map_or(0, |term| term.branch.generation), offset: self.offset }
    }

    pub(super) fn ancestry(&self) -> Ancestry {
        let branches = self.terms.iter().map(|term| term.branch).collect();
        Ancestry { branches, origin: Origin::Cluster, ..Ancestry::default() }
    }

    /// Makes the copy the writer, and begins a term with the random `id`.
    pub(super) fn promote(&mut self, epoch: u64, id: u64) {
        let branch = Branch { generation: epoch.max(self.position().generation), begin: self.offset, id: Some(id) };
        self.terms.push(Term { branch, whole: if self.partial.is_empty() { self.whole } else { 0 } });
        self.terms.drain(..self.terms.len().saturating_sub(MAX_BRANCHES));
        self.family.get_or_insert(id);
        self.partial.clear();
        (self.is_replacing, self.incident, self.unknown_owner) = (false, None, None);
        (self.is_writer, self.epoch, self.source, self.whole) = (true, epoch, Some(id), self.offset);
    }

    /// Remembers the moment in `index`, which is about to be replaced by a new primary's files.
    pub(super) fn give_up(&mut self, index: &Index) {
        if self.partial.is_empty() {
            self.given_up.insert(0, index.checksum(&BTreeSet::new()));
            self.given_up.truncate(MAX_BRANCHES);
        }
    }

    /// Marks all trees as partial: they hold no moment until the next one has been installed.
    pub(super) fn mark_partial(&mut self) {
        self.partial.extend(self.identities.keys().cloned());
    }

    /// The trees whose lines are new on this node, and which `primary` replicates too.
    pub(super) fn added_of(&self, primary: &Self) -> BTreeSet<Key> {
        self.added.iter().filter(|tree| primary.identities.contains_key(*tree)).cloned().collect()
    }

    /// The end of the common history: `primary` has had every version that this copy got up to the returned offset.
    /// Later versions may exist only here.
    fn shared_with(&self, primary: &Self) -> u64 {
        let (mut end, mut later) = (u64::MAX, self.whole);
        let own = self.terms.iter().rev().map(|term| (term.branch.id, term.whole));
        // `source` is tried first. A copy that has begun to follow a primary may have some of its files before it has a
        // position in its term.
        for (id, whole) in [(self.source, self.whole)].into_iter().chain(own) {
            if let Some(at) = primary.terms.iter().position(|term| term.branch.id == id) {
                return primary
                    .terms
                    .iter()
                    .skip(at + 1)
                    .map(|term| term.whole)
                    .fold(end.min(primary.offset), u64::min);
            }
            later = later.min(whole);
            end = later;
        }
        0
    }

    /// Whether the present term of `primary` has begun with exactly this copy's files. `stopped_at` is the offset of the
    /// last moment after the service had stopped, if this copy has one.
    pub(super) fn was_handed_to(&self, primary: &Self, stopped_at: Option<u64>) -> bool {
        let [.., previous, present] = primary.terms.as_slice() else { return false };
        previous.branch.id == self.source
            && self.damaged.is_empty()
            && [Some(self.whole), Some(present.whole), stopped_at] == [Some(self.offset); 3]
    }

    /// Decides whether this copy may follow `primary`, by the rules that all kinds of data share ([`authorize`]).
    /// `likeness` is the result of comparing the files. If the copies have a common history, only their newly added
    /// trees were compared.
    pub(super) fn decide(
        &self,
        primary: &Self,
        likeness: Likeness,
        rebuild: Rebuild,
        evidence: &Evidence,
    ) -> Result<Joining, Refusal> {
        let (is_related, is_ordered) = (self.family == primary.family, rebuild == Rebuild::Replace(CopyId(self.copy)));
        let is_undecided = likeness == Likeness::Different && !self.added_of(primary).is_empty();
        let likeness = if is_related { Likeness::Different } else { likeness };
        let relation = match likeness {
            _ if is_undecided => Relation::Unrelated,
            // This is the rest of a first copy or a rebuild, which was approved when it began.
            _ if is_related && self.terms.is_empty() => Relation::Behind,
            _ if is_related => self.ancestry().compare(self.offset, &primary.ancestry(), primary.offset),
            Likeness::Different => Relation::Unrelated,
            Likeness::Proven | Likeness::Probable => Relation::Behind,
        };
        let act = match relation {
            _ if is_ordered => Act::Clone,
            Relation::Same | Relation::Behind => Act::Follow,
            _ => Act::Rewind,
        };
        let facts = Facts {
            is_empty: false,
            relation,
            origin: if is_related && !is_undecided { Origin::Cluster } else { Origin::OutsidePrimary },
            position: Some(self.position()),
            has_left_set: rebuild != Rebuild::Forbidden,
            // Setting files aside needs no free space, because they are only renamed.
            has_room: true,
            is_ordered,
        };
        let shared = if is_related { self.shared_with(primary) } else { 0 };
        Ok(Joining { approval: authorize(act, &facts, evidence)?, shared, likeness })
    }

    /// Makes the copy a standby of `primary`. A copy that is rewound or rebuilt gets the new ID `new_id` and loses its
    /// position, so that nobody takes it for the old copy.
    pub(super) fn join(&mut self, primary: &Self, joining: &Joining, new_id: u64) {
        let is_rebuilt = joining.approval.act != Act::Follow;
        self.knows_deletions_of = None;
        self.is_replacing |= joining.approval.act == Act::Clone;
        if is_rebuilt {
            (self.copy, self.incident) = (new_id, None);
        }
        if is_rebuilt || self.family != primary.family {
            (self.terms, self.offset, self.whole) = (Vec::new(), 0, 0);
            self.mark_partial();
        }
        if self.whole < primary.missed_hint {
            self.mark_partial();
        }
        if joining.approval.act == Act::Clone {
            self.missed_hint = 0;
        }
        self.added.retain(|tree| !primary.identities.contains_key(tree));
        self.whole = self.whole.min(joining.shared);
        self.partial.retain(|tree| self.identities.contains_key(tree));
        self.partial.extend(primary.identities.keys().filter(|tree| !self.identities.contains_key(*tree)).cloned());
        (self.family, self.first_checksum) = (primary.family, primary.first_checksum);
        (self.is_writer, self.source, self.adopted) = (false, primary.source, primary.adopted);
    }

    /// Whether the standby's file `local` may be newer than the version that replaces it. That can happen if the
    /// primary's files were changed, or restored from a backup, while the service was stopped.
    pub(super) const fn may_roll_back(&self, local: &Entry) -> bool {
        self.whole < self.adopted && local.offset < self.adopted
    }

    /// Records that the changes of `primary` up to `offset` are on disk.
    pub(super) fn advance(&mut self, primary: &Self, offset: u64, whole: Option<u64>) {
        self.terms.clone_from(&primary.terms);
        self.is_replacing &= whole.is_none();
        (self.offset, self.whole) = (self.offset.max(offset), self.whole.max(whole.unwrap_or(0)));
        self.partial.retain(|tree| !(self.identities.contains_key(tree) && primary.identities.contains_key(tree)));
    }
}

impl Joining {
    /// The entry that a file gets when its copy begins to follow. Its state says whether the primary may lack the content.
    pub(super) fn classify(&self, entry: Entry) -> Entry {
        let state = match entry.state {
            State::Missing => State::Missing,
            _ if self.likeness == Likeness::Proven => State::Touched,
            // A rebuild by an operator compares the content of all files, because the versions may be wrong.
            _ if self.approval.act == Act::Clone => State::Changed,
            State::Clean if entry.offset > self.shared => State::Unsent,
            State::Touched if entry.offset > self.shared => State::Changed,
            state => state,
        };
        Entry { state, ..entry }
    }
}

/// The new entry of a file that was changed on a standby or a stopped primary. Such a change gets no version, and only
/// marks the entry. `seen` is the file as it is now, or `None` if it is gone.
pub(super) fn after_local_change(old: Option<Entry>, seen: Option<Entry>) -> Option<Entry> {
    let Some(old) = old else { return seen };
    let Some(seen) = seen else {
        return (old.version != Version::default()).then_some(Entry { state: State::Missing, ..old });
    };
    let is_alike = (old.kind, old.shape) == (seen.kind, seen.shape);
    let state =
        if is_alike && matches!(old.state, State::Clean | State::Touched) { State::Touched } else { State::Changed };
    Some(Entry { version: old.version, offset: old.offset, state, ..seen })
}

/// The offset up to which a standby still has every version that it has received. If the standby is promoted with changed,
/// deleted or restored files, the other nodes have the only copies of those versions, and must keep them.
pub(super) fn intact_until(index: &Index) -> u64 {
    let is_lost = |entry: &Entry| {
        matches!(entry.state, State::Changed | State::Missing)
            && entry.kind != Kind::Directory
            && entry.version != Version::default()
    };
    index.after(None, &is_lost).map(|(_, entry)| entry.offset.saturating_sub(1)).min().unwrap_or(u64::MAX)
}

/// Whether a file may have content that the primary never had, before it is removed or replaced by version `new`.
pub(super) fn may_be_unique(local: &Entry, new: Option<Version>) -> bool {
    match local.state {
        State::Changed | State::Unsent => true,
        State::Touched => new == Some(local.version),
        State::Clean | State::Missing => false,
    }
}

/// Whether so many files were deleted while the service did not run here that the tree must not become the source.
pub(super) const fn is_emptied(count: Count) -> bool {
    count.missing > count.present && (count.missing >= MANY_FILES || count.present == 0)
}
