//! Drives the directories that stand beside a database. The database chooses the primary, and the files follow. They
//! have a helper process of their own and are no member of the in-sync set, so no commit ever waits for them.
//! A dispute about either of them keeps both as they are (R15), so that they still belong together.

use alloc::boxed::Box;
use alloc::format;

use hastmon_replica::{Coverage, Rebuild, Refusal, Relation};

use super::{Facts, Replicas, end_copy, is_order_outdated, log_gate, new_order, upstream};
use crate::event::Event;
use crate::io::action::Action;
use crate::replication::{CopyId, CopyOrder, CopyState, Evidence, Goal, ReplicaStatus, Report};
use crate::resource::Context;
use crate::types::Role;

/// Whether the service runs on these directories, and they are copied. An order to replace them ends then.
pub(super) fn are_in_use(report: &Report) -> bool {
    report.files.is_some() && report.state == CopyState::Writable && report.refused.is_none()
}

/// The counterpart of the fields of [`Replicas`] with the same names.
#[derive(Debug, Default)]
pub(super) struct Beside {
    pub(super) order: Option<CopyOrder>,
    report: Option<(u64, Report)>,
    pub(super) rebuild: Option<CopyId>,
}

impl Beside {
    pub(super) fn report(&self) -> Option<&Report> {
        self.report.as_ref().map(|(_, report)| report)
    }

    /// Whether `start` must wait, because a transfer from the previous primary may still change the files.
    pub(super) fn may_still_receive(&self) -> bool {
        self.order.as_ref().is_some_and(|order| {
            !matches!(order.goal, Goal::Lead { .. }) || self.report.as_ref().is_none_or(|(id, _)| *id != order.id)
        })
    }

    pub(super) fn on_report(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, id: u64, report: Report) {
        if self.report.is_none() && self.order.as_ref().is_none_or(|order| order.id != id) {
            return;
        }
        self.rebuild.take_if(|copy| are_in_use(&report) || report.copy.is_some_and(|new| new != *copy));
        if self.report().is_none_or(|before| before.state != report.state) {
            let detail = report.summary().map(|text| format!(": {text}")).unwrap_or_default();
            cx.event(facts.settings, Event::FilesChanged { state: report.state, detail });
        }
        log_gate(cx, facts, self.report(), &report);
        self.report = Some((id, report));
    }

    /// Ends the helper if the directories or the database have left the configuration.
    pub(super) fn end_if_outdated(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        if let Some(order) = self.order.take_if(|_| !facts.has_files_beside()) {
            *self = Self::default();
            end_copy(cx, order);
        }
    }
}

impl Replicas {
    /// Sets the goal for the files, after that for the database.
    pub(in crate::resource) fn update_goal_beside(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        if !facts.has_files_beside() {
            return;
        }
        let goal = self.goal_beside(facts);
        let evidence = self.evidence_beside(facts, &goal);
        let order = match &self.files.beside.order {
            Some(order) if !is_order_outdated(order, facts, &goal) => {
                if order.evidence == evidence {
                    return;
                }
                CopyOrder { evidence, ..order.clone() }
            }
            _ => CopyOrder { is_for_files: true, ..new_order(cx, facts, goal, evidence) },
        };
        cx.out.push(Action::SetCopyGoal(Box::new(order.clone())));
        self.files.beside.order = Some(order);
    }

    fn goal_beside(&self, facts: &Facts<'_>) -> Goal {
        match self.goal() {
            Some(Goal::Lead { epoch, .. }) => return Goal::Lead { epoch: *epoch, wait_for: None },
            _ if self.hands_over_files(facts) => return Goal::Observe,
            Some(Goal::Stop) if facts.role == Role::Init => return Goal::Stop,
            Some(Goal::Observe) | None => return Goal::Observe,
            Some(_) => {}
        }
        let beside = &self.files.beside;
        if let Some((node, status)) = self.leader(facts)
            && let Some(report) = self.files_of_primary(facts)
            && let Some(primary) = upstream(facts, node, status, report)
        {
            if self.may_keep_database(facts, node) {
                return Goal::Standby;
            }
            return Goal::Follow { primary, rebuild: beside.rebuild.map_or(Rebuild::IfNeeded, Rebuild::Replace) };
        }
        match beside.order.as_ref().map(|order| &order.goal) {
            Some(goal @ Goal::Follow { primary, .. }) if self.may_get_last_files(facts, &primary.member) => {
                goal.clone()
            }
            _ => Goal::Standby,
        }
    }

    /// Whether the database has, or may have, acknowledged writes that the primary on `node` lacks.
    fn may_keep_database(&self, facts: &Facts<'_>, node: &str) -> bool {
        if facts.keeps_whole_copy() || self.is_disputed(facts) {
            return true;
        }
        let goal = self.files.beside.order.as_ref().map(|order| &order.goal);
        let follows = matches!(goal, Some(Goal::Follow { primary, .. }) if primary.member.node == node);
        let has_writes = self.acknowledged(facts).is_some_and(|end| end.offset > 0);
        // The gate judges a database once its server has started. A delayed copy takes hours for that.
        let is_judged =
            |own: &Report| own.copy.is_none() || matches!(own.state, CopyState::Streaming | CopyState::Failed);
        has_writes && !follows && !self.report().is_some_and(is_judged) && !facts.settings.is_replica_only(facts.me)
    }

    /// Whether the whole copy is kept, and its files have changes that those of the primary lack. `None` until both have
    /// been examined.
    pub(super) fn are_files_disputed(&self, facts: &Facts<'_>) -> Option<bool> {
        if !facts.has_files_beside() || !facts.keeps_whole_copy() {
            return Some(false);
        }
        let own = self.files.beside.report()?;
        // The first scan can still find changes that had caused no notification.
        if own.state == CopyState::Preparing {
            return None;
        }
        let relation = own.relation_to(self.files_of_primary(facts)?);
        Some(matches!(relation, Relation::Ahead(_) | Relation::Diverged(_)))
    }

    fn files_of_primary<'a>(&'a self, facts: &'a Facts<'_>) -> Option<&'a Report> {
        let report = self.leader(facts)?.1.of_files()?.report.as_ref();
        report.filter(|report| report.state == CopyState::Writable)
    }

    fn evidence_beside(&self, facts: &Facts<'_>, goal: &Goal) -> Evidence {
        let earlier = self.files.beside.order.as_ref().filter(|order| order.goal == *goal);
        let primary = self.files_of_primary(facts).map(|report| &report.ancestry);
        Evidence {
            // The database's rules have allowed every promotion. The gate still requires room for what it sets aside.
            coverage: Some(Coverage::default()),
            primary: primary.or(earlier.map(|order| &order.evidence.primary)).cloned().unwrap_or_default(),
            confirmed: self.files.confirmed,
            files: self.files_evidence(facts),
            ..Evidence::default()
        }
    }

    pub(super) fn status_beside(&self, facts: &Facts<'_>) -> Option<Box<ReplicaStatus>> {
        let report = self.files.beside.report()?;
        Some(Box::new(ReplicaStatus {
            report: Some(Report { approved: None, refused: None, ..report.clone() }),
            lag_time: self.files_lag(facts),
            needs_operator: report.refused.is_some_and(Refusal::needs_operator),
            wants_rebuild: self.files.beside.rebuild.is_some(),
            ..ReplicaStatus::default()
        }))
    }
}
