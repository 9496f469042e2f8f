//! Predicts what a reload would do to the resources running here. The daemon identifies a resource by its name and its
//! script or parts, so changing either stops it. Changes nothing.

use std::collections::{HashMap, HashSet};

use hastmon_core::config::{AddressChange, Config, Resource};
use hastmon_core::pause::renamed_too_early;
use hastmon_core::wire::reply::{Entry, ResourceStatus};

use super::Findings;

/// Why a reload would stop a resource that runs here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopCause {
    /// The resource is no longer in the configuration.
    Removed,
    /// The script or parts have changed. A paused resource is stopped when the pause ends.
    Changed { is_paused: bool },
}

/// Why a reload would stop the resource here, if it would. `new` is its definition in the edited configuration.
/// Resources running on other nodes are ignored.
pub(crate) fn stop_cause(new: Option<&Resource>, status: &ResourceStatus) -> Option<StopCause> {
    let detail = status.detail.as_ref().filter(|detail| detail.runs_on.as_ref() == Some(&detail.node))?;
    match new {
        None => Some(StopCause::Removed),
        Some(new) => {
            (!new.exec.is_shown_as(&status.exec)).then_some(StopCause::Changed { is_paused: detail.pause.is_some() })
        }
    }
}

/// The names of the resources that a reload would stop here.
pub(super) fn stopped(config: &Config, entries: &[Entry<ResourceStatus>]) -> Vec<String> {
    let stops = |entry: &&Entry<ResourceStatus>| {
        entry.outcome.as_ref().is_ok_and(|status| stop_cause(config.resource(&entry.resource), status).is_some())
    };
    entries.iter().filter(stops).map(|entry| entry.resource.clone()).collect()
}

/// Reports the effects of a reload. `file`: the path of the edited configuration. `entries`: the daemon's status of all
/// resources.
pub(super) fn check(file: &str, config: &Config, entries: &[Entry<ResourceStatus>], found: &mut Findings) {
    let by_name: HashMap<&String, &Resource> =
        config.resources.iter().map(|resource| (&resource.name, resource)).collect();
    let added = added_by_definition(config, entries);
    for Entry { resource: name, outcome } in entries {
        let Ok(status) = outcome else { continue };
        let edited = by_name.get(name).copied();
        let renamed = added.get(&status.exec).copied().filter(|_| edited.is_none());
        if let (Some(detail), Some(resource)) = (&status.detail, edited) {
            let known: Vec<&String> = detail.nodes.iter().map(|node| &node.node).collect();
            let new = resource.nodes.iter().filter(|node| !known.is_empty() && !known.contains(node));
            new.for_each(|new| found.warning(added_warning(name, new, resource.nodes.len())));
        }
        match stop_cause(edited, status) {
            Some(StopCause::Removed) => found.warning(removed_warning(file, name, renamed)),
            Some(StopCause::Changed { .. })
                if edited.is_some_and(|new| AddressChange::is_enough(&status.exec, &new.exec)) => {}
            Some(StopCause::Changed { is_paused }) => found.warning(changed_warning(file, name, is_paused)),
            None => why_not_rename(name, status, renamed).into_iter().for_each(|why| found.error(why)),
        }
    }
}

/// Why a reload that renames this resource would be refused.
fn why_not_rename(name: &str, status: &ResourceStatus, renamed: Option<&Resource>) -> Option<String> {
    Some(renamed_too_early(name, &renamed?.name, status.detail.as_ref()?.renames_first.as_ref()?))
}

/// The warning for a new node, which counts towards the majority as soon as it is configured, even if it is not
/// running.
fn added_warning(name: &str, new: &str, nodes: usize) -> String {
    let may_fail = match (nodes - 1).saturating_sub(nodes / 2 + 1) {
        0 => "no other node may fail".to_string(),
        more => format!("no more than {more} others may fail"),
    };
    format!(
        "{name}: {new} is a new node. Copy this configuration to {new} and start hastmon there, then run hastmonctl \
         reload here: after the reload, {may_fail} until {new} has joined"
    )
}

/// The new resources in the configuration, by their script or parts as a daemon of any version shows them. One that
/// matches a removed resource suggests a rename.
fn added_by_definition<'a>(config: &'a Config, entries: &[Entry<ResourceStatus>]) -> HashMap<String, &'a Resource> {
    let known: HashSet<&String> = entries.iter().map(|entry| &entry.resource).collect();
    // In reverse, so that the first of several equal definitions remains.
    let added = config.resources.iter().rev().filter(|resource| !known.contains(&resource.name));
    added
        .flat_map(|resource| [(resource.exec.to_string(), resource), (resource.exec.beta_display(), resource)])
        .collect()
}

fn removed_warning(file: &str, name: &str, renamed: Option<&Resource>) -> String {
    let what = format!("{name}: runs here, but is no longer in {file}: hastmonctl reload stops it");
    match renamed.map(|resource| &resource.name) {
        None => format!(
            "{what}, even while it is paused, and a node that still has it configured may then start it. To keep it \
             running here, put it back first"
        ),
        // The order matters: otherwise the other nodes would take it over under the old name and interrupt it a second
        // time.
        Some(new) => format!(
            "{what}. {new} is new and has the same definition, so this looks like a rename, which interrupts the \
             resource. Restore the name {name}; or, to have only one interruption, run hastmonctl pause {name} \
             first, then hastmonctl reload here, and reload the other nodes only when hastmonctl status no longer \
             shows {name} here"
        ),
    }
}

fn changed_warning(file: &str, name: &str, is_paused: bool) -> String {
    let what = format!("{name}: runs here with a different script or different parts than in {file}");
    if is_paused {
        return format!("{what}: after hastmonctl reload, it is restarted when the pause ends");
    }
    format!(
        "{what}: hastmonctl reload restarts it. To postpone the restart until hastmonctl resume {name}, run \
         hastmonctl pause {name} first"
    )
}
