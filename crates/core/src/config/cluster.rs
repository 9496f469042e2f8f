//! What follows from `node` and `witness` lines: who is in the cluster, and for each node of a resource whom it calls, who may call, what it
//! is at the start, and who goes before it. Decides nothing where an `on` section says it.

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

/// The priority of the first node, and the distance to that of the next: there is room between two of them.
const PRIORITY_STEP: usize = 10;

/// The lines of a file that has some.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    lines: &'a [NodeLine],
    me: &'a NodeLine,
}

/// What follows for one node of one resource.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) remotes: Vec<Address>,
    pub(super) friends: Vec<Address>,
    pub(super) priority: i32,
    /// It votes, and never runs the resource.
    pub(super) watches: bool,
    /// It is the first that is to run it.
    pub(super) is_first: bool,
}

impl<'a> Cluster<'a> {
    /// `None`: no line names this node.
    pub(super) fn of(file: &'a Section, node: &NodeName) -> Option<Self> {
        let find = |name: &str| file.lines.iter().find(|line| line.name == name);
        let me = find(node.as_str()).or_else(|| find(short_name(node.as_str())))?;
        Some(Self { lines: &file.lines, me })
    }

    /// All nodes, in the order of their lines.
    pub(super) fn names(self) -> impl Iterator<Item = &'a str> {
        self.lines.iter().map(|line| line.name.as_str())
    }

    /// Where the others call this node.
    pub(super) const fn address(self) -> &'a Address {
        &self.me.address
    }

    /// The other nodes, each with its address.
    pub(super) fn others(self) -> impl Iterator<Item = (&'a Address, &'a str)> {
        let others = self.lines.iter().filter(move |line| line.name != self.me.name);
        others.map(|line| (&line.address, line.name.as_str()))
    }

    /// Where this node listens, unless it is told otherwise: at all addresses of the kinds that the others call. `has_key`: callers are
    /// known by that.
    pub(super) fn listen(self, has_key: bool) -> Address {
        let port = self.me.address.port;
        // At [::] it hears both.
        let is_v6 = |way: &Address| way.family == Family::Tcp6 || matches!(way.host, Host::Ip(IpAddr::V6(_)));
        // What a name stands for may change at any time. But who would call by IPv6 instead may do so from an address that nobody knows.
        let is_open = |way: &Address| has_key && way.family == Family::Any && matches!(way.host, Host::Name(_));
        let (scheme, all, ip, family) = match (self.me.address.ways().any(is_v6), self.me.address.ways().any(is_open)) {
            (true, _) => ("tcp6", "[::]", Ipv6Addr::UNSPECIFIED.into(), Family::Tcp6),
            (false, true) => ("tcp", "[::]", Ipv6Addr::UNSPECIFIED.into(), Family::Any),
            (false, false) => ("tcp4", "0.0.0.0", Ipv4Addr::UNSPECIFIED.into(), Family::Tcp4),
        };
        Address::plain(alloc::format!("{scheme}://{all}:{port}"), Host::Ip(ip), port, family)
    }

    /// What follows for this node in a resource.
    pub(super) fn part(self, resource: &Section) -> Part {
        let runners = runners(self.lines, resource);
        let runs = |line: &NodeLine| runners.iter().any(|runner| runner.name == line.name);
        let is_other = |line: &&NodeLine| line.name != self.me.name;
        let address = |line: &NodeLine| line.address.clone();
        let remotes = runners.iter().copied().filter(is_other).map(address).collect();
        let friends = self.lines.iter().filter(is_other).filter(|line| !runs(line)).map(address).collect();
        let rank = runners.iter().position(|runner| runner.name == self.me.name);
        Part {
            remotes,
            friends,
            priority: rank.map_or(DEFAULT_PRIORITY, priority_of),
            watches: rank.is_none(),
            is_first: rank == Some(0),
        }
    }
}

/// The priority of the node that comes after so many others.
pub(super) fn priority_of(rank: usize) -> i32 {
    i32::try_from((rank + 1) * PRIORITY_STEP).unwrap_or(i32::MAX)
}

/// Who may run a resource, the preferred first: those that its `nodes` names, or else every `node` of the file.
fn runners<'a>(lines: &'a [NodeLine], resource: &Section) -> Vec<&'a NodeLine> {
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

impl Part {
    /// The role at the start. `own`: of an `on` section, `set`: of wherever it may stand. A witness runs nothing, whatever is said for all.
    pub(super) fn role(&self, own: Option<Role>, set: Option<Role>, failback: bool) -> Role {
        let follows = match (self.watches, failback && self.is_first) {
            (true, _) => return own.unwrap_or(Role::Watchdog),
            (false, true) => Role::Primary,
            (false, false) => Role::Secondary,
        };
        set.unwrap_or(follows)
    }

    /// Where calls may come from besides the remotes: what is said for all is added to what follows.
    pub(super) fn friends(&self, more: Vec<Address>) -> Vec<Address> {
        let mut friends = self.friends.clone();
        friends.extend(more.into_iter().filter(|friend| !self.friends.contains(friend)));
        friends
    }
}

/// How many nodes only watch a resource.
pub(super) fn watchers(file: &Section, resource: &Section) -> u32 {
    u32::try_from(file.lines.len().saturating_sub(runners(&file.lines, resource).len())).unwrap_or(u32::MAX)
}

/// The names of lines, to be listed in a hint.
pub(super) fn names_of(file: &Section) -> Vec<&str> {
    file.lines.iter().map(|line| line.name.as_str()).collect()
}
