//! Lets a kept copy replace the members of the in-sync set, if clients have written to it and not to them (R16). That
//! happens after a takeover that was withdrawn or whose service never worked, and after the promotion of a restarted
//! standby. The kept copy wins a regular election, so nothing is forced. Also compares two diverged copies for the advice
//! to an operator.

use alloc::format;
use alloc::string::String;

use hastmon_replica::{Origin, Relation};

use super::member::Obstacle;
use super::{Facts, Replicas};
use crate::config::Part;
use crate::lease::in_sync::{InSyncSet, OwnFloor};
use crate::lease::pair_peer::PeerVote;
use crate::replication::{CopyState, ReplicaStatus, Report};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// A member waits this long for a kept copy to be started, counted and elected. The service is down meanwhile.
const COMPARISON_TIME: Duration = Duration::from_secs(30);

/// A member's comparison with the kept copies that it hears.
#[derive(Debug, Default)]
pub(super) struct Deference {
    /// Since when this copy could have been promoted.
    since: Option<Instant>,
    /// This primary has stopped for a fuller copy. It does so once, because that copy may be unable to win.
    pub(super) has_yielded: bool,
}

/// Whether clients may have written to `own` since it left the history of `other`. `None` until that has been counted.
fn has_own_writes(own: &Report, other: &Report, must_be_current: bool) -> Option<bool> {
    let is_examined = |copy: &Report| !matches!(copy.state, CopyState::Down | CopyState::Preparing);
    if !is_examined(own) || !is_examined(other) {
        return None;
    }
    let has_log = own.files.is_none() && own.ancestry.generations.is_empty();
    let fork = match own.relation_to(other) {
        _ if own.ancestry.origin != Origin::Cluster => return Some(true),
        Relation::Same | Relation::Behind => return Some(false),
        Relation::Ahead(fork) | Relation::Diverged(fork) if has_log => fork,
        _ => return Some(true),
    };
    let writes = own.client_writes.filter(|writes| writes.after <= fork.offset)?;
    let is_usable = writes.count > 0 || Some(writes.until) == own.position || (writes.is_complete && !must_be_current);
    is_usable.then_some(writes.count > 0 || !writes.is_complete)
}

impl ReplicaStatus {
    /// Whether this node's database or files may have writes of clients that those of `other` lack. `None` until that is
    /// known. The count of a running primary is seconds old, and is ignored if it `must_be_current`.
    pub(crate) fn adds_to(&self, other: &Self, must_be_current: bool) -> Option<bool> {
        let compare =
            |own: &Self, other: &Self| has_own_writes(own.report.as_ref()?, other.report.as_ref()?, must_be_current);
        let files = match (&self.files, &other.files) {
            (Some(own), Some(theirs)) => compare(own, theirs),
            (None, None) => Some(false),
            _ => None,
        };
        match [compare(self, other), files] {
            [Some(true), _] | [_, Some(true)] => Some(true),
            [database, files] => database.and(files),
        }
    }

    /// Whether it loses less to keep this node's data than to keep that of `other`. An operator's choice stands.
    pub(crate) fn has_more_than(&self, other: &Self) -> bool {
        let Some((own, theirs)) = self.report.as_ref().zip(other.report.as_ref()) else { return false };
        let their_count = match theirs.client_writes {
            _ if own.contains(theirs) => Some(0),
            writes => writes.filter(|it| it.is_complete || it.count > 0).map(|it| it.count),
        };
        let has_more = own.client_writes.zip(their_count).is_some_and(|(own, theirs)| own.count > theirs);
        !is_given_up(self.set.as_ref()) && (has_more || other.adds_to(self, false) == Some(false))
    }
}

fn is_given_up(record: Option<&InSyncSet>) -> bool {
    record.and_then(|set| set.own_floor).is_some_and(OwnFloor::is_given_up)
}

impl Replicas {
    /// Whether the copy on a node has a history of its own, against which no operator has decided.
    pub(super) fn is_kept(&self, facts: &Facts<'_>, node: &str) -> bool {
        let theirs = self.recent_status(facts, node).and_then(|status| status.set.as_ref());
        let record = if node == facts.me { facts.in_sync.newest() } else { theirs };
        let covers_all_writes = record.and_then(|set| set.own_floor).is_some_and(OwnFloor::covers_all_writes);
        let is_protected = covers_all_writes || record.is_some_and(InSyncSet::has_unshared_takeover);
        if !is_protected || is_given_up(record) {
            return false;
        }
        let is_outsider = facts.valid_set().is_some_and(|set| set.member_on(node).is_none());
        (covers_all_writes && is_outsider) || self.member_facts(facts).rival_takeover().is_some()
    }

    fn own_copies(&self, facts: &Facts<'_>) -> ReplicaStatus {
        ReplicaStatus { report: self.report().cloned(), files: self.status_beside(facts), ..ReplicaStatus::default() }
    }

    /// Whether this kept copy has all that clients wrote on the members, and more. `is_final` asks for proof: the members
    /// have stopped, and none has been promoted since its count.
    pub(super) fn is_fuller(&self, facts: &Facts<'_>, is_final: bool) -> bool {
        let (Some(set), Some(report), true) = (facts.valid_set(), self.report(), self.is_kept(facts, facts.me)) else {
            return false;
        };
        let is_ready = |copy: &Report| copy.state.is_promotable() && !copy.is_partial();
        let is_fit = matches!(facts.role, Role::Primary | Role::Secondary)
            && !(facts.is_restricted || facts.may_fail_to_start || facts.settings.is_replica_only(facts.me))
            && (self.rebuild.is_none() && self.chosen_node(facts).is_none() && report.strict_veto().is_none())
            && (report.ancestry.origin == Origin::Cluster && self.files_report().is_none_or(is_ready))
            && (!is_final || (is_ready(report) && facts.peer_vote == PeerVote::Asked));
        let own = self.own_copies(facts);
        let has_stopped = |other: &ReplicaStatus| {
            other.state() == Some(CopyState::Standby) && !other.is_holder && other.set_id() == Some(set.id())
        };
        let contains = |other: &ReplicaStatus| {
            other.adds_to(&own, is_final) == Some(false)
                && own.adds_to(other, false).unwrap_or_else(|| facts.is_scripted())
                && (!is_final || has_stopped(other))
        };
        let is_rival = |node: &&str| *node != facts.me && (set.member_on(node).is_some() || self.is_kept(facts, node));
        let mut rivals = facts.settings.data_nodes().filter(is_rival).peekable();
        is_fit && rivals.peek().is_some() && rivals.all(|node| self.recent_status(facts, node).is_some_and(contains))
    }

    /// Why this node leaves the lease to another one. A status from before the present set may not know of a choice.
    pub(super) fn why_yield(&self, facts: &Facts<'_>) -> Option<String> {
        let id = facts.valid_set().map(InSyncSet::id);
        let (node, _) = self.recent_copies(facts).find(|(_, status)| status.is_fuller && status.set_id() == id)?;
        let is_ordered = facts.runs_by_force || self.forced.is_informed;
        (!is_ordered).then(|| format!("{node} has writes that this copy lacks, and no client has written here"))
    }

    /// Keeps a member from being promoted while a kept copy may turn out to be fuller.
    pub(super) fn check_kept_copies(&self, facts: &Facts<'_>) -> Result<(), Obstacle> {
        let serves =
            self.report().is_some_and(|own| own.state == CopyState::Writable) || facts.state() == Some(State::Run);
        let is_late = self.deference.since.is_some_and(|since| facts.now.since(since) >= COMPARISON_TIME);
        if serves || is_late || facts.runs_by_force || self.forced.is_informed {
            return Ok(());
        }
        if let Some(why) = self.why_yield(facts) {
            return Err(Obstacle::Unfit(why));
        }
        for (node, other) in self.recent_copies(facts).filter(|(node, _)| self.is_kept(facts, node)) {
            let own = self.own_copies(facts);
            let has_writes = own.adds_to(other, false).unwrap_or_else(|| facts.is_scripted());
            if !has_writes && other.adds_to(&own, false) != Some(false) && !other.wants_rebuild {
                return Err(Obstacle::Pending(format!("its copy of the data is being compared with that on {node}")));
            }
        }
        Ok(())
    }

    /// Counts the time for which this node has waited for a kept copy.
    pub(in crate::resource) fn track_kept_copies(&mut self, facts: &Facts<'_>) {
        let hears_one = self.recent_copies(facts).any(|(node, _)| self.is_kept(facts, node));
        let is_idle = self.report().is_some_and(|own| own.state.is_promotable() && own.state != CopyState::Writable)
            && !(facts.is_restricted || facts.is_paused || self.leader(facts).is_some());
        self.deference.has_yielded &= hears_one;
        self.deference.since = (hears_one && is_idle).then(|| self.deference.since.unwrap_or(facts.now));
    }
}

impl Facts<'_> {
    /// Whether a script replicates the data. It counts no writes.
    fn is_scripted(&self) -> bool {
        matches!(self.program.replicated_part(), Some(Part::ReplicatedExec(_)))
    }
}
