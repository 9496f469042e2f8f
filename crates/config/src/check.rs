//! Checks of the syntax tree that do not depend on the node: names, duplicates, keys and counts.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Range;

use super::cluster::names_of;
use super::diagnostic::Problems;
use super::limits::{MAX_NAME_LEN, MAX_NODES, MAX_RESOURCES};
use super::line::SourceLine;
use super::params::{Name, Scope};
use super::problem::Problem;
use super::short_name;
use super::syntax::Section;
use super::value::{NodeLine, Value};

mod directories;
mod parts;
mod probes;
mod routes;
pub(super) mod unused;

pub(super) use unused::check as unused;

/// Checks the whole file.
pub(super) fn check(file: &Section, problems: &mut Problems) {
    check_node_lines(file, problems);
    if !file.has_lines {
        check_without_lines(file, problems);
    }
    check_nodes(file, Scope::TopNode, problems);
    check_keys(file, problems);
    parts::check(file, problems);
    directories::check(file, problems);
    routes::check(file, problems);
    let mut lines = BTreeMap::new();
    for resource in file.sections(Scope::Resource) {
        check_name(resource, problems);
        check_nodes(resource, Scope::ResourceNode, problems);
        check_node_references(file, resource, problems);
        check_keys(resource, problems);
        probes::check(resource, problems);
        if let Some(line) = record_name(&mut lines, resource, problems) {
            let problem = Problem::ResourceTwice { name: &resource.name, line };
            problems.report(resource.name_span.clone(), &problem);
        } else if lines.len() == MAX_RESOURCES + 1 {
            problems.report(resource.name_span.clone(), &Problem::TooManyResources);
        }
    }
    if lines.is_empty() && !file.damaged {
        problems.report(0..0, &Problem::NoResources);
    }
}

/// Records a section's name. Returns the line of an earlier section with the same name, if any.
fn record_name<'a>(
    lines: &mut BTreeMap<&'a str, usize>,
    section: &'a Section,
    problems: &Problems,
) -> Option<SourceLine> {
    if let Some(first) = lines.get(section.name.as_str()) {
        // The parser has already reported a section without a name.
        return (!section.name.is_empty()).then(|| problems.line(*first));
    }
    lines.insert(&section.name, section.keyword.start);
    None
}

fn check_name(section: &Section, problems: &mut Problems) {
    if section.name.len() > MAX_NAME_LEN {
        problems.report(section.name_span.clone(), &Problem::LongName);
    } else if section.scope == Scope::Resource && section.name == "all" {
        problems.report(section.name_span.clone(), &Problem::NameAll);
    }
}

fn check_nodes(parent: &Section, place: Scope, problems: &mut Problems) {
    let mut lines = BTreeMap::new();
    for section in parent.sections(place) {
        check_name(section, problems);
        if let Some(line) = record_name(&mut lines, section, problems) {
            let problem = Problem::NodeTwice { name: &section.name, line };
            problems.report(section.name_span.clone(), &problem);
        } else if lines.len() == MAX_NODES + 1 {
            problems.report(section.name_span.clone(), &Problem::TooManyNodes);
        }
    }
}

/// Checks that the `node` and `witness` lines have unique names and addresses.
fn check_node_lines(file: &Section, problems: &mut Problems) {
    let mut names: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, line) in file.node_lines.iter().enumerate() {
        if line.name.len() > MAX_NAME_LEN {
            problems.report(line.name_span.clone(), &Problem::LongName);
        }
        if index == MAX_NODES {
            problems.report(line.name_span.clone(), &Problem::TooManyLines);
            return;
        }
        if let Some(first) = names.insert(&line.name, line.name_span.start) {
            let problem = Problem::LineTwice { name: &line.name, line: problems.line(first) };
            problems.report(line.name_span.clone(), &problem);
            continue;
        }
        for (path, span) in line.address.paths().zip(&line.address_spans) {
            let has_it = |other: &&NodeLine| other.address.paths().any(|other| other.is_same_host(path));
            if let Some(other) = file.node_lines.iter().take(index).find(has_it) {
                let problem = Problem::SameAddress { name: &line.name, other: &other.name };
                problems.report(span.clone(), &problem);
            }
        }
    }
    let is_valid = !file.damaged && !file.node_lines.is_empty();
    if is_valid && file.node_lines.iter().all(|line| line.is_witness) {
        problems.report(0..0, &Problem::OnlyWitnesses);
    }
}

/// Checks that every node named in a resource has a `node` or `witness` line.
fn check_node_references(file: &Section, resource: &Section, problems: &mut Problems) {
    let find = |name: &str| file.node_lines.iter().find(|line| line.name == name);
    if !file.has_lines {
        return check_without_lines(resource, problems);
    }
    let runs = resource.setting(Name::Nodes);
    let mut seen = BTreeSet::new();
    let named = runs.and_then(|runs| if let Some(Value::Names(names)) = &runs.value { Some(names) } else { None });
    for (name, span) in named.into_iter().flatten() {
        match find(name) {
            _ if !seen.insert(name) => problems.report(span.clone(), &Problem::AddressTwice(name)),
            Some(line) if line.is_witness => problems.report(span.clone(), &Problem::WitnessRuns { name }),
            Some(_) => {}
            None => report_unknown_node(file, name, span, problems),
        }
    }
    for section in resource.sections(Scope::ResourceNode) {
        if !has_node_line(file, &section.name) {
            report_unknown_node(file, &section.name, &section.name_span, problems);
        }
    }
}

/// Reports settings that are only valid together with `node` lines.
fn check_without_lines(section: &Section, problems: &mut Problems) {
    for setting in [Name::Nodes, Name::Failback].into_iter().filter_map(|name| section.setting(name)) {
        problems.report(setting.span.clone(), &Problem::WithoutLines(setting.parameter.keyword));
    }
}

/// Whether a `node` or `witness` line matches `name`. Either side may use the full name while the other uses the short
/// one.
fn has_node_line(file: &Section, name: &str) -> bool {
    let is_same = |line: &str| line == name || line == short_name(name) || short_name(line) == name;
    file.node_lines.iter().any(|line| is_same(&line.name))
}

fn report_unknown_node(file: &Section, name: &str, span: &Range<usize>, problems: &mut Problems) {
    // A faulty line or a section without a name has already been reported.
    if !file.damaged && !name.is_empty() {
        problems.report(span.clone(), &Problem::NotInLines { name, nodes: names_of(file) });
    }
}

fn check_keys(parent: &Section, problems: &mut Problems) {
    for key in parent.keys.iter().filter(|key| !key.damaged) {
        for (name, keyword) in [(Name::Algorithm, "algorithm"), (Name::Secret, "secret")] {
            if key.setting(name).is_none() {
                problems.report(key.keyword.clone(), &Problem::IncompleteKey(keyword));
            }
        }
    }
    if let (Some(secret), Some(_)) = (parent.setting(Name::Secret), parent.keys.first()) {
        problems.report(secret.span.clone(), &Problem::TwoSecrets);
    }
    if let Some(file) = parent.setting(Name::SecretFile)
        && (parent.setting(Name::Secret).is_some() || !parent.keys.is_empty())
    {
        problems.report(file.span.clone(), &Problem::SecretAndFile);
    }
    for duplicate in parent.keys.iter().skip(1) {
        let line = problems.line(parent.keys.first().map_or(0, |first| first.keyword.start));
        problems.report(duplicate.keyword.clone(), &Problem::Twice { word: "key", list: false, line });
    }
}
