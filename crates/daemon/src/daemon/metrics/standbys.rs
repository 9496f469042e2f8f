//! The verdict on each standby, as this node sees it.

use std::collections::BTreeSet;

use hastmon_core::node::Daemon;
use hastmon_core::report::standbys::verdicts;
use hastmon_core::time::Instant;

use super::text::{MetricType, MetricsText};

pub(super) fn write(text: &mut MetricsText, now: Instant, daemon: &Daemon) {
    let mut all = Vec::new();
    for resource in daemon.resources() {
        all.extend(verdicts(now, resource).into_iter().map(|verdict| (&resource.settings().name, verdict)));
    }
    text.family("hastmon_standby_ready", MetricType::Gauge, "1 if a failover to the standby would work.");
    for (resource, verdict) in &all {
        text.sample(&[("resource", resource), ("standby", &verdict.node)], f64::from(verdict.causes.is_empty()));
    }
    text.family(
        "hastmon_standby_problem",
        MetricType::Gauge,
        "1 for each cause that keeps a standby from being ready.",
    );
    for (resource, verdict) in &all {
        for cause in verdict.causes.iter().map(|(cause, _)| cause.into()).collect::<BTreeSet<&str>>() {
            text.sample(&[("resource", resource), ("standby", &verdict.node), ("cause", cause)], 1.0);
        }
    }
}
