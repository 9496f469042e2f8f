//! Says in one line whether the services run, and then the cause of the worst problem. Nothing is cut here:
//! each problem comes with a brief form, and is listed in full below this line.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_core::restriction::Maintenance;
use hastmon_core::types::Role;

use super::causes::and_more;
use super::{Cause, ClusterView, Health, Problem, ResourceView, Severity, some_of};

/// The states in which a resource does not serve, the worst first.
const OUTAGES: [(Health, &str); 6] = [
    (Health::Down, "down"),
    (Health::Unknown, "not known to run"),
    (Health::Failing, "failing"),
    (Health::Starting, "starting"),
    (Health::Stopping, "stopping"),
    (Health::Stopped, "stopped"),
];

/// The names, with the verb that fits their number.
fn subject(names: &[&str], [one, several]: [&str; 2]) -> String {
    format!("{} {}", some_of(names), if names.len() == 1 { one } else { several })
}

/// Whether no other node could take over. For a standby that cannot be asked, the state of its copy decides.
fn is_alone(resource: &ResourceView) -> bool {
    let ResourceView { replicas, takeover_node, no_takeover, nodes, .. } = resource;
    let has_only_copy = !replicas.is_empty() && replicas.iter().all(|replica| !replica.in_sync);
    nodes.len() > 1 && (no_takeover.is_some() || (takeover_node.is_none() && has_only_copy))
}

/// Says whether the services run, and returns the names of those that the cause is expected to concern.
fn services(resources: &[ResourceView]) -> (String, Vec<&str>) {
    let with = |test: &dyn Fn(&ResourceView) -> bool| -> Vec<&str> {
        resources.iter().filter(|it| test(it)).map(|it| it.name.as_str()).collect()
    };
    for (health, what) in OUTAGES {
        let names = with(&|it| it.health == health);
        if !names.is_empty() {
            let what = if names == with(&|it| it.maintenance == Some(Maintenance::Detach)) { "detached" } else { what };
            let others = match with(&|it| matches!(it.health, Health::Healthy | Health::Forced)).as_slice() {
                [] => String::new(),
                [only] => format!(" ({only} runs)"),
                several => format!(" ({} others run)", several.len()),
            };
            return (format!("{} {what}{others}", subject(&names, ["is", "are"])), names);
        }
    }
    let has_standby = |it: &ResourceView| it.nodes.iter().any(|on| on.role == Some(Role::Secondary.to_string()));
    let (all, alone) = (with(&|_| true), with(&is_alone));
    let lack = if resources.iter().filter(|it| is_alone(it)).all(|it| it.last_resort_node.is_some()) {
        "a ready standby"
    } else if resources.iter().any(|it| is_alone(it) && has_standby(it)) {
        "failover"
    } else {
        "a standby"
    };
    let place = resources.first().and_then(|first| first.runs_on.as_ref());
    let place = place.filter(|node| resources.iter().all(|it| it.runs_on.as_ref() == Some(node)));
    let place = place.map_or(String::new(), |node| format!(" on {node}"));
    let names = if all.is_empty() { "no resource runs".to_owned() } else { subject(&all, ["runs", "run"]) };
    match alone.as_slice() {
        [] => (format!("{names}{place}"), all),
        _ if alone == all => (format!("{names}{place}, without {lack}"), all),
        [only] => (format!("{names}{place} ({only} without {lack})"), alone),
        several => (format!("{names}{place} ({} without {lack})", several.len()), all),
    }
}

pub(super) fn summary(view: &ClusterView) -> String {
    let count = |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
    if view.level == Severity::Ok {
        return format!("{} running, {} up", count(view.resources.len(), "resource"), count(view.nodes.len(), "node"));
    }
    let (services, named) = services(&view.resources);
    let mut causes: Vec<&Cause> = view.causes.iter().filter(|cause| cause.brief.is_some()).collect();
    causes.sort_by_key(|cause| {
        let Problem { level, resources, .. } = &cause.problem;
        let concerns_named = resources.is_empty() || resources.iter().any(|name| named.contains(&name.as_str()));
        core::cmp::Reverse((*level, concerns_named))
    });
    let Some((worst, others)) = causes.split_first() else { return services };
    let describe = |cause: &Cause| {
        let text = cause.brief.clone().unwrap_or_default();
        if cause.problem.resources == named { text } else { Problem { text, ..cause.problem.clone() }.to_string() }
    };
    // A lost host is always named, because it explains a failover.
    match others.iter().find(|cause| cause.is_absence) {
        Some(absence) => {
            format!("{services}: {}; {}{}", describe(worst), describe(absence), and_more(others.len() - 1))
        }
        None => format!("{services}: {}{}", describe(worst), and_more(others.len())),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use core::time::Duration;

    use hastmon_replica::finding::Relation;

    use super::super::causes::tests::finding;
    use super::super::causes::{Absence, group};
    use super::*;
    use crate::view::{Placement, ReplicaView};

    fn headline(resources: &[(&str, Health)], findings: &[Cause]) -> String {
        let resource = |(name, health): &(&str, Health)| ResourceView {
            name: (*name).into(),
            health: *health,
            runs_on: Some("b".into()),
            no_takeover: Some("no standby is in reach".into()),
            nodes: vec![Placement::default(); 3],
            ..ResourceView::default()
        };
        let absence = Absence { nodes: vec!["a"], silent_for: Some(Duration::from_millis(8400)), ..Absence::default() };
        let (resources, causes) = (resources.iter().map(resource).collect(), group(findings, &absence));
        summary(&ClusterView { level: Severity::Warning, causes, resources, ..ClusterView::default() })
    }

    #[test]
    fn dead_host_is_one_problem_behind_the_state_of_the_services() {
        let dead = || finding(Severity::Warning, Relation::Absence, "db", "2 of 3 votes");
        let (db, full) = ([("db", Health::Healthy)], || finding(Severity::Warning, Relation::Other, "db", "full"));
        assert_eq!(headline(&db, &[dead(), dead()]), "db runs on b, without a standby: a is unreachable for 8 s");
        assert!(headline(&db, &[dead(), full()]).ends_with("for 8 s (and 1 more problem)"));
        assert_eq!(headline(&db, &[full()]), "db runs on b, without a standby: full");
        let both = [("db", Health::Healthy), ("web", Health::Down)];
        let down = || Cause { brief: None, ..finding(Severity::Critical, Relation::Effect, "web", "not running") };
        assert_eq!(headline(&both, &[down(), dead()]), "web is down (db runs): a is unreachable for 8 s");
        assert_eq!(headline(&both, &[down(), full()]), "web is down (db runs): db: full");
        let own = finding(Severity::Warning, Relation::Other, "web", "hangs");
        assert_eq!(headline(&both, &[full(), own]), "web is down (db runs): hangs (and 1 more problem)");
    }

    #[test]
    fn database_without_an_in_sync_replica_is_named_although_its_standby_was_not_asked() {
        let resource = |name: &str, in_sync| ResourceView {
            name: name.into(),
            health: Health::Healthy,
            runs_on: Some("a".into()),
            nodes: vec![Placement { role: Some(Role::Secondary.to_string()), ..Placement::default() }; 2],
            replicas: vec![ReplicaView { in_sync, ..ReplicaView::default() }],
            ..ResourceView::default()
        };
        let resources = [resource("db", false), resource("cache", true)];
        assert_eq!(services(&resources), ("db, cache run on a (db without failover)".into(), vec!["db"]));
    }

    #[test]
    fn cause_is_never_cut_and_does_not_hide_a_lost_host() {
        let text = "grün ".repeat(30);
        let long = finding(Severity::Critical, Relation::Other, "db", &text);
        let dead = finding(Severity::Warning, Relation::Absence, "db", "2 of 3 votes");
        let expected = format!("db is down: {text}; a is unreachable for 8 s");
        assert_eq!(headline(&[("db", Health::Down)], &[long, dead]), expected);
    }
}
