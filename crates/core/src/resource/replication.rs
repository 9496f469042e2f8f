//! The replicated data of one resource: sets the goal for this node's copy.
//!
//! `exchange.rs` handles the status that nodes send each other. `promotion.rs` decides whether this copy may be promoted.
//! On the primary, `lead.rs` commits changes of the in-sync set, and `membership.rs` chooses them. `commands.rs` handles
//! operators' requests. The safety rules themselves are in [`crate::lease::in_sync`].

mod commands;
mod comparison;
mod exchange;
mod lead;
mod membership;
mod promotion;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use hastmon_replica::{Act, Evidence, Rebuild, Refusal, Upstream};

use super::{Context, Supervisor};
use crate::config::{Host, Part, ReplicationMode, Resource};
use crate::eligibility::CopyFacts;
use crate::event::{Event, RoleReason};
use crate::io::action::Action;
use crate::readiness::sanitize;
use crate::replication::{CopyId, CopyOrder, CopyState, Goal, Member, ReplicaStatus, Report};
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};
use crate::types::Role;
use commands::PendingCommand;
use lead::Lead;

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
    /// With two voters: the peer cannot have changed the set without this node since they were last in contact.
    knows_peers_set: bool,
    /// When another node was last known to be the writable primary, and its name.
    last_leader: Option<(Instant, String)>,
    /// Set from the decision to promote this copy.
    lead: Option<Lead>,
    /// The status that was last sent at once, without the values that change all the time.
    announced: ReplicaStatus,
    /// The facts that the role machine last got.
    facts: CopyFacts,
    /// Whether the copy kept this secondary from campaigning at the last check.
    was_blocked: bool,
    /// The copy that an operator wants replaced.
    rebuild: Option<CopyId>,
    /// The refused act that an operator has confirmed, and when that ends.
    confirmed: Option<(Act, Instant)>,
    command: Option<PendingCommand>,
    check_at: Option<Instant>,
}

impl Replicas {
    fn report(&self) -> Option<&Report> {
        self.report.as_ref().map(|(_, report)| report)
    }

    /// The report, if it was made under the latest order.
    fn current_report(&self) -> Option<&Report> {
        let ((id, report), order) = self.report.as_ref().zip(self.order.as_ref())?;
        (*id == order.id).then_some(report)
    }

    fn goal(&self) -> Option<&Goal> {
        self.order.as_ref().map(|order| &order.goal)
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.check_at
    }
}

/// Whether the settings that the helper process uses are the same.
fn has_same_helper_settings(old: &Resource, new: &Resource) -> bool {
    (&old.replication, &old.peer_names, &old.key, old.heartbeat_interval)
        == (&new.replication, &new.peer_names, &new.key, new.heartbeat_interval)
}

/// The host names or IP addresses of another node.
fn hosts_of<'a>(settings: &'a Resource, node: &'a str) -> impl Iterator<Item = String> {
    let address = settings.peer_names.iter().find(|(_, name)| name == node).map(|(address, _)| address);
    address.into_iter().flat_map(|address| address.paths()).map(|path| match &path.host {
        Host::Ip(ip) => ip.to_string(),
        Host::Name(name) => name.clone(),
    })
}

impl Supervisor {
    fn replication_mode(&self) -> Option<ReplicationMode> {
        self.settings.replication.as_ref().map(|replication| replication.mode)
    }

    /// Whether the configuration makes writes wait for the in-sync copies.
    pub(crate) fn is_synchronous(&self) -> bool {
        matches!(self.replication_mode(), Some(ReplicationMode::Sync | ReplicationMode::Strict))
    }

    /// The nodes that have a copy of the data.
    pub(crate) fn data_nodes(&self) -> impl Iterator<Item = &str> {
        self.settings.replication.iter().flat_map(|replication| &replication.data_nodes).map(String::as_str)
    }

    /// The latest report about this node's copy.
    pub(crate) fn copy_report(&self) -> Option<&Report> {
        self.replicas.as_ref()?.report()
    }

    /// Handles a report from the helper process.
    pub(crate) fn on_copy_report(&mut self, cx: &mut Context<'_>, id: u64, mut report: Report) {
        let Some(replicas) = self.replicas.as_mut().filter(|replicas| replicas.order.is_some()) else { return };
        // The first report must answer the present order. An earlier one may describe a part that has been replaced.
        if replicas.report.is_none() && replicas.order.as_ref().is_some_and(|order| order.id != id) {
            return;
        }
        report.detail = report.detail.as_deref().map(sanitize);
        report.database = report.database.as_deref().map(sanitize);
        replicas.rebuild.take_if(|copy| report.copy.is_some_and(|new| new != *copy));
        if replicas.report().is_none_or(|before| before.state != report.state) {
            let detail = report.detail.clone();
            cx.event(&self.settings, Event::CopyChanged { state: report.state, detail });
        }
        let (approved, refused) = replicas.report().map_or((None, None), |before| (before.approved, before.refused));
        if let Some((act, ground)) = report.approved.filter(|new| approved != Some(*new)) {
            replicas.confirmed.take_if(|(confirmed, _)| *confirmed == act);
            cx.event(&self.settings, Event::DiscardApproved { act, ground });
        }
        if report.refused.is_some_and(Refusal::needs_operator) && !refused.is_some_and(Refusal::needs_operator) {
            cx.event(&self.settings, Event::DiscardRefused { why: report.detail.clone().unwrap_or_default() });
        }
        replicas.report = Some((id, report));
    }

    /// Makes all decisions about replication that follow from the latest input and from the time.
    pub(super) fn check_replication(&mut self, cx: &mut Context<'_>) {
        self.end_outdated_copy(cx);
        if self.settings.replication.is_some() {
            self.replicas.get_or_insert_with(|| Box::new(Replicas { began: cx.now, ..Replicas::default() }));
            self.check_lead(cx);
            self.check_replica_command(cx);
            self.update_goal(cx);
            self.announce_replica(cx);
            self.update_copy_facts(cx);
        } else if let Some(command) = self.replicas.take().and_then(|replicas| replicas.command) {
            command.reply(cx, Err("the resource is no longer replicated".into()));
        }
        if self.leaving && !self.daemon_stopping {
            self.inbound.retire_set(cx, &self.settings);
        }
        self.inbound.record_set(cx, &self.settings);
    }

    /// The replicating part that should have a helper process on this node.
    fn managed_part(&self) -> Option<&Part> {
        let has_copy = match self.role {
            Role::Primary | Role::Secondary => true,
            Role::Init => self.settings.role_on_start != Role::Witness,
            Role::Witness => false,
        };
        let is_removed = self.leaving && !self.daemon_stopping;
        self.program().replicated_part().filter(|_| has_copy && !is_removed && self.settings.replication.is_some())
    }

    /// Stops a standby whose part has changed or has left the configuration.
    fn end_outdated_copy(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let order = self.replicas.as_ref()?.order.as_ref()?;
        if order.settings.exec.replicated_part() == self.managed_part() {
            return None;
        }
        let replicas = self.replicas.as_mut()?;
        // The other nodes may be stopping their copies too.
        let evidence = Evidence::default();
        let order = CopyOrder { id: cx.new_id(), goal: Goal::Stop, evidence, ..replicas.order.take()? };
        (replicas.report, replicas.lead, replicas.rebuild) = (None, None, None);
        cx.out.extend([Action::SetCopyGoal(Box::new(order)), Action::EndCopy(self.settings.name.clone())]);
        Some(())
    }

    fn update_goal(&mut self, cx: &mut Context<'_>) -> Option<()> {
        self.managed_part()?;
        let replicas = self.replicas.as_ref()?;
        let goal = self.lead_goal().unwrap_or_else(|| self.standby_goal(cx.now, replicas));
        if replicas
            .order
            .as_ref()
            .is_none_or(|order| order.goal != goal || !has_same_helper_settings(&order.settings, &self.settings))
        {
            self.order_goal(cx, goal);
            return Some(());
        }
        let evidence = self.evidence(cx.now, &goal);
        let order = self.replicas.as_mut()?.order.as_mut().filter(|order| order.evidence != evidence)?;
        order.evidence = evidence;
        cx.out.push(Action::SetCopyGoal(Box::new(order.clone())));
        Some(())
    }

    fn evidence(&self, now: Instant, goal: &Goal) -> Evidence {
        let Some(replicas) = &self.replicas else { return Evidence::default() };
        let (leader, set) = (self.leader(now).map(|(_, status)| status), self.inbound.in_sync().newest());
        let is_spare = |(node, status): (&str, &ReplicaStatus)| {
            let report = status.report.as_ref().filter(|report| report.state.is_promotable());
            set.zip(report).is_some_and(|(set, report)| !set.is_retired && promotion::is_admitted(set, node, report))
        };
        // Two standbys that are being stopped must not rely on each other.
        let has_spare = leader.is_some() || (*goal != Goal::Stop && self.recent_copies(now).any(is_spare));
        let confirmed = replicas.confirmed.filter(|(_, until)| now < *until).map(|(act, _)| act);
        let earlier = replicas.order.as_ref().filter(|order| order.goal == *goal).map(|order| order.evidence.clone());
        let of_primary = match (goal, leader) {
            (Goal::Follow { rebuild, .. }, Some(ReplicaStatus { report: Some(report), set, .. })) => Evidence {
                coverage: set.as_ref().filter(|_| *rebuild != Rebuild::Forbidden).map(|set| set.coverage),
                primary: report.ancestry.clone(),
                ..Evidence::default()
            },
            _ => earlier.unwrap_or_default(),
        };
        Evidence { has_spare, confirmed, ..of_primary }
    }

    /// Sends a goal under a new ID, so that earlier reports no longer count as current.
    fn order_goal(&mut self, cx: &mut Context<'_>, goal: Goal) {
        let settings = Resource { exec: self.program().clone(), ..self.settings.clone() };
        let evidence = self.evidence(cx.now, &goal);
        let order = CopyOrder { id: cx.new_id(), goal, evidence, settings, node: self.inbound.me().into() };
        cx.out.push(Action::SetCopyGoal(Box::new(order.clone())));
        if let Some(replicas) = &mut self.replicas {
            replicas.order = Some(order);
        }
    }

    /// The goal of a copy that is not being promoted.
    fn standby_goal(&self, now: Instant, replicas: &Replicas) -> Goal {
        // Replicas outlive the daemon, and the helper must not restart a server that the worker is stopping.
        if self.is_paused() || self.leaving || self.current.machine().is_some_and(RoleMachine::is_starting_or_stopping)
        {
            return Goal::Observe;
        }
        if self.role == Role::Init {
            return if matches!(self.since, Some((_, RoleReason::Operator(_)))) { Goal::Stop } else { Goal::Observe };
        }
        if replicas.command.as_ref().is_some_and(PendingCommand::is_restart) {
            return Goal::Stop;
        }
        if let Some(goal) = self.follow_goal(now, replicas) {
            return goal;
        }
        // A daemon that has just restarted, here or on the primary, must not interrupt a replica or its cloning.
        let is_restarting = |status: &ReplicaStatus| {
            status.report.is_none() || (status.is_holder && status.state() == Some(CopyState::Writable))
        };
        match replicas.goal() {
            Some(goal @ Goal::Follow { primary, .. })
                if self.recent_status(now, &primary.member.node).is_some_and(is_restarting) =>
            {
                goal.clone()
            }
            _ if now.since(replicas.began) < self.settings.heartbeat_interval => Goal::Observe,
            _ => Goal::Standby,
        }
    }

    fn follow_goal(&self, now: Instant, replicas: &Replicas) -> Option<Goal> {
        let (node, status) = self.leader(now)?;
        let report = status.report.as_ref()?;
        let primary = Upstream {
            member: Member { node: node.into(), copy: report.copy? },
            epoch: status.leads?,
            hosts: hosts_of(&self.settings, node).collect(),
            port: report.port,
            database: report.database.clone(),
            generation: report.position?.generation,
        };
        let own = replicas.report()?.copy;
        let is_excluded = [status.set.as_ref(), self.inbound.in_sync().newest()].into_iter().all(|set| {
            set.is_some_and(|set| set.member_on(self.inbound.me()).is_none_or(|member| Some(member.copy) != own))
        });
        let was_allowed = matches!(
            replicas.goal(),
            Some(Goal::Follow { primary: before, rebuild }) if (&before.member, before.generation) == (&primary.member, primary.generation) && *rebuild != Rebuild::Forbidden
        );
        // Only a committed removal allows a rebuild. Later changes for other nodes do not interrupt it.
        let rebuild = match replicas.rebuild {
            _ if !(is_excluded && (status.is_settled || was_allowed)) => Rebuild::Forbidden,
            Some(copy) => Rebuild::Replace(copy),
            None => Rebuild::IfNeeded,
        };
        Some(Goal::Follow { primary, rebuild })
    }

    /// Wakes the role machine and the failure detector if the copy's fitness has changed, and sets the next check.
    fn update_copy_facts(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let (now, is_led) = (cx.now, self.leader(cx.now).is_some());
        if let Some(node) = self.leader(now).map(|(node, _)| node.to_string()) {
            self.replicas.as_mut()?.last_leader = Some((now, node));
        }
        let facts = self.copy_facts(now);
        let is_blocked = self.role == Role::Secondary && (facts.bar.is_some() || self.has_better_copy_elsewhere(now));
        let replicas = self.replicas.as_mut()?;
        let is_quiet = is_led || self.role == Role::Witness || replicas.lead.as_ref().is_some_and(Lead::is_quiet);
        replicas.check_at = Some(now + if is_quiet { self.settings.heartbeat_interval } else { TICK });
        let was_blocked = core::mem::replace(&mut replicas.was_blocked, is_blocked);
        if replicas.facts != facts {
            replicas.facts = facts;
            self.update_active_role(cx, |_| {});
        }
        if was_blocked && !is_blocked {
            self.retry_free_lease(cx);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests;
