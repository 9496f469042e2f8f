//! The rules by which a copy may be promoted, as functions of plain values. The models run them as the daemon does.
//!
//! The voters check the in-sync set again, each with its own record. The check here keeps a node from campaigning
//! without a chance, and covers a holder whose copy has changed since the election. With an assumed vote, it is the only
//! one. `docs/internals/in-sync.md` states the rules R1 to R15.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_replica::{Origin, Relation};

use super::comparison::check_contains;
use crate::config::Resource;
use crate::lease::in_sync::voter::is_first_start;
use crate::lease::in_sync::{CopyRefusal, InSyncSet};
use crate::lease::pair_peer::{PairPeer, PeerVote};
use crate::lease::two_node::is_pair;
use crate::replication::{CopyState, ReplicaStatus, Report};

/// Everything that decides whether this node's copy may be promoted.
#[derive(Debug)]
pub struct MemberFacts<'a> {
    /// The resource's configuration.
    pub settings: &'a Resource,
    /// The name of this node.
    pub me: &'a str,
    /// This node's copy, once it has been examined.
    pub report: Option<&'a Report>,
    /// While the primary is restarted on purpose: the last report before that.
    pub before_restart: Option<&'a Report>,
    /// An operator wants the copy replaced.
    pub wants_rebuild: bool,
    /// The copy consists of directories.
    pub has_only_files: bool,
    /// The vote record has been read, so a missing `set` means that there is none.
    pub has_read_record: bool,
    /// The newest version of the in-sync set on this node.
    pub set: Option<&'a InSyncSet>,
    /// The other nodes that were heard recently.
    pub heard: Vec<(&'a str, &'a ReplicaStatus)>,
    /// One of them is the writable primary.
    pub hears_leader: bool,
    /// The other node whose copy an operator has chosen.
    pub chosen: Option<&'a str>,
    /// This node holds the lease.
    pub holds_lease: bool,
    /// An operator has forced that lease.
    pub runs_by_force: bool,
    /// The resource is in the state `run` here.
    pub is_service_running: bool,
    /// The daemon has found the resource running as primary when it started.
    pub is_adopted: bool,
    /// With two voters: the knowledge about the other one.
    pub peer: &'a PairPeer,
    /// How the vote of that node counts.
    pub peer_vote: PeerVote<'a>,
    /// With asynchronous replication: whether the wait for the previous primary's last writes is over.
    pub last_writes: Result<(), Obstacle>,
}

/// Why a copy cannot be promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The answer is expected in a moment.
    Pending(String),
    /// The copy may become ready without a primary.
    Unready(String),
    /// The copy lacks data, or may lack it.
    Unfit(String),
}

fn describe_refusal(refusal: CopyRefusal, set: &InSyncSet) -> String {
    match refusal {
        CopyRefusal::OtherCopy => "its data was replaced, or may have lost writes, since it was last in sync".into(),
        CopyRefusal::BehindFloor if set.is_synchronous => {
            "its data has gone back in time, like a restored backup".into()
        }
        _ if set.is_synchronous => "its copy of the data is not in sync".into(),
        _ => "its copy of the data is not known to be within max_lag".into(),
    }
}

pub(super) fn is_admitted(set: &InSyncSet, node: &str, report: &Report) -> bool {
    report.copy.zip(report.position).is_some_and(|(copy, at)| set.admits(node, copy, at.offset).is_ok())
}

/// Whether a copy without a log has gone back in time. The counters of two that were in sync differ by 1 at most.
fn is_restored(copy: &Report, other: &Report) -> bool {
    copy.position.zip(other.position).is_some_and(|(own, theirs)| own.offset.saturating_add(1) < theirs.offset)
}

/// Checks the copy that the in-sync set lists.
///
/// # Errors
/// Returns why the copy may not be promoted now.
pub fn check_member(facts: &MemberFacts<'_>) -> Result<(), Obstacle> {
    let own = facts.examined_copy()?;
    let (Some(copy), Some(position), true) = (own.copy, own.position, own.state.is_promotable()) else {
        facts.check_early_campaign()?;
        return Err(Obstacle::Unready(format!("its copy of the data is not ready ({})", own.state)));
    };
    // R11: an operator's order overrides the set.
    if facts.runs_by_force {
        return Ok(());
    }
    if facts.is_serving(own) {
        let Some(set) = facts.valid_set() else { return Ok(()) };
        return set.admits(facts.me, copy, position.offset).or_else(|refusal| facts.check_outsider(set, own, refusal));
    }
    facts.check_operators_choice()?;
    if let Some(veto) = own.strict_veto() {
        return Err(Obstacle::Unfit(veto.explain(&facts.settings.name, facts.me).to_string()));
    }
    facts.check_returning_host()?;
    facts.check_replica_only()?;
    // R9: only a first start replaces a retired set.
    if facts.has_retired_set() {
        return facts.check_return().map_err(Obstacle::Unfit);
    }
    // R5: a node without a set can only make a first start.
    let Some(set) = facts.set else { return facts.check_first_start().map_err(Obstacle::Unfit) };
    facts.check_outside_writes(set, own)?;
    // R1 and R6: the copy must be a member, and must have reached the floor.
    if let Err(refusal) = set.admits(facts.me, copy, position.offset) {
        return facts.check_outsider(set, own, refusal);
    }
    if set.is_synchronous {
        facts.check_verified(own)?;
        return facts.check_absent_peer();
    }
    facts.check_absent_peer()?;
    facts.last_writes.clone()
}

impl MemberFacts<'_> {
    fn valid_set(&self) -> Option<&InSyncSet> {
        self.set.filter(|set| !set.is_retired)
    }

    fn recent_status(&self, node: &str) -> Option<&ReplicaStatus> {
        self.heard.iter().find(|(name, _)| *name == node).map(|(_, status)| *status)
    }

    /// The other data nodes that were heard recently.
    fn recent_copies(&self) -> impl Iterator<Item = (&str, &ReplicaStatus)> {
        self.settings.data_nodes().filter_map(|node| Some((node, self.recent_status(node)?)))
    }

    /// The copies on those nodes that have been examined.
    fn recent_reports(&self) -> impl Iterator<Item = (&str, &Report)> {
        self.recent_copies().filter_map(|(node, status)| Some((node, status.report.as_ref()?)))
    }

    /// Whether the copy on a node waits for an operator's decision (R10), or will do so under the next primary. Such a copy
    /// takes no part in a comparison.
    pub(super) fn is_set_apart(&self, node: &str) -> bool {
        let Some(set) = self.valid_set() else { return false };
        let record = if node == self.me { Some(set) } else { self.recent_status(node).and_then(|it| it.set.as_ref()) };
        set.member_on(node).is_none() && record.is_some_and(InSyncSet::keeps_whole_copy)
    }

    /// This node's copy, if it has been examined and has data.
    fn examined_copy(&self) -> Result<&Report, Obstacle> {
        let (Some(own), true) = (self.report, self.has_read_record) else {
            return Err(Obstacle::Pending("its copy of the data has not been examined yet".into()));
        };
        if own.state == CopyState::Empty {
            return Err(Obstacle::Unfit("it has no copy of the data yet".into()));
        }
        Ok(own)
    }

    /// A primary campaigns before its copy is ready. If it won, a peer without a record would accept its set.
    fn check_early_campaign(&self) -> Result<(), Obstacle> {
        let is_candidate = !self.holds_lease && !self.runs_by_force && !self.is_service_running;
        if is_candidate && self.set.is_some() { self.check_absent_peer() } else { Ok(()) }
    }

    /// Whether the copy takes writes under the lease already. A directory can be added to a resource while that runs.
    fn is_serving(&self, own: &Report) -> bool {
        self.holds_lease && (own.state == CopyState::Writable || (self.has_only_files && self.is_service_running))
    }

    fn check_operators_choice(&self) -> Result<(), Obstacle> {
        match self.chosen {
            Some(node) => Err(Obstacle::Unfit(format!("an operator has chosen the copy on {node}"))),
            None => Ok(()),
        }
    }

    /// The other one of two hosts, if each has taken over while the other was off. Their epochs then show no order.
    pub(super) fn rival_takeover(&self) -> Option<(&str, &ReplicaStatus)> {
        if !self.set.is_some_and(InSyncSet::has_unshared_takeover) {
            return None;
        }
        self.recent_copies().find(|(_, status)| {
            status.set.as_ref().is_some_and(InSyncSet::has_unshared_takeover)
                && status.state() != Some(CopyState::Empty)
        })
    }

    /// One of two hosts may return with a set that ranks higher than that of the primary, but is not the later one (R12).
    fn check_returning_host(&self) -> Result<(), Obstacle> {
        let is_outsider = |set: &InSyncSet| set.member_on(self.me).is_none();
        let serves_alone = |(_, status): (&str, &ReplicaStatus)| {
            status.leads.is_some() && status.set.as_ref().is_some_and(is_outsider)
        };
        let has_own_set = self.set.is_some_and(|set| !set.has_member_besides(self.me));
        if is_pair(self.settings.nodes.len())
            && has_own_set
            && !self.holds_lease
            && self.recent_copies().any(serves_alone)
        {
            return Err(Obstacle::Unfit("its copy of the data is not in sync".into()));
        }
        match self.rival_takeover() {
            Some((node, _)) => Err(Obstacle::Unfit(format!("{} and {node} have each taken over alone", self.me))),
            None => Ok(()),
        }
    }

    /// A forced promotion makes a copy in `replica_only` the only member, and it must then be able to start again.
    fn check_replica_only(&self) -> Result<(), Obstacle> {
        if self.settings.is_replica_only(self.me) && self.set.is_none_or(|set| set.has_member_besides(self.me)) {
            return Err(Obstacle::Unfit(
                "it is listed in replica_only, and is promoted only with --force, or by a takeover".into(),
            ));
        }
        Ok(())
    }

    /// Checks a copy that the set does not admit. Only asynchronous replication has exceptions.
    fn check_outsider(&self, set: &InSyncSet, own: &Report, refusal: CopyRefusal) -> Result<(), Obstacle> {
        if refusal == CopyRefusal::OtherCopy && self.has_survived_restart(set, own) {
            return Ok(());
        }
        if self.has_no_asynchronous_member(set) {
            let describe = |why| Obstacle::Unfit(format!("{}, and {why}", describe_refusal(refusal, set)));
            return self.check_all_copies(true).and_then(|()| self.check_lag(set, own)).map_err(describe);
        }
        // A DRBD copy takes the primary's counter a moment after it has caught up.
        if refusal == CopyRefusal::BehindFloor && set.is_synchronous && own.state == CopyState::Streaming {
            return Err(Obstacle::Unfit("its copy of the data is still catching up".into()));
        }
        Err(Obstacle::Unfit(describe_refusal(refusal, set)))
    }

    /// Even the best copy must be within `max_lag`, because a member's disk may only be unmounted. A restart is no failover,
    /// and what a store in memory has lost cannot return. Files have a floor of their own.
    fn check_lag(&self, set: &InSyncSet, own: &Report) -> Result<(), String> {
        let is_restart = set.members.iter().all(|member| Some(member.copy) == own.copy);
        let is_on_disk = self.settings.exec.replicated_part().is_some_and(|part| part.properties().survives_restart);
        if is_on_disk && !is_restart && !self.has_only_files && own.position.is_some_and(|at| at.offset < set.floor) {
            return Err("no copy that is left is within it".into());
        }
        Ok(())
    }

    /// A store in memory is a new copy after a restart. If the primary has kept its data, it need not wait for the nodes
    /// that are off.
    fn has_survived_restart(&self, set: &InSyncSet, own: &Report) -> bool {
        let is_planned = self.holds_lease
            && self.before_restart.is_some_and(|before| {
                before.state == CopyState::Writable
                    && own.contains(before)
                    && is_admitted(set, self.me, &Report { copy: before.copy, ..own.clone() })
            });
        if !is_planned && !self.continues_member(set, own) {
            return false;
        }
        let is_newer = |other: &Report| other.outranks(own) || (other.position > own.position && !own.outranks(other));
        let has_newer_rival = self.recent_reports().any(|(node, other)| !self.is_set_apart(node) && is_newer(other));
        own.ancestry.origin == Origin::Cluster && self.has_no_asynchronous_member(set) && !has_newer_rival
    }

    /// Whether this copy has loaded the files of the only member.
    fn continues_member(&self, set: &InSyncSet, own: &Report) -> bool {
        let (Some(member), Some((last, earlier))) = (set.member_on(self.me), own.predecessors.split_last()) else {
            return false;
        };
        // The last server may have died before it entered the set. The floor does not apply to its offsets.
        let has_files =
            earlier.contains(&member.copy) || is_admitted(set, self.me, &Report { copy: Some(*last), ..own.clone() });
        // A replica that has left the set may have saved more than this node's last snapshot has.
        let is_outdated = set.own_floor.is_some_and(|floor| floor.copy == *last && own.position < Some(floor.until));
        has_files
            && (own.ancestry.was_interrupted || !is_outdated)
            && !set.has_member_besides(self.me)
            && !self.wants_rebuild
            && self.check_absent_peer().is_ok()
    }

    /// The set does not account for writes that a member took while it ran without hastmon. That member goes first.
    fn check_outside_writes(&self, set: &InSyncSet, own: &Report) -> Result<(), Obstacle> {
        if self.hears_leader {
            return Ok(());
        }
        for (node, other) in self.recent_reports() {
            let has_written =
                other.ancestry.origin == Origin::OutsidePrimary && matches!(other.relation_to(own), Relation::Ahead(_));
            if has_written && is_admitted(set, node, other) {
                return Err(Obstacle::Unfit(format!("{node} took writes while it ran without hastmon")));
            }
        }
        Ok(())
    }

    /// A member whose disk failed just before its node went down is still in the set, but lacks the last writes.
    fn check_verified(&self, own: &Report) -> Result<(), Obstacle> {
        if !own.is_unverified {
            return Ok(());
        }
        for node in self.settings.data_nodes().filter(|node| *node != self.me) {
            let why = match self.recent_status(node).and_then(|status| status.report.as_ref()) {
                Some(other) if is_restored(own, other) => {
                    "its data has gone back in time, like a restored backup".into()
                }
                Some(other) if own.contains(other) || is_restored(other, own) => continue,
                Some(other) if other.has_history() => format!("{node} may have newer data"),
                _ => format!(
                    "its copy has been down, and must first be compared with that on {node}; bring {node} and its disk back"
                ),
            };
            return Err(Obstacle::Unfit(why));
        }
        Ok(())
    }

    /// R7: with two voters, the peer may have changed the set alone while this node was off. Fencing it does not reveal that.
    /// The check lasts as long as the peer's vote is assumed, even after its return, because its refusal does not count.
    fn check_absent_peer(&self) -> Result<(), Obstacle> {
        let peer = match self.peer_vote {
            PeerVote::Asked => return Ok(()),
            // The previous daemon has made this check for an adopted primary.
            PeerVote::Pinned(_) if self.is_adopted => return Ok(()),
            PeerVote::Off(peer) | PeerVote::Pinned(peer) | PeerVote::Outvoted(peer) => peer,
        };
        if !self.peer.may_have_newer_set() {
            return Ok(());
        }
        let why = format!("{peer} may have accepted writes alone while this node was off");
        Err(Obstacle::Unfit(match self.recent_status(peer) {
            Some(status) if status.has_read_record && status.set.is_none() => {
                format!("{why}, and has no record of which copies are in sync")
            }
            Some(status) if status.set.is_some() => why,
            _ => format!("{why}; start {peer}"),
        }))
    }

    /// Asynchronous replication: whether no other member is heard. This is the case when all servers of a store in memory
    /// have restarted.
    fn has_no_asynchronous_member(&self, set: &InSyncSet) -> bool {
        !set.is_synchronous && !self.recent_reports().any(|(node, report)| is_admitted(set, node, report))
    }

    /// The sets of this node and of the voters that it hears.
    fn known_sets(&self) -> impl Iterator<Item = &InSyncSet> {
        let others = self.settings.nodes.iter().filter_map(move |node| self.recent_status(node)?.set.as_ref());
        others.chain(self.set)
    }

    fn has_retired_set(&self) -> bool {
        self.known_sets().any(|set| set.is_retired)
    }

    /// Whether the next primary is chosen by comparing all copies.
    pub(super) fn is_chosen_by_comparison(&self) -> bool {
        let Some(set) = self.set else { return true };
        self.has_retired_set() || (!self.is_member_of(set) && self.has_no_asynchronous_member(set))
    }

    fn is_member_of(&self, set: &InSyncSet) -> bool {
        self.report.is_some_and(|own| is_admitted(set, self.me, own))
    }

    /// Checks the start of a resource that was out of some node's configuration (R9). It is like a first start. But if a
    /// voter has had the resource all along, no first start under another name has happened, and the set counts too.
    fn check_return(&self) -> Result<(), String> {
        self.check_all_heard()?;
        let is_in_use = self.known_sets().any(|set| !set.is_retired);
        match self.known_sets().max_by_key(|set| set.id()) {
            Some(set) if is_in_use && !set.is_synchronous => self.check_all_copies(true),
            Some(set) if is_in_use && !self.is_member_of(set) => Err(self.describe_outsider(set)),
            _ => self.check_all_copies(false),
        }
    }

    /// Why this copy, which is not in the set, does not start. If it is newer than all members, they do not start either,
    /// and an operator must decide.
    fn describe_outsider(&self, set: &InSyncSet) -> String {
        let (why, name) = (describe_refusal(CopyRefusal::NotMember, set), &self.settings.name);
        let members = self.recent_reports().filter(|(node, report)| is_admitted(set, node, report));
        let newest_member = members.filter_map(|(_, report)| report.position).max();
        let is_newer = newest_member.is_some() && self.report.and_then(|own| own.position) > newest_member;
        if !is_newer || self.check_all_copies(false).is_err() {
            return why;
        }
        format!(
            "{why}, but is newer than those that are. On {}, to keep it: hastmonctl takeover {name}; to discard \
             it: hastmonctl replica rebuild {name}",
            self.me
        )
    }

    /// Whether voters without a valid set may vote for this node (R5).
    pub fn may_start_first(&self) -> bool {
        match self.set {
            _ if self.has_retired_set() => self.check_return().is_ok(),
            None => self.check_first_start().is_ok(),
            // The first primary failed before its set reached a quorum.
            Some(set) => set.version == 0 && self.check_no_earlier_primary().is_ok(),
        }
    }

    fn check_first_start(&self) -> Result<(), String> {
        self.check_no_earlier_primary()?;
        self.check_all_copies(false)
    }

    fn check_no_earlier_primary(&self) -> Result<(), String> {
        if !is_first_start(self.me, self.known_sets().map(Some)) {
            return Err("it has no record of which copies are in sync, and needs a primary to send it".into());
        }
        self.check_all_heard()
    }

    fn check_all_heard(&self) -> Result<(), String> {
        let is_heard = |node: &str| node == self.me || self.recent_status(node).is_some_and(|it| it.has_read_record);
        let missing: Vec<&str> =
            self.settings.nodes.iter().map(String::as_str).filter(|node| !is_heard(node)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the first start needs all nodes, with replication in their configuration; waiting for {}",
            missing.join(" and ")
        ))
    }

    /// Checks that every other data node is heard, and has nothing that this copy lacks.
    fn check_all_copies(&self, accepts_loss: bool) -> Result<(), String> {
        let me = self.me;
        let unexamined = |node: &str| format!("the copy on {node} has not been examined yet");
        let own = self.report.ok_or_else(|| unexamined(me))?;
        if self.wants_rebuild {
            return Err("an operator wants its copy of the data replaced".into());
        }
        if self.is_set_apart(me) {
            return Err("it has a history of its own, which only an operator can choose".into());
        }
        for node in self.settings.data_nodes().filter(|node| *node != me && !self.is_set_apart(node)) {
            let status = self.recent_status(node).ok_or_else(|| unexamined(node))?;
            let report = status.report.as_ref().ok_or_else(|| unexamined(node))?;
            // With delayed replay, the end of a log is unknown for hours. The gate still protects that copy.
            let is_delayed = self.settings.is_replica_only(node)
                && report.state == CopyState::Preparing
                && report.ancestry.origin != Origin::OutsidePrimary
                && report.port.is_some();
            if report.state != CopyState::Empty && !status.wants_rebuild && !is_delayed {
                check_contains((me, own), (node, report), accepts_loss, &self.settings.name)?;
            }
        }
        Ok(())
    }
}
