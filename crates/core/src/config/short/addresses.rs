//! Infers each node's address in a file without `node` lines. An address is assigned only if there is no other
//! possibility.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::super::address::{Address, Host};
use super::super::params::{Name, Place};
use super::super::short_name;
use super::super::syntax::Section;
use super::super::value::Value;
use super::super::words::quote;
use super::super::{Config, DEFAULT_PRIORITY};
use super::Meaning;
use super::draft::Line;
use crate::types::Role;

/// An address, and the nodes that list it.
struct Named {
    address: Address,
    /// Indexed by node: whether it lists the address as a remote, and whether it lists it at all.
    as_remote: Vec<bool>,
    at_all: Vec<bool>,
}

/// The `node` and `witness` lines; `None` if the addresses cannot be inferred, or if resources have different nodes.
pub(super) fn lines(file: &Section, wanted: &Meaning) -> Option<Vec<Line>> {
    let count = wanted.nodes.len();
    let has_all = |config: &Config| config.resources.iter().all(|resource| resource.nodes.len() == count);
    if wanted.for_all.is_empty() || !wanted.nodes.iter().all(has_all) {
        return None;
    }
    if file.has_lines {
        return Some(of_lines(file));
    }
    let named = named(wanted);
    let owners = owners(&named, wanted)?;
    let line = |(node, address): (usize, &Address)| {
        let of = |resource| watches(wanted, resource, node, address);
        let watches: Vec<bool> = (0..wanted.for_all.len()).map(of).collect();
        let name = wanted.nodes.get(node).map(|config| config.node.clone()).unwrap_or_default();
        let address = in_line(address);
        Line { name, address, is_witness: !watches.contains(&false), watches }
    };
    let lines: Vec<Line> = owners.iter().enumerate().map(line).collect();
    // At least one node must be able to run resources.
    lines.iter().any(|line| !line.is_witness).then_some(lines)
}

/// The addresses of a node, separated by blanks.
fn in_line(address: &Address) -> String {
    address.ways().map(|way| quote(&way.text)).collect::<Vec<_>>().join(" ")
}

/// The lines that the file already has.
fn of_lines(file: &Section) -> Vec<Line> {
    let resources: Vec<&Section> = file.sections(Place::Resource).collect();
    let runs = |resource: &Section, name: &String| match resource.setting(Name::Nodes).map(|setting| &setting.value) {
        Some(Some(Value::Names(names))) => names.iter().any(|(runner, _)| runner == name),
        _ => true,
    };
    let line = |line: &super::super::value::NodeLine| Line {
        name: line.name.clone(),
        address: in_line(&line.address),
        is_witness: line.is_witness,
        watches: resources.iter().map(|resource| line.is_witness || !runs(resource, &line.name)).collect(),
    };
    file.lines.iter().map(line).collect()
}

fn named(wanted: &Meaning) -> Vec<Named> {
    let none = || wanted.nodes.iter().map(|_| false).collect::<Vec<_>>();
    let mut places: BTreeMap<String, Named> = BTreeMap::new();
    for (node, config) in wanted.nodes.iter().enumerate() {
        for resource in &config.resources {
            let remotes = resource.remotes.iter().map(|address| (address, true));
            for (address, is_remote) in remotes.chain(resource.friends.iter().map(|address| (address, false))) {
                let named = places.entry(address.place()).or_insert_with(|| Named {
                    address: address.clone(),
                    as_remote: none(),
                    at_all: none(),
                });
                named.at_all.get_mut(node).into_iter().for_each(|is_named| *is_named = true);
                named.as_remote.get_mut(node).into_iter().for_each(|is_named| *is_named |= is_remote);
            }
        }
    }
    places.into_values().collect()
}

/// The address of each node. No node lists itself as a remote, but many files list all nodes as friends, including the
/// node itself.
fn owners(named: &[Named], wanted: &Meaning) -> Option<Vec<Address>> {
    let mut found: Vec<Option<&Named>> = wanted.nodes.iter().map(|_| None).collect();
    // An address that matches a node's name or listen address needs no inference.
    for (owner, config) in found.iter_mut().zip(&wanted.nodes) {
        *owner = named.iter().find(|named| is_of(&named.address, config));
    }
    loop {
        let is_taken = |named: &Named| found.iter().flatten().any(|owned| core::ptr::eq(*owned, named));
        let may_own = |named: &Named, node: usize| {
            let names_itself = named.at_all.get(node) == Some(&true) && !named.at_all.iter().all(|is_named| *is_named);
            found.get(node).is_some_and(Option::is_none) && named.as_remote.get(node) == Some(&false) && !names_itself
        };
        let mut news: Vec<(usize, &Named)> = Vec::new();
        for one in named.iter().filter(|named| !is_taken(named)) {
            let mut candidates = (0..wanted.nodes.len()).filter(|node| may_own(one, *node));
            if let (Some(only), None) = (candidates.next(), candidates.next()) {
                news.push((only, one));
            }
        }
        if news.is_empty() {
            return found.into_iter().map(|owned| owned.map(|owned| owned.address.clone())).collect();
        }
        for (node, one) in news {
            // Two addresses fit only this node, so one of them belongs to some other host.
            let owner = found.get_mut(node)?;
            if owner.is_some() {
                return None;
            }
            *owner = Some(one);
        }
    }
}

fn is_of(address: &Address, config: &Config) -> bool {
    match &address.host {
        Host::Name(name) => {
            name.eq_ignore_ascii_case(&config.node) || name.eq_ignore_ascii_case(short_name(&config.node))
        }
        Host::Ip(ip) => !ip.is_unspecified() && address.same_place(&config.listen),
    }
}

/// Whether a node is a witness for a resource: it starts in that role, or it is nobody's remote and has the default
/// role and priority.
fn watches(wanted: &Meaning, resource: usize, node: usize, address: &Address) -> bool {
    let of = |config: &Config| config.resources.get(resource).cloned();
    let Some(own) = wanted.nodes.get(node).and_then(of) else { return true };
    let calls = |config: &Config| {
        let found = config.resources.get(resource);
        found.is_some_and(|resource| resource.remotes.iter().any(|remote| remote.same_place(address)))
    };
    let is_called = wanted.nodes.iter().any(calls);
    own.role_on_start == Role::Watchdog
        || (!is_called && own.role_on_start == Role::Init && own.priority == DEFAULT_PRIORITY)
}
