//! Reduces the view of `hastmonctl cluster` to the facts that alerts compare. There are none exactly if it says OK.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_cluster::view::causes::without_numbers;
use hastmon_cluster::view::{ClusterView, Health, NodeView, ResourceView, Severity};
use hastmon_core::alert::{Fact, LASTING, Sighting};
use hastmon_core::types::Role;
use sha2::{Digest as _, Sha256};

/// The silence after which a host counts as lost. A restart of its daemon takes less.
const LOST: Duration = Duration::from_secs(7);
/// The same during a failover, whose result belongs in the alert. The alert must still arrive within 15 s.
const LOST_DURING_FAILOVER: Duration = Duration::from_secs(10);
/// However long a host has been silent, a second survey must confirm its loss.
const CONFIRMATION: Duration = Duration::from_secs(1);
/// The time for a start, a stop or a failover.
pub(super) const MOVE: Duration = Duration::from_secs(60);
/// The time for maintenance, such as the reboot of a drained host. After it, the operator may have forgotten the order.
const PLANNED: Duration = Duration::from_secs(10 * 60);

const fn after(delay: Duration) -> Sighting {
    Sighting { delay, is_passing: false, is_normal_at_start: true }
}

/// The problems in a view.
pub fn facts(view: &ClusterView) -> BTreeMap<Fact, Sighting> {
    let mut facts = BTreeMap::new();
    if view.level == Severity::Ok {
        return facts;
    }
    let mut levels: BTreeMap<&String, Vec<Severity>> = BTreeMap::new();
    for cause in &view.causes {
        cause.problem.resources.iter().for_each(|name| levels.entry(name).or_default().push(cause.problem.level));
    }
    for resource in &view.resources {
        add_resource(&mut facts, view, resource, &levels.remove(&resource.name).unwrap_or_default());
    }
    // All absent nodes share one cause, and each drain is one.
    let mut explained = usize::from(view.nodes.iter().any(|node| !node.up));
    for node in &view.nodes {
        if !node.up {
            facts.insert(Fact::Absent(node.name.clone()), absence(view, node));
        }
        if node.drained.is_some() {
            facts.insert(Fact::Drained(node.name.clone()), after(PLANNED));
            explained += 1;
        }
    }
    let of_nodes = view.causes.iter().filter(|cause| cause.problem.resources.is_empty()).count();
    let others = of_nodes.saturating_sub(explained).max(usize::from(facts.is_empty()));
    facts.extend((1..=others).map(|count| (Fact::Problems(None, count), after(LASTING))));
    add_details(&mut facts, view);
    facts
}

/// Adds the statements that make an alert outdated if they change, even if the number of problems stays the same.
fn add_details(facts: &mut BTreeMap<Fact, Sighting>, view: &ClusterView) {
    let is_drained = view.nodes.iter().any(|node| node.drained.is_some());
    for cause in &view.causes {
        let resource = cause.problem.resources.first();
        let delay = match facts.get(&Fact::Problems(resource.cloned(), 1)) {
            _ if is_drained => PLANNED,
            Some(sighting) => sighting.delay,
            None if resource.is_none() => LASTING,
            // The steps of a start or a failover are causes of an outage too.
            None => MOVE,
        };
        let commands = cause.choice.iter().filter_map(|way| way.command.as_ref());
        facts.extend(commands.map(|command| (detail(command), after(delay))));
        if cause.is_absence {
            facts.extend(cause.with_remedy.iter().map(|text| (detail(text), after(delay))));
        } else if let Some(brief) = &cause.brief {
            facts.insert(detail(&format!("{} {brief}", cause.problem.resources.join(" "))), after(delay));
        }
    }
    let healthy = view.resources.iter().filter(|it| matches!(it.health, Health::Healthy | Health::Forced));
    let places: Vec<String> = healthy.map(|it| format!("{:?}", (&it.name, &it.runs_on))).collect();
    facts.insert(detail(&places.concat()), after(LASTING));
}

/// The identity of a statement. The brief form of a problem names only its kind and its subject.
fn detail(text: &str) -> Fact {
    let digest = Sha256::digest(without_numbers(text));
    Fact::Detail(u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()))
}

fn absence(view: &ClusterView, node: &NodeView) -> Sighting {
    let limit = if view.resources.iter().any(|it| is_moving(view, it)) { LOST_DURING_FAILOVER } else { LOST };
    let delay = match node.silent_seconds {
        _ if node.drained.is_some() => PLANNED,
        Some(seconds) if seconds >= limit.as_secs_f64() => CONFIRMATION,
        _ => limit,
    };
    Sighting { is_normal_at_start: node.silent_seconds.is_none(), ..after(delay) }
}

/// Whether the resource does not run, but is expected to run soon without an operator.
pub(super) fn is_moving(view: &ClusterView, resource: &ResourceView) -> bool {
    match resource.health {
        Health::Starting | Health::Stopping => true,
        Health::Down | Health::Unknown => {
            let has_primary = resource.nodes.iter().any(|on| on.role.as_deref() == Some(Role::Primary.as_str()));
            let has_successor = has_primary || resource.takeover_node.is_some();
            has_successor && view.nodes.iter().any(|node| !node.up) && !is_minority(view)
        }
        Health::Healthy | Health::Failing | Health::Forced | Health::Stopped => false,
    }
}

/// Whether most nodes are absent, so that this node may be the one that is cut off.
pub(super) fn is_minority(view: &ClusterView) -> bool {
    view.nodes.iter().filter(|node| node.up).count() * 2 < view.nodes.len()
}

/// `levels` has the level of each cause that names the resource.
fn add_resource(
    facts: &mut BTreeMap<Fact, Sighting>,
    view: &ClusterView,
    resource: &ResourceView,
    levels: &[Severity],
) {
    let name = &resource.name;
    let is_stopped = resource.stopped.is_some() || resource.maintenance.is_some();
    let is_outage = match resource.health {
        Health::Healthy => levels.contains(&Severity::Critical),
        Health::Forced | Health::Stopped => false,
        _ => true,
    };
    if is_outage {
        let is_passing = is_moving(view, resource);
        let sighting = Sighting { is_passing, ..after(if is_passing { MOVE } else { LASTING }) };
        facts.insert(Fact::Outage(name.clone()), sighting);
        if !matches!(resource.health, Health::Healthy | Health::Failing) {
            facts.insert(Fact::Down(name.clone()), sighting);
        }
        return;
    }
    let is_planned = is_stopped || resource.paused.is_some() || view.nodes.iter().any(|node| node.drained.is_some());
    let sighting = after(if is_planned { PLANNED } else { LASTING });
    facts.extend((1..=levels.len()).map(|count| (Fact::Problems(Some(name.clone()), count), sighting)));
    for standby in resource.standbys.iter().filter(|standby| !standby.ready && !levels.is_empty()) {
        if view.nodes.iter().any(|node| node.name == standby.node && node.up) {
            facts.insert(Fact::NotReady(name.clone(), standby.node.clone()), sighting);
        }
    }
}

#[cfg(test)]
mod tests {
    use hastmon_cluster::view::Cause;

    use super::*;

    #[test]
    fn failing_resource_that_goes_down_is_news() {
        let [failing, down, starting] = [Health::Failing, Health::Down, Health::Starting].map(|health| {
            let resources = vec![ResourceView { name: "db".into(), health, ..ResourceView::default() }];
            let view = ClusterView { level: Severity::Critical, resources, ..ClusterView::default() };
            facts(&view).into_keys().filter(|fact| !matches!(fact, Fact::Detail(_))).collect::<Vec<_>>()
        });
        assert_eq!(failing, [Fact::Outage("db".into())]);
        assert_eq!(down, [Fact::Outage("db".into()), Fact::Down("db".into())]);
        assert_eq!(starting, down);
    }

    #[test]
    fn other_warning_or_place_is_news_but_another_number_is_not() {
        let facts_of = |brief: &str, node: &str| {
            let runs_on = Some(node.to_owned());
            let resource = ResourceView { name: "db".into(), health: Health::Healthy, runs_on, ..Default::default() };
            let mut cause = Cause { brief: Some(brief.into()), ..Cause::default() };
            (cause.problem.level, cause.problem.resources) = (Severity::Warning, vec!["db".into()]);
            let (resources, causes) = (vec![resource], vec![cause]);
            facts(&ClusterView { level: Severity::Warning, resources, causes, ..ClusterView::default() })
        };
        let first = facts_of("n1 lags by 5 s", "n1");
        assert_eq!(first, facts_of("n1 lags by 17.5 s", "n1"));
        for (brief, node) in [("n2 lags by 5 s", "n1"), ("the disk of n1 is full", "n1"), ("n1 lags by 5 s", "n2")] {
            assert_ne!(first, facts_of(brief, node));
        }
    }
}
