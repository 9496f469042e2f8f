//! Switchovers of one resource, both from this node and to it.

pub(super) mod progress;

use alloc::string::{String, ToString};

use super::failover::outlook;
use super::steady::RESTART_GRACE;
use super::{Context, Supervisor, WorkerExit, WorkerProcess};
use crate::event::RoleReason;
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::resource::switchover::progress::Switchover;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::reply::SwitchoverReply;
use crate::worker::exit::ExitReason;

impl Supervisor {
    /// Starts a switchover that an operator requested, to another node or to this one. The reply is sent when it has
    /// succeeded or failed.
    pub(crate) fn switch_over(&mut self, cx: &mut Context<'_>, conn: ConnId, to: Option<String>) {
        let is_here = to.as_deref() == Some(self.inbound.me());
        if is_here && self.role == Role::Secondary && matches!(self.worker, WorkerProcess::RestartAt(_)) {
            // Workers of standbys start throttled, but the operator is waiting for this one.
            self.start_worker(cx);
        }
        match self.begin_switchover(cx.now, conn, is_here) {
            Ok(switchover) => {
                self.switchover = Some(switchover);
                self.update_active_role(cx, |machine| machine.switch_over(to));
            }
            Err(why) => {
                cx.out.push(Action::Reply { conn, message: SwitchoverReply::refused(why).encode(), keep: false })
            }
        }
    }

    pub(super) fn begin_switchover(&mut self, now: Instant, conn: ConnId, is_here: bool) -> Result<Switchover, String> {
        let switchover = Switchover::new(now, conn, &self.script_settings());
        if !is_here {
            return self.may_hand_over(now).map(|()| switchover);
        }
        self.may_switch(now)?;
        match (self.role, &self.worker) {
            (Role::Primary, _) => Err("this node is primary already".to_string()),
            (Role::Secondary, WorkerProcess::Running(_)) => {
                let holder = self.inbound.bound(now).map(|bound| bound.holder.to_string());
                let from = self.inbound.runs_on().map(ToString::to_string).or(holder);
                let from = from.ok_or_else(|| {
                    alloc::format!("no primary is connected: hastmonctl explain {}", self.settings.name)
                })?;
                // Ignore earlier failed starts: the operator wants the resource here.
                self.hold_off_until = None;
                Ok(switchover.coming_from(from))
            }
            _ => Err(alloc::format!("this node is {}, and not ready to take over", self.role)),
        }
    }

    /// Checks the conditions for a switchover that apply in every role.
    pub(super) fn may_switch(&self, now: Instant) -> Result<(), String> {
        if self.is_legacy() {
            return Err("there is no lease to hand over with hastmon 0.3 peers (--legacy-peers)".to_string());
        }
        if self.is_paused() {
            return Err(self.current_pause(now).refusal_message(&self.settings.name));
        }
        if self.is_switching(now) {
            return Err("another switchover is under way".to_string());
        }
        Ok(())
    }

    /// Whether a switchover is in progress, as far as this node knows.
    pub(crate) fn is_switching(&self, now: Instant) -> bool {
        self.switchover.is_some() || self.requested_by.is_some_and(|(_, until)| now < until)
    }

    /// Checks whether this node can hand the resource over.
    pub(super) fn may_hand_over(&self, now: Instant) -> Result<(), String> {
        self.may_switch(now)?;
        match (self.role, &self.worker) {
            (Role::Primary, WorkerProcess::Running(_)) => {
                let is_early = matches!(self.since, Some((at, RoleReason::RunsOn)) if now.since(at) < RESTART_GRACE);
                let advice = if is_early { ". hastmon has just been started here: try again in a moment" } else { "" };
                outlook::why_keep_lease(now, self).map_or(Ok(()), |why| Err(why + advice))
            }
            (Role::Primary, _) => Err("the worker is being started".to_string()),
            _ => {
                let holder = self.inbound.bound(now).map(|bound| bound.holder.to_string());
                let holder = holder.map_or_else(
                    || alloc::format!(", and knows of no primary: hastmonctl explain {}", self.settings.name),
                    |node| alloc::format!(": ask {node}, which holds the lease"),
                );
                Err(alloc::format!("this node is {} and not primary{holder}", self.role))
            }
        }
    }

    /// Handles a peer's handover request. An operator asked for the switchover on that peer.
    pub(super) fn on_handover_request(&mut self, cx: &mut Context<'_>, conn: ConnId, node: String) {
        match self.may_hand_over(cx.now) {
            Ok(()) => {
                self.requested_by = Some((conn, Switchover::new(cx.now, conn, &self.script_settings()).deadline()));
                self.update_active_role(cx, |machine| machine.switch_over(Some(node)));
            }
            Err(why) => self.inbound.refuse_handover(conn, why),
        }
    }

    /// Reports to the requester that this node cannot hand the resource over.
    pub(crate) fn on_hand_over_refused(&mut self, cx: &mut Context<'_>, why: String) {
        if let Some((conn, until)) = self.requested_by.take()
            && cx.now < until
        {
            self.inbound.refuse_handover(conn, why);
        } else if let Some(switchover) = self.switchover.take() {
            cx.out.push(switchover.refused(why));
        }
    }

    /// Reports to the operator that `stop` has failed. The handover itself continues when a later `stop` succeeds.
    pub(super) fn on_handover_blocked(&mut self, cx: &mut Context<'_>) {
        if let Some(mut switchover) = self.switchover.take() {
            let stop = self.current_failures().find(|failure| failure.hook.is_stop());
            cx.out.push(switchover.not_stopped(cx.now, self.inbound.me(), stop));
        }
    }

    /// Fails a requested handover if the primary's worker has exited without completing it. Nothing else would complete
    /// it.
    pub(super) fn check_aborted_handover(&mut self, cx: &mut Context<'_>, exit: &WorkerExit) {
        let has_handed_over = matches!(exit, WorkerExit::Orderly(ExitReason::HandedOver(_))) && self.is_settled();
        let is_from_here = |switchover: &Switchover| switchover.from().is_none() && switchover.to().is_none();
        let is_requested = self.requested_by.is_some() || self.switchover.as_ref().is_some_and(is_from_here);
        if self.current.acts_as_primary && is_requested && !has_handed_over {
            let (me, name) = (self.inbound.me(), &self.settings.name);
            let why = alloc::format!(
                "the worker on {me} exited during the switchover. See where the resource runs: hastmonctl explain {name}"
            );
            self.on_hand_over_refused(cx, why);
        }
    }

    pub(super) fn check_switchover(&mut self, cx: &mut Context<'_>) {
        let Some(switchover) = &mut self.switchover else { return };
        if let Some(from) = switchover.from() {
            let here = self.current.state();
            let there = self.inbound.state_on(from).map(|(_, state)| state);
            if let Some(reply) = switchover.check_incoming(cx.now, self.role, here, there, self.inbound.runs_on()) {
                cx.out.push(reply);
                self.switchover = None;
            }
            return;
        }
        let lease = self.current.quorum();
        // A firewall may block connections from the new primary. This node then learns of it only from its replies.
        let answers = lease.and_then(|lease| lease.last_primary_reply()).map(|(_, node)| node);
        let answers = |to| (answers == Some(to)).then_some((Role::Primary, State::Run));
        let there = switchover.to().and_then(|to| answers(to).or_else(|| self.inbound.state_on(to)));
        let here = self.current.state();
        let elsewhere = self.inbound.runs_on().filter(|node| switchover.to().is_some_and(|to| to != *node));
        let why_not = switchover.to().and_then(|to| lease?.why_no_takeover(to)).map(ToString::to_string);
        if let Some(reply) = switchover.check_outgoing(cx.now, self.role, here, there, elsewhere, why_not.as_deref()) {
            cx.out.push(reply);
            self.switchover = None;
        }
    }
}
