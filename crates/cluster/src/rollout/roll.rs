//! Chooses the next move of a rolling change: standbys first, a switchover once they are in sync, then the old primary.
//! The choice depends only on the present state, so the command and the undoing daemons use it alike.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::overview::View;
use super::terms::Terms;

/// The next move on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Reload,
    Switchover {
        resource: String,
        to: String,
    },
    /// This resource does not run, or a replica is not in sync.
    Wait(String),
}

/// The node whose turn it is, among those that have yet to reload, and its move.
pub(super) fn next<'a>(terms: &Terms, view: &View, pending: &'a [String]) -> Option<(&'a String, Move)> {
    let leads = |node: &&String| {
        terms.restarts_on(node).filter(|name| view.get(node, name).is_some_and(|it| it.is_primary)).count()
    };
    let node = pending.iter().min_by_key(leads)?;
    let ran = terms.restarts_on(node).filter(|name| terms.before.healthy_on(name).is_some());
    let moves = ran.filter_map(|name| obstacle(terms, view, pending, node, name));
    Some((node, moves.min_by_key(|it| !matches!(it, Move::Wait(_))).unwrap_or(Move::Reload)))
}

/// The move that must come before `node` restarts its server of the resource `name`.
fn obstacle(terms: &Terms, view: &View, pending: &[String], node: &String, name: &str) -> Option<Move> {
    let wait = Some(Move::Wait(name.into()));
    let Some(primary) = view.healthy_on(name) else { return wait };
    let others = || view.of(name).filter(|(other, it)| *other != node && it.copy.is_some() && !it.is_replica_only);
    let is_behind = |other: &String| terms.before.is_in_sync(other, name) && !view.is_in_sync(other, name);
    if others().any(|(other, _)| !pending.contains(other) && is_behind(other)) {
        return wait;
    }
    let standbys = others().filter(|(_, it)| it.may_run && primary == node).map(|(other, _)| other);
    // Without a standby, the server restarts in place.
    let to = standbys.min_by_key(|other| (!view.is_in_sync(other, name), pending.contains(other)))?;
    if view.is_in_sync(to, name) { Some(Move::Switchover { resource: name.into(), to: to.clone() }) } else { wait }
}

/// A resource whose last usable copy the reload of `node` would restart. It could not be promoted again before the missing
/// copies have been compared with it.
pub(super) fn last_copy<'a>(terms: &'a Terms, view: &View, node: &str) -> Option<&'a String> {
    terms.restarts.get(node)?.intersection(&terms.volatile).find(|name| {
        let has_spare = view.of(name).any(|(other, it)| other != node && it.may_run && view.is_in_sync(other, name));
        !has_spare && view.get(node, name).is_some_and(|it| it.misses_copy)
    })
}

/// Describes the moves that follow if every replica gets in sync. Empty if no replicated resource is interrupted.
pub(super) fn forecast(terms: &Terms) -> String {
    let (mut view, mut pending, mut lines) = (terms.before.clone(), terms.nodes.clone(), Vec::new());
    view.0.values_mut().flatten().for_each(|(_, it)| it.in_sync.extend(terms.nodes.iter().cloned()));
    while let Some((node, step)) = next(terms, &view, &pending).map(|(node, step)| (node.clone(), step)) {
        if let Move::Switchover { resource, to } = step {
            lines.push(format!("  {resource}: switch over from {node} to {to}\n"));
            for (on, it) in view.0.iter_mut().filter_map(|(on, all)| Some((on, all.get_mut(&resource)?))) {
                (it.runs, it.is_primary, it.failed_probe) = (*on == to, *on == to, None);
            }
            continue;
        }
        lines.extend(terms.restarts_on(&node).map(|name| match view.healthy_on(name) {
            Some(on) if *on == node => format!("  {name}: RESTART the primary on {node}: no standby can take over\n"),
            _ if view.get(&node, name).is_some_and(|it| it.is_replica_only) => {
                format!("  {name}: change the replica on {node}\n")
            }
            Some(_) => format!("  {name}: change the standby on {node}, and wait until it is in sync\n"),
            None => format!("  {name}: restart on {node} without waiting, because it is not healthy now\n"),
        }));
        pending.retain(|other| *other != node);
    }
    if lines.is_empty() { String::new() } else { format!("One node changes at a time:\n{}", lines.concat()) }
}
