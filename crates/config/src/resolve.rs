//! Builds one node's configuration from the syntax tree: selects its sections, applies inheritance and defaults, and
//! reports missing settings. Never reads the source text.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::cluster::{self, Cluster, DerivedSettings};
use super::diagnostic::Problems;
use super::format::format_duration;
use super::key::{Key, Secret};
use super::limits::*;
use super::params::{Name, Scope};
use super::probe::{CheckFailure, Probe};
use super::problem::{Hold, Problem};
use super::stop_times;
use super::syntax::{Section, Setting};
use super::value::Value;
use super::{Address, Config, Host, NodeName, Resource, SharedSettings, StopFailure, short_name};
use crate::reachability::{self, NodeAddresses};
use crate::time::DRIFT_PER_CENT;
use crate::time::Duration;
use crate::types::Role;

mod drbd;
mod fencing;
mod pair;
mod parts;
mod witness_instance;

/// The configuration of one node. It is complete only if no error has been reported.
pub(super) fn resolve(file: &Section, node: &NodeName, problems: &mut Problems) -> Config {
    let cluster = Cluster::of(file, node);
    if file.has_lines && !file.damaged && cluster.is_none() {
        problems.report(0..0, &Problem::NoLine { node: node.as_str(), nodes: cluster::names_of(file) });
    }
    let here = find_own_section(file, Scope::TopNode, node, problems);
    let inherited = Layers([None, None, here, Some(file)]);
    let layers =
        if inherited.find(Name::WitnessInstance).is_some() { inherited.on_node() } else { Layers(inherited.0) };
    fencing::check(file, problems);
    check_port(cluster, &layers, problems);
    let mut resources = Vec::new();
    let mut without_section = Vec::new();
    for section in file.sections(Scope::Resource).take(MAX_RESOURCES) {
        match find_own_section(section, Scope::ResourceNode, node, problems) {
            own if own.is_some() || cluster.is_some() => {
                let layers = Layers([own, Some(section), here, Some(file)]);
                if cluster.is_none() {
                    check_remotes(section, own, problems);
                }
                check_resource(section, &layers, node, problems);
                parts::check(file, section, problems);
                let resource = resource(section, &layers, file, cluster);
                let own_addresses = match (cluster, own) {
                    (Some(cluster), _) => Vec::from([cluster.address().clone()]),
                    (None, Some(own)) => infer_own_addresses(section, own, &resource.remotes),
                    (None, None) => Vec::new(),
                };
                let peer_names = infer_peer_names(file, section, cluster);
                let own_host = cluster.map(|cluster| (cluster.address(), resource.own_name(node.as_str())));
                let hosts = peer_names.iter().map(|(address, name)| (address, name.as_str())).chain(own_host);
                let shared = shared(file, section).with_hosts(&resource.nodes, hosts).with_pair_mode(&resource);
                let resource = Resource { shared, own_addresses, peer_names, ..resource };
                check_timing(&resource, &layers, problems);
                pair::check(&resource, &layers, problems);
                resources.push(resource);
            }
            _ if section.damaged || file.has_lines => {}
            _ => without_section.push(section),
        }
    }
    report_missing_sections(&without_section, resources.is_empty(), node, problems);
    let config = Config {
        node: node.as_str().to_owned(),
        control: layers.path(Name::Control).unwrap_or_else(|| DEFAULT_CONTROL.to_owned()),
        listen: layers.listen(cluster, resources.iter().all(|resource| resource.key.is_some())),
        statedir: layers.path(Name::Statedir).unwrap_or_else(|| DEFAULT_STATEDIR.to_owned()),
        history_bytes: layers.get(Name::History, Value::try_as_size).unwrap_or(DEFAULT_HISTORY_BYTES),
        metrics: layers.get(Name::Metrics, Value::try_as_address),
        http: layers.get(Name::Http, Value::try_as_address),
        remote_apply: inherited.switch(Name::RemoteApply, false),
        files_digest: None,
        identity: None,
        apply_key: inherited.get(Name::ApplyKey, Value::try_as_public_key),
        control_group: layers.get(Name::ControlGroup, Value::try_as_group),
        notify: layers.path(Name::Notify),
        alerts: file.alerts.clone(),
        realtime: layers.switch(Name::Realtime, false),
        hardware_watchdog: layers.get(Name::HardwareWatchdog, Value::try_as_device).flatten(),
        max_hooks: layers.count(Name::MaxHooks, DEFAULT_MAX_HOOKS),
        friends: inherited.addresses(Name::Friends),
        fence_agents: fencing::agents(&inherited),
        witness_instance: None,
        resources,
    };
    witness_instance::apply(config, &layers, problems)
}

/// The section of this node, by its full name or else by its short one.
pub(super) fn find_own_section<'a>(
    parent: &'a Section,
    scope: Scope,
    node: &NodeName,
    problems: &mut Problems,
) -> Option<&'a Section> {
    let find = |name| parent.sections(scope).find(|section| section.name == name);
    let (full, short) = (find(node.as_str()), find(short_name(node.as_str())));
    if let (Some(full), Some(short)) = (full, short)
        && full.name != short.name
    {
        let problem = Problem::BothNames { full: &full.name, short: &short.name };
        problems.report(short.name_span.clone(), &problem);
    }
    full.or(short)
}

/// Reports resources that have no section for this node. If no resource has one, the node name is probably wrong, and
/// that is reported once.
fn report_missing_sections(without_section: &[&Section], all: bool, node: &NodeName, problems: &mut Problems) {
    let node = node.as_str();
    if let ([first, _, ..], true) = (without_section, all) {
        let nodes: BTreeSet<_> = without_section.iter().flat_map(|section| node_names(section)).collect();
        let problem = Problem::NoSections { node, nodes: nodes.into_iter().collect() };
        return problems.report(first.name_span.clone(), &problem);
    }
    for section in without_section {
        let problem = Problem::NoSection { resource: &section.name, node, nodes: node_names(section).collect() };
        problems.report(section.name_span.clone(), &problem);
    }
}

fn all_nodes(section: &Section, cluster: Option<Cluster<'_>>) -> Vec<String> {
    match cluster {
        Some(cluster) => cluster.names().map(str::to_owned).collect(),
        None => node_names(section).map(str::to_owned).collect(),
    }
}

fn node_names(resource: &Section) -> impl Iterator<Item = &str> {
    resource.sections(Scope::ResourceNode).map(|section| section.name.as_str())
}

/// This node's addresses according to the other nodes' sections: taken from their remotes or, for a witness, from their
/// remotes and friends.
fn infer_own_addresses(section: &Section, own: &Section, remotes: &[Address]) -> Vec<Address> {
    let others = || section.sections(Scope::ResourceNode).filter(|other| other.name_span != own.name_span);
    let named = |parameters: &[Name]| {
        let lists = others()
            .flat_map(|other| parameters.iter().map(|name| Layers([Some(other), None, None, None]).addresses(*name)));
        let mut found: Vec<Address> = Vec::new();
        for address in lists.flatten() {
            if !remotes.contains(&address) && !found.contains(&address) {
                found.push(address);
            }
        }
        found
    };
    let called = named(&[Name::Remote]);
    if called.is_empty() { named(&[Name::Remote, Name::Friends]) } else { called }
}

/// Maps addresses to node names, from the `node` lines or else by inference from each node's `remote` and `friends`.
fn infer_peer_names(file: &Section, section: &Section, cluster: Option<Cluster<'_>>) -> Vec<(Address, String)> {
    if let Some(cluster) = cluster {
        return cluster.others().map(|(address, name)| (address.clone(), name.to_owned())).collect();
    }
    let mut all = Vec::new();
    let nodes: Vec<NodeAddresses> = section
        .sections(Scope::ResourceNode)
        .map(|own| {
            let layers = Layers([Some(own), Some(section), None, Some(file)]);
            let known = [Name::Remote, Name::Friends].into_iter().flat_map(|name| layers.addresses(name));
            let known: Vec<Address> = known.collect();
            let allowed = known.iter().map(|address| address.text.clone()).collect();
            all.extend(known);
            NodeAddresses { name: own.name.clone(), allowed }
        })
        .collect();
    let addresses = reachability::infer_addresses(&nodes);
    let of_node = |(node, text): (&NodeAddresses, Option<&str>)| {
        let address = all.iter().find(|address| Some(address.text.as_str()) == text)?;
        Some((address.clone(), node.name.clone()))
    };
    nodes.iter().zip(addresses).filter_map(of_node).collect()
}

/// The cluster-wide settings of a resource. Values derived from `node` lines differ between nodes and are left out.
fn shared(file: &Section, section: &Section) -> SharedSettings {
    let layers = Layers([None, Some(section), None, Some(file)]);
    let is_derived =
        |name: Name| file.has_lines && matches!(name, Name::RoleOnStart | Name::Friends) && layers.find(name).is_none();
    SharedSettings::of(&resolve_common(file, section).without_stop_defaults(), is_derived)
}

/// Resolves a resource while ignoring all `on` sections.
pub(super) fn resolve_common(file: &Section, section: &Section) -> Resource {
    let layers = Layers([None, Some(section), None, Some(file)]);
    let found = resource(section, &layers, file, None);
    let lines = cluster::names_of(file).into_iter().map(str::to_owned);
    if file.has_lines { Resource { nodes: lines.collect(), ..found } } else { found }
}

/// Checks that `listen` matches this node's `node` line, which is where the other nodes connect.
fn check_port(cluster: Option<Cluster<'_>>, layers: &Layers<'_>, problems: &mut Problems) {
    let (Some(cluster), Some(setting)) = (cluster, layers.find(Name::Listen)) else { return };
    let Some(Value::Address(listen)) = &setting.value else { return };
    let expected = cluster.address().port;
    if listen.port != expected {
        problems.report(setting.span.clone(), &Problem::PortMismatch { listens: listen.port, expected });
    }
    if !cluster.address().alternates.is_empty() && !matches!(listen.host, Host::Ip(ip) if ip.is_unspecified()) {
        problems.report(setting.span.clone(), &Problem::ListensOnOneAddress { listen: &listen.text });
    }
}

/// Checks that each `on` section has a `remote`, which is required without `node` lines.
fn check_remotes(section: &Section, own: Option<&Section>, problems: &mut Problems) {
    for any in section.sections(Scope::ResourceNode) {
        if any.setting(Name::Remote).is_none() && !any.damaged {
            let ours = own.is_some_and(|own| any.name_span == own.name_span);
            let problem = Problem::NoRemote { resource: &section.name, node: &any.name, ours };
            problems.report(any.name_span.clone(), &problem);
        }
    }
}

/// Reports missing or contradictory settings of one resource on this node.
fn check_resource(section: &Section, layers: &Layers<'_>, node: &NodeName, problems: &mut Problems) {
    if section.has_parts {
        let own = section.sections(Scope::ResourceNode).find_map(|own| own.setting(Name::Exec));
        if let Some(exec) = own {
            problems.report(exec.span.clone(), &Problem::ExecBesideParts { resource: &section.name });
        }
    } else if layers.find(Name::Exec).is_none()
        && !layers.damaged()
        && !parts::has_only_requirements(section)
        && layers.find(Name::WitnessInstance).is_none()
    {
        let problem = Problem::NoExec { resource: &section.name, node: node.as_str() };
        problems.report(section.name_span.clone(), &problem);
    }
    for (name, written) in [(Name::OnStopFailure, "on_stop_failure fence"), (Name::FenceRequired, "fence_required on")]
    {
        if let Some(setting) = layers.find(name)
            && matches!(setting.value, Some(Value::StopFailure(StopFailure::Fence) | Value::Switch(true)))
            && layers.find(Name::Fence).is_none()
            && fencing::agents(layers).is_empty()
            && !layers.damaged()
        {
            problems.report(setting.span.clone(), &Problem::NoFence { written, resource: &section.name });
        }
    }
}

/// Checks that a resource's durations are consistent. Each problem is reported at the first involved parameter that is
/// set.
fn check_timing(resource: &Resource, layers: &Layers<'_>, problems: &mut Problems) {
    use Name::{ComplaintCount, ComplaintInterval, HeartbeatInterval, KillTimeout, Lease, StopTimeout, Timeout};
    let &Resource { lease, timeout, heartbeat_interval, complaint_interval, complaint_count, .. } = resource;
    let (last, keyword) =
        if resource.promises_kill() { (KillTimeout, "kill_timeout") } else { (StopTimeout, "stop_timeout") };
    let hold = Hold { lease, stop: resource.stop_budget(), keyword };
    let heartbeat = || format_duration(heartbeat_interval);
    let mut report = |involved: &[Name], problem: Problem<'_>| {
        // Skip follow-up errors caused by an invalid value that was already reported.
        let is_valid = involved.iter().all(|name| layers.find(*name).is_none_or(|setting| setting.value.is_some()));
        if let Some(setting) = involved.iter().find_map(|name| layers.find(*name)).filter(|_| is_valid) {
            problems.report(setting.span.clone(), &problem);
        }
    };
    let needed = heartbeat_interval.saturating_mul(complaint_count.saturating_add(1));
    if complaint_interval < needed {
        let [interval, needed] = [complaint_interval, needed].map(format_duration);
        let problem = Problem::ShortInterval { interval, count: complaint_count, heartbeat: heartbeat(), needed };
        report(&[ComplaintInterval, ComplaintCount, HeartbeatInterval], problem);
    }
    let needed = heartbeat_interval.saturating_mul(MIN_LEASE_HEARTBEATS);
    if lease < needed {
        let [lease, needed] = [lease, needed].map(format_duration);
        report(&[Lease, HeartbeatInterval], Problem::ShortLease { lease, heartbeat: heartbeat(), needed });
    }
    if hold.total() > MAX_DURATION {
        let [first, second] = if hold.stop > lease { [last, Lease] } else { [Lease, last] };
        report(&[first, second, HeartbeatInterval], Problem::LongHold { hold });
    } else if hold.stop > lease {
        report(&[last, Lease, ComplaintCount, HeartbeatInterval], Problem::LongStop { hold });
    }
    if timeout > lease {
        let [timeout, lease] = [timeout, lease].map(format_duration);
        report(&[Timeout, Lease, HeartbeatInterval, ComplaintCount], Problem::LongTimeout { timeout, lease });
    }
}

/// The default lease: the network silence limit of hastmon 0.3, capped so that the hold is too long only if the
/// heartbeat interval is. It is divided among several witnesses, because in 0.3 each complained and the count was
/// reached sooner. It is not shortened below a `stop` that fits the undivided limit.
fn default_lease(heartbeat: Duration, complaint_count: u32, witnesses: u32, stop: Duration) -> Duration {
    let beats = (complaint_count / witnesses.max(1)).max(complaint_count.min(MIN_DEFAULT_LEASE_HEARTBEATS));
    let whole = heartbeat.saturating_mul(complaint_count);
    let longest =
        Duration::from_secs(MAX_DURATION.as_secs() * 100 / u64::from(100 + DRIFT_PER_CENT)).saturating_sub(stop);
    let least = heartbeat.saturating_mul(MIN_LEASE_HEARTBEATS);
    heartbeat.saturating_mul(beats).max(stop.min(whole)).min(longest).max(least)
}

/// In heartbeats. With a shorter lease, a single late reply could cost the lease.
const MIN_DEFAULT_LEASE_HEARTBEATS: u32 = 3;

/// The number of witnesses: nodes that start in that role, or that have no initial role and are no other node's remote.
fn count_witnesses(section: &Section, file: &Section) -> u32 {
    if file.has_lines {
        return cluster::witness_count(file, section);
    }
    let (mut by_role, mut without) = (0, 0);
    let mut called = BTreeSet::new();
    for own in section.sections(Scope::ResourceNode) {
        let here = file.sections(Scope::TopNode).find(|here| here.name == own.name);
        match Layers([Some(own), Some(section), here, Some(file)]).role() {
            Some(Role::Witness) => by_role += 1,
            None => without += 1,
            Some(_) => {}
        }
        if let Some(Value::Addresses(remotes)) = own.setting(Name::Remote).and_then(|setting| setting.value.as_ref()) {
            called.extend(remotes.iter().map(|remote| &remote.text));
        }
    }
    let not_called = section.sections(Scope::ResourceNode).count().saturating_sub(called.len());
    u32::try_from(not_called.min(by_role + without).max(by_role)).unwrap_or(u32::MAX)
}

/// The lease of a resource that does not set one.
fn derived_lease(
    file: &Section,
    section: &Section,
    heartbeat_interval: Duration,
    (complaint_count, complaint_interval): (u32, Duration),
    stop_budget: Duration,
) -> Duration {
    // A file without `node` lines keeps complaint_count x heartbeat_interval, unless complaints expire before one
    // witness can send that many. Such a file was written for 0.3, where the complaints of several witnesses added up.
    let needs_several = heartbeat_interval.saturating_mul(complaint_count) > complaint_interval;
    let witnesses = if file.has_lines || needs_several { count_witnesses(section, file) } else { 1 };
    let lease = default_lease(heartbeat_interval, complaint_count, witnesses, stop_budget);
    // A long stop budget extends the default lease instead of causing an error.
    if file.has_lines { lease.max(stop_budget) } else { lease }
}

fn resource(section: &Section, layers: &Layers<'_>, file: &Section, cluster: Option<Cluster<'_>>) -> Resource {
    // Files with `node` lines use the current defaults; other files use those of 0.3.
    let default = if file.has_lines { SHORT_HEARTBEAT_INTERVAL } else { DEFAULT_HEARTBEAT_INTERVAL };
    let heartbeat_interval = layers.duration(Name::HeartbeatInterval, default);
    // Two heartbeats, which is never longer than the lease.
    let timeout = if file.has_lines { DEFAULT_TIMEOUT.min(heartbeat_interval * 2) } else { DEFAULT_TIMEOUT };
    let complaint_count = layers.count(Name::ComplaintCount, DEFAULT_COMPLAINT_COUNT);
    let exec = parts::program(section, layers);
    let written = [Name::StopTimeout, Name::KillTimeout].map(|name| layers.get(name, Value::try_as_duration));
    let (stop_timeout, kill_timeout, stop_defaults) = stop_times::resolve(&exec, written.into(), heartbeat_interval);
    let (checks, on_check_failure) = layers.checks();
    let kill_timeout = kill_timeout.or_else(|| stop_times::kill_for_checks(&exec, &checks, stop_timeout));
    let stop_budget = kill_timeout.or(stop_defaults.kill).unwrap_or(stop_timeout);
    let complaint_interval = layers.duration(Name::ComplaintInterval, DEFAULT_COMPLAINT_INTERVAL);
    let lease = derived_lease(file, section, heartbeat_interval, (complaint_count, complaint_interval), stop_budget);
    let derived = cluster.map(|cluster| cluster.derive(section));
    let remotes =
        derived.as_ref().map(|derived| derived.remotes.clone()).filter(|_| layers.find(Name::Remote).is_none());
    let by_rank = derived.as_ref().map_or(DEFAULT_PRIORITY, |derived| derived.priority);
    Resource {
        name: section.name.clone(),
        exec,
        replication: parts::replication(file, section),
        remotes: remotes.unwrap_or_else(|| layers.addresses(Name::Remote)),
        friends: layers.friends(derived.as_ref()),
        priority: layers.get(Name::Priority, Value::try_as_priority).unwrap_or(by_rank),
        weight: layers.get(Name::Weight, Value::try_as_weight).unwrap_or(DEFAULT_WEIGHT),
        timeout: layers.duration(Name::Timeout, timeout),
        attempts: layers.count(Name::Attempts, DEFAULT_ATTEMPTS),
        heartbeat_interval,
        complaint_count,
        complaint_interval,
        lease: layers.duration(Name::Lease, lease),
        role_on_start: layers.role_on_start(derived.as_ref()),
        auto_takeover: layers.switch(Name::AutoTakeover, true),
        start_timeout: layers.duration(Name::StartTimeout, DEFAULT_START_TIMEOUT),
        stop_timeout,
        kill_timeout,
        stop_defaults,
        status_timeout: layers.duration(Name::StatusTimeout, DEFAULT_STATUS_TIMEOUT),
        hook_timeout: layers.duration(Name::HookTimeout, DEFAULT_HOOK_TIMEOUT),
        pidfile: layers.path(Name::Pidfile),
        fence: fencing::method(layers),
        fence_agents: fencing::agents(layers),
        fence_timeout: layers.duration(Name::FenceTimeout, DEFAULT_FENCE_TIMEOUT),
        fence_delay: layers.duration(Name::FenceDelay, DEFAULT_FENCE_DELAY),
        fence_required: layers.switch(Name::FenceRequired, false),
        fence_shared: layers.switch(Name::FenceShared, file.has_lines && fencing::method(layers).is_some()),
        on_stop_failure: layers.get(Name::OnStopFailure, Value::try_as_stop_failure).unwrap_or(DEFAULT_ON_STOP_FAILURE),
        checks,
        requirements: layers.probes(Name::Require),
        on_check_failure,
        proxies: section.proxies.clone(),
        local_paths: section.local_paths.clone(),
        routes: section.routes.iter().map(|(route, _)| route.clone()).collect(),
        // Files of 0.3 have neither `node` lines nor parts, and their services rely on the daemon's locale.
        inherit_locale: layers.switch(Name::InheritLocale, !file.has_lines && !section.has_parts),
        notify: layers.path(Name::Notify),
        key: layers.key(),
        secret_file: layers.secret_file().map(|(path, _)| path),
        is_vote_only: false,
        pair: pair::settings(layers, file.has_lines),
        nodes: all_nodes(section, cluster),
        shared: SharedSettings::default(),
        own_addresses: Vec::new(),
        peer_names: Vec::new(),
    }
}

/// The sections that apply on this node, highest precedence first: `on NODE` in the resource, the resource, `on NODE`
/// at the top level, the top level. The parser has ensured that each contains only settings allowed there.
pub(super) struct Layers<'a>(pub(super) [Option<&'a Section>; 4]);

impl<'a> Layers<'a> {
    fn present(&self) -> impl Iterator<Item = &'a Section> {
        self.0.into_iter().flatten()
    }

    pub(super) fn find(&self, name: Name) -> Option<&'a Setting> {
        self.present().find_map(|section| section.setting(name))
    }

    /// The setting in this node's `on` section of the resource.
    fn own(&self, name: Name) -> Option<&'a Setting> {
        self.0.first().copied().flatten()?.setting(name)
    }

    /// Only the `on` sections of this node.
    const fn on_node(&self) -> Self {
        let [own, _, node, _] = self.0;
        Self([own, None, node, None])
    }

    /// The effective value, if it is of this kind.
    fn get<T>(&self, name: Name, kind: fn(Value) -> Option<T>) -> Option<T> {
        self.find(name)?.value.clone().and_then(kind)
    }

    fn damaged(&self) -> bool {
        self.present().any(|section| section.damaged)
    }

    fn duration(&self, name: Name, default: Duration) -> Duration {
        self.get(name, Value::try_as_duration).unwrap_or(default)
    }

    fn count(&self, name: Name, default: u32) -> u32 {
        self.get(name, Value::try_as_count).unwrap_or(default)
    }

    fn switch(&self, name: Name, default: bool) -> bool {
        self.get(name, Value::try_as_switch).unwrap_or(default)
    }

    fn role(&self) -> Option<Role> {
        self.get(Name::RoleOnStart, Value::try_as_role)
    }

    pub(super) fn path(&self, name: Name) -> Option<String> {
        self.get(name, Value::try_as_path)
    }

    fn listen(&self, cluster: Option<Cluster<'_>>, has_key: bool) -> Address {
        let default = || cluster.map_or_else(Address::default_listen, |cluster| cluster.listen(has_key));
        self.get(Name::Listen, Value::try_as_address).unwrap_or_else(default)
    }

    fn addresses(&self, name: Name) -> Vec<Address> {
        self.get(name, Value::try_as_addresses).unwrap_or_default()
    }

    /// The friends of a resource. `derived`: the settings that follow from the `node` lines, if there are any.
    fn friends(&self, derived: Option<&DerivedSettings>) -> Vec<Address> {
        let friends = self.addresses(Name::Friends);
        match derived {
            Some(derived) if self.own(Name::Friends).is_none() => derived.friends(friends),
            Some(_) if friends.iter().all(|friend| friend.text == "none") => Vec::new(),
            _ => friends,
        }
    }

    fn role_on_start(&self, derived: Option<&DerivedSettings>) -> Role {
        match derived {
            Some(derived) => derived.role(self.on_node().role(), self.role(), self.switch(Name::Failback, false)),
            None => self.role().unwrap_or(DEFAULT_ROLE_ON_START),
        }
    }

    /// Probes add up instead of overriding each other: those of the resource come first, then those of the node.
    fn probes(&self, name: Name) -> Vec<Probe> {
        self.0.into_iter().rev().flatten().flat_map(|section| section.probes(name)).cloned().collect()
    }

    /// The checks, and the reaction when one fails.
    fn checks(&self) -> (Vec<Probe>, CheckFailure) {
        let checks = self.probes(Name::Check);
        let reaction = self.get(Name::OnCheckFailure, Value::try_as_check_failure).filter(|_| !checks.is_empty());
        (checks, reaction.unwrap_or_default())
    }

    /// The path and content of the secret file, if the innermost secret comes from one.
    fn secret_file(&self) -> Option<(String, Secret)> {
        self.present()
            .find(|section| section.has_secret())?
            .setting(Name::SecretFile)?
            .value
            .clone()?
            .try_as_secret_file()
    }

    fn key(&self) -> Option<Key> {
        if let Some((_, secret)) = self.secret_file() {
            return Some(Key::new(DEFAULT_ALGORITHM, secret));
        }
        let section = self.present().find(|section| section.has_secret())?;
        let key = Self([section.keys.last(), Some(section), None, None]);
        let algorithm = key.get(Name::Algorithm, Value::try_as_algorithm).unwrap_or(DEFAULT_ALGORITHM);
        Some(Key::new(algorithm, key.get(Name::Secret, Value::try_as_secret)?))
    }
}
