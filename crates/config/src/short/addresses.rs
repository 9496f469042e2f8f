//! Infers each node's address in a file without `node` lines. An address is assigned only if there is no other
//! possibility.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::super::address::{Address, Host};
use super::super::format::quote;
use super::super::params::{Name, Scope};
use super::super::short_name;
use super::super::syntax::Section;
use super::super::value::Value;
use super::super::{Config, DEFAULT_PRIORITY};
use super::ResolvedCluster;
use super::draft::DraftNodeLine;
use crate::types::Role;

/// An address, and the nodes that list it.
struct ListedAddress {
    address: Address,
    /// Indexed by node: whether it lists the address as a remote, and whether it lists it at all.
    as_remote: Vec<bool>,
    at_all: Vec<bool>,
}

/// The `node` and `witness` lines; `None` if the addresses cannot be inferred, or if resources have different nodes.
pub(super) fn lines(file: &Section, wanted: &ResolvedCluster) -> Option<Vec<DraftNodeLine>> {
    let count = wanted.nodes.len();
    let has_all = |config: &Config| config.resources.iter().all(|resource| resource.nodes.len() == count);
    if wanted.common.is_empty() || !wanted.nodes.iter().all(has_all) {
        return None;
    }
    if file.has_lines {
        return Some(existing_lines(file));
    }
    let named = listed_addresses(wanted);
    let owners = owners(&named, wanted)?;
    let line = |(node, address): (usize, &Address)| {
        let of = |resource| is_witness_for(wanted, resource, node, address);
        let witness_for: Vec<bool> = (0..wanted.common.len()).map(of).collect();
        let name = wanted.nodes.get(node).map(|config| config.node.clone()).unwrap_or_default();
        let address = format_addresses(address);
        DraftNodeLine { name, address, is_witness: !witness_for.contains(&false), witness_for }
    };
    let lines: Vec<DraftNodeLine> = owners.iter().enumerate().map(line).collect();
    // At least one node must be able to run resources.
    lines.iter().any(|line| !line.is_witness).then_some(lines)
}

/// The addresses of a node, separated by blanks.
fn format_addresses(address: &Address) -> String {
    address.paths().map(|path| quote(&path.text)).collect::<Vec<_>>().join(" ")
}

/// The lines that the file already has.
fn existing_lines(file: &Section) -> Vec<DraftNodeLine> {
    let resources: Vec<&Section> = file.sections(Scope::Resource).collect();
    let runs = |resource: &Section, name: &String| match resource.setting(Name::Nodes).map(|setting| &setting.value) {
        Some(Some(Value::Names(names))) => names.iter().any(|(runner, _)| runner == name),
        _ => true,
    };
    let line = |line: &super::super::value::NodeLine| DraftNodeLine {
        name: line.name.clone(),
        address: format_addresses(&line.address),
        is_witness: line.is_witness,
        witness_for: resources.iter().map(|resource| line.is_witness || !runs(resource, &line.name)).collect(),
    };
    file.node_lines.iter().map(line).collect()
}

fn listed_addresses(wanted: &ResolvedCluster) -> Vec<ListedAddress> {
    let none = || wanted.nodes.iter().map(|_| false).collect::<Vec<_>>();
    let mut endpoints: BTreeMap<String, ListedAddress> = BTreeMap::new();
    for (node, config) in wanted.nodes.iter().enumerate() {
        for resource in &config.resources {
            let remotes = resource.remotes.iter().map(|address| (address, true));
            for (address, is_remote) in remotes.chain(resource.friends.iter().map(|address| (address, false))) {
                let named = endpoints.entry(address.endpoint_key()).or_insert_with(|| ListedAddress {
                    address: address.clone(),
                    as_remote: none(),
                    at_all: none(),
                });
                named.at_all.get_mut(node).into_iter().for_each(|is_named| *is_named = true);
                named.as_remote.get_mut(node).into_iter().for_each(|is_named| *is_named |= is_remote);
            }
        }
    }
    endpoints.into_values().collect()
}

/// The address of each node. No node lists itself as a remote, but many files list all nodes as friends, including the
/// node itself.
fn owners(named: &[ListedAddress], wanted: &ResolvedCluster) -> Option<Vec<Address>> {
    let mut found: Vec<Option<&ListedAddress>> = wanted.nodes.iter().map(|_| None).collect();
    // An address that matches a node's name or listen address needs no inference.
    for (owner, config) in found.iter_mut().zip(&wanted.nodes) {
        *owner = named.iter().find(|named| belongs_to(&named.address, config));
    }
    loop {
        let is_taken = |named: &ListedAddress| found.iter().flatten().any(|owned| core::ptr::eq(*owned, named));
        let may_own = |named: &ListedAddress, node: usize| {
            let names_itself = named.at_all.get(node) == Some(&true) && !named.at_all.iter().all(|is_named| *is_named);
            found.get(node).is_some_and(Option::is_none) && named.as_remote.get(node) == Some(&false) && !names_itself
        };
        let mut assigned: Vec<(usize, &ListedAddress)> = Vec::new();
        for one in named.iter().filter(|named| !is_taken(named)) {
            let mut candidates = (0..wanted.nodes.len()).filter(|node| may_own(one, *node));
            if let (Some(only), None) = (candidates.next(), candidates.next()) {
                assigned.push((only, one));
            }
        }
        if assigned.is_empty() {
            return found.into_iter().map(|owned| owned.map(|owned| owned.address.clone())).collect();
        }
        for (node, one) in assigned {
            // Two addresses fit only this node, so one of them belongs to some other host.
            let owner = found.get_mut(node)?;
            if owner.is_some() {
                return None;
            }
            *owner = Some(one);
        }
    }
}

fn belongs_to(address: &Address, config: &Config) -> bool {
    match &address.host {
        Host::Name(name) => {
            name.eq_ignore_ascii_case(&config.node) || name.eq_ignore_ascii_case(short_name(&config.node))
        }
        Host::Ip(ip) => !ip.is_unspecified() && address.shares_endpoint(&config.listen),
    }
}

/// Whether a node is a witness for a resource: it starts in that role, or it is nobody's remote and has the default
/// role and priority.
fn is_witness_for(wanted: &ResolvedCluster, resource: usize, node: usize, address: &Address) -> bool {
    let of = |config: &Config| config.resources.get(resource).cloned();
    let Some(own) = wanted.nodes.get(node).and_then(of) else { return true };
    let lists_as_remote = |config: &Config| {
        let found = config.resources.get(resource);
        found.is_some_and(|resource| resource.remotes.iter().any(|remote| remote.shares_endpoint(address)))
    };
    let is_remote = wanted.nodes.iter().any(lists_as_remote);
    own.role_on_start == Role::Witness
        || (!is_remote && own.role_on_start == Role::Init && own.priority == DEFAULT_PRIORITY)
}
