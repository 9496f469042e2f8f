//! Says in one line whether the services run, and then the cause of the worst problem.

use std::collections::BTreeMap;
use std::time::Duration;

use super::view::{ClusterView, Health, Problem, ResourceView, Severity};

/// More names are counted, because an alert shows one line.
const MAX_NAMES: usize = 3;
/// The states in which a resource does not serve, the worst first.
const OUTAGES: [(Health, &str); 6] = [
    (Health::Down, "down"),
    (Health::Unknown, "not known to run"),
    (Health::Failing, "failing"),
    (Health::Starting, "starting"),
    (Health::Stopping, "stopping"),
    (Health::Stopped, "stopped"),
];

/// Formats a duration in a single coarse unit.
pub(crate) fn roughly(span: Duration) -> String {
    let s = span.as_secs();
    match s {
        0..60 => format!("{s} s"),
        60..3600 => format!("{} min", s / 60),
        3600..172_800 => format!("{} h", s / 3600),
        _ => format!("{} d", s / 86_400),
    }
}

/// The names, with the verb that fits their number.
fn subject(names: &[&str], [one, several]: [&str; 2]) -> String {
    match names {
        [only] => format!("{only} {one}"),
        [first, more @ ..] if more.len() >= MAX_NAMES => format!("{first} and {} more {several}", more.len()),
        few => format!("{} {several}", few.join(", ")),
    }
}

/// Names the unreachable nodes, if any problem follows from them.
pub(crate) fn absence(view: &ClusterView) -> Option<String> {
    view.problems.iter().find(|problem| !problem.unreachable.is_empty())?;
    let absent = || view.nodes.iter().filter(|node| !node.up);
    let names: Vec<&str> = absent().map(|node| node.name.as_str()).collect();
    let shortest = absent().filter_map(|node| Duration::try_from_secs_f64(node.silent_seconds?).ok()).min();
    let time = shortest.map_or(String::new(), |time| format!(" for {}", roughly(time)));
    Some(format!("{} unreachable{time}", subject(&names, ["is", "are"])))
}

/// Says whether the services run, and returns the names that it has mentioned.
fn services(resources: &[ResourceView]) -> (String, Vec<&str>) {
    let with = |test: &dyn Fn(&ResourceView) -> bool| -> Vec<&str> {
        resources.iter().filter(|it| test(it)).map(|it| it.name.as_str()).collect()
    };
    for (health, what) in OUTAGES {
        let names = with(&|it| it.health == health);
        if !names.is_empty() {
            return (format!("{} {what}", subject(&names, ["is", "are"])), names);
        }
    }
    let (all, alone) = (with(&|_| true), with(&|it| it.no_takeover.is_some() && it.nodes.len() > 1));
    let place = resources.first().and_then(|first| first.runs_on.as_ref());
    let place = place.filter(|node| resources.iter().all(|it| it.runs_on.as_ref() == Some(node)));
    let place = place.map_or(String::new(), |node| format!(" on {node}"));
    let standby = match alone.len() {
        0 => String::new(),
        count if count == all.len() => ", without a standby".to_owned(),
        count => format!(", {count} without a standby"),
    };
    let names = if all.is_empty() { "no resource runs".to_owned() } else { subject(&all, ["runs", "run"]) };
    (format!("{names}{place}{standby}"), all)
}

/// `briefs` has the short form of each problem of a resource, except for those that only say that it does not run.
pub(super) fn summary(view: &ClusterView, briefs: &BTreeMap<String, String>) -> String {
    let count = |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
    if view.level == Severity::Ok {
        return format!("{} running, {} up", count(view.resources.len(), "resource"), count(view.nodes.len(), "node"));
    }
    let ((services, named), mut absence) = (services(&view.resources), absence(view));
    let mut causes = view.problems.iter().filter_map(|problem| match problem {
        Problem { unreachable, .. } if !unreachable.is_empty() => absence.take(),
        Problem { resources, text, .. } if resources.is_empty() => Some(text.clone()),
        Problem { resources, text, .. } if *resources == named => briefs.get(text).cloned(),
        Problem { text, .. } => Some(Problem { text: briefs.get(text)?.clone(), ..problem.clone() }.to_string()),
    });
    match (causes.next(), causes.count()) {
        (None, _) => services,
        (Some(cause), 0) => format!("{services}: {cause}"),
        (Some(cause), more) => format!("{services}: {cause} (and {})", count(more, "more problem")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::view::{NodeView, Placement};
    use super::*;

    fn problem(resource: Option<&str>, text: &str, unreachable: Option<&str>) -> Problem {
        let (resources, unreachable) =
            (Vec::from_iter(resource.map(Into::into)), Vec::from_iter(unreachable.map(Into::into)));
        Problem { level: Severity::Warning, resources, text: text.into(), command: None, unreachable }
    }

    fn headline(resources: &[(&str, Health)], problems: Vec<Problem>) -> String {
        let resource = |(name, health): &(&str, Health)| ResourceView {
            name: (*name).into(),
            health: *health,
            runs_on: Some("b".into()),
            no_takeover: Some("no standby is in reach".into()),
            nodes: vec![Placement::default(); 3],
            ..ResourceView::default()
        };
        let nodes = vec![NodeView { name: "a".into(), silent_seconds: Some(8.4), ..NodeView::default() }];
        let resources = resources.iter().map(resource).collect();
        let view = ClusterView { level: Severity::Warning, problems, nodes, resources, ..ClusterView::default() };
        summary(&view, &[("full (reported by b)".to_owned(), "full".to_owned())].into())
    }

    #[test]
    fn dead_host_is_one_problem_behind_the_state_of_the_services() {
        let dead = || vec![problem(None, "no answer", Some("a")), problem(Some("db"), "2 of 3 votes", Some("a"))];
        let (db, full) = ([("db", Health::Healthy)], || problem(Some("db"), "full (reported by b)", None));
        assert_eq!(headline(&db, dead()), "db runs on b, without a standby: a is unreachable for 8 s");
        assert!(headline(&db, [dead(), vec![full()]].concat()).ends_with("for 8 s (and 1 more problem)"));
        assert_eq!(headline(&db, vec![full()]), "db runs on b, without a standby: full");
        let both = [("db", Health::Healthy), ("web", Health::Down)];
        let down = || problem(Some("web"), "not running", None);
        assert_eq!(headline(&both, [vec![down()], dead()].concat()), "web is down: a is unreachable for 8 s");
        assert_eq!(headline(&both, vec![down(), full()]), "web is down: db: full");
    }
}
