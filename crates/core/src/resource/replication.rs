//! The replicated data of one resource: sets the goal for this node's copy.
//!
//! `exchange.rs` handles the status that nodes send each other. `promotion.rs`, `member.rs` and `outage.rs` decide on a promotion.
//! On the primary, `lead.rs` commits changes of the in-sync set, and `membership.rs` chooses them. `commands.rs` handles
//! operators' requests, `forcing.rs` their forced promotions, and `departure.rs` a shutdown. `own_floor.rs` records which
//! writes were acknowledged, and `fuller.rs` lets a kept copy replace members that no client has written to.
//! `files.rs`, `beside.rs`, `last_round.rs` and `last_writer.rs` add the rules for directories.
//! The safety rules themselves are in [`crate::lease::in_sync`].
//!
//! [`Replicas`] reads the rest of the resource only through [`Facts`]. `drive_replication.rs` acts on its results.

mod beside;
mod commands;
pub(super) mod comparison;
mod departure;
mod exchange;
mod facts;
mod files;
mod final_position;
mod forcing;
mod fuller;
mod last_round;
mod last_writer;
mod lead;
pub mod member;
mod membership;
mod outage;
mod own_floor;
mod promotion;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::{Act, Evidence, Position, Rebuild, Refusal, Relation, Upstream};

use super::Context;
use crate::config::{Host, Resource};
use crate::eligibility::CopyFacts;
use crate::event::{Event, RoleReason};
use crate::io::action::Action;
use crate::reason::sanitize::sanitize;
use crate::replication::{CopyId, CopyOrder, CopyState, Goal, Member, ReplicaStatus, Report};
use crate::time::{Duration, Instant};
use crate::types::Role;
use commands::PendingCommand;
use departure::Departure;
pub(super) use facts::Facts;
use lead::Lead;
pub(super) use lead::LeadStep;

/// Waits that end with time alone are checked this often.
const TICK: Duration = Duration::from_millis(100);

/// The state of replication on this node. Resources without replication have none.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    began: Instant,
    /// The latest order for the helper process.
    order: Option<CopyOrder>,
    /// The helper's latest report, and the ID of the order that it answers.
    report: Option<(u64, Report)>,
    /// The latest status of each other node, and when it arrived.
    peers: BTreeMap<String, (Instant, ReplicaStatus)>,
    /// The nodes outside the in-sync set: when this node learned of their removal, and how long ago it was then.
    removed: BTreeMap<String, (Instant, Duration)>,
    /// When another node was last known to be the writable primary, and its name.
    last_leader: Option<(Instant, String)>,
    /// The primary that has not been heard since a pause, in which it may have taken any amount of writes.
    lost_in_pause: Option<String>,
    /// When this node's copy was last found unfit for promotion, or last waited for the recovery of another member.
    barred_at: Instant,
    outage: outage::Outage,
    /// Set from the decision to promote this copy.
    lead: Option<Lead>,
    forced: forcing::Forced,
    deference: fuller::Deference,
    /// The server has been down since it last followed a primary, and its files may have been replaced with older ones.
    has_restarted: bool,
    /// The copy, and the highest position that it has reported since it last followed.
    last_seen: Option<(CopyId, Position)>,
    /// The primary is being restarted on purpose, and its copy has not been writable since.
    is_restarting: bool,
    /// The last report before the latest such restart.
    before_restart: Option<Box<Report>>,
    /// The status that was last sent at once, without the values that change all the time.
    announced: ReplicaStatus,
    /// The facts that the role machine last got.
    copy_facts: CopyFacts,
    /// Whether the copy kept this secondary from campaigning at the last check.
    was_blocked: bool,
    /// The copy that an operator wants replaced.
    rebuild: Option<CopyId>,
    /// The refused act that an operator has confirmed, and when that ends.
    confirmed: Option<(Act, Instant)>,
    command: Option<PendingCommand>,
    /// Set once the daemon is shutting down.
    departure: Option<Departure>,
    files: files::Files,
    check_at: Option<Instant>,
}

impl Replicas {
    pub(super) fn new(now: Instant) -> Self {
        Self { began: now, ..Self::default() }
    }

    pub(super) const fn is_restarting(&self) -> bool {
        self.is_restarting
    }

    /// Whether this primary waits for a member that does not keep up.
    pub(super) fn misses_member(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.followers.has_missing())
    }

    pub(super) fn expect_restart(&mut self) {
        if !self.is_restarting {
            self.before_restart = self.report().cloned().map(Box::new);
        }
        self.is_restarting = true;
    }

    pub(super) fn report(&self) -> Option<&Report> {
        self.report.as_ref().map(|(_, report)| report)
    }

    fn is_busy(&self) -> bool {
        self.report().is_some_and(|report| report.is_busy)
    }

    /// The report, if it was made under the latest order.
    fn current_report(&self) -> Option<&Report> {
        let ((id, report), order) = self.report.as_ref().zip(self.order.as_ref())?;
        (*id == order.id).then_some(report)
    }

    fn goal(&self) -> Option<&Goal> {
        self.order.as_ref().map(|order| &order.goal)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let last_round = self.files.last_round.and_then(last_round::LastRound::deadline);
        self.check_at.into_iter().chain(last_round).chain(self.departure.map(|departure| departure.poll_at)).min()
    }
}

/// How the copy's fitness for promotion has changed since the last check.
pub(super) struct FitnessChange {
    pub(super) has_new_facts: bool,
    /// The copy no longer keeps this secondary from campaigning.
    pub(super) is_unblocked: bool,
}

/// Whether the settings that the helper process uses are the same.
fn has_same_helper_settings(old: &Resource, new: &Resource) -> bool {
    (&old.replication, &old.peer_names, &old.key, old.heartbeat_interval)
        == (&new.replication, &new.peer_names, &new.key, new.heartbeat_interval)
}

fn is_order_outdated(order: &CopyOrder, facts: &Facts<'_>, goal: &Goal) -> bool {
    order.goal != *goal
        || order.settings.exec != *facts.program
        || !has_same_helper_settings(&order.settings, facts.settings)
}

/// An order with a new ID, so that earlier reports no longer count as current.
fn new_order(cx: &mut Context<'_>, facts: &Facts<'_>, goal: Goal, evidence: Evidence) -> CopyOrder {
    let settings = Resource { exec: facts.program.clone(), ..facts.settings.clone() };
    CopyOrder { id: cx.new_id(), goal, evidence, settings, node: facts.me.into(), is_for_files: facts.has_only_files() }
}

/// Stops a copy whose part is gone, and ends its helper.
fn end_copy(cx: &mut Context<'_>, last: CopyOrder) {
    // The other nodes may be stopping their copies too.
    let evidence = Evidence { is_removed: true, ..Evidence::default() };
    let name = last.settings.name.clone();
    let end = if last.is_for_files { Action::EndFiles(name) } else { Action::EndCopy(name) };
    let order = CopyOrder { id: cx.new_id(), goal: Goal::Stop, evidence, ..last };
    cx.out.extend([Action::SetCopyGoal(Box::new(order)), end]);
}

/// Logs the decisions of the gate that are new in a report. Returns the act that it has approved.
fn log_gate(cx: &mut Context<'_>, facts: &Facts<'_>, before: Option<&Report>, report: &Report) -> Option<Act> {
    let (approved, refused) = before.map_or((None, None), |before| (before.approved, before.refused));
    let approved = report.approved.filter(|new| approved != Some(*new));
    if let Some((act, ground)) = approved {
        cx.event(facts.settings, Event::DiscardApproved { act, ground });
    }
    if report.refused.is_some_and(Refusal::needs_operator) && !refused.is_some_and(Refusal::needs_operator) {
        cx.event(facts.settings, Event::DiscardRefused { why: report.detail.clone().unwrap_or_default().to_string() });
    }
    approved.map(|(act, _)| act)
}

/// The primary on `node`, for the followers of the copy that `report` describes.
fn upstream(facts: &Facts<'_>, node: &str, status: &ReplicaStatus, report: &Report) -> Option<Upstream> {
    Some(Upstream {
        member: Member { node: node.into(), copy: report.copy? },
        epoch: status.leads?,
        hosts: hosts_of(facts.settings, node).collect(),
        port: report.port,
        database: report.database.clone(),
        generation: report.position?.generation,
    })
}

/// The host names or IP addresses of another node.
fn hosts_of<'a>(settings: &'a Resource, node: &'a str) -> impl Iterator<Item = String> {
    let address = settings.peer_names.iter().find(|(_, name)| name == node).map(|(address, _)| address);
    address.into_iter().flat_map(|address| address.paths()).map(|path| match &path.host {
        Host::Ip(ip) => ip.to_string(),
        Host::Name(name) => name.clone(),
    })
}

impl Replicas {
    /// Handles a report from the helper process.
    pub(super) fn on_copy_report(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, id: u64, mut report: Report) {
        report.clean(&sanitize);
        report.database = report.database.as_deref().map(sanitize);
        if report.files.is_some() {
            let Some(screened) = self.screen_files_report(report) else { return };
            if self.files.beside.order.is_some() {
                return self.files.beside.on_report(cx, facts, id, screened);
            }
            report = screened;
        }
        let Some(order) = self.order.as_ref().filter(|order| order.is_for_files == report.files.is_some()) else {
            return;
        };
        // The first report must answer the present order. An earlier one may describe a part that has been replaced.
        if self.report.is_none() && order.id != id {
            return;
        }
        self.rebuild.take_if(|copy| beside::are_in_use(&report) || report.copy.is_some_and(|new| new != *copy));
        self.note_restart(&report);
        if self.report().is_none_or(|before| before.state != report.state) {
            let detail = report.summary();
            cx.event(facts.settings, Event::CopyChanged { state: report.state, detail });
        }
        if let Some(act) = log_gate(cx, facts, self.report(), &report) {
            self.confirmed.take_if(|(confirmed, _)| *confirmed == act);
        }
        self.report = Some((id, report));
    }

    /// A copy that returns with all that this daemon has seen in it was not restored from a snapshot.
    fn note_restart(&mut self, report: &Report) {
        let present = report.copy.zip(report.position);
        let is_intact =
            present.zip(self.last_seen).is_some_and(|((copy, end), (before, seen))| copy == before && end >= seen);
        match report.state {
            CopyState::Streaming => self.has_restarted = false,
            CopyState::Standby if is_intact => self.has_restarted = false,
            CopyState::Down => self.has_restarted = true,
            state => self.has_restarted |= self.report.is_none() && !state.is_promotable(),
        }
        if is_intact || !self.has_restarted {
            self.last_seen = present;
        }
    }

    /// Stops a standby whose part has changed or has left the configuration.
    pub(super) fn end_outdated_copy(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<()> {
        self.files.beside.end_if_outdated(cx, facts);
        let order = self.order.as_ref()?;
        // Directories stay one copy when their lines change.
        if order.settings.exec.replicated_part() == facts.managed_part()
            || (order.is_for_files && facts.has_only_files())
        {
            return None;
        }
        (self.report, self.lead, self.rebuild) = (None, None, None);
        end_copy(cx, self.order.take()?);
        Some(())
    }

    pub(super) fn update_goal(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<()> {
        facts.managed_part()?;
        let goal = self.lead_goal(facts).unwrap_or_else(|| self.standby_goal(facts));
        if self.order.as_ref().is_none_or(|order| is_order_outdated(order, facts, &goal)) {
            self.order_goal(cx, facts, goal);
            return Some(());
        }
        let evidence = self.evidence(facts, &goal);
        let order = self.order.as_mut().filter(|order| order.evidence != evidence)?;
        order.evidence = evidence;
        cx.out.push(Action::SetCopyGoal(Box::new(order.clone())));
        Some(())
    }

    fn evidence(&self, facts: &Facts<'_>, goal: &Goal) -> Evidence {
        let (leader, set) = (self.leader(facts).map(|(_, status)| status), facts.in_sync.newest());
        let is_down = self.report().is_some_and(|own| own.state == CopyState::Down);
        let is_spare = |(node, status): (&str, &ReplicaStatus)| {
            // A restarted standby waits for this node's server to start. As a spare, it would make that server wait too.
            if is_down && status.has_restarted {
                return false;
            }
            let takes_over =
                |it: &&Report| it.state.is_promotable() && it.veto.as_ref().is_none_or(|veto| !veto.bars(false));
            let report = status.report.as_ref().filter(takes_over);
            set.zip(report).is_some_and(|(set, report)| !set.is_retired && member::is_admitted(set, node, report))
        };
        // Two standbys that are being stopped must not rely on each other.
        let has_spare = leader.is_some() || (*goal != Goal::Stop && self.recent_copies(facts).any(is_spare));
        let has_spare = has_spare && !facts.keeps_whole_copy();
        let confirmed = self.confirmed.filter(|(_, until)| facts.now < *until).map(|(act, _)| act);
        let earlier = self.order.as_ref().filter(|order| order.goal == *goal).map(|order| order.evidence.clone());
        let of_primary = match (goal, leader) {
            (Goal::Follow { rebuild, .. }, Some(ReplicaStatus { report: Some(report), set, .. })) => Evidence {
                coverage: set.as_ref().filter(|_| *rebuild != Rebuild::Forbidden).map(|set| set.coverage),
                primary: report.ancestry.clone(),
                acknowledged: self.acknowledged(facts),
                primary_size: report.size,
                primary_has_no_slots: report.has_no_slots,
                primary_eviction_limits: report.eviction_limits,
                unarchived_from: report.unarchived_from,
                sorts_differently: self.report().and_then(|own| own.audit.sorts_differently(&report.audit)),
                peer_offset: report.position.filter(|_| !report.ancestry.generations.is_empty()).map(|at| at.offset),
                ..Evidence::default()
            },
            _ => earlier.unwrap_or_default(),
        };
        if facts.has_only_files() {
            return Evidence { confirmed: self.files.confirmed, files: self.files_evidence(facts), ..of_primary };
        }
        let wants_checkpoint = facts.machine.is_some_and(crate::role::RoleMachine::wants_checkpoint);
        let reports = self.peers.iter().filter_map(|(node, (_, status))| Some((node, status.report.as_ref()?)));
        let running = reports.filter(|(_, report)| report.state.is_promotable());
        let ports = running.filter_map(|(node, report)| Some((node.clone(), report.port?))).collect();
        // A store with a log learns the IDs of its followers from their connections.
        let has_no_log = self.report().is_some_and(|own| !own.ancestry.generations.is_empty());
        let nodes = facts.settings.data_nodes().filter(|_| has_no_log && matches!(goal, Goal::Lead { .. }));
        let followers: Vec<Member> = nodes.filter_map(|node| self.streaming_copy(facts, node, 0)).collect();
        let follower_offset = followers.first().and_then(|member| self.reported_offset(facts, member));
        let peer_offset = if matches!(goal, Goal::Lead { .. }) { follower_offset } else { of_primary.peer_offset };
        let streaming = followers.iter().map(|member| member.copy).collect();
        let initialization = self.command.as_ref().and_then(PendingCommand::initialization);
        let known = Evidence { disputed_after: self.disputed_fork(facts), ..of_primary };
        Evidence { ports, has_spare, confirmed, wants_checkpoint, streaming, peer_offset, initialization, ..known }
    }

    /// The offset at which a disputed copy leaves the primary's history, if this copy is one of the two. Without a
    /// primary: the offset at which this copy leaves the history of another one.
    fn disputed_fork(&self, facts: &Facts<'_>) -> Option<u64> {
        let own = self.report()?;
        if own.state == CopyState::Writable {
            let mut disputed = self.recent_copies(facts).filter(|(_, status)| status.is_disputed);
            return disputed.find_map(|(_, status)| status.report.as_ref()?.fork_from(own));
        }
        let Some((_, primary)) = self.leader(facts) else {
            return self.recent_copies(facts).find_map(|(_, other)| match own.relation_to(other.report.as_ref()?) {
                Relation::Diverged(fork) => Some(fork.offset),
                Relation::Ahead(fork) if self.is_kept(facts, facts.me) => Some(fork.offset),
                _ => None,
            });
        };
        let fork = own.relation_to(primary.report.as_ref()?).fork()?;
        self.is_disputed(facts).then_some(fork.offset)
    }

    /// Sends a goal under a new ID, so that earlier reports no longer count as current.
    fn order_goal(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, goal: Goal) {
        let evidence = self.evidence(facts, &goal);
        let order = new_order(cx, facts, goal, evidence);
        cx.out.push(Action::SetCopyGoal(Box::new(order.clone())));
        self.order = Some(order);
    }

    /// The goal of a copy that is not being promoted.
    fn standby_goal(&self, facts: &Facts<'_>) -> Goal {
        // Replicas outlive the daemon, and the helper must not restart a server that the worker is stopping.
        if facts.is_paused || facts.is_leaving || facts.is_starting_or_stopping {
            return Goal::Observe;
        }
        if facts.has_only_files() && self.hands_over_files(facts) {
            return Goal::Observe;
        }
        if facts.role == Role::Init {
            return if matches!(facts.since, Some((_, RoleReason::Operator(_)))) { Goal::Stop } else { Goal::Observe };
        }
        if self.command.as_ref().is_some_and(PendingCommand::is_restart) {
            return Goal::Stop;
        }
        if self.is_departing() {
            return self.departure_goal(facts);
        }
        // R15: the database does not follow a primary that may lack changes of the files beside it.
        if self.leader(facts).is_some() && self.are_files_disputed(facts) != Some(false) {
            return Goal::Standby;
        }
        if let Some(goal) = self.follow_goal(facts) {
            return goal;
        }
        // A daemon that has just restarted, here or on the primary, must not interrupt a replica or its cloning.
        let is_restarting = |status: &ReplicaStatus| {
            status.report.is_none() || (status.is_holder && status.state() == Some(CopyState::Writable))
        };
        match self.goal() {
            Some(goal @ Goal::Follow { primary, .. })
                if self.recent_status(facts, &primary.member.node).is_some_and(is_restarting) =>
            {
                goal.clone()
            }
            Some(goal @ Goal::Follow { primary, rebuild: Rebuild::Forbidden })
                if self.may_get_last_writes(facts, &primary.member) =>
            {
                goal.clone()
            }
            Some(goal @ Goal::Follow { primary, .. })
                if facts.has_only_files() && self.may_get_last_files(facts, &primary.member) =>
            {
                goal.clone()
            }
            _ if facts.now.since(self.began) < facts.settings.heartbeat_interval => Goal::Observe,
            _ => Goal::Standby,
        }
    }

    /// Whether a primary that takes no more writes may still send some: it has not released the lease, and the link is
    /// up. A built-in synchronous part has every acknowledged write already.
    fn may_get_last_writes(&self, facts: &Facts<'_>, primary: &Member) -> bool {
        let is_same_copy = |status: &ReplicaStatus| status.copy().is_none_or(|copy| copy == primary.copy);
        (!facts.settings.is_synchronous() || facts.is_set_managed_by_script())
            && facts.votes_for == Some(&primary.node)
            && self.recent_status(facts, &primary.node).is_some_and(is_same_copy)
            && self.report().is_some_and(|own| own.state == CopyState::Streaming)
    }

    fn follow_goal(&self, facts: &Facts<'_>) -> Option<Goal> {
        let (node, status) = self.leader(facts)?;
        let primary = upstream(facts, node, status, status.report.as_ref()?)?;
        let own = self.report()?.copy;
        let is_excluded = [status.set.as_ref(), facts.in_sync.newest()]
            .into_iter()
            .all(|set| set.is_some_and(|set| set.member_on(facts.me).is_none_or(|member| Some(member.copy) != own)));
        let was_allowed = matches!(
            self.goal(),
            Some(Goal::Follow { primary: before, rebuild }) if (&before.member, before.generation) == (&primary.member, primary.generation) && *rebuild != Rebuild::Forbidden
        );
        // Only a committed removal allows a rebuild. Later changes for other nodes do not interrupt it.
        let rebuild = match self.rebuild {
            _ if !(is_excluded && (status.is_settled || was_allowed)) => Rebuild::Forbidden,
            Some(copy) => Rebuild::Replace(copy),
            None => Rebuild::IfNeeded,
        };
        Some(Goal::Follow { primary, rebuild })
    }

    /// Compares the copy's fitness with that at the last check, and sets the next check.
    pub(super) fn check_fitness(&mut self, facts: &Facts<'_>) -> FitnessChange {
        let leader = self.leader(facts).map(|(node, _)| node.to_string());
        let is_quiet =
            leader.is_some() || facts.role == Role::Witness || self.lead.as_ref().is_some_and(Lead::is_quiet);
        if let Some(node) = leader {
            self.last_leader = Some((facts.now, node));
        }
        self.check_at = Some(facts.now + if is_quiet { facts.settings.heartbeat_interval } else { TICK });
        let copy = self.copy_facts(facts);
        if self.awaits_recovery(facts) || copy.bar.is_some() {
            self.barred_at = facts.now;
        }
        let is_blocked = facts.role == Role::Secondary && (copy.bar.is_some() || self.has_better_copy_elsewhere(facts));
        let change =
            FitnessChange { has_new_facts: self.copy_facts != copy, is_unblocked: self.was_blocked && !is_blocked };
        (self.copy_facts, self.was_blocked) = (copy, is_blocked);
        change
    }
}

#[cfg(test)]
mod tests;
