//! Switchovers of one resource, both from this node and to it.

mod progress;
pub(super) mod state;

use alloc::string::{String, ToString};

use super::failover::outlook;
use super::steady::RESTART_GRACE;
use super::{Context, Supervisor, WorkerExit, WorkerProcess};
use crate::event::RoleReason;
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::resource::switchover::progress::{Facts, Partner, Progress, time_limit};
use crate::role::RoleMachine;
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
        match self.begin_switchover(cx.now, is_here) {
            Ok(partner) => {
                let progress = Progress::new(cx.now, conn, partner, &self.script_settings());
                self.switchover.begin(progress);
                self.update_active_role(cx, |machine| machine.switch_over(to));
            }
            Err(why) => {
                cx.out.push(Action::Reply { conn, message: SwitchoverReply::refused(why).encode(), keep: false })
            }
        }
    }

    fn begin_switchover(&mut self, now: Instant, is_here: bool) -> Result<Partner, String> {
        if !is_here {
            return self.may_hand_over(now).map(|()| Partner::Unchosen);
        }
        self.may_switch(now)?;
        self.check_newest_files(now)?;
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
                Ok(Partner::From(from))
            }
            _ => Err(alloc::format!("this node is {}, and not ready to take over", self.role.in_words())),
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
        self.switchover.is_under_way(now) || self.clients.is_awaited()
    }

    /// Why a switchover from or to this node has not finished.
    pub(crate) fn why_switchover_waits(&self, now: Instant) -> Option<String> {
        match self.role_machine().and_then(RoleMachine::why_handover_waits) {
            Some(why) if self.switchover.is_under_way(now) => Some(alloc::format!("nothing is stopped yet: {why}")),
            _ => self.switchover.awaited_step(self.inbound.me()),
        }
    }

    /// Checks whether this node can hand the resource over.
    pub(super) fn may_hand_over(&self, now: Instant) -> Result<(), String> {
        self.may_switch(now)?;
        self.check_newest_files(now)?;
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
                Err(alloc::format!("this node is {} and not primary{holder}", self.role.in_words()))
            }
        }
    }

    /// Handles a peer's handover request. An operator asked for the switchover on that peer.
    pub(super) fn on_handover_request(&mut self, cx: &mut Context<'_>, conn: ConnId, node: String) {
        match self.may_hand_over(cx.now) {
            Ok(()) => {
                let until = cx.now + time_limit(&self.script_settings());
                self.switchover.begin_for_peer(conn, until);
                self.update_active_role(cx, |machine| machine.switch_over(Some(node)));
            }
            Err(why) => self.inbound.refuse_handover(conn, why),
        }
    }

    /// Reports to the requester that this node cannot hand the resource over.
    pub(crate) fn on_hand_over_refused(&mut self, cx: &mut Context<'_>, why: String) {
        if let Some((conn, until)) = self.switchover.end_peer_request()
            && cx.now < until
        {
            self.inbound.refuse_handover(conn, why);
        } else {
            cx.out.extend(self.switchover.refuse(why));
        }
    }

    /// Reports to the operator that `stop` has failed. The handover itself continues when a later `stop` succeeds.
    pub(super) fn on_handover_blocked(&mut self, cx: &mut Context<'_>) {
        let stop = self.current_failures().find(|failure| failure.hook.is_stop()).cloned();
        cx.out.extend(self.switchover.fail_stop(cx.now, self.inbound.me(), stop.as_ref()));
    }

    /// Fails a requested handover if the primary's worker has exited without completing it, or the requester's before the
    /// primary has begun to stop. Nothing else would complete it.
    pub(super) fn check_aborted_handover(&mut self, cx: &mut Context<'_>, exit: &WorkerExit) {
        let has_handed_over = matches!(exit, WorkerExit::Orderly(ExitReason::HandedOver(_))) && self.is_settled();
        let has_lost_request = self.role == Role::Secondary
            && matches!(self.switchover.partner(), Some(Partner::From(from))
                if self.inbound.state_on(from) == Some((Role::Primary, State::Run)));
        if has_lost_request || (self.current.acts_as_primary && self.switchover.awaits_handover() && !has_handed_over) {
            let (me, name) = (self.inbound.me(), &self.settings.name);
            let why = alloc::format!(
                "the worker on {me} exited during the switchover. See where the resource runs: hastmonctl explain {name}"
            );
            self.on_hand_over_refused(cx, why);
        }
    }

    pub(super) fn check_switchover(&mut self, cx: &mut Context<'_>) {
        // The requester reports a failure when its session ends, so the resource must not move later.
        if self.switchover.requester(cx.now).is_some_and(|conn| self.inbound.node(conn).is_none())
            && self.role_machine().and_then(RoleMachine::why_handover_waits).is_some()
        {
            self.update_active_role(cx, |machine| machine.cancel_handover("the requester is no longer connected"));
        }
        let (there, why_not) = match self.switchover.partner() {
            None => return,
            Some(Partner::Unchosen) => (None, None),
            Some(Partner::From(from)) => (self.inbound.state_on(from), None),
            Some(Partner::To(to)) => {
                let quorum = self.current.quorum();
                // A firewall may block connections from the new primary. This node then learns of it only from its
                // replies.
                let runs = quorum.and_then(|quorum| quorum.last_primary_reply()).is_some_and(|(_, node)| node == to);
                let there = if runs { Some((Role::Primary, State::Run)) } else { self.inbound.state_on(to) };
                (there, quorum.and_then(|quorum| quorum.why_no_failover(to)).map(ToString::to_string))
            }
        };
        let (here, runs_on, why_not) = (self.current.state(), self.inbound.runs_on(), why_not.as_deref());
        // The connection of a host that has lost its power stays open.
        let is_heard = |node: &str| {
            self.current.quorum().is_some_and(|it| it.is_connected(node))
                || self.inbound.hears_heartbeats(cx.now, &self.settings, node)
        };
        let (route, is_connected) = match self.switchover.partner() {
            Some(Partner::To(to)) => (self.routes.awaited_on(&self.facts(), to), is_heard(to)),
            Some(Partner::From(from)) => (self.routes.awaited_on(&self.facts(), self.inbound.me()), is_heard(from)),
            _ => (None, false),
        };
        let route = route.as_ref();
        let facts = Facts { now: cx.now, role: self.role, here, there, is_connected, runs_on, why_not, route };
        cx.out.extend(self.switchover.step(&facts));
    }
}
