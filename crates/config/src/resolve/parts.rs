//! Resolves what runs a resource on one node: its script or parts, and how they replicate.

use alloc::borrow::ToOwned as _;
use alloc::string::String;
use alloc::vec::Vec;

use super::super::diagnostic::Problems;
use super::super::limits::DEFAULT_MAX_LAG;
use super::super::params::Name;
use super::super::problem::Problem;
use super::super::program::{Part, Program};
use super::super::syntax::{PartLine, Section};
use super::super::value::Value;
use super::super::{Replication, ReplicationMode};
use super::super::{cluster, short_name};
use super::{Layers, drbd, node_names};
use crate::types::Role;

/// The resource's parts, including its own `exec` script. Without parts, the innermost `exec` script.
pub(super) fn program(section: &Section, layers: &Layers<'_>) -> Program {
    let database = databases(section).next();
    let script_replicates = database.is_none() && section.setting(Name::Replication).is_some();
    if !section.has_parts {
        return match layers.path(Name::Exec) {
            path if script_replicates => Program::Parts([Part::ReplicatedExec(path.unwrap_or_default())].into()),
            None if has_only_requirements(section) => Program::Parts(Vec::new()),
            path => Program::Script(path.unwrap_or_default()),
        };
    }
    let script = section.setting(Name::Exec).and_then(|setting| {
        let path = setting.value.clone()?.try_as_path()?;
        Some((setting.span.start, if script_replicates { Part::ReplicatedExec(path) } else { Part::Exec(path) }))
    });
    let [own, ..] = layers.0;
    // Each line replaces one line only, because a link-local address may be on several interfaces.
    let mut unused: Vec<&PartLine> = own.into_iter().flat_map(|own| &own.parts).collect();
    let on_this_node = |line: &PartLine| {
        let replacement = unused.iter().position(|own| own.part.replaces(&line.part)).map(|at| unused.remove(at));
        (line.keyword.start, replacement.unwrap_or(line).part.clone())
    };
    let lines = section.parts.iter().filter(|line| !line.part.is_database()).chain(database);
    let mut parts: Vec<(usize, Part)> = lines.map(on_this_node).chain(script).collect();
    parts.sort_by_key(|(start, _)| *start);
    let at_start = || section.server_lines.iter().map(|(line, _)| line).filter(|line| line.needs_restart());
    Program::Parts(parts.into_iter().map(|(_, part)| part.with_server_lines(at_start())).collect())
}

/// Whether the resource has `require` lines and no script of its own.
pub(super) fn has_only_requirements(section: &Section) -> bool {
    section.with_nodes().any(|section| section.probes(Name::Require).next().is_some())
        && section.with_nodes().all(|section| section.setting(Name::Exec).is_none())
        && section.setting(Name::Replication).is_none()
}

/// The lines of replicating parts in a section, then those of its `on` sections.
fn databases(section: &Section) -> impl Iterator<Item = &PartLine> {
    section.with_nodes().flat_map(|section| &section.parts).filter(|line| line.part.is_database())
}

/// The first `directory` line, if no database or script replicates beside it.
fn directory_alone(section: &Section) -> Option<&PartLine> {
    let script_replicates = section.setting(Name::Exec).is_some() && section.setting(Name::Replication).is_some();
    let first = section.parts.iter().find(|line| line.part.has_files());
    first.filter(|_| databases(section).next().is_none() && !script_replicates)
}

/// The line that determines the mode of replication.
fn main_line(section: &Section) -> Option<&PartLine> {
    databases(section).next().or_else(|| directory_alone(section))
}

/// The replication settings, which do not depend on the node.
pub(super) fn replication(file: &Section, section: &Section) -> Option<Replication> {
    let layers = Layers([None, Some(section), None, None]);
    let written = layers.get(Name::Replication, Value::try_as_replication);
    let mode = match main_line(section).map(|line| line.part.properties().replication_modes) {
        Some(modes) => written.filter(|mode| modes.contains(mode)).or(modes.first().copied())?,
        None => written?,
    };
    let max_lag = layers.get(Name::MaxLag, Value::try_as_size).filter(|_| mode == ReplicationMode::Async);
    let (data_nodes, named) =
        (data_nodes(file, section), layers.get(Name::ReplicaOnly, Value::try_as_names).unwrap_or_default());
    let replica_only = data_nodes.iter().filter(|node| named.iter().any(|(name, _)| name == *node)).cloned().collect();
    let server_lines = section.server_lines.iter().map(|(line, _)| line.clone()).collect();
    let (max_lag, pins_only_copy) =
        (max_lag.unwrap_or(DEFAULT_MAX_LAG), !layers.switch(Name::OnlyCopyNeedsQuorum, !file.has_lines));
    Some(Replication { server_lines, mode, max_lag, data_nodes, replica_only, pins_only_copy })
}

/// The `on` section of a node. Either side may use the full name while the other uses the short one.
fn section_of<'a>(parent: &'a Section, node: &str) -> Option<&'a Section> {
    let is_similar = |own: &&Section| own.name == short_name(node) || short_name(&own.name) == node;
    parent.node_sections.iter().find(|own| own.name == node).or_else(|| parent.node_sections.iter().find(is_similar))
}

/// The nodes that are not witnesses.
pub(super) fn data_nodes(file: &Section, section: &Section) -> Vec<String> {
    let eligible = cluster::eligible_nodes(&file.node_lines, section);
    let has_data = |node: &&str| {
        let layers = Layers([section_of(section, node), Some(section), section_of(file, node), Some(file)]);
        if file.has_lines && !eligible.iter().any(|line| line.name == *node) {
            return layers.on_node().role().is_some_and(|role| matches!(role, Role::Primary | Role::Secondary));
        }
        layers.role() != Some(Role::Witness)
    };
    let nodes = if file.has_lines { cluster::names_of(file) } else { node_names(section).collect() };
    nodes.into_iter().filter(has_data).map(str::to_owned).collect()
}

fn check_replica_only(file: &Section, section: &Section, problems: &mut Problems) {
    let Some(setting) = section.setting(Name::ReplicaOnly) else { return };
    let (Some(Value::Names(names)), Some(found)) = (&setting.value, replication(file, section)) else {
        let why = "it applies only to a resource that replicates";
        return problems.report(setting.span.clone(), &Problem::NoEffect { word: "replica_only", why });
    };
    for (name, span) in names.iter().filter(|(name, _)| !found.data_nodes.contains(name)) {
        problems.report(span.clone(), &Problem::NotADataNode(name));
    }
    if found.data_nodes.len() <= found.replica_only.len() + usize::from(found.mode == ReplicationMode::Strict) {
        problems.report(setting.span.clone(), &Problem::TooManyReplicaOnly);
    }
}

fn check_directories(file: &Section, section: &Section, problems: &mut Problems) {
    let Some(first) = section.parts.iter().find(|line| line.part.has_files()) else { return };
    if !file.has_secret() && !section.has_secret() {
        problems.report(first.keyword.clone(), &Problem::PartNeedsSecret("directory"));
    }
    if let Some(lag) = section.setting(Name::MaxLag).filter(|_| directory_alone(section).is_some()) {
        let why = "the limit for files is a time, as in `directory PATH max_lag=30s`";
        problems.report(lag.span.clone(), &Problem::NoEffect { word: "max_lag", why });
    }
}

/// Reports replication settings that contradict each other or the parts.
pub(super) fn check(file: &Section, section: &Section, problems: &mut Problems) {
    if section.with_nodes().any(|section| section.damaged) {
        return;
    }
    check_replica_only(file, section, problems);
    check_directories(file, section, problems);
    let written = section.setting(Name::Replication);
    let mode = replication(file, section).map(|replication| replication.mode);
    if let Some(lag) = section.setting(Name::MaxLag).filter(|_| mode != Some(ReplicationMode::Async)) {
        let why = "it applies only to `replication async`";
        problems.report(lag.span.clone(), &Problem::NoEffect { word: "max_lag", why });
    }
    if let Some(setting) = section.setting(Name::OnlyCopyNeedsQuorum).filter(|_| mode.is_none()) {
        let why = "it applies only to a resource that replicates";
        problems.report(setting.span.clone(), &Problem::NoEffect { word: "only_copy_needs_quorum", why });
    }
    if let Some((_, span)) = section.server_lines.first()
        && !databases(section)
            .any(|line| matches!(line.part, Part::Replicated { kind, .. } if kind.row().takes_server_lines))
    {
        problems
            .report(span.clone(), &Problem::InvalidServerLine("this line needs a `postgresql` line in its resource"));
    }
    let Some(first) = main_line(section) else {
        if let Some(setting) = written.filter(|_| section.has_parts && section.setting(Name::Exec).is_none()) {
            problems.report(setting.span.clone(), &Problem::NothingReplicates);
        }
        return;
    };
    for any in section.with_nodes() {
        let lines = any.parts.iter().filter(|line| line.part.is_database()).enumerate();
        for (_, line) in lines.filter(|(at, line)| *at > 0 || !line.part.replaces(&first.part)) {
            problems.report(line.keyword.clone(), &Problem::TwoReplicatingParts);
        }
    }
    let Part::Replicated { kind, .. } = first.part else { return };
    if let Some((setting, (why, hint))) = written.zip(kind.row().unsupported_mode)
        && matches!(setting.value, Some(Value::Replication(written)) if Some(written) != mode)
    {
        problems.report(setting.span.clone(), &Problem::UnsupportedMode { why, hint });
    }
    if first.part.has_files() {
        return;
    }
    if let Some(replication) = replication(file, section) {
        drbd::check(file, section, first, &replication, problems);
    }
    if first.part.properties().needs_secret && !file.has_secret() && !section.has_secret() {
        problems.report(first.keyword.clone(), &Problem::PartNeedsSecret(kind.keyword()));
    }
    let has_database = |any: &Section| any.parts.iter().any(|line| line.part.is_database());
    for node in data_nodes(file, section).iter().filter(|_| !has_database(section)) {
        if !section_of(section, node).is_some_and(has_database) {
            problems.report(first.keyword.clone(), &Problem::NoDatabaseOn { node });
        }
    }
}
