//! The routes of one resource on this node: decides the node's duty, and passes calls and results to their trackers.

use alloc::boxed::Box;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::{Context, Supervisor};
use crate::eligibility::is_eligible_peer;
use crate::io::action::Action;
use crate::reason::message::Message;
use crate::role::RoleMachine;
use crate::route::tracker::{Duty, Tracker, Waits};
use crate::route::{Answer, Call, Fault, RouteReport};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The time between the first reads of a standby's routes. All nodes may start at once, and providers limit bursts too.
const FIRST_READ_GAP: Duration = Duration::from_secs(2);
/// How often the old primary asks the new one, while an operator or held clients wait for its routes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Routes {
    trackers: Vec<Tracker>,
    poll_at: Option<Instant>,
}

impl Routes {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.trackers.iter().filter_map(Tracker::deadline).chain(self.poll_at).min()
    }
}

impl Supervisor {
    fn route_duty(&self, now: Instant) -> Option<Duty> {
        let holds = self.role == Role::Primary && (self.holds_lease(now) || self.is_legacy());
        match self.role {
            _ if self.leaving => None,
            Role::Init | Role::Witness => None,
            _ if !holds => Some(Duty::Test),
            _ if self.is_paused() => Some(Duty::Watch),
            Role::Primary | Role::Secondary => Some(Duty::Hold),
        }
    }

    /// Makes the trackers match the configuration and the duty, and begins the calls that are due.
    pub(super) fn check_routes(&mut self, cx: &mut Context<'_>) {
        if self.settings.routes.is_empty() && self.routes.trackers.is_empty() {
            return;
        }
        let (now, duty, waits) = (cx.now, self.route_duty(cx.now), Waits::for_routes(cx.common.routes));
        let mut old = core::mem::take(&mut self.routes.trackers);
        for route in self.settings.routes.iter().filter(|_| duty.is_some()) {
            let own_id = route.own_id(self.inbound.me(), &self.settings.own_addresses);
            let is_same =
                |known: &Tracker| known.route == *route && (own_id.is_none() || known.report().own_id == own_id);
            let tracker = old.iter().position(is_same).map(|at| old.remove(at)).unwrap_or_else(|| {
                let first_read = cx.common.next_route_test.max(now);
                cx.common.next_route_test = first_read + FIRST_READ_GAP;
                Tracker::new(route.clone(), own_id, first_read)
            });
            self.routes.trackers.push(tracker);
        }
        cx.out.extend(old.iter().filter_map(Tracker::call).map(Action::CancelRouteCall));

        let epoch = self.epoch().filter(|_| duty == Some(Duty::Hold));
        for tracker in &mut self.routes.trackers {
            cx.out.extend(duty.and_then(|duty| tracker.set_duty(now, duty, waits)).map(Action::CancelRouteCall));
            let call = tracker.begin_call(now, |route| {
                let (resource, node) = (self.settings.name.clone(), self.inbound.me().to_string());
                Call { id: cx.new_id(), resource, node, route, own_id: None, epoch, replaces: None }
            });
            cx.out.extend(call.map(|call| Action::CallRoute(Box::new(call))));
        }
        self.poll_new_primary(cx);
    }

    /// A standby sends few heartbeats, and would learn of the arrival seconds late.
    fn poll_new_primary(&mut self, cx: &mut Context<'_>) {
        let is_awaited = self.switchover.has_operator() || self.clients.deadline().is_some();
        if !is_awaited || self.role != Role::Secondary || self.inbound.runs_on().is_none() {
            self.routes.poll_at = None;
        } else if self.routes.poll_at.is_none_or(|at| cx.now >= at) {
            self.routes.poll_at = Some(cx.now + POLL_INTERVAL);
            self.update_active_role(cx, RoleMachine::poll_peers);
        }
    }

    pub(crate) fn on_route_result(&mut self, cx: &mut Context<'_>, id: u64, result: Result<Answer, Fault>) {
        let Some(tracker) = self.routes.trackers.iter_mut().find(|tracker| tracker.call() == Some(id)) else { return };
        let before = tracker.report();
        tracker
            .on_result(cx.now, result, Waits::for_routes(cx.common.routes))
            .for_each(|event| cx.event(&self.settings, event));
        if tracker.report() != before {
            // The role machine reads the new state at its next step.
            self.update_active_role(cx, |_| {});
        }
    }

    /// Handles the primary's request for a test before a switchover.
    pub(super) fn test_routes(&mut self, now: Instant) {
        self.routes.trackers.iter_mut().for_each(|tracker| tracker.test(now));
    }

    /// This node's reports.
    pub(crate) fn route_reports(&self) -> Vec<RouteReport> {
        self.routes.trackers.iter().map(Tracker::report).collect()
    }

    /// The reports of this node, or the latest of a peer.
    pub(crate) fn route_reports_of(&self, node: &str) -> Vec<RouteReport> {
        if node == self.inbound.me() {
            return self.route_reports();
        }
        let reply = self.quorum().and_then(|quorum| quorum.reply_of(node));
        reply.map(|reply| reply.readiness.routes.clone()).unwrap_or_default()
    }

    /// A route that is not known to point at the primary `node`.
    pub(super) fn awaited_route(&self, node: &str) -> Option<RouteReport> {
        if self.settings.routes.is_empty() {
            return None;
        }
        let reports = self.route_reports_of(node);
        self.settings.routes.iter().find_map(|route| {
            let name = route.to_string();
            let report = reports.iter().find(|report| report.name == name).cloned();
            Some(report.unwrap_or(RouteReport { name, ..RouteReport::default() }))
                .filter(|report| !report.has_arrived())
        })
    }

    /// Why this standby could not move a route, until an operator corrects it. A provider's outage is no such reason,
    /// because it must not delay a takeover.
    pub(super) fn denied_route(&self) -> Option<Message> {
        let mut reports = self.routes.trackers.iter().map(Tracker::report);
        reports.find(|report| report.is_denied() && self.role == Role::Secondary)?.why_unusable()
    }

    /// If the provider denies this primary a route that has not arrived: a ready standby at which all routes point, and the
    /// fault. Clients go there anyway, and the resource cannot bounce, because that node needs no write.
    pub(super) fn standby_with_routes(&self) -> Option<(String, String)> {
        let mut reports = self.routes.trackers.iter().map(Tracker::report);
        let denied = reports.find(|report| report.is_primary && report.is_denied() && !report.has_arrived())?;
        let points_there =
            |route: &RouteReport| route.fault.is_none() && route.holder.is_some() && route.holder == route.own_id;
        let (node, _) = self.quorum().filter(|_| !self.runs_by_force())?.replies().find(|(_, reply)| {
            let routes = &reply.readiness.routes;
            is_eligible_peer(reply) && !routes.is_empty() && routes.iter().all(points_there)
        })?;
        Some((node.to_string(), denied.why_unusable()?.public_form().to_string()))
    }

    /// Whether a planned move to `node` might leave a route behind.
    pub(super) fn doubts_routes_on(&self, node: &str) -> bool {
        self.route_reports().iter().chain(&self.route_reports_of(node)).any(|report| report.why_unusable().is_some())
    }
}
