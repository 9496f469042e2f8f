//! Warns of sections and settings that are valid but can have no effect where they stand. A default that every resource
//! overrides is not reported, because it is there for the next resource.

use alloc::collections::BTreeSet;

use super::super::cluster::names_of;
use super::super::diagnostic::Problems;
use super::super::limits::{DEFAULT_FENCE_DELAY, DEFAULT_FENCE_TIMEOUT, MAX_NODES};
use super::super::params::{Name, Scope};
use super::super::problem::Problem;
use super::super::syntax::{Section, Setting};
use super::super::value::Value;
use super::super::{NodeName, short_name};
use crate::types::Role;

/// Checks the whole file. After an error the tree may be incomplete, so nothing is reported then.
pub(in super::super) fn check(file: &Section, node: &NodeName, problems: &mut Problems) {
    if problems.has_errors() || file.resources.is_empty() {
        return;
    }
    check_names(file, node.as_str(), problems);
    check_overridden(file, problems);
    check_scripts(file, problems);
    check_fencing(file, problems);
    check_failback(file, problems);
    check_reaction(file, problems);
}

fn no_effect(setting: &Setting, why: &'static str, problems: &mut Problems) {
    problems.report(setting.span.clone(), &Problem::NoEffect { word: setting.parameter.keyword, why });
}

/// `on` sections that apply to no node, or that miss this host by its domain.
fn check_names(file: &Section, node: &str, problems: &mut Problems) {
    let in_resources = || file.resources.iter().flat_map(|resource| &resource.node_sections);
    let nodes: BTreeSet<&str> = if file.has_lines {
        names_of(file).into_iter().collect()
    } else {
        in_resources().map(|section| section.name.as_str()).collect()
    };
    let short_names: BTreeSet<&str> = nodes.iter().map(|name| short_name(name)).collect();
    for section in file.node_sections.iter().take(MAX_NODES).chain(in_resources()) {
        let name = section.name.as_str();
        if nodes.contains(name) || name == node || short_names.contains(name) {
            continue;
        }
        if !nodes.contains(short_name(name)) {
            let problem = Problem::SectionForUnknownNode { name, nodes: nodes.iter().copied().collect() };
            problems.report(section.name_span.clone(), &problem);
        } else if short_name(name) == short_name(node) {
            problems.report(section.name_span.clone(), &Problem::SectionNameMismatch { node });
        }
    }
}

/// A setting of a resource wins over one in a top-level `on` section, although that looks more specific.
fn check_overridden(file: &Section, problems: &mut Problems) {
    for setting in file.node_sections.iter().flat_map(|section| &section.settings) {
        let name = setting.parameter.name;
        // These two also apply to the daemon as a whole.
        if !matches!(name, Name::Friends | Name::Notify) && file.resources.iter().all(|it| it.setting(name).is_some()) {
            no_effect(setting, "every resource overrides it; move it into `on` inside the resource", problems);
        }
    }
}

fn check_scripts(file: &Section, problems: &mut Problems) {
    if let Some(exec) = file.setting(Name::Exec).filter(|_| file.resources.iter().all(|resource| resource.has_parts)) {
        no_effect(exec, "a resource with parts does not inherit `exec`; list the script among its parts", problems);
    }
    for resource in
        file.resources.iter().filter(|resource| resource.has_parts && resource.setting(Name::Exec).is_none())
    {
        for pidfile in resource.with_nodes().filter_map(|section| section.setting(Name::Pidfile)) {
            no_effect(
                pidfile,
                "it applies to the process that an `exec` script starts, and the resource has no script",
                problems,
            );
        }
    }
}

fn check_fencing(file: &Section, problems: &mut Problems) {
    let has_fence = |section: &Section| section.with_nodes().any(|section| section.setting(Name::Fence).is_some());
    if has_fence(file) || !file.fence_agents.is_empty() {
        return;
    }
    // `dump` writes the defaults, and its output must read without warnings.
    let needs_fence = |setting: &&Setting| match (setting.parameter.name, &setting.value) {
        (Name::FenceTimeout, Some(Value::Duration(limit))) => *limit != DEFAULT_FENCE_TIMEOUT,
        (Name::FenceDelay, Some(Value::Duration(delay))) => *delay != DEFAULT_FENCE_DELAY,
        (Name::FenceShared, Some(Value::Switch(is_on))) => *is_on,
        _ => false,
    };
    let top = (!file.resources.iter().any(has_fence)).then_some(file);
    let unfenced = file.resources.iter().filter(|resource| !has_fence(resource)).chain(top);
    for setting in unfenced.flat_map(Section::with_nodes).flat_map(|section| &section.settings).filter(needs_fence) {
        no_effect(setting, "no `fence` script is set", problems);
    }
}

/// `on_check_failure` where no `check` line could trigger it.
fn check_reaction(file: &Section, problems: &mut Problems) {
    let has_check =
        |section: &Section| section.with_nodes().any(|section| section.probes(Name::Check).next().is_some());
    let top = (!file.resources.iter().any(has_check)).then_some(file);
    let unchecked = file.resources.iter().filter(|resource| !has_check(resource)).chain(top);
    for setting in unchecked.flat_map(Section::with_nodes).filter_map(|section| section.setting(Name::OnCheckFailure)) {
        no_effect(setting, "there is no `check` line that it applies to", problems);
    }
}

/// `failback on` gives the first node the role primary, unless `role_on_start` names another role.
fn check_failback(file: &Section, problems: &mut Problems) {
    const WHY: &str = "`role_on_start` sets the role of the first node instead; leave out one of them";
    let is_on = |setting: &&Setting| matches!(setting.value, Some(Value::Switch(true)));
    let has_other_role = |resource: &Section| {
        let role = resource.setting(Name::RoleOnStart).or_else(|| file.setting(Name::RoleOnStart));
        role.is_some_and(|role| !matches!(role.value, Some(Value::Role(Role::Primary))))
    };
    let top = file.sections(Scope::Resource).all(has_other_role).then_some(file);
    for section in file.resources.iter().filter(|resource| has_other_role(resource)).chain(top) {
        if let Some(failback) = section.setting(Name::Failback).filter(is_on) {
            no_effect(failback, WHY, problems);
        }
    }
}
