//! The conditions of all resources on all nodes.

use alloc::collections::BTreeMap;
use alloc::string::String;

use hastmon_core::condition::{Condition, Conditions};
use serde::{Deserialize, Serialize};

/// The resources of all nodes that have answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct View(pub(super) BTreeMap<String, Conditions>);

impl View {
    pub(crate) fn get(&self, node: &str, resource: &str) -> Option<&Condition> {
        self.0.get(node)?.get(resource)
    }

    /// One resource on each of its nodes.
    pub(crate) fn of<'a>(&'a self, resource: &'a str) -> impl Iterator<Item = (&'a String, &'a Condition)> {
        self.0.iter().filter_map(move |(node, all)| Some((node, all.get(resource)?)))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&String, &String, &Condition)> {
        self.0.iter().flat_map(|(node, all)| all.iter().map(move |(resource, it)| (node, resource, it)))
    }

    /// The node that runs the resource without a failed probe.
    pub(crate) fn healthy_on<'a>(&'a self, resource: &'a str) -> Option<&'a String> {
        self.of(resource).find(|(_, it)| it.runs && it.failed_probe.is_none()).map(|(node, _)| node)
    }

    pub(crate) fn healthy(&self) -> impl Iterator<Item = &String> {
        self.all().filter(|(.., it)| it.runs && it.failed_probe.is_none()).map(|(_, resource, _)| resource)
    }

    /// Whether `node` is the primary or an in-sync replica. Both must agree, because either may have old news.
    pub(crate) fn is_in_sync(&self, node: &str, resource: &str) -> bool {
        let is_counted = || self.of(resource).any(|(_, it)| it.runs && it.in_sync.contains(node));
        self.get(node, resource).is_some_and(|own| own.runs || (own.in_sync.contains(node) && is_counted()))
    }
}
