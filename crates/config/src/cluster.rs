//! Derives settings from `node` and `witness` lines: the cluster's nodes and, for each node of a resource, its remotes,
//! friends, initial role and priority. Settings in an `on` section override these.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::address::{Address, Family, Host};
use super::params::Name;
use super::short_name;
use super::syntax::Section;
use super::value::{NodeLine, Value};
use super::{DEFAULT_PRIORITY, NodeName};
use crate::types::Role;

/// The priority of the first node, and the gap to the next. The gap leaves room for priorities in between.
const PRIORITY_STEP: usize = 10;

/// The `node` and `witness` lines of a file, seen from one node.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    lines: &'a [NodeLine],
    me: &'a NodeLine,
}

/// The derived settings of one resource on one node.
#[derive(Debug)]
pub(super) struct DerivedSettings {
    pub(super) remotes: Vec<Address>,
    pub(super) friends: Vec<Address>,
    pub(super) priority: i32,
    /// The node votes, but never runs the resource.
    pub(super) is_witness: bool,
    /// The node is the preferred one to run the resource.
    pub(super) is_first: bool,
}

impl<'a> Cluster<'a> {
    /// Returns `None` if no line names this node.
    pub(super) fn of(file: &'a Section, node: &NodeName) -> Option<Self> {
        let find = |name: &str| file.node_lines.iter().find(|line| line.name == name);
        let me = find(node.as_str()).or_else(|| find(short_name(node.as_str())))?;
        Some(Self { lines: &file.node_lines, me })
    }

    /// All nodes, in the order of their lines.
    pub(super) fn names(self) -> impl Iterator<Item = &'a str> {
        self.lines.iter().map(|line| line.name.as_str())
    }

    /// The address at which the other nodes connect to this node.
    pub(super) const fn address(self) -> &'a Address {
        &self.me.address
    }

    /// The other nodes, each with its address.
    pub(super) fn others(self) -> impl Iterator<Item = (&'a Address, &'a str)> {
        let others = self.lines.iter().filter(move |line| line.name != self.me.name);
        others.map(|line| (&line.address, line.name.as_str()))
    }

    /// The default listen address: the wildcard address of the IP versions that peers use. `has_key`: peers are
    /// authenticated by a key.
    pub(super) fn listen(self, has_key: bool) -> Address {
        let port = self.me.address.port;
        // A socket on [::] accepts both IP versions.
        let is_v6 = |path: &Address| path.family == Family::Tcp6 || matches!(path.host, Host::Ip(IpAddr::V6(_)));
        // A name may resolve to either IP version at any time. Accept IPv6 only with a key, because such a peer may
        // connect from an address that is not listed.
        let is_open = |path: &Address| has_key && path.family == Family::Any && matches!(path.host, Host::Name(_));
        let (scheme, all, ip, family) = match (self.me.address.paths().any(is_v6), self.me.address.paths().any(is_open))
        {
            (true, _) => ("tcp6", "[::]", Ipv6Addr::UNSPECIFIED.into(), Family::Tcp6),
            (false, true) => ("tcp", "[::]", Ipv6Addr::UNSPECIFIED.into(), Family::Any),
            (false, false) => ("tcp4", "0.0.0.0", Ipv4Addr::UNSPECIFIED.into(), Family::Tcp4),
        };
        Address::from_fields(alloc::format!("{scheme}://{all}:{port}"), Host::Ip(ip), port, family)
    }

    /// Derives this node's settings for a resource.
    pub(super) fn derive(self, resource: &Section) -> DerivedSettings {
        let eligible = eligible_nodes(self.lines, resource);
        let runs = |line: &NodeLine| eligible.iter().any(|runner| runner.name == line.name);
        let is_other = |line: &&NodeLine| line.name != self.me.name;
        let address = |line: &NodeLine| line.address.clone();
        let remotes = eligible.iter().copied().filter(is_other).map(address).collect();
        let friends = self.lines.iter().filter(is_other).filter(|line| !runs(line)).map(address).collect();
        let rank = eligible.iter().position(|runner| runner.name == self.me.name);
        DerivedSettings {
            remotes,
            friends,
            priority: rank.map_or(DEFAULT_PRIORITY, priority_of),
            is_witness: rank.is_none(),
            is_first: rank == Some(0),
        }
    }
}

/// The priority of the node at position `rank` (from 0).
pub(super) fn priority_of(rank: usize) -> i32 {
    i32::try_from((rank + 1) * PRIORITY_STEP).unwrap_or(i32::MAX)
}

/// The nodes that may run a resource, most preferred first: those in its `nodes`, or else every `node` of the file.
pub(super) fn eligible_nodes<'a>(lines: &'a [NodeLine], resource: &Section) -> Vec<&'a NodeLine> {
    let nodes = || lines.iter().filter(|line| !line.is_witness);
    match resource.setting(Name::Nodes).and_then(|setting| setting.value.as_ref()) {
        Some(Value::Names(names)) => {
            let mut seen = BTreeSet::new();
            let names = names.iter().filter(|(name, _)| seen.insert(name));
            names.filter_map(|(name, _)| nodes().find(|line| line.name == *name)).collect()
        }
        _ => nodes().collect(),
    }
}

impl DerivedSettings {
    /// The initial role. `own` is the role set in an `on` section, `set` the role set at any level. A witness ignores
    /// roles set for all nodes.
    pub(super) fn role(&self, own: Option<Role>, set: Option<Role>, failback: bool) -> Role {
        let derived = match (self.is_witness, failback && self.is_first) {
            (true, _) => return own.unwrap_or(Role::Witness),
            (false, true) => Role::Primary,
            (false, false) => Role::Secondary,
        };
        set.unwrap_or(derived)
    }

    /// The derived friends, plus the friends configured for all nodes.
    pub(super) fn friends(&self, more: Vec<Address>) -> Vec<Address> {
        let mut friends = self.friends.clone();
        friends.extend(more.into_iter().filter(|friend| !self.friends.contains(friend)));
        friends
    }
}

/// The number of nodes that are witnesses for a resource.
pub(super) fn witness_count(file: &Section, resource: &Section) -> u32 {
    u32::try_from(file.node_lines.len().saturating_sub(eligible_nodes(&file.node_lines, resource).len()))
        .unwrap_or(u32::MAX)
}

/// The names in the `node` and `witness` lines.
pub(super) fn names_of(file: &Section) -> Vec<&str> {
    file.node_lines.iter().map(|line| line.name.as_str()).collect()
}
