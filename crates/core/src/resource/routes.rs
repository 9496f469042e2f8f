//! The routes of one resource on this node: decides the node's duty, and passes calls and results to their trackers.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::{Context, Supervisor};
use crate::eligibility::is_eligible_peer;
use crate::io::action::Action;
use crate::io::clients::ClientOrder;
use crate::reason::message::Message;
use crate::role::RoleMachine;
use crate::route::rescue::Rescue;
use crate::route::strays::Strays;
use crate::route::tracker::{Duty, Tracker, Waits};
use crate::route::{Answer, Call, Entrance, Fault, Reach, RouteReport};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The time between the first reads of a standby's routes. All nodes may start at once, and providers limit bursts too.
const FIRST_READ_GAP: Duration = Duration::from_secs(2);
/// How often the old primary asks the new one, while an operator or held clients wait for its routes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same while only its stray clients do. That can last as long as an outage of the provider.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a primary that lacks a route decides whether to hand over.
const RESCUE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Routes {
    trackers: Vec<Tracker>,
    poll_at: Option<Instant>,
    /// By the name of the route, like `reaches`.
    strays: BTreeMap<String, Strays>,
    /// The results of this standby's connections through the routes.
    reaches: BTreeMap<String, Reach>,
    rescue: Rescue,
    rescue_at: Option<Instant>,
}

impl Routes {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let resets = self.strays.values().filter_map(|strays| strays.deadline());
        self.trackers.iter().filter_map(Tracker::deadline).chain(resets).chain(self.poll_at).chain(self.rescue_at).min()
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
            tracker.expire_cache(now);
            cx.out.extend(duty.and_then(|duty| tracker.set_duty(now, duty, waits)).map(Action::CancelRouteCall));
            let call = tracker.begin_call(now, |route| {
                let (resource, node) = (self.settings.name.clone(), self.inbound.me().to_string());
                Call { id: cx.new_id(), resource, node, route, own_id: None, epoch, replaces: None }
            });
            cx.out.extend(call.map(|call| Action::CallRoute(Box::new(call))));
        }
        self.route_follows_primary(cx);
        self.poll_new_primary(cx);
        let (serves, reports) = (duty == Some(Duty::Hold) && self.serves_clients(), self.route_reports());
        if self.routes.rescue.observe(now, serves, &reports, waits) {
            self.request_route_tests(cx, |_| true);
        }
        self.routes.rescue_at = self.routes.rescue.is_waiting().then_some(now + RESCUE_INTERVAL);
    }

    /// Another node that reports being the primary, with its report of one route.
    fn primary_route(&self, name: &str) -> Option<(&str, &RouteReport)> {
        self.quorum().filter(|_| self.role == Role::Secondary)?.replies().find_map(|(node, reply)| {
            Some((node, reply.readiness.routes.iter().find(|route| route.is_primary && route.name == name)?))
        })
    }

    /// Learns from the primary where the routes point, and resets the clients that they have left on this standby.
    fn route_follows_primary(&mut self, cx: &mut Context<'_>) {
        let mut old = core::mem::take(&mut self.routes.strays);
        for tracker in &self.routes.trackers {
            let own = tracker.report();
            let primary = self.primary_route(&own.name).map(|(node, report)| (node.to_string(), report.clone()));
            if let Some((node, report)) = &primary {
                self.routes.rescue.on_primary_report(node, report);
            }
            let primary = primary.as_ref().map(|(_, report)| report);
            if primary.is_none_or(|report| report.fault.is_none()) {
                self.routes.reaches.remove(&own.name);
            }
            // Only a replica runs a server on a standby, and no standby has the address of an `address` line.
            let has_address = self.program().floating_addresses().any(|ip| tracker.route.covers(ip));
            if self.settings.replication.is_none() || has_address {
                continue;
            }
            let mut strays = old.remove(&own.name).unwrap_or_default();
            strays.observe(cx.now, &own, primary, tracker.cache_time());
            if strays.take_reset(cx.now) && self.role == Role::Secondary {
                self.order(cx, ClientOrder::ResetStrays(own.name.clone()));
            }
            self.routes.strays.insert(own.name, strays);
        }
    }

    /// Asks the standbys that have such a report to test their routes.
    fn request_route_tests(&mut self, cx: &mut Context<'_>, is_wanted: impl Fn(&RouteReport) -> bool) {
        let nodes = self.standbys().filter(|node| self.route_reports_of(node).iter().any(&is_wanted));
        for node in nodes.map(String::from).collect::<Vec<_>>() {
            self.update_active_role(cx, |machine| machine.request_route_test(&node));
        }
    }

    /// A standby sends few heartbeats, and would learn of the arrival seconds late.
    fn poll_new_primary(&mut self, cx: &mut Context<'_>) {
        let is_awaited = self.switchover.has_operator() || self.clients.deadline().is_some();
        let has_strays = self.routes.strays.values().any(|strays| strays.awaits_primary());
        if !(is_awaited || has_strays) || self.role != Role::Secondary || self.inbound.runs_on().is_none() {
            self.routes.poll_at = None;
        } else if self.routes.poll_at.is_none_or(|at| cx.now >= at) {
            self.routes.poll_at = Some(cx.now + if is_awaited { POLL_INTERVAL } else { SLOW_POLL_INTERVAL });
            self.update_active_role(cx, RoleMachine::poll_peers);
        }
    }

    pub(crate) fn on_route_result(&mut self, cx: &mut Context<'_>, id: u64, result: Result<Answer, Fault>) {
        let Some(tracker) = self.routes.trackers.iter_mut().find(|tracker| tracker.call() == Some(id)) else { return };
        let before = tracker.report();
        tracker
            .on_result(cx.now, result, Waits::for_routes(cx.common.routes))
            .for_each(|event| cx.event(&self.settings, event));
        let after = tracker.report();
        if before.has_arrived() && !after.has_arrived() {
            // The standby at which a late request has pointed the route gets stray clients.
            self.request_route_tests(cx, |theirs| theirs.name == after.name && theirs.own_id == after.holder);
        }
        if after != before {
            // The role machine reads the new state at its next step.
            self.update_active_role(cx, |_| {});
        }
    }

    /// Handles the primary's request for a test, before a switchover or because a route fails there.
    pub(super) fn test_routes(&mut self, cx: &mut Context<'_>) {
        self.routes.trackers.iter_mut().for_each(|tracker| tracker.test(cx.now));
        self.update_active_role(cx, RoleMachine::poll_peers);
        for route in self.settings.routes.iter().map(|route| route.to_string()) {
            if self.primary_route(&route).is_some_and(|(_, report)| report.fault.is_some()) {
                self.order(cx, ClientOrder::Connect(route));
            }
        }
    }

    pub(super) fn on_route_reached(&mut self, cx: &mut Context<'_>, route: String, reach: Reach) {
        self.routes.reaches.insert(route, reach);
        self.update_active_role(cx, |_| {});
    }

    /// The facts about each route that the daemon needs to find, reset or try its connections.
    pub fn entrances(&self) -> Vec<Entrance> {
        let reports = self.inbound.runs_on().map(|node| self.route_reports_of(node)).unwrap_or_default();
        let entrance = |tracker: &Tracker| {
            let own = tracker.report();
            let primary = reports.iter().find(|report| report.name == own.name && !report.is_stuck());
            Entrance {
                route: tracker.route.clone(),
                primary_id: primary.and_then(|report| report.own_id.clone()),
                own_id: own.own_id,
                copy_port: self.copy_report().and_then(|copy| copy.port),
            }
        };
        self.routes.trackers.iter().map(entrance).collect()
    }

    /// Whether all routes point at this primary.
    pub(super) fn has_all_routes(&self) -> bool {
        self.routes.trackers.iter().filter(|tracker| tracker.report().has_arrived()).count()
            == self.settings.routes.len()
    }

    /// Whether resolvers may still have the previous address of a name.
    pub(super) fn is_name_cached(&self) -> bool {
        self.routes.trackers.iter().any(|tracker| tracker.route.is_name() && tracker.report().cached_holder.is_some())
    }

    /// This node's reports.
    pub(crate) fn route_reports(&self) -> Vec<RouteReport> {
        let complete = |tracker: &Tracker| {
            let mut report = tracker.report();
            let is_stuck = self.primary_route(&report.name).is_some_and(|(_, primary)| primary.is_stuck());
            report.reach = self.routes.reaches.get(&report.name).copied();
            report.primary_lacks_it = is_stuck && report.reach != Some(Reach::Accepted);
            report.holds_clients = report.is_primary && self.awaits_proxy_caches();
            report
        };
        self.routes.trackers.iter().map(complete).collect()
    }

    /// The reports of this node, or the latest of a peer.
    pub(crate) fn route_reports_of(&self, node: &str) -> Vec<RouteReport> {
        if node == self.inbound.me() {
            return self.route_reports();
        }
        let reply = self.quorum().and_then(|quorum| quorum.reply_of(node));
        reply.map(|reply| reply.readiness.routes.clone()).unwrap_or_default()
    }

    /// A route that is not known to point at the primary `node`, or for which that node still holds the clients.
    pub(super) fn awaited_route(&self, node: &str) -> Option<RouteReport> {
        if self.settings.routes.is_empty() {
            return None;
        }
        let reports = self.route_reports_of(node);
        self.settings.routes.iter().find_map(|route| {
            let name = route.to_string();
            let report = reports.iter().find(|report| report.name == name).cloned();
            Some(report.unwrap_or(RouteReport { name, ..RouteReport::default() }))
                .filter(|report| !report.has_arrived() || report.holds_clients)
        })
    }

    /// Why this standby could not move a route, until an operator corrects it. A provider's outage is no such reason,
    /// because it must not delay a takeover.
    pub(super) fn denied_route(&self) -> Option<Message> {
        let mut reports = self.route_reports().into_iter().filter(|report| !report.primary_lacks_it);
        reports.find(|report| report.is_denied() && self.role == Role::Secondary)?.why_unusable()
    }

    /// The standby to which this primary must hand over because clients cannot reach it, and the reason.
    pub(super) fn successor_for_routes(&mut self, now: Instant) -> Option<(String, String)> {
        let quorum = self.quorum().filter(|_| self.routes.rescue.is_waiting() && !self.runs_by_force())?;
        let ready = quorum.replies().filter(|(_, reply)| is_eligible_peer(reply));
        let mut ready: Vec<_> =
            ready.map(|(node, reply)| (reply.priority, node.to_string(), reply.readiness.routes.clone())).collect();
        ready.sort_by_key(|(priority, ..)| *priority);
        let standbys: Vec<_> = ready.iter().map(|(_, node, routes)| (node.as_str(), routes.as_slice())).collect();
        self.routes.rescue.successor(now, &self.routes.trackers, &standbys)
    }

    /// Whether a planned move to `node` might leave a route behind.
    pub(super) fn doubts_routes_on(&self, node: &str) -> bool {
        self.route_reports().iter().chain(&self.route_reports_of(node)).any(|report| report.why_unusable().is_some())
    }
}
