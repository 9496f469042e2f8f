//! The primary's side of replication: begins and ends the lead, and takes changes of the in-sync set to the voters.
//! `docs/internals/in-sync.md` states the rules R1 to R16.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::{Coverage, Position};

use super::final_position::Loss;
use super::member::is_admitted;
use super::membership::Followers;
use super::{Facts, Replicas};
use crate::eligibility::Members;
use crate::event::{Event, GiveUpReason};
use crate::hooks::Hook;
use crate::lease::in_sync::holder::InSyncHolder;
use crate::lease::in_sync::{Breaks, CopyRefusal, InSyncSet};
use crate::lease::rules::{Rule, is_disabled};
use crate::replication::{CopyId, CopyState, DiskFault, Goal, Member, ReplicaStatus, Report};
use crate::resource::Context;
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The warning about the only in-sync copy waits this long. After a switchover, the old primary is back sooner.
const ONLY_COPY_DELAY: Duration = Duration::from_secs(5);
/// The same for a new cluster, in which no other copy has ever been in sync. Its first clone is no fault.
const FIRST_CLONE_DELAY: Duration = Duration::from_secs(15 * 60);
/// The interval between warnings that only one copy is in sync.
const ONLY_COPY_REPEAT: Duration = Duration::from_secs(60 * 60);

/// The state of a holder whose copy is being promoted or is writable.
#[derive(Debug)]
pub(super) struct Lead {
    pub(super) holder: InSyncHolder,
    pub(super) followers: Followers,
    /// The copy was already writable at the beginning, because the daemon or the worker was replaced.
    is_resumed: bool,
    /// The epoch and the copy's offset at the beginning.
    pub(super) began: Option<(u64, u64)>,
    /// An operator has forced the promotion.
    is_forced: bool,
    /// The coverage that this promotion continues. `None` if it begins with the first version.
    inherited: Option<Coverage>,
    /// The breaks of the first version.
    breaks: Breaks,
    pub(super) was_writable: bool,
    /// The writes that this promotion is known to lose.
    pub(super) loss: Option<Loss>,
    /// The resource was running at the last check.
    pub(super) was_running: bool,
    /// Asynchronous replication: the end of a record, which becomes the own floor when every successor has it.
    pub(super) awaited_floor: Option<u64>,
    /// When to warn that this is the only in-sync copy, and whether that has happened before.
    only_copy: Option<(Instant, bool)>,
}

impl Lead {
    /// Whether the report shows the copy that was checked, in working order.
    pub(super) fn is_intact(&self, report: &Report) -> bool {
        let may_begin = report.state.is_promotable() && (self.is_forced || report.strict_veto().is_none());
        let works = if self.was_writable { report.state == CopyState::Writable } else { may_begin };
        works && report.copy == Some(self.holder.me().copy)
    }

    /// Whether no short wait is in progress.
    pub(super) fn is_quiet(&self) -> bool {
        self.holder.settled().is_some() && !self.followers.has_missing()
    }
}

/// A result of the primary's check, on which the supervisor must act.
pub(in crate::resource) enum LeadStep {
    /// This node's copy has passed its checks, and is promoted.
    Began,
    /// This node's voter must adopt this set: a proposal, or the present version with a higher floor.
    Learn(InSyncSet),
    /// The writable server has died, hangs or cannot write.
    CopyFailed(Box<Report>),
    /// Another copy must be the primary.
    GiveUp(GiveUpReason),
    /// The epoch of the forced lease is too low for a new version of the set.
    ForceAgain,
}

impl Replicas {
    /// The goal of a copy that is being promoted or is writable.
    pub(super) fn lead_goal(&self, facts: &Facts<'_>) -> Option<Goal> {
        let holder = &self.lead.as_ref()?.holder;
        // R3: there is no list before the first commit, so writes are blocked.
        let mut wait_for = holder.wait_for();
        // The pins show that this lease has committed such a set, so a restarted server needs no quorum for another.
        let is_only_copy = self.members(facts) == Members::OnlyThisCopy
            && facts.in_sync.newest().is_some_and(|set| set.members.contains(holder.me()));
        if wait_for.is_none() && is_only_copy {
            wait_for = Some(Vec::new());
        }
        if facts.is_strict() && wait_for == Some(Vec::new()) {
            // A copy that does not exist never acknowledges.
            wait_for = Some([Member { node: "nobody".into(), copy: CopyId(0) }].into());
        }
        Some(Goal::Lead { epoch: facts.epoch?, wait_for })
    }

    /// A set of an earlier holder pins nothing: a newer one may exist that this node has not heard of. Pins that are
    /// inherited from an earlier daemon or worker show that this holder has committed a set.
    pub(super) fn members(&self, facts: &Facts<'_>) -> Members {
        let Some(newest) = facts.in_sync.newest() else { return Members::Undecided };
        if newest.has_member_besides(facts.me) {
            return Members::OtherCopies;
        }
        let is_committed = self.lead.as_ref().is_some_and(|lead| lead.holder.settled().is_some())
            || facts.quorum().is_some_and(|quorum| quorum.lease.claim.has_only_copy_pins());
        if is_committed && facts.settings.pins_only_copy() && !facts.runs_by_force {
            Members::OnlyThisCopy
        } else {
            Members::Undecided
        }
    }

    /// Begins, continues or ends the lead.
    pub(in crate::resource) fn check_lead(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<LeadStep> {
        self.is_restarting &= facts.role == Role::Primary;
        let is_active = facts.has_active_worker && facts.machine.is_some_and(RoleMachine::is_active_primary);
        if !is_active || facts.runs_hook(Hook::Stop) || !facts.holds_lease {
            self.lead = None;
            return None;
        }
        if let Some(step) = self.check_superseded(facts) {
            return Some(step);
        }
        let Some(lead) = &mut self.lead else { return self.begin_lead(cx, facts) };
        let (is_running, was_writable) = (facts.state() == Some(State::Run), lead.was_writable);
        let has_stopped = lead.was_running && !is_running;
        lead.was_running = is_running;
        if has_stopped {
            // The last report may be from before the server died, so only a new one counts.
            let goal = self.lead_goal(facts)?;
            self.order_goal(cx, facts, goal);
        }
        self.commit_set(cx, facts);
        if was_writable && self.has_failed_disk() {
            let report = self.report()?.clone();
            let may_move = !facts.is_paused && !facts.runs_by_force && !self.has_unlogged_writes();
            if may_move && self.has_standby_with_sound_disk(facts) {
                self.lead = None;
                return Some(LeadStep::CopyFailed(report.into()));
            }
            if report.disk == Some(DiskFault::Hung) {
                // A restart would not help, and the server continues when its disk does.
                return None;
            }
        }
        self.continue_lead(cx, facts)
    }

    /// Checks the report that answers the present goal.
    fn continue_lead(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<LeadStep> {
        let report = self.current_report()?.clone();
        self.check_loss(cx, facts, &report);
        let has_gone_back = self.has_gone_back(facts, &report);
        let lead = self.lead.as_mut()?;
        // R1: the copy must still be the one that was checked.
        if !lead.is_intact(&report) || has_gone_back {
            if lead.was_writable {
                self.lead = None;
                return Some(LeadStep::CopyFailed(report.into()));
            }
            if !facts.runs_hook(Hook::Start) {
                self.lead = None;
            }
            return None;
        }
        lead.was_writable |= report.state == CopyState::Writable;
        self.is_restarting &= !lead.was_writable;
        let set = self.next_set(facts, &report);
        self.warn_of_only_copy(cx, facts);
        set.map(LeadStep::Learn)
    }

    /// The next version of the set if one is due, or the present one with a higher floor.
    fn next_set(&mut self, facts: &Facts<'_>, report: &Report) -> Option<InSyncSet> {
        let lead = self.lead.as_ref()?;
        // R3: the first version follows the promotion.
        if lead.was_writable && lead.holder.is_new() {
            return self.propose_first_set(facts);
        }
        if let Some(set) = lead.holder.settled() {
            // R11: the forced primary has won the lease, so a quorum can commit its set.
            if set.is_provisional() && !facts.runs_by_force {
                return self.propose_set(facts, facts.in_sync.newest(), set.members.clone());
            }
            // R12: the holder of the casting vote outranks the set of a returning host.
            if let Some(known) = self.above_outvoted_set(facts) {
                return self.propose_set(facts, Some(&known), known.members.clone());
            }
        }
        // R4: the members change only once the server has the present goal.
        if lead.was_writable && self.goal() == self.lead_goal(facts).as_ref() {
            return self.maintain_set(facts, report);
        }
        None
    }

    /// Reacts to an operator's choice of another copy, and to a version of the set that this holder has not written (R12).
    /// Such a version comes from a forced node, or from a node that was not restored from an image with the others.
    fn check_superseded(&mut self, facts: &Facts<'_>) -> Option<LeadStep> {
        let may_yield = !facts.is_paused && !self.forced.is_chosen();
        if may_yield && let Some(node) = self.chosen_node(facts) {
            return Some(LeadStep::GiveUp(GiveUpReason::Forced { remote: node.into() }));
        }
        let may_move = may_yield && facts.settings.auto_takeover && !self.deference.has_yielded;
        if may_move && let Some(why) = self.why_yield(facts) {
            self.deference.has_yielded = true;
            return Some(LeadStep::GiveUp(GiveUpReason::CopyFailed(why)));
        }
        let newest = facts.valid_set()?;
        if facts.runs_by_force && Some(newest.epoch) > facts.epoch {
            return Some(LeadStep::ForceAgain);
        }
        let own = self.lead.as_ref()?.holder.latest()?;
        if own.id() == newest.id() || is_disabled(Rule::Superseded) {
            return None;
        }
        // The role machine stops for a forced primary that it hears, and reports that the resource ran twice.
        let hears_forced = facts.quorum()?.replies().any(|(_, reply)| reply.is_forced);
        if facts.runs_by_force || is_admitted(newest, facts.me, self.report()?) {
            // The lead begins again, from the newer version.
            self.lead = None;
        } else if !facts.is_paused && !hears_forced {
            let why = "another copy has writes that this one lacks, according to a newer in-sync set";
            return Some(LeadStep::GiveUp(GiveUpReason::CopyFailed(why.into())));
        }
        None
    }

    fn begin_lead(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<LeadStep> {
        let report = self.report()?;
        if report.state == CopyState::Failed && facts.state() == Some(State::Run) {
            return Some(LeadStep::CopyFailed(report.clone().into()));
        }
        let is_resumed = report.state == CopyState::Writable;
        // R1: the winner checks its copy again. Nothing is promoted during a pause.
        if self.check_copy(facts).is_err() || (facts.is_paused && !is_resumed) {
            return None;
        }
        let holder = InSyncHolder::new(Member { node: facts.me.into(), copy: report.copy? });
        let inherited = self.inherited_coverage(facts, report);
        self.lead = Some(Lead {
            holder,
            followers: Followers::default(),
            is_resumed,
            began: facts.epoch.zip(report.position.map(|end| end.offset)),
            is_forced: facts.runs_by_force,
            inherited,
            breaks: self.breaks_after_promotion(facts, report),
            was_writable: false,
            loss: None,
            was_running: false,
            awaited_floor: None,
            only_copy: None,
        });
        self.rebuild = None;
        if let Some(goal) = self.lead_goal(facts) {
            self.order_goal(cx, facts, goal);
        }
        Some(LeadStep::Began)
    }

    /// The coverage that is left when this copy is promoted.
    fn inherited_coverage(&self, facts: &Facts<'_>, own: &Report) -> Option<Coverage> {
        if facts.runs_by_force {
            return Some(Coverage::default());
        }
        let set = facts.valid_set()?;
        let since = set.coverage.since.min(own.position?);
        if is_admitted(set, facts.me, own) {
            return Some(Coverage { since, ..set.coverage });
        }
        // A node that appears empty may have the newest data on a disk that is not mounted.
        if self.recent_copies(facts).any(|(_, status)| status.state() == Some(CopyState::Empty)) {
            return None;
        }
        Some(Coverage { since, lossless_since: None })
    }

    /// Whether a member's data is now behind the floor (R6), for example because a backup was restored during a pause.
    fn has_gone_back(&self, facts: &Facts<'_>, report: &Report) -> bool {
        let (Some(set), Some(copy), Some(end)) = (facts.valid_set(), report.copy, report.position) else {
            return false;
        };
        let is_overruled = facts.runs_by_force && self.lead.as_ref().is_some_and(|lead| lead.holder.is_new());
        set.is_synchronous && !is_overruled && set.admits(facts.me, copy, end.offset) == Err(CopyRefusal::BehindFloor)
    }

    /// Proposes this holder's first version (R3). It keeps the members that can follow at once, so that writes need not
    /// wait for the old primary.
    fn propose_first_set(&mut self, facts: &Facts<'_>) -> Option<InSyncSet> {
        // R7: a peer whose pinned vote is only assumed may not know this epoch.
        if !facts.peer_vote.allows_first_version() && !facts.runs_by_force {
            return None;
        }
        let lead = self.lead.as_ref()?;
        let me = lead.holder.me();
        let mut members = Vec::new();
        if let Some(set) = facts.valid_set()
            && set.members.contains(me)
            && set.is_synchronous == facts.settings.is_synchronous()
            && (lead.is_resumed || !facts.runs_by_force)
        {
            members.extend(set.members.iter().filter(|member| *member != me).cloned());
        }
        let old_primary = self.last_leader.as_ref().map(|(_, node)| node);
        let can_follow = |member: &Member| {
            let state = self.recent_status(facts, &member.node).and_then(|status| status.state());
            matches!(state, Some(CopyState::Standby | CopyState::Streaming)) && old_primary != Some(&member.node)
        };
        let needs_one = facts.is_strict() && !members.iter().any(can_follow);
        let keeps_all = lead.is_resumed || needs_one || facts.is_set_managed_by_script();
        if !keeps_all {
            members.retain(can_follow);
        }
        self.propose_set(facts, facts.in_sync.newest(), members)
    }

    /// Proposes the version after `known`, which consists of this copy and `replicas` (R4).
    pub(super) fn propose_set(
        &mut self,
        facts: &Facts<'_>,
        known: Option<&InSyncSet>,
        replicas: Vec<Member>,
    ) -> Option<InSyncSet> {
        let (lead, epoch, is_synchronous) = (self.lead.as_ref()?, facts.epoch?, facts.settings.is_synchronous());
        let position @ Position { offset, .. } = self.report()?.position.unwrap_or_default();
        let overridden = known.map(InSyncSet::regular_id).unwrap_or_default();
        let mut known = known.cloned().unwrap_or_else(|| {
            // A running primary may have lost its record. The clock is ahead of any version that it has used.
            let is_first = !lead.is_resumed && !facts.runs_by_force;
            // R5: only a first start writes number 0.
            let (epoch, version) = if is_first { (0, 0) } else { (epoch, facts.now.as_nanos()) };
            InSyncSet {
                epoch,
                version,
                members: [lead.holder.me().clone()].into(),
                is_synchronous,
                ..InSyncSet::default()
            }
        });
        if known.floor > offset || !known.members.contains(lead.holder.me()) || known.is_synchronous != is_synchronous {
            known.floor = 0;
        }
        if lead.holder.is_new() {
            known.coverage = lead.inherited.unwrap_or(Coverage { since: position, lossless_since: None });
        }
        known.breaks = if lead.holder.is_new() { lead.breaks } else { self.unseen_breaks(facts, &known) };
        // A daemon that adopts a forced primary continues the same forcing.
        if lead.holder.is_new() && !(lead.is_resumed && known.is_provisional()) {
            if lead.is_forced {
                known.forced_epoch = epoch;
            } else if known.is_provisional() {
                // The forcing has ended, and another node may have acknowledged writes since.
                known.forced_epoch = 0;
            }
        }
        // R11: a version that is written without a quorum is provisional.
        known.overrides = if facts.runs_by_force && !is_disabled(Rule::Provisional) { Some(overridden) } else { None };
        if is_synchronous {
            known.coverage.lossless_since.get_or_insert(position);
        } else {
            known.coverage.lossless_since = None;
        }
        known.is_synchronous = is_synchronous;
        known.files_floor = self.next_files_floor(facts, known.files_floor);
        let set = self.lead.as_mut()?.holder.propose(&known, epoch, replicas)?;
        let removed = &mut self.removed;
        if known.member_on(facts.me).is_some() {
            removed.extend(known.members.into_iter().map(|member| (member.node, (facts.now, Duration::ZERO))));
        } else {
            // The other copies lack the writes of this one since the fork, whose time is unknown.
            removed.clear();
        }
        removed.retain(|node, _| set.member_on(node).is_none() && facts.settings.nodes.contains(node));
        Some(set)
    }

    /// The breaks of `known`, unless no copy can have missed them.
    fn unseen_breaks(&self, facts: &Facts<'_>, known: &InSyncSet) -> Breaks {
        let streams =
            |node| self.recent_status(facts, node).and_then(ReplicaStatus::state) == Some(CopyState::Streaming);
        if facts.settings.data_nodes().all(|node| node == facts.me || streams(node)) {
            Breaks::default()
        } else {
            known.breaks
        }
    }

    /// Commits the proposed version once this node and a quorum have it on disk (R4, R7).
    fn commit_set(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        let (Some(lead), Some(on_disk)) = (&mut self.lead, facts.in_sync.published()) else { return };
        if lead.holder.settled().is_some() {
            return;
        }
        lead.holder.on_recorded(facts.me, on_disk);
        let is_repeat = lead.is_resumed && lead.holder.committed().is_none();
        let Some(set) = lead.holder.try_commit(&facts.set_voters(), facts.peer_vote.excluded()) else { return };
        let nodes: Vec<String> = set.members.iter().map(|member| member.node.clone()).collect();
        let ends_warning = nodes.len() > 1 && lead.only_copy.take().is_some_and(|(_, has_warned)| has_warned);
        if !is_repeat {
            cx.event(facts.settings, Event::InSyncChanged { nodes, ends_warning });
        }
    }

    fn warn_of_only_copy(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        let Some(lead) = &mut self.lead else { return };
        let Some(set) = lead.holder.committed() else { return };
        if facts.settings.data_nodes().count() < 2 {
            return;
        }
        let blocks_writes = facts.is_strict();
        let is_alone = set.members.len() == 1 || (blocks_writes && lead.followers.has_missing());
        if !is_alone {
            lead.only_copy = None;
            return;
        }
        let delay = if set.version == 0 && !blocks_writes { FIRST_CLONE_DELAY } else { ONLY_COPY_DELAY };
        let (warn_at, _) = *lead.only_copy.get_or_insert((cx.now + delay, false));
        if cx.now >= warn_at {
            lead.only_copy = Some((cx.now + ONLY_COPY_REPEAT, true));
            cx.event(facts.settings, Event::OnlyCopy { blocks_writes });
        }
    }
}
