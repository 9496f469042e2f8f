//! The routes of one resource on this node: decides the node's duty, and passes calls and results to their trackers.
//!
//! [`Routes`] reads the rest of the resource only through [`Facts`]. `drive_service.rs` acts on its results.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_replica::message::Message;

use super::context::Context;
use super::facts::Facts;
use crate::config::{ProxyControl, Resource};
use crate::eligibility::is_eligible_peer;
use crate::io::action::Action;
use crate::io::clients::ClientOrder;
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
/// The longest wait for the proxies to report their caches. It allows for two logins that run out of time.
const CACHE_REPORT_TIME: Duration = Duration::from_secs(8);

/// The caches that may lead a PgBouncer to the previous primary after a name has moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Caches {
    #[default]
    Expired,
    /// The name's TTL has not passed.
    InResolvers,
    /// PgBouncer ignores the TTL, and keeps an address until this time.
    InProxies(Instant),
}

#[derive(Debug, Default)]
pub(crate) struct Routes {
    trackers: Vec<Tracker>,
    poll_at: Option<Instant>,
    /// By the name of the route, like `reaches`.
    strays: BTreeMap<String, Strays>,
    /// The results of this standby's connections through the routes.
    reaches: BTreeMap<String, Reach>,
    rescue: Rescue,
    rescue_at: Option<Instant>,
    caches: Caches,
}

/// The consequences of the result of a call.
#[derive(Default)]
pub(super) struct CallEffect {
    /// The standbys that must test their routes.
    pub(super) testers: Vec<String>,
    pub(super) has_new_report: bool,
}

/// This node's duty towards the routes; `None` if it never runs the resource. In legacy mode, `has_lease` is always true.
pub(super) fn duty(facts: &Facts<'_>, has_lease: bool) -> Option<Duty> {
    match facts.role {
        _ if facts.is_leaving => None,
        Role::Init | Role::Witness => None,
        Role::Primary if has_lease && facts.is_paused => Some(Duty::Watch),
        Role::Primary if has_lease => Some(Duty::Hold),
        Role::Primary | Role::Secondary => Some(Duty::Test),
    }
}

/// Another node that reports being the primary, with its report of one route.
fn primary_route<'a>(facts: &Facts<'a>, name: &str) -> Option<(&'a str, &'a RouteReport)> {
    if facts.role != Role::Secondary {
        return None;
    }
    for (node, reply) in facts.replies() {
        if let Some(report) = reply.readiness.routes.iter().find(|route| route.is_primary && route.name == name) {
            return Some((node, report));
        }
    }
    None
}

/// Tries a connection through each route that fails on the primary, to learn whether clients still get there.
pub(super) fn connect_through_failing(cx: &mut Context<'_>, facts: &Facts<'_>) {
    for route in &facts.settings.routes {
        let name = route.to_string();
        if primary_route(facts, &name).is_some_and(|(_, report)| report.fault.is_some()) {
            cx.order(facts.settings, ClientOrder::Connect(name));
        }
    }
}

impl Routes {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let calls = self.trackers.iter().filter_map(Tracker::deadline);
        let resets = self.strays.values().filter_map(|strays| strays.deadline());
        let expiry = if let Caches::InProxies(until) = self.caches { Some(until) } else { None };
        let own = [self.poll_at, self.rescue_at, expiry].into_iter().flatten();
        calls.chain(resets).chain(own).min()
    }

    /// Whether no route is configured, and none is left from an earlier configuration.
    pub(super) fn is_unused(&self, settings: &Resource) -> bool {
        settings.routes.is_empty() && self.trackers.is_empty()
    }

    /// Makes the trackers match the configuration and the duty, and begins the calls that are due.
    pub(super) fn update(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, duty: Option<Duty>, epoch: Option<u64>) {
        let Some(duty) = duty else {
            cancel_calls(cx, &core::mem::take(&mut self.trackers));
            self.strays.clear();
            return;
        };
        self.match_configuration(cx, facts);
        let (now, waits) = (cx.now, Waits::for_routes(cx.common.routes));
        let epoch = if duty == Duty::Hold { epoch } else { None };
        for tracker in &mut self.trackers {
            tracker.expire_cache(now);
            if let Some(outdated) = tracker.set_duty(now, duty, waits) {
                cx.out.push(Action::CancelRouteCall(outdated));
            }
            let call = tracker.begin_call(now, |route| {
                let (resource, node) = (facts.settings.name.clone(), facts.inbound.me().to_string());
                Call { id: cx.new_id(), resource, node, route, own_id: None, epoch, replaces: None }
            });
            if let Some(call) = call {
                cx.out.push(Action::CallRoute(Box::new(call)));
            }
        }
        self.follow_primary(cx, facts);
    }

    /// A route that stays the same keeps its tracker.
    fn match_configuration(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        let mut old = core::mem::take(&mut self.trackers);
        for route in &facts.settings.routes {
            let own_id = route.own_id(facts.inbound.me(), &facts.settings.own_addresses);
            let is_same =
                |known: &Tracker| known.route == *route && (own_id.is_none() || known.report().own_id == own_id);
            if let Some(at) = old.iter().position(is_same) {
                self.trackers.push(old.remove(at));
            } else {
                let first_read = cx.common.next_route_test.max(cx.now);
                cx.common.next_route_test = first_read + FIRST_READ_GAP;
                self.trackers.push(Tracker::new(route.clone(), own_id, first_read));
            }
        }
        cancel_calls(cx, &old);
    }

    /// Learns from the primary where the routes point, and resets the clients that they have left on this standby.
    fn follow_primary(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        let mut old = core::mem::take(&mut self.strays);
        for tracker in &self.trackers {
            let own = tracker.report();
            let primary = primary_route(facts, &own.name);
            if let Some((node, report)) = primary {
                self.rescue.on_primary_report(node, report);
            }
            let primary = primary.map(|(_, report)| report);
            if primary.is_none_or(|report| report.fault.is_none()) {
                self.reaches.remove(&own.name);
            }
            // Only a replica runs a server on a standby, and no standby has the address of an `address` line.
            let has_address = facts.program.floating_addresses().any(|ip| tracker.route.covers(ip));
            if facts.settings.replication.is_none() || has_address {
                continue;
            }
            let mut strays = old.remove(&own.name).unwrap_or_default();
            strays.observe(cx.now, &own, primary, tracker.cache_time());
            if strays.take_reset(cx.now) && facts.role == Role::Secondary {
                cx.order(facts.settings, ClientOrder::ResetStrays(own.name.clone()));
            }
            self.strays.insert(own.name, strays);
        }
    }

    /// Whether to ask the new primary now. A standby sends few heartbeats, and would learn of the arrival seconds late.
    /// `is_awaited`: an operator or held clients wait for the routes.
    pub(super) fn take_due_poll(&mut self, now: Instant, facts: &Facts<'_>, is_awaited: bool) -> bool {
        let is_awaited = is_awaited || matches!(self.caches, Caches::InProxies(_));
        let has_strays = self.strays.values().any(|strays| strays.awaits_primary());
        if !(is_awaited || has_strays) || facts.role != Role::Secondary || facts.inbound.runs_on().is_none() {
            self.poll_at = None;
            return false;
        }
        if self.poll_at.is_some_and(|at| now < at) {
            return false;
        }
        self.poll_at = Some(now + if is_awaited { POLL_INTERVAL } else { SLOW_POLL_INTERVAL });
        true
    }

    /// Tracks how long this primary has lacked a route. Returns the standbys that must test their routes.
    pub(super) fn check_rescue(&mut self, cx: &Context<'_>, facts: &Facts<'_>, duty: Option<Duty>) -> Vec<String> {
        let (serves, reports) = (duty == Some(Duty::Hold) && facts.serves_clients, self.reports(facts));
        let needs_tests = self.rescue.observe(cx.now, serves, &reports, Waits::for_routes(cx.common.routes));
        self.rescue_at = self.rescue.is_waiting().then_some(cx.now + RESCUE_INTERVAL);
        if needs_tests { self.standbys_with(facts, |_| true) } else { Vec::new() }
    }

    /// The standbys that have such a report.
    fn standbys_with(&self, facts: &Facts<'_>, is_wanted: impl Fn(&RouteReport) -> bool) -> Vec<String> {
        let Some(quorum) = facts.quorum() else { return Vec::new() };
        let nodes = quorum.standbys().filter(|node| self.reports_of(facts, node).iter().any(&is_wanted));
        nodes.map(String::from).collect()
    }

    /// Passes the result of a call to its tracker.
    pub(super) fn on_result(
        &mut self,
        cx: &mut Context<'_>,
        facts: &Facts<'_>,
        id: u64,
        result: Result<Answer, Fault>,
    ) -> CallEffect {
        let mut effect = CallEffect::default();
        let Some(tracker) = self.trackers.iter_mut().find(|tracker| tracker.call() == Some(id)) else { return effect };
        let before = tracker.report();
        for event in tracker.on_result(cx.now, result, Waits::for_routes(cx.common.routes)) {
            cx.event(facts.settings, event);
        }
        let after = tracker.report();
        if before.has_arrived() && !after.has_arrived() {
            // The standby at which a late request has pointed the route gets stray clients.
            effect.testers =
                self.standbys_with(facts, |theirs| theirs.name == after.name && theirs.own_id == after.holder);
        }
        effect.has_new_report = after != before;
        effect
    }

    /// Tests all routes now.
    pub(super) fn test(&mut self, now: Instant) {
        for tracker in &mut self.trackers {
            tracker.test(now);
        }
    }

    /// Records the result of a connection through a route.
    pub(super) fn on_reached(&mut self, route: String, reach: Reach) {
        self.reaches.insert(route, reach);
    }

    pub(super) fn entrances(&self, facts: &Facts<'_>, copy_port: Option<u16>) -> Vec<Entrance> {
        let reports = match facts.inbound.runs_on() {
            Some(node) => self.reports_of(facts, node),
            None => Vec::new(),
        };
        let entrance = |tracker: &Tracker| {
            let own = tracker.report();
            let primary = reports.iter().find(|report| report.name == own.name && !report.is_stuck());
            let primary_id = primary.and_then(|report| report.own_id.clone());
            Entrance { route: tracker.route.clone(), primary_id, own_id: own.own_id, copy_port }
        };
        self.trackers.iter().map(entrance).collect()
    }

    /// Whether all routes point at this primary, and no cache leads a proxy to the previous one.
    pub(super) fn lead_here(&self, facts: &Facts<'_>) -> bool {
        let arrived = self.trackers.iter().filter(|tracker| tracker.report().has_arrived());
        arrived.count() == facts.settings.routes.len() && !self.awaits_proxy_caches(facts)
    }

    /// Whether a PgBouncer would get the previous primary's address from its resolver. With an `address`, it needs none.
    fn has_outdated_resolvers(&self, facts: &Facts<'_>) -> bool {
        let has_pooler = facts.settings.proxies.iter().any(|proxy| matches!(proxy.control, ProxyControl::Pgbouncer(_)));
        let is_cached = |tracker: &Tracker| tracker.route.is_name() && tracker.report().cached_holder.is_some();
        has_pooler && self.trackers.iter().any(is_cached) && facts.program.floating_addresses().next().is_none()
    }

    /// Whether a PgBouncer that reconnected now might reach the previous primary.
    fn awaits_proxy_caches(&self, facts: &Facts<'_>) -> bool {
        self.caches != Caches::Expired || self.has_outdated_resolvers(facts)
    }

    /// Follows the previous address of a name through the caches of the resolvers, and then through those of the proxies.
    pub(super) fn check_caches(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        self.caches = match self.caches {
            _ if self.has_outdated_resolvers(facts) => Caches::InResolvers,
            Caches::InResolvers => {
                cx.order(facts.settings, ClientOrder::ReadCaches);
                Caches::InProxies(cx.now + CACHE_REPORT_TIME)
            }
            Caches::InProxies(until) if cx.now < until => Caches::InProxies(until),
            Caches::InProxies(_) | Caches::Expired => Caches::Expired,
        };
    }

    /// The proxies have reported that they keep the previous address until `expiry`.
    pub(super) const fn on_caches_read(&mut self, expiry: Instant) {
        if let Caches::InProxies(until) = &mut self.caches {
            *until = expiry;
        }
    }

    /// This node's reports.
    pub(super) fn reports(&self, facts: &Facts<'_>) -> Vec<RouteReport> {
        let complete = |tracker: &Tracker| {
            let mut report = tracker.report();
            let is_stuck = primary_route(facts, &report.name).is_some_and(|(_, primary)| primary.is_stuck());
            report.reach = self.reaches.get(&report.name).copied();
            report.primary_lacks_it = is_stuck && report.reach != Some(Reach::Accepted);
            report.holds_clients = report.is_primary && self.awaits_proxy_caches(facts);
            report
        };
        self.trackers.iter().map(complete).collect()
    }

    /// The reports of this node, or the latest of a peer.
    pub(crate) fn reports_of(&self, facts: &Facts<'_>, node: &str) -> Vec<RouteReport> {
        if node == facts.inbound.me() {
            return self.reports(facts);
        }
        match facts.quorum().and_then(|quorum| quorum.reply_of(node)) {
            Some(reply) => reply.readiness.routes.clone(),
            None => Vec::new(),
        }
    }

    /// A route that is not known to point at the primary `node`, or for which that node still holds the clients.
    pub(super) fn awaited_on(&self, facts: &Facts<'_>, node: &str) -> Option<RouteReport> {
        if facts.settings.routes.is_empty() {
            return None;
        }
        let reports = self.reports_of(facts, node);
        for route in &facts.settings.routes {
            let name = route.to_string();
            let report = match reports.iter().find(|report| report.name == name) {
                Some(report) => report.clone(),
                None => RouteReport { name, ..RouteReport::default() },
            };
            if !report.has_arrived() || report.holds_clients {
                return Some(report);
            }
        }
        None
    }

    /// Why this standby could not move a route, until an operator corrects it. A provider's outage is no such reason,
    /// because it must not delay a takeover.
    pub(super) fn denial(&self, facts: &Facts<'_>) -> Option<Message> {
        if facts.role != Role::Secondary {
            return None;
        }
        let reports = self.reports(facts);
        reports.iter().find(|report| report.is_denied() && !report.primary_lacks_it)?.why_unusable()
    }

    /// The standby to which this primary must hand over because clients cannot reach it, and the reason.
    pub(super) fn successor(&mut self, now: Instant, facts: &Facts<'_>) -> Option<(String, String)> {
        if !self.rescue.is_waiting() || facts.runs_by_force {
            return None;
        }
        let mut ready: Vec<_> = facts.quorum()?.replies().filter(|(_, reply)| is_eligible_peer(reply)).collect();
        ready.sort_by_key(|(_, reply)| reply.priority);
        let standbys: Vec<_> = ready.iter().map(|(node, reply)| (*node, reply.readiness.routes.as_slice())).collect();
        self.rescue.successor(now, &self.trackers, &standbys)
    }

    /// Whether a planned move to `node` might leave a route behind.
    pub(super) fn doubts_move_to(&self, facts: &Facts<'_>, node: &str) -> bool {
        let (own, theirs) = (self.reports(facts), self.reports_of(facts, node));
        own.iter().chain(&theirs).any(|report| report.why_unusable().is_some())
    }
}

fn cancel_calls(cx: &mut Context<'_>, trackers: &[Tracker]) {
    for id in trackers.iter().filter_map(Tracker::call) {
        cx.out.push(Action::CancelRouteCall(id));
    }
}
