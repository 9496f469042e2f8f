//! The draft of a shortened configuration. Chooses for each setting the section where it covers the most nodes and
//! resources.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use zeroize::Zeroizing;

use super::super::cluster::priority_of;
use super::super::dump::{probe_lines, top_value, value_in_effect};
use super::super::format::{in_quotes, quote};
use super::super::key::Key;
use super::super::params::{Name, PARAMETERS, Parameter, Scope};
use super::super::probe::Probe;
use super::super::program::{Part, Program};
use super::super::shared::is_compared;
use super::super::{
    AlertTarget, ClientProxy, DEFAULT_ALGORITHM, DEFAULT_PRIORITY, FenceAgent, Resource, Route, ServerLine,
};
use super::{DAEMON_SETTINGS, ResolvedCluster};
use crate::secret::MASK;
use crate::types::Role;

/// The contents of a `node` or `witness` line.
#[derive(Debug)]
pub(super) struct DraftNodeLine {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) is_witness: bool,
    /// Indexed by resource: whether the node is only a witness for it.
    pub(super) witness_for: Vec<bool>,
}

/// Settings of one section.
#[derive(Debug, Default)]
struct Settings(Vec<(Name, Zeroizing<String>)>);

/// The `check` and `require` lines of one section.
#[derive(Debug, Default)]
struct Probes {
    checks: Vec<Probe>,
    requirements: Vec<Probe>,
}

impl Probes {
    /// The probes of a resource, without the first ones, which `common` already has.
    fn of(resource: &Resource, common: &Self) -> Self {
        Self {
            checks: resource.checks.iter().skip(common.checks.len()).cloned().collect(),
            requirements: resource.requirements.iter().skip(common.requirements.len()).cloned().collect(),
        }
    }

    fn lines(&self, masked: bool) -> Vec<String> {
        probe_lines(self.checks.iter(), self.requirements.iter(), masked).collect()
    }
}

#[derive(Debug)]
struct DraftResource {
    name: String,
    parts: Vec<Part>,
    server_lines: Vec<ServerLine>,
    settings: Settings,
    /// The settings of each node's `on` section.
    on: Vec<Settings>,
    probes: Probes,
    proxies: Vec<ClientProxy>,
    routes: Vec<Route>,
    local_paths: Vec<String>,
    /// The probes of each node's `on` section.
    node_probes: Vec<Probes>,
    /// The parts that each node's `on` section replaces.
    node_parts: Vec<Vec<Part>>,
}

/// The shortened configuration written so far.
#[derive(Debug)]
pub(super) struct Draft {
    nodes: Vec<String>,
    lines: Vec<DraftNodeLine>,
    top: Settings,
    fence_agents: Vec<FenceAgent>,
    alerts: Vec<AlertTarget>,
    on: Vec<Settings>,
    resources: Vec<DraftResource>,
}

impl Draft {
    /// Starts a draft with the nodes and resources. `lines` is either empty or has all nodes.
    pub(super) fn new(wanted: &ResolvedCluster, lines: Vec<DraftNodeLine>) -> Self {
        let nodes: Vec<String> = wanted.nodes.iter().map(|config| config.node.clone()).collect();
        let on = || nodes.iter().map(|_| Settings::default()).collect::<Vec<_>>();
        let resources = wanted.common.iter().enumerate().map(|(at, resource)| {
            let mut settings = Settings::default();
            let all: Vec<&DraftNodeLine> = lines.iter().filter(|line| !line.is_witness).collect();
            let eligible = eligible_nodes(&lines, wanted, at);
            if !eligible.iter().map(|line| &line.name).eq(all.iter().map(|line| &line.name)) {
                let names: Vec<_> = eligible.iter().map(|line| quote(&line.name)).collect();
                settings.set(Name::Nodes, names.join(" "));
            }
            let mut parts = match &resource.exec {
                Program::Parts(parts) => parts.clone(),
                Program::Script(_) => Vec::new(),
            };
            let probes = Probes::of(resource, &Probes::default());
            let of_node = |node: &String| wanted.on(node, at).map(|own| Probes::of(own, &probes)).unwrap_or_default();
            let node_probes = nodes.iter().map(of_node).collect();
            let own_parts = |node: &String| match wanted.on(node, at).map(|own| &own.exec) {
                Some(Program::Parts(own)) => own.iter().filter(|part| !parts.contains(part)).cloned().collect(),
                _ => Vec::new(),
            };
            let node_parts = nodes.iter().map(own_parts).collect();
            // A replicating script may be set only in `on` sections.
            parts.retain(|part| !matches!(part, Part::ReplicatedExec(path) if path.is_empty()));
            DraftResource {
                name: resource.name.clone(),
                parts,
                server_lines: resource.server_lines().to_vec(),
                settings,
                on: on(),
                probes,
                proxies: resource.proxies.clone(),
                routes: resource.routes.clone(),
                local_paths: resource.local_paths.clone(),
                node_probes,
                node_parts,
            }
        });
        let resources = resources.collect();
        let mut top = Settings::default();
        if !lines.is_empty() && (0..wanted.common.len()).all(|at| fails_back(&lines, wanted, at)) {
            top.set(Name::Failback, "on".to_owned());
        }
        let mut on = on();
        for (own, config) in on.iter_mut().zip(&wanted.nodes) {
            config.witness_instance.iter().for_each(|name| own.set(Name::WitnessInstance, quote(name).into_owned()));
        }
        let fence_agents = wanted.nodes.first().map(|config| config.fence_agents.clone()).unwrap_or_default();
        let alerts = wanted.nodes.first().map(|config| config.alerts.clone()).unwrap_or_default();
        Self { nodes, lines, top, fence_agents, alerts, on, resources }
    }

    pub(super) const fn has_lines(&self) -> bool {
        !self.lines.is_empty()
    }

    /// Writes the keys, at the top level if every resource has one.
    pub(super) fn write_keys(&mut self, wanted: &ResolvedCluster) {
        let keys: Vec<_> = wanted.common.iter().map(|of| Some((of.key.as_ref()?, of.secret_file.as_deref()))).collect();
        let common = keys.first().copied().flatten().filter(|_| keys.iter().all(Option::is_some));
        if let Some(key) = common {
            self.top.set_key(key);
        }
        for (resource, key) in self.resources.iter_mut().zip(keys) {
            if let Some(key) = key.filter(|key| common != Some(*key)) {
                resource.settings.set_key(key);
            }
        }
    }

    /// Writes the daemon-wide settings.
    pub(super) fn write_daemon(&mut self, wanted: &ResolvedCluster, found: &ResolvedCluster) {
        for name in DAEMON_SETTINGS {
            let of = |resolved: &ResolvedCluster| {
                resolved.nodes.iter().map(|config| top_value(config, name)).collect::<Vec<_>>()
            };
            let (wanted, found) = (of(wanted), of(found));
            let common = best_common_value(&wanted, &found, true);
            if let Some(value) = &common {
                self.top.set(name, value.clone());
            }
            for ((on, wanted), found) in self.on.iter_mut().zip(wanted).zip(found) {
                if let Some(value) = wanted.filter(|value| Some(value) != common.as_ref().or(found.as_ref())) {
                    on.set(name, value);
                }
            }
        }
    }

    /// Writes one setting for all resources, wherever the draft's value differs from the wanted one.
    pub(super) fn write_setting(&mut self, name: Name, wanted: &ResolvedCluster, found: &ResolvedCluster) {
        let Some(parameter) = PARAMETERS.iter().find(|parameter| parameter.name == name) else { return };
        // With `node` lines, these are derived for each node.
        let is_derived = self.has_lines() && matches!(name, Name::Friends | Name::RoleOnStart);
        let for_all = |resolved: &ResolvedCluster| {
            resolved.common.iter().map(|resource| value_in_effect(resource, name)).collect::<Vec<_>>()
        };
        let (mut goals, mut bases) = (for_all(wanted), for_all(found));
        if !is_compared(parameter) {
            // Nodes do not compare this setting, so write the most common value for all, unless some node has no value.
            let common = |resolved: &ResolvedCluster, at| {
                let values = resolved.values(at, name);
                most_common(&values).flatten().filter(|_| values.iter().all(Option::is_some))
            };
            goals = (0..goals.len()).map(|at| common(wanted, at)).collect();
            bases = (0..bases.len()).map(|at| common(found, at)).collect();
        }
        let for_all = match (is_derived, name) {
            (true, Name::RoleOnStart) => self.role_for_all(&goals, wanted, found),
            (true, _) => None,
            // These were already written with the daemon-wide settings.
            (false, Name::Friends | Name::Notify) => None,
            // On a tie, `exec` and `weight` stay in the resource.
            _ if parameter.is_allowed(Scope::Top) => {
                best_common_value(&goals, &bases, !matches!(name, Name::Exec | Name::Weight))
            }
            _ => None,
        };
        if let Some(value) = &for_all {
            self.top.set(name, value.clone());
        }
        let mut written = vec![for_all.clone(); self.resources.len()];
        let is_allowed = parameter.is_allowed(Scope::Resource) && !is_derived;
        for (((resource, goal), base), written) in self.resources.iter_mut().zip(goals).zip(bases).zip(&mut written) {
            if let Some(value) = goal.filter(|goal| is_allowed && Some(goal) != for_all.as_ref().or(base.as_ref())) {
                resource.settings.set(name, value.clone());
                *written = Some(value);
            }
        }
        self.write_on_nodes(parameter, &written, wanted, found);
    }

    /// Writes a setting into the `on` section of each node whose value differs from the common one.
    fn write_on_nodes(
        &mut self,
        parameter: &Parameter,
        written: &[Option<String>],
        wanted: &ResolvedCluster,
        found: &ResolvedCluster,
    ) {
        let name = parameter.name;
        let without_lines = !self.has_lines();
        let differs = |at: usize, written: &Option<String>| {
            let pairs = wanted.values(at, name).into_iter().zip(found.values(at, name));
            let differing = pairs.map(|(wanted, found)| {
                // A witness ignores a role that is set for all nodes.
                let is_fixed = !without_lines && name == Name::RoleOnStart && found.as_deref() == Some("watchdog");
                let now = if is_fixed || written.is_none() { &found } else { written };
                let is_needed = *now != wanted || (without_lines && name == Name::Remote);
                is_needed.then(|| wanted.unwrap_or_else(|| "none".into()))
            });
            differing.collect::<Vec<_>>()
        };
        let all: Vec<Vec<Option<String>>> =
            written.iter().enumerate().map(|(at, written)| differs(at, written)).collect();
        let is_allowed_outside = parameter.is_allowed(Scope::TopNode)
            && !matches!(name, Name::Friends | Name::Notify)
            && self.resources.iter().all(|resource| !resource.settings.has(name));
        for node in 0..self.nodes.len() {
            let mut values = all.iter().map(|of| of.get(node).and_then(Option::as_ref));
            let first = values.next().flatten();
            if is_allowed_outside && all.len() > 1 && first.is_some() && values.all(|value| value == first) {
                if let (Some(on), Some(value)) = (self.on.get_mut(node), first) {
                    on.set(name, value.clone());
                }
                continue;
            }
            for (resource, values) in self.resources.iter_mut().zip(&all) {
                if let (Some(on), Some(Some(value))) = (resource.on.get_mut(node), values.get(node)) {
                    on.set(name, value.clone());
                }
            }
        }
    }

    /// The role to set for all non-witness nodes, if that is no longer than setting it for each.
    fn role_for_all(
        &self,
        goals: &[Option<String>],
        wanted: &ResolvedCluster,
        found: &ResolvedCluster,
    ) -> Option<String> {
        let role =
            goals.first().cloned().flatten().filter(|role| goals.iter().all(|goal| goal.as_ref() == Some(role)))?;
        let (mut cost_without, mut cost_with) = (0, 1);
        for at in 0..goals.len() {
            let pairs = wanted.values(at, Name::RoleOnStart).into_iter().zip(found.values(at, Name::RoleOnStart));
            for (wanted, found) in pairs.filter(|(_, found)| found.as_deref() != Some("watchdog")) {
                cost_without += usize::from(wanted != found);
                cost_with += usize::from(wanted.as_ref() != Some(&role));
            }
        }
        (cost_with < cost_without || (cost_with == cost_without && cost_without > 0)).then_some(role)
    }

    /// The draft as configuration text. With `masked`, secrets are hidden.
    pub(super) fn text(&self, masked: bool) -> Zeroizing<String> {
        let mut parts: Vec<Zeroizing<String>> = Vec::new();
        let mut write = |text: String| parts.push(text.into());
        let (secrets, settings): (Vec<_>, Vec<_>) =
            self.top.sorted().partition(|(name, _)| matches!(name, Name::Secret | Name::Key | Name::SecretFile));
        secrets.into_iter().for_each(|(name, value)| write(line("", name, &shown(name, value, masked))));
        for line in &self.lines {
            let keyword = if line.is_witness { "witness" } else { "node" };
            write(format!("{keyword} {} {}\n", quote(&line.name), line.address));
        }
        self.alerts.iter().for_each(|target| write(target.line(masked) + "\n"));
        self.fence_agents.iter().for_each(|agent| write(agent.line(masked) + "\n"));
        settings.into_iter().for_each(|(name, value)| write(line("", name, value)));
        for (node, settings) in self.nodes.iter().zip(&self.on).filter(|(_, settings)| !settings.0.is_empty()) {
            write_section(&mut write, "", node, settings, Vec::new());
        }
        for resource in &self.resources {
            write(format!("\nresource {} {{\n", quote(&resource.name)));
            resource.settings.sorted().for_each(|(name, value)| {
                write(line("\t", name, &shown(name, value, masked)));
            });
            resource.parts.iter().for_each(|part| write(format!("\t{}\n", part.line(masked))));
            resource.server_lines.iter().for_each(|line| write(format!("\t{}\n", line.line(masked))));
            resource.probes.lines(masked).iter().for_each(|line| write(format!("\t{line}\n")));
            resource.local_paths.iter().for_each(|path| write(format!("\tlocal_path {}\n", quote(path))));
            resource.routes.iter().for_each(|route| write(format!("\t{}\n", route.line())));
            resource.proxies.iter().for_each(|proxy| write(format!("\t{}\n", proxy.line())));
            let own = resource.node_parts.iter().zip(&resource.node_probes);
            for ((node, settings), (parts, probes)) in self.nodes.iter().zip(&resource.on).zip(own) {
                let lines: Vec<_> = parts.iter().map(|part| part.line(masked)).chain(probes.lines(masked)).collect();
                if !settings.0.is_empty() || !lines.is_empty() || !self.has_lines() {
                    write_section(&mut write, "\t", node, settings, lines);
                }
            }
            write("}\n".into());
        }
        // Allocate the full capacity at once: reallocation would leave copies of secrets in memory.
        let mut text = Zeroizing::new(String::with_capacity(parts.iter().map(|part| part.len()).sum()));
        parts.iter().for_each(|part| text.push_str(part));
        text
    }
}

impl Settings {
    fn set(&mut self, name: Name, value: String) {
        self.0.push((name, value.into()));
    }

    fn set_key(&mut self, (key, file): (&Key, Option<&str>)) {
        if let Some(path) = file {
            return self.set(Name::SecretFile, quote(path).into_owned());
        }
        // The secret came from a text, so it is valid UTF-8.
        let secret = Zeroizing::new(in_quotes(core::str::from_utf8(key.secret.as_bytes()).unwrap_or_default()));
        let (name, text) = if key.algorithm == DEFAULT_ALGORITHM {
            (Name::Secret, secret)
        } else {
            let text = format!("{{ algorithm {} secret {} }}", key.algorithm, secret.as_str());
            (Name::Key, text.into())
        };
        self.0.push((name, text));
    }

    fn has(&self, name: Name) -> bool {
        self.0.iter().any(|(set, _)| *set == name)
    }

    /// The settings in the order of the parameter table.
    fn sorted(&self) -> impl Iterator<Item = (Name, &str)> {
        PARAMETERS.iter().filter_map(|parameter| {
            let (name, value) = self.0.iter().find(|(name, _)| *name == parameter.name)?;
            Some((*name, value.as_str()))
        })
    }
}

/// The nodes that may run a resource: in order of preference if their priorities match those derived from that order,
/// otherwise in line order.
fn eligible_nodes<'a>(lines: &'a [DraftNodeLine], wanted: &ResolvedCluster, resource: usize) -> Vec<&'a DraftNodeLine> {
    let eligible: Vec<&DraftNodeLine> =
        lines.iter().filter(|line| line.witness_for.get(resource) == Some(&false)).collect();
    let priority =
        |line: &DraftNodeLine| wanted.on(&line.name, resource).map_or(DEFAULT_PRIORITY, |found| found.priority);
    let mut preferred = eligible.clone();
    preferred.sort_by_key(|line| priority(line));
    let is_derived = preferred.iter().enumerate().all(|(rank, line)| priority_of(rank) == priority(line));
    if is_derived { preferred } else { eligible }
}

/// Whether the first node, and no other, starts as primary.
fn fails_back(lines: &[DraftNodeLine], wanted: &ResolvedCluster, resource: usize) -> bool {
    let is_primary = |line: &DraftNodeLine| {
        wanted.on(&line.name, resource).is_some_and(|found| found.role_on_start == Role::Primary)
    };
    let eligible = eligible_nodes(lines, wanted, resource);
    eligible.iter().enumerate().all(|(rank, line)| is_primary(line) == (rank == 0)) && !eligible.is_empty()
}

/// A value for output, with its secret hidden if `masked`.
fn shown(name: Name, value: &str, masked: bool) -> Zeroizing<String> {
    match (masked, name) {
        (true, Name::Secret) => in_quotes(MASK),
        (true, Name::Key) => {
            let algorithm = value.split(" secret ").next().unwrap_or_default();
            format!("{algorithm} secret \"{MASK}\" }}")
        }
        _ => value.to_owned(),
    }
    .into()
}

fn line(indent: &str, name: Name, value: &str) -> String {
    let keyword = PARAMETERS.iter().find(|parameter| parameter.name == name).map_or("", |parameter| parameter.keyword);
    format!("{indent}{keyword} {value}\n")
}

/// Writes an `on NODE` section, on one line if it has a single setting or probe.
fn write_section(write: &mut impl FnMut(String), indent: &str, node: &str, settings: &Settings, more: Vec<String>) {
    let node = quote(node);
    let lines: Vec<String> = settings.sorted().map(|(name, value)| line("", name, value)).chain(more).collect();
    if let [only] = lines.as_slice() {
        return write(format!("{indent}on {node} {{ {} }}\n", only.trim_end()));
    }
    write(format!("{indent}on {node} {{\n"));
    lines.iter().for_each(|line| write(format!("{indent}\t{}\n", line.trim_end())));
    write(format!("{indent}}}\n"));
}

/// The value to set for all entries so that the fewest settings are needed in total. `None` if keeping the current
/// values (`found`) is shorter, or if some entry has no value. `prefers_all`: set the common value on a tie, too.
fn best_common_value(wanted: &[Option<String>], found: &[Option<String>], prefers_all: bool) -> Option<String> {
    let cost_without = wanted.iter().zip(found).filter(|(wanted, found)| wanted != found).count();
    let common = most_common(wanted).flatten().filter(|_| wanted.iter().all(Option::is_some))?;
    let cost_with = 1 + wanted.iter().filter(|wanted| wanted.as_ref() != Some(&common)).count();
    (cost_with < cost_without || (prefers_all && cost_with == cost_without && cost_without > 0)).then_some(common)
}

/// The most frequent value; the first one on a tie.
fn most_common(all: &[Option<String>]) -> Option<Option<String>> {
    let mut counts: BTreeMap<&Option<String>, usize> = BTreeMap::new();
    all.iter().for_each(|one| *counts.entry(one).or_default() += 1);
    let most = counts.values().copied().max()?;
    all.iter().find(|one| counts.get(one) == Some(&most)).cloned()
}
