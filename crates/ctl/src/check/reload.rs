//! Asks the daemon what a reload would interrupt here, and words the warnings. Changes nothing.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use hastmon_cluster::call::{RELOAD_PLAN, json_of, op, with_json};
use hastmon_core::config::{AddressChange, Config, Resource};
use hastmon_core::pause::renamed_too_early;
use hastmon_core::preview::{Effect, Preview};
use hastmon_core::reload_plan::Definition;
use hastmon_core::wire::reply::{Entry, ResourceStatus};

use super::Remarks;
use crate::client::{REPLY_TIMEOUT, call};

/// The daemon's plan for a reload with `config`, or its refusal. `entries`: its status of all resources.
pub(crate) fn plan(control: &Path, config: &Config, entries: &[Entry<ResourceStatus>]) -> Result<Preview, String> {
    let reply = call(control, None, &with_json(op(RELOAD_PLAN), &Definition::all(config)), REPLY_TIMEOUT);
    reply.and_then(|reply| json_of(&reply)).unwrap_or_else(|why| {
        log::debug!("the effects of a reload are estimated from the status: {why}");
        estimate(config, entries)
    })
}

/// Estimates the plan for a user who may only read the status. The status masks passwords, so their change is missed.
fn estimate(config: &Config, entries: &[Entry<ResourceStatus>]) -> Result<Preview, String> {
    let (wanted, added) = (by_name(config), added_by_definition(config, entries));
    let mut plan = Preview::default();
    for Entry { resource: name, outcome } in entries {
        let Ok(ResourceStatus { exec, detail: Some(detail), .. }) = outcome else { continue };
        if let Some(new) = added.get(exec).filter(|_| !wanted.contains_key(name)) {
            if let Some(holder) = &detail.renames_first {
                return Err(renamed_too_early(name, &new.name, holder));
            }
            plan.renames.insert(name.clone(), new.name.clone());
        }
        let effect = match wanted.get(name) {
            _ if detail.runs_on.as_ref() != Some(&detail.node) => continue,
            None => Effect::Stopped,
            Some(new) if new.exec.to_string() == *exec => continue,
            Some(_) if detail.pause.is_some() => Effect::AfterPause,
            Some(new) if AddressChange::is_enough(exec, &new.exec) => Effect::Readdressed,
            Some(_) => Effect::Restarted,
        };
        plan.effects.insert(name.clone(), effect);
    }
    Ok(plan)
}

fn by_name(config: &Config) -> HashMap<&String, &Resource> {
    config.resources.iter().map(|resource| (&resource.name, resource)).collect()
}

/// Reports the plan for the edited configuration `file`. Returns the resources that would be interrupted here.
pub(super) fn report(file: &str, plan: Result<Preview, String>, found: &mut Remarks) -> Vec<String> {
    let plan = plan.map_err(|why| found.error(why)).unwrap_or_default();
    let mut interrupted = Vec::new();
    for (name, effect) in plan.effects {
        match effect {
            Effect::Stopped => found.warning(removed_warning(file, &name, plan.renames.get(&name))),
            Effect::Restarted | Effect::AfterPause => {
                found.warning(changed_warning(file, &name, effect == Effect::AfterPause))
            }
            // Clients of a removed address are cut off.
            Effect::Readdressed => {}
            Effect::Changed | Effect::Added | Effect::Started | Effect::Removed | Effect::MustMove => continue,
        }
        interrupted.push(name);
    }
    for (name, effect) in plan.copies {
        found.warning(format!("{name}: with hastmonctl reload, its database server here will {}", effect.describe()));
    }
    interrupted
}

/// Warns of the nodes that `config` adds.
pub(super) fn check_new_nodes(config: &Config, entries: &[Entry<ResourceStatus>], found: &mut Remarks) {
    let wanted = by_name(config);
    for Entry { resource: name, outcome } in entries {
        if let (Ok(ResourceStatus { detail: Some(detail), .. }), Some(resource)) = (outcome, wanted.get(name)) {
            let known: Vec<&String> = detail.nodes.iter().map(|node| &node.node).collect();
            let new = resource.nodes.iter().filter(|node| !known.is_empty() && !known.contains(node));
            new.for_each(|new| found.warning(added_warning(name, new, resource.nodes.len())));
        }
    }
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

/// The new resources in the configuration, by their script or parts as the daemon shows them. One that
/// matches a removed resource suggests a rename.
fn added_by_definition<'a>(config: &'a Config, entries: &[Entry<ResourceStatus>]) -> HashMap<String, &'a Resource> {
    let known: HashSet<&String> = entries.iter().map(|entry| &entry.resource).collect();
    // In reverse, so that the first of several equal definitions remains.
    let added = config.resources.iter().rev().filter(|resource| !known.contains(&resource.name));
    added.map(|resource| (resource.exec.to_string(), resource)).collect()
}

fn removed_warning(file: &str, name: &str, renamed: Option<&String>) -> String {
    let what = format!("{name}: runs here, but is no longer in {file}: hastmonctl reload stops it");
    match renamed {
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
