//! Decides when a primary hands over because clients cannot reach it through a route. There are two cases:
//!
//! - The route is stuck at a ready standby. Clients go there anyway, and that node needs no write.
//! - The primary has lost its network. It gets no answer from the provider, while a standby gets one from the provider
//!   and none through the route.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};

use super::tracker::{Tracker, Waits};
use super::{Reach, RouteReport};
use crate::time::{Duration, Instant};

/// The time for a route to arrive once the service runs. The slowest providers take about 20 s.
const RETURN_AFTER: Duration = Duration::from_secs(30);
/// The same if the provider has denied the move. A switchover needs this time to learn the reason.
const RETURN_DENIED_AFTER: Duration = Duration::from_secs(2);
/// Both times double with each return in a row, because two routes may be stuck at different nodes. This is the limit.
const MAX_RETURN_AFTER: Duration = Duration::from_secs(3600);
/// A route that has not arrived after this time makes the standbys test theirs. An ordinary move is over by then.
const ASK_AFTER: Duration = Duration::from_secs(10);
/// The time for a standby to connect through a route, and to report that. The result counts for as long again.
const RETEST_TIME: Duration = Duration::from_secs(8);

/// A ready standby with its reports.
pub(crate) type Standby<'a> = (&'a str, &'a [RouteReport]);

#[derive(Debug, Default)]
pub(crate) struct Rescue {
    /// For each route, the last other primary that had it, and its ID. During an outage, nothing else is known.
    last_holders: BTreeMap<String, (String, Option<String>)>,
    /// Since when the service runs here without all its routes.
    stuck_since: Option<Instant>,
    /// Since when a standby confirms that this node has lost its network.
    confirmed_at: Option<Instant>,
    /// The last request for the standbys' tests, and the wait after it.
    asked: Option<(Instant, Duration)>,
    /// When the test began that precedes a return to a route that neither node can read.
    retest_at: Option<Instant>,
    returns: u32,
}

impl Rescue {
    /// Records the report of another node that is primary.
    pub(crate) fn on_primary_report(&mut self, node: &str, report: &RouteReport) {
        if report.has_arrived() {
            self.last_holders.insert(report.name.clone(), (node.to_string(), report.own_id.clone()));
        }
    }

    /// Follows this node's reports. Returns true if the standbys must be asked to test their routes now.
    pub(crate) fn observe(&mut self, now: Instant, serves: bool, own: &[RouteReport], waits: Waits) -> bool {
        self.last_holders.retain(|name, _| own.iter().any(|route| route.name == *name && !route.has_arrived()));
        let has_all = own.iter().all(RouteReport::has_arrived);
        if has_all {
            self.returns = 0;
        }
        self.stuck_since = (serves && !has_all).then(|| self.stuck_since.unwrap_or(now));
        let is_cut_off = serves && own.iter().any(RouteReport::is_cut_off);
        if !is_cut_off {
            self.confirmed_at = None;
        }
        if !is_cut_off && self.stuck_since.is_none_or(|since| now.since(since) < ASK_AFTER) {
            self.asked = None;
            return false;
        }
        let wait = match self.asked {
            Some((at, wait)) if now.since(at) < wait || self.confirmed_at.is_some() => return false,
            Some((_, wait)) => (wait * 2).min(waits.standby),
            None => waits.primary / 3,
        };
        self.asked = Some((now, wait));
        true
    }

    /// Whether time alone can lead to a request or a handover.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.stuck_since.is_some() || self.asked.is_some()
    }

    /// The node to hand over to now, and the reason. `standbys` are in the order of preference.
    pub(crate) fn successor(
        &mut self,
        now: Instant,
        own: &[Tracker],
        standbys: &[Standby<'_>],
    ) -> Option<(String, String)> {
        if let Some(found) = self.holder_of_stuck_routes(now, own, standbys) {
            let mut theirs =
                standbys.iter().filter(|(node, _)| *node == found.0).flat_map(|(_, reports)| reports.iter());
            let is_guess =
                own.iter().any(|it| it.failed_read().is_some()) && theirs.any(|it| it.why_unusable().is_some());
            if is_guess && !self.has_retested(now) {
                return None;
            }
            self.returns = self.returns.saturating_add(1);
            return Some(found);
        }
        self.standby_with_network(now, own, standbys)
    }

    /// Whether the standbys have just had the time for a test; if not, one is requested. An operator may have moved the
    /// route since their last one, and a standby that has just booted has made none.
    fn has_retested(&mut self, now: Instant) -> bool {
        if self.retest_at.is_none_or(|at| now.since(at) >= RETEST_TIME * 2) {
            (self.retest_at, self.asked) = (Some(now), None);
        }
        self.retest_at.is_some_and(|at| now.since(at) >= RETEST_TIME)
    }

    fn holder_of_stuck_routes(
        &self,
        now: Instant,
        own: &[Tracker],
        standbys: &[Standby<'_>],
    ) -> Option<(String, String)> {
        let stuck = own.iter().map(Tracker::report).find(RouteReport::is_stuck)?;
        let wait = if stuck.is_denied() { RETURN_DENIED_AFTER } else { RETURN_AFTER };
        if now.since(self.stuck_since?) < wait.saturating_mul(2u32.saturating_pow(self.returns)).min(MAX_RETURN_AFTER) {
            return None;
        }
        let (node, _) = standbys.iter().find(|(node, reports)| {
            own.iter().all(|tracker| {
                let ours = tracker.report();
                let Some(theirs) = reports.iter().find(|theirs| theirs.name == ours.name) else { return false };
                if ours.has_arrived() { theirs.why_unusable().is_none() } else { self.points_at(tracker, node, theirs) }
            })
        })?;
        Some((node.to_string(), stuck.why_not_arrived("this node")?.public_form().to_string()))
    }

    /// Whether a route points at a standby, by the best knowledge that there is.
    fn points_at(&self, tracker: &Tracker, node: &str, theirs: &RouteReport) -> bool {
        let last_id = self.last_holders.get(&theirs.name).filter(|(last, _)| last == node).map(|(_, id)| id);
        let can_read = theirs.why_unusable().is_none();
        let own_reading = tracker.report().holder.filter(|_| tracker.failed_read().is_none());
        match own_reading.or_else(|| theirs.holder.clone().filter(|_| can_read)) {
            // A move in several steps has stopped halfway. The previous holder may be able to undo it.
            Some(holder) if (holder.is_empty() || holder.contains(',')) && last_id.is_some() && can_read => {
                Some(holder) != tracker.report().own_id
            }
            Some(holder) => theirs.own_id.iter().chain(last_id.into_iter().flatten()).any(|id| *id == holder),
            // An operator or an accepted write may have moved the route, which only a connection shows.
            None => match theirs.reach {
                Some(Reach::Standby) => true,
                Some(Reach::Accepted) => false,
                _ => last_id.is_some() && !tracker.awaits_write(),
            },
        }
    }

    fn standby_with_network(
        &mut self,
        now: Instant,
        own: &[Tracker],
        standbys: &[Standby<'_>],
    ) -> Option<(String, String)> {
        let confirmed_at = self.confirmed_at.take().unwrap_or(now);
        let (tracker, node) = own.iter().filter(|tracker| tracker.report().is_cut_off()).find_map(|tracker| {
            let name = tracker.route.to_string();
            let has =
                |reports: &[RouteReport], reach| reports.iter().any(|it| it.name == name && it.reach == Some(reach));
            if standbys.iter().any(|(_, reports)| has(reports, Reach::Accepted)) {
                return None;
            }
            let (node, _) = standbys.iter().find(|(_, reports)| {
                has(reports, Reach::Silent) && reports.iter().all(|it| it.why_unusable().is_none())
            })?;
            Some((tracker, node))
        })?;
        self.confirmed_at = Some(confirmed_at);
        // The standby may only have been the first to notice the end of an outage.
        tracker.failed_read().filter(|began| *began > confirmed_at)?;
        let why = format!(
            "this node does not reach the provider of {}, and {node} gets no answer through that route",
            tracker.route
        );
        Some((node.to_string(), why))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tracker::Duty;
    use super::super::{Call, Fault, FaultKind};
    use super::*;
    use crate::config::{NodeName, load};

    /// Whether a primary whose calls all fail in this way hands over to b within two minutes. b is ready after
    /// one, and connects through the route only on request.
    fn hands_over(kind: FaultKind, theirs: RouteReport, had_route: bool) -> bool {
        let config = load("node a 10.0.0.1\nresource r {\nexec /r\nroute /s x\n}", &NodeName::new("a").unwrap()).config;
        let (route, waits) = (config.unwrap().resources[0].routes[0].clone(), Waits::for_routes(1));
        let reach = theirs.reach;
        let mut theirs = [RouteReport { name: route.to_string(), reach: None, own_id: Some("b".into()), ..theirs }];
        let (mut rescue, mut own) = (Rescue::default(), [Tracker::new(route, None, Instant::default())]);
        rescue.on_primary_report(
            "b",
            &RouteReport { is_primary: had_route, holder: Some("b".into()), ..theirs[0].clone() },
        );
        own[0].set_duty(Instant::default(), Duty::Hold, waits);
        (0..120).map(|second| Instant::default() + Duration::from_secs(second)).any(|now| {
            let call = |route| Call {
                id: 1,
                resource: "r".into(),
                node: "a".into(),
                route,
                own_id: None,
                epoch: None,
                replaces: None,
            };
            if own[0].begin_call(now, call).is_some() {
                own[0].on_result(now, Err(Fault { kind, text: String::new() }), waits).for_each(drop);
            }
            let is_ready = now.since(Instant::default()) >= Duration::from_secs(60);
            if rescue.observe(now, true, &[own[0].report()], waits) && is_ready {
                theirs[0].reach = reach;
            }
            is_ready && rescue.successor(now, &own, &[("b", theirs.as_slice())]).is_some()
        })
    }

    #[test]
    fn outage_alone_moves_no_service_that_clients_reach() {
        let reads = |reach| RouteReport { holder: Some("a".into()), reach: Some(reach), ..RouteReport::default() };
        let fails = |reach| RouteReport { fault: Some((FaultKind::Unreachable, "no".into())), ..reads(reach) };
        assert!(hands_over(FaultKind::Unreachable, reads(Reach::Silent), false));
        assert!(!hands_over(FaultKind::Unavailable, reads(Reach::Silent), false));
        assert!(!hands_over(FaultKind::Unreachable, fails(Reach::Silent), false));
        for reach in [Reach::Accepted, Reach::Refused, Reach::Untested] {
            assert!(!hands_over(FaultKind::Unreachable, reads(reach), false), "{reach:?}");
        }
        assert!(hands_over(FaultKind::Unavailable, fails(Reach::Silent), true));
        assert!(!hands_over(FaultKind::Unavailable, fails(Reach::Accepted), true), "an operator has moved the route");
    }
}
