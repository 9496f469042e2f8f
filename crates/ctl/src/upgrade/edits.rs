//! Finds configuration edits that would interrupt a running resource. A restart also applies edits that have not been
//! reloaded yet.

use std::path::Path;

use hastmon_core::config::{Config, Resource};
use hastmon_core::preview::{Effect, Preview};
use hastmon_core::reason::NoContact;
use hastmon_core::wire::reply::{Entry, ResourceStatus};

use crate::check::reload;
use crate::client::ControlError;
use crate::remote_status::query_peers;

/// Why a restart with this configuration would interrupt a resource. `entries`: the daemon's status of all resources.
/// `is_edited`: the daemon runs with a different configuration.
pub(super) fn why_interrupts(
    control: &Path,
    config: &Config,
    entries: &[Entry<ResourceStatus>],
    is_edited: bool,
) -> Result<Option<String>, ControlError> {
    if let Some(why) = reload::plan(control, config, entries).map_or_else(Some, |plan| why_stopped(&plan)) {
        return Ok(Some(why));
    }
    let mut queried: Vec<&Resource> = Vec::new();
    for resource in config.resources.iter().filter(|new| entries.iter().any(|entry| entry.resource == new.name)) {
        if queried.iter().any(|other| (&other.key, &other.remotes) == (&resource.key, &resource.remotes)) {
            continue;
        }
        queried.push(resource);
        let answers = query_peers(config, resource)?;
        // The next daemon knows only the configured secret, not the previous one.
        if let Some((node, _)) =
            answers.iter().find(|(_, reply)| reply.as_ref().is_err_and(|why| why.kind == NoContact::SecretsDiffer))
        {
            return Ok(Some(format!(
                "{node} runs with another secret than the one in the local configuration, so the next daemon would \
                 be cut off from it.\nFirst copy the same configuration to all nodes, and run on each: hastmonctl \
                 reload"
            )));
        }
        let mut lost = answers.iter().filter(|(node, _)| is_edited && is_connected(entries, &resource.name, node));
        if let Some((node, _)) = lost.find(|(_, reply)| reply.is_err()) {
            return Ok(Some(format!(
                "the configuration has changes that are not loaded yet, and with them the next daemon would not \
                 reach {node}.\nFirst copy the same configuration to all nodes, and run on each: hastmonctl reload"
            )));
        }
    }
    Ok(None)
}

/// Whether the daemon is currently connected to `node`.
fn is_connected(entries: &[Entry<ResourceStatus>], resource: &str, node: &str) -> bool {
    let status =
        entries.iter().filter(|entry| entry.resource == resource).filter_map(|entry| entry.outcome.as_ref().ok());
    let mut nodes = status.filter_map(|status| status.detail.as_ref()).flat_map(|detail| &detail.nodes);
    nodes.any(|known| known.node == node && known.role.is_some())
}

/// Why the restart would stop a resource or a database server that runs here.
fn why_stopped(plan: &Preview) -> Option<String> {
    let resources = plan.effects.iter().filter_map(|(name, effect)| match effect {
        Effect::Stopped => Some((name.clone(), "is no longer in the configuration")),
        Effect::Restarted | Effect::Readdressed => {
            Some((name.clone(), "has a different script or different parts in the configuration"))
        }
        _ => None,
    });
    let copies = plan.copies.keys().map(|name| (format!("a copy of {name}"), "its configuration has changed"));
    let (name, what) = resources.chain(copies).next()?;
    Some(format!(
        "{name} runs here, but {what}: the restart would stop it.\nIf that is intended, first run: hastmonctl reload"
    ))
}
