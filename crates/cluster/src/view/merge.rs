//! Merges the reports of the nodes into one view. A node's own report counts first; for a node that could not be asked,
//! the view has what the other nodes hear from it.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::time::Duration;

use hastmon_core::config::shell::shell_quote;
use hastmon_core::health::ProbeState;
use hastmon_core::readiness::Verdict;
use hastmon_core::replication::CopyState;
use hastmon_core::restriction::{Maintenance, Restrictions};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::detail::{NodeDetail, StatusDetail};
use hastmon_core::wire::last_release::is_too_old;
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Relation};

use super::causes::{self, Absence};
use super::choice::Choices;
use super::report::{NodeFacts, NodeReport, ResourceFacts};
use super::{
    Cause, ClusterView, Health, LinkView, NodeView, Order, Placement, ProbeView, Problem, ReplicaView, ResourceView,
    SCHEMA, Severity, StandbyView, cut_link, headline,
};
use crate::call::CallError;
use crate::rollout::Lineages;

/// A node without a report.
pub(super) struct Unasked {
    pub(super) name: String,
    pub(super) addresses: Vec<String>,
    pub(super) error: CallError,
}

/// The reports about one resource, this node's first.
struct Reports<'a> {
    name: &'a str,
    of_nodes: Vec<(&'a StatusDetail, &'a ResourceFacts)>,
    restrictions: Restrictions,
}

pub(super) fn merge(unix_ms: u64, own: &NodeReport, others: &[NodeReport], unasked: &[Unasked]) -> ClusterView {
    let reports: Vec<&NodeReport> = [own].into_iter().chain(others).collect();
    let all = by_resource(&reports);
    let mut seen = BTreeSet::new();
    let names = all.iter().flat_map(Reports::node_names).chain([&own.facts.name]).filter(|name| seen.insert(*name));
    let names: Vec<&String> = names.collect();
    let mut absence = absence(&names, &reports, &all);
    let nodes: Vec<NodeView> =
        names.iter().map(|name| node_view(name, &own.facts, &reports, unasked, &all, &absence)).collect();
    let resources: Vec<ResourceView> = all.iter().map(Reports::view).collect();

    let lineages = reports.iter().filter_map(|of| Some((of.facts.name.as_str(), of.facts.lineage.as_ref()?)));
    let lineages = Lineages(lineages.collect());
    // Any other error has a more exact cause than the network.
    let may_be_network = unasked.iter().all(|node| matches!(node.error, CallError::Unreachable(_)));
    absence.cut_link = cut_link::find(&nodes, &reports).filter(|_| may_be_network);
    absence.too_old =
        reports.iter().filter(|of| is_too_old(&of.facts.version)).map(|of| of.facts.name.as_str()).collect();
    absence.silent_for = nodes.iter().filter_map(|node| Duration::try_from_secs_f64(node.silent_seconds?).ok()).min();
    let of_nodes = nodes.iter().flat_map(|node| {
        let error = unasked.iter().find(|it| it.name == node.name);
        let error = error.map(|it| missing_report(node, &it.error, &own.facts.name, &absence));
        error.into_iter().chain(node_problems(node, &own.facts.name, &lineages, &all))
    });
    let of_nodes = of_nodes.chain(absence.too_old.iter().map(|node| unread_report(node)));
    let of_resources =
        all.iter().zip(&resources).flat_map(|(reports, view)| reports.problems(view, &absence, &own.facts.name));
    let findings = match &own.facts.dismissal {
        Some(why) => vec![dismissal(why, &own.facts)],
        None => causes::sorted(of_nodes.chain(of_resources)),
    };
    let mut choices = Choices::new(unix_ms);
    for of in all.iter().filter(|_| own.facts.dismissal.is_none()) {
        choices.add(of.name, of.best(), &Vec::from_iter(of.details()));
    }
    // The choice says the same as a standby's own advice for a takeover.
    let mut shown = findings.clone();
    let takeover_needed = CauseName::TakeoverNeeded.to_string();
    shown.retain(|finding| finding.name != takeover_needed || !choices.covers(&finding.problem.resources));
    let mut causes = causes::group(&shown, &absence);
    choices.attach(&mut causes, &absence);
    let problems: Vec<Problem> = findings.into_iter().map(|finding| finding.problem).collect();
    let level = problems.first().map_or(Severity::Ok, |worst| worst.level);
    let (node, summary) = (own.facts.name.clone(), String::new());
    let view = ClusterView { schema: SCHEMA, node, unix_ms, level, summary, problems, causes, nodes, resources };
    ClusterView { summary: own.facts.dismissal.clone().unwrap_or_else(|| headline::summary(&view)), ..view }
}

/// The findings of a refused release cannot be read, and that must not look like health.
fn unread_report(node: &str) -> Cause {
    let finding = Finding::new(CauseName::ConfigurationDiffers, false, format!("the problems of {node} are unknown"));
    Cause::of(&Finding { relation: Relation::Absence, ..finding }, None, None)
}

/// The only problem of a replaced or removed host. Any other would be judged by its outdated configuration.
fn dismissal(why: &str, own: &NodeFacts) -> Cause {
    let next =
        own.resources.keys().next().map(|name| (&*own.name, format!("hastmonctl explain {}", shell_quote(name))));
    Cause::of(&Finding::new(CauseName::HostRemoved, true, why.to_owned()), None, next)
}

fn absence<'a>(names: &[&'a String], reports: &[&NodeReport], all: &[Reports<'_>]) -> Absence<'a> {
    let has_answered = |name: &str| reports.iter().any(|report| report.facts.name == name);
    let unreached = names.iter().map(|name| name.as_str()).filter(|name| !has_answered(name));
    let resources: Vec<Vec<_>> = all.iter().map(|of| of.best().into_iter().chain(of.details()).collect()).collect();
    Absence::of(unreached.collect(), &resources)
}

fn by_resource<'a>(reports: &[&'a NodeReport]) -> Vec<Reports<'a>> {
    let (mut all, mut indexes) = (Vec::new(), BTreeMap::new());
    for report in reports {
        for entry in &report.statuses {
            let detail = entry.outcome.as_ref().ok().and_then(|status| status.detail.as_ref());
            let Some((detail, facts)) = detail.zip(report.facts.resources.get(&entry.resource)) else { continue };
            let index = *indexes.entry(&entry.resource).or_insert_with(|| {
                all.push(Reports { name: &entry.resource, of_nodes: Vec::new(), restrictions: Restrictions::NONE });
                all.len() - 1
            });
            if let Some(known) = all.get_mut(index) {
                known.of_nodes.push((detail, facts));
                known.restrictions.merge(&detail.restrictions);
            }
        }
    }
    all
}

fn node_view(
    name: &str,
    own: &NodeFacts,
    reports: &[&NodeReport],
    unasked: &[Unasked],
    all: &[Reports<'_>],
    absence: &Absence<'_>,
) -> NodeView {
    let facts = reports.iter().map(|report| &report.facts).find(|facts| facts.name == name);
    let unasked = unasked.iter().find(|node| node.name == name);
    let roles: Vec<Role> = all.iter().filter_map(|reports| reports.on(name)?.role).collect();
    let up = !absence.nodes.contains(&name);
    let silent_for = reports.iter().filter_map(|report| report.facts.heard.get(name)).min().filter(|_| !up);
    let mut differences = all.iter().filter_map(|reports| reports.by(&own.name)).flat_map(|own| &own.differences);
    let addresses = facts.map(|facts| &facts.addresses).or(unasked.map(|node| &node.addresses));
    NodeView {
        name: name.to_string(),
        addresses: addresses.cloned().unwrap_or_default(),
        http: facts.and_then(|facts| facts.http.clone()),
        witness: (!roles.is_empty()).then(|| roles.iter().all(|role| *role == Role::Witness)),
        up,
        error: unasked.map(|node| node.error.to_string()),
        silent_seconds: silent_for.map(Duration::as_secs_f64),
        drained: drain_of(name, all).filter(|_| !runs_anything(name, all)),
        version: facts.map(|facts| facts.version.clone()),
        same_configuration: match facts {
            Some(facts) => {
                let has_same_files =
                    facts.files_digest.zip(own.files_digest).is_none_or(|(theirs, ours)| theirs == ours)
                        && facts.lineage.iter().zip(&own.lineage).all(|(theirs, ours)| theirs.current == ours.current);
                Some(has_same_files && has_settings_of(facts, own) && has_settings_of(own, facts))
            }
            None => differences.any(|difference| difference.node == name).then_some(false),
        },
        links: links_of(name, all),
    }
}

/// An operator's drain. That of a task ends with the task, and not with `undrain`.
fn drain_of(node: &str, all: &[Reports<'_>]) -> Option<Order> {
    // `detach` drains the other nodes before its task begins.
    let managed =
        all.iter().filter(|reports| !matches!(reports.restrictions.maintenance(), Some((Maintenance::Detach, _))));
    let mut drains = managed.filter_map(|reports| reports.restrictions.drain_of(node));
    drains.find(|drain| drain.maintenance.is_none()).map(Order::from)
}

/// Whether a running resource passes its probes and checks, according to its primary.
fn works(detail: &StatusDetail) -> bool {
    let mut probes = detail.probes.iter().filter(|(node, _)| *node == detail.node);
    let mut copies = detail.replication.iter().flat_map(|data| &data.copies).filter(|copy| copy.node == detail.node);
    detail.findings.iter().all(|finding| finding.relation != Relation::OfPart)
        && detail.recent_exits.is_none()
        && detail.routes.iter().all(|(node, route)| *node != detail.node || route.has_arrived())
        && probes.all(|(_, probe)| probe.state != ProbeState::Failing)
        && copies.all(|copy| !copy.findings.iter().any(|finding| finding.check.affects_clients()))
}

fn runs_anything(node: &str, all: &[Reports<'_>]) -> bool {
    all.iter().any(|reports| reports.running().any(|running| running == node))
}

/// Whether `node` has every resource that `other` expects there, with the same secret and cluster-wide settings.
fn has_settings_of(node: &NodeFacts, other: &NodeFacts) -> bool {
    other.resources.iter().filter(|(_, expected)| expected.nodes.contains(&node.name)).all(|(name, expected)| {
        node.resources.get(name).is_some_and(|found| {
            found.shared.differences(&expected.shared).next().is_none()
                && found.secret_hash.zip(expected.secret_hash).is_none_or(|(one, other)| one == other)
        })
    })
}

fn links_of(name: &str, all: &[Reports<'_>]) -> Vec<LinkView> {
    let mut links: BTreeMap<&str, (bool, BTreeSet<&String>)> = BTreeMap::new();
    for detail in all.iter().filter_map(|reports| reports.by(name)) {
        for other in detail.nodes.iter().filter(|other| other.node != name) {
            links.entry(&other.node).or_default().0 |= other.role.is_some();
        }
        for lost in &detail.lost_paths {
            links.entry(&lost.node).or_default().1.insert(&lost.address);
        }
    }
    let links = links.into_iter();
    links
        .map(|(to, (up, lost))| LinkView { to: to.into(), up, lost_addresses: lost.into_iter().cloned().collect() })
        .collect()
}

fn missing_report(node: &NodeView, error: &CallError, me: &str, absence: &Absence<'_>) -> Cause {
    let name = &node.name;
    let (cause, summary) = match error {
        CallError::Unreachable(_) => (CauseName::NetworkFault, format!("{me} cannot connect to {name}")),
        CallError::Lost(_) => (CauseName::NetworkFault, format!("{name} does not answer {me}")),
        CallError::Refused(_) | CallError::TooOld(_) => {
            (CauseName::ConfigurationDiffers, format!("{name} refuses requests from {me}"))
        }
    };
    let is_cut_off = absence.cut_link.is_some_and(|ends| ends.contains(&name.as_str()));
    let relation = if node.up && !is_cut_off { Relation::Other } else { Relation::Absence };
    let mut shown =
        Cause::of(&Finding { relation, ..Finding::new(cause, false, summary).because(error.to_string()) }, None, None);
    // The error names the node itself.
    shown.problem.text = error.to_string();
    shown
}

fn node_problems(node: &NodeView, me: &str, lineages: &Lineages<'_>, all: &[Reports<'_>]) -> Vec<Cause> {
    let (name, mut problems) = (&node.name, Vec::new());
    let mut add = |cause, summary: String, detail: String, command: Option<String>| {
        let finding = Finding::new(cause, false, summary).because(detail);
        problems.push(Cause::of(&finding, None, command.map(|command| (me, command))));
    };
    let is_current_here = lineages.outdated(me).is_none();
    let apply = is_current_here.then(|| "hastmonctl apply".to_string());
    if let Some(text) = lineages.outdated(name) {
        add(CauseName::ConfigurationDiffers, format!("the configuration of {name} is outdated"), text, apply);
    } else if node.same_configuration == Some(false) && is_current_here {
        let detail = "apply the current one from the node that has it".to_owned();
        add(CauseName::ConfigurationDiffers, format!("the configurations of {name} and {me} differ"), detail, apply);
    }
    if let Some(Order { by, node: from, .. }) = drain_of(name, all) {
        let command = |verb: &str| Some(format!("hastmonctl {verb} {}", shell_quote(name)));
        if node.drained.is_some() {
            add(CauseName::Drained, format!("{name} is drained by {by} on {from}"), String::new(), command("undrain"));
        } else {
            let detail = format!("{name} still runs resources, although {by} on {from} has drained it");
            add(CauseName::Drained, format!("the drain of {name} has not finished"), detail, command("drain"));
        }
    }
    problems
}

impl<'a> Reports<'a> {
    fn details(&self) -> impl Iterator<Item = &'a StatusDetail> {
        self.of_nodes.iter().map(|(detail, _)| *detail)
    }

    fn node_names(&self) -> &'a [String] {
        self.of_nodes.first().map_or(&[], |(_, facts)| &facts.nodes)
    }

    /// The report that `node` has made.
    fn by(&self, node: &str) -> Option<&'a StatusDetail> {
        self.details().find(|detail| detail.node == node)
    }

    /// The current role and state on `node`, if any node knows them.
    fn on(&self, node: &str) -> Option<&'a NodeDetail> {
        let mut known = self.by(node).into_iter().chain(self.details()).flat_map(|detail| &detail.nodes);
        known.find(|known| known.node == node && known.role.is_some())
    }

    fn placements(&self) -> impl Iterator<Item = &'a NodeDetail> {
        self.node_names().iter().filter_map(|node| self.on(node))
    }

    fn running(&self) -> impl Iterator<Item = &'a str> {
        let running = self.placements().filter(|on| (on.role, on.state) == (Some(Role::Primary), Some(State::Run)));
        running.map(|on| on.node.as_str())
    }

    /// The best-informed report: that of the primary, or else of a node that reaches the most voters.
    fn best(&self) -> Option<&'a StatusDetail> {
        let rank = |detail: &&StatusDetail| {
            let role = self.on(&detail.node).and_then(|on| on.role);
            core::cmp::Reverse((detail.reachable, role == Some(Role::Primary), role == Some(Role::Secondary)))
        };
        let primary = self.running().find_map(|node| self.by(node)).or_else(|| self.retrying_primary());
        primary.or_else(|| self.details().min_by_key(rank))
    }

    /// The report of a primary whose service has failed, if all nodes have answered. The others do not hear that
    /// primary while it restarts the service.
    fn retrying_primary(&self) -> Option<&'a StatusDetail> {
        let is_complete = self.node_names().iter().all(|node| self.by(node).is_some());
        let is_primary = |node: &str| self.on(node).is_some_and(|on| on.role == Some(Role::Primary));
        self.details().find(|detail| is_complete && detail.is_retrying && is_primary(&detail.node))
    }

    fn health(&self) -> Health {
        let is_in = |state| self.placements().any(|on| on.role != Some(Role::Witness) && on.state == Some(state));
        let Some(best) = self.best() else { return Health::Unknown };
        let is_retrying = best.is_retrying && self.restrictions.stop().is_none();
        match self.running().count() {
            1 if best.findings.iter().all(|problem| !problem.is_severe()) => Health::Healthy,
            1 if best.is_forced && works(best) => Health::Forced,
            // A service in a crash loop runs only for moments.
            1 if best.recent_exits.is_some() => Health::Down,
            1.. => Health::Failing,
            0 if is_retrying && (is_in(State::Starting) || is_in(State::Stopping)) => Health::Down,
            0 if is_retrying && self.retrying_primary().is_some() && !is_in(State::Failed) => Health::Down,
            0 if is_in(State::Starting) => Health::Starting,
            0 if is_in(State::Stopping) => Health::Stopping,
            0 if is_in(State::Failed) || best.is_location_uncertain => Health::Unknown,
            0 if self.restrictions.stop().is_some() => Health::Stopped,
            0 => Health::Down,
        }
    }

    fn view(&self) -> ResourceView {
        let runs_on = self.running().next();
        let of_primary = self.of_nodes.iter().find(|(detail, _)| Some(detail.node.as_str()) == runs_on);
        let age = of_primary.and_then(|(_, facts)| facts.role_age);
        let ready = self.details().filter(|detail| detail.takeover_time.is_some());
        let next = ready.min_by_key(|detail| (self.on(&detail.node).and_then(|on| on.priority), &detail.node));
        let last_resort = self.details().find(|detail| detail.is_last_resort && next.is_none());
        let probes = self.details().flat_map(|detail| detail.probes.iter().filter(|(node, _)| *node == detail.node));
        let placement = |node: &String| Placement {
            node: node.clone(),
            role: self.on(node).and_then(|on| on.role).map(|role| role.to_string()),
            state: self.on(node).and_then(|on| on.state).map(|state| state.to_string()),
        };
        ResourceView {
            name: self.name.to_string(),
            health: self.health(),
            runs_on: runs_on.map(ToString::to_string),
            running_seconds: age.map(|(age, _)| age.as_secs_f64()),
            running_longer: age.is_some_and(|(_, is_longer)| is_longer),
            epoch: self.details().map(|detail| detail.epoch).max().unwrap_or_default(),
            paused: self.best().and_then(|best| best.pause.clone()).map(|(node, paused)| Order {
                by: paused.by,
                node,
                since_unix_seconds: paused.since_unix_s,
            }),
            stopped: self.restrictions.stop().map(Order::from),
            maintenance: self.restrictions.maintenance().map(|(task, _)| task),
            takeover_node: next.map(|detail| detail.node.clone()),
            takeover_seconds: next.and_then(|detail| detail.takeover_time).map(|time| time.as_secs_f64()),
            manual_takeover_node: self.manual_takeover_node().filter(|_| next.is_none()),
            last_resort_node: last_resort.map(|detail| detail.node.clone()),
            address_may_be_on_both: self.details().any(|detail| detail.may_be_on_both),
            no_takeover: self.why_no_failover().filter(|_| next.is_none()),
            parts: of_primary.or(self.of_nodes.first()).map(|(_, facts)| facts.parts.clone()).unwrap_or_default(),
            probes: probes
                .map(|(node, report)| ProbeView {
                    node: node.clone(),
                    keyword: report.kind.to_string(),
                    probe: report.name.clone(),
                    state: report.state.to_string(),
                })
                .collect(),
            replicas: self.replicas(),
            standbys: self.verdicts().iter().map(StandbyView::from).collect(),
            nodes: self.node_names().iter().map(placement).collect(),
        }
    }

    fn manual_takeover_node(&self) -> Option<String> {
        self.best().filter(|best| best.continues_alone && !best.may_be_on_both)?;
        self.verdicts().iter().find(|it| it.allows_moves || it.causes.is_empty()).map(|it| it.node.clone())
    }

    fn verdicts(&self) -> &[Verdict] {
        let source = self.best().into_iter().chain(self.details()).find(|detail| !detail.standbys.is_empty());
        source.map_or(&[], |detail| &detail.standbys)
    }

    fn replicas(&self) -> Vec<ReplicaView> {
        let copies = self.best().into_iter().flat_map(|best| &best.replication).flat_map(|of| &of.copies);
        let files_on = |node: &str| self.best()?.replication.as_ref()?.file_copies().find(|files| files.node == node);
        let replicas = copies.filter(|copy| copy.state != Some(CopyState::Writable)).map(|copy| ReplicaView {
            node: copy.node.clone(),
            state: copy.state.map_or_else(|| "unknown".to_string(), |state| state.to_string()),
            // Files that are not heard are unknown, which says nothing against the copy.
            in_sync: copy.is_in_sync
                && files_on(&copy.node).is_none_or(|files| files.is_in_sync || files.state.is_none()),
            files_lag_seconds: files_on(&copy.node).and_then(|files| files.lag_time).map(|lag| lag.as_secs()),
            lag_bytes: copy.lag,
            lag_transactions: copy.lag_transactions,
        });
        replicas.collect()
    }

    /// Returns `None` if a standby is up that has given no outlook.
    fn why_no_failover(&self) -> Option<String> {
        let standbys = self.placements().filter(|on| on.role == Some(Role::Secondary));
        let reasons = standbys.map(|on| Some(format!("{} {}", on.node, self.by(&on.node)?.takeover_outlook.as_ref()?)));
        let reasons: Vec<String> = reasons.collect::<Option<_>>()?;
        Some(if reasons.is_empty() { "no standby is in reach".to_string() } else { reasons.join("; ") })
    }

    /// The command of hastmonctl that helps with the problems of this resource.
    fn next_verb(&self, view: &ResourceView) -> &'static str {
        let mut copies = self.details().flat_map(|detail| &detail.replication).flat_map(|data| &data.copies);
        let is_held = copies.any(|copy| copy.is_held);
        match (&view.paused, view.health) {
            (Some(_), Health::Healthy | Health::Stopped | Health::Down) => "resume",
            // Only the operator knows whether a detached server is to be taken back.
            _ if view.maintenance == Some(Maintenance::Detach) && !is_held => "explain",
            _ if view.maintenance.is_some() || is_held => "postgresql continue",
            (None, Health::Stopped) => "start",
            _ => "explain",
        }
    }

    /// The findings in the best report. Other reports mostly repeat them, so they count only if that one has none, and
    /// for what only one node can know.
    fn problems(&self, view: &ResourceView, absence: &Absence<'_>, me: &str) -> Vec<Cause> {
        let shown = |finding: &Finding, node: &str| {
            // The end of a pause repairs no other fault of a service that runs.
            let is_paused_and_well = view.paused.is_some() && view.health == Health::Healthy;
            let is_other = !matches!(finding.cause, CauseName::Paused | CauseName::Unnamed);
            let verb = if is_paused_and_well && is_other { "explain" } else { self.next_verb(view) };
            let next = match finding.cause {
                CauseName::LeftBehind => "hastmonctl check".to_owned(),
                _ => format!("hastmonctl {verb} {}", shell_quote(self.name)),
            };
            Cause::of(finding, Some(self.name), Some((node, next)))
        };
        let outage = |text: &'static str| {
            let finding = Finding { relation: Relation::Effect, ..Finding::new(CauseName::NotRunning, true, text) };
            Cause { brief: None, ..shown(&finding, me) }
        };
        if let Some(only) = self.details().flat_map(|it| &it.findings).find(|it| it.relation == Relation::Uninitialized)
        {
            return vec![shown(only, me)];
        }
        let lacks_a_node = absence.concerns(self.node_names());
        let has_copy = |node: &&str| self.on(node).is_some_and(|on| on.role != Some(Role::Witness));
        let are_copies_cut = absence.cut_link.is_some_and(|ends| ends.iter().all(has_copy));
        let running: Vec<&str> = self.running().collect();
        let mut problems = Vec::from_iter(match view.health {
            _ if running.len() > 1 => {
                let summary = format!("reported as running on {}", running.join(" and "));
                Some(shown(&Finding::new(CauseName::RunsTwice, true, summary), me))
            }
            Health::Down if running.is_empty() => Some(outage("not running")),
            _ => None,
        });
        // The findings of a comparison can last for weeks, and must not hide a problem that only a standby reports.
        let is_compared = |found: &Finding| found.cause == CauseName::LeftBehind;
        let source = self.best().into_iter().chain(self.details()).find(|it| !it.findings.iter().all(is_compared));
        for detail in self.details() {
            let is_source = source.is_some_and(|source| source.node == detail.node);
            for found in detail.findings.iter().filter(|found| is_source || found.relation == Relation::Local) {
                let mut cause = shown(found, &detail.node);
                if view.health == Health::Healthy && found.relation != Relation::Local {
                    cause.problem.level = Severity::Warning;
                }
                cause.relation = match found.relation {
                    Relation::Absence if !lacks_a_node => Relation::Other,
                    Relation::ClosedPort if are_copies_cut => Relation::Absence,
                    Relation::Other if are_copies_cut && found.cause == CauseName::StandbyNotInSync => {
                        Relation::Absence
                    }
                    relation => relation,
                };
                problems.push(cause);
            }
        }
        if problems.is_empty() && view.health != Health::Healthy {
            problems.push(outage("not known to run"));
        }
        problems
    }
}
