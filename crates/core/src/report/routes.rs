//! Describes where the routes of a resource point, from the reports of all nodes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;
use hastmon_replica::public;

use crate::resource::Supervisor;
use crate::route::RouteReport;
use crate::wire::detail::StatusDetail;

/// The best knowledge of one route.
#[derive(Clone, Copy, Debug)]
pub struct RouteState<'a> {
    /// The primary's report, or else that of a node that has read the route.
    pub report: &'a RouteReport,
    /// The node that has made the report.
    pub reporter: &'a str,
    /// The node at which the route points, if that is one whose ID is known.
    pub points_at: Option<&'a str>,
}

/// The reports of this node and of the nodes that it reaches.
pub(super) fn collect(supervisor: &Supervisor) -> Vec<(String, RouteReport)> {
    let nodes = supervisor.settings().nodes.iter().filter(|_| !supervisor.settings().routes.is_empty());
    let (facts, mut all) = (supervisor.facts(), Vec::new());
    for node in nodes {
        for report in supervisor.routes.reports_of(&facts, node) {
            all.push((node.clone(), report));
        }
    }
    all
}

/// The state of each route.
pub fn states(detail: &StatusDetail) -> Vec<RouteState<'_>> {
    let mut states: Vec<RouteState<'_>> = Vec::new();
    for (_, first) in &detail.routes {
        if states.iter().any(|state| state.report.name == first.name) {
            continue;
        }
        let reports = || detail.routes.iter().filter(|(_, report)| report.name == first.name);
        let best = reports().min_by_key(|(_, report)| (!report.is_primary, report.holder.is_none()));
        states.extend(best.map(|(reporter, report)| {
            let holder = reports().find(|(_, other)| report.holder.is_some() && other.own_id == report.holder);
            RouteState { report, reporter, points_at: holder.map(|(node, _)| node.as_str()) }
        }));
    }
    states
}

impl RouteState<'_> {
    /// The text of the `route` line of `status`.
    pub(super) fn describe(&self) -> String {
        let name = self.report.name.strip_prefix("route ").unwrap_or(&self.report.name);
        let place = match (self.points_at, self.report.holder.as_deref()) {
            (Some(node), _) => format!("at {node}"),
            (None, Some("")) => "nowhere".into(),
            (None, Some(other)) => format!("at {other}"),
            (None, None) => return format!("{name}: the provider has not said where it points"),
        };
        if self.report.is_primary && self.report.fault.is_none() {
            format!("{name} points {place}")
        } else {
            format!("{name} pointed {place} when {} last read it", self.reporter)
        }
    }
}

/// The problems of the primary's routes. Those of a standby are part of its verdict.
pub(super) fn problems(detail: &StatusDetail) -> impl Iterator<Item = Finding> {
    detail.routes.iter().filter(|(_, report)| report.is_primary).filter_map(|(node, report)| {
        let name = &report.name;
        let (is_severe, text, brief) = if let Some(why) = report.why_not_arrived(node) {
            let what = if report.holder.is_some() { "does not point" } else { "is not known to point" };
            (true, why, public!("{name} {what} at {node}"))
        } else if let Some(why) = report.why_unusable() {
            (false, why, public!("{node} cannot verify {name}"))
        } else {
            let warning = report.warning.as_ref()?;
            (false, public!("{warning}"), public!("some clients may not follow {name}"))
        };
        Some(Finding::new(CauseName::RouteFails, is_severe, brief).because(text))
    })
}
