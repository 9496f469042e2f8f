//! Lists and discards the files and data directories that the data nodes have set aside.
//!
//! The order to discard repeats the list that the operator has seen. A folder that has appeared or changed since stays.

use std::io;

use hastmon_replica::{Discard, human_bytes};

use super::compare::Examples;
use super::recover::{folders, visit};
use super::shared::Shared;
use super::side::{Amount, KeptCategory, SET_ASIDE_DATABASES, Side, databases_in};
use super::whole;
use super::wire::{Peer, Request};

/// The reply to [`Request::Discard`]: discards this node's folders that are `listed`, and describes the others.
pub(super) fn here(shared: &Shared, listed: &str) -> io::Result<Vec<String>> {
    let (mut access, mut all) = (shared.store().access(), Vec::new());
    for folder in folders(shared, KeptCategory::SetAside)? {
        let mut names = Examples::default();
        visit(&folder.open()?, &folder.tree, &mut |key, stat| {
            if !stat.kind().is_dir() {
                names.add(key);
            }
        })?;
        all.push((folder.tree, folder.path, folder.parent, folder.name, format!("files: {names}")));
    }
    for root in shared.roots.0.iter() {
        let Ok(side) = Side::open(&mut access, &root.key, &shared.setup.state_dir, false) else { continue };
        let copies = databases_in(&side, SET_ASIDE_DATABASES).into_iter();
        all.extend(copies.map(|(path, parent, name)| (root.key.clone(), path, parent, name, "a database".to_owned())));
    }
    let mut left = Vec::new();
    for (tree, path, parent, name, content) in all {
        let size = human_bytes(Amount::of(&parent, name.as_bytes(), 0, u64::MAX).bytes);
        let line = format!("On {}: {}, {size}, {content}", shared.setup.node, path.display());
        if listed.lines().any(|seen| seen == line) {
            let side = Side::open(&mut access, &tree, &shared.setup.state_dir, false)?;
            let mut store = shared.store();
            side.expire(&parent, &name)?;
            store.has_set_aside = true;
        } else {
            left.push(line);
        }
    }
    if listed.is_empty() {
        left.extend(
            whole::advice(shared).map(|advice| format!("On {}, unless you discard it: {advice}", shared.setup.node)),
        );
    }
    Ok(left)
}

/// Carries out an order on the nodes that it means, and returns the message for the operator. A node that does not
/// answer does not hold up the others.
pub(super) fn run(shared: &Shared, order: &Discard) -> Result<String, String> {
    let own = &shared.setup.node;
    let mut nodes: Vec<_> = shared.setup.peers.iter().map(|(node, _)| node).chain([own]).collect();
    nodes.retain(|node| order.node.as_ref().is_none_or(|only| only == *node));
    if nodes.is_empty() {
        return Err(format!("that node has no copy of {}", shared.setup.resource));
    }
    let (mut left, mut failures) = (Vec::new(), Vec::new());
    for node in nodes {
        let ask = || Peer::new(&shared.setup.channel, node).connect()?.call(&Request::Discard(order.listed.clone()));
        match if node == own { here(shared, &order.listed) } else { ask() } {
            Ok(lines) => left.extend(lines),
            Err(error) => failures.push(format!("Nothing is discarded on {node}: {error}")),
        }
    }
    match (order.listed.is_empty(), left.is_empty()) {
        (true, true) if !failures.is_empty() => Err(failures.join(". ")),
        (true, _) => Ok([left, failures].concat().join("\n")),
        (false, true) if failures.is_empty() => Ok("discarded".to_owned()),
        (false, true) => Err(format!("discarded on the other nodes. {}", failures.join(". "))),
        (false, false) => Err(format!("this was set aside after it was listed, and stays. {}", left.join(". "))),
    }
}
