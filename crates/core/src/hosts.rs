//! The record of former hosts: which hosts a node has seen replaced or removed, and whether that has happened to its own.
//!
//! A host is a node name with its addresses. A node dismisses only hosts that its own configuration once listed, so a
//! node with an old file cannot dismiss a newer host. `resource/recovery/hosts.rs` makes the decisions.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use crate::config::{Address, Resource};
use crate::lease::record::{checksum, verified_content};

/// The maximum size of the file in bytes. A thousand resources on three hosts take about 100 kB.
pub const MAX_TEXT_LEN: usize = 4 << 20;
/// The number of former hosts that are remembered for a resource: three generations of five nodes.
const MAX_FORMER: usize = 15;
const TITLE: &str = "hastmon hosts 1\n";

/// A node at the addresses that some configuration gives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeHost {
    pub(crate) node: String,
    /// The endpoint keys of the addresses, separated by commas. Empty if the configuration does not show them.
    pub(crate) endpoints: String,
}

impl NodeHost {
    /// The host that this configuration has for a peer.
    pub(crate) fn of(settings: &Resource, node: &str) -> Self {
        let addresses = settings.peer_names.iter().filter(|(_, name)| name == node);
        let keys: Vec<String> = addresses.flat_map(|(address, _)| address.paths()).map(Address::endpoint_key).collect();
        Self { node: node.to_string(), endpoints: keys.join(",") }
    }

    /// Whether both have the same name and share an address. Without known addresses, the name decides.
    pub(crate) fn may_be(&self, other: &Self) -> bool {
        let is_unknown = self.endpoints.is_empty() || other.endpoints.is_empty();
        let is_shared = |endpoint| other.endpoints.split(',').any(|theirs| theirs == endpoint);
        self.node == other.node && (is_unknown || self.endpoints.split(',').any(is_shared))
    }

    pub(crate) fn is_listed_in(&self, settings: &Resource) -> bool {
        settings.nodes.contains(&self.node) && self.may_be(&Self::of(settings, &self.node))
    }

    /// Whether one of the addresses is this literal IP address.
    pub(crate) fn has_ip(&self, ip: IpAddr) -> bool {
        self.endpoints.split([',', ' ']).any(|word| word.parse() == Ok(ip.to_canonical()))
    }
}

/// A host that has left this node's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FormerHost {
    pub(crate) host: NodeHost,
    /// The nodes that are known to have dropped the host. Empty while the change may be a mistake in one file.
    pub(crate) confirmed_by: BTreeSet<String>,
}

/// The way in which a former host has left the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Fate {
    /// Another host has its node name.
    Replaced,
    /// Its node name is no longer listed.
    Removed,
}

/// The knowledge that this host has been replaced or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dismissal {
    pub(crate) fate: Fate,
    /// The nodes that have dropped this host. A heartbeat from one of them ends the dismissal.
    pub(crate) by: BTreeSet<String>,
}

impl Dismissal {
    /// The nodes that have dropped this host, for a message.
    pub(crate) fn nodes(&self) -> String {
        self.by.iter().map(String::as_str).collect::<Vec<_>>().join(" and ")
    }
}

impl fmt::Display for Dismissal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this host was {}, according to {}, so it no longer votes or serves", self.fate, self.nodes())
    }
}

/// The hosts of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostRecord {
    /// The peers in the latest configuration. They are stored, because the file may change while the daemon is down.
    listed: Vec<NodeHost>,
    /// The oldest comes first.
    pub(crate) former: Vec<FormerHost>,
    pub(crate) dismissal: Option<Dismissal>,
}

impl HostRecord {
    fn configure(&mut self, settings: &Resource, me: &str) {
        let peers = settings.nodes.iter().filter(|node| *node != me).map(|node| NodeHost::of(settings, node));
        let before = core::mem::replace(&mut self.listed, peers.collect());
        self.former.extend(before.into_iter().map(|host| FormerHost { host, confirmed_by: BTreeSet::new() }));
        self.former.retain(|former| !former.host.is_listed_in(settings));
        self.former.drain(..self.former.len().saturating_sub(MAX_FORMER));
        self.former.shrink_to_fit();
    }
}

/// The hosts of all resources of a node: the file `hosts` in the state directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostRecords {
    by_resource: BTreeMap<String, HostRecord>,
    /// There is a change whose write has not begun.
    pub(crate) is_unsaved: bool,
}

impl HostRecords {
    /// Follows a new configuration. A removed resource keeps its record only if that has something to remember.
    pub(crate) fn configure(&mut self, resources: &[Resource], node: &str) {
        let before = self.by_resource.clone();
        self.by_resource.retain(|_, record| record.dismissal.is_some() || !record.former.is_empty());
        for settings in resources {
            let mut record = before.get(&settings.name).cloned().unwrap_or_default();
            record.configure(settings, settings.own_name(node));
            self.by_resource.insert(settings.name.clone(), record);
        }
        self.is_unsaved |= self.by_resource != before;
    }

    pub(crate) fn dismissal(&self, resource: &str) -> Option<&Dismissal> {
        self.by_resource.get(resource)?.dismissal.as_ref()
    }

    pub(crate) fn former(&self, resource: &str) -> &[FormerHost] {
        self.by_resource.get(resource).map_or(&[], |record| &record.former)
    }

    /// The former hosts that get a notice when they connect.
    pub(crate) fn confirmed<'a>(&'a self, resource: &str) -> impl Iterator<Item = &'a FormerHost> + use<'a> {
        let is_member = self.dismissal(resource).is_none();
        self.former(resource).iter().filter(move |former| is_member && !former.confirmed_by.is_empty())
    }

    /// The record of a resource, for a change that must be saved.
    pub(crate) fn change(&mut self, resource: &str) -> &mut HostRecord {
        self.is_unsaved = true;
        self.by_resource.entry(resource.to_string()).or_default()
    }

    /// Formats the file. Tabs separate the fields, because names and endpoints may contain spaces.
    pub fn to_text(&self) -> String {
        let fields = |nodes: &BTreeSet<String>| nodes.iter().flat_map(|node| ["\t", node]).collect::<String>();
        let mut text = TITLE.to_string();
        for (resource, record) in &self.by_resource {
            for NodeHost { node, endpoints } in &record.listed {
                text += &format!("{resource}\tlisted\t{node}\t{endpoints}\n");
            }
            for FormerHost { host: NodeHost { node, endpoints }, confirmed_by } in &record.former {
                text += &format!("{resource}\tformer\t{node}\t{endpoints}{}\n", fields(confirmed_by));
            }
            if let Some(Dismissal { fate, by }) = &record.dismissal {
                text += &format!("{resource}\tdismissed\t{fate}{}\n", fields(by));
            }
        }
        let checksum = checksum(&text);
        text + &checksum
    }

    /// Parses what [`to_text`](Self::to_text) writes. `None` if the text is damaged.
    pub fn from_text(text: &str) -> Option<Self> {
        let host = |node: &str, endpoints: &str| NodeHost { node: node.into(), endpoints: endpoints.into() };
        let nodes = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let mut records = Self::default();
        for line in verified_content(text)?.strip_prefix(TITLE)?.lines() {
            let (resource, fields) = line.split_once('\t')?;
            let record = records.by_resource.entry(resource.to_string()).or_default();
            match fields.split('\t').collect::<Vec<_>>().as_slice() {
                ["listed", node, endpoints] => record.listed.push(host(node, endpoints)),
                ["former", node, endpoints, by @ ..] => {
                    record.former.push(FormerHost { host: host(node, endpoints), confirmed_by: nodes(by) });
                }
                ["dismissed", fate, by @ ..] => {
                    record.dismissal = Some(Dismissal { fate: fate.parse().ok()?, by: nodes(by) });
                }
                // A later release may add kinds of lines.
                _ => {}
            }
        }
        Some(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NodeName, load};

    fn configure(records: &mut HostRecords, addresses_of_b: &str) -> usize {
        let file = format!("node a 10.0.0.1\nnode b {addresses_of_b}\nwitness w 10.0.0.3\nresource r {{ exec /r }}\n");
        records.configure(&load(&file, &NodeName::new("a").unwrap()).config.unwrap().resources, "a");
        records.former("r").len()
    }

    #[test]
    fn host_stays_the_same_while_it_keeps_one_address() {
        let mut records = HostRecords::default();
        let steps = ["10.0.0.2", "10.0.0.2 10.1.0.2", "10.1.0.2", "10.2.0.2", "10.1.0.2 10.2.0.2"];
        assert_eq!(steps.map(|addresses| configure(&mut records, addresses)), [0, 0, 0, 1, 0]);
        assert_eq!((1..50).map(|last| configure(&mut records, &format!("10.3.0.{last}"))).max(), Some(MAX_FORMER));
    }

    #[test]
    fn file_round_trips_and_truncation_is_detected() {
        let content = "hastmon hosts 1\nr\tlisted\ta\t10.0.0.4 8457\nr\tformer\ta\t10.0.0.1 8457,a.example 8457\tb\tw\n\
                       r\tformer\tc\t\nr\tdismissed\tremoved\tb\n";
        let text = content.to_string() + &checksum(content);
        assert_eq!(HostRecords::from_text(&text).unwrap().to_text(), text);
        assert!((0..text.len()).all(|end| HostRecords::from_text(&text[..end]).is_none()));
    }
}
