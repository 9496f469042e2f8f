//! Drives [`Health`], [`Routes`], [`Clients`] and the alerts: collects their [`Facts`], and acts on their results.
//!
//! An action can change the role or its machine, so each step after one gets fresh facts.

use alloc::vec::Vec;
use core::mem;

use super::clients::{AnsweredStop, Clients, PlannedStop};
use super::facts::Facts;
use super::failover::outlook;
use super::health::{Health, Remedy};
use super::routes::{self, Routes};
use super::{Context, Supervisor};
use crate::event::{Event, GiveUpReason, RoleReason};
use crate::health::ProbeOutcome;
use crate::io::clients::ClientReport;
use crate::role::{Quorum, RoleMachine};
use crate::route::{Answer, Entrance, Fault};
use crate::types::Role;

impl Supervisor {
    pub(crate) fn facts(&self) -> Facts<'_> {
        Facts {
            settings: &self.settings,
            program: self.program(),
            role: self.role,
            since: self.since.as_ref(),
            machine: self.role_machine(),
            active_worker: self.active_worker(),
            inbound: &self.inbound,
            hears_primary: self.primary.is_some(),
            is_legacy: self.is_legacy(),
            is_leaving: self.leaving,
            is_paused: self.is_paused(),
            is_stopped: self.is_stopped(),
            runs_by_force: self.runs_by_force(),
            serves_clients: self.serves_clients(),
        }
    }

    /// Runs one step with fresh facts. These borrow the whole supervisor, so the subject is moved out meanwhile.
    pub(super) fn step_health<T>(&mut self, step: impl FnOnce(&mut Health, &Facts<'_>) -> T) -> T {
        let mut health = mem::take(&mut self.health);
        let result = step(&mut health, &self.facts());
        self.health = health;
        result
    }

    fn step_routes<T>(&mut self, step: impl FnOnce(&mut Routes, &Facts<'_>) -> T) -> T {
        let mut routes = mem::take(&mut self.routes);
        let result = step(&mut routes, &self.facts());
        self.routes = routes;
        result
    }

    fn step_clients<T>(&mut self, step: impl FnOnce(&mut Clients, &Facts<'_>, &Routes) -> T) -> T {
        let mut clients = mem::take(&mut self.clients);
        let result = step(&mut clients, &self.facts(), &self.routes);
        self.clients = clients;
        result
    }

    /// Starts and stops the probes, and reacts to a probe or a route that fails.
    pub(super) fn check_health(&mut self, cx: &mut Context<'_>) {
        let (now, before) = (cx.now, self.health.history());
        self.step_health(|health, facts| health.update_probes(cx, facts));
        if self.health.take_due_kill(now) {
            self.update_role(cx, RoleMachine::kill_if_stopping);
        }
        self.step_health(|health, facts| health.observe(now, facts));

        let is_active =
            self.active_worker().is_some() && self.role_machine().is_some_and(RoleMachine::is_active_primary);
        let has_lease = self.is_legacy() || self.holds_lease(now);
        let may_act =
            self.role == Role::Primary && is_active && has_lease && !self.is_paused() && !self.is_switching(now);
        let remedy = if may_act && let Some((to, why)) = self.step_routes(|routes, facts| routes.successor(now, facts))
        {
            Some(Remedy::Leave(GiveUpReason::RequirementFailed { why, to }))
        } else {
            self.step_health(|health, facts| health.decide(cx, facts, may_act))
        };
        match remedy {
            None => {}
            Some(Remedy::PollPeers) => self.update_active_role(cx, RoleMachine::poll_peers),
            Some(Remedy::Restart(why)) => self.restart_resource(cx, &why),
            Some(Remedy::Leave(why)) => self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why)),
            Some(Remedy::LeaveForRequirement { why, probe, failback_delay }) => {
                self.set_role(cx, Role::Secondary, RoleReason::GaveUp(why));
                if self.settings.role_on_start == Role::Primary {
                    // `failback on`: take the resource back once the requirement is met again.
                    self.defer_primary(now, RoleReason::Start);
                    if !failback_delay.is_zero() {
                        self.start_slot.defer_until(now + failback_delay);
                        self.event(cx, Event::MoveDelayed { probe, seconds: failback_delay.as_secs() });
                    }
                }
            }
        }
        if self.health.history() != before {
            // The role machine passes the new record to the worker at its next step.
            self.update_active_role(cx, |_| {});
        }
    }

    /// Handles the outcome of one attempt of a probe.
    pub(crate) fn on_probe_outcome(&mut self, cx: &mut Context<'_>, id: u64, outcome: ProbeOutcome) {
        if self.step_health(|health, facts| health.on_outcome(cx, facts, id, outcome)) {
            // The role machine reads the new state at its next step, and sends it to the other nodes.
            self.update_active_role(cx, |_| {});
        }
    }

    pub(super) fn check_routes(&mut self, cx: &mut Context<'_>) {
        if self.routes.is_unused(&self.settings) {
            return;
        }
        let (now, epoch) = (cx.now, self.epoch());
        let duty = routes::duty(&self.facts(), self.is_legacy() || self.holds_lease(now));
        self.step_routes(|routes, facts| routes.update(cx, facts, duty, epoch));
        let is_awaited = self.switchover.has_operator() || self.clients.has_hold();
        if self.step_routes(|routes, facts| routes.take_due_poll(now, facts, is_awaited)) {
            self.update_active_role(cx, RoleMachine::poll_peers);
        }
        for node in self.step_routes(|routes, facts| routes.check_rescue(cx, facts, duty)) {
            self.update_active_role(cx, |machine| machine.request_route_test(&node));
        }
    }

    pub(crate) fn on_route_result(&mut self, cx: &mut Context<'_>, id: u64, result: Result<Answer, Fault>) {
        let effect = self.step_routes(|routes, facts| routes.on_result(cx, facts, id, result));
        for node in effect.testers {
            self.update_active_role(cx, |machine| machine.request_route_test(&node));
        }
        if effect.has_new_report {
            // The role machine reads the new state at its next step.
            self.update_active_role(cx, |_| {});
        }
    }

    /// Handles the primary's request for a test, before a switchover or because a route fails there.
    pub(super) fn test_routes(&mut self, cx: &mut Context<'_>) {
        self.routes.test(cx.now);
        self.update_active_role(cx, RoleMachine::poll_peers);
        routes::connect_through_failing(cx, &self.facts());
    }

    /// The facts about each route that the daemon needs to find, reset or try its connections.
    pub fn entrances(&self) -> Vec<Entrance> {
        self.routes.entrances(&self.facts(), self.copy_report().and_then(|copy| copy.port))
    }

    /// Leaves because the daemon shuts down. The clients are held first if another node will take over.
    pub(crate) fn leave_with_client_hold(&mut self, cx: &mut Context<'_>, reason: &'static str) {
        let moves = !self.is_paused() && self.quorum().is_some_and(Quorum::has_successor);
        if !moves || !self.awaits_client_hold(cx, PlannedStop::Shutdown(reason)) {
            self.leave(cx, reason, true);
        }
    }

    /// Requests a client hold if the stop needs one. Returns true if the stop must wait; it then continues by itself.
    pub(super) fn awaits_client_hold(&mut self, cx: &mut Context<'_>, stop: PlannedStop) -> bool {
        self.step_clients(|clients, facts, _| clients.request(cx, facts, stop))
    }

    pub(crate) fn on_client_report(&mut self, cx: &mut Context<'_>, report: ClientReport) {
        match report {
            ClientReport::Held(id, result) => {
                if let Some(answered) = self.step_clients(|clients, facts, _| clients.on_held(cx, facts, id, result)) {
                    self.continue_stop(cx, answered);
                }
            }
            ClientReport::Unreleased(proxies) => self.clients.unreleased = proxies,
            ClientReport::Reached(route, reach) => {
                self.routes.on_reached(route, reach);
                self.update_active_role(cx, |_| {});
            }
            ClientReport::CachedFor(left) => self.routes.on_caches_read(cx.now + left),
        }
    }

    /// Continues or refuses a stop that has waited for the client hold.
    fn continue_stop(&mut self, cx: &mut Context<'_>, AnsweredStop { stop, result }: AnsweredStop) {
        match stop {
            PlannedStop::Handover => self.update_active_role(cx, |machine| machine.on_client_hold(result)),
            PlannedStop::Restart => match result.and_then(|()| self.may_switch(cx.now)) {
                Ok(()) => self.restart_for_operator(cx),
                Err(why) => self.clients.restart_refusal = Some(why),
            },
            PlannedStop::Failback { node, theirs } => self.yield_to(cx, node, theirs),
            PlannedStop::Shutdown(reason) => self.leave(cx, reason, true),
        }
    }

    /// Begins the client hold of a handover, and ends one that is no longer needed.
    pub(super) fn check_clients(&mut self, cx: &mut Context<'_>) {
        self.step_routes(|routes, facts| routes.check_caches(cx, facts));
        let overdue = self.step_clients(|clients, facts, routes| {
            clients.check_served(cx, facts, routes);
            clients.check_timeout(cx, facts)
        });
        if let Some(overdue) = overdue {
            self.continue_stop(cx, overdue);
        }
        self.step_clients(|clients, facts, routes| clients.end_unneeded_hold(cx, facts, routes));
        if self.role_machine().is_some_and(RoleMachine::wants_client_hold)
            && !self.awaits_client_hold(cx, PlannedStop::Handover)
        {
            self.update_active_role(cx, |machine| machine.on_client_hold(Ok(())));
        }
    }

    /// Logs the alerts that are due.
    pub(super) fn check_alerts(&mut self, cx: &mut Context<'_>) {
        let (mut missing, mut down) = (mem::take(&mut self.missing_alert), mem::take(&mut self.down_alert));
        let facts = self.facts();
        missing.log_due(cx, &facts);
        let down_for = down.check(cx.now, &facts);
        (self.missing_alert, self.down_alert) = (missing, down);
        if let Some(span) = down_for {
            let why = outlook::why_not_running(cx.now, self);
            self.down_alert.log(cx, &self.settings, span, why);
        }
    }
}
