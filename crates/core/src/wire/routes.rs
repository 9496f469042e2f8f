//! The fields of a route's report, in heartbeat replies and in status replies.

use alloc::format;

use super::nv::{Fields, List};
use crate::reason::sanitize::sanitize;
use crate::route::{FaultKind, RouteReport};

/// Appends a report. `suffix` makes its field names unique in the message.
pub(super) fn with_route(list: List, suffix: &str, report: &RouteReport) -> List {
    list.with_str(&format!("route{suffix}"), &report.name)
        .with_flag(&format!("route_primary{suffix}"), report.is_primary)
        .with_flag(&format!("route_testing{suffix}"), report.is_testing)
        .with_some(report.own_id.as_ref(), |list, id| list.with_str(&format!("route_own{suffix}"), id))
        .with_some(report.holder.as_ref(), |list, id| list.with_str(&format!("route_holder{suffix}"), id))
        .with_some(report.warning.as_ref(), |list, text| list.with_str(&format!("route_warning{suffix}"), text))
        .with_some(report.cached_holder.as_ref(), |list, id| list.with_str(&format!("route_cached{suffix}"), id))
        .with_some(report.reach, |list, reach| list.with_str(&format!("route_reach{suffix}"), reach.into()))
        .with_flag(&format!("route_holds{suffix}"), report.holds_clients)
        .with_flag(&format!("route_lacked{suffix}"), report.primary_lacks_it)
        .with_some(report.fault.as_ref(), |list, (kind, text)| {
            list.with_str(&format!("route_fault{suffix}"), kind.into())
                .with_message(&format!("route_error{suffix}"), text)
        })
}

/// Reads a report. The texts end up in logs and on terminals, so they are sanitized.
pub(super) fn route(fields: Fields<'_>, suffix: &str) -> Option<RouteReport> {
    let text = |name: &str| fields.str(&format!("{name}{suffix}")).map(sanitize);
    let name = text("route")?;
    let kind = text("route_fault").and_then(|kind| kind.parse().ok()).unwrap_or(FaultKind::Unavailable);
    Some(RouteReport {
        name,
        is_primary: fields.flag(&format!("route_primary{suffix}")),
        own_id: text("route_own"),
        holder: text("route_holder"),
        is_testing: fields.flag(&format!("route_testing{suffix}")),
        warning: text("route_warning"),
        cached_holder: text("route_cached"),
        reach: text("route_reach").and_then(|reach| reach.parse().ok()),
        holds_clients: fields.flag(&format!("route_holds{suffix}")),
        primary_lacks_it: fields.flag(&format!("route_lacked{suffix}")),
        fault: fields.message(&format!("route_error{suffix}")).map(|error| (kind, error.map(sanitize))),
    })
}
