//! Rewrites a configuration as the shortest text that means the same on every node, including its secrets.
//!
//! This module knows no defaults. It writes a draft, loads it as each node would, and adds every setting that differs
//! from the input. A final comparison of the whole result guarantees that the meaning is unchanged.

mod addresses;
mod draft;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use zeroize::Zeroizing;

use super::diagnostic::{Diagnostic, Problems};
use super::dump;
use super::params::{Name, PARAMETERS, Scope};
use super::problem::Severity;
use super::resolve;
use super::syntax::{Section, tree};
use super::{Config, ConfigFiles, NodeName, Resource, SharedSettings, load_files};
use draft::Draft;

/// A shortened configuration.
#[derive(Debug)]
pub struct ShortConfig {
    /// The text to install, with secrets.
    pub with_secrets: Zeroizing<String>,
    /// The text to display, with secrets masked.
    pub masked: String,
    /// Whether the text has `node` lines. It has none if the nodes' addresses cannot be inferred, or if resources have
    /// different nodes.
    pub has_lines: bool,
}

/// Why a configuration could not be shortened.
#[derive(Debug)]
pub enum ShortenError {
    /// The file has errors on the named node.
    Invalid(String, Vec<Diagnostic>),
    /// No equivalent text was found.
    NotEquivalent,
}

/// A configuration as resolved on every node.
struct ResolvedCluster {
    nodes: Vec<Config>,
    /// Each resource as resolved without `on` sections.
    common: Vec<Resource>,
}

/// Settings whose defaults depend on other settings, in two rounds: the second depends on the first. All other settings
/// are written before them.
const DEPENDENT: [&[Name]; 2] = [
    &[Name::RoleOnStart, Name::Priority, Name::Remote, Name::Friends, Name::Notify, Name::StopTimeout],
    &[
        Name::Lease,
        Name::Timeout,
        Name::FenceShared,
        Name::MaxLag,
        Name::ReplicaOnly,
        Name::OnlyCopyNeedsQuorum,
        Name::PrimaryNeedsPeer,
    ],
];

/// Settings that decide whether a resource has a script or parts. Other defaults depend on that, so these come first.
const LEADING: [&[Name]; 2] = [&[Name::Replication], &[Name::Exec]];

/// Daemon-wide settings.
const DAEMON_SETTINGS: [Name; 14] = [
    Name::Control,
    Name::Listen,
    Name::Statedir,
    Name::History,
    Name::Metrics,
    Name::Http,
    Name::RemoteApply,
    Name::ApplyKey,
    Name::ControlGroup,
    Name::Realtime,
    Name::HardwareWatchdog,
    Name::MaxHooks,
    Name::Notify,
    Name::Friends,
];

/// Rewrites a configuration in its shortest form.
///
/// # Errors
/// If it has errors on one of its nodes, or no equivalent text is found.
pub fn short(files: &ConfigFiles) -> Result<ShortConfig, ShortenError> {
    let file = tree(files);
    let names = names(&file);
    for name in &names {
        let outcome = load_files(files, name);
        if outcome.config.is_none() {
            let errors = outcome.diagnostics.into_iter().filter(|found| found.severity == Severity::Error);
            return Err(ShortenError::Invalid(name.as_str().into(), errors.collect()));
        }
    }
    let wanted = ResolvedCluster::of(&file, &names);
    let with_lines = addresses::lines(&file, &wanted).map(|lines| Draft::new(&wanted, lines));
    for draft in with_lines.into_iter().chain([Draft::new(&wanted, Vec::new())]) {
        if let Some(short) = write(draft, &wanted, &names, files) {
            return Ok(short);
        }
    }
    Err(ShortenError::NotEquivalent)
}

/// Completes a draft; `None` if the result is not equivalent to `wanted`.
fn write(mut draft: Draft, wanted: &ResolvedCluster, names: &[NodeName], input: &ConfigFiles) -> Option<ShortConfig> {
    draft.write_keys(wanted);
    draft.write_daemon(wanted, &read(&draft, names, input));
    let has_round = |name: Name| LEADING.iter().chain(&DEPENDENT).any(|round| round.contains(&name));
    let has_value = |name: Name| !matches!(name, Name::Nodes | Name::Failback | Name::Secret | Name::Key | Name::On);
    let of_resource = PARAMETERS.iter().filter(|parameter| parameter.is_allowed(Scope::Resource));
    let others: Vec<Name> =
        of_resource.map(|parameter| parameter.name).filter(|name| has_value(*name) && !has_round(*name)).collect();
    for round in LEADING.into_iter().chain([others.as_slice()]).chain(DEPENDENT) {
        let found = read(&draft, names, input);
        round.iter().for_each(|name| draft.write_setting(*name, wanted, &found));
    }
    let text = draft.text(false);
    let files = input.with_text(text.clone());
    let is_same = names
        .iter()
        .zip(&wanted.nodes)
        .all(|(name, wanted)| load_files(&files, name).config.is_some_and(|found| is_same(wanted, &found)));
    is_same.then(|| ShortConfig {
        with_secrets: text,
        masked: String::clone(&draft.text(true)),
        has_lines: draft.has_lines(),
    })
}

fn read(draft: &Draft, names: &[NodeName], input: &ConfigFiles) -> ResolvedCluster {
    ResolvedCluster::of(&tree(&input.with_text(draft.text(false))), names)
}

/// Whether both configurations are equivalent on this node, and nodes using them would report no difference to each
/// other.
fn is_same(one: &Config, other: &Config) -> bool {
    let bare = |config: &Config| {
        let mut config = config.clone();
        config.resources.iter_mut().for_each(|resource| {
            // Shared settings are compared below. The inferred addresses are not settings of this node.
            (resource.shared, resource.own_addresses) = (SharedSettings::default(), Vec::new());
            resource.peer_names.clear();
            resource.pair.primary_needs_peer = Some(resource.pair_mode().is_none());
        });
        config
    };
    let agree = |(one, other): (&Resource, &Resource)| one.shared.differences(&other.shared).next().is_none();
    bare(one) == bare(other) && one.resources.iter().zip(&other.resources).all(agree)
}

impl ResolvedCluster {
    fn of(file: &Section, names: &[NodeName]) -> Self {
        // Problems are ignored here; the caller checks for errors separately.
        let mut problems = Problems::new("", &[]);
        let nodes = names.iter().map(|name| resolve::resolve(file, name, &mut problems)).collect();
        let common = file.sections(Scope::Resource).map(|section| resolve::resolve_common(file, section)).collect();
        Self { nodes, common }
    }

    /// A resource on a node.
    fn on(&self, node: &str, resource: usize) -> Option<&Resource> {
        self.nodes.iter().find(|config| config.node == node)?.resources.get(resource)
    }

    /// The value of a resource's setting on each node.
    fn values(&self, resource: usize, name: Name) -> Vec<Option<String>> {
        let of = |config: &Config| dump::value_in_effect(config.resources.get(resource)?, name);
        self.nodes.iter().map(of).collect()
    }
}

/// All nodes named in `node` and `witness` lines, or else in resources, in file order.
fn names(file: &Section) -> Vec<NodeName> {
    let lines = file.node_lines.iter().map(|line| line.name.as_str());
    let sections = file.sections(Scope::Resource).flat_map(|resource| resource.sections(Scope::ResourceNode));
    let sections = sections.filter(|_| !file.has_lines).map(|section| section.name.as_str());
    let mut seen = BTreeSet::new();
    lines.chain(sections).filter(|name| seen.insert(*name)).filter_map(|name| NodeName::new(name).ok()).collect()
}
